//! What each broker contributes to the status page.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_monitoring::metrics::{Lags, Space};
use chronik_cluster_monitoring::version;
use chronik_cluster_peer::message::monitoring::{
    BrokerReport, Filter, GroupReport, ProfileReport, TopicReport, TrafficReport, WalReport,
};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_coordinators::group::Shard;
use chronik_logic_coordinators::group::lag::{GroupLag, TopicLag, age_ms, records, uncommitted_records};
use chronik_logic_data::metadata::MetadataImage;

use crate::broker::Broker;
use crate::build_info;

/// The maximum number of topics in a report, which has the first ones by name.
pub const TOPICS_MAX: usize = 1000;
/// The maximum number of groups in a report, which has those with the largest lag.
const GROUPS_MAX: usize = 200;
const ANSWER_LIMIT: Duration = super::LAG_LIMIT.saturating_add(Duration::from_millis(500));

/// The report of any broker; `None` if it does not answer.
pub async fn of(broker: &Arc<Broker>, id: BrokerId, filter: &Filter) -> Option<BrokerReport> {
    if id == broker.config.broker_id {
        return Some(own(broker, filter).await);
    }

    let request = if *filter == Filter::All {
        PeerRequest::Report
    } else {
        PeerRequest::FilteredReport(filter.clone())
    };
    match super::ask(broker, id, request, ANSWER_LIMIT).await? {
        PeerResponse::Report(report) => Some(*report),
        _ => None,
    }
}

/// The report of this broker.
pub async fn own(broker: &Arc<Broker>, filter: &Filter) -> BrokerReport {
    let (lags, space) = super::measure(broker).await;
    let image = broker.metadata.image();
    let (groups, more_groups) = match lags {
        Some(lags) => groups(broker, &lags, filter).await,
        None => (Vec::new(), 0),
    };

    BrokerReport {
        broker_id: broker.config.broker_id.0,
        version: version::VERSION.to_string(),
        commit: version::commit().to_string(),
        is_unoptimised: build_info::IS_UNOPTIMISED,
        is_disk_saturated: broker.logs.is_disk_saturated(),
        condition: broker.condition(),
        topics: topics(broker, &image, space.as_deref(), filter),
        traffic: traffic(broker, &image, filter),
        disks: space.as_ref().map(|space| space.disks.clone()).unwrap_or_default(),
        groups,
        more_groups,
        profiles: profiles(broker, &image),
        tier: broker.tier_report(),
        wal: wal(broker),
    }
}

fn is_included(group: &GroupLag, filter: &Filter) -> bool {
    filter.has_group(&group.id, group.topics.iter().map(|topic| topic.name.as_str()))
}

/// The groups with the greatest lag, and the number of the others.
async fn groups(broker: &Broker, lags: &Lags, filter: &Filter) -> (Vec<GroupReport>, usize) {
    let measured = lags.groups.iter().filter(|group| is_included(group, filter));
    let mut groups: Vec<_> = measured.map(|group| summary(group, filter, lags.at_ms)).collect();
    groups.sort_by_key(|group| Reverse((group.lag_ms, group.lag_records, group.uncommitted_records)));
    let mut total = groups.len();

    if lags.omitted > 0 {
        let Unmeasured { first, count, .. } = unmeasured(broker, lags, filter).await;
        let without_lag = |group: &GroupLag| GroupReport {
            lag_records: None,
            lag_ms: None,
            uncommitted_records: None,
            ..summary(group, filter, lags.at_ms)
        };
        groups.extend(first.iter().map(without_lag));
        total += count;
    }

    groups.truncate(GROUPS_MAX);
    let more = total - groups.len();
    (groups, more)
}

/// The search for the groups beyond the limit of series.
struct Unmeasured {
    filter: Filter,
    measured: HashSet<String>,
    first: Vec<GroupLag>,
    count: usize,
}

