//! Adds and removes brokers.
//!
//! New brokers join by themselves, and then get their `share` of the partitions. If the others have the `space`,
//! leaving brokers are decommissioned together, so that no replica moves twice. Then each in turn is stopped and
//! unregistered, and its claims are deleted.
//!
//! A broker is `joining` until it has first become part of the cluster, `leaving` once the spec no longer has it, and
//! `retired` once it is taken out of its StatefulSet. Its `member` is its registration in the cluster's metadata. A
//! decommission moves all replicas off a broker.

mod share;
mod space;

use k8s_openapi::jiff::SignedDuration;

use super::waiting::{objections, pending, unsettled};
use super::{Action, Broker, Claim, Decision, Delete, Input};
use crate::broker::admin::Maintenance;
use crate::cluster::observed::nodes::unready_node_advice;
use crate::crd::cluster::{OperationKind, Step};
use crate::restart_cause::Cause;

/// If an evicted pod gets the node back, the next attempt waits this long.
const EVICT_AFTER: SignedDuration = SignedDuration::from_mins(1);

pub fn up(input: &Input<'_>) -> Decision {
    let is_founded = input.brokers.iter().any(|b| !b.joining);
    let mut joining = input.brokers.iter().filter(|b| is_founded && b.joining && !b.leaving);
    if let Some(broker) = joining.find_map(|b| unsettled(input, b)) {
        return input.wait(OperationKind::ScaleUp, broker.id, Step::Starting, broker.waits_for);
    }
    let new = input.brokers.iter().find(|b| b.needs_share && !b.leaving);
    let Some(id) = new.map(|b| b.id) else { return Decision::Nothing };
    let wait = |why: Vec<String>| input.wait(OperationKind::ScaleUp, id, Step::Pending, why);
    if let Some(leaving) = input.brokers.iter().find(|b| b.leaving) {
        return wait(vec![format!("broker {} is being removed", leaving.id)]);
    }
    if let Some(why) = why_not_all_in_service(input) {
        return wait(why);
    }
    match &input.spread {
        None => wait(vec!["not all brokers are registered yet".to_string()]),
        Some(Err(why)) => wait(vec![why.clone()]),
        Some(Ok(spread)) => share::decide(input, id, spread),
    }
}

/// Why not all brokers that stay are in service, apart from those that wait for the node of a leaving broker.
pub fn why_not_all_in_service(input: &Input<'_>) -> Option<Vec<String>> {
    let drained = input.brokers.iter().find(|b| b.is_draining() && b.is_ready());
    let mut staying = input.brokers.iter().filter(|b| !b.leaving && !input.is_displaced(b));
    let down = staying.find_map(|b| unsettled(input, b));
    down.map(|broker| broker.waits_for)
        .or(drained.map(|b| vec![format!("broker {} is being restarted", b.id)]))
}

/// The next step of a scale-down, or what it waits for. If the spec has a decommissioning broker again, the step is to
/// cancel its decommission. `Nothing` if no broker leaves.
pub fn down(input: &Input<'_>) -> Decision {
    // The pool was enlarged again before this broker had left.
    if let Some(staying) = input.brokers.iter().find(|b| b.is_decommissioning() && !b.leaving) {
        return input.act(
            OperationKind::ScaleUp,
            staying.id,
            Step::Rebalancing,
            Action::Undo(Maintenance::Decommission),
        );
    }

    // A StatefulSet removes its highest ordinal first.
    let leaving = || input.brokers.iter().rev().filter(|b| b.leaving);
    let Some(last) = leaving().next() else { return Decision::Nothing };
    if input.brokers.iter().all(|b| b.joining) {
        let why = "the cluster has not been bootstrapped yet: its first broker has to start. \
                   If it cannot start, delete the cluster and its claims, and apply it again";
        return input.wait(OperationKind::ScaleDown, last.id, Step::Blocked, vec![why.to_string()]);
    }
    if !input.has_view {
        return input.wait(
            OperationKind::ScaleDown,
            last.id,
            Step::Pending,
            vec!["no broker responds to the operator".to_string()],
        );
    }

    // All leaving brokers are emptied before one is retired. A broker that is already retired is removed as soon as it is
    // empty. `pending` returns `None` only if the decommission is known to be done.
    let is_empty = |b: &Broker| b.member.is_none() || (b.is_decommissioning() && pending(b).is_none());
    if let Some(retired) = leaving().find(|b| b.retired && is_empty(b)) {
        return remove(input, retired);
    }
    if let Some(next) = leaving().find(|b| b.member.is_some() && !b.is_decommissioning()) {
        return decommission(input, next);
    }
    if let Some(moving) = leaving().find(|b| !is_empty(b)) {
        let mut why = pending(moving).unwrap_or_default();
        why.extend(moving.is_fenced().then(|| stopped_broker_advice(input, moving)));
        let wait = || input.wait(OperationKind::ScaleDown, moving.id, Step::Decommissioning, why);
        // The moves may depend on a broker that cannot run until a leaving one has freed its node. `evict` stops that
        // leaving broker before it is empty, if this is safe.
        return leaving().find_map(|broker| evict(input, broker)).unwrap_or_else(wait);
    }

    retire(input, last)
}

