//! The segment writer: copies durable batches from the write-ahead log into segments, syncs them, writes a checkpoint, and
//! only then lets WAL files be reused (invariant 11).
//!
//! Partitions that grow fast are copied continuously, a few megabytes at a time, while their newest records are still in
//! memory. So nothing has to be read back from the log, and the log's small flushes do not have to wait for large ones. All
//! other partitions are copied with the next checkpoint, in the order of their oldest entries. A checkpoint is due when half
//! of the WAL files are in use, or when the log has grown by most of the memory for recent records. Unless space is short,
//! the writer pauses as long as it works.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use chronik_core::expired::Expired;
use chronik_core::ids::{TopicIdPartition, WalPosition};
use chronik_core::log::retention::{Retention, deletable};
use chronik_core::log::{Closed, PartitionLog};
use chronik_core::metadata::TopicConfig;
use chronik_core::metadata::record::INTEGRITY_LEVEL;
use chronik_core::planted::Bug;
use chronik_core::store::checkpoint::{Checkpoint, PartitionState};

use crate::copying::Copying;
use crate::disk::Disk;
use crate::durable;
use crate::logs::PartitionMap;
use crate::partition::Partition;

pub const CHECKPOINT_FILE: &str = "checkpoint";
/// A partition is copied without waiting for a checkpoint once it has this many bytes that are only in the WAL.
const COPY_EARLY_BYTES: u64 = 4 << 20;
/// Until they are synced, copied records count twice as used space: in the segment, and as still to be copied.
const CHUNKS_PER_SYNC: usize = 32;
const TICK: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// The first retention check happens at most this long after the start, so that it also happens if the broker is restarted
/// often (Kafka's `log.initial.task.delay.ms`).
const FIRST_RETENTION_CHECK: Duration = Duration::from_secs(30);
/// The minimum interval of checkpoints that only release files.
const RELEASE_EVERY: Duration = Duration::from_secs(1);
/// At the end, many partitions are copied at the same time, because the file system can make their files durable together.
const THREADS_TO_STOP: usize = 16;
const RETRY_AFTER_ERROR: Duration = Duration::from_secs(1);
/// For this long, a partition's records may fail to reach its segments before something else is tried.
const COPY_PATIENCE: Duration = Duration::from_secs(5);
/// How often segments of compacted partitions are closed that are due before the next retention check.
const CLOSE_EVERY: Duration = Duration::from_secs(1);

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
    /// See [`SegmentWriter::closing_early`].
    closing_early: Option<Arc<[Arc<Partition>]>>,
    started: Instant,
    /// The end of the log at the last checkpoint, or at startup.
    checkpointed: WalPosition,
}

impl SegmentWriter {
    pub fn start(disk: Arc<Disk>, partitions: Arc<PartitionMap>) -> io::Result<std::thread::JoinHandle<()>> {
        let mut writer = SegmentWriter::new(disk, partitions);
        std::thread::Builder::new().name("segment-writer".to_string()).spawn(move || writer.run())
    }

