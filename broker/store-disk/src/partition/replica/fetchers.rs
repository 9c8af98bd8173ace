//! Which partitions each replica fetcher of a follower has to report.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU8, Ordering};

use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::TopicIdPartition;
use chronik_logic_data::replication::{FETCHERS_MAX, Fetcher};

use crate::partition::changed::ChangedPartitions;

/// The changed partitions of each fetcher.
#[derive(Debug)]
pub struct FetcherQueues {
    count: AtomicU8,
    /// When the leader has last answered one of the fetchers, by [`steady_ms`].
    answered_ms: AtomicI64,
    queues: [Arc<ChangedPartitions>; FETCHERS_MAX as usize],
}

impl Default for FetcherQueues {
    fn default() -> FetcherQueues {
        FetcherQueues {
            count: AtomicU8::new(1),
            answered_ms: AtomicI64::new(steady_ms()),
            queues: Default::default(),
        }
    }
}

impl FetcherQueues {
    pub fn add(&self, partition: TopicIdPartition) {
        self.queue(Fetcher::of(partition, self.count()).index).add(partition);
    }

    /// `index` must be below [`FETCHERS_MAX`].
    pub fn queue(&self, index: u8) -> &Arc<ChangedPartitions> {
        &self.queues[usize::from(index)]
    }

    pub fn note_answer(&self) {
        self.answered_ms.store(steady_ms(), Ordering::Relaxed);
    }

    /// For how long the leader has not answered any of the fetchers.
    pub fn silence_ms(&self) -> i64 {
        steady_ms() - self.answered_ms.load(Ordering::Relaxed)
    }

    pub fn count(&self) -> u8 {
        self.count.load(Ordering::SeqCst)
    }

    /// Divides the partitions that are added from now on among this many fetchers, at most [`FETCHERS_MAX`].
    pub fn set_count(&self, count: u8) {
        self.count.store(count, Ordering::SeqCst);
    }
}
