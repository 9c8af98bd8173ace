//! A plan while it is made: where each partition would be, and what each broker would have.
//!
//! A *plan* is a set of changes to the replicas of partitions that balances the brokers. The first replica of a partition is its
//! preferred leader, and counts as its leader here.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_logic_data::balance::{BrokerLoad, Goal, PartitionLoad};
use chronik_logic_data::layout::{Assignment, Layout};
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::{MetadataImage, PartitionImage};

use super::stalls::{Stall, Stalls};
use crate::placement::layout;
use crate::replicas::{Located, all_partitions};

/// The most partitions that one plan changes.
const MOVES_MAX: usize = 10_000;

/// New replicas never catch up if their partitions are written faster than the throttle. The writes to those of one broker
/// may take this percentage of it.
const THROTTLE_PERCENT: u64 = 80;

pub const WRITES: fn(&BrokerLoad) -> u64 = |load| load.write_bytes_per_second;
pub const LEADER_TRAFFIC: fn(&BrokerLoad) -> u64 = |load| load.leader_bytes_per_second;

/// What a plan may change.
#[derive(Default)]
pub struct Scope {
    /// Whether partitions that a person has assigned may change.
    pub includes_manual: bool,
    /// Partitions whose replicas move only for their placement, or to relieve a disk.
    pub resting_replicas: BTreeSet<TopicIdPartition>,
    /// Partitions whose replicas keep their order.
    pub resting_leaders: BTreeSet<TopicIdPartition>,
    pub moves_per_broker: Option<u64>,
}

/// A partition before the plan.
pub struct Part<'a> {
    pub number: i32,
    pub state: &'a PartitionImage,
    pub load: PartitionLoad,
    pub stall: Option<Stall>,
    /// A person has assigned it, and the plan has to respect that.
    pub is_left_to_person: bool,
    pub are_replicas_resting: bool,
    pub is_leader_resting: bool,
    /// It has records in the tier, and a broker cannot use the store.
    pub is_tier_in_doubt: bool,
}

impl<'a> Part<'a> {
    fn new(
        image: &MetadataImage,
        (topic, number, state): Located<'a>,
        scope: &Scope,
        stalls: &Stalls<'_>,
    ) -> Part<'a> {
        let id = TopicIdPartition { topic_id: topic.id, partition: number };
        // A lost replica is replaced in any case.
        let is_whole = || state.original().iter().all(|id| image.broker(*id).is_some());
        let is_tiered = || image.tier().states.get(&id).is_some_and(|tier| tier.readable().is_some());
        Part {
            number,
            state,
            load: image.usage().load(topic.id, number),
            stall: stalls.of_partition(state),
            is_left_to_person: state.is_manual
                && !scope.includes_manual
                && (state.reassignment.is_some() || is_whole()),
            are_replicas_resting: scope.resting_replicas.contains(&id),
            is_leader_resting: scope.resting_leaders.contains(&id),
            is_tier_in_doubt: !image.usage().without_store().is_empty() && is_tiered() && is_whole(),
        }
    }

    /// Its replicas unless the plan changes them. A move counts as complete only while it makes progress.
    fn expected_replicas(&self) -> &'a [BrokerId] {
        if self.stall.is_some() { self.state.original() } else { self.state.target() }
    }
}

/// A broker's load, with the planned moves and those in progress.
#[derive(Clone, Copy, Default)]
pub struct Member {
    pub load: BrokerLoad,
    moves: u64,
    /// The writes to the partitions that it has to copy.
    pub incoming_rate: u64,
    /// The most writes that it can catch up with.
    pub incoming_rate_max: u64,
    /// Its moves in progress are [too fast](Stall::TooFast).
    pub cannot_catch_up: bool,
}

/// Adds a replica to a broker's load.
pub fn add(sum: &mut BrokerLoad, load: PartitionLoad, leads: bool) {
    change(sum, load, leads, u64::saturating_add);
}

