//! The assignors on the coordinator's side, equivalent to Kafka's.
//!
//! Both assign every subscribed partition to exactly one member, and are deterministic. `uniform` balances the number
//! of partitions and moves as few as possible; `range` gives each member the same range of each topic.

mod heterogeneous;
mod homogeneous;
mod range;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use chronik_base_protocol::ids::TopicId;
use kafka_protocol::protocol::StrBytes;

use super::super::config::AssignorKind;
use super::super::record::Partitions;

type Partition = (TopicId, i32);

/// A member, as input for an assignor.
#[derive(Clone, Debug)]
pub(super) struct Subscriber<'a> {
    pub id: &'a StrBytes,
    pub instance_id: Option<&'a StrBytes>,
    /// Subscribed topics that exist.
    pub topics: Rc<BTreeSet<TopicId>>,
    /// Its current target assignment.
    pub current: &'a Partitions,
}

/// The input of an assignment.
#[derive(Clone, Debug)]
pub(super) struct Problem<'a> {
    pub subscribers: Vec<Subscriber<'a>>,
    /// The number of partitions of each subscribed topic.
    pub topics: BTreeMap<TopicId, i32>,
}

impl Problem<'_> {
    /// Returns the partitions of each subscriber, in the same order.
    pub fn solve(&self, assignor: AssignorKind) -> Vec<Partitions> {
        match assignor {
            AssignorKind::Range => range::assign(self),
            AssignorKind::Uniform if self.is_homogeneous() => homogeneous::assign(self),
            AssignorKind::Uniform => heterogeneous::assign(self),
        }
    }

    /// Whether all members are subscribed to the same topics.
    fn is_homogeneous(&self) -> bool {
        self.subscribers.iter().all(|subscriber| subscriber.topics.len() == self.topics.len())
    }

    /// The current partitions that each subscriber can keep, and the set of all of these: they must still exist and
    /// be subscribed, and no subscriber before may have them.
    fn kept(&self) -> (Vec<Vec<Partition>>, BTreeSet<Partition>) {
        let mut taken = BTreeSet::new();
        let mut kept = Vec::with_capacity(self.subscribers.len());
        for subscriber in &self.subscribers {
            let mut own = Vec::new();
            for (topic, partitions) in
                subscriber.current.iter().filter(|(topic, _)| subscriber.topics.contains(topic))
            {
                let count = self.topics.get(topic).copied().unwrap_or(0);
                let existing = partitions.iter().filter(|partition| (0..count).contains(*partition));
                own.extend(existing.map(|partition| (*topic, *partition)).filter(|p| taken.insert(*p)));
            }
            kept.push(own);
        }
        (kept, taken)
    }
}

fn partitions_of(all: impl IntoIterator<Item = (TopicId, i32)>) -> Partitions {
    let mut partitions = Partitions::new();
    for (topic, partition) in all {
        partitions.entry(topic).or_default().insert(partition);
    }
    partitions
}
