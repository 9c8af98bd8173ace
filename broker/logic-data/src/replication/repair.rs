//! The messages with which a replica fetches records to repair its log.

use std::ops::Range;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition};
use serde::{Deserialize, Serialize};

use crate::blob::Blob;
use crate::log::Outline;

/// Asks a leader or a follower for the first batches in a range of offsets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RepairRequest {
    pub partition: TopicIdPartition,
    pub offsets: Range<Offset>,
    /// The requester replaces its whole log. The source must have no damage, and the range no undecided transactions.
    pub is_whole_copy: bool,
    /// The requester verifies the leader epoch of each batch. So the source searches its whole disk: it also sends records that
    /// it does not know to be committed or that are no longer in its log, and answers although it is damaged itself.
    #[serde(default, rename = "is_fenced", skip_serializing_if = "std::ops::Not::not")]
    pub is_search: bool,
}

/// The answer to a [`RepairRequest`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct RepairAnswer {
    /// Empty if compaction has left nothing in the range. For a whole copy, aborted batches have no records: the other log may
    /// have forgotten their transactions.
    pub batches: Blob,
    /// How far the log was compacted before and after they were read.
    pub cleaned_to: (Offset, Offset),
    /// Only for a [search](RepairRequest::is_search).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<SourceLog>,
}

/// The log of a replica that was asked for records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceLog {
    pub end: Offset,
    /// The leader epoch of the first offset that was asked for.
    pub epoch: Option<LeaderEpoch>,
    /// It may lack records before its end, too.
    pub is_damaged: bool,
    /// The records that it is known to lack.
    pub holes: Vec<Range<Offset>>,
    /// Only for a request without offsets, and if the log can be a witness for kept files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outline: Option<Outline>,
    /// The search has met no damage among the offsets that were asked for, so any gap in the batches is one of compaction.
    #[serde(default)]
    pub is_range_intact: bool,
}
