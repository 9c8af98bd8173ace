//! Requests to the store: counted, with time limits, and with errors that name their cause. Keys are relative to its prefix.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use chronik_core::tier::FormatError;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload};
use tokio::time::timeout;

use crate::connect::{Variables, connect, variables};
use crate::{Settings, StoreMetrics, TierError};

/// A request may take this long, and as long as its bytes take at the rate below.
const REQUEST_LIMIT: Duration = Duration::from_secs(20);
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// For downloads whose size is not known before.
const WHOLE_BYTES: u64 = 64 << 20;
/// The keys in one response to a listing, and in one request to delete.
const PAGE_KEYS: usize = 1000;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    pub key: String,
    pub size: u64,
}

impl Listed {
    /// The last part of its key.
    pub fn name(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }
}

/// The store of `chronik.tier.url`. Without one, each request fails with [`TierError::NoStore`].
pub struct Store {
    settings: Settings,
    client: ArcSwap<Result<Arc<dyn ObjectStore>, TierError>>,
    /// Those of a client that could be built.
    variables: Mutex<Option<Variables>>,
    metrics: StoreMetrics,
}

impl Store {
    /// Reads the credentials, and sends no request. If they are missing, requests fail until a [`Store::refresh`]. Blocks.
    pub fn open(settings: Settings, metrics: StoreMetrics) -> Store {
        let client = ArcSwap::from_pointee(Err(TierError::NoStore));
        let store = Store { settings, client, variables: Mutex::default(), metrics };
        store.refresh();
        store
    }

    /// Reads the credentials again, which may have been replaced. Blocks.
    pub fn refresh(&self) {
        let mut known = self.variables.lock().unwrap_or_else(PoisonError::into_inner);
        let read = variables(&self.settings);
        if read.as_ref().is_ok_and(|read| known.as_ref() == Some(read)) {
            return;
        }
        let client = read.as_ref().map_err(Clone::clone).and_then(|read| connect(&self.settings, read));
        *known = read.ok().filter(|_| client.is_ok());
        self.client.store(Arc::new(client));
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    fn client(&self) -> Result<Arc<dyn ObjectStore>, TierError> {
        self.client.load().as_ref().clone()
    }

    async fn request<T>(
        &self,
        operation: &'static str,
        key: &str,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, TierError> {
        let limit = REQUEST_LIMIT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let result = match timeout(limit, request).await {
            Ok(result) => result.map_err(|e| TierError::of(&e, key)),
            Err(_) => Err(TierError::Unavailable(format!("no answer within {} s", limit.as_secs()))),
        };
        self.metrics.count(operation, result.is_err());
        // Only a read can miss its object.
        result.map_err(|e| {
            if operation != "get" && matches!(e, TierError::Missing(_)) { TierError::NoBucket } else { e }
        })
    }

    pub async fn put(&self, key: &str, parts: Vec<Bytes>) -> Result<(), TierError> {
        let payload = PutPayload::from_iter(parts);
        let bytes = payload.content_length() as u64;
        self.request("put", key, bytes, self.client()?.put(&Path::from(key), payload)).await?;
        self.metrics.uploaded_bytes.inc_by(bytes);
        Ok(())
    }

    pub async fn get(&self, key: &str) -> Result<Bytes, TierError> {
        let client = self.client()?;
        let get = async { client.get(&Path::from(key)).await?.bytes().await };
        let bytes = self.request("get", key, WHOLE_BYTES, get).await?;
        self.metrics.downloaded_bytes.inc_by(bytes.len() as u64);
        Ok(bytes)
    }

    pub async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        let len = range.end.saturating_sub(range.start);
        let bytes = self.request("get", key, len, self.client()?.get_range(&Path::from(key), range)).await?;
        self.metrics.downloaded_bytes.inc_by(bytes.len() as u64);
        match bytes.len() as u64 == len {
            true => Ok(bytes),
            false => Err(TierError::Damaged(key.to_string(), FormatError::NoFooter)),
        }
    }

    /// All objects below a prefix, ordered by their keys.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Listed>, TierError> {
        let mut objects = self.client()?.list(Some(&Path::from(prefix)));
        let mut listed = Vec::new();
        loop {
            let page = objects.by_ref().take(PAGE_KEYS).try_collect::<Vec<_>>();
            let page = self.request("list", prefix, 0, page).await?;
            let is_last = page.len() < PAGE_KEYS;
            listed.extend(page.into_iter().map(|it| Listed { key: it.location.to_string(), size: it.size }));
            if is_last {
                listed.sort_unstable();
                return Ok(listed);
            }
        }
    }

    /// The ids of all clusters that have used the store.
    pub async fn clusters(&self) -> Result<Vec<String>, TierError> {
        let listed = self.request("list", "", 0, self.client()?.list_with_delimiter(None)).await?;
        let mut ids: Vec<String> = listed.common_prefixes.iter().map(ToString::to_string).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Objects that do not exist count as deleted.
    pub async fn delete(&self, keys: &[String]) -> Result<(), TierError> {
        for keys in keys.chunks(PAGE_KEYS) {
            let paths: Vec<_> = keys.iter().map(|key| Ok(Path::from(key.as_str()))).collect();
            let deleted =
                self.client()?.delete_stream(stream::iter(paths).boxed()).map(|deleted| match deleted {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                    Err(e) => Err(e),
                });
            // Some stores take one request for each.
            self.request("delete", "", WHOLE_BYTES, deleted.try_collect::<()>()).await?;
        }
        Ok(())
    }
}
