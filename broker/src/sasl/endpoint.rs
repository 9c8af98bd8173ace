//! A URL of an issuer of tokens: a server, or a file that another program keeps up to date.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use chronik_client::Stream;
use chronik_tls::{Role, Settings, Tls};
use hyper::header::{ACCEPT, HOST, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{Request, Uri};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::net::http;

const READ_LIMIT: Duration = Duration::from_secs(5);
const BYTES_MAX: usize = 1 << 20;

pub(super) enum Endpoint {
    File(PathBuf),
    Web(Uri, Option<Tls>),
}

impl Endpoint {
    pub fn new(url: &str, tls: Settings) -> Result<Endpoint> {
        if let Some(path) = url.strip_prefix("file://").or(url.strip_prefix("file:")) {
            return Ok(Endpoint::File(path.into()));
        }
        let uri: Uri = url.parse().unwrap_or_default();
        ensure!(
            uri.authority().is_none_or(|server| !server.as_str().contains('@')),
            "must not contain a user"
        );
        match uri.scheme_str() {
            Some("https") => Ok(Endpoint::Web(uri, Some(Tls::new(tls, Role::Client)?))),
            Some("http") => Ok(Endpoint::Web(uri, None)),
            _ => bail!("must be a URL that begins with https://, http:// or file:"),
        }
    }

    /// The file, or the server's response to a request with this method, these headers and this body.
    pub async fn read(&self, request: Builder, body: Bytes) -> Result<Bytes> {
        let read = async {
            match self {
                Endpoint::File(path) => {
                    let path = path.clone();
                    tokio::task::spawn_blocking(move || read_file(&path)).await?
                }
                Endpoint::Web(uri, tls) => Box::pin(call(uri, tls.as_ref(), request, body)).await,
            }
        };
        timeout(READ_LIMIT, read).await.unwrap_or_else(|_| Err(anyhow!("no answer within {READ_LIMIT:?}")))
    }

    pub async fn get(&self) -> Result<Bytes> {
        self.read(Request::builder(), Bytes::new()).await
    }
}

/// Without a byte order mark.
pub(super) fn read_file(path: &Path) -> Result<Bytes> {
    let read = || {
        let found = std::fs::metadata(path)?;
        ensure!(found.is_file() && found.len() <= BYTES_MAX as u64, "this is not a file of at most 1 MiB");
        Ok(without_bom(std::fs::read(path)?.into()))
    };
    read().with_context(|| format!("cannot read {}", path.display()))
}

fn without_bom(text: Bytes) -> Bytes {
    text.slice_ref(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text))
}

async fn call(uri: &Uri, tls: Option<&Tls>, request: Builder, body: Bytes) -> Result<Bytes> {
    tls.map(Tls::reload).transpose()?;
    let server = uri.authority().context("the URL has no host")?;
    let address = format!("{}:{}", server.host(), server.port_u16().unwrap_or(tls.map_or(80, |_| 443)));
    let stream =
        TcpStream::connect(&address).await.with_context(|| format!("cannot connect to {address}"))?;
    let stream: Box<dyn Stream> = match tls {
        Some(tls) => Box::new(tls.connect(&address, stream).await?),
        None => Box::new(stream),
    };
    let request = request
        .uri(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, server.as_str())
        .header(ACCEPT, "*/*")
        .header(USER_AGENT, "chronik");
    let (status, body) = http::exchange(stream, request.body(body)?, BYTES_MAX).await?;
    if !status.is_success() {
        // The error code of RFC 6749, such as `invalid_client`.
        let said: Value = serde_json::from_slice(&body).unwrap_or_default();
        let code = said["error"].as_str().map(|code| format!(" ({:?})", format!("{code:.100}")));
        bail!("{address} answers {status}{}", code.unwrap_or_default());
    }
    Ok(without_bom(body))
}
