//! Plans where existing partitions should be: with more or fewer replicas, without a broker, or evenly spread.
//!
//! The replicas of a partition are on as many nodes and in as many racks as possible, and one is in the topic's leader racks.
//! Among the brokers that allow this, those with room on their disks come first. Then each topic is spread evenly, since its
//! partitions tend to be alike, and then all replicas together. This needs no image, so that tools can plan, too.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use chronik_protocol::ids::BrokerId;

use crate::balance::{DISK_TARGET_PERCENT, Disk};

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub rack: Option<String>,
    /// It runs, and is not cordoned.
    pub takes_replicas: bool,
}

/// A partition's topic and replicas.
pub type Assignment<'a> = (&'a str, Vec<BrokerId>);

/// How many replicas, or preferred leaders, each broker has.
#[derive(Debug, Default)]
struct Counts<'a> {
    by_topic: BTreeMap<&'a str, BTreeMap<BrokerId, i64>>,
    total: BTreeMap<BrokerId, i64>,
}

impl<'a> Counts<'a> {
    fn add(&mut self, topic: &'a str, id: BrokerId, count: i64) {
        *self.by_topic.entry(topic).or_default().entry(id).or_default() += count;
        *self.total.entry(id).or_default() += count;
    }

    fn shift(&mut self, topic: &'a str, from: BrokerId, to: BrokerId) {
        self.add(topic, from, -1);
        self.add(topic, to, 1);
    }

    /// Returns a broker's count for this topic, and for all topics.
    fn of(&self, topic: &str) -> impl Fn(BrokerId) -> (i64, i64) + use<'_, 'a> {
        let of_topic = self.by_topic.get(topic);
        let count = |counts: &BTreeMap<BrokerId, i64>, id| counts.get(&id).copied().unwrap_or(0);
        move |id| (of_topic.map_or(0, |counts| count(counts, id)), count(&self.total, id))
    }

    /// How much a shift improves the balance of the topic, and of all topics together. Zero if two brokers only swap
    /// their counts.
    fn gain(&self, topic: &str, from: BrokerId, to: BrokerId) -> (i64, i64) {
        let of = self.of(topic);
        let (from, to) = (of(from), of(to));
        (from.0 - to.0 - 1, from.1 - to.1 - 1)
    }
}

/// Where a broker is, as numbers. The default is that of a broker without a rack and a known node.
#[derive(Clone, Copy, Debug, Default)]
struct Location {
    rack: usize,
    node: Option<usize>,
}

#[derive(Debug)]
struct Slot {
    location: Location,
    takes_replicas: bool,
    disk: Option<Disk>,
}

/// What speaks against a broker for a replica, given the partition's other replicas. Less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Overlap {
    on_node: usize,
    in_rack: usize,
    lacks_leader_rack: bool,
}

/// The brokers, and what they hold, including the changes that were planned so far.
#[derive(Debug, Default)]
pub struct Layout<'a> {
    hosts: BTreeMap<BrokerId, Slot>,
    racks: BTreeMap<Option<String>, usize>,
    /// For the topics that have leader racks with brokers in them.
    leader_racks: BTreeMap<&'a str, Vec<usize>>,
    /// Brokers that take no replicas now, but are expected to return.
    absent: BTreeSet<BrokerId>,
    replicas: Counts<'a>,
}

