//! Gives a broker new volumes if the node of its old ones is lost. This is the only step that deletes records, so whatever is
//! unknown is a reason to wait.

use k8s_openapi::jiff::SignedDuration;

use super::waiting::{objections, unsettled};
use super::{Action, Broker, Claim, Decision, Input, LostNode};
use crate::crd::cluster::{OperationKind, Step};

const NO_MAJORITY: &str =
    "the metadata quorum has no majority: bring nodes or brokers back, or run `kubectl chronik recover`";

pub fn decide(input: &Input<'_>) -> Decision {
    // A broker that leaves needs no new disk.
    let staying = input.brokers.iter().filter(|b| !b.leaving);
    let decisions = staying.filter_map(|broker| {
        if let Some(claims) = interrupted(broker) {
            return Some(replace(input, broker, claims));
        }
        let lost = broker.lost.as_ref()?;
        let claims: Vec<Claim> = broker.claims.iter().filter(|claim| !claim.deleting).cloned().collect();
        (!claims.is_empty()).then(|| match check(input, broker, lost) {
            Ok(()) => replace(input, broker, claims),
            Err(Obstacle { step, waits_for }) => {
                input.wait(OperationKind::ReplaceDisk, broker.id, step, waits_for)
            }
        })
    });
    decisions.min_by_key(|decision| !decision.is_step()).unwrap_or(Decision::Nothing)
}

/// The claims that are left because the operator stopped between two deletions. No broker can start with them.
fn interrupted(broker: &Broker) -> Option<Vec<Claim>> {
    let existing = || broker.claims.iter().filter(|claim| !claim.deleting);
    let left = existing()
        .filter(|claim| claim.lost_with.iter().any(|uid| existing().all(|other| other.uid != *uid)));
    let is_down = broker.pod.as_ref().is_none_or(|pod| pod.not_running.is_some());
    let left: Vec<Claim> = left.cloned().collect();
    (!left.is_empty() && is_down).then_some(left)
}

fn replace(input: &Input<'_>, broker: &Broker, claims: Vec<Claim>) -> Decision {
    let pod = broker.pod.as_ref().map(|pod| (pod.name.clone(), pod.uid.clone()));
    input.act(OperationKind::ReplaceDisk, broker.id, Step::Starting, Action::ReplaceDisk { claims, pod })
}

/// Why the volumes cannot be replaced now.
struct Obstacle {
    step: Step,
    waits_for: Vec<String>,
}

impl LostNode {
    /// Fails with an obstacle that goes away by itself.
    fn pending(&self, why: &str) -> Result<(), Obstacle> {
        Err(self.obstacle(Step::Pending, why))
    }

    /// Fails with an obstacle that a user has to remove.
    fn blocked(&self, why: &str) -> Result<(), Obstacle> {
        Err(self.obstacle(Step::Blocked, why))
    }

    fn obstacle(&self, step: Step, why: &str) -> Obstacle {
        Obstacle { step, waits_for: vec![format!("node {} is lost; {why}", self.name)] }
    }
}

