//! What compaction may remove from a log, and what the log remembers of its [`Removals`].

use chronik_base_protocol::ids::Offset;

use super::PartitionLog;
use crate::log::removals::Removals;

impl PartitionLog {
    /// The batch that ends here is kept by compaction, even without records. So no truncation leaves a log that ends in a gap,
    /// whose end no reader could reach.
    pub fn compactable_end(&self) -> Offset {
        self.segment_end.min(self.high_watermark)
    }

    /// The segments below `offset` were compacted: the copies in memory no longer match the log, and are dropped.
    pub fn compacted_to(&mut self, offset: Offset) {
        self.tail.drop_below(offset.min(self.segment_end), self.segment_end);
        self.assert_order();
    }

    /// Removes transactions whose markers, at these ascending offsets, are about to be compacted away, since no other
    /// records of them are left.
    pub fn remove_markers(&mut self, offsets: &[Offset]) {
        self.transactions.remove_markers(offsets);
    }

    pub fn removals(&self) -> Removals {
        self.removals
    }

    /// Tombstones or markers below `end` were removed. `id` is a new random number.
    pub fn removed_below(&mut self, end: Offset, id: u64) {
        self.removals = Removals { exact_from: self.removals.exact_from.max(end), id };
    }

    /// The [id](Removals::id) of the log that this replica resynchronizes from, until it has reached the exact part of
    /// that log.
    pub fn copy_of(&self) -> Option<u64> {
        (self.log_end < self.removals.exact_from).then_some(self.removals.id)
    }

    /// Tombstones and markers from this offset on have not reached all replicas, as far as this replica knows.
    pub fn held_from(&self) -> Offset {
        self.held_from.unwrap_or(if self.has_other_replicas() { 0 } else { Offset::MAX })
    }

    pub fn set_held_from(&mut self, offset: Offset) {
        self.held_from = Some(offset);
    }
}