/// The number of `name` among the `known` ones, which it joins.
fn number_of<T: Ord>(known: &mut BTreeMap<T, usize>, name: T) -> usize {
    let next = known.len();
    *known.entry(name).or_insert(next)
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
        let mut racks = BTreeMap::from([(None, 0)]);
        let slot = |(id, Host { rack, takes_replicas })| {
            let location = Location { rack: number_of(&mut racks, rack), node: None };
            (id, Slot { location, takes_replicas, disk: None })
        };
        let hosts = hosts.into_iter().map(slot).collect();
        Layout { hosts, racks, leader_racks: BTreeMap::new(), absent: BTreeSet::new(), replicas }
    }

    /// Names the brokers that are temporarily down, as for a restart. No placement is planned that would span more
    /// racks or nodes with them, because replicas would have to be moved again.
    pub fn expecting(self, absent: impl IntoIterator<Item = BrokerId>) -> Layout<'a> {
        Layout { absent: absent.into_iter().collect(), ..self }
    }

    /// Gives a broker no further replicas.
    pub fn without(mut self, id: BrokerId) -> Layout<'a> {
        self.hosts.entry(id).and_modify(|slot| slot.takes_replicas = false);
        self
    }

    /// Names the machines that brokers run on.
    pub fn on_nodes<'n>(mut self, nodes: impl IntoIterator<Item = (BrokerId, &'n str)>) -> Layout<'a> {
        let mut known = BTreeMap::new();
        for (id, node) in nodes {
            self.hosts.entry(id).and_modify(|slot| slot.location.node = Some(number_of(&mut known, node)));
        }
        self
    }

    /// Sets the brokers' disks. The space of a replica that moves away is not released, since that happens only after the move.
    pub fn with_disks(mut self, disks: impl IntoIterator<Item = (BrokerId, Disk)>) -> Layout<'a> {
        for (id, disk) in disks {
            self.hosts.entry(id).and_modify(|slot| slot.disk = Some(disk));
        }
        self
    }

    /// Sets `chronik.leader.racks` of topics.
    pub fn with_leader_racks<'r>(
        mut self,
        topics: impl IntoIterator<Item = (&'a str, &'r [String])>,
    ) -> Layout<'a> {
        let number = |name: &String| self.racks.get(&Some(name.clone())).copied();
        let topics =
            topics.into_iter().map(|(topic, racks)| (topic, Vec::from_iter(racks.iter().filter_map(number))));
        self.leader_racks = topics.filter(|(_, racks)| !racks.is_empty()).collect();
        self
    }

    /// `None` if the broker's disk is unknown.
    pub fn disk(&self, id: BrokerId) -> Option<Disk> {
        self.hosts.get(&id)?.disk
    }

    /// Whether `bytes` more leave a broker's disk at or below `percent`. An unknown disk has room.
    pub fn fits(&self, id: BrokerId, bytes: u64, percent: u64) -> bool {
        self.disk(id).is_none_or(|disk| disk.fits(bytes, percent))
    }

    pub fn takes_replicas(&self, id: BrokerId) -> bool {
        self.hosts.get(&id).is_some_and(|slot| slot.takes_replicas)
    }

    fn location(&self, id: BrokerId) -> Location {
        self.hosts.get(&id).map(|slot| slot.location).unwrap_or_default()
    }

    /// Whether a broker is in one of the topic's leader racks.
    fn is_near_clients(&self, topic: &str, id: BrokerId) -> bool {
        self.leader_racks.get(topic).is_some_and(|racks| racks.contains(&self.location(id).rack))
    }

    /// Returns how a location overlaps with the replicas, apart from `except`.
    fn overlap(
        &self,
        topic: &str,
        replicas: &[BrokerId],
        except: Option<BrokerId>,
    ) -> impl Fn(Location) -> Overlap + use<'_, 'a> {
        let others = replicas.iter().filter(|id| Some(**id) != except).map(|id| self.location(*id));
        let others = Vec::from_iter(others);
        let wanted =
            self.leader_racks.get(topic).filter(|racks| !others.iter().any(|it| racks.contains(&it.rack)));
        move |Location { rack, node }| Overlap {
            on_node: others.iter().filter(|it| node.is_some() && it.node == node).count(),
            in_rack: others.iter().filter(|it| it.rack == rack).count(),
            lacks_leader_rack: wanted.is_some_and(|racks| !racks.contains(&rack)),
        }
    }

    /// The absent broker to wait for before adding a replica, or before replacing the one on `leaving`.
    pub fn awaited(&self, replicas: &[BrokerId], leaving: Option<BrokerId>) -> Option<BrokerId> {
        if self.absent.is_empty() {
            return None;
        }
        let overlap = self.overlap("", replicas, leaving);
        let absent = self.absent.iter().filter(|id| !replicas.contains(id));
        let (least, best) = absent.map(|id| (overlap(self.location(*id)), *id)).min()?;
        self.free(replicas).all(|(_, slot)| overlap(slot.location) > least).then_some(best)
    }

    /// The brokers that can take one more replica of a partition.
    fn free(&self, replicas: &[BrokerId]) -> impl Iterator<Item = (BrokerId, &Slot)> {
        let hosts = self.hosts.iter().filter(|(id, slot)| slot.takes_replicas && !replicas.contains(id));
        hosts.map(|(id, slot)| (*id, slot))
    }

    /// The brokers that can take the replica on `from`, and leave the partition on at least as many nodes and racks.
    pub fn alternatives(&self, topic: &str, replicas: &[BrokerId], from: BrokerId) -> Vec<BrokerId> {
        let overlap = self.overlap(topic, replicas, Some(from));
        let now = overlap(self.location(from));
        self.free(replicas).filter(|(_, slot)| overlap(slot.location) <= now).map(|(id, _)| id).collect()
    }

    /// The best of the `allowed` brokers for one more replica of `bytes`, or for one instead of `leaving`. It may lack the room, if
    /// all do that keep the replicas apart. `None` if there is no broker, or one is [awaited](Layout::awaited).
    pub fn best_host(
        &self,
        (topic, replicas): (&str, &[BrokerId]),
        leaving: Option<BrokerId>,
        bytes: u64,
        is_allowed: impl Fn(BrokerId) -> bool,
    ) -> Option<BrokerId> {
        if self.awaited(replicas, leaving).is_some() {
            return None;
        }
        let (overlap, counts) = (self.overlap(topic, replicas, leaving), self.replicas.of(topic));
        let ranked = self.free(replicas).map(|(id, slot)| {
            let crowded = slot.disk.filter(|disk| !disk.fits(bytes, DISK_TARGET_PERCENT));
            ((overlap(slot.location), crowded.map(|disk| disk.permille_with(bytes))), id)
        });
        let mut best: Option<(_, (i64, i64), BrokerId)> = None;
        for (rank, id) in ranked {
            // Most brokers are ruled out before their counts are looked up.
            if best.is_none_or(|(best, ..)| rank <= best) {
                let next = (rank, counts(id), id);
                if best.is_none_or(|best| next < best) && is_allowed(id) {
                    best = Some(next);
                }
            }
        }
        best.map(|(.., id)| id)
    }

    /// The replicas with `to` instead of `from`, those in the leader racks first. Counts the move of a partition of `bytes`.
    pub fn shift(
        &mut self,
        (topic, replicas): (&'a str, &[BrokerId]),
        from: BrokerId,
        to: BrokerId,
        bytes: u64,
    ) -> Vec<BrokerId> {
        self.replicas.add(topic, from, -1);
        self.add(topic, to, bytes);
        let mut replicas = Vec::from_iter(replicas.iter().map(|id| if *id == from { to } else { *id }));
        replicas.sort_by_key(|id| !self.is_near_clients(topic, *id));
        replicas
    }

    fn add(&mut self, topic: &'a str, id: BrokerId, bytes: u64) {
        self.replicas.add(topic, id, 1);
        if let Some(disk) = self.hosts.get_mut(&id).and_then(|slot| slot.disk.as_mut()) {
            disk.used_bytes = disk.used_bytes.saturating_add(bytes);
        }
    }

    /// The replicas with another broker instead of `leaving`; `None` if there is none, or one is [awaited](Layout::awaited).
    pub fn replace(
        &mut self,
        topic: &'a str,
        replicas: &[BrokerId],
        leaving: BrokerId,
    ) -> Option<Vec<BrokerId>> {
        let new = self.best_host((topic, replicas), Some(leaving), 0, |_| true)?;
        Some(self.shift((topic, replicas), leaving, new, 0))
    }

    /// `factor` replicas, with as many of the current ones as possible; `None` if there are too few brokers, or if
    /// replicas would share a rack or a node because one is absent.
    pub fn resize(&mut self, topic: &'a str, replicas: &[BrokerId], factor: usize) -> Option<Vec<BrokerId>> {
        self.resize_sized((topic, replicas), factor, 0)
    }

    /// Like [`Layout::resize`], for a partition of `bytes`.
    pub fn resize_sized(
        &mut self,
        (topic, replicas): (&'a str, &[BrokerId]),
        factor: usize,
        bytes: u64,
    ) -> Option<Vec<BrokerId>> {
        let mut replicas = replicas.to_vec();
        while replicas.len() < factor {
            let new = self.best_host((topic, &replicas), None, bytes, |_| true)?;
            self.add(topic, new, bytes);
            replicas.push(new);
        }
        while replicas.len() > factor {
            let overlap = |id: &BrokerId| self.overlap("", &replicas, Some(*id))(self.location(*id));
            let surplus = replicas.iter().copied().max_by_key(|id| {
                let (is_far, is_crowded) =
                    (!self.is_near_clients(topic, *id), !self.fits(*id, 0, DISK_TARGET_PERCENT));
                (
                    Reverse(self.takes_replicas(*id)),
                    overlap(id),
                    is_far,
                    is_crowded,
                    self.replicas.of(topic)(*id),
                )
            })?;
            if self.absent.contains(&surplus) && replicas.iter().any(|id| overlap(id) > overlap(&surplus)) {
                return None;
            }
            self.replicas.add(topic, surplus, -1);
            replicas.retain(|id| *id != surplus);
        }
        Some(replicas)
    }

    /// Whether another placement could keep the replicas further apart, or one is on a broker that is not registered.
    pub fn may_be_misplaced(&self, topic: &str, replicas: &[BrokerId]) -> bool {
        let has_one_rack = self.racks.len() == 1;
        replicas.iter().any(|id| {
            let overlap = self.overlap(topic, replicas, Some(*id))(self.location(*id));
            !self.hosts.contains_key(id)
                || overlap.on_node > 0
                || overlap.in_rack > 0 && !has_one_rack
                || overlap.lacks_leader_rack
        })
    }

    /// The move from one broker to an allowed one that improves a partition's placement most. One that only evens out the counts
    /// must gain more than `least`: for the topic, and for all topics together.
    pub fn best_move(
        &self,
        (topic, replicas): (&str, &[BrokerId]),
        bytes: u64,
        least: (i64, i64),
        is_allowed: impl Fn(BrokerId, BrokerId) -> bool,
    ) -> Option<(BrokerId, BrokerId)> {
        let moves = replicas.iter().filter_map(|&from| {
            let to = self.best_host((topic, replicas), Some(from), bytes, |to| is_allowed(from, to))?;
            let overlap = self.overlap(topic, replicas, Some(from));
            let is_further_apart = overlap(self.location(from)).cmp(&overlap(self.location(to)));
            let gain =
                (!self.hosts.contains_key(&from), is_further_apart, self.replicas.gain(topic, from, to));
            Some((gain, from, to))
        });
        moves
            .max()
            .filter(|(gain, ..)| *gain > (false, Ordering::Equal, least))
            .map(|(_, from, to)| (from, to))
    }

    /// Moves replicas of these partitions until no single move makes them more even. Replicas on brokers that are no
    /// longer registered move first. Each move improves the counts in a fixed order, so this ends.
    pub fn spread_replicas(&mut self, partitions: &mut [(&'a str, Vec<BrokerId>)]) {
        for least in COUNT_GAINS {
            repeat(partitions, |_, topic, replicas| {
                let (from, to) = self.best_move((topic, replicas), 0, least, |_, _| true)?;
                Some(self.shift((topic, replicas), from, to, 0))
            });
        }
    }

    /// The brokers that could become the preferred leader of a partition instead of its first replica.
    pub fn other_leaders(&self, topic: &str, replicas: &[BrokerId]) -> Vec<BrokerId> {
        let has_near = replicas.iter().any(|id| self.is_near_clients(topic, *id));
        let may_lead =
            |id: &BrokerId| self.takes_replicas(*id) && self.is_near_clients(topic, *id) == has_near;
        replicas.iter().skip(1).copied().filter(may_lead).collect()
    }

    /// Reorders the replicas of these partitions so that the brokers are preferred leaders equally often.
    pub fn spread_leaders(&self, partitions: &mut [(&'a str, Vec<BrokerId>)]) {
        self.spread_leaders_if(partitions, |_, _, _| true);
    }

    /// Like [`Layout::spread_leaders`]. A change is made if `accept` returns true for the index of its partition, and the old and the
    /// new leader.
    pub fn spread_leaders_if(
        &self,
        partitions: &mut [Assignment<'a>],
        mut accept: impl FnMut(usize, BrokerId, BrokerId) -> bool,
    ) {
        let mut leaders = Counts::default();
        for (topic, replicas) in partitions.iter() {
            replicas.iter().take(1).for_each(|id| leaders.add(topic, *id, 1));
        }
        repeat(partitions, |index, topic, replicas| {
            let from = *replicas.first()?;
            let gains =
                self.other_leaders(topic, replicas).into_iter().map(|to| (leaders.gain(topic, from, to), to));
            let gains = BTreeSet::from_iter(gains.filter(|(gain, _)| *gain > (0, 0)));
            let (_, to) = gains.into_iter().rev().find(|(_, to)| accept(index, from, *to))?;
            leaders.shift(topic, from, to);
            Some(led_by(to, replicas))
        });
    }
}

/// The values of `least` for [`Layout::best_move`], in order. Moves that balance the total come last, because those that balance
/// the topics may make them unnecessary.
pub const COUNT_GAINS: [(i64, i64); 2] = [(0, i64::MAX), (0, 0)];

/// The replicas with `leader` first.
pub fn led_by(leader: BrokerId, replicas: &[BrokerId]) -> Vec<BrokerId> {
    [leader].into_iter().chain(replicas.iter().copied().filter(|id| *id != leader)).collect()
}

/// Goes through the partitions until `improve` changes none of them.
fn repeat<'a>(
    partitions: &mut [Assignment<'a>],
    mut improve: impl FnMut(usize, &'a str, &[BrokerId]) -> Option<Vec<BrokerId>>,
) {
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for (index, (topic, replicas)) in partitions.iter_mut().enumerate() {
            if let Some(better) = improve(index, topic, replicas) {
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
