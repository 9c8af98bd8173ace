//! Reads the records of one replica in order, while its log start moves and its broker may restart.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use chronik_base_protocol::isolation::Isolation;
use chronik_client::{Batch, ClientError, Record, ReplicaFetched, ResponseError, batches};

use crate::cli::aborted::Aborted;
use crate::cli::is_refused;

const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The replicas of one partition.
pub trait Replicas {
    async fn fetch(
        &mut self,
        broker: i32,
        offset: i64,
        isolation: Isolation,
    ) -> Result<ReplicaFetched, ClientError>;
    /// The high watermark of the current leader.
    async fn latest(&mut self) -> Result<i64, ClientError>;
    /// Looks up leader and addresses again.
    async fn refresh(&mut self);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Consumers with `read_committed` get it.
    Visible,
    Aborted,
    Marker,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub record: Record,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub start: i64,
    pub stable: i64,
    pub end: i64,
}

/// Repeats failed attempts for a limited time.
pub struct Retry(Instant);

impl Retry {
    pub fn new(wait: Duration) -> Retry {
        Retry(Instant::now() + wait)
    }

    /// Pauses before the next attempt. Returns false if the time is up.
    pub async fn pause(&self, replicas: &mut impl Replicas) -> bool {
        if Instant::now() >= self.0 {
            return false;
        }
        tokio::time::sleep(RETRY_AFTER).await;
        replicas.refresh().await;
        true
    }

    /// Like [`Retry::pause`], but returns the error if there is no further attempt, or if waiting cannot help.
    async fn tolerate(&self, replicas: &mut impl Replicas, error: ClientError) -> Result<()> {
        if !is_refused(&error, ResponseError::TopicAuthorizationFailed.code()) && self.pause(replicas).await {
            return Ok(());
        }
        Err(error.into())
    }
}

/// Followers do not answer ListOffsets, and report their bounds only for an offset that they have.
pub async fn bounds(replicas: &mut impl Replicas, broker: i32, wait: Duration) -> Result<Bounds> {
    let retry = Retry::new(wait);
    loop {
        let attempt = async {
            let latest = replicas.latest().await?;
            replicas.fetch(broker, latest, Isolation::ReadCommitted).await
        };
        match attempt.await {
            Ok(ReplicaFetched { fetched, last_stable_offset: stable, .. }) => {
                return Ok(Bounds { start: fetched.log_start_offset, stable, end: fetched.high_watermark });
            }
            Err(error) => retry.tolerate(replicas, error).await?,
        }
    }
}

pub struct Reader {
    broker: i32,
    wait: Duration,
    /// The next offset to decode, and the one at which reading stops.
    position: i64,
    pub end: i64,
    /// The highest log start seen so far: records below may have been deleted before they were read.
    pub start: i64,
    batches: VecDeque<Batch>,
    entries: VecDeque<Entry>,
    aborted: Aborted,
}

/// The first batch from `offset` on, even if it is in an open transaction. `None` if it cannot be read.
async fn first_batch(replicas: &mut impl Replicas, broker: i32, offset: i64) -> Option<Batch> {
    let answer = replicas.fetch(broker, offset, Isolation::ReadUncommitted).await.ok()?;
    batches(answer.fetched.records).next()?.ok()
}

impl Reader {
    pub fn new(broker: i32, from: i64, end: i64, wait: Duration) -> Reader {
        let (batches, entries, aborted) = Default::default();
        Reader { broker, wait, position: from, end, start: from, batches, entries, aborted }
    }

    /// The next entry, if there is one below the end.
    pub async fn peek(&mut self, replicas: &mut impl Replicas) -> Result<Option<&Entry>> {
        while self.entries.is_empty() && self.position < self.end {
            match self.batches.pop_front() {
                Some(batch) => self.decode(&batch)?,
                None => self.fetch(replicas).await?,
            }
        }
        Ok(self.entries.front().filter(|entry| entry.record.offset < self.end))
    }

    /// Takes the entry that [`Reader::peek`] has returned, if it is at this offset.
    pub fn take(&mut self, offset: i64) -> Option<Entry> {
        self.entries.pop_front_if(|entry| entry.record.offset == offset)
    }

    fn decode(&mut self, batch: &Batch) -> Result<()> {
        let records = batch.records()?;
        let kind = if self.aborted.covers(batch)? {
            Kind::Aborted
        } else if batch.is_control() {
            Kind::Marker
        } else {
            Kind::Visible
        };

        let wanted = records.into_iter().filter(|record| record.offset >= self.position);
        self.entries.extend(wanted.map(|record| Entry { record, kind }));
        self.position = self.position.max(batch.next_offset);
        Ok(())
    }

    /// Gets more batches, or moves the position past offsets that no longer exist.
    async fn fetch(&mut self, replicas: &mut impl Replicas) -> Result<()> {
        let retry = Retry::new(self.wait);
        let broker = self.broker;
        let position = self.position;
        loop {
            match replicas.fetch(broker, position, Isolation::ReadCommitted).await {
                Ok(answer) => {
                    self.batches = batches(answer.fetched.records).collect::<Result<_, _>>()?;
                    if self.batches.back().is_some_and(|last| last.next_offset > position) {
                        self.aborted = Aborted::new(answer.aborted);
                        return Ok(());
                    }
                    self.batches.clear();

                    // Compaction may have left nothing up to an open transaction.
                    let next = first_batch(replicas, broker, position).await;
                    if let Some(next) = next.filter(|next| next.base_offset >= self.end) {
                        self.position = next.base_offset;
                        return Ok(());
                    }
                    if !retry.pause(replicas).await {
                        return Err(anyhow!("broker {broker} returns no records from offset {position} on"));
                    }
                }
                Err(error) => {
                    // Retention may have moved the log start past the position.
                    if is_refused(&error, ResponseError::OffsetOutOfRange.code()) {
                        let start = bounds(replicas, broker, self.wait).await?.start;
                        if start > position {
                            self.position = start;
                            self.start = start;
                            return Ok(());
                        }
                    }
                    retry.tolerate(replicas, error).await?;
                }
            }
        }
    }
}
