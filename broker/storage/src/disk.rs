//! The parts that all partitions share: the write-ahead log, the memory for the newest records, the queues of the WAL
//! profiles, and the tasks of the segment writer.

use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use chronik_core::clock::Now;
use chronik_core::metadata::MetadataImage;
use chronik_core::metadata::config::table::BrokerSetting;
use chronik_core::scrub;
use chronik_core::setting;
use chronik_core::wal::adaptive::Delay;
use chronik_protocol::ids::Offset;
use tokio::sync::watch;

use crate::admission::Admission;
use crate::clock::SystemClock;
use crate::free_space::FreeSpace;
use crate::metrics::WalMetrics;
use crate::partition::Partition;
use crate::profiles::ProfileTable;
use crate::readers::Readers;
use crate::repair::Repairs;
use crate::tail_cache::TailCache;
use crate::throttle::StopSignal;
use crate::tier::Tier;
use crate::trash::Trash;
use crate::wal::{GroupFacts, LoggedRun, Wal, WalObserver};

/// At a high rate, records would leave the cache before the segment writer wakes up by itself.
const WAKE_WRITER_BYTES: u64 = 16 << 20;

/// Broker settings that can change while the broker runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveSettings {
    pub retention_check_ms: u64,
    pub cleaner_backoff_ms: u64,
    pub cleaner_key_bytes: usize,
    pub cleaner_bytes_per_second: u64,
    pub replica_wait_ms: i64,
    pub scrub: scrub::Policy,
    pub feature_level: u16,
    pub has_had_link: bool,
}

impl Default for LiveSettings {
    fn default() -> Self {
        LiveSettings::of(&MetadataImage::empty(Arc::default()))
    }
}

impl LiveSettings {
    pub fn of(image: &MetadataImage) -> LiveSettings {
        // The values were validated when they were set.
        let number =
            |setting: &'static BrokerSetting| setting.value(image).parse::<u64>().unwrap_or_default();
        LiveSettings {
            feature_level: image.feature_level(),
            has_had_link: image.next_producer_id() >= chronik_core::log::LINKED_PRODUCER_IDS,
            retention_check_ms: number(setting!("log.retention.check.interval.ms")),
            cleaner_backoff_ms: number(setting!("log.cleaner.backoff.ms")),
            cleaner_key_bytes: usize::try_from(number(setting!("log.cleaner.dedupe.buffer.size")))
                .unwrap_or(usize::MAX),
            cleaner_bytes_per_second: number(setting!("log.cleaner.io.max.bytes.per.second")),
            replica_wait_ms: i64::try_from(number(setting!("chronik.compaction.replica.wait.ms")))
                .unwrap_or(i64::MAX),
            scrub: scrub::Policy {
                // -1 turns the scrub off.
                interval_ms: setting!("chronik.scrub.interval.ms").value(image).parse().unwrap_or_default(),
                bytes_per_second_max: number(setting!("chronik.scrub.bytes.per.second")),
            },
        }
    }
}

/// See the module's documentation.
pub struct Disk {
    pub wal: Wal,
    pub profiles: Arc<ProfileTable>,
    /// The queue shared by all profiles.
    pub queue: Arc<Admission>,
    pub data_dir: PathBuf,
    pub wal_dir: PathBuf,
    pub(super) work: Arc<Work>,
    /// The current values of the dynamic settings.
    pub live: ArcSwap<LiveSettings>,
    pub(super) cleaner_stop: StopSignal,
    pub(super) scrub_stop: StopSignal,
    pub(super) trash: Trash,
    pub(super) repairs: Repairs,
    pub(super) tails: TailCache,
    tail_bytes_max: usize,
    pub(super) space: FreeSpace,
    pub(super) readers: Readers,
    tier: OnceLock<Weak<dyn Tier>>,
    pub(super) system_clock: Arc<SystemClock>,
    /// Reads `system_clock`, unless a test replaces it.
    pub(super) clock: Box<dyn Fn() -> Now + Send + Sync>,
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
        Disk {
            wal,
            profiles: observer.profiles.clone(),
            queue: observer.queue.clone(),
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

    /// To be called once, before clients are served.
    pub fn set_tier(&self, tier: Weak<dyn Tier>) {
        let _ = self.tier.set(tier);
    }

    pub(super) fn tier(&self) -> Option<Arc<dyn Tier>> {
        self.tier.get()?.upgrade()
    }

    pub(super) fn now(&self) -> Now {
        (self.clock)()
    }

    /// The system clock: for times to store.
    pub(super) fn now_ms(&self) -> i64 {
        self.now().clock_ms
    }

    /// As if other files had used up the disk, or had been removed again.
    #[cfg(any(test, feature = "testing"))]
    pub fn fill(&self, is_full: bool) {
        const ALL: u64 = 1 << 60;
        let (before, after) = if is_full { (0, ALL) } else { (ALL, 0) };
        self.space.uncopied(before, after);
    }

    /// Whether the rest of the write-ahead log is kept for deletions and markers. Its files are not reused before there is space for
    /// segments, and if it were full, no deletion could be logged to make that space.
    pub(super) fn is_exhausted(&self) -> bool {
        self.space.lacks_space_for_segments() && self.wal.is_in_last_quarter()
    }

    /// The memory limit for the newest records of all partitions.
    pub(super) fn tail_bytes_max(&self) -> usize {
        self.tail_bytes_max
    }

    /// Registers newly cached bytes of a partition, up to `last_offset`, and evicts older ones if necessary.
    pub(super) fn cached(&self, partition: &Arc<Partition>, last_offset: Offset, bytes: usize) {
        self.tails.push(partition, last_offset, bytes);
        self.tails.evict(self.tail_bytes_max, || self.wal.cached_bytes());
    }

    /// Registers a partition with data that is only in the write-ahead log.
    pub(super) fn list(&self, partition: Arc<Partition>) {
        self.work.lock().listed.push(partition);
    }

    /// Releases reserved room in the queues for data that was not submitted after all.
    pub(super) fn release(&self, profile: usize, in_broker: bool, records: u64, bytes: u64) {
        self.profiles.with(profile, |p| p.queue.release(records, bytes));
        if in_broker {
            self.queue.release(records, bytes);
        }
    }
}

/// Tasks for the segment writer.
#[derive(Default)]
pub(super) struct Tasks {
    /// Partitions with data that is only in the write-ahead log.
    pub listed: Vec<Arc<Partition>>,
    /// Truncations that are in the write-ahead log.
    pub truncations: Vec<(Arc<Partition>, LoggedRun)>,
    /// Deleted partitions, whose files are to be removed.
    pub removed: Vec<Arc<Partition>>,
    /// Partitions were added or removed, or have other settings.
    pub partitions_changed: bool,
    /// Every WAL file is full.
    pub urgent: bool,
    /// A checkpoint should be written soon, because it releases files or stores which segments are damaged.
    pub checkpoint_soon: bool,
    /// The write-ahead log has passed a multiple of [`WAKE_WRITER_BYTES`].
    pub wal_has_grown: bool,
    pub stop: bool,
}

#[derive(Default)]
pub(super) struct Work {
    tasks: Mutex<Tasks>,
    wake: Condvar,
}

impl Work {
    pub fn lock(&self) -> MutexGuard<'_, Tasks> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the tasks and wakes the segment writer.
    pub fn request(&self, change: impl FnOnce(&mut Tasks)) {
        change(&mut self.lock());
        self.wake.notify_all();
    }

