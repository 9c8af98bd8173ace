//! Acquires records from several share-partitions, and waits until there are any.
//!
//! A share-partition is the state of one share group in one partition. Its leader delivers records only while it has the
//! lease, which lasts for [`LEASE`] after it has sent a write of that state that succeeded. A pass tries each partition of
//! the request once. The partitions take turns at being the first, so that none starves the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_cluster_coordinators::share::{FetchLimits, Fetched, LEASE, SharePartition};
use chronik_logic_coordinators::share::config::ShareConfig;
use chronik_logic_coordinators::share::session::SessionKey;
use chronik_logic_coordinators::share::window::Demand;
use chronik_store_disk::partition::ListenerId;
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
use crate::broker::pace::ReadPace;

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
    /// Whether the request waits for more memory if its first batch does not fit. Once such a wait has timed out, those
    /// partitions are left out.
    pub waits_for_memory: bool,
}

/// Registers a request with share-partitions and their logs, until dropped.
#[derive(Default)]
struct Waiting {
    notify: Arc<Notify>,
    partitions: Vec<Registration>,
    /// The share-partitions whose leases are being renewed.
    renewing: Vec<(TopicIdPartition, Arc<SharePartition>)>,
    /// The size of the first batch, if it did not fit. Nothing was acquired then.
    needs_memory: Option<usize>,
}

struct Registration {
    partition: Arc<SharePartition>,
    with_partition: ListenerId,
    with_log: ListenerId,
}

impl Waiting {
    fn add(&mut self, partition: &Arc<SharePartition>) {
        self.partitions.push(Registration {
            partition: partition.clone(),
            with_partition: partition.listeners.add(self.notify.clone()),
            with_log: partition.log.listeners().add(self.notify.clone()),
        });
    }

    /// Waits for the leases that are being renewed. The next pass finds those that are still missing.
    async fn until_leased(&self, deadline: Instant) {
        let leased: Vec<_> = self.renewing.iter().map(|(_, partition)| partition.until_leased()).collect();
        let _ = timeout_at(deadline.min(Instant::now() + LEASE), join_all(leased)).await;
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        for Registration { partition, with_partition, with_log } in &self.partitions {
            partition.listeners.remove(*with_partition);
            partition.log.listeners().remove(*with_log);
        }
    }
}

impl Fetch {
    /// Returns the results, and the memory of their records.
    pub async fn run(mut self, broker: &Broker, pace: &ReadPace) -> (Results, Option<Reservation>) {
        // Even a request that does not want to wait has to wait for a lease. Otherwise a member that fetches less often than
        // once per `LEASE` would find the lease ended each time, and never get a record.
        let lease_deadline = self.deadline.max(Instant::now() + LEASE);
        let mut for_batch: Option<(Reservation, usize)> = None;
        loop {
            // A session that has been closed in the meantime acquires nothing more.
            if !broker.shares.sessions().is_open(&self.key) {
                self.partitions.clear();
            }

            // The last pass takes what there is, however little.
            let is_last =
                self.deadline <= Instant::now() || self.partitions.is_empty() || self.demand.records <= 0;

            // `for_batch` is set if the previous pass found a batch that did not fit, and its memory has been reserved.
            let (memory, batch_bytes) =
                for_batch.take().unwrap_or_else(|| (broker.fetch_memory.reserve(self.max_bytes, pace), 0));
            // The first batch of a response may exceed the member's limit.
            let max_bytes = self.max_bytes.max(batch_bytes).min(memory.bytes());
            // Whole batches rarely fill `max_bytes`, so half of it is enough to respond.
            let min_bytes = if is_last { 0 } else { self.min_bytes.min(max_bytes / 2) };
            let mut waiting = Waiting::default();
            let mut results = self.pass(broker, min_bytes, max_bytes, &mut waiting).await;

            // The first batch did not fit. The next pass has the memory for it, or leaves it out if this wait times out.
            if let Some(batch_bytes) = waiting.needs_memory {
                drop(memory);
                // The 0 asks for no memory beyond that of the batch.
                let reserved =
                    broker.fetch_memory.reserve_batch(batch_bytes, 0, pace, self.deadline.into_std()).await;
                for_batch = reserved.map(|reserved| (reserved, batch_bytes));
                self.waits_for_memory = for_batch.is_some();
                continue;
            }

            let awaits_lease = !waiting.renewing.is_empty() && Instant::now() < lease_deadline;

            // Partitions without records are left out of the response. Their `pending` futures are taken first: each resolves
            // when another pass may get more, in cases that `waiting.notify` does not signal.
            let all = results.values_mut().flatten();
            let mut pending: FuturesUnordered<_> = all.filter_map(|fetched| fetched.pending.take()).collect();
            results.retain(|_, result| !result.as_ref().is_ok_and(|fetched| fetched.acquired.is_empty()));

            // Records are returned at once. Without any, a lease that is being renewed is waited for first, even in the last
            // pass or after an error, because its partition has records to deliver.
            let has_records = results.values().any(Result::is_ok);
            if has_records || (!awaits_lease && (is_last || has_urgent_error(&results))) {
                self.advance_turn(broker, &results, &waiting);
                let bytes = results.values().flatten().map(Fetched::bytes).sum();
                broker.metrics.fetched_bytes.inc_by(bytes as u64);
                return (results, memory.shrink_to(bytes));
            }

            // While it waits, the request holds no memory for records.
            drop(memory);
            if awaits_lease {
                waiting.until_leased(lease_deadline).await;
                continue;
            }
            tokio::select! {
                Some(()) = pending.next() => {}
                () = waiting.notify.notified() => {}
                () = sleep_until(self.deadline.min(Instant::now() + CHECK_INTERVAL)) => {}
            }
        }
    }

