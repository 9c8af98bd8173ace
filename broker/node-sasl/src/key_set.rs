//! The public keys of an issuer of tokens, from a file or a URL.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use arc_swap::ArcSwap;
use bytes::Bytes;
use chronik_base_tls::Settings;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::endpoint::{Endpoint, load_file, read_file};

/// The minimum time between two refreshes, however many unknown keys clients name.
const PAUSE: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(10);

/// The newest keys that could be read.
pub struct KeySet {
    endpoint: Endpoint,
    /// The file with the bearer token for the server. It is read for each request, since such tokens are renewed.
    token_file: Option<PathBuf>,
    interval: Duration,
    keys: ArcSwap<Vec<Value>>,
    /// Locked during a refresh.
    last: Mutex<Option<Refresh>>,
    freshness: ArcSwap<Freshness>,
}

#[derive(Clone, Copy)]
struct Refresh {
    began: Instant,
    succeeded: bool,
}

/// How current the keys are.
#[derive(Clone, Copy)]
pub struct Freshness {
    /// When the keys were last read. If that has never succeeded, when the broker started.
    pub read_at: Instant,
    /// Whether the last attempt has failed.
    pub is_failing: bool,
}

impl KeySet {
    /// Reads a file at once. A server is asked later: a broker must be able to start without it.
    ///
    /// # Errors
    /// If the URL or the file cannot be used.
    pub fn new(url: &str, tls: Settings, token_file: Option<PathBuf>, interval: Duration) -> Result<KeySet> {
        let endpoint = Endpoint::new(url, tls)?;
        let (keys, interval) = match &endpoint {
            Endpoint::File(path) => (parse(&read_file(path)?)?, PAUSE),
            Endpoint::Web(..) => (Vec::new(), interval.max(PAUSE)),
        };
        Ok(KeySet {
            endpoint,
            token_file,
            interval,
            keys: ArcSwap::from_pointee(keys),
            last: Mutex::default(),
            freshness: ArcSwap::from_pointee(Freshness { read_at: Instant::now(), is_failing: false }),
        })
    }

    pub(super) fn current(&self) -> Arc<Vec<Value>> {
        self.keys.load_full()
    }

    pub fn freshness(&self) -> Freshness {
        **self.freshness.load()
    }

    /// Keeps the keys up to date. Runs until dropped.
    pub async fn watch(&self) {
        loop {
            sleep(if self.refresh().await { self.interval } else { self.interval.min(RETRY) }).await;
        }
    }

    /// Reads the keys, or waits for a refresh that begins after this call: an earlier one may have missed a new key. Returns
    /// whether it succeeded.
    pub(super) async fn refresh(&self) -> bool {
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        if let Some(Refresh { began, succeeded }) = *last {
            if began >= asked {
                return succeeded;
            }
            sleep(PAUSE.saturating_sub(began.elapsed())).await;
        }

        // Recorded in advance, because the connection that waits for the refresh may be closed before it ends.
        let began = Instant::now();
        *last = Some(Refresh { began, succeeded: false });
        let read = self.fetch().await.and_then(|text| parse(&text));
        let succeeded = read.is_ok();
        match read {
            Ok(keys) => self.keys.store(Arc::new(keys)),
            Err(e) => tracing::warn!(
                "cannot read sasl.oauthbearer.jwks.endpoint.url; the broker continues with {} key(s) that \
                 it has read before: {e:#}",
                self.current().len()
            ),
        }

        *last = Some(Refresh { began, succeeded });
        let read_at = if succeeded { began } else { self.freshness().read_at };
        self.freshness.store(Arc::new(Freshness { read_at, is_failing: !succeeded }));
        succeeded
    }

    async fn fetch(&self) -> Result<Bytes> {
        let Some(file) = &self.token_file else { return self.endpoint.get().await };
        let token = load_file(file).await?;
        let token = String::from_utf8_lossy(&token);
        self.endpoint.read(|client, url| client.get(url).bearer_auth(token.trim())).await
    }
}

/// The signing keys of a JSON Web Key Set. There may be none, if the issuer has withdrawn them.
fn parse(text: &[u8]) -> Result<Vec<Value>> {
    let set: Value = serde_json::from_slice(text).unwrap_or_default();
    let keys = set["keys"].as_array().context("this is not a JSON Web Key Set")?;
    Ok(keys.iter().filter(|key| key.get("use").is_none_or(|purpose| purpose == "sig")).cloned().collect())
}
