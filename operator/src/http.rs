//! The operator's own HTTP server: `/livez`, `/readyz`, `/metrics`.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::net::TcpListener;

use crate::metrics::Metrics;

const DEFAULT_PORT: u16 = 8080;

/// Binds this address, or else the default port of all addresses.
pub async fn listen(address: Option<SocketAddr>) -> anyhow::Result<TcpListener> {
    match address {
        Some(address) => {
            TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))
        }
        None => listen_everywhere(DEFAULT_PORT)
            .await
            .with_context(|| format!("cannot listen on port {DEFAULT_PORT}")),
    }
}

/// In a pod, the wildcard address of IPv6 accepts IPv4 as well. The other one is for kernels without IPv6.
async fn listen_everywhere(port: u16) -> std::io::Result<TcpListener> {
    let addresses: [SocketAddr; 2] =
        [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()];
    TcpListener::bind(addresses.as_slice()).await
}

/// The state of the HTTP server.
pub struct Server {
    metrics: Arc<Metrics>,
    ready: AtomicBool,
}

impl Server {
    pub fn new(metrics: Arc<Metrics>) -> Arc<Server> {
        Arc::new(Server { metrics, ready: AtomicBool::new(false) })
    }

    /// Marks this process as ready, because the Kubernetes API responds. This does not depend on the lease.
    pub fn set_ready(&self) {
        self.ready.store(true, Ordering::Relaxed);
    }

    /// Serves until it is dropped.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) {
        let plain = |stream| std::future::ready(Some(stream));
        chronik_base_net::http::serve("the HTTP server", listener, router(self), plain).await;
    }
}

fn router(server: Arc<Server>) -> Router {
    Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(server)
}

async fn readyz(State(server): State<Arc<Server>>) -> Response {
    if server.ready.load(Ordering::Relaxed) {
        "ok\n".into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "the Kubernetes API has not responded yet\n").into_response()
    }
}

async fn metrics(State(server): State<Arc<Server>>, headers: HeaderMap) -> Response {
    match server.metrics.encode() {
        Ok(text) => chronik_base_net::metrics::response(&headers, text),
        Err(e) => (StatusCode::INTERNAL_SERVER_ERROR, e.to_string()).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn ready_once_the_kubernetes_api_has_responded() {
        let server = Server::new(Arc::new(Metrics::default()));
        assert_eq!(readyz(State(server.clone())).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        server.set_ready();
        assert_eq!(readyz(State(server)).await.status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn metrics_are_in_the_format_that_is_asked_for() {
        let server = Server::new(Arc::default());
        let page = async |accept: &str| {
            let headers = HeaderMap::from_iter([(axum::http::header::ACCEPT, accept.parse().unwrap())]);
            let response = metrics(State(server.clone()), headers).await;
            let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
            String::from_utf8(body.to_vec()).unwrap()
        };
        let (open, classic) =
            (page("application/openmetrics-text;version=1.0.0,*/*;q=0.1").await, page("*/*").await);
        assert!(open.ends_with("# EOF\n") && open.contains(" info\n"), "{open}");
        assert!(!classic.contains("# EOF") && classic.contains("_info gauge\n"), "{classic}");
        assert!(
            classic
                .lines()
                .filter(|line| line.ends_with(" counter"))
                .all(|line| line.ends_with("_total counter"))
        );
        assert!(
            open.lines()
                .filter(|line| !line.starts_with('#'))
                .eq(classic.lines().filter(|line| !line.starts_with('#')))
        );
    }

    #[tokio::test]
    async fn the_default_port_accepts_each_ip_family_of_the_machine() {
        let listener = listen_everywhere(0).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
        let has_ipv6 = TcpListener::bind("[::1]:0").await.is_ok();
        assert_eq!(TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.is_ok(), has_ipv6);
    }

    #[tokio::test]
    async fn idle_connections_do_not_pile_up_or_keep_probes_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(Server::new(Arc::default()).serve(listener));
        let mut idle = Vec::new();
        for _ in 0..chronik_base_net::http::CONNECTIONS_MAX {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let (mut probe, mut answer) = (TcpStream::connect(address).await.unwrap(), String::new());
        probe.write_all(b"GET /livez HTTP/1.0\r\n\r\n").await.unwrap();
        probe.read_to_string(&mut answer).await.unwrap();
        assert!(answer.ends_with("ok\n"), "{answer}");
        let closed = tokio::time::timeout(std::time::Duration::from_secs(20), idle[0].read(&mut [0])).await;
        assert_eq!(closed.unwrap().unwrap(), 0);
    }
}
