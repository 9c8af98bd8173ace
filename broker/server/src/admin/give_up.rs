//! Giving up the records of partitions whose replicas are lost.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use chronik_controller::{BrokerAnswer, BrokerRequest, require_level};
use chronik_core::feature_level::SAFE_DEFAULTS_LEVEL;
use chronik_protocol::ids::{BrokerId, TopicIdPartition};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::audit::Details;
use super::maintenance::{ask, parse_body};
use super::{Admin, Failure};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GiveUpRequest {
    /// Partitions without a leader.
    pub partitions: Vec<PartitionName>,
    /// The broker whose disk is lost. Partitions of which another one has all records are then refused.
    pub broker: Option<i32>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PartitionName {
    pub topic: String,
    pub partition: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct GiveUpResponse {
    /// For each partition, in their order: why it was not given up, or null.
    pub errors: Vec<Option<String>>,
}

pub async fn give_up(
    State(admin): State<Arc<Admin>>,
    body: Bytes,
) -> Result<(Extension<Details>, Json<GiveUpResponse>), Failure> {
    let broker = admin.started()?;
    let request: GiveUpRequest = parse_body(&body, "a list of partitions")?;
    let image = broker.metadata.image();
    require_level(&image, SAFE_DEFAULTS_LEVEL, "Giving up partitions")?;
    let find = |PartitionName { topic, partition }: &PartitionName| match image.topic(topic) {
        Some(found) => Ok(TopicIdPartition { topic_id: found.id, partition: *partition }),
        None => Err(Failure::no_topic(topic)),
    };
    let partitions = request.partitions.iter().map(find).collect::<Result<_, _>>()?;
    let lost = request.broker.map(BrokerId);
    let BrokerAnswer::Isrs(results) = ask(broker, BrokerRequest::GiveUp { partitions, lost }).await? else {
        return Err(Failure::new(StatusCode::BAD_GATEWAY, "the controller gave an unexpected answer"));
    };
    for (name, _) in request.partitions.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
        tracing::warn!(
            "the records of {}-{} are given up at an administrator's request",
            name.topic,
            name.partition
        );
    }
    let errors: Vec<_> = results.into_iter().map(|result| Some(result.err()?.message)).collect();
    let details = Details(serde_json::json!({ "partitions": request.partitions, "errors": errors }));
    Ok((Extension(details), Json(GiveUpResponse { errors })))
}
