//! The clients that have requested their telemetry subscription, and the metrics that they have pushed.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_base_protocol::ids::Uuid;
use kafka_protocol::error::ResponseError;

use super::otlp::{Readings, Series};
use super::subscriptions::{Assignment, Client, Subscriptions};
use crate::metadata::MetadataImage;

/// The maximum number of clients, as in Kafka.
const CLIENTS_MAX: usize = 16_384;
/// The maximum memory for the metrics of all clients.
const BYTES_MAX: usize = 32 << 20;
/// A client is forgotten when it has sent nothing for this many of its intervals, but not within a minute.
const INTERVALS_KEPT: i64 = 3;
const KEPT_MIN_MS: i64 = 60_000;
/// The interval between two searches for clients to forget.
const SEARCH_EVERY_MS: i64 = 1_000;

/// Why a request is refused: Kafka's error. What a client does next depends on it: with some it stops pushing for good.
pub type Refusal = ResponseError;

/// What a client sends along with its metrics.
#[derive(Clone, Copy, Debug)]
pub struct Push {
    pub subscription_id: i32,
    /// The last push before the client stops.
    pub terminating: bool,
    /// Whether the broker can decompress the metrics.
    pub known_compression: bool,
    /// Whether the metrics are larger than the client was told they may be.
    pub too_large: bool,
}

/// The last metrics of a client.
#[derive(Clone, Debug)]
pub struct Pushed {
    pub client: Arc<Client>,
    pub values: Arc<BTreeMap<Series, f64>>,
}

#[derive(Debug)]
struct ClientState {
    client: Arc<Client>,
    assignment: Assignment,
    requested_ms: Option<i64>,
    pushed_ms: Option<i64>,
    seen_ms: i64,
    /// Whether an error has told the client to request its subscription again at once.
    may_request_early: bool,
    terminated: bool,
    values: Arc<BTreeMap<Series, f64>>,
    bytes: usize,
}

impl ClientState {
    fn interval_is_over(&self, now_ms: i64) -> bool {
        let last = self.requested_ms.max(self.pushed_ms);
        last.is_none_or(|last| now_ms - last >= i64::from(self.assignment.interval_ms))
    }

    fn check(&mut self, now_ms: i64, push: Push) -> Result<(), Refusal> {
        if self.terminated {
            return Err(ResponseError::InvalidRequest);
        }
        // The first push may come early, so that clients that start together do not push together.
        let expected = self.requested_ms > self.pushed_ms || self.interval_is_over(now_ms);
        if !expected && !push.terminating {
            return Err(ResponseError::ThrottlingQuotaExceeded);
        }
        self.pushed_ms = Some(now_ms);
        if push.subscription_id != self.assignment.subscription_id {
            self.may_request_early = true;
            return Err(ResponseError::UnknownSubscriptionId);
        }
        if !push.known_compression {
            self.may_request_early = true;
            return Err(ResponseError::UnsupportedCompressionType);
        }
        if push.too_large { Err(ResponseError::TelemetryTooLarge) } else { Ok(()) }
    }

    fn is_gone(&self, now_ms: i64) -> bool {
        let kept = KEPT_MIN_MS.max(INTERVALS_KEPT * i64::from(self.assignment.interval_ms));
        now_ms - self.seen_ms > kept
    }
}

/// All clients that this broker has heard of lately. Each client talks to one broker at a time, and may choose another
/// one at any time.
#[derive(Debug, Default)]
pub struct Clients {
    subscriptions: Subscriptions,
    known: BTreeMap<Uuid, ClientState>,
    /// The memory that the metrics of all clients take.
    bytes: usize,
    searched_ms: i64,
}

impl Clients {
    /// Handles GetTelemetrySubscriptions: returns what the client is to push.
    ///
    /// # Errors
    /// If it asks too early.
    pub fn ask(&mut self, now_ms: i64, image: &MetadataImage, client: Client) -> Result<Assignment, Refusal> {
        let known = self.register(now_ms, image, client)?;
        // A client may always ask after an error that tells it to.
        if !known.interval_is_over(now_ms) && !known.may_request_early {
            return Err(ResponseError::ThrottlingQuotaExceeded);
        }
        known.requested_ms = Some(now_ms);
        known.may_request_early = false;
        Ok(known.assignment.clone())
    }

    /// A client pushes metrics. If they are accepted, they are to be read and passed to [`Clients::store`].
    pub fn push(
        &mut self,
        now_ms: i64,
        image: &MetadataImage,
        client: Client,
        push: Push,
    ) -> Result<(), Refusal> {
        // Kafka reserves the ids 0 and 1.
        if client.instance_id.as_u128() <= 1 {
            return Err(ResponseError::InvalidRequest);
        }
        let known = self.register(now_ms, image, client)?;
        let checked = known.check(now_ms, push);
        // As in Kafka, a push that is refused is the last one, too.
        known.terminated = push.terminating;
        checked
    }

