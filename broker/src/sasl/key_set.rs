//! The public keys of an issuer of tokens, from a file or a URL.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use arc_swap::ArcSwap;
use bytes::Bytes;
use chronik_client::Stream;
use chronik_tls::{Role, Settings, Tls};
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{ACCEPT, HOST, USER_AGENT};
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// The least time between two readings, however many unknown keys clients name.
const PAUSE: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(10);
const READ_LIMIT: Duration = Duration::from_secs(5);
const BYTES_MAX: usize = 1 << 20;

enum Origin {
    File(PathBuf),
    Web(Uri, Option<Tls>),
}

/// The newest keys that could be read.
pub struct KeySet {
    origin: Origin,
    interval: Duration,
    keys: ArcSwap<Vec<Value>>,
    /// When the last reading ended, and whether it succeeded.
    last: Mutex<Option<(Instant, bool)>>,
}

impl KeySet {
    /// Reads a file at once. A server is asked later: a broker must be able to start without it.
    ///
    /// # Errors
    /// If the URL or the file cannot be used.
    pub fn new(url: &str, tls: Settings, mut interval: Duration) -> Result<KeySet> {
        let mut keys = Vec::new();
        let origin = if let Some(path) = url.strip_prefix("file://").or(url.strip_prefix("file:")) {
            keys = parse(&read_file(path.as_ref()).with_context(|| format!("cannot read {path}"))?)?;
            interval = PAUSE;
            Origin::File(path.into())
        } else {
            let uri: Uri = url.parse().unwrap_or_default();
            ensure!(
                uri.authority().is_none_or(|server| !server.as_str().contains('@')),
                "must not contain a user"
            );
            match uri.scheme_str() {
                Some("https") => Origin::Web(uri, Some(Tls::new(tls, Role::Client)?)),
                Some("http") => Origin::Web(uri, None),
                _ => bail!("must be a URL that begins with https://, http:// or file:"),
            }
        };
        Ok(KeySet {
            origin,
            interval: interval.max(PAUSE),
            keys: ArcSwap::from_pointee(keys),
            last: Mutex::default(),
        })
    }

    pub(super) fn current(&self) -> Arc<Vec<Value>> {
        self.keys.load_full()
    }

    /// Keeps the keys up to date. Runs until dropped.
    pub async fn watch(&self) {
        loop {
            sleep(if self.refresh().await { self.interval } else { self.interval.min(RETRY) }).await;
        }
    }

    /// Reads the keys, unless that has just been tried. Returns whether it succeeded.
    pub(super) async fn refresh(&self) -> bool {
        let mut last = self.last.lock().await;
        if let Some((_, succeeded)) = last.filter(|(at, _)| at.elapsed() < PAUSE) {
            return succeeded;
        }
        // The connection that waits for this may end before it.
        *last = Some((Instant::now(), false));
        let read = timeout(READ_LIMIT, self.read())
            .await
            .unwrap_or_else(|_| Err(anyhow!("no answer within {READ_LIMIT:?}")));
        let succeeded = read.is_ok();
        match read {
            Ok(keys) => self.keys.store(Arc::new(keys)),
            Err(e) => tracing::warn!(
                "cannot read sasl.oauthbearer.jwks.endpoint.url, and goes on with {} key(s): {e:#}",
                self.current().len()
            ),
        }
        *last = Some((Instant::now(), succeeded));
        succeeded
    }

    async fn read(&self) -> Result<Vec<Value>> {
        match &self.origin {
            Origin::File(path) => {
                let path = path.clone();
                parse(&tokio::task::spawn_blocking(move || read_file(&path)).await??)
            }
            Origin::Web(uri, tls) => {
                tls.as_ref().map(Tls::reload).transpose()?;
                parse(&Box::pin(get(uri, tls.as_ref())).await?)
            }
        }
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    let found = std::fs::metadata(path)?;
    ensure!(found.is_file() && found.len() <= BYTES_MAX as u64, "this is not a file of at most 1 MiB");
    Ok(std::fs::read(path)?)
}

async fn get(uri: &Uri, tls: Option<&Tls>) -> Result<Bytes> {
    let server = uri.authority().context("the URL has no host")?;
    let address = format!("{}:{}", server.host(), server.port_u16().unwrap_or(tls.map_or(80, |_| 443)));
    let stream =
        TcpStream::connect(&address).await.with_context(|| format!("cannot connect to {address}"))?;
    let stream: Box<dyn Stream> = match tls {
        Some(tls) => Box::new(tls.connect(&address, stream).await?),
        None => Box::new(stream),
    };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, server.as_str())
        .header(ACCEPT, "*/*")
        .header(USER_AGENT, "chronik");
    let response = sender.send_request(request.body(Full::<Bytes>::default())?).await?;
    ensure!(response.status().is_success(), "{address} answers {}", response.status());
    Ok(Limited::new(response.into_body(), BYTES_MAX).collect().await.map_err(|e| anyhow!(e))?.to_bytes())
}

/// The keys for signatures. There may be none, if the issuer has withdrawn them.
fn parse(text: &[u8]) -> Result<Vec<Value>> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let set: Value = serde_json::from_slice(text).unwrap_or_default();
    let keys = set["keys"].as_array().context("this is not a JSON Web Key Set")?;
    Ok(keys.iter().filter(|key| key.get("use").is_none_or(|purpose| purpose == "sig")).cloned().collect())
}
