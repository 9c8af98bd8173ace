//! The storage of a broker for tests. Everything is as in a broker, except that the segment writer and the cleaner have no
//! threads: they run when the test calls them, and use its clock.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use chronik_base_protocol::ids::{
    BrokerId, DiskUuid, LeaderEpoch, Offset, PartitionEpoch, TopicId, TopicIdPartition, Uuid, WalPosition,
};
use chronik_base_protocol::record_batch::{
    BatchHeader, BatchLimits, BatchSummary, Batches, Crc, FirstSequence, Origin, RecordIter, TimestampType,
    check_produced,
};
use chronik_logic_controller::{
    Intent, NewTopic, Registration, TopicRef, create_topics, delete_topics, register_broker,
};
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::flow::direct::DirectMode;
use chronik_logic_data::log::{ProducerBudget, Until};
use chronik_logic_data::metadata::{
    ConfigResource, LocalConfig, MetadataDelta, MetadataImage, MetadataRecord, TopicConfig,
};
use chronik_logic_data::wal::format::{BLOCK, EntryKind, FILE_HEADER_LEN, FileHeader, VERSION_WITH_BYPASS};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::{oneshot, watch};

use crate::flow::admission::Admission;
use crate::handle::{Logs, PartitionHandle};
use crate::logs::{self, LogManager};
use crate::metrics::StorageMetrics;
use crate::partition::disk::Disk;
use crate::partition::disk::direct_writes::DirectWrites;
use crate::partition::disk::observer::DataObserver;
use crate::partition::disk::producer_memory::ProducerMemory;
use crate::partition::waiting::Waiter;
use crate::partition::{Accepted, Partition, Refused, Settings};
use crate::upkeep::cleaner::Cleaner;
use crate::upkeep::segment_writer::{CheckpointKind, SegmentWriter};
use crate::upkeep::{kept, segment_writer};
use crate::wal::{
    ChosenMode, Engine, Entry, FlushMode, LoggedRun, WalClient, WalOptions, files, header_backups,
};

const BROKER: BrokerId = BrokerId(1);
/// Small, so that short tests reuse files and evict records.
const WAL_FILE_BYTES: u64 = 192 << 10;
const WAL_FILES: usize = 4;
const TAIL_BYTES: usize = 128 << 10;
/// No operation takes this long unless it hangs.
const TIMEOUT: Duration = Duration::from_secs(20);

/// What a crash leaves in the files in addition to synced data.
#[derive(Clone, Copy, Debug, Default)]
pub struct Debris {
    /// Bytes after the synced end of each newest segment, from an interrupted write.
    pub behind_segments: bool,
    /// Files that are in no checkpoint, and an incomplete checkpoint.
    pub unknown_files: bool,
    /// Index files are missing, since they are never flushed.
    pub indexes_lost: bool,
    /// Unflushed bytes of the write-ahead log are overwritten with this value.
    pub wal_filled_with: Option<u8>,
}

/// The broker's storage between a start and a stop.
struct Running {
    dir: PathBuf,
    logs: LogManager,
    disk: Arc<Disk>,
    writer: SegmentWriter,
    cleaner: Cleaner,
    failure: watch::Receiver<Option<String>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.disk.bypass_threads.stop();
        self.disk.wal.stop();
        // Break the reference cycle between partitions and these lists.
        self.disk.work.lock().unwritten.clear();
        self.disk.work.lock().removed.clear();
    }
}

/// Waits until everything that was submitted before it has been delivered.
struct Barrier(Mutex<Option<oneshot::Sender<()>>>);

impl WalClient for Barrier {
    fn durable(self: Arc<Self>, _: LoggedRun) {
        if let Some(sender) = self.0.lock().unwrap().take() {
            let _ = sender.send(());
        }
    }

    fn failed(self: Arc<Self>) {}
}

