//! The client's side of HTTP/1.1, with a connection for each request.

use anyhow::{Result, anyhow};
use bytes::Bytes;
use chronik_client::Stream;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;

/// Sends a request, and returns the status and the body of the response.
///
/// # Errors
/// If the connection fails, or the body has more than `bytes_max`.
pub async fn exchange(
    stream: Box<dyn Stream>,
    request: Request<Bytes>,
    bytes_max: usize,
) -> Result<(StatusCode, Bytes)> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request.map(Full::new)).await?.into_parts();
    let body = Limited::new(body, bytes_max).collect().await.map_err(|e| anyhow!(e))?;
    Ok((head.status, body.to_bytes()))
}