fn change(sum: &mut BrokerLoad, load: PartitionLoad, leads: bool, by: fn(u64, u64) -> u64) {
    sum.disk_bytes = by(sum.disk_bytes, load.bytes);
    sum.write_bytes_per_second = by(sum.write_bytes_per_second, load.write_rate);
    sum.replicas = by(sum.replicas, 1);
    if leads {
        sum.leader_bytes_per_second = by(sum.leader_bytes_per_second, load.leader_rate());
        sum.leaders = by(sum.leaders, 1);
    }
}

/// The rate at which a broker copies new replicas. A value in its own configuration file is not known here.
pub fn throttle(image: &MetadataImage, id: BrokerId) -> u64 {
    settings::REASSIGNMENT_BYTES_PER_SECOND.get_for(image, id)
}

pub struct Draft<'a> {
    pub image: &'a MetadataImage,
    /// Its disks have both the old and the new replicas of each move.
    pub layout: Layout<'a>,
    pub parts: Vec<Part<'a>>,
    /// The topic and the planned replicas of each of `parts`.
    pub targets: Vec<Assignment<'a>>,
    /// The first goal that has changed a partition, by its index.
    pub changed: BTreeMap<usize, Goal>,
    members: BTreeMap<BrokerId, Member>,
    /// The load of all brokers together, which no move changes.
    total: BrokerLoad,
    /// The number of brokers that share this load, for the mean: those that are not cordoned, but at least 1.
    sharing: u64,
    /// `chronik.balance.traffic.min.bytes.per.second`: a broker's traffic up to this rate is not worth a move.
    least_rate: u64,
    /// No change for the counts of leaders gives a broker more traffic as a leader than this.
    pub leader_traffic_max_for_counts: u64,
    moves_per_broker: Option<u64>,
}

