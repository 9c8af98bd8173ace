//! The metrics of the tier.

use std::time::Duration;

use chronik_tier::StoreMetrics;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The tier as one broker sees it. Sizes and lags are those of the partitions that it leads.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TierReport {
    /// The broker's `chronik.tier.url`.
    pub url: Option<String>,
    /// The last failure within a minute.
    pub error: Option<String>,
    pub partitions: usize,
    pub size_bytes: u64,
    /// The age of the oldest record that waits for its upload.
    pub lag_ms: u64,
    pub lag_bytes: u64,
    /// Whether `lagMs` exceeds two upload intervals and a minute, or the recovery point's age three intervals and two minutes.
    pub is_behind: bool,
    /// The number of partitions that refuse clients until they have read from the store, and the first of them.
    #[serde(default)]
    pub waiting_partitions: usize,
    #[serde(default)]
    pub waiting: Vec<String>,
    /// From the active controller: the recovery point of the newest backup, in milliseconds since 1970.
    pub recovery_point_ms: Option<i64>,
    /// From the active controller: the age of that recovery point, or for how long none has been known.
    pub recovery_point_age_ms: Option<u64>,
    /// The topics that hold the recovery point back, if it is too old.
    pub topics_behind: Option<String>,
    /// From the active controller, after a restore to an earlier time: the partitions for which the newest backup needs the source's objects.
    pub uncopied_partitions: Option<usize>,
    /// From the active controller: sentences on the clusters in `chronik.tier.adopted.clusters`.
    #[serde(default)]
    pub adoptions: Vec<String>,
}

/// The metrics of the tier. The gauges are about the partitions that this broker leads.
#[derive(Clone, Debug, Default)]
pub struct TierMetrics {
    pub store: StoreMetrics,
    size: Gauge,
    lag_seconds: Gauge,
    lag_bytes: Gauge,
    interval: Gauge,
    failing: Gauge,
    cached: Gauge,
    waiting: Gauge,
    recovery_point_age: Gauge,
}

impl TierMetrics {
    pub(super) fn register(registry: &mut Registry) -> TierMetrics {
        let metrics = TierMetrics::default();
        let store = metrics.store.clone();
        registry.register("tier_requests", "Requests to the store, by operation", store.requests);
        registry.register(
            "tier_request_errors",
            "Requests to the store that failed, by operation",
            store.errors,
        );
        registry.register("tier_uploaded_bytes", "Bytes written to the store", store.uploaded_bytes);
        registry.register("tier_downloaded_bytes", "Bytes read from the store", store.downloaded_bytes);

        for (name, help, gauge) in [
            ("tier_size_bytes", "Bytes of records in the tier, of the partitions led here", &metrics.size),
            (
                "tier_upload_lag_seconds",
                "Age of the oldest record that waits for its upload",
                &metrics.lag_seconds,
            ),
            ("tier_upload_lag_bytes", "Bytes of records that wait for their upload", &metrics.lag_bytes),
            (
                "tier_upload_interval_seconds",
                "The value of chronik.tier.upload.interval.ms",
                &metrics.interval,
            ),
            ("tier_failing", "Whether a tier operation has failed within the last minute", &metrics.failing),
            ("tier_cache_bytes", "Memory used by downloads from the tier", &metrics.cached),
            (
                "tier_waiting_partitions",
                "Partitions that refuse clients until they have read from the store",
                &metrics.waiting,
            ),
            (
                "tier_recovery_point_age_seconds",
                "On the active controller: age of the newest backup's recovery point",
                &metrics.recovery_point_age,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        metrics
    }

    pub fn set(&self, report: &TierReport, interval: Duration, cached_bytes: usize) {
        for (gauge, value) in [
            (&self.size, report.size_bytes),
            (&self.lag_seconds, report.lag_ms / 1000),
            (&self.lag_bytes, report.lag_bytes),
            (&self.interval, interval.as_secs()),
            (&self.failing, report.error.is_some().into()),
            (&self.cached, cached_bytes as u64),
            (&self.waiting, report.waiting_partitions as u64),
            (&self.recovery_point_age, report.recovery_point_age_ms.unwrap_or(0) / 1000),
        ] {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        }
    }
}
