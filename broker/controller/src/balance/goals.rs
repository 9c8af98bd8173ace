//! Chooses the moves of a plan, goal by goal.
//!
//! No goal undoes an earlier one, so that the moves end under a steady load. No move puts replicas closer together or fills a
//! disk above its target, and moves that even out counts add no traffic to a broker that has its share.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use chronik_core::balance::{BrokerLoad, DISK_TARGET_PERCENT, Goal};
use chronik_core::controller::{COUNT_GAINS, led_by};
use chronik_core::setting;
use chronik_protocol::ids::BrokerId;

use super::draft::Draft;

/// A broker with up to this percentage of the mean traffic has its share.
pub const EVEN_PERCENT: u64 = 110;
/// Leaders change if a broker's traffic as a leader is above this percentage of the mean.
pub const BUSY_LEADER_PERCENT: u64 = 115;
/// Replicas move if a broker's writes are above this percentage of the mean.
pub const BUSY_PERCENT: u64 = 120;
/// Advice evens out the counts if a broker's differs from the mean by more than this percentage.
const COUNT_PERCENT: u64 = 20;
/// Only this many partitions, the smallest ones, move for the counts. It limits the time for a plan.
const COUNTED_PARTITIONS_MAX: usize = 20_000;
/// A change of the leader must lower the traffic of the busier of its brokers by this percentage of the mean.
const LEADER_MARGIN_PERCENT: u64 = 1;

pub const WRITES: fn(&BrokerLoad) -> u64 = |load| load.write_bytes_per_second;
pub const LEADER_TRAFFIC: fn(&BrokerLoad) -> u64 = |load| load.leader_bytes_per_second;

pub struct Goals {
    /// The brokers whose disks are to be relieved.
    pub full: BTreeSet<BrokerId>,
    /// The brokers that are to get fewer writes.
    pub busy: BTreeSet<BrokerId>,
    /// Whether even small differences in the counts are worth a move.
    pub evens_all_counts: bool,
}

impl Goals {
    /// Leaders come last although they are cheaper, because moves of replicas change them.
    pub fn pursue(&self, draft: &mut Draft<'_>) {
        separate_replicas(draft);
        let mut full = Vec::from_iter(self.full.iter().copied());
        full.sort_by_key(|id| Reverse(draft.layout.disk(*id).map(|disk| disk.permille_with(0))));
        for id in full {
            relieve(draft, id, Goal::Disk);
        }
        let mut busy = Vec::from_iter(self.busy.iter().copied());
        busy.sort_by_key(|id| Reverse(WRITES(&draft.load(*id))));
        for id in busy {
            relieve(draft, id, Goal::WriteTraffic);
        }
        // Without rates, a move for the counts could overload a broker. A person who asks for it does not want to wait.
        let may_count = self.evens_all_counts || draft.image.usage().has_rates();
        if may_count {
            spread_replicas(draft, self.evens_all_counts);
        }
        if self.evens_all_counts || returns_to_preferred_leaders(draft) {
            let is_busy = even_out_leader_traffic(draft);
            if self.evens_all_counts || may_count && !uneven(draft, |load| load.leaders).is_empty() {
                spread_leaders(draft, is_busy);
            }
        }
    }
}

pub fn returns_to_preferred_leaders(draft: &Draft<'_>) -> bool {
    setting!("auto.leader.rebalance.enable").value(draft.image) == "true"
}

/// The brokers whose count differs from the mean by more than the tolerance.
fn uneven(draft: &Draft<'_>, count: fn(&BrokerLoad) -> u64) -> BTreeSet<BrokerId> {
    let (mean, tolerance) = (draft.of_mean(count, 100), draft.of_mean(count, COUNT_PERCENT).max(1));
    let differing = draft.loads().filter(|(_, load)| count(load).abs_diff(mean) > tolerance);
    differing.map(|(id, _)| id).filter(|id| !draft.image.is_cordoned(*id)).collect()
}

/// Moves replicas that share a node or a rack, or are on a broker that is gone, and gives topics one in their leader racks.
fn separate_replicas(draft: &mut Draft<'_>) {
    for at in 0..draft.parts.len() {
        while draft.may_move(at, Goal::Placement) {
            let ((topic, replicas), bytes) = (&draft.targets[at], draft.parts[at].load.bytes);
            let allows = |from, to| draft.allows(at, from, to);
            let found = draft
                .layout
                .may_be_misplaced(topic, replicas)
                .then(|| draft.layout.best_move((topic, replicas), bytes, (i64::MAX, 0), allows));
            let Some((from, to)) = found.flatten() else { break };
            draft.move_replica(at, from, to, Goal::Placement);
        }
    }
}

