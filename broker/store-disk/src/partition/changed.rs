//! The partitions that have changed since a task last took them.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use chronik_base_protocol::ids::{IdHasher, PartitionSet, TopicIdPartition};
use chronik_base_threads::lock;
use tokio::sync::Notify;

/// The pause after a partition has failed.
const RETRY: Duration = Duration::from_secs(1);

/// Filled by partitions, and emptied by one task, which then reads their state. So a partition costs nothing as long as
/// nothing happens in it.
#[derive(Debug, Default)]
pub struct ChangedPartitions {
    partitions: Mutex<PartitionSet>,
    takes: AtomicU64,
    added: Notify,
}

impl ChangedPartitions {
    fn partitions(&self) -> MutexGuard<'_, PartitionSet> {
        lock(&self.partitions)
    }

    pub fn add(&self, partition: TopicIdPartition) {
        if self.partitions().insert(partition) {
            self.wake();
        }
    }

    /// Adds a partition after a pause, since it has failed.
    pub fn add_later(self: &Arc<Self>, partition: TopicIdPartition) {
        self.add_after(partition, RETRY);
    }

    pub(super) fn add_after(self: &Arc<Self>, partition: TopicIdPartition, delay: Duration) {
        let changed = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            changed.add(partition);
        });
    }

    /// Their order differs each time, so a task that can serve only some of them starves none.
    pub fn take(&self) -> PartitionSet {
        let seed = IdHasher::default().hash_one(self.takes.fetch_add(1, Ordering::Relaxed));
        std::mem::replace(&mut *self.partitions(), PartitionSet::with_hasher(IdHasher::with_seed(seed)))
    }

    pub fn is_empty(&self) -> bool {
        self.partitions().is_empty()
    }

    /// Wakes all waiting tasks, so that they check their conditions again.
    pub fn wake(&self) {
        self.added.notify_waiters();
    }

    /// Waits until `wanted` is true for the set of changed partitions.
    pub async fn until(&self, wanted: impl Fn(&PartitionSet) -> bool) {
        loop {
            // Created before the check, so that nothing is missed.
            let added = self.added.notified();
            if wanted(&self.partitions()) {
                return;
            }
            added.await;
        }
    }

    pub async fn any(&self) {
        self.until(|partitions| !partitions.is_empty()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_is_sometimes_the_first() {
        let (changed, mut firsts) = (ChangedPartitions::default(), PartitionSet::default());
        for _ in 0..500 {
            for partition in 0..20 {
                changed.add(TopicIdPartition { topic_id: Default::default(), partition });
            }
            firsts.extend(changed.take().into_iter().next());
        }
        assert_eq!(firsts.len(), 20);
    }
}
