//! The admin server: health checks, metrics, the status page, and the API used by the Kubernetes operator. HTTP with
//! JSON, on its own port.
//!
//! It starts before the broker, so that `/livez` and `/readyz` respond while a log is being recovered. Responses contain
//! the reasons for a negative result. A client must not treat an error as permission, for example to restart a broker.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod access;
mod audit;
mod balance;
mod causes;
mod details;
mod failure;
mod give_up;
mod link;
mod maintenance;
mod page;
mod recopy;
mod restart;
mod routes;
mod status;
mod tier;
mod views;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

pub use access::Access;
use access::{Caller, Denied};
pub use access::{TokenError, read_token};
use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{ConnectInfo, Path, Query, RawQuery, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
pub use balance::ManualAssignment;
use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_monitoring::health::Health;
use chronik_cluster_monitoring::metrics::{LinkSeries, Metrics};
use chronik_logic_controller::BrokerRequest;
use chronik_logic_coordinators::{group, txn};
use chronik_logic_data::metadata::MetadataImage;
use chronik_node_audit::AuditLog;
use chronik_server_kafka::broker::Broker;
use chronik_server_kafka::monitoring;
pub use failure::Failure;
pub use give_up::{GiveUpRequest, GiveUpResponse, PartitionName};
pub use maintenance::{LeaseHolder, LeaseResponse, Progress};
use prometheus_client::registry::Registry;
pub use recopy::RecopyResponse;
pub use restart::AffectedPartition;
use restart::{DiskLossResponse, PostRestartResponse, PreRestartResponse};
use serde::de::DeserializeOwned;
use serde_json::json;
pub use tier::{
    AcceptLossRequest, AcceptedLoss, DeletedTopicView, ResumedCleanup, TierStatus, TieredPartition,
    TieredTopic, UndeleteRequest,
};
use tokio::net::TcpListener;
pub use views::{Cluster, ClusterBroker, Identity, PartitionCounts};

/// The name of this port in logs.
const LISTENER: &str = "ADMIN";
/// How long `/readyz?wait` waits.
const READY_WAIT: Duration = Duration::from_secs(1);
/// The largest configuration that can be checked; usual ones have a few kilobytes.
const CONFIG_BYTES_MAX: usize = 256 << 10;
/// The maximum number of errors in the response to a configuration check.
const CONFIG_ERRORS_MAX: usize = 100;

/// The state that the admin server reports.
pub struct Admin {
    pub health: Arc<Health>,
    pub metrics: Arc<Metrics>,
    pub access: Access,
    pub audit: AuditLog,
    pub tls: Option<Arc<chronik_base_tls::Tls>>,
    /// Set once the broker has started; `/v1` responds with 503 until then.
    pub broker: OnceLock<Arc<Broker>>,
}

impl Admin {
    fn started(&self) -> Result<&Arc<Broker>, Failure> {
        let why = "the broker is starting; /readyz reports its progress";
        self.broker.get().ok_or_else(|| Failure::new(StatusCode::SERVICE_UNAVAILABLE, why))
    }
}

/// Serves until `stop` resolves, then closes the remaining connections.
pub async fn serve(listener: TcpListener, admin: Arc<Admin>, stop: impl Future<Output = ()>) {
    let routes = router(admin.clone());
    let open = move |stream| {
        let admin = admin.clone();
        async move {
            let opened: Box<dyn chronik_client::Stream> = match &admin.tls {
                None => Box::new(stream),
                Some(tls) => {
                    chronik_server_kafka::net::tls::accept(
                        tls,
                        stream,
                        LISTENER,
                        &admin.metrics,
                        &admin.audit,
                    )
                    .await?
                }
            };
            Some(opened)
        }
    };
    tokio::select! {
        () = stop => {}
        () = chronik_base_net::http::serve("the admin server", listener, routes, open) => {}
    }
}

fn router(admin: Arc<Admin>) -> Router {
    let v1 = routes::v1().layer(middleware::from_fn_with_state(admin.clone(), check_access));
    let v1 = v1.layer(middleware::from_fn_with_state(admin.clone(), audit::record));
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .merge(page::routes())
        .merge(v1)
        .fallback(|| async { error(StatusCode::NOT_FOUND, "no such path") })
        .method_not_allowed_fallback(|| async { error(StatusCode::METHOD_NOT_ALLOWED, "method not allowed") })
        .with_state(admin)
}

fn error(status: StatusCode, why: &str) -> Response {
    Failure::new(status, why).into_response()
}

/// The parameters of a request's query.
fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, Failure> {
    let parsed =
        Query::try_from_uri(uri).map_err(|e| Failure::new(StatusCode::BAD_REQUEST, e.body_text()))?;
    Ok(parsed.0)
}

async fn check_access(
    State(admin): State<Arc<Admin>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    let caller =
        Caller { address: peer.ip(), method: request.method().clone(), headers: request.headers().clone() };
    // Reads the token file, which may block.
    let checked = tokio::task::spawn_blocking(move || admin.access.check(&caller)).await;
    match checked {
        Ok(Ok(())) => next.run(request).await,
        Ok(Err(Denied::Unauthenticated(why))) => {
            ([(header::WWW_AUTHENTICATE, "Bearer")], error(StatusCode::UNAUTHORIZED, why)).into_response()
        }
        Ok(Err(Denied::Forbidden(why))) => error(
            StatusCode::FORBIDDEN,
            &format!("no token is configured (chronik.admin.token.file), so {why}"),
        ),
        Ok(Err(Denied::Unavailable(why))) => error(StatusCode::SERVICE_UNAVAILABLE, &why),
        Err(e) => error(StatusCode::INTERNAL_SERVER_ERROR, &e.to_string()),
    }
}

async fn livez(State(admin): State<Arc<Admin>>) -> Response {
    match admin.health.failure() {
        None => Json(json!({ "live": true })).into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "live": false, "reasons": [why] })))
            .into_response(),
    }
}

