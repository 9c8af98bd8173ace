//! The WAL profiles in use on this broker. Log entries refer to them by a small index.

use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};

use chronik_base_clock::steady_ms;
use chronik_base_threads::{lock, read_lock, write_lock};
use chronik_logic_data::flow::profile::{PolicyKind, WalProfile};
use chronik_logic_data::flow::sizes::{MARGIN_BYTES_MIN, NO_EARLY_SLACK_MS, Sizes};

use super::admission::Admission;
use crate::metrics::{ProfileMetrics, StorageMetrics};

/// One profile: its definition, its queue and its metrics.
pub struct ProfileEntry {
    pub index: usize,
    pub name: String,
    pub queue: Admission,
    pub metrics: Arc<ProfileMetrics>,
    weight: AtomicU32,
    policy: Mutex<PolicyKind>,
    /// [`Sizes::held_back_bytes`] and [`Sizes::early_bytes`]
    held_back_bytes: AtomicU64,
    early_bytes: AtomicU64,
    /// Until this time of the steady clock, `early_bytes` do not count. See [`NO_EARLY_SLACK_MS`].
    no_early_slack_until_ms: AtomicI64,
    /// With this much in its queue, the profile alone keeps the device busy.
    device_bytes: AtomicU64,
}

impl ProfileEntry {
    pub fn weight(&self) -> u32 {
        self.weight.load(Ordering::Relaxed)
    }

    pub fn policy(&self) -> PolicyKind {
        *lock(&self.policy)
    }

    /// The bytes of its queue that do not count as due.
    pub fn slack_bytes(&self) -> u64 {
        let early_bytes = self.early_bytes.load(Ordering::Relaxed);
        let has_early_slack =
            early_bytes > 0 && steady_ms() >= self.no_early_slack_until_ms.load(Ordering::Relaxed);
        self.held_back_bytes.load(Ordering::Relaxed) + if has_early_slack { early_bytes } else { 0 }
    }

    /// One of its batches waits for the device.
    pub(super) fn note_wait(&self) {
        self.no_early_slack_until_ms.store(steady_ms() + NO_EARLY_SLACK_MS, Ordering::Relaxed);
    }

    /// The bytes in its queue beyond its slack. `None` while it has slack left.
    fn due_bytes(&self) -> Option<u64> {
        self.queue.held().1.checked_sub(self.slack_bytes())
    }

    /// Whether the queue has enough to keep the device busy. If it is full before that, the profile's own fields are the limit.
    pub fn waits_for_device(&self) -> bool {
        self.queue.held().1 >= self.device_bytes.load(Ordering::Relaxed)
    }
}

struct Defined {
    entry: Arc<ProfileEntry>,
    definition: WalProfile,
}

impl Defined {
    fn resize_queue(&self, sizes: Sizes) {
        let held_back_bytes = sizes.held_back_bytes(&self.definition);
        self.entry.device_bytes.store(sizes.due_bytes() + held_back_bytes, Ordering::Relaxed);
        self.entry.held_back_bytes.store(held_back_bytes, Ordering::Relaxed);
        self.entry.early_bytes.store(sizes.early_bytes(&self.definition), Ordering::Relaxed);
    }
}

/// All profiles that topics of this broker have used. An index is never reused for another profile.
pub struct ProfileTable {
    defined: RwLock<Vec<Defined>>,
    /// What the write-ahead log has last reported. Locked after `defined`.
    sizes: Mutex<Option<Sizes>>,
    /// [`Sizes::due_bytes`] and [`Sizes::margin_bytes`], to be read without a lock.
    due_bytes_max: AtomicU64,
    margin_bytes: AtomicU64,
    metrics: Arc<StorageMetrics>,
}

