//! The results of an endurance run, as JSON.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chronik_base_threads::lock;
use serde::Serialize;

use super::check::ReadBack;
use super::cold::ColdRead;
use super::run::{PHASES, Phase, Run};
use super::topics::{KEYS, Kind, RETENTION_BYTES, SEGMENT_BYTES};

/// The results of one phase.
#[derive(Debug, Serialize)]
pub struct PhaseReport {
    /// One of [`PHASES`].
    pub name: &'static str,
    /// The number of acknowledged records.
    pub records: u64,
    /// The size of their batches.
    pub bytes: u64,
    /// The median time from when a request was scheduled until its acknowledgement, in microseconds.
    pub produce_p50_us: f64,
    /// The 99th percentile of the same time.
    pub produce_p99_us: f64,
    /// The 99th percentile of the time until a consumer got the records, in microseconds.
    pub seen_p99_us: f64,
    /// The 99th percentile of the duration of fetches of old records, in microseconds.
    pub fetch_p99_us: f64,
}

impl PhaseReport {
    fn new(name: &'static str, phase: &Phase) -> Self {
        let us = |histogram: &std::sync::Mutex<hdrhistogram::Histogram<u64>>, quantile| {
            lock(histogram).value_at_quantile(quantile) as f64 / 1e3
        };
        Self {
            name,
            records: phase.records.load(Relaxed),
            bytes: phase.bytes.load(Relaxed),
            produce_p50_us: us(&phase.produce, 0.5),
            produce_p99_us: us(&phase.produce, 0.99),
            seen_p99_us: us(&phase.seen, 0.99),
            fetch_p99_us: us(&phase.fetch, 0.99),
        }
    }
}

/// The results of the whole run.
#[derive(Debug, Serialize)]
pub struct Report {
    /// All phases, in order.
    pub phases: Vec<PhaseReport>,
    /// The results of the reader of old records.
    pub cold: Option<ColdRead>,
    /// The results of reading back.
    pub found: ReadBack,
    /// The number of faults.
    pub fault_count: u64,
    /// Descriptions of the first faults.
    pub faults: Vec<String>,
    /// The maximum expected size of all segments for each kind of topic, in bytes.
    pub bound_bytes: BTreeMap<&'static str, u64>,
}

impl Report {
    /// Creates the report after a run whose load lasted `lasted`.
    pub fn new(
        run: &Run,
        cold: Option<ColdRead>,
        found: ReadBack,
        lasted: Duration,
        check: Duration,
    ) -> Self {
        let phases: Vec<_> =
            PHASES.iter().zip(&run.phases).map(|(name, phase)| PhaseReport::new(name, phase)).collect();
        let written = phases.iter().map(|phase| phase.bytes).sum();
        let (fault_count, faults) = run.faults();
        let mut bound_bytes = bound(run, written, lasted, check);
        bound_bytes.insert("cold", cold.as_ref().map_or(0, |cold| cold.bytes));
        Self { phases, cold, found, fault_count, faults, bound_bytes }
    }
}

/// The maximum expected size of the segments, if retention and compaction work in time: at every check, plus the same time
/// again for deleting the files. It is limited by the amount of data that was written.
fn bound(run: &Run, written: u64, lasted: Duration, check: Duration) -> BTreeMap<&'static str, u64> {
    let count = |kinds: &[Kind]| {
        run.partitions.iter().filter(|partition| kinds.contains(&partition.place.kind)).count() as u64
    };
    let all = run.partitions.len().max(1) as u64;
    let rate = written as f64 / lasted.as_secs_f64().max(1.0);
    // Hot partitions are spread over all topics. Add a tenth, since the random distribution is not exact.
    let share = |partitions: u64| 1.1 * partitions as f64 / all as f64;
    let delay = check * 2;
    let during = |partitions: u64, time: Duration| (rate * share(partitions) * time.as_secs_f64()) as u64;
    let cap = |partitions: u64, bytes: u64| bytes.min((written as f64 * share(partitions)) as u64);

    let sized = count(&[Kind::Sized]);
    let aged = count(&[Kind::Aged, Kind::Both]);
    let keyed = count(&[Kind::Keyed]);
    let retained = run.times.retention + run.times.segment;

    // A record has 2.2 KiB on average. A log is compacted again when 0.3 of it is dirty, and old and new segments exist at
    // the same time meanwhile.
    let clean = keyed * KEYS * 2_250;
    let compacted = 2 * clean * 10 / 7 + during(keyed, run.times.segment + delay);
    BTreeMap::from([
        ("sized", cap(sized, sized * (RETENTION_BYTES + SEGMENT_BYTES) + during(sized, delay))),
        ("aged", cap(aged, during(aged, retained + delay))),
        ("keyed", cap(keyed, compacted + keyed * SEGMENT_BYTES / 4)),
    ])
}
