//! The metrics of the broker, in the format of Prometheus.
//!
//! Code on the hot path keeps handles of its metrics. A lookup by label happens only when a topic, a profile or a connection
//! appears, never per request.

mod audit;
mod balance;
mod clients;
mod coordinator;
mod groups;
mod lag;
mod link;
mod live_info;
mod process;
mod profiles;
mod quotas;
mod series;
mod share;
mod tier;
mod topics;
mod txn;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
pub use audit::AuditMetrics;
pub use balance::BalanceMetrics;
use chronik_base_threads::lock;
use chronik_cluster_peer::metrics::PeerMetrics;
use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::metrics::{Histogram, Labels, StorageMetrics};
use chronik_store_disk::wal::ChosenMode;
pub use clients::ClientMetrics;
pub use coordinator::{LoadMetrics, MemoryMetrics};
pub use groups::GroupMetrics;
pub use lag::Lags;
pub use link::{LinkMetrics, LinkSeries};
use live_info::LiveInfo;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

use crate::version;
pub use quotas::QuotaMetrics;
pub use share::ShareMetrics;
pub use tier::TierMetrics;
pub use topics::Space;
pub use txn::TxnMetrics;

/// Every metric of the broker.
#[derive(Debug)]
pub struct Metrics {
    registry: Mutex<Registry>,
    process: Registry,
    apis: BTreeMap<i16, ApiMetrics>,
    /// Requests with an API key or version that is not served.
    pub unserved_requests: Counter,
    pub network: NetworkMetrics,
    pub peers: PeerMetrics,
    pub tier: TierMetrics,
    pub quotas: QuotaMetrics,
    pub fetch_sessions: Gauge,
    pub fetch_session_evictions: Counter,
    /// Record bytes sent to consumers.
    pub fetched_bytes: Counter,
    pub authorization_denials: Counter,
    pub audit: AuditMetrics,
    pub balance: BalanceMetrics,
    pub topics: Gauge,
    pub partitions: Gauge,
    pub partitions_under_replicated: Gauge,
    pub partitions_under_min_isr: Gauge,
    pub partitions_at_risk: Gauge,
    pub partitions_offline: Gauge,
    pub replica_lag: Gauge,
    /// Partitions that are not served because records were lost.
    pub partitions_fenced: Gauge,
    /// The files with records that this broker has set aside. The broker's condition has this value, too.
    pub set_aside_files: Gauge,
    /// The age of the oldest unfinished write, in whole seconds.
    pub disk_write_age: Gauge,
    /// 1 while the age of that write exceeds `chronik.disk.stall.timeout.ms`, otherwise 0.
    pub disk_stalled: Gauge,
    pub metadata_offset: Gauge,
    /// 1 if this broker is the active controller, otherwise 0.
    pub active_controller: Gauge,
    pub storage: Arc<StorageMetrics>,
    pub groups: GroupMetrics,
    pub shares: ShareMetrics,
    pub transactions: TxnMetrics,
    pub clients: ClientMetrics,
    definitions: profiles::Definitions,
}

/// Metrics of one API.
#[derive(Clone, Debug)]
pub struct ApiMetrics {
    pub requests: Counter,
    /// The time from reading the complete request to passing its response to the connection, in microseconds.
    pub time: Histogram,
    name: &'static str,
    errors: Family<Labels, Counter>,
}

impl ApiMetrics {
    /// Counts an error code in a response.
    pub fn error(&self, code: i16) {
        if code != 0 {
            self.errors
                .get_or_create(&vec![("api", self.name.to_string()), ("code", code.to_string())])
                .inc();
        }
    }
}

