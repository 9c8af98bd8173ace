//! Keeps a partition's entries in order while large runs bypass the write-ahead log (ADR 0020).
//!
//! Usually, an entry goes straight to the log. A run that is to bypass it makes the partition's queue *active*: that run and all
//! later entries wait in it for a [bypass thread](super::disk::bypass_threads), which passes them on, a run as its item.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_base_protocol::record_batch::patch_base;
use chronik_base_threads::{lock, wait_while};
use chronik_logic_data::flow::bypass::AwaitedBy;
use chronik_logic_data::store::bypass_item::BypassItem;
use chronik_logic_data::wal::format::{EntryKind, GroupBuffer, Item};

use super::Partition;
use crate::flow::fair_queue::{Reservation, Size};
use crate::segments::Limits;
use crate::wal::{Entry, LoggedRun, WalClient};

/// No further entry joins a run of this size. A larger one would hardly save time, and its first batch would wait for all of it.
const RUN_BYTES_MAX: usize = 4 << 20;
/// Items list all files since the last checkpoint. With this many, the next one is due.
const LISTED_FILES_MAX: usize = 16;
/// After a failed write, the partition's runs go through the log for this long. The segment writer deals with the cause.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);
/// How often a thread that waits for the log checks whether the broker stops.
const CHECK_EVERY: Duration = Duration::from_millis(100);

struct Queued {
    entry: Entry,
    awaited_by: AwaitedBy,
}

/// The part of a [`Partition`] that [`Bypass`] works on.
#[derive(Default)]
pub(super) struct BypassQueue {
    /// Changes only under the lock of `entries`. Entries are submitted under the partition's lock, so never two at a time.
    is_active: AtomicBool,
    entries: Mutex<VecDeque<Queued>>,
    /// Notified when records become durable. It belongs to the partition's lock.
    flushed: Condvar,
    failed_at: Mutex<Option<Instant>>,
}

/// Consecutive entries, joined into one with the bytes as they are stored.
pub(crate) struct LargeRun {
    pub entry: Entry,
    /// The number of entries.
    pub joined: usize,
}

/// The client of a run's item. It has what the log lacks: the records, and their room in the queues.
struct ItemClient {
    partition: Arc<Partition>,
    records: Bytes,
    profile: usize,
    _room: Option<Reservation>,
}

impl WalClient for ItemClient {
    fn durable(self: Arc<Self>, run: LoggedRun) {
        self.partition.disk.flow.profiles.with(self.profile, |profile| {
            profile.metrics.appended_bytes.inc_by(self.records.len() as u64);
            profile.metrics.bypassed_bytes.inc_by(self.records.len() as u64);
        });
        self.partition.clone().durable(LoggedRun { bytes: self.records.clone(), ..run });
    }

    fn failed(self: Arc<Self>) {
        self.partition.clone().failed();
    }
}

/// Keeps a partition's entries in order while large runs bypass the write-ahead log.
#[derive(Clone, Copy)]
pub(crate) struct Bypass<'a> {
    pub(super) partition: &'a Partition,
}

