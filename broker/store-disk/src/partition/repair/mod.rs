//! The partitions that wait for a repair of their segments.

pub mod source;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Instant;

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_base_threads::lock;
use chronik_logic_data::fence_report::FenceState;

use self::source::{Replicas, Source};
use super::changed::ChangedPartitions;
use crate::partition::Partition;

/// The state of a partition whose repair has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RepairFailure {
    FailingSince(Instant),
    /// The failure has been logged, and consumers get errors.
    Reported,
}

/// The repairs of a broker.
#[derive(Default)]
pub(crate) struct Repairs {
    /// Not set on a broker without a peer listener.
    pub replicas: OnceLock<Box<dyn Replicas>>,
    pub due: Arc<ChangedPartitions>,
    /// The partitions that have got kept files.
    pub kept: ChangedPartitions,
    failures: Mutex<HashMap<TopicIdPartition, RepairFailure>>,
    /// What the last attempt to rebuild each fenced log has found.
    fences: Mutex<HashMap<TopicIdPartition, FenceState>>,
}

impl Repairs {
    pub fn fences(&self) -> MutexGuard<'_, HashMap<TopicIdPartition, FenceState>> {
        lock(&self.fences)
    }

    pub fn failures(&self) -> MutexGuard<'_, HashMap<TopicIdPartition, RepairFailure>> {
        lock(&self.failures)
    }

    /// Reports a partition with a suspect or damaged segment. Returns whether a repair can be expected soon.
    pub fn request(&self, partition: &Partition) -> bool {
        let id = partition.id;
        if Source::all(partition).is_empty() {
            return false;
        }
        let failure = self.failures().get(&id).copied();
        if failure.is_none() {
            self.due.add(id);
        }
        failure != Some(RepairFailure::Reported)
    }
}
