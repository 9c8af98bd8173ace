//! The WAL profiles in use on this broker. Log entries refer to them by a small index.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};

use chronik_core::wal::profile::WalProfile;
use chronik_core::wal::sizes::Sizes;

use super::admission::Admission;
use crate::metrics::{ProfileMetrics, StorageMetrics};
use crate::{lock, read_lock, write_lock};

/// One profile: its definition, its queue and its metrics.
pub struct ProfileEntry {
    pub index: usize,
    pub name: String,
    pub queue: Admission,
    pub metrics: Arc<ProfileMetrics>,
    /// [`Sizes::queue_bytes`]
    device_bytes: AtomicU64,
}

impl ProfileEntry {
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
    fn resize_queue(&self, sizes: Option<Sizes>) {
        let bytes = sizes.map_or(u64::MAX, |sizes| sizes.queue_bytes(&self.definition));
        self.entry.device_bytes.store(bytes, Ordering::Relaxed);
        self.entry.queue.set_soft_limit(if Sizes::applies_to_queue_of(&self.definition) {
            bytes
        } else {
            u64::MAX
        });
    }
}

/// All profiles that topics of this broker have used. An index is never reused for another profile.
pub struct ProfileTable {
    defined: RwLock<Vec<Defined>>,
    /// What the write-ahead log has last reported. Locked after `defined`.
    sizes: Mutex<Option<Sizes>>,
    pub(crate) metrics: Arc<StorageMetrics>,
}

impl ProfileTable {
    pub fn new(metrics: Arc<StorageMetrics>) -> ProfileTable {
        ProfileTable { defined: RwLock::default(), sizes: Mutex::default(), metrics }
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
            found.resize_queue(sizes);
            return (found.entry.clone(), true);
        }

        let entry = Arc::new(ProfileEntry {
            index: all.len(),
            name: name.to_string(),
            queue: Admission::new(definition.max_queue_records, definition.max_queue_bytes),
            metrics: self.metrics.profile(name),
            device_bytes: AtomicU64::new(u64::MAX),
        });
        let defined = Defined { entry: entry.clone(), definition: definition.clone() };
        defined.resize_queue(sizes);
        all.push(defined);
        (entry, true)
    }

    /// Adapts the queues to what the device can take.
    pub fn resize_queues(&self, sizes: Sizes) {
        let all = self.read();
        *lock(&self.sizes) = Some(sizes);
        for defined in all.iter() {
            defined.resize_queue(Some(sizes));
        }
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
