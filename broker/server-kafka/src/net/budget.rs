//! The limits for all requests of clients: `chronik.requests.max` and `chronik.request.memory.bytes`.
//!
//! A request has a slot only until its handler first waits. It is charged for its memory as long as it has it. Five rules keep
//! requests that wait from blocking others:
//!
//! - Once half of the memory is used, each connection is served one request at a time, as Kafka always does.
//! - The smallest requests never wait. Their frames are in the connection's buffer anyway.
//! - Small requests have a reserve, which large ones cannot take.
//! - The large requests of [slow senders](crate::broker::pace) take only a part of the memory while they arrive.
//! - One request at a time is counted outside of the limit. So requests that have partly arrived cannot all wait for each other.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_base_threads::memory_budget::MemoryBudget;
use chronik_cluster_monitoring::metrics::NetworkMetrics;
use chronik_store_disk::flow::admission::Admission;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::slow_readers::SlowReaders;

/// While others wait for memory, a client that holds some is closed if it neither sends nor reads for this long.
pub const HOLD_LIMIT: Duration = Duration::from_secs(10);

/// A request up to this cost is admitted even if no memory is left.
const SMALLEST_BYTES: usize = 12 << 10;
/// A request up to this cost may use the reserve.
const SMALL_BYTES: usize = 32 << 10;
/// The reserve is this part of the memory.
const RESERVE_DIVISOR: u64 = 8;
/// Slow senders get this part, which is well below the half that ends pipelining. At least this many of them fit into it.
const SLOW_DIVISOR: usize = 4;
const SLOW_SENDERS_MIN: usize = 4;
/// For what an [`Admission`] need not limit.
const UNLIMITED: u64 = u64::MAX / 2;

pub struct Budget {
    slots: Admission,
    memory: Arc<Admission>,
    reserve: Arc<Admission>,
    /// The right to exceed the limit. However slow the request is that has it, it delays no other.
    overcommit: Arc<Semaphore>,
    /// The memory of that request, and of the smallest ones beyond the limit.
    excess: Arc<Admission>,
    /// A slow sender needs its bytes here, too, and waits here first.
    slow_senders: MemoryBudget,
    pub slow_readers: SlowReaders,
    bytes_max: u64,
    read_pauses: Counter,
    memory_waits: Counter,
}

/// A place among the requests in progress, released when dropped.
pub struct Slot<'a>(&'a Admission);

/// A part of the memory, released when dropped.
pub struct Charge {
    pool: Arc<Admission>,
    bytes: u64,
    overcommit: Option<OwnedSemaphorePermit>,
}

impl Budget {
    pub fn new(requests_max: usize, bytes_max: usize, metrics: &NetworkMetrics) -> Budget {
        let slow_readers = SlowReaders::new(bytes_max);
        let slow_senders = MemoryBudget::new(bytes_max / SLOW_DIVISOR, metrics.memory_waits("requests"));
        let bytes_max = bytes_max as u64;
        let reserve_bytes = bytes_max / RESERVE_DIVISOR;
        Budget {
            slots: Admission::new(requests_max as u64, UNLIMITED),
            memory: Arc::new(Admission::new(UNLIMITED, bytes_max - reserve_bytes)),
            reserve: Arc::new(Admission::new(UNLIMITED, reserve_bytes)),
            overcommit: Arc::new(Semaphore::new(1)),
            excess: Arc::new(Admission::new(UNLIMITED, UNLIMITED)),
            slow_senders,
            slow_readers,
            bytes_max,
            read_pauses: metrics.read_pauses.clone(),
            memory_waits: metrics.memory_waits("requests"),
        }
    }

    pub fn requests(&self) -> u64 {
        self.slots.held().0
    }

    pub fn used_bytes(&self) -> u64 {
        self.memory.held().1 + self.reserve.held().1 + self.excess.held().1
    }

    /// Whether a connection may begin a request while it has unanswered ones.
    pub fn allows_pipelining(&self) -> bool {
        self.memory.held().1 < self.bytes_max / 2
    }

