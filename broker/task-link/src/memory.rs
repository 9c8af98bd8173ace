//! The memory for the responses of all links, from their arrival until their records are durable.

use chronik_base_threads::memory_budget::MemoryBudget;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::OwnedSemaphorePermit;

/// Smaller responses are not counted, so that a link which is up to date does not wait for those that catch up.
const UNCOUNTED_BYTES: usize = 64 << 10;

pub(super) struct LinkMemory(MemoryBudget);

impl LinkMemory {
    pub fn new(limit: usize, waits: Counter) -> LinkMemory {
        LinkMemory(MemoryBudget::new(limit.min(u32::MAX as usize), waits))
    }

    /// The size of a response that can be received while the previous one is being flushed.
    pub fn response_bytes_max(&self) -> usize {
        self.0.limit() / 2
    }

    /// Waits for the memory of a response. One above the limit waits for all of it.
    pub async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if bytes <= UNCOUNTED_BYTES {
            return None;
        }
        Some(self.0.reserve(bytes).await)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn large_responses_wait_for_each_other_and_small_ones_for_none() {
        let waits = Counter::default();
        let memory = LinkMemory::new(1 << 20, waits.clone());
        let reserve = |bytes: usize| memory.reserve(bytes).now_or_never();
        let first = reserve(700_000).unwrap();
        assert!(reserve(700_000).is_none() && reserve(300_000).is_some());

        drop(first);
        let _oversized = reserve(5 << 20).unwrap();
        assert!(reserve(100_000).is_none() && reserve(1000).is_some());
        assert_eq!(waits.get(), 2);
    }
}