pub struct TestStorage {
    root: TempDir,
    wal_file_bytes: u64,
    tail_bytes: usize,
    starts: u32,
    /// From the next start on.
    pub direct_mode: DirectMode,
    /// From the next start on.
    pub producer_budget: ProducerBudget,
    topics: u128,
    image: MetadataImage,
    clock: Arc<AtomicI64>,
    metrics: Arc<StorageMetrics>,
    running: Option<Running>,
    pub runtime: Runtime,
    /// The test damages a partition that has no other replica.
    pub may_be_fenced: bool,
}

impl Default for TestStorage {
    fn default() -> Self {
        Self::new()
    }
}

impl TestStorage {
    pub fn new() -> TestStorage {
        TestStorage::with_sizes(WAL_FILE_BYTES, TAIL_BYTES)
    }

    pub fn with_sizes(wal_file_bytes: u64, tail_bytes: usize) -> TestStorage {
        let local = LocalConfig { broker_id: BROKER, ..LocalConfig::default() };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let mut storage = TestStorage {
            root: temp_dir(),
            wal_file_bytes,
            tail_bytes,
            starts: 0,
            direct_mode: DirectMode::Always,
            producer_budget: ProducerBudget::UNLIMITED,
            topics: 0,
            image: MetadataImage::empty(Arc::new(local)),
            clock: Arc::new(AtomicI64::new(1_700_000_000_000)),
            metrics: Arc::default(),
            running: None,
            runtime,
            may_be_fenced: false,
        };
        let founding = [
            MetadataRecord::Cluster { cluster_id: "c".to_string() },
            MetadataRecord::FeatureLevel { level: FEATURE_LEVEL },
        ];
        storage.change(&founding);
        let dir = storage.root.path().join("0");
        fs::create_dir_all(dir.join("data")).unwrap();
        fs::create_dir_all(dir.join("wal")).unwrap();
        storage.open(dir);
        storage
    }

    /// Changes `chronik.wal.file.bytes` for the next start.
    pub fn set_wal_file_bytes(&mut self, bytes: u64) {
        self.wal_file_bytes = bytes;
    }

    pub fn now_ms(&self) -> i64 {
        self.clock.load(Ordering::Relaxed)
    }

    pub fn pass_time(&self, ms: i64) {
        self.clock.fetch_add(ms, Ordering::Relaxed);
    }

    fn running(&mut self) -> &mut Running {
        self.running.as_mut().unwrap()
    }

    /// Applies records to the metadata and to the partitions.
    fn change(&mut self, records: &[MetadataRecord]) {
        let mut delta = MetadataDelta::new(&self.image);
        for record in records {
            delta.replay(record).unwrap();
        }
        let (image, changes) = delta.finish(self.image.offset() + records.len() as u64);
        self.image = image;
        if let Some(running) = &self.running {
            running.logs.apply(&self.image, &changes);
        }
    }

    /// Lets all runs of at least this size bypass the write-ahead log.
    pub fn bypass_from(&mut self, bytes: usize) {
        let settings =
            [("chronik.wal.bypass", "always".to_string()), ("chronik.wal.bypass.bytes", bytes.to_string())];
        self.change(&settings.map(|(name, value)| MetadataRecord::Config {
            resource: ConfigResource::BrokerDefault,
            name: name.to_string(),
            value: Some(value),
        }));
    }

    pub fn create_topic(&mut self, name: &str) -> TopicIdPartition {
        self.create_partitions(name, 1)[0]
    }

    /// Creates a topic with this many partitions.
    pub fn create_partitions(&mut self, name: &str, count: i32) -> Vec<TopicIdPartition> {
        self.topics += 1;
        let id = TopicId(Uuid::from_u128(self.topics));
        let topic = NewTopic {
            name: name.to_string(),
            num_partitions: count,
            replication_factor: 1,
            ..NewTopic::default()
        };
        let (records, answers) = create_topics(&self.image, &[topic], Intent::Apply, &mut || id);
        answers[0].1.as_ref().unwrap();
        self.change(&records);
        (0..count).map(|partition| TopicIdPartition { topic_id: id, partition }).collect()
    }

