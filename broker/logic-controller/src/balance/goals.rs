//! Chooses the moves of a plan, goal by goal.
//!
//! No goal undoes an earlier one, so that the moves end under a steady load. No move puts replicas closer together or fills a
//! disk above its target, and moves that even out counts add no traffic to a broker that has its share.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeSet;

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{BrokerLoad, DISK_TARGET_PERCENT, Goal};
use chronik_logic_data::layout::{COUNT_GAINS, led_by};
use chronik_logic_data::metadata::config::settings;

use super::draft::{Draft, LEADER_TRAFFIC, WRITES};
use super::limits::{EVEN_PERCENT, LEADER_MARGIN_PERCENT, Reason, is_allowed, is_allowed_later};
use super::stalls::Stall;

/// Leaders change if a broker's traffic as a leader is above this percentage of the mean.
pub const BUSY_LEADER_PERCENT: u64 = 115;
/// Replicas move if a broker's writes are above this percentage of the mean.
pub const BUSY_PERCENT: u64 = 120;
/// Advice evens out the counts if a broker's differs from the mean by more than this percentage.
const COUNT_PERCENT: u64 = 20;
/// Only this many partitions, the smallest ones, move for the counts. It limits the time for a plan.
const COUNTED_PARTITIONS_MAX: usize = 20_000;

pub struct Goals {
    /// The brokers whose disks are to be relieved.
    pub full: BTreeSet<BrokerId>,
    /// The brokers that are to get fewer writes.
    pub busy: BTreeSet<BrokerId>,
    /// Whether even small differences in the counts are worth a move.
    pub evens_all_counts: bool,
}

/// What the goals have left undone.
#[derive(Default)]
pub struct Leftovers {
    /// The indices of the partitions that have a lost replica, or could be placed better.
    pub misplaced: Vec<usize>,
    /// Whether moves for the counts have to wait until the planned ones have ended.
    pub has_deferred_moves: bool,
}

impl Goals {
    /// Leaders come last although they are cheaper, because moves of replicas change them.
    pub fn pursue(&self, draft: &mut Draft<'_>) -> Leftovers {
        let mut leftovers = repair(draft);
        leftovers.misplaced.extend(separate_replicas(draft));

        let mut full: Vec<BrokerId> = self.full.iter().copied().collect();
        full.sort_by_key(|id| Reverse(draft.layout.disk(*id).map(|disk| disk.permille_with(0))));
        for id in full {
            relieve(draft, id, Goal::Disk);
        }

        let mut busy: Vec<BrokerId> = self.busy.iter().copied().collect();
        busy.sort_by_key(|id| Reverse(WRITES(&draft.load(*id))));
        for id in busy {
            relieve(draft, id, Goal::WriteTraffic);
        }

        if self.includes_counts(draft) {
            leftovers.has_deferred_moves = spread_replicas(draft, self.evens_all_counts);
        }

        if self.includes_leaders(draft) {
            // While a broker stays too busy, only the leaders of idle partitions change for the counts.
            let is_busy = even_out_leader_traffic(draft);
            draft.leader_traffic_max_for_counts =
                if is_busy { 0 } else { draft.rate_limit(LEADER_TRAFFIC, EVEN_PERCENT) };
            let are_uneven = || self.includes_counts(draft) && !uneven(draft, |load| load.leaders).is_empty();
            if self.evens_all_counts || are_uneven() {
                spread_leaders(draft);
            }
        }
        leftovers
    }

    /// Without rates, a move for the counts could overload a broker. A person who asks for it does not want to wait.
    pub fn includes_counts(&self, draft: &Draft<'_>) -> bool {
        self.evens_all_counts || draft.image.usage().has_rates()
    }

    /// The order of the replicas matters only if somebody elects the preferred leaders.
    pub fn includes_leaders(&self, draft: &Draft<'_>) -> bool {
        self.evens_all_counts || settings::AUTO_LEADER_REBALANCE_ENABLE.get(draft.image)
    }
}

