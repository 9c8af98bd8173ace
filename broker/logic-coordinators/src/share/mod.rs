//! Share groups (KIP-932): the records in flight at a partition's leader, the members' sessions, and the stored state.
//!
//! The members and their assignments are in [`crate::group`]. ADR 0015 has the reasons.

pub mod acknowledgement;
pub mod config;
pub mod dead_letter;
mod record;
pub mod session;
pub mod state;
pub mod window;

use chronik_base_protocol::ids::{Offset, TopicId, TopicIdPartition};
use serde::{Deserialize, Serialize};

/// One group's view of one partition: a share-partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShareKey {
    pub group: String,
    pub partition: TopicIdPartition,
}

impl ShareKey {
    /// No key of the group is smaller.
    pub fn first_of(group: &str) -> ShareKey {
        ShareKey {
            group: group.to_owned(),
            partition: TopicIdPartition { topic_id: TopicId::default(), partition: i32::MIN },
        }
    }
}

/// The stored state of a window. Offsets from `start` on that are in no range have never been delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// All records below it are done. Negative until the group has fetched from the partition.
    pub start: Offset,
    /// In ascending order, without overlaps.
    pub ranges: Vec<StoredRange>,
}

/// Consecutive offsets in the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRange {
    pub first: Offset,
    pub last: Offset,
    pub state: StoredState,
    pub deliveries: i16,
}

/// The stored state of a record, with Kafka's numbers. Acquisitions are not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredState {
    Available = 0,
    /// Accepted or archived. These are not told apart, so that their ranges merge.
    Done = 2,
    /// Rejected or delivered too often, and not in the dead-letter topic yet.
    Archiving = 3,
}

impl Snapshot {
    /// No record from `start` on was delivered.
    pub const fn at(start: Offset) -> Snapshot {
        Snapshot { start, ranges: Vec::new() }
    }

    /// How many offsets from `start` on are done.
    pub fn done(&self) -> i64 {
        self.ranges
            .iter()
            .filter(|range| range.state == StoredState::Done)
            .map(|range| range.last - range.first + 1)
            .sum()
    }

    /// Forgets the offsets from `end` on, because other records have them now.
    pub fn truncate(&mut self, end: Offset) {
        self.start = self.start.min(end);
        self.ranges.retain_mut(|range| {
            range.last = range.last.min(end - 1);
            range.first < end
        });
    }
}
