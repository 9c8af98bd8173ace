//! One partition on this broker: core's [`Replica`] behind a lock, with the requests that wait for its records.
//!
//! Appends run on the task of a connection, completed flushes are reported by the WAL thread. Both hold the lock for less
//! than a microsecond, and never across an await.

mod backpressure;
pub mod changed;
pub mod disk;
pub(crate) mod listeners;
pub mod read;
pub mod repair;
pub mod replica;
mod shared_ids;
pub mod tier;
pub mod waiting;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;

use arc_swap::ArcSwap;
use bytes::{Bytes, BytesMut};
use chronik_core::log::retention::{Stretch, stretches};
use chronik_core::log::{
    AppendError, Appended, Closed, Effect, LogError, PartitionLog, ProducerStateMap, Replica, Run, Until,
};
use chronik_core::metadata::TopicConfig;
use chronik_core::plant;
use chronik_core::wal::commit::ENTRY_BYTES_MAX;
use chronik_core::wal::format::EntryKind;
use chronik_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition, WalPosition};
use chronik_protocol::record_batch::{
    BatchLimits, BatchSummary, Origin, Stamp, TimestampType, check_produced, patch_base,
};
use kafka_protocol::error::ResponseError;
use thiserror::Error;

pub use self::listeners::{ListenerId, Listeners};
pub use self::read::results::{FoundOffset, ReadBytes, ReadError};
use crate::metrics::Traffic;
use crate::partition::disk::profiles::ProfileEntry;
use crate::partition::disk::{Disk, free_space};
use crate::partition::replica::Assignment;
use crate::partition::waiting::{Confirmation, Unconfirmed, Waiter};
use crate::segments::Segments;
use crate::wal::{Entry, LoggedRun, WalClient};

/// The settings in effect for a partition; replaced as a whole.
pub struct Settings {
    pub topic: Arc<TopicConfig>,
    pub profile: Arc<ProfileEntry>,
}

/// Why a batch was not appended.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum Refused {
    #[error(transparent)]
    Log(#[from] AppendError),
    #[error("the topic was deleted")]
    Deleted,
    #[error("the batch is larger than a WAL file")]
    TooLarge,
    #[error("{0}")]
    Storage(String),
}

/// The free disk space that an append requires.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequiredSpace {
    /// `chronik.disk.reserve.bytes`
    Reserve,
    None,
}

/// Why records cannot be deleted.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DeleteRefused {
    #[error("the offset is beyond the high watermark")]
    OutOfRange,
    #[error("the partition is not served here")]
    NotHere,
    #[error("{0}")]
    Storage(String),
}

impl Refused {
    pub fn response_error(&self) -> ResponseError {
        match self {
            Refused::Log(e) => e.response_error(),
            Refused::Deleted => ResponseError::UnknownTopicOrPartition,
            Refused::TooLarge => ResponseError::MessageTooLarge,
            Refused::Storage(_) => ResponseError::KafkaStorageError,
        }
    }
}

/// When an append may be acknowledged.
pub enum Acknowledge {
    Now,
    /// When this resolves.
    When(Confirmation),
}

/// The result of appending a batch.
pub struct Accepted {
    pub base_offset: Offset,
    pub append_time_ms: i64,
    pub log_start: Offset,
    pub acknowledge: Acknowledge,
    /// The batch was submitted to the write-ahead log, so its room in the queue is released when it is durable. False for
    /// duplicates.
    pub queued: bool,
    /// For a duplicate: the checksum of its original, if that is known.
    pub original_crc: Option<u32>,
}

pub(super) type State = Replica<Waiter>;

/// The partition's segments, and the state of its producers at their end.
pub(super) struct OnDisk {
    pub segments: Segments,
    pub producers: ProducerStateMap,
    /// Everything below this offset has been compacted.
    pub cleaned_to: Offset,
    /// Since when records cannot be copied into the segments, for another reason than a full disk.
    pub failing_since: Option<Instant>,
}

/// See the module's documentation.
pub struct Partition {
    me: Weak<Partition>,
    pub id: TopicIdPartition,
    pub topic: Arc<str>,
    pub traffic: Arc<Traffic>,
    pub(super) disk: Arc<Disk>,
    settings: ArcSwap<Settings>,
    state: Mutex<State>,
    /// `None` if there is only one replica.
    pub(super) assignment: Mutex<Option<Assignment>>,
    /// Until then, producers wait for a replica that does not keep up.
    pub(super) paused_until_ms: AtomicI64,
    /// Producers are refused, because the disk of a replica that must stay in sync is full.
    pub(super) has_full_replica: AtomicBool,
    /// [`PartitionLog::acknowledges_early`], for use without the lock.
    pub(super) acknowledges_early: AtomicBool,
    /// Whether the log has a state in the tier, for use without the lock.
    pub(super) uses_tier: AtomicBool,
    /// The number of [`crate::partition::tier::CopyHold`]s.
    pub(super) tier_copies: AtomicU32,
    on_disk: Mutex<OnDisk>,
    pub(super) listeners: Listeners,
    /// Whether the segment writer's list contains this partition, because it has data that is only in the WAL.
    listed: AtomicBool,
}

