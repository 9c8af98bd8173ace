//! Reads the records of partitions that are to be printed.

use std::ops::Range;

use anyhow::{Context, Result};
use chronik_client::{Batch, Client, Position, batches};

use crate::cli::aborted::Aborted;

/// How long a fetch waits for records, in milliseconds: for new ones, or for those in the tier.
pub const WAIT_MS: i32 = 500;

pub struct Reader<'a> {
    pub client: &'a mut Client,
    pub read_committed: bool,
}

/// The result of one fetch.
pub struct Page {
    /// Without markers and what the isolation level hides. The first may begin before the requested offset.
    pub batches: Vec<Batch>,
    /// The offset of the next fetch.
    pub next: i64,
    /// The leader epoch of the last batch, hidden or not.
    pub leader_epoch: Option<i32>,
}

impl Reader<'_> {
    /// The offsets that can be read now.
    pub async fn bounds(&mut self, (topic, partition): (&str, i32)) -> Result<Range<i64>> {
        let start = self.client.list_offset(topic, partition, Position::Earliest).await?;
        let end = if self.read_committed {
            self.client.stable_offset(topic, partition).await?
        } else {
            self.client.list_offset(topic, partition, Position::Latest).await?
        };
        Ok(start..end.max(start))
    }

    pub async fn read(
        &mut self,
        (topic, partition): (&str, i32),
        from: i64,
        bytes_max: i32,
        wait_ms: i32,
    ) -> Result<Page> {
        let read_committed = self.read_committed;
        let answer =
            self.client.fetch_isolated((topic, partition), from, bytes_max, wait_ms, read_committed).await?;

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

        let stable = answer.last_stable_offset;
        if read_committed && page.next == from && from < stable {
            // Compaction may have left nothing up to an open transaction.
            let later = self.client.fetch(topic, partition, from, bytes_max, 0).await?;
            if batches(later.records).next().transpose()?.is_some_and(|batch| batch.base_offset >= stable) {
                page.next = stable;
            }
        }
        Ok(page)
    }
}
