//! Waiting for enough records.

use std::sync::Arc;
use std::time::Instant;

use chronik_core::metadata::MetadataImage;
use chronik_storage::handle::PartitionHandle;
use chronik_storage::partition::ListenerId;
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
        self.partitions.iter().for_each(|(log, id)| log.listeners().remove(*id));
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
        let (mut new_bytes, mut unblocked) = (0u64, false);
        for Source { log, committed_bytes, blocked_at } in sources {
            let offsets = log.offsets();
            match blocked_at {
                // The number of bytes behind an open transaction is only known after reading them.
                Some(at) => unblocked |= offsets.last_stable > *at,
                None => {
                    new_bytes =
                        new_bytes.saturating_add(offsets.committed_bytes.saturating_sub(*committed_bytes))
                }
            }
        }
        let available = (read_bytes as u64).saturating_add(new_bytes);
        let now = Instant::now();
        if unblocked
            || available >= min_bytes as u64
            || now >= deadline
            || !Arc::ptr_eq(&broker.metadata.image(), image)
        {
            return;
        }
        let until = deadline.min(now + CHECK_INTERVAL);
        let _ = tokio::time::timeout_at(until.into(), waiting.notify.notified()).await;
    }
}
