//! Prints records as a member of a consumer group. Offsets are committed only for records that have been delivered.
//!
//! Heartbeats and commits run beside the reading, with a client of their own.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use chronik_client::{Client, Topic};
use chronik_server_startup::Signals;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::cursor::{OffsetReset, Start, TopicPartition};
use super::member::Member;
use super::output::{Output, Positions};
use super::partitions::Partitions;
use super::poll::{NewPartitions, Poller};
use super::subscription::Subscription;
use crate::cli::note_without_blocking;
use crate::cli::retry::{SHORT_RETRY_LIMIT, explained, explained_after};

/// Between heartbeats and commits.
const INTERVAL: Duration = Duration::from_secs(1);
/// A coordinator that hangs is left long before the session expires.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the default of `group.initial.rebalance.delay.ms`.
const LONG_JOIN: Duration = Duration::from_secs(5);
/// Longer than another member may keep a partition by default, which is its `max.poll.interval.ms`.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(330);

pub struct GroupOptions {
    pub id: String,
    /// Where a partition without a committed offset is read from.
    pub reset: OffsetReset,
    pub commits: bool,
}

pub struct GroupConsumer {
    options: GroupOptions,
    client: Client,
    member: Member,
    subscription: Subscription,
    /// What this generation has committed.
    committed: Positions,
}

/// How a generation ends.
enum Ending {
    Rebalance,
    /// All is read, or has failed.
    Finished(Partitions),
}

impl GroupConsumer {
    pub fn new(
        client: &Client,
        options: GroupOptions,
        topics: &[Topic],
        retry_limit: Duration,
    ) -> GroupConsumer {
        let subscription = Subscription::of(topics);
        let member = Member::new(&options.id, subscription.names(), retry_limit);
        let client = client.fork(COORDINATOR_TIMEOUT);
        GroupConsumer { options, client, member, subscription, committed: Positions::new() }
    }

    /// Reads until the member's partitions have reached their end, a limit is reached, or a signal arrives. Then it commits,
    /// unless the output has failed, and leaves the group.
    pub async fn run(mut self, poller: &Poller<'_>, signals: &mut Signals) -> Result<()> {
        let read = signals.run_until_signal(self.read_generations(poller)).await;

        // Each further signal cuts one of these waits short.
        let stopped = signals.run_until_signal(poller.output.close()).await;
        let written =
            if poller.output.has_failed() { Positions::new() } else { poller.output.delivered().await };
        let closed = signals.run_until_signal(self.close(written)).await;
        read.and(stopped.map_err(Into::into)).and(closed)
    }

    async fn read_generations(&mut self, poller: &Poller<'_>) -> Result<()> {
        loop {
            if let Ending::Finished(partitions) = self.read_generation(poller).await? {
                return partitions.check();
            }

            // The records that wait for the output may belong to another member next.
            poller.output.stop().await?;
            self.commit(poller.output.delivered().await).await?;
            poller.output.forget_positions();
            self.committed.clear();
        }
    }

    async fn read_generation(&mut self, poller: &Poller<'_>) -> Result<Ending> {
        let partition_count = self.count_partitions().await?;
        let why = format!("group {} is rebalancing, or has no coordinator", self.options.id);
        let assigned = explained_after(LONG_JOIN, why, self.member.join(&mut self.client)).await?;
        let starts = self.starts(&assigned).await?;

        let (finish, finished) = oneshot::channel();
        let original = self.client.fork(COORDINATOR_TIMEOUT);
        let reading = async {
            if assigned.is_empty() && poller.end.waits {
                // A rebalance may bring partitions.
                tokio::select! {
                    error = poller.output.failure() => return Err(error.into()),
                    () = sleep(poller.timeout.unwrap_or(Duration::MAX)) => {}
                }
            }
            let _ = finish.send(poller.read(&original, starts, NewPartitions::Ignore).await?);
            // The membership ends the generation, so that no commit is cut off and arrives after a later one.
            std::future::pending().await
        };
        let ending = tokio::select! {
            ending = self.stay_until(finished, poller, partition_count) => ending?,
            failure = reading => return failure,
        };

        if assigned.is_empty() && matches!(ending, Ending::Finished(_)) {
            note_without_blocking(format_args!(
                "The other members of group {} have all partitions.",
                self.options.id
            ));
        }
        Ok(ending)
    }

