//! Prints records as a member of a consumer group. Offsets are committed only for records that have been written out.

use std::time::{Duration, Instant};

use anyhow::Result;
use chronik_client::Client;
use chronik_server_startup::Signals;

use super::member::Member;
use super::poll::{Cursor, End, OffsetReset, Poller, Printer};
use super::reader::Reader;
use crate::cli::note;
use crate::cli::retry::SHORT_RETRY_LIMIT;

/// Between heartbeats and commits.
const INTERVAL: Duration = Duration::from_secs(1);

pub struct GroupOptions {
    pub id: String,
    /// Where a partition without a committed offset is read from.
    pub reset: OffsetReset,
    pub end: End,
    pub commits: bool,
}

pub struct GroupConsumer {
    options: GroupOptions,
    member: Member,
    /// Empty between two generations.
    cursors: Vec<Cursor>,
}

impl GroupConsumer {
    pub fn new(options: GroupOptions, topics: &[String], retry_limit: Duration) -> GroupConsumer {
        let member = Member::new(&options.id, topics, retry_limit);
        GroupConsumer { options, member, cursors: Vec::new() }
    }

    /// Reads until the poller is done, or the member's partitions have reached their end. It may be cancelled, and is followed by
    /// [`GroupConsumer::close`].
    pub async fn run(&mut self, reader: &mut Reader<'_>, poller: &mut Poller<impl Printer>) -> Result<()> {
        while !poller.is_done() {
            self.cursors.clear();
            let partition_count = self.count_partitions(reader.client).await?;
            let partitions = self.member.join(reader.client).await?;
            self.cursors = self.positions(reader, &partitions).await?;
            poller.restart_timeout();

            let mut last_heartbeat = Instant::now();
            while !poller.is_done() {
                if self.has_reached_end() {
                    return Ok(());
                }
                poller.poll(reader, &mut self.cursors).await?;
                if last_heartbeat.elapsed() >= INTERVAL {
                    last_heartbeat = Instant::now();
                    let has_grown = self.count_partitions(reader.client).await? != partition_count;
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

    /// Commits if all output is written, and leaves the group, unless a signal arrives. `result` is that of the reading.
    pub async fn close(
        self,
        client: &mut Client,
        poller: &mut Poller<impl Printer>,
        result: Result<()>,
        signals: &mut Signals,
    ) -> Result<()> {
        let flushed = poller.flush();
        let is_written = flushed.is_ok() && !result.as_ref().is_err_and(|error| error.is::<std::io::Error>());
        let left = tokio::select! {
            left = self.leave(client, is_written) => left,
            () = signals.any() => Ok(()),
        };
        result.and_then(|()| Ok(flushed?)).and(left)
    }

    async fn leave(mut self, client: &mut Client, commits_first: bool) -> Result<()> {
        client.set_retry_limit(SHORT_RETRY_LIMIT);
        self.member.retry_limit = SHORT_RETRY_LIMIT;
        let committed = if commits_first { self.commit(client).await.map(drop) } else { Ok(()) };

        if let Err(error) = self.member.leave(client).await {
            note(format_args!("The group keeps this member until its session expires: {error}"));
        }
        committed
    }

    /// A member without partitions may get some later, if it waits.
    fn has_reached_end(&self) -> bool {
        if self.cursors.is_empty() {
            !self.options.end.waits
        } else {
            self.cursors.iter().all(Cursor::is_done)
        }
    }

    async fn count_partitions(&self, client: &mut Client) -> Result<usize> {
        let mut count = 0;
        for topic in self.member.topics() {
            count += client.topic(topic).await?.partitions.len();
        }
        Ok(count)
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

    async fn positions(
        &mut self,
        reader: &mut Reader<'_>,
        partitions: &[(String, i32)],
    ) -> Result<Vec<Cursor>> {
        // Only a fetch can tell whether a committed offset is out of range: a new leader's high watermark may still be below it.
        let mut committed = self.member.committed(reader.client, partitions).await?;
        let GroupOptions { reset, end, .. } = self.options;

        let mut cursors = Vec::new();
        for partition in partitions {
            let at = (partition.0.as_str(), partition.1);
            let known = committed.remove(partition);
            // A partition without a leader must not hold up a member that can do without its bounds.
            let bounds = if known.is_some() && end.waits { 0..0 } else { reader.bounds(at).await? };
            let cursor = known.unwrap_or_else(|| Cursor::new(at, reset.offset_in(&bounds)));
            cursors.push(cursor.until(end, &bounds));
        }
        Ok(cursors)
    }
}
