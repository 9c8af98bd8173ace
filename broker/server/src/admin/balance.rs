//! `GET /v1/balance`: the plan that balances the cluster. Any broker takes this request, and asks the active controller.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri};
use chronik_core::balance::BalancePlan;
use chronik_protocol::ids::BrokerId;
use serde::Deserialize;
use tokio::time::timeout;

use super::{Admin, Failure};
use crate::broker::Broker;
use crate::peer::message::balance::{BalanceRequest, BalanceResponse};

/// Both are parts of other responses, which must not wait long for them.
const ADVICE_LIMIT: Duration = Duration::from_secs(1);
const SHORTAGE_LIMIT: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Parameters {
    #[serde(default)]
    include_manual: bool,
}

pub async fn plan(State(admin): State<Arc<Admin>>, uri: Uri) -> Result<Json<BalancePlan>, Failure> {
    let parameters = Query::<Parameters>::try_from_uri(&uri);
    let includes_manual =
        parameters.map_err(|e| Failure::new(StatusCode::BAD_REQUEST, e.body_text()))?.include_manual;
    match admin.started()?.balance.ask(BalanceRequest::Plan { includes_manual }).await? {
        BalanceResponse::Plan(plan) => Ok(Json(plan)),
        _ => Err(Failure::new(StatusCode::BAD_GATEWAY, "the controller gave an unexpected answer")),
    }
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
