//! DescribeShareGroupOffsets (90): the start offsets of share groups, and their lag (KIP-1226).

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_cluster_coordinators::coordinator::Answered;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::share::state::Progress;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::outdated_offsets::OUTDATED_OFFSETS_TAG;
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as RequestedGroup;
use kafka_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as Group, DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic,
};
use kafka_protocol::messages::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, TopicName,
};

use super::failed;
use crate::api::access::{Access, Operation, Resource};
use crate::api::repeats::limit_repeats_by;
use crate::api::{Api, ApiKey, Close, Reply, Request, Serve, name_of};
use crate::broker::Broker;
use crate::monitoring::lag::offsets;

pub const API: Api =
    Api { key: ApiKey::DescribeShareGroupOffsets, min: 0, max: 1, serve: Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeShareGroupOffsetsRequest>()?;
    let broker = request.broker.clone();
    request.later(async move {
        let may_be_outdated = body.unknown_tagged_fields.contains_key(&OUTDATED_OFFSETS_TAG);
        let routes =
            if may_be_outdated { Routes::new() } else { confirm_routes(&broker, &body.groups).await };

        let mut groups = Vec::new();
        let mut found = Vec::new();
        for requested in
            limit_repeats_by(body.groups, |group| group.topics.is_none().then(|| group.group_id.clone()))
        {
            let mut group = Group::default().with_group_id(requested.group_id.clone());
            let described = describe(&broker, &access, &routes, requested, &mut found)
                .await
                .map(|topics| group.topics = topics);
            (group.error_code, group.error_message) = broker.error_fields(API.key, described);
            groups.push(group);
        }

        let topics = groups.iter_mut().flat_map(|group| &mut group.topics);
        for (partition, lag) in topics.flat_map(|topic| &mut topic.partitions).zip(lags(&broker, found).await)
        {
            partition.lag = lag;
        }
        DescribeShareGroupOffsetsResponse::default().with_groups(groups)
    })
}

/// By partition of the state topic, whether this broker knows its current leader. The key is `None` if it knows no such topic.
type Routes = BTreeMap<Option<i32>, Answered<()>>;

/// A deposed share coordinator would answer with outdated offsets, which links and tools may copy.
async fn confirm_routes(broker: &Broker, groups: &[RequestedGroup]) -> Routes {
    let coordinator = &broker.shares.store.coordinator;
    let shards: BTreeSet<Option<i32>> =
        groups.iter().map(|group| coordinator.partition_of(&group.group_id)).collect();
    let confirmed = join_all(shards.iter().map(|shard| coordinator.confirm_route(*shard))).await;
    shards.into_iter().zip(confirmed).collect()
}

/// The number of records that each partition has yet to deliver; -1 if its start or its end is unknown.
async fn lags(broker: &Broker, found: Vec<Option<Progress>>) -> Vec<i64> {
    let partitions = found.iter().flatten().map(|progress| progress.partition).collect();
    let ends = offsets(broker, partitions).await;
    let lag = |progress: Progress| {
        let end = ends.get(&progress.partition)?.high_watermark;
        Some((end - progress.start - progress.done).max(0))
    };
    found.into_iter().map(|progress| progress.and_then(lag).unwrap_or(-1)).collect()
}

/// Describes the topics of one group. Adds the progress of each partition to `found`, in the order of the response.
async fn describe(
    broker: &Broker,
    access: &Access,
    routes: &Routes,
    requested: RequestedGroup,
    found: &mut Vec<Option<Progress>>,
) -> Result<Vec<Topic>, ControllerError> {
    access.require(Operation::Describe, Resource::Group(&requested.group_id))?;
    if requested.group_id.is_empty() {
        return Err(failed(ResponseError::InvalidGroupId));
    }

    let store = &broker.shares.store;
    if let Some(confirmed) =
        routes.get(&None).or_else(|| routes.get(&store.coordinator.partition_of(&requested.group_id)))
    {
        let why = "Neither a controller nor its followers confirm that the share coordinator still leads.";
        confirmed.map_err(|error| ControllerError::new(error, why))?;
    }
    let stored = store.list(&requested.group_id).await.map_err(failed)?;
    let image = broker.metadata.image();
    let wanted = match requested.topics {
        Some(topics) => topics.into_iter().map(|topic| (topic.topic_name, topic.partitions)).collect(),
        None => visible_topics(access, &image, &stored),
    };

    let mut topics = Vec::with_capacity(wanted.len());
    for (name, indexes) in wanted {
        let allowed = access.require(Operation::Describe, Resource::Topic(&name));
        // A topic that the client may not describe gets the nil id, for which nothing is stored.
        let topic_id =
            image.topic(&name).filter(|_| allowed.is_ok()).map(|topic| topic.id).unwrap_or_default();

        let mut partitions = Vec::with_capacity(indexes.len());
        for index in indexes {
            let progress = progress_of(&stored, TopicIdPartition { topic_id, partition: index });
            found.push(progress);
            let (code, message) = broker.error_fields(API.key, allowed.clone());
            partitions.push(partition(index, progress).with_error_code(code).with_error_message(message));
        }
        topics.push(
            Topic::default().with_topic_id(topic_id.0).with_topic_name(name).with_partitions(partitions),
        );
    }
    Ok(topics)
}

/// The stored partitions by topic, without the topics that no longer exist or that the client may not describe.
fn visible_topics(access: &Access, image: &MetadataImage, stored: &[Progress]) -> Vec<(TopicName, Vec<i32>)> {
    let mut topics = Vec::new();
    for of_topic in stored.chunk_by(|a, b| a.partition.topic_id == b.partition.topic_id) {
        let name = name_of(image, of_topic[0].partition.topic_id.0);
        if !name.is_empty() && access.allows(Operation::Describe, Resource::Topic(&name)) {
            topics.push((name, of_topic.iter().map(|progress| progress.partition.partition).collect()));
        }
    }
    topics
}

/// `None` if the partition has no start offset yet. `stored` is sorted by partition.
fn progress_of(stored: &[Progress], id: TopicIdPartition) -> Option<Progress> {
    let at = stored.binary_search_by_key(&id, |progress| progress.partition).ok()?;
    Some(stored[at]).filter(|progress| progress.start >= 0)
}

fn partition(index: i32, progress: Option<Progress>) -> Partition {
    Partition::default()
        .with_partition_index(index)
        .with_start_offset(progress.map_or(-1, |progress| progress.start))
        .with_leader_epoch(progress.map_or(0, |progress| progress.leader_epoch.0.max(0)))
}
