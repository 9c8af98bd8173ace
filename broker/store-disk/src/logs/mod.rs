//! The partitions of this broker: recovered from disk at startup, and kept in sync with the metadata image.
//!
//! A partition is *closed* while it is not served. One reason is that it is *fenced*: it has lost records, or may have.
//! Its log is *incomplete* if it may lack committed records that other replicas have; it is then replaced by the leader's.

pub mod acceptance;
mod fenced;
mod producers;
mod recovery;

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicId, TopicIdPartition};
use chronik_base_threads::lock;
use chronik_logic_data::fence_report::FenceReport;
use chronik_logic_data::flow::pacing::PIECE_BYTES_MAX;
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use chronik_logic_data::log::{
    Closed, Loss, PRODUCERS_MAX, PartitionLog, ProducerStateMap, Run, SegmentsEnd,
};
use chronik_logic_data::metadata::{Changes, MetadataImage, TopicImage};
use chronik_logic_data::store::replay::Replayed;
use chronik_logic_data::wal::format::{BLOCK, EntryKind};

pub use self::recovery::{OpenError, Opened, RecoveredPartitions, ReplayMemory, damaged_runs, inspect, open};
use crate::clock::SystemClock;
use crate::directory::durable::sync_dir;
use crate::handle::{Logs, PartitionHandle};
use crate::partition::disk::live_settings::LiveSettings;
use crate::partition::disk::{Disk, trash};
use crate::partition::repair::source::Replicas;
use crate::partition::replica::ReplicaQueues;
use crate::partition::{OnDisk, Partition, PartitionMap, Partitions, Settings};
use crate::segments::{Chunk, Limits, Loose, ROOTS, Segments, kept_dirs_of};
use crate::upkeep::cleaner::Cleaner;
use crate::upkeep::scrub::Scrub;
use crate::upkeep::segment_writer::SegmentWriter;
use crate::upkeep::{bypass, kept, repair};
use crate::wal::{Entry, LoggedRun, WalClient};

/// Owns the partitions of this broker, and the threads that maintain them.
pub struct LogManager {
    broker_id: BrokerId,
    /// The epoch of the broker's last incarnation, until this one has registered. Until then, the metadata's
    /// leaderships are ignored.
    last_epoch: Option<BrokerEpoch>,
    pub queues: Arc<ReplicaQueues>,
    pub disk: Arc<Disk>,
    pub(super) partitions: Arc<PartitionMap>,

    writer: Mutex<Option<std::thread::JoinHandle<()>>>,
    /// The threads of the cleaners, the scrub and the trash.
    upkeep: Mutex<Vec<std::thread::JoinHandle<()>>>,
}

impl LogManager {
    /// Opens the partitions, and starts the threads that maintain their files.
    pub fn start(
        broker_id: BrokerId,
        disk: Arc<Disk>,
        recovered: RecoveredPartitions,
        image: &MetadataImage,
    ) -> Result<Arc<LogManager>, OpenError> {
        let manager = LogManager::open(broker_id, disk.clone(), recovered, image)?;

        let metrics = &disk.metrics;
        let cleaner = |filter| {
            Cleaner::start(disk.clone(), manager.partitions.clone(), metrics.cleaner.clone(), filter)
        };
        let upkeep = [
            cleaner(|topic| !INTERNAL_TOPICS.contains(&topic)),
            cleaner(|topic| INTERNAL_TOPICS.contains(&topic)),
            Scrub::start(disk.clone(), manager.partitions.clone(), metrics.scrub.clone()),
            trash::start(disk.clone()),
        ];
        *lock(&manager.upkeep) = upkeep.into_iter().collect::<io::Result<_>>().map_err(OpenError::Thread)?;

        let writer = SegmentWriter::start(disk, manager.partitions.clone());
        *lock(&manager.writer) = Some(writer.map_err(OpenError::Thread)?);
        Ok(Arc::new(manager))
    }

