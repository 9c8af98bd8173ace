//! The disruption lease, and the operations that need it: drain, cordon and decommission. Any broker takes these requests.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode, Uri};
use axum::{Extension, Json};
use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_logic_controller::{
    BrokerAnswer, BrokerRequest, LeaseRequest, MaintenanceRequest, Operation, remaining,
};
use chronik_logic_data::metadata::Lease;
use chronik_server_kafka::broker::Broker;
use chronik_server_kafka::monitoring::progress::bytes_left;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::audit::Details;
use super::balance::shortage;
use super::restart::{AffectedPartition, list};
use super::{Admin, Failure};

/// How long to wait for the active controller: less than the connection's time limit, so that the client learns the reason.
const CONTROLLER_LIMIT: Duration = Duration::from_secs(8);

/// The operation that wants the lease, or has it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LeaseHolder {
    /// The UID of the ChronikCluster, if the request comes from the operator.
    #[serde(default, rename = "clusterUID")]
    pub cluster_uid: String,
    /// A request with the same id and UID renews the lease, and gets the same number.
    pub operation_id: String,
    /// Seconds until the lease expires without a renewal.
    pub ttl: u32,
}

/// The disruption lease. Both members are null while nobody holds it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LeaseResponse {
    pub number: Option<u64>,
    pub holder: Option<LeaseHolder>,
}

impl LeaseResponse {
    fn of(lease: Option<&Lease>) -> Json<LeaseResponse> {
        let holder = lease.map(|lease| LeaseHolder {
            cluster_uid: lease.cluster_uid.clone(),
            operation_id: lease.operation_id.clone(),
            ttl: u32::try_from(lease.ttl_ms / 1000).unwrap_or(u32::MAX),
        });
        Json(LeaseResponse { number: lease.map(|lease| lease.number), holder })
    }
}

/// What a drain, cordon or decommission still has to do. If it is not requested: what it would have to do.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    pub broker_id: i32,
    pub requested: bool,
    /// Whether the operation is requested and has nothing left to wait for.
    pub done: bool,
    /// The first hundred partitions that the operation waits for.
    pub pending: Vec<AffectedPartition>,
    pub pending_count: usize,
    /// The first hundred partitions that become unavailable when the drained broker stops.
    pub unavoidable: Vec<AffectedPartition>,
    pub unavoidable_count: usize,
    /// What the operation waits for besides partitions.
    pub reasons: Vec<String>,
    /// An estimate of the bytes that a decommission still has to move.
    pub bytes_left: u64,
    /// Why the replicas of a decommission do not fit on the other brokers. It is also one of the `reasons`.
    pub shortage: Option<String>,
}

/// Asks the active controller. Afterwards, this broker's metadata is at least as new as the answer.
pub async fn ask(broker: &Broker, request: BrokerRequest) -> Result<BrokerAnswer, Failure> {
    let answer = tokio::time::timeout(CONTROLLER_LIMIT, broker.metadata.request(request)).await;
    let timed_out = |_| {
        Failure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "no active controller answers; check that a majority of the voters is running",
        )
    };
    Ok(answer.map_err(timed_out)??)
}

fn lease_number(uri: &Uri) -> Result<u64, Failure> {
    #[derive(Deserialize)]
    struct Parameters {
        lease: u64,
    }
    let why = "this needs ?lease=NUMBER, with the number from POST /v1/disruption-lease";
    let parameters = Query::<Parameters>::try_from_uri(uri);
    parameters.map(|parameters| parameters.lease).map_err(|_| Failure::new(StatusCode::BAD_REQUEST, why))
}

/// Parses a JSON body, which may begin with a byte order mark. `what` names the expected content.
pub fn parse_body<T: DeserializeOwned>(body: &[u8], what: &str) -> Result<T, Failure> {
    let json = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    serde_json::from_slice(json)
        .map_err(|e| Failure::new(StatusCode::BAD_REQUEST, format!("the body is not {what}: {e}")))
}

pub async fn lease(State(admin): State<Arc<Admin>>) -> Result<Json<LeaseResponse>, Failure> {
    Ok(LeaseResponse::of(admin.started()?.metadata.image().lease()))
}

