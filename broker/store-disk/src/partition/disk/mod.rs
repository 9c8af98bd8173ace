//! The parts that all partitions share: the write-ahead log, the memory for the newest records, flow control, and the
//! tasks of the segment writer.

pub mod bypass_threads;
pub mod direct_writes;
pub(crate) mod free_space;
pub mod live_settings;
pub mod observer;
pub mod producer_memory;
mod tail_cache;
pub mod trash;
pub(crate) mod work;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use chronik_base_protocol::ids::Offset;
use chronik_base_threads::throttle::StopSignal;
use chronik_logic_data::clock::Now;
use chronik_logic_data::flow::bypass::{
    AwaitedBy, BypassMode, Conditions, QuietRuns, RUN_BYTES_USUAL, bypasses,
};
use chronik_logic_data::log::ProducerBudget;

use self::bypass_threads::BypassThreads;
use self::direct_writes::DirectWrites;
use self::free_space::FreeSpace;
use self::live_settings::LiveSettings;
use self::observer::DataObserver;
use self::producer_memory::ProducerMemory;
use self::tail_cache::TailCache;
use self::trash::Trash;
use self::work::Work;
use super::read::threads::Readers;
use super::repair::Repairs;
use super::tier::Tier;
use crate::clock::SystemClock;
use crate::flow::Flow;
use crate::flow::fair_queue::{Admitting, Destination};
use crate::flow::profiles::ProfileEntry;
use crate::metrics::StorageMetrics;
use crate::partition::Partition;
use crate::wal::Wal;

/// The storage resources that all partitions of a broker share.
pub struct Disk {
    pub wal: Wal,
    pub flow: Arc<Flow>,
    pub(crate) metrics: Arc<StorageMetrics>,
    pub bypass_threads: BypassThreads,
    pub direct_writes: DirectWrites,
    pub producers: ProducerMemory,
    /// [`LiveSettings::bypass_bytes_min`], or 0 if that is not set; for the path of every batch.
    fixed_bypass_bytes: AtomicU64,
    /// The bytes of all runs that have bypassed the log since the start.
    bypassed_bytes: AtomicU64,
    quiet_runs: QuietRuns,
    has_wal_device: bool,
    pub data_dir: PathBuf,
    pub wal_dir: PathBuf,
    pub(crate) work: Arc<Work>,
    /// The current values of the dynamic settings.
    pub live: ArcSwap<LiveSettings>,
    pub(crate) cleaner_stop: StopSignal,
    pub(crate) scrub_stop: StopSignal,
    pub(crate) trash: Trash,
    pub(crate) repairs: Repairs,
    tails: TailCache,
    tail_bytes_max: usize,
    pub(crate) space: FreeSpace,
    pub(crate) readers: Readers,
    tier: OnceLock<Weak<dyn Tier>>,
    pub(crate) system_clock: Arc<SystemClock>,
    /// Reads `system_clock`, unless a test replaces it.
    pub(crate) clock: Box<dyn Fn() -> Now + Send + Sync>,
}

impl Disk {
    pub fn new(
        wal: Wal,
        observer: &DataObserver,
        data_dir: PathBuf,
        wal_dir: PathBuf,
        tail_bytes_max: usize,
        reserve_bytes: u64,
        system_clock: Arc<SystemClock>,
    ) -> Disk {
        let space = FreeSpace::new(data_dir.clone(), wal_dir.clone(), reserve_bytes);
        observer.flow.brake.log_grew(wal.delivered());
        Disk {
            wal,
            flow: observer.flow.clone(),
            metrics: observer.metrics.clone(),
            bypass_threads: BypassThreads::default(),
            direct_writes: DirectWrites::default(),
            producers: ProducerMemory::new(ProducerBudget::UNLIMITED, observer.metrics.producers.clone()),
            fixed_bypass_bytes: AtomicU64::new(u64::MAX),
            bypassed_bytes: AtomicU64::new(0),
            quiet_runs: QuietRuns::default(),
            has_wal_device: device_of(&wal_dir) != device_of(&data_dir),
            trash: Trash::new(&data_dir),
            data_dir,
            wal_dir,
            work: observer.work.clone(),
            live: ArcSwap::default(),
            cleaner_stop: StopSignal::default(),
            scrub_stop: StopSignal::default(),
            repairs: Repairs::default(),
            tails: TailCache::default(),
            tail_bytes_max,
            space,
            readers: Readers::default(),
            tier: OnceLock::new(),
            system_clock: system_clock.clone(),
            clock: Box::new(move || system_clock.now()),
        }
    }

