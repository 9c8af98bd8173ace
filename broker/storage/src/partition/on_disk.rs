//! The lock around a partition's segments. It is held across disk I/O, so threads that serve connections never take it.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use chronik_core::log::ProducerStateMap;
use chronik_protocol::ids::Offset;

use super::Partition;
use crate::lock;
use crate::segments::Segments;
use crate::threads::blocking;

/// The partition's segments, and the state of its producers at their end.
pub(crate) struct OnDisk {
    pub segments: Segments,
    pub producers: ProducerStateMap,
    /// Everything below this offset has been compacted.
    pub cleaned_to: Offset,
    /// Since when writes to the segments have been failing, for another reason than a full disk.
    pub failing_since: Option<Instant>,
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