impl Partition {
    pub(super) fn new(
        id: TopicIdPartition,
        topic: Arc<str>,
        disk: Arc<Disk>,
        settings: Settings,
        log: PartitionLog,
        closed: Option<Closed>,
        on_disk: OnDisk,
    ) -> Arc<Partition> {
        let state = State::new(log, closed);
        disk.space.uncopied(0, state.uncopied_bytes());
        Arc::new_cyclic(|me| Partition {
            me: me.clone(),
            id,
            topic,
            traffic: disk.profiles.metrics.traffic.of(id.topic_id),
            disk,
            settings: ArcSwap::from_pointee(settings),
            state: Mutex::new(state),
            assignment: Mutex::default(),
            paused_until_ms: AtomicI64::new(0),
            has_full_replica: AtomicBool::new(false),
            acknowledges_early: AtomicBool::new(false),
            uses_tier: AtomicBool::new(false),
            tier_copies: AtomicU32::new(0),
            on_disk: Mutex::new(on_disk),
            listeners: Listeners::default(),
            listed: AtomicBool::new(false),
        })
    }

    pub(super) fn arc(&self) -> Arc<Partition> {
        self.me.upgrade().expect("a partition exists only in its Arc")
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and counts the records that still need space in segments.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let before = state.uncopied_bytes();
        let result = change(&mut state);
        self.disk.space.uncopied(before, state.uncopied_bytes());
        result
    }

    pub(super) fn on_disk(&self) -> MutexGuard<'_, OnDisk> {
        self.on_disk.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn settings(&self) -> arc_swap::Guard<Arc<Settings>> {
        self.settings.load()
    }

    pub(super) fn set_settings(&self, settings: Settings) {
        self.settings.store(Arc::new(settings));
        self.disk.work.lock().partitions_changed = true;
    }

    /// The partition's name for log messages.
    pub fn name(&self) -> String {
        format!("{}-{}", self.topic, self.id.partition)
    }

    /// Makes this broker the leader of the partition, in `epoch`.
    pub fn become_leader(&self, epoch: LeaderEpoch) -> Result<(), LogError> {
        let mut state = self.state();
        if state.log.leading() == Some(epoch) {
            return Ok(());
        }
        state.log.become_leader(epoch)?;
        self.abort_copied_transactions(&mut state);
        Ok(())
    }

    pub fn resign(&self) {
        for waiter in self.state().resign() {
            let _ = waiter.send(Err(Unconfirmed::NotLeader));
        }
    }

    /// Assigns offsets to a validated batch and submits it to the write-ahead log. The caller must have reserved room for it
    /// in the queues. With `until`, the result says when the batch is that far.
    pub fn append(
        self: &Arc<Self>,
        batch: &BatchSummary,
        body: Bytes,
        profile: usize,
        until: Option<Until>,
        now_ms: i64,
    ) -> Result<Accepted, Refused> {
        self.append_checked(batch, body, profile, until, now_ms, RequiredSpace::Reserve)
    }

    /// Appends a batch that the broker itself writes to an internal topic. It may use the reserved disk space, and is
    /// acknowledged only when it is committed, whatever the profile says.
    ///
    /// # Errors
    /// As [`Partition::append`].
    pub fn append_own(self: &Arc<Self>, body: Bytes, now_ms: i64) -> Result<Confirmation, Refused> {
        let batch = check_own(&body, now_ms)?;
        if body.len() as u64 > ENTRY_BYTES_MAX {
            return Err(Refused::TooLarge);
        }
        if !batch.header.is_control() && self.disk.is_exhausted() {
            return Err(Refused::Storage(free_space::EXHAUSTED.to_string()));
        }
        let profile = self.settings().profile.clone();
        let room =
            self.room_for_own(&profile, u64::from(batch.record_count.unsigned_abs()), body.len() as u64);
        let until = Some(Until::Committed);
        let accepted =
            self.append_checked(&batch, body, profile.index, until, now_ms, RequiredSpace::None)?;
        if accepted.queued {
            room.queued();
        }
        match accepted.acknowledge {
            Acknowledge::When(committed) => Ok(committed),
            Acknowledge::Now => {
                Err(Refused::Storage("the batch was acknowledged before it was committed".to_string()))
            }
        }
    }