/// The brokers whose count differs from the mean by more than the tolerance.
pub fn uneven(draft: &Draft<'_>, count: fn(&BrokerLoad) -> u64) -> BTreeSet<BrokerId> {
    let mean = draft.of_mean(count, 100);
    let tolerance = draft.of_mean(count, COUNT_PERCENT).max(1);
    let differing = draft.loads().filter(|(_, load)| count(load).abs_diff(mean) > tolerance);
    differing.map(|(id, _)| id).filter(|id| !draft.image.is_cordoned(*id)).collect()
}

/// Withdraws the moves that cannot end, and replaces the replicas of unregistered brokers. This depends on no doubtful input.
pub fn repair(draft: &mut Draft<'_>) -> Leftovers {
    let mut leftovers = Leftovers::default();
    for at in 0..draft.parts.len() {
        withdraw_if_hopeless(draft, at);
        while let Some(lost) = lost_replica(draft, at) {
            let Some(to) = replacement(draft, at, lost) else {
                leftovers.misplaced.push(at);
                break;
            };
            draft.move_replica(at, lost, to, Goal::Placement);
        }
    }
    leftovers
}

/// The next plan finds another target. A move that changes the replication factor stays, since no plan would repeat
/// that. So does one of a decommission to a full disk, since the decommission would begin it again.
fn withdraw_if_hopeless(draft: &mut Draft<'_>, at: usize) {
    let part = &draft.parts[at];
    let p = part.state;
    let is_for_decommission = || p.removing().any(|id| draft.image.maintenance(id).decommissioning);
    let goal = match part.stall {
        Some(Stall::Unregistered(_)) => Goal::Placement,
        Some(Stall::DiskFull(_)) if !is_for_decommission() => Goal::Disk,
        _ => return,
    };
    if !part.is_left_to_person && p.original().len() == p.target().len() && !draft.is_at_move_limit() {
        draft.changed.insert(at, goal);
    }
}

pub fn lost_replica(draft: &Draft<'_>, at: usize) -> Option<BrokerId> {
    draft.targets[at].1.iter().copied().find(|id| draft.image.broker(*id).is_none())
}

/// The broker for a lost replica. The partition rather waits for other moves than goes to a worse place.
fn replacement(draft: &Draft<'_>, at: usize, lost: BrokerId) -> Option<BrokerId> {
    if !is_allowed(draft.against_move(at, Goal::Placement)) {
        return None;
    }
    let (topic, replicas) = &draft.targets[at];
    let bytes = draft.parts[at].load.bytes;
    let can_begin = |id: BrokerId| is_allowed(draft.against_repair(at, id));
    let can_follow = |id: BrokerId| is_allowed_later(draft.against_repair(at, id));

    let best = draft.layout.best_host((topic, replicas), Some(lost), bytes, can_follow)?;
    if can_begin(best) {
        return Some(best);
    }
    let with_best: Vec<BrokerId> = replicas.iter().map(|id| if *id == lost { best } else { *id }).collect();
    let conflict_on = draft.layout.conflicts(topic, &with_best, best);
    let is_as_good =
        |id: BrokerId| conflict_on(id).is_none() && draft.layout.fits(id, bytes, DISK_TARGET_PERCENT);
    draft.layout.best_host((topic, replicas), Some(lost), bytes, |id| is_as_good(id) && can_begin(id))
}

/// Moves replicas that share a node or a rack, and gives topics one in their leader racks. Returns the partitions for
/// which the limits do not allow it.
fn separate_replicas(draft: &mut Draft<'_>) -> Vec<usize> {
    let mut misplaced = Vec::new();
    for at in 0..draft.parts.len() {
        while lost_replica(draft, at).is_none() {
            let (topic, replicas) = &draft.targets[at];
            let bytes = draft.parts[at].load.bytes;
            if draft.layout.best_separation((topic, replicas), bytes, |_, _| true).is_none() {
                break;
            }

            let allows = |from, to| is_allowed(draft.against_copy(at, (from, to), Goal::Placement));
            let may_move = is_allowed(draft.against_move(at, Goal::Placement));
            match may_move.then(|| draft.layout.best_separation((topic, replicas), bytes, allows)).flatten() {
                Some((from, to)) => draft.move_replica(at, from, to, Goal::Placement),
                None => {
                    misplaced.push(at);
                    break;
                }
            }
        }
    }
    misplaced
}

