//! The lock around a partition's segments. It is held across disk I/O, so threads that serve connections never take it.

use std::collections::VecDeque;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use chronik_base_protocol::ids::Offset;
use chronik_base_threads::{blocking, lock};
use chronik_logic_data::log::{PartitionLog, ProducerStateMap};
use chronik_logic_data::simulated_bug;
use chronik_logic_data::store::checkpoint::SegmentState;

use super::Partition;
use crate::segments::Segments;

/// The partition's segments, and the state of its producers at their end.
pub(crate) struct OnDisk {
    pub segments: Segments,
    pub producers: ProducerStateMap,
    /// Everything below this offset has been compacted.
    pub cleaned_to: Offset,
    /// Since when writes to the segments have been failing, for another reason than a full disk.
    pub failing_since: Option<Instant>,
    /// The runs at the end of the segments that have bypassed the write-ahead log, and whose items may not be durable yet.
    pub unlogged: VecDeque<Unlogged>,
}

/// A run that is synced, but counts only once its item is durable.
pub(crate) struct Unlogged {
    pub first: Offset,
    /// Where it begins in its file.
    pub position: u64,
    pub producers_before: ProducerStateMap,
}

impl OnDisk {
    pub fn new(segments: Segments, producers: ProducerStateMap, cleaned_to: Offset) -> OnDisk {
        OnDisk { segments, producers, cleaned_to, failing_since: None, unlogged: VecDeque::new() }
    }

    /// Makes the appended batches count. `producers` is the state after them.
    pub fn sync(&mut self, producers: ProducerStateMap) -> io::Result<()> {
        self.segments.sync()?;
        self.segments.close();
        self.producers = producers;
        Ok(())
    }

    fn forget_logged(&mut self, log: &PartitionLog) {
        while self.unlogged.pop_front_if(|run| run.first < log.durable_end()).is_some() {}
    }

    /// The offset at which writing to the segments continues, and the state of the producers there, or after it if an earlier
    /// attempt got further. That includes records that were deleted before they reached a segment.
    pub fn written(&mut self, log: &PartitionLog) -> (ProducerStateMap, Offset) {
        self.forget_logged(log);
        if self.unlogged.is_empty() {
            log.producers_at_segment_end(self.producers.clone())
        } else {
            (self.producers.clone(), self.segments.end())
        }
    }

    /// The segments without the runs whose items are not durable, and the state of the producers at their end.
    pub fn durable(&mut self, log: &PartitionLog) -> (Vec<SegmentState>, ProducerStateMap) {
        let (producers, _) = self.written(log);
        let mut segments = self.segments.states();
        let Some(run) = self.unlogged.front() else { return (segments, producers) };
        simulated_bug!(CheckpointAheadOfItem => return (segments, run.producers_before.clone()));

        segments.retain(|file| file.base_offset < run.first);
        if let Some(file) = segments.last_mut().filter(|file| file.end_offset > run.first) {
            file.bytes = run.position;
            file.end_offset = run.first;
        }
        (segments, run.producers_before.clone())
    }
}

/// The lock, and what can be read without it.
pub(super) struct OnDiskLock {
    locked: Mutex<OnDisk>,
    segment_bytes: AtomicU64,
}

impl OnDiskLock {
    pub fn new(on_disk: OnDisk) -> OnDiskLock {
        OnDiskLock { segment_bytes: AtomicU64::new(on_disk.segments.bytes()), locked: Mutex::new(on_disk) }
    }

    /// The size of the synced segments when the lock was last released.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes.load(Ordering::Relaxed)
    }
}

/// Holds the lock, and publishes the size of the segments when it is dropped.
pub(crate) struct OnDiskGuard<'a> {
    guard: MutexGuard<'a, OnDisk>,
    segment_bytes: &'a AtomicU64,
}

impl Deref for OnDiskGuard<'_> {
    type Target = OnDisk;

    fn deref(&self) -> &OnDisk {
        &self.guard
    }
}

impl DerefMut for OnDiskGuard<'_> {
    fn deref_mut(&mut self) -> &mut OnDisk {
        &mut self.guard
    }
}

impl Drop for OnDiskGuard<'_> {
    fn drop(&mut self) {
        self.segment_bytes.store(self.guard.segments.bytes(), Ordering::Relaxed);
    }
}

impl Partition {
    /// Blocks while the segments are written.
    #[track_caller]
    pub(super) fn on_disk(&self) -> OnDiskGuard<'_> {
        blocking::debug_assert_allowed();
        OnDiskGuard { guard: lock(&self.on_disk.locked), segment_bytes: &self.on_disk.segment_bytes }
    }
}
