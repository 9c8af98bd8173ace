//! An endpoint of a token issuer: a server, or a file that another program keeps up to date.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use chronik_base_net::http_client;
use chronik_base_tls::{Role, Settings, Tls};
use reqwest::{Client, RequestBuilder, Url};
use serde_json::Value;
use tokio::time::timeout;

const READ_LIMIT: Duration = Duration::from_secs(5);
const BYTES_MAX: usize = 1 << 20;

pub(super) enum Endpoint {
    File(PathBuf),
    Web(Url, Option<Tls>),
}

impl Endpoint {
    pub fn new(url: &str, tls: Settings) -> Result<Endpoint> {
        if let Some(path) = url.strip_prefix("file://").or(url.strip_prefix("file:")) {
            return Ok(Endpoint::File(path.into()));
        }

        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "https" | "http"));
        let url = url.context("must be a URL that begins with https://, http:// or file:")?;
        ensure!(
            url.username().is_empty() && url.password().is_none(),
            "must not contain a user name or password"
        );

        let tls = Tls::new(tls, Role::Client);
        // Plain HTTP needs TLS only if it is redirected to HTTPS.
        let tls = if url.scheme() == "https" { Some(tls?) } else { tls.ok() };
        Ok(Endpoint::Web(url, tls))
    }

    /// The file, or the server's response to the request that `request` builds for the URL.
    pub async fn read(&self, request: impl FnOnce(Client, Url) -> RequestBuilder) -> Result<Bytes> {
        let read = async {
            match self {
                Endpoint::File(path) => load_file(path).await,
                Endpoint::Web(url, tls) => Box::pin(call(url, tls.as_ref(), request)).await,
            }
        };
        timeout(READ_LIMIT, read).await.unwrap_or_else(|_| Err(anyhow!("no answer within {READ_LIMIT:?}")))
    }

    pub async fn get(&self) -> Result<Bytes> {
        self.read(|client, url| client.get(url)).await
    }
}

/// [`read_file`] on a thread that may block.
pub(super) async fn load_file(path: &Path) -> Result<Bytes> {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || read_file(&path)).await?
}

/// Reads a file of at most [`BYTES_MAX`] bytes, and strips its byte order mark.
pub(super) fn read_file(path: &Path) -> Result<Bytes> {
    let read = || {
        let found = std::fs::metadata(path)?;
        ensure!(
            found.is_file() && found.len() <= BYTES_MAX as u64,
            "it is not a regular file, or is larger than 1 MiB"
        );
        Ok(without_bom(std::fs::read(path)?.into()))
    };
    read().with_context(|| format!("cannot read {}", path.display()))
}

fn without_bom(text: Bytes) -> Bytes {
    text.slice_ref(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text))
}

async fn call(
    url: &Url,
    tls: Option<&Tls>,
    request: impl FnOnce(Client, Url) -> RequestBuilder,
) -> Result<Bytes> {
    tls.map(Tls::reload).transpose()?;
    // A redirect must not downgrade HTTPS to HTTP.
    let client = http_client::external(tls).https_only(url.scheme() == "https").build()?;
    let address = url.authority();
    let response = http_client::send(request(client, url.clone()), BYTES_MAX).await;
    let (status, body) = response.with_context(|| format!("no answer from {address}"))?;

    if !status.is_success() {
        // The error code of RFC 6749, such as `invalid_client`.
        let said: Value = serde_json::from_slice(&body).unwrap_or_default();
        let code = said["error"].as_str().map(|code| format!(" ({:?})", format!("{code:.100}")));
        bail!("{address} answers {status}{}", code.unwrap_or_default());
    }
    Ok(without_bom(body))
}