    pub(crate) fn admitting(&self) -> Admitting<'_> {
        Admitting { flow: &self.flow, destination: self }
    }

    pub(crate) fn set_live(&self, live: LiveSettings) {
        let could_gain = live.bypass != BypassMode::Never && !self.has_wal_device;
        self.wal.signals().set_fixed_threshold(live.bypass_bytes_min.is_some() || !could_gain);
        self.fixed_bypass_bytes.store(live.bypass_bytes_min.unwrap_or(0), Ordering::Relaxed);
        self.live.store(Arc::new(live));
    }

    /// The size from which a run may bypass the write-ahead log.
    #[inline]
    pub(crate) fn bypass_bytes_min(&self) -> u64 {
        match self.fixed_bypass_bytes.load(Ordering::Relaxed) {
            0 => self.lowered_bypass_bytes().unwrap_or(RUN_BYTES_USUAL),
            fixed => fixed,
        }
    }

    /// [`Self::bypass_bytes_min`], while small batches have to bypass the log, too.
    #[inline]
    pub(crate) fn lowered_bypass_bytes(&self) -> Option<u64> {
        self.wal.signals().lowered_run_bytes()
    }

    /// Whether a run is large enough to bypass the write-ahead log.
    #[inline]
    pub(crate) fn may_bypass(&self, bytes: u64) -> bool {
        bytes >= self.bypass_bytes_min()
    }

    /// Whether a run should bypass the write-ahead log now. `awaited_by` is called only for a large one.
    #[inline]
    pub(crate) fn is_bypassed(&self, bytes: u64, awaited_by: impl FnOnce() -> AwaitedBy) -> bool {
        self.may_bypass(bytes) && self.is_large_run_bypassed(bytes, awaited_by())
    }

    fn is_large_run_bypassed(&self, bytes: u64, awaited_by: AwaitedBy) -> bool {
        let live = self.live.load();
        let conditions = Conditions {
            mode: live.bypass,
            bytes_min: self.bypass_bytes_min(),
            lacks_bandwidth: self.lowered_bypass_bytes().is_some()
                || (!self.has_wal_device && self.wal.signals().lacks_bandwidth()),
        };
        !self.bypass_threads.is_stopped() && bypasses(bytes, awaited_by, conditions)
    }

    /// Whether the segments get a high rate, and their device is known to flush fast.
    fn is_fast_and_busy(&self) -> bool {
        let signals = self.wal.signals();
        !self.has_wal_device && signals.has_fast_flushes() && signals.has_high_rate()
    }

    /// [`QuietRuns::stays_in_log`]
    pub(crate) fn keeps_quiet_run_in_log(&self, bytes: u64, awaited_by: AwaitedBy) -> bool {
        self.quiet_runs.stays_in_log(
            bytes,
            awaited_by,
            self.live.load().bypass,
            self.wal.signals().allowance(),
        )
    }

    /// To be called once, before clients are served.
    pub fn set_tier(&self, tier: Weak<dyn Tier>) {
        let _ = self.tier.set(tier);
    }

    pub(crate) fn tier(&self) -> Option<Arc<dyn Tier>> {
        self.tier.get()?.upgrade()
    }

    pub(crate) fn now(&self) -> Now {
        (self.clock)()
    }

    /// The system clock: for times to store.
    pub(crate) fn now_ms(&self) -> i64 {
        self.now().clock_ms
    }

    /// As if other files had used up the disk, or had been removed again.
    #[cfg(any(test, feature = "testing"))]
    pub fn fill(&self, is_full: bool) {
        const ALL: u64 = 1 << 60;
        let (before, after) = if is_full { (0, ALL) } else { (ALL, 0) };
        self.space.update_wal_only_bytes(before, after);
    }

    /// Whether the rest of the write-ahead log is kept for deletions and markers. Its files are not reused before there
    /// is space for segments, and if it were full, no deletion could be logged to make that space.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.space.lacks_space_for_segments() && self.wal.is_in_last_quarter()
    }

    /// The memory limit for the newest records of all partitions.
    pub(crate) fn tail_bytes_max(&self) -> usize {
        self.tail_bytes_max
    }

    /// The part of that limit which is left for the records themselves.
    pub(crate) fn cached_record_bytes_max(&self) -> usize {
        self.tail_bytes_max.saturating_sub(self.tails.bookkeeping_bytes())
    }

    /// Registers newly cached bytes of a partition, up to `last_offset`, and evicts older ones if necessary.
    pub(crate) fn cached(&self, partition: &Arc<Partition>, last_offset: Offset, bytes: usize) {
        self.tails.push(partition, last_offset, bytes);
        self.tails.evict(self.tail_bytes_max, || self.wal.cached_bytes());
    }

    /// Like [`Disk::cached`], for a run that has bypassed the write-ahead log.
    pub(crate) fn cached_bypassed(&self, partition: &Arc<Partition>, last_offset: Offset, bytes: usize) {
        self.tails.push_bypassed(partition, last_offset, bytes);
        self.tails.evict(self.tail_bytes_max, || self.wal.cached_bytes());

        // A start verifies all such runs since the last checkpoint. That should take no longer than the replay of the log.
        let period = (self.wal.capacity() / 2).max(1);
        let before = self.bypassed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if before % period + bytes as u64 >= period {
            self.work.request(|tasks| tasks.checkpoint_soon = true);
        }
    }

    /// Registers the runs that replay has left in the memory of these partitions.
    pub(crate) fn cached_by_replay<'a>(&self, partitions: impl Iterator<Item = &'a Arc<Partition>>) {
        self.tails.push_replayed(partitions);
    }

    /// Registers a partition with data that is only in the write-ahead log.
    pub(crate) fn queue_for_writer(&self, partition: Arc<Partition>) {
        self.work.lock().unwritten.push(partition);
    }
}

impl Destination for Disk {
    fn refuses_produce(&self) -> bool {
        self.space.refuses_produce().is_some()
    }

    fn bypasses(&self, bytes: u64, profile: &ProfileEntry) -> bool {
        self.is_bypassed(bytes, || AwaitedBy::Producers(profile.policy()))
    }
}

fn device_of(dir: &Path) -> Option<u64> {
    std::fs::metadata(dir).ok().map(|dir| dir.dev())
}
