//! Producers that send at fixed times, regardless of responses. Latency is measured from the scheduled time of a request.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_client::{Acks, BatchBuilder, Client, NewRecord, Producer};
use chronik_workload::random::next;

use super::run::{Partition, Run};
use super::topics::key_text;
use crate::cli::note;

/// The maximum number of records in a request.
pub const BATCH_RECORDS: u64 = 5;
/// The number of requests out of ten that go to hot partitions.
const HOT_OF_TEN: u64 = 6;
/// How often an idempotent producer tries to send a request.
const ATTEMPTS: usize = 3;
/// The header with the time at which a record was scheduled, in nanoseconds since the start of the run.
pub const DUE: &str = "due";

/// A producer with its own connection and partitions.
pub struct Sender {
    run: Arc<Run>,
    client: Client,
    identity: Option<Producer>,
    hot: Vec<usize>,
    cold: Vec<usize>,
    random: u64,
}

impl Sender {
    /// Creates the producer with this number, out of `of` producers. Every second one is idempotent.
    ///
    /// # Errors
    /// When the broker cannot be reached.
    pub async fn new(run: Arc<Run>, number: usize, of: usize, seed: u64) -> Result<Self> {
        let mut client = run.server.connect().await?;
        let identity = match number % 2 {
            0 => None,
            _ => Some(client.init_producer_id().await?),
        };
        // Hot partitions are distributed separately, so that every producer gets the same share.
        let share = |hot: bool| {
            let all = run.partitions.iter().map(|p| p.place).filter(|place| place.is_hot() == hot);
            all.skip(number).step_by(of).map(|place| place.number).collect::<Vec<_>>()
        };
        let hot = share(true);
        let cold = share(false);
        Ok(Self { run, client, identity, hot, cold, random: seed ^ (number as u64) << 32 })
    }

    /// Sends a request every `interval_ns` from `first_ns` on, until the run is stopped.
    pub async fn run(mut self, first_ns: u64, interval_ns: u64) {
        let run = Arc::clone(&self.run);
        let mut due_ns = first_ns;
        while !run.is_stopped() {
            tokio::time::sleep_until((run.begun + Duration::from_nanos(due_ns)).into()).await;
            if let Some(partition) = self.choose().and_then(|at| run.partitions.get(at)) {
                self.send(&run, partition, due_ns).await;
            }
            due_ns += interval_ns;
        }
    }

    /// A pseudo-random number below `limit`.
    fn random_below(&mut self, limit: u64) -> u64 {
        next(&mut self.random) % limit.max(1)
    }

    fn choose(&mut self) -> Option<usize> {
        let hot = self.random_below(10) < HOT_OF_TEN;
        let number = next(&mut self.random) as usize;
        let list = if hot && !self.hot.is_empty() { &self.hot } else { &self.cold };
        list.get(number % list.len().max(1)).copied()
    }

    async fn send(&mut self, run: &Run, partition: &Partition, due_ns: u64) {
        if partition.is_abandoned.load(Relaxed) {
            return;
        }

        let place = &partition.place;
        let offset = partition.next.load(Relaxed);
        let count = 1 + self.random_below(BATCH_RECORDS) as i64;
        let batch = match self.batch(partition, offset, count, due_ns) {
            Ok(batch) => batch,
            Err(error) => return run.fault(format!("cannot compress a batch: {error}")),
        };

        // Only an idempotent producer can repeat a request without a duplicate.
        let attempts = self.identity.map_or(1, |_| ATTEMPTS);
        for attempt in 1..=attempts {
            let bytes = batch.len() as u64;
            match self.client.produce(place.topic, place.index, Acks::All, batch.clone()).await {
                Ok(Some(base)) if base == offset => {
                    return run.acknowledged(partition, due_ns, count, bytes);
                }
                Ok(base) => {
                    run.fault(format!(
                        "{}-{}: a batch expected at {offset} was acknowledged at {base:?}",
                        place.topic, place.index
                    ));
                    break;
                }
                Err(error) if attempt == attempts => run.fault(format!("a request failed: {error}")),
                Err(error) => note(format_args!("        retrying a request: {error}")),
            }
        }

        // The partition's next offset is no longer known.
        partition.is_abandoned.store(true, Relaxed);
    }

    fn batch(&self, partition: &Partition, offset: i64, count: i64, due_ns: u64) -> std::io::Result<Bytes> {
        let mut batch = BatchBuilder::new();
        if let Some(identity) = self.identity {
            // No other producer writes to this partition, so the offset can be used as sequence number.
            batch = batch.producer(identity, (offset & i64::from(i32::MAX)) as i32);
        }
        let timestamp = now_ms();
        let due = due_ns.to_be_bytes();
        for offset in offset..offset + count {
            let shape = partition.place.shape(offset);
            let key = shape.key.map(key_text);
            let value = shape.value_bytes.map(|bytes| partition.place.value(offset, bytes));
            batch.push(NewRecord {
                timestamp,
                key: key.as_deref().map(str::as_bytes),
                value: value.as_deref(),
                headers: &[(DUE, Some(&due))],
            });
        }
        batch.build_compressed(partition.place.codec())
    }
}
