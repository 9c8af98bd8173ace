//! The segment writer: writes durable batches from the write-ahead log to segments, syncs them, writes a checkpoint, and
//! only then lets WAL files be reused (invariant 11).
//!
//! Partitions that grow fast are written continuously, a few megabytes at a time. All others are written together, when
//! the log has grown by most of the memory for recent records, so that nothing has to be read back from it. A
//! checkpoint follows. It is also due when half of the WAL files are in use. Under a heavy load, these passes begin earlier,
//! and finally follow each other without a break, while the brake keeps producers to their rate.

mod backlog;
mod checkpointing;
mod eviction;
mod helpers;
mod pass;
mod read_back;
mod removal;
mod retention;
#[cfg(test)]
mod tests;
mod turn;
pub(crate) mod writing;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::{PartitionSet, WalPosition};
use chronik_logic_data::flow::brake::Planner;
use chronik_logic_data::flow::pacing::{Pressure, copy_lag};

pub(crate) use self::checkpointing::CheckpointKind;
use self::helpers::Helpers;
use self::pass::TurnResult;
pub(crate) use self::removal::remove_deleted;
use super::checkpoints::CheckpointWriter;
use crate::capacity::is_disk_full;
use crate::partition::disk::Disk;
use crate::partition::{Partition, PartitionMap};

/// A partition is written without waiting for a checkpoint once it has this many bytes that are only in the WAL, or this part of
/// a larger cache.
const WRITE_EARLY_BYTES: u64 = 4 << 20;
const WRITE_EARLY_PART: u64 = 32;
/// The smallest write window. With a smaller cache, records are read back from the WAL instead of slowing producers down.
const WRITE_WINDOW_BYTES_MIN: u64 = 64 << 20;
/// With a large cache, writing all partitions takes seconds. A follower that has to truncate its log waits for at most this much.
const YIELD_AFTER_BYTES: usize = 128 << 20;
const TICK: Duration = Duration::from_millis(100);
/// The first retention check happens at most this long after the start, so that it also happens if the broker is restarted
/// often (Kafka's `log.initial.task.delay.ms`).
const FIRST_RETENTION_CHECK: Duration = Duration::from_secs(30);
/// The minimum interval of checkpoints that only release files.
const RELEASE_EVERY: Duration = Duration::from_secs(1);
const RETRY_AFTER_ERROR: Duration = Duration::from_secs(1);
/// How often segments of compacted partitions are closed, if they are due before the next retention check.
const CLOSE_EVERY: Duration = Duration::from_secs(1);
const EVICT_EVERY: Duration = Duration::from_millis(500);

/// What others have asked of one round of the writer. [`crate::partition::disk::work::Tasks`] explains the fields.
struct Requests {
    stop: bool,
    urgent: bool,
    has_truncations: bool,
    removed: Vec<Arc<Partition>>,
}

pub struct SegmentWriter {
    pub disk: Arc<Disk>,
    pub partitions: Arc<PartitionMap>,
    /// The last error, which is logged only once while it persists.
    pub last_error: Option<String>,
    /// Obsolete files, and when to remove them (`file.delete.delay.ms`).
    obsolete: Vec<(PathBuf, Instant)>,
    /// Files that become obsolete with the next checkpoint. The current one may still refer to them.
    released: Vec<(PathBuf, Instant)>,
    /// Partitions whose log was truncated, and whose remaining records are not all in segments yet.
    truncated: Vec<Arc<Partition>>,
    /// Whether a truncation waits for a checkpoint.
    truncating: bool,
    checkpoint_at: Instant,
    /// Whether a checkpoint is due because of the last retention check.
    retention_checked: bool,
    retention_checked_at: Option<Instant>,
    closed_at: Instant,
    evicted_at: Instant,
    /// See [`SegmentWriter::closing_early`].
    closing_early: Option<Arc<[Arc<Partition>]>>,
    started: Instant,
    /// The end of the log when the writer last began to write all partitions. At first, the oldest replayed record.
    written_to: WalPosition,
    /// The end of the log when [`SegmentWriter::write_early`] last checked all partitions, and found none to write.
    none_due_at: WalPosition,
    /// The end of the log at startup.
    replayed_to: WalPosition,
    /// From this end of the log on, writing all partitions is followed by a checkpoint.
    next_checkpoint: WalPosition,
    /// The position of the last checkpoint. No later checkpoint needs the log before it.
    released_to: WalPosition,
    /// No checkpoint is written during a pass before the backlog begins here.
    next_release: WalPosition,
    planner: Planner,
    /// The partitions whose last turn has failed.
    failing: PartitionSet,
    /// When the writer last considered adding a WAL file ahead of need.
    file_added_at: Instant,
    checkpoints: CheckpointWriter,
    helpers: Helpers<TurnResult>,
}

impl SegmentWriter {
    pub fn start(disk: Arc<Disk>, partitions: Arc<PartitionMap>) -> io::Result<std::thread::JoinHandle<()>> {
        let mut writer = SegmentWriter::new(disk, partitions);
        std::thread::Builder::new().name("segment-writer".to_string()).spawn(move || writer.run())
    }

