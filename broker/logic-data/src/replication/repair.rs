//! The messages with which a replica fetches records to repair its log.

use std::ops::Range;

use chronik_base_protocol::ids::{Offset, TopicIdPartition};
use serde::{Deserialize, Serialize};

use crate::blob::Blob;

/// Asks a leader or a follower for the first batches in a range of committed offsets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RepairRequest {
    pub partition: TopicIdPartition,
    pub offsets: Range<Offset>,
    /// The requester replaces its whole log. The source must have no damage, and the range no undecided transactions.
    pub is_whole_copy: bool,
}

/// The answer to a [`RepairRequest`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct RepairAnswer {
    /// Empty if compaction has left nothing in the range. For a whole copy, aborted batches have no records: the other log may
    /// have forgotten their transactions.
    pub batches: Blob,
    /// How far the log was compacted before and after they were read.
    pub cleaned_to: (Offset, Offset),
}
