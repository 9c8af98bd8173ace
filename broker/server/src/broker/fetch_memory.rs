//! The memory for the records in Fetch responses, from their reading until they are sent.
//!
//! No request waits for this memory; otherwise consumers that do not read their responses would block all others.
//! Instead, a response gets at most half of the free memory, so responses become smaller as it runs out.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// A response may always have this many bytes, or one batch. Smaller ones are not counted.
const ALWAYS_BYTES: usize = 64 << 10;

pub struct FetchMemory {
    limit: usize,
    used: Arc<AtomicUsize>,
}

/// A part of the memory, released when dropped.
pub struct Reservation {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl FetchMemory {
    pub fn new(limit: usize) -> FetchMemory {
        FetchMemory { limit, used: Arc::default() }
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Reserves up to `wanted` bytes.
    pub fn reserve(&self, wanted: usize) -> Reservation {
        let share = |used: usize| wanted.min((self.limit.saturating_sub(used) / 2).max(ALWAYS_BYTES));
        let before = self.used.update(Ordering::Relaxed, Ordering::Relaxed, |used| used + share(used));
        Reservation { used: self.used.clone(), bytes: share(before) }
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// An empty buffer to append to a response with `bytes` of records. It keeps that memory reserved until the
    /// response has been sent.
    pub fn into_trailer(mut self, bytes: usize) -> Option<Bytes> {
        (bytes >= ALWAYS_BYTES).then(|| {
            self.used.fetch_add(bytes, Ordering::Relaxed);
            self.used.fetch_sub(std::mem::replace(&mut self.bytes, bytes), Ordering::Relaxed);
            Bytes::from_owner(self)
        })
    }
}

impl AsRef<[u8]> for Reservation {
    fn as_ref(&self) -> &[u8] {
        &[]
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
