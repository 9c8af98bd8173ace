//! Puts stalled moves, unmet goals and suspended goals into the sentences of a plan.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{BrokerLoad, Goal};
use chronik_logic_data::layout::Conflict;
use chronik_logic_data::link::status::some_of;
use chronik_logic_data::units::readable;

use super::draft::{Draft, LEADER_TRAFFIC, WRITES, throttle};
use super::limits::Reason;
use super::stalls::Stall;
use super::unmet::{Problem, Refusal, Unmet};

fn name(draft: &Draft<'_>, at: usize) -> String {
    format!("{}-{}", draft.targets[at].0, draft.parts[at].number)
}

fn names(draft: &Draft<'_>, partitions: &[usize]) -> String {
    let names: Vec<String> = partitions.iter().map(|at| name(draft, *at)).collect();
    some_of(names.iter().map(String::as_str))
}

fn brokers(ids: impl IntoIterator<Item = BrokerId>) -> String {
    let ids: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    let noun = if ids.len() == 1 { "broker" } else { "brokers" };
    format!("{noun} {}", some_of(ids.iter().map(String::as_str)))
}

fn is_for_leaders(goal: Goal) -> bool {
    matches!(goal, Goal::LeaderTraffic | Goal::LeaderCount)
}

/// One sentence for each cause. Moves that the plan withdraws are named, too.
pub fn of_stalls(draft: &Draft<'_>) -> Vec<String> {
    let mut by_cause = BTreeMap::<(Stall, bool), Vec<usize>>::new();
    for (at, part) in draft.parts.iter().enumerate() {
        if let Some(stall) = part.stall {
            by_cause.entry((stall, draft.changed.contains_key(&at))).or_default().push(at);
        }
    }

    let sentence = |((stall, is_withdrawn), partitions): ((Stall, bool), Vec<usize>)| {
        let (cause, remedy) = of_stall(draft, stall);
        let remedy = if is_withdrawn { "The plan withdraws it" } else { remedy };
        format!("The reassignment of {} makes no progress: {cause}. {remedy}.", names(draft, &partitions))
    };
    by_cause.into_iter().map(sentence).collect()
}

/// The cause, and what a person can do.
fn of_stall(draft: &Draft<'_>, stall: Stall) -> (String, &'static str) {
    const CANCEL: &str = "Run `chronik cluster reassignments --cancel`";
    match stall {
        Stall::Unregistered(id) => (format!("broker {id} is not registered"), CANCEL),
        Stall::DiskFull(id) => (format!("the disk of broker {id} is full"), "Free space there, or cancel it"),
        Stall::OutOfService(id) => {
            (format!("broker {id} is stopped, drained or impaired"), "Bring that broker back, or cancel it")
        }
        Stall::NoLeader => ("there is no leader to copy from".to_string(), "See `chronik cluster status`"),
        Stall::TooFast(id, rate) => {
            let rate = readable(rate);
            let throttle = readable(throttle(draft.image, id));
            (
                format!(
                    "broker {id} cannot catch up, since it copies {throttle}/s while {rate}/s are written"
                ),
                "Raise chronik.reassignment.bytes.per.second, or cancel it",
            )
        }
        Stall::Idle(id) => (
            format!("broker {id} has copied nothing for a long time"),
            "See its log and the throttles, or cancel it",
        ),
    }
}

