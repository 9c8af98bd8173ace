//! Decides which broker's pod to delete next so that it is recreated, or what to wait for. A pure function of the
//! facts.
//!
//! - One running broker at a time.
//! - An outdated pod whose broker is not running is deleted at once, whatever the state of the others: nothing becomes
//!   unavailable. So a corrected spec always repairs a bad one, even if every broker is down.
//! - Any other pod has to wait until all other brokers are ready and have caught up, the new configuration is known to
//!   be valid, and the brokers report that the restart takes no partition offline unnecessarily. Then its broker is drained.
//! - No running broker is restarted while a pod waits for a node: that pod would take the broker's.
//! - No pod is deleted whose successor could not return to the node, unless the restart is forced.
//! - Volumes are never deleted.

use k8s_openapi::jiff::Timestamp;

use super::waiting::{list_partitions, objections, pending, unsettled};
use super::{Action, Broker, Claim, ConfigVerdict, Decision, Input, Lease, Wanted, window};
use crate::broker::admin::Maintenance;
use crate::cluster::observed::facts::{NotRunning, PodFacts};
use crate::crd::cluster::{Operation, OperationKind, Step, Unavoidable};
use crate::restart_cause::Cause;

#[derive(Clone, Debug, PartialEq)]
pub struct Delete {
    pub pod: String,
    /// Precondition of the deletion, so that a new pod with the same name is not deleted.
    pub uid: String,
    /// Records that the operator has taken the pod from its node, so that this does not count as a drain.
    pub claim: Option<Claim>,
    pub cause: Cause,
    /// The reason, for users.
    pub why: String,
    /// Partitions that are unavailable during the restart, whatever the order of restarts.
    pub unavoidable: Vec<String>,
    /// Whether `restart.force` overrides the brokers' safety check.
    pub forced: bool,
    /// The state of the operation after the deletion.
    pub operation: Operation,
}

/// The next step of a rolling restart.
pub fn decide(input: &Input<'_>) -> Decision {
    let candidates: Vec<Candidate<'_>> =
        input.brokers.iter().filter_map(|broker| candidate(input, broker)).collect();
    if let Some(broken) = broken_candidate(input, &candidates) {
        return broken.replace(input, Urgency::Normal, &[]);
    }

    // The brokers that need no restart, or have had it.
    let others: Vec<&Broker> =
        input.brokers.iter().filter(|b| candidates.iter().all(|c| c.broker.id != b.id)).collect();
    let restarted = wait_for_last_restart(input, &others);
    let Some(next) = next_candidate(input, &candidates) else {
        return restarted.unwrap_or(Decision::Nothing);
    };

    // A forced restart of several brokers still takes them one by one.
    let is_restarting = |b: &&Broker| is_selected(input, b.id) && !b.joining && unsettled(input, b).is_some();
    if next.forced(input) && !(next.pod.ready && others.iter().any(is_restarting)) {
        return next.replace(input, Urgency::Forced, &[]);
    }

    // A new broker may be waiting for this very restart: for its node, or for an address that it can reach.
    let is_running = |b: &Broker| b.pod.as_ref().is_some_and(|pod| pod.not_running.is_none());
    let is_new = |id: i32| {
        input.brokers.iter().any(|b| b.id == id && b.joining && (b.waits_for_node() || is_running(b)))
    };
    if let Some(restarted) = restarted
        && !restarted.operation().is_some_and(|operation| is_new(operation.broker_id))
    {
        return restarted;
    }

    let kind = next.cause.operation_type();
    let id = next.broker.id;
    if let Some(begin) = next.next_window(input) {
        return input.wait(kind, id, Step::Scheduled, vec![format!("the maintenance window at {begin}")]);
    }
    if let Some(why) = &next.broker.no_return {
        return input.wait(kind, id, Step::Blocked, vec![why.clone()]);
    }
    match obstacle_among_others(input, next, &others) {
        Some(waits_for) => input.wait(kind, id, Step::PreRestart, waits_for),
        None => next.restart(input),
    }
}