async fn unmeasured(broker: &Broker, lags: &Lags, filter: &Filter) -> Unmeasured {
    let measured = lags.groups.iter().map(|group| group.id.clone()).collect();
    let search = Unmeasured { filter: filter.clone(), measured, first: Vec::new(), count: 0 };
    let add_groups = |shard: &Shard, search: &mut Unmeasured| {
        let before = search.first.len();
        let others = shard.outlines().filter(|group| !search.measured.contains(&group.id));
        search.first.extend(others.filter(|group| is_included(group, &search.filter)));
        search.count += search.first.len() - before;

        // Abandoned groups must not displace those with members.
        search.first.sort_by_key(|group| Reverse(group.members));
        search.first.truncate(GROUPS_MAX);
    };
    broker.groups.fold(search, add_groups).await
}

/// The topics for which this broker counts traffic.
fn topics(
    broker: &Broker,
    image: &MetadataImage,
    space: Option<&Space>,
    filter: &Filter,
) -> Vec<TopicReport> {
    let topics =
        image.topics().filter(|topic| filter.has_topic(&topic.name)).take(TOPICS_MAX).filter_map(|topic| {
            let traffic = broker.metrics.storage.traffic.existing(topic.id)?;
            Some(TopicReport {
                name: topic.name.to_string(),
                size_bytes: space.and_then(|space| space.topics.get(&topic.id).copied()),
                produced_records: traffic.produced.records(),
                fetched_records: traffic.fetched.records(),
            })
        });
    topics.collect()
}

fn traffic(broker: &Broker, image: &MetadataImage, filter: &Filter) -> TrafficReport {
    let topics = image.topics().filter(|topic| filter.has_topic(&topic.name));
    let mut sums = TrafficReport::default();
    for traffic in topics.filter_map(|topic| broker.metrics.storage.traffic.existing(topic.id)) {
        sums.produced_records += traffic.produced.records();
        sums.fetched_records += traffic.fetched.records();
    }
    sums
}

/// The WAL profiles with which this broker has written.
fn profiles(broker: &Broker, image: &MetadataImage) -> Vec<ProfileReport> {
    let profiles = image.wal_profiles().keys().filter_map(|name| {
        let profile = broker
            .metrics
            .storage
            .existing_profile(name)
            .filter(|profile| profile.group_records.count() > 0)?;
        Some(ProfileReport {
            name: name.to_string(),
            group_records: profile.group_records.buckets(),
            flush_seconds: profile.stages.flush.buckets(),
            produce_seconds: profile.produce.buckets(),
        })
    });
    profiles.collect()
}

fn wal(broker: &Broker) -> WalReport {
    let chosen = broker.identity.wal_mode.load();
    let metrics = broker.metrics.storage.wal("data");
    WalReport {
        flush_mode: chosen.mode.flush.to_string(),
        in_flight: chosen.mode.in_flight,
        mode_reason: chosen.reason.clone(),
        groups: metrics.groups.get(),
        io_uring_groups: metrics.io_uring_groups.get(),
        delayed_for_workers: metrics.delayed_for_workers.get(),
        delayed_for_producers: metrics.delayed_for_producers.get(),
        delayed_for_operations: metrics.delayed_for_operations.get(),
    }
}

pub(super) fn summary(group: &GroupLag, filter: &Filter, now_ms: i64) -> GroupReport {
    let is_counted = |topic: &&TopicLag| !matches!(filter, Filter::Topic(name) if *name != topic.name);
    let partitions = || group.topics.iter().filter(is_counted).flat_map(|topic| &topic.partitions);
    // A share group also has no topics if the share coordinator has not answered.
    let is_known = !group.is_share_group || !group.topics.is_empty();
    GroupReport {
        id: group.id.clone(),
        state: group.state.to_string(),
        members: group.members,
        topics: group.topics.iter().map(|topic| topic.name.clone()).collect(),
        lag_records: records(partitions()).filter(|_| is_known),
        lag_ms: age_ms(partitions(), now_ms).filter(|_| is_known),
        uncommitted_records: uncommitted_records(partitions()),
    }
}
