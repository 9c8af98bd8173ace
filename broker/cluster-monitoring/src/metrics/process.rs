//! The processor time of this process, under the name that Prometheus' client libraries give it, which has no prefix.

use std::fmt;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use rustix::time::{ClockId, clock_gettime};

#[derive(Debug)]
struct ProcessorTime;

impl EncodeMetric for ProcessorTime {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let used = clock_gettime(ClockId::ProcessCPUTime);
        let seconds = used.tv_sec as f64 + used.tv_nsec as f64 / 1e9;
        encoder.encode_counter::<NoLabelSet, f64, u64>(&seconds, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Counter
    }
}

/// Metrics that any process has.
pub(super) fn registry() -> Registry {
    let mut registry = Registry::default();
    let help = "User and system CPU time spent by the broker in seconds";
    registry.register("process_cpu_seconds", help, ProcessorTime);
    registry
}
