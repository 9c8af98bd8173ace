//! The segment writer: copies durable batches from the write-ahead log into segments, syncs them, writes a checkpoint, and
//! only then lets WAL files be reused (invariant 11).
//!
//! Partitions that grow fast are copied continuously, a few megabytes at a time. All others are copied together, when the log has
//! grown by most of the memory for recent records, so that nothing has to be read back from it. A checkpoint follows. It is also due
//! when half of the WAL files are in use.

pub(crate) mod copying;
pub(crate) mod eviction;
mod helpers;
mod turns;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::expired::Expired;
use chronik_core::log::{Closed, PartitionLog};
use chronik_core::metadata::TopicConfig;
use chronik_core::plant;
use chronik_core::store::checkpoint::{Checkpoint, PartitionState};
use chronik_core::wal::pacing::{Pressure, Rate, copy_lag};
use chronik_protocol::ids::{TopicIdPartition, WalPosition};

use self::helpers::Helpers;
use super::checkpoints::CheckpointWriter;
use crate::partition::disk::Disk;
use crate::partition::{Partition, PartitionMap};

/// A partition is copied without waiting for a checkpoint once it has this many bytes that are only in the WAL, or this part of
/// a larger cache.
const COPY_EARLY_BYTES: u64 = 4 << 20;
const COPY_EARLY_PART: u64 = 32;
/// With a smaller cache, records are read back from the log rather than producers slowed down.
const COPY_RANGE_BYTES_MIN: u64 = 64 << 20;
/// Unless WAL files are needed, the log grows by this multiple of a checkpoint's size before the next one.
const BYTES_PER_CHECKPOINT_BYTE: u64 = 64;
/// With a large cache, copying all partitions takes seconds. A follower that has to truncate its log waits for at most this much.
const YIELD_AFTER_BYTES: usize = 128 << 20;
const TICK: Duration = Duration::from_millis(100);
/// The first retention check happens at most this long after the start, so that it also happens if the broker is restarted
/// often (Kafka's `log.initial.task.delay.ms`).
const FIRST_RETENTION_CHECK: Duration = Duration::from_secs(30);
/// The minimum interval of checkpoints that only release files.
const RELEASE_EVERY: Duration = Duration::from_secs(1);
const RETRY_AFTER_ERROR: Duration = Duration::from_secs(1);
/// How often segments of compacted partitions are closed that are due before the next retention check.
const CLOSE_EVERY: Duration = Duration::from_secs(1);
const EVICT_EVERY: Duration = Duration::from_millis(500);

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
    /// The end of the log when the writer last began to copy all partitions, or at startup.
    copied_to: WalPosition,
    /// From this end of the log on, copying all partitions is followed by a checkpoint.
    next_checkpoint: WalPosition,
    /// The position of the last checkpoint. No later one needs the log before it.
    released_to: WalPosition,
    copy_rate: Rate,
    checkpoints: CheckpointWriter,
    helpers: Helpers,
}

impl SegmentWriter {
    pub fn start(disk: Arc<Disk>, partitions: Arc<PartitionMap>) -> io::Result<std::thread::JoinHandle<()>> {
        let mut writer = SegmentWriter::new(disk, partitions);
        std::thread::Builder::new().name("segment-writer".to_string()).spawn(move || writer.run())
    }

    pub(crate) fn new(disk: Arc<Disk>, partitions: Arc<PartitionMap>) -> SegmentWriter {
        let delivered = disk.wal.delivered();
        SegmentWriter {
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
            copied_to: delivered,
            next_checkpoint: delivered,
            released_to: WalPosition(0),
            copy_rate: Rate::default(),
            checkpoints: CheckpointWriter::default(),
            helpers: Helpers::default(),
        }
    }

