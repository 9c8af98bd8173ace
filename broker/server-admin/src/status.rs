//! `GET /v1/status`: the first screen of the status page.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_peer::message::monitoring::{BrokerReport, Filter};
use chronik_logic_controller::Quorum;
use chronik_logic_data::balance::BalancePlan;
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::health::{self, BrokerFacts, ClusterFacts};
use chronik_logic_data::link::status::{Lag, LinkStatus, State as LinkState};
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::metadata::{MetadataImage, PartitionImage, TopicImage};
use chronik_server_kafka::broker::Broker;
use chronik_server_kafka::monitoring::report::{self, TOPICS_MAX};
use futures::future::{OptionFuture, join_all};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::balance::advice;
use super::causes::{Cause, Causes, Problem, Silent};
use super::{Admin, Cluster, Failure, query};

/// The maximum length of each list of partitions.
const PARTITIONS_MAX: usize = 100;

/// The cluster according to this broker's metadata, and what each broker reports.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    broker_id: i32,
    cluster: Cluster,
    /// Why the cluster is not healthy, as `chronik cluster health` lists it.
    problems: Vec<health::Problem>,
    /// What an administrator must know, although it does not make the cluster unhealthy.
    notices: Vec<health::Notice>,
    /// The partitions with a leader whose state is unknown, since a broker in their ISR does not answer.
    unknown_partitions: usize,
    /// The voters that are known to have all committed metadata.
    caught_up_voters: Vec<i32>,
    /// All partitions that have a problem, summed up by its cause. The worst come first.
    causes: Vec<Cause>,
    /// The hundred partitions with the worst problems, those of internal topics last.
    attention: Vec<PartitionStatus>,
    attention_count: usize,
    /// The first hundred partitions whose replicas are being moved.
    moves: Vec<PartitionStatus>,
    /// The first thousand topics that match the filter.
    topics: Vec<TopicStatus>,
    /// The number of all that match it.
    topic_count: usize,
    links: Vec<LinkSummary>,
    /// What the active controller advises, with the first hundred moves. Null with `chronik.balance=off`, and for a single broker.
    balance: Option<BalancePlan>,
    /// The reports of the brokers that have answered.
    reports: Vec<BrokerReport>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct LinkSummary {
    name: String,
    source: String,
    state: LinkState,
    topics: usize,
    lag: Lag,
    /// The first problem or warning.
    problem: Option<String>,
}

