//! How far consumer groups are behind. The coordinator knows their offsets, and the leader of each partition knows the
//! records after them.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{Offset, TopicIdPartition};
use chronik_base_protocol::record_batch::BatchHeader;
use chronik_logic_data::log::AbortedTransaction;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::protocol::StrBytes;
use serde::{Deserialize, Serialize};

use super::epochs::Roster;
pub use super::uncommitted::FirstEnds;
use super::uncommitted::Uncommitted;
use super::{Group, Shard};
use crate::share::state::Progress;

/// A group has one series of metrics, and at most this many for each topic and each partition. A partition without a committed
/// offset has one less, which makes up for the additional one of its topic.
const SERIES: usize = 2;
/// For [`Activity::RecentCommit`]. An alert on a group that has stopped should have time to fire.
const RECENT_MS: i64 = 3_600_000;

/// A group with its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLag {
    pub id: String,
    pub state: &'static str,
    pub members: usize,
    /// A share group's offsets come from the share coordinator: see [`GroupLag::add_progress`].
    pub is_share_group: bool,
    pub topics: Vec<TopicLag>,
}

/// The partitions of a topic for which a group has committed offsets, or is expected to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicLag {
    pub name: String,
    pub partitions: Vec<PartitionLag>,
}

/// A group's offset in a partition, and the unread records after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionLag {
    pub index: i32,
    pub committed: Option<Offset>,
    /// Without a committed offset: where the log ended when it was first measured. The group may have skipped the
    /// earlier records.
    pub first_end: Option<Offset>,
    /// In a share group: how many offsets after the committed one are done.
    pub done: i64,
    /// `None` unless the leader has answered.
    pub unread: Option<Unread>,
}

/// The records of a partition from a group's offset on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unread {
    pub high_watermark: Offset,
    pub oldest: Oldest,
    /// The start and the end of the log.
    pub bounds: (Offset, Offset),
}

/// The first batch that a consumer would be given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Oldest {
    /// There is no unread batch.
    Nothing,
    /// The answer stays the same until the log begins after `last_offset`.
    Decided { last_offset: Offset, timestamp_ms: i64 },
    /// The batch is not below the last stable offset, and may still be aborted.
    Undecided { timestamp_ms: i64 },
    /// The batch could not be read in time, or has no timestamp.
    Unknown,
}

impl Oldest {
    /// `None` if no consumer processes this batch. Many consumers commit the offset after their last record, so that a
    /// marker or an aborted transaction stays unread for as long as nothing else is written.
    pub fn of(batch: &BatchHeader, last_stable: Offset, aborted: &[AbortedTransaction]) -> Option<Oldest> {
        let is_aborted = aborted.iter().any(|txn| txn.contains(batch));
        if batch.is_control() || batch.record_count == 0 || is_aborted {
            return None;
        }
        let last_offset = batch.last_offset();
        let timestamp_ms = batch.max_timestamp;
        Some(match timestamp_ms {
            ..0 => Oldest::Unknown,
            _ if last_offset < last_stable => Oldest::Decided { last_offset, timestamp_ms },
            _ => Oldest::Undecided { timestamp_ms },
        })
    }
}

impl PartitionLag {
    /// The offset from which the group has to read. Beyond all records until it is known.
    pub fn position(&self) -> Offset {
        self.committed.or(self.first_end).unwrap_or(Offset::MAX)
    }

    /// Takes the leader's answer for the [position](Self::position).
    pub fn answered(&mut self, unread: Unread) {
        if self.committed.is_none() {
            // A new leader's high watermark may be too low, and old records would count as new ones.
            self.first_end.get_or_insert(unread.bounds.1);
        }
        self.unread = Some(unread);
    }

    /// The lag in records. Never negative, although a client may commit any offset, and a new leader may not know the
    /// high watermark yet.
    pub fn records(&self) -> Option<i64> {
        Some(self.unread?.high_watermark.saturating_sub(self.position()).saturating_sub(self.done).max(0))
    }

    /// The age of the oldest unread record. Never negative, although a producer may give it any timestamp.
    pub fn age_ms(&self, now_ms: i64) -> Option<i64> {
        match self.unread?.oldest {
            Oldest::Nothing => Some(0),
            Oldest::Decided { timestamp_ms, .. } | Oldest::Undecided { timestamp_ms } => {
                Some(now_ms.saturating_sub(timestamp_ms).max(0))
            }
            Oldest::Unknown => None,
        }
    }
}

