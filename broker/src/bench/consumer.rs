//! Consumers that follow a load with a fixed rate, one for each leader. They measure the end-to-end latency: from the
//! time at which a record was due until it has arrived here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::{Batch, Connection, Transport, batches, error_name};
use chronik_workload::Mark;
use hdrhistogram::Histogram;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::engine::Load;
use super::plan::Plan;
use super::stats::histogram;
use crate::cli::runtime;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The default `fetch.max.wait.ms` of Kafka's consumer.
const WAIT_MS: i32 = 500;
const PARTITION_BYTES: i32 = 1 << 20;

struct Consumer {
    connection: Connection,
    topic: TopicName,
    /// The next offset of each partition.
    offsets: BTreeMap<i32, i64>,
}

/// Reads until `ended` is set and a fetch finds nothing more. `begun` is the start of the load. Returns latencies in nanoseconds.
///
/// # Errors
/// When a broker cannot be reached or returns an error, also because another one has become the leader.
pub fn consume(
    plan: &Plan,
    load: &Load,
    transport: Arc<dyn Transport>,
    begun: Instant,
    ended: watch::Receiver<bool>,
) -> Result<Histogram<u64>> {
    let mut by_leader = BTreeMap::<&str, BTreeMap<i32, i64>>::new();
    for target in &plan.targets {
        by_leader.entry(&target.address).or_default().insert(target.index, target.start_offset);
    }

    runtime()?.block_on(async {
        let mut consumers = JoinSet::new();
        for (address, offsets) in by_leader {
            let connection = Connection::connect_with(address, TIMEOUT, &*transport).await?;
            let topic = TopicName(StrBytes::from_string(plan.topic.clone()));
            consumers.spawn(Consumer { connection, topic, offsets }.run(load.clone(), begun, ended.clone()));
        }

        let mut all = histogram();
        for latency in consumers.join_all().await {
            all.add(latency?)?;
        }
        Ok(all)
    })
}

/// Records how long ago each request in a batch was due. A batch may contain several requests; the first record of each counts.
fn record_latencies(batch: &Batch, load: &Load, now_ns: u64, latency: &mut Histogram<u64>) -> Result<()> {
    for mark in batch.records()?.into_iter().filter_map(|record| Mark::read(&record.value?)) {
        let begins_request = mark.seed == load.seed && mark.place % load.records_per_batch == 0;
        if !begins_request {
            continue;
        }

        let request = mark.request + mark.place / load.records_per_batch;
        let due_ns = load.due_ns(mark.producer, request).context("the load has no rate")?;
        if due_ns >= load.warmup.as_nanos() as u64 {
            latency.saturating_record(now_ns.saturating_sub(due_ns));
        }
    }
    Ok(())
}

impl Consumer {
    /// Follows its partitions until the load has ended and nothing more arrives. Returns the end-to-end latencies.
    async fn run(
        mut self,
        load: Load,
        begun: Instant,
        ended: watch::Receiver<bool>,
    ) -> Result<Histogram<u64>> {
        let mut latency = histogram();
        // In a fetch session, a request names only the partitions whose offset has changed.
        // The session id 0 means no session, and the epoch 0 asks the broker for a new one.
        let mut session = 0;
        let mut epoch = 0;
        let mut changed = self.offsets.clone();

        loop {
            // This is read before the fetch, so that an empty response shows that nothing was left after the load had ended.
            let is_last = *ended.borrow();
            let request = self.request(&changed).with_session_id(session).with_session_epoch(epoch);
            let response = self.connection.call(&request).await?;
            let now_ns = begun.elapsed().as_nanos() as u64;
            ensure!(response.error_code == 0, "a fetch has failed: {}", error_name(response.error_code));

            changed.clear();
            for partition in response.responses.into_iter().flat_map(|topic| topic.partitions) {
                let index = partition.partition_index;
                let code = partition.error_code;
                ensure!(code == 0, "a fetch from partition {index} has failed: {}", error_name(code));
                for batch in batches(partition.records.unwrap_or_default()) {
                    let batch = batch?;
                    changed.insert(index, batch.next_offset);
                    record_latencies(&batch, &load, now_ns, &mut latency)?;
                }
            }

            if is_last && changed.is_empty() {
                return Ok(latency);
            }

            self.offsets.extend(&changed);
            session = response.session_id;
            if session == 0 {
                // The broker has made no session, so the next request names all partitions again.
                epoch = 0;
                changed = self.offsets.clone();
            } else {
                epoch += 1;
            }
        }
    }

    fn request(&self, offsets: &BTreeMap<i32, i64>) -> FetchRequest {
        let partition = |(index, offset): (&i32, &i64)| {
            FetchPartition::default()
                .with_partition(*index)
                .with_fetch_offset(*offset)
                .with_partition_max_bytes(PARTITION_BYTES)
        };
        let topic = FetchTopic::default()
            .with_topic(self.topic.clone())
            .with_partitions(offsets.iter().map(partition).collect());
        let topics = if offsets.is_empty() { Vec::new() } else { vec![topic] };
        FetchRequest::default()
            .with_max_wait_ms(WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(50 << 20)
            .with_topics(topics)
    }
}