    /// Another broker has a replica, too, which is not in sync.
    pub fn add_replica(&mut self, id: TopicIdPartition) {
        let partition = self.image.topic_by_id(id.topic_id).unwrap().partition(id.partition).unwrap();
        let change = MetadataRecord::PartitionChange {
            topic_id: id.topic_id,
            partition: id.partition,
            replicas: Some(vec![BROKER, BrokerId(BROKER.0 + 1)]),
            reassignment: None,
            isr: None,
            elr: None,
            early_acks: None,
            crashes: None,
            leader: None,
            leader_epoch: partition.leader_epoch,
            partition_epoch: PartitionEpoch(partition.partition_epoch.0 + 1),
        };
        self.change(&[change]);
    }

    /// The partition gets these replicas, of which only the first is in sync. Returns that one's leader epoch.
    pub fn move_to(&mut self, id: TopicIdPartition, replicas: &[BrokerId]) -> LeaderEpoch {
        let partition = self.image.topic_by_id(id.topic_id).unwrap().partition(id.partition).unwrap();
        let leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
        self.change(&[MetadataRecord::PartitionChange {
            topic_id: id.topic_id,
            partition: id.partition,
            replicas: Some(replicas.to_vec()),
            reassignment: None,
            isr: Some(vec![replicas[0]]),
            elr: None,
            early_acks: None,
            crashes: None,
            leader: Some(replicas[0]),
            leader_epoch,
            partition_epoch: PartitionEpoch(partition.partition_epoch.0 + 1),
        }]);
        leader_epoch
    }

    /// All replicas are in sync from now on.
    pub fn fill_isr(&mut self, id: TopicIdPartition) {
        let partition = self.image.partition(id).unwrap();
        self.change(&[MetadataRecord::PartitionChange {
            topic_id: id.topic_id,
            partition: id.partition,
            replicas: None,
            reassignment: None,
            isr: Some(partition.replicas.clone()),
            crashes: None,
            elr: None,
            early_acks: None,
            leader: None,
            leader_epoch: partition.leader_epoch,
            partition_epoch: PartitionEpoch(partition.partition_epoch.0 + 1),
        }]);
    }

    /// Compares the kept files of all partitions once.
    pub fn compare_kept(&mut self) {
        let running = self.running();
        let (disk, partitions) = (running.disk.clone(), running.logs.partitions.clone());
        let mut pending = partitions.load().keys().map(|id| (*id, Default::default())).collect();
        let round = move || kept::round(&disk, &partitions, &mut pending);
        self.runtime.block_on(async { tokio::task::spawn_blocking(round).await }).unwrap();
    }

    /// The values of the records in all files that were set aside, in the order of the files' names.
    pub fn set_aside_values(&self) -> Vec<String> {
        let events = entries(&self.running.as_ref().unwrap().dir.join("data/set-aside"));
        let mut files: Vec<PathBuf> = events.iter().flat_map(|event| entries(event)).collect();
        files.sort();

        let mut values = Vec::new();
        for content in files.iter().map(|path| fs::read(path).unwrap()) {
            for (_, range) in Batches::new(&content, Crc::Check).map(Result::unwrap) {
                let records = RecordIter::new(&content[range]).unwrap().map(Result::unwrap);
                values.extend(
                    records.map(|record| String::from_utf8_lossy(record.value.unwrap()).into_owned()),
                );
            }
        }
        values
    }

    /// Removes half of a segment.
    pub fn damage_segment(&mut self) {
        let files = self.files();
        let segment = files.iter().find(|path| path.extension().is_some_and(|e| e == "log")).unwrap();
        let file = fs::OpenOptions::new().write(true).open(segment).unwrap();
        file.set_len(file.metadata().unwrap().len() / 2).unwrap();
    }

    pub fn damaged(&self) -> Vec<TopicIdPartition> {
        let damaged = self.running.as_ref().unwrap().logs.damaged().into_iter();
        let of_topic = |(topic_id, partitions): (TopicId, Vec<i32>)| {
            partitions.into_iter().map(move |partition| TopicIdPartition { topic_id, partition })
        };
        damaged.flat_map(of_topic).collect()
    }

