//! Tasks for the segment writer.

use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use chronik_base_threads::{lock, wait_while};

use crate::partition::Partition;
use crate::wal::LoggedRun;

/// Tasks for the segment writer.
#[derive(Default)]
pub(crate) struct Tasks {
    /// Partitions with data that is only in the write-ahead log.
    pub unwritten: Vec<Arc<Partition>>,
    /// Truncations that are in the write-ahead log.
    pub truncations: Vec<(Arc<Partition>, LoggedRun)>,
    /// Deleted partitions, whose files are to be removed.
    pub removed: Vec<Arc<Partition>>,
    /// Compacted partitions were added or removed, or their settings have changed.
    pub compacted_changed: bool,
    /// Every WAL file is full.
    pub urgent: bool,
    /// A checkpoint should be written soon, because it releases files or stores which segments are damaged.
    pub checkpoint_soon: bool,
    /// The write-ahead log has passed a multiple of 16 MiB.
    pub wal_has_grown: bool,
    pub stop: bool,
}

#[derive(Default)]
pub(crate) struct Work {
    tasks: Mutex<Tasks>,
    wake: Condvar,
}

impl Work {
    pub fn lock(&self) -> MutexGuard<'_, Tasks> {
        lock(&self.tasks)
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
        drop(wait_while(&self.wake, tasks, timeout, idle));
    }
}