    pub fn has_waiters(&self) -> bool {
        self.memory.has_waiters() || self.slow_senders.free_bytes() == 0
    }

    /// Waits until a slow sender may continue a request of this size, for which it has `charge` so far. It keeps the result until the
    /// request has arrived. The request outside of the limit never waits, since all others may depend on its end.
    pub async fn admit_slow_sender(&self, charge: &Charge, bytes: usize) -> OwnedSemaphorePermit {
        let wanted = if charge.overcommit.is_some() { 0 } else { bytes };
        self.slow_senders.reserve(wanted.min(self.slow_senders.limit() / SLOW_SENDERS_MIN)).await
    }

    /// Counts a connection that is not read for lack of memory.
    pub fn count_wait(&self) {
        self.read_pauses.inc();
        self.memory_waits.inc();
    }

    pub async fn slot(&self) -> Slot<'_> {
        if !self.slots.try_admit(1, 0) {
            self.read_pauses.inc();
            self.slots.admit(1, 0).await;
        }
        Slot(&self.slots)
    }

    /// A charge of no bytes, for [`Budget::grow`].
    pub fn empty_charge(&self) -> Charge {
        Charge { pool: self.memory.clone(), bytes: 0, overcommit: None }
    }

    /// Waits for the memory of a request that has arrived, and holds none so far.
    pub async fn charge(&self, bytes: usize) -> Charge {
        let may_use_reserve = bytes <= SMALL_BYTES;
        let admitted =
            |pool: &Arc<Admission>| Charge { pool: pool.clone(), bytes: bytes as u64, overcommit: None };
        if self.memory.try_admit(0, bytes as u64) {
            return admitted(&self.memory);
        }
        if bytes <= SMALLEST_BYTES {
            self.excess.force(0, bytes as u64);
            return admitted(&self.excess);
        }
        if may_use_reserve && self.reserve.try_admit(0, bytes as u64) {
            return admitted(&self.reserve);
        }

        // Boxed, so that the future of every other request stays small.
        Box::pin(async {
            let mut charge = self.empty_charge();
            tokio::select! {
                biased;
                () = self.grow(&mut charge, bytes) => charge,
                () = self.reserve.admit(0, bytes as u64), if may_use_reserve => admitted(&self.reserve),
            }
        })
        .await
    }

    /// Waits for more memory for a request that is arriving.
    pub async fn grow(&self, charge: &mut Charge, bytes: usize) {
        let bytes = bytes as u64;
        if charge.overcommit.is_some() {
            return charge.force(bytes);
        }
        if !self.memory.try_admit(0, bytes) {
            // The other half of the reserve is for requests that have arrived, whatever slow senders do.
            let is_small = charge.bytes + bytes <= SMALL_BYTES as u64;
            if is_small && self.reserve.held().1 + bytes <= self.bytes_max / RESERVE_DIVISOR / 2 {
                charge.move_to(&self.reserve);
                return charge.force(bytes);
            }

            self.count_wait();
            tokio::select! {
                biased;
                () = self.memory.admit(0, bytes) => {}
                // The semaphore is never closed.
                Ok(permit) = self.overcommit.clone().acquire_owned() => {
                    charge.overcommit = Some(permit);
                    charge.move_to(&self.excess);
                    return charge.force(bytes);
                }
            }
        }
        charge.move_to(&self.memory);
        charge.bytes += bytes;
    }

    /// Adds the memory for decoding a request that has arrived. It does not wait for a little, since it would keep much
    /// more meanwhile.
    pub async fn grow_to_decode(&self, charge: &mut Charge, bytes: usize) {
        if bytes as u64 <= charge.bytes / 2 {
            charge.force(bytes as u64);
        } else {
            Box::pin(self.grow(charge, bytes)).await;
        }
    }

    /// Moves the part for `frame` out of a charge. It is released when the last slice of the returned bytes is dropped.
    pub fn attach(&self, charge: &mut Charge, frame: Bytes) -> Bytes {
        let bytes = charge.bytes.min(frame.len() as u64);
        charge.bytes -= bytes;
        let of_frame = Charge { pool: charge.pool.clone(), bytes, overcommit: charge.overcommit.take() };
        if of_frame.overcommit.is_some() {
            charge.move_to(&self.memory);
        }
        Bytes::from_owner(ChargedFrame { frame, _charge: of_frame })
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.0.release(1, 0);
    }
}

