//! Resynchronizes one of this broker's replicas: discards its log, and fetches it again from the leader.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode, Uri};
use chronik_base_protocol::ids::BrokerId;
use chronik_logic_controller::BrokerRequest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::maintenance::ask;
use super::{Admin, Failure, query};

/// The state of a replica.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecopyResponse {
    /// Whether the replica is in the ISR, with no resynchronization pending.
    pub in_sync: bool,
    /// How far the replica has fetched from its leader.
    pub log_end_offset: i64,
}

#[derive(Deserialize)]
struct Parameters {
    /// The broker that becomes the leader first, although it is not in sync.
    from: Option<BrokerId>,
}

pub async fn recopy(
    State(admin): State<Arc<Admin>>,
    method: Method,
    uri: Uri,
    Path((name, index)): Path<(String, String)>,
) -> Result<Json<RecopyResponse>, Failure> {
    let broker = admin.started()?;
    let me = broker.config.broker_id;

    let missing =
        || Failure::new(StatusCode::NOT_FOUND, format!("broker {me} has no replica of {name}-{index}"));
    let image = broker.metadata.image();
    let found = image.topic(&name).zip(index.parse().ok());
    let id = found.and_then(|(topic, index)| broker.local_replica(topic, index).ok()).ok_or_else(missing)?.id;

    let Parameters { from } = query(&uri)?;
    if let Some(successor) = from.filter(|_| method == Method::POST) {
        if !broker.logs.partition(id).ok_or_else(missing)?.is_fenced() {
            let why = format!(
                "the replica of {name}-{index} on broker {me} is not fenced, so it needs no other leader"
            );
            return Err(Failure::new(StatusCode::CONFLICT, why));
        }
        ask(broker, BrokerRequest::ReplaceDamaged { partition: id, broker_id: me, successor }).await?;
        tracing::warn!(
            "broker {successor} leads {name}-{index} instead of this fenced replica, at an administrator's request"
        );
    } else if method == Method::POST {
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
    let partition = image.partition(id);
    let in_sync = is_whole && partition.is_some_and(|partition| partition.isr.contains(&me));
    Ok(Json(RecopyResponse { in_sync, log_end_offset: log.offsets().log_end }))
}
