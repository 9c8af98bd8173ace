//! What the audit log has written, omitted and lost.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of the audit log. Clones share their values.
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
            "Failures that the audit log only counted, because there were too many",
            all.omitted.clone(),
        );
        registry.register(
            "audit_lost_lines",
            "Lines dropped from the audit log because its queue was full",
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
