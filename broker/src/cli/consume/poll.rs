//! Reads partitions from all of their leaders at once, prints their records, and knows when to stop.
//!
//! Each leader has at most one [round](super::round) at a time, in a task of its own. So a broker that hangs holds up only its
//! own partitions.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use anyhow::Result;
use chronik_client::{Batch, Client, ClientError, Record, Topic};
use tokio::task::{AbortHandle, Id, JoinSet, LocalSet};
use tokio::time::sleep;

use super::cursor::{Cursor, End, OffsetReset, Position, Start, TopicPartition};
use super::output::Output;
use super::partitions::{Partition, Partitions, Progress, RETRY_PAUSE, name};
use super::reader::{Page, Reader, WAIT};
use super::round::{self, Fetch, Outcome, Outcomes, Wanted};
use crate::cli::retry::{LONG_WAIT, RETRY_LIMIT, SHORT_RETRY_LIMIT, explained};
use crate::cli::server::RESPONSE_TIMEOUT;

/// How often to look up leaders and new partitions, while no partition fails.
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub trait Printer {
    /// Appends a record to `out`.
    fn print(&self, out: &mut Vec<u8>, at: (&str, i32), batch: &Batch, record: &Record) -> io::Result<()>;
}

/// How to read and print.
pub struct Poller<'a> {
    pub printer: &'a dyn Printer,
    pub output: &'a Output,
    pub read_committed: bool,
    pub end: End,
    /// `None` if an offset that is out of range is an error.
    pub reset: Option<OffsetReset>,
    /// Reading ends after this many records.
    pub max: Option<u64>,
    /// Reading ends when no record has arrived for this long.
    pub timeout: Option<Duration>,
    /// Collects the first range of each partition that was to be read, but is not in its log.
    pub gaps: RefCell<BTreeMap<TopicPartition, String>>,
}

/// Whether the partitions that are added to a topic are read, too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NewPartitions {
    Read,
    Ignore,
}

impl Poller<'_> {
    pub fn has_printed_all(&self) -> bool {
        self.max.is_some_and(|max| self.output.records() >= max)
    }

    /// Reads until all partitions have ended or a limit is reached, and waits for the output. The result tells which
    /// partitions have failed. `client` is only forked.
    pub fn read(
        &self,
        client: &Client,
        starts: Vec<(TopicPartition, Start)>,
        new_partitions: NewPartitions,
    ) -> impl Future<Output = Result<Partitions>> {
        let mut topics: Vec<String> = starts.iter().map(|((topic, _), _)| topic.clone()).collect();
        topics.dedup();
        let outage_limit = if self.end.waits { Duration::MAX } else { RETRY_LIMIT };
        let mut polling = Polling {
            poller: self,
            client: client.fork(SHORT_RETRY_LIMIT),
            topics,
            new_partitions,
            partitions: Partitions::new(starts, outage_limit),
            readers: BTreeMap::new(),
            rounds: BTreeMap::new(),
            tasks: JoinSet::new(),
            last_progress: Instant::now(),
            turn: 0,
        };

        async move {
            LocalSet::new().run_until(polling.run()).await?;
            self.output.drain().await?;
            Ok(polling.partitions)
        }
    }
}

/// A round that is running.
struct Round {
    task: AbortHandle,
    began: Instant,
    partitions: Vec<TopicPartition>,
}

/// What a round returns.
struct Ended {
    reader: Reader,
    outcomes: Outcomes,
    at: Instant,
}

/// The state of one call of [`Poller::read`].
struct Polling<'a> {
    poller: &'a Poller<'a>,
    /// The original of the clients for lookups and rounds.
    client: Client,
    topics: Vec<String>,
    new_partitions: NewPartitions,
    partitions: Partitions,
    /// The readers of the leaders that have no round now.
    readers: BTreeMap<i32, Reader>,
    rounds: BTreeMap<i32, Round>,
    tasks: JoinSet<Ended>,
    last_progress: Instant,
    turn: u64,
}

type Lookup = (Client, Result<Vec<Topic>, ClientError>);

async fn look_up(mut client: Client, topics: Vec<String>, after: Duration) -> Lookup {
    sleep(after).await;
    let names: Vec<&str> = topics.iter().map(String::as_str).collect();
    let found = client.existing_topics(&names).await;
    (client, found)
}

