//! Plans where existing partitions should be: with more or fewer replicas, without a broker, or evenly spread.
//!
//! The replicas of a partition are in as many racks as possible. Then each topic is spread evenly, since its partitions are alike
//! in size and load, and then all replicas together. This needs no image, so that tools can plan with what any Kafka client sees.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use chronik_protocol::ids::BrokerId;

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub rack: Option<String>,
    /// It runs, and is not cordoned.
    pub takes_replicas: bool,
}

/// How many replicas, or preferred leaders, each broker has.
#[derive(Debug, Default)]
struct Counts<'a> {
    by_topic: BTreeMap<(&'a str, BrokerId), i64>,
    total: BTreeMap<BrokerId, i64>,
}

impl<'a> Counts<'a> {
    fn add(&mut self, topic: &'a str, id: BrokerId, count: i64) {
        *self.by_topic.entry((topic, id)).or_default() += count;
        *self.total.entry(id).or_default() += count;
    }

    fn shift(&mut self, topic: &'a str, from: BrokerId, to: BrokerId) {
        self.add(topic, from, -1);
        self.add(topic, to, 1);
    }

    fn of(&self, topic: &'a str, id: BrokerId) -> (i64, i64) {
        (self.by_topic.get(&(topic, id)).copied().unwrap_or(0), self.total.get(&id).copied().unwrap_or(0))
    }

    /// How much a shift improves the balance of the topic, and of all topics together. Zero if two brokers only swap
    /// their counts.
    fn gain(&self, topic: &'a str, from: BrokerId, to: BrokerId) -> (i64, i64) {
        let (from, to) = (self.of(topic, from), self.of(topic, to));
        (from.0 - to.0 - 1, from.1 - to.1 - 1)
    }
}

/// The brokers, and what they hold, including the changes that were planned so far.
#[derive(Debug)]
pub struct Layout<'a> {
    hosts: BTreeMap<BrokerId, Host>,
    /// Brokers that take no replicas now, but are expected to return.
    absent: BTreeSet<BrokerId>,
    replicas: Counts<'a>,
}

