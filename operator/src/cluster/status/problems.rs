//! Finds the problems of a cluster, each with its cause and the next step.

use chronik_logic_data::health::Fault;
use chronik_logic_data::metadata::Impairment;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::{GROWING, Input, POD_REFUSED, Why};
use crate::cluster::apply::live;
use crate::cluster::blocker::Blocker;
use crate::cluster::desired::storage;
use crate::cluster::desired::tier::{guard, restore};
use crate::cluster::names;
use crate::cluster::observed::facts::{
    NotRunning, PodFacts, SharedNode, readiness_changed, recorded_disk, sidecar_unready_since,
};
use crate::cluster::observed::foreign_claims::VOLUME_CONFLICT;
use crate::cluster::observed::next_pod::NextPod;
use crate::cluster::observed::successor::is_default;
use crate::cluster::observed::{displacement, disposable, marks, nodes, racks, replacement};
use crate::cluster::plan::{ConfigVerdict, why_not_stop};
use crate::crd::cluster::{BrokerStatus, Operation, OperationKind, Pool, Step};

/// How long a volume may grow until this counts as a problem.
const GROWTH_MAX: SignedDuration = SignedDuration::from_mins(5);
/// How long a running sidecar may be unready, or a new pod without its claims or its seccomp profile, until a user has to look at it.
const SETTLING_MAX: SignedDuration = SignedDuration::from_mins(1);
/// The StatefulSet controller creates the claims of a pod within this time.
const CREATED_TOGETHER: SignedDuration = SignedDuration::from_secs(5);

/// One problem, for the conditions Ready and Degraded.
pub struct Problem {
    pub reason: &'static str,
    /// The cause and, if a user has to do something, the next step.
    pub message: String,
    /// Whether the cluster is not Ready because of it.
    pub unready: bool,
    /// Whether a user has to do something. Then it is part of the condition Degraded.
    pub needs_action: bool,
}

impl Problem {
    /// Keeps the cluster from being ready, but goes away by itself.
    fn transient(reason: &'static str, message: impl Into<String>) -> Problem {
        Problem { reason, message: message.into(), unready: true, needs_action: false }
    }

    /// Keeps the cluster from being ready until a user does something.
    fn severe(reason: &'static str, message: impl Into<String>) -> Problem {
        Problem { reason, message: message.into(), unready: true, needs_action: true }
    }

    /// The cluster is ready, but a user has to do something.
    fn latent(reason: &'static str, message: impl Into<String>) -> Problem {
        Problem { reason, message: message.into(), unready: false, needs_action: true }
    }
}

