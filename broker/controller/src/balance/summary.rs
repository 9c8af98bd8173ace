//! Turns a draft into the plan that people see, with the reasons for what it leaves unbalanced.

use std::collections::BTreeMap;

use chronik_core::balance::{
    BalancePlan, BrokerBalance, BrokerLoad, DISK_LIMIT_PERCENT, DISK_TARGET_PERCENT, PlannedMove,
};
use chronik_core::setting;
use chronik_core::units::readable;
use chronik_protocol::ids::BrokerId;

use super::draft::{Draft, add, throttle};
use super::goals::{BUSY_PERCENT, Goals, LEADER_TRAFFIC, WRITES, returns_to_preferred_leaders};

/// `blocker` is the reason why no moves were planned.
pub fn of(draft: &Draft<'_>, goals: &Goals, blocker: Option<String>) -> BalancePlan {
    let (mut moves, mut incoming) = (Vec::new(), BTreeMap::<BrokerId, u64>::new());
    for (&at, &goal) in &draft.changed {
        let (part, (topic, to)) = (&draft.parts[at], &draft.targets[at]);
        let one = PlannedMove {
            topic: topic.to_string(),
            partition: part.number,
            from: part.state.replicas.clone(),
            to: to.clone(),
            bytes_to_copy: 0,
            goal,
        };
        one.added().for_each(|id| *incoming.entry(id).or_default() += part.load.bytes);
        moves.push(PlannedMove { bytes_to_copy: one.added().count() as u64 * part.load.bytes, ..one });
    }
    moves.sort_by_key(|one| (one.goal, std::cmp::Reverse(one.bytes_to_copy)));
    let mut now = BTreeMap::<BrokerId, BrokerLoad>::new();
    for part in &draft.parts {
        for (position, id) in part.state.original().iter().enumerate() {
            add(now.entry(*id).or_default(), part.load, position == 0);
        }
    }
    let brokers = draft.loads().map(|(id, after)| BrokerBalance {
        id: id.0,
        rack: draft.image.broker(id).and_then(|broker| broker.rack.clone()),
        capacity_bytes: draft.layout.disk(id).map(|disk| disk.capacity_bytes),
        now: now.get(&id).copied().unwrap_or_default(),
        after,
    });
    BalancePlan {
        mode: setting!("chronik.balance").value(draft.image).to_string(),
        brokers: brokers.collect(),
        move_count: moves.len(),
        moves,
        is_partial: draft.is_at_move_limit(),
        bytes_to_copy: incoming.values().sum(),
        seconds: incoming
            .iter()
            .map(|(id, bytes)| bytes.div_ceil(throttle(draft.image, *id)))
            .max()
            .unwrap_or(0),
        moving: draft.parts.iter().filter(|part| part.state.reassignment.is_some()).count(),
        is_blocked: blocker.is_some(),
        obstacles: blocker.map_or_else(|| obstacles(draft, goals), |why| vec![why]),
        waiting_seconds: 0,
    }
}

fn obstacles(draft: &Draft<'_>, goals: &Goals) -> Vec<String> {
    if draft.is_at_move_limit() {
        return Vec::new();
    }
    let overloaded = draft.overloaded.iter().map(|(id, rate)| {
        let (rate, throttle) = (readable(*rate), readable(throttle(draft.image, *id)));
        format!("The moves to broker {id} cannot catch up: their partitions are written at {rate}/s, and it copies {throttle}/s. Raise chronik.reassignment.bytes.per.second, or cancel them.")
    });
    let full = draft.fuller_than(DISK_LIMIT_PERCENT).into_iter().map(|id| full_disk(draft, id));
    let mut found = Vec::from_iter(overloaded.chain(full));
    if !draft.image.usage().has_rates() {
        found.push(
            "Traffic is not balanced yet, because a broker has only just begun to measure it.".to_string(),
        );
        return found;
    }
    let limit = draft.rate_limit(LEADER_TRAFFIC, BUSY_PERCENT);
    let leaders = draft.loads().filter(|(_, load)| LEADER_TRAFFIC(load) > limit);
    found.extend(leaders.map(|(id, _)| busy_leader(draft, id, limit)));
    let writers = draft.writing_more_than(BUSY_PERCENT).into_iter().filter(|id| goals.busy.contains(id));
    found.extend(writers.map(|id| {
        let percent = percent_above_mean(draft, id, WRITES);
        format!("Broker {id} keeps {percent}% more writes than the mean: {}.", why_replicas_stay(draft, id))
    }));
    found
}

