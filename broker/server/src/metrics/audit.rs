//! What the audit log has written, and what it lacks.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Clones count together.
#[derive(Clone, Debug, Default)]
pub struct AuditMetrics {
    pub lines: Counter,
    pub omitted: Counter,
    pub lost: Counter,
    pub queue_bytes: Gauge,
}

impl AuditMetrics {
    pub(super) fn register(registry: &mut Registry) -> AuditMetrics {
        let all = AuditMetrics::default();
        registry.register("audit_lines", "Lines written to the audit log", all.lines.clone());
        registry.register(
            "audit_omitted_failures",
            "Failures that the audit log has only counted",
            all.omitted.clone(),
        );
        registry.register(
            "audit_lost_lines",
            "Lines of the audit log that found its queue full",
            all.lost.clone(),
        );
        registry.register(
            "audit_queue_bytes",
            "Bytes of the audit log that wait to be written",
            all.queue_bytes.clone(),
        );
        all
    }
}