impl<'a> Draft<'a> {
    /// A draft without changes: it sums up each broker's load and moves from the partitions of the `image`.
    pub fn new(image: &'a MetadataImage, scope: Scope) -> Draft<'a> {
        let stalls = Stalls::of(image);
        let member = |id: BrokerId| Member {
            incoming_rate: stalls.incoming_rates.get(&id).copied().unwrap_or(0),
            incoming_rate_max: throttle(image, id).saturating_mul(THROTTLE_PERCENT) / 100,
            ..Member::default()
        };
        let mut members: BTreeMap<BrokerId, Member> =
            image.brokers().keys().map(|id| (*id, member(*id))).collect();

        // The draft starts from the state in which the moves in progress have ended, except for the stalled ones.
        let mut parts = Vec::new();
        let mut targets = Vec::new();
        let mut total = BrokerLoad::default();
        for located @ (topic, _, p) in all_partitions(image) {
            let part = Part::new(image, located, &scope, &stalls);
            for (position, id) in part.expected_replicas().iter().enumerate() {
                add(&mut members.entry(*id).or_default().load, part.load, position == 0);
                add(&mut total, part.load, position == 0);
            }

            // A move that makes progress counts against `moves_per_broker` on the brokers that gain or lose a replica.
            if p.reassignment.is_some() && part.stall.is_none() {
                for id in p.adding().chain(p.removing()) {
                    members.entry(id).or_default().moves += 1;
                }
            }
            if let Some(Stall::TooFast(id, _)) = part.stall {
                members.entry(id).or_default().cannot_catch_up = true;
            }

            targets.push((&*topic.name, part.expected_replicas().to_vec()));
            parts.push(part);
        }

        Draft {
            image,
            layout: layout(image),
            parts,
            targets,
            changed: BTreeMap::new(),
            members,
            total,
            sharing: image.uncordoned().count().max(1) as u64,
            least_rate: settings::BALANCE_TRAFFIC_MIN_BYTES_PER_SECOND.get(image),
            // `Goals::pursue` sets this once it has evened out the traffic of leaders.
            leader_traffic_max_for_counts: 0,
            moves_per_broker: scope.moves_per_broker,
        }
    }

    pub fn member(&self, id: BrokerId) -> Member {
        self.members.get(&id).copied().unwrap_or_default()
    }

    pub fn load(&self, id: BrokerId) -> BrokerLoad {
        self.member(id).load
    }

    /// The registered brokers, with their loads.
    pub fn loads(&self) -> impl Iterator<Item = (BrokerId, BrokerLoad)> {
        self.image.brokers().keys().map(|id| (*id, self.load(*id)))
    }

    /// This percentage of the brokers' mean of a measure.
    pub fn of_mean(&self, measure: fn(&BrokerLoad) -> u64, percent: u64) -> u64 {
        (u128::from(measure(&self.total)) * u128::from(percent) / u128::from(100 * self.sharing)) as u64
    }

    /// Like [`Draft::of_mean`] for a rate, but never so little that it is not worth a move.
    pub fn rate_limit(&self, measure: fn(&BrokerLoad) -> u64, percent: u64) -> u64 {
        self.of_mean(measure, percent).max(self.least_rate)
    }

    /// By how many bytes a broker's replicas will exceed this percentage of its disk. 0 if it shares that with other brokers.
    pub fn bytes_above(&self, id: BrokerId, percent: u64) -> u64 {
        let own_disk = self.layout.disk(id).filter(|_| self.image.usage().sharing_with(id).is_empty());
        own_disk.map_or(0, |disk| self.load(id).disk_bytes.saturating_sub(disk.share(percent)))
    }

    pub fn fuller_than(&self, percent: u64) -> BTreeSet<BrokerId> {
        self.loads().map(|(id, _)| id).filter(|id| self.bytes_above(*id, percent) > 0).collect()
    }

    /// The brokers whose writes are above this percentage of the mean. None while the rates are not known.
    pub fn writing_more_than(&self, percent: u64) -> BTreeSet<BrokerId> {
        let limit = self.rate_limit(|load| load.write_bytes_per_second, percent);
        let above = self.loads().filter(|(_, load)| load.write_bytes_per_second > limit);
        above.map(|(id, _)| id).filter(|_| self.image.usage().has_rates()).collect()
    }

    /// The indices of the partitions that will have a replica on this broker.
    pub fn on(&self, id: BrokerId) -> impl Iterator<Item = usize> {
        self.targets
            .iter()
            .enumerate()
            .filter(move |(_, (_, replicas))| replicas.contains(&id))
            .map(|(at, _)| at)
    }

    pub fn is_at_move_limit(&self) -> bool {
        self.changed.len() >= MOVES_MAX
    }

    /// Whether a broker can start no further move.
    pub fn is_occupied(&self, id: BrokerId) -> bool {
        self.moves_per_broker.zip(self.members.get(&id)).is_some_and(|(max, member)| member.moves >= max)
    }

    pub fn move_replica(&mut self, at: usize, from: BrokerId, to: BrokerId, goal: Goal) {
        let (topic, replicas) = &self.targets[at];
        let load = self.parts[at].load;
        let next = self.layout.shift((topic, replicas), from, to, load.bytes);
        self.members.entry(from).or_default().moves += 1;
        let target = self.members.entry(to).or_default();
        target.moves += 1;
        target.incoming_rate = target.incoming_rate.saturating_add(load.write_rate);
        self.assign(at, next, goal);
    }

    /// Gives a partition other replicas, or another order.
    pub fn assign(&mut self, at: usize, next: Vec<BrokerId>, goal: Goal) {
        let load = self.parts[at].load;
        for (position, id) in self.targets[at].1.iter().enumerate() {
            change(&mut self.members.entry(*id).or_default().load, load, position == 0, u64::saturating_sub);
        }
        for (position, id) in next.iter().enumerate() {
            add(&mut self.members.entry(*id).or_default().load, load, position == 0);
        }

        if next == self.parts[at].state.target() {
            self.changed.remove(&at);
        } else {
            self.changed.entry(at).or_insert(goal);
        }
        self.targets[at].1 = next;
    }
}
