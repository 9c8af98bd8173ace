//! Requests to the store: counted, with time limits, and with errors that name their cause. Keys are relative to its prefix.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::{Bytes, BytesMut};
use chronik_base_threads::lock;
use chronik_logic_data::tier::{FormatError, ObjectId};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{
    GetOptions, GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt, PutOptions, PutPayload,
};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::connect::{Clients, Variables, connect, variables};
use crate::progress::{Progress, UploadWindow, WatchedBody};
use crate::{Directory, Location, Settings, StoreMetrics, TierError, owners_key};

/// The keys in one response to a listing, and in one request to delete.
const PAGE_KEYS: usize = 1000;
const PAGE_BYTES: u64 = 400 << 10;
const DELETE_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// What a download reserves at most before its bytes have arrived.
const RESERVED_BYTES_MAX: u64 = 4 << 20;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    pub key: String,
    pub size: u64,
    pub modified_ms: i64,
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
    client: ArcSwap<Result<Clients, TierError>>,
    /// Whether these requests have succeeded only with the [fallback](Clients::fallback).
    puts_fall_back: AtomicBool,
    deletes_fall_back: AtomicBool,
    uploads: UploadWindow,
    /// Allows one deletion at a time, since each may take 20 connections.
    deletions: Semaphore,
    /// The credentials of the current client; `None` if no client could be built.
    variables: Mutex<Option<Variables>>,
    /// See [`Store::expect_cluster`].
    own_cluster: OnceLock<String>,
    metrics: StoreMetrics,
}

impl Store {
    /// Reads the credentials, and sends no request. If they are missing, requests fail until a [`Store::refresh`]. Blocks.
    pub fn open(settings: Settings, metrics: StoreMetrics) -> Store {
        let client = ArcSwap::from_pointee(Err(TierError::NoStore));
        let store = Store {
            settings,
            client,
            puts_fall_back: AtomicBool::new(false),
            deletes_fall_back: AtomicBool::new(false),
            uploads: UploadWindow::new(),
            deletions: Semaphore::new(1),
            variables: Mutex::default(),
            own_cluster: OnceLock::new(),
            metrics,
        };
        store.refresh();
        store
    }

    #[cfg(test)]
    pub(crate) fn in_memory() -> Store {
        let store = Store::open(Settings::default(), StoreMetrics::default());
        let usual = Arc::new(object_store::memory::InMemory::new());
        store.client.store(Arc::new(Ok(Clients { usual, fallback: None })));
        store
    }