/// With `?wait`, a broker that is about to be ready responds when it is. A prober that asks once a second would otherwise
/// notice it that much later.
async fn readyz(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Response {
    let began = Instant::now();
    let mut reasons = admin.health.waiting_for();
    while query.as_deref() == Some("wait") && !reasons.is_empty() && began.elapsed() < READY_WAIT {
        tokio::time::sleep(Duration::from_millis(20)).await;
        reasons = admin.health.waiting_for();
    }
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(json!({ "ready": reasons.is_empty(), "reasons": reasons }))).into_response()
}

async fn metrics(State(admin): State<Arc<Admin>>, headers: HeaderMap) -> Response {
    let mut measured = Registry::default();
    if let Some(broker) = admin.broker.get() {
        let (lags, space) = monitoring::measure(broker).await;
        let image = broker.metadata.image();
        measured = admin.metrics.measured(&image, lags, space);
        if let Some(links) = broker.links.as_ref().map(|links| links.metrics())
            && !links.is_empty()
        {
            measured.register_collector(Box::new(LinkSeries(links)));
        }
        update_gauges(&admin.metrics, broker, &image);
        update_coordinator_gauges(broker).await;
    }

    match admin.metrics.encode_with(&measured) {
        Ok(text) => chronik_base_net::metrics::response(&headers, text),
        Err(e) => error(StatusCode::INTERNAL_SERVER_ERROR, &e.to_string()),
    }
}

