//! An info metric whose labels change while the broker runs.

use std::fmt;

use chronik_store_disk::metrics::Labels;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;

pub(super) struct LiveInfo(pub Box<dyn Fn() -> Labels + Send + Sync>);

impl fmt::Debug for LiveInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LiveInfo").field(&(self.0)()).finish()
    }
}

impl EncodeMetric for LiveInfo {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_info(&(self.0)())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Info
    }
}
