//! The queue of the WAL thread: many writers, and one reader that takes all entries at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use chronik_core::wal::profile::WalProfile;
use tokio::sync::Notify;

use super::Entry;

/// Messages to the WAL thread other than entries.
pub enum Control {
    Profiles(Vec<WalProfile>),
    /// Files of the pool have been released.
    FileFree,
    /// The file that was being created or extended is ready, or could not be.
    FilePrepared(std::io::Result<()>),
    Stop,
}

#[derive(Default)]
struct Waiting {
    entries: Vec<(Entry, Instant)>,
    controls: Vec<Control>,
}

/// See the module's documentation.
#[derive(Default)]
pub struct Inbox {
    waiting: Mutex<Waiting>,
    /// Whether a new entry should wake the thread. While the device is busy, the thread could not process the entry; not
    /// waking it saves a system call per request.
    wake_for_entries: AtomicBool,
    wake: Notify,
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn submit(&self, entry: Entry) {
        let now = Instant::now();
        self.lock().entries.push((entry, now));
        if self.wake_for_entries.load(Ordering::SeqCst) && self.wake_for_entries.swap(false, Ordering::SeqCst)
        {
            self.wake.notify_one();
        }
    }

    pub fn control(&self, control: Control) {
        self.lock().controls.push(control);
        self.wake.notify_one();
    }

    /// Takes all entries and messages. `entries` must be empty; its allocation is reused for the queue.
    pub fn take(&self, entries: &mut Vec<(Entry, Instant)>) -> Vec<Control> {
        let mut waiting = self.lock();
        std::mem::swap(&mut waiting.entries, entries);
        std::mem::take(&mut waiting.controls)
    }

    /// Must be called before the thread sleeps, if new entries should wake it. Returns false if the queue is not empty.
    pub fn prepare_sleep(&self) -> bool {
        self.wake_for_entries.store(true, Ordering::SeqCst);
        let waiting = self.lock();
        let empty = waiting.entries.is_empty() && waiting.controls.is_empty();
        if !empty {
            self.wake_for_entries.store(false, Ordering::SeqCst);
        }
        empty
    }

    /// Must be called when the thread is awake again.
    pub fn end_sleep(&self) {
        self.wake_for_entries.store(false, Ordering::SeqCst);
    }

    /// Waits until an entry or a message wakes the thread.
    pub async fn wait(&self) {
        self.wake.notified().await;
    }
}
