//! Acquires records from several share-partitions, and waits until there are any.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_coordination::share::{Fetched, LEASE, SharePartition};
use chronik_coordinators::share::config::ShareConfig;
use chronik_coordinators::share::session::SessionKey;
use chronik_coordinators::share::window::Demand;
use chronik_protocol::ids::TopicIdPartition;
use chronik_storage::partition::ListenerId;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use kafka_protocol::error::ResponseError;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::super::readable;
use crate::api::Access;
use crate::broker::Broker;
use crate::broker::fetch_memory::Reservation;

/// How often a waiting request checks the metadata. Changes of its partitions wake it at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A pass renews at most this many leases. Each renewal is a write, and a few partitions usually have as many records
/// as the member takes.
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
    /// Whether the request waits for more memory if its first batch does not fit. Once such a wait has timed out, those partitions
    /// are left out.
    pub waits_for_memory: bool,
}

/// Registers a request with share-partitions and their logs, until dropped.
#[derive(Default)]
struct Waiting {
    notify: Arc<Notify>,
    partitions: Vec<(Arc<SharePartition>, ListenerId, ListenerId)>,
    /// The share-partitions whose leases are being renewed.
    renewing: Vec<(TopicIdPartition, Arc<SharePartition>)>,
    /// The size of the first batch, if it did not fit. Nothing was acquired then.
    needs_memory: Option<usize>,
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
    /// Returns the results, and the empty buffer that keeps the memory of their records reserved until the response is sent.
    pub async fn run(mut self, broker: &Broker) -> (Results, Option<Bytes>) {
        // Even a request that does not want to wait has to wait for a lease, or a slow member would never get a record.
        let lease_deadline = self.deadline.max(Instant::now() + LEASE);
        let mut for_batch: Option<(Reservation, usize)> = None;
        loop {
            if !broker.shares.sessions().is_open(&self.key) {
                self.partitions.clear();
            }
            let is_last =
                self.deadline <= Instant::now() || self.partitions.is_empty() || self.demand.records <= 0;
            let (memory, batch_bytes) =
                for_batch.take().unwrap_or_else(|| (broker.fetch_memory.reserve(self.max_bytes), 0));
            // The first batch of a response may exceed the member's limit.
            let max_bytes = self.max_bytes.max(batch_bytes).min(memory.bytes());
            let min_bytes = if is_last { 0 } else { self.min_bytes.min(max_bytes / 2) };
            let mut waiting = Waiting::default();
            let mut results = self.pass(broker, (min_bytes, max_bytes), &mut waiting).await;

            if let Some(batch_bytes) = waiting.needs_memory {
                drop(memory);
                let reserved =
                    broker.fetch_memory.reserve_batch(batch_bytes, 0, self.deadline.into_std()).await;
                for_batch = reserved.map(|reserved| (reserved, batch_bytes));
                self.waits_for_memory = for_batch.is_some();
                continue;
            }

            let awaits_lease = !waiting.renewing.is_empty() && Instant::now() < lease_deadline;
            let all = results.values_mut().flatten();
            let mut pending: FuturesUnordered<_> = all.filter_map(|fetched| fetched.pending.take()).collect();
            results.retain(|_, result| !result.as_ref().is_ok_and(|fetched| fetched.acquired.is_empty()));
            // An unknown partition is no reason to respond at once, because its state may be created in a moment.
            let is_urgent = |result: &Result<Fetched, ResponseError>| {
                !matches!(result, Err(ResponseError::UnknownTopicOrPartition))
            };
            let first = self.partitions.iter().find(|id| results.get(id).is_some_and(Result::is_ok));
            if first.is_some() || !awaits_lease && (is_last || results.values().any(is_urgent)) {
                // Partitions that cannot be read lose their turn, too.
                if let Some(first) = first.or(waiting.renewing.last().map(|(id, _)| id)) {
                    broker.shares.sessions().delivered(&self.key, *first);
                }
                let bytes = results.values().flatten().map(Fetched::bytes).sum();
                broker.metrics.fetched_bytes.inc_by(bytes as u64);
                return (results, memory.into_trailer(bytes));
            }
            drop(memory);
            if awaits_lease {
                let leased =
                    Vec::from_iter(waiting.renewing.iter().map(|(_, partition)| partition.until_leased()));
                // The next pass finds the leases that are still missing.
                let _ = timeout_at(lease_deadline.min(Instant::now() + LEASE), join_all(leased)).await;
                continue;
            }
            tokio::select! {
                Some(()) = pending.next() => {}
                () = waiting.notify.notified() => {}
                () = sleep_until(self.deadline.min(Instant::now() + CHECK_INTERVAL)) => {}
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
            let (has_records, may_renew) =
                (self.demand.records < records, waiting.renewing.len() < RENEWALS_MAX);
            if !has_records && !waiting.renewing.is_empty() {
                // Their leases are renewed at the same time, since that partition may turn out to be unreadable.
                waiting
                    .renewing
                    .extend((may_renew && partition.prepare(&self.config)).then_some((*id, partition)));
                continue;
            } else if has_records && max_bytes == 0 {
                continue;
            }
            // Registered before the fetch, so that no change is missed.
            waiting.add(&partition);
            let result =
                partition.fetch(&mut self.demand, &self.config, (min_bytes, max_bytes), may_renew).await;
            if let Ok(fetched) = &result {
                if self.waits_for_memory && !has_records && fetched.oversized_batch.is_some() {
                    waiting.needs_memory = fetched.oversized_batch;
                    break;
                }
                let (bytes, acquired) = (fetched.bytes(), fetched.acquired.iter());
                let count = acquired.map(|it| it.offsets.end.abs_diff(it.offsets.start)).sum();
                partition
                    .log
                    .traffic()
                    .filter(|_| count > 0)
                    .iter()
                    .for_each(|traffic| traffic.add_fetched(count, bytes as u64));
                min_bytes = if count > 0 { 0 } else { min_bytes.saturating_sub(fetched.withheld) };
                max_bytes = max_bytes.saturating_sub(bytes);
                waiting.renewing.extend(fetched.awaits_lease.then_some((*id, partition)));
            }
            results.insert(*id, result);
        }
        results
    }
}
