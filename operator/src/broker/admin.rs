//! Client for the brokers' admin API: HTTP/1.1 with JSON and a bearer token.
//!
//! Callers must not act after an error. So everything unexpected is an error: a response that is late, too long, or has
//! another status or format.

mod links;
mod messages;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use chronik_base_net::http_client::{self, HttpError};
use chronik_logic_data::balance::BalancePlan;
pub use links::Links;
pub use messages::*;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, StatusCode};
use rustls::pki_types::CertificateDer;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::net::TcpStream;

use super::tls::{OperatorTls, SERVER_NAME};
use crate::metrics::Metrics;

/// The admin server's port in every pod.
pub const ADMIN_PORT: u16 = 9644;
/// Time limit of one call, from connecting to the last byte of the response.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// For a decommission, the broker first asks the active controller whether the replicas fit.
const DECOMMISSION_TIMEOUT: Duration = Duration::from_secs(6);
const LEASE: &str = "/v1/disruption-lease";
const CONFIG_CHECK: &str = "/v1/config/check";
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The limits of calls for which the broker queries its peers, and which list topics.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(15);
const SURVEY_BYTES_MAX: usize = 64 << 20;
/// How much of an error response is reported.
const ERROR_BYTES_MAX: usize = 1024;

/// Why a call failed.
#[derive(Debug, Error)]
pub enum AdminError {
    #[error("cannot connect to the admin API at {0}: {1}")]
    Connect(SocketAddr, String),
    #[error("the admin API at {} did not respond within {} s", .0, .1.as_secs())]
    Timeout(SocketAddr, Duration),
    #[error("the request to the admin API at {0} failed: {1}")]
    Http(SocketAddr, String),
    #[error("{path} returned status {status}: {text}")]
    Refused { path: String, status: StatusCode, text: String },
    #[error("cannot parse the response to {path}: {source}")]
    Malformed { path: String, source: serde_json::Error },
}

/// A client for the admin API of one broker.
#[derive(Clone)]
pub struct Admin {
    address: SocketAddr,
    token: String,
    tls: Option<Arc<OperatorTls>>,
    metrics: Arc<Metrics>,
    timeout: Duration,
    response_bytes_max: usize,
}

impl Admin {
    /// `token`: the admin token from the cluster's Secret.
    pub fn new(metrics: Arc<Metrics>, address: IpAddr, token: &str, tls: Option<Arc<OperatorTls>>) -> Admin {
        Admin { tls, ..Admin::at(metrics, SocketAddr::new(address, ADMIN_PORT), token) }
    }

    pub fn at(metrics: Arc<Metrics>, address: SocketAddr, token: &str) -> Admin {
        Admin {
            address,
            token: token.trim().to_string(),
            tls: None,
            metrics,
            timeout: CALL_TIMEOUT,
            response_bytes_max: RESPONSE_BYTES_MAX,
        }
    }

    fn for_surveys(self) -> Admin {
        Admin { timeout: SURVEY_TIMEOUT, response_bytes_max: SURVEY_BYTES_MAX, ..self }
    }

    fn for_maintenance(&self, what: Maintenance) -> Admin {
        let timeout = if what == Maintenance::Decommission { DECOMMISSION_TIMEOUT } else { self.timeout };
        Admin { timeout, ..self.clone() }
    }

