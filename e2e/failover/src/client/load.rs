//! Open-loop load: records are due at a fixed rate, regardless of the responses.
//!
//! Each partition has its own producer. It sends all due records as one batch, one request at a time, and retries the
//! same batch after a retriable error, like an ordinary producer. The number of waiting records is limited: a record that
//! becomes due while too many are waiting is counted as not sent.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use bytes::Bytes;
use chronik_client::{Acks, BatchBuilder, Client, ClientError, NewRecord, Producer};
use chronik_workload::Delivery;
use tokio::sync::mpsc;

use super::ledger::{Entry, Ledger};
use super::record::Generator;
use super::retry::{ErrorClass, LeaderEpochs, classify, connect, connect_to_next, name};

/// Maximum number of records in a batch.
const BATCH_RECORDS: usize = 500;
/// How often due records are handed to the producers.
const TICK: Duration = Duration::from_millis(5);
/// The delay before the first retry, which doubles up to the maximum delay.
const BACKOFF: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(500)];

/// Parameters of a load.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Identifies the records; see [`run_name`].
    pub run: String,
    /// The zero of the ledger's times.
    pub begun: Instant,
    pub bootstrap: String,
    pub topic: String,
    /// Records a second, over all partitions.
    pub rate: u64,
    pub seconds: u64,
    /// Stop earlier, as soon as this file exists.
    pub until: Option<PathBuf>,
    pub acks: Acks,
    /// The producers are idempotent: their retries write no duplicates.
    pub idempotent: bool,
    pub value_bytes: usize,
    /// Maximum number of records that are waiting or in flight.
    pub waiting_max: usize,
    pub request_timeout: Duration,
    /// How long delivery of a record is attempted.
    pub delivery_timeout: Duration,
}

/// A record that is due.
#[derive(Clone, Copy, Debug)]
struct Due {
    number: u64,
    due_us: u64,
}

/// State that the producers of a run share.
struct Run {
    plan: Plan,
    generator: Generator,
    waiting: AtomicUsize,
    ledger: Mutex<Ledger>,
}

/// Runs the load, and returns when the result of every record is known.
///
/// # Errors
/// If the topic cannot be found at the start.
pub async fn run(plan: Plan) -> Result<Ledger> {
    let mut client = connect(&plan.bootstrap, plan.request_timeout).await?;
    let topic = client.topic(&plan.topic).await?;
    drop(client);
    let partitions = i32::try_from(topic.partitions.len()).context("too many partitions")?;
    let mut ledger = Ledger::default();
    ledger.head.run = plan.run.clone();
    ledger.head.topic = plan.topic.clone();
    ledger.head.partitions = partitions;
    ledger.head.value_bytes = plan.value_bytes;
    ledger.head.acks = plan.acks.to_string();
    ledger.head.rate = plan.rate;
    let generator = Generator::new(&ledger.head.run, plan.value_bytes);
    let run = Arc::new(Run { plan, generator, waiting: AtomicUsize::new(0), ledger: Mutex::new(ledger) });

    let mut queues = Vec::new();
    // They end with this task, even if it is aborted.
    let mut producers = tokio::task::JoinSet::new();
    for partition in 0..partitions {
        // `waiting_max` limits the total length of all queues.
        let (queue, due) = mpsc::unbounded_channel();
        queues.push(queue);
        producers.spawn(produce(run.clone(), partition, due));
    }
    run.schedule(&queues).await;
    drop(queues);
    while let Some(producer) = producers.join_next().await {
        producer?;
    }
    let mut ledger = run.lock().clone();
    ledger.head.ended_us = run.now_us();
    Ok(ledger)
}

/// A unique name, so that runs with the same topic can be distinguished.
pub fn run_name() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{:x}-{:x}", now.as_nanos(), std::process::id())
}

