//! The partitions that are being read: their leaders, their cursors, and which of them fail.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use chronik_client::{ClientError, ResponseError, Topic};
use uuid::Uuid;

use super::cursor::{Cursor, Start, TopicPartition};
use super::reader::client_error;
use crate::cli::retry::{LONG_WAIT, note_wait};
use crate::cli::{count, is_refused, note_without_blocking, some_of};

/// Between two attempts in a partition that has failed.
pub const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// So many failures are explained. The others are only named at the end.
const EXPLAINED_MAX: usize = 10;

pub enum Progress {
    /// The leader has not said yet which offset this is.
    At(Start),
    Located(Cursor),
}

/// Attempts that have all failed, for a reason that may pass.
struct Outage {
    since: Instant,
    last_attempt: Instant,
    error: String,
    is_noted: bool,
}

pub struct Partition {
    pub progress: Progress,
    pub leader: Option<i32>,
    /// Rises whenever it gets records. The lowest is asked for first, so that no partition starves.
    pub turn: u64,
    /// When the last request began that has returned nothing or has failed.
    pub idle_at: Option<Instant>,
    outage: Option<Outage>,
}

impl Partition {
    pub fn is_due(&self) -> bool {
        self.outage.as_ref().is_none_or(|outage| outage.last_attempt.elapsed() >= RETRY_PAUSE)
    }
}

pub struct Partitions {
    /// Those that have not reached their end.
    pub open: BTreeMap<TopicPartition, Partition>,
    /// Those that were given up.
    failed: Vec<TopicPartition>,
    /// The id and the number of partitions of each topic, at the last lookup.
    topics: BTreeMap<String, (Uuid, usize)>,
    /// How long a partition may be unavailable.
    outage_limit: Duration,
}

impl Partitions {
    pub fn new(
        starts: impl IntoIterator<Item = (TopicPartition, Start)>,
        outage_limit: Duration,
    ) -> Partitions {
        let open = starts.into_iter().map(|(at, start)| (at, new_partition(start))).collect();
        Partitions { open, failed: Vec::new(), topics: BTreeMap::new(), outage_limit }
    }

    /// Adds the partitions that were created since the last lookup. They are read from their start.
    pub fn add_new(&mut self, topics: &[Topic]) {
        for topic in topics {
            let Some((_, known)) = self.topics.get(&topic.name).filter(|(id, _)| *id == topic.id) else {
                continue;
            };
            for partition in topic.partitions.iter().skip(*known) {
                self.open.insert((topic.name.clone(), partition.index), new_partition(Start::Earliest));
            }
        }
    }

    /// Takes over the leaders from a lookup, which lacks the topics that were deleted.
    pub fn update(&mut self, topics: &[Topic]) {
        let mut found = BTreeMap::new();
        for topic in topics {
            let (id, known) = self.topics.entry(topic.name.clone()).or_insert((topic.id, 0));
            if *id == topic.id {
                *known = topic.partitions.len().max(*known);
                found.insert(topic.name.as_str(), topic);
            }
        }

        let mut failures = Vec::new();
        for (at, partition) in &mut self.open {
            let (name, index) = at;
            let Some(topic) = found.get(name.as_str()) else {
                let is_replaced = topics.iter().any(|topic| topic.name == *name);
                let what = if is_replaced {
                    "was deleted and created again"
                } else {
                    "was deleted, or is hidden now"
                };
                failures.push((at.clone(), anyhow!("topic {name} {what}")));
                continue;
            };

            partition.leader = topic.partitions.get(*index as usize).and_then(|known| known.leader);
            if partition.leader.is_none() {
                let error = ClientError::NoLeader { topic: name.clone(), partition: *index };
                failures.push((at.clone(), error.into()));
            }
        }
        for (at, error) in failures {
            self.fail(&at, &error, Instant::now()..Instant::now());
        }
    }

    pub fn succeed(&mut self, at: &TopicPartition) {
        if let Some(partition) = self.open.get_mut(at) {
            partition.outage = None;
        }
    }