    /// The certificate that the admin server shows, if it is a trusted one.
    pub async fn certificate(&self) -> Option<CertificateDer<'static>> {
        let tls = self.tls.as_ref()?;
        let connect = async { tls.connect(TcpStream::connect(self.address).await?).await };
        let stream = tokio::time::timeout(CALL_TIMEOUT, connect).await.ok()?.ok()?;
        stream.get_ref().1.peer_certificates()?.first().cloned()
    }

    pub async fn readiness(&self) -> Result<Readiness, AdminError> {
        // A broker that is not ready responds with 503 and the reasons.
        let expected = [StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE];
        self.call("readyz", Method::GET, "/readyz", String::new(), &expected).await
    }

    pub async fn identity(&self) -> Result<Identity, AdminError> {
        self.get("identity", "/v1/identity").await
    }

    pub async fn cluster(&self) -> Result<Cluster, AdminError> {
        self.get("cluster", "/v1/cluster").await
    }

    pub async fn tier(self) -> Result<TierStatus, AdminError> {
        self.for_surveys().get("tier", "/v1/tier").await
    }

    /// The moves that balance the cluster.
    pub async fn balance(self) -> Result<BalancePlan, AdminError> {
        self.for_surveys().get("balance", "/v1/balance").await
    }

    /// Whether the controller's last advice names moves that make no progress.
    pub async fn has_stalled_moves(self) -> Result<bool, AdminError> {
        let advice: BalancePlan = self.for_surveys().get("advice", "/v1/balance?cached=true").await?;
        Ok(advice.stalled > 0)
    }

    pub async fn pre_restart(&self, broker: i32) -> Result<SafetyCheck, AdminError> {
        self.get("pre_restart", &format!("/v1/brokers/{broker}/pre-restart")).await
    }

    /// Whether several brokers can stop at once.
    pub async fn pre_restart_with(&self, broker: i32, others: &[i32]) -> Result<SafetyCheck, AdminError> {
        let others = others.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
        self.get("pre_restart", &format!("/v1/brokers/{broker}/pre-restart?with={others}")).await
    }

    pub async fn post_restart(&self, broker: i32) -> Result<PostRestart, AdminError> {
        self.get("post_restart", &format!("/v1/brokers/{broker}/post-restart")).await
    }

    pub async fn disk_loss_safe(&self, broker: i32) -> Result<SafetyCheck, AdminError> {
        self.get("disk_loss_safe", &format!("/v1/brokers/{broker}/disk-loss-safe")).await
    }

    pub async fn progress(&self, broker: i32, of: Maintenance) -> Result<Progress, AdminError> {
        self.for_maintenance(of).get(of.name(), &format!("/v1/brokers/{broker}/{}", of.name())).await
    }

    /// Begins a drain or decommission, or cancels it.
    pub async fn maintain(
        &self,
        broker: i32,
        what: Maintenance,
        begin: bool,
        lease: u64,
    ) -> Result<Progress, AdminError> {
        let path = format!("/v1/brokers/{broker}/{}?lease={lease}", what.name());
        let method = if begin { Method::PUT } else { Method::DELETE };
        self.for_maintenance(what).call(what.name(), method, &path, String::new(), &[StatusCode::OK]).await
    }

    pub async fn lease(&self) -> Result<DisruptionLease, AdminError> {
        self.get("lease", LEASE).await
    }

    /// Takes or renews the lease.
    pub async fn acquire_lease(&self, holder: &LeaseHolder) -> Result<DisruptionLease, AdminError> {
        self.call("lease", Method::POST, LEASE, serde_json::json!(holder).to_string(), &[StatusCode::OK])
            .await
    }

    pub async fn release_lease(&self, number: u64) -> Result<DisruptionLease, AdminError> {
        self.call(
            "lease",
            Method::DELETE,
            &format!("{LEASE}?lease={number}"),
            String::new(),
            &[StatusCode::OK],
        )
        .await
    }

    /// Asks whether a broker of this version would start with the text of a `broker.yaml`.
    pub async fn check_config(&self, yaml: &str) -> Result<ConfigCheck, AdminError> {
        let expected = [StatusCode::OK];
        self.call("config_check", Method::POST, CONFIG_CHECK, yaml.to_string(), &expected).await
    }

    async fn get<T: DeserializeOwned>(&self, call: &'static str, path: &str) -> Result<T, AdminError> {
        self.call(call, Method::GET, path, String::new(), &[StatusCode::OK]).await
    }

    /// Sends a request, parses the response, and counts the result in the metrics under the label `call`.
    async fn call<T: DeserializeOwned>(
        &self,
        call: &'static str,
        method: Method,
        path: &str,
        body: String,
        expected: &[StatusCode],
    ) -> Result<T, AdminError> {
        let response = tokio::time::timeout(self.timeout, self.exchange(method, path, body)).await;
        let answer = match response {
            Ok(Ok((status, bytes))) if expected.contains(&status) => serde_json::from_slice(&bytes)
                .map_err(|source| AdminError::Malformed { path: path.to_string(), source }),
            Ok(Ok((status, bytes))) => {
                Err(AdminError::Refused { path: path.to_string(), status, text: error_text(&bytes) })
            }
            Ok(Err(HttpError::Connect(why))) => Err(AdminError::Connect(self.address, why)),
            Ok(Err(other)) => Err(AdminError::Http(self.address, other.to_string())),
            Err(_elapsed) => Err(AdminError::Timeout(self.address, self.timeout)),
        };

        let result = match &answer {
            Ok(_) => "ok",
            Err(AdminError::Refused { .. } | AdminError::Malformed { .. }) => "refused",
            Err(_) => "unreachable",
        };
        self.metrics.broker_call(call, result);
        answer
    }

    /// Opens a connection, sends one request and reads the response.
    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        let url = match self.tls {
            Some(_) => format!("https://{SERVER_NAME}:{}{path}", self.address.port()),
            None => format!("http://{}{path}", self.address),
        };
        let client = http_client::internal(self.tls.as_deref().map(OperatorTls::tls));
        let request = (client.resolve(SERVER_NAME, self.address).build()?.request(method, url))
            .bearer_auth(&self.token)
            .header(CONTENT_TYPE, if path == CONFIG_CHECK { "application/yaml" } else { "application/json" });
        http_client::send(request.body(body), self.response_bytes_max).await
    }
}

/// The field `error` of a JSON response, or else the whole body, shortened for a message.
fn error_text(body: &[u8]) -> String {
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let text = json["error"].as_str().map_or(String::from_utf8_lossy(body), Into::into);
    crate::context::truncate(text.trim().to_string(), ERROR_BYTES_MAX)
}

#[cfg(test)]
mod tests;
