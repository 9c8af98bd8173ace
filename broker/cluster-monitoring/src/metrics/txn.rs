//! The metrics of transactions.

use chronik_logic_coordinators::txn::Counts;
use chronik_store_disk::metrics::Labels;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::sum;
use crate::metrics::{LoadMetrics, MemoryMetrics};

/// The metrics of the transaction coordinator.
#[derive(Clone, Debug)]
pub struct TxnMetrics {
    transactions: Family<Labels, Gauge>,
    /// Markers that are durable.
    pub markers: Counter,
    pub load: LoadMetrics,
    pub memory: MemoryMetrics,
}

impl TxnMetrics {
    pub(super) fn register(registry: &mut Registry) -> TxnMetrics {
        let metrics = TxnMetrics {
            transactions: Family::default(),
            markers: Counter::default(),
            load: LoadMetrics::default(),
            memory: MemoryMetrics::register(
                registry,
                ["transaction_memory_bytes", "transaction_memory_limit_bytes"],
                "transactional ids",
            ),
        };
        registry.register(
            "transactional_ids",
            "Transactional ids coordinated by this broker, by state",
            metrics.transactions.clone(),
        );
        registry.register("transaction_markers", "Transaction markers written", metrics.markers.clone());
        registry.register(
            "transaction_load_seconds",
            "Time to load a partition of __transaction_state",
            metrics.load.load.clone(),
        );
        registry.register(
            "transaction_unreadable_records",
            "Records of __transaction_state that could not be decoded and were skipped",
            metrics.load.unreadable.clone(),
        );
        metrics.set(&[]);
        metrics
    }

    /// Publishes the counts of all shards.
    pub fn set(&self, counts: &[Counts]) {
        let sum = |of| sum(counts, of);
        for (state, count) in [
            ("Empty", sum(|c| c.empty)),
            ("Ongoing", sum(|c| c.ongoing)),
            ("PrepareCommit", sum(|c| c.prepare_commit)),
            ("PrepareAbort", sum(|c| c.prepare_abort)),
            ("CompleteCommit", sum(|c| c.complete_commit)),
            ("CompleteAbort", sum(|c| c.complete_abort)),
        ] {
            self.transactions.get_or_create(&vec![("state", state.to_string())]).set(count);
        }
    }
}