    /// Records the failure of an attempt during these times. Gives the partition up unless another attempt may succeed in time.
    pub fn fail(&mut self, at: &TopicPartition, error: &anyhow::Error, attempt: Range<Instant>) {
        let Some(partition) = self.open.get_mut(at) else { return };
        partition.idle_at = Some(attempt.start);
        let since = partition.outage.as_ref().map_or(attempt.start, |outage| outage.since);
        let is_noted = partition.outage.as_ref().is_some_and(|outage| outage.is_noted);

        let may_pass = client_error(error).is_some_and(may_pass);
        let error = format!("{error:#}");
        // The time is that of the attempt, since its result may have waited for the output.
        if may_pass && attempt.end.saturating_duration_since(since) < self.outage_limit {
            partition.outage = Some(Outage { since, last_attempt: attempt.end, error, is_noted });
        } else {
            self.give_up(at, &error);
        }
    }

    fn give_up(&mut self, at: &TopicPartition, why: &str) {
        self.open.remove(at);
        self.failed.push(at.clone());
        if self.failed.len() <= EXPLAINED_MAX {
            note_without_blocking(format_args!("{} is left out: {why}", name(at)));
        }
    }

    /// Gives up the partitions that are unavailable, and those without an answer since `since`.
    pub fn give_up_unanswered(&mut self, since: Instant) {
        let why = |partition: &Partition| match &partition.outage {
            Some(outage) => Some(outage.error.clone()),
            None => {
                partition.idle_at.is_none_or(|at| at < since).then(|| "its leader does not answer".to_owned())
            }
        };
        let unanswered: Vec<_> =
            self.open.iter().filter_map(|(at, partition)| Some((at.clone(), why(partition)?))).collect();
        for (at, why) in unanswered {
            self.give_up(&at, &why);
        }
    }

    pub fn has_outages(&self) -> bool {
        self.open.values().any(|partition| partition.outage.is_some())
    }

    /// Names the partitions that have been unavailable for a few seconds, once for each outage.
    pub fn note_outages(&mut self) {
        let mut names = Vec::new();
        let mut first_error = None;
        for (at, partition) in &mut self.open {
            let Some(outage) = &mut partition.outage else { continue };
            if !outage.is_noted && outage.since.elapsed() >= LONG_WAIT {
                outage.is_noted = true;
                names.push(name(at));
                first_error.get_or_insert(&outage.error);
            }
        }
        if let Some(error) = first_error {
            note_wait(&format_args!("{}: {error}", some_of(names.iter().map(String::as_str))));
        }
    }

    /// Fails if a partition was given up.
    pub fn check(&self) -> Result<()> {
        ensure_none_failed(&self.failed)
    }

    /// The id that a topic had at the first lookup.
    pub fn topic_id(&self, name: &str) -> Uuid {
        self.topics.get(name).map_or(Uuid::nil(), |(id, _)| *id)
    }
}

pub fn ensure_none_failed(failed: &[TopicPartition]) -> Result<()> {
    let names: Vec<String> = failed.iter().map(name).collect();
    let some = some_of(names.iter().map(String::as_str));
    ensure!(names.is_empty(), "{} could not be read: {some}", count(names.len(), "partition"));
    Ok(())
}

/// A leader may not know a new partition yet. If the topic is gone, the next lookup says so.
fn may_pass(error: &ClientError) -> bool {
    use ResponseError::{InconsistentTopicId, UnknownTopicId, UnknownTopicOrPartition};
    let is_unknown = [UnknownTopicOrPartition, UnknownTopicId, InconsistentTopicId]
        .iter()
        .any(|it| is_refused(error, it.code()));
    is_unknown || error.is_transient()
}

fn new_partition(start: Start) -> Partition {
    Partition { progress: Progress::At(start), leader: None, turn: 0, idle_at: None, outage: None }
}

pub fn name((topic, index): &TopicPartition) -> String {
    format!("{topic}-{index}")
}