    /// Replaces the metrics of a client. Returns how many were left out because there is no memory for them.
    pub fn store(&mut self, instance_id: Uuid, readings: Readings) -> u64 {
        let Some(known) = self.known.get_mut(&instance_id) else { return 0 };
        let others = self.bytes - known.bytes;
        let fits = others + readings.bytes <= BYTES_MAX;
        let (kept, left_out) =
            if fits { (readings, 0) } else { (Readings::default(), readings.values.len()) };
        self.bytes = others + kept.bytes;
        known.bytes = kept.bytes;
        known.values = Arc::new(kept.values);
        left_out as u64
    }

    /// The metrics of all clients that have pushed any.
    pub fn pushed(&mut self, now_ms: i64) -> Vec<Pushed> {
        self.forget_gone(now_ms);
        let pushed = self.known.values().filter(|known| !known.values.is_empty());
        pushed.map(|k| Pushed { client: k.client.clone(), values: k.values.clone() }).collect()
    }

    /// Notes that a client was seen, and returns its state. That is created if the client is new, and reset if its
    /// subscription or connection has changed. A new client is refused if there are too many.
    fn register(
        &mut self,
        now_ms: i64,
        image: &MetadataImage,
        client: Client,
    ) -> Result<&mut ClientState, Refusal> {
        self.subscriptions.follow(image);
        if now_ms - self.searched_ms >= SEARCH_EVERY_MS {
            self.forget_gone(now_ms);
        }

        // Clients choose their ids, so the number of states must be limited.
        let id = client.instance_id;
        if self.known.len() >= CLIENTS_MAX && !self.known.contains_key(&id) {
            // The refused client asks again after an interval.
            return Err(ResponseError::ThrottlingQuotaExceeded);
        }

        let assignment = self.subscriptions.of(&client);
        let known = self.known.entry(id).or_insert_with(|| ClientState {
            client: Arc::new(client.clone()),
            assignment: assignment.clone(),
            requested_ms: None,
            pushed_ms: None,
            seen_ms: now_ms,
            may_request_early: false,
            terminated: false,
            values: Arc::default(),
            bytes: 0,
        });

        // With another subscription or connection, the client's timing is reset, but its pushed metrics stay valid.
        if known.assignment != assignment || *known.client != client {
            known.client = Arc::new(client);
            known.assignment = assignment;
            known.requested_ms = None;
            known.pushed_ms = None;
            known.may_request_early = false;
            known.terminated = false;
        }
        known.seen_ms = now_ms;
        Ok(known)
    }

