//! The `range` assignor: the subscribers of a topic get ranges of equal size, in a fixed order. Members with the same
//! subscriptions get the same ranges of topics with equal partition counts, so that these can be joined. Current
//! assignments are not considered.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::TopicId;

use super::super::super::record::Partitions;
use super::Problem;

/// The partitions of a topic that are not assigned yet.
struct Remaining {
    least: i32,
    /// The number of subscribers that get an additional partition.
    extra: i32,
    next: i32,
}

pub(super) fn assign(problem: &Problem<'_>) -> Vec<Partitions> {
    let mut counts: BTreeMap<TopicId, i32> = BTreeMap::new();
    for topic in problem.subscribers.iter().flat_map(|subscriber| subscriber.topics.iter()) {
        *counts.entry(*topic).or_default() += 1;
    }
    let remaining = counts.into_iter().map(|(topic, subscribers)| {
        let partitions = problem.topics.get(&topic).copied().unwrap_or(0);
        (topic, Remaining { least: partitions / subscribers, extra: partitions % subscribers, next: 0 })
    });
    let mut remaining: BTreeMap<_, _> = remaining.collect();

    // Static members come first, ordered by instance id, so that they get the same range when they return.
    let mut order: Vec<_> = (0..problem.subscribers.len()).collect();
    order.sort_by_key(|place| {
        let subscriber = &problem.subscribers[*place];
        (subscriber.instance_id.is_none(), subscriber.instance_id.unwrap_or(subscriber.id))
    });

    let mut assignments = vec![Partitions::new(); problem.subscribers.len()];
    for place in order {
        for topic in problem.subscribers[place].topics.iter() {
            let Some(topic_remaining) = remaining.get_mut(topic) else { continue };
            let range = topic_remaining.take();
            if !range.is_empty() {
                assignments[place].insert(*topic, range.collect());
            }
        }
    }
    assignments
}

impl Remaining {
    fn take(&mut self) -> std::ops::Range<i32> {
        let mut end = self.next + self.least;
        if self.extra > 0 {
            self.extra -= 1;
            end += 1;
        }
        std::mem::replace(&mut self.next, end)..end
    }
}