    pub(crate) fn new(disk: Arc<Disk>, partitions: Arc<PartitionMap>) -> SegmentWriter {
        let delivered = disk.wal.delivered();
        let replayed = disk.work.lock().unwritten.clone();
        let oldest =
            replayed.iter().filter_map(|partition| partition.segment_writing().oldest_needed()).min();
        let replayed_bytes = replayed.iter().map(|partition| partition.wal_only_bytes()).sum();
        SegmentWriter {
            planner: Planner::new(write_window_bytes(&disk), delivered).with_replayed(replayed_bytes),
            disk,
            partitions,
            last_error: None,
            obsolete: Vec::new(),
            released: Vec::new(),
            truncated: Vec::new(),
            truncating: false,
            checkpoint_at: Instant::now(),
            retention_checked: false,
            retention_checked_at: None,
            closed_at: Instant::now(),
            evicted_at: Instant::now(),
            closing_early: None,
            started: Instant::now(),
            written_to: oldest.unwrap_or(delivered),
            none_due_at: WalPosition(0),
            replayed_to: delivered,
            next_checkpoint: delivered,
            released_to: WalPosition(0),
            next_release: WalPosition(0),
            failing: PartitionSet::default(),
            file_added_at: Instant::now(),
            checkpoints: CheckpointWriter::default(),
            helpers: Helpers::new(),
        }
    }

    fn run(&mut self) {
        loop {
            self.update_brake();
            if !self.is_behind() {
                self.disk.work.wait(TICK);
                self.update_brake();
            }
            self.disk.space.check_regularly();

            let requests = self.take_requests();
            if !requests.stop {
                self.run_periodic_tasks();
            }
            remove_deleted(&requests.removed);
            self.write_what_is_due(&requests);

            if requests.stop {
                self.partitions
                    .load()
                    .values()
                    .for_each(|partition| partition.segment_files().finish_at_stop());
                return;
            }
        }
    }

    fn take_requests(&self) -> Requests {
        let mut tasks = self.disk.work.lock();
        tasks.wal_has_grown = false;
        Requests {
            stop: tasks.stop,
            urgent: std::mem::take(&mut tasks.urgent),
            has_truncations: !tasks.truncations.is_empty(),
            removed: std::mem::take(&mut tasks.removed),
        }
    }

    /// Writes segments, a checkpoint, or both.
    fn write_what_is_due(&mut self, requests: &Requests) {
        let (used_files, total_files) = self.disk.wal.fill();
        let is_wal_half_full = used_files * 2 >= total_files;
        let is_behind = self.is_behind();

        let result = if requests.stop || requests.urgent || is_wal_half_full || self.retention_checked {
            self.checkpoint(CheckpointKind::WithSegments)
        } else if is_behind && !requests.has_truncations {
            if self.disk.wal.delivered() >= self.next_checkpoint {
                self.checkpoint(CheckpointKind::WithSegments)
            } else {
                self.write_all_partitions()
            }
        } else if requests.has_truncations || self.take_checkpoint_request() {
            self.checkpoint(CheckpointKind::Alone)
        } else {
            match self.write_early() {
                // There may have been nothing to write, so this does not show that an earlier error is over.
                Ok(()) => return,
                Err(e) => Err(e),
            }
        };
        self.handle_result(result, requests);
    }

    /// Whether a checkpoint was asked for. The request stays until the last one is [old enough](RELEASE_EVERY).
    fn take_checkpoint_request(&self) -> bool {
        self.checkpoint_at.elapsed() >= RELEASE_EVERY
            && std::mem::take(&mut self.disk.work.lock().checkpoint_soon)
    }

    /// Whether it is time to write all partitions.
    fn is_behind(&self) -> bool {
        let lag = self.disk.wal.delivered().0.saturating_sub(self.written_to.0);
        lag >= copy_lag(self.write_window_bytes().min(self.disk.cached_record_bytes_max() as u64))
            || self.planner.pressure() > Pressure::NONE
    }

    /// Removes obsolete files, and every `log.retention.check.interval.ms` applies retention and makes a checkpoint due.
    /// That moves records that are only in the write-ahead log into segments, where they can be compacted.
    fn run_periodic_tasks(&mut self) {
        self.remove_obsolete();
        self.add_wal_file_in_spare_time();
        if self.evicted_at.elapsed() >= EVICT_EVERY {
            eviction::evict(&self.disk, &self.partitions);
            self.evicted_at = Instant::now();
        }

        let every = Duration::from_millis(self.disk.live.load().retention_check_ms).max(TICK);
        let due = match self.retention_checked_at {
            Some(at) => at.elapsed() >= every,
            None => self.started.elapsed() >= every.min(FIRST_RETENTION_CHECK),
        };
        if due {
            self.retention_checked = true;
            self.retention_checked_at = Some(Instant::now());
            self.apply_retention();
        } else if self.closed_at.elapsed() >= CLOSE_EVERY {
            self.closed_at = Instant::now();
            self.close_for_compaction();
        }
    }