impl Run {
    fn now_us(&self) -> u64 {
        self.plan.begun.elapsed().as_micros() as u64
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hands the records to the producers when they are due.
    async fn schedule(&self, queues: &[mpsc::UnboundedSender<Due>]) {
        let total = self.plan.rate * self.plan.seconds;
        let mut next = 0;
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while next < total {
            tick.tick().await;
            let now_us = self.now_us();
            let due = (u128::from(now_us) * u128::from(self.plan.rate) / 1_000_000) as u64;
            let mut ledger = self.lock();
            while next < due.min(total) {
                let due_us = next * 1_000_000 / self.plan.rate;
                ledger.entries.push(Entry {
                    due_us,
                    settled_us: due_us,
                    in_doubt: 0,
                    delivery: Delivery::NotSent,
                });
                if self.waiting.load(Ordering::Relaxed) < self.plan.waiting_max {
                    self.waiting.fetch_add(1, Ordering::Relaxed);
                    let queue = &queues[(next % queues.len() as u64) as usize];
                    let _ = queue.send(Due { number: next, due_us });
                }
                next += 1;
            }
            drop(ledger);
            if self.plan.until.as_ref().is_some_and(|file| file.exists()) {
                break;
            }
        }
    }

    fn settle(&self, batch: &[Due], in_doubt: u32, delivery: impl Fn(usize) -> Delivery) {
        let settled_us = self.now_us();
        let mut ledger = self.lock();
        for (n, due) in batch.iter().enumerate() {
            let delivery = delivery(n);
            ledger.entries[due.number as usize] =
                Entry { due_us: due.due_us, settled_us, in_doubt, delivery };
        }
        self.waiting.fetch_sub(batch.len(), Ordering::Relaxed);
    }

    fn batch(&self, records: &[Due], identity: Option<(Producer, i32)>) -> Bytes {
        let timestamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        let mut batch = BatchBuilder::new();
        if let Some((producer, sequence)) = identity {
            batch = batch.producer(producer, sequence);
        }
        for due in records {
            let (key, value) = (self.generator.key(due.number), self.generator.value(due.number));
            let (key, value) = (Some(key.as_bytes()), Some(value.as_slice()));
            batch.push(NewRecord { timestamp, key, value, headers: &[] });
        }
        batch.build()
    }
}

/// The producer of one partition.
struct Sender {
    partition: i32,
    client: Option<Client>,
    /// Attempts to connect so far.
    attempts: usize,
    /// If it is idempotent: who it is, and the sequence of its next record.
    identity: Option<(Producer, i32)>,
    epochs: LeaderEpochs,
}

async fn produce(run: Arc<Run>, partition: i32, mut queue: mpsc::UnboundedReceiver<Due>) {
    let (attempts, epochs) = (partition as usize, LeaderEpochs::default());
    let mut sender = Sender { partition, client: None, attempts, identity: None, epochs };
    let mut due = Vec::new();
    while queue.recv_many(&mut due, BATCH_RECORDS).await > 0 {
        sender.deliver(&run, &due).await;
        due.clear();
    }
}

impl Sender {
    /// Sends a batch until it is acknowledged or has to be given up.
    async fn deliver(&mut self, run: &Run, due: &[Due]) {
        let mut batch = None;
        let deadline = Instant::now() + run.plan.delivery_timeout;
        let mut in_doubt = 0;
        let mut pause = BACKOFF[0];
        loop {
            let error = match self.attempt(run, due, &mut batch).await {
                Ok(base) => {
                    if let Some((_, sequence)) = &mut self.identity {
                        *sequence = sequence.wrapping_add(due.len() as i32) & i32::MAX;
                    }
                    return run.settle(due, in_doubt, |n| Delivery::Acknowledged(base + n as i64));
                }
                Err(error) => error,
            };
            let is_leader_replaced = self.epochs.is_caused_by_replaced_leader(&error);
            let (name, class) = if is_leader_replaced {
                (
                    format!("{} from a replaced leader", name(&error)),
                    ErrorClass { retriable: true, in_doubt: false },
                )
            } else {
                (name(&error), classify(&error))
            };
            self.epochs.current = None;
            in_doubt += u32::from(class.in_doubt);
            let give_up = !class.retriable || Instant::now() >= deadline;
            {
                let mut ledger = run.lock();
                let count = ledger.head.errors.entry(name).or_default();
                count.retriable = class.retriable;
                count.count += 1;
                if !give_up {
                    ledger.head.retries += 1;
                }
            }
            if give_up {
                // The next batch would not follow the last one that was written.
                self.identity = None;
                let delivery = if in_doubt > 0 { Delivery::Unknown } else { Delivery::Failed };
                return run.settle(due, in_doubt, |_| delivery);
            }
            if is_leader_replaced || !matches!(error, ClientError::Refused(_)) {
                self.client = None;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(BACKOFF[1]);
        }
    }

    async fn attempt(
        &mut self,
        run: &Run,
        due: &[Due],
        batch: &mut Option<Bytes>,
    ) -> Result<i64, ClientError> {
        let client = match &mut self.client {
            Some(client) => client,
            None => {
                self.attempts += 1;
                let connected =
                    connect_to_next(&run.plan.bootstrap, self.attempts, run.plan.request_timeout).await?;
                run.lock().head.reconnects += 1;
                self.client.insert(connected)
            }
        };
        if self.epochs.current.is_none() {
            let partitions = client.topic(&run.plan.topic).await?.partitions;
            self.epochs.current = partitions.get(self.partition as usize).map(|own| own.leader_epoch);
        }
        if run.plan.idempotent && self.identity.is_none() {
            self.identity = Some((client.init_producer_id().await?, 0));
        }
        let batch = batch.get_or_insert_with(|| run.batch(due, self.identity)).clone();

        let base = client.produce(&run.plan.topic, self.partition, run.plan.acks, batch).await?;
        self.epochs.acknowledged = self.epochs.acknowledged.max(self.epochs.current);
        base.ok_or_else(|| ClientError::Request {
            api: "Produce".to_owned(),
            what: "records without acknowledgement cannot be checked".to_owned(),
        })
    }
}