    fn run(&mut self) {
        let mut is_busy = false;
        loop {
            if !is_busy {
                self.disk.wal.pacer().slow_log(Duration::ZERO);
                self.disk.work.wait(TICK);
            }
            self.disk.space.check_regularly();
            let (stop, urgent, truncates, removed) = {
                let mut tasks = self.disk.work.lock();
                tasks.wal_has_grown = false;
                let urgent = std::mem::take(&mut tasks.urgent);
                (tasks.stop, urgent, !tasks.truncations.is_empty(), std::mem::take(&mut tasks.removed))
            };
            if !stop {
                self.run_periodic_tasks();
            }
            remove(&removed);
            let (used, total) = self.disk.wal.fill();
            let is_behind = self.is_behind();
            if stop || urgent || used * 2 >= total || self.retention_checked {
                let result = self.checkpoint(true);
                self.handle_result(result, stop, urgent);
            } else if is_behind && !truncates {
                let is_checkpoint_due = self.disk.wal.delivered() >= self.next_checkpoint;
                let result = if is_checkpoint_due { self.checkpoint(true) } else { self.copy_all() };
                self.handle_result(result, stop, urgent);
            } else if truncates
                || self.checkpoint_at.elapsed() >= RELEASE_EVERY
                    && std::mem::take(&mut self.disk.work.lock().checkpoint_soon)
            {
                let result = self.checkpoint(false);
                self.handle_result(result, stop, urgent);
            } else if let Err(e) = self.copy_early() {
                self.handle_result(Err(e), stop, urgent);
            }
            if stop {
                return;
            }
            is_busy = self.is_behind();
        }
    }

    /// Whether it is time to copy all partitions.
    fn is_behind(&self) -> bool {
        let lag = self.disk.wal.delivered().0.saturating_sub(self.copied_to.0);
        lag >= copy_lag(self.copy_range_bytes().min(self.disk.tail_bytes_max() as u64))
    }

    /// Removes obsolete files, and every `log.retention.check.interval.ms` applies retention and makes a checkpoint due.
    /// That moves records that are only in the write-ahead log into segments, where they can be compacted.
    fn run_periodic_tasks(&mut self) {
        self.remove_obsolete();
        if self.evicted_at.elapsed() >= EVICT_EVERY {
            super::segment_writer::eviction::evict(&self.disk, &self.partitions);
            self.evicted_at = Instant::now();
        }
        let every = Duration::from_millis(self.disk.live.load().retention_check_ms).max(TICK);
        let due = match self.retention_checked_at {
            Some(at) => at.elapsed() >= every,
            None => self.started.elapsed() >= every.min(FIRST_RETENTION_CHECK),
        };
        if due {
            (self.retention_checked, self.retention_checked_at) = (true, Some(Instant::now()));
            self.apply_retention();
        } else if self.closed_at.elapsed() >= CLOSE_EVERY {
            self.closed_at = Instant::now();
            self.close_for_compaction();
        }
    }

    /// Closes the segments that compaction waits for. Most are closed by [`SegmentWriter::apply_retention`].
    pub(crate) fn close_for_compaction(&mut self) {
        let now_ms = self.disk.now_ms();
        for partition in self.closing_early().iter() {
            if let Some(age_ms) = self.closes_early(partition) {
                partition.on_disk().segments.close_old(age_ms, now_ms);
            }
        }
    }

    /// The partitions whose segments may have to be closed early. All others are looked at only after a change.
    pub(crate) fn closing_early(&mut self) -> Arc<[Arc<Partition>]> {
        let has_changed = std::mem::take(&mut self.disk.work.lock().partitions_changed);
        let known = self.closing_early.take().filter(|_| !has_changed);
        let closing_early = known.unwrap_or_else(|| {
            let all = self.partitions.load();
            all.values().filter(|partition| self.closes_early(partition).is_some()).cloned().collect()
        });
        self.closing_early.insert(closing_early).clone()
    }

    /// The age at which the segments of a partition are closed, if compaction cannot wait until the next retention check.
    fn closes_early(&self, partition: &Partition) -> Option<i64> {
        let config = &partition.settings().topic;
        let age_ms = closing_age_ms(config);
        let is_early = age_ms.unsigned_abs() < self.disk.live.load().retention_check_ms;
        (config.cleanup.compact && is_early).then_some(age_ms)
    }

