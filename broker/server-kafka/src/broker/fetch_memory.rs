//! The memory for the records in Fetch responses, from their reading until they are sent.
//!
//! A response gets at most half of the free memory, so responses become smaller as it runs out. A request waits only if its first
//! batch is larger than that. The size also follows the client's [pace](super::pace), and slow clients together get half of the memory.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_base_threads::memory_budget::MemoryBudget;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::OwnedSemaphorePermit;

use super::pace::ReadPace;

/// A response may always have this many bytes. Smaller ones are not counted, since the socket usually takes them at once.
const ALWAYS_BYTES: usize = 64 << 10;
/// A connection that has not shown its pace gets this part of the memory, or this many bytes if that is more.
const FIRST_DIVISOR: usize = 32;
const FIRST_BYTES_MIN: usize = 1 << 20;
/// The memory of a response is released in steps of at least this size, as it is sent.
const RELEASE_BYTES: usize = 256 << 10;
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
    /// Slow clients need their bytes here, too, and wait here first.
    slow: MemoryBudget,
    partitions: MemoryBudget,
    waiting: MemoryBudget,
}

/// A part of the memory, released when dropped.
pub struct Reservation {
    permit: Option<OwnedSemaphorePermit>,
    slow_permit: Option<OwnedSemaphorePermit>,
    bytes: usize,
}

impl FetchMemory {
    pub fn new(limit: usize, waits: Counter) -> FetchMemory {
        FetchMemory {
            records: MemoryBudget::new(limit, waits.clone()),
            slow: MemoryBudget::new(limit / 2, waits.clone()),
            partitions: MemoryBudget::new(limit, waits.clone()),
            waiting: MemoryBudget::new(limit / 2, waits),
        }
    }

    pub fn used(&self) -> usize {
        self.records.limit() - self.records.free_bytes()
    }

    /// Whether nothing is free, which is the case while a request waits.
    pub fn is_exhausted(&self) -> bool {
        [&self.records, &self.slow, &self.partitions].iter().any(|budget| budget.free_bytes() == 0)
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

    /// Reserves up to `wanted` bytes for a client with this pace.
    pub fn reserve(&self, wanted: usize, pace: &ReadPace) -> Reservation {
        self.try_reserve(wanted.min(self.bytes_max(pace)), pace.is_slow()).unwrap_or(Reservation {
            permit: None,
            slow_permit: None,
            bytes: ALWAYS_BYTES,
        })
    }

    fn bytes_max(&self, pace: &ReadPace) -> usize {
        pace.bytes_max((self.records.limit() / FIRST_DIVISOR).max(FIRST_BYTES_MIN))
    }

    /// `None` unless more than [`ALWAYS_BYTES`] are wanted and free.
    fn try_reserve(&self, wanted: usize, is_slow: bool) -> Option<Reservation> {
        let free = self.records.free_bytes().min(if is_slow { self.slow.free_bytes() } else { usize::MAX });
        let share = Some(wanted.min(free / 2)).filter(|share| *share > ALWAYS_BYTES)?;
        let slow_permit = if is_slow { Some(self.slow.try_reserve(share)?) } else { None };
        let permit = self.records.try_reserve(share)?;
        Some(Reservation { bytes: permit.num_permits(), permit: Some(permit), slow_permit })
    }

    /// Waits for the memory of one batch, and adds up to `more` bytes. A batch above the limit waits for all of the
    /// memory. `None` if the time is up. The caller must not hold a reservation.
    pub async fn reserve_batch(
        &self,
        batch_bytes: usize,
        more: usize,
        pace: &ReadPace,
        deadline: Instant,
    ) -> Option<Reservation> {
        let is_slow = pace.is_slow();
        let more = more.min(self.bytes_max(pace).saturating_sub(batch_bytes));
        let bytes = batch_bytes + more.min(ALWAYS_BYTES);
        let wait = async {
            let slow_permit = if is_slow { Some(self.slow.reserve(bytes).await) } else { None };
            Reservation { permit: Some(self.records.reserve(bytes).await), slow_permit, bytes }
        };
        let deadline = deadline.max(Instant::now() + WAIT_MIN);
        let mut reservation = tokio::time::timeout_at(deadline.into(), wait).await.ok()?;

        if let Some(rest) = self.try_reserve(more.saturating_sub(ALWAYS_BYTES), is_slow) {
            reservation.merge(rest);
        }
        Some(reservation)
    }
}

impl Reservation {
    /// The bytes of records that the response may have.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn merge(&mut self, other: Reservation) {
        self.bytes += other.bytes;
        for (own, more) in [(&mut self.permit, other.permit), (&mut self.slow_permit, other.slow_permit)] {
            if let Some((own, more)) = own.as_mut().zip(more) {
                own.merge(more);
            }
        }
    }