pub async fn acquire_lease(
    State(admin): State<Arc<Admin>>,
    body: Bytes,
) -> Result<(Extension<Details>, Json<LeaseResponse>), Failure> {
    let LeaseHolder { cluster_uid, operation_id, ttl } = parse_body(&body, "a request for the lease")?;
    let request = LeaseRequest { cluster_uid, operation_id, ttl_ms: i64::from(ttl) * 1000 };
    match ask(admin.started()?, BrokerRequest::AcquireLease(request)).await? {
        BrokerAnswer::Lease(lease) => {
            let response = LeaseResponse::of(Some(&lease));
            Ok((Extension(Details(serde_json::json!(response.0))), response))
        }
        other => Err(Failure::new(
            StatusCode::BAD_GATEWAY,
            format!("the controller gave an unexpected answer: {other:?}"),
        )),
    }
}

pub async fn release_lease(
    State(admin): State<Arc<Admin>>,
    uri: Uri,
) -> Result<Json<LeaseResponse>, Failure> {
    ask(admin.started()?, BrokerRequest::ReleaseLease { number: lease_number(&uri)? }).await?;
    Ok(LeaseResponse::of(None))
}

/// PUT begins the operation, DELETE cancels it. All methods return its progress.
pub async fn operate(
    operation: Operation,
    (State(admin), Path(id), method, uri): (State<Arc<Admin>>, Path<String>, Method, Uri),
) -> Result<Json<Progress>, Failure> {
    let broker = admin.started()?;
    let broker_id = BrokerId(id.parse().map_err(|_| Failure::no_broker(&id))?);

    // This also refreshes the sizes by which the controller decides.
    let is_leaving = operation == Operation::Decommission && method != Method::DELETE;
    let shortage = if is_leaving { shortage(broker, broker_id).await } else { None };

    if method.is_safe() {
        ask(broker, BrokerRequest::CatchUp).await?;
    } else {
        let lease = lease_number(&uri)?;
        let enable = method == Method::PUT;
        ask(broker, BrokerRequest::Maintain(MaintenanceRequest { lease, broker_id, operation, enable }))
            .await?;
        let what = if enable { "requested" } else { "cancelled" };
        tracing::info!(lease, "the {} of broker {broker_id} is {what}", operation.name());
    }

    let mut progress = progress(broker, broker_id, operation).await.ok_or_else(|| Failure::no_broker(&id))?;
    progress.shortage = shortage.filter(|_| !progress.done);
    let verdict = if progress.requested { "" } else { "it cannot be decommissioned: " };
    progress.reasons.extend(progress.shortage.iter().map(|why| format!("{verdict}{why}")));
    Ok(Json(progress))
}

/// What an operation still has to do; `None` if the broker is not registered.
async fn progress(broker: &Broker, id: BrokerId, operation: Operation) -> Option<Progress> {
    // Only the active controller knows whether the broker's vote is still needed.
    let quorum = match operation {
        Operation::Decommission => broker.metadata.quorum().await,
        Operation::Drain | Operation::Cordon => broker.metadata.known_quorum(),
    };
    let image = broker.metadata.image();
    image.broker(id)?;

    let remaining = remaining(&image, &quorum, id, operation);
    let requested = operation.is_requested(&image, id);
    let mut progress = Progress {
        broker_id: id.0,
        requested,
        done: requested && remaining.pending.count == 0 && remaining.reasons.is_empty(),
        pending_count: remaining.pending.count,
        pending: list(remaining.pending),
        unavoidable_count: remaining.unavoidable.count,
        unavoidable: list(remaining.unavoidable),
        reasons: remaining.reasons,
        bytes_left: 0,
        shortage: None,
    };

    if operation == Operation::Decommission {
        let left = bytes_left(broker, &image, id).await;
        progress.bytes_left = left.values().sum();
        for pending in &mut progress.pending {
            let topic_id = image.topic(&pending.topic)?.id;
            pending.bytes_left =
                left.get(&TopicIdPartition { topic_id, partition: pending.partition }).copied();
        }
    }
    Some(progress)
}