    /// Removes obsolete files whose delay is over.
    pub(crate) fn remove_obsolete(&mut self) {
        let now = Instant::now();
        for (path, _) in self.obsolete.extract_if(.., |(_, due)| *due <= now).collect::<Vec<_>>() {
            let started = Instant::now();
            match self.disk.discard_file(&path) {
                Err(e) => {
                    tracing::warn!(file = %path.display(), "cannot remove the file of a deleted segment: {e}");
                }
                Ok(()) => self.disk.wal.pacer().rest(started, self.upkeep_pressure()),
            }
        }
    }

    /// Removes the obsolete files of truncated logs without their delay: new segments may get the same names.
    fn remove_obsolete_of<'a>(&mut self, truncated: impl Iterator<Item = &'a Arc<Partition>>) {
        let dirs: HashSet<PathBuf> = truncated.flat_map(|p| p.on_disk().segments.dirs()).collect();
        for (path, due) in &mut self.obsolete {
            if path.parent().is_some_and(|dir| dirs.contains(dir)) {
                *due = Instant::now();
            }
        }
        self.remove_obsolete();
    }

    /// Closes old segments, and deletes records that exceed the retention time or size.
    pub(crate) fn apply_retention(&self) {
        let now = self.disk.now();
        let mut deleted = Expired::new("retention deletes old records");
        for partition in self.partitions.load().values() {
            let config = partition.settings().topic.clone();
            partition.on_disk().segments.close_old(closing_age_ms(&config), now.clock_ms);
            // Followers take the start of the log from their leader. By a wrong clock or smaller segments of their own they would
            // delete more, and the records would be gone for everybody as soon as they lead.
            let is_follower = |log: &PartitionLog| log.has_other_replicas() && log.leading().is_none();
            if !config.cleanup.delete || is_follower(&partition.state().log) {
                continue;
            }
            if let Some(to) = partition.apply_retention(now.confirmed_ms()) {
                deleted.add(format_args!("{} before offset {to}", partition.name()));
            }
        }
        if deleted.count > 0 {
            tracing::info!("{deleted}");
        }
    }

    /// Logs the result of an attempt if it has changed, and waits a while after an error.
    fn handle_result(&mut self, result: io::Result<()>, stop: bool, urgent: bool) {
        match result {
            Ok(()) => {
                if self.last_error.take().is_some() {
                    tracing::info!("the segment writer has recovered");
                }
            }
            Err(e) => {
                let text = e.to_string();
                if self.last_error.as_ref() != Some(&text) {
                    tracing::error!("the segment writer failed and will retry: {text}");
                    self.last_error = Some(text);
                }
                if !stop {
                    self.disk.wal.pacer().slow_log(Duration::ZERO);
                    std::thread::sleep(RETRY_AFTER_ERROR);
                    self.disk.work.lock().urgent |= urgent;
                }
            }
        }
    }

    /// Copies partitions that grow fast, and those whose newest records are to be compacted soon, without a checkpoint.
    /// Recovery replays everything after the last checkpoint, even if it is already in the segments.
    pub(crate) fn copy_early(&mut self) -> io::Result<()> {
        let listed = self.disk.work.lock().listed.clone();
        let now_ms = self.disk.now_ms();
        let is_awaited = |partition: &Partition| {
            self.closes_early(partition).is_some_and(|age_ms| {
                let written_ms = partition.on_disk().segments.written_ms();
                written_ms.is_none_or(|at| now_ms.saturating_sub(at) > age_ms)
            })
        };
        let early_bytes = COPY_EARLY_BYTES.max(self.copy_range_bytes() / COPY_EARLY_PART);
        let is_due = |partition: &&Arc<Partition>| match partition.uncopied_bytes() {
            0 => false,
            bytes => bytes >= early_bytes || is_awaited(partition),
        };
        let due: Vec<Arc<Partition>> = listed.iter().filter(is_due).cloned().collect();
        self.copy(&due, self.disk.wal.delivered(), YIELD_AFTER_BYTES).map(drop)
    }

    /// Copies all data that is only in the WAL into segments, writes a checkpoint, and releases WAL files. Without `copy`,
    /// only the checkpoint is written, which releases files that are no longer needed.
    pub(crate) fn checkpoint(&mut self, copy: bool) -> io::Result<()> {
        self.checkpoint_at = Instant::now();
        let truncated = self.truncate();
        let copied = if copy { self.copy_all() } else { Ok(()) };
        // Write the checkpoint even if copying fails: it releases files, which may free the space that is missing.
        let written = truncated.and(copied).and(self.write_checkpoint());
        if self.truncating {
            // Until there is a checkpoint, these partitions cannot continue.
            self.disk.work.lock().checkpoint_soon = true;
        }
        written
    }

    /// Truncates the logs of followers. What is left of them is copied, since the next checkpoint says that everything of
    /// these partitions that is in the write-ahead log so far does not count.
    fn truncate(&mut self) -> io::Result<()> {
        let truncations = std::mem::take(&mut self.disk.work.lock().truncations);
        self.truncating |= !truncations.is_empty();
        let mut truncated = std::mem::take(&mut self.truncated);
        truncated.extend(
            truncations
                .into_iter()
                .filter_map(|(partition, run)| partition.truncate(run).then_some(partition)),
        );
        // Two threads must not copy the same partition.
        truncated.sort_by_key(|partition| partition.id);
        truncated.dedup_by_key(|partition| partition.id);
        // Nothing is appended to a log while it is being truncated.
        truncated.retain(|partition| partition.state().log.is_truncating());
        let copied = self.copy(&truncated, WalPosition(u64::MAX), usize::MAX).map(drop);
        if copied.is_err() {
            self.truncated = truncated;
        }
        copied
    }

    fn copy_all(&mut self) -> io::Result<()> {
        // Before the list is taken: whoever is added later has only later records.
        let end = self.disk.wal.delivered();
        let mut listed = std::mem::take(&mut self.disk.work.lock().listed);
        let copied = self.copy(&listed, end, YIELD_AFTER_BYTES);
        if !matches!(copied, Ok(false)) {
            self.copied_to = end;
        }
        listed.retain(|partition| !partition.is_deleted() && partition.unlist());
        self.disk.work.lock().listed.append(&mut listed);
        copied.map(drop)
    }

    fn write_checkpoint(&mut self) -> io::Result<()> {
        let delivered = self.disk.wal.delivered();
        let all: HashMap<TopicIdPartition, Arc<Partition>> = self.partitions.load().as_ref().clone();
        for partition in all.values() {
            let log_start = partition.state().log.log_start();
            partition.on_disk().segments.trim(log_start);
        }
        // Files released after this point may be part of this checkpoint, and have to wait for the next one.
        self.released.extend(all.values().flat_map(|p| {
            let is_needed = self.disk.space.missing_headroom() > 0 && p.tier().is_some();
            let delay = if is_needed { 0 } else { p.settings().topic.file_delete_delay_ms.unsigned_abs() };
            let due = Instant::now() + Duration::from_millis(delay.min(1 << 40));
            let files = p.on_disk().segments.take_released();
            files.into_iter().map(move |path| (path, due))
        }));
        plant!(DeleteBeforeLogged => self.released.iter().for_each(|(path, _)| _ = std::fs::remove_file(path)));
        // Read the positions before the states: if data is copied meanwhile, the position is only lower than necessary.
        let is_wal_short = self.disk.wal.is_short();
        let needed = all.values().filter_map(|partition| {
            // The entry that replaces such a log may be waiting for the very files that its unreadable records hold.
            let log = &partition.state().log;
            log.oldest_needed().filter(|_| !(is_wal_short && log.is_incomplete() && log.awaits_replacement()))
        });
        let position = Checkpoint::position_for(delivered, needed).max(self.released_to);
        assert!(position <= self.disk.wal.delivered(), "a checkpoint must not be ahead of the durable WAL");
        let partitions = all.values().map(|p| (p.id, state_of(p))).collect();
        let checkpoint = Checkpoint { position, partitions };
        let pressure = self.upkeep_pressure();
        let bytes = self.checkpoints.write(&self.disk, &checkpoint, pressure)?;
        self.released_to = position;
        self.obsolete.append(&mut self.released);
        if self.truncating {
            self.remove_obsolete_of(all.values().filter(|p| p.state().log.is_truncating()));
        }
        let completed = checkpoint
            .partitions
            .iter()
            .filter_map(|(id, state)| Some(all.get(id)?.checkpointed(state.truncated_at)));
        let completed = first_error(completed);
        self.truncating = self.truncating && all.values().any(|p| p.state().log.is_truncating());
        self.retention_checked = false;
        self.disk.wal.recycle(position);
        self.next_checkpoint = WalPosition(delivered.0 + bytes as u64 * BYTES_PER_CHECKPOINT_BYTE);
        completed
    }

    /// The part of the write-ahead log within which records are to be copied, in bytes: what is still in memory.
    fn copy_range_bytes(&self) -> u64 {
        (self.disk.tail_bytes_max() as u64).max(COPY_RANGE_BYTES_MIN).min(self.disk.wal.capacity() / 4)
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

    /// The pressure on work that keeps the writer from copying.
    fn upkeep_pressure(&self) -> Pressure {
        if self.is_behind() { Pressure::FULL } else { self.urgency() }
    }
}