/// One sentence for each problem and its reasons. Partitions that share both are named together.
pub fn of_unmet<'a>(draft: &Draft<'_>, all: impl Iterator<Item = &'a Unmet>) -> Vec<String> {
    let mut alike = BTreeMap::<(Problem, &[Reason]), (&Unmet, Vec<usize>)>::new();
    for unmet in all {
        let (_, partitions) =
            alike.entry((unmet.problem, &unmet.refusal.reasons)).or_insert((unmet, Vec::new()));
        partitions.extend(unmet.refusal.at);
    }

    let sentence = |(Unmet { problem, refusal, .. }, partitions): (&Unmet, Vec<usize>)| {
        let lasting = refusal.reasons.iter().filter(|reason| **reason != Reason::OtherMoves);
        let (causes, remedies): (Vec<String>, Vec<Option<&str>>) =
            lasting.map(|reason| of_reason(draft, problem.goal(), refusal, *reason)).unzip();
        let remedies: String = remedies.into_iter().flatten().map(|remedy| format!(" {remedy}.")).collect();
        // Only the best of the possible targets is named.
        let others =
            draft.image.brokers().len().saturating_sub(refusal.at.map_or(0, |at| draft.targets[at].1.len()));
        let is_one_of_several = refusal.to.is_some() && others > 1 && !is_for_leaders(problem.goal());
        let concerns_target = refusal.reasons.iter().any(|reason| reason.concerns_target());
        let others =
            if is_one_of_several && concerns_target { " No other broker suits it better." } else { "" };
        format!("{}: {}.{others}{remedies}", of_problem(draft, *problem, &partitions), causes.join(", and "))
    };
    alike.into_values().map(sentence).collect()
}

fn of_problem(draft: &Draft<'_>, problem: Problem, partitions: &[usize]) -> String {
    let partitions = names(draft, partitions);
    match problem {
        Problem::LostReplica(id) => {
            format!("A replica of {partitions} stays on the unregistered broker {id}")
        }
        Problem::Misplaced(Conflict::Node) => format!("Replicas of {partitions} stay on the same node"),
        Problem::Misplaced(Conflict::Rack) => format!("Replicas of {partitions} stay in the same rack"),
        Problem::Misplaced(Conflict::LeaderRacks) => {
            format!("No replica of {partitions} is in chronik.leader.racks")
        }
        Problem::Excess(goal, id) => of_excess(draft, goal, id),
    }
}

fn of_excess(draft: &Draft<'_>, goal: Goal, id: BrokerId) -> String {
    let load = draft.load(id);
    let above_mean = |measure: fn(&BrokerLoad) -> u64| {
        (measure(&load).saturating_mul(100) / draft.of_mean(measure, 100).max(1)).saturating_sub(100)
    };
    match goal {
        Goal::Disk | Goal::Placement => of_disk(draft, id),
        Goal::LeaderTraffic => {
            format!(
                "Broker {id} keeps {}% more traffic as a leader than the mean",
                above_mean(LEADER_TRAFFIC)
            )
        }
        Goal::WriteTraffic => format!("Broker {id} keeps {}% more writes than the mean", above_mean(WRITES)),
        Goal::ReplicaCount => format!("Broker {id} keeps the most replicas ({})", load.replicas),
        Goal::LeaderCount => format!("Broker {id} keeps the most leaderships ({})", load.leaders),
    }
}

fn of_disk(draft: &Draft<'_>, id: BrokerId) -> String {
    let disk = draft.layout.disk(id);
    let sharing = draft.image.usage().sharing_with(id);
    let capacity = disk.map_or(0, |disk| disk.capacity_bytes);
    let (owners, used) = match sharing {
        [] => (brokers([id]), draft.load(id).disk_bytes),
        all => (brokers(all.iter().copied()), disk.map_or(0, |disk| disk.used_bytes)),
    };
    let percent = used.saturating_mul(100) / capacity.max(1);
    format!("The disk of {owners} stays at {percent}% ({} of {})", readable(used), readable(capacity))
}