fn percent_above_mean(draft: &Draft<'_>, id: BrokerId, measure: fn(&BrokerLoad) -> u64) -> u64 {
    (measure(&draft.load(id)).saturating_mul(100) / draft.of_mean(measure, 100).max(1)).saturating_sub(100)
}

fn name(draft: &Draft<'_>, at: usize) -> String {
    format!("{}-{}", draft.targets[at].0, draft.parts[at].number)
}

fn full_disk(draft: &Draft<'_>, id: BrokerId) -> String {
    let capacity = draft.layout.disk(id).map_or(0, |disk| disk.capacity_bytes);
    let used = draft.load(id).disk_bytes;
    format!(
        "The disk of broker {id} stays at {}% ({} of {}): {}.",
        used.saturating_mul(100) / capacity.max(1),
        readable(used),
        readable(capacity),
        why_replicas_stay(draft, id)
    )
}

/// The reason why the largest replica of a broker does not move.
fn why_replicas_stay(draft: &Draft<'_>, id: BrokerId) -> String {
    let Some(at) = draft.on(id).max_by_key(|at| draft.parts[*at].load.bytes) else {
        return "it has no replicas".into();
    };
    let (part, (topic, replicas), name) = (&draft.parts[at], &draft.targets[at], name(draft, at));
    let others = draft.layout.alternatives(topic, replicas, id);
    if part.is_fixed && part.state.is_manual {
        format!("{name} was assigned by hand. `chronik cluster rebalance --include-manual` moves it, too")
    } else if part.is_fixed {
        format!("{name} is being reassigned, or has no leader")
    } else if others.is_empty() {
        format!(
            "no other broker can take {name} and keep its replicas on different nodes and racks. Add a broker"
        )
    } else if others.iter().all(|to| part.load.write_rate > draft.incoming_rate_max(*to)) {
        let rate = readable(part.load.write_rate);
        format!(
            "{name} is written at {rate}/s, too fast to be copied. Raise chronik.reassignment.bytes.per.second"
        )
    } else if !others.iter().any(|to| draft.layout.fits(*to, part.load.bytes, DISK_TARGET_PERCENT)) {
        let size = readable(part.load.bytes);
        format!(
            "{name} ({size}) would fill any other broker above {DISK_TARGET_PERCENT}%. Add a broker, or lower the retention"
        )
    } else {
        "its partitions have moved recently, or would overload another broker".to_string()
    }
}

fn busy_leader(draft: &Draft<'_>, id: BrokerId, limit: u64) -> String {
    let led = draft.on(id).filter(|at| draft.targets[*at].1.first() == Some(&id));
    let hottest = led.map(|at| (draft.parts[at].load.leader_rate(), at)).max();
    let why = match hottest {
        Some((rate, at)) if rate > limit => {
            format!(
                "{} alone has {}/s. Spread its records over more partitions",
                name(draft, at),
                readable(rate)
            )
        }
        _ if !returns_to_preferred_leaders(draft) => "auto.leader.rebalance.enable is false".to_string(),
        Some((_, at)) if draft.parts[at].state.is_manual => {
            format!("{} was assigned by hand", name(draft, at))
        }
        _ => "the other replicas of its partitions are as busy, or outside chronik.leader.racks".to_string(),
    };
    format!(
        "Broker {id} keeps {}% more traffic as a leader than the mean: {why}.",
        percent_above_mean(draft, id, LEADER_TRAFFIC)
    )
}
