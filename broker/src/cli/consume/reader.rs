//! Reads the records of partitions that are to be printed.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_client::{Batch, Client, ClientError, Position, ReplicaFetched, batches};

use super::cursor::TopicPartition;
use crate::cli::aborted::Aborted;

/// How long a fetch waits for records: for new ones, or for those in the tier.
pub const WAIT: Duration = Duration::from_millis(500);

pub struct Reader {
    pub client: Client,
    pub read_committed: bool,
}

/// The result of one fetch in one partition.
pub struct Page {
    /// Without markers and what the isolation level hides. The first may begin before the requested offset.
    pub batches: Vec<Batch>,
    /// The offset of the next fetch.
    pub next: i64,
    /// The leader epoch of the last batch, hidden or not.
    pub leader_epoch: Option<i32>,
}

impl Reader {
    /// The offsets that can be read now.
    pub async fn bounds(&mut self, (topic, partition): &TopicPartition) -> Result<Range<i64>> {
        let start = self.client.list_offset(topic, *partition, Position::Earliest).await?;
        let end = if self.read_committed {
            self.client.stable_offset(topic, *partition).await?
        } else {
            self.client.list_offset(topic, *partition, Position::Latest).await?
        };
        Ok(start..end.max(start))
    }

    /// Fetches from one partition.
    pub async fn read(&mut self, at: &TopicPartition, from: i64, bytes_max: i32) -> Result<Page> {
        let wait_ms = WAIT.as_millis() as i32;
        let answer =
            self.client.fetch_isolated((&at.0, at.1), from, bytes_max, wait_ms, self.read_committed).await?;
        let stable = answer.last_stable_offset;
        let mut page = Page::of(at, from, answer)?;
        self.skip_gap(at, from, stable, &mut page).await?;
        Ok(page)
    }

    /// Moves an empty page to the last stable offset, if compaction has left nothing up to an open transaction.
    pub async fn skip_gap(
        &mut self,
        at: &TopicPartition,
        from: i64,
        stable: i64,
        page: &mut Page,
    ) -> Result<()> {
        if self.read_committed && page.next == from && from < stable {
            // A broker returns the first batch whatever the limit.
            let later = self.client.fetch(&at.0, at.1, from, 1, 0).await?;
            if batches(later.records).next().transpose()?.is_some_and(|batch| batch.base_offset >= stable) {
                page.next = stable;
            }
        }
        Ok(())
    }
}

impl Page {
    pub fn of((topic, partition): &TopicPartition, from: i64, answer: ReplicaFetched) -> Result<Page> {
        let mut aborted = Aborted::new(answer.aborted);
        let mut page = Page { batches: Vec::new(), next: from, leader_epoch: None };
        for batch in batches(answer.fetched.records) {
            let batch = batch.with_context(|| format!("{topic}-{partition}"))?;
            page.next = page.next.max(batch.next_offset);
            page.leader_epoch = Some(batch.leader_epoch);
            if !aborted.covers(&batch)? && !batch.is_control() && batch.next_offset > from {
                page.batches.push(batch);
            }
        }
        Ok(page)
    }
}

/// The client's error, if the failure is one.
pub fn client_error(error: &anyhow::Error) -> Option<&ClientError> {
    error.downcast_ref()
}