    /// Reads the credentials again, which may have been replaced. Blocks.
    pub fn refresh(&self) {
        let mut known = lock(&self.variables);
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

    /// Notes that the store has an owner object of this cluster. While a directory lacks it, requests for the backups
    /// and owners of other clusters fail.
    pub fn expect_cluster(&self, id: &str) {
        self.own_cluster.get_or_init(|| id.to_string());
    }

    /// A directory whose volume is not mounted looks as if all other clusters were gone. To be called after `key` was
    /// read or listed.
    async fn check_mounted(&self, key: &str) -> Result<(), TierError> {
        if let (Some(Location::Directory(path)), Some(own)) =
            (&self.settings.location, self.own_cluster.get())
            && key.split('/').next() != Some(own)
            && self.listing(&owners_key(own))?.rest().await?.is_empty()
        {
            let why = format!("{} lacks this cluster's objects. Mount its volume", path.display());
            return Err(TierError::Unavailable(why));
        }
        Ok(())
    }

    fn client(&self) -> Result<Arc<dyn ObjectStore>, TierError> {
        Ok(self.client.load().as_ref().clone()?.usual)
    }

    /// Repeats a rejected request with the fallback, and keeps to that if it helps.
    async fn with_fallback<F: Future<Output = Result<(), TierError>>>(
        &self,
        falls_back: &AtomicBool,
        send: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> Result<(), TierError> {
        let Clients { usual, fallback } = self.client.load().as_ref().clone()?;
        let Some(fallback) = fallback else { return send(usual).await };

        let uses_fallback = falls_back.load(Ordering::Relaxed);
        let (first, second) = if uses_fallback { (fallback, usual) } else { (usual, fallback) };
        match send(first).await {
            Err(TierError::Rejected(_)) if send(second).await.is_ok() => {
                falls_back.store(!uses_fallback, Ordering::Relaxed)
            }
            result => result?,
        }
        Ok(())
    }

    async fn request<T>(
        &self,
        operation: &'static str,
        key: &str,
        progress: &Progress,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, TierError> {
        let result = match progress.watch(request).await {
            Some(result) => result.map_err(|e| TierError::of(&e, key)),
            None => Err(TierError::Unavailable(format!("no answer within {} s", progress.limit.as_secs()))),
        };
        self.metrics.count(operation, result.is_err());

        // Only a read can miss its object.
        result.map_err(|e| {
            if !["get", "copy"].contains(&operation) && matches!(e, TierError::Missing(_)) {
                TierError::NoBucket
            } else {
                e
            }
        })
    }

    pub async fn put(&self, key: &str, parts: Vec<Bytes>) -> Result<(), TierError> {
        self.send(key, &parts, Progress::new(size_of_parts(&parts))).await
    }

    /// Like [`Store::put`], but waits for other uploads while the network is too slow for all.
    pub async fn upload(&self, key: &str, parts: Vec<Bytes>) -> Result<(), TierError> {
        self.uploads.run(size_of_parts(&parts), |progress| self.send(key, &parts, progress)).await
    }

    async fn send(&self, key: &str, parts: &[Bytes], progress: Progress) -> Result<(), TierError> {
        let path = &Path::from(key);
        let progress = &progress;
        let put = |client: Arc<dyn ObjectStore>| async move {
            let payload: PutPayload = parts.iter().cloned().collect();
            let mut options = PutOptions::default();
            options.extensions.insert(WatchedBody(parts.to_vec(), progress.clone()));
            self.request("put", key, progress, client.put_opts(path, payload, options)).await.map(drop)
        };
        self.with_fallback(&self.puts_fall_back, put).await?;
        self.metrics.uploaded_bytes.inc_by(size_of_parts(parts));
        Ok(())
    }

    /// Copies an object of `bytes` within the store. Its bytes do not pass through this broker.
    pub async fn copy(&self, from: &str, to: &str, bytes: u64) -> Result<(), TierError> {
        let client = self.client()?;
        let path = Path::from(to);
        self.request("copy", from, &Progress::new(bytes), client.copy(&Path::from(from), &path)).await?;
        // S3 reports some failures with status 200, and Azure may still be copying.
        match self.request("get", to, &Progress::new(0), client.head(&path)).await {
            Ok(copy) if copy.size == bytes => Ok(()),
            Ok(copy) if copy.size > 0 => Err(TierError::Damaged(from.to_string(), FormatError::NoFooter)),
            Ok(_) | Err(TierError::Missing(_)) => {
                Err(TierError::Unavailable(format!("the server-side copy of {from} is incomplete")))
            }
            Err(e) => Err(e),
        }
    }

    pub async fn get(&self, key: &str) -> Result<Bytes, TierError> {
        let downloaded = self.download(key, GetOptions::default()).await;
        self.check_mounted(key).await?;
        downloaded
    }

    pub async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        let len = range.end.saturating_sub(range.start);
        let bytes = self.download(key, GetOptions::default().with_range(Some(range))).await?;
        if bytes.len() as u64 != len {
            return Err(TierError::Damaged(key.to_string(), FormatError::NoFooter));
        }
        Ok(bytes)
    }

    async fn download(&self, key: &str, options: GetOptions) -> Result<Bytes, TierError> {
        let client = self.client()?;
        let progress = Progress::new(0);
        let get = async {
            let response = client.get_opts(&Path::from(key), options).await?;
            let GetResultPayload::Stream(mut pieces) = response.payload else {
                return response.bytes().await;
            };

            let len = response.range.end.saturating_sub(response.range.start);
            let mut bytes = BytesMut::with_capacity(len.min(RESERVED_BYTES_MAX) as usize);
            while let Some(piece) = pieces.try_next().await? {
                bytes.extend_from_slice(&piece);
                progress.advance();
            }
            Ok(bytes.freeze())
        };

        let bytes = self.request("get", key, &progress, get).await?;
        self.metrics.downloaded_bytes.inc_by(bytes.len() as u64);
        Ok(bytes)
    }

    /// The objects below a prefix. A directory lists them in any order.
    pub(crate) fn listing(&self, prefix: &str) -> Result<Listing<'_>, TierError> {
        Ok(Listing { store: self, objects: Some(self.client()?.list(Some(&Path::from(prefix)))) })
    }

    /// All objects below a prefix, ordered by their keys.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Listed>, TierError> {
        let listed = self.listing(prefix)?.rest().await?;
        self.check_mounted(prefix).await?;
        Ok(listed)
    }