    /// Must be called without the lock, since it may ask the file system.
    pub(super) fn check_space_for(&self, bytes: u64) -> Result<(), Refused> {
        if !self.disk.space.admits(bytes) {
            return Err(Refused::Storage(free_space::REFUSED.to_string()));
        }
        if self.has_full_replica.load(Ordering::Relaxed) {
            return Err(Refused::Storage(format!(
                "on a replica that min.insync.replicas needs, {}",
                free_space::REFUSED
            )));
        }
        Ok(())
    }

    fn append_checked(
        self: &Arc<Self>,
        batch: &BatchSummary,
        body: Bytes,
        profile: usize,
        mut until: Option<Until>,
        now_ms: i64,
        required_space: RequiredSpace,
    ) -> Result<Accepted, Refused> {
        if required_space == RequiredSpace::Reserve {
            self.check_space_for(body.len() as u64)?;
        }
        let mut body = stamped(batch, body)?;
        // Followers get it before the write-ahead log has made its copy.
        let ahead = self.acknowledges_early.load(Ordering::Relaxed).then(|| BytesMut::from(&body[..]));
        let mut state = self.state();
        check_open(&state)?;
        let log_start = state.log.first_offset();
        let wait_for = |state: &mut State, last_offset, until: Option<Until>| {
            let Some(until) = until.filter(|until| !state.has_reached(last_offset, *until)) else {
                return Acknowledge::Now;
            };
            let for_others = until != Until::Durable && state.log.has_other_replicas();
            let (waiter, waiting) = Confirmation::begin(for_others);
            state.wait(last_offset, until, waiter);
            Acknowledge::When(waiting)
        };
        match state.append(batch, now_ms)? {
            Appended::Duplicate { base_offset, last_offset, append_time_ms, crc } => {
                plant!(DuplicatesNotCommitted => until = Some(Until::Durable));
                plant!(AnswerDuplicatesEarly => until = None);
                let acknowledge = wait_for(&mut state, last_offset, until);
                Ok(Accepted {
                    base_offset,
                    append_time_ms,
                    log_start,
                    acknowledge,
                    queued: false,
                    original_crc: crc.0,
                })
            }
            Appended::New { base_offset, last_offset, leader_epoch, append_time_ms } => {
                let acknowledge = wait_for(&mut state, last_offset, until);
                let is_sent_ahead = ahead.is_some();
                if let Some(mut copy) = ahead
                    && patch_base(&mut copy, base_offset, leader_epoch).is_ok()
                {
                    body = copy.freeze();
                    state.log.send_ahead(base_offset, body.clone());
                }
                // Submit while the lock is held, so that entries are in the order of their offsets.
                self.disk.wal.submit(Entry {
                    kind: EntryKind::Append,
                    tp: self.id,
                    first: base_offset,
                    last: last_offset,
                    leader_epoch,
                    records: batch.record_count as u32,
                    patch: true,
                    body,
                    profile,
                    client: self.clone(),
                });
                drop(state);
                if is_sent_ahead {
                    self.notify_subscribers();
                }
                Ok(Accepted {
                    base_offset,
                    append_time_ms,
                    log_start,
                    acknowledge,
                    queued: true,
                    original_crc: None,
                })
            }
        }
    }

    /// The result resolves when the records below `end`, which were acknowledged, are committed. `None` if they already are.
    pub fn until_committed(&self, end: Offset) -> Option<Confirmation> {
        let mut state = self.state();
        let last_offset = end.min(state.log.acknowledged_end()).saturating_sub(1);
        (!state.has_reached(last_offset, Until::Committed)).then(|| {
            let (waiter, committed) = Confirmation::begin(true);
            state.wait(last_offset, Until::Committed, waiter);
            committed
        })
    }

    /// Deletes all records below `offset` (DeleteRecords). The result resolves when that is committed, like a record. `None` if
    /// it already is.
    ///
    /// # Errors
    /// As [`Partition::begin_deletion`].
    pub fn delete_before(self: &Arc<Self>, offset: Offset) -> Result<Option<Confirmation>, DeleteRefused> {
        let mut state = self.state();
        if (state.log.deletable_end(self.settings().topic.tier.is_enabled)..state.log.high_watermark())
            .contains(&offset.saturating_sub(1))
        {
            // The tier was turned on after the client's request began. It asks again.
            return Err(DeleteRefused::NotHere);
        }
        self.begin_deletion(&mut state, offset)?;
        if state.committed_start() >= offset {
            return Ok(None);
        }
        let (waiter, deleted) = Confirmation::begin(state.log.has_other_replicas());
        state.wait_for_deletion(offset, waiter);
        Ok(Some(deleted))
    }

