//! Finds the problems of a cluster, each with its cause and the next step.

use chronik_logic_data::health::Fault;
use chronik_logic_data::metadata::Impairment;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;

use super::pods::{awaits_new_node, has_unusable_disk, pod_problems};
use super::problem::Problem;
use super::{GROWING, Input, live};
use crate::cluster::blocker::Blocker;
use crate::cluster::desired::storage;
use crate::cluster::desired::tier::{guard, restore};
use crate::cluster::names;
use crate::cluster::observed::facts::{NotRunning, PodFacts, SharedNode, recorded_disk};
use crate::cluster::observed::foreign_claims::VOLUME_CONFLICT;
use crate::cluster::observed::{founding, marks, nodes, racks};
use crate::cluster::plan::{ConfigVerdict, why_not_stop};
use crate::crd::cluster::{BrokerStatus, Operation, OperationKind};

/// How long a volume may grow until this counts as a problem.
const GROWTH_MAX: SignedDuration = SignedDuration::from_mins(5);

/// All problems, the most severe one first.
pub fn problems(input: &Input<'_>, brokers: &[BrokerStatus]) -> Vec<Problem> {
    let mut problems = spec_problems(input);
    // The advice for single brokers and their disks assumes that others have the records.
    if founding::has_lost_all_disks(input.cluster, input.names, input.facts) {
        problems.push(Problem::severe(founding::NO_DISK_LEFT, founding::choices(input.cluster)));
        return problems;
    }
    for operation in input.operations().filter(|operation| operation.is_blocked()) {
        problems.push(Problem::severe(blocked_reason(input, operation), describe(operation)));
    }
    problems.extend(input.facts.shared_nodes.iter().filter_map(|node| blocked_drain(input, node, brokers)));
    problems.extend(held_drain(input, brokers));
    for (id, pool) in names::brokers(input.cluster) {
        problems.extend(pod_problems(input, pool, id));
    }
    if !input.applied.refused.is_empty() {
        let mut why = format!("cannot apply {}", input.applied.refused.join("; "));
        if why.contains("loadBalancerClass") {
            why.push_str("; delete these Services to get new load balancers");
        }
        problems.push(Problem::severe("ApplyRefused", why));
    }

    problems.extend(latent_problems(input));

    let routes = &input.facts.tls_routes;
    let refusal = routes.refusal(input.cluster, input.names);
    problems.extend(refusal.map(|(reason, why)| Problem::severe(reason, why)));
    problems.extend(in_progress(input, brokers));
    let pending = routes.pending(input.cluster, input.names);
    problems.extend(pending.map(|why| Problem::transient("RoutePending", why)));
    problems
}

