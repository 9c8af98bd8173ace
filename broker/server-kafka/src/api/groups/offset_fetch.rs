//! OffsetFetch (9): returns committed offsets, from version 8 on of several groups (KIP-709).

use std::collections::BTreeMap;

use chronik_cluster_coordinators::coordinator::{self, Answered};
use chronik_logic_coordinators::group::{Answer, Call};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::outdated_offsets::OUTDATED_OFFSETS_TAG;
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{OffsetFetchRequest, OffsetFetchResponse};
use tokio::sync::oneshot;

use crate::api::access::{Access, Operation, Resource};
use crate::api::groups::offset_commit::TOPIC_IDS;
use crate::api::repeats::limit_repeats_by;
use crate::api::{Api, ApiKey, Close, Reply, Request, name_of, text};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::OffsetFetch, min: 1, max: 10, serve: crate::api::Serve::Call(serve) };

/// From this version on, the response has a top-level error.
const TOP_LEVEL_ERROR: i16 = 2;
/// From this version on, a request can contain several groups.
const BATCHED_FROM: i16 = 8;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<OffsetFetchRequest>()?;
    let version = request.head.version;
    let stable = body.require_stable;
    let may_be_outdated = body.unknown_tagged_fields.contains_key(&OUTDATED_OFFSETS_TAG);
    let groups = if version < BATCHED_FROM { vec![only_group(body)] } else { body.groups };
    let groups = limit_repeats_by(groups, |group| group.topics.is_none().then(|| group.group_id.clone()));
    let image = request.broker.metadata.image();

    // With the offsets of a deposed coordinator, consumers would read records again.
    let mut confirmations = BTreeMap::new();

    // All calls are made before the first answer is waited for.
    let mut calls = Vec::with_capacity(groups.len());
    for mut group in groups {
        let requested = group.clone();
        if let Err(e) = access.check(Operation::Describe, Resource::Group(&group.group_id)) {
            let pending = coordinator::refused(e);
            calls.push(GroupCall { requested, unknown: Vec::new(), shard_to_confirm: None, pending });
            continue;
        }
        let unknown = take_unknown(&access, &image, &mut group, version >= TOPIC_IDS);

        let shards = &request.broker.groups;
        let shard_to_confirm = shards.partition_of(&group.group_id).filter(|_| !may_be_outdated);
        if let Some(shard) = shard_to_confirm {
            confirmations.entry(shard).or_insert_with(|| shards.confirm_leadership(shard));
        }
        let pending = shards.call(&requested.group_id, Call::OffsetFetch(group, stable, version));
        calls.push(GroupCall { requested, unknown, shard_to_confirm, pending });
    }

    let broker = request.broker.clone();
    request.later(async move {
        let (shards, confirming): (Vec<i32>, Vec<_>) = confirmations.into_iter().unzip();
        let confirmed: BTreeMap<i32, Answered<()>> =
            shards.into_iter().zip(join_all(confirming).await).collect();

        let mut answers = Vec::with_capacity(calls.len());
        for mut call in calls {
            if let Some(Err(e)) = call.shard_to_confirm.and_then(|shard| confirmed.get(&shard)) {
                call.pending = coordinator::refused(*e);
            }
            answers.push(call.finish(&broker, &access, version).await);
        }

        if version >= BATCHED_FROM {
            let groups = answers.into_iter().map(|(_, answer)| answer).collect();
            return OffsetFetchResponse::default().with_groups(groups);
        }
        match answers.pop() {
            Some((requested, answer)) => single_response(&requested, answer, version),
            None => OffsetFetchResponse::default(),
        }
    })
}

/// One group of a request, while its coordinator is asked.
struct GroupCall {
    requested: OffsetFetchRequestGroup,
    /// The results for the topics that the coordinator is not asked about.
    unknown: Vec<OffsetFetchResponseTopics>,
    /// The partition of the offsets topic that this broker must still lead.
    shard_to_confirm: Option<i32>,
    pending: oneshot::Receiver<Answered<Answer>>,
}

