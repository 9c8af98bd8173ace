//! The metrics that the coordinators have in common.

use chronik_store_disk::metrics::Histogram;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Metrics of loading a coordinator's partitions.
#[derive(Clone, Debug)]
pub struct LoadMetrics {
    /// The time to load one partition, in microseconds.
    pub load: Histogram,
    /// Batches and records that could not be decoded, counted in every load.
    pub unreadable: Counter,
}

impl Default for LoadMetrics {
    fn default() -> LoadMetrics {
        LoadMetrics { load: Histogram::micros(), unreadable: Counter::default() }
    }
}

/// The memory of a coordinator's state, and its limit.
#[derive(Clone, Debug, Default)]
pub struct MemoryMetrics {
    used: Gauge,
    limit: Gauge,
}

impl MemoryMetrics {
    pub(super) fn register(registry: &mut Registry, [used, limit]: [&str; 2], what: &str) -> MemoryMetrics {
        let metrics = MemoryMetrics::default();
        registry.register(used, format!("Memory of {what}"), metrics.used.clone());
        let help = format!("Limit of the memory of {what}, at which new ones are refused");
        registry.register(limit, help, metrics.limit.clone());
        metrics
    }

    pub fn set(&self, used: usize, limit: usize) {
        self.used.set(used as i64);
        self.limit.set(limit as i64);
    }
}
