//! Reads partitions, and remembers each record with its offset.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use chronik_client::{Client, ClientError, Record, batches};
use chronik_workload::Id;

use super::check::{Reading, Seen};
use crate::client::record::Generator;
use crate::client::retry::{classify, connect_to_next};

pub const TOPIC: &str = "failover";
/// How long a client waits for an answer, before it tries another broker.
pub const ANSWER: Duration = Duration::from_secs(3);
const FETCH_BYTES: i32 = 1 << 20;
const PAUSE: Duration = Duration::from_millis(50);
/// After a change of leaders, the new one may know fewer records to be committed for a moment.
const OFFSET_OUT_OF_RANGE: i16 = 1;

/// What all clients of a run share.
pub struct Clients {
    pub servers: String,
    /// The zero of all times.
    pub begun: Instant,
    /// By load.
    pub generators: Vec<Generator>,
}

impl Clients {
    pub fn now_us(&self) -> u64 {
        self.begun.elapsed().as_micros() as u64
    }

    /// The zero of all times, since 1970.
    pub fn begun_at(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(self.begun.elapsed())
    }

    /// The number of a record, if it is one that a load writes.
    fn value(&self, record: &Record) -> Option<Id> {
        let key = record.key.as_deref()?;
        let number = |generator: &Generator| generator.number(key);
        let (load, number) = self
            .generators
            .iter()
            .enumerate()
            .find_map(|(load, generator)| Some((load, number(generator)?)))?;
        let is_whole = record.value.as_deref() == Some(self.generators[load].value(number).as_slice());
        is_whole.then_some(Id { producer: load, number })
    }
}

/// Reads one partition. It connects and retries like an ordinary consumer.
pub struct Reader {
    clients: Arc<Clients>,
    partition: i32,
    next: i64,
    client: Option<Client>,
    attempts: usize,
    pub reading: Reading,
}

impl Reader {
    pub fn new(clients: &Arc<Clients>, partition: i32, from: i64) -> Reader {
        let reading = Reading { from, seen: Vec::new() };
        Reader {
            clients: clients.clone(),
            partition,
            next: from,
            client: None,
            attempts: partition as usize,
            reading,
        }
    }

    /// The offset after the last record that it got.
    pub fn next(&self) -> i64 {
        self.next
    }

    /// Fetches once, and waits a little after an error.
    ///
    /// # Errors
    /// If an ordinary consumer would not retry, or a record is not one that was written.
    pub async fn read(&mut self, wait_ms: i32) -> Result<()> {
        let Err(error) = self.fetch(wait_ms).await else { return Ok(()) };
        let Some(refused) = error.downcast_ref::<ClientError>() else { return Err(error) };
        match refused {
            ClientError::Refused(refusal) if refusal.code == OFFSET_OUT_OF_RANGE => {}
            ClientError::Refused(_) if classify(refused).retriable => {}
            refused if classify(refused).retriable => self.client = None,
            _ => return Err(error.context(format!("reading partition {}", self.partition))),
        }
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }

    async fn fetch(&mut self, wait_ms: i32) -> Result<()> {
        let client = match &mut self.client {
            Some(client) => client,
            None => {
                self.attempts += 1;
                let client = connect_to_next(&self.clients.servers, self.attempts, ANSWER).await?;
                self.client.insert(client)
            }
        };
        let fetched = client.fetch(TOPIC, self.partition, self.next, FETCH_BYTES, wait_ms).await?;
        let (from, at_us) = (self.next, self.clients.now_us());
        for batch in batches(fetched.records) {
            // The first batch may begin before the requested offset.
            for record in batch?.records()?.iter().filter(|record| record.offset >= from) {
                let (partition, offset) = (self.partition, record.offset);
                let value = self.clients.value(record);
                let value =
                    value.with_context(|| format!("{partition}@{offset} has a record that nobody wrote"))?;
                self.reading.seen.push(Seen { partition, offset, value, at_us });
                self.next = offset + 1;
            }
        }
        Ok(())
    }

    /// Reads until it has all records below `end`.
    ///
    /// # Errors
    /// If that takes longer than `limit`.
    pub async fn read_to(&mut self, end: i64, limit: Duration) -> Result<()> {
        let begun = Instant::now();
        while self.next < end {
            ensure!(
                begun.elapsed() < limit,
                "partition {} cannot be read: offset {} of {end} after {limit:?}",
                self.partition,
                self.next
            );
            self.read(100).await?;
        }
        Ok(())
    }
}