/// The first restart that is due and needs a person, whatever else [`decide`] waits for.
pub fn blocked(input: &Input<'_>) -> Decision {
    let mut candidates = input.brokers.iter().filter_map(|broker| candidate(input, broker));
    let blocked = candidates.find_map(|one| {
        let why = one
            .broker
            .no_return
            .clone()
            .filter(|_| !one.forced(input) && one.next_window(input).is_none())?;
        Some(input.wait(one.cause.operation_type(), one.broker.id, Step::Blocked, vec![why]))
    });
    blocked.unwrap_or(Decision::Nothing)
}

/// An outdated pod whose broker is not running, and that can be replaced at once.
fn broken_candidate<'c, 'a>(input: &Input<'_>, candidates: &'c [Candidate<'a>]) -> Option<&'c Candidate<'a>> {
    // A crashed broker restarts by itself. Its pod is not replaced while pods of the new template are failing, too.
    let fails =
        |pod: &PodFacts| matches!(pod.not_running, Some(NotRunning::Failing(_) | NotRunning::Image(_)));
    let mut pods = input.brokers.iter().filter_map(|b| b.pod.as_ref().zip(b.wanted.as_ref()));
    let new_pods_fail = pods.any(|(pod, wanted)| outdated(pod, wanted).is_none() && fails(pod));
    let is_spared = |c: &Candidate<'_>| {
        new_pods_fail
            && matches!(c.pod.not_running, Some(NotRunning::Failing(_)))
            && requested(input, c.broker.id, c.pod).is_none()
    };

    candidates
        .iter()
        .find(|candidate| candidate.broken && candidate.broker.no_return.is_none() && !is_spared(candidate))
}

/// The wait for the broker that was restarted last, until it is ready and has caught up.
fn wait_for_last_restart(input: &Input<'_>, others: &[&Broker]) -> Option<Decision> {
    let last = input.last.filter(|last| last.has_begun() && !last.is_scaling())?;
    let broker = others.iter().find(|b| b.id == last.broker_id && !b.retired)?;
    let broker = unsettled(input, broker)?;
    Some(input.wait(last.kind, broker.id, broker.step, broker.waits_for))
}

