//! What a limited disk has to transfer, and when. Its queue is that of the benchmarks' disk. In front of it are a page cache that writes
//! only when it is asked to, and the journal of a file system.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_faultfs::limited::{Limits, Queue, Request};
use chronik_faultfs::state::{BLOCK_BYTES, Ino};

/// The flush of a file that has grown writes the journal's entries, and after them its commit block.
const JOURNAL_WRITES: [Request; 2] =
    [Request::Write { bytes: 3 * BLOCK_BYTES as u64 }, Request::Write { bytes: BLOCK_BYTES as u64 }];

#[derive(Clone, Default)]
pub(super) struct Device {
    queue: Queue,
    dirty_bytes: BTreeMap<Ino, u64>,
    grown_files: BTreeSet<Ino>,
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

    /// What a flush has to write after the file's pages, one request after the other.
    pub fn take_journal_writes(&mut self, file: Ino) -> &'static [Request] {
        if self.grown_files.remove(&file) { &JOURNAL_WRITES } else { &[] }
    }
}
