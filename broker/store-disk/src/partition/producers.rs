//! The idempotent producers that a partition knows.

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::clock::Now;
use chronik_logic_data::log::{ActiveProducer, ProducerStateMap};

use super::Partition;

/// Reads and limits the state of a partition's producers.
#[derive(Clone, Copy)]
pub(crate) struct ProducerStates<'a> {
    pub(super) partition: &'a Partition,
}

impl ProducerStates<'_> {
    pub fn active(self) -> Vec<ActiveProducer> {
        self.partition.state().log.producers().active().collect()
    }

    pub fn count(self) -> usize {
        self.partition.state().log.producers().len()
    }

    /// Forgets those that have sent nothing for `expiration_ms`, and returns their number.
    pub fn expire(self, now: &Now, expiration_ms: i64) -> usize {
        let expired = self.partition.state().log.expire_producers(now.clone(), expiration_ms);
        // Otherwise they stay in the checkpoint until the log needs a file, and a start would load them again.
        if expired > 0 {
            self.partition.disk.work.request(|tasks| tasks.checkpoint_soon = true);
        }
        expired
    }

    /// Returns how many it has forgotten.
    pub fn keep_most_recent(self, limit: usize) -> usize {
        self.partition.state().log.keep_most_recent_producers(limit)
    }

    /// The state of the producers at `offset`, including records that were deleted since.
    pub fn producers_at(self, offset: Offset) -> ProducerStateMap {
        self.partition.state().log.producers_at(offset)
    }

    /// [`OnDisk::written`](super::OnDisk::written). Both are read under one lock, since a deletion moves the end.
    pub fn segment_producers_and_end(self) -> (ProducerStateMap, Offset) {
        let mut on_disk = self.partition.on_disk();
        on_disk.written(&self.partition.state().log)
    }

    /// Removes the producers that have expired from the state at the end of the segments, which has only the timestamps
    /// of records to go by.
    pub fn forget_expired_producers(self) {
        let current = self.partition.state().log.producers().clone();
        self.partition.on_disk().producers.forget_all_but(&current);
    }
}