impl Charge {
    /// Adds bytes, whatever the limit of its pool is.
    fn force(&mut self, bytes: u64) {
        self.pool.force(0, bytes);
        self.bytes += bytes;
    }

    fn move_to(&mut self, pool: &Arc<Admission>) {
        if !Arc::ptr_eq(&self.pool, pool) {
            pool.force(0, self.bytes);
            std::mem::replace(&mut self.pool, pool.clone()).release(0, self.bytes);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.pool.release(0, self.bytes);
    }
}

struct ChargedFrame {
    frame: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn large_requests_block_neither_each_other_nor_small_ones() {
        let budget = Budget::new(1, 8 * MIB, &NetworkMetrics::default());
        let grows = |charge: &mut Charge, mib: usize| budget.grow(charge, mib * MIB).now_or_never().is_some();
        let (mut first, mut second) = (budget.empty_charge(), budget.empty_charge());
        assert!(grows(&mut first, 3) && grows(&mut second, 4));

        assert!(grows(&mut first, 10) && grows(&mut first, 10), "one can always complete");
        assert!(grows(&mut second, 3), "and takes nothing from the others");
        assert!(!grows(&mut second, 1) && budget.charge(MIB).now_or_never().is_none());
        assert!(budget.charge(1000).now_or_never().is_some());
        assert!(budget.grow(&mut budget.empty_charge(), 17_000).now_or_never().is_some(), "Java's batches");
        assert!(budget.grow_to_decode(&mut second, 3000).now_or_never().is_some());

        drop(first);
        assert!(grows(&mut second, 10));
        drop(second);
        assert_eq!((budget.used_bytes(), budget.memory_waits.get()), (0, 4));
    }

    /// The slow senders that were admitted may be waiting for its place outside of the limit.
    #[test]
    fn the_request_outside_of_the_limit_does_not_wait_for_other_slow_senders() {
        let budget = Budget::new(1, 8 * MIB, &NetworkMetrics::default());
        let admit = |charge: &Charge| budget.admit_slow_sender(charge, 16 * MIB).now_or_never();
        let [mut inside, mut outside] = [(); 2].map(|()| budget.empty_charge());
        for charge in [&mut inside, &mut outside] {
            budget.grow(charge, 5 * MIB).now_or_never().unwrap();
        }

        let _admitted = [(); SLOW_SENDERS_MIN].map(|()| admit(&inside).unwrap());
        assert!(admit(&inside).is_none() && admit(&outside).is_some());
    }

    /// As with a hanging disk, and a thousand producers of small batches.
    #[test]
    fn the_smallest_requests_take_no_memory_that_others_need() {
        let budget = Budget::new(1, MIB, &NetworkMetrics::default());
        let charge = |bytes: usize| budget.charge(bytes).now_or_never();
        let waiting: Vec<Charge> = (0..1000).map(|_| charge(9000).unwrap()).collect();

        assert!(!budget.allows_pipelining(), "so each connection has only one of them");
        assert!(charge(3000).is_some() && charge(20_000).is_some());
        drop(waiting);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn a_frame_is_charged_as_long_as_a_slice_of_it_lives() {
        let budget = Budget::new(1, MIB, &NetworkMetrics::default());
        let mut charge = budget.charge(1100).now_or_never().unwrap();
        let slice = budget.attach(&mut charge, vec![0; 1000].into()).slice(..1);
        drop(charge);
        assert_eq!(budget.used_bytes(), 1000);
        drop(slice);
        assert_eq!(budget.used_bytes(), 0);
    }
}
