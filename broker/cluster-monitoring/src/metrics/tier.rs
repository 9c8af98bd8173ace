//! The metrics of the tier.

use std::time::Duration;

use chronik_cluster_peer::message::monitoring::TierReport;
use chronik_store_tier::StoreMetrics;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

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
