//! The metrics of the budget for idempotent producers.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, Default)]
pub struct ProducerMetrics {
    pub known: Gauge,
    pub refused: Counter,
    pub forgotten_early: Counter,
}

impl ProducerMetrics {
    pub(super) fn register(registry: &mut Registry) -> ProducerMetrics {
        let metrics = ProducerMetrics::default();
        registry.register(
            "producers_known",
            "Idempotent producers whose state is kept, counted in each partition",
            metrics.known.clone(),
        );
        registry.register(
            "producers_refused",
            "Batches of new idempotent producers that were refused, because too many others may still retry",
            metrics.refused.clone(),
        );
        registry.register(
            "producers_forgotten_early",
            "Idempotent producers that followers and links have forgotten although they may still retry",
            metrics.forgotten_early.clone(),
        );
        metrics
    }
}
