//! What is in the tier, accepting its losses, and bringing deleted topics back from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use chronik_base_protocol::ids::{TopicIdPartition, kafka_text};
use chronik_cluster_peer::message::monitoring::Filter;
use chronik_cluster_peer::message::monitoring::TierReport;
use chronik_logic_controller::{BrokerAnswer, BrokerRequest, TierChange, require_level};
use chronik_logic_data::feature_level::TIER_LOSSES_LEVEL;
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use chronik_logic_data::tier::{Loss, LossKind, TierOp, losses};
use chronik_server_kafka::monitoring::report;
use futures::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::audit::Details;
use super::maintenance::{ask, parse_body};
use super::{Admin, Failure};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TierStatus {
    /// By broker id. Null for a broker that has no tier, or does not answer.
    pub brokers: BTreeMap<i32, Option<TierReport>>,
    pub topics: Vec<TieredTopic>,
    /// The first hundred losses of records that cannot be uploaded, those that are not accepted first.
    #[serde(default)]
    pub gaps: Vec<String>,
    /// The number of partitions that keep deleted records until the recovery point has passed their deletion.
    #[serde(default)]
    pub pending_deletions: usize,
    /// The deleted topics that can still be restored.
    pub deleted_topics: Vec<DeletedTopicView>,
    /// The id of the cluster from which this one was restored.
    pub restored_from: Option<String>,
    /// After a restore to an earlier time: the partitions for which the brokers or their newest backup still need objects of that cluster.
    pub uncopied_partitions: Option<usize>,
    /// After a restore to an earlier time: until when retention and compaction spare the restored records, in milliseconds since 1970.
    pub cleanup_paused_until_ms: Option<i64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ResumedCleanup {
    /// False if the request has changed nothing.
    pub was_paused: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TieredTopic {
    pub name: String,
    pub partitions: usize,
    /// `tiered`, `backup` for a compacted topic, or `stopped` without uploads.
    pub mode: String,
    pub size_bytes: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletedTopicView {
    pub id: String,
    pub name: String,
    pub partitions: usize,
    pub size_bytes: u64,
    /// When it was deleted, and when its grace period ends, in milliseconds since 1970. Null until the controller has recorded the time.
    pub deleted_ms: Option<i64>,
    pub expires_ms: Option<i64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TieredPartition {
    pub partition: i32,
    /// The first offset in the tier, and the one after the last.
    pub start: i64,
    pub end: i64,
    pub size_bytes: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UndeleteRequest {
    /// The id of the deleted topic.
    pub id: String,
    /// The name of the restored topic.
    pub name: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcceptLossRequest {
    pub topic: String,
    pub partition: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct AcceptedLoss {
    /// What consumers skip from now on. Null if the partition had no loss to accept.
    pub description: Option<String>,
}

pub async fn status(State(admin): State<Arc<Admin>>) -> Result<Json<TierStatus>, Failure> {
    let broker = admin.started()?;
    let image = broker.metadata.image();
    let report_of = async |id| (id, report::of(broker, id, &Filter::All).await);
    let reports = join_all(image.brokers().keys().copied().map(report_of)).await;
    let brokers: BTreeMap<i32, Option<TierReport>> =
        reports.into_iter().map(|(id, report)| (id.0, report.and_then(|report| report.tier))).collect();

    let grace_ms: i64 = settings::TIER_GRACE_PERIOD_MS.get(&image);
    let uncopied_partitions = uncopied_partitions(&image, &brokers);
    let states = image.tier().states.iter().filter(|(id, _)| image.topic_by_id(id.topic_id).is_some());
    let pending_deletions = states.filter(|(_, state)| state.pending_start.is_some()).count();
    let mut losses: Vec<Loss<'_>> = losses(&image).collect();
    losses.sort_by_key(|loss| loss.kind == LossKind::Accepted);

    Ok(Json(TierStatus {
        brokers,
        topics: image.topics().filter_map(|topic| tiered_topic(&image, topic)).collect(),
        gaps: losses.iter().take(100).map(Loss::to_string).collect(),
        pending_deletions,
        deleted_topics: deleted_topics(&image, grace_ms),
        restored_from: image.tier().restore.as_ref().map(|restore| restore.cluster_id.clone()),
        uncopied_partitions,
        cleanup_paused_until_ms: image.tier().cleanup_paused_ms().map(|ms| ms.saturating_add(grace_ms)),
    }))
}

/// `None` if the topic does not use the tier.
fn tiered_topic(image: &MetadataImage, topic: &TopicImage) -> Option<TieredTopic> {
    let mode = if !topic.config.tier.uploads {
        "stopped"
    } else if topic.config.cleanup.compact {
        "backup"
    } else {
        "tiered"
    };
    Some(TieredTopic {
        size_bytes: image.tier().bytes_of(topic.id)?,
        name: topic.name.to_string(),
        partitions: topic.partitions.len(),
        mode: mode.to_string(),
    })
}

fn deleted_topics(image: &MetadataImage, grace_ms: i64) -> Vec<DeletedTopicView> {
    let deleted = image.tier().deleted_topics.iter().filter(|(_, topic)| !topic.is_expired);
    let views = deleted.map(|(id, topic)| DeletedTopicView {
        id: kafka_text(id.0),
        name: topic.name.clone(),
        partitions: topic.partitions,
        size_bytes: image.tier().bytes_of(*id).unwrap_or(0),
        deleted_ms: topic.deleted_ms,
        expires_ms: topic.deleted_ms.map(|ms| ms.saturating_add(grace_ms)),
    });
    views.collect()
}

/// See [`TierStatus::uncopied_partitions`].
fn uncopied_partitions(image: &MetadataImage, brokers: &BTreeMap<i32, Option<TierReport>>) -> Option<usize> {
    // Until the controller has written a backup, the newest one may need the source for all partitions.
    let in_backup = brokers.values().flatten().find_map(|report| report.uncopied_partitions);
    match image.tier().uncopied_partitions(image.cluster_id()) {
        Some(0) => in_backup.or(Some(image.tier().states.size())),
        on_brokers => on_brokers,
    }
}

pub async fn partitions(
    State(admin): State<Arc<Admin>>,
    Path(name): Path<String>,
) -> Result<Json<Vec<TieredPartition>>, Failure> {
    let image = admin.started()?.metadata.image();
    let unknown = || Failure::no_topic(&name);
    let partitions = image.tier().states_of(image.topic(&name).ok_or_else(unknown)?.id).map(|(id, state)| {
        TieredPartition {
            partition: id.partition,
            start: state.start,
            end: state.end(),
            size_bytes: state.bytes(),
        }
    });
    Ok(Json(partitions.collect()))
}

pub async fn resume_cleanup(State(admin): State<Arc<Admin>>) -> Result<Json<ResumedCleanup>, Failure> {
    let broker = admin.started()?;
    let was_paused = broker.metadata.image().tier().cleanup_paused_ms().is_some();
    if was_paused {
        ask(broker, BrokerRequest::ResumeCleanup).await?;
        tracing::info!("retention and compaction apply to the restored records, as requested");
    }
    Ok(Json(ResumedCleanup { was_paused }))
}

pub async fn accept_loss(
    State(admin): State<Arc<Admin>>,
    body: Bytes,
) -> Result<(Extension<Details>, Json<AcceptedLoss>), Failure> {
    let broker = admin.started()?;
    let request: AcceptLossRequest = parse_body(&body, "a topic and a partition")?;
    // The loss may have been recorded a moment ago.
    ask(broker, BrokerRequest::CatchUp).await?;
    let image = broker.metadata.image();
    require_level(&image, TIER_LOSSES_LEVEL, "Accepting a loss in the tier")?;

    let topic = image.topic(&request.topic).ok_or_else(|| Failure::no_topic(&request.topic))?;
    let id = TopicIdPartition { topic_id: topic.id, partition: request.partition };
    let Some(partition) = image.partition(id) else {
        let why = format!("the topic {:?} has no partition {}", request.topic, request.partition);
        return Err(Failure::new(StatusCode::NOT_FOUND, why));
    };
    let details = Extension(Details(serde_json::json!(request)));
    let Some(offsets) = image.tier().states.get(&id).and_then(|state| state.unaccepted_loss()) else {
        return Ok((details, Json(AcceptedLoss { description: None })));
    };

    // Changes of the tier are made in the name of the partition's leader.
    let op = TierOp::AcceptLoss(offsets.clone());
    let changes = vec![TierChange { partition: id, leader_epoch: partition.leader_epoch, op }];
    let answer = ask(broker, BrokerRequest::ChangeTiers { broker_id: partition.leader, changes }).await?;
    if let BrokerAnswer::Isrs(results) = answer {
        results.into_iter().collect::<Result<(), _>>()?;
    }

    let loss = Loss { topic: &topic.name, partition: id.partition, offsets, kind: LossKind::Accepted };
    tracing::warn!("{loss}");
    Ok((details, Json(AcceptedLoss { description: Some(loss.to_string()) })))
}

pub async fn undelete(
    State(admin): State<Arc<Admin>>,
    body: Bytes,
) -> Result<(Extension<Details>, Json<UndeleteRequest>), Failure> {
    let broker = admin.started()?;
    let request: UndeleteRequest = parse_body(&body, "the id and the name of a topic")?;
    let image = broker.metadata.image();
    let Some(&topic_id) = image.tier().deleted_topics.keys().find(|id| kafka_text(id.0) == request.id) else {
        let why = format!("the tier has no deleted topic with the id {:?}", request.id);
        return Err(Failure::new(StatusCode::NOT_FOUND, why));
    };
    ask(broker, BrokerRequest::UndeleteTopic { topic_id, name: request.name.clone() }).await?;
    tracing::info!(topic = request.name, "restored a deleted topic from the tier");
    Ok((Extension(Details(serde_json::json!(request))), Json(request)))
}
