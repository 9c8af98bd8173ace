//! Gives a broker new volumes if its old ones are lost, and follows it until it has caught up. This is the only step that deletes
//! records, and it is never taken without the `checks`.

mod checks;

use self::checks::{Obstacle, check, has_lost_majority, is_alone, no_majority};
use super::LostDisk;
use super::waiting::{Unsettled, unsettled};
use super::{Action, Broker, Claim, Decision, Input, Loss};
use crate::crd::cluster::{OperationKind, Step};

/// A decision for each broker whose disk is lost or being replaced. Those that need a person come first, then those in progress.
pub fn decide(input: &Input<'_>) -> Vec<Decision> {
    // A broker that leaves needs no new disk.
    let staying = || input.brokers.iter().filter(|b| !b.leaving);
    let mut decisions: Vec<Decision> =
        staying().filter_map(|broker| replace(input, broker, broker.lost.as_ref()?)).collect();
    decisions.extend(staying().filter_map(|broker| wait_for_new_disk(input, broker)));

    decisions.sort_by_key(|decision| decision.operation().map(|one| (!one.is_blocked(), !one.has_begun())));
    decisions
}

/// The wait for a broker whose old claims are deleted, until it has caught up. It does not depend on the last operation, so
/// that the loss of a second disk does not make the operator forget the first.
fn wait_for_new_disk(input: &Input<'_>, broker: &Broker) -> Option<Decision> {
    if !is_being_replaced(broker) {
        return None;
    }
    let wait = |step, why| Some(input.wait(OperationKind::ReplaceDisk, broker.id, step, why));
    // Where a disk is lost now, that broker reports it.
    let is_reported = input.brokers.iter().any(|other| other.lost.is_some() && !other.leaving);
    if has_lost_majority(input) && !is_reported && !is_alone(input, broker) {
        return wait(Step::Blocked, vec![no_majority(input)]);
    }

    let Unsettled { step, waits_for, .. } = unsettled(input, broker)?;
    wait(step, waits_for)
}

fn is_being_replaced(broker: &Broker) -> bool {
    match &broker.lost {
        Some(lost) => lost.loss == Loss::HalfReplaced || broker.claims.iter().all(|claim| claim.deleting),
        None => broker.awaits_new_disk || broker.is_copying,
    }
}

/// The next step for a lost disk, or what it waits for. `None` if only Kubernetes has something left to do.
fn replace(input: &Input<'_>, broker: &Broker, lost: &LostDisk) -> Option<Decision> {
    let is_resumed = lost.loss == Loss::HalfReplaced;
    let is_old = |claim: &&Claim| !claim.deleting && (!is_resumed || !claim.replaced_with.is_empty());
    let claims: Vec<Claim> = broker.claims.iter().filter(is_old).cloned().collect();
    // Kubernetes keeps a deleted claim as long as a pod on a node uses it.
    let holding_pod = broker.pod.as_ref().filter(|pod| is_resumed && pod.node.is_some() && !pod.terminating);
    if claims.is_empty() && holding_pod.is_none() {
        return None;
    }

    if let Err(Obstacle { step, waits_for }) = check(input, broker, lost) {
        return Some(input.wait(OperationKind::ReplaceDisk, broker.id, step, waits_for));
    }
    let (pod, why) = (pod_of(broker), lost.loss.describe(&lost.node));
    let action = match claims.first() {
        // A provisioner has to prepare the new disk. Without one, new claims would get no volumes.
        Some(first) if lost.loss == Loss::Emptied && !lost.gets_new_volumes => {
            Action::AcceptEmptyDisk { claim: first.clone(), pod, why }
        }
        _ => Action::ReplaceDisk { claims, pod, why },
    };
    Some(input.act(OperationKind::ReplaceDisk, broker.id, Step::Starting, action))
}

fn pod_of(broker: &Broker) -> Option<(String, String)> {
    broker.pod.as_ref().map(|pod| (pod.name.clone(), pod.uid.clone()))
}
