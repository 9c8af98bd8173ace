//! A limit for the memory of one kind of work.

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Has a permit for each byte. Those who wait get them in order, and before all others. Work that needs more than the
/// limit takes all of it, so it runs alone.
pub struct MemoryBudget {
    limit: usize,
    free: Arc<Semaphore>,
    /// Counts the work that has found too little memory.
    waits: Counter,
}

impl MemoryBudget {
    pub fn new(limit: usize, waits: Counter) -> MemoryBudget {
        MemoryBudget { limit, free: Arc::new(Semaphore::new(limit)), waits }
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    /// It is 0 while anybody waits.
    pub fn free_bytes(&self) -> usize {
        self.free.available_permits()
    }

    /// Reserves the memory if it is free.
    pub fn try_reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permit = self.free.clone().try_acquire_many_owned(self.permits(bytes)).ok();
        if permit.is_none() {
            self.waits.inc();
        }
        permit
    }

    /// Waits for the memory.
    pub async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        if let Some(permit) = self.try_reserve(bytes) {
            return permit;
        }
        let acquired = self.free.clone().acquire_many_owned(self.permits(bytes)).await;
        acquired.expect("the semaphore is never closed")
    }

    fn permits(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.limit)).unwrap_or(u32::MAX)
    }
}