    /// Opens the partitions that the image assigns to this broker, with the recovered data. Recovered partitions that are
    /// not in the image were deleted; their files are removed. Replicas that have moved to other brokers are opened, too,
    /// and discarded after this broker has registered with the controller. After an unclean election, they may have records
    /// that no other replica has, and these are saved first.
    pub(super) fn open(
        broker_id: BrokerId,
        disk: Arc<Disk>,
        recovered: RecoveredPartitions,
        image: &MetadataImage,
    ) -> Result<LogManager, OpenError> {
        let RecoveredPartitions { mut replayed, why_fence_missing } = recovered;
        let manager = LogManager {
            broker_id,
            last_epoch: image.broker(broker_id).map(|broker| broker.broker_epoch),
            queues: Arc::new(ReplicaQueues::new(broker_id)),
            disk,
            partitions: Arc::new(ArcSwap::default()),
            writer: Mutex::new(None),
            upkeep: Mutex::default(),
        };
        manager.update_settings(image);
        manager.disk.bypass_threads.start(bypass::write_run);

        let mut partitions = Partitions::default();
        for topic in image.topics() {
            let mut kept_dirs = kept_dirs_of(&manager.disk.data_dir, topic.id);
            for id in partition_ids(topic) {
                let kept = kept_dirs.remove(&id).unwrap_or_default();
                let partition = match replayed.remove(&id) {
                    Some(found) => manager.reopen(id, topic, found, kept)?,
                    None if !manager.has_replica(topic, id) => continue,
                    // Nothing was recovered. If an unidentified part of the WAL was lost, it may have had the records.
                    None => {
                        let mut segments = Segments::of(&manager.disk.data_dir, id, Vec::new());
                        segments.set_kept_dirs(kept);
                        let why_fenced = why_fence_missing.clone();
                        let why_fenced =
                            why_fenced.or_else(|| manager.tidy(id, topic, &mut segments, 0).err());
                        manager.create(id, topic, segments, why_fenced.map(Closed::Fenced))
                    }
                };
                partition.keeping().queue_for_comparison();
                partition.set_tier(image.tier().states.get(&id).cloned());
                // It gets its leader once this broker has registered, in a new epoch.
                partitions.insert_mut(id, partition);
            }
        }

        // What is left belongs to deleted topics.
        for id in replayed.keys() {
            let mut deleted = Segments::of(&manager.disk.data_dir, *id, Vec::new());
            if let Err(e) = deleted.remove(&|path| manager.disk.discard_file(path)) {
                tracing::warn!(dir = %deleted.dir().display(), "cannot remove the files of a deleted topic: {e}");
            }
        }
        manager.remove_deleted_topics(image);

        // Replayed records that are only in the WAL still have to be written to segments.
        for partition in partitions.values().filter(|p| p.segment_writing().oldest_needed().is_some()) {
            partition.segment_writing().queue_for_writer();
        }
        manager.disk.cached_by_replay(partitions.values());
        manager.partitions.store(Arc::new(partitions));
        Ok(manager)
    }

    /// Removes directories of deleted topics that a crash has left behind.
    fn remove_deleted_topics(&self, image: &MetadataImage) {
        let roots = ROOTS.iter().filter_map(|root| std::fs::read_dir(self.disk.data_dir.join(root)).ok());
        for entry in roots.flatten().flatten() {
            let id = entry.file_name().to_str().and_then(|name| name.parse().ok()).map(TopicId);
            if id.is_some_and(|id| image.topic_by_id(id).is_none())
                && let Err(e) = std::fs::remove_dir_all(entry.path())
            {
                tracing::warn!(dir = %entry.path().display(), "cannot remove the files of a deleted topic: {e}");
            }
        }
    }

    fn has_replica(&self, topic: &TopicImage, id: TopicIdPartition) -> bool {
        topic.partition(id.partition).is_some_and(|p| p.replicas.contains(&self.broker_id))
    }

    fn has_others(&self, topic: &TopicImage, id: TopicIdPartition) -> bool {
        topic.partition(id.partition).is_some_and(|p| p.replicas != [self.broker_id])
    }

    fn settings(&self, topic: &TopicImage) -> Settings {
        let config = &topic.config;
        let (profile, changed) =
            self.disk.flow.profiles.define(&config.wal_profile_name, &config.wal_profile);
        if changed {
            self.disk.wal.set_profiles(self.disk.flow.profiles.definitions());
        }
        Settings { topic: config.clone(), profile }
    }

    /// A new, empty partition.
    fn create(
        &self,
        id: TopicIdPartition,
        topic: &TopicImage,
        segments: Segments,
        closed: Option<Closed>,
    ) -> Arc<Partition> {
        let on_disk = OnDisk::new(segments, ProducerStateMap::new(0, PRODUCERS_MAX), 0);
        let mut log = PartitionLog::empty(PRODUCERS_MAX);
        if closed.is_some() && self.has_others(topic, id) {
            log.set_commit_limit(0);
            log.set_incomplete();
        }
        if closed.is_some() {
            let nothing = Loss::after(SegmentsEnd::default(), log.producers().clone());
            log.set_loss(Loss { is_end_unknown: true, ..nothing });
        }
        let settings = self.settings(topic);
        Partition::new(id, topic.name.clone(), self.disk.clone(), settings, log, closed, on_disk)
    }

