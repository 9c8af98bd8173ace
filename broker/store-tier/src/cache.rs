//! Downloads that are shared between readers, and kept in bounded memory.
//!
//! A download is *unread* until a reader has received it. Unread downloads are not evicted, or many readers would each
//! lose theirs before they return for it. Instead, no further downloads begin. Only a read-ahead is evicted to make
//! room for a reader.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_threads::lock;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::TierError;

/// After this time, the reader of an unread download counts as gone.
const UNREAD_LIMIT: Duration = Duration::from_secs(5);
/// A failure is returned for this long, before the next attempt.
const FAILURE_KEPT: Duration = Duration::from_secs(1);
const MEMORY_POLL: Duration = Duration::from_millis(20);

type Download<V> = Shared<BoxFuture<'static, Result<V, TierError>>>;

/// Who needs a download.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// A read-ahead, which a reader will probably need soon.
    Ahead,
    /// A reader is waiting for it.
    Reader,
}

struct Slot<V> {
    download: Download<V>,
    bytes: usize,
    need: Need,
    /// The slot's key in `read` or `unread`.
    turn: u64,
    ended: Option<Ended>,
}

/// The end of a download.
#[derive(Clone, Copy)]
struct Ended {
    at: Instant,
    has_failed: bool,
}

/// Which of the two queues of [`Slots`] a download is in.
enum Queue {
    Read,
    Unread,
}

struct Slots<K, V> {
    slots: BTreeMap<K, Slot<V>>,
    /// The least recently used first.
    read: BTreeMap<u64, K>,
    unread: BTreeMap<u64, K>,
    bytes: usize,
    unread_bytes: usize,
    turns: u64,
}

/// A cache of downloads, limited by their size in bytes.
pub struct Cache<K, V> {
    limit: usize,
    runtime: Handle,
    weigh: fn(&V) -> usize,
    slots: Arc<Mutex<Slots<K, V>>>,
}

impl<K: Ord + Clone, V> Slots<K, V> {
    fn remove(&mut self, key: &K) -> Option<Slot<V>> {
        let slot = self.slots.remove(key)?;
        self.bytes -= slot.bytes;
        if self.read.remove(&slot.turn).is_none() {
            self.unread.remove(&slot.turn);
            self.unread_bytes -= slot.bytes;
        }
        Some(slot)
    }

    fn insert(&mut self, key: K, slot: Slot<V>, queue: Queue) {
        self.turns += 1;
        self.bytes += slot.bytes;
        match queue {
            Queue::Read => {
                self.read.insert(self.turns, key.clone());
            }
            Queue::Unread => {
                self.unread.insert(self.turns, key.clone());
                self.unread_bytes += slot.bytes;
            }
        }
        self.slots.insert(key, Slot { turn: self.turns, ..slot });
    }

    /// Returns whether `bytes` more may be unread.
    fn make_room(&mut self, bytes: usize, unread_limit: usize, need: Need) -> bool {
        let can_go = |slot: &Slot<V>| {
            let yields = (slot.need, need) == (Need::Ahead, Need::Reader);
            slot.ended.is_some_and(|ended| yields || ended.at.elapsed() >= UNREAD_LIMIT)
        };
        while self.unread_bytes + bytes > unread_limit && !self.unread.is_empty() {
            let Some(key) = self.unread.values().find(|key| self.slots.get(key).is_some_and(can_go)) else {
                return false;
            };
            self.remove(&key.clone());
        }
        true
    }

    /// Evicts downloads that were read. The most recent one stays, whatever its size: its reader may be about to return for it.
    fn evict(&mut self, limit: usize) {
        while let Some(key) = self.read.values().next().filter(|_| self.bytes > limit && self.read.len() > 1)
        {
            self.remove(&key.clone());
        }
    }
}

impl<K: Ord + Clone + Send + 'static, V: Clone + Send + Sync + 'static> Cache<K, V> {
    /// Downloads run on `runtime`.
    pub fn new(limit: usize, runtime: Handle, weigh: fn(&V) -> usize) -> Cache<K, V> {
        let (slots, read, unread) = Default::default();
        let slots = Slots { slots, read, unread, bytes: 0, unread_bytes: 0, turns: 0 };
        Cache { limit, runtime, weigh, slots: Arc::new(Mutex::new(slots)) }
    }

    pub fn bytes(&self) -> usize {
        lock(&self.slots).bytes
    }

    /// Begins a download of about `bytes`, unless there is one. `None` if there is no memory for it at the moment.
    pub fn begin<F: Future<Output = Result<V, TierError>> + Send + 'static>(
        &self,
        key: &K,
        bytes: usize,
        need: Need,
        download: impl FnOnce() -> F,
    ) -> Option<Download<V>> {
        let mut slots = lock(&self.slots);
        match slots.slots.get_mut(key) {
            Some(Slot { ended: Some(Ended { at, has_failed: true }), .. })
                if at.elapsed() >= FAILURE_KEPT =>
            {
                _ = slots.remove(key)
            }
            Some(slot) => {
                slot.need = slot.need.max(need);
                return Some(slot.download.clone());
            }
            None => {}
        }

        // A read-ahead leaves room for readers.
        let unread_limit = if need == Need::Reader { self.limit / 4 * 3 } else { self.limit / 2 };
        if !slots.make_room(bytes, unread_limit, need) {
            return None;
        }

        let download = self.spawn(key.clone(), download());
        let slot = Slot { download: download.clone(), bytes, need, turn: 0, ended: None };
        slots.insert(key.clone(), slot, Queue::Unread);
        slots.evict(self.limit);
        Some(download)
    }

    /// Runs a download as a task, which at its end replaces the estimated size in its slot by the real one.
    fn spawn(
        &self,
        key: K,
        download: impl Future<Output = Result<V, TierError>> + Send + 'static,
    ) -> Download<V> {
        let shared = self.slots.clone();
        let weigh = self.weigh;
        let task = self.runtime.spawn(async move {
            let result = download.await;

            let mut slots = lock(&shared);
            if let Some(slot) = slots.remove(&key) {
                let bytes = result.as_ref().map_or(size_of::<Slot<V>>() + size_of::<K>(), weigh);
                let ended = Some(Ended { at: Instant::now(), has_failed: result.is_err() });
                // A failure is not worth keeping for its reader, so it may be evicted at once.
                let queue = if result.is_err() { Queue::Read } else { Queue::Unread };
                slots.insert(key, Slot { bytes, ended, ..slot }, queue);
            }
            result
        });

        let stopped = |e: tokio::task::JoinError| Err(TierError::Unavailable(e.to_string()));
        task.map(move |ended| ended.unwrap_or_else(stopped)).boxed().shared()
    }

    /// Waits for memory, and for the download. The download continues if this future is dropped.
    pub async fn get<F: Future<Output = Result<V, TierError>> + Send + 'static>(
        &self,
        key: K,
        bytes: usize,
        download: impl Fn() -> F,
    ) -> Result<V, TierError> {
        let value = loop {
            match self.begin(&key, bytes, Need::Reader, &download) {
                Some(download) => break download.await?,
                None => tokio::time::sleep(MEMORY_POLL).await,
            }
        };

        // A reader has received it now, so it may be evicted.
        let mut slots = lock(&self.slots);
        if slots.slots.get(&key).is_some_and(|slot| slot.ended.is_some())
            && let Some(slot) = slots.remove(&key)
        {
            slots.insert(key, slot, Queue::Read);
            slots.evict(self.limit);
        }
        Ok(value)
    }
}
