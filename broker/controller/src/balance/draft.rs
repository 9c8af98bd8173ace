//! A plan while it is made: where each partition would be, what each broker would have, and which moves are allowed.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::balance::{BrokerLoad, DISK_TARGET_PERCENT, Goal, PartitionLoad};
use chronik_core::controller::{Assignment, Layout};
use chronik_core::metadata::config::{ConfigSource, broker_values};
use chronik_core::metadata::image::NO_LEADER;
use chronik_core::metadata::{ConfigResource, MetadataImage, PartitionImage};
use chronik_core::setting;
use chronik_protocol::ids::{BrokerId, TopicIdPartition};

use crate::placement::layout;
use crate::replicas::all_partitions;

/// The most partitions that one plan changes.
const MOVES_MAX: usize = 10_000;

/// New replicas never catch up if their partitions are written faster than the throttle. The writes to those of one broker
/// may take this percentage of it.
const THROTTLE_PERCENT: u64 = 80;

/// What a plan may change.
#[derive(Default)]
pub struct Scope {
    /// Whether partitions that a person has assigned may change.
    pub includes_manual: bool,
    /// Partitions that move only to relieve a disk.
    pub resting: BTreeSet<TopicIdPartition>,
    pub moves_per_broker: Option<u64>,
}

/// A partition before the plan.
pub struct Part<'a> {
    pub number: i32,
    pub state: &'a PartitionImage,
    pub load: PartitionLoad,
    /// Its replicas and their order must stay.
    pub is_fixed: bool,
    is_resting: bool,
}

/// A broker's load, with the planned moves and those in progress.
#[derive(Clone, Copy, Default)]
pub struct Member {
    pub load: BrokerLoad,
    moves: u64,
    /// The writes to the partitions that it has to copy.
    incoming_rate: u64,
    incoming_rate_max: u64,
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
    let setting = setting!("chronik.reassignment.bytes.per.second");
    let own = image.config(&ConfigResource::Broker(id)).and_then(|settings| settings.get(setting.name));
    let shared = broker_values(image, setting).find(|(_, source)| *source != ConfigSource::DynamicBroker);
    own.map(String::as_str)
        .or(shared.map(|(value, _)| value))
        .and_then(|value| value.parse().ok())
        .unwrap_or(u64::MAX)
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
    /// The brokers that share this load.
    sharing: u64,
    /// `chronik.balance.traffic.min.bytes.per.second`
    least_rate: u64,
    /// The brokers whose new replicas are written faster than their throttle, with that rate. These moves free no space.
    pub overloaded: BTreeMap<BrokerId, u64>,
    moves_per_broker: Option<u64>,
}

impl<'a> Draft<'a> {
    pub fn new(image: &'a MetadataImage, scope: Scope) -> Draft<'a> {
        let member = |id| Member {
            incoming_rate_max: throttle(image, id).saturating_mul(THROTTLE_PERCENT) / 100,
            ..Member::default()
        };
        let mut members = BTreeMap::from_iter(image.brokers().keys().map(|id| (*id, member(*id))));
        let (mut parts, mut targets, mut total) = (Vec::new(), Vec::new(), BrokerLoad::default());
        for (topic, number, p) in all_partitions(image) {
            let load = image.usage().load(topic.id, number);
            for (at, id) in p.target().iter().enumerate() {
                add(&mut members.entry(*id).or_default().load, load, at == 0);
                add(&mut total, load, at == 0);
            }
            for id in p.adding() {
                let member = members.entry(id).or_default();
                member.moves += 1;
                member.incoming_rate += if p.isr.contains(&id) { 0 } else { load.write_rate };
            }
            parts.push(Part {
                number,
                state: p,
                load,
                is_fixed: p.reassignment.is_some()
                    || p.leader == NO_LEADER
                    || p.is_manual
                        && !scope.includes_manual
                        && p.replicas.iter().all(|id| image.broker(*id).is_some()),
                is_resting: scope
                    .resting
                    .contains(&TopicIdPartition { topic_id: topic.id, partition: number }),
            });
            targets.push((&*topic.name, p.target().to_vec()));
        }
        let incoming = members.iter().map(|(id, member)| (*id, member.incoming_rate));
        let overloaded = BTreeMap::from_iter(incoming.filter(|(id, rate)| *rate > throttle(image, *id)));
        for Part { state, load, .. } in parts.iter().filter(|part| part.state.reassignment.is_some()) {
            let is_stuck = state.adding().any(|id| overloaded.contains_key(&id) && !state.isr.contains(&id));
            for id in state.removing() {
                let source = members.entry(id).or_default();
                match is_stuck {
                    true => source.load.disk_bytes += load.bytes,
                    false => source.moves += 1,
                }
            }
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
            least_rate: setting!("chronik.balance.traffic.min.bytes.per.second")
                .value(image)
                .parse()
                .unwrap_or(0),
            overloaded,
            moves_per_broker: scope.moves_per_broker,
        }
    }

    pub fn load(&self, id: BrokerId) -> BrokerLoad {
        self.members.get(&id).map(|member| member.load).unwrap_or_default()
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

    /// By how many bytes a broker's replicas will exceed this percentage of its disk.
    pub fn bytes_above(&self, id: BrokerId, percent: u64) -> u64 {
        self.layout.disk(id).map_or(0, |disk| self.load(id).disk_bytes.saturating_sub(disk.share(percent)))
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

    /// Whether a partition's replicas may be reordered.
    pub fn may_change(&self, at: usize) -> bool {
        !self.parts[at].is_fixed && (!self.is_at_move_limit() || self.changed.contains_key(&at))
    }

    /// Whether one of a partition's replicas may move for this goal.
    pub fn may_move(&self, at: usize, goal: Goal) -> bool {
        let Part { state, is_resting, .. } = self.parts[at];
        let is_healthy = state.isr.len() == state.replicas.len();
        self.may_change(at)
            && match goal {
                // A replica on a full disk leaves the ISR.
                Goal::Disk | Goal::Placement => true,
                _ => is_healthy && !is_resting,
            }
    }

    /// The most writes that the new replicas of a broker can catch up with.
    pub fn incoming_rate_max(&self, id: BrokerId) -> u64 {
        self.members.get(&id).map_or(0, |member| member.incoming_rate_max)
    }

    /// Whether a partition's replica can move between these brokers within the limits of the target.
    pub fn allows(&self, at: usize, from: BrokerId, to: BrokerId) -> bool {
        let load = self.parts[at].load;
        let member = |id| self.members.get(&id).copied().unwrap_or_default();
        // A replica on a broker that is gone has to be replaced, whatever it costs.
        let is_lost = self.image.broker(from).is_none();
        self.moves_per_broker.is_none_or(|max| member(from).moves.max(member(to).moves) < max)
            && (is_lost
                || self.layout.fits(to, load.bytes, DISK_TARGET_PERCENT)
                    && member(to).incoming_rate.saturating_add(load.write_rate)
                        <= member(to).incoming_rate_max)
    }

    /// Whether a broker can start no further move.
    pub fn is_occupied(&self, id: BrokerId) -> bool {
        self.moves_per_broker.zip(self.members.get(&id)).is_some_and(|(max, member)| member.moves >= max)
    }

    pub fn move_replica(&mut self, at: usize, from: BrokerId, to: BrokerId, goal: Goal) {
        let ((topic, replicas), load) = (&self.targets[at], self.parts[at].load);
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
        match next == self.parts[at].state.target() {
            true => _ = self.changed.remove(&at),
            false => _ = self.changed.entry(at).or_insert(goal),
        }
        self.targets[at].1 = next;
    }
}