    /// Opens a partition from what replay has `found`. It is fenced, that is, not served, if replay says so, or if the check
    /// of its segment files fails. `kept` are the directories with its kept files.
    ///
    /// # Errors
    /// When the records of a fenced partition can be saved neither in its directory nor in the fallback directory, or the
    /// recovered offsets contradict each other.
    fn reopen(
        &self,
        id: TopicIdPartition,
        topic: &TopicImage,
        found: Replayed,
        kept: Vec<PathBuf>,
    ) -> Result<Arc<Partition>, OpenError> {
        let has_others = self.has_others(topic, id);
        // Replay counts all records as committed. With other replicas, the high watermark is lowered to what certainly is.
        let mut found = if has_others { found.with_other_replicas() } else { found };
        let mut segments = Segments::of(&self.disk.data_dir, id, found.segments.clone());
        segments.adopted_from(found.checkpointed_end);
        segments.set_kept_dirs(kept);

        // Damage in the write-ahead log or in a segment fences only this partition.
        if found.fenced.is_none()
            && let Err(why) = self.tidy(id, topic, &mut segments, found.log.log_end)
        {
            found.fence(why);
        }

        // The segment writer continues from the producer state at the end of the segments.
        let mut segment_producers = found.segment_producers.clone();
        if let Some(why) = &found.fenced {
            let saved = self.save_anywhere(id, &found, &mut segments, topic);
            saved.map_err(|source| OpenError::Io { path: segments.dir().to_path_buf(), source })?;
            // The segments now reach the end of the log, so the producer state at that end applies.
            segment_producers = found.log.producers.clone();
            tracing::error!(
                topic = &*topic.name,
                partition = id.partition,
                "the partition is fenced and not served (see `chronik wal fenced`): {why}"
            );
        }

        let closed = found.fenced.map(Closed::Fenced);
        let mut log = PartitionLog::new(found.log).map_err(|e| OpenError::Partition(id, e))?;
        // An incomplete log lacks records that other replicas may have. It is replaced by the log of one, if there is any.
        if has_others && found.is_incomplete {
            log.set_incomplete();
        }
        if let Some(loss) = found.loss {
            log.set_loss(loss);
        }

        let on_disk = OnDisk::new(segments, segment_producers, found.cleaned_to);
        let settings = self.settings(topic);
        Ok(Partition::new(id, topic.name.clone(), self.disk.clone(), settings, log, closed, on_disk))
    }

    /// Makes the files of a partition agree with its log, which ends at `log_end`. Intact batches that the log lacks are kept.
    ///
    /// # Errors
    /// The reason why the partition has to be fenced.
    fn tidy(
        &self,
        id: TopicIdPartition,
        topic: &TopicImage,
        segments: &mut Segments,
        log_end: Offset,
    ) -> Result<(), String> {
        let damaged = |e| format!("a segment is damaged: {e}");
        let not_kept = |e| format!("the files that do not belong to its log cannot be kept: {e}");

        segments.check_lengths().map_err(damaged)?;
        segments.resume_keeping().map_err(not_kept)?;
        // What is left of a replica that has moved away was being removed.
        if self.has_replica(topic, id) {
            segments.keep_beyond(log_end).map_err(not_kept)?;
        }
        segments.remove_unlisted_bytes().map_err(damaged)
    }

    /// Like [`Self::save_replayed`], but turns to the fallback directory if the partition's own one fails.
    fn save_anywhere(
        &self,
        id: TopicIdPartition,
        found: &Replayed,
        segments: &mut Segments,
        topic: &TopicImage,
    ) -> io::Result<()> {
        let save = |segments: &mut Segments| self.save_replayed(found, segments, topic);
        let Err(e) = segments.in_new_files(save) else { return Ok(()) };
        let Some(dir) = segments.use_fallback() else { return Err(e) };
        tracing::error!(
            topic = &*topic.name,
            partition = id.partition,
            "the records from the write-ahead log are saved in {}, because the partition cannot write to its directory: {e}",
            dir.display()
        );
        segments.in_new_files(save)
    }

