//! Acquires records from several share-partitions, and waits until there are any.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_coordinators::share::config::ShareConfig;
use chronik_coordinators::share::session::SessionKey;
use chronik_coordinators::share::window::Demand;
use chronik_protocol::ids::TopicIdPartition;
use chronik_storage::handle::ListenerId;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kafka_protocol::error::ResponseError;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::super::readable;
use crate::api::Access;
use crate::broker::Broker;
use crate::share::{Fetched, LEASE, SharePartition};

/// How often a waiting request checks the metadata. Changes of its partitions wake it at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A pass renews at most this many leases. Each is a write, and a few partitions usually have all that the member takes.
const RENEWALS_MAX: usize = 32;

/// The partitions that have records or an error.
pub type Results = BTreeMap<TopicIdPartition, Result<Fetched, ResponseError>>;

pub struct Fetch {
    pub key: SessionKey,
    pub config: ShareConfig,
    pub access: Access,
    pub partitions: Vec<TopicIdPartition>,
    pub demand: Demand,
    pub min_bytes: usize,
    pub max_bytes: usize,
    pub deadline: Instant,
}

/// Registers a request with share-partitions and their logs, until dropped.
#[derive(Default)]
struct Waiting {
    notify: Arc<Notify>,
    partitions: Vec<(Arc<SharePartition>, ListenerId, ListenerId)>,
}

impl Waiting {
    fn add(&mut self, partition: &Arc<SharePartition>) {
        let ids = (
            partition.listeners.add(self.notify.clone()),
            partition.log.listeners().add(self.notify.clone()),
        );
        self.partitions.push((partition.clone(), ids.0, ids.1));
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        for (partition, own, of_log) in &self.partitions {
            partition.listeners.remove(*own);
            partition.log.listeners().remove(*of_log);
        }
    }
}

impl Fetch {
    /// Also returns what holds the memory of the records.
    pub async fn run(mut self, broker: &Broker) -> (Results, Option<Bytes>) {
        // Even a request that does not want to wait has to wait for a lease, or a slow member would never get a record.
        let lease_deadline = self.deadline.max(Instant::now() + LEASE);
        loop {
            if !broker.shares.sessions().is_open(&self.key) {
                self.partitions.clear();
            }
            let is_last =
                self.deadline <= Instant::now() || self.partitions.is_empty() || self.demand.records <= 0;
            let (memory, mut waiting) = (broker.fetch_memory.reserve(self.max_bytes), Waiting::default());
            let min_bytes = if is_last { 0 } else { self.min_bytes.min(memory.bytes() / 2) };
            let mut results = self.pass(broker, (min_bytes, memory.bytes()), &mut waiting).await;
            let awaits_lease =
                results.values().flatten().any(|it| it.awaits_lease) && Instant::now() < lease_deadline;
            let all = results.values_mut().flatten();
            let mut pending: FuturesUnordered<_> = all.filter_map(|fetched| fetched.pending.take()).collect();
            results.retain(|_, result| !result.as_ref().is_ok_and(|fetched| fetched.acquired.is_empty()));
            // The state of a partition may be created in a moment.
            let is_urgent = |result: &Result<Fetched, ResponseError>| {
                !matches!(result, Err(ResponseError::UnknownTopicOrPartition))
            };
            if is_last && !awaits_lease || results.values().any(is_urgent) {
                if let Some(first) =
                    self.partitions.iter().find(|id| results.get(id).is_some_and(Result::is_ok))
                {
                    broker.shares.sessions().delivered(&self.key, *first);
                }
                let bytes = results.values().flatten().map(Fetched::bytes).sum();
                broker.metrics.fetched_bytes.inc_by(bytes as u64);
                return (results, memory.into_trailer(bytes));
            }
            drop(memory);
            let deadline = if awaits_lease { lease_deadline } else { self.deadline };
            tokio::select! {
                Some(()) = pending.next() => {}
                () = waiting.notify.notified() => {}
                () = sleep_until(deadline.min(Instant::now() + CHECK_INTERVAL)) => {}
            }
        }
    }

    /// Tries each partition once.
    async fn pass(
        &mut self,
        broker: &Broker,
        (mut min_bytes, mut max_bytes): (usize, usize),
        waiting: &mut Waiting,
    ) -> Results {
        let (image, mut results, records) = (broker.metadata.image(), Results::new(), self.demand.records);
        // A right may have been revoked while the request waited.
        self.access.renew(&image);
        let mut renewals = 0;
        for id in &self.partitions {
            let partition = match readable(broker, &image, &self.access, *id)
                .and_then(|led| broker.shares.open(&self.key.group, &led))
            {
                Ok(partition) => partition,
                Err(e) => {
                    results.insert(*id, Err(e));
                    continue;
                }
            };
            // Later partitions wait for the lease of the one whose turn it is. Otherwise a slow member would read only the partition
            // whose lease its acknowledgements renew.
            let is_done = if self.demand.records < records { max_bytes == 0 } else { renewals > 0 };
            if is_done {
                continue;
            }
            // Before the attempt, so that no change is missed.
            waiting.add(&partition);
            let result = partition
                .fetch(&mut self.demand, &self.config, (min_bytes, max_bytes), renewals < RENEWALS_MAX)
                .await;
            if let Ok(fetched) = &result {
                let (bytes, acquired) = (fetched.bytes(), fetched.acquired.iter());
                let count = acquired.map(|it| it.offsets.end.abs_diff(it.offsets.start)).sum();
                partition
                    .log
                    .traffic()
                    .filter(|_| count > 0)
                    .iter()
                    .for_each(|traffic| traffic.fetched.add(count, bytes as u64));
                min_bytes = if count > 0 { 0 } else { min_bytes.saturating_sub(fetched.withheld) };
                max_bytes = max_bytes.saturating_sub(bytes);
                renewals += usize::from(fetched.awaits_lease);
            }
            results.insert(*id, result);
        }
        results
    }
}
