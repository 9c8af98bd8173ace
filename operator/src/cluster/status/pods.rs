//! Why the pod of a broker does not run, and whether a user has to do something about that.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::problem::Problem;
use super::{Input, POD_REFUSED, Why};
use crate::cluster::names::{self, STOPPED_POD};
use crate::cluster::observed::facts::{
    NotRunning, PodFacts, readiness_changed, recorded_disk, sidecar_unready_since,
};
use crate::cluster::observed::next_pod::NextPod;
use crate::cluster::observed::successor::is_default;
use crate::cluster::observed::{displacement, disposable, marks, nodes, references, replacement};
use crate::crd::cluster::{Operation, OperationKind, Pool, Step};

/// How long a running sidecar may be unready, or a new pod without its claims or its seccomp profile, until a user has to look at it.
const SETTLING_MAX: SignedDuration = SignedDuration::from_mins(1);

/// Why the pod of a broker is missing, does not run or is not ready, or could not be replaced.
pub fn pod_problems(input: &Input<'_>, pool: &Pool, id: i32) -> Vec<Problem> {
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
            Some(_) if why.starts_with(references::NEEDS) => {
                "is kept as it is, because the next one could not start"
            }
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
pub fn has_unusable_disk(input: &Input<'_>, id: i32) -> bool {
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

/// Whether a broker with new disposable volumes has yet to start. It may take an autoscaler minutes to add its node.
pub fn awaits_new_node(input: &Input<'_>, id: i32) -> bool {
    let Some(pool) = names::brokers(input.cluster).remove(&id) else { return false };
    let is_starting = |one: &Operation| {
        (one.kind, one.broker_id, one.step) == (OperationKind::ReplaceDisk, id, Step::Starting)
    };
    pool.storage.disposable
        && input.operations().any(is_starting)
        && recorded_disk(input.names, input.facts, pool, id).is_none()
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
    if marks::are_created_together(input.names, input.facts, pool, id) {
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
        let mut advice =
            format!(" Its volume is on the cordoned node {node}: it starts after `kubectl uncordon {node}`");
        if pool.storage.disposable && marks::is_stopped_by_operator(input.names, input.facts, pool, id) {
            let claim = input.names.data_claim(&pool.name, id);
            advice.push_str(&format!(
                ". The operator has restarted it, which is no drain. To give it a new disk instead, run \
                 `kubectl annotate pvc {claim} {STOPPED_POD}-`"
            ));
        }
        advice
    } else if let Some(advice) = why_node_taken(input, id) {
        advice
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

/// The advice for a broker with records if another one is on the only node where it can run.
fn why_node_taken(input: &Input<'_>, id: i32) -> Option<String> {
    let pool = names::brokers(input.cluster).remove(&id)?;
    recorded_disk(input.names, input.facts, pool, id)?;
    let pod = NextPod { cluster: input.cluster, names: input.names, facts: input.facts, pool, broker: id };
    let [other] = displacement::displaced_by(&pod)[..] else { return None };
    if ![id, other].iter().all(|id| input.members.wanted.contains(id)) {
        return None;
    }

    let is_removable = other > id || names::broker_ids(pool).all(|own| own != other);
    let remedy = if is_removable {
        format!("lower replicas until broker {other} is removed, or replace the disk of one of the two")
    } else {
        "replace the disk of one of the two".to_string()
    };
    Some(format!(" Broker {other} has taken its node: {remedy}"))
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
