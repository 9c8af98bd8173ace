//! Resynchronizes one of this broker's replicas: discards its log, and fetches it again from the leader.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Admin, Failure};

/// The state of a replica.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecopyResponse {
    /// Whether the replica is in the ISR, with no resynchronization pending.
    pub in_sync: bool,
    /// How far the replica has fetched from its leader.
    pub log_end_offset: i64,
}

pub async fn recopy(
    State(admin): State<Arc<Admin>>,
    method: Method,
    Path((name, index)): Path<(String, String)>,
) -> Result<Json<RecopyResponse>, Failure> {
    let broker = admin.started()?;
    let me = broker.config.broker_id;

    let missing =
        || Failure::new(StatusCode::NOT_FOUND, format!("broker {me} has no replica of {name}-{index}"));
    let image = broker.metadata.image();
    let found = image.topic(&name).zip(index.parse().ok());
    let id = found.and_then(|(topic, index)| broker.local_replica(topic, index).ok()).ok_or_else(missing)?.id;

    if method == Method::POST {
        let started = broker.logs.partition(id).ok_or_else(missing)?.resynchronize();
        started.map_err(|why| Failure::new(StatusCode::CONFLICT, why.to_string()))?;
        tracing::warn!(
            "resynchronizing the replica of {name}-{index} from its leader at an administrator's request"
        );
    }

    let log = broker.logs.partition(id).ok_or_else(missing)?;
    // In this order: the log becomes whole only after the replica has left the ISR.
    let is_whole = log.is_whole();
    let image = broker.metadata.image();
    let partition = image.topic_by_id(id.topic_id).and_then(|topic| topic.partition(id.partition));
    let in_sync = is_whole && partition.is_some_and(|partition| partition.isr.contains(&me));
    Ok(Json(RecopyResponse { in_sync, log_end_offset: log.offsets().log_end }))
}