/// Words for one `reason` why a change for the `goal` is not made: the cause, and advice if a person can do something about it.
/// The `refusal` may name the partition and the broker that would have got it; general words stand in for those that it lacks.
fn of_reason(
    draft: &Draft<'_>,
    goal: Goal,
    refusal: &Refusal,
    reason: Reason,
) -> (String, Option<&'static str>) {
    let partition = refusal.at.map_or_else(|| "what it has".to_string(), |at| name(draft, at));
    let load = refusal.at.map(|at| draft.parts[at].load).unwrap_or_default();
    let target = refusal.to.map_or_else(|| "another broker".to_string(), |to| brokers([to]));

    match reason {
        Reason::Manual => (
            format!("{partition} was assigned by hand"),
            Some("`chronik cluster rebalance --include-manual` plans with it, too"),
        ),
        Reason::Stalled => (format!("the reassignment of {partition} makes no progress"), None),
        Reason::NoLeader => (format!("{partition} has no leader"), None),
        Reason::OutOfSync => (format!("a replica of {partition} is not in sync"), None),
        Reason::Resting => {
            (format!("{partition} has changed recently"), Some("`chronik cluster rebalance` does not wait"))
        }
        Reason::StoreOutage => (
            format!("{partition} is tiered, and a broker cannot use the store"),
            Some("See `chronik tier status`"),
        ),

        Reason::NoBroker if is_for_leaders(goal) => {
            (format!("{partition} has no replica on a broker that leads less"), None)
        }
        Reason::NoBroker => (format!("there is no other broker for {partition}"), Some("Add a broker")),
        Reason::Cordoned => (format!("{target} is cordoned"), None),
        Reason::Impaired => (format!("{target} is impaired"), Some("See `chronik cluster status`")),
        Reason::Conflict(Conflict::LeaderRacks) => (
            format!("{target} is outside the chronik.leader.racks of {partition}"),
            Some("Add a rack to that setting"),
        ),
        Reason::Conflict(Conflict::Node) => {
            (format!("on {target}, {partition} would have two replicas on one node"), Some("Add a node"))
        }
        Reason::Conflict(Conflict::Rack) => (
            format!("on {target}, {partition} would be in fewer racks"),
            Some("Add a broker to the same rack"),
        ),
        Reason::NoSpace(percent) => (
            format!("{partition} ({}) would fill {target} above {percent}%", readable(load.bytes)),
            Some("Add a broker, or lower the retention"),
        ),
        Reason::TooFast => (
            format!("{partition} is written at {}/s, too fast to be copied", readable(load.write_rate)),
            Some("Raise chronik.reassignment.bytes.per.second"),
        ),
        Reason::TargetStalled => (format!("the moves to {target} make no progress"), None),
        Reason::Busy => (format!("with {partition}, {target} would be too busy"), None),
        Reason::OtherMoves => (format!("{partition} waits for other moves"), None),

        Reason::SharedFileSystem => (
            "they share a file system, which balancing does not relieve".to_string(),
            Some("Enlarge it, lower the retention, or reassign partitions by hand"),
        ),
        Reason::LeadersNeverReturn => ("auto.leader.rebalance.enable is false".to_string(), None),
        Reason::HotPartition => (
            format!("{partition} alone has {}/s", readable(load.leader_rate())),
            Some("Spread its records over more partitions"),
        ),
        Reason::NothingWorthMoving => ("its partitions are too small to matter".to_string(), None),
        Reason::TopicSpread => {
            (format!("with {partition}, {target} would have too much of that topic"), None)
        }
    }
}

/// The goals that are suspended because their input is doubtful.
pub fn of_suspended_goals(draft: &Draft<'_>) -> Vec<String> {
    let image = draft.image;
    let usage = image.usage();
    let mut sentences = Vec::new();
    if !usage.has_rates() {
        sentences.push(
            "Traffic is not balanced yet, because a broker has only just begun to measure it.".to_string(),
        );
    }
    if draft.layout.has_partial_racks() {
        let without = image.brokers().values().filter(|broker| broker.rack.is_none());
        let without = brokers(without.map(|broker| broker.broker_id));
        sentences.push(format!("No replica moves for racks, because broker.rack is missing on {without}."));
    }
    if !usage.without_store().is_empty() {
        let without = brokers(usage.without_store().iter().copied());
        sentences.push(format!("Tiered partitions do not move, because {without} cannot use the store."));
    }
    for sharing in usage.shared_file_systems() {
        let sharing = brokers(sharing.iter().copied());
        sentences.push(format!("The disks of {sharing} are not balanced, because they are one file system."));
    }
    sentences
}
