//! `POST /v1/partitions/give-up`: elects leaders for partitions whose replicas are lost, and accepts the loss of their records.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_logic_controller::{BrokerAnswer, BrokerRequest};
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
    /// The broker whose disk is lost. If it is set, a partition is refused if another broker has all of its records.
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
    /// For each partition, in the order of the request: why it was refused, or null.
    pub errors: Vec<Option<String>>,
}

pub async fn give_up(
    State(admin): State<Arc<Admin>>,
    body: Bytes,
) -> Result<(Extension<Details>, Json<GiveUpResponse>), Failure> {
    let broker = admin.started()?;
    let request: GiveUpRequest = parse_body(&body, "a list of partitions")?;
    let image = broker.metadata.image();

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
            "partition {}-{} continues without the records of its lost replicas, at an administrator's request (give-up)",
            name.topic,
            name.partition
        );
    }

    let errors: Vec<_> = results.into_iter().map(|result| Some(result.err()?.message)).collect();
    let details = Details(serde_json::json!({ "partitions": request.partitions, "errors": errors }));
    Ok((Extension(details), Json(GiveUpResponse { errors })))
}
