//! What a limited disk has to transfer, and when. Its queue is that of the benchmarks' disk. In front of it are a page cache that writes
//! only when it is asked to, and the journal of a file system.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_faultfs::limited::{Limits, Queue, Request};
use chronik_faultfs::state::{BLOCK_BYTES, Ino};

/// The flush of a file that has grown waits for a commit of the journal: its entries, and after them its commit block. There is one
/// commit at a time, for all files that have been written by then.
const JOURNAL_WRITES: [Request; 2] =
    [Request::Write { bytes: 3 * BLOCK_BYTES as u64 }, Request::Write { bytes: BLOCK_BYTES as u64 }];

#[derive(Clone, Default)]
pub(super) struct Device {
    queue: Queue,
    dirty_bytes: BTreeMap<Ino, u64>,
    grown_files: BTreeSet<Ino>,
    commit: Option<Commit>,
}

#[derive(Clone)]
struct Commit {
    files: BTreeSet<Ino>,
    /// The requests that follow the one under way, and when that ends.
    rest: &'static [Request],
    request_ends_at: Instant,
}

impl Device {
    /// Queues a request, and returns the time until it ends.
    pub fn add(&mut self, request: Request, limits: Limits, now: Instant) -> Duration {
        self.queue.limits = Some(limits);
        self.queue.add(request, now) - now
    }

    pub fn note_write(&mut self, file: Ino, bytes: u64, has_grown: bool) {
        *self.dirty_bytes.entry(file).or_default() += bytes;
        self.grown_files.extend(has_grown.then_some(file));
    }

    pub fn take_dirty_bytes(&mut self, file: Ino) -> u64 {
        self.dirty_bytes.remove(&file).unwrap_or(0).next_multiple_of(BLOCK_BYTES as u64)
    }

    /// How long the flush of a file whose pages are written has to wait before it asks again. `None` once the journal has the file.
    pub fn wait_for_journal(&mut self, file: Ino, limits: Limits, now: Instant) -> Option<Duration> {
        loop {
            let is_committing = self.commit.as_ref().is_some_and(|commit| commit.files.contains(&file));
            if !is_committing && !self.grown_files.contains(&file) {
                return None;
            }

            let mut commit = self.commit.take().unwrap_or_else(|| self.begin_commit(file, now));
            if commit.request_ends_at <= now {
                let Some((request, rest)) = commit.rest.split_first() else { continue };
                commit.rest = rest;
                commit.request_ends_at = now + self.add(*request, limits, now);
            }
            return Some(self.commit.insert(commit).request_ends_at - now);
        }
    }

    fn begin_commit(&mut self, flushed: Ino, now: Instant) -> Commit {
        let is_written = |file: &Ino| *file == flushed || !self.dirty_bytes.contains_key(file);
        let (files, others) = std::mem::take(&mut self.grown_files).into_iter().partition(is_written);
        self.grown_files = others;
        Commit { files, rest: &JOURNAL_WRITES, request_ends_at: now }
    }
}
