//! An HTTP/1.1 server for health checks, metrics and small APIs, with limits on all that a client can use.

use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use crate::listener::accept;

/// Connections served at once.
pub const CONNECTIONS_MAX: usize = 64;
/// The maximum size of a request's headers, in bytes.
pub const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 64;
/// The time limit of a connection, which serves a single request.
const CONNECTION_TIME: Duration = Duration::from_secs(15);
const HEADER_TIME: Duration = Duration::from_secs(5);

/// Serves until it is dropped. `open` prepares each connection, for example by a TLS handshake with a time limit of its own.
/// Handlers get the client's address as `ConnectInfo<SocketAddr>`. `name` is for the log.
pub async fn serve<Opening, Stream>(
    name: &str,
    listener: TcpListener,
    router: Router,
    open: impl Fn(TcpStream) -> Opening + Send,
) where
    Opening: Future<Output = Option<Stream>> + Send + 'static,
    Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let connection = move |stream, from, _| {
        let opening = open(stream);
        let routes = TowerToHyperService::new(router.clone());
        async move {
            let Some(stream) = opening.await else { return };
            let service = service_fn(move |mut request: Request<Incoming>| {
                request.extensions_mut().insert(ConnectInfo(from));
                routes.call(request)
            });

            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIME);
            http.keep_alive(false).max_buf_size(HEAD_BYTES_MAX).max_headers(HEADERS_MAX);

            // Errors are caused by clients that stall or do not speak HTTP; there is no need to log them.
            let _ =
                tokio::time::timeout(CONNECTION_TIME, http.serve_connection(TokioIo::new(stream), service))
                    .await;
        }
    };

    accept(name, listener, CONNECTIONS_MAX, connection).await;
}
