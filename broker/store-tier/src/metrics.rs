//! The metrics of a broker's requests to the store.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

/// `requests` and `errors` have the label `operation`: `put`, `get`, `copy`, `list` or `delete`.
#[derive(Clone, Debug)]
pub struct StoreMetrics {
    pub requests: Family<[(&'static str, &'static str); 1], Counter>,
    pub errors: Family<[(&'static str, &'static str); 1], Counter>,
    pub uploaded_bytes: Counter,
    pub downloaded_bytes: Counter,
}

impl Default for StoreMetrics {
    /// Creates all series, so that the first error shows as an increase.
    fn default() -> StoreMetrics {
        let metrics = StoreMetrics {
            requests: Family::default(),
            errors: Family::default(),
            uploaded_bytes: Counter::default(),
            downloaded_bytes: Counter::default(),
        };
        for labels in ["put", "get", "copy", "list", "delete"].map(|operation| [("operation", operation)]) {
            drop(metrics.requests.get_or_create(&labels));
            drop(metrics.errors.get_or_create(&labels));
        }
        metrics
    }
}

impl StoreMetrics {
    pub(crate) fn count(&self, operation: &'static str, has_failed: bool) {
        let labels = [("operation", operation)];
        self.requests.get_or_create(&labels).inc();
        self.errors.get_or_create(&labels).inc_by(has_failed.into());
    }
}
