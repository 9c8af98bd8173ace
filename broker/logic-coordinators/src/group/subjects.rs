//! What the calls of a shard show, change and cost.

use super::record::Key;
use super::{Call, Shard, Step};
use crate::coordinator::Subject;

impl Call {
    /// What this call shows, if it is a query.
    pub fn shown(&self) -> Option<Vec<Subject>> {
        match self {
            // It also checks the member's epoch.
            Call::OffsetFetch(request, ..) => {
                let id = &request.group_id.0;
                Some(vec![Subject::Offsets(id.clone()), Subject::State(id.clone())])
            }
            Call::DescribeGroup(id, _)
            | Call::ConsumerGroupDescribe(id, _)
            | Call::LastRebalance(id)
            | Call::ShareGroupDescribe(id) => Some(vec![Subject::State(id.0.clone())]),
            Call::StreamsGroupDescribe(id) => Some(vec![Subject::State(id.clone())]),
            Call::ListGroups { .. } => Some(vec![Subject::List]),
            _ => None,
        }
    }

    /// Whether the time for this call can grow with its group, or with the number of groups, and not only with its own size.
    pub fn may_be_slow(&self) -> bool {
        match self {
            Call::OffsetFetch(request, ..) => request.topics.is_none(),
            Call::Heartbeat(..)
            | Call::OffsetCommit(..)
            | Call::CopyOffsets(_)
            | Call::TxnOffsetCommit(..)
            | Call::Marker(_)
            | Call::StreamsTopicsCreated(..)
            | Call::LastRebalance(_) => false,
            _ => true,
        }
    }
}

impl Step {
    /// What its records change.
    pub fn changed(&self) -> Vec<Subject> {
        let keys = self.records.iter().filter_map(|record| Key::decode(&record.key).ok());
        let mut subjects = Vec::new();
        for key in keys {
            let subject = match key {
                Key::Offset { group, .. } => Subject::Offsets(group),
                Key::Group(id) | Key::Consumer(id, _) | Key::Share(id, _) | Key::Streams(id, _) => {
                    Subject::State(id)
                }
            };
            if subjects.last() != Some(&subject) {
                subjects.push(subject);
            }
        }
        if subjects.iter().any(|subject| matches!(subject, Subject::State(_))) {
            subjects.push(Subject::List);
        }
        subjects
    }
}

impl Shard {
    /// What a call is going to change by a marker, which names no group.
    pub fn changed_by_marker(&self, call: &Call) -> Vec<Subject> {
        let Call::Marker(marker) = call else { return Vec::new() };
        let groups = self.offsets.pending_groups(marker.producer_id);
        groups.into_iter().cloned().map(Subject::Offsets).collect()
    }
}