/// Sets the gauges that are computed only when the metrics are read.
fn update_gauges(metrics: &Metrics, broker: &Broker, image: &MetadataImage) {
    metrics.observe(image);
    let partitions = PartitionCounts::of(image);
    for (gauge, count) in [
        (&metrics.partitions_under_replicated, partitions.under_replicated),
        (&metrics.partitions_under_min_isr, partitions.under_min_isr),
        (&metrics.partitions_offline, partitions.offline),
        (&metrics.partitions_at_risk, partitions.at_risk),
    ] {
        gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    metrics.replica_lag.set(broker.logs.replica_lag());
    metrics.partitions_fenced.set(broker.logs.partitions_fenced() as i64);
    metrics.active_controller.set(i64::from(broker.metadata.leads()));
    broker.metrics.shares.sessions.set(broker.shares.sessions().count() as i64);
}

async fn update_coordinator_gauges(broker: &Broker) {
    let (groups, transactions) = (&broker.groups, broker.txn.coordinator());
    let metrics = &broker.metrics;
    metrics.groups.set(&groups.inspect(group::Shard::counts).await);
    metrics.groups.memory.set(groups.memory().used(), groups.memory().limit());
    metrics.transactions.set(&transactions.inspect(txn::Shard::counts).await);
    metrics.transactions.memory.set(transactions.memory().used(), transactions.memory().limit());
}

async fn identity(State(admin): State<Arc<Admin>>) -> Result<Json<Identity>, Failure> {
    Ok(Json(Identity::of(admin.started()?)))
}

async fn cluster(State(admin): State<Arc<Admin>>) -> Result<Json<Cluster>, Failure> {
    Ok(Json(Cluster::of(admin.started()?)))
}

/// The result of `of` for one broker, or 404 if it is not registered.
fn for_broker<T>(id: &str, of: impl FnOnce(BrokerId) -> Option<T>) -> Result<Json<T>, Failure> {
    id.parse().ok().map(BrokerId).and_then(of).map(Json).ok_or_else(|| Failure::no_broker(id))
}

async fn pre_restart(
    State(admin): State<Arc<Admin>>,
    Path(id): Path<String>,
    uri: Uri,
) -> Result<Json<PreRestartResponse>, Failure> {
    let broker = admin.started()?;
    let id = id.parse::<i32>().map(BrokerId).map_err(|_| Failure::no_broker(&id))?;
    let with = restart::stopping_with(&uri)?;
    let quorum = broker.metadata.quorum().await;
    PreRestartResponse::of(broker, &quorum, id, with, admin.health.waiting_for()).map(Json)
}

async fn post_restart(
    State(admin): State<Arc<Admin>>,
    Path(id): Path<String>,
) -> Result<Json<PostRestartResponse>, Failure> {
    let broker = admin.started()?;
    for_broker(&id, |id| PostRestartResponse::of(broker, id, admin.health.waiting_for()))
}

async fn disk_loss_safe(
    State(admin): State<Arc<Admin>>,
    Path(id): Path<String>,
) -> Result<Json<DiskLossResponse>, Failure> {
    let broker = admin.started()?;
    // The caller may delete a disk because of this response, so it must not come from stale metadata.
    maintenance::ask(broker, BrokerRequest::CatchUp).await?;
    let quorum = broker.metadata.quorum().await;
    for_broker(&id, |id| DiskLossResponse::of(broker, &quorum, id))
}

/// Whether a broker would start with a configuration.
#[derive(serde::Serialize, schemars::JsonSchema)]
struct ConfigCheck {
    errors: Vec<String>,
    valid: bool,
}

impl ConfigCheck {
    fn of(mut errors: Vec<String>) -> ConfigCheck {
        let valid = errors.is_empty();
        let more = errors.len().saturating_sub(CONFIG_ERRORS_MAX);
        errors.truncate(CONFIG_ERRORS_MAX);
        if more > 0 {
            errors.push(format!("and {more} more"));
        }
        ConfigCheck { errors, valid }
    }
}

/// Checks whether this broker would start with a configuration, without applying it.
async fn config_check(State(admin): State<Arc<Admin>>, body: Result<Bytes, BytesRejection>) -> Response {
    let broker = match admin.started() {
        Ok(broker) => broker.clone(),
        Err(starting) => return starting.into_response(),
    };

    let body = match body {
        Ok(body) => body,
        Err(rejected) if rejected.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            let why = format!("the configuration is larger than {CONFIG_BYTES_MAX} bytes");
            return error(StatusCode::PAYLOAD_TOO_LARGE, &why);
        }
        Err(rejected) => return error(rejected.status(), &rejected.body_text()),
    };
    let Ok(text) = String::from_utf8(body.to_vec()) else {
        return error(StatusCode::BAD_REQUEST, "the body is not UTF-8 text");
    };

    let checking = tokio::task::spawn_blocking(move || {
        let image = broker.metadata.image();
        broker.config.check(&text, image.cluster_id())
    });
    match checking.await {
        Ok(errors) => Json(ConfigCheck::of(errors)).into_response(),
        Err(e) => error(StatusCode::INTERNAL_SERVER_ERROR, &e.to_string()),
    }
}

#[cfg(test)]
mod tests;