fn blocked_reason(input: &Input<'_>, operation: &Operation) -> &'static str {
    match operation.kind {
        OperationKind::Roll | OperationKind::Restart | OperationKind::Recreate => "RestartBlocked",
        OperationKind::ReplaceDisk if has_unusable_disk(input, operation.broker_id) => "ReplacementBlocked",
        OperationKind::ReplaceDisk => "NodeLost",
        OperationKind::ScaleDown => "ScaleDownBlocked",
        OperationKind::ScaleUp | OperationKind::ChangeVoters | OperationKind::Unknown => "ApplyRefused",
    }
}

/// The reasons of the [`Blocker`]s that last until a user does something.
pub const LASTING_BLOCKERS: [&str; 6] = [
    "InvalidConfig",
    "StorageClassMissing",
    "ClusterIdUnknown",
    "SecretUnusable",
    VOLUME_CONFLICT,
    guard::IN_USE,
];

/// Why the spec, or a part of it, is not applied.
fn spec_problems(input: &Input<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(Blocker { reason, message }) = input.blocker {
        let problem = if LASTING_BLOCKERS.contains(reason) { Problem::severe } else { Problem::transient };
        problems.push(problem(reason, message));
    }

    problems.extend(paused_without_pods(input).map(|why| Problem::severe("Paused", why)));

    if let ConfigVerdict::Invalid(errors) = input.config_verdict {
        let effect = "the brokers keep their current configuration";
        problems.push(Problem::severe("InvalidConfig", format!("{}; {effect}", errors.join("; "))));
    }
    if let live::Outcome::Refused { settings, .. } = input.live
        && !settings.is_empty()
    {
        problems.push(Problem::severe("InvalidConfig", settings.join("; ")));
    }
    problems
}

/// A StatefulSet that was deleted with its pods is not created again while the cluster is paused.
fn paused_without_pods(Input { cluster, names, facts, blocker, .. }: &Input<'_>) -> Option<String> {
    let is_paused_by_user = cluster.spec.paused && !cluster.annotations().contains_key(names::RECOVERING);
    let brokers = names::brokers(cluster).into_iter().filter(|_| is_paused_by_user && blocker.is_none());
    let missing = brokers.filter(|(id, pool)| !facts.pods.contains_key(&names.pod(&pool.name, id)));
    let set = missing
        .map(|(_, pool)| names.stateful_set(&pool.name))
        .find(|set| !facts.stateful_sets.contains_key(set))?;
    Some(format!("StatefulSet {set} does not exist, so its brokers do not start: set spec.paused to false"))
}

/// What a user has to look at although the brokers may be ready.
fn latent_problems(input: &Input<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    problems.extend(producers_rejected(input).map(|why| Problem::latent("ProducersRejected", why)));
    problems.extend(record_losses(input));
    problems.extend(broker_faults(input));
    problems.extend(input.uncovered_names.iter().map(|why| Problem::latent("CertificateLacksName", why)));

    let spec = &input.cluster.spec;
    problems.extend(guard::unreadable(spec, input.facts).map(|why| Problem::latent("TierMissing", why)));
    if let Some((_, (restore::IGNORED, why))) = restore::outcome(spec, input.facts) {
        problems.push(Problem::latent(restore::IGNORED, why));
    }

    problems.extend(not_grown(input).map(|why| Problem::latent("VolumeCannotGrow", why)));
    if let live::Outcome::Refused { removals, .. } = input.live
        && !removals.is_empty()
    {
        problems.push(Problem::latent("ProfileInUse", removals.join("; ")));
    }
    problems
}

/// A drain that has evicted one broker of a node, and must not evict the others.
fn blocked_drain(input: &Input<'_>, node: &SharedNode, brokers: &[BrokerStatus]) -> Option<Problem> {
    let own = || brokers.iter().filter(|broker| node.brokers.contains(&broker.id));
    let is_half_drained = nodes::is_cordoned(input.facts, &node.name)
        && own().any(|broker| broker.phase == "Pending" && broker.node.is_none())
        && own().any(|broker| broker.phase == "Ready");
    let spec = &input.cluster.spec;
    let reasons = why_not_stop(&node.pre_restart, spec.rollout.unavoidable)
        .filter(|_| is_half_drained && spec.disruption_budget.enabled)?;
    let why = format!(
        "{}, which cannot stop together ({}): end the drain, and run `kubectl uncordon {}`",
        describe_node(node),
        reasons.join("; "),
        node.name
    );
    Some(Problem::severe("DrainBlocked", why))
}

/// A drain that the rules for disposable disks hold back. While a broker is down or is replaced, it merely waits for that.
fn held_drain(input: &Input<'_>, brokers: &[BrokerStatus]) -> Option<Problem> {
    let is_settled = input.decision.operation().is_none_or(|operation| !operation.has_begun())
        && brokers.iter().all(|broker| broker.phase == "Ready");
    let why = input.disks_stay.filter(|_| is_settled && input.cluster.spec.disruption_budget.enabled)?;
    let node =
        brokers.iter().flat_map(|broker| &broker.node).find(|node| nodes::is_cordoned(input.facts, node))?;
    Some(Problem::latent("DrainBlocked", format!("node {node} cannot be drained: {why}")))
}

pub fn describe_node(node: &SharedNode) -> String {
    let ids: Vec<String> = node.brokers.iter().map(i32::to_string).collect();
    format!("node {} has brokers {}", node.name, ids.join(", "))
}

/// Records that are lost, or that would be lost at the next restart.
fn record_losses(input: &Input<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (id, pool) in names::brokers(input.cluster) {
        // The operator's own deletion of a claim is no mistake.
        let at_risk = storage::at_risk(input.names, input.facts, pool, id)
            .filter(|_| !marks::is_half_replaced(input.names, input.facts, pool, id));
        problems.extend(at_risk.map(|why| Problem::latent("VolumeDeleted", why)));
        let Some(answers) = input.facts.answers.get(&id) else { continue };
        let now = answers.identity.as_ref().map(|identity| &identity.disk_uuid);
        if let Some(disk) = recorded_disk(input.names, input.facts, pool, id)
            && now.is_some_and(|now| now != disk)
        {
            let why = format!(
                "broker {id} runs on another disk than the recorded one, {disk}: its volume was replaced or wiped"
            );
            problems.push(Problem::latent("DiskReplaced", why));
        }
    }
    problems
}

/// The faults that a broker's pod does not show.
fn broker_faults(input: &Input<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for id in names::brokers(input.cluster).into_keys() {
        for fault in input.facts.faults(id) {
            let reason = match fault {
                Fault::FencedPartitions(_) => "RecordsLost",
                Fault::Impaired(Impairment::Stalled | Impairment::Outdated) => "BrokerImpaired",
                // A full disk is among the reasons for `ProducersRejected`, and the operator ends drains itself.
                Fault::Impaired(Impairment::Full) | Fault::Drained | Fault::Down | Fault::Silent => continue,
            };
            problems.push(Problem::latent(reason, fault.describe(id)));
        }
    }
    problems
}

/// Why producers get errors although the brokers are ready.
pub fn producers_rejected(input: &Input<'_>) -> Option<String> {
    let answers = input.facts.answers.iter();
    let views = || answers.clone().filter_map(|(id, answers)| Some((id, answers.cluster.as_ref()?)));
    let refused = views().find_map(|(id, cluster)| {
        let why = cluster.produce_refused.as_ref()?;
        Some(format!(
            "broker {id} rejects all records: {why}; increase storage.size, or shorten the retention of topics"
        ))
    });
    refused.or_else(|| {
        let cluster = input.facts.view().filter(|cluster| cluster.partitions.under_min_isr > 0)?;
        let count = cluster.partitions.under_min_isr;
        Some(format!("{count} partitions reject acks=all: too few of their replicas are in sync"))
    })
}

/// Why volumes do not have the size of the spec, if that will not resolve by itself.
fn not_grown(input: &Input<'_>) -> Option<String> {
    let growing = storage::growing(input.cluster, input.names, input.facts);
    let conditions = input.cluster.status.iter().flat_map(|status| &status.conditions);
    let since = conditions
        .filter(|c| c.type_ == "Progressing" && c.status == "True" && c.reason == GROWING)
        .map(|c| c.last_transition_time.0)
        .next();
    let is_stuck = since.is_some_and(|since| input.now.0.duration_since(since) > GROWTH_MAX);
    let stuck = growing.into_iter().filter(|_| is_stuck).map(|why| {
        format!("{why}; see the Events of the claim, and whether the provisioner of its StorageClass works")
    });
    let all: Vec<String> = input.cannot_grow.iter().cloned().chain(stuck).collect();
    Some(all.join("; ")).filter(|why| !why.is_empty())
}

/// The first reason why the cluster is not ready yet, of those that resolve by themselves. `None` if there is none.
fn in_progress(input: &Input<'_>, brokers: &[BrokerStatus]) -> Option<Problem> {
    // A scheduled operation only waits for its maintenance window, and the cluster is ready meanwhile.
    if let Some(operation) = input.decision.operation().filter(|operation| !operation.is_scheduled()) {
        let reason = match operation.kind {
            OperationKind::ReplaceDisk => "ReplacingDisk",
            _ if operation.is_scaling() => "Scaling",
            _ => "Rolling",
        };
        return Some(Problem::transient(reason, describe_waits(input, operation)));
    }

    if !input.applied.waiting.is_empty() {
        let why = format!("waiting to apply {}", input.applied.waiting.join("; "));
        return Some(Problem::transient("Applying", why));
    }

    if let Some(broker) = brokers.iter().find(|b| b.phase != "Ready") {
        let why = broker.message.as_deref().map(|why| format!(": {why}")).unwrap_or_default();
        let what = format!("broker {} is {}{why}", broker.id, broker.phase.to_lowercase());
        let reason = if broker.phase == "Unreachable" { "BrokerUnreachable" } else { "Starting" };
        return Some(Problem::transient(reason, what));
    }

    // `sets_changed`: a StatefulSet has changed since the facts were read, so they do not show yet which pods must
    // restart.
    if input.revision_unknown || input.applied.sets_changed {
        let why = "waiting for the StatefulSet controller to report which pods are outdated";
        return Some(Problem::transient("Rolling", why));
    }
    if let ConfigVerdict::Unknown(why) = input.config_verdict {
        let why = format!("the new configuration could not be checked: {why}");
        return Some(Problem::transient("Rolling", why));
    }

    // Live settings are those that brokers accept without a restart. They are not applied to a paused cluster.
    match input.live {
        live::Outcome::NotAttempted if !input.cluster.spec.paused => Some(Problem::transient(
            "Starting",
            "the live settings and WAL profiles have not been applied yet",
        )),
        live::Outcome::Unreachable(why) => {
            let why = format!("the live settings and WAL profiles could not be applied: {why}");
            Some(Problem::transient("Starting", why))
        }
        _ => None,
    }
}

/// The operation of the decision, what ends its wait for a node, and the scale-down that waits beside it.
fn describe_waits(input: &Input<'_>, operation: &Operation) -> String {
    let mut message = describe(operation);
    let id = operation.broker_id;
    if let Some(pool) = names::brokers(input.cluster).remove(&id).filter(|_| awaits_new_node(input, id)) {
        let pod = input.facts.pods.get(&input.names.pod(&pool.name, id)).map(PodFacts::of);
        if matches!(pod.and_then(|pod| pod.not_running), Some(NotRunning::Unschedulable(_))) {
            message.truncate(message.trim_end_matches('.').len());
            message
                .push_str("; unless an autoscaler does, add a node that fits the pod and can get a volume");
            if racks::added_min_domains(input.cluster, pool).is_some() {
                message.push_str(
                    ", in the broker's rack. To give that rack up, set minDomains in the pool's constraint",
                );
            }
        }
    }

    for other in input.other_waits.iter().filter(|other| other.kind == OperationKind::ScaleDown) {
        message = format!("{message}; {}", describe(other));
    }
    message
}

pub fn describe(operation: &Operation) -> String {
    let waits = operation.blocked_by.join("; ");
    let colon = if waits.is_empty() { "" } else { ": " };
    format!("{} of broker {}, step {}{colon}{waits}", operation.kind, operation.broker_id, operation.step)
}