/// All problems, the most severe one first.
pub fn problems(input: &Input<'_>, brokers: &[BrokerStatus]) -> Vec<Problem> {
    let mut problems = spec_problems(input);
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
pub const LASTING_BLOCKERS: [&str; 7] = [
    "InvalidConfig",
    "StorageClassMissing",
    "ClusterIdUnknown",
    "ImageTooOld",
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

/// Why the pod of a broker is missing, does not run or is not ready, or could not be replaced.
fn pod_problems(input: &Input<'_>, pool: &Pool, id: i32) -> Vec<Problem> {
    let mut problems = Vec::new();
    let is_lost = nodes::lost(input.names, input.facts, pool, id).is_some() || has_unusable_disk(input, id);
    if is_lost && input.decision.operation().is_some() {
        // The operation's message is more useful than the scheduler's or the broker's.
        return problems;
    }
    if let Some(why) = disposable::why_not_mounted(input.names, input.facts, pool, id) {
        // The broker's own message would advise to discard its records.
        return vec![Problem::severe("DiskNotMounted", why)];
    }

    let name = input.names.pod(&pool.name, id);
    let pod = input.facts.pods.get(&name).map(PodFacts::of);
    problems.extend(pod.as_ref().and_then(|pod| why_not_running(input, id, pod)));
    problems.extend(input.facts.pods.get(&name).and_then(|pod| unready_sidecar(input, pod)));

    if let Some(why) = input.refused.get(&id) {
        let effect = match pod {
            Some(_) => "is kept as it is, because Kubernetes would not create the next one",
            None => "is not created by Kubernetes",
        };
        let message = format!("pod {name} {effect}: {why}{}", replacement::next_step(why));
        // A running pod that matches the spec serves as long as nothing stops it.
        let unready = pod.is_none() || input.template_withheld;
        problems.push(Problem { reason: POD_REFUSED, message, unready, needs_action: true });
    }
    problems
}

/// Whether the disk of a broker is drained, emptied, half replaced or out of reach, rather than lost with its node.
fn has_unusable_disk(input: &Input<'_>, id: i32) -> bool {
    let Input { names, facts, .. } = *input;
    names::brokers(input.cluster).remove(&id).is_some_and(|pool| {
        let node = disposable::drained_node(names, facts, pool, id)
            .or(disposable::emptied_node(names, facts, pool, id));
        let pod = NextPod { cluster: input.cluster, names, facts, pool, broker: id };
        marks::is_half_replaced(names, facts, pool, id)
            || displacement::taken_node(&pod).is_some()
            || (node.is_some() && nodes::lost(names, facts, pool, id).is_none())
    })
}

/// What a user has to look at although the brokers may be ready.
fn latent_problems(input: &Input<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    problems.extend(producers_rejected(input).map(|why| Problem::latent("ProducersRejected", why)));
    problems.extend(record_losses(input));
    problems.extend(broker_faults(input));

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

/// Whether a broker with new disposable volumes has yet to start. It may take an autoscaler minutes to add its node.
pub fn awaits_new_node(input: &Input<'_>, id: i32) -> bool {
    let is_starting = |one: &Operation| {
        (one.kind, one.broker_id, one.step) == (OperationKind::ReplaceDisk, id, Step::Starting)
    };
    input.operations().any(is_starting)
        && names::brokers(input.cluster).get(&id).is_some_and(|pool| pool.storage.disposable)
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

/// Why a broker is not running, if a user may have to do something about it.
fn why_not_running(input: &Input<'_>, id: i32, pod: &PodFacts) -> Option<Problem> {
    let name = &pod.name;
    if let Some(why) = why_node_down(input, pod) {
        let next_step = nodes::unready_node_advice(pod.node.as_ref()?);
        return Some(Problem::severe("NodeNotReady", format!("{name}: {why}; {next_step}")));
    }

    let not_running = pod.not_running.as_ref().filter(|_| !pod.terminating)?;
    let volume = || {
        let (reason, why) = why_volume_pending(input, id)?;
        Some(match reason {
            "StorageClassMissing" => Problem::severe(reason, why),
            _ => Problem::transient(reason, why),
        })
    };

    if let NotRunning::Unschedulable(_) = not_running
        && let Some(why) = why_claims_differ(input, id)
    {
        return Some(Problem::severe("VolumePending", format!("{name}: {why}")));
    }
    match not_running {
        NotRunning::Image(why) => Some(Problem::severe("ImagePull", format!("{name}: {why}"))),
        NotRunning::Failing(why) if awaits_seccomp_profile(input, pod, why) => None,
        NotRunning::Failing(why) => Some(Problem::severe("BrokerFailing", format!("{name}: {why}"))),
        NotRunning::Unschedulable(why) if awaits_new_claim(input, pod, why) => None,
        NotRunning::Unschedulable(_) if awaits_new_node(input, id) => {
            volume().filter(|problem| problem.needs_action)
        }
        NotRunning::Unschedulable(why) => Some(volume().unwrap_or_else(|| {
            // The scheduler's words for volumes that are only bound once their pod has a node.
            let no_volume = ["persistent volumes to bind", "enough free storage"];
            let lacks_volume = no_volume.iter().any(|words| why.contains(words));
            let reason = if lacks_volume { "VolumePending" } else { "Unschedulable" };
            Problem::severe(reason, format!("{name}: {why}{}", scheduling_advice(input, id, why)))
        })),
        NotRunning::Waiting(_) => volume(),
    }
}

/// Why a broker cannot be scheduled of whose claims only one has a volume. That one keeps it from all other nodes.
fn why_claims_differ(input: &Input<'_>, id: i32) -> Option<String> {
    let pool = names::brokers(input.cluster).remove(&id)?;
    let node = nodes::of_volumes(input.names, input.facts, pool, id)?;
    let claims = input.names.claims(pool, id);
    let is_unbound = |name: &&String| {
        input.facts.claims.get(*name).is_some_and(|claim| nodes::volume_name(claim).is_none())
    };
    let unbound = claims.iter().find(is_unbound)?;

    // Claims that were created together get their volumes one after the other.
    let created = || {
        claims
            .iter()
            .filter_map(|name| Some(input.facts.claims.get(name)?.metadata.creation_timestamp.as_ref()?.0))
    };
    if created().max()?.duration_since(created().min()?) < CREATED_TOGETHER {
        return None;
    }
    Some(format!(
        "PersistentVolumeClaim {unbound} has no volume, but its other claim has one on node {node}. Bind its old volume \
         again or, if the other brokers have its records, delete both claims and the pod"
    ))
}

/// The scheduler may learn of a new pod before its claims.
fn awaits_new_claim(input: &Input<'_>, pod: &PodFacts, message: &str) -> bool {
    let is_new = pod.created.is_some_and(|created| input.now.0.duration_since(created) <= SETTLING_MAX);
    let is_replaced = message.contains("not found") || message.contains("is being deleted");
    is_new && message.contains("persistentvolumeclaim") && is_replaced
}

/// On a node that has just started, a pod may be there before the installer of its seccomp profile has run.
fn awaits_seccomp_profile(input: &Input<'_>, pod: &PodFacts, message: &str) -> bool {
    if !message.starts_with("CreateContainerError") || !message.contains("seccomp") {
        return false;
    }
    let node = pod.node.as_ref().and_then(|name| input.facts.nodes.get(name));
    let since = input
        .facts
        .pods
        .get(&pod.name)
        .and_then(readiness_changed)
        .max(node.and_then(nodes::readiness_changed));
    since.is_some_and(|since| input.now.0.duration_since(since) <= SETTLING_MAX)
}

/// The next step for a pod that cannot be scheduled, to be appended to the scheduler's message. Empty if none is known.
fn scheduling_advice(input: &Input<'_>, id: i32, message: &str) -> String {
    let Some(pool) = names::brokers(input.cluster).remove(&id) else { return String::new() };
    let node = nodes::of_volumes(input.names, input.facts, pool, id);
    if let Some(node) = node.filter(|node| nodes::is_cordoned(input.facts, node)) {
        format!(" Its volume is on the cordoned node {node}: it starts after `kubectl uncordon {node}`")
    } else if let Some(other) = taken_by(input, id) {
        format!(" Broker {other} has taken its node: lower replicas until broker {other} is removed")
    } else if pool.brokers_per_node.is_some() && message.contains("topology spread") {
        " Add a node, or raise brokersPerNode".to_string()
    } else if message.contains("anti-affinity") {
        " Add a node, or let brokers share nodes with antiAffinity: Preferred".to_string()
    } else {
        String::new()
    }
}

/// Why the pod of a ready broker is not ready.
fn unready_sidecar(input: &Input<'_>, pod: &Pod) -> Option<Problem> {
    let found = PodFacts::of(pod);
    let why = found.unready_sidecar.as_ref().filter(|_| found.ready && !found.terminating)?;
    let message = format!("{} is left out of the bootstrap Services: {}", found.name, why.message());

    let is_overdue = |since: Timestamp| input.now.0.duration_since(since) > SETTLING_MAX;
    Some(match why {
        NotRunning::Waiting(_) if sidecar_unready_since(pod).is_some_and(is_overdue) => {
            Problem::severe("SidecarNotReady", format!("{message}; see its log and its readiness probe"))
        }
        NotRunning::Waiting(_) => Problem::transient("SidecarNotReady", message),
        _ => Problem::severe("SidecarFailing", message),
    })
}

/// The newer broker on the only node where this one can run.
fn taken_by(input: &Input<'_>, id: i32) -> Option<i32> {
    let pool = names::brokers(input.cluster).remove(&id)?;
    recorded_disk(input.names, input.facts, pool, id)?;
    let pod = NextPod { cluster: input.cluster, names: input.names, facts: input.facts, pool, broker: id };
    let [other] = displacement::displaced_by(&pod)[..] else {
        return None;
    };
    let is_removable = other > id || names::broker_ids(pool).all(|own| own != other);
    (is_removable && [id, other].iter().all(|id| input.members.wanted.contains(id))).then_some(other)
}

/// Why the node of a pod does not run it. Kubernetes still shows the container of a dead node as running.
pub fn why_node_down(input: &Input<'_>, pod: &PodFacts) -> Option<String> {
    if pod.ready && !pod.terminating {
        return None;
    }
    let name = pod.node.as_ref()?;
    let conditions = input.facts.nodes.get(name)?.status.as_ref()?.conditions.as_ref()?;
    let ready = conditions.iter().find(|c| c.type_ == "Ready").filter(|c| c.status != "True")?;
    let why = ready.message.as_deref().or(ready.reason.as_deref()).unwrap_or_default();
    Some(format!("node {name} is not ready: {}", why.trim_end_matches('.')))
}

/// Why a volume of a broker is not bound. A volume that is only bound once its pod has a node is not a problem by
/// itself.
fn why_volume_pending(input: &Input<'_>, id: i32) -> Option<Why> {
    let pool = names::brokers(input.cluster).remove(&id)?;
    input
        .names
        .claims(pool, id)
        .iter()
        .find_map(|name| why_claim_pending(input, name, input.facts.claims.get(name)?))
}

fn why_claim_pending(input: &Input<'_>, name: &str, claim: &PersistentVolumeClaim) -> Option<Why> {
    if claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound") {
        return None;
    }

    let classes = input.facts.storage_classes.as_ref()?;
    let class = match claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref()) {
        // The empty name asks for a volume without a class.
        Some("") => return None,
        Some(class) => class,
        None if classes.values().any(is_default) => return None,
        None => {
            let message = format!("PersistentVolumeClaim {name}: there is no default StorageClass");
            return Some(("StorageClassMissing", message));
        }
    };
    let Some(class) = classes.get(class) else {
        let message = format!("PersistentVolumeClaim {name}: StorageClass {class} does not exist");
        return Some(("StorageClassMissing", message));
    };

    if class.volume_binding_mode.as_deref() != Some("WaitForFirstConsumer") {
        return Some(("VolumePending", format!("PersistentVolumeClaim {name} is not bound to a volume yet")));
    }
    let node = nodes::selected_node(claim)?;
    Some(("VolumePending", format!("PersistentVolumeClaim {name} is waiting for a volume on node {node}")))
}