    /// Logs the result of an attempt if it has changed, and waits a while after an error.
    fn handle_result(&mut self, result: io::Result<()>, requests: &Requests) {
        match result {
            Ok(()) => {
                if self.last_error.take().is_some() {
                    tracing::info!("the segment writer has recovered");
                }
            }
            Err(e) => {
                if is_disk_full(&e) {
                    // Producers must not be admitted for the whole pause below.
                    self.disk.space.check_now();
                }

                let text = e.to_string();
                if self.last_error.as_ref() != Some(&text) {
                    tracing::error!("the segment writer failed and will retry: {text}");
                    self.last_error = Some(text);
                }

                if !requests.stop {
                    self.pause_after_error(&e);
                    self.disk.work.lock().urgent |= requests.urgent;
                }
            }
        }
    }

    /// An error of one partition must not make the others fall behind, so the pause ends when they need the writer.
    fn pause_after_error(&mut self, e: &io::Error) {
        if is_disk_full(e) {
            // Producers are refused, and followers have to go on with what is left.
            self.disk.flow.brake.set(None);
            return std::thread::sleep(RETRY_AFTER_ERROR);
        }

        let began = Instant::now();
        loop {
            self.update_brake();
            if began.elapsed() >= RETRY_AFTER_ERROR || self.planner.pressure() > Pressure::NONE {
                return;
            }
            std::thread::sleep(TICK);
        }
    }

    /// Writes partitions that grow fast, and those whose newest records are to be compacted soon, without a checkpoint.
    /// Recovery replays everything after the last checkpoint, even if it is already in the segments.
    pub(crate) fn write_early(&mut self) -> io::Result<()> {
        let now_ms = self.disk.now_ms();
        let delivered = self.disk.wal.delivered();
        let early_bytes = WRITE_EARLY_BYTES.max(self.write_window_bytes() / WRITE_EARLY_PART);

        // No partition has grown more than the log, so a light load does not have all of them checked in each round.
        let may_have_grown = delivered.0.saturating_sub(self.none_due_at.0) >= early_bytes / 4;
        let candidates = if may_have_grown {
            self.disk.work.lock().unwritten.clone()
        } else {
            self.closing_early().to_vec()
        };

        let is_awaited = |partition: &Partition| {
            self.closes_early(partition).is_some_and(|age_ms| {
                let written_ms = partition.segment_files().written_ms();
                written_ms.is_none_or(|at| now_ms.saturating_sub(at) > age_ms)
            })
        };
        let is_due = |partition: &&Arc<Partition>| match partition.wal_only_bytes() {
            0 => false,
            bytes => bytes >= early_bytes || is_awaited(partition),
        };

        let due: Vec<Arc<Partition>> = candidates.iter().filter(is_due).cloned().collect();
        if may_have_grown && due.is_empty() {
            self.none_due_at = delivered;
        }
        self.write_partitions(&due, self.disk.wal.delivered(), YIELD_AFTER_BYTES).map(drop)
    }

    fn write_all_partitions(&mut self) -> io::Result<()> {
        // Read before the queue is copied: a partition that is queued later has only later records.
        let end = self.disk.wal.delivered();
        let queued = self.disk.work.lock().unwritten.clone();
        let written = self.write_partitions(&queued, end, YIELD_AFTER_BYTES);
        if !matches!(written, Ok(false)) {
            self.written_to = end;
        }

        let mut unwritten = std::mem::take(&mut self.disk.work.lock().unwritten);
        unwritten
            .retain(|partition| !partition.is_deleted() && partition.segment_writing().dequeue_from_writer());
        let still_unwritten = unwritten.iter().map(|partition| partition.id);
        self.failing = still_unwritten.filter(|id| self.failing.contains(id)).collect();
        self.disk.work.lock().unwritten.append(&mut unwritten);

        // The pass has written the backlog of the last plan, so that plan is outdated even if it was small.
        self.planner.plan(self.backlog());
        written.map(drop)
    }

    fn write_window_bytes(&self) -> u64 {
        write_window_bytes(&self.disk)
    }

    /// Full pressure while others wait for the writer, or for the space that it frees.
    fn urgency(&self) -> Pressure {
        let is_awaited = {
            let tasks = self.disk.work.lock();
            tasks.stop || tasks.urgent || !tasks.truncations.is_empty() || !tasks.removed.is_empty()
        };
        let is_awaited = is_awaited || self.disk.space.refuses_produce().is_some();
        if is_awaited || self.truncating || self.disk.wal.is_short() {
            Pressure::FULL
        } else {
            Pressure::NONE
        }
    }

    /// The pressure on work that keeps the writer from writing segments.
    fn upkeep_pressure(&self) -> Pressure {
        if self.is_behind() { Pressure::FULL } else { self.urgency() }
    }
}

/// The part of the write-ahead log within which records should reach their segments, in bytes: the part that is still in memory.
fn write_window_bytes(disk: &Disk) -> u64 {
    (disk.tail_bytes_max() as u64).max(WRITE_WINDOW_BYTES_MIN).min(disk.wal.capacity() / 4)
}
