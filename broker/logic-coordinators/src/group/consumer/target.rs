//! A group's target assignment (Kafka's `TargetAssignmentBuilder`).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::protocol::StrBytes;

use super::super::config::AssignorKind;
use super::super::record::{ConsumerRecord, Partitions, TargetEpochValue};
use super::ConsumerGroup;
use super::assignor::{Problem, Subscriber};
use super::updated_group::{UpdatedGroup, topic_ids_of};

static NO_PARTITIONS: Partitions = Partitions::new();

/// The target assignment of one member, and its epoch.
pub(super) struct Target<'a> {
    pub epoch: i32,
    pub partitions: Cow<'a, Partitions>,
}

impl ConsumerGroup {
    /// A member's part of the existing target. A static member gets that of the member it replaces.
    fn target_partitions(&self, id: &StrBytes, instance_id: Option<&StrBytes>) -> &Partitions {
        let of = match instance_id {
            Some(instance_id) => self.static_members.get(instance_id),
            None => Some(id),
        };
        of.and_then(|id| self.target.get(id)).unwrap_or(&NO_PARTITIONS)
    }

    pub(super) fn target_of(&self, id: &StrBytes, instance_id: Option<&StrBytes>) -> Target<'_> {
        let partitions = Cow::Borrowed(self.target_partitions(id, instance_id));
        Target { epoch: self.assignment_epoch, partitions }
    }
}

/// Computes a new target assignment, and adds records for the members whose target changes. Returns the target of the
/// new or changed member.
pub(super) fn assign(
    updated: &UpdatedGroup<'_>,
    (epoch, now_ms): (i32, i64),
    assignors: &[AssignorKind],
    image: &MetadataImage,
    records: &mut Vec<ConsumerRecord>,
) -> Target<'static> {
    let group = updated.group;
    let mut topics: BTreeMap<TopicId, i32> = BTreeMap::new();
    // Most members have the same subscription, which is resolved once.
    let mut resolved: BTreeMap<_, Rc<BTreeSet<TopicId>>> = BTreeMap::new();
    let mut subscribers = Vec::new();
    for (id, member) in updated.members() {
        let subscribed =
            resolved.entry((&member.subscribed_regex, &member.subscribed_topics)).or_insert_with(|| {
                let ids = topic_ids_of(member, &updated.regexes, image);
                let known = ids.iter().filter_map(|id| image.topic_by_id(*id));
                topics.extend(known.map(|topic| (topic.id, topic.partitions.len() as i32)));
                Rc::new(ids)
            });
        let instance_id = member.instance_id.as_ref();
        let current = group.target_partitions(id, instance_id);
        subscribers.push(Subscriber { id, instance_id, topics: subscribed.clone(), current });
    }

    let problem = Problem { subscribers, topics };
    let assignments = problem.solve(updated.preferred_assignor(assignors));

    let mut target = Target { epoch, partitions: Cow::Owned(Partitions::new()) };
    for (subscriber, assignment) in problem.subscribers.iter().zip(assignments) {
        if updated.member.is_some_and(|(id, _)| id == subscriber.id) {
            target.partitions = Cow::Owned(assignment.clone());
        }
        if group.target.get(subscriber.id) != Some(&assignment) {
            records.push(ConsumerRecord::Target(subscriber.id.clone(), Some(assignment)));
        }
    }
    records.push(ConsumerRecord::TargetEpoch(Some(TargetEpochValue { epoch, timestamp_ms: now_ms })));
    target
}
