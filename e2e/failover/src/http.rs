//! The rig's HTTP client, for asynchronous code.

use anyhow::{Context, Result};
use chronik_rig::metrics::Metrics;

/// Sends a request and returns the body; any status other than 200 is an error.
pub async fn http(
    method: &str,
    address: &str,
    path: &str,
    token: Option<&str>,
    body: &str,
) -> Result<String> {
    let [method, address, path, body] = [method, address, path, body].map(str::to_owned);
    let token = token.map(str::to_owned);
    let request = move || chronik_rig::http::request(&method, &address, &path, token.as_deref(), &body);
    tokio::task::spawn_blocking(request).await?
}

pub async fn http_get(address: &str, path: &str, token: Option<&str>) -> Result<String> {
    http("GET", address, path, token, "").await
}

pub async fn fetch_metrics(address: &str) -> Result<Metrics> {
    let text = http_get(address, "/metrics", None).await.with_context(|| format!("metrics of {address}"))?;
    Ok(Metrics { text })
}
