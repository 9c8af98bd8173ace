//! The metrics that say whether the disk is the limit.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::Labels;

type Seconds = Counter<f64, AtomicU64>;

#[derive(Clone, Debug, Default)]
pub struct SaturationMetrics {
    /// 1 while the disk is at its limit.
    pub saturated: Gauge,
    /// The time in which any records have waited for the write-ahead log's device, and for the segment writer.
    pub waited_for_wal: Seconds,
    pub waited_for_segments: Seconds,
    /// How often all files of the write-ahead log were full.
    pub wal_full: Counter,
    /// Bytes that the segment writer has read from the write-ahead log, since they had left the memory.
    pub read_back_bytes: Counter,
    /// What flow control works with. The limits are 0 while they do not apply.
    pub estimated_rate: Gauge,
    pub brake_rate: Gauge,
    pub device_limit: Gauge,
    pub bypass_threshold: Gauge,
    /// The processor time of the thread that writes the data WAL.
    pub wal_thread_busy: Seconds,
}

impl SaturationMetrics {
    pub(super) fn register(registry: &mut Registry) -> SaturationMetrics {
        let waited = Family::<Labels, Seconds>::default();
        let waited_for = |cause: &str| waited.get_or_create_owned(&vec![("cause", cause.to_string())]);
        let metrics = SaturationMetrics {
            waited_for_wal: waited_for("wal"),
            waited_for_segments: waited_for("segments"),
            ..SaturationMetrics::default()
        };

        registry.register(
            "disk_saturated",
            "1 while producers or followers wait for the disk for most of the time",
            metrics.saturated.clone(),
        );
        registry.register(
            "disk_wait_seconds",
            "Time in which any producer or follower has waited for the disk, by cause",
            waited,
        );
        registry.register(
            "disk_estimated_bytes_per_second",
            "The rate of the device while it writes for the WAL",
            metrics.estimated_rate.clone(),
        );
        registry.register(
            "disk_brake_bytes_per_second",
            "The rate at which the WAL may grow; 0 while the brake is off",
            metrics.brake_rate.clone(),
        );
        registry.register(
            "disk_device_limit_bytes",
            "The most that one kind of work gives to the device at once; 0 while no quiet topic is being written",
            metrics.device_limit.clone(),
        );
        registry.register(
            "wal_bypass_threshold_bytes",
            "The size from which a run may bypass the WAL at present",
            metrics.bypass_threshold.clone(),
        );
        registry.register(
            "wal_thread_busy_seconds",
            "CPU time of the one thread that writes the data WAL",
            metrics.wal_thread_busy.clone(),
        );
        registry.register(
            "wal_full",
            "Times that the WAL had to wait for a checkpoint, because all its files were full",
            metrics.wal_full.clone(),
        );
        registry.register(
            "wal_read_back_bytes",
            "Bytes read from the WAL to write segments, because they had left the cache",
            metrics.read_back_bytes.clone(),
        );
        metrics
    }
}