impl Polling<'_> {
    async fn run(&mut self) -> Result<()> {
        let (client, found) =
            look_up(self.client.fork(SHORT_RETRY_LIMIT), self.topics.clone(), Duration::ZERO).await;
        self.partitions.update(&found?);
        self.last_progress = Instant::now();
        let mut lookup = tokio::task::spawn_local(look_up(client, self.topics.clone(), RETRY_PAUSE));

        while !self.poller.has_printed_all() && !self.partitions.open.is_empty() {
            if self.has_timed_out() {
                self.partitions.give_up_unanswered(self.last_progress);
                break;
            }
            self.start_rounds();

            tokio::select! {
                Some(ended) = self.tasks.join_next_with_id() => match ended {
                    Ok((id, ended)) => self.finish_round(id, ended).await?,
                    Err(_aborted) => {}
                },
                looked_up = &mut lookup => {
                    let (client, found) = looked_up?;
                    self.update_leaders(&found?);
                    let pause = if self.partitions.has_outages() { RETRY_PAUSE } else { LOOK_EVERY };
                    lookup = tokio::task::spawn_local(look_up(client, self.topics.clone(), pause));
                }
                error = self.poller.output.failure() => return Err(error.into()),
                () = sleep(RETRY_PAUSE) => {}
            }
        }
        Ok(())
    }

    /// How long the next record may still take.
    fn time_left(&self) -> Duration {
        self.poller.timeout.unwrap_or(Duration::MAX).saturating_sub(self.last_progress.elapsed())
    }

    /// Whether a partition has been asked in vain since the last record.
    fn is_idle(&self, partition: &Partition) -> bool {
        partition.idle_at.is_some_and(|at| at >= self.last_progress)
    }

    /// Even with a short timeout, each leader gets a few seconds for one answer.
    fn has_timed_out(&self) -> bool {
        let Some(timeout) = self.poller.timeout else { return false };
        let all_are_idle =
            || self.rounds.is_empty() && self.partitions.open.values().all(|p| self.is_idle(p));
        let waited = self.last_progress.elapsed();
        waited >= timeout && (waited >= timeout.saturating_add(LONG_WAIT) || all_are_idle())
    }

    fn update_leaders(&mut self, topics: &[Topic]) {
        if self.new_partitions == NewPartitions::Read {
            self.partitions.add_new(topics);
        }
        self.partitions.update(topics);
        self.partitions.note_outages();

        // A broker that hangs would keep its former partitions until the request's timeout.
        self.rounds.retain(|leader, round| {
            let has_moved = |at| self.partitions.open.get(at).is_none_or(|now| now.leader != Some(*leader));
            let is_outdated = round.partitions.iter().any(has_moved);
            if is_outdated {
                round.task.abort();
            }
            !is_outdated
        });
    }

    fn start_rounds(&mut self) {
        let has_time = !self.time_left().is_zero();
        let mut by_leader: BTreeMap<i32, Vec<(u64, TopicPartition)>> = BTreeMap::new();
        for (at, partition) in &self.partitions.open {
            if let Some(leader) = partition.leader
                && !self.rounds.contains_key(&leader)
                && partition.is_due()
                && (has_time || !self.is_idle(partition))
            {
                by_leader.entry(leader).or_default().push((partition.turn, at.clone()));
            }
        }

        for (leader, mut partitions) in by_leader {
            partitions.sort();
            self.start_round(leader, partitions.into_iter().map(|(_, at)| at));
        }
    }

    /// Locates the partitions that need it, or else fetches.
    fn start_round(&mut self, leader: i32, partitions: impl Iterator<Item = TopicPartition>) {
        let mut starts = Vec::new();
        let mut positions = Vec::new();
        for at in partitions {
            match self.partitions.open[&at].progress {
                Progress::At(start) => starts.push((at, start)),
                Progress::Located(cursor) => {
                    let topic_id = self.partitions.topic_id(&at.0);
                    positions.push(Wanted { at, topic_id, position: cursor.position });
                }
            }
        }
        let partitions = if starts.is_empty() {
            positions.iter().map(|wanted| wanted.at.clone()).collect()
        } else {
            starts.iter().map(|(at, _)| at.clone()).collect()
        };

        let mut reader = self.readers.remove(&leader).unwrap_or_else(|| self.new_reader());
        let Poller { end, reset, .. } = *self.poller;
        let fetch = Fetch { leader, partitions: positions, wait: WAIT.min(self.time_left()), reset };
        let task = self.tasks.spawn_local(async move {
            let round = async {
                if starts.is_empty() {
                    fetch.run(&mut reader).await
                } else {
                    round::locate(&mut reader, starts, end).await
                }
            };
            let outcomes = explained(format!("no answer from broker {leader}"), round).await;
            Ended { reader, outcomes, at: Instant::now() }
        });
        self.rounds.insert(leader, Round { task, began: Instant::now(), partitions });
    }

    fn new_reader(&self) -> Reader {
        let mut client = self.client.fork(RESPONSE_TIMEOUT);
        // Each partition is retried by itself.
        client.set_retry_limit(Duration::ZERO);
        Reader { client, read_committed: self.poller.read_committed }
    }

    async fn finish_round(&mut self, task: Id, ended: Ended) -> Result<()> {
        // A round that became outdated after its end is not among them.
        let running = self.rounds.extract_if(.., |_, round| round.task.id() == task).next();
        let Some((leader, round)) = running else { return Ok(()) };
        self.readers.insert(leader, ended.reader);

        let outcomes = ended.outcomes.unwrap_or_else(|error| {
            let error = error.into();
            for at in &round.partitions {
                self.partitions.fail(at, &error, round.began..ended.at);
            }
            Vec::new()
        });
        let mut has_progressed = false;
        for (at, outcome) in outcomes {
            match async { self.apply(&at, outcome?, round.began).await }.await {
                Ok(has_moved) => has_progressed |= has_moved,
                Err(error) if error.is::<io::Error>() => return Err(error),
                Err(error) => self.partitions.fail(&at, &error, round.began..ended.at),
            }
        }

        self.poller.output.flush().await?;
        // The wait for the output does not count against the timeout.
        if has_progressed {
            self.last_progress = Instant::now();
        }
        Ok(())
    }

    /// Prints the records of an outcome, and moves the partition's cursor. Returns whether it has moved.
    async fn apply(&mut self, at: &TopicPartition, outcome: Outcome, began: Instant) -> Result<bool> {
        self.partitions.succeed(at);
        let Some(partition) = self.partitions.open.get_mut(at) else { return Ok(false) };
        let cursor = match (outcome, &partition.progress) {
            (Outcome::Located(cursor), _) => {
                if !self.poller.end.waits
                    && self.poller.end.before_offset.is_some_and(|end| cursor.end_offset < end)
                {
                    self.poller.note_gap(at, format!("ends at offset {}", cursor.end_offset));
                }
                cursor
            }
            (Outcome::Moved(next), Progress::Located(cursor)) => {
                if next > cursor.position.next {
                    let skipped = format!("has skipped offsets {} to {}", cursor.position.next, next - 1);
                    self.poller.note_gap(at, skipped);
                }
                Cursor { position: Position { next, leader_epoch: None }, ..*cursor }
            }
            (Outcome::Fetched(page), Progress::Located(cursor)) if page.next > cursor.position.next => {
                self.turn += 1;
                partition.turn = self.turn;
                self.poller.print(at, *cursor, &page).await?
            }
            _ => {
                partition.idle_at = Some(began);
                return Ok(false);
            }
        };

        self.poller.output.skip_to(at, cursor.position);
        partition.progress = Progress::Located(cursor);
        if cursor.is_done() {
            self.partitions.open.remove(at);
        }
        Ok(true)
    }
}

