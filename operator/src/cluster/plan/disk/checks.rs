//! What has to hold before the volumes of a broker are replaced. Whatever is unknown is a reason to wait.
//!
//! The lost node of an ordinary pool may return, and gets time for that. With disposable disks, the brokers' proof that the
//! records are elsewhere replaces that wait.

use std::collections::BTreeSet;

use k8s_openapi::jiff::SignedDuration;

use super::is_being_replaced;
use crate::cluster::plan::waiting::{objections, unsettled};
use crate::cluster::plan::{Broker, Input, Loss, LostDisk};
use crate::crd::cluster::Step;

/// Why the volumes cannot be replaced now.
pub struct Obstacle {
    pub step: Step,
    pub waits_for: Vec<String>,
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

    /// Fails with an obstacle that may end when a broker has started with its records. If that one fails, it is reported itself.
    fn unless_starting(&self, input: &Input<'_>, why: &str) -> Result<(), Obstacle> {
        let may_end = input.brokers.iter().any(|other| other.has_disk && other.is_starting());
        if may_end { self.pending(why) } else { self.blocked(why) }
    }

    fn obstacle(&self, step: Step, why: &str) -> Obstacle {
        Obstacle { step, waits_for: vec![format!("{}; {why}", self.loss.describe(&self.node))] }
    }

    /// How a user gets the old disk back.
    fn remedy(&self) -> String {
        match self.loss {
            Loss::NodeLost => "bring the node back".to_string(),
            Loss::Drained => format!("run `kubectl uncordon {}` before the node is deleted", self.node),
            Loss::Emptied => "mount the old disk".to_string(),
            Loss::NodeTaken => "delete its claims and its pod".to_string(),
            Loss::HalfReplaced => "bind the old volumes again".to_string(),
        }
    }
}

/// Checks that the volumes of `broker` can be replaced now. The error is an obstacle that a user has to remove, if there is one.
pub fn check(input: &Input<'_>, broker: &Broker, lost: &LostDisk) -> Result<(), Obstacle> {
    let is_alone = is_alone(input, broker);
    check_policy(input, lost, is_alone)?;
    // If the broker is alone, the user has accepted the loss of everything, so no majority of the voters has to survive.
    if !is_alone && has_lost_majority(input) {
        return lost.blocked(&no_majority(input));
    }

    // A broker that has run (`has_disk`) but is not registered was removed by a recovery or a person. The cluster never
    // accepts its old disk again, so waiting for the node is of no use. Without a quorum, the list of registered brokers
    // may be out of date.
    let is_unregistered = input.has_quorum && broker.has_disk && broker.member.is_none();
    let mut checks = Vec::new();
    // A replacement that has begun is past these checks, and its disk cannot be used any more.
    if !matches!(lost.loss, Loss::HalfReplaced | Loss::NodeTaken) {
        if !is_unregistered && !broker.is_disposable {
            checks.push(check_time(input, lost));
        }
        checks.extend([
            check_old_pod(broker, lost),
            check_new_pod(broker, lost),
            check_other_brokers(input, lost),
        ]);
        checks.extend(
            broker
                .why_set_aside_stays()
                .map(|why| lost.blocked(&format!("{why}. To keep the disk instead, {}", lost.remedy()))),
        );
    }

    // The others need not be asked if there are none, or if the broker is not a member of their cluster. `joining` is
    // only reliable if some broker responds.
    if !(is_alone || is_unregistered || (broker.joining && input.has_view)) {
        if lost.loss == Loss::Drained {
            checks.push(check_min_isr(input, broker, lost));
        }
        checks.push(check_records_survive(input, broker, lost));
    }

    // Of the obstacles for a user, the later ones are the graver.
    let (mut blocked, pending): (Vec<Obstacle>, Vec<Obstacle>) =
        checks.into_iter().filter_map(Result::err).partition(|obstacle| obstacle.step == Step::Blocked);
    blocked.pop().or(pending.into_iter().next()).map_or(Ok(()), Err)
}

/// Brokers that are `joining` have never been part of the cluster, so they have no copies of its records.
pub fn is_alone(input: &Input<'_>, broker: &Broker) -> bool {
    input.brokers.iter().all(|other| other.id == broker.id || other.joining)
}

