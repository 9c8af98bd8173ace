//! Finds and downloads the records of a partition.

use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::NO_TIMESTAMP;
use chronik_logic_data::log::ProducerStateMap;
use chronik_logic_data::tier::object::CHUNK_BYTES;
use chronik_logic_data::tier::{Chunk, Entry, Footer, FormatError, Manifest, ObjectId};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::cache::{Cache, Need};
use crate::{Directory, RateLimit, Store, TierError};

/// The bytes read from an object's end to get its footer. Most footers are shorter, and take one request.
const TAIL_BYTES: u64 = 16 << 10;
/// The chunks that are downloaded ahead of a reader. At 50 ms for a request, that is enough for 250 MB/s.
const CHUNKS_AHEAD: usize = 12;
/// The number of objects that are downloaded ahead, if they are small.
const OBJECTS_AHEAD: usize = CHUNKS_AHEAD;
/// The maximum number of concurrent downloads. Each takes a connection.
const DOWNLOADS_MAX: usize = 32;
/// Footers get the memory divided by this.
const FOOTERS_PART: usize = 8;

/// The object that has an offset, or the next one after it.
pub struct Located {
    pub id: ObjectId,
    pub footer: Arc<Footer>,
    /// Some of the entries that follow it.
    following: Vec<Entry>,
}

/// Reads through caches. Downloads run on a runtime of their own, and continue if their reader does not wait.
pub struct Reader {
    pub store: Arc<Store>,
    /// Limits the downloads of records, not those of footers.
    pub rate: RateLimit,
    downloads: Semaphore,
    footers: Cache<String, Arc<Footer>>,
    chunks: Cache<(String, u64), Bytes>,
}

impl Reader {
    pub fn new(store: Arc<Store>, memory_bytes: usize, runtime: Handle) -> Arc<Reader> {
        let for_footers = memory_bytes / FOOTERS_PART;
        Arc::new(Reader {
            store,
            rate: RateLimit::default(),
            downloads: Semaphore::new(DOWNLOADS_MAX),
            footers: Cache::new(for_footers, runtime.clone(), |footer| footer.memory_bytes()),
            chunks: Cache::new(memory_bytes - for_footers, runtime, Bytes::len),
        })
    }

    pub fn cached_bytes(&self) -> usize {
        self.footers.bytes() + self.chunks.bytes()
    }

    async fn download_footer(self: Arc<Self>, key: String, id: ObjectId) -> Result<Arc<Footer>, TierError> {
        let _permit = self.downloads.acquire().await;
        let damaged = |e| TierError::Damaged(key.clone(), e);
        let mut tail = self.store.get_range(&key, id.size.saturating_sub(TAIL_BYTES)..id.size).await?;
        let len = Footer::encoded_len(&tail).map_err(damaged)?;
        if len > tail.len() {
            let start = id.size.checked_sub(len as u64).ok_or_else(|| damaged(FormatError::NoFooter))?;
            tail = self.store.get_range(&key, start..id.size).await?;
        }
        Footer::decode(&id, &tail).map(Arc::new).map_err(damaged)
    }

    pub async fn footer(self: &Arc<Self>, dir: &Directory, id: &ObjectId) -> Result<Arc<Footer>, TierError> {
        let download = || self.clone().download_footer(dir.object_key(id), id.clone());
        self.footers.get(dir.object_key(id), TAIL_BYTES as usize, download).await
    }

    /// Downloads and checks a chunk, without the cache.
    pub async fn download_chunk(self: Arc<Self>, key: String, chunk: Chunk) -> Result<Bytes, TierError> {
        self.rate.admit(chunk.len.into()).await;
        let _permit = self.downloads.acquire().await;
        let bytes = self.store.get_range(&key, chunk.range()).await?;
        chunk.check(&bytes).map_err(|e| TierError::Damaged(key, e))?;
        Ok(bytes)
    }

    /// The snapshot of the producers at the end of an object.
    pub async fn producers(&self, key: String, footer: &Footer) -> Result<Bytes, TierError> {
        let _permit = self.downloads.acquire().await;
        let bytes = self.store.get_range(&key, footer.producers.clone()).await?;
        match ProducerStateMap::decode(&bytes, usize::MAX) {
            Ok(_) => Ok(bytes),
            Err(_) => Err(TierError::Damaged(key, FormatError::Checksum)),
        }
    }

    pub async fn chunk(
        self: &Arc<Self>,
        dir: &Directory,
        id: &ObjectId,
        chunk: &Chunk,
    ) -> Result<Bytes, TierError> {
        let download = || self.clone().download_chunk(dir.object_key(id), *chunk);
        self.chunks.get((dir.object_key(id), chunk.position), chunk.len as usize, download).await
    }

    /// The entries that a page stands for. If its object is lost, they are rebuilt from the previous object's footer.
    pub async fn expand(self: &Arc<Self>, dir: &Directory, page: &Entry) -> Result<Manifest, TierError> {
        let manifest = match (self.footer(dir, &page.object).await, &page.previous) {
            (Err(lost), Some(previous)) if lost.is_lost_object() => {
                let before = self
                    .footer(dir, previous)
                    .await
                    .map_err(|e| if e.is_lost_object() { lost } else { e })?;
                before.manifest(previous).with(page.extent.after(&before.extent), page.object.clone())
            }
            (footer, _) => footer?.manifest(&page.object),
        };
        Ok(manifest.within(&page.extent))
    }

