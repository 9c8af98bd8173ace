//! Prints records as a member of a consumer group. Offsets are committed only for records that have been written out.

use std::time::{Duration, Instant};

use anyhow::Result;
use chronik_client::Client;

use super::member::Member;
use super::poll::{Cursor, OffsetReset, Poller, Printer};
use super::reader::Reader;
use crate::cli::note;
use crate::cli::retry::SHORT_RETRY_LIMIT;

/// Between heartbeats and commits.
const INTERVAL: Duration = Duration::from_secs(1);

pub struct GroupOptions {
    pub id: String,
    /// Where a partition without a committed offset is read from.
    pub reset: OffsetReset,
    pub commits: bool,
}

pub struct GroupConsumer {
    options: GroupOptions,
    member: Member,
    /// Empty between two generations.
    cursors: Vec<Cursor>,
}

impl GroupConsumer {
    pub fn new(options: GroupOptions, topic: &str, retry_limit: Duration) -> GroupConsumer {
        GroupConsumer { member: Member::new(&options.id, topic, retry_limit), options, cursors: Vec::new() }
    }

    /// Reads until the poller is done. It may be cancelled, and is followed by [`GroupConsumer::close`].
    pub async fn run(&mut self, reader: &mut Reader<'_>, poller: &mut Poller<impl Printer>) -> Result<()> {
        while !poller.is_done() {
            self.cursors.clear();
            let partition_count = reader.client.topic(reader.topic).await?.partitions.len();
            let partitions = self.member.join(reader.client).await?;
            self.cursors = self.positions(reader, &partitions).await?;
            poller.restart_timeout();

            let mut last_heartbeat = Instant::now();
            while !poller.is_done() {
                poller.poll(reader, &mut self.cursors).await?;
                if last_heartbeat.elapsed() >= INTERVAL {
                    last_heartbeat = Instant::now();
                    let has_grown =
                        reader.client.topic(reader.topic).await?.partitions.len() != partition_count;
                    let is_current =
                        self.commit(reader.client).await? && self.member.heartbeat(reader.client).await?;
                    if has_grown || !is_current {
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Leaves the group. If the output `is_complete`, it commits first.
    pub async fn close(mut self, client: &mut Client, is_complete: bool) -> Result<()> {
        client.set_retry_limit(SHORT_RETRY_LIMIT);
        self.member.retry_limit = SHORT_RETRY_LIMIT;
        let committed = if is_complete { self.commit(client).await.map(drop) } else { Ok(()) };

        if let Err(error) = self.member.leave(client).await {
            note(format_args!("The group keeps this member until its session expires: {error}"));
        }
        committed
    }

    async fn commit(&mut self, client: &mut Client) -> Result<bool> {
        if !self.options.commits || self.cursors.is_empty() {
            return Ok(true);
        }

        let is_committed = self.member.commit(client, &self.cursors).await?;
        if !is_committed {
            note("The group has rebalanced without this member: the last records may be read again.");
            self.cursors.clear();
        }
        Ok(is_committed)
    }

    async fn positions(&mut self, reader: &mut Reader<'_>, partitions: &[i32]) -> Result<Vec<Cursor>> {
        // Only a fetch can tell whether a committed offset is out of range: a new leader's high watermark may still be below it.
        let mut cursors = self.member.committed(reader.client, partitions).await?;
        for &partition in partitions {
            if !cursors.iter().any(|cursor| cursor.partition == partition) {
                let next = self.options.reset.offset_in(&reader.bounds(partition).await?);
                cursors.push(Cursor::new(partition, next, None));
            }
        }
        cursors.sort_by_key(|cursor| cursor.partition);
        Ok(cursors)
    }
}