impl GroupCall {
    /// Waits for the coordinator. Returns the group's parts of the request and of the response.
    async fn finish(
        self,
        broker: &Broker,
        access: &Access,
        version: i16,
    ) -> (OffsetFetchRequestGroup, OffsetFetchResponseGroup) {
        let GroupCall { requested, unknown, pending, .. } = self;
        let answered = coordinator::answer(pending, |answer| match answer {
            Answer::OffsetFetch(group) => Some(group),
            _ => None,
        });
        let mut answer = answered.await.unwrap_or_else(|e| failed_group(&requested, e));

        // Topics that the request names were checked before the call.
        if requested.topics.is_none() {
            answer.topics.retain(|topic| access.allows(Operation::Describe, Resource::Topic(&topic.name)));
        }
        if answer.error_code == 0 {
            if version >= TOPIC_IDS {
                add_ids(&broker.metadata.image(), &mut answer);
            }
            answer.topics.extend(unknown);
        }
        broker.metrics.error(API.key as i16, answer.error_code);
        (requested, answer)
    }
}

fn failed_group(requested: &OffsetFetchRequestGroup, error: ResponseError) -> OffsetFetchResponseGroup {
    let error = match error {
        // As in Kafka, because older consumers do not retry after COORDINATOR_NOT_AVAILABLE.
        ResponseError::CoordinatorNotAvailable => ResponseError::NotCoordinator,
        other => other,
    };
    OffsetFetchResponseGroup::default()
        .with_group_id(requested.group_id.clone())
        .with_error_code(error.code())
}

/// Fills in the names of topics that are requested by id. Removes unknown ids, and topics that the client may not
/// describe, and returns their results.
fn take_unknown(
    access: &Access,
    image: &MetadataImage,
    group: &mut OffsetFetchRequestGroup,
    by_id: bool,
) -> Vec<OffsetFetchResponseTopics> {
    let Some(topics) = &mut group.topics else { return Vec::new() };
    let mut unknown = Vec::new();
    topics.retain_mut(|topic| {
        if by_id {
            topic.name = name_of(image, topic.topic_id);
        }
        let checked = if by_id && topic.name.is_empty() {
            Err(ResponseError::UnknownTopicId)
        } else {
            access.check(Operation::Describe, Resource::Topic(&topic.name))
        };
        let Err(e) = checked else { return true };

        let failed = |index: &i32| {
            OffsetFetchResponsePartitions::default()
                .with_partition_index(*index)
                .with_committed_offset(-1)
                .with_error_code(e.code())
        };
        let result =
            OffsetFetchResponseTopics::default().with_name(topic.name.clone()).with_topic_id(topic.topic_id);
        unknown.push(result.with_partitions(topic.partition_indexes.iter().map(failed).collect()));
        false
    });
    unknown
}

/// Fills in the topic ids, which are missing if all offsets of a group were requested.
fn add_ids(image: &MetadataImage, answer: &mut OffsetFetchResponseGroup) {
    for topic in answer.topics.iter_mut().filter(|topic| topic.topic_id.is_nil()) {
        topic.topic_id = image.topic(&topic.name).map(|known| known.id.0).unwrap_or_default();
    }
    // A topic that was just deleted has no id.
    answer.topics.retain(|topic| !topic.topic_id.is_nil());
}

/// The only group of a request before version 8.
fn only_group(body: OffsetFetchRequest) -> OffsetFetchRequestGroup {
    let topics = body.topics.map(|topics| {
        let topic = topics.into_iter().map(|topic| {
            OffsetFetchRequestTopics::default()
                .with_name(topic.name)
                .with_partition_indexes(topic.partition_indexes)
        });
        topic.collect()
    });
    OffsetFetchRequestGroup::default()
        .with_group_id(body.group_id)
        .with_member_id(None)
        .with_member_epoch(-1)
        .with_topics(topics)
}

/// The response before version 8.
fn single_response(
    requested: &OffsetFetchRequestGroup,
    answer: OffsetFetchResponseGroup,
    version: i16,
) -> OffsetFetchResponse {
    // Without a top-level error, each requested partition has to carry it.
    if answer.error_code != 0 && version < TOP_LEVEL_ERROR {
        let failed = |index: &i32| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(*index)
                .with_committed_offset(-1)
                .with_metadata(Some(text("")))
                .with_error_code(answer.error_code)
        };
        let topics = requested.topics.iter().flatten().map(|topic| {
            OffsetFetchResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(topic.partition_indexes.iter().map(failed).collect())
        });
        return OffsetFetchResponse::default().with_topics(topics.collect());
    }

    let topics = answer.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|p| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(p.partition_index)
                .with_committed_offset(p.committed_offset)
                .with_committed_leader_epoch(p.committed_leader_epoch)
                .with_metadata(p.metadata)
                .with_error_code(p.error_code)
        });
        OffsetFetchResponseTopic::default().with_name(topic.name).with_partitions(partitions.collect())
    });
    OffsetFetchResponse::default().with_topics(topics.collect()).with_error_code(answer.error_code)
}