    /// The first object from `offset` on whose entry `is_wanted`, and the entries after it. Pages that are not wanted
    /// are not read.
    pub async fn find(
        self: &Arc<Self>,
        dir: &Directory,
        page: &Entry,
        offset: Offset,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> Result<Vec<Entry>, TierError> {
        // In reverse order.
        let mut left = vec![page.clone()];
        while let Some(entry) = left.pop() {
            if entry.extent.end <= offset || !is_wanted(&entry) {
                continue;
            }
            if !entry.is_page() {
                return Ok([entry].into_iter().chain(left.into_iter().rev().take(OBJECTS_AHEAD)).collect());
            }
            left.extend(self.expand(dir, &entry).await?.0.into_iter().rev());
        }
        Ok(Vec::new())
    }

    /// The entries of all objects from `offset` on. A page that cannot be read comes in place of its objects, with the error.
    pub fn entries(
        self: &Arc<Self>,
        dir: &Directory,
        page: &Entry,
        offset: Offset,
    ) -> BoxStream<'static, (Entry, Result<(), TierError>)> {
        // `left` is in reverse order.
        let start = (self.clone(), dir.clone(), vec![page.clone()]);
        let entries = stream::unfold(start, move |(reader, dir, mut left)| async move {
            let next = loop {
                let entry = left.pop()?;
                if !entry.is_page() {
                    break (entry, Ok(()));
                }
                match reader.expand(&dir, &entry).await {
                    Ok(manifest) => left.extend(manifest.from(offset).iter().rev().cloned()),
                    Err(e) => break (entry, Err(e)),
                }
            };
            Some((next, (reader, dir, left)))
        });
        entries.boxed()
    }

    /// Finds the object for `offset`. `None` at the end of the page.
    pub async fn locate(
        self: &Arc<Self>,
        dir: &Directory,
        page: &Entry,
        offset: Offset,
    ) -> Result<Option<Located>, TierError> {
        let mut entries = self.find(dir, page, offset, |_| true).await?.into_iter();
        let Some(Entry { object: id, .. }) = entries.next() else { return Ok(None) };
        Ok(Some(Located { footer: self.footer(dir, &id).await?, id, following: entries.collect() }))
    }

    /// Begins the downloads of what follows `offset`, as far as there is memory. Footers that have not arrived are used
    /// by a later call.
    pub fn read_ahead(self: &Arc<Self>, dir: &Directory, located: &Located, offset: Offset) {
        // Begins up to `count` chunks of one object. Returns how many more may begin; `None` for none, or without memory.
        let begin = |id: &ObjectId, chunks: &[Chunk], count: usize| {
            for chunk in chunks.iter().take(count) {
                let download = || self.clone().download_chunk(dir.object_key(id), *chunk);
                let key = (dir.object_key(id), chunk.position);
                drop(self.chunks.begin(&key, chunk.len as usize, Need::Ahead, download)?);
            }
            count.checked_sub(chunks.len()).filter(|left| *left > 0)
        };

        let mut left = begin(&located.id, located.footer.chunks_from(offset), CHUNKS_AHEAD);
        for entry in &located.following {
            let Some(count) = left else { return };
            left = match self.first_object_ahead(dir, entry.clone()) {
                Some((id, footer)) => begin(&id, &footer.chunks, count).filter(|_| !entry.is_page()),
                None => count.checked_sub(1 + entry.extent.bytes() as usize / CHUNK_BYTES),
            };
        }
    }

    /// The first object of an entry, if its footer has arrived. Otherwise, begins the download that is needed next.
    fn first_object_ahead(
        self: &Arc<Self>,
        dir: &Directory,
        mut entry: Entry,
    ) -> Option<(ObjectId, Arc<Footer>)> {
        loop {
            let id = &entry.object;
            let key = dir.object_key(&entry.object);
            let download = || self.clone().download_footer(key.clone(), id.clone());
            let footer =
                self.footers.begin(&key, TAIL_BYTES as usize, Need::Ahead, download)?.now_or_never()?.ok()?;
            if !entry.is_page() {
                return Some((entry.object, footer));
            }
            entry = footer.manifest(id).within(&entry.extent).0.into_iter().next()?;
        }
    }

    /// An offset from `from` on, before which no record has this timestamp or a later one.
    pub async fn find_time(
        self: &Arc<Self>,
        dir: &Directory,
        page: &Entry,
        timestamp: i64,
        mut from: Offset,
    ) -> Result<Option<Offset>, TierError> {
        let is_late = |entry: &Entry| entry.extent.max_timestamp >= timestamp;
        while let Some(entry) = self.find(dir, page, from, is_late).await?.into_iter().next() {
            let footer = self.footer(dir, &entry.object).await?;
            if let Some(chunk) =
                footer.chunks_from(from).iter().find(|chunk| chunk.max_timestamp >= timestamp)
            {
                return Ok(Some(chunk.base.max(from)));
            }
            from = entry.extent.end;
        }
        Ok(None)
    }

    /// The end of the chunk that contains `start`, and the latest timestamp of all that follow it.
    pub async fn latest_timestamp(
        self: &Arc<Self>,
        dir: &Directory,
        page: &Entry,
        start: Offset,
    ) -> Result<(Offset, i64), TierError> {
        let mut first = page.clone();
        let mut latest = NO_TIMESTAMP;
        while first.is_page() {
            let manifest = self.expand(dir, &first).await?;
            let Some((entry, rest)) = manifest.from(start).split_first() else { return Ok((start, latest)) };
            latest = rest.iter().map(|entry| entry.extent.max_timestamp).fold(latest, i64::max);
            first = entry.clone();
        }

        let footer = self.footer(dir, &first.object).await?;
        let Some((chunk, rest)) = footer.chunks_from(start).split_first() else { return Ok((start, latest)) };
        Ok((chunk.end, rest.iter().map(|chunk| chunk.max_timestamp).fold(latest, i64::max)))
    }
}
