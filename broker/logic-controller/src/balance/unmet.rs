//! Finds the goals that a finished draft does not meet. For each, it names the change that has the fewest [limits](super::limits)
//! against it, so that whoever removes those lets balancing continue.

use std::cmp::Reverse;

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{BrokerLoad, DISK_LIMIT_PERCENT, Goal};
use chronik_logic_data::layout::Conflict;

use super::draft::{Draft, LEADER_TRAFFIC};
use super::goals::{
    BUSY_LEADER_PERCENT, BUSY_PERCENT, Goals, excess, leaders_worth_changing, lost_replica,
    replicas_worth_moving, uneven,
};
use super::limits::{Reason, is_allowed_later};

/// A change that is not made.
#[derive(Clone, Debug, Default)]
pub struct Refusal {
    /// The index of the partition.
    pub at: Option<usize>,
    /// The broker that would have got its replica or its leadership.
    pub to: Option<BrokerId>,
    /// Empty if the later changes of the plan have made it possible.
    pub reasons: Vec<Reason>,
}

impl Refusal {
    fn because(reason: Reason) -> Refusal {
        Refusal { reasons: vec![reason], ..Refusal::default() }
    }

    /// Whether a further plan can make this change, without any help.
    pub fn is_temporary(&self) -> bool {
        is_allowed_later(self.reasons.iter().copied())
    }