    /// Saves what the write-ahead log has of a fenced partition, so that the log's files can be reused.
    fn save_replayed(&self, found: &Replayed, segments: &mut Segments, topic: &TopicImage) -> io::Result<()> {
        let read = |run: &Run| self.disk.wal.read(run.span.position, run.span.len as usize);
        if let Some(first) = found.second_copies.first() {
            let (path, mut copies) = segments.create_loose(Loose::Replayed, first.base_offset)?;
            for run in &found.second_copies {
                copies.write_all(&read(run)?.unwrap_or_default())?;
            }
            copies.sync_all()?;
            path.parent().map_or(Ok(()), sync_dir)?;
        }

        let mut unflushed_bytes = 0;
        for run in &found.salvaged {
            let Some(bytes) = read(run)? else { continue };
            let chunk = Chunk {
                pieces: &[bytes],
                first: run.base_offset,
                next: run.last_offset + 1,
                now_ms: now_ms(),
            };
            // A write that failed after it had closed a segment has left more there than the checkpoint counts.
            segments.append_missing(&chunk, &Limits::of(&topic.config))?;

            // Until the flush, each run keeps the whole blocks that it was read with.
            unflushed_bytes += run.span.len as usize + 2 * BLOCK;
            if unflushed_bytes >= PIECE_BYTES_MAX {
                segments.flush()?;
                unflushed_bytes = 0;
            }
        }
        Ok(())
    }

    /// Makes this broker the leader of a partition, a follower, or neither, according to the image.
    fn update_leadership(&self, partition: &Partition, image: &MetadataImage) {
        let has_registered =
            image.broker(self.broker_id).map(|broker| broker.broker_epoch) != self.last_epoch;
        let Some(topic) = image.topic_by_id(partition.id.topic_id).filter(|_| has_registered) else { return };

        if let Err(e) = partition.replication().follow_metadata(&self.queues, topic) {
            tracing::error!(partition = partition.name(), "cannot become leader: {e}");
        }
    }

    /// Applies a change of the metadata. Called in order, whenever a change is applied.
    pub fn apply(&self, image: &MetadataImage, changes: &Changes) {
        let created = self.create_and_delete(image, changes);
        self.update_settings(image);

        // Before any change of leadership, which depends on it.
        let partitions = self.partitions.load();
        for partition in changes.tiers_changed.iter().filter_map(|id| partitions.get(id)) {
            partition.set_tier(image.tier().states.get(&partition.id).cloned());
        }

        // Only now that the partitions are in the map: a new role wakes tasks that look them up.
        for partition in &created {
            self.update_leadership(partition, image);
        }
        if changes.brokers_changed.contains(&self.broker_id) {
            // This may be its registration, before which no partition has a role.
            for partition in partitions.values() {
                self.update_leadership(partition, image);
            }
        } else {
            for partition in changes.partitions_changed.iter().filter_map(|id| partitions.get(id)) {
                self.update_leadership(partition, image);
            }
        }

        for topic in &changes.topic_configs_changed {
            for partition in partition_ids(topic).filter_map(|id| partitions.get(&id)) {
                partition.set_settings(self.settings(topic));
                // `min.insync.replicas` may have changed.
                self.update_leadership(partition, image);
            }
        }
    }

    /// Creates the partitions that are new on this broker, and closes those of deleted topics. Returns the new ones.
    fn create_and_delete(&self, image: &MetadataImage, changes: &Changes) -> Vec<Arc<Partition>> {
        let before = self.partitions.load_full();
        let mut map = Partitions::clone(&before);

        let mut created = Vec::new();
        let of_new_topics = changes.topics_created.iter().flat_map(|topic| partition_ids(topic));
        // A changed partition is new here if a reassignment has added a replica on this broker.
        let others = changes.partitions_created.iter().chain(&changes.partitions_changed).copied();
        for id in of_new_topics.chain(others).filter(|id| !before.contains_key(id)) {
            if let Some(topic) = image.topic_by_id(id.topic_id).filter(|topic| self.has_replica(topic, id)) {
                let segments = Segments::of(&self.disk.data_dir, id, Vec::new());
                let partition = self.create(id, topic, segments, None);
                partition.set_tier(image.tier().states.get(&id).cloned());
                self.log_event(&partition, EntryKind::PartitionCreated);
                created.push(partition.clone());
                map.insert_mut(id, partition);
            }
        }

        let mut removed = Vec::new();
        for id in changes.topics_deleted.iter().flat_map(|topic| partition_ids(topic)) {
            removed.extend(before.get(&id).cloned());
            map.remove_mut(&id);
        }

        // Closed first: a checkpoint releases the WAL files of partitions that are not in the map, and an open one may read them.
        for partition in &removed {
            partition.close(Closed::Deleted);
        }
        if !created.is_empty() || !removed.is_empty() {
            self.partitions.store(Arc::new(map));
        }
        for partition in created.iter().chain(&removed) {
            partition.note_changed();
        }

        for partition in &removed {
            self.log_event(partition, EntryKind::PartitionDeleted);
        }
        if !removed.is_empty() {
            self.disk.work.request(|tasks| tasks.removed.extend(removed));
        }
        created
    }

