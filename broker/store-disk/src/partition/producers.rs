//! The idempotent producers that a partition knows.

use std::sync::atomic::Ordering;

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::BatchHeader;
use chronik_logic_data::clock::Now;
use chronik_logic_data::log::{ActiveProducer, ProducerStateMap, TooManyProducers};

use super::{Partition, State};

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

    pub fn current(self) -> ProducerStateMap {
        self.partition.state().log.producers().clone()
    }

    /// Tells the broker's budget if the number of producers has changed.
    #[inline]
    pub(super) fn recount(self, state: &State) {
        // Background work may hold a deleted partition for minutes.
        let count = if state.is_deleted() { 0 } else { state.log.producers().len() };
        let before = self.partition.counted_producers.load(Ordering::Relaxed);
        if count != before {
            self.partition.counted_producers.store(count, Ordering::Relaxed);
            self.partition.disk.producers.update(before, count);
        }
    }

    /// Refuses a client's batch if its producer is new to the partition, and there is no room for it.
    #[inline]
    pub(super) fn admit(self, state: &State, batch: &BatchHeader) -> Result<(), TooManyProducers> {
        let memory = &self.partition.disk.producers;
        match memory.budget.admit(memory.counts(state.log.producers().len())) {
            Err(why) if batch.has_producer() && !state.log.knows_producer(batch.producer_id) => {
                memory.note_refusal(why);
                Err(why)
            }
            _ => Ok(()),
        }
    }

    /// Whether clients write to this replica, rather than a leader or a link.
    pub fn can_refuse(self) -> bool {
        let log = &self.partition.state().log;
        log.leading().is_some_and(|epoch| !log.is_copying_in(epoch))
    }

    /// Forgets those that have sent nothing for `expiration_ms`, and returns their number.
    pub fn expire(self, now: &Now, expiration_ms: i64) -> usize {
        let expired = self.partition.change(|state| state.log.expire_producers(now.clone(), expiration_ms));
        self.request_checkpoint_if(expired > 0);
        expired
    }

    /// Forgotten producers stay in the copies for segments and checkpoints until the next checkpoint, and a start would load them.
    fn request_checkpoint_if(self, has_forgotten: bool) {
        if has_forgotten {
            self.partition.disk.work.request(|tasks| tasks.checkpoint_soon = true);
        }
    }

    /// Returns how many it has forgotten.
    pub fn keep_most_recent(self, limit: usize) -> usize {
        let forgotten = self.partition.change(|state| state.log.keep_most_recent_producers(limit));
        self.request_checkpoint_if(forgotten > 0);
        forgotten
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
        let current = self.current();
        self.partition.on_disk().producers.forget_all_but(&current);
    }
}