    fn forget_gone(&mut self, now_ms: i64) {
        self.searched_ms = now_ms;
        self.known.retain(|_, known| !known.is_gone(now_ms));
        self.bytes = self.known.values().map(|known| known.bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::testing::{apply, founded};
    use crate::metadata::{ConfigResource, MetadataRecord};
    use crate::telemetry::otlp;

    fn subscribed(subscriptions: &[(&str, &[(&str, &str)])]) -> MetadataImage {
        let record = |name: &str, (setting, value): &(&str, &str)| MetadataRecord::Config {
            resource: ConfigResource::ClientMetrics(name.to_string()),
            name: setting.to_string(),
            value: Some(value.to_string()),
        };
        let records =
            subscriptions.iter().flat_map(|(name, settings)| settings.iter().map(|s| record(name, s)));
        let image = founded();
        let image = apply(&image, &records.collect::<Vec<_>>());
        MetadataImage::from_records(image.local().clone(), subscriptions.len() as u64, &image.to_records())
            .unwrap()
    }

    fn client(id: u128) -> Client {
        Client {
            instance_id: Uuid::from_u128(id),
            client_id: Some(format!("c{id}")),
            software: Some(("apache-kafka-java".to_string(), "4.3.1".to_string())),
            address: "10.0.0.7".to_string(),
            port: 4000,
        }
    }

    fn with(assignment: &Assignment) -> Push {
        Push {
            subscription_id: assignment.subscription_id,
            terminating: false,
            known_compression: true,
            too_large: false,
        }
    }

    #[test]
    fn matching_subscriptions_are_merged() {
        let image = subscribed(&[
            ("a", &[("metrics", "p.,q."), ("interval.ms", "2000")]),
            ("b", &[("metrics", "q.,r."), ("match", "client_id=c[23],client_software_version=4\\..*")]),
            ("c", &[("metrics", "*"), ("match", "client_source_port=4000,client_source_address=10.0.0.8")]),
            ("d", &[("interval.ms", "1000"), ("match", "client_instance_id=AAAAAAAAAAAAAAAAAAAAAw")]),
        ]);
        let mut clients = Clients::default();
        let mut asked = |client| {
            let assignment = clients.ask(0, &image, client).unwrap();
            (assignment.metrics.join(" "), assignment.interval_ms)
        };
        assert_eq!(asked(client(9)), ("p. q.".to_string(), 2000));
        assert_eq!(asked(client(2)), ("p. q. r.".to_string(), 2000));
        assert_eq!(asked(client(3)), ("p. q. r.".to_string(), 1000));
        assert_eq!(asked(Client { address: "10.0.0.8".to_string(), ..client(9) }), ("*".to_string(), 2000));
        assert_eq!(asked(Client { client_id: None, ..client(2) }), ("p. q.".to_string(), 2000));
        let none = clients.ask(0, &subscribed(&[]), client(9)).unwrap();
        assert_eq!((none.metrics.len(), none.interval_ms), (0, 300_000));
    }

    #[test]
    fn clients_push_once_per_interval() {
        use ResponseError::*;
        let image = subscribed(&[("a", &[("metrics", "*"), ("interval.ms", "1000")])]);
        let mut clients = Clients::default();
        let assignment = clients.ask(50, &image, client(2)).unwrap();
        let push = with(&assignment);
        assert_eq!(clients.ask(60, &image, client(2)), Err(ThrottlingQuotaExceeded));
        assert_eq!(clients.push(100, &image, client(2), push), Ok(()), "the first one may be early");
        assert_eq!(clients.push(1099, &image, client(2), push), Err(ThrottlingQuotaExceeded));
        assert_eq!(clients.push(1100, &image, client(2), push), Ok(()));
        // An error that tells the client to ask again also allows it.
        let old = Push { subscription_id: push.subscription_id ^ 1, ..push };
        assert_eq!(clients.push(2100, &image, client(2), old), Err(UnknownSubscriptionId));
        assert_eq!(clients.ask(2101, &image, client(2)), Ok(assignment.clone()));
        let unknown = Push { known_compression: false, ..push };
        assert_eq!(clients.push(2102, &image, client(2), unknown), Err(UnsupportedCompressionType));
        assert_eq!(clients.ask(2103, &image, client(2)), Ok(assignment));
        let large = Push { too_large: true, ..push };
        assert_eq!(clients.push(2104, &image, client(2), large), Err(TelemetryTooLarge));
        assert_eq!(clients.ask(2105, &image, client(2)), Err(ThrottlingQuotaExceeded));
        // The last push may come at any time, and is the last.
        let last = Push { terminating: true, ..push };
        assert_eq!(clients.push(2106, &image, client(2), last), Ok(()));
        assert_eq!(clients.push(9000, &image, client(2), push), Err(InvalidRequest));
        assert_eq!(clients.push(0, &image, client(1), push), Err(InvalidRequest), "a reserved id");
    }

    #[test]
    fn a_changed_subscription_applies_at_once() {
        let image = subscribed(&[("a", &[("metrics", "*")])]);
        let mut clients = Clients::default();
        let before = clients.ask(0, &image, client(2)).unwrap();
        let image = subscribed(&[("a", &[("metrics", "p.")]), ("b", &[("metrics", "q.")])]);
        assert_eq!(
            clients.push(1, &image, client(2), with(&before)),
            Err(ResponseError::UnknownSubscriptionId)
        );
        let after = clients.ask(2, &image, client(2)).unwrap();
        assert_eq!(after.metrics, ["p.", "q."]);
        assert_ne!(after.subscription_id, before.subscription_id);
        // On a new connection, too.
        assert_eq!(clients.ask(3, &image, Client { port: 4001, ..client(2) }), Ok(after));
    }

    #[test]
    fn clients_that_are_gone_are_forgotten() {
        let image = subscribed(&[("a", &[("metrics", "*"), ("interval.ms", "30000")])]);
        let mut clients = Clients::default();
        let readings = otlp::read(&otlp::tests::gauge("m", 1.0), 1000).unwrap();
        for (id, now_ms) in [(2, 0), (3, 50_000)] {
            clients.ask(now_ms, &image, client(id)).unwrap();
            assert_eq!(clients.store(Uuid::from_u128(id), readings.clone()), 0);
        }
        assert_eq!(clients.bytes, 2 * readings.bytes);
        assert_eq!(clients.pushed(90_000).len(), 2);
        let left = clients.pushed(90_001);
        assert_eq!((left.len(), left[0].client.instance_id), (1, Uuid::from_u128(3)));
        assert_eq!(clients.bytes, readings.bytes);
        assert_eq!(clients.store(Uuid::from_u128(2), readings), 0, "of a client that is unknown by now");
        assert_eq!(clients.pushed(90_001).len(), 1);
    }

    #[test]
    fn clients_and_their_metrics_are_limited() {
        let image = subscribed(&[]);
        let mut clients = Clients::default();
        for id in 0..CLIENTS_MAX as u128 {
            clients.ask(0, &image, client(id)).unwrap();
        }
        assert_eq!(clients.ask(0, &image, client(u128::MAX)), Err(ResponseError::ThrottlingQuotaExceeded));
        let readings = otlp::read(&otlp::tests::gauge("m", 1.0), 1000).unwrap();
        let half = Readings { bytes: BYTES_MAX / 2, ..readings.clone() };
        let id = Uuid::from_u128;
        assert_eq!((clients.store(id(1), half.clone()), clients.store(id(2), half.clone())), (0, 0));
        assert_eq!(clients.store(id(3), readings.clone()), 1, "there is no memory left");
        assert_eq!(clients.store(id(2), half), 0, "its own metrics are replaced");
        assert_eq!((clients.store(id(1), Readings::default()), clients.store(id(3), readings)), (0, 0));
    }
}
