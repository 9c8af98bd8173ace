//! Classifies errors: whether a Kafka client retries after them, and whether the record may have been written anyway.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use chronik_client::{Client, ClientError, ResponseError, error_name};
use chronik_node_config::ClientConfig;

/// How long a call is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// The `client.properties` of all connections of this process, if it has one.
pub static PROPERTIES: OnceLock<String> = OnceLock::new();

/// Connects with a `client.properties`.
///
/// # Errors
/// Also if the file cannot be used.
pub async fn connect_as(properties: &str, bootstrap: &str, timeout: Duration) -> Result<Client, ClientError> {
    let transport = ClientConfig::read(properties).and_then(|config| config.transport(config.uses_tls));
    let unusable =
        |why| ClientError::Connect { address: bootstrap.to_owned(), source: std::io::Error::other(why) };
    Client::connect_with(bootstrap, timeout, transport.map_err(unusable)?).await
}

async fn connect_once(bootstrap: &str, timeout: Duration) -> Result<Client, ClientError> {
    match PROPERTIES.get() {
        Some(file) => connect_as(file, bootstrap, timeout).await,
        None => Client::connect(bootstrap, timeout).await,
    }
}

/// Connects to `bootstrap`, with retries like an ordinary client: a Service that was just created may not work yet.
///
/// # Errors
/// The error of the last attempt.
pub async fn connect(bootstrap: &str, timeout: Duration) -> Result<Client, ClientError> {
    let bootstrap = bootstrap.to_owned();
    retried(async move || connect_once(&bootstrap, timeout).await).await
}

/// Repeats a call after retriable errors, like an ordinary client: leaders move, and brokers learn of a new topic one by one.
///
/// # Errors
/// The error of the last attempt.
pub async fn retried<T>(mut call: impl AsyncFnMut() -> Result<T, ClientError>) -> Result<T, ClientError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match call().await {
            Err(error) if classify(&error).retriable && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            result => return result,
        }
    }
}

/// Connects to another server of `bootstrap` at each attempt, as ordinary clients do: one that is cut off does not know the
/// leaders.
///
/// # Errors
/// If no server responds.
pub async fn connect_to_next(
    bootstrap: &str,
    attempt: usize,
    timeout: Duration,
) -> Result<Client, ClientError> {
    let mut servers: Vec<&str> = bootstrap.split(',').collect();
    let first = attempt % servers.len();
    servers.rotate_left(first);
    connect_once(&servers.join(","), timeout).await
}

/// The consequences of an error for a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorClass {
    /// An ordinary client retries automatically.
    pub retriable: bool,
    /// The record may have been written nevertheless.
    pub in_doubt: bool,
}

/// The error codes that are retriable according to the Kafka protocol.
const RETRIABLE: [i16; 27] =
    [2, 3, 5, 6, 7, 9, 13, 14, 15, 16, 19, 20, 41, 51, 56, 70, 71, 72, 74, 75, 78, 80, 84, 88, 89, 100, 103];

/// The error codes after which the record may have been written: unknown server error, request timed out, network
/// exception, not enough replicas after append, storage error.
const IN_DOUBT: [i16; 5] = [-1, 7, 13, 20, 56];

/// Classifies an error.
pub fn classify(error: &ClientError) -> ErrorClass {
    let (retriable, in_doubt) = match error {
        ClientError::Connect { .. } => (true, false),
        ClientError::Io { .. } | ClientError::Timeout { .. } => (true, true),
        ClientError::NoLeader { .. } | ClientError::NoPartition { .. } => (true, false),
        ClientError::Refused(refusal) => {
            (RETRIABLE.contains(&refusal.code), IN_DOUBT.contains(&refusal.code))
        }
        ClientError::Malformed { .. } => (false, true),
        ClientError::Unsupported { .. } | ClientError::Request { .. } => (false, false),
    };
    ErrorClass { retriable, in_doubt }
}

/// What a producer knows of its partition's leader epochs.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaderEpochs {
    /// That of the leader to which it sends. `None` until it has looked up the leader, also after an error.
    pub current: Option<i32>,
    /// The latest one in which a batch was acknowledged.
    pub acknowledged: Option<i32>,
}

impl LeaderEpochs {
    /// A leader that was replaced without noticing lacks the batches that its successor has acknowledged, and so refuses the next
    /// one. From any other leader, that error means that acknowledged records are lost.
    pub fn is_caused_by_replaced_leader(self, error: &ClientError) -> bool {
        let out_of_order = ResponseError::OutOfOrderSequenceNumber.code();
        let is_replaced = self.current.is_some() && self.current < self.acknowledged;
        is_replaced && matches!(error, ClientError::Refused(refusal) if refusal.code == out_of_order)
    }
}

/// A short name, under which errors of the same kind are counted.
pub fn name(error: &ClientError) -> String {
    match error {
        ClientError::Connect { source, .. } => format!("connect: {}", source.kind()),
        ClientError::Io { source, .. } => format!("connection lost: {}", source.kind()),
        ClientError::Timeout { api, .. } => format!("{api} timed out"),
        ClientError::NoLeader { .. } => "no leader".to_owned(),
        ClientError::NoPartition { .. } => "no such partition".to_owned(),
        ClientError::Refused(refusal) => error_name(refusal.code),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use chronik_client::Refusal;

    use super::*;

    fn refusal(code: i16) -> ClientError {
        ClientError::Refused(Refusal { what: "produce".to_owned(), code, message: None })
    }

    fn refused(code: i16) -> ErrorClass {
        classify(&refusal(code))
    }

    #[test]
    fn only_a_replaced_leader_may_miss_acknowledged_batches() {
        let is_excused = |current, acknowledged, error: ResponseError| {
            LeaderEpochs { current, acknowledged }.is_caused_by_replaced_leader(&refusal(error.code()))
        };
        let out_of_order = ResponseError::OutOfOrderSequenceNumber;

        assert!(is_excused(Some(6), Some(7), out_of_order));
        assert!(!is_excused(Some(6), Some(7), ResponseError::InvalidProducerEpoch));
        for (current, acknowledged) in
            [(Some(7), Some(7)), (Some(8), Some(7)), (Some(0), None), (None, Some(7))]
        {
            assert!(!is_excused(current, acknowledged, out_of_order), "{current:?}, {acknowledged:?}");
        }
    }

    #[test]
    fn error_codes_are_classified_as_in_kafka() {
        assert_eq!(refused(6), ErrorClass { retriable: true, in_doubt: false });
        assert_eq!(refused(56), ErrorClass { retriable: true, in_doubt: true });
        assert_eq!(refused(10), ErrorClass { retriable: false, in_doubt: false });
        assert_eq!(refused(-1), ErrorClass { retriable: false, in_doubt: true });
    }

    #[test]
    fn a_record_is_in_doubt_after_a_lost_connection_but_not_after_a_refused_one() {
        let (address, kind) = ("a:1".to_owned(), std::io::ErrorKind::ConnectionReset);
        let lost = ClientError::Io { address: address.clone(), source: kind.into() };
        assert_eq!(classify(&lost), ErrorClass { retriable: true, in_doubt: true });
        assert_eq!(name(&lost), "connection lost: connection reset");
        let none = ClientError::Connect { address, source: std::io::ErrorKind::ConnectionRefused.into() };
        assert_eq!(classify(&none), ErrorClass { retriable: true, in_doubt: false });
    }
}