    /// Calls `visit` with each object of records that a partition has below a prefix.
    pub async fn visit_objects(
        &self,
        prefix: &str,
        dir: &Directory,
        mut visit: impl FnMut(ObjectId),
    ) -> Result<(), TierError> {
        let mut listing = self.listing(&dir.key(prefix))?;
        let cluster = Arc::<str>::from(prefix);
        while let Some(page) = listing.next_page().await? {
            for object in &page {
                if let Some(id) = ObjectId::parse(cluster.clone(), object.name(), object.size) {
                    visit(id);
                }
            }
        }
        Ok(())
    }

    /// The ids of all clusters that have used the store.
    pub async fn clusters(&self) -> Result<Vec<String>, TierError> {
        let listed = self
            .request("list", "", &Progress::new(PAGE_BYTES), self.client()?.list_with_delimiter(None))
            .await?;
        self.check_mounted("").await?;

        let mut ids: Vec<String> = listed.common_prefixes.iter().map(ToString::to_string).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Objects that do not exist count as deleted.
    pub async fn delete(&self, keys: &[String]) -> Result<(), TierError> {
        for keys in keys.chunks(PAGE_KEYS) {
            let _permit = self.deletions.acquire().await;
            let delete =
                || self.with_fallback(&self.deletes_fall_back, |client| self.delete_page(client, keys));
            match delete().await {
                // The library retries whole requests, but not a key that fails within a bulk deletion.
                Err(TierError::Unavailable(_)) => {
                    sleep(DELETE_RETRY_PAUSE).await;
                    delete().await?;
                }
                result => result?,
            }
        }
        Ok(())
    }

    async fn delete_page(&self, client: Arc<dyn ObjectStore>, keys: &[String]) -> Result<(), TierError> {
        let paths: Vec<_> = keys.iter().map(|key| Ok(Path::from(key.as_str()))).collect();
        // A server may take long for a thousand keys.
        let progress = Progress::new((keys.len() as u64) << 12);
        let mut results = client.delete_stream(stream::iter(paths).boxed());
        let delete = async {
            while let Some(result) = results.next().await {
                match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => _ = progress.advance(),
                    Err(e) => return Err(e),
                }
            }
            Ok(())
        };
        self.request("delete", "", &progress, delete).await
    }

    /// Deletes all objects below a prefix.
    pub async fn delete_below(&self, prefix: &str) -> Result<(), TierError> {
        let mut listing = self.listing(prefix)?;
        while let Some(page) = listing.next_page().await? {
            let keys: Vec<String> = page.into_iter().map(|object| object.key).collect();
            self.delete(&keys).await?;
        }
        Ok(())
    }
}

fn size_of_parts(parts: &[Bytes]) -> u64 {
    parts.iter().map(|part| part.len() as u64).sum()
}

/// A listing that is read page by page.
pub(crate) struct Listing<'a> {
    store: &'a Store,
    /// `None` at the end.
    objects: Option<BoxStream<'static, object_store::Result<ObjectMeta>>>,
}

impl Listing<'_> {
    pub async fn next_page(&mut self) -> Result<Option<Vec<Listed>>, TierError> {
        let Some(objects) = &mut self.objects else { return Ok(None) };
        let page = objects.take(PAGE_KEYS).try_collect::<Vec<_>>();
        let page = self.store.request("list", "", &Progress::new(PAGE_BYTES), page).await?;
        if page.len() < PAGE_KEYS {
            self.objects = None;
        }

        let listed = |object: ObjectMeta| Listed {
            key: object.location.to_string(),
            size: object.size,
            modified_ms: object.last_modified.timestamp_millis(),
        };
        Ok(Some(page.into_iter().map(listed).collect()))
    }

    /// The next page in the order of the keys. A directory is read whole, since it lists in any order.
    pub async fn next_ordered_page(&mut self) -> Result<Option<Vec<Listed>>, TierError> {
        match self.store.settings.location {
            Some(Location::Directory(_)) if self.objects.is_some() => self.rest().await.map(Some),
            _ => self.next_page().await,
        }
    }

    async fn rest(&mut self) -> Result<Vec<Listed>, TierError> {
        let mut listed = Vec::new();
        while let Some(page) = self.next_page().await? {
            listed.extend(page);
        }
        listed.sort_unstable();
        Ok(listed)
    }
}
