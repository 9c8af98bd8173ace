//! The metrics that all coordinators have.

use chronik_storage::metrics::Histogram;
use prometheus_client::metrics::counter::Counter;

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
