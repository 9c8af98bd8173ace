//! A leader's uploads: one object at a time, each committed before the next begins.
//!
//! The backup of a compacted log grows in the same way, until it is replaced by an upload of the whole log: several objects with
//! one commit.
//!
//! Each object has a *manifest* that lists the objects before it. The *head* in a partition's [`TierState`] points to the
//! manifest of the newest one, so committing an object commits all that it lists. A *position* counts bytes as an offset
//! counts records.
//!
//! A *linked* log is a copy that a link makes of another cluster's partition. In a *takeover*, a leader whose log lacks the tier's
//! records, as after a restore, continues at the tier's end. It downloads a backup whole, with its transaction markers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{Offset, Uuid};
use chronik_logic_data::log::retention::deletable;
use chronik_logic_data::metadata::TopicConfig;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::tier::object::CHUNK_BYTES;
use chronik_logic_data::tier::{Footer, Head, Manifest, ObjectBuilder, ObjectId, TierOp, TierState};
use chronik_store_disk::handle::Logs;
use chronik_store_disk::partition::ReadError;
use chronik_store_disk::partition::tier::Uploadable;
use chronik_store_tier::TierError;
use tokio::time::{Instant, sleep};

use super::leaders::{Backlog, PartitionLeader};
use super::{Failure, Retry, lock};

/// How often a leader looks at its log within the upload interval, and the bounds of the pause.
const CHECKS_PER_INTERVAL: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A backup is replaced when it has this many times the size of its log.
const BACKUP_GROWTH_MAX: u64 = 2;
/// A backup is also replaced when it has this many objects more than one for each `BACKUP_OBJECT_BYTES` of the log, since a
/// restore needs requests for each.
const BACKUP_OBJECTS_MAX: u64 = 20;
const BACKUP_OBJECT_BYTES: usize = 256 << 10;

/// What a leader remembers between uploads.
#[derive(Default)]
struct Progress {
    /// The newest object, and what the next one lists.
    manifest: Option<(ObjectId, Manifest)>,
    /// Whether uploads have caught up once. Records that an earlier leader has left are of unknown age, and are due at once.
    has_caught_up: bool,
    is_backlog_measured: bool,
    /// Whether the last object was too small for all waiting records, whatever their estimated size.
    was_full: bool,
    /// The generation for which the store was searched for objects that the metadata has lost.
    searched: Option<u64>,
    /// When the size of the backup was last compared with that of the log.
    compared: Option<Instant>,
}

/// What a step of the uploads has done.
#[derive(PartialEq, Eq)]
enum Step {
    /// It has uploaded or changed something, so more may be due at once.
    Advanced,
    Idle,
}

/// What objects are for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Consumers read them, so the broker may delete its own copy of the records.
    Reading,
    /// They back up a compacted log, and only a takeover reads them.
    Backup,
}

/// Where the next object begins, and what it continues.
struct NextObject {
    base: Offset,
    position: u64,
    earlier: Manifest,
    generation: u64,
    is_backup: bool,
}

impl NextObject {
    /// The object that follows this uncommitted one, in a log that begins at `start`.
    fn after(id: &ObjectId, footer: &Footer, start: Offset) -> NextObject {
        let position = footer.extent.end_position;
        let earlier = footer.manifest(id).continued(start);
        NextObject { base: id.end, position, earlier, generation: id.generation, is_backup: footer.is_backup }
    }
}

impl Progress {
    /// What the next object lists, if this leader has uploaded the newest one.
    fn manifest_after(&self, newest: &ObjectId) -> Option<&Manifest> {
        self.manifest.as_ref().filter(|(id, _)| id == newest).map(|(_, manifest)| manifest)
    }
}

fn stale(why: &str) -> Failure {
    Failure::Stale(why.to_string())
}

impl PartitionLeader {
    /// Uploads the partition's records as they become due. Runs until it is dropped.
    pub(super) async fn upload(&self) {
        let mut retry = Retry::new();
        let mut progress = Progress::default();
        let what = format!("upload {}", self.partition.name());
        loop {
            if retry.check(&self.tier, &what, self.step(&mut progress).await).await == Some(Step::Idle) {
                sleep(self.pause()).await;
            }
        }
    }

