//! The metrics of the storage. The hot path keeps handles of them.

mod histogram;
mod producers;
mod saturation;
mod traffic;
mod upkeep;
mod wal;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use chronik_base_threads::lock;
pub use histogram::Histogram;
pub use producers::ProducerMetrics;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
pub use saturation::SaturationMetrics;
pub use traffic::{ReplicaTraffic, Traffic, TrafficByTopic};
pub use upkeep::{CleanerMetrics, ScrubMetrics};
pub use wal::{ProduceStages, ProfileMetrics, WalMetrics};

/// The labels of a metric, in output order.
pub type Labels = Vec<(&'static str, String)>;

#[derive(Debug)]
pub struct StorageMetrics {
    pub cleaner: CleanerMetrics,
    pub scrub: ScrubMetrics,
    pub producers: ProducerMetrics,
    pub saturation: SaturationMetrics,
    pub traffic: TrafficByTopic,
    /// Bytes that were read from segments and the write-ahead log to serve or search records.
    pub read_bytes: Counter,
    /// Bytes that were written to segments without the page cache.
    pub direct_bytes: Counter,
    wal: wal::Families,
    profiles: Mutex<BTreeMap<String, Arc<ProfileMetrics>>>,
}

/// Metrics that are not exported.
impl Default for StorageMetrics {
    fn default() -> StorageMetrics {
        StorageMetrics::register(&mut Registry::default())
    }
}

impl StorageMetrics {
    pub fn register(registry: &mut Registry) -> StorageMetrics {
        let (cleaner, scrub) = upkeep::register(registry);
        let wal = wal::Families::register(registry);
        let read_bytes = Counter::default();
        registry.register(
            "log_read_bytes",
            "Bytes read from segments and the WAL to serve or search records",
            read_bytes.clone(),
        );
        let direct_bytes = Counter::default();
        registry.register(
            "log_direct_written_bytes",
            "Bytes written to segments without the page cache",
            direct_bytes.clone(),
        );
        StorageMetrics {
            direct_bytes,
            cleaner,
            scrub,
            read_bytes,
            producers: ProducerMetrics::register(registry),
            saturation: SaturationMetrics::register(registry),
            traffic: TrafficByTopic::default(),
            wal,
            profiles: Mutex::default(),
        }
    }

    /// The metrics of one write-ahead log, `data` or `metadata`.
    pub fn wal(&self, wal: &str) -> WalMetrics {
        self.wal.of_wal(wal)
    }

    /// The metrics of one WAL profile. Returns the same handles each time.
    pub fn profile(&self, name: &str) -> Arc<ProfileMetrics> {
        let mut profiles = lock(&self.profiles);
        match profiles.get(name) {
            Some(known) => known.clone(),
            None => profiles.entry(name.to_string()).or_insert(Arc::new(self.wal.of_profile(name))).clone(),
        }
    }

    /// The metrics of one WAL profile, unless it has never been used.
    pub fn existing_profile(&self, name: &str) -> Option<Arc<ProfileMetrics>> {
        lock(&self.profiles).get(name).cloned()
    }
}