    fn update_settings(&self, image: &MetadataImage) {
        self.queues.draining.store(Arc::new(image.draining()));
        let fenced = image.brokers().values().filter(|broker| !broker.is_active());
        self.queues.fenced.store(Arc::new(fenced.map(|broker| broker.broker_id).collect()));
        self.queues.feature_level.store(image.feature_level(), Ordering::Relaxed);
        let live = LiveSettings::of(image);
        let has_changed = **self.disk.live.load() != live;
        // Also with the default settings: nothing bypasses the write-ahead log before the first call.
        self.disk.set_live(live);
        if has_changed {
            self.disk.work.lock().compacted_changed = true;
        }
    }

    /// Records in the write-ahead log that a partition was created or deleted, so that replay knows of it.
    fn log_event(&self, partition: &Arc<Partition>, kind: EntryKind) {
        self.disk.wal.submit(Entry {
            kind,
            tp: partition.id,
            first: 0,
            last: 0,
            leader_epoch: LeaderEpoch(-1),
            records: 0,
            patch: false,
            body: Bytes::new(),
            profile: partition.settings().profile.index,
            is_from_leader: false,
            is_quiet: false,
            client: Arc::new(NoClient),
        });
    }

    /// Lets repairs fetch from other replicas. To be called once, on a broker with a peer listener.
    pub fn set_repair_sources(&self, replicas: Box<dyn Replicas>) {
        let _ = self.disk.repairs.replicas.set(replicas);
    }

    /// Repairs damaged segments and compares kept files, until the future is dropped.
    pub fn repair(&self) -> impl Future<Output = ()> + use<> {
        let repairs = repair::run(self.disk.clone(), self.partitions.clone());
        let comparisons = kept::run(self.disk.clone(), self.partitions.clone());
        async {
            tokio::join!(repairs, comparisons);
        }
    }

    /// The partition, if this broker has a replica of it, or the empty log of a replica that has moved away.
    pub fn get(&self, id: TopicIdPartition) -> Option<Arc<Partition>> {
        self.partitions.load().get(&id).cloned()
    }

    /// All partitions that [`LogManager::get`] finds.
    pub fn all(&self) -> Vec<Arc<Partition>> {
        self.partitions.load().values().cloned().collect()
    }

    /// Stops all threads, and moves the records that are only in the write-ahead log into segments. Blocks.
    pub fn stop(&self) {
        self.disk.cleaner_stop.stop();
        self.disk.scrub_stop.stop();
        self.disk.trash.stop.stop();
        for thread in std::mem::take(&mut *lock(&self.upkeep)) {
            let _ = thread.join();
        }
        self.disk.bypass_threads.stop();
        self.disk.wal.stop();
        self.disk.work.request(|tasks| tasks.stop = true);
        let writer = lock(&self.writer).take();
        if let Some(writer) = writer {
            let _ = writer.join();
        }
    }

    /// Closes all partitions after [`LogManager::stop`]. Returns whether they have flushed all records that they ever had.
    pub fn close(&self) -> bool {
        let mut is_all_flushed = true;
        for partition in self.partitions.load().values() {
            is_all_flushed &= partition.close_after_stop();
        }
        is_all_flushed
    }
}

fn partition_ids(topic: &TopicImage) -> impl Iterator<Item = TopicIdPartition> {
    (0..).take(topic.partitions.len()).map(|partition| TopicIdPartition { topic_id: topic.id, partition })
}

/// The client of entries that nobody waits for.
struct NoClient;

impl WalClient for NoClient {
    fn durable(self: Arc<Self>, _: LoggedRun) {}
    fn failed(self: Arc<Self>) {}
}

impl Logs for LogManager {
    fn partition(&self, id: TopicIdPartition) -> Option<Arc<dyn PartitionHandle>> {
        Some(self.get(id)?)
    }

    fn clock(&self) -> &Arc<SystemClock> {
        &self.disk.system_clock
    }

    fn replica_lag(&self) -> Offset {
        self.partitions
            .load()
            .values()
            .filter_map(|partition| partition.leader().replica_lag())
            .max()
            .unwrap_or(0)
    }

    fn leader_silence_ms(&self, leader: BrokerId) -> i64 {
        self.queues.leader(leader).silence_ms()
    }

    fn partitions_fenced(&self) -> usize {
        self.fenced().len()
    }

    fn fence_reports(&self) -> Vec<FenceReport> {
        LogManager::fence_reports(self)
    }

    fn is_disk_saturated(&self) -> bool {
        self.disk.flow.saturation.is_saturated()
    }

    fn refuses_produce(&self) -> Option<String> {
        self.disk.space.refuses_produce()
    }
}
