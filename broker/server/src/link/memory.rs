//! The memory for the responses of all links, from their arrival until their records are durable.

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Smaller responses are not counted, so that a link which is up to date does not wait for those that catch up.
const UNCOUNTED_BYTES: usize = 64 << 10;

pub(super) struct LinkMemory {
    limit: u32,
    /// A permit for each byte.
    free: Arc<Semaphore>,
    waits: Counter,
}

impl LinkMemory {
    pub fn new(limit: usize, waits: Counter) -> LinkMemory {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        LinkMemory { limit, free: Arc::new(Semaphore::new(limit as usize)), waits }
    }

    /// The size of a response that can be received while the previous one is being flushed.
    pub fn response_bytes_max(&self) -> usize {
        self.limit as usize / 2
    }

    /// Waits for the memory of a response. One above the limit waits for all of it.
    pub async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if bytes <= UNCOUNTED_BYTES {
            return None;
        }
        let needed = bytes.min(self.limit as usize);
        if self.free.available_permits() < needed {
            self.waits.inc();
        }
        self.free.clone().acquire_many_owned(needed as u32).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn large_responses_wait_for_each_other_and_small_ones_for_none() {
        let memory = LinkMemory::new(1 << 20, Counter::default());
        let reserve = |bytes: usize| memory.reserve(bytes).now_or_never();
        let first = reserve(700_000).unwrap();
        assert!(reserve(700_000).is_none() && reserve(300_000).is_some());

        drop(first);
        let _oversized = reserve(5 << 20).unwrap();
        assert!(reserve(100_000).is_none() && reserve(1000).is_some());
        assert_eq!(memory.waits.get(), 2);
    }
}
