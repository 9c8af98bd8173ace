//! The queue of the WAL thread: many writers, and one reader that takes all entries at once.

use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use chronik_base_threads::lock;
use chronik_logic_data::flow::profile::WalProfile;
use chronik_logic_data::wal::format::EntryKind;
use tokio::sync::Notify;

use super::Entry;

/// Messages to the WAL thread other than entries.
pub enum Control {
    Profiles(Vec<WalProfile>),
    /// Files of the pool have been released or removed.
    FileFree,
    /// The disk has time to create a file that the log does not need yet.
    AddFileAhead,
    /// The file that was being created or extended is ready, or could not be.
    FilePrepared(std::io::Result<()>),
    Stop,
}

/// Which entries wake the sleeping thread. Not waking it for entries that it could not write yet saves a system call for each.
#[derive(Clone, Copy)]
pub enum WakeFor {
    Any,
    /// So many entries or bytes of this profile, or one entry that is due at once.
    Enough {
        profile: usize,
        entries: u64,
        bytes: u64,
    },
}

impl WakeFor {
    /// Counts an entry, and returns whether the thread has to wake up.
    fn count(&mut self, entry: &Entry) -> bool {
        match self {
            WakeFor::Enough { profile, entries, bytes }
                if *profile == entry.profile && entry.kind != EntryKind::SegmentAppend =>
            {
                *entries = entries.saturating_sub(1);
                *bytes = bytes.saturating_sub(entry.body.len() as u64);
                *entries == 0 || *bytes == 0
            }
            _ => true,
        }
    }
}

#[derive(Default)]
struct Waiting {
    entries: Vec<(Entry, Instant)>,
    controls: Vec<Control>,
    /// `None` while the thread is awake, or the device is busy.
    wake_for: Option<WakeFor>,
}

/// The entries and messages that wait for the WAL thread.
#[derive(Default)]
pub struct Inbox {
    waiting: Mutex<Waiting>,
    wake: Notify,
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        lock(&self.waiting)
    }

    pub fn submit(&self, entry: Entry) {
        let now = Instant::now();
        let mut waiting = self.lock();
        let is_due = waiting.wake_for.take_if(|wake_for| wake_for.count(&entry)).is_some();
        waiting.entries.push((entry, now));
        drop(waiting);
        if is_due {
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
        waiting.wake_for = None;
        std::mem::swap(&mut waiting.entries, entries);
        std::mem::take(&mut waiting.controls)
    }

    /// Must be called before the thread sleeps, if new entries should wake it. Returns false if it must not sleep.
    pub fn prepare_sleep(&self, mut wake_for: WakeFor) -> bool {
        let mut waiting = self.lock();
        let may_sleep =
            waiting.controls.is_empty() && !waiting.entries.iter().any(|(entry, _)| wake_for.count(entry));
        waiting.wake_for = may_sleep.then_some(wake_for);
        may_sleep
    }

    /// Waits until an entry or a message wakes the thread.
    pub async fn wait(&self) {
        self.wake.notified().await;
    }
}