/// Checks that the volumes of `broker` can be replaced now. The error is the first obstacle: `pending` if it goes away by
/// itself, `blocked` if a user has to act.
fn check(input: &Input<'_>, broker: &Broker, lost: &LostNode) -> Result<(), Obstacle> {
    let policy = input.on_node_lost;
    if !policy.replace {
        return lost.blocked("bring it back, or set onNodeLost.replace to true");
    }
    // Brokers that are `joining` have never been part of the cluster, so they have no copies of its records.
    let is_alone = input.brokers.iter().all(|other| other.id == broker.id || other.joining);
    if is_alone && !policy.allow_unreplicated_loss {
        return lost.blocked(
            "no other broker has its records: bring the node back, or accept their loss with \
             onNodeLost.allowUnreplicatedLoss",
        );
    }
    // If the broker is alone, the user has accepted the loss of everything, so no majority of the voters has to survive.
    if !is_alone && has_lost_majority(input) {
        return lost.blocked(NO_MAJORITY);
    }

    // A broker that has run (`has_disk`) but is not registered was removed by a recovery or a person. The cluster never
    // accepts its old disk again, so waiting for the node is of no use. Without a quorum, the list of registered brokers
    // may be out of date.
    let is_unregistered = input.has_quorum && broker.has_disk && broker.member.is_none();
    match policy.after.parse::<SignedDuration>().and_then(|after| lost.since.checked_add(after)) {
        Ok(due) if due <= input.now || is_unregistered => (),
        Ok(due) => {
            let why = format!(
                "it has until {due:.0} to come back, before the broker's volumes are replaced \
                 (onNodeLost.after)"
            );
            return lost.pending(&why);
        }
        Err(e) => return lost.blocked(&format!("onNodeLost.after is invalid: {e}")),
    }

    // The broker must be able to start elsewhere.
    if let Some(pod) = broker.pod.as_ref().filter(|pod| pod.node.is_some()) {
        return lost.pending(&format!("Kubernetes has not removed pod {} from it yet", pod.name));
    }
    // `refused` says why Kubernetes would not create a new pod for the broker.
    if let Some(why) = lost.why_no_other_node.as_ref().or(broker.refused.as_ref()) {
        return lost.blocked(why);
    }
    check_other_brokers(input, lost)?;

    // The others need not be asked if there are none, or if the broker is not a member of their cluster. `joining` is
    // only reliable if some broker responds, which a known feature level shows.
    if is_alone || is_unregistered || (broker.joining && input.feature_level.is_some()) {
        return Ok(());
    }
    check_records_survive(input, broker, lost)
}

/// Whether at least half of the voters are on lost nodes.
fn has_lost_majority(input: &Input<'_>) -> bool {
    // A survivor that has restarted without a majority cannot say who votes.
    let votes =
        |b: &&Broker| if input.feature_level.is_some() { b.is_voter() } else { b.may_vote && b.has_disk };
    let voters = || input.brokers.iter().filter(votes);
    let lost_voters = voters().filter(|voter| voter.lost.is_some()).count();
    lost_voters > 0 && lost_voters * 2 >= voters().count()
}

/// Disks are replaced one at a time, and not while another broker is starting or catching up.
fn check_other_brokers(input: &Input<'_>, lost: &LostNode) -> Result<(), Obstacle> {
    // Until the replaced broker has started, the room that it will take on another node still looks free.
    let is_replaced = |other: &&Broker| {
        let are_deleted = !other.claims.is_empty() && other.claims.iter().all(|claim| claim.deleting);
        other.lost.is_some() && !other.leaving && are_deleted
    };
    if let Some(other) = input.brokers.iter().find(is_replaced) {
        return lost.pending(&format!("broker {} gets its new volumes first", other.id));
    }

    let is_busy = |other: &&Broker| {
        let is_ours = input.last.is_some_and(|last| last.broker_id == other.id && last.has_begun());
        let is_awaited =
            other.lost.is_none() && !other.joining && !other.leaving && !input.is_displaced(other);
        is_awaited && (is_ours || !other.has_disk)
    };
    if let Some(other) = input.brokers.iter().filter(is_busy).find_map(|other| unsettled(input, other)) {
        return Err(Obstacle { step: Step::Pending, waits_for: other.waits_for });
    }
    Ok(())
}

/// The other brokers must confirm that no records are lost with this disk.
fn check_records_survive(input: &Input<'_>, broker: &Broker, lost: &LostNode) -> Result<(), Obstacle> {
    if input.feature_level.is_none() {
        return lost.blocked(NO_MAJORITY);
    }

    match &broker.disk_loss {
        Some(Ok(answer)) => match objections(answer) {
            None => Ok(()),
            Some(reasons) => lost.blocked(&format!(
                "the broker's disk cannot be replaced safely ({}): bring the node back, start the other \
                 brokers, or see which records would be lost with `chronik cluster give-up --broker {}`",
                reasons.join("; "),
                broker.id
            )),
        },
        Some(Err(why)) => lost.pending(why),
        None => lost.pending("no broker can check whether others have its records"),
    }
}
