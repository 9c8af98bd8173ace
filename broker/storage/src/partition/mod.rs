//! One partition on this broker: core's [`Replica`] behind a lock, with the requests that wait for its records.
//!
//! Appends run on the task of a connection, completed flushes are reported by the WAL thread. Both hold the lock for less
//! than a microsecond, and never across an await. A record passes through `backpressure`, `append` and `durability`.

mod append;
mod backpressure;
pub mod changed;
mod deletion;
pub mod disk;
mod durability;
mod listeners;
mod on_disk;
pub mod read;
pub mod repair;
pub mod replica;
mod results;
mod shared_ids;
pub mod tier;
pub mod waiting;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use arc_swap::ArcSwap;
use chronik_core::log::retention::{Stretch, stretches};
use chronik_core::log::{Closed, LogError, PartitionLog, ProducerStateMap, Replica, Run};
use chronik_core::metadata::TopicConfig;
use chronik_protocol::ids::{ByPartition, LeaderEpoch, Offset, TopicIdPartition, WalPosition};

pub(crate) use self::append::check_own;
pub(crate) use self::backpressure::Reservation;
use self::disk::Disk;
use self::disk::profiles::ProfileEntry;
pub use self::listeners::{ListenerId, Listeners};
pub(crate) use self::on_disk::OnDisk;
use self::on_disk::OnDiskLock;
pub use self::read::results::{FoundOffset, ReadBytes, ReadError, Rest};
use self::replica::Assignment;
pub use self::results::{Accepted, Acknowledge, DeleteRefused, Refused};
use self::waiting::{Unconfirmed, Waiter};
use crate::metrics::ReplicaTraffic;
use crate::segments::Bookmarks;

/// The settings in effect for a partition; replaced as a whole.
pub struct Settings {
    pub topic: Arc<TopicConfig>,
    pub profile: Arc<ProfileEntry>,
}

pub(super) type State = Replica<Waiter>;

/// This broker's replica of one partition.
pub struct Partition {
    me: Weak<Partition>,
    pub id: TopicIdPartition,
    pub topic: Arc<str>,
    pub traffic: ReplicaTraffic,
    pub(super) disk: Arc<Disk>,
    settings: ArcSwap<Settings>,
    state: Mutex<State>,
    /// `None` if there is only one replica.
    pub(super) assignment: Mutex<Option<Assignment>>,
    /// Until this time of the steady clock, producers wait for a follower that does not keep up.
    pub(super) paused_until_ms: AtomicI64,
    /// Producers are refused, because the disk of a replica that must stay in sync is full.
    pub(super) has_full_replica: AtomicBool,
    /// [`PartitionLog::acknowledges_early`], for use without the lock.
    pub(super) acknowledges_early: AtomicBool,
    /// Whether the log has a state in the tier, for use without the lock.
    pub(super) uses_tier: AtomicBool,
    /// The number of [`crate::partition::tier::CompactionHold`]s.
    pub(super) compaction_holds: AtomicU32,
    on_disk: OnDiskLock,
    /// Where reads have ended within runs of the write-ahead log.
    wal_bookmarks: Bookmarks,
    pub(super) listeners: Listeners,
    /// Whether this partition is queued for the segment writer, because it has data that is only in the WAL.
    is_queued_for_writer: AtomicBool,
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
        disk.space.update_wal_only_bytes(0, state.wal_only_bytes());
        Arc::new_cyclic(|me| Partition {
            me: me.clone(),
            id,
            topic,
            traffic: ReplicaTraffic::new(disk.profiles.metrics.traffic.of(id.topic_id)),
            disk,
            settings: ArcSwap::from_pointee(settings),
            state: Mutex::new(state),
            assignment: Mutex::default(),
            paused_until_ms: AtomicI64::new(0),
            has_full_replica: AtomicBool::new(false),
            acknowledges_early: AtomicBool::new(false),
            uses_tier: AtomicBool::new(false),
            compaction_holds: AtomicU32::new(0),
            on_disk: OnDiskLock::new(on_disk),
            wal_bookmarks: Bookmarks::default(),
            listeners: Listeners::default(),
            is_queued_for_writer: AtomicBool::new(false),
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
        let before = state.wal_only_bytes();
        let result = change(&mut state);
        self.disk.space.update_wal_only_bytes(before, state.wal_only_bytes());
        result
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
        self.on_disk.segment_bytes() + self.wal_only_bytes()
    }

    /// The end of the records that can be read from the tier, so that their segments may be evicted.
    pub(crate) fn evictable_end(&self, state: &State) -> Option<Offset> {
        let page = state.log.tier()?.readable().filter(|_| !self.settings().topic.tier.is_turned_off)?;
        state.closed().is_none().then(|| page.extent.end.min(state.log.high_watermark()))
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

    /// The state of the producers at the end of the segments, or after it if an earlier attempt to write them got further. It
    /// includes records that were deleted before they reached a segment.
    pub(super) fn segment_producers(&self) -> ProducerStateMap {
        self.segment_producers_and_end().0
    }

    /// The state of the producers at the end of the segments, and that end. Both are read under one lock, since a deletion
    /// moves the end.
    pub(super) fn segment_producers_and_end(&self) -> (ProducerStateMap, Offset) {
        // Only the segment writer, which calls this, changes the original.
        let written = self.on_disk().producers.clone();
        self.state().log.producers_at_segment_end(written)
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
    pub(super) fn wal_only_bytes(&self) -> u64 {
        self.state().wal_only_bytes()
    }

    /// Marks the partition as taken from the segment writer's queue. Returns true if it has new data, and must be queued again.
    pub(super) fn dequeue_from_writer(&self) -> bool {
        self.is_queued_for_writer.store(false, Ordering::SeqCst);
        self.oldest_needed().is_some() && !self.is_queued_for_writer.swap(true, Ordering::SeqCst)
    }

    /// Queues the partition for the segment writer, unless it is queued already.
    pub(super) fn queue_for_writer(self: &Arc<Self>) {
        if !self.is_queued_for_writer.swap(true, Ordering::SeqCst) {
            self.disk.queue_for_writer(self.clone());
        }
    }
}

/// Fails if the partition is closed: with `deleted` if its topic was deleted, and otherwise with `storage` of the reason.
fn check_open<E>(state: &State, deleted: E, storage: fn(String) -> E) -> Result<(), E> {
    match state.closed() {
        None => Ok(()),
        Some(Closed::Deleted) => Err(deleted),
        Some(Closed::Fenced(why)) => Err(storage(why.clone())),
        Some(Closed::Failed) => Err(storage("the write-ahead log has failed".to_string())),
    }
}

pub type PartitionMap = ArcSwap<ByPartition<Arc<Partition>>>;