    /// The files are removed with the next checkpoint or start.
    pub fn delete_topic(&mut self, name: &str) {
        let (records, answers) = delete_topics(&self.image, &[TopicRef::Name(name.to_string())]);
        answers[0].result.as_ref().unwrap();
        self.change(&records);
    }

    pub fn partition(&self, id: TopicIdPartition) -> Option<Arc<Partition>> {
        self.running.as_ref().unwrap().logs.get(id)
    }

    /// The handle of a partition, for reading.
    pub fn reader(&self, id: TopicIdPartition) -> Arc<dyn PartitionHandle> {
        self.running.as_ref().unwrap().logs.partition(id).unwrap()
    }

    /// Changes a topic's configuration, without Kafka's limits, for example for the segment size.
    pub fn configure(&self, id: TopicIdPartition, change: impl FnOnce(&mut TopicConfig)) {
        let partition = self.partition(id).unwrap();
        let now = Arc::clone(&partition.settings());
        let mut topic = TopicConfig::clone(&now.topic);
        change(&mut topic);
        partition.set_settings(Settings { topic: Arc::new(topic), profile: now.profile.clone() });
    }

    /// Removes the partition's records from memory, as newer ones would.
    pub fn evict(&self, id: TopicIdPartition) {
        self.partition(id).unwrap().state_for_test().log.evict(usize::MAX);
    }

    /// The bytes that reads and searches have taken from files.
    pub fn read_bytes(&self) -> usize {
        self.metrics.read_bytes.get() as usize
    }

    /// Keeps the partition's segments locked while `during` runs, as a write to a hanging disk does.
    pub fn hang_segments(&self, id: TopicIdPartition, during: impl FnOnce()) {
        let partition = self.partition(id).unwrap();
        let _locked = partition.on_disk_for_test();
        during();
    }

    /// Sets up to where other replicas have the records, as if there were any.
    pub fn set_commit_limit(&self, id: TopicIdPartition, limit: Offset) {
        let answer = |waiter: Waiter| _ = waiter.send(Ok(()));
        self.partition(id).unwrap().state_for_test().set_commit_limit(limit, answer);
    }

    /// Appends a batch like a producer whose transaction, if any, is known to its coordinator.
    pub fn append(
        &self,
        partition: &Arc<Partition>,
        bytes: &Bytes,
    ) -> Result<(BatchSummary, Accepted), Refused> {
        let limits = BatchLimits {
            max_message_bytes: usize::MAX,
            before_max_ms: i64::MAX,
            after_max_ms: i64::MAX,
            timestamp_type: TimestampType::CreateTime,
            now_ms: self.now_ms(),
            needs_keys: false,
            origin: Origin::Client,
        };
        let mut batch = check_produced(bytes, &limits).unwrap();
        let BatchHeader { producer_id, producer_epoch, .. } = batch.header;
        if batch.header.is_transactional()
            && let Some(needed) = partition.verification(producer_id, producer_epoch, FirstSequence::Any)
        {
            batch.verified = needed;
        }
        let profile = partition.settings().profile.index;
        partition
            .appender()
            .append(&batch, bytes.clone(), profile, Some(Until::Committed), limits.now_ms)
            .map(|accepted| (batch, accepted))
    }

    /// Waits for a result from the write-ahead log. Runs the segment writer if all files are full; returns whether it had
    /// to.
    pub fn wait<T, E>(&mut self, mut receiver: impl Future<Output = Result<T, E>> + Unpin) -> bool {
        self.wait_until(|runtime| {
            let tick = Duration::from_millis(2);
            match runtime.block_on(async { tokio::time::timeout(tick, &mut receiver).await }) {
                Ok(result) => assert!(result.is_ok(), "the log has failed"),
                Err(_) => return false,
            }
            true
        })
    }

    /// Waits until all deletions of the partition are durable.
    pub fn wait_for_deletions(&mut self, partition: &Partition) -> bool {
        self.wait_until(|_| {
            std::thread::yield_now();
            !partition.state_for_test().is_deleting()
        })
    }

