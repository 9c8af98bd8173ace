//! OffsetCommit (8): commits a group's offsets, and responds when they are durable.

use std::collections::HashMap;
use std::hash::Hash;

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::group::{Answer, Call};
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};

use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, name_of};

pub const API: Api =
    Api { key: ApiKey::OffsetCommit, min: 2, max: 10, serve: crate::api::Serve::Call(serve) };

/// From this version on, OffsetCommit and OffsetFetch have the ids of topics instead of their names (KIP-848).
pub(super) const TOPIC_IDS: i16 = 10;

/// Passes the offsets to the group coordinator, except those of partitions that do not exist or that the client may not
/// read. The response has the results of both kinds.
fn serve(mut request: Request) -> Result<Reply, Close> {
    let (mut body, access) = request.open::<OffsetCommitRequest>()?;
    if let Err(e) = access.check(Operation::Read, Resource::Group(&body.group_id)) {
        request.broker.metrics.error(API.key as i16, e.code());
        let topics = body.topics.iter().map(|topic| result(topic, e.code())).collect();
        return request.reply(&OffsetCommitResponse::default().with_topics(topics));
    }

    let image = request.broker.metadata.image();
    let by_id = request.head.version >= TOPIC_IDS;
    if by_id {
        for topic in &mut body.topics {
            topic.name = name_of(&image, topic.topic_id);
        }
    }
    let unknown = take_unknown(&access, &image, &mut body.topics, by_id);

    // The remaining partitions, with the error code 0. `all_failed` sets their error if the commit fails as a whole.
    let requested: Vec<OffsetCommitResponseTopic> = body.topics.iter().map(|t| result(t, 0)).collect();
    // The coordinator is not asked if all topics were rejected here. A request that had no topics still goes to it, and
    // is checked like any other commit.
    let nothing_left = body.topics.is_empty() && !unknown.is_empty();
    let pending = (!nothing_left).then(|| {
        let group_id = body.group_id.clone();
        request.broker.groups.call(&group_id, Call::OffsetCommit(body, request.head.version))
    });

    let broker = request.broker.clone();
    request.later(async move {
        let answered = match pending {
            None => Ok(OffsetCommitResponse::default()),
            Some(pending) => {
                coordinator::answer(pending, |answer| match answer {
                    Answer::OffsetCommit(response) => Some(response),
                    _ => None,
                })
                .await
            }
        };
        let mut response = answered.unwrap_or_else(|e| all_failed(requested, e));

        add_rejected(&mut response.topics, unknown, |t| (t.name.clone(), t.topic_id), |t| &mut t.partitions);
        for partition in response.topics.iter().flat_map(|t| &t.partitions) {
            broker.metrics.error(API.key as i16, partition.error_code);
        }
        response
    })
}

fn all_failed(mut topics: Vec<OffsetCommitResponseTopic>, error: ResponseError) -> OffsetCommitResponse {
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.error_code = error.code();
    }
    OffsetCommitResponse::default().with_topics(topics)
}

/// Adds the results of rejected partitions to their topics. As in Kafka, topics with only such partitions come first.
pub(crate) fn add_rejected<T, K: Eq + Hash, P>(
    topics: &mut Vec<T>,
    rejected: Vec<T>,
    key: fn(&T) -> K,
    partitions: fn(&mut T) -> &mut Vec<P>,
) {
    if rejected.is_empty() {
        return;
    }

    let accepted = topics.len();
    let mut places: HashMap<K, usize> =
        topics.iter().enumerate().rev().map(|(at, topic)| (key(topic), at)).collect();
    for mut topic in rejected {
        let at = *places.entry(key(&topic)).or_insert(topics.len());
        match topics.get_mut(at) {
            Some(known) => partitions(known).append(partitions(&mut topic)),
            None => topics.push(topic),
        }
    }
    topics.rotate_left(accepted);
}

/// Removes partitions that do not exist, or that the client may not read, from the request, and returns their results.
fn take_unknown(
    access: &Access,
    image: &MetadataImage,
    topics: &mut Vec<OffsetCommitRequestTopic>,
    by_id: bool,
) -> Vec<OffsetCommitResponseTopic> {
    let mut unknown = Vec::new();
    for topic in topics.iter_mut() {
        let (known, error) = match image.topic(&topic.name) {
            None if by_id => (None, ResponseError::UnknownTopicId),
            _ => readable(access, image, &topic.name),
        };
        let exists = |index: i32| known.is_some_and(|t| t.partition(index).is_some());
        let (kept, gone) = std::mem::take(&mut topic.partitions)
            .into_iter()
            .partition::<Vec<_>, _>(|p| exists(p.partition_index));
        if !gone.is_empty() || known.is_none() {
            unknown.push(result(&topic.clone().with_partitions(gone), error.code()));
        }
        topic.partitions = kept;
    }
    topics.retain(|topic| !topic.partitions.is_empty());
    unknown
}

/// Returns the topic if it exists and the client may read it, and the error for each partition that is not found in it.
pub(crate) fn readable<'a>(
    access: &Access,
    image: &'a MetadataImage,
    name: &str,
) -> (Option<&'a TopicImage>, ResponseError) {
    match access.check(Operation::Read, Resource::Topic(name)) {
        Ok(()) => (image.topic(name).map(|topic| &**topic), ResponseError::UnknownTopicOrPartition),
        Err(e) => (None, e),
    }
}

/// A topic's part of the response, with the same error code for all its partitions.
fn result(topic: &OffsetCommitRequestTopic, code: i16) -> OffsetCommitResponseTopic {
    let partition = |index: i32| {
        OffsetCommitResponsePartition::default().with_partition_index(index).with_error_code(code)
    };
    OffsetCommitResponseTopic::default()
        .with_name(topic.name.clone())
        .with_topic_id(topic.topic_id)
        .with_partitions(topic.partitions.iter().map(|p| partition(p.partition_index)).collect())
}