/// Stops a broker without replicas, by marking its data claim.
fn retire(input: &Input<'_>, broker: &Broker) -> Decision {
    // This comes before the stop, so that a user can still read the files in the broker's pod.
    if let Some(why) = broker.why_set_aside_stays() {
        return input.wait(OperationKind::ScaleDown, broker.id, Step::Blocked, vec![why]);
    }
    let wait = |why: Vec<String>| input.wait(OperationKind::ScaleDown, broker.id, Step::Pending, why);
    if let Some(why) = why_not_all_in_service(input).filter(|_| broker.is_ready()) {
        return wait(why);
    }

    match broker.claims.first() {
        Some(claim) => {
            input.act(OperationKind::ScaleDown, broker.id, Step::Stopping, Action::Retire(claim.clone()))
        }
        None => wait(vec![format!("pod {} has no PersistentVolumeClaim yet", broker.pod_name)]),
    }
}

/// What a user can do about a leaving broker that is not running.
fn stopped_broker_advice(input: &Input<'_>, broker: &Broker) -> String {
    let running = input.brokers.iter().find(|b| b.is_ready() && !b.is_fenced());
    let id = broker.id;
    let pod = running.map_or("POD", |b| &b.pod_name);
    format!(
        "broker {id} is not running: if no other broker has its records, start it, or see which records would be lost with \
         `kubectl exec {pod} -- chronik cluster give-up --broker {id}`"
    )
}

/// Stops a leaving broker, if another broker needs its node. Its replicas may have no other broker to go to.
fn evict(input: &Input<'_>, broker: &Broker) -> Option<Decision> {
    let answer = broker.pre_restart.as_ref()?.as_ref().ok()?;
    // A broker that is stopping may still count as in sync.
    let is_known = |b: &Broker| b.is_ready() || b.member.as_ref().is_none_or(|member| member.fenced);
    // The evicted broker cannot start again, so nothing may depend on it.
    let is_safe = broker.is_ready()
        && objections(answer).is_none()
        && answer.unavoidable.is_empty()
        && input.brokers.iter().all(is_known)
        && why_not_all_in_service(input).is_none();
    free_node(input, broker, OperationKind::ScaleDown, Cause::Evicted).filter(|_| is_safe)
}

/// Stops a broker without records that has not joined, because it is on the node of one that the cluster needs.
pub fn evict_joining(input: &Input<'_>) -> Decision {
    let mut stuck = input.brokers.iter().filter(|b| (b.joining || b.awaits_new_disk) && !b.is_ready());
    let evicted = stuck.find_map(|broker| {
        let kind = if broker.joining { OperationKind::ScaleUp } else { OperationKind::ReplaceDisk };
        free_node(input, broker, kind, Cause::Broken)
    });
    evicted.unwrap_or(Decision::Nothing)
}

fn free_node(input: &Input<'_>, broker: &Broker, kind: OperationKind, cause: Cause) -> Option<Decision> {
    // Two brokers with new disks would take the node from each other in turn. One that leaves counts only if the quorum needs it.
    let has_priority = |b: &Broker| {
        let is_needed = !b.leaving || (broker.awaits_new_disk && !input.has_quorum);
        is_needed && !b.joining && (b.has_disk || !broker.awaits_new_disk)
    };
    let displaced = input.brokers.iter().find(|b| has_priority(b) && b.displaced_by.contains(&broker.id))?;
    let pod = broker.pod.as_ref().filter(|pod| !pod.terminating && broker.at_risk.is_none())?;
    (input.now.duration_since(pod.created?) >= EVICT_AFTER).then(|| {
        Decision::Delete(Delete {
            pod: pod.name.clone(),
            uid: pod.uid.clone(),
            claim: broker.claim_to_mark(),
            cause,
            why: format!("broker {} needs its node", displaced.id),
            unavoidable: Vec::new(),
            forced: false,
            operation: input.operation(
                kind,
                broker.id,
                Step::Stopping,
                vec![format!("pod {} is terminating", pod.name)],
            ),
        })
    })
}