    pub(super) fn new(disk: Arc<Disk>, partitions: Arc<PartitionMap>) -> SegmentWriter {
        let checkpointed = disk.wal.delivered();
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
            closing_early: None,
            started: Instant::now(),
            checkpointed,
        }
    }

    fn run(&mut self) {
        loop {
            self.disk.work.wait(TICK);
            self.disk.space.check_regularly();
            let (stop, urgent, truncates, removed) = {
                let mut tasks = self.disk.work.lock();
                let urgent = std::mem::take(&mut tasks.urgent);
                (tasks.stop, urgent, !tasks.truncations.is_empty(), std::mem::take(&mut tasks.removed))
            };
            if !stop {
                self.run_periodic_tasks();
            }
            remove(&removed);
            if stop || urgent || self.is_due() {
                let result = self.checkpoint(stop, true);
                self.handle_result(result, stop, urgent);
            } else if truncates
                || self.checkpoint_at.elapsed() >= RELEASE_EVERY
                    && std::mem::take(&mut self.disk.work.lock().checkpoint_soon)
            {
                let result = self.checkpoint(false, false);
                self.handle_result(result, stop, urgent);
            } else if let Err(e) = self.copy_early() {
                self.handle_result(Err(e), stop, urgent);
            }
            if stop {
                return;
            }
        }
    }

    /// Whether it is time to copy all partitions and write a checkpoint.
    fn is_due(&self) -> bool {
        let (used, total) = self.disk.wal.fill();
        let since = self.disk.wal.delivered().0.saturating_sub(self.checkpointed.0);
        used * 2 >= total || since >= self.disk.tail_bytes_max() as u64 / 4 * 3 || self.retention_checked
    }

    /// Removes obsolete files, and every `log.retention.check.interval.ms` applies retention and makes a checkpoint due.
    /// That moves records that are only in the write-ahead log into segments, where they can be compacted.
    fn run_periodic_tasks(&mut self) {
        self.remove_obsolete();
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
    pub(super) fn close_for_compaction(&mut self) {
        let now_ms = self.disk.now_ms();
        for partition in self.closing_early().iter() {
            if let Some(age_ms) = self.closes_early(partition) {
                partition.on_disk().segments.close_old(age_ms, now_ms);
            }
        }
    }

    /// The partitions whose segments may have to be closed early. All others are looked at only after a change.
    pub(super) fn closing_early(&mut self) -> Arc<[Arc<Partition>]> {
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
    pub(super) fn remove_obsolete(&mut self) {
        self.obsolete.retain(|(path, due)| {
            if *due > Instant::now() {
                return true;
            }
            match std::fs::remove_file(path) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(file = %path.display(), "cannot remove the file of a deleted segment: {e}");
                }
                _ => {}
            }
            false
        });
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
    pub(super) fn apply_retention(&self) {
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
            let limit = |value: i64| (value >= 0).then_some(value);
            let retention = Retention {
                max_age_ms: limit(config.retention_ms),
                max_bytes: limit(config.retention_bytes).map(i64::unsigned_abs),
            };
            let Some(to) = deletable(&retention, &partition.stretches(), now.confirmed_ms()) else {
                continue;
            };
            if partition.begin_deletion(&mut partition.state(), to) == Ok(true) {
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
                    std::thread::sleep(RETRY_AFTER_ERROR);
                    self.disk.work.lock().urgent |= urgent;
                }
            }
        }
    }

    /// Copies partitions that grow fast, and those whose newest records are to be compacted soon, without a checkpoint.
    /// Recovery replays everything after the last checkpoint, even if it is already in the segments.
    pub(super) fn copy_early(&mut self) -> io::Result<()> {
        let listed = self.disk.work.lock().listed.clone();
        let now_ms = self.disk.now_ms();
        let is_awaited = |partition: &Partition| {
            self.closes_early(partition).is_some_and(|age_ms| {
                let written_ms = partition.on_disk().segments.written_ms();
                written_ms.is_none_or(|at| now_ms.saturating_sub(at) > age_ms)
            })
        };
        let is_due = |partition: &&Arc<Partition>| match partition.uncopied_bytes() {
            0 => false,
            bytes => bytes >= COPY_EARLY_BYTES || is_awaited(partition),
        };
        let copied = listed.iter().filter(is_due).map(|partition| self.copy(partition, false));
        first_error(copied)
    }

    /// Copies all data that is only in the WAL into segments, writes a checkpoint, and releases WAL files. Without `copy`,
    /// only the checkpoint is written, which releases files that are no longer needed.
    pub(super) fn checkpoint(&mut self, stop: bool, copy: bool) -> io::Result<()> {
        self.checkpoint_at = Instant::now();
        let truncated = self.truncate(stop);
        let copied = if copy { self.copy_all(stop) } else { Ok(()) };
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
    fn truncate(&mut self, stop: bool) -> io::Result<()> {
        let truncations = std::mem::take(&mut self.disk.work.lock().truncations);
        self.truncating |= !truncations.is_empty();
        let mut truncated = std::mem::take(&mut self.truncated);
        truncated.extend(
            truncations
                .into_iter()
                .filter_map(|(partition, run)| partition.truncate(run).then_some(partition)),
        );
        let mut result = Ok(());
        for partition in truncated {
            if let Err(e) = self.copy(&partition, stop) {
                result = result.and(Err(e));
                self.truncated.push(partition);
            }
        }
        result
    }

    fn copy_all(&self, stop: bool) -> io::Result<()> {
        let mut listed = std::mem::take(&mut self.disk.work.lock().listed);
        listed.sort_by_cached_key(|p| p.oldest_needed());
        let next = AtomicUsize::new(0);
        let copy = || {
            let taken = std::iter::from_fn(|| listed.get(next.fetch_add(1, Ordering::Relaxed)));
            first_error(taken.map(|partition| {
                let copied = self.copy(partition, stop);
                if copied.is_err() || !partition.is_deleted() && partition.unlist() {
                    self.disk.work.lock().listed.push(partition.clone());
                }
                copied
            }))
        };
        let threads = if stop { THREADS_TO_STOP.min(listed.len()) } else { 1 };
        let result = std::thread::scope(|scope| {
            let others: Vec<_> = (1..threads).map(|_| scope.spawn(copy)).collect();
            let ended = others
                .into_iter()
                .map(|other| other.join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked"))));
            ended.fold(copy(), io::Result::and)
        });
        // On a full disk, the rest waits for the next attempt.
        let rest = listed.get(next.into_inner()..).unwrap_or_default();
        self.disk.work.lock().listed.extend(rest.iter().cloned());
        result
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
            let delay = p.settings().topic.file_delete_delay_ms.unsigned_abs();
            let due = Instant::now() + Duration::from_millis(delay.min(1 << 40));
            let files = p.on_disk().segments.take_released();
            files.into_iter().map(move |path| (path, due))
        }));
        if Bug::DeleteBeforeLogged.is_planted() {
            self.released.iter().for_each(|(path, _)| _ = std::fs::remove_file(path));
        }
        // Read the positions before the states: if data is copied meanwhile, the position is only lower than necessary.
        let position = Checkpoint::position_for(delivered, all.values().filter_map(|p| p.oldest_needed()));
        let partitions = all.values().map(|p| (p.id, state_of(p))).collect();
        let checkpoint = Checkpoint { position, partitions };
        let bytes = checkpoint.encode();
        durable::replace_on_full_disk(&self.disk.data_dir, CHECKPOINT_FILE, &bytes)?;
        // Reserve space for the next checkpoint: without it, nothing could be deleted from a full disk.
        if let Err(e) = durable::reserve_space(&self.disk.data_dir, CHECKPOINT_FILE, bytes.len()) {
            tracing::debug!("cannot reserve space for the next checkpoint: {e}");
        }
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
        self.checkpointed = delivered;
        completed
    }

    /// Copies a partition's durable runs into its segments and syncs them. Records that cannot be copied keep the write-ahead log of
    /// all partitions from being reused. So after a while it gets a new file, and more is done if the log runs short.
    fn copy(&self, partition: &Arc<Partition>, stop: bool) -> io::Result<()> {
        let copied = self.copy_runs(partition, stop);
        let mut on_disk = partition.on_disk();
        let Err(e) = copied else {
            on_disk.failing_since = None;
            return Ok(());
        };
        on_disk.segments.abandon();
        if is_full(&e) {
            drop(on_disk);
            // Otherwise producers would be admitted by the last estimate until after the retry.
            self.disk.space.check_now();
        } else if on_disk.failing_since.get_or_insert_with(Instant::now).elapsed() >= COPY_PATIENCE {
            on_disk.segments.seal();
            drop(on_disk);
            if self.is_wal_short() && !Bug::CheckpointBlocked.is_planted() {
                self.free_wal_of(partition, &e);
            }
        }
        Err(io::Error::new(e.kind(), format!("{}: {e}", partition.name())))
    }

    /// Gets the records of a partition that cannot write its segments out of the write-ahead log: into its fallback directory, or,
    /// if that does not help either, by copying the replica anew.
    fn free_wal_of(&self, partition: &Partition, cause: &io::Error) {
        if self.disk.live.load().feature_level >= INTEGRITY_LEVEL
            && let Some(dir) = partition.on_disk().segments.use_fallback()
        {
            return tracing::error!(
                partition = partition.name(),
                "new segments are written to {}, since the partition cannot write to its directory: {cause}",
                dir.display()
            );
        }
        // Its records are intact, so it is served until the controller has another leader for it.
        let is_pending = partition.state().log.is_incomplete();
        if !is_pending && partition.copy_anew().is_ok() {
            tracing::error!(
                partition = partition.name(),
                "this replica is copied anew, since it cannot write its segments: {cause}"
            );
        }
    }

    fn copy_runs(&self, partition: &Arc<Partition>, stop: bool) -> io::Result<()> {
        if partition.is_deleted() {
            return Ok(());
        }
        loop {
            let mut copying = Copying::begin(partition);
            for _ in 0..CHUNKS_PER_SYNC {
                let started = Instant::now();
                self.disk.space.check_regularly();
                if !copying.chunk(self.disk.now_ms())? {
                    return copying.finish();
                }
                if !stop {
                    self.pause(started.elapsed());
                }
            }
            copying.finish()?;
        }
    }

    /// Pauses as long as the last step took, unless the WAL is nearly full.
    fn pause(&self, worked: Duration) {
        if !self.is_wal_short() {
            std::thread::sleep(worked.min(MAX_PAUSE));
        }
    }

    fn is_wal_short(&self) -> bool {
        let (used, total) = self.disk.wal.fill();
        used * 4 >= total * 3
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
pub(super) fn remove(partitions: &[Arc<Partition>]) {
    for partition in partitions {
        if let Err(e) = partition.on_disk().segments.remove() {
            tracing::warn!(partition = partition.name(), "cannot remove the files of a deleted topic: {e}");
        }
    }
}

fn state_of(partition: &Partition) -> PartitionState {
    let producers = partition.segment_producers();
    let end = producers.end_offset();
    // Without the lock, since there may be many.
    let producers = if Bug::SnapshotAheadOfLog.is_planted() {
        partition.state().log.producers().encode()
    } else {
        producers.encode()
    };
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
    PartitionState { fenced, ..PartitionState::of(&state.log, (producers, end), segments, cleaned_to) }
}

#[cfg(test)]
mod tests {
    use chronik_client::{BatchBuilder, NewRecord};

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
