//! How many partitions the cluster has, and how many replicas each broker. Keeping these counts up to date saves a pass over all
//! partitions for each new topic.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::BrokerId;

use super::image::PartitionImage;

/// A reassignment counts only once it is complete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    partitions: usize,
    /// No count is 0.
    by_broker: BTreeMap<BrokerId, usize>,
}

impl ReplicaCounts {
    pub fn partitions(&self) -> usize {
        self.partitions
    }

    pub fn replicas(&self) -> usize {
        self.by_broker.values().sum()
    }

    pub fn of_broker(&self, id: BrokerId) -> usize {
        self.by_broker.get(&id).copied().unwrap_or(0)
    }

    pub fn add(&mut self, replicas: &[BrokerId]) {
        self.partitions += 1;
        for id in replicas {
            *self.by_broker.entry(*id).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, partition: &PartitionImage) {
        self.partitions -= 1;
        for id in partition.original() {
            match self.of_broker(*id) {
                0 | 1 => self.by_broker.remove(id),
                count => self.by_broker.insert(*id, count - 1),
            };
        }
    }
}
