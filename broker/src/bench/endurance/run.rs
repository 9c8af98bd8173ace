//! The state shared by all tasks of an endurance run: the phase, the ends of the partitions, latencies and faults.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use chronik_base_clock::now_ms;
use chronik_base_threads::lock;
use chronik_client::Record;
use hdrhistogram::Histogram;

use super::topics::{Place, Times};
use crate::bench::stats::histogram;
use crate::cli::{Server, note};

/// The phases, in order. All have the same load.
pub const PHASES: [&str; 7] =
    ["warm-up", "quarter 1", "quarter 2", "quarter 3", "quarter 4", "without the reader", "with the reader"];

/// The maximum number of faults that are described.
const FAULTS_MAX: usize = 20;
/// The minimum interval between two entries in [`Partition::ends`].
const END_EVERY_MS: i64 = 1_000;

/// A partition and its progress.
#[derive(Debug)]
pub struct Partition {
    /// The topic, index and kind of the partition.
    pub place: Place,
    /// The offset of the next record; everything below is acknowledged.
    pub next: AtomicI64,
    /// Set when a request has failed, so that the contents of the partition are not known any more.
    pub is_abandoned: AtomicBool,
    /// The end offset at different times, in milliseconds since 1970, for as long as retention needs them.
    ends: Mutex<VecDeque<(i64, i64)>>,
}

impl Partition {
    /// The first offset from which all records are younger than `age` at `now_ms`.
    pub fn first_younger(&self, now_ms: i64, age: Duration) -> i64 {
        let since = now_ms - age.as_millis() as i64;
        let known = lock(&self.ends).iter().find(|(at, _)| *at > since).map(|(_, offset)| *offset);
        known.unwrap_or_else(|| self.next.load(Relaxed))
    }
}

/// The measurements of one phase.
#[derive(Debug)]
pub struct Phase {
    /// The number of acknowledged records.
    pub records: AtomicU64,
    /// The size of their batches.
    pub bytes: AtomicU64,
    /// The time from when a request was scheduled until its acknowledgement, in nanoseconds.
    pub produce: Mutex<Histogram<u64>>,
    /// The time from when a request was scheduled until a consumer got its records, in nanoseconds.
    pub seen: Mutex<Histogram<u64>>,
    /// The duration of fetches of old records, in nanoseconds.
    pub fetch: Mutex<Histogram<u64>>,
}

/// An endurance run.
#[derive(Debug)]
pub struct Run {
    /// How to connect.
    pub server: Server,
    /// When the run began.
    pub begun: Instant,
    /// The times of retention and segments.
    pub times: Times,
    /// All partitions.
    pub partitions: Vec<Partition>,
    /// One for each of [`PHASES`].
    pub phases: Vec<Phase>,
    phase: AtomicUsize,
    stopped: AtomicBool,
    faults: Mutex<(u64, Vec<String>)>,
}

impl Run {
    /// A run at the beginning of the first phase.
    pub fn new(server: Server, times: Times, places: Vec<Place>) -> Self {
        let partition = |place| Partition {
            place,
            next: AtomicI64::new(0),
            is_abandoned: AtomicBool::new(false),
            ends: Mutex::default(),
        };
        let phase = || Phase {
            records: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            produce: Mutex::new(histogram()),
            seen: Mutex::new(histogram()),
            fetch: Mutex::new(histogram()),
        };
        Self {
            server,
            begun: Instant::now(),
            times,
            partitions: places.into_iter().map(partition).collect(),
            phases: PHASES.iter().map(|_| phase()).collect(),
            phase: AtomicUsize::new(0),
            stopped: AtomicBool::new(false),
            faults: Mutex::default(),
        }
    }

    /// The current phase.
    pub fn phase(&self) -> &Phase {
        &self.phases[self.phase.load(Relaxed).min(PHASES.len() - 1)]
    }

    /// Begins a phase.
    pub fn enter(&self, phase: usize) {
        self.phase.store(phase, Relaxed);
    }

    /// Asks all tasks to end.
    pub fn stop(&self) {
        self.stopped.store(true, Relaxed);
    }

    /// Whether all tasks have to end.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Relaxed)
    }

    /// Nanoseconds since the run began.
    pub fn now_ns(&self) -> u64 {
        self.begun.elapsed().as_nanos() as u64
    }

    /// Counts a fault unless the record is the one that was sent for its offset.
    pub fn check(&self, place: &Place, record: &Record) {
        if let Some(fault) = place.fault(record) {
            self.fault(fault);
        }
    }

    /// Records and prints a fault.
    pub fn fault(&self, what: String) {
        let mut faults = lock(&self.faults);
        faults.0 += 1;
        if faults.1.len() < FAULTS_MAX {
            note(format_args!("        FAULT: {what}"));
            faults.1.push(what);
        }
    }

    /// The number of faults, and the descriptions of the first ones.
    pub fn faults(&self) -> (u64, Vec<String>) {
        lock(&self.faults).clone()
    }

    /// Records an acknowledged batch.
    pub fn acknowledged(&self, partition: &Partition, due_ns: u64, records: i64, bytes: u64) {
        let end = partition.next.fetch_add(records, Relaxed) + records;
        let phase = self.phase();
        phase.records.fetch_add(records as u64, Relaxed);
        phase.bytes.fetch_add(bytes, Relaxed);
        lock(&phase.produce).saturating_record(self.now_ns().saturating_sub(due_ns));
        let now = now_ms();
        let mut ends = lock(&partition.ends);
        if ends.back().is_none_or(|(at, _)| now - at >= END_EVERY_MS) {
            ends.push_back((now, end));
        }
        let oldest = now - 2 * self.times.retention.as_millis() as i64;
        while ends.front().is_some_and(|(at, _)| *at < oldest) {
            ends.pop_front();
        }
    }
}