/// By how many bytes a broker's disk is above the target, or by how many bytes per second its writes are above its share.
pub fn excess(draft: &Draft<'_>, id: BrokerId, goal: Goal) -> u64 {
    match goal {
        Goal::Disk => draft.bytes_above(id, DISK_TARGET_PERCENT),
        _ => WRITES(&draft.load(id)).saturating_sub(draft.rate_limit(WRITES, EVEN_PERCENT)),
    }
}

/// The size or the rate of a broker's replicas, with their indices, the lightest first. Those that are far lighter than
/// the others are left out: they would take many moves, and change little.
pub fn replicas_worth_moving(draft: &Draft<'_>, id: BrokerId, goal: Goal) -> Vec<(u64, usize)> {
    let weight = |at: usize| match goal {
        Goal::Disk => draft.parts[at].load.bytes,
        _ => draft.parts[at].load.write_rate,
    };
    let load = draft.load(id);
    let total = if goal == Goal::Disk { load.disk_bytes } else { WRITES(&load) };
    let least = total / load.replicas.max(1) / 100;

    let mut replicas: Vec<(u64, usize)> = draft.on(id).map(|at| (weight(at), at)).collect();
    replicas.retain(|(weight, _)| *weight > least);
    replicas.sort_unstable();
    replicas
}

/// Moves the replica on `from` to the emptiest or least busy broker that the limits allow. Returns whether there is one.
fn try_move(draft: &mut Draft<'_>, at: usize, from: BrokerId, goal: Goal) -> bool {
    if draft.is_occupied(from) || !is_allowed(draft.against_move(at, goal)) {
        return false;
    }
    let bytes = draft.parts[at].load.bytes;
    let allowed =
        draft.against_targets(at, from, goal).filter_map(|(to, reasons)| is_allowed(reasons).then_some(to));
    let best = allowed.min_by_key(|to| match goal {
        Goal::Disk => draft.layout.disk(*to).map(|disk| disk.permille_with(bytes)),
        _ => Some(WRITES(&draft.load(*to))),
    });
    if let Some(to) = best {
        draft.move_replica(at, from, to, goal);
    }
    best.is_some()
}

/// Moves replicas off a broker until it has no [`excess`]. It moves little more than that needs.
fn relieve(draft: &mut Draft<'_>, from: BrokerId, goal: Goal) {
    let excess = |draft: &Draft<'_>| excess(draft, from, goal);
    if excess(draft) == 0 {
        return;
    }
    let mut movable = replicas_worth_moving(draft, from, goal);
    movable.retain(|(_, at)| is_allowed(draft.against_move(*at, goal)));
    let (light, heavy) = movable.split_at(movable.partition_point(|(weight, _)| *weight <= excess(draft)));

    // One heavy replica does it, if all light ones together do not.
    let are_light_enough = light.iter().map(|(weight, _)| weight).sum::<u64>() >= excess(draft);
    if !are_light_enough && heavy.iter().any(|(_, at)| try_move(draft, *at, from, goal)) {
        return;
    }

    let mut left = Vec::new();
    for &(weight, at) in light.iter().rev() {
        if weight > excess(draft) || !try_move(draft, at, from, goal) {
            left.push(at);
        }
    }

    // The lightest one that is left takes the rest.
    if excess(draft) > 0 {
        for at in left.into_iter().rev().chain(heavy.iter().map(|(_, at)| *at)) {
            if try_move(draft, at, from, goal) {
                break;
            }
        }
    }
}

