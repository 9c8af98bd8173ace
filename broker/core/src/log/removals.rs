//! Tracks the offset from which a compacted log is *exact*: it still has all tombstones and transaction markers.
//!
//! Compaction removes tombstones and markers after the records that they apply to. That is safe within one log, but a
//! replica that has such a record, and continues from a log without its tombstone or marker, would keep the record for
//! ever.

use chronik_protocol::ids::Offset;
use serde::{Deserialize, Serialize};

use super::partition_log::PartitionLog;

/// The tombstones and markers that a log lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removals {
    /// No tombstone or marker is missing from this offset on.
    pub exact_from: Offset,
    /// A random number that changes with each removal. A follower adopts it when it resynchronizes, and can continue
    /// below `exact_from` only from a log with the same id.
    pub id: u64,
}

impl PartitionLog {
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