/// Whether a broker can take replicas of those that leave.
fn takes_replicas(broker: &Broker) -> bool {
    !broker.leaving && broker.holds_partitions && broker.member.as_ref().is_none_or(|member| !member.cordoned)
}

/// Begins to move the replicas off a broker, if the brokers that stay are enough, in service, and have the space.
fn decommission(input: &Input<'_>, broker: &Broker) -> Decision {
    let wait = |step: Step, why: String| input.wait(OperationKind::ScaleDown, broker.id, step, vec![why]);
    let staying = input.brokers.iter().filter(|b| takes_replicas(b)).count();
    // `widest_topic` is the topic with the highest replication factor. Each of its replicas needs a broker of its own.
    if let Some(Ok(Some((topic, factor)))) = &input.widest_topic
        && *factor > staying
    {
        let why = format!(
            "topic {topic} has {factor} replicas, but only {staying} of the brokers would be left and not \
             cordoned: lower its replication factor, or raise replicas of the pool again"
        );
        return wait(Step::Blocked, why);
    }

    if let Some(mut why) = why_not_all_in_service(input) {
        // A broker that only waits for the node of a leaving one (`is_displaced`) does not hold up the scale-down.
        let is_dead = |b: &&Broker| !b.leaving && b.is_fenced() && !input.is_displaced(b);
        if let Some(dead) = input.brokers.iter().find(is_dead) {
            why.push(format!(
                "scaling down removes the highest ids, not broker {}, which is down: \
                 it has to run first, on another node if its own is lost",
                dead.id
            ));
        }
        return input.wait(OperationKind::ScaleDown, broker.id, Step::Pending, why);
    }

    // The check of the replication factor above was skipped if the topics could not be read.
    match &input.widest_topic {
        Some(Ok(_)) => (),
        Some(Err(why)) => return wait(Step::Pending, why.clone()),
        None => return wait(Step::Pending, "the topics have not been read yet".to_string()),
    }

    // `Decision::refused` is a blocked wait like the one above, with advice added. That advice also marks the wait as a
    // refusal for the module `space`.
    match space::shortage(input, broker) {
        Some(why) => Decision::refused(
            &input.operation(OperationKind::ScaleDown, broker.id, Step::Blocked, Vec::new()),
            why,
        ),
        None => input.act(
            OperationKind::ScaleDown,
            broker.id,
            Step::Decommissioning,
            Action::Begin(Maintenance::Decommission),
        ),
    }
}

/// Removes what is left of a broker without replicas.
fn remove(input: &Input<'_>, broker: &Broker) -> Decision {
    let wait = |step: Step, why: String| input.wait(OperationKind::ScaleDown, broker.id, step, vec![why]);
    if let Some(pod) = &broker.pod {
        let node = pod.node.as_ref().map(|node| format!(" on node {node}")).unwrap_or_default();
        let mut why = vec![format!("pod {}{node} has not terminated yet", pod.name)];
        why.extend(pod.node.as_deref().filter(|_| broker.is_node_down).map(unready_node_advice));
        return input.wait(OperationKind::ScaleDown, broker.id, Step::Stopping, why);
    }
    // The data claim goes last, since it records that the broker is retired.
    let claims: Vec<Claim> = broker.claims.iter().rev().filter(|claim| !claim.deleting).cloned().collect();
    match &broker.member {
        Some(member) if member.fenced => {
            input.act(OperationKind::ScaleDown, broker.id, Step::Removing, Action::Unregister)
        }
        Some(_) => wait(
            Step::Stopping,
            format!("the controller has not fenced the stopped broker {} yet", broker.id),
        ),
        None if claims.is_empty() => {
            wait(Step::Removing, format!("the claims of pod {} are being deleted", broker.pod_name))
        }
        None => match broker.why_set_aside_stays() {
            Some(why) => wait(Step::Blocked, why),
            None => {
                input.act(OperationKind::ScaleDown, broker.id, Step::Removing, Action::DeleteClaims(claims))
            }
        },
    }
}