    /// How far the change is from being made.
    fn distance(&self) -> (usize, bool) {
        let lasting = self.reasons.iter().filter(|reason| **reason != Reason::OtherMoves).count();
        (lasting, self.to.is_none())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// A partition has a replica on this broker, which is not registered.
    LostReplica(BrokerId),
    /// Another broker would free a partition from this conflict.
    Misplaced(Conflict),
    /// This broker has too much of what the goal evens out.
    Excess(Goal, BrokerId),
}

impl Problem {
    pub fn goal(self) -> Goal {
        match self {
            Problem::LostReplica(_) | Problem::Misplaced(_) => Goal::Placement,
            Problem::Excess(goal, _) => goal,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Unmet {
    pub problem: Problem,
    pub refusal: Refusal,
    /// False for the counts, and for a broker between the threshold at which a goal begins and the one at which it ends.
    pub is_serious: bool,
}

/// The goals that the draft does not meet. `misplaced` are the indices of the partitions that the goal `placement`
/// could not mend.
pub fn find(draft: &Draft<'_>, goals: &Goals, misplaced: &[usize]) -> Vec<Unmet> {
    let mut found: Vec<Unmet> = misplaced.iter().filter_map(|at| of_placement(draft, *at)).collect();

    let above_limit = draft.fuller_than(DISK_LIMIT_PERCENT);
    for id in goals.full.iter().copied().filter(|id| excess(draft, *id, Goal::Disk) > 0) {
        let refusal = of_relief(draft, id, Goal::Disk);
        let is_serious = above_limit.contains(&id);
        found.push(Unmet { problem: Problem::Excess(Goal::Disk, id), refusal, is_serious });
    }
    for &id in draft.image.usage().shared_file_systems().iter().filter_map(|brokers| brokers.first()) {
        if !draft.layout.fits(id, 0, DISK_LIMIT_PERCENT) {
            let refusal = Refusal::because(Reason::SharedFileSystem);
            found.push(Unmet { problem: Problem::Excess(Goal::Disk, id), refusal, is_serious: true });
        }
    }

    if draft.image.usage().has_rates() {
        let limit = draft.rate_limit(LEADER_TRAFFIC, BUSY_LEADER_PERCENT);
        for (id, _) in draft.loads().filter(|(_, load)| LEADER_TRAFFIC(load) > limit) {
            let refusal = of_leader_traffic(draft, goals, id, limit);
            found.push(Unmet {
                problem: Problem::Excess(Goal::LeaderTraffic, id),
                refusal,
                is_serious: true,
            });
        }
        let very_busy = draft.writing_more_than(BUSY_PERCENT);
        for id in goals.busy.iter().copied().filter(|id| excess(draft, *id, Goal::WriteTraffic) > 0) {
            let refusal = of_relief(draft, id, Goal::WriteTraffic);
            let is_serious = very_busy.contains(&id);
            found.push(Unmet { problem: Problem::Excess(Goal::WriteTraffic, id), refusal, is_serious });
        }
    }

    if goals.includes_counts(draft) {
        if let Some(id) = with_most(draft, |load| load.replicas) {
            let refusal = of_replica_count(draft, id);
            found.push(Unmet {
                problem: Problem::Excess(Goal::ReplicaCount, id),
                refusal,
                is_serious: false,
            });
        }
        if let Some(id) = with_most(draft, |load| load.leaders).filter(|_| goals.includes_leaders(draft)) {
            let refusal = of_leader_count(draft, id);
            found.push(Unmet { problem: Problem::Excess(Goal::LeaderCount, id), refusal, is_serious: false });
        }
    }
    found
}

/// Of equally close changes, the first.
fn closest(refusals: impl Iterator<Item = Refusal>) -> Option<Refusal> {
    refusals.min_by_key(Refusal::distance)
}

/// The closest move of the replica on `from` to a broker that `helps`.
fn closest_move(
    draft: &Draft<'_>,
    at: usize,
    from: BrokerId,
    goal: Goal,
    helps: impl Fn(BrokerId) -> bool,
) -> Refusal {
    let refusal = |to: Option<BrokerId>, of_target: &mut dyn Iterator<Item = Reason>| Refusal {
        at: Some(at),
        to,
        reasons: draft.against_move(at, goal).chain(of_target).collect(),
    };
    let targets = draft.against_targets(at, from, goal).filter(|(to, _)| helps(*to));
    closest(targets.map(|(to, mut reasons)| refusal(Some(to), &mut reasons)))
        .unwrap_or_else(|| refusal(None, &mut std::iter::once(Reason::NoBroker)))
}

/// The closest change of the partition's preferred leader to a replica that `helps`.
fn closest_leader(draft: &Draft<'_>, at: usize, goal: Goal, helps: impl Fn(BrokerId) -> bool) -> Refusal {
    let followers = draft.targets[at]
        .1
        .iter()
        .skip(1)
        .copied()
        .filter(|id| draft.image.broker(*id).is_some() && helps(*id));
    let refusals = followers.map(|to| Refusal {
        at: Some(at),
        to: Some(to),
        reasons: draft.against_leader(at, to, goal).collect(),
    });
    closest(refusals).unwrap_or(Refusal { at: Some(at), ..Refusal::because(Reason::NoBroker) })
}

fn closest_repair(draft: &Draft<'_>, at: usize) -> Refusal {
    let of_partition = || draft.against_move(at, Goal::Placement);
    let others = draft.image.brokers().keys().copied().filter(|id| !draft.targets[at].1.contains(id));
    let refusals = others.map(|to| {
        let reasons = of_partition().chain(draft.against_broker(to)).chain(draft.against_repair(at, to));
        Refusal { at: Some(at), to: Some(to), reasons: reasons.collect() }
    });
    closest(refusals).unwrap_or_else(|| Refusal {
        at: Some(at),
        to: None,
        reasons: of_partition().chain([Reason::NoBroker]).collect(),
    })
}

fn of_placement(draft: &Draft<'_>, at: usize) -> Option<Unmet> {
    let (topic, replicas) = &draft.targets[at];
    let (problem, refusal) = match lost_replica(draft, at) {
        Some(lost) => (Problem::LostReplica(lost), closest_repair(draft, at)),
        None => {
            let (from, to) = draft.layout.best_separation((topic, replicas), 0, |_, _| true)?;
            let conflict_without = |to: BrokerId| draft.layout.resolved_conflict(topic, replicas, (from, to));
            let refusal = closest_move(draft, at, from, Goal::Placement, |to| conflict_without(to).is_some());
            (Problem::Misplaced(conflict_without(to)?), refusal)
        }
    };
    Some(Unmet { problem, refusal, is_serious: true })
}

fn of_relief(draft: &Draft<'_>, from: BrokerId, goal: Goal) -> Refusal {
    let heaviest_first = replicas_worth_moving(draft, from, goal).into_iter().rev();
    closest(heaviest_first.map(|(_, at)| closest_move(draft, at, from, goal, |_| true)))
        .unwrap_or_else(|| Refusal::because(Reason::NothingWorthMoving))
}

fn led_by_broker(draft: &Draft<'_>, at: usize, id: BrokerId) -> bool {
    draft.targets[at].1.first() == Some(&id)
}

fn of_leader_traffic(draft: &Draft<'_>, goals: &Goals, from: BrokerId, limit: u64) -> Refusal {
    let mut busiest_first = leaders_worth_changing(draft);
    busiest_first.retain(|at| led_by_broker(draft, *at, from));
    let hottest = busiest_first.first().copied();
    if hottest.is_some_and(|at| draft.parts[at].load.leader_rate() > limit) {
        return Refusal { at: hottest, ..Refusal::because(Reason::HotPartition) };
    }
    if !goals.includes_leaders(draft) {
        return Refusal::because(Reason::LeadersNeverReturn);
    }
    closest(busiest_first.into_iter().map(|at| closest_leader(draft, at, Goal::LeaderTraffic, |_| true)))
        .unwrap_or_else(|| Refusal::because(Reason::NothingWorthMoving))
}

/// The broker with the highest count, if the counts are not within their tolerance.
fn with_most(draft: &Draft<'_>, count: fn(&BrokerLoad) -> u64) -> Option<BrokerId> {
    let most = draft.loads().max_by_key(|(id, load)| (count(load), Reverse(*id)));
    most.map(|(id, _)| id).filter(|_| !uneven(draft, count).is_empty())
}

/// A change for the counts that no limit is against would spread its topic less evenly, which the layout does not offer.
fn for_counts(closest: Option<Refusal>) -> Refusal {
    match closest {
        Some(refusal) if refusal.reasons.is_empty() => {
            Refusal { reasons: vec![Reason::TopicSpread], ..refusal }
        }
        refusal => refusal.unwrap_or_else(|| Refusal::because(Reason::NoBroker)),
    }
}

fn of_replica_count(draft: &Draft<'_>, from: BrokerId) -> Refusal {
    let has_fewer = |to: BrokerId| draft.load(to).replicas + 1 < draft.load(from).replicas;
    for_counts(closest(draft.on(from).map(|at| closest_move(draft, at, from, Goal::ReplicaCount, has_fewer))))
}

fn of_leader_count(draft: &Draft<'_>, from: BrokerId) -> Refusal {
    let has_fewer = |to: BrokerId| draft.load(to).leaders + 1 < draft.load(from).leaders;
    let led = draft.on(from).filter(|at| led_by_broker(draft, *at, from));
    for_counts(closest(led.map(|at| closest_leader(draft, at, Goal::LeaderCount, has_fewer))))
}
