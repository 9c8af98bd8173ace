//! One group for the status page: which partitions and members hold its lag.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::TopicIdPartition;
use chronik_cluster_peer::message::group_details::{
    GroupDetails, GroupPartition, GroupResponse, MemberLag, MemberName, PAGE_ROWS, Rebalance,
};
use chronik_cluster_peer::message::monitoring::Filter;
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_coordinators::group::lag::{GroupLag, PartitionLag, records, uncommitted_records};
use chronik_logic_coordinators::group::{Answer, AssignedMember, Call};
use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::messages::GroupId;
use kafka_protocol::protocol::StrBytes;
use tokio::time::timeout;

use super::{LAG_LIMIT, lag, report};
use crate::broker::Broker;

const MEMBERS_MAX: usize = 500;
/// A group beyond the limit of series is measured after the others.
const ANSWER_LIMIT: Duration = LAG_LIMIT.saturating_mul(2);
/// The coordinator answers only once its earlier records are committed.
const REBALANCE_LIMIT: Duration = Duration::from_millis(500);

/// Asks the group's coordinator. `page` counts from 0.
pub async fn of(broker: &Arc<Broker>, id: String, page: usize) -> GroupResponse {
    let image = broker.metadata.image();
    let partition = image.topic(OFFSETS_TOPIC).zip(broker.groups.partition_of(&id));
    let Some(partition) = partition.and_then(|(topic, index)| topic.partition(index)) else {
        return GroupResponse::Unknown;
    };

    if partition.leader == broker.config.broker_id {
        return own(broker, id, page).await;
    }
    match super::ask(broker, partition.leader, PeerRequest::Group { id, page }, ANSWER_LIMIT).await {
        Some(PeerResponse::Group(response)) => response,
        _ => GroupResponse::NotLoaded,
    }
}

/// Describes a group that this broker coordinates.
pub async fn own(broker: &Arc<Broker>, id: String, page: usize) -> GroupResponse {
    let id = StrBytes::from_string(id);
    let key = id.clone();
    let Some(found) = broker.groups.inspect_at(&id, move |shard| shard.members_of(&key)).await else {
        return GroupResponse::NotLoaded;
    };
    let Some((group_type, members)) = found else { return GroupResponse::Unknown };
    let (lag, last_rebalance) = tokio::join!(lag_of(broker, &id), last_rebalance(broker, &id));
    let Some((group, at_ms)) = lag else { return GroupResponse::Unknown };

    let image = broker.metadata.image();
    let mut rows = rows(&group, &image);
    let member_lags = member_lags(&members, &rows);
    rows.sort_by_key(|row| Reverse(row.lag.records().max(uncommitted_records(once(row.lag)))));

    let details = GroupDetails {
        summary: report::summary(&group, &Filter::All, at_ms),
        group_type: group_type.to_string(),
        coordinator: broker.config.broker_id.0,
        last_rebalance,
        members: member_lags,
        partitions: partitions(rows.chunks(PAGE_ROWS).nth(page).unwrap_or_default(), &members, at_ms),
        partition_count: rows.len(),
    };
    GroupResponse::Found(Box::new(details))
}

/// With the time of its measurement.
async fn lag_of(broker: &Arc<Broker>, id: &StrBytes) -> Option<(GroupLag, i64)> {
    let (lags, _) = super::measure(broker).await;
    if let Some(lags) = lags
        && let Some(group) = lags.groups.iter().find(|group| group.id == id.as_str())
    {
        return Some((group.clone(), lags.at_ms));
    }
    Some((lag::measure_one(broker, id).await?, now_ms()))
}

async fn last_rebalance(broker: &Broker, id: &StrBytes) -> Option<Rebalance> {
    let pending = broker.groups.call(id, Call::LastRebalance(GroupId(id.clone())));
    let Ok(Ok(Ok(Answer::LastRebalance(last)))) = timeout(REBALANCE_LIMIT, pending).await else {
        return None;
    };
    last.map(|last| Rebalance { age_ms: last.age_ms, cause: last.cause })
}

struct Row<'a> {
    topic: &'a str,
    /// `None` if the topic has been deleted.
    id: Option<TopicIdPartition>,
    lag: &'a PartitionLag,
}

fn rows<'a>(group: &'a GroupLag, image: &MetadataImage) -> Vec<Row<'a>> {
    let mut rows = Vec::new();
    for topic in &group.topics {
        let topic_id = image.topic(&topic.name).map(|topic| topic.id);
        rows.extend(topic.partitions.iter().map(|lag| Row {
            topic: &topic.name,
            id: topic_id.map(|topic_id| TopicIdPartition { topic_id, partition: lag.index }),
            lag,
        }));
    }
    rows
}

fn name_of(member: &AssignedMember) -> MemberName {
    MemberName {
        id: member.id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        host: member.client_host.trim_start_matches('/').to_string(),
    }
}

fn member_lags(members: &[AssignedMember], rows: &[Row<'_>]) -> Vec<MemberLag> {
    let by_id: HashMap<_, _> = rows.iter().filter_map(|row| Some((row.id?, row.lag))).collect();
    let lags = members.iter().map(|member| {
        let partitions = || member.partitions.iter().filter_map(|id| by_id.get(id).copied());
        (member, records(partitions()), uncommitted_records(partitions()))
    });
    let mut lags: Vec<_> = lags.collect();
    lags.sort_by_key(|(_, lag, uncommitted)| Reverse(*lag.max(uncommitted)));

    let first =
        lags.into_iter().take(MEMBERS_MAX).map(|(member, lag_records, uncommitted_records)| MemberLag {
            member: name_of(member),
            partitions: member.partitions.len(),
            lag_records,
            uncommitted_records,
        });
    first.collect()
}

fn partitions(page: &[Row<'_>], members: &[AssignedMember], at_ms: i64) -> Vec<GroupPartition> {
    let mut consumers: HashMap<TopicIdPartition, Vec<&AssignedMember>> =
        page.iter().filter_map(|row| Some((row.id?, Vec::new()))).collect();
    for member in members {
        for id in &member.partitions {
            consumers.entry(*id).and_modify(|consumers| consumers.push(member));
        }
    }

    let partition = |row: &Row<'_>| {
        let consumers = row.id.and_then(|id| consumers.get(&id)).map_or(&[][..], Vec::as_slice);
        GroupPartition {
            topic: row.topic.to_string(),
            partition: row.lag.index,
            committed_offset: row.lag.committed,
            high_watermark: row.lag.unread.map(|unread| unread.high_watermark),
            lag_records: row.lag.records(),
            lag_ms: row.lag.age_ms(at_ms),
            uncommitted_records: uncommitted_records(once(row.lag)),
            member: consumers.first().map(|member| name_of(member)),
            member_count: consumers.len(),
        }
    };
    page.iter().map(partition).collect()
}