    fn wait_until(&mut self, mut is_done: impl FnMut(&Runtime) -> bool) -> bool {
        let mut made_room = false;
        let begun = Instant::now();
        while !is_done(&self.runtime) {
            assert!(begun.elapsed() < TIMEOUT, "nothing becomes durable");
            if self.running().disk.work.lock().urgent {
                self.checkpoint(true).unwrap();
                made_room = true;
            }
        }
        made_room
    }

    /// Whether all files of the log are in use.
    pub fn is_nearly_full(&mut self) -> bool {
        let (used, total) = self.running().disk.wal.fill();
        used >= total
    }

    /// Checks that the log has not failed.
    pub fn assert_not_failed(&self) {
        let failure = self.running.as_ref().unwrap().failure.borrow().clone();
        assert_eq!(failure, None);
    }

    /// Runs the segment writer as if a checkpoint was due.
    pub fn checkpoint(&mut self, writes_segments: bool) -> io::Result<()> {
        let running = self.running();
        let removed = {
            let mut tasks = running.disk.work.lock();
            (tasks.urgent, tasks.checkpoint_soon) = (false, false);
            std::mem::take(&mut tasks.removed)
        };
        segment_writer::remove_deleted(&removed);
        let kind = if writes_segments { CheckpointKind::WithSegments } else { CheckpointKind::Alone };
        running.writer.checkpoint(kind)?;
        running.writer.remove_obsolete();
        Ok(())
    }

    /// Makes a checkpoint fail before it replaces the old one.
    pub fn checkpoint_fails(&mut self, writes_segments: bool) {
        let obstacle = self.running().dir.join("data/checkpoint.tmp");
        // A crash may have left one.
        let _ = fs::remove_file(&obstacle);
        let obstacles = Obstacles::at(vec![obstacle]);
        self.checkpoint(writes_segments).unwrap_err();
        drop(obstacles);
    }

    pub fn apply_retention(&mut self) {
        self.running().writer.apply_retention();
    }

    #[cfg(test)]
    pub(crate) fn writer(&mut self) -> &mut SegmentWriter {
        &mut self.running().writer
    }

    /// What the segment writer does between checkpoints.
    pub fn prepare_compaction(&mut self) {
        let writer = &mut self.running().writer;
        writer.write_early().unwrap();
        writer.close_for_compaction();
    }

    pub fn logs(&mut self) -> &LogManager {
        &self.running().logs
    }

    /// How many partitions the segment writer looks at in every second.
    pub fn closing_early(&mut self) -> usize {
        self.running().writer.closing_early().len()
    }

    pub fn cleaner(&mut self) -> &mut Cleaner {
        &mut self.running().cleaner
    }

    /// Compacts the dirtiest partition, if any is due.
    pub fn compact(&mut self) {
        if let Some(work) = self.cleaner().dirtiest() {
            self.cleaner().clean(&work).unwrap();
        }
    }

    /// Waits until [`TestStorage::delivered`] includes everything that was acknowledged, since clients are notified first.
    /// Returns the same as [`TestStorage::wait`].
    pub fn settle(&mut self) -> bool {
        let (sender, delivered) = oneshot::channel();
        let unknown = TopicIdPartition { topic_id: TopicId(Uuid::from_u128(u128::MAX)), partition: 0 };
        self.running().disk.wal.submit(Entry {
            kind: EntryKind::PartitionCreated,
            tp: unknown,
            first: 0,
            last: 0,
            leader_epoch: LeaderEpoch(-1),
            records: 0,
            patch: false,
            body: Bytes::new(),
            profile: 0,
            is_from_leader: false,
            is_quiet: false,
            client: Arc::new(Barrier(Mutex::new(Some(sender)))),
        });
        self.wait(delivered)
    }

    /// The position up to which the log is known to be durable.
    pub fn delivered(&mut self) -> WalPosition {
        self.running().disk.wal.delivered()
    }

    /// A clean stop, and a start.
    pub fn restart(&mut self) {
        self.restart_after(|_| {});
    }

    /// The same, with an offline tool on the data directory in between.
    pub fn restart_after(&mut self, tool: impl FnOnce(&Path)) {
        let mut running = self.running.take().unwrap();
        running.logs.stop();
        running.writer.checkpoint(CheckpointKind::WithSegments).unwrap();
        let dir = running.dir.clone();
        drop(running);
        tool(&dir.join("data"));
        self.open(dir);
    }