/// Forced restarts come first, then pods that are not ready, those that can return, a drain that has begun, and restarts that
/// need not wait for a window. The active controller comes last, so that it changes only once.
fn next_candidate<'c, 'a>(input: &Input<'_>, candidates: &'c [Candidate<'a>]) -> Option<&'c Candidate<'a>> {
    candidates.iter().min_by_key(|c| {
        let is_due = c.next_window(input).is_none();
        let is_ready = c.pod.ready && c.pod.unready_sidecar.is_none() && !c.broker.is_copying;
        let is_blocked = c.broker.no_return.is_some();
        (
            !c.forced(input),
            is_ready,
            is_blocked,
            !c.broker.is_draining(),
            !is_due,
            c.broker.controller,
            c.broker.id,
        )
    })
}

/// What the restart of `next` has to wait for at the other brokers.
fn obstacle_among_others(input: &Input<'_>, next: &Candidate<'_>, others: &[&Broker]) -> Option<Vec<String>> {
    // A new broker may be waiting for this very restart.
    let copying = input.brokers.iter().filter(|b| b.is_copying && b.id != next.broker.id && next.pod.ready);
    let mut awaited = others.iter().copied().filter(|b| !b.joining).chain(copying);
    if let Some(broker) = awaited.find_map(|b| unsettled(input, b)) {
        return Some(broker.waits_for);
    }

    // If a bad sidecar reached every pod, the bootstrap Services would lead nowhere.
    let sidecar = |b: &Broker| {
        Some(format!("pod {}: {}", b.pod_name, b.pod.as_ref()?.unready_sidecar.as_ref()?.message()))
    };
    if let Some(why) = others.iter().copied().filter(|b| b.is_ready()).find_map(sidecar) {
        return Some(vec![why]);
    }

    if let Some(pending) = input.brokers.iter().find(|b| b.waits_for_node() && !next.broker.will_share_node) {
        let id = next.broker.id;
        let why = format!(
            "pod {} has no node yet, and could take the node of broker {id}: add a node, \
             or lower replicas until the restart is done",
            pending.pod_name
        );
        return Some(vec![why]);
    }

    let leaving = input.brokers.iter().find(|b| b.is_decommissioning() && next.pod.ready)?;
    Some(vec![format!("broker {} is being removed", leaving.id)])
}

/// Ends the drain of a running broker, unless the decision about restarts needs it.
pub fn undrain(input: &Input<'_>, roll: &Decision) -> Decision {
    let needed =
        roll.operation().filter(|operation| matches!(operation.step, Step::Draining | Step::Stopping));
    let is_needed = |b: &Broker| needed.is_some_and(|operation| operation.broker_id == b.id);
    let Some(broker) = input.brokers.iter().find(|b| b.is_draining() && b.is_ready() && !is_needed(b)) else {
        return Decision::Nothing;
    };
    let last = input.last.filter(|last| last.broker_id == broker.id && !last.is_scaling());
    input.act(
        last.map_or(OperationKind::Roll, |last| last.kind),
        broker.id,
        Step::CatchingUp,
        Action::Undo(Maintenance::Drain),
    )
}

/// A broker whose pod has to be replaced.
struct Candidate<'a> {
    broker: &'a Broker,
    pod: &'a PodFacts,
    cause: Cause,
    why: String,
    /// Whether the broker is not running, so that nothing becomes unavailable.
    broken: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Urgency {
    Normal,
    /// `restart.force` overrides the safety checks.
    Forced,
}

fn candidate<'a>(input: &Input<'_>, broker: &'a Broker) -> Option<Candidate<'a>> {
    let pod = broker.pod.as_ref().filter(|pod| !pod.terminating)?;
    let outdated = broker.wanted.as_ref().and_then(|wanted| outdated(pod, wanted));
    let requested = requested(input, broker.id, pod);
    let (cause, why) = match (outdated, requested) {
        (Some(found), _) => found,
        (None, Some(why)) => (Cause::Requested, why),
        (None, None) if broker.has_outlived_claim => {
            (Cause::Broken, "one of its claims was deleted after it was scheduled".to_string())
        }
        (None, None) => return None,
    };

    let not_running = match &pod.not_running {
        Some(not_running) => Some(not_running.message().to_string()),
        None if !pod.placed && !pod.ready => Some("it has no advertised address".to_string()),
        // Its container has restarted, and has read the new configuration.
        None if !pod.ready
            && broker.waits_for.iter().any(|why| why.contains("a valid advertised-listeners")) =>
        {
            Some("its advertised addresses do not match the new listeners".to_string())
        }
        None if broker.joining && !pod.ready => Some("it has not joined the cluster".to_string()),
        None => None,
    };

    Some(match not_running {
        Some(message) => {
            Candidate { broker, pod, cause: Cause::Broken, why: format!("{why}; {message}"), broken: true }
        }
        None => Candidate { broker, pod, cause, why, broken: false },
    })
}

fn outdated(pod: &PodFacts, wanted: &Wanted) -> Option<(Cause, String)> {
    if pod.revision.as_ref() == Some(&wanted.revision) {
        return None;
    }
    Some(if pod.image.as_ref() != Some(&wanted.image) {
        let from = pod.image.as_deref().unwrap_or("none");
        (Cause::Image, format!("the image changes from {from} to {}", wanted.image))
    } else if pod.config_hash.as_ref() != Some(&wanted.config_hash) {
        (Cause::Config, "the configuration changed".to_string())
    } else {
        (Cause::Config, "the pod template changed".to_string())
    })
}

/// Whether the pod is older than the restart request. A request for a future time is ignored until then: every new pod
/// would be older than it.
fn requested(input: &Input<'_>, broker: i32, pod: &PodFacts) -> Option<String> {
    let restart = input.restart?;
    let created = pod.created?.as_second();
    let at = restart.requested_at.0.as_second();
    let due = is_selected(input, broker) && created < at && at <= input.now.as_second();
    due.then(|| format!("a restart was requested at {}", restart.requested_at.0))
}

fn is_selected(input: &Input<'_>, broker: i32) -> bool {
    input.restart.is_some_and(|restart| restart.broker_ids.is_empty() || restart.broker_ids.contains(&broker))
}

impl Candidate<'_> {
    /// The beginning of the maintenance window that the restart has to wait for.
    fn next_window(&self, input: &Input<'_>) -> Option<Timestamp> {
        let can_wait = self.pod.ready
            && self.pod.unready_sidecar.is_none()
            && !self.broker.is_draining()
            && requested(input, self.broker.id, self.pod).is_none();
        window::next_begin(input.windows, input.now).filter(|_| can_wait)
    }

    /// Drains the broker, and then deletes its pod.
    fn restart(&self, input: &Input<'_>) -> Decision {
        let kind = self.cause.operation_type();
        let id = self.broker.id;
        let step = if self.broker.is_draining() { Step::Draining } else { Step::PreRestart };
        let replace = match self.check_restart(input) {
            Ok(unavoidable) => self.replace(input, Urgency::Normal, &unavoidable),
            Err(blocked_by) => return input.wait(kind, id, step, blocked_by),
        };

        if input.lease == Lease::NotNeeded || !self.pod.ready || matches!(replace, Decision::Wait(_)) {
            return replace;
        }
        if !self.broker.is_draining() {
            return input.act(kind, id, Step::Draining, Action::Begin(Maintenance::Drain));
        }
        pending(self.broker).map_or(replace, |waits_for| input.wait(kind, id, step, waits_for))
    }

    /// `force` only applies to the requested restart, not to one because of other changes.
    fn forced(&self, input: &Input<'_>) -> bool {
        let forced = input.restart.is_some_and(|restart| restart.force);
        forced && requested(input, self.broker.id, self.pod).is_some()
    }

    /// Checks whether this broker can be restarted now. `Ok`: the partitions that unavoidably go offline. `Err`: what
    /// it has to wait for.
    fn check_restart(&self, input: &Input<'_>) -> Result<Vec<String>, Vec<String>> {
        // A broker can only check a configuration for its own version, so the verdict does not hold up a new image.
        let wanted = self.broker.wanted.as_ref();
        let config_changes = wanted.is_some_and(|wanted| {
            self.pod.image.as_ref() == Some(&wanted.image)
                && self.pod.config_hash.as_ref() != Some(&wanted.config_hash)
        });
        match input.config_verdict {
            ConfigVerdict::Invalid(errors) if config_changes => return Err(errors.clone()),
            ConfigVerdict::Unknown(why) if config_changes => {
                return Err(vec![format!("the new configuration could not be checked: {why}")]);
            }
            _ => (),
        }

        if let Some(why) = self.broker.no_address.as_ref().filter(|_| self.pod.ready) {
            return Err(vec![why.clone()]);
        }

        let answer = match &self.broker.pre_restart {
            Some(Ok(answer)) => answer,
            Some(Err(why)) => return Err(vec![why.clone()]),
            None => {
                let why = format!("no broker can check whether it is safe to stop broker {}", self.broker.id);
                return Err(std::iter::once(why).chain(self.broker.waits_for.clone()).collect());
            }
        };
        if let Some(reasons) = objections(answer) {
            return Err(reasons);
        }

        let unavoidable = list_partitions(&answer.unavoidable, answer.unavoidable_count);
        if !unavoidable.is_empty() && input.unavoidable == Unavoidable::Wait {
            let why = "rollout.unavoidable is Wait, and a restart makes partitions unavailable: request it with \
                       restart.force";
            return Err(std::iter::once(why.to_string()).chain(unavoidable).collect());
        }
        Ok(unavoidable)
    }

    /// Deletes the pod, unless there would be no new one or no records for it.
    fn replace(&self, input: &Input<'_>, urgency: Urgency, unavoidable: &[String]) -> Decision {
        let kind = self.cause.operation_type();
        let id = self.broker.id;
        let forced = urgency == Urgency::Forced;
        let at_risk = self.broker.at_risk.clone().filter(|_| !forced);
        if let Some(why) = self.broker.refused.clone().or(at_risk) {
            return input.wait(kind, id, Step::PreRestart, vec![why]);
        }

        let stopping = vec![format!("pod {} is terminating", self.pod.name)];
        Decision::Delete(Delete {
            pod: self.pod.name.clone(),
            uid: self.pod.uid.clone(),
            claim: self.broker.claim_to_mark(),
            cause: self.cause,
            why: self.why.clone(),
            unavoidable: unavoidable.to_vec(),
            forced,
            operation: input.operation(kind, id, Step::Stopping, stopping),
        })
    }
}