impl GroupLag {
    fn without_topics(id: &str, group: &Group) -> GroupLag {
        GroupLag {
            id: id.to_string(),
            state: group.state_name(),
            members: member_count(group),
            is_share_group: matches!(group, Group::Share(_)),
            topics: Vec::new(),
        }
    }

    /// Adds the partitions of a share group, if all fit into the budget.
    pub fn add_progress(&mut self, image: &MetadataImage, mut all: Vec<Progress>, budget: &mut SeriesBudget) {
        all.retain(|progress| progress.start >= 0);
        let topics = || all.chunk_by(|a, b| a.partition.topic_id == b.partition.topic_id);
        if !budget.admit(&self.id, SERIES * (topics().count() + all.len())) {
            return;
        }
        self.topics.extend(topics().filter_map(|of_topic| {
            let name = image.topic_by_id(of_topic.first()?.partition.topic_id)?.name.to_string();
            let lag = |progress: &Progress| PartitionLag {
                index: progress.partition.partition,
                committed: Some(progress.start),
                first_end: None,
                done: progress.done,
                unread: None,
            };
            Some(TopicLag { name, partitions: of_topic.iter().map(lag).collect() })
        }));
    }

    /// The partitions of all its topics.
    pub fn partitions(&self) -> impl Iterator<Item = &PartitionLag> + Clone {
        self.topics.iter().flat_map(|topic| &topic.partitions)
    }
}

/// The sum of the lags; `None` if one is unknown.
pub fn records<'a>(mut partitions: impl Iterator<Item = &'a PartitionLag>) -> Option<i64> {
    partitions.try_fold(0_i64, |sum, p| Some(sum.saturating_add(p.records()?)))
}

/// All records of the partitions without a committed offset: their lag if the group has begun at the start. `None` if one is
/// unknown.
pub fn uncommitted_records<'a>(partitions: impl Iterator<Item = &'a PartitionLag>) -> Option<i64> {
    partitions.filter(|p| p.committed.is_none()).try_fold(0_i64, |sum, p| {
        let Unread { high_watermark, bounds, .. } = p.unread?;
        Some(sum.saturating_add(high_watermark.saturating_sub(bounds.0).max(0)))
    })
}

/// What a measurement passes on to the next one. `image` says which topic each name meant.
pub fn first_ends(groups: &[GroupLag], image: &MetadataImage) -> FirstEnds {
    let mut all = FirstEnds::new();
    for group in groups {
        let mut ends = BTreeMap::new();
        for topic in &group.topics {
            let Some(topic_id) = image.topic(&topic.name).map(|topic| topic.id) else { continue };
            let end =
                |p: &PartitionLag| Some((TopicIdPartition { topic_id, partition: p.index }, p.first_end?));
            ends.extend(topic.partitions.iter().filter_map(end));
        }
        if !ends.is_empty() {
            all.insert(group.id.clone(), ends);
        }
    }
    all
}

/// The greatest known age, so that an offline partition does not silence an alert. 0 only if all are known.
pub fn age_ms<'a>(partitions: impl Iterator<Item = &'a PartitionLag> + Clone, now_ms: i64) -> Option<i64> {
    let mut ages = partitions.map(|p| p.age_ms(now_ms));
    let greatest = ages.clone().flatten().max().unwrap_or(0);
    (greatest > 0 || ages.all(|age| age.is_some())).then_some(greatest)
}

/// How many more series of metrics groups may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeriesBudget {
    pub left: usize,
    /// The groups that did not fit.
    pub omitted: usize,
}

impl SeriesBudget {
    pub fn unlimited() -> SeriesBudget {
        SeriesBudget { left: usize::MAX, omitted: 0 }
    }

    /// Takes series for a group, or counts it as omitted.
    fn admit(&mut self, id: &str, series: usize) -> bool {
        // Each series repeats the id, which may have 32 kB.
        let left = self.left.checked_sub(series * (1 + id.len() / 256));
        self.left = left.unwrap_or(self.left);
        self.omitted += usize::from(left.is_none());
        left.is_some()
    }
}

/// How a group shows that it is in use. The more active ones get their series first, so that abandoned groups displace none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    Members,
    /// Of consumers that assign partitions themselves, or have just stopped.
    RecentCommit,
    Idle,
}

impl Activity {
    pub const DESCENDING: [Activity; 3] = [Activity::Members, Activity::RecentCommit, Activity::Idle];
}