/// Runs the attempts and returns the first error. An error of one partition must not hold up the others, but a full disk concerns
/// them all.
fn first_error(attempts: impl Iterator<Item = io::Result<()>>) -> io::Result<()> {
    let mut first = Ok(());
    for result in attempts {
        let is_hopeless = result.as_ref().is_err_and(is_full);
        first = first.and(result);
        if is_hopeless {
            break;
        }
    }
    first
}

fn is_full(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The age at which a segment is closed even if it is not full: only closed ones can be compacted.
fn closing_age_ms(config: &TopicConfig) -> i64 {
    match config.cleanup.compact {
        true => config.segment_ms.min(config.compaction.max_lag_ms),
        false => config.segment_ms,
    }
}

/// Removes the files of deleted partitions.
pub(crate) fn remove(partitions: &[Arc<Partition>]) {
    for partition in partitions {
        if let Err(e) = partition.on_disk().segments.remove(&|path| partition.disk.discard_file(path)) {
            tracing::warn!(partition = partition.name(), "cannot remove the files of a deleted topic: {e}");
        }
    }
}

fn state_of(partition: &Partition) -> PartitionState {
    partition.forget_expired_producers();
    let producers = partition.segment_producers();
    // Under both locks: a repair replaces segments together with their aborted transactions.
    let (segments, cleaned_to, state) = {
        let on_disk = partition.on_disk();
        (on_disk.segments.states(), on_disk.cleaned_to, partition.state())
    };
    let fenced = match state.closed() {
        // Unless this checkpoint completes its replacement.
        Some(Closed::Fenced(why)) if !state.log.is_being_replaced() => Some(why.clone()),
        _ => None,
    };
    let mut stored =
        PartitionState { fenced, ..PartitionState::of(&state.log, producers, segments, cleaned_to) };
    plant!(SnapshotAheadOfLog => stored.producers = Some(state.log.producers().clone()));
    stored
}

#[cfg(test)]
mod tests {
    use chronik_client::{BatchBuilder, NewRecord, Producer};

    use super::turns::COPY_PATIENCE;
    use super::*;
    use crate::partition::Acknowledge;
    use crate::testing::{Debris, TestStorage};

    fn produce(storage: &mut TestStorage, id: TopicIdPartition) {
        let mut batch = BatchBuilder::new();
        batch.push(NewRecord { timestamp: 0, key: None, value: Some(&[7; 50_000]), headers: &[] });
        storage.append(&storage.partition(id).unwrap(), &batch.build()).unwrap();
        storage.settle();
    }

    #[test]
    fn a_partition_that_cannot_write_its_directory_frees_the_wal_and_keeps_its_records() {
        let mut storage = TestStorage::new();
        let [broken, other] = ["broken", "other"].map(|name| storage.create_topic(name));
        // Nothing can be created below a file.
        let dir = storage.partition(broken).unwrap().on_disk().segments.dir().to_path_buf();
        let topic_dir = dir.parent().unwrap();
        std::fs::create_dir_all(topic_dir.parent().unwrap()).unwrap();
        std::fs::write(topic_dir, "").unwrap();
        produce(&mut storage, broken);
        while !storage.is_nearly_full() {
            produce(&mut storage, other);
        }
        storage.partition(broken).unwrap().on_disk().failing_since =
            Instant::now().checked_sub(COPY_PATIENCE);
        storage.checkpoint(true).unwrap_err();
        // Several times the size of the log.
        for _ in 0..30 {
            storage.checkpoint(true).unwrap();
            produce(&mut storage, broken);
            produce(&mut storage, other);
        }
        let durable = storage.delivered();
        storage.crash(Debris::default(), durable);
        for offset in 0..=30 {
            let read = storage.runtime.block_on(storage.reader(broken).read(offset, offset + 1, 1, true));
            assert!(read.unwrap().len() > 50_000, "{offset}");
        }
        // The directory that cannot be removed does not prevent a start.
        let [_, fallback] = storage.partition(broken).unwrap().on_disk().segments.dirs();
        assert!(fallback.is_dir());
        storage.delete_topic("broken");
        storage.restart();
        assert!(!fallback.exists());
    }

    #[test]
    fn a_long_pass_gives_way_to_a_truncation() {
        let mut storage = TestStorage::new();
        let ids = ["a", "b", "c"].map(|name| storage.create_topic(name));
        ids.into_iter().for_each(|id| produce(&mut storage, id));
        let (partitions, end) = (ids.map(|id| storage.partition(id).unwrap()), storage.delivered());
        let uncopied = || partitions.iter().filter(|partition| partition.uncopied_bytes() > 0).count();
        storage.writer().truncating = true;
        assert_eq!((storage.writer().copy(&partitions, end, 0).unwrap(), uncopied()), (false, 3));
        storage.writer().truncating = false;
        assert_eq!((storage.writer().copy(&partitions, end, 0).unwrap(), uncopied()), (true, 0));
    }

    #[test]
    fn expired_producers_leave_the_checkpoint() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let append = |storage: &mut TestStorage, producer| {
            let mut batch = BatchBuilder::new().producer(Producer { id: producer, epoch: 0 }, 0);
            // By this timestamp, every producer would have expired.
            batch.push(NewRecord { timestamp: 0, key: None, value: None, headers: &[] });
            let is_new = storage.append(&storage.partition(id).unwrap(), &batch.build()).unwrap().1.queued;
            storage.settle();
            is_new
        };
        (0..100).for_each(|producer| assert!(append(&mut storage, producer)));
        storage.pass_time(10_000);
        append(&mut storage, 100);
        storage.checkpoint(true).unwrap();
        let partition = storage.partition(id).unwrap();
        assert_eq!(partition.state().log.expire_producers(partition.disk.now(), 5_000), 100);
        drop(partition);
        storage.checkpoint(false).unwrap();
        storage.restart();
        assert_eq!(storage.partition(id).unwrap().segment_producers().len(), 1);
        assert!(!append(&mut storage, 100), "a retry is still recognized");
    }

    #[test]
    fn producers_beyond_the_budget_are_forgotten_in_every_copy_of_their_state() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let append = |storage: &mut TestStorage, producer| {
            let mut batch = BatchBuilder::new().producer(Producer { id: producer, epoch: 0 }, 0);
            batch.push(NewRecord { timestamp: 0, key: None, value: None, headers: &[] });
            storage.append(&storage.partition(id).unwrap(), &batch.build()).unwrap().1.queued
        };
        for first in (0..3000).step_by(100) {
            (first..first + 100).for_each(|producer| assert!(append(&mut storage, producer)));
            storage.settle();
        }
        let budget = chronik_core::log::ProducerBudget::of_bytes(1 << 20);
        assert_eq!(storage.limit_producers(budget), Some(1000));
        assert_eq!(storage.limit_producers(budget), None);
        storage.checkpoint(true).unwrap();
        storage.restart();
        assert_eq!(storage.partition(id).unwrap().segment_producers().len(), 1000);
        assert!((2000..3000).all(|producer| !append(&mut storage, producer)), "retries are recognized");
    }

    #[test]
    fn producers_are_refused_as_soon_as_a_segment_finds_no_space() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        produce(&mut storage, id);
        let partition = storage.partition(id).unwrap();
        let dir = partition.on_disk().segments.dir().to_path_buf();
        std::fs::create_dir_all(&dir).unwrap();
        std::os::unix::fs::symlink("/dev/full", dir.join(format!("{:020}.log", 0))).unwrap();
        partition.disk.space.check_now();
        partition.disk.fill(true);
        assert!(is_full(&storage.checkpoint(true).unwrap_err()));
        assert!(partition.disk.space.refuses_produce().is_some());
    }

    #[test]
    fn coordinators_leave_room_for_deletions_on_a_disk_without_a_free_byte() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let partition = storage.partition(id).unwrap();
        partition.disk.fill(true);
        partition.disk.space.check_now();
        let mut batch = BatchBuilder::new();
        batch.push(NewRecord { timestamp: 0, key: Some(b"k"), value: Some(&[7; 10_000]), headers: &[] });
        let batch = batch.build();
        while let Ok(committed) = partition.append_own(batch.clone(), 0) {
            assert!(!storage.wait(committed), "the log is full");
        }
        assert!(!storage.wait(partition.delete_before(1).unwrap().unwrap()), "the log is full");
        partition.disk.fill(false);
        partition.disk.space.check_now();
        storage.wait(partition.append_own(batch, 0).unwrap());
    }

    #[test]
    fn partitions_that_are_not_compacted_are_not_looked_at_every_second() {
        let mut storage = TestStorage::new();
        let [first, second, _] = ["a", "b", "c"].map(|name| storage.create_topic(name));
        assert_eq!(storage.closing_early(), 0);
        for (id, expected) in [(first, 1), (second, 2)] {
            storage.configure(id, |config| {
                config.cleanup.compact = true;
                config.compaction.max_lag_ms = 100;
            });
            assert_eq!(storage.closing_early(), expected);
        }
    }

    /// Retention is checked every five minutes by default, which would be late for a topic whose segments are closed after
    /// half a second.
    #[test]
    fn compaction_does_not_wait_for_a_retention_check() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        storage.configure(id, |config| {
            config.cleanup.compact = true;
            config.segment_ms = 500;
            config.compaction.max_lag_ms = 100;
        });
        let partition = storage.partition(id).unwrap();
        for value in [b"old", b"new"] {
            let mut batch = BatchBuilder::new();
            let timestamp = storage.now_ms();
            batch.push(NewRecord { timestamp, key: Some(b"k"), value: Some(value), headers: &[] });
            match storage.append(&partition, &batch.build()).unwrap().1.acknowledge {
                Acknowledge::When(durable) => _ = storage.wait(durable),
                Acknowledge::Now => panic!("acknowledged before it was durable"),
            }
        }
        let offsets = |storage: &TestStorage| {
            let read = storage.runtime.block_on(storage.reader(id).read(0, 2, 1 << 20, true)).unwrap();
            let batches = chronik_client::batches(read.pieces.concat().into());
            batches.map(|batch| batch.unwrap().base_offset).collect::<Vec<_>>()
        };
        for expected in [&[0, 1][..], &[1]] {
            storage.prepare_compaction();
            storage.compact();
            assert_eq!(offsets(&storage), expected);
            storage.pass_time(101);
        }
    }
}