impl Poller<'_> {
    fn note_gap(&self, at: &TopicPartition, what: String) {
        self.gaps.borrow_mut().entry(at.clone()).or_insert_with(|| format!("{} {what}", name(at)));
    }

    /// Prints the records of a page that are before the end, and returns the cursor after them.
    async fn print(&self, at: &TopicPartition, mut cursor: Cursor, page: &Page) -> Result<Cursor> {
        let wanted = cursor.position.next..cursor.end_offset;
        let mut left = self.max.map_or(u64::MAX, |max| max.saturating_sub(self.output.records()));
        let mut formatted = Vec::new();
        for batch in &page.batches {
            for record in batch.records()?.iter().filter(|record| wanted.contains(&record.offset)) {
                if left == 0 {
                    return Ok(cursor);
                }
                if self.end.before_time.is_some_and(|time| record.timestamp >= time) {
                    return Ok(Cursor { end_offset: cursor.position.next, ..cursor });
                }

                formatted.clear();
                self.printer.print(&mut formatted, (&at.0, at.1), batch, record)?;
                cursor.position =
                    Position { next: record.offset + 1, leader_epoch: Some(batch.leader_epoch) };
                self.output.print(&formatted, at, cursor.position).await?;
                left -= 1;
            }
        }

        // A group commits this position, so it must not pass records that were left out.
        cursor.position.next = page.next.min(wanted.end);
        if cursor.position.next == page.next {
            cursor.position.leader_epoch = page.leader_epoch.or(cursor.position.leader_epoch);
        }
        Ok(cursor)
    }
}