    /// A start from a copy of the files as they are now. The old storage is stopped cleanly, which does not affect the copy.
    pub fn crash(&mut self, debris: Debris, durable: WalPosition) {
        let old = self.running.take().unwrap();
        // Their runs reach the segments, and their items are cut off with the rest of the log.
        old.disk.bypass_threads.stop();
        self.starts += 1;
        let dir = self.root.path().join(self.starts.to_string());
        // The log is still running, and a backup must not be newer than the copy of its file.
        let mut backups = header_backups::read(&old.dir.join("wal")).unwrap();
        copy_tree(&old.dir, &dir);
        let partitions = old.logs.partitions.load_full();
        let newest = partitions.values().filter_map(|p| {
            let on_disk = p.on_disk_for_test();
            let state = on_disk.segments.states().pop()?;
            let path = on_disk.segments.path_of(&state);
            Some((dir.join(path.strip_prefix(&old.dir).unwrap()), state.bytes))
        });
        for (path, synced) in newest.filter(|(path, _)| path.exists()).collect::<Vec<_>>() {
            leave_debris(&path, synced, debris);
        }
        if debris.unknown_files {
            fs::write(dir.join("data/checkpoint.tmp"), b"crc32c=").unwrap();
        }
        if let Some(filling) = debris.wal_filled_with {
            cut_wal(&dir.join("wal"), durable, filling);
            backups.retain(|_, header| header.base <= durable);
        }
        header_backups::replace_all(&dir.join("wal"), &backups).unwrap();
        let old_dir = old.dir.clone();
        drop(old);
        fs::remove_dir_all(old_dir).unwrap();
        self.open(dir);
    }

    fn open(&mut self, dir: PathBuf) {
        let (data_dir, wal_dir) = (dir.join("data"), dir.join("wal"));
        let (fail, failure) = watch::channel(None);
        let queue = Admission::new(1_000_000, 1 << 30);
        let observer = Arc::new(DataObserver::new(queue, self.metrics.clone(), fail));
        for (name, definition) in self.image.wal_profiles() {
            observer.flow.profiles.define(name, definition);
        }
        let disk_uuid = DiskUuid(Uuid::from_u128(7));
        let options = WalOptions {
            name: "data",
            dir: wal_dir.clone(),
            id: disk_uuid,
            file_bytes: self.wal_file_bytes,
            max_files: WAL_FILES,
            file_version: VERSION_WITH_BYPASS,
            engine: Engine::Pwrite,
            mode: ChosenMode::new(FlushMode::Fdatasync, 2, "test"),
            other_modes: Vec::new(),
            workers: None,
            profiles: observer.flow.profiles.definitions(),
        };
        let memory = logs::ReplayMemory { producers: self.producer_budget, cache_bytes: self.tail_bytes };
        let (wal, recovered) = logs::open(&data_dir, options, memory).unwrap().split();
        let wal = wal.start(observer.clone()).unwrap();
        let mut disk = Disk::new(wal, &observer, data_dir, wal_dir, self.tail_bytes, 0, Arc::default());
        disk.producers = ProducerMemory::new(self.producer_budget, Default::default());
        disk.direct_writes = DirectWrites::new(self.direct_mode);
        let clock = self.clock.clone();
        disk.clock = Box::new(move || clock.load(Ordering::Relaxed).into());
        let disk = Arc::new(disk);
        let logs = LogManager::open(BROKER, disk.clone(), recovered, &self.image).unwrap();
        assert!(self.may_be_fenced || logs.fenced().len() == logs.damaged().len(), "{:?}", logs.fenced());
        let writer = SegmentWriter::new(disk.clone(), logs.partitions.clone());
        let cleaner = Cleaner::new(disk.clone(), logs.partitions.clone(), self.metrics.cleaner.clone());
        self.running = Some(Running { dir, logs, disk, writer, cleaner, failure });
        self.starts += 1;
        let registration = Registration {
            cluster_id: "c".to_string(),
            broker_id: BROKER,
            incarnation: Uuid::from_u128(u128::from(self.starts)),
            disk_uuid,
            wal_disk_uuid: disk_uuid,
            listeners: Vec::new(),
            rack: None,
            damaged: Default::default(),
            losses: Default::default(),
            log_dir: None,
            start: None,
            is_restored: false,
            clean_stop: None,
        };
        let (records, _) = register_broker(&self.image, &registration).unwrap();
        self.change(&records);
    }

