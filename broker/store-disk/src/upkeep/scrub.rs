//! The scrub: regularly reads and verifies all closed segments, to find damage before a consumer does.
//!
//! `chronik_logic_data::scrub` decides which segment is next, and how fast to read. The scrub bypasses the page cache, so that the
//! device is really read, and data that consumers need stays in memory. Damaged parts are recorded with the segment, and no
//! longer served until they are [repaired](super::repair).

use std::collections::{HashMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::{Offset, TopicIdPartition};
use chronik_base_protocol::record_batch::latest_record_timestamp;
use chronik_base_threads::priority::lower_priority;
use chronik_base_threads::throttle::Throttle;
use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::scrub::{Plan, Policy, plan};

use crate::metrics::ScrubMetrics;
use crate::partition::disk::Disk;
use crate::partition::{Partition, PartitionMap};
use crate::segments::{Change, Damaged, Extent, verify_file};

/// How often the order of segments is planned. A segment that becomes suspect waits at most this long.
const PLAN_EVERY: Duration = Duration::from_secs(60);
/// While the scrub is turned off, how often the setting is checked.
const CHECK_WHILE_OFF: Duration = Duration::from_secs(1);
/// How long to wait before another attempt to read a segment after an error.
const RETRY_AFTER_ERROR: Duration = Duration::from_secs(600);

type Key = (TopicIdPartition, Offset);

/// Why a verification ended early.
#[derive(Debug, thiserror::Error)]
enum VerifyError {
    #[error("the broker is shutting down")]
    Stopped,
    #[error("the scrub was turned off")]
    Off,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The state of the scrub's thread.
pub struct Scrub {
    disk: Arc<Disk>,
    partitions: Arc<PartitionMap>,
    metrics: ScrubMetrics,
    due: VecDeque<Key>,
    planned_at: Option<Instant>,
    bytes_per_second: u64,
    /// How long to wait when no segment is due.
    idle_time: Duration,
    /// Segments that could not be read, and when to try again.
    failed: HashMap<Key, Instant>,
    /// Whether the warning that the scrub is too slow has been logged.
    warned_slow: bool,
    throttle: Throttle,
    /// When the scrub resumed reading after its last pause.
    reading_since: Instant,
}

impl Scrub {
    pub fn start(
        disk: Arc<Disk>,
        partitions: Arc<PartitionMap>,
        metrics: ScrubMetrics,
    ) -> io::Result<std::thread::JoinHandle<()>> {
        let mut scrub = Scrub {
            disk,
            partitions,
            metrics,
            due: VecDeque::new(),
            planned_at: None,
            bytes_per_second: 0,
            idle_time: CHECK_WHILE_OFF,
            failed: HashMap::new(),
            warned_slow: false,
            throttle: Throttle::default(),
            reading_since: Instant::now(),
        };
        std::thread::Builder::new().name("scrub".to_string()).spawn(move || scrub.run())
    }

    fn run(&mut self) {
        lower_priority();
        loop {
            let wait = self.verify_next();
            if self.disk.scrub_stop.wait(wait) {
                return;
            }
        }
    }

    fn policy(&self) -> Policy {
        self.disk.live.load().scrub
    }

    /// Verifies the next segment if one is due. Returns how long to wait before the next call.
    fn verify_next(&mut self) -> Duration {
        if self.policy().is_off() {
            self.due.clear();
            self.planned_at = None;
            self.metrics.full_pass.set(0);
            return CHECK_WHILE_OFF;
        }

        let is_stale = |at: Instant| at.elapsed() >= PLAN_EVERY;
        if self.due.is_empty() || self.planned_at.is_none_or(is_stale) {
            self.plan();
        }

        let Some(next) = self.due.pop_front() else { return self.idle_time };
        match self.verify(next) {
            Ok(()) | Err(VerifyError::Stopped | VerifyError::Off) => {}
            Err(VerifyError::Io(e)) => {
                self.metrics.failures.inc();
                tracing::warn!("the scrub cannot read a segment and will retry: {e}");
                self.failed.insert(next, Instant::now() + RETRY_AFTER_ERROR);
            }
        }
        if self.due.is_empty() { self.idle_time } else { Duration::ZERO }
    }

    /// Plans which segments to verify, and at which rate.
    fn plan(&mut self) {
        self.failed.retain(|_, until| *until > Instant::now());
        let mut seen = Vec::new();
        let mut damaged = 0;
        for partition in self.partitions.load().values() {
            let candidates = partition.integrity().scrub_candidates();
            damaged += candidates.damaged_count;
            seen.extend(candidates.segments);
        }

        let policy = self.policy();
        let Plan { mut due, bytes_per_second, rest_ms, complete_since_ms, pass_takes_ms } =
            plan(&policy, seen, self.disk.now_ms());
        due.retain(|key| !self.failed.contains_key(key));

        self.metrics.damaged_segments.set(i64::try_from(damaged).unwrap_or(i64::MAX));
        self.metrics.full_pass.set(complete_since_ms.max(0) / 1000);

        let is_slow = pass_takes_ms.is_some();
        if let Some(takes_ms) = pass_takes_ms.filter(|_| !self.warned_slow) {
            tracing::warn!(
                pass_takes_hours = takes_ms / 3_600_000,
                interval_hours = policy.interval_ms / 3_600_000,
                "the scrub cannot verify all segments within chronik.scrub.interval.ms; raise chronik.scrub.bytes.per.second"
            );
        }
        self.warned_slow = is_slow;

        self.due = due.into();
        self.bytes_per_second = bytes_per_second;
        self.idle_time = Duration::from_millis(rest_ms);
        self.planned_at = Some(Instant::now());
    }

    fn verify(&mut self, (id, base): Key) -> Result<(), VerifyError> {
        let Some(partition) = self.partitions.load().get(&id).cloned() else { return Ok(()) };
        let metrics = self.metrics.clone();
        self.reading_since = Instant::now();
        verify_segment(&partition, base, &metrics, &mut |bytes| self.throttle(bytes)).map(drop)
    }

    /// Limits the rate after `bytes` were read. An error ends the verification.
    fn throttle(&mut self, bytes: u64) -> Result<(), VerifyError> {
        if !self.throttle.add(bytes) {
            return Ok(());
        }
        let policy = self.policy();
        if policy.is_off() {
            return Err(VerifyError::Off);
        }
        let rate = self.bytes_per_second.min(policy.bytes_per_second_max);
        self.disk.wal.pacer().rest(self.reading_since, Pressure::NONE);
        let must_stop = self.throttle.wait(rate, &self.disk.scrub_stop);
        self.reading_since = Instant::now();
        if must_stop { Err(VerifyError::Stopped) } else { Ok(()) }
    }
}

/// Verifies a closed segment, if it still exists, and records the result. `throttle` is called with the size of each batch.
/// `base` is the base offset of the segment. The result says how what is known about its damage has changed.
pub(crate) fn verify_segment<E: From<io::Error>>(
    partition: &Partition,
    base: Offset,
    metrics: &ScrubMetrics,
    throttle: &mut dyn FnMut(u64) -> Result<(), E>,
) -> Result<Change, E> {
    let Some((state, path)) = partition.integrity().closed_at(base) else { return Ok(Change::Gone) };

    // Unless `has_all_timestamps` is set, the segment's latest timestamp may be too low, and is completed from the records.
    let mut latest = state.max_timestamp;
    let found = verify_file(&path, &Extent::of(&state), &mut |header, batch| {
        if !state.has_all_timestamps {
            latest = latest.max(latest_record_timestamp(header, batch));
        }
        metrics.bytes.inc_by(batch.len() as u64);
        throttle(batch.len() as u64)
    })?;

    // An intact segment shows what its index and its latest timestamp have to be.
    if found.damaged.is_empty() && partition.integrity().check_index(&state, &found.entries) {
        metrics.rebuilt_indexes.inc();
        tracing::warn!(file = %path.display(), "the index of a segment did not match the segment and was rebuilt");
    }
    if found.damaged.is_empty() {
        partition.integrity().complete_timestamps(&state, latest);
    }

    let damaged = found.damaged;
    let change = partition.integrity().verified(&state, damaged.clone(), metrics);
    match change {
        Change::Gone | Change::None => {}
        Change::Damaged => {
            // The damage is logged here only if no repair can be expected soon.
            if !partition.disk.repairs.request(partition) {
                log_damage(partition, &path, &damaged);
            }
            // The next checkpoint stores which segments to verify first after a restart.
            partition.disk.work.request(|tasks| tasks.checkpoint_soon = true);
        }
        Change::Repaired => tracing::info!(
            partition = partition.name(),
            file = %path.display(),
            "a segment is no longer damaged, and all of its records are served again"
        ),
    }
    Ok(change)
}

/// Logs which records are lost, and what can be done about it.
pub(crate) fn log_damage(partition: &Partition, path: &Path, damaged: &[Damaged]) {
    for stretch in damaged {
        tracing::error!(
            topic = &*partition.topic,
            partition = partition.id.partition,
            file = %path.display(),
            "damage in a segment, {stretch}; all other records are served. Restore the file from a copy while the broker is \
             stopped, let consumers continue at offset {}, or delete the records before it",
            stretch.to_offset
        );
    }
}