    /// Waits until there is an urgent task, or until the timeout.
    pub fn wait(&self, timeout: Duration) {
        let tasks = self.lock();
        let idle = |tasks: &mut Tasks| {
            !tasks.urgent
                && !tasks.stop
                && !tasks.wal_has_grown
                && tasks.removed.is_empty()
                && tasks.truncations.is_empty()
        };
        let _ = self.wake.wait_timeout_while(tasks, timeout, idle);
    }
}

/// Observes the write-ahead log for records: releases room in the queues, and updates metrics.
pub struct DataObserver {
    pub profiles: Arc<ProfileTable>,
    pub queue: Arc<Admission>,
    pub(super) work: Arc<Work>,
    metrics: WalMetrics,
    failure: watch::Sender<Option<String>>,
}

impl DataObserver {
    pub fn new(
        profiles: Arc<ProfileTable>,
        queue: Admission,
        metrics: WalMetrics,
        failure: watch::Sender<Option<String>>,
    ) -> DataObserver {
        DataObserver { profiles, queue: Arc::new(queue), work: Arc::default(), metrics, failure }
    }
}

impl WalObserver for DataObserver {
    fn group(&self, facts: &GroupFacts<'_>) {
        let mut records = 0;
        let mut bytes = 0;
        for tally in facts.tallies {
            records += tally.records;
            bytes += tally.bytes;
            self.profiles.with(tally.profile, |profile| {
                profile.queue.release(tally.records, tally.bytes);
                let metrics = &profile.metrics;
                metrics.appended_records.inc_by(tally.records);
                metrics.appended_bytes.inc_by(tally.bytes);
                metrics.group_records.observe(tally.records);
                metrics.stages.queue.observe(facts.queued_us);
                metrics.stages.flush.observe(facts.flush_us);
                let (waiting_records, waiting_bytes) = profile.queue.held();
                metrics.queue_records.set(waiting_records as i64);
                metrics.queue_bytes.set(waiting_bytes as i64);
            });
        }
        self.queue.release(records, bytes);
        if facts.end.0 % WAKE_WRITER_BYTES < facts.bytes as u64 {
            self.work.request(|tasks| tasks.wal_has_grown = true);
        }
        observe_group(&self.metrics, facts, records);
    }

    fn pool_is_full(&self) {
        self.work.request(|tasks| tasks.urgent = true);
    }

    fn failed(&self, why: &str) {
        self.failure.send_if_modified(|known| {
            let first = known.is_none();
            if first {
                *known = Some(why.to_string());
            }
            first
        });
    }
}

/// Updates the metrics of the data or the metadata log for one group.
pub fn observe_group(metrics: &WalMetrics, facts: &GroupFacts<'_>, records: u64) {
    metrics.groups.inc();
    metrics.group_records.observe(records);
    metrics.group_bytes.observe(facts.bytes as u64);
    metrics.padding_bytes.inc_by(facts.padding as u64);
    metrics.flush.observe(facts.flush_us);
    match facts.delay {
        Some(Delay::BusyWorkers) => _ = metrics.delayed_for_workers.inc(),
        Some(Delay::Producers { .. }) => _ = metrics.delayed_for_producers.inc(),
        None => {}
    }
}
