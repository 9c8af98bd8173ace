//! What a start has found to be missing in a log (ADR 0021).
//!
//! The log is *intact* up to the last place at which its segments and the state of its producers agreed. What follows is its
//! *damaged end*. The partition stays fenced until that is [rebuilt](super::Rebuild): when all its records are found, or
//! an administrator has accepted their loss. The checkpoint keeps a [`Loss`] until then, so that no state depends on which
//! bytes one start could read.

use std::ops::Range;

use chronik_base_protocol::ids::Offset;
use serde::{Deserialize, Serialize};

use super::producer_state::ProducerStateMap;

/// See the module's documentation. `P` is the state of the producers, which a checkpoint stores as text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss<P = ProducerStateMap> {
    pub intact: SegmentsEnd,
    /// The state from which the damaged end is applied.
    pub producers: P,
    /// In the order of their offsets.
    pub holes: Vec<Hole>,
    /// Where the runs begin that follow damage in a segment, according to their items. A damaged length hides them from a reader.
    pub run_starts: Vec<SegmentsEnd>,
    /// The log may have had further records after its end.
    pub is_end_unknown: bool,
    pub is_accepted: bool,
}

/// How far a log is with the damage that a start has found.
#[derive(Clone, Debug)]
pub(super) enum Damage {
    None,
    Found(Box<Loss>),
    /// The log stays fenced until a checkpoint has its new state. Otherwise a crash could apply new records to the old one.
    Rebuilt,
}

/// Where a partition's segments have ended at some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentsEnd {
    pub offset: Offset,
    /// The length that the last file before that offset had.
    pub bytes: u64,
}

/// Offsets whose records replay has not found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hole {
    pub offsets: Range<Offset>,
    /// Whether an item of the WAL has named their leader epoch. Only that identifies the records on another replica
    /// (invariant 6): those of a deposed leader may have the same offsets, and the epoch of the records before them.
    pub has_epoch: bool,
}

impl Loss {
    /// The loss of nothing known, after this intact part.
    pub fn after(intact: SegmentsEnd, producers: ProducerStateMap) -> Loss {
        Loss {
            intact,
            producers,
            holes: Vec::new(),
            run_starts: Vec::new(),
            is_end_unknown: false,
            is_accepted: false,
        }
    }
}

impl<P> Loss<P> {
    pub fn with_producers<Q>(&self, producers: Q) -> Loss<Q> {
        let &Loss { intact, is_end_unknown, is_accepted, .. } = self;
        Loss {
            intact,
            producers,
            holes: self.holes.clone(),
            run_starts: self.run_starts.clone(),
            is_end_unknown,
            is_accepted,
        }
    }

    /// Whether the log knows in which leader epoch this offset was written.
    pub fn knows_epoch_at(&self, offset: Offset) -> bool {
        let index = self.holes.partition_point(|hole| hole.offsets.end <= offset);
        self.holes.get(index).is_none_or(|hole| hole.has_epoch || offset < hole.offsets.start)
    }
}
