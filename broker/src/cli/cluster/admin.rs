//! Calls the admin server of a broker, for operations that Kafka's protocol does not have.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use chronik_base_net::http_client::{self, HttpError};
use chronik_client::{Broker, Client, Cluster};
use chronik_server_admin::{Failure, read_token};
use clap::Args;
use reqwest::header::AUTHORIZATION;
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::cli::retry::{RETRY_LIMIT, RetryTimer};
use crate::cli::{ClientConfig, Server};

const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause before a request is sent to the next admin server.
const FAILOVER_PAUSE: Duration = Duration::from_millis(200);
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// How to reach an admin server.
#[derive(Debug, Clone, Args)]
pub struct AdminOptions {
    /// Admin server of any broker, with https:// if it uses TLS [default: chronik.admin.listen of the brokers]
    #[arg(long, value_name = "HOST:PORT")]
    admin: Option<String>,
    /// File with the admin server's token, if it has one (chronik.admin.token.file)
    #[arg(long, value_name = "FILE", env = "CHRONIK_ADMIN_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    #[arg(from_global)]
    client_config: Option<ClientConfig>,
}

/// A running cluster, for commands that need its admin server.
#[derive(Debug, Args)]
pub struct ClusterOptions {
    #[command(flatten)]
    pub server: Server,
    #[command(flatten)]
    pub admin: AdminOptions,
}

impl ClusterOptions {
    pub async fn connect(&self) -> Result<AdminServer> {
        self.admin.connect(self.server.connect_with_retries().await?).await
    }
}

/// An admin server of a cluster. If its broker stops, that of another one takes its place.
pub struct AdminServer {
    pub client: Client,
    options: AdminOptions,
    /// The broker whose admin server it has to be.
    only: Option<i32>,
    endpoint: Endpoint,
}

/// The admin server of one broker.
struct Endpoint {
    address: String,
    token: Option<Vec<u8>>,
    scheme: &'static str,
    http: reqwest::Client,
}

impl AdminOptions {
    /// Finds an admin server of the client's cluster.
    pub async fn connect(&self, client: Client) -> Result<AdminServer> {
        self.open(client, None).await
    }

    /// Finds the admin server of this broker.
    pub async fn connect_to(&self, client: Client, broker: i32) -> Result<AdminServer> {
        self.open(client, Some(broker)).await
    }

    async fn open(&self, mut client: Client, only: Option<i32>) -> Result<AdminServer> {
        let endpoint = self.find(&mut client, only, 0).await?;
        Ok(AdminServer { client, options: self.clone(), only, endpoint })
    }

    /// Tries each broker once, beginning with the one whose `turn` it is.
    async fn find(&self, client: &mut Client, only: Option<i32>, turn: usize) -> Result<Endpoint> {
        let cluster = client.cluster(Some(&[])).await?;
        let usual = client.set_retry_limit(Duration::ZERO);
        let found = self.find_in(&cluster, client, only, turn).await;
        client.set_retry_limit(usual);
        found
    }

    async fn find_in(
        &self,
        cluster: &Cluster,
        client: &mut Client,
        only: Option<i32>,
        turn: usize,
    ) -> Result<Endpoint> {
        let token = self.token_file.as_deref().map(read_token).transpose().map_err(anyhow::Error::msg)?;
        let config = self.client_config.clone().unwrap_or_default();
        let open = async |url: String| -> Result<Endpoint> {
            let server = Endpoint::new(&url, &config, token.clone())?;
            server.check_identity(cluster, only).await?;
            Ok(server)
        };

        if let Some(address) = &self.admin {
            return open(address.clone()).await;
        }

        let mut last_error =
            only.map_or_else(|| anyhow!("no broker is running"), |id| anyhow!("broker {id} is not running"));
        let brokers: Vec<_> =
            cluster.brokers.values().filter(|broker| only.is_none_or(|id| id == broker.id)).collect();
        for broker in brokers.iter().cycle().skip(turn).take(brokers.len()) {
            match async { open(admin_address(client, broker).await?).await }.await {
                Ok(server) => return Ok(server),
                Err(error) => last_error = error,
            }
        }
        Err(last_error.context("no broker's admin server can be used (see --admin and --token-file)"))
    }
}

async fn admin_address(client: &mut Client, broker: &Broker) -> Result<String> {
    let listen = client.broker_setting(broker.id, "chronik.admin.listen").await?;
    let address = listen.and_then(|listen| reachable(&listen, &broker.address));
    let address = address.with_context(|| format!("broker {} has no admin server", broker.id))?;
    let uses_tls = client
        .broker_setting(broker.id, "chronik.admin.tls")
        .await?
        .is_some_and(|value| value.eq_ignore_ascii_case("true"));
    Ok(if uses_tls { format!("https://{address}") } else { address })
}

/// The address at which to reach a server that listens at `listen`. A wildcard is replaced by the host of `advertised`.
fn reachable(listen: &str, advertised: &str) -> Option<String> {
    let (host, port) = listen.rsplit_once(':')?;
    let is_wildcard =
        host.is_empty() || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    Some(format!("{}:{port}", if is_wildcard { advertised.rsplit_once(':')?.0 } else { host }))
}

impl AdminServer {
    pub async fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T> {
        self.call(Method::GET, path, Vec::new()).await
    }