    /// Deletes all records below `offset` on this broker. The new log start takes effect when it is durable in the write-ahead
    /// log. False if the log already starts at or after `offset`, or is about to.
    ///
    /// # Errors
    /// When `offset` is beyond the high watermark, or the partition is not served.
    pub(super) fn begin_deletion(
        self: &Arc<Self>,
        state: &mut State,
        offset: Offset,
    ) -> Result<bool, DeleteRefused> {
        match state.closed() {
            None => {}
            Some(Closed::Deleted) => return Err(DeleteRefused::NotHere),
            Some(Closed::Fenced(why)) => return Err(DeleteRefused::Storage(why.clone())),
            Some(Closed::Failed) => {
                return Err(DeleteRefused::Storage("the write-ahead log has failed".to_string()));
            }
        }
        if !state.delete_before(offset).map_err(|_| DeleteRefused::OutOfRange)? {
            return Ok(false);
        }
        self.disk.wal.submit(Entry {
            kind: EntryKind::LogStart,
            tp: self.id,
            first: offset,
            last: offset,
            leader_epoch: LeaderEpoch(-1),
            records: 0,
            patch: false,
            body: Bytes::new(),
            profile: self.settings().profile.index,
            client: self.clone(),
        });
        Ok(true)
    }

    /// The parts of the log to which retention applies: the segments, then the part that is only in the write-ahead log, up
    /// to the high watermark.
    pub(super) fn stretches(&self) -> Vec<Stretch> {
        let (segments, active_base) = {
            let on_disk = self.on_disk();
            (on_disk.segments.states(), on_disk.segments.active_base())
        };
        let in_segments = segments.iter().map(|s| s.stretch(Some(s.base_offset) != active_base));
        stretches(in_segments, &self.state().log)
    }

    pub fn log_start(&self) -> Offset {
        self.state().log.log_start()
    }

    pub fn high_watermark(&self) -> Offset {
        self.state().log.high_watermark()
    }

    /// The size of the log, in segments and in the write-ahead log.
    pub fn size_bytes(&self) -> u64 {
        let in_segments = self.on_disk().segments.bytes();
        in_segments + self.uncopied_bytes()
    }

    /// Stops serving the partition. Requests that wait get an error.
    pub(super) fn close(&self, why: Closed) {
        self.paused_until_ms.store(0, Ordering::Relaxed);
        self.change(|state| state.close(why));
        self.listeners.wake();
        self.notify_subscribers();
    }

    pub(super) fn is_open(&self) -> bool {
        self.state().closed().is_none()
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.state().is_deleted()
    }

    /// The position in the WAL of the oldest data that is not in a synced segment.
    pub(super) fn oldest_needed(&self) -> Option<WalPosition> {
        self.state().log.oldest_needed()
    }

    /// Durable runs from `from` on that are not in a synced segment, limited to about `max_bytes`.
    pub(super) fn runs_from(&self, from: Offset, max_bytes: usize) -> Vec<Run> {
        let state = self.state();
        let mut bytes = 0;
        let mut runs = Vec::new();
        for run in state.log.runs_from(from) {
            runs.push(run.clone());
            bytes += run.span.len as usize;
            if bytes >= max_bytes {
                break;
            }
        }
        runs
    }

    /// The state of the producers at the end of the segments, or after it if an earlier attempt to copy got further. It
    /// includes records that were deleted before they reached a segment.
    pub(super) fn segment_producers(&self) -> ProducerStateMap {
        self.copied().0
    }

    /// The state of the producers at the end of the segments, and that end. Both are read under one lock, since a deletion
    /// moves the end.
    pub(super) fn copied(&self) -> (ProducerStateMap, Offset) {
        // Only the segment writer, which calls this, changes the original.
        let written = self.on_disk().producers.clone();
        self.state().log.copied_producers(written)
    }

    /// Removes the producers that have expired from the state at the end of the segments, which has only the timestamps of records
    /// to go by.
    pub(super) fn forget_expired_producers(&self) {
        let current = self.state().log.producers().clone();
        self.on_disk().producers.forget_all_but(&current);
    }

    /// The state of the producers at `offset`, including records that were deleted since.
    pub(super) fn producers_at(&self, offset: Offset) -> ProducerStateMap {
        self.state().log.producers_at(offset)
    }

    /// Notes that everything below `end` is in synced segments.
    pub(super) fn in_segments(&self, end: Offset) -> Result<(), LogError> {
        self.change(|state| state.copied(end))
    }

