//! The `uniform` assignor for members with different subscriptions. Members keep their partitions, and free ones go
//! to the members with the fewest. Then partitions are moved from the members with the most, topic by topic, until
//! the balance no longer improves.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::TopicId;

use super::super::super::record::Partitions;
use super::{Problem, partitions_of};

/// With many overlapping subscriptions a few rounds come close to a perfect balance, which may take many.
const ROUNDS_MAX: usize = 16;

struct Balancer {
    /// The subscribers of each topic, as indexes into `Problem::subscribers`.
    subscribers: BTreeMap<TopicId, Vec<usize>>,
    /// The partitions of each subscriber, by topic.
    assignments: Vec<BTreeMap<TopicId, BTreeSet<i32>>>,
    /// The number of partitions of each subscriber.
    sizes: Vec<usize>,
}

pub(super) fn assign(problem: &Problem<'_>) -> Vec<Partitions> {
    let (kept, taken) = problem.kept();
    let mut subscribers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for (place, subscriber) in problem.subscribers.iter().enumerate() {
        for topic in subscriber.topics.iter() {
            subscribers.entry(*topic).or_default().push(place);
        }
    }
    let sizes = kept.iter().map(Vec::len).collect();
    let assignments = kept.into_iter().map(partitions_of).collect();
    let mut balancer = Balancer { subscribers, assignments, sizes };
    let topics = balancer.ordered(problem);
    for (topic, count) in &topics {
        balancer.give_free(*topic, (0..*count).filter(|partition| !taken.contains(&(*topic, *partition))));
    }
    for _ in 0..ROUNDS_MAX {
        let moved: usize = topics.iter().map(|(topic, _)| balancer.balance(*topic)).sum();
        if moved == 0 {
            break;
        }
    }
    balancer.assignments
}

impl Balancer {
    /// Topics with the most partitions per subscriber come first, then those with fewer subscribers.
    fn ordered(&self, problem: &Problem<'_>) -> Vec<(TopicId, i32)> {
        let subscribers = |topic: &TopicId| self.subscribers.get(topic).map_or(0, Vec::len) as i64;
        let mut topics: Vec<_> = problem.topics.iter().map(|(topic, count)| (*topic, *count)).collect();
        topics.sort_by(|(a, a_count), (b, b_count)| {
            let a_subscribers = subscribers(a);
            let b_subscribers = subscribers(b);
            let by_share = (i64::from(*b_count) * a_subscribers).cmp(&(i64::from(*a_count) * b_subscribers));
            by_share.then(a_subscribers.cmp(&b_subscribers)).then(a.cmp(b))
        });
        topics
    }

    /// A topic's subscribers, ordered by their number of partitions.
    fn by_size(&self, topic: TopicId) -> BTreeSet<(usize, usize)> {
        let places = self.subscribers.get(&topic).into_iter().flatten();
        places.map(|place| (self.sizes[*place], *place)).collect()
    }

    fn give(&mut self, place: usize, topic: TopicId, partition: i32) {
        self.assignments[place].entry(topic).or_default().insert(partition);
        self.sizes[place] += 1;
    }

    fn give_free(&mut self, topic: TopicId, free: impl Iterator<Item = i32>) {
        let mut by_size = self.by_size(topic);
        for partition in free {
            let Some((size, place)) = by_size.pop_first() else { return };
            self.give(place, topic, partition);
            by_size.insert((size + 1, place));
        }
    }

    /// Moves partitions of one topic from its subscribers with the most partitions (of all topics) to those with the
    /// fewest. Returns how many were moved.
    fn balance(&mut self, topic: TopicId) -> usize {
        let mut takers = self.by_size(topic);
        let mut givers: BTreeSet<_> = takers
            .iter()
            .copied()
            .filter(|(_, place)| self.assignments[*place].contains_key(&topic))
            .collect();

        // Both sets are ordered by the members' numbers of partitions, so each move sorts its two members in again.
        let mut moved = 0;
        while let (Some((least, taker)), Some((most, giver))) =
            (takers.first().copied(), givers.last().copied())
            && most > least + 1
        {
            let Some(partition) = self.take(giver, topic) else { break };
            self.give(taker, topic, partition);
            for (place, before, after) in [(giver, most, most - 1), (taker, least, least + 1)] {
                takers.remove(&(before, place));
                takers.insert((after, place));
                givers.remove(&(before, place));
                if self.assignments[place].contains_key(&topic) {
                    givers.insert((after, place));
                }
            }
            moved += 1;
        }
        moved
    }

    fn take(&mut self, place: usize, topic: TopicId) -> Option<i32> {
        let partitions = self.assignments[place].get_mut(&topic)?;
        let partition = partitions.pop_last()?;
        if partitions.is_empty() {
            self.assignments[place].remove(&topic);
        }
        self.sizes[place] -= 1;
        Some(partition)
    }
}
