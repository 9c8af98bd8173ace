//! The problems of partitions, summed up by their cause. One broker that is down affects thousands of partitions.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::metadata::{MetadataImage, PartitionImage, TopicImage};
use schemars::JsonSchema;
use serde::Serialize;

use super::views::is_offline;

/// The number of topics that a cause names.
const NAMED_TOPICS_MAX: usize = 3;

/// The brokers that count as running, but do not answer.
pub type Silent = BTreeSet<BrokerId>;

/// What is wrong with a partition, ordered from the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    Offline,
    /// A silent broker is in its ISR.
    Unknown,
    UnderMinIsr,
    UnderReplicated,
    AtRisk,
}

impl Problem {
    pub fn of(
        image: &MetadataImage,
        silent: &Silent,
        topic: &TopicImage,
        partition: &PartitionImage,
    ) -> Option<Problem> {
        if is_offline(image, partition) {
            Some(Problem::Offline)
        } else if partition.isr.iter().any(|id| silent.contains(id)) {
            Some(Problem::Unknown)
        } else if partition.isr.len() < topic.min_in_sync(partition) {
            Some(Problem::UnderMinIsr)
        } else if partition.isr.len() < partition.original().len() {
            Some(Problem::UnderReplicated)
        } else {
            (image.brokers().len() > 1 && topic.is_at_risk(partition)).then_some(Problem::AtRisk)
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Problem::Offline => "offline",
            Problem::Unknown => "unknown",
            Problem::UnderMinIsr => "under-min-isr",
            Problem::UnderReplicated => "under-replicated",
            Problem::AtRisk => "at-risk",
        }
    }
}

/// The partitions that lack the same broker. One that lacks several is counted for each.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Cause {
    /// The broker whose replicas are down, silent or not in sync. Null for the partitions that lack none.
    broker_id: Option<i32>,
    /// The numbers of partitions by their problem, the worst first.
    effects: Vec<Effect>,
    /// The first three topics, in the order of `attention`.
    topics: Vec<String>,
    topic_count: usize,
}

#[derive(Serialize, JsonSchema)]
struct Effect {
    problem: &'static str,
    partitions: usize,
}

#[derive(Default)]
struct Tally<'a> {
    partitions: BTreeMap<Problem, usize>,
    topics: HashSet<&'a str>,
    first_topics: Vec<String>,
}

#[derive(Default)]
pub struct Causes<'a> {
    by_broker: BTreeMap<Option<BrokerId>, Tally<'a>>,
}

impl<'a> Causes<'a> {
    pub fn add(
        &mut self,
        image: &MetadataImage,
        silent: &Silent,
        topic: &'a TopicImage,
        partition: &PartitionImage,
        problem: Problem,
    ) {
        // The last replica stays in the ISR when its broker is fenced.
        let is_missing = |id: &BrokerId| {
            !partition.isr.contains(id)
                || silent.contains(id)
                || image.broker(*id).is_none_or(|broker| broker.fenced)
        };

        let mut lacks_none = true;
        for &broker in partition.original().iter().filter(|id| is_missing(id)) {
            self.count(Some(broker), topic, problem);
            lacks_none = false;
        }
        if lacks_none {
            self.count(None, topic, problem);
        }
    }

    fn count(&mut self, broker: Option<BrokerId>, topic: &'a TopicImage, problem: Problem) {
        let tally = self.by_broker.entry(broker).or_default();
        *tally.partitions.entry(problem).or_default() += 1;
        if tally.topics.insert(&topic.name) && tally.first_topics.len() < NAMED_TOPICS_MAX {
            tally.first_topics.push(topic.name.to_string());
        }
    }

    pub fn worst_first(self) -> Vec<Cause> {
        let mut tallies: Vec<_> = self.by_broker.into_iter().collect();
        tallies.sort_by_key(|(_, tally)| tally.partitions.keys().next().copied());

        let effect = |(problem, partitions): (Problem, usize)| Effect { problem: problem.name(), partitions };
        let cause = |(broker, tally): (Option<BrokerId>, Tally<'_>)| Cause {
            broker_id: broker.map(|id| id.0),
            effects: tally.partitions.into_iter().map(effect).collect(),
            topics: tally.first_topics,
            topic_count: tally.topics.len(),
        };
        tallies.into_iter().map(cause).collect()
    }
}