    /// The lengths of all files of the write-ahead log.
    pub fn wal_file_bytes(&mut self) -> Vec<u64> {
        let files = files::list(&self.running().dir.join("wal")).unwrap();
        files.into_iter().map(|(_, bytes)| bytes).collect()
    }

    /// All segment files and indexes of all topics.
    pub fn files(&mut self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for topic in entries(&self.running().dir.join("data/topics")) {
            found.extend(entries(&topic).iter().flat_map(|partition| entries(partition)));
        }
        found
    }
}

/// Directories with the names of files that are about to be created, to make that fail. Removed when dropped.
pub struct Obstacles(Vec<PathBuf>);

impl Obstacles {
    pub fn at(paths: Vec<PathBuf>) -> Obstacles {
        let free = paths.into_iter().filter(|path| !path.exists());
        Obstacles(free.inspect(|path| fs::create_dir_all(path).unwrap()).collect())
    }
}

impl Drop for Obstacles {
    fn drop(&mut self) {
        for path in &self.0 {
            // Fails if the topic was deleted meanwhile.
            let _ = fs::remove_dir(path);
        }
    }
}

/// In memory if possible: thousands of directories are created, and no test depends on real flushes.
fn temp_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    let mut sorted = entries(from);
    sorted.sort();
    for path in sorted {
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() { copy_tree(&path, &target) } else { _ = fs::copy(&path, &target).unwrap() }
    }
}

fn leave_debris(segment: &Path, synced: u64, debris: Debris) {
    let write = |path: &Path, bytes: &[u8], at: u64| {
        let file = fs::OpenOptions::new().write(true).create(true).truncate(false).open(path).unwrap();
        file.write_all_at(bytes, at).unwrap();
    };
    let dir = segment.parent().unwrap();
    let file = fs::OpenOptions::new().write(true).open(segment).unwrap();
    file.set_len(synced).unwrap();
    if debris.behind_segments {
        write(segment, &[0xa5; 700], synced);
    }
    if debris.unknown_files {
        for name in ["00000000000000000003.log", "00000000000000000005.7.log", "00000000000000999999.index"] {
            if !dir.join(name).exists() {
                write(&dir.join(name), &[0x5a; 300], 0);
            }
        }
    }
    if debris.indexes_lost {
        for path in entries(dir).iter().filter(|path| path.extension().is_some_and(|e| e == "index")) {
            fs::remove_file(path).unwrap();
        }
    }
}

/// Overwrites the log from `durable` on, as a power failure may do.
fn cut_wal(dir: &Path, durable: WalPosition, filling: u8) {
    let mut headers: Vec<(PathBuf, FileHeader)> = Vec::new();
    for path in entries(dir).into_iter().filter(|path| path.extension().is_some_and(|e| e == "wal")) {
        let bytes = fs::read(&path).unwrap();
        if let Some(header) = bytes.get(..BLOCK).and_then(|block| FileHeader::decode(block).ok()) {
            headers.push((path, header));
        }
    }
    for (path, _) in headers.iter().filter(|(_, h)| h.base > durable) {
        fs::remove_file(path).unwrap();
    }
    let newest = headers.iter().filter(|(_, h)| h.base <= durable).max_by_key(|(_, h)| h.generation);
    let Some((path, header)) = newest else { return };
    let from = FILE_HEADER_LEN + durable.0 - header.base.0;
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    let rest = usize::try_from(header.file_bytes.saturating_sub(from)).unwrap();
    file.write_all_at(&vec![filling; rest], from).unwrap();
}