impl Shard {
    /// The groups with this activity that fit into the budget, with their partitions. A group is complete or left out, since a
    /// part of it would give wrong sums.
    pub fn lags(
        &self,
        (activity, now_ms): (Activity, i64),
        budget: &mut SeriesBudget,
        known: &FirstEnds,
    ) -> Vec<GroupLag> {
        let chosen = self.groups.iter().filter(|(id, group)| self.activity_of(id, group, now_ms) == activity);
        chosen.filter_map(|(id, group)| self.lag_of(id, group, budget, known)).collect()
    }

    fn activity_of(&self, id: &StrBytes, group: &Group, now_ms: i64) -> Activity {
        if !group.is_empty() {
            return Activity::Members;
        }
        let mut commits =
            self.offsets.of(id).into_iter().flat_map(BTreeMap::values).flat_map(BTreeMap::values);
        if commits.any(|commit| now_ms.saturating_sub(commit.value.commit_timestamp_ms) < RECENT_MS) {
            Activity::RecentCommit
        } else {
            Activity::Idle
        }
    }

    /// The group with its partitions and committed offsets, before the leaders have measured anything. Its series of metrics are
    /// taken from the `budget`; `None` if they do not fit. `known` has, for partitions without a committed offset, where each
    /// ended when it was first measured.
    fn lag_of(
        &self,
        id: &StrBytes,
        group: &Group,
        budget: &mut SeriesBudget,
        known: &FirstEnds,
    ) -> Option<GroupLag> {
        let offsets = self.offsets.of(id);
        let committed = || offsets.into_iter().flatten();
        // The partitions without a committed offset. With an empty budget, the group cannot fit, so they are not looked for.
        let uncommitted =
            if budget.left > 0 { self.uncommitted(id, group, known) } else { Uncommitted::new() };

        // Each topic and each partition costs series. A topic counts once, even if it has partitions with and without offsets.
        let mut count: usize = committed().map(|(_, partitions)| 1 + partitions.len()).sum();
        for (topic, partitions) in &uncommitted {
            let is_counted = offsets.is_some_and(|topics| topics.contains_key(topic.as_bytes()));
            count += usize::from(!is_counted) + partitions.len();
        }
        if !budget.admit(id, 1 + SERIES * count) {
            return None;
        }

        let lag =
            |index, committed, first_end| PartitionLag { index, committed, first_end, done: 0, unread: None };
        let mut topics: BTreeMap<&str, Vec<PartitionLag>> = BTreeMap::new();
        for (name, partitions) in committed() {
            // Clients commit -1 for a partition in which they have no position.
            let partitions = partitions.iter().filter(|(_, commit)| commit.value.offset >= 0);
            let partitions = partitions.map(|(index, commit)| lag(*index, Some(commit.value.offset), None));
            topics.insert(name.as_str(), partitions.collect());
        }
        for (name, partitions) in uncommitted {
            let partitions = partitions.into_iter().map(|(index, first_end)| lag(index, None, first_end));
            topics.entry(name).or_default().extend(partitions);
        }
        topics.retain(|_, partitions| !partitions.is_empty());
        let topics =
            topics.into_iter().map(|(name, partitions)| TopicLag { name: name.to_string(), partitions });

        Some(GroupLag { topics: topics.collect(), ..GroupLag::without_topics(id, group) })
    }

    /// One group with its partitions, however many they are.
    pub fn lag_of_one(&self, id: &StrBytes) -> Option<GroupLag> {
        self.lag_of(id, self.groups.get(id)?, &mut SeriesBudget::unlimited(), &FirstEnds::new())
    }

    /// The groups with the topics of their committed offsets, but without partitions.
    pub fn outlines(&self) -> impl Iterator<Item = GroupLag> {
        self.groups.iter().map(|(id, group)| {
            let names = self.offsets.of(id).into_iter().flat_map(BTreeMap::keys);
            let topics = names.map(|name| TopicLag { name: name.to_string(), partitions: Vec::new() });
            GroupLag { topics: topics.collect(), ..GroupLag::without_topics(id, group) }
        })
    }
}

fn member_count(group: &Group) -> usize {
    match group {
        Group::Classic(group) => group.members().len(),
        Group::Consumer(group) => group.members().len(),
        Group::Share(group) => group.member_count(),
        Group::Streams(group) => group.members().len(),
    }
}