/// Evens out the numbers of replicas, with the smallest partitions that do it. With `is_exact`, even small differences are
/// worth a move, also within one topic. Without it, moves only bring the brokers' totals within the tolerance, and make no
/// topic less even. Returns whether a useful move is left that has to wait until other moves have ended; false also if no
/// broker is left to even out, or the plan is at its limit of moves.
fn spread_replicas(draft: &mut Draft<'_>, is_exact: bool) -> bool {
    let mut brokers = brokers_to_even_out(draft, is_exact);
    if brokers.is_empty() {
        return false;
    }

    let mut order: Vec<usize> =
        (0..draft.parts.len()).filter(|at| is_allowed(draft.against_move(*at, Goal::ReplicaCount))).collect();
    order.sort_by_key(|at| draft.parts[*at].load.bytes);
    order.truncate(COUNTED_PARTITIONS_MAX);

    // The search also notes whether it has passed over a move that has to wait for other moves.
    let has_deferred_move = Cell::new(false);
    let is_possible = |reasons: &mut dyn Iterator<Item = Reason>| {
        let first = reasons.next();
        has_deferred_move.set(has_deferred_move.get() || first == Some(Reason::OtherMoves));
        first.is_none()
    };

    for least in gains_to_exceed(is_exact) {
        // A move may make others useful, so each round is repeated until it finds none.
        let mut has_moved = true;
        while has_moved {
            has_moved = false;
            for &at in &order {
                if brokers.is_empty() || draft.is_at_move_limit() {
                    return false;
                }
                let search = CountSearch { brokers: &brokers, is_exact, least };
                if let Some((from, to)) = search.best_move(draft, at, is_possible) {
                    draft.move_replica(at, from, to, Goal::ReplicaCount);
                    has_moved = true;
                    if !is_exact {
                        brokers = brokers_to_even_out(draft, is_exact);
                    }
                }
            }
        }
    }

    // A move that had to wait matters only if it still gains anything after the moves that were planned above.
    let search = CountSearch { brokers: &brokers, is_exact, least: (0, 0) };
    let is_possible_later = |reasons: &mut dyn Iterator<Item = Reason>| is_allowed_later(reasons);
    has_deferred_move.get()
        && order.iter().any(|at| search.best_move(draft, *at, is_possible_later).is_some())
}

/// The brokers that a move for the counts should involve, and that can still start one.
fn brokers_to_even_out(draft: &Draft<'_>, is_exact: bool) -> BTreeSet<BrokerId> {
    let mut brokers = if is_exact {
        draft.loads().map(|(id, _)| id).collect()
    } else {
        uneven(draft, |load| load.replicas)
    };
    brokers.retain(|id| !draft.is_occupied(*id));
    brokers
}

/// For each round of [`spread_replicas`], the gain that a move must exceed.
///
/// A move's *gain* is the number of replicas by which its source exceeds its target, less 1. It is a pair: for the move's
/// topic, which is compared first, and for all topics. With 3 against 2 replicas of the topic, and 10 against 6 in all, it
/// is `(0, 3)`.
fn gains_to_exceed(is_exact: bool) -> Vec<(i64, i64)> {
    let [evens_topic, evens_topic_or_totals] = COUNT_GAINS;
    if is_exact { vec![evens_topic, evens_topic_or_totals] } else { vec![evens_topic_or_totals] }
}

/// Which moves for the counts are wanted.
struct CountSearch<'a> {
    /// The source or the target is one of these.
    brokers: &'a BTreeSet<BrokerId>,
    is_exact: bool,
    /// See [`chronik_logic_data::layout::Layout::best_move`].
    least: (i64, i64),
}

