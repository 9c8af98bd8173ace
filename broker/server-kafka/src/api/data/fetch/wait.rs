//! Waiting for enough records.

use std::sync::Arc;
use std::time::Instant;

use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::handle::PartitionHandle;
use chronik_store_disk::partition::ListenerId;
use tokio::sync::Notify;

use super::read::Source;
use crate::broker::Broker;

/// How often a waiting request checks the metadata. Changes of its partitions wake it at once.
const CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

/// Registers a request with its partitions, until dropped.
struct Waiting {
    notify: Arc<Notify>,
    partitions: Vec<(Arc<dyn PartitionHandle>, ListenerId)>,
}

impl Waiting {
    fn at(sources: &[Source]) -> Waiting {
        let notify = Arc::new(Notify::new());
        let partitions = sources
            .iter()
            .map(|source| (source.log.clone(), source.log.listeners().add(notify.clone())))
            .collect();
        Waiting { notify, partitions }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        for (log, id) in &self.partitions {
            log.listeners().remove(*id);
        }
    }
}

/// What has happened in the partitions of a request since they were read.
#[derive(Default)]
struct Progress {
    new_bytes: u64,
    /// A transaction that blocked the consumer has ended.
    is_unblocked: bool,
}

impl Progress {
    fn of(sources: &[Source]) -> Progress {
        let mut progress = Progress::default();
        for Source { log, committed_bytes, blocked_at } in sources {
            let offsets = log.offsets();
            match blocked_at {
                // The number of bytes behind an open transaction is only known after reading them.
                Some(at) => progress.is_unblocked |= offsets.last_stable > *at,
                None => {
                    let added = offsets.committed_bytes.saturating_sub(*committed_bytes);
                    progress.new_bytes = progress.new_bytes.saturating_add(added);
                }
            }
        }
        progress
    }
}

/// Waits until `min_bytes` are available, a transaction that blocked the consumer has ended, the metadata has
/// changed, or the deadline has passed.
pub async fn for_more(
    broker: &Broker,
    image: &Arc<MetadataImage>,
    sources: &[Source],
    read_bytes: usize,
    min_bytes: usize,
    deadline: Instant,
) {
    let waiting = Waiting::at(sources);
    loop {
        // Checked after the registration, so that no advance is missed.
        let Progress { new_bytes, is_unblocked } = Progress::of(sources);
        let is_enough = is_unblocked || (read_bytes as u64).saturating_add(new_bytes) >= min_bytes as u64;
        let now = Instant::now();
        if is_enough || now >= deadline || !Arc::ptr_eq(&broker.metadata.image(), image) {
            return;
        }

        let until = deadline.min(now + CHECK_INTERVAL);
        let _ = tokio::time::timeout_at(until.into(), waiting.notify.notified()).await;
    }
}