    /// Sends a request that can be repeated without harm. An error response is returned as a [`Failure`].
    pub async fn call<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T> {
        self.repeat(is_transient, method, path, body).await
    }

    /// Posts a request that must not arrive twice.
    pub async fn post_once<T: DeserializeOwned>(&mut self, path: &str, body: Vec<u8>) -> Result<T> {
        match self.repeat(was_not_sent, Method::POST, path, body).await {
            Err(error) if is_transient(&error) && !was_not_sent(&error) => {
                Err(error.context("the request may have had its effect, and was not repeated"))
            }
            result => result,
        }
    }

    /// Sends a request to one admin server after the other, as long as `may_repeat` allows that for the error.
    async fn repeat<T: DeserializeOwned>(
        &mut self,
        may_repeat: fn(&anyhow::Error) -> bool,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T> {
        let mut timer = None;
        let mut turn = 0;
        loop {
            let error = match self.endpoint.call(method.clone(), path, body.clone()).await {
                Err(error) if may_repeat(&error) => error,
                result => return result,
            };

            // The time limit counts from the first failure.
            let timer = timer.get_or_insert_with(|| RetryTimer::start(RETRY_LIMIT, FAILOVER_PAUSE));
            timer.pause_after(error).await?;

            // The brokers take turns, since one may answer although it is cut off from the controller.
            turn += 1;
            if let Ok(other) = self.options.find(&mut self.client, self.only, turn).await {
                self.endpoint = other;
            }
        }
    }
}

fn was_not_sent(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<HttpError>(), Some(HttpError::Connect(_)))
}

/// Whether the restart of a broker explains the error.
fn is_transient(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<HttpError>(), Some(HttpError::Connect(_) | HttpError::Failed(_)))
        || error.is::<Elapsed>()
        || error
            .downcast_ref::<Failure>()
            .is_some_and(|failure| failure.status == StatusCode::SERVICE_UNAVAILABLE)
}

impl Endpoint {
    /// A `url` without a scheme means plain HTTP.
    fn new(url: &str, config: &ClientConfig, token: Option<Vec<u8>>) -> Result<Endpoint> {
        let url = url.trim_end_matches('/');
        let (scheme, address) = url.split_once("://").unwrap_or(("http", url));
        let tls = config.tls(!scheme.eq_ignore_ascii_case("http")).map_err(anyhow::Error::msg)?;

        Ok(Endpoint {
            address: address.to_owned(),
            token,
            scheme: if tls.is_some() { "https" } else { "http" },
            // The server closes idle connections, and a change must not be sent on one that it is closing.
            http: http_client::internal(tls.as_deref()).pool_max_idle_per_host(0).build()?,
        })
    }

    /// Fails unless the server is that of `cluster`, and of `broker` if one is given. A loopback address may belong to another
    /// cluster on this machine.
    async fn check_identity(&self, cluster: &Cluster, broker: Option<i32>) -> Result<()> {
        let found: Value = self.call(Method::GET, "/v1/identity", Vec::new()).await?;
        ensure!(
            found["clusterId"].as_str() == cluster.id.as_deref(),
            "the admin server at {} belongs to another cluster",
            self.address
        );
        if let Some(id) = broker {
            ensure!(found["brokerId"] == id, "{} is not the admin server of broker {id}", self.address);
        }
        Ok(())
    }

    async fn call<T: DeserializeOwned>(&self, method: Method, path: &str, body: Vec<u8>) -> Result<T> {
        let address = &self.address;
        let exchanged = async { timeout(CALL_TIMEOUT, self.exchange(method, path, body)).await? };
        let (status, body) =
            exchanged.await.with_context(|| format!("no answer from the admin server at {address}"))?;
        let unexpected = || {
            format!(
                "unexpected response to {path} from {address}; check that it is a Chronik admin server of this version"
            )
        };
        if status.is_success() {
            return serde_json::from_slice(&body).with_context(unexpected);
        }
        Err(Failure { status, ..serde_json::from_slice(&body).with_context(unexpected)? }.into())
    }

    async fn exchange(&self, method: Method, path: &str, body: Vec<u8>) -> Result<(StatusCode, Bytes)> {
        let mut request = self.http.request(method, format!("{}://{}{path}", self.scheme, self.address));
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, [b"Bearer ", &token[..]].concat());
        }
        Ok(http_client::send(request.body(body), RESPONSE_BYTES_MAX).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_without_a_response_may_have_arrived() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint {
            address: listener.local_addr().unwrap().to_string(),
            token: None,
            scheme: "http",
            http: http_client::internal(None).build().unwrap(),
        };
        let read_and_close = async { listener.accept().await.unwrap().0.readable().await.unwrap() };
        let (result, ()) =
            tokio::join!(endpoint.call::<Value>(Method::POST, "/", Vec::new()), read_and_close);
        let error = result.unwrap_err();
        assert!(is_transient(&error) && !was_not_sent(&error), "{error:#}");
    }

    #[test]
    fn a_wildcard_address_is_that_of_the_brokers_host() {
        for (listen, expected) in [
            ("0.0.0.0:9644", Some("b1:9644")),
            ("[::]:9644", Some("b1:9644")),
            (":9644", Some("b1:9644")),
            ("127.0.0.1:9644", Some("127.0.0.1:9644")),
            ("none", None),
        ] {
            assert_eq!(reachable(listen, "b1:9092").as_deref(), expected);
        }
    }
}
