//! `GET /v1/topic` and `/v1/group`: what the status page shows when a topic or a group is opened.
//!
//! Names are in the query, since browsers change a path that contains a group's id such as `..`.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use chronik_base_protocol::ids::TopicIdPartition;
use chronik_cluster_peer::message::group_details::{GroupDetails, GroupResponse, PAGE_ROWS};
use chronik_cluster_peer::message::monitoring::{Filter, GroupReport};
use chronik_logic_data::flow::profile::WalProfile;
use chronik_logic_data::metadata::config::{ConfigSource, describe_topic};
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use chronik_server_kafka::broker::Broker;
use chronik_server_kafka::monitoring::{group_details, lag, progress};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::causes::{Problem, Silent};
use super::status::{PartitionStatus, TopicStatus, describe, reports, silent_brokers};
use super::{Admin, Failure, query};

#[derive(Deserialize)]
struct Parameters {
    name: String,
    /// Counts from 1.
    page: Option<NonZeroUsize>,
}

impl Parameters {
    fn page_index(&self) -> usize {
        self.page.map_or(0, |page| page.get() - 1)
    }
}

/// A topic with its settings, partitions and groups. What is unknown is null.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopicDetails {
    summary: TopicStatus,
    /// The fields of its WAL profile.
    profile: BTreeMap<&'static str, String>,
    settings: Vec<Setting>,
    /// One page of a hundred. Those with problems come first.
    partitions: Vec<TopicPartition>,
    /// The groups that read it, with their lag in this topic.
    groups: Vec<GroupReport>,
    /// How many others there are.
    more_groups: usize,
    /// The brokers that count as running, but do not answer. Their groups are missing.
    silent_brokers: Vec<i32>,
}

#[derive(Serialize, JsonSchema)]
struct Setting {
    name: String,
    value: Option<String>,
    /// `topic`, `broker` or `default`.
    source: &'static str,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct TopicPartition {
    #[serde(flatten)]
    state: PartitionStatus,
    start_offset: Option<i64>,
    high_watermark: Option<i64>,
    /// On its leader's disk.
    size_bytes: Option<u64>,
}

pub async fn topic(State(admin): State<Arc<Admin>>, uri: Uri) -> Result<Json<TopicDetails>, Failure> {
    let parameters: Parameters = query(&uri)?;
    let broker = admin.started()?;
    let image = broker.metadata.image();
    let topic = image.topic(&parameters.name).ok_or_else(|| Failure::no_topic(&parameters.name))?;

    let filter = Filter::Topic(parameters.name.clone());
    let reports = reports(broker, &filter).await;
    let silent = silent_brokers(&image, &reports);
    let partitions = partitions(broker, &image, &silent, topic, parameters.page_index()).await;

    Ok(Json(TopicDetails {
        summary: TopicStatus::of(&image, topic),
        profile: profile(&image, topic),
        settings: settings(&image, topic),
        partitions,
        silent_brokers: silent.iter().map(|id| id.0).collect(),
        more_groups: reports.iter().map(|report| report.more_groups).sum(),
        groups: reports.into_iter().flat_map(|report| report.groups).collect(),
    }))
}

fn profile(image: &MetadataImage, topic: &TopicImage) -> BTreeMap<&'static str, String> {
    let name = &*topic.config.wal_profile_name;
    let Some(profile) = image.wal_profiles().get(name) else { return BTreeMap::new() };
    let profile = WalProfile { weight: Some(profile.weight_as(name)), ..WalProfile::clone(profile) };
    WalProfile::FIELDS.into_iter().filter_map(|field| Some((field, profile.get(field)?))).collect()
}

fn settings(image: &MetadataImage, topic: &TopicImage) -> Vec<Setting> {
    let settings = describe_topic(image, &topic.name).into_iter().map(|entry| Setting {
        source: match entry.source {
            ConfigSource::DynamicTopic => "topic",
            ConfigSource::Default => "default",
            _ => "broker",
        },
        name: entry.name,
        value: entry.value,
    });
    settings.collect()
}

/// Only the leaders of this page are asked, and only about its partitions.
async fn partitions(
    broker: &Broker,
    image: &MetadataImage,
    silent: &Silent,
    topic: &TopicImage,
    page: usize,
) -> Vec<TopicPartition> {
    let mut all: Vec<_> = (0..)
        .zip(&topic.partitions)
        .map(|(index, p)| (topic, index, p, Problem::of(image, silent, topic, p)))
        .collect();
    all.sort_by_key(|(.., problem)| (problem.is_none(), *problem));
    let page = all.chunks(PAGE_ROWS).nth(page).unwrap_or_default();

    let id = |partition: i32| TopicIdPartition { topic_id: topic.id, partition };
    let online = page
        .iter()
        .filter(|(.., p, problem)| *problem != Some(Problem::Offline) && !silent.contains(&p.leader));
    let leaders: Vec<_> = online.map(|(_, index, p, _)| (id(*index), p.leader)).collect();
    let ids = leaders.iter().map(|(id, _)| *id).collect();
    let (offsets, sizes) = tokio::join!(lag::offsets(broker, ids), progress::replica_sizes(broker, leaders));

    let rows = page.iter().map(|&entry @ (_, index, p, _)| {
        let offsets = offsets.get(&id(index));
        TopicPartition {
            state: describe(entry),
            start_offset: offsets.map(|offsets| offsets.bounds.0),
            high_watermark: offsets.map(|offsets| offsets.high_watermark),
            size_bytes: sizes.get(&(id(index), p.leader)).copied(),
        }
    });
    rows.collect()
}

pub async fn group(State(admin): State<Arc<Admin>>, uri: Uri) -> Result<Json<GroupDetails>, Failure> {
    let parameters: Parameters = query(&uri)?;
    let broker = admin.started()?;

    let name = &parameters.name;
    match group_details::of(broker, name.clone(), parameters.page_index()).await {
        GroupResponse::Found(details) => Ok(Json(*details)),
        GroupResponse::Unknown => {
            Err(Failure::new(StatusCode::NOT_FOUND, format!("there is no group {name:?}")))
        }
        GroupResponse::NotLoaded => {
            Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, "the group's coordinator is not available"))
        }
    }
}