impl ProfileTable {
    pub(super) fn new(metrics: Arc<StorageMetrics>) -> ProfileTable {
        ProfileTable {
            defined: RwLock::default(),
            sizes: Mutex::default(),
            due_bytes_max: AtomicU64::new(u64::MAX),
            margin_bytes: AtomicU64::new(MARGIN_BYTES_MIN),
            metrics,
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Vec<Defined>> {
        read_lock(&self.defined)
    }

    /// Adds or updates a profile and returns its entry. The boolean is true if the definition changed, so that it must be
    /// passed on to the WAL.
    pub fn define(&self, name: &str, definition: &WalProfile) -> (Arc<ProfileEntry>, bool) {
        let known = |all: &[Defined]| {
            let found = all.iter().find(|d| d.entry.name == name)?;
            (found.definition == *definition).then(|| found.entry.clone())
        };
        if let Some(entry) = known(&self.read()) {
            return (entry, false);
        }

        let mut all = write_lock(&self.defined);
        let sizes = *lock(&self.sizes);
        if let Some(found) = all.iter_mut().find(|d| d.entry.name == name) {
            found.definition = definition.clone();
            found.entry.queue.set_limits(definition.max_queue_records, definition.max_queue_bytes);
            found.entry.weight.store(definition.weight_as(name), Ordering::Relaxed);
            *lock(&found.entry.policy) = definition.policy;
            if let Some(sizes) = sizes {
                found.resize_queue(sizes);
            }
            return (found.entry.clone(), true);
        }

        let entry = Arc::new(ProfileEntry {
            index: all.len(),
            name: name.to_string(),
            queue: Admission::new(definition.max_queue_records, definition.max_queue_bytes),
            metrics: self.metrics.profile(name),
            weight: AtomicU32::new(definition.weight_as(name)),
            policy: Mutex::new(definition.policy),
            held_back_bytes: AtomicU64::new(0),
            early_bytes: AtomicU64::new(0),
            no_early_slack_until_ms: AtomicI64::new(i64::MIN),
            device_bytes: AtomicU64::new(u64::MAX),
        });
        let defined = Defined { entry: entry.clone(), definition: definition.clone() };
        if let Some(sizes) = sizes {
            defined.resize_queue(sizes);
        }
        all.push(defined);
        (entry, true)
    }

    /// Adapts the queues to what the device can take.
    pub fn resize_queues(&self, sizes: Sizes) {
        let all = self.read();
        *lock(&self.sizes) = Some(sizes);
        self.due_bytes_max.store(sizes.due_bytes(), Ordering::Relaxed);
        self.margin_bytes.store(sizes.margin_bytes(), Ordering::Relaxed);
        for defined in all.iter() {
            defined.resize_queue(sizes);
        }
    }

    /// [`Sizes::due_bytes`]; `None` before the first group.
    pub fn due_bytes_max(&self) -> Option<u64> {
        Some(self.due_bytes_max.load(Ordering::Relaxed)).filter(|bytes| *bytes < u64::MAX)
    }

    pub(super) fn margin_bytes(&self) -> u64 {
        self.margin_bytes.load(Ordering::Relaxed)
    }

    /// Whether a batch of this profile may be queued: the profile has slack left, or all profiles together have less due than the
    /// device needs, and `margin` bytes. `queued_bytes` is the content of all queues.
    #[inline]
    pub(super) fn is_device_ready_for(&self, profile: &ProfileEntry, queued_bytes: u64, margin: u64) -> bool {
        let limit = self.due_bytes_max.load(Ordering::Relaxed).saturating_add(margin);
        let all_due = || self.read().iter().filter_map(|defined| defined.entry.due_bytes()).sum::<u64>();
        queued_bytes < limit || profile.due_bytes().is_none() || all_due() < limit
    }

    pub fn get(&self, index: usize) -> Option<Arc<ProfileEntry>> {
        self.read().get(index).map(|d| d.entry.clone())
    }

    /// The definitions in the order of their indexes.
    pub fn definitions(&self) -> Vec<WalProfile> {
        self.read().iter().map(|d| d.definition.clone()).collect()
    }

    /// Calls `f` with the profile at an index, without cloning it.
    pub fn with(&self, index: usize, f: impl FnOnce(&ProfileEntry)) {
        if let Some(defined) = self.read().get(index) {
            f(&defined.entry);
        }
    }
}