    /// Commits and sends heartbeats, until the group rebalances, or the reading has `finished` and the assignment has settled.
    async fn stay_until(
        &mut self,
        mut finished: oneshot::Receiver<Partitions>,
        poller: &Poller<'_>,
        partition_count: usize,
    ) -> Result<Ending> {
        let partitions = loop {
            if let Ok(partitions) = timeout(INTERVAL, &mut finished).await {
                break partitions?;
            }
            if !self.renew(poller.output).await? || self.count_partitions().await? != partition_count {
                return Ok(Ending::Rebalance);
            }
        };

        let why = format!("other members of group {} have yet to hand over partitions", self.options.id);
        let is_final = poller.has_printed_all() || explained(&why, self.settle(poller.output, &why)).await?;
        Ok(if is_final { Ending::Finished(partitions) } else { Ending::Rebalance })
    }

    /// Waits until no further partition is on its way to this member. Returns false if it has to join again.
    async fn settle(&mut self, output: &Output, why: &str) -> Result<bool> {
        let began = Instant::now();
        loop {
            let is_settled = self.member.is_settled(&mut self.client).await?;
            let is_current = self.renew(output).await?;
            if is_settled || !is_current {
                return Ok(is_current);
            }
            ensure!(began.elapsed() < HAND_OVER_LIMIT, "{why}");
            sleep(INTERVAL).await;
        }
    }

    /// Commits, and sends a heartbeat. Returns false if the member has to join again.
    async fn renew(&mut self, output: &Output) -> Result<bool> {
        if !self.commit(output.delivered().await).await? {
            return Ok(false);
        }
        self.member.heartbeat(&mut self.client).await
    }

    /// Commits for the last time, and leaves the group.
    async fn close(mut self, written: Positions) -> Result<()> {
        let Ok(committed) = timeout(SHORT_RETRY_LIMIT, self.commit(written)).await else {
            bail!(
                "the coordinator of group {} does not answer: the last records may be read again",
                self.options.id
            )
        };

        let left = timeout(SHORT_RETRY_LIMIT, self.member.leave(&mut self.client)).await;
        if !matches!(left, Ok(Ok(()))) {
            note_without_blocking("The group keeps this member until its session expires.");
        }
        committed.map(drop)
    }

    async fn count_partitions(&mut self) -> Result<usize> {
        self.subscription.count_partitions(&mut self.client).await
    }

    /// Commits the positions that have changed. Returns false if the partitions may belong to other members by now.
    async fn commit(&mut self, mut written: Positions) -> Result<bool> {
        written.retain(|at, position| self.committed.get(at) != Some(position));
        if !self.options.commits || written.is_empty() {
            return Ok(true);
        }

        let topics = self.subscription.remaining(&mut self.client).await?;
        written.retain(|(name, _), _| topics.iter().any(|topic| topic.name == *name));
        let is_committed = written.is_empty() || self.member.commit(&mut self.client, &written).await?;
        if !is_committed {
            note_without_blocking(
                "The group has rebalanced without this member: the last records may be read again.",
            );
        }
        // A refused commit is not repeated either.
        self.committed.extend(written);
        Ok(is_committed)
    }

    async fn starts(&mut self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Start)>> {
        let committed = self.member.committed(&mut self.client, partitions).await?;
        let start = |at: &TopicPartition| match committed.get(at) {
            Some(position) => Start::Committed(*position),
            None if self.subscription.is_new(at) => Start::Earliest,
            None => self.options.reset.start(),
        };
        Ok(partitions.iter().map(|at| (at.clone(), start(at))).collect())
    }
}