/// Metrics of connections and of requests in progress.
#[derive(Clone, Debug, Default)]
pub struct NetworkMetrics {
    pub connections: Gauge,
    pub connections_accepted: Counter,
    /// Closed immediately because of a limit on connections.
    pub connections_refused: Counter,
    /// Closed by the broker because of a malformed, oversized or incomplete request.
    pub connections_broken: Counter,
    pub tls_failures: Counter,
    pub authentications: Counter,
    pub authentication_failures: Counter,
    tls_expiry: Family<[(&'static str, String); 1], Gauge>,
    signing_keys_age: Family<[(&'static str, String); 1], Gauge>,
    signing_keys_failing: Family<[(&'static str, String); 1], Gauge>,
    pub bytes_received: Counter,
    pub bytes_sent: Counter,
    pub requests_in_work: Gauge,
    /// The part of `chronik.request.memory.bytes` that is in use.
    pub request_memory_bytes: Gauge,
    /// The part of `chronik.fetch.memory.bytes` that is in use.
    pub fetch_memory_bytes: Gauge,
    /// How often reading from a connection was paused because of the limits for requests in progress.
    pub read_pauses: Counter,
    memory_waits: Family<[(&'static str, &'static str); 1], Counter>,
}

impl NetworkMetrics {
    /// Counts how often work waits for the memory of one budget.
    pub fn memory_waits(&self, budget: &'static str) -> Counter {
        self.memory_waits.get_or_create(&[("budget", budget)]).clone()
    }
}

impl Metrics {
    /// When the certificate of a listener expires.
    pub fn tls_expiry(&self, listener: &str) -> Gauge {
        self.network.tls_expiry.get_or_create(&[("listener", listener.to_string())]).clone()
    }

    /// Publishes how old the keys of a listener's token issuer are, and whether they could not be read again.
    pub fn set_signing_keys(&self, listener: &str, age: std::time::Duration, is_failing: bool) {
        let labels = [("listener", listener.to_string())];
        self.network.signing_keys_age.get_or_create(&labels).set(age.as_secs() as i64);
        self.network.signing_keys_failing.get_or_create(&labels).set(is_failing.into());
    }

    /// Creates and registers the metrics of a broker. `apis` are the keys and the names of the Kafka APIs that it serves.
    pub fn new(apis: impl IntoIterator<Item = (i16, &'static str)>) -> Metrics {
        let mut registry = Registry::with_prefix("chronik");
        let build = Info::new(vec![("version", version::VERSION), ("commit", version::commit())]);
        registry.register("build", "The version and the commit of this broker", build);

        let metrics = Metrics {
            apis: register_apis(&mut registry, apis),
            unserved_requests: Counter::default(),
            network: NetworkMetrics::default(),
            quotas: QuotaMetrics::register(&mut registry),
            peers: PeerMetrics::register(&mut registry),
            tier: TierMetrics::register(&mut registry),
            fetch_sessions: Gauge::default(),
            fetch_session_evictions: Counter::default(),
            fetched_bytes: Counter::default(),
            authorization_denials: Counter::default(),
            audit: AuditMetrics::register(&mut registry),
            balance: BalanceMetrics::register(&mut registry),
            topics: Gauge::default(),
            partitions: Gauge::default(),
            partitions_under_replicated: Gauge::default(),
            partitions_under_min_isr: Gauge::default(),
            partitions_at_risk: Gauge::default(),
            partitions_offline: Gauge::default(),
            replica_lag: Gauge::default(),
            partitions_fenced: Gauge::default(),
            set_aside_files: Gauge::default(),
            disk_write_age: Gauge::default(),
            disk_stalled: Gauge::default(),
            metadata_offset: Gauge::default(),
            active_controller: Gauge::default(),
            storage: Arc::new(StorageMetrics::register(&mut registry)),
            groups: GroupMetrics::register(&mut registry),
            shares: ShareMetrics::register(&mut registry),
            transactions: TxnMetrics::register(&mut registry),
            clients: ClientMetrics::register(&mut registry),
            definitions: profiles::Definitions::register(&mut registry),
            registry: Mutex::new(registry),
            process: process::registry(),
        };
        metrics.register_counters();
        metrics.register_families();
        metrics.register_gauges();
        metrics
    }

    fn register_counters(&self) {
        let mut registry = lock(&self.registry);
        let net = &self.network;
        for (name, help, counter) in [
            (
                "unserved_requests",
                "Requests with an API key or version that is not served",
                &self.unserved_requests,
            ),
            ("connections_accepted", "Connections accepted", &net.connections_accepted),
            (
                "connections_refused",
                "Connections closed immediately because of max.connections or max.connections.per.ip",
                &net.connections_refused,
            ),
            (
                "connections_broken",
                "Connections closed because of a malformed, oversized or incomplete request",
                &net.connections_broken,
            ),
            (
                "tls_handshake_failures",
                "Connections of clients whose TLS handshake failed",
                &net.tls_failures,
            ),
            ("authentications", "Successful SASL authentications, also repeated ones", &net.authentications),
            (
                "authentication_failures",
                "Connections closed because the client did not authenticate, or its session expired",
                &net.authentication_failures,
            ),
            ("network_received_bytes", "Bytes read from Kafka clients", &net.bytes_received),
            ("network_sent_bytes", "Bytes written to Kafka clients", &net.bytes_sent),
            (
                "read_pauses",
                "Pauses in reading requests because of the limits for requests or memory",
                &net.read_pauses,
            ),
            (
                "fetch_session_evictions",
                "Fetch sessions evicted in favour of another",
                &self.fetch_session_evictions,
            ),
            ("fetched_bytes", "Bytes of records sent in Fetch responses", &self.fetched_bytes),
            ("authorization_denials", "Operations that the authorizer denied", &self.authorization_denials),
        ] {
            registry.register(name, help, counter.clone());
        }
    }

    fn register_families(&self) {
        let mut registry = lock(&self.registry);
        let net = &self.network;
        registry.register(
            "tls_certificate_expiry_timestamp_seconds",
            "When the certificate of a listener expires",
            net.tls_expiry.clone(),
        );
        registry.register(
            "oauth_signing_keys_age_seconds",
            "The time since the signing keys of a listener's token issuer were last read",
            net.signing_keys_age.clone(),
        );
        registry.register(
            "oauth_signing_keys_failing",
            "Whether the last attempt to read the signing keys of a listener's token issuer has failed",
            net.signing_keys_failing.clone(),
        );
        registry.register("memory_waits", "Requests that had to wait for memory", net.memory_waits.clone());
    }

    fn register_gauges(&self) {
        let mut registry = lock(&self.registry);
        let net = &self.network;
        for (name, help, gauge) in [
            ("connections", "Open connections", &net.connections),
            (
                "requests_in_work",
                "Requests in progress, except those that wait for data or acknowledgements",
                &net.requests_in_work,
            ),
            ("request_memory_bytes", "Memory used by requests in progress", &net.request_memory_bytes),
            (
                "fetch_memory_bytes",
                "Memory used by Fetch responses that are not sent yet",
                &net.fetch_memory_bytes,
            ),
            ("fetch_sessions", "Incremental fetch sessions (KIP-227)", &self.fetch_sessions),
            ("topics", "Topics in the cluster", &self.topics),
            ("partitions", "Partitions in the cluster", &self.partitions),
            (
                "partitions_under_replicated",
                "Partitions in the cluster with replicas that are not in sync",
                &self.partitions_under_replicated,
            ),
            (
                "partitions_under_min_isr",
                "Partitions in the cluster with fewer in-sync replicas than min.insync.replicas",
                &self.partitions_under_min_isr,
            ),
            (
                "partitions_at_risk",
                "Partitions in the cluster that would not survive the loss of one broker",
                &self.partitions_at_risk,
            ),
            ("partitions_offline", "Partitions in the cluster without a leader", &self.partitions_offline),
            (
                "replica_lag_records",
                "Records that the slowest replica of a partition led here has not flushed yet",
                &self.replica_lag,
            ),
            ("partitions_fenced", "Partitions not served because records were lost", &self.partitions_fenced),
            ("set_aside_files", "Files with records that this broker has set aside", &self.set_aside_files),
            ("disk_write_age_seconds", "Age of the oldest unfinished write to a disk", &self.disk_write_age),
            (
                "disk_stalled",
                "Whether a write has taken longer than chronik.disk.stall.timeout.ms",
                &self.disk_stalled,
            ),
            ("metadata_offset", "Offset of the last applied metadata record", &self.metadata_offset),
            ("active_controller", "Whether this broker is the active controller", &self.active_controller),
        ] {
            registry.register(name, help, gauge.clone());
        }
    }

    /// The metrics of a served API.
    pub fn api(&self, key: i16) -> Option<&ApiMetrics> {
        self.apis.get(&key)
    }

    /// Counts an error in a response of the API.
    pub fn error(&self, key: i16, code: i16) {
        if let Some(api) = self.apis.get(&key) {
            api.error(code);
        }
    }

    /// Publishes the WAL engine in use with the reason for it, and how groups are written at the moment. Must be called only
    /// once.
    pub fn wal_engine(&self, engine: &str, reason: &str, mode: Arc<ArcSwap<ChosenMode>>) {
        let engine = engine.to_string();
        let reason = reason.to_string();
        let current = mode.clone();
        let engine = LiveInfo(Box::new(move || {
            let flush_mode = current.load().mode.flush.to_string();
            vec![("engine", engine.clone()), ("reason", reason.clone()), ("flush_mode", flush_mode)]
        }));
        let mode = LiveInfo(Box::new(move || {
            let ChosenMode { mode, reason } = mode.load().as_ref().clone();
            let flush_mode = mode.flush.to_string();
            let in_flight = mode.in_flight.to_string();
            vec![("flush_mode", flush_mode), ("in_flight", in_flight), ("reason", reason)]
        }));
        let mut registry = lock(&self.registry);
        registry.register("wal_engine", "The WAL engine in use, and the reason", engine);
        registry.register("wal_write_mode", "How WAL groups are written at the moment, and the reason", mode);
    }

    /// Updates the metrics that are derived from the metadata.
    pub fn observe(&self, image: &MetadataImage) {
        let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.topics.set(count(image.topic_count()));
        self.partitions.set(count(image.replica_counts().partitions()));
        self.metadata_offset.set(i64::try_from(image.offset()).unwrap_or(i64::MAX));
        let _registry = lock(&self.registry);
        self.definitions.set(image);
    }

    /// The metrics of topics, disks and groups, for one call of [`Metrics::encode_with`].
    pub fn measured(
        &self,
        image: &MetadataImage,
        lags: Option<Arc<Lags>>,
        space: Option<Arc<Space>>,
    ) -> Registry {
        let mut registry = Registry::default();
        let topics = topics::TopicSeries::new(image, &self.storage.traffic, space.unwrap_or_default());
        registry.register_collector(Box::new(topics));
        if let Some(lags) = lags {
            registry.register_collector(Box::new(lag::LagSeries(lags)));
        }
        registry
    }

    /// The registered metrics as OpenMetrics text, with those that clients have pushed.
    pub fn encode(&self) -> Result<String, std::fmt::Error> {
        self.encode_with(&Registry::default())
    }

    /// Like [`Metrics::encode`], with the metrics of `more`.
    pub fn encode_with(&self, more: &Registry) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        {
            let registry = lock(&self.registry);
            encode_registry(&mut text, &registry)?;
        }
        encode_registry(&mut text, &self.process)?;
        encode_registry(&mut text, more)?;
        self.clients.encode(&mut text)?;
        encode_eof(&mut text)?;
        Ok(text)
    }
}

/// Registers the metrics that each API has. Returns their handles by API key.
fn register_apis(
    registry: &mut Registry,
    apis: impl IntoIterator<Item = (i16, &'static str)>,
) -> BTreeMap<i16, ApiMetrics> {
    let requests = Family::<Labels, Counter>::default();
    let errors = Family::<Labels, Counter>::default();
    let times = Family::<Labels, Histogram>::new_with_constructor(Histogram::micros as fn() -> Histogram);
    registry.register("requests", "Requests by API", requests.clone());
    registry.register("request_errors", "Kafka error codes in responses, by API", errors.clone());
    registry.register(
        "request_seconds",
        "Time from reading a complete request to its response, by API",
        times.clone(),
    );

    let mut by_key = BTreeMap::new();
    for (key, name) in apis {
        let labels = vec![("api", name.to_string())];
        let metrics = ApiMetrics {
            requests: requests.get_or_create_owned(&labels),
            time: times.get_or_create_owned(&labels),
            name,
            errors: errors.clone(),
        };
        by_key.insert(key, metrics);
    }
    by_key
}

/// The sum of a count over all shards of a coordinator.
fn sum<C>(counts: &[C], of: fn(&C) -> usize) -> i64 {
    i64::try_from(counts.iter().map(of).sum::<usize>()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use chronik_store_disk::wal::FlushMode;

    use super::*;

    #[test]
    fn everything_has_a_name_and_counts() {
        let metrics = Metrics::new([(0, "Produce"), (1, "Fetch")]);
        metrics.api(0).unwrap().requests.inc();
        metrics.error(0, 3);
        metrics.error(0, 0);
        metrics.error(99, 3);
        let mode = ChosenMode::new(FlushMode::Fdatasync, 8, "measured at start");
        metrics.wal_engine("io_uring", "auto: the kernel allows it", mode.clone());
        mode.store(ChosenMode::new(FlushMode::Dsync, 1, "measured under load").load_full());
        let wal = metrics.storage.wal("data");
        wal.groups.inc();
        wal.flush.observe(90);
        let high = metrics.storage.profile("high");
        high.stages.queue.observe(20);
        high.buffered_acks.inc();
        metrics.peers.sent("replication");
        metrics.peers.sent("catch-up").count(4);
        assert!(Arc::ptr_eq(&high, &metrics.storage.profile("high")));
        let text = metrics.encode().unwrap();
        for line in [
            "chronik_build_info{version=",
            "chronik_requests_total{api=\"Produce\"} 1",
            "chronik_requests_total{api=\"Fetch\"} 0",
            "chronik_request_errors_total{api=\"Produce\",code=\"3\"} 1",
            "chronik_wal_engine_info{engine=\"io_uring\",reason=\"auto: the kernel allows it\",flush_mode=\"O_DSYNC\"} 1",
            "chronik_wal_write_mode_info{flush_mode=\"O_DSYNC\",in_flight=\"1\",reason=\"measured under load\"} 1",
            "chronik_wal_groups_total{wal=\"data\"} 1",
            "chronik_wal_flush_seconds_count{wal=\"data\"} 1",
            "chronik_wal_buffered_acks_total{profile=\"high\"} 1",
            "chronik_produce_stage_seconds_count{stage=\"queue\",profile=\"high\"} 1",
            "chronik_connections 0",
            "chronik_peer_sent_messages_total{purpose=\"catch-up\"} 1",
            "chronik_peer_sent_bytes_total{purpose=\"catch-up\"} 4",
            "chronik_peer_sent_bytes_total{purpose=\"replication\"} 0",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
        assert!(!text.contains("code=\"0\""));
        let used = text.lines().find_map(|line| line.strip_prefix("process_cpu_seconds_total "));
        assert!(used.unwrap().parse::<f64>().unwrap() > 0.0);
    }
}
