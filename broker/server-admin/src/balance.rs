//! `GET /v1/balance`: the plan that balances the cluster. Any broker takes this request, and asks the active controller.
//!
//! `/v1/assignments`: the partitions that balancing leaves alone.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_peer::message::balance::{BalanceRequest, BalanceResponse};
use chronik_logic_controller::BrokerRequest;
use chronik_logic_data::balance::BalancePlan;
use chronik_logic_data::metadata::TopicImage;
use chronik_server_kafka::broker::Broker;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::maintenance::ask;
use super::{Admin, Failure, query};

/// Both are parts of other responses, which must not wait long for them.
const ADVICE_LIMIT: Duration = Duration::from_secs(1);
const SHORTAGE_LIMIT: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Parameters {
    #[serde(default)]
    include_manual: bool,
    /// For callers that poll: the last advice will do, if there is one.
    #[serde(default)]
    cached: bool,
    throttle: Option<NonZeroU64>,
}

pub async fn plan(State(admin): State<Arc<Admin>>, uri: Uri) -> Result<Json<BalancePlan>, Failure> {
    let Parameters { include_manual, cached, throttle } = query(&uri)?;
    let broker = admin.started()?;
    if cached
        && !include_manual
        && throttle.is_none()
        && let Some(advice) = advice(broker).await
    {
        return Ok(Json(advice));
    }

    let request = BalanceRequest::Plan { includes_manual: include_manual, throttle: throttle.map(u64::from) };
    match broker.balance.ask(request).await? {
        BalanceResponse::Plan(plan) => Ok(Json(plan)),
        _ => Err(Failure::new(StatusCode::BAD_GATEWAY, "the controller gave an unexpected answer")),
    }
}

/// A partition whose replicas a person has chosen.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ManualAssignment {
    pub topic: String,
    pub partition: i32,
    pub replicas: Vec<i32>,
}

fn manual_assignments_of(topic: &TopicImage) -> impl Iterator<Item = ManualAssignment> {
    (0..).zip(&topic.partitions).filter(|(_, p)| p.is_manual).map(|(partition, p)| ManualAssignment {
        topic: topic.name.to_string(),
        partition,
        replicas: p.target().iter().map(|id| id.0).collect(),
    })
}

pub async fn manual_assignments(
    State(admin): State<Arc<Admin>>,
) -> Result<Json<Vec<ManualAssignment>>, Failure> {
    let broker = admin.started()?;
    ask(broker, BrokerRequest::CatchUp).await?;
    Ok(Json(broker.metadata.image().topics().flat_map(|topic| manual_assignments_of(topic)).collect()))
}

/// Returns the partitions that were assigned by hand until now.
pub async fn release_manual_assignments(
    State(admin): State<Arc<Admin>>,
    Path(name): Path<String>,
) -> Result<Json<Vec<ManualAssignment>>, Failure> {
    let broker = admin.started()?;
    let image = broker.metadata.image();
    let released =
        manual_assignments_of(image.topic(&name).ok_or_else(|| Failure::no_topic(&name))?).collect();
    ask(broker, BrokerRequest::ReleaseManualAssignments(name)).await?;
    Ok(Json(released))
}

/// The active controller's advice, if it has any.
pub async fn advice(broker: &Broker) -> Option<BalancePlan> {
    match timeout(ADVICE_LIMIT, broker.balance.ask(BalanceRequest::Advice)).await {
        Ok(Ok(BalanceResponse::Advice(advice))) => advice,
        _ => None,
    }
}

/// Why the replicas of a broker do not fit on the others. Without an answer, a decommission goes by the counts.
pub async fn shortage(broker: &Broker, leaving: BrokerId) -> Option<String> {
    match timeout(SHORTAGE_LIMIT, broker.balance.ask(BalanceRequest::Shortage(leaving))).await {
        Ok(Ok(BalanceResponse::Shortage(why))) => why,
        _ => None,
    }
}