impl<'a> Layout<'a> {
    /// `partitions` are the topic and the replicas of every partition in the cluster.
    pub fn new(
        hosts: BTreeMap<BrokerId, Host>,
        partitions: impl IntoIterator<Item = (&'a str, &'a [BrokerId])>,
    ) -> Layout<'a> {
        let mut replicas = Counts::default();
        for (topic, ids) in partitions {
            ids.iter().for_each(|id| replicas.add(topic, *id, 1));
        }
        Layout { hosts, absent: BTreeSet::new(), replicas }
    }

    /// Names the brokers that are temporarily down, as for a restart. No placement is planned that would span more
    /// racks with them, because replicas are not moved again later.
    pub fn expecting(self, absent: impl IntoIterator<Item = BrokerId>) -> Layout<'a> {
        Layout { absent: absent.into_iter().collect(), ..self }
    }

    /// The absent broker to wait for before adding a replica, or before replacing the one on `leaving`.
    pub fn awaited(&self, replicas: &[BrokerId], leaving: Option<BrokerId>) -> Option<BrokerId> {
        let in_rack = |id: &BrokerId| self.in_rack(*id, replicas, leaving);
        let best = self.absent.iter().copied().filter(|id| !replicas.contains(id)).min_by_key(in_rack)?;
        self.free(replicas).all(|id| in_rack(&id) > in_rack(&best)).then_some(best)
    }

    /// The brokers that can take one more replica of a partition.
    fn free(&self, replicas: &[BrokerId]) -> impl Iterator<Item = BrokerId> {
        self.hosts
            .iter()
            .filter(|(id, host)| host.takes_replicas && !replicas.contains(id))
            .map(|(id, _)| *id)
    }

    /// How many of the replicas, apart from `except`, are in the rack of this broker.
    fn in_rack(&self, id: BrokerId, replicas: &[BrokerId], except: Option<BrokerId>) -> i64 {
        let rack = |id: BrokerId| self.hosts.get(&id).and_then(|host| host.rack.as_deref());
        replicas.iter().filter(|other| Some(**other) != except && rack(**other) == rack(id)).count() as i64
    }

    /// The best broker for one more replica, or for one instead of `leaving`.
    fn best_host(
        &self,
        topic: &'a str,
        replicas: &[BrokerId],
        leaving: Option<BrokerId>,
    ) -> Option<BrokerId> {
        if self.awaited(replicas, leaving).is_some() {
            return None;
        }
        self.free(replicas)
            .min_by_key(|id| (self.in_rack(*id, replicas, leaving), self.replicas.of(topic, *id)))
    }

    /// The replicas with another broker instead of `leaving`; `None` if there is none, or one is [awaited](Layout::awaited).
    pub fn replace(
        &mut self,
        topic: &'a str,
        replicas: &[BrokerId],
        leaving: BrokerId,
    ) -> Option<Vec<BrokerId>> {
        let new = self.best_host(topic, replicas, Some(leaving))?;
        self.replicas.shift(topic, leaving, new);
        Some(replicas.iter().map(|id| if *id == leaving { new } else { *id }).collect())
    }

    /// `factor` replicas, with as many of the current ones as possible; `None` if there are too few brokers, or if
    /// replicas would share a rack because one is absent.
    pub fn resize(&mut self, topic: &'a str, replicas: &[BrokerId], factor: usize) -> Option<Vec<BrokerId>> {
        let mut replicas = replicas.to_vec();
        while replicas.len() < factor {
            let new = self.best_host(topic, &replicas, None)?;
            self.replicas.add(topic, new, 1);
            replicas.push(new);
        }
        while replicas.len() > factor {
            let surplus = replicas.iter().copied().max_by_key(|id| {
                let is_usable = self.hosts.get(id).is_some_and(|host| host.takes_replicas);
                (Reverse(is_usable), self.in_rack(*id, &replicas, None), self.replicas.of(topic, *id))
            })?;
            let in_rack = |id: &BrokerId| self.in_rack(*id, &replicas, None);
            if self.absent.contains(&surplus) && replicas.iter().any(|id| in_rack(id) > in_rack(&surplus)) {
                return None;
            }
            self.replicas.add(topic, surplus, -1);
            replicas.retain(|id| *id != surplus);
        }
        Some(replicas)
    }

    /// Moves replicas of these partitions until no single move makes them more even. Replicas on brokers that are no
    /// longer registered move first. Each move improves the counts in a fixed order, so this ends.
    pub fn spread_replicas(&mut self, partitions: &mut [(&'a str, Vec<BrokerId>)]) {
        // Moves that balance the total come last, because those that balance the topics may make them unnecessary.
        for least_total_gain in [i64::MAX, 0] {
            repeat(partitions, |topic, replicas| {
                let moves = replicas.iter().filter_map(|from| {
                    let to = self.best_host(topic, replicas, Some(*from))?;
                    let in_rack = |id: BrokerId| self.in_rack(id, replicas, Some(*from));
                    let is_gone = !self.hosts.contains_key(from);
                    Some((
                        (is_gone, in_rack(*from) - in_rack(to), self.replicas.gain(topic, *from, to)),
                        *from,
                    ))
                });
                let (_, from) = moves.max().filter(|(gain, _)| *gain > (false, 0, (0, least_total_gain)))?;
                self.replace(topic, replicas, from)
            });
        }
    }

    /// Reorders the replicas of these partitions so that the brokers are preferred leaders equally often.
    pub fn spread_leaders(&self, partitions: &mut [(&'a str, Vec<BrokerId>)]) {
        let mut leaders = Counts::default();
        for (topic, replicas) in partitions.iter() {
            replicas.iter().take(1).for_each(|id| leaders.add(topic, *id, 1));
        }
        repeat(partitions, |topic, replicas| {
            let (from, others) = replicas.split_first()?;
            let usable =
                others.iter().filter(|id| self.hosts.get(id).is_some_and(|host| host.takes_replicas));
            let best = usable.map(|to| (leaders.gain(topic, *from, *to), *to)).max();
            let (_, to) = best.filter(|(gain, _)| *gain > (0, 0))?;
            leaders.shift(topic, *from, to);
            Some([to].into_iter().chain(replicas.iter().copied().filter(|id| *id != to)).collect())
        });
    }
}

/// Goes through the partitions until `improve` changes none of them.
fn repeat<'a>(
    partitions: &mut [(&'a str, Vec<BrokerId>)],
    mut improve: impl FnMut(&'a str, &[BrokerId]) -> Option<Vec<BrokerId>>,
) {
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for (topic, replicas) in partitions.iter_mut() {
            if let Some(better) = improve(topic, replicas) {
                (*replicas, has_changed) = (better, true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::testing::broker_ids;

    type Partitions = Vec<(&'static str, Vec<BrokerId>)>;

    /// One letter per broker, from 1 on: its rack, as a capital if it is cordoned.
    fn layout<'a>(racks: &str, partitions: &'a Partitions) -> Layout<'a> {
        let host = |rack: char| Host {
            rack: Some(rack.to_lowercase().to_string()),
            takes_replicas: rack.is_lowercase(),
        };
        let hosts = (1..).map(BrokerId).zip(racks.chars().map(host)).collect();
        Layout::new(hosts, partitions.iter().map(|(topic, ids)| (*topic, &ids[..])))
    }

    /// The replicas and leaders of each broker after a rebalance, and the number of copies that it takes.
    fn rebalanced(racks: &str, before: &Partitions) -> (Vec<usize>, Vec<usize>, usize) {
        let (mut layout, mut after) = (layout(racks, before), before.clone());
        layout.spread_replicas(&mut after);
        layout.spread_leaders(&mut after);
        let mut again = after.clone();
        layout.spread_replicas(&mut again);
        layout.spread_leaders(&mut again);
        assert_eq!(again, after);
        let counts = |first: usize| {
            let count =
                |id| after.iter().filter(|(_, ids)| ids.iter().take(first).any(|it| it.0 == id)).count();
            (1..=racks.len() as i32).map(count).collect()
        };
        let copies =
            after.iter().zip(before).map(|(new, old)| new.1.iter().filter(|id| !old.1.contains(id)).count());
        (counts(9), counts(1), copies.sum())
    }

    #[test]
    fn new_brokers_get_their_share_with_the_fewest_copies() {
        let before = vec![("t", broker_ids(&[1, 2, 3])); 20];
        assert_eq!(rebalanced("aaaaa", &before), (vec![12; 5], vec![4; 5], 24));
        assert_eq!(rebalanced("aaaaA", &before), (vec![15, 15, 15, 15, 0], vec![5, 5, 5, 5, 0], 15));
        let single: Partitions = ["a", "b", "c", "d"].map(|topic| (topic, broker_ids(&[1]))).into();
        assert_eq!(rebalanced("aa", &single), (vec![2, 2], vec![2, 2], 2));
    }

    #[test]
    fn racks_count_more_than_equal_shares_and_unregistered_brokers_are_replaced() {
        assert_eq!(rebalanced("aaab", &vec![("t", broker_ids(&[1, 2])); 6]).0, [2, 2, 2, 6]);
        assert_eq!(rebalanced("aa", &vec![("t", broker_ids(&[1, 9]))]).0, [1, 1]);
    }

    #[test]
    fn another_replication_factor_keeps_what_is_there() {
        let none = Partitions::new();
        let resized = |racks, ids: &[i32], factor| layout(racks, &none).resize("t", &broker_ids(ids), factor);
        assert_eq!(resized("aabc", &[2], 3), Some(broker_ids(&[2, 3, 4])));
        assert_eq!(resized("aab", &[1, 2, 3], 2), Some(broker_ids(&[1, 3])));
        assert_eq!(resized("Aaa", &[1, 2, 3], 2), Some(broker_ids(&[2, 3])));
        assert_eq!(resized("aaA", &[1], 3), None);
    }

    #[test]
    fn another_replication_factor_waits_for_a_broker_that_keeps_the_racks_apart() {
        let none = Partitions::new();
        let resized = |racks: &str, ids: &[i32], factor| {
            let last = BrokerId(racks.len() as i32);
            layout(racks, &none).expecting([last]).resize("t", &broker_ids(ids), factor)
        };
        assert_eq!(resized("aabC", &[1], 3), None);
        assert_eq!(resized("aabC", &[1], 2), Some(broker_ids(&[1, 3])));
        assert_eq!(resized("aaB", &[1, 2, 3], 2), None);
        assert_eq!(resized("abC", &[1, 2, 3], 2), Some(broker_ids(&[1, 2])));
    }
}
