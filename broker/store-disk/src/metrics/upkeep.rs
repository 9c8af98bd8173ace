//! The metrics of compaction, the scrub and repairs.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::Histogram;

/// Metrics of compaction.
#[derive(Clone, Debug)]
pub struct CleanerMetrics {
    pub passes: Counter,
    pub failures: Counter,
    /// Batches that could not be decoded, counted in every pass.
    pub unreadable: Counter,
    pub bytes_read: Counter,
    pub bytes_written: Counter,
    /// The duration of a pass, in microseconds.
    pub seconds: Histogram,
}

/// Metrics of the scrub, and of repairs.
#[derive(Clone, Debug, Default)]
pub struct ScrubMetrics {
    pub bytes: Counter,
    /// Segments that could not be read for another reason than damage.
    pub failures: Counter,
    pub rebuilt_indexes: Counter,
    pub repaired_segments: Counter,
    pub repair_bytes: Counter,
    pub repair_failures: Counter,
    pub damaged_segments: Gauge,
    /// When the oldest verification of any closed segment happened, in seconds since 1970.
    pub full_pass: Gauge,
}

impl Default for CleanerMetrics {
    fn default() -> Self {
        CleanerMetrics {
            passes: Counter::default(),
            failures: Counter::default(),
            unreadable: Counter::default(),
            bytes_read: Counter::default(),
            bytes_written: Counter::default(),
            seconds: Histogram::micros(),
        }
    }
}

pub(super) fn register(registry: &mut Registry) -> (CleanerMetrics, ScrubMetrics) {
    let cleaner = CleanerMetrics::default();
    let scrub = ScrubMetrics::default();
    for (name, help, counter) in [
        ("cleaner_passes", "Completed compaction passes over a partition", &cleaner.passes),
        ("cleaner_failures", "Compaction passes that failed", &cleaner.failures),
        (
            "cleaner_unreadable_batches",
            "Batches that compaction could not decode and left unchanged",
            &cleaner.unreadable,
        ),
        ("cleaner_read_bytes", "Bytes of segments replaced by compaction", &cleaner.bytes_read),
        ("cleaner_written_bytes", "Bytes of segments written by compaction", &cleaner.bytes_written),
        ("scrub_verified_bytes", "Bytes of segments verified by the scrub", &scrub.bytes),
        ("repair_segments", "Damaged segments repaired from other replicas", &scrub.repaired_segments),
        ("repair_fetched_bytes", "Bytes fetched from other replicas for repairs", &scrub.repair_bytes),
        ("repair_failures", "Failed attempts to repair a partition", &scrub.repair_failures),
        ("scrub_failures", "Failed attempts of the scrub to read a segment", &scrub.failures),
        (
            "scrub_rebuilt_indexes",
            "Segment indexes that the scrub found to be wrong and rebuilt",
            &scrub.rebuilt_indexes,
        ),
    ] {
        registry.register(name, help, counter.clone());
    }

    for (name, help, gauge) in [
        ("scrub_damaged_segments", "Segments known to be damaged", &scrub.damaged_segments),
        (
            "scrub_full_pass_timestamp_seconds",
            "Time since which all closed segments have been verified or written",
            &scrub.full_pass,
        ),
    ] {
        registry.register(name, help, gauge.clone());
    }

    registry.register("cleaner_pass_seconds", "Duration of a compaction pass", cleaner.seconds.clone());
    (cleaner, scrub)
}
