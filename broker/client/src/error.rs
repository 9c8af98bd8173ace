//! The errors of this client, with messages for users.

use std::time::Duration;

use kafka_protocol::error::ResponseError;
use thiserror::Error;

/// An error code returned by the server.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{what}: {}{}", error_name(*.code), .message.as_deref().map(|m| format!(" ({m})")).unwrap_or_default())]
pub struct Refusal {
    /// The rejected request, e.g. `create topic orders`.
    pub what: String,
    /// Kafka's error code.
    pub code: i16,
    /// The server's error message, if there is one.
    pub message: Option<String>,
}

/// Why a call failed.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The connection could not be established.
    #[error("cannot connect to {address}")]
    Connect {
        /// The server, as `host:port`.
        address: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The connection was lost.
    #[error("lost the connection to {address}")]
    Io {
        /// The server, as `host:port`.
        address: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The response did not arrive in time. The server may or may not have processed the request.
    #[error("{address} did not answer {api} within {} s", .after.as_secs_f64())]
    Timeout {
        /// The server, as `host:port`.
        address: String,
        /// The request's name.
        api: String,
        /// The timeout.
        after: Duration,
    },
    /// The response is invalid.
    #[error("invalid response from {address}: {what}")]
    Malformed {
        /// The server, as `host:port`.
        address: String,
        /// What is invalid.
        what: String,
    },
    /// Client and server have no common version of the API.
    #[error("{address} does not support {api} in a version that this client supports")]
    Unsupported {
        /// The server, as `host:port`.
        address: String,
        /// The request's name.
        api: String,
    },
    /// The request could not be encoded.
    #[error("cannot build the {api} request: {what}")]
    Request {
        /// The request's name.
        api: String,
        /// The cause.
        what: String,
    },
    /// The server returned an error code.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The partition has no leader.
    #[error("partition {partition} of topic {topic} currently has no leader")]
    NoLeader {
        /// The topic's name.
        topic: String,
        /// The partition's index.
        partition: i32,
    },
    /// The topic has no partition with this index.
    #[error("topic {topic} has no partition {partition}")]
    NoPartition {
        /// The topic's name.
        topic: String,
        /// The partition's index.
        partition: i32,
    },
}

impl ClientError {
    /// Whether the restart of a broker explains the error, so that a later attempt may succeed. The request may have
    /// had its effect.
    pub fn is_transient(&self) -> bool {
        use ResponseError::*;
        match self {
            // Invalid data is a wrong protocol or certificate.
            Self::Connect { source, .. } | Self::Io { source, .. } => {
                source.kind() != std::io::ErrorKind::InvalidData
            }
            Self::Timeout { .. } | Self::NoLeader { .. } => true,
            Self::Refused(refusal) => matches!(
                ResponseError::try_from_code(refusal.code),
                Some(
                    NotLeaderOrFollower
                        | LeaderNotAvailable
                        | OffsetNotAvailable
                        | BrokerNotAvailable
                        | NotController
                        | RequestTimedOut
                        | CoordinatorLoadInProgress
                        | CoordinatorNotAvailable
                        | NotCoordinator
                )
            ),
            Self::Malformed { .. }
            | Self::Unsupported { .. }
            | Self::Request { .. }
            | Self::NoPartition { .. } => false,
        }
    }
}

/// Kafka's name of an error code, e.g. `UNKNOWN_TOPIC_OR_PARTITION` for 3.
pub fn error_name(code: i16) -> String {
    let camel = match ResponseError::try_from_code(code) {
        None => return "NONE".to_owned(),
        Some(ResponseError::Unknown(code)) => return format!("error {code}"),
        Some(error) => format!("{error:?}"),
    };
    let mut name = String::with_capacity(camel.len() + 8);
    for (at, letter) in camel.chars().enumerate() {
        if letter.is_ascii_uppercase() && at > 0 {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

/// Returns an error if `code` is one. `what` describes the request.
pub(crate) fn check(code: i16, message: Option<&str>, what: impl FnOnce() -> String) -> Result<(), Refusal> {
    if code == 0 {
        return Ok(());
    }
    Err(Refusal { what: what(), code, message: message.filter(|text| !text.is_empty()).map(str::to_owned) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_have_kafkas_names() {
        for (code, name) in [
            (0, "NONE"),
            (-1, "UNKNOWN_SERVER_ERROR"),
            (3, "UNKNOWN_TOPIC_OR_PARTITION"),
            (17, "INVALID_TOPIC_EXCEPTION"),
            (36, "TOPIC_ALREADY_EXISTS"),
            (45, "OUT_OF_ORDER_SEQUENCE_NUMBER"),
            (56, "KAFKA_STORAGE_ERROR"),
            (1000, "error 1000"),
        ] {
            assert_eq!(error_name(code), name);
        }
    }

    #[test]
    fn errors_contain_the_request_and_the_servers_message() {
        let refused = check(36, Some("Topic 'a' already exists."), || "create topic a".into());
        assert_eq!(
            refused.unwrap_err().to_string(),
            "create topic a: TOPIC_ALREADY_EXISTS (Topic 'a' already exists.)"
        );
        assert_eq!(
            check(3, None, || "describe topic b".into()).unwrap_err().to_string(),
            "describe topic b: UNKNOWN_TOPIC_OR_PARTITION"
        );
        assert_eq!(check(0, None, || unreachable!()), Ok(()));
    }
}
