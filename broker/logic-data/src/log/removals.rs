//! Tracks the offset from which a compacted log is *exact*: it still has all tombstones and transaction markers.
//!
//! Compaction removes tombstones and markers after the records that they apply to. That is safe within one log, but a
//! replica that has such a record, and continues from a log without its tombstone or marker, would keep the record for
//! ever.

use chronik_base_protocol::ids::Offset;
use serde::{Deserialize, Serialize};

/// The tombstones and markers that a log lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removals {
    /// No tombstone or marker is missing from this offset on.
    pub exact_from: Offset,
    /// A random number that changes with each removal. A follower adopts it when it resynchronizes, and can continue
    /// below `exact_from` only from a log with the same id.
    pub id: u64,
}