/// The spec has to allow the replacement.
fn check_policy(input: &Input<'_>, lost: &LostDisk, is_alone: bool) -> Result<(), Obstacle> {
    let policy = input.on_node_lost;
    if !policy.replace {
        return lost.blocked(&format!("{}, or set onNodeLost.replace to true", lost.remedy()));
    }
    if is_alone && lost.loss == Loss::Drained {
        return lost.blocked(&format!("no other broker has its records: {}", lost.remedy()));
    }
    if is_alone && !policy.allow_unreplicated_loss {
        return lost.blocked(&format!(
            "no other broker has its records: {}, or accept their loss with onNodeLost.allowUnreplicatedLoss",
            lost.remedy()
        ));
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

fn check_old_pod(broker: &Broker, lost: &LostDisk) -> Result<(), Obstacle> {
    match broker.pod.as_ref().filter(|pod| pod.node.is_some() && lost.loss != Loss::Emptied) {
        Some(pod) => lost.pending(&format!("Kubernetes has not removed pod {} from it yet", pod.name)),
        None => Ok(()),
    }
}

/// The broker must be able to start again.
fn check_new_pod(broker: &Broker, lost: &LostDisk) -> Result<(), Obstacle> {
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
        count => lost.unless_starting(
            input,
            &format!(
                "{count} partitions have fewer than min.insync.replicas in sync on the other brokers: {}",
                lost.remedy()
            ),
        ),
    }
}

/// Whether at least half of the voters have lost their disks. One with new claims counts until it has started on them.
pub fn has_lost_majority(input: &Input<'_>) -> bool {
    // A survivor that has restarted without a majority cannot say who votes.
    let votes = |b: &&Broker| {
        if input.has_view { b.is_voter() } else { b.may_vote && (b.has_disk || b.awaits_new_disk) }
    };
    let voters = || input.brokers.iter().filter(votes);
    let lost_voters =
        voters().filter(|voter| voter.lost.is_some() || voter.awaits_new_disk || voter.retired).count();
    lost_voters > 0 && lost_voters * 2 >= voters().count()
}

pub fn no_majority(input: &Input<'_>) -> String {
    let lost = input.brokers.iter().filter_map(|broker| broker.lost.as_ref());
    let drained: BTreeSet<&str> =
        lost.filter(|lost| lost.loss == Loss::Drained).map(|lost| &*lost.node).collect();
    let first = if drained.is_empty() {
        "bring nodes or brokers back".to_string()
    } else {
        format!("run `kubectl uncordon {}`", drained.into_iter().collect::<Vec<_>>().join(" "))
    };
    format!(
        "the metadata quorum has no majority: {first} or, if their disks are gone, run `kubectl chronik recover`"
    )
}

/// Disks are replaced one at a time, and not while another broker is starting or catching up. Until a replaced broker has started,
/// the room that it will take on another node still looks free.
fn check_other_brokers(input: &Input<'_>, lost: &LostDisk) -> Result<(), Obstacle> {
    let is_busy = |other: &&Broker| {
        let is_ours = input.last.is_some_and(|last| last.broker_id == other.id && last.has_begun());
        let is_starting = other.lost.is_none() && !other.joining && (is_ours || !other.has_disk);
        (is_starting || is_being_replaced(other)) && !other.leaving && !input.is_displaced(other)
    };
    if let Some(other) = input.brokers.iter().filter(is_busy).find_map(|other| unsettled(input, other)) {
        return lost.pending(&format!(
            "broker {} has to be in service first: {}",
            other.id,
            other.waits_for.join("; ")
        ));
    }
    Ok(())
}

/// The other brokers must confirm that no records are lost with this disk.
fn check_records_survive(input: &Input<'_>, broker: &Broker, lost: &LostDisk) -> Result<(), Obstacle> {
    if !input.has_view {
        return lost.unless_starting(input, &no_majority(input));
    }
    let answer = match &broker.disk_loss {
        Some(Ok(answer)) => answer,
        Some(Err(why)) => return lost.pending(why),
        None => return lost.pending("no broker can check whether others have its records"),
    };

    let Some(reasons) = objections(answer) else { return Ok(()) };
    let why = format!(
        "the broker's disk cannot be replaced safely ({}): {}, start the other brokers, or see which records would \
         be lost with `chronik cluster give-up --broker {}`",
        reasons.join("; "),
        lost.remedy(),
        broker.id
    );
    // A broker with a new disk can restore the quorum, but has no records that the others lack. Until the lost one is fenced, the
    // voters may be electing a controller.
    let is_quorum_recovering = answer.blocking.is_empty()
        && (!broker.is_fenced() || input.brokers.iter().any(|other| other.is_copying || other.is_starting()));
    if is_quorum_recovering { lost.pending(&why) } else { lost.unless_starting(input, &why) }
}