    /// Durable bytes that are not in a segment yet.
    pub(super) fn uncopied_bytes(&self) -> u64 {
        self.state().uncopied_bytes()
    }

    /// Marks the partition as removed from the segment writer's list. Returns true if it must be added again, since it has
    /// new data to copy.
    pub(super) fn unlist(&self) -> bool {
        self.listed.store(false, Ordering::SeqCst);
        self.oldest_needed().is_some() && !self.listed.swap(true, Ordering::SeqCst)
    }

    /// Adds the partition to the segment writer's list, if it is not there yet.
    pub(super) fn list(self: &Arc<Self>) {
        if !self.listed.swap(true, Ordering::SeqCst) {
            self.disk.list(self.clone());
        }
    }
}

pub(super) fn check_open(state: &State) -> Result<(), Refused> {
    match state.closed() {
        None => Ok(()),
        Some(Closed::Deleted) => Err(Refused::Deleted),
        Some(Closed::Fenced(why)) => Err(Refused::Storage(why.clone())),
        Some(Closed::Failed) => Err(Refused::Storage("the write-ahead log has failed".into())),
    }
}

/// Validates a batch that the broker itself writes.
pub(super) fn check_own(batch: &[u8], now_ms: i64) -> Result<BatchSummary, Refused> {
    let limits = BatchLimits {
        max_message_bytes: usize::MAX,
        before_max_ms: i64::MAX,
        after_max_ms: i64::MAX,
        timestamp_type: TimestampType::CreateTime,
        now_ms,
        needs_keys: true,
        origin: Origin::Coordinator,
    };
    check_produced(batch, &limits).map_err(|e| Refused::Storage(e.to_string()))
}

/// Sets the batch's timestamp if the broker has to (LogAppendTime), which requires a copy. Offset and leader epoch are set
/// later, in the copy that the write-ahead log makes.
fn stamped(batch: &BatchSummary, body: Bytes) -> Result<Bytes, Refused> {
    if batch.stamp == Stamp::Keep {
        return Ok(body);
    }
    let mut copy = BytesMut::from(&body[..]);
    batch.patch(&mut copy, 0, LeaderEpoch(-1)).map_err(|e| Refused::Storage(e.to_string()))?;
    Ok(copy.freeze())
}

/// A partition is notified of its own entries in the write-ahead log.
impl WalClient for Partition {
    fn sealed(&self, run: LoggedRun) {
        let is_sent = self.state().sealed(&run.item, run.position, run.bytes);
        if is_sent {
            self.notify_subscribers();
        }
    }

    fn durable(self: Arc<Self>, run: LoggedRun) {
        if run.item.kind == EntryKind::Truncate {
            return self.disk.work.request(|tasks| tasks.truncations.push((self.clone(), run)));
        }
        let LoggedRun { item, position, bytes } = run;
        let len = bytes.len();
        // Sending fails if the request was cancelled.
        let answer = |waiter: Waiter| _ = waiter.send(Ok(()));
        let (effect, has_other_replicas) = self
            .change(|state| (state.durable(&item, position, bytes, answer), state.log.has_other_replicas()));
        match effect {
            Ok(Effect::Records) => {
                self.listeners.wake();
                if has_other_replicas {
                    self.notify_subscribers();
                }
                self.disk.cached(&self, item.last, len);
                self.list();
            }
            Ok(Effect::LogStart) => {
                self.listeners.wake();
                if has_other_replicas {
                    // Followers delete the same, and a leader must know which of them has what.
                    self.notify_subscribers();
                }
                // Files whose records are all deleted are removed after the next checkpoint. Their space may be needed soon.
                self.disk.work.request(|tasks| tasks.checkpoint_soon = true);
            }
            Ok(Effect::None | Effect::Truncated) => {}
            // The entry was made from this very log, so its state can no longer be trusted. A restart rebuilds it from the disk.
            Err(e) => panic!("a durable WAL entry does not match the log of {}: {e}", self.name()),
        }
    }

    fn failed(self: Arc<Self>) {
        self.close(Closed::Failed);
    }
}

pub type PartitionMap = ArcSwap<HashMap<TopicIdPartition, Arc<Partition>>>;

/// The right to write the next revisions of a partition's segments: the cleaner and a repair would give them the same names.
pub(super) struct Claim<'a>(&'a Partition);

impl Partition {
    /// `None` while another thread has the claim.
    pub(super) fn claim_segments(&self) -> Option<Claim<'_>> {
        if std::mem::replace(&mut self.on_disk().segments.is_claimed, true) {
            return None;
        }
        Some(Claim(self))
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.on_disk().segments.is_claimed = false;
    }
}
