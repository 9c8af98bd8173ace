//! Plans where existing partitions should be: with more or fewer replicas, without a broker, or evenly spread.
//!
//! The replicas of a partition are on as many nodes and in as many racks as possible, and one is in the topic's leader racks.
//! Among the brokers that allow this, those with room on their disks come first. Then each topic is spread evenly, since its
//! partitions tend to be alike, and then all replicas together. This needs no image, so that tools can plan, too.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::BrokerId;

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

/// A number for each broker. Most are 0 for a topic, so this is a sorted list.
#[derive(Clone, Debug, Default)]
struct ByBroker(Vec<(BrokerId, i64)>);

impl ByBroker {
    fn add(&mut self, id: BrokerId, count: i64) {
        match self.0.binary_search_by_key(&id, |(id, _)| *id) {
            Ok(at) => self.0[at].1 += count,
            Err(at) => self.0.insert(at, (id, count)),
        }
    }

    fn get(&self, id: BrokerId) -> i64 {
        self.0.binary_search_by_key(&id, |(id, _)| *id).map_or(0, |at| self.0[at].1)
    }
}

/// How many replicas, or preferred leaders, each broker has.
#[derive(Debug, Default)]
struct Counts<'a> {
    by_topic: BTreeMap<&'a str, ByBroker>,
    total: ByBroker,
}

impl<'a> Counts<'a> {
    /// Fast if the partitions of a topic follow each other.
    fn of_all<'b>(partitions: impl IntoIterator<Item = (&'a str, &'b [BrokerId])>) -> Counts<'a> {
        let mut counts = Counts::default();
        let mut partitions = partitions.into_iter().peekable();
        let mut ids: Vec<BrokerId> = Vec::new();
        while let Some(&(topic, _)) = partitions.peek() {
            ids.clear();
            while let Some((_, replicas)) = partitions.next_if(|(next, _)| *next == topic) {
                ids.extend(replicas);
            }
            ids.sort_unstable();

            let of_topic = counts.by_topic.entry(topic).or_default();
            for same in ids.chunk_by(BrokerId::eq) {
                of_topic.add(same[0], same.len() as i64);
                counts.total.add(same[0], same.len() as i64);
            }
        }
        counts
    }

    fn add(&mut self, topic: &'a str, id: BrokerId, count: i64) {
        self.by_topic.entry(topic).or_default().add(id, count);
        self.total.add(id, count);
    }

    fn shift(&mut self, topic: &'a str, from: BrokerId, to: BrokerId) {
        self.add(topic, from, -1);
        self.add(topic, to, 1);
    }

    /// Returns a broker's count for this topic, and for all topics.
    fn of(&self, topic: &str) -> impl Fn(BrokerId) -> (i64, i64) + use<'_, 'a> {
        let of_topic = self.by_topic.get(topic);
        move |id| (of_topic.map_or(0, |counts| counts.get(id)), self.total.get(id))
    }
}

/// How much a shift between brokers with these [counts](Counts::of) improves the balance of the topic, and of all
/// topics together. Zero if they only swap their counts.
fn gain(from: (i64, i64), to: (i64, i64)) -> (i64, i64) {
    (from.0 - to.0 - 1, from.1 - to.1 - 1)
}

/// The rack of brokers that have none. It is not known to be the same one.
const NO_RACK: usize = 0;

/// Where a broker is, as numbers. The default is that of a broker without a rack and a known node.
#[derive(Clone, Copy, Debug, Default)]
struct Location {
    rack: usize,
    node: Option<usize>,
}

#[derive(Clone, Debug)]
struct Slot {
    location: Location,
    takes_replicas: bool,
    disk: Option<Disk>,
    /// The other brokers whose replicas are on this disk.
    shares_disk_with: Vec<BrokerId>,
}

/// What speaks against a broker for a replica, given the partition's other replicas. Less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Overlap {
    on_node: usize,
    in_rack: usize,
    lacks_leader_rack: bool,
}

/// What makes one place for a replica worse than another, from the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conflict {
    /// Other replicas are on the same node.
    Node,
    /// Other replicas are in the same rack.
    Rack,
    /// Neither this replica nor another is in the topic's leader racks.
    LeaderRacks,
}

