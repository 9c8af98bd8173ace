//! The memory for the records in Fetch responses, from their reading until they are sent.
//!
//! A response gets at most half of the free memory, so responses become smaller as it runs out. A request waits only if its first
//! batch is larger than that.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_common::memory_budget::MemoryBudget;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::OwnedSemaphorePermit;

/// A response may always have this many bytes. Smaller ones are not counted, since the socket usually takes them at once.
const ALWAYS_BYTES: usize = 64 << 10;
/// A request waits this long for memory even if its own time is up. Otherwise its client would ask again at once.
const WAIT_MIN: Duration = Duration::from_millis(500);
/// One partition may be read at a time for this many bytes of the limit. Its result takes about a quarter of that,
/// without records.
const BYTES_PER_PARTITION: usize = 1 << 10;
/// What a request keeps for each partition while it waits.
const BYTES_PER_WAITING_PARTITION: usize = 160;
/// A request may always read this many partitions, and wait for them.
const ALWAYS_PARTITIONS: usize = 64;

pub struct FetchMemory {
    records: MemoryBudget,
    partitions: MemoryBudget,
    waiting: MemoryBudget,
}

/// A part of the memory, released when dropped.
pub struct Reservation {
    permit: Option<OwnedSemaphorePermit>,
    bytes: usize,
}

impl FetchMemory {
    pub fn new(limit: usize, waits: Counter) -> FetchMemory {
        FetchMemory {
            records: MemoryBudget::new(limit, waits.clone()),
            partitions: MemoryBudget::new(limit, waits.clone()),
            waiting: MemoryBudget::new(limit / 2, waits),
        }
    }

    pub fn used(&self) -> usize {
        self.records.limit() - self.records.free_bytes()
    }

    /// Whether nothing is free, which is the case while a request waits.
    pub fn is_exhausted(&self) -> bool {
        self.records.free_bytes() == 0 || self.partitions.free_bytes() == 0
    }

    /// Waits for the memory for the results of this many partitions. The caller keeps it only while it reads them.
    pub async fn admit_partitions(&self, count: usize) -> Option<OwnedSemaphorePermit> {
        if count <= ALWAYS_PARTITIONS {
            return None;
        }
        Some(self.partitions.reserve(count * BYTES_PER_PARTITION).await)
    }

    /// The memory that a request for this many partitions keeps while it waits; `None` if that is not free.
    pub fn admit_wait(&self, partitions: usize) -> Option<OwnedSemaphorePermit> {
        self.waiting.try_reserve(partitions.saturating_sub(ALWAYS_PARTITIONS) * BYTES_PER_WAITING_PARTITION)
    }

    /// Reserves up to `wanted` bytes.
    pub fn reserve(&self, wanted: usize) -> Reservation {
        let share = wanted.min(self.records.free_bytes() / 2);
        let permit = if share > ALWAYS_BYTES { self.records.try_reserve(share) } else { None };
        Reservation { bytes: permit.as_ref().map_or(ALWAYS_BYTES, OwnedSemaphorePermit::num_permits), permit }
    }

    /// Waits for the memory of one batch, and adds up to `more` bytes. A batch above the limit waits for all of the
    /// memory. `None` if the time is up. The caller must not hold a reservation.
    pub async fn reserve_batch(
        &self,
        batch_bytes: usize,
        more: usize,
        deadline: Instant,
    ) -> Option<Reservation> {
        let mut bytes = batch_bytes + more.min(ALWAYS_BYTES);
        let deadline = deadline.max(Instant::now() + WAIT_MIN);
        let mut permit = tokio::time::timeout_at(deadline.into(), self.records.reserve(bytes)).await.ok()?;

        if let Some(rest) = self.reserve(more.saturating_sub(ALWAYS_BYTES)).permit {
            bytes += rest.num_permits();
            permit.merge(rest);
        }
        Some(Reservation { permit: Some(permit), bytes })
    }
}

impl Reservation {
    /// The bytes of records that the response may have.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// An empty buffer to append to a response with `bytes` of records. It keeps that memory reserved until the
    /// response has been sent.
    pub fn into_trailer(self, bytes: usize) -> Option<Bytes> {
        let mut permit = self.permit.filter(|_| bytes >= ALWAYS_BYTES)?;
        let permit = permit.split(bytes.min(permit.num_permits()));
        Some(Bytes::from_owner(Reservation { permit, bytes }))
    }
}

impl AsRef<[u8]> for Reservation {
    fn as_ref(&self) -> &[u8] {
        &[]
    }
}