/// Moves replicas off a broker until its disk is down to the target, or its writes to its share. It moves little more than that needs.
fn relieve(draft: &mut Draft<'_>, from: BrokerId, goal: Goal) {
    let limit = draft.rate_limit(WRITES, EVEN_PERCENT);
    let excess = |draft: &Draft<'_>| match goal {
        Goal::Disk => draft.bytes_above(from, DISK_TARGET_PERCENT),
        _ => WRITES(&draft.load(from)).saturating_sub(limit),
    };
    let try_move = |draft: &mut Draft<'_>, at: usize| {
        let ((topic, replicas), load) = (&draft.targets[at], draft.parts[at].load);
        let is_possible = !draft.is_occupied(from) && draft.may_move(at, goal);
        let targets = if is_possible { draft.layout.alternatives(topic, replicas, from) } else { Vec::new() };
        let targets = targets.into_iter().filter(|to| draft.allows(at, from, *to));
        let writes = |to: &BrokerId| WRITES(&draft.load(*to)).saturating_add(load.write_rate);
        let to = match goal {
            Goal::Disk => {
                targets.min_by_key(|to| draft.layout.disk(*to).map(|disk| disk.permille_with(load.bytes)))
            }
            _ => targets.filter(|to| writes(to) <= limit).min_by_key(writes),
        };
        to.map(|to| draft.move_replica(at, from, to, goal)).is_some()
    };
    let weight = |at: usize| match goal {
        Goal::Disk => draft.parts[at].load.bytes,
        _ => draft.parts[at].load.write_rate,
    };
    // Replicas that are far lighter than the others would take many moves, and change little.
    let load = draft.load(from);
    let least =
        (if goal == Goal::Disk { load.disk_bytes } else { WRITES(&load) }) / load.replicas.max(1) / 100;
    let movable = draft.on(from).filter(|at| weight(*at) > least && draft.may_move(*at, goal));
    let mut lightest_first = Vec::from_iter(movable.map(|at| (weight(at), at)));
    lightest_first.sort_unstable();
    let (light, heavy) =
        lightest_first.split_at(lightest_first.partition_point(|(weight, _)| *weight <= excess(draft)));

    let are_light_enough = light.iter().map(|(weight, _)| weight).sum::<u64>() >= excess(draft);
    if !are_light_enough && heavy.iter().any(|(_, at)| try_move(draft, *at)) {
        return;
    }
    let mut left = Vec::new();
    for &(weight, at) in light.iter().rev() {
        if weight > excess(draft) || !try_move(draft, at) {
            left.push(at);
        }
    }
    if excess(draft) > 0 {
        left.into_iter().rev().chain(heavy.iter().map(|(_, at)| *at)).find(|at| try_move(draft, *at));
    }
}

/// Evens out the numbers of replicas, with the smallest partitions that do it. Unless it is to be exact, it leaves the spread of each
/// topic as it is, and only brings brokers within the tolerance.
fn spread_replicas(draft: &mut Draft<'_>, is_exact: bool) {
    let needy = |draft: &Draft<'_>| {
        let all = if is_exact {
            draft.loads().map(|(id, _)| id).collect()
        } else {
            uneven(draft, |load| load.replicas)
        };
        BTreeSet::from_iter(all.into_iter().filter(|id| !draft.is_occupied(*id)))
    };
    let (limit, mut brokers) = (draft.rate_limit(WRITES, EVEN_PERCENT), needy(draft));
    let mut order =
        Vec::from_iter((0..draft.parts.len()).filter(|at| draft.may_move(*at, Goal::ReplicaCount)));
    order.sort_by_key(|at| draft.parts[*at].load.bytes);
    order.truncate(COUNTED_PARTITIONS_MAX);
    for least in COUNT_GAINS.into_iter().skip(usize::from(!is_exact)) {
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) {
            for &at in &order {
                if brokers.is_empty() || draft.is_at_move_limit() {
                    return;
                }
                let ((topic, replicas), load) = (&draft.targets[at], draft.parts[at].load);
                let helps = |from, to| {
                    (brokers.contains(&from) || brokers.contains(&to))
                        && draft.load(from).replicas > draft.load(to).replicas + 1
                };
                let has_room = |to| {
                    load.write_rate == 0 || WRITES(&draft.load(to)).saturating_add(load.write_rate) <= limit
                };
                let allows =
                    |from, to| (is_exact || helps(from, to)) && has_room(to) && draft.allows(at, from, to);
                // Most partitions are ruled out without a look at all brokers.
                let may_help =
                    |from: &BrokerId| brokers.contains(from) || brokers.iter().any(|to| allows(*from, *to));
                if replicas.iter().any(may_help)
                    && let Some((from, to)) =
                        draft.layout.best_move((topic, replicas), load.bytes, least, allows)
                {
                    draft.move_replica(at, from, to, Goal::ReplicaCount);
                    (brokers, has_moved) = (needy(draft), true);
                }
            }
        }
    }
}

