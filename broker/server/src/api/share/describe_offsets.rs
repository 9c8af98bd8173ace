//! DescribeShareGroupOffsets (90): the start offsets of share groups, and their lag (KIP-1226).

use chronik_controller::ControllerError;
use chronik_coordinators::share::state::Progress;
use chronik_protocol::ids::TopicIdPartition;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as RequestedGroup;
use kafka_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as Group, DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic,
};
use kafka_protocol::messages::{
    ApiKey, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, TopicName,
};

use super::wire::WithLags;
use super::{admit, failed};
use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, Close, Reply, Request, Serve, Unchanged, name_of};
use crate::broker::Broker;
use crate::monitoring::lag::high_watermarks;

pub const API: Api =
    Api { key: ApiKey::DescribeShareGroupOffsets, min: 0, max: 1, serve: Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (Unchanged(body), access) = request.open::<Unchanged<DescribeShareGroupOffsetsRequest>>()?;
    let broker = request.broker.clone();
    request.later(async move {
        let (mut groups, mut found) = (Vec::new(), Vec::new());
        for requested in body.groups {
            let mut group = Group::default().with_group_id(requested.group_id.clone());
            let described =
                describe(&broker, &access, requested, &mut found).await.map(|topics| group.topics = topics);
            (group.error_code, group.error_message) = broker.error_fields(API.key, described);
            groups.push(group);
        }
        let ends =
            high_watermarks(&broker, Vec::from_iter(found.iter().flatten().map(|it| it.partition))).await;
        let lag = |it: Progress| Some((ends.get(&it.partition)? - it.start - it.done).max(0));
        let lags = found.into_iter().map(|progress| progress.and_then(lag).unwrap_or(-1));
        WithLags(DescribeShareGroupOffsetsResponse::default().with_groups(groups), lags.collect())
    })
}

/// Adds the progress of each described partition to `found`.
async fn describe(
    broker: &Broker,
    access: &Access,
    requested: RequestedGroup,
    found: &mut Vec<Option<Progress>>,
) -> Result<Vec<Topic>, ControllerError> {
    admit(broker, access, Operation::Describe, &requested.group_id)?;
    if requested.group_id.is_empty() {
        return Err(failed(ResponseError::InvalidGroupId));
    }
    let all = broker.shares.store.list(&requested.group_id).await.map_err(failed)?;
    let image = broker.metadata.image();
    let topics: Vec<(TopicName, Vec<i32>)> = match requested.topics {
        Some(topics) => topics.into_iter().map(|topic| (topic.topic_name, topic.partitions)).collect(),
        None => all
            .chunk_by(|a, b| a.partition.topic_id == b.partition.topic_id)
            .map(|of_topic| {
                (
                    name_of(&image, of_topic[0].partition.topic_id.0),
                    of_topic.iter().map(|it| it.partition.partition).collect(),
                )
            })
            .filter(|(name, _): &(TopicName, _)| {
                !name.is_empty() && access.allows(Operation::Describe, Resource::Topic(name))
            })
            .collect(),
    };
    let topics = topics.into_iter().map(|(name, indexes)| {
        let allowed = access.require(Operation::Describe, Resource::Topic(&name));
        let topic_id =
            image.topic(&name).filter(|_| allowed.is_ok()).map(|topic| topic.id).unwrap_or_default();
        let partitions = indexes.into_iter().map(|partition| {
            let at = all.binary_search_by_key(&TopicIdPartition { topic_id, partition }, |it| it.partition);
            let progress = at.ok().map(|at| all[at]).filter(|it| it.start >= 0);
            found.push(progress);
            let (code, message) = broker.error_fields(API.key, allowed.clone());
            Partition::default()
                .with_partition_index(partition)
                .with_start_offset(progress.map_or(-1, |it| it.start))
                .with_leader_epoch(progress.map_or(0, |it| it.leader_epoch.0.max(0)))
                .with_error_code(code)
                .with_error_message(message)
        });
        Topic::default().with_topic_id(topic_id.0).with_partitions(partitions.collect()).with_topic_name(name)
    });
    Ok(topics.collect())
}