    /// Lets the session's next fetch begin behind the first partition that has delivered.
    fn advance_turn(&self, broker: &Broker, results: &Results, waiting: &Waiting) {
        let first = self.partitions.iter().find(|id| results.get(id).is_some_and(Result::is_ok));
        // Partitions that cannot be read lose their turn, too.
        let last_renewing = waiting.renewing.last().map(|(id, _)| id);
        if let Some(id) = first.or(last_renewing) {
            broker.shares.sessions().delivered(&self.key, *id);
        }
    }

    /// Tries each partition once, in turn. `waiting` gets what to wait for before another pass.
    async fn pass(
        &mut self,
        broker: &Broker,
        mut min_bytes: usize,
        mut max_bytes: usize,
        waiting: &mut Waiting,
    ) -> Results {
        let image = broker.metadata.image();
        // A right may have been revoked while the request waited.
        self.access.renew(&image);

        let records_wanted = self.demand.records;
        let mut results = Results::new();
        for id in &self.partitions {
            let opened = readable(broker, &image, &self.access, *id)
                .and_then(|led| broker.shares.open(&self.key.group, &led));
            let partition = match opened {
                Ok(partition) => partition,
                Err(e) => {
                    results.insert(*id, Err(e));
                    continue;
                }
            };

            // Each fetch subtracts what it acquires from the demand, so this says whether an earlier partition has
            // delivered.
            let has_records = self.demand.records < records_wanted;
            // Each renewal of a lease is a write, so a pass limits their number.
            let may_renew_lease = waiting.renewing.len() < RENEWALS_MAX;
            // Later partitions wait for the lease of the one whose turn it is. Otherwise a slow member would read only the
            // partition whose lease its acknowledgements renew.
            if !has_records && !waiting.renewing.is_empty() {
                // The leases of later partitions are renewed at the same time, since the awaited one may turn out to be
                // unreadable. `prepare` starts the renewal and returns true if the partition has records but no lease.
                if may_renew_lease && partition.prepare(&self.config) {
                    waiting.renewing.push((*id, partition));
                }
                continue;
            }
            // A full response gets no more records. The loop goes on, so that the errors of opening later partitions are found.
            let is_full = has_records && max_bytes == 0;
            if is_full {
                continue;
            }

            // Registered before the fetch, so that no change is missed.
            waiting.add(&partition);
            let limits = FetchLimits { min_bytes, max_bytes, may_renew_lease };
            let result = partition.fetch(&mut self.demand, &self.config, limits).await;
            if let Ok(fetched) = &result {
                // Only the first batch of a response may exceed the limit. `run` reserves its memory, and repeats the pass.
                if self.waits_for_memory && !has_records && fetched.oversized_batch.is_some() {
                    waiting.needs_memory = fetched.oversized_batch;
                    break;
                }

                count_traffic(&partition, fetched);
                // A partition withholds the records at the end of its log while they are fewer bytes than `min_bytes`. These
                // bytes count towards the minimum for later partitions. Once there are records, the response is sent, so
                // later partitions need not withhold theirs.
                min_bytes =
                    if record_count(fetched) > 0 { 0 } else { min_bytes.saturating_sub(fetched.withheld) };
                max_bytes = max_bytes.saturating_sub(fetched.bytes());
                if fetched.awaits_lease {
                    waiting.renewing.push((*id, partition));
                }
            }
            results.insert(*id, result);
        }
        results
    }
}

/// An unknown partition is no reason to respond at once, because its state may be created in a moment.
fn has_urgent_error(results: &Results) -> bool {
    results
        .values()
        .any(|result| result.as_ref().is_err_and(|e| *e != ResponseError::UnknownTopicOrPartition))
}

fn record_count(fetched: &Fetched) -> u64 {
    fetched.acquired.iter().map(|delivery| delivery.offsets.end.abs_diff(delivery.offsets.start)).sum()
}

/// Counts the acquired records as sent to a consumer.
fn count_traffic(partition: &SharePartition, fetched: &Fetched) {
    let records = record_count(fetched);
    if let Some(traffic) = partition.log.traffic()
        && records > 0
    {
        traffic.add_fetched(records, fetched.bytes() as u64);
    }
}