impl CountSearch<'_> {
    fn best_move(
        &self,
        draft: &Draft<'_>,
        at: usize,
        accepts: impl Fn(&mut dyn Iterator<Item = Reason>) -> bool,
    ) -> Option<(BrokerId, BrokerId)> {
        let (topic, replicas) = &draft.targets[at];
        let helps = |from: BrokerId, to: BrokerId| {
            (self.brokers.contains(&from) || self.brokers.contains(&to))
                && draft.load(from).replicas > draft.load(to).replicas + 1
        };
        let allows = |from: BrokerId, to: BrokerId| {
            (self.is_exact || helps(from, to))
                && accepts(&mut draft.against_copy(at, (from, to), Goal::ReplicaCount))
        };

        // Most partitions are ruled out without a look at all brokers.
        let may_help =
            |from: &BrokerId| self.brokers.contains(from) || self.brokers.iter().any(|to| allows(*from, *to));
        if !replicas.iter().any(may_help) {
            return None;
        }
        draft.layout.best_count_move((topic, replicas), draft.parts[at].load.bytes, self.least, allows)
    }
}

/// The indices of the partitions, the busiest first. One that is nearly idle is not worth a new leader.
pub fn leaders_worth_changing(draft: &Draft<'_>) -> Vec<usize> {
    let rate = |at: &usize| draft.parts[*at].load.leader_rate();
    let least = draft.of_mean(LEADER_TRAFFIC, 10) / draft.of_mean(|load| load.leaders, 100).max(1);
    let mut order: Vec<usize> = (0..draft.parts.len()).filter(|at| rate(at) > least).collect();
    order.sort_by_cached_key(|at| Reverse(rate(at)));
    order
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
    let order = leaders_worth_changing(draft);
    while !pass_leaders(draft, &order, draft.of_mean(LEADER_TRAFFIC, EVEN_PERCENT)).is_empty() {}

    // The other brokers may make room by changes of their own. If that does not help, as with one hot partition, it is undone, or
    // their leaders would follow each fluctuation.
    let before = excess(draft);
    let mut changes = Vec::new();
    while excess(draft) > 0 {
        let more = pass_leaders(draft, &order, 0);
        if more.is_empty() {
            break;
        }
        changes.extend(more);
    }
    if excess(draft) > before.saturating_sub(margin) {
        for (at, replicas) in changes.into_iter().rev() {
            draft.assign(at, replicas, Goal::LeaderTraffic);
        }
    }
    excess(draft) > 0
}

/// Goes through these partitions once, and takes their leadership from brokers with more traffic than `floor`. Returns those that
/// have changed, with their replicas before. Each change lowers the sum of the squares of the brokers' traffic, so the
/// changes end.
fn pass_leaders(draft: &mut Draft<'_>, order: &[usize], floor: u64) -> Vec<(usize, Vec<BrokerId>)> {
    let mut changes = Vec::new();
    for &at in order {
        let replicas = &draft.targets[at].1;
        let traffic = |id: &BrokerId| LEADER_TRAFFIC(&draft.load(*id));
        let Some((_, followers)) = replicas.split_first().filter(|(leader, _)| traffic(leader) > floor)
        else {
            continue;
        };

        let allowed = followers
            .iter()
            .copied()
            .filter(|to| is_allowed(draft.against_leader(at, *to, Goal::LeaderTraffic)));
        if let Some(to) = allowed.min_by_key(traffic) {
            changes.push((at, replicas.clone()));
            draft.assign(at, led_by(to, replicas), Goal::LeaderTraffic);
        }
    }
    changes
}

/// Evens out the numbers of preferred leaders.
fn spread_leaders(draft: &mut Draft<'_>) {
    // The layout chooses the changes on a copy, and each is made in the draft, too.
    let layout = draft.layout.without_replicas();
    let mut copy = draft.targets.clone();
    layout.spread_leaders_if(&mut copy, |at, _, to| {
        let is_accepted = is_allowed(draft.against_leader(at, to, Goal::LeaderCount));
        if is_accepted {
            draft.assign(at, led_by(to, &draft.targets[at].1), Goal::LeaderCount);
        }
        is_accepted
    });
}
