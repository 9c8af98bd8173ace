//! OffsetFetch and OffsetDelete.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::super::context::Context;
use super::super::epochs::check_fetch;
use super::super::{Group, Groups};
use super::{Committed, Offsets};

/// Handles an OffsetFetch. Missing offsets are returned as -1. With `stable`, partitions with pending transactional
/// offsets get an error, and the client retries (KIP-447).
pub(in super::super) fn fetch(
    groups: &Groups,
    offsets: &Offsets,
    request: &OffsetFetchRequestGroup,
    stable: bool,
) -> OffsetFetchResponseGroup {
    let id = &request.group_id.0;
    // Only groups whose members have epochs check them. A request that names no member passes.
    let checked = match groups.get(id) {
        Some(Group::Consumer(group)) => check_fetch(group, request.member_id.as_ref(), request.member_epoch),
        Some(Group::Streams(group)) => {
            check_fetch(&**group, request.member_id.as_ref(), request.member_epoch)
        }
        _ => Ok(()),
    };
    if let Err(error) = checked {
        let failed = OffsetFetchResponseGroup::default().with_group_id(request.group_id.clone());
        return failed.with_error_code(error.code());
    }

    let known = groups.get(id).and_then(|_| offsets.of(id));
    let answer = |topic: &StrBytes, index: i32, committed: Option<&Committed>| {
        if stable && offsets.is_pending(id, topic, index) {
            fetched(index, None).with_error_code(ResponseError::UnstableOffsetCommit.code())
        } else {
            fetched(index, committed)
        }
    };

    let mut topics = Vec::new();
    if let Some(requested) = &request.topics {
        for topic in requested {
            let of_topic = known.and_then(|topics| topics.get(&topic.name.0));
            let committed = |index: &i32| of_topic.and_then(|partitions| partitions.get(index));
            let found =
                topic.partition_indexes.iter().map(|index| answer(&topic.name.0, *index, committed(index)));
            topics.push(topic_response(topic.name.clone(), found.collect()).with_topic_id(topic.topic_id));
        }
    } else {
        // A request without a list of topics asks for all offsets of the group.
        for (name, partitions) in known.into_iter().flatten() {
            let found = partitions.iter().map(|(index, committed)| answer(name, *index, Some(committed)));
            topics.push(topic_response(TopicName(name.clone()), found.collect()));
        }
    }
    OffsetFetchResponseGroup::default().with_group_id(request.group_id.clone()).with_topics(topics)
}

fn topic_response(
    name: TopicName,
    partitions: Vec<OffsetFetchResponsePartitions>,
) -> OffsetFetchResponseTopics {
    OffsetFetchResponseTopics::default().with_name(name).with_partitions(partitions)
}

fn fetched(index: i32, committed: Option<&Committed>) -> OffsetFetchResponsePartitions {
    let (offset, leader_epoch, metadata) = match committed {
        Some(Committed { value, .. }) => (value.offset, value.leader_epoch.max(-1), value.metadata.clone()),
        None => (-1, -1, StrBytes::new()),
    };
    OffsetFetchResponsePartitions::default()
        .with_partition_index(index)
        .with_committed_offset(offset)
        .with_committed_leader_epoch(leader_epoch)
        .with_metadata(Some(metadata))
}

/// Handles an OffsetDelete: removes a group's committed offsets of the requested partitions. A partition without an offset is
/// answered with success, too, unless the group subscribes to its topic.
pub(in super::super) fn delete(
    ctx: &mut Context<'_>,
    groups: &Groups,
    offsets: &mut Offsets,
    request: &OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let id = &request.group_id.0;
    let group = match groups.get(id) {
        _ if id.is_empty() => Err(ResponseError::InvalidGroupId),
        Some(Group::Share(_)) | None => Err(ResponseError::GroupIdNotFound),
        // The subscriptions of members that are not consumers are not known, so they may use any topic.
        Some(Group::Classic(group)) if !group.is_empty() && !group.has_consumer_type() => {
            Err(ResponseError::NonEmptyGroup)
        }
        Some(group) => Ok(group),
    };
    let group = match group {
        Ok(group) => group,
        Err(error) => return OffsetDeleteResponse::default().with_error_code(error.code()),
    };

    // The offsets of topics that the group still reads are kept.
    let mut deleted = Vec::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let subscribed = group.is_subscribed_to(&topic.name);
        let error = if subscribed { ResponseError::GroupSubscribedToTopic.code() } else { 0 };
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let index = partition.partition_index;
            if !subscribed && offsets.has(id, &topic.name, index) {
                deleted.push((topic.name.0.clone(), index));
            }
            let answer = OffsetDeleteResponsePartition::default().with_partition_index(index);
            partitions.push(answer.with_error_code(error));
        }
        let answer = OffsetDeleteResponseTopic::default().with_name(topic.name.clone());
        topics.push(answer.with_partitions(partitions));
    }

    offsets.delete(ctx, id, deleted);
    OffsetDeleteResponse::default().with_topics(topics)
}