impl Overlap {
    /// `None` unless it is worse than `other`.
    fn conflict_beyond(self, other: Overlap) -> Option<Conflict> {
        if self <= other {
            None
        } else if self.on_node > other.on_node {
            Some(Conflict::Node)
        } else if self.in_rack > other.in_rack {
            Some(Conflict::Rack)
        } else {
            Some(Conflict::LeaderRacks)
        }
    }
}

/// The brokers, and what they hold, including the changes that were planned so far.
#[derive(Debug, Default)]
pub struct Layout<'a> {
    hosts: BTreeMap<BrokerId, Slot>,
    racks: BTreeMap<Option<String>, usize>,
    has_partial_racks: bool,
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
        let replicas = Counts::of_all(partitions);
        let with_rack = hosts.values().filter(|host| host.rack.is_some()).count();
        let has_partial_racks = 0 < with_rack && with_rack < hosts.len();
        let mut racks = BTreeMap::from([(None, NO_RACK)]);
        let slot = |(id, Host { rack, takes_replicas })| {
            let location = Location { rack: number_of(&mut racks, rack), node: None };
            (id, Slot { location, takes_replicas, disk: None, shares_disk_with: Vec::new() })
        };
        let hosts = hosts.into_iter().map(slot).collect();
        Layout { hosts, racks, has_partial_racks, replicas, ..Layout::default() }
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

    /// Names the groups of brokers that have one disk together. [`Layout::with_disks`] has the whole disk for each of them.
    pub fn sharing_disks(mut self, groups: &[Vec<BrokerId>]) -> Layout<'a> {
        for (id, group) in groups.iter().flat_map(|group| group.iter().map(move |id| (id, group))) {
            if let Some(slot) = self.hosts.get_mut(id) {
                slot.shares_disk_with = group.iter().copied().filter(|other| other != id).collect();
            }
        }
        self
    }

    /// The brokers and the leader racks alone, which is enough to choose leaders.
    pub fn without_replicas(&self) -> Layout<'a> {
        Layout { hosts: self.hosts.clone(), leader_racks: self.leader_racks.clone(), ..Layout::default() }
    }

    /// Whether only some brokers have a rack, as during a rolling change. Racks are then no reason for a move.
    pub fn has_partial_racks(&self) -> bool {
        self.has_partial_racks
    }

    /// Sets `chronik.leader.racks` of topics.
    pub fn with_leader_racks<'r>(
        mut self,
        topics: impl IntoIterator<Item = (&'a str, &'r [String])>,
    ) -> Layout<'a> {
        let number = |name: &String| self.racks.get(&Some(name.clone())).copied();
        let topics = topics
            .into_iter()
            .map(|(topic, racks)| (topic, racks.iter().filter_map(number).collect::<Vec<_>>()));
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
        let others: Vec<Location> = others.collect();
        let wanted = self
            .leader_racks
            .get(topic)
            .filter(|racks| !others.iter().any(|other| racks.contains(&other.rack)));
        move |Location { rack, node }| Overlap {
            on_node: others.iter().filter(|other| node.is_some() && other.node == node).count(),
            in_rack: others.iter().filter(|other| rack != NO_RACK && other.rack == rack).count(),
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

    /// Returns what would become worse if the replica on `from` were on another broker.
    pub fn conflicts(
        &self,
        topic: &str,
        replicas: &[BrokerId],
        from: BrokerId,
    ) -> impl Fn(BrokerId) -> Option<Conflict> + use<'_, 'a> {
        let overlap = self.overlap(topic, replicas, Some(from));
        let now = overlap(self.location(from));
        move |to| overlap(self.location(to)).conflict_beyond(now)
    }

    /// What a move would improve, if that is a reason for it.
    pub fn resolved_conflict(
        &self,
        topic: &str,
        replicas: &[BrokerId],
        (from, to): (BrokerId, BrokerId),
    ) -> Option<Conflict> {
        let overlap = self.overlap(topic, replicas, Some(from));
        let resolved = overlap(self.location(from)).conflict_beyond(overlap(self.location(to)));
        resolved.filter(|conflict| *conflict == Conflict::Node || !self.has_partial_racks)
    }

    /// The brokers that can take the replica on `from`, and leave the partition on at least as many nodes and racks.
    pub fn alternatives(&self, topic: &str, replicas: &[BrokerId], from: BrokerId) -> Vec<BrokerId> {
        let conflict_on = self.conflicts(topic, replicas, from);
        self.free(replicas).map(|(id, _)| id).filter(|id| conflict_on(*id).is_none()).collect()
    }

    /// The best of the `allowed` brokers for one more replica of `bytes`, or for one instead of `leaving`. It may lack
    /// the room, if all do that keep the replicas apart. `None` if there is no broker, or one is
    /// [awaited](Layout::awaited).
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

        // Keeping replicas apart counts most, then room on the disk, then the number of replicas. Lower is better.
        let overlap = self.overlap(topic, replicas, leaving);
        let counts = self.replicas.of(topic);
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
        let mut replicas: Vec<_> = replicas.iter().map(|id| if *id == from { to } else { *id }).collect();
        replicas.sort_by_key(|id| !self.is_near_clients(topic, *id));
        replicas
    }

    fn add(&mut self, topic: &'a str, id: BrokerId, bytes: u64) {
        self.replicas.add(topic, id, 1);
        let others = self.hosts.get(&id).map(|slot| slot.shares_disk_with.clone()).unwrap_or_default();
        for id in others.into_iter().chain([id]) {
            if let Some(disk) = self.hosts.get_mut(&id).and_then(|slot| slot.disk.as_mut()) {
                disk.used_bytes = disk.used_bytes.saturating_add(bytes);
            }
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
            // The worst replica is removed. Its reasons are compared in this order.
            let overlap = |id: &BrokerId| self.overlap("", &replicas, Some(*id))(self.location(*id));
            let surplus = replicas.iter().copied().max_by_key(|id| {
                let is_far = !self.is_near_clients(topic, *id);
                let is_crowded = !self.fits(*id, 0, DISK_TARGET_PERCENT);
                let load = self.replicas.of(topic)(*id);
                (Reverse(self.takes_replicas(*id)), overlap(id), is_far, is_crowded, load)
            })?;

            // Rather wait for an absent broker than keep replicas that are closer together.
            if self.absent.contains(&surplus) && replicas.iter().any(|id| overlap(id) > overlap(&surplus)) {
                return None;
            }
            self.replicas.add(topic, surplus, -1);
            replicas.retain(|id| *id != surplus);
        }
        Some(replicas)
    }

    /// Whether replicas share a node or a rack, or none is in the leader racks. There may be no better place.
    fn has_conflict(&self, topic: &str, replicas: &[BrokerId]) -> bool {
        let counts_racks = !self.has_partial_racks;
        // One entry is for the brokers without a rack.
        let has_other_rack = counts_racks && self.racks.len() > 2;
        let shares_place = |(at, id): (usize, &BrokerId)| {
            let own = self.location(*id);
            replicas[..at].iter().map(|other| self.location(*other)).any(|other| {
                own.node.is_some() && own.node == other.node || has_other_rack && own.rack == other.rack
            })
        };
        let lacks_leader_rack = || {
            self.leader_racks.contains_key(topic)
                && !replicas.iter().any(|id| self.is_near_clients(topic, *id))
        };
        replicas.iter().enumerate().any(shares_place) || counts_racks && lacks_leader_rack()
    }

    /// The best move to an allowed broker that resolves a [`Conflict`].
    pub fn best_separation(
        &self,
        (topic, replicas): (&str, &[BrokerId]),
        bytes: u64,
        is_allowed: impl Fn(BrokerId, BrokerId) -> bool,
    ) -> Option<(BrokerId, BrokerId)> {
        if !self.has_conflict(topic, replicas) {
            return None;
        }
        self.best_move((topic, replicas), bytes, (i64::MAX, 0), is_allowed)
    }

    /// Like [`Layout::best_move`] for a partition that is placed as well as possible, and faster: most have no replica that would
    /// gain enough on any broker.
    pub fn best_count_move(
        &self,
        (topic, replicas): (&str, &[BrokerId]),
        bytes: u64,
        least: (i64, i64),
        is_allowed: impl Fn(BrokerId, BrokerId) -> bool,
    ) -> Option<(BrokerId, BrokerId)> {
        let counts = self.replicas.of(topic);
        let most = replicas.iter().map(|id| counts(*id)).max()?;
        let emptier: Vec<BrokerId> =
            self.free(replicas).map(|(id, _)| id).filter(|id| gain(most, counts(*id)) > least).collect();

        // Those that gain enough are few, and often have a replica in their rack already.
        let can_move = |source: &BrokerId| {
            let own = counts(*source);
            let conflict_on = self.conflicts(topic, replicas, *source);
            emptier.iter().any(|to| gain(own, counts(*to)) > least && conflict_on(*to).is_none())
        };
        if emptier.is_empty() || !replicas.iter().any(can_move) {
            return None;
        }
        self.best_move((topic, replicas), bytes, least, is_allowed)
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
        let counts = self.replicas.of(topic);
        let moves = replicas.iter().filter_map(|&from| {
            let to = self.best_host((topic, replicas), Some(from), bytes, |to| is_allowed(from, to))?;
            let is_further_apart = match self.conflicts(topic, replicas, from)(to) {
                Some(_) => Ordering::Less,
                None if self.resolved_conflict(topic, replicas, (from, to)).is_some() => Ordering::Greater,
                None => Ordering::Equal,
            };
            let is_lost = !self.hosts.contains_key(&from);
            Some(((is_lost, is_further_apart, gain(counts(from), counts(to))), from, to))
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

    /// Whether this replica is in the topic's leader racks, or none of the partition's is.
    pub fn is_in_best_rack(&self, topic: &str, replicas: &[BrokerId], id: BrokerId) -> bool {
        self.is_near_clients(topic, id) || !replicas.iter().any(|other| self.is_near_clients(topic, *other))
    }

    /// Reorders the replicas of these partitions so that the brokers are preferred leaders equally often.
    pub fn spread_leaders(&self, partitions: &mut [(&'a str, Vec<BrokerId>)]) {
        self.spread_leaders_if(partitions, |_, _, _| true);
    }

    /// Like [`Layout::spread_leaders`]. A change is made if `accept` returns true for the index of its partition, and
    /// the old and the new leader.
    pub fn spread_leaders_if(
        &self,
        partitions: &mut [Assignment<'a>],
        mut accept: impl FnMut(usize, BrokerId, BrokerId) -> bool,
    ) {
        let preferred =
            partitions.iter().map(|(topic, replicas)| (*topic, &replicas[..replicas.len().min(1)]));
        let mut leaders = Counts::of_all(preferred);
        repeat(partitions, |index, topic, replicas| {
            let (&from, followers) = replicas.split_first()?;
            let mut gains: Vec<((i64, i64), BrokerId)> = {
                let counts = leaders.of(topic);
                let own = counts(from);
                followers
                    .iter()
                    .map(|to| (gain(own, counts(*to)), *to))
                    .filter(|(gain, _)| *gain > (0, 0))
                    .collect()
            };

            // Of the followers that would even out the leaders, the best one that is accepted.
            gains.retain(|(_, to)| self.takes_replicas(*to) && self.is_in_best_rack(topic, replicas, *to));
            gains.sort_unstable();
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
                *replicas = better;
                has_changed = true;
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
    fn a_rack_on_only_some_brokers_is_no_reason_for_a_move() {
        let host =
            |id: i32| (BrokerId(id), Host { rack: (id == 4).then(|| "a".to_string()), takes_replicas: true });
        let before: Partitions = [[1, 2], [2, 3], [3, 4], [4, 1]].map(|ids| ("t", broker_ids(&ids))).into();
        let mut layout =
            Layout::new((1..=4).map(host).collect(), before.iter().map(|(topic, ids)| (*topic, &ids[..])));
        let mut after = before.clone();
        layout.spread_replicas(&mut after);
        assert_eq!(after, before);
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
