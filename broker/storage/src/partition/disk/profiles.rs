//! The WAL profiles in use on this broker. Log entries refer to them by a small index.

use std::sync::{Arc, RwLock, RwLockReadGuard};

use chronik_core::wal::profile::WalProfile;

use super::admission::Admission;
use crate::metrics::{ProfileMetrics, StorageMetrics};
use crate::{read_lock, write_lock};

/// One profile: its definition, its queue and its metrics.
pub struct ProfileEntry {
    pub index: usize,
    pub name: String,
    pub queue: Admission,
    pub metrics: Arc<ProfileMetrics>,
}

struct Defined {
    entry: Arc<ProfileEntry>,
    definition: WalProfile,
}

/// All profiles that topics of this broker have used. An index is never reused for another profile.
pub struct ProfileTable {
    defined: RwLock<Vec<Defined>>,
    pub(crate) metrics: Arc<StorageMetrics>,
}

impl ProfileTable {
    pub fn new(metrics: Arc<StorageMetrics>) -> ProfileTable {
        ProfileTable { defined: RwLock::default(), metrics }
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
        if let Some(found) = all.iter_mut().find(|d| d.entry.name == name) {
            found.definition = definition.clone();
            found.entry.queue.set_limits(definition.max_queue_records, definition.max_queue_bytes);
            return (found.entry.clone(), true);
        }
        let entry = Arc::new(ProfileEntry {
            index: all.len(),
            name: name.to_string(),
            queue: Admission::new(definition.max_queue_records, definition.max_queue_bytes),
            metrics: self.metrics.profile(name),
        });
        all.push(Defined { entry: entry.clone(), definition: definition.clone() });
        (entry, true)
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