/// Whether a replica can take over as the preferred leader: it is in sync, or is added by the plan.
fn can_lead(draft: &Draft<'_>, at: usize, id: BrokerId) -> bool {
    let p = draft.parts[at].state;
    draft.may_change(at) && (p.isr.contains(&id) || !p.replicas.contains(&id))
}

/// Passes leaderships from busy brokers to less busy ones. Returns whether a broker is still too busy.
fn even_out_leader_traffic(draft: &mut Draft<'_>) -> bool {
    let limit = draft.rate_limit(LEADER_TRAFFIC, BUSY_LEADER_PERCENT);
    let excess = |draft: &Draft<'_>| {
        draft.loads().map(|(_, load)| LEADER_TRAFFIC(&load).saturating_sub(limit)).sum::<u64>()
    };
    if !draft.image.usage().has_rates() || excess(draft) == 0 {
        return false;
    }
    let margin = draft.of_mean(LEADER_TRAFFIC, LEADER_MARGIN_PERCENT).max(1);
    // A partition that is nearly idle is not worth a new leader.
    let least = draft.of_mean(LEADER_TRAFFIC, 10) / draft.of_mean(|load| load.leaders, 100).max(1);
    let mut order =
        Vec::from_iter((0..draft.parts.len()).filter(|at| draft.parts[*at].load.leader_rate() > least));
    order.sort_by_key(|at| Reverse(draft.parts[*at].load.leader_rate()));
    while !pass_leaders(draft, &order, draft.of_mean(LEADER_TRAFFIC, EVEN_PERCENT), margin).is_empty() {}

    // The other brokers may make room by changes of their own. If that does not help, as with one hot partition, it is undone, or
    // their leaders would follow each fluctuation.
    let (before, mut changes) = (excess(draft), Vec::new());
    while excess(draft) > 0 {
        match pass_leaders(draft, &order, 0, margin) {
            none if none.is_empty() => break,
            more => changes.extend(more),
        }
    }
    if excess(draft) > before.saturating_sub(margin) {
        changes.into_iter().rev().for_each(|(at, replicas)| draft.assign(at, replicas, Goal::LeaderTraffic));
    }
    excess(draft) > 0
}

/// Goes through these partitions once, and takes their leadership from brokers with more traffic than `floor`. Returns those that
/// have changed, with their replicas before. Each change lowers the sum of the squares of the brokers' traffic, so the changes end.
fn pass_leaders(
    draft: &mut Draft<'_>,
    order: &[usize],
    floor: u64,
    margin: u64,
) -> Vec<(usize, Vec<BrokerId>)> {
    let mut changes = Vec::new();
    for &at in order {
        let ((topic, replicas), rate) = (&draft.targets[at], draft.parts[at].load.leader_rate());
        let traffic = |id: &BrokerId| LEADER_TRAFFIC(&draft.load(*id));
        let Some(now) = replicas.first().map(traffic).filter(|now| *now > floor) else { continue };
        let others = draft.layout.other_leaders(topic, replicas).into_iter();
        let best = others.filter(|id| can_lead(draft, at, *id)).min_by_key(traffic);
        if let Some(to) = best.filter(|to| traffic(to).saturating_add(rate).saturating_add(margin) <= now) {
            changes.push((at, replicas.clone()));
            draft.assign(at, led_by(to, replicas), Goal::LeaderTraffic);
        }
    }
    changes
}

/// Evens out the numbers of preferred leaders. While a broker `is_busy`, only those of idle partitions change.
fn spread_leaders(draft: &mut Draft<'_>, is_busy: bool) {
    let limit = if is_busy { 0 } else { draft.rate_limit(LEADER_TRAFFIC, EVEN_PERCENT) };
    // The layout chooses the changes on a copy, and each is made in the draft, too.
    let (layout, mut copy) = (std::mem::take(&mut draft.layout), draft.targets.clone());
    layout.spread_leaders_if(&mut copy, |at, _, to| {
        let rate = draft.parts[at].load.leader_rate();
        let has_room = rate == 0 || LEADER_TRAFFIC(&draft.load(to)).saturating_add(rate) <= limit;
        let is_accepted = has_room && can_lead(draft, at, to);
        if is_accepted {
            draft.assign(at, led_by(to, &draft.targets[at].1), Goal::LeaderCount);
        }
        is_accepted
    });
    draft.layout = layout;
}
