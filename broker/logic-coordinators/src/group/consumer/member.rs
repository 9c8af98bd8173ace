//! A member: its metadata, and its current assignment.

use chronik_base_protocol::ids::{TopicId, TopicIdPartition};
use kafka_protocol::messages::ConsumerGroupHeartbeatRequest;
use kafka_protocol::protocol::StrBytes;

use super::super::context::own;
use super::super::events::MemberName;
use super::super::members::MemberPartitions;
use super::super::record::ConsumerMemberValue;
use super::super::{Caller, epochs};
use super::ConsumerGroup;

pub(in super::super) type Member = epochs::Member<ConsumerMemberValue, TopicId>;

impl Member {
    /// The partitions that no other member may get: the assigned ones, and those that it has not revoked yet.
    pub fn partitions(&self) -> impl Iterator<Item = TopicIdPartition> {
        self.current.held().map(|(topic_id, partition)| TopicIdPartition { topic_id: *topic_id, partition })
    }
}

impl ConsumerGroup {
    pub fn member_partitions(&self) -> Vec<MemberPartitions<'_>> {
        let members = self.members.iter();
        members.map(|(id, member)| (name_of(id, &member.metadata), member.partitions().collect())).collect()
    }
}

pub(super) fn name_of<'a>(id: &'a StrBytes, metadata: &'a ConsumerMemberValue) -> MemberName<'a> {
    let ConsumerMemberValue { instance_id, client_id, client_host, .. } = metadata;
    MemberName { id, instance_id: instance_id.as_ref(), client_id, client_host }
}

/// The member's metadata after a heartbeat; `None` if it is unchanged. Fields that the request omits keep their
/// values.
pub(super) fn updated_metadata(
    known: &ConsumerMemberValue,
    request: &ConsumerGroupHeartbeatRequest,
    caller: &Caller,
) -> Option<ConsumerMemberValue> {
    if !changes_metadata(known, request, caller) {
        return None;
    }

    let mut value = known.clone();
    value.client_id = caller.client_id.clone().into();
    value.client_host = caller.client_host.clone().into();
    value.classic = None;

    if let Some(instance_id) = &request.instance_id {
        value.instance_id = Some(own(instance_id));
    }
    if let Some(rack_id) = &request.rack_id {
        value.rack_id = Some(own(rack_id));
    }
    if let Some(assignor) = &request.server_assignor {
        value.server_assignor = Some(own(assignor));
    }
    if request.rebalance_timeout_ms != -1 {
        value.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if let Some(regex) = &request.subscribed_topic_regex {
        value.subscribed_regex = own(regex);
    }
    if let Some(topics) = &request.subscribed_topic_names {
        value.subscribed_topics = topics.iter().map(|topic| own(topic)).collect();
    }
    Some(value)
}

/// Most heartbeats change nothing, so this is checked without a copy of the metadata.
fn changes_metadata(
    known: &ConsumerMemberValue,
    request: &ConsumerGroupHeartbeatRequest,
    caller: &Caller,
) -> bool {
    let is_other_client = known.client_id.as_str() != caller.client_id
        || known.client_host.as_str() != caller.client_host
        || known.classic.is_some();

    let has_other_settings = request.instance_id.is_some() && request.instance_id != known.instance_id
        || request.rack_id.is_some() && request.rack_id != known.rack_id
        || request.server_assignor.is_some() && request.server_assignor != known.server_assignor
        || request.rebalance_timeout_ms != -1 && request.rebalance_timeout_ms != known.rebalance_timeout_ms;

    let has_other_regex =
        request.subscribed_topic_regex.as_ref().is_some_and(|regex| *regex != known.subscribed_regex);
    if is_other_client || has_other_settings || has_other_regex {
        return true;
    }

    let Some(topics) = &request.subscribed_topic_names else { return false };
    let mut names: Vec<_> = topics.iter().map(|topic| topic.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    !names.iter().copied().eq(known.subscribed_topics.iter().map(|topic| topic.as_str()))
}
