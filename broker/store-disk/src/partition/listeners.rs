//! The tasks that wait for a partition's high watermark to advance.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use chronik_base_threads::lock;
use tokio::sync::Notify;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenerId(u64);

#[derive(Debug, Default)]
pub struct Listeners {
    count: AtomicUsize,
    next_id: AtomicU64,
    waiting: Mutex<BTreeMap<ListenerId, Arc<Notify>>>,
}

impl Listeners {
    fn waiting(&self) -> MutexGuard<'_, BTreeMap<ListenerId, Arc<Notify>>> {
        lock(&self.waiting)
    }

    /// Notifies `notify` of every advance, until [`Listeners::remove`].
    pub fn add(&self, notify: Arc<Notify>) -> ListenerId {
        let id = ListenerId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let mut waiting = self.waiting();
        waiting.insert(id, notify);
        self.count.store(waiting.len(), Ordering::SeqCst);
        id
    }

    pub fn remove(&self, id: ListenerId) {
        let mut waiting = self.waiting();
        waiting.remove(&id);
        self.count.store(waiting.len(), Ordering::SeqCst);
    }

    /// To be called after the high watermark has moved, or when the partition is closed. To miss no advance,
    /// a task must read the offsets after it has called [`Listeners::add`].
    pub fn wake(&self) {
        std::sync::atomic::fence(Ordering::SeqCst);
        if !self.is_empty() {
            for notify in self.waiting().values() {
                notify.notify_one();
            }
        }
    }

    pub fn len(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
