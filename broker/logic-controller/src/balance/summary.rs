//! Turns a draft into the plan that people see.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{BalancePlan, BrokerBalance, BrokerLoad, Goal, PlannedMove};
use chronik_logic_data::metadata::Impairment;
use chronik_logic_data::metadata::config::settings;

use super::draft::{Draft, add, throttle};
use super::goals::{Goals, Leftovers};
use super::unmet::{self, Unmet};
use super::{faults, sentences};

/// The most urgent first.
pub fn moves(draft: &Draft<'_>) -> Vec<PlannedMove> {
    let planned = |(&at, &goal): (&usize, &Goal)| {
        let part = &draft.parts[at];
        let (topic, to) = &draft.targets[at];
        let from = part.state.replicas.clone();
        let copies = to.iter().filter(|id| !from.contains(id)).count() as u64;
        PlannedMove {
            topic: topic.to_string(),
            partition: part.number,
            from,
            to: to.clone(),
            bytes_to_copy: copies * part.load.bytes,
            goal,
        }
    };
    let mut moves: Vec<PlannedMove> = draft.changed.iter().map(planned).collect();
    moves.sort_by_key(|one| (one.goal, Reverse(one.bytes_to_copy)));
    moves
}

/// A plan without moves, for this reason.
pub fn blocked(draft: &Draft<'_>, why: String) -> BalancePlan {
    let mut plan = figures(draft);
    plan.is_blocked = true;
    plan.obstacles.insert(0, why);
    plan
}

/// The plan with the reasons for what it leaves unbalanced.
pub fn explained(draft: &Draft<'_>, goals: &Goals, leftovers: &Leftovers) -> BalancePlan {
    let mut plan = figures(draft);
    plan.notes = sentences::of_suspended_goals(draft);
    if draft.is_at_move_limit() {
        plan.is_partial = true;
        return plan;
    }

    let (temporary, lasting): (Vec<Unmet>, Vec<Unmet>) = unmet::find(draft, goals, &leftovers.misplaced)
        .into_iter()
        .partition(|unmet| unmet.refusal.is_temporary());
    plan.is_partial = leftovers.has_deferred_moves
        || !temporary.is_empty()
        || plan.moves.iter().any(PlannedMove::is_withdrawal);

    let serious = || lasting.iter().filter(|unmet| unmet.is_serious);
    plan.obstacles.extend(sentences::of_unmet(draft, serious()));
    plan.notes.extend(sentences::of_unmet(draft, lasting.iter().filter(|unmet| !unmet.is_serious)));
    plan.unmet_goals =
        serious().map(|unmet| unmet.problem.goal()).collect::<BTreeSet<Goal>>().into_iter().collect();
    plan
}

fn figures(draft: &Draft<'_>) -> BalancePlan {
    let moves = moves(draft);
    let mut incoming = BTreeMap::<BrokerId, u64>::new();
    for one in &moves {
        for id in one.added() {
            *incoming.entry(id).or_default() += one.bytes_to_copy / one.added().count() as u64;
        }
    }
    let seconds = incoming.iter().map(|(id, bytes)| bytes.div_ceil(throttle(draft.image, *id))).max();

    BalancePlan {
        mode: settings::BALANCE.get(draft.image).to_string(),
        brokers: brokers(draft),
        move_count: moves.len(),
        moves,
        bytes_to_copy: incoming.values().sum(),
        seconds: seconds.unwrap_or(0),
        moving: draft.parts.iter().filter(|part| part.state.reassignment.is_some()).count(),
        stalled: draft.parts.iter().filter(|part| part.stall.is_some()).count(),
        obstacles: sentences::of_stalls(draft).into_iter().chain(faults::obstacles(draft.image)).collect(),
        ..BalancePlan::default()
    }
}

fn brokers(draft: &Draft<'_>) -> Vec<BrokerBalance> {
    let mut now = BTreeMap::<BrokerId, BrokerLoad>::new();
    for part in &draft.parts {
        for (position, id) in part.state.original().iter().enumerate() {
            add(now.entry(*id).or_default(), part.load, position == 0);
        }
    }

    let brokers = draft.loads().map(|(id, after)| {
        let broker = draft.image.broker(id);
        let now = now.get(&id).copied().unwrap_or_default();
        // The planner's capacity follows a shrinking disk with a delay, but a full one has no space beyond its replicas.
        let is_full = broker.is_some_and(|broker| broker.impairment == Some(Impairment::Full));
        let capacity_bytes =
            draft.layout.disk(id).map(|disk| if is_full { now.disk_bytes } else { disk.capacity_bytes });
        BrokerBalance {
            id: id.0,
            rack: broker.and_then(|broker| broker.rack.clone()),
            capacity_bytes,
            now,
            after,
        }
    });
    brokers.collect()
}