    pub(super) fn pause(&self) -> Duration {
        (self.tier.current_interval() / CHECKS_PER_INTERVAL).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    fn log(&self) -> Result<Uploadable, Failure> {
        self.partition.uploader().uploadable(self.epoch).ok_or_else(|| stale("this broker does not lead it"))
    }

    /// The outcome of all transactions below this offset is known. A restored linked log gets the last markers only when its link
    /// resumes, and its backup must not depend until then on objects of the cluster that it was restored from.
    fn stable_end(&self, state: &TierState, log: &Uploadable) -> Offset {
        let is_restored = state
            .head
            .as_ref()
            .is_some_and(|head| head.is_backup && head.page.object.cluster != self.tier.cluster_id);
        if is_restored && self.partition.linked().copied_log(self.epoch).is_some() {
            log.last_stable.max(state.end().min(log.high_watermark))
        } else {
            log.last_stable
        }
    }

    /// Makes the next upload or change that is due.
    async fn step(&self, progress: &mut Progress) -> Result<Step, Failure> {
        // In this order: the log is never ahead of the settings and the state that are read after it.
        let config = self.partition.settings().topic.clone();
        let log = self.log()?;
        let state = self.partition.tier();
        self.partition.retention().follow_tier_start();

        if let Some(op) = self.change_without_upload(&config, &log, state.as_deref()) {
            if matches!(op, TierOp::Clear { .. })
                && !config.tier.is_turned_off
                && !self.tier.recent_survey().await?.is_disabled_everywhere(self.partition.id.topic_id)
            {
                // Only this broker's file may lack a setting.
                return Ok(Step::Idle);
            }
            self.skipped_end.store(0, Ordering::Relaxed);
            self.commit(op).await?;
            return Ok(Step::Advanced);
        }
        let Some(state) = state else { return Ok(Step::Idle) };

        // Neither the log nor the tier has the records between them. The store is searched for them once in a generation.
        if log.start > state.end() && progress.searched != Some(state.generation) && self.tier.may_write() {
            self.find_lost_objects(&state, &log).await?;
            progress.searched = Some(state.generation);
            return Ok(Step::Advanced);
        }

        if !config.tier.uploads {
            return Ok(Step::Idle);
        }
        self.upload_if_due(progress, &config, &state, &log).await
    }

    /// Uploads the waiting records if they are due, or the whole log if its backup has to be replaced.
    async fn upload_if_due(
        &self,
        progress: &mut Progress,
        config: &TopicConfig,
        state: &TierState,
        log: &Uploadable,
    ) -> Result<Step, Failure> {
        // The records from `base` to `limit` may be uploaded: their transactions are decided, and they are not held back by
        // `copy_lag`, the topic's setting that delays uploads on purpose.
        let limit = self.eligible_end(config, state).await?.min(log.last_stable);
        let base = self.upload_start(Some(state), log);

        // The lag counts the bytes that arrive, so those from before this leader are measured once.
        if !progress.is_backlog_measured {
            let size = self
                .partition
                .retention()
                .stretches_from(base)
                .await?
                .iter()
                .map(|stretch| stretch.bytes)
                .sum();
            lock(&self.lag).bytes = size;
            progress.is_backlog_measured = true;
        }
        progress.has_caught_up |= log.high_watermark <= base;
        let backlog = self.lag();
        let is_due = limit > base && (!progress.has_caught_up || self.is_due(&backlog));

        if self.tier.store.settings().location.is_none() && is_due {
            return Err(TierError::NoStore.into());
        }
        // Nothing is uploaded while the store is not verified, or the log's stable part ends before the tier does.
        if !self.tier.may_write() || self.stable_end(state, log) < state.end() {
            return Ok(Step::Idle);
        }

        // A compacted log gets a backup, unless the tier already has records of it that consumers can read.
        let is_backup = config.cleanup.compact && state.readable().is_none();
        let purpose = if is_backup { Purpose::Backup } else { Purpose::Reading };
        let end = if self.needs_full_upload(progress, state, log, purpose, is_due).await? {
            self.upload_full_log(state, purpose).await?
        } else if is_due {
            // A backup never leaves out damaged records, since it could lose a tombstone or a marker with them.
            if !is_backup && self.skip_damage(state, log, base).await? {
                return Ok(Step::Advanced);
            }
            self.append(progress, state, base..limit, purpose).await?
        } else {
            None
        };

        progress.has_caught_up |= end >= Some(limit);
        Ok(if end.is_some() { Step::Advanced } else { Step::Idle })
    }

    /// Whether the waiting records would be too old at the next check, are wanted by a flush, or fill an object.
    fn is_due(&self, backlog: &Backlog) -> bool {
        backlog.age + self.pause() >= self.tier.upload_interval()
            || self.tier.is_flush_requested_for(backlog.age)
            || backlog.bytes >= self.tier.object_bytes_max as u64
    }

    /// The change that turns the tier on or off for the partition, or follows a deletion that the tier does not know.
    fn change_without_upload(
        &self,
        config: &TopicConfig,
        log: &Uploadable,
        state: Option<&TierState>,
    ) -> Option<TierOp> {
        let start = TierOp::Start { offset: log.start, position: None };
        let Some(state) = state else { return config.tier.is_enabled.then_some(start) };
        let generation = state.generation;

        // A backup that is not kept current would bring deleted keys back.
        let is_unwanted =
            |head: &Head| config.tier.is_turned_off || head.is_backup && !config.tier.is_enabled;
        if state.head.as_ref().is_some_and(is_unwanted) {
            Some(TierOp::Clear { generation, start: self.partition.leader().common_start() })
        } else if !config.tier.is_enabled && state.is_unused() && log.committed_start >= state.start {
            Some(TierOp::Remove { generation })
        } else {
            (log.start > state.start && state.readable().is_none()).then_some(start)
        }
    }

    async fn eligible_end(&self, config: &TopicConfig, state: &TierState) -> Result<Offset, Failure> {
        let end = match config.tier.copy_lag.filter(|_| !config.cleanup.compact) {
            None => Offset::MAX,
            Some(lag) => {
                let stretches = self.partition.retention().stretches_from(state.end()).await?;
                deletable(&lag, &stretches, self.tier.logs.clock().retention_ms()).unwrap_or(0)
            }
        };
        self.eligible_end.store(end, Ordering::Relaxed);
        Ok(end)
    }

    /// Whether the whole log has to be uploaded, rather than its new records. That is so for the first backup, and to
    /// replace one that cannot be continued or has grown wasteful. `is_due` says whether new records are due.
    async fn needs_full_upload(
        &self,
        progress: &mut Progress,
        state: &TierState,
        log: &Uploadable,
        purpose: Purpose,
        is_due: bool,
    ) -> Result<bool, Failure> {
        let is_backup = purpose == Purpose::Backup;
        let Some(head) = state.head.as_ref().filter(|head| head.is_backup) else {
            return Ok(is_backup && is_due);
        };

        // The backup is replaced if the tier is now to hold records that consumers can read, or if it is another cluster's.
        // It is also replaced if it may have missed a tombstone: the log is only sure to have all from `exact_from` on.
        if !is_backup
            || log.removals.exact_from > state.end()
            || head.page.object.cluster != self.tier.cluster_id
        {
            return Ok(true);
        }

        // A backup whose newest object is lost cannot be continued.
        if is_due && progress.manifest_after(&head.page.object).is_none() {
            match self.tier.reader.footer(&self.directory(state), &head.page.object).await {
                Err(e) if e.is_lost_object() => return Ok(true),
                read => drop(read?),
            }
        }

        // Compaction shrinks the log, but not its backup. Without new records, the two are compared once in an interval.
        if !is_due && progress.compared.is_some_and(|at| at.elapsed() < self.tier.upload_interval()) {
            return Ok(false);
        }
        progress.compared = Some(Instant::now());

        // A backup has empty batches at the starts of epochs, which the log lacks. The minimum of 1 KiB keeps them from
        // making the backup of a tiny log look wasteful.
        let size = self.partition.size_bytes().max(1 << 10);
        let objects = progress.manifest_after(&head.page.object).map_or(0, |manifest| manifest.objects());
        let objects_max =
            BACKUP_OBJECTS_MAX + size / BACKUP_OBJECT_BYTES.min(self.tier.object_bytes_max) as u64;
        let is_wasteful = state.bytes() > BACKUP_GROWTH_MAX * size || is_due && objects >= objects_max;

        // If the log has damaged records, an upload of all of it would fail at them, and hold back the new records.
        Ok(is_wasteful && self.partition.uploader().damage().await?.is_empty())
    }

    /// Uploads and commits the next object, which begins with `offsets` and may end before they do. For group offsets, it
    /// uploads as many objects as `offsets` need. Returns the committed end; `None` if there was nothing to commit.
    async fn append(
        &self,
        progress: &mut Progress,
        state: &TierState,
        offsets: std::ops::Range<Offset>,
        purpose: Purpose,
    ) -> Result<Option<Offset>, Failure> {
        let is_backup = purpose == Purpose::Backup;
        let page = state.head.as_ref().map(|head| &head.page);
        let earlier = self.earlier_objects(progress, state).await?;
        let position = page.map_or(0, |page| page.extent.end_position);
        let generation = state.generation;
        let next = NextObject { base: offsets.start, position, earlier, generation, is_backup };

        // `u64::MAX` asks for an object of the largest size.
        let wanted_bytes = if progress.was_full { u64::MAX } else { lock(&self.lag).bytes };
        let Some((mut id, mut footer)) = self.upload_object(state, next, offsets.end, wanted_bytes).await?
        else {
            return Ok(None);
        };

        // The commit of group offsets waits until the earlier records of the users' topics are in the tier, which may take
        // an upload interval. So one commit covers all that are due.
        while self.has_group_offsets()
            && id.end < offsets.end
            && let Some(object) = self
                .upload_object(state, NextObject::after(&id, &footer, state.start), offsets.end, u64::MAX)
                .await?
        {
            (id, footer) = object;
        }

        // A backup that lacks a tombstone would bring a deleted key back. Below `exact_from`, compaction may have removed
        // some before they were read.
        if is_backup && self.log()?.removals.exact_from > offsets.start {
            return Err(stale("compaction has removed tombstones meanwhile"));
        }

        // Retention may have advanced the start of the committed page, which must not move back.
        let Some(mut head) = Head::of(&id, &footer) else { return Ok(None) };
        let extent = &mut head.page.extent;
        extent.base_position = extent.base_position.max(page.map_or(0, |page| page.extent.base_position));
        self.commit_upload(generation, head).await?;

        let mut lag = lock(&self.lag);
        lag.bytes = lag.bytes.saturating_sub(footer.extent.end_position - position);
        progress.was_full = id.end < offsets.end;
        progress.manifest = Some((id.clone(), footer.manifest(&id)));
        Ok(Some(id.end))
    }

    /// The committed objects, which the next one lists.
    async fn earlier_objects(&self, progress: &Progress, state: &TierState) -> Result<Manifest, Failure> {
        let Some(Head { page, .. }) = &state.head else { return Ok(Manifest::default()) };
        if let Some(manifest) = progress.manifest_after(&page.object) {
            return Ok(manifest.continued(state.start));
        }

        match self.tier.reader.expand(&self.directory(state), page).await {
            Ok(manifest) => Ok(manifest.continued(state.start)),
            // The earlier records can be read again when the object is back.
            Err(e) if e.is_lost_object() => Ok(Manifest(vec![page.clone()])),
            Err(e) => Err(e.into()),
        }
    }

    /// Uploads the whole log, and commits it in place of what the tier has. Returns its end.
    async fn upload_full_log(&self, state: &TierState, purpose: Purpose) -> Result<Option<Offset>, Failure> {
        let _hold = self.partition.uploader().hold_compaction();
        let before = self.log()?;
        let generation = state.generation;
        let size = self.partition.size_bytes();

        // Each object lists those before it, so only the last one is committed.
        let mut last: Option<(ObjectId, Footer)> = None;
        loop {
            let next = match &last {
                None => NextObject {
                    base: before.start.max(state.start),
                    position: 0,
                    earlier: Manifest::default(),
                    generation,
                    is_backup: purpose == Purpose::Backup,
                },
                Some((id, footer)) => NextObject::after(id, footer, 0),
            };

            // Compaction may remove values in favour of any later record, so the upload continues to the newest.
            let limit = self.stable_end(state, &self.log()?);
            let Some(object) = self.upload_object(state, next, limit, size).await? else { break };
            let (id, _) = last.insert(object);
            if id.end >= limit {
                break;
            }
        }

        if self.log()?.removals != before.removals {
            return Err(stale("compaction has removed tombstones meanwhile"));
        }

        let Some(head) = last.and_then(|(id, footer)| Head::of(&id, &footer)) else { return Ok(None) };
        let end = head.page.extent.end;
        self.commit_upload(generation, head).await?;
        lock(&self.lag).bytes = 0;
        Ok(Some(end))
    }

    async fn commit_upload(&self, generation: u64, head: Head) -> Result<(), Failure> {
        let mut has_group_offsets = self.has_group_offsets();
        simulated_bug!(PositionsAheadOfRecords => has_group_offsets = false);
        if has_group_offsets {
            self.tier.wait_for_records().await;
        }
        self.commit(TierOp::Append { generation, head: Box::new(head) }).await
    }

    /// Uploads one object, without committing it, with the records from `next.base` on that are below `limit` and fit.
    /// `None` if there are none. `wanted_bytes` estimates their size, which bounds the object and the memory reserved for
    /// it.
    async fn upload_object(
        &self,
        state: &TierState,
        next: NextObject,
        limit: Offset,
        wanted_bytes: u64,
    ) -> Result<Option<(ObjectId, Footer)>, Failure> {
        let tier = &self.tier;
        let bytes_max = wanted_bytes.saturating_add(CHUNK_BYTES as u64).min(tier.object_bytes_max as u64);
        let _permits =
            (tier.uploads.acquire().await, tier.upload_memory.acquire_many(bytes_max as u32).await);

        let before = self.log()?;
        let object = self.read_records(&next, limit, bytes_max).await?;
        let NextObject { base, earlier, generation, is_backup, .. } = next;
        let end = object.extent().end;
        if end == base {
            return Ok(None);
        }

        let (mut aborted, log_state) = self.partition.uploader().footer_state(base, end);
        // Only a restored linked log is uploaded beyond its last stable offset (see `stable_end`). The outcome of its open
        // transactions is in the footer that it was restored from.
        if let Some(head) = state.head.as_ref().filter(|_| before.last_stable < end) {
            let restored = tier.reader.footer(&self.directory(state), &head.page.object).await?;
            aborted.retain(|txn| txn.last_offset < state.end());
            aborted.extend(
                restored
                    .aborted
                    .iter()
                    .filter(|txn| txn.first_offset < end && txn.last_offset >= state.end()),
            );
        }
        // The footer must list the object's aborted transactions, so the log must not have forgotten any during the read. A
        // backup is exempt: only a takeover reads it, which learns of the transactions that end in it from their markers.
        // `self.log()` also fails if this broker has stopped leading.
        if self.log()?.aborted_removals != before.aborted_removals && !is_backup {
            return Err(stale("aborted transactions were removed meanwhile"));
        }

        let (parts, footer) = object.finish(aborted, log_state, earlier, is_backup, now_ms());
        let size = parts.iter().map(|part| part.len() as u64).sum();
        let random = Uuid::new_v4().as_fields().0;
        let id = ObjectId { cluster: tier.cluster_id.clone(), base, end, generation, random, size };

        // A directory whose volume is not mounted would accept the object, and hide it later.
        tier.check_mounted().await?;
        tier.store.upload(&self.directory(state).object_key(&id), parts).await?;
        tier.check_mounted().await?;
        Ok(Some((id, footer)))
    }

    /// Reads the records of the next object from the log, at the rate that uploads may have, until `limit` or about `bytes_max`.
    async fn read_records(
        &self,
        next: &NextObject,
        limit: Offset,
        bytes_max: u64,
    ) -> Result<ObjectBuilder, Failure> {
        let mut object = ObjectBuilder::new(next.base, next.position);
        while object.extent().end < limit && object.extent().bytes() < bytes_max {
            let from = object.extent().end;
            let bytes_left = (bytes_max - object.extent().bytes()) as usize;
            let pieces = match self
                .partition
                .uploader()
                .read_for_upload(from, limit, bytes_left.min(CHUNK_BYTES))
                .await
            {
                // The records before the damage are uploaded.
                Err(ReadError::Damaged(_) | ReadError::Repairing) if from > next.base && !next.is_backup => {
                    break;
                }
                read => read?,
            };

            self.tier.upload_rate.admit(pieces.iter().map(|piece| piece.len() as u64).sum()).await;
            for piece in &pieces {
                object.push(piece);
            }
            if object.extent().end == from {
                break;
            }
        }
        Ok(object)
    }
}