    fn split(&mut self, bytes: usize) -> Reservation {
        let part = |all: &mut Option<OwnedSemaphorePermit>| {
            all.as_mut().and_then(|all| all.split(bytes.min(all.num_permits())))
        };
        self.bytes = self.bytes.saturating_sub(bytes);
        Reservation { permit: part(&mut self.permit), slow_permit: part(&mut self.slow_permit), bytes }
    }

    /// The part that a response with `bytes` of records needs until it is sent. `None` if that is too small to be counted.
    pub fn shrink_to(mut self, bytes: usize) -> Option<Reservation> {
        (self.permit.is_some() && bytes >= ALWAYS_BYTES).then(|| self.split(bytes))
    }

    /// Puts empty buffers between the pieces of a response. Each keeps the memory of the pieces before it reserved until they are sent.
    pub fn attach_to(mut self, pieces: &mut Vec<Bytes>) {
        let mut unmarked = 0;
        for piece in std::mem::take(pieces) {
            if unmarked >= RELEASE_BYTES {
                pieces.push(Bytes::from_owner(self.split(std::mem::take(&mut unmarked))));
            }
            unmarked += piece.len();
            pieces.push(piece);
        }
        pieces.push(Bytes::from_owner(self));
    }
}

impl AsRef<[u8]> for Reservation {
    fn as_ref(&self) -> &[u8] {
        &[]
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn the_memory_of_a_response_is_released_as_its_pieces_leave() {
        let memory = FetchMemory::new(256 * MIB, Counter::default());
        let reserved = memory.reserve(50 * MIB, &ReadPace::default());
        assert_eq!(reserved.bytes(), 8 * MIB, "the client has yet to show its pace");

        let mut pieces = vec![Bytes::from(vec![0; MIB]); 3];
        reserved.shrink_to(3 * MIB).unwrap().attach_to(&mut pieces);
        let used_mib = [(); 3].map(|()| {
            pieces.drain(..2);
            memory.used() / MIB
        });
        assert_eq!(used_mib, [2, 1, 0]);
    }

    #[tokio::test]
    async fn slow_clients_wait_only_for_each_other() {
        let memory = FetchMemory::new(32 * MIB, Counter::default());
        let [slow, fast] = [(); 2].map(|()| ReadPace::default());
        slow.sent(MIB, Duration::from_secs(5));
        let batch = |pace| {
            Box::pin(memory.reserve_batch(MIB, 50 * MIB, pace, Instant::now() + Duration::from_secs(3600)))
        };

        let mut held: Vec<Reservation> = std::iter::from_fn(|| batch(&slow).now_or_never()?).collect();
        assert_eq!((held.len(), memory.used()), (16, 16 * MIB));
        let mut waiting = batch(&slow);
        assert!((&mut waiting).now_or_never().is_none() && memory.is_exhausted());
        assert!(batch(&fast).now_or_never().is_some());

        held.pop();
        assert_eq!(waiting.await.unwrap().bytes(), MIB);
    }
}
