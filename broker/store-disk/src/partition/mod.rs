//! One partition on this broker: core's [`Replica`] behind a lock, with the requests that wait for its records.
//!
//! Appends run on the task of a connection, completed flushes are reported by the WAL thread. Both hold the lock for less
//! than a microsecond, and never across an await. A record passes through `append` and `durability`.
//!
//! [`Partition`] only holds the state together. The work is done by its roles, such as [`Partition::appender`] and
//! [`Partition::follower`], which `roles.rs` lists. The locks are private to this folder.

mod append;
pub(crate) mod bypass;
pub mod changed;
mod deletion;
pub mod disk;
mod durability;
mod listeners;
mod on_disk;
mod producers;
pub mod read;
pub mod repair;
pub mod replica;
mod results;
mod roles;
mod status;
pub mod tier;
pub(crate) mod upkeep;
pub mod waiting;

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use arc_swap::ArcSwap;
use chronik_base_protocol::ids::{IdHasher, Offset, TopicIdPartition};
use chronik_base_threads::lock;
use chronik_logic_data::log::{Closed, PartitionLog, Replica};
use chronik_logic_data::metadata::TopicConfig;
use chronik_logic_data::tier::TierState;

pub use self::append::Appender;
use self::append::Gate;
pub use self::deletion::Deleter;
use self::disk::Disk;
pub use self::listeners::{ListenerId, Listeners};
pub(crate) use self::on_disk::OnDisk;
use self::on_disk::OnDiskLock;
pub use self::read::results::{FoundOffset, ReadBytes, ReadError, Rest};
use self::replica::Assignment;
pub use self::results::{Accepted, Acknowledge, DeleteRefused, Refused};
pub use self::status::{Footprint, Offsets, Status};
use self::waiting::Waiter;
use crate::flow::profiles::ProfileEntry;
use crate::metrics::ReplicaTraffic;
use crate::segments::Bookmarks;

/// The settings in effect for a partition; replaced as a whole.
pub struct Settings {
    pub topic: Arc<TopicConfig>,
    pub profile: Arc<ProfileEntry>,
}

type State = Replica<Waiter>;

/// This broker's replica of one partition.
pub struct Partition {
    me: Weak<Partition>,
    pub id: TopicIdPartition,
    pub topic: Arc<str>,
    pub traffic: ReplicaTraffic,
    pub(super) disk: Arc<Disk>,
    settings: ArcSwap<Settings>,
    pub(super) listeners: Listeners,

    // The locks. Only that of `bypass_queue` is taken after `state`.
    state: Mutex<State>,
    /// `None` if there is only one replica.
    assignment: Mutex<Option<Assignment>>,
    on_disk: OnDiskLock,
    /// See [`upkeep::SegmentWriting::lock_appends`].
    append_lock: Mutex<()>,
    bypass_queue: bypass::BypassQueue,