impl<'a> Bypass<'a> {
    fn queue(self) -> &'a BypassQueue {
        &self.partition.bypass_queue
    }

    /// Whether entries wait for a bypass thread, or one is at work.
    #[inline]
    pub fn is_active(self) -> bool {
        self.queue().is_active.load(Ordering::Acquire)
    }

    pub(super) fn producers(self) -> AwaitedBy {
        AwaitedBy::Producers(self.partition.settings().topic.wal_profile.policy)
    }

    /// Submits an entry after all earlier ones of the partition, whose lock must be held. Never blocks.
    #[inline]
    pub(super) fn submit(self, entry: Entry) {
        self.submit_among(entry.body.len() as u64, entry);
    }

    /// Like [`Self::submit`], for a producer's batch. While the threshold is lowered, all records from `durable_end` on count, at the size of
    /// this batch's. If so many wait, the batches after it will form a run.
    #[inline]
    pub(super) fn submit_produced(self, entry: Entry, durable_end: Offset) {
        let mut waiting_bytes = entry.body.len() as u64;
        if self.partition.disk.lowered_bypass_bytes().is_some() && !entry.is_quiet {
            let earlier_records = u64::try_from(entry.first - durable_end).unwrap_or(0);
            waiting_bytes += earlier_records.saturating_mul(waiting_bytes) / u64::from(entry.records.max(1));
        }
        self.submit_among(waiting_bytes, entry);
    }

    #[inline]
    fn submit_among(self, waiting_bytes: u64, entry: Entry) {
        if self.is_active() || self.partition.disk.may_bypass(waiting_bytes) {
            self.submit_for(self.producers(), waiting_bytes, entry);
        } else {
            self.partition.disk.wal.submit(entry);
        }
    }

    /// Like [`Self::submit`], for records of a replica that is behind.
    pub(super) fn submit_catching_up(self, entry: Entry) {
        self.submit_for(AwaitedBy::Nobody, entry.body.len() as u64, entry);
    }

    fn submit_for(self, awaited_by: AwaitedBy, bytes: u64, entry: Entry) {
        let disk = &self.partition.disk;
        let mut entries = lock(&self.queue().entries);
        if !self.is_active() {
            let bypasses = entry.kind == EntryKind::Append
                && disk.is_bypassed(bytes, || awaited_by)
                && !(entry.is_quiet && disk.keeps_quiet_run_in_log(bytes, awaited_by));
            if !bypasses || !disk.bypass_threads.schedule(self.partition.arc(), entry.is_quiet) {
                return disk.wal.submit(entry);
            }
            self.queue().is_active.store(true, Ordering::Release);
        }
        entries.push_back(Queued { entry, awaited_by });
    }

    /// While the threshold is lowered, lets small batches gather until the partition's earlier records are durable or in its segments. A
    /// run would have to wait for these anyway.
    pub fn gather(self) {
        let Some(bytes_min) = self.partition.disk.lowered_bypass_bytes() else { return };
        let next = lock(&self.queue().entries).front().and_then(|Queued { entry, .. }| {
            let is_small = (entry.body.len() as u64) < bytes_min;
            (entry.kind == EntryKind::Append && is_small && !entry.is_quiet).then_some(entry.first)
        });
        if let Some(first) = next.filter(|_| !self.is_paused()) {
            self.wait_for_records_before(first);
        }
    }

    /// Takes the next run that is to bypass the log, and passes the entries before it on.
    pub fn take_run(self) -> Option<LargeRun> {
        let disk = &self.partition.disk;
        let mut entries = lock(&self.queue().entries);
        loop {
            let &Queued { entry: Entry { kind, .. }, awaited_by } = entries.front()?;
            let (count, bytes) = self.next_run_in(&entries);
            let next = entries.drain(..count).map(|queued| queued.entry);

            if kind == EntryKind::Append && disk.is_bypassed(bytes as u64, || awaited_by) {
                let parts: Vec<Entry> = next.collect();
                // Appends take the lock, and must not wait for the copy.
                drop(entries);
                return self.join(parts, bytes);
            }
            for entry in next {
                disk.wal.submit(entry);
            }
        }
    }

    /// The number of entries at the front that form a run, and their bytes.
    fn next_run_in(self, entries: &VecDeque<Queued>) -> (usize, usize) {
        let wal = &self.partition.disk.wal;
        let half_segment = Limits::of(&self.partition.settings().topic).bytes / 2;
        let enough_bytes = wal.pacer().within_limit(RUN_BYTES_MAX).min(half_segment as usize);

        let mut count = 0;
        let mut bytes = 0;
        let mut last: Option<&Entry> = None;
        for Queued { entry, .. } in entries {
            // A run that has to go through the log after all should fit into a file as it is.
            let fits = bytes < enough_bytes && (bytes + entry.body.len()) as u64 <= wal.max_entry_bytes();
            if last.is_some_and(|last| !fits || !can_follow(last, entry)) {
                break;
            }
            count += 1;
            bytes += entry.body.len();
            last = Some(entry);
        }
        (count, bytes)
    }

    /// Copies the entries into one buffer, as the log would, and so releases the memory of their requests.
    fn join(self, parts: Vec<Entry>, bytes: usize) -> Option<LargeRun> {
        let mut buffer = self.partition.disk.wal.buffer(bytes);
        for part in &parts {
            let start = buffer.as_ref().len();
            buffer.append(&part.body);
            if part.patch {
                let patched = patch_base(&mut buffer.as_mut()[start..], part.first, part.leader_epoch);
                assert!(patched.is_ok(), "an accepted batch has no header");
            }
        }

        let first = parts.first()?.first;
        let records = parts.iter().map(|part| part.records).sum();
        let joined = parts.len();
        let last = parts.into_iter().next_back()?;
        Some(LargeRun {
            entry: Entry { first, records, patch: false, body: buffer.into_bytes(), ..last },
            joined,
        })
    }

    /// Blocks until all records before `first` can be written to the segments, or are there. Returns false if the partition was
    /// closed or the broker stops first.
    pub fn wait_for_records_before(self, first: Offset) -> bool {
        let (_, written_end) = self.partition.producer_states().segment_producers_and_end();
        let is_ready = written_end >= first || self.partition.state().log.durable_end() >= first;
        is_ready || self.partition.disk.bypass_threads.while_blocked(|| self.wait_until_durable(first))
    }

    fn wait_until_durable(self, end: Offset) -> bool {
        let mut state = self.partition.state();
        while state.log.durable_end() < end {
            if state.closed().is_some() || self.partition.disk.bypass_threads.is_stopped() {
                return false;
            }
            state =
                wait_while(&self.queue().flushed, state, CHECK_EVERY, |state| state.log.durable_end() < end);
        }
        true
    }

    /// Called when records have become durable in the log.
    #[inline]
    pub(super) fn note_flushed(self) {
        if self.is_active() {
            self.queue().flushed.notify_one();
        }
    }

    /// Lets followers have a run while it is being written.
    pub fn send_to_followers(self, run: &Entry) {
        let &Entry { kind, tp, first, last, leader_epoch, records, .. } = run;
        let body_len = run.body.len() as u32;
        let item = Item { kind, tp, first, last, leader_epoch, body_at: 0, body_len, records };
        // The position is not used: the run is only ever read from memory.
        self.partition.sealed(LoggedRun { item, position: WalPosition(0), bytes: run.body.clone() });
    }

    /// Logs the item of a run that is synced.
    pub fn log_item(self, run: Entry, item: &BypassItem) {
        let disk = &self.partition.disk;
        let size = Size { records: u64::from(run.records), bytes: run.body.len() as u64 };
        if item.earlier.len() >= LISTED_FILES_MAX {
            disk.work.request(|tasks| tasks.checkpoint_soon = true);
        }

        let client = ItemClient {
            partition: self.partition.arc(),
            records: run.body.clone(),
            profile: run.profile,
            _room: (!run.is_from_leader).then(|| disk.admitting().reservation(run.profile, size)),
        };
        disk.wal.submit(Entry {
            kind: EntryKind::SegmentAppend,
            body: item.encode().into(),
            is_from_leader: true,
            client: Arc::new(client),
            ..run
        });
    }

    /// Logs the records of a run that could not bypass the log.
    pub fn log_records(self, run: Entry) {
        let disk = &self.partition.disk;
        // The brake has let them pass for free.
        if run.is_from_leader {
            disk.flow.brake.charge_followers(run.body.len() as u64);
        } else {
            disk.flow.brake.charge_producers(run.body.len() as u64);
        }
        disk.wal.submit(run);
    }

    /// Whether a write has failed recently.
    pub fn is_paused(self) -> bool {
        lock(&self.queue().failed_at).is_some_and(|at| at.elapsed() < PAUSE_AFTER_FAILURE)
    }

    pub fn pause(self) {
        *lock(&self.queue().failed_at) = Some(Instant::now());
    }

    /// Whether further entries have come.
    pub fn has_waiting(self) -> bool {
        !lock(&self.queue().entries).is_empty()
    }

    /// Ends a thread's work on the queue. Returns true if entries wait, so that it has to be scheduled again.
    pub fn end_work(self) -> bool {
        let entries = lock(&self.queue().entries);
        self.queue().is_active.store(!entries.is_empty(), Ordering::Release);
        !entries.is_empty()
    }
}

/// Whether one item can stand for both entries, and their room in the queues is of the same kind.
fn can_follow(last: &Entry, next: &Entry) -> bool {
    let class = |entry: &Entry| (entry.kind, entry.leader_epoch, entry.profile, entry.is_from_leader);
    last.kind == EntryKind::Append && class(last) == class(next) && last.last + 1 == next.first
}
