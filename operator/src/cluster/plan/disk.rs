//! Gives a broker new volumes if its old ones are lost. This is the only step that deletes records, so whatever is unknown is
//! a reason to wait.
//!
//! The lost node of an ordinary pool may return, and gets time for that. With disposable disks, the brokers' proof that the
//! records are elsewhere replaces that wait.

use k8s_openapi::jiff::SignedDuration;

use super::waiting::{objections, unsettled};
use super::{Action, Broker, Claim, Decision, Input, Loss, LostDisk};
use crate::crd::cluster::{OperationKind, Step};

pub fn decide(input: &Input<'_>) -> Decision {
    // A broker that leaves needs no new disk.
    let staying = input.brokers.iter().filter(|b| !b.leaving);
    let decisions = staying.filter_map(|broker| replace(input, broker, broker.lost.as_ref()?));
    decisions.min_by_key(|decision| !decision.is_step()).unwrap_or(Decision::Nothing)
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

/// Why the volumes cannot be replaced now.
struct Obstacle {
    step: Step,
    waits_for: Vec<String>,
}

impl LostDisk {
    /// Fails with an obstacle that goes away by itself.
    fn pending(&self, why: &str) -> Result<(), Obstacle> {
        Err(self.obstacle(Step::Pending, why))
    }

    /// Fails with an obstacle that a user has to remove.
    fn blocked(&self, why: &str) -> Result<(), Obstacle> {
        Err(self.obstacle(Step::Blocked, why))
    }

    fn obstacle(&self, step: Step, why: &str) -> Obstacle {
        Obstacle { step, waits_for: vec![format!("{}; {why}", self.loss.describe(&self.node))] }
    }

    fn no_majority(&self) -> Result<(), Obstacle> {
        let first =
            if self.loss == Loss::Drained { "uncordon the nodes" } else { "bring nodes or brokers back" };
        self.blocked(&format!(
            "the metadata quorum has no majority: {first} or, if their disks are gone, run `kubectl chronik recover`"
        ))
    }

    /// How a user gets the old disk back.
    fn remedy(&self) -> String {
        match self.loss {
            Loss::NodeLost => "bring the node back".to_string(),
            Loss::Drained => format!("run `kubectl uncordon {}` before the node is deleted", self.node),
            Loss::Emptied => "mount the old disk".to_string(),
            Loss::HalfReplaced => "bind the old volumes again".to_string(),
        }
    }
}

/// Checks that the volumes of `broker` can be replaced now. The error is the first obstacle: `pending` if it goes away by
/// itself, `blocked` if a user has to act.
fn check(input: &Input<'_>, broker: &Broker, lost: &LostDisk) -> Result<(), Obstacle> {
    let policy = input.on_node_lost;
    if !policy.replace {
        return lost.blocked(&format!("{}, or set onNodeLost.replace to true", lost.remedy()));
    }
    // Brokers that are `joining` have never been part of the cluster, so they have no copies of its records.
    let is_alone = input.brokers.iter().all(|other| other.id == broker.id || other.joining);
    if is_alone && lost.loss == Loss::Drained {
        return lost.blocked(&format!("no other broker has its records: {}", lost.remedy()));
    }
    if is_alone && !policy.allow_unreplicated_loss {
        return lost.blocked(&format!(
            "no other broker has its records: {}, or accept their loss with onNodeLost.allowUnreplicatedLoss",
            lost.remedy()
        ));
    }
    // If the broker is alone, the user has accepted the loss of everything, so no majority of the voters has to survive.
    if !is_alone && has_lost_majority(input) {
        return lost.no_majority();
    }

    // A broker that has run (`has_disk`) but is not registered was removed by a recovery or a person. The cluster never
    // accepts its old disk again, so waiting for the node is of no use. Without a quorum, the list of registered brokers
    // may be out of date.
    let is_unregistered = input.has_quorum && broker.has_disk && broker.member.is_none();
    // A replacement that has begun is past these checks, and its disk cannot be used any more.
    if lost.loss != Loss::HalfReplaced {
        if !is_unregistered && !broker.is_disposable {
            check_time(input, lost)?;
        }
        check_new_pod(broker, lost)?;
        check_other_brokers(input, lost)?;
    }

    // The others need not be asked if there are none, or if the broker is not a member of their cluster. `joining` is
    // only reliable if some broker responds, which a known feature level shows.
    if is_alone || is_unregistered || (broker.joining && input.feature_level.is_some()) {
        return Ok(());
    }
    check_records_survive(input, broker, lost)?;
    if lost.loss == Loss::Drained {
        check_min_isr(input, broker, lost)?;
    }
    Ok(())
}

/// A lost node gets the time `onNodeLost.after` to return.
fn check_time(input: &Input<'_>, lost: &LostDisk) -> Result<(), Obstacle> {
    match input.on_node_lost.after.parse::<SignedDuration>().and_then(|after| lost.since.checked_add(after)) {
        Ok(due) if due <= input.now => Ok(()),
        Ok(due) => lost.pending(&format!(
            "it has until {due:.0} to come back, before the broker's volumes are replaced (onNodeLost.after)"
        )),
        Err(e) => lost.blocked(&format!("onNodeLost.after is invalid: {e}")),
    }
}

/// The broker must be able to start again.
fn check_new_pod(broker: &Broker, lost: &LostDisk) -> Result<(), Obstacle> {
    if let Some(pod) = broker.pod.as_ref().filter(|pod| pod.node.is_some() && lost.loss != Loss::Emptied) {
        return lost.pending(&format!("Kubernetes has not removed pod {} from it yet", pod.name));
    }
    // `refused` says why Kubernetes would not create a new pod for the broker.
    if let Some(why) = &broker.refused {
        return lost.blocked(why);
    }

    // An autoscaler adds a node only for a pod that is not tied to the old volumes, so a disposable disk does not wait for one.
    // But a disk that still exists is kept as long as there could be no other.
    let is_kept = lost.loss == Loss::Drained && !lost.gets_new_volumes;
    match lost.why_no_other_node.as_ref().filter(|_| !broker.is_disposable || is_kept) {
        None => Ok(()),
        Some(_) if lost.is_searching => lost.pending("the operator is looking for another node"),
        Some(why) if is_kept => lost.blocked(&format!("{why}, or {}", lost.remedy())),
        Some(why) => lost.blocked(why),
    }
}

/// The disk of a drained node still exists, and is the quickest way back to accepting `acks=all`.
fn check_min_isr(input: &Input<'_>, broker: &Broker, lost: &LostDisk) -> Result<(), Obstacle> {
    if !broker.is_fenced() {
        return lost.pending(&format!("the other brokers still count broker {} as running", broker.id));
    }
    let is_stopping =
        |other: &&Broker| other.pod.as_ref().is_some_and(|pod| pod.terminating) && !other.is_fenced();
    if let Some(other) = input.brokers.iter().find(is_stopping) {
        return lost.pending(&format!("broker {} is stopping, too", other.id));
    }
    match input.under_min_isr {
        0 => Ok(()),
        count => lost.blocked(&format!(
            "{count} partitions have fewer than min.insync.replicas in sync on the other brokers: {}",
            lost.remedy()
        )),
    }
}

/// Whether at least half of the voters have lost their disks.
fn has_lost_majority(input: &Input<'_>) -> bool {
    // A survivor that has restarted without a majority cannot say who votes.
    let votes =
        |b: &&Broker| if input.feature_level.is_some() { b.is_voter() } else { b.may_vote && b.has_disk };
    let voters = || input.brokers.iter().filter(votes);
    let lost_voters = voters().filter(|voter| voter.lost.is_some()).count();
    lost_voters > 0 && lost_voters * 2 >= voters().count()
}

/// Disks are replaced one at a time, and not while another broker is starting or catching up.
fn check_other_brokers(input: &Input<'_>, lost: &LostDisk) -> Result<(), Obstacle> {
    // Until the replaced broker has started, the room that it will take on another node still looks free.
    let is_replaced = |other: &&Broker| {
        !other.leaving && other.lost.as_ref().is_some_and(|lost| lost.loss == Loss::HalfReplaced)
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
fn check_records_survive(input: &Input<'_>, broker: &Broker, lost: &LostDisk) -> Result<(), Obstacle> {
    if input.feature_level.is_none() {
        return lost.no_majority();
    }

    match &broker.disk_loss {
        Some(Ok(answer)) => match objections(answer) {
            None => Ok(()),
            Some(reasons) => lost.blocked(&format!(
                "the broker's disk cannot be replaced safely ({}): {}, start the other brokers, or see \
                 which records would be lost with `chronik cluster give-up --broker {}`",
                reasons.join("; "),
                lost.remedy(),
                broker.id
            )),
        },
        Some(Err(why)) => lost.pending(why),
        None => lost.pending("no broker can check whether others have its records"),
    }
}