impl LinkSummary {
    fn of(link: LinkStatus) -> LinkSummary {
        let problem =
            link.all_problems().chain(link.warnings()).next().filter(|_| link.state != LinkState::Promoted);
        LinkSummary {
            problem,
            state: link.state,
            topics: link.topics.len(),
            lag: link.lag,
            name: link.name,
            source: link.spec.source,
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct PartitionStatus {
    topic: String,
    partition: i32,
    /// `offline`, `unknown`, `under-min-isr`, `under-replicated`, or in a cluster of several brokers `at-risk`.
    problem: Option<&'static str>,
    leader: Option<i32>,
    /// The replicas; during a reassignment, the original ones.
    replicas: Vec<i32>,
    /// The replicas after the reassignment.
    target: Vec<i32>,
    isr: Vec<i32>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct TopicStatus {
    name: String,
    internal: bool,
    partitions: usize,
    /// The lowest replication factor among the topic's partitions.
    replicas: usize,
    wal_profile: String,
    /// The size of its records in the tier. Null if it does not use the tier.
    tier_bytes: Option<u64>,
}

impl TopicStatus {
    pub fn of(image: &MetadataImage, topic: &TopicImage) -> TopicStatus {
        TopicStatus {
            name: topic.name.to_string(),
            internal: topic.is_internal,
            partitions: topic.partitions.len(),
            replicas: topic.partitions.iter().map(|p| p.original().len()).min().unwrap_or(0),
            wal_profile: topic.config.wal_profile_name.to_string(),
            tier_bytes: image.tier().bytes_of(topic.id),
        }
    }
}

fn ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|id| id.0).collect()
}

/// A partition with its topic, number and problem.
type PartitionEntry<'a> = (&'a TopicImage, i32, &'a PartitionImage, Option<Problem>);

pub(super) fn describe((topic, partition, p, problem): PartitionEntry<'_>) -> PartitionStatus {
    PartitionStatus {
        topic: topic.name.to_string(),
        partition,
        problem: problem.map(Problem::name),
        leader: (p.leader != NO_LEADER).then_some(p.leader.0),
        replicas: ids(p.original()),
        target: ids(p.target()),
        isr: ids(&p.isr),
    }
}

fn partitions<'a>(image: &'a MetadataImage, silent: &'a Silent) -> impl Iterator<Item = PartitionEntry<'a>> {
    image.topics().flat_map(move |topic| {
        let entry = move |(index, p)| (&**topic, index, p, Problem::of(image, silent, topic, p));
        (0..).zip(&topic.partitions).map(entry)
    })
}

fn broker_facts(image: &MetadataImage, reports: &[BrokerReport]) -> Vec<BrokerFacts> {
    let facts = image.brokers().values().map(|broker| {
        let report = reports.iter().find(|report| report.broker_id == broker.broker_id.0);
        BrokerFacts::new(broker, report.map(|report| report.condition))
    });
    facts.collect()
}

pub(super) fn silent_brokers(image: &MetadataImage, reports: &[BrokerReport]) -> Silent {
    let silent = broker_facts(image, reports).into_iter().filter(BrokerFacts::is_silent);
    silent.map(|facts| BrokerId(facts.id)).collect()
}

fn cluster_facts(
    image: &MetadataImage,
    cluster: &Cluster,
    quorum: &Quorum,
    reports: &[BrokerReport],
    unknown_partitions: usize,
) -> ClusterFacts {
    // Without a majority, nobody takes the place of a dead controller, and this broker still names it.
    let has_answered = |id: i32| !quorum.is_uncertain || reports.iter().any(|report| report.broker_id == id);
    ClusterFacts {
        has_controller: cluster.controller_id.is_some_and(has_answered),
        voters: Some(quorum.size(image)),
        feature_levels: health::FeatureLevels { current: image.feature_level(), supported: FEATURE_LEVEL },
        brokers: broker_facts(image, reports),
        offline_partitions: cluster.partitions.offline,
        unknown_partitions,
        partitions_under_min_isr: cluster.partitions.under_min_isr,
        under_replicated_partitions: cluster.partitions.under_replicated,
    }
}

/// The reports of the brokers that answer.
pub(super) async fn reports(broker: &Arc<Broker>, filter: &Filter) -> Vec<BrokerReport> {
    let brokers: Vec<BrokerId> = broker.metadata.image().brokers().keys().copied().collect();
    join_all(brokers.into_iter().map(|id| report::of(broker, id, filter)))
        .await
        .into_iter()
        .flatten()
        .collect()
}

#[derive(Deserialize)]
struct Parameters {
    #[serde(default)]
    filter: String,
}

pub async fn status(State(admin): State<Arc<Admin>>, uri: Uri) -> Result<Json<Status>, Failure> {
    let broker = admin.started()?;
    let text = query::<Parameters>(&uri)?.filter.trim().to_lowercase();
    let filter = if text.is_empty() { Filter::All } else { Filter::Text(text) };

    let reports = reports(broker, &filter);
    let links = OptionFuture::from(broker.links.as_ref().map(|links| links.statuses()));
    // Each of these may wait for other brokers, so they are asked at the same time.
    let (reports, quorum, links, balance) =
        tokio::join!(reports, broker.metadata.quorum(), links, advice(broker));
    let balance = balance.filter(|advice| advice.mode != "off");
    let image = broker.metadata.image();
    let cluster = Cluster::of(broker);

    let silent = silent_brokers(&image, &reports);
    let mut attention: Vec<_> =
        partitions(&image, &silent).filter(|(.., problem)| problem.is_some()).collect();
    attention.sort_by_key(|(topic, .., problem)| (*problem, topic.is_internal));
    let mut causes = Causes::default();
    for &(topic, _, partition, problem) in &attention {
        if let Some(problem) = problem {
            causes.add(&image, &silent, topic, partition, problem);
        }
    }

    let unknown_partitions =
        attention.iter().filter(|(.., problem)| *problem == Some(Problem::Unknown)).count();
    let moves = partitions(&image, &silent).filter(|(_, _, p, _)| p.reassignment.is_some());
    let topics = || image.topics().filter(|topic| filter.has_topic(&topic.name));
    let facts = cluster_facts(&image, &cluster, &quorum, &reports, unknown_partitions);
    let status = Status {
        broker_id: broker.config.broker_id.0,
        problems: facts.problems(),
        notices: facts.notices(),
        unknown_partitions,
        cluster,
        caught_up_voters: ids(&quorum.caught_up),
        causes: causes.worst_first(),
        attention_count: attention.len(),
        attention: attention.into_iter().take(PARTITIONS_MAX).map(describe).collect(),
        moves: moves.take(PARTITIONS_MAX).map(describe).collect(),
        topics: topics().take(TOPICS_MAX).map(|topic| TopicStatus::of(&image, topic)).collect(),
        topic_count: topics().count(),
        links: links.into_iter().flatten().map(LinkSummary::of).collect(),
        balance,
        reports,
    };
    Ok(Json(status))
}
