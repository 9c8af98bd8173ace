//! What each broker contributes to the status page.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use chronik_common::metrics::Space;
use chronik_common::version;
use chronik_coordinators::group::lag::{GroupLag, age_ms, records, uncommitted_records};
use chronik_core::metadata::MetadataImage;
use chronik_peer::message::monitoring::{BrokerReport, GroupReport, ProfileReport, TopicReport, WalReport};
use chronik_peer::{PeerRequest, PeerResponse};
use chronik_protocol::ids::BrokerId;

use crate::broker::Broker;
use crate::build_info;

/// The maximum number of topics in a report, which has the first ones by name.
pub const TOPICS_MAX: usize = 1000;
/// The maximum number of groups in a report, which has those with the largest lag.
const GROUPS_MAX: usize = 200;
const ANSWER_LIMIT: Duration = super::LAG_LIMIT.saturating_add(Duration::from_millis(500));

/// The report of any broker; `None` if it does not answer.
pub async fn of(broker: &Arc<Broker>, id: BrokerId) -> Option<BrokerReport> {
    if id == broker.config.broker_id {
        return Some(own(broker).await);
    }
    match super::ask(broker, id, PeerRequest::Report, ANSWER_LIMIT).await? {
        PeerResponse::Report(report) => Some(*report),
        _ => None,
    }
}

/// The report of this broker.
pub async fn own(broker: &Arc<Broker>) -> BrokerReport {
    let (lags, space) = super::measure(broker).await;
    let image = broker.metadata.image();

    let groups = lags.iter().flat_map(|lags| lags.groups.iter().map(|group| summary(group, lags.at_ms)));
    let mut groups: Vec<_> = groups.collect();
    groups.sort_by_key(|group| Reverse((group.lag_ms, group.lag_records, group.uncommitted_records)));
    let more_groups = groups.len().saturating_sub(GROUPS_MAX) + lags.map_or(0, |lags| lags.omitted);
    groups.truncate(GROUPS_MAX);

    BrokerReport {
        broker_id: broker.config.broker_id.0,
        version: version::VERSION.to_string(),
        commit: version::commit().to_string(),
        is_unoptimised: build_info::IS_UNOPTIMISED,
        is_disk_saturated: broker.logs.is_disk_saturated(),
        condition: Some(broker.condition()),
        topics: topics(broker, &image, space.as_deref()),
        disks: space.as_ref().map(|space| space.disks.clone()).unwrap_or_default(),
        groups,
        more_groups,
        profiles: profiles(broker, &image),
        tier: broker.tier_report(),
        wal: Some(wal(broker)),
    }
}

/// The topics for which this broker counts traffic.
fn topics(broker: &Broker, image: &MetadataImage, space: Option<&Space>) -> Vec<TopicReport> {
    let topics = image.topics().take(TOPICS_MAX).filter_map(|topic| {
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
        io_uring_groups: Some(metrics.io_uring_groups.get()),
        delayed_for_workers: metrics.delayed_for_workers.get(),
        delayed_for_producers: metrics.delayed_for_producers.get(),
        delayed_for_operations: metrics.delayed_for_operations.get(),
    }
}

fn summary(group: &GroupLag, now_ms: i64) -> GroupReport {
    GroupReport {
        id: group.id.clone(),
        state: group.state.to_string(),
        members: group.members,
        topics: group.topics.iter().map(|topic| topic.name.clone()).collect(),
        lag_records: records(group.partitions()),
        lag_ms: age_ms(group.partitions(), now_ms),
        uncommitted_records: uncommitted_records(group.partitions()),
    }
}