    // The state of single roles, which needs none of these locks.
    gate: Gate,
    /// Where reads have ended within runs of the write-ahead log.
    wal_bookmarks: Bookmarks,
    scans: read::latest::Scans,
    lagging_readers: disk::direct_writes::LaggingReaders,
    /// The number of producers that the disk's budget has counted for this partition. It changes under the lock of `state`.
    counted_producers: AtomicUsize,
    /// Whether the log has a state in the tier.
    uses_tier: AtomicBool,
    /// The number of [`tier::CompactionHold`]s.
    compaction_holds: AtomicU32,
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
        let producers = state.log.producers().len();
        disk.producers.update(0, producers);
        Arc::new_cyclic(|me| Partition {
            me: me.clone(),
            id,
            topic,
            traffic: ReplicaTraffic::new(disk.metrics.traffic.of(id.topic_id)),
            disk,
            settings: ArcSwap::from_pointee(settings),
            state: Mutex::new(state),
            assignment: Mutex::default(),
            gate: Gate::default(),
            counted_producers: AtomicUsize::new(producers),
            uses_tier: AtomicBool::new(false),
            compaction_holds: AtomicU32::new(0),
            on_disk: OnDiskLock::new(on_disk),
            append_lock: Mutex::default(),
            bypass_queue: Default::default(),
            wal_bookmarks: Bookmarks::default(),
            scans: Default::default(),
            lagging_readers: Default::default(),
            listeners: Listeners::default(),
            is_queued_for_writer: AtomicBool::new(false),
        })
    }

    pub(super) fn arc(&self) -> Arc<Partition> {
        self.me.upgrade().expect("a partition exists only in its Arc")
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn assignment(&self) -> MutexGuard<'_, Option<Assignment>> {
        lock(&self.assignment)
    }

    /// Changes the state, and counts the producers, and the records that still need space in segments.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let before = state.wal_only_bytes();
        let result = change(&mut state);
        self.disk.space.update_wal_only_bytes(before, state.wal_only_bytes());
        self.producer_states().recount(&state);
        result
    }

    pub fn settings(&self) -> arc_swap::Guard<Arc<Settings>> {
        self.settings.load()
    }

    pub(super) fn set_settings(&self, settings: Settings) {
        let before = self.settings.swap(Arc::new(settings));
        self.note_change_with(&before);
        self.note_changed();
    }

    /// To be called after this partition was added, removed or reconfigured.
    pub(super) fn note_changed(&self) {
        self.note_change_with(&self.settings());
    }

    fn note_change_with(&self, settings: &Settings) {
        if settings.topic.cleanup.compact {
            self.disk.work.lock().compacted_changed = true;
        }
    }

    /// The partition's name for log messages.
    pub fn name(&self) -> String {
        format!("{}-{}", self.topic, self.id.partition)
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

    /// The partition's state in the tier, if it has one.
    pub fn tier(&self) -> Option<Arc<TierState>> {
        self.state().log.tier().cloned()
    }

    /// Whether the partition uses the tier, and its store [is verified](tier::Tier::is_verified).
    pub(crate) fn has_verified_store(&self) -> bool {
        self.uses_tier.load(Ordering::Relaxed) && self.disk.tier().is_some_and(|tier| tier.is_verified())
    }

    pub(crate) fn set_tier(&self, tier: Option<Arc<TierState>>) {
        self.uses_tier.store(tier.is_some(), Ordering::Relaxed);
        self.state().log.set_tier(tier);
    }

    /// Whether its disk refuses producers, or is about to.
    pub fn is_disk_short(&self) -> bool {
        self.disk.space.is_short()
    }

    /// Durable bytes that are not in a segment yet.
    pub(super) fn wal_only_bytes(&self) -> u64 {
        self.state().wal_only_bytes()
    }

    /// Stops serving the partition. Requests that wait get an error.
    pub(super) fn close(&self, why: Closed) {
        self.gate.end_pause();
        self.change(|state| state.close(why));
        self.listeners.wake();
        self.replication().notify_subscribers();
    }

    /// Closes the partition after its write-ahead log has stopped. Returns whether it has flushed all records that it ever had.
    pub(super) fn close_after_stop(&self) -> bool {
        let mut state = self.state();
        // From now on, no leader is told of another record.
        state.close(Closed::Failed);
        state.log.durable_end() == state.log.log_end()
    }

    pub(super) fn is_open(&self) -> bool {
        self.state().closed().is_none()
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.state().is_deleted()
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        self.disk.producers.update(*self.counted_producers.get_mut(), 0);
    }
}

/// Tests look behind the roles.
#[cfg(any(test, feature = "testing"))]
impl Partition {
    pub(crate) fn state_for_test(&self) -> MutexGuard<'_, State> {
        self.state()
    }

    pub(crate) fn on_disk_for_test(&self) -> on_disk::OnDiskGuard<'_> {
        self.on_disk()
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

/// A persistent map, so that adding or removing a partition copies only a few of its nodes.
pub type Partitions = rpds::HashTrieMapSync<TopicIdPartition, Arc<Partition>, IdHasher>;
pub type PartitionMap = ArcSwap<Partitions>;
