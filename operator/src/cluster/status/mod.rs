//! Computes the status of a cluster from the observed state and the results of the reconciliation. `problems` and `pods` find what the
//! conditions Ready and Degraded report, and `stalled` gives progress a deadline; `availability` and `redundancy` compute their
//! conditions. Pure functions.

mod availability;
pub mod live;
mod pods;
mod problem;
mod problems;
mod redundancy;
mod stalled;

use std::collections::{BTreeMap, BTreeSet};

use chronik_logic_data::health::Fault;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::ResourceExt;
use pods::why_node_down;
use problem::Problem;
pub use problems::LASTING_BLOCKERS;
use problems::{describe, problems};

use super::blocker::Blocker;
use super::desired::tier::{self, restore};
use super::desired::{address, storage};
use super::execute::Applied;
use super::names::{self, Names};
use super::observed::facts::{Answers, Facts, NotRunning, PodFacts, recorded_disk};
use super::observed::members::Members;
use super::observed::{founding, nodes};
use super::plan::{ConfigVerdict, Decision};
use crate::crd::cluster::{
    BrokerStatus, ChronikClusterStatus, DiskCopy, Engine, LeaseStatus, Listener, ListenerStatus, Operation,
    Pool, SecurityStatus,
};
use crate::crd::{ChronikCluster, conditions};

pub struct Input<'a> {
    pub now: Time,
    pub cluster: &'a ChronikCluster,
    pub names: &'a Names,
    pub facts: &'a Facts,
    pub blocker: Option<&'a Blocker>,
    pub config_verdict: &'a ConfigVerdict,
    /// Why Kubernetes would not create the next pods of some brokers.
    pub refused: &'a BTreeMap<i32, String>,
    /// Whether a changed pod template is not applied because Kubernetes would refuse its pods.
    pub template_withheld: bool,
    pub applied: &'a Applied,
    /// Why some volumes cannot grow.
    pub cannot_grow: &'a [String],
    pub decision: &'a Decision,
    /// The operations that wait beside that of the decision.
    pub other_waits: &'a [Operation],
    pub lease: Option<&'a LeaseStatus>,
    pub security: Option<&'a SecurityStatus>,
    /// Which advertised names the certificates that the user has provided lack.
    pub uncovered_names: &'a [String],
    pub members: &'a Members,
    /// Whether it is not known yet what some pod should run.
    pub revision_unknown: bool,
    pub live: &'a live::Outcome,
    /// Why some brokers have no address yet.
    pub unplaced: &'a BTreeMap<i32, String>,
    /// Why the rules for disposable disks allow no eviction.
    pub disks_stay: Option<&'a str>,
    /// `None` if nothing new is known about it.
    pub disk_copy: Option<&'a DiskCopy>,
}

impl Input<'_> {
    /// All operations, that of the decision first.
    fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.decision.operation().into_iter().chain(self.other_waits)
    }
}

/// The reason of the condition Ready while Kubernetes does not create the pods of the spec.
pub const POD_REFUSED: &str = "PodRefused";
/// Reason and message of a condition.
type Why = (&'static str, String);

/// The new status. Conditions that have not changed keep their transition times.
pub fn status(input: &Input<'_>) -> ChronikClusterStatus {
    let old = input.cluster.status.clone().unwrap_or_default();
    let brokers: Vec<BrokerStatus> =
        names::brokers(input.cluster).into_iter().map(|(id, pool)| broker(input, pool, id)).collect();
    let ready = brokers.iter().filter(|b| b.phase == "Ready").count();
    let engines: BTreeSet<&str> = brokers.iter().filter_map(|b| b.wal_engine.as_deref()).collect();
    let is_active =
        |pool: &&Pool| pool.replicas > 0 || input.members.retired.values().any(|of| of.name == pool.name);
    let active_pools =
        input.cluster.spec.pools.iter().filter(is_active).map(|pool| pool.name.clone()).collect();

    let mut status = ChronikClusterStatus {
        observed_generation: input.cluster.metadata.generation,
        first_broker_id: old
            .first_broker_id
            .or(old.cluster_id.as_ref().map(|_| names::first_broker(input.cluster))),
        founded: old.founded
            || (old.cluster_id.is_some() && founding::has_disk(input.cluster, input.names, input.facts)),
        cluster_id: old.cluster_id,
        replicas: brokers.len().try_into().ok(),
        minimum_sizes: super::desired::storage::minimum_sizes(input.cluster, input.names, input.facts),
        ready: Some(format!("{ready}/{}", brokers.len())),
        wal_engine: Some(engines.into_iter().collect::<Vec<_>>().join(", ")).filter(|e| !e.is_empty()),
        listeners: input.cluster.spec.listeners.iter().map(|one| listener(input, one)).collect(),
        operation: input.decision.operation().cloned(),
        disk_copy: input.disk_copy.cloned().or(old.disk_copy),
        waiting_since: None,
        security: input.security.cloned(),
        lease: input.lease.cloned(),
        default_resources: old.default_resources,
        active_pools,
        conditions: old.conditions,
        brokers,
    };
    set_conditions(input, &mut status);
    status
}

/// Updates all conditions. `status` must already have the new state of the brokers, and still the old conditions.
fn set_conditions(input: &Input<'_>, status: &mut ChronikClusterStatus) {
    let spec = &input.cluster.spec;
    let mut problems = problems(input, &status.brokers);
    status.waiting_since = stalled::apply_deadline(input, &mut problems);
    let wal_engine = wal_engine(input, &status.brokers, &status.conditions);
    let mut set = |kind: &str, is: bool, (reason, message): (&str, String)| {
        let generation = input.cluster.metadata.generation;
        conditions::set(&mut status.conditions, &input.now, generation, kind, is, reason, message);
    };

    let (ready, why) = ready(input, &problems);
    set("Ready", ready, why);
    let (available, why) = availability::condition(input);
    set("Available", available, why);
    let (progressing, (reason, message)) = progressing(input);
    set("Progressing", progressing, (&reason, message));
    let (degraded, why) = degraded(&problems);
    set("Degraded", degraded, why);
    let (applied, why) = config_applied(input);
    set("ConfigApplied", applied, why);
    set("Paused", spec.paused, paused(input));

    // Each of these stays as it is if nothing new is known about it.
    if let Some((is, why)) = redundancy::condition(input) {
        set("Redundant", is, why);
    }
    if let Some((is, why)) = restore::outcome(spec, input.facts) {
        set(restore::CONDITION, is, why);
    }
    let has_tier = tier::is_configured(spec, input.facts);
    if has_tier && let Some((is, why)) = tier::health(input.facts) {
        set(tier::CONDITION, is, why);
    }
    if let Some((is, why)) = wal_engine {
        set("WalEngine", is, why);
    }

    // The conditions of features that are not in use are removed.
    if !has_tier {
        status.conditions.retain(|condition| condition.type_ != tier::CONDITION);
    }
    if !restore::is_requested(spec) {
        status.conditions.retain(|condition| condition.type_ != restore::CONDITION);
    }
}

fn ready(input: &Input<'_>, problems: &[Problem]) -> (bool, Why) {
    if let Some(problem) = problems.iter().find(|problem| problem.unready) {
        return (false, (problem.reason, problem.message.clone()));
    }

    let message = match input.decision.operation() {
        Some(_) => "all brokers are ready; a change waits for the maintenance window",
        None => "all brokers are ready and match the spec",
    };
    (true, ("Ready", message.to_string()))
}

/// The status of one broker. `disk_uuid` is the id that is recorded on its data claim, even if the broker reports another
/// one now. The reported id is only used until one is recorded.
fn broker(input: &Input<'_>, pool: &Pool, id: i32) -> BrokerStatus {
    let pod_name = input.names.pod(&pool.name, id);
    let pod = input.facts.pods.get(&pod_name).map(PodFacts::of);
    let answers = input.facts.answers.get(&id);
    // What the broker reports about itself. `None` if it does not respond.
    let identity = answers.and_then(|a| a.identity.as_ref());

    let lost = nodes::lost(input.names, input.facts, pool, id);
    let (phase, message) = match &lost {
        Some(node) => ("Unreachable", Some(format!("node {node} is lost"))),
        None => phase(input, id, pod.as_ref(), answers),
    };

    // `member` is the broker's registration in the metadata, and `quorum` its role in the metadata quorum. Unless a
    // majority of the voters responds (`has_quorum`), the metadata may be outdated, so neither a controller nor
    // under-replicated partitions are reported.
    let member = input.facts.member(id);
    let has_quorum = input.facts.has_quorum();
    let quorum = member.map(|member| match input.facts.view().and_then(|view| view.controller_id) {
        Some(controller) if controller == id && has_quorum && input.facts.responds(id) => "controller",
        _ if member.voter => "voter",
        _ => "observer",
    });

    // While no broker responds, only the status still knows who had replicas, and in which rack.
    let mut known = input.cluster.status.iter().flat_map(|status| &status.brokers);
    let last = known.find(|known| known.id == id).filter(|_| input.facts.view().is_none());

    BrokerStatus {
        id,
        rack: member.map_or(last.and_then(|last| last.rack.clone()), |member| member.rack.clone()),
        quorum: quorum.map(str::to_string),
        partitions: member.map_or(last.and_then(|last| last.partitions), |member| Some(member.replicas)),
        // The time at which the loss was first noticed is carried over from the previous status.
        node_lost_at: lost.map(|_| nodes::lost_since(input.cluster, id).unwrap_or_else(|| input.now.clone())),
        pod: pod_name,
        node: pod.as_ref().and_then(|pod| pod.node.clone()),
        disk_uuid: recorded_disk(input.names, input.facts, pool, id)
            .cloned()
            .or_else(|| identity.map(|identity| identity.disk_uuid.clone())),
        wal_engine: identity.map(|identity| identity.wal_engine.clone()),
        version: identity.map(|identity| identity.version.clone()),
        commit: identity.map(|identity| identity.commit.clone()).filter(|commit| !commit.is_empty()),
        phase: phase.to_string(),
        message,
        under_replicated: answers
            .filter(|_| has_quorum)
            .and_then(|a| Some(a.cluster.as_ref()?.partitions.under_replicated)),
        config_hash: identity.map(|identity| identity.config_hash.clone()),
    }
}

/// The phase of a broker whose node is not lost, and the reason for it.
fn phase(
    input: &Input<'_>,
    id: i32,
    pod: Option<&PodFacts>,
    answers: Option<&Answers>,
) -> (&'static str, Option<String>) {
    let Some(pod) = pod else { return ("Missing", input.refused.get(&id).cloned()) };
    if let Some(why) = why_node_down(input, pod) {
        return ("Unreachable", Some(why));
    }
    if pod.terminating {
        return ("Stopping", None);
    }

    let faults = input.facts.faults(id);
    match &pod.not_running {
        Some(NotRunning::Unschedulable(why)) => ("Pending", Some(why.clone())),
        Some(NotRunning::Waiting(why)) => ("Pending", Some(why.clone())),
        Some(NotRunning::Image(why) | NotRunning::Failing(why)) => ("Failing", Some(why.clone())),
        // Kubernetes takes far longer to notice a dead node.
        None if pod.ready && faults.contains(&Fault::Down) => {
            ("Unreachable", Some("the other brokers have lost contact with it".to_string()))
        }
        None if pod.ready && answers.is_some() && !input.facts.responds(id) => {
            ("Unreachable", Some("it does not respond to the operator".to_string()))
        }
        None if pod.ready => {
            // Without `answers`, it has not been asked.
            let fault = faults.first().filter(|_| answers.is_some());
            ("Ready", fault.map(|fault| fault.describe(id)))
        }
        None => {
            let own = answers.and_then(|a| a.readiness.as_ref()).map(|r| r.reasons.join("; "));
            let why = input.unplaced.get(&id).cloned().or(own).filter(|why| !why.is_empty());
            ("Starting", why)
        }
    }
}

/// The reason of the condition Progressing while only volumes grow.
const GROWING: &str = "VolumeGrowing";

fn progressing(input: &Input<'_>) -> (bool, (String, String)) {
    let growing = storage::growing(input.cluster, input.names, input.facts);
    match input.decision.operation() {
        Some(operation) => (true, (operation.kind.to_string(), describe(operation))),
        None if growing.is_empty() => {
            (false, ("Idle".to_string(), "no operation is in progress".to_string()))
        }
        None => (true, (GROWING.to_string(), growing.join("; "))),
    }
}

/// Whether a user has to do something.
fn degraded(problems: &[Problem]) -> (bool, Why) {
    let mut found = problems.iter().filter(|problem| problem.needs_action).peekable();
    let Some(reason) = found.peek().map(|problem| problem.reason) else {
        return (false, ("AsExpected", "no action is needed".to_string()));
    };
    (true, (reason, found.map(|problem| problem.message.as_str()).collect::<Vec<_>>().join("; ")))
}

/// The condition ConfigApplied: whether the brokers have the live settings of the spec.
fn config_applied(input: &Input<'_>) -> (bool, Why) {
    match input.live {
        live::Outcome::Applied { .. } if tier::awaits_store(&input.cluster.spec, input.facts) => (
            false,
            ("Rolling", "allTopics is applied when all brokers have restarted with the tier".to_string()),
        ),
        live::Outcome::Applied { kept, .. } if !kept.is_empty() => {
            (true, (live::RETENTION_KEPT, live::describe_kept(kept)))
        }
        live::Outcome::Applied { .. } => {
            (true, ("Applied", "live settings and WAL profiles match the spec".to_string()))
        }
        live::Outcome::Refused { settings, removals, .. } => {
            let reason = if settings.is_empty() { "ProfileInUse" } else { "Refused" };
            let all: Vec<String> = settings.iter().chain(removals).cloned().collect();
            (false, (reason, all.join("; ")))
        }
        live::Outcome::Unreachable(why) => (false, ("BrokerUnreachable", why.clone())),
        live::Outcome::NotAttempted if input.cluster.spec.paused => {
            (false, ("Paused", "not applied while the cluster is paused".to_string()))
        }
        live::Outcome::NotAttempted => match input.blocker {
            Some(blocker) => (false, (blocker.reason, blocker.message.clone())),
            None => (false, ("NoBroker", "no broker is ready".to_string())),
        },
    }
}

fn paused(input: &Input<'_>) -> Why {
    if input.cluster.annotations().contains_key(names::RECOVERING) {
        let why =
            "the brokers are stopped for `kubectl chronik recover`; if that was interrupted, run it again";
        ("Recovering", why.to_string())
    } else if input.cluster.spec.paused {
        ("Paused", "the operator makes no changes until spec.paused is false".to_string())
    } else {
        ("Running", "the operator applies changes of the spec".to_string())
    }
}

/// Whether the requested WAL engine is in use. `None` keeps the condition as it is: while a broker restarts, its engine
/// is unknown, but not changed.
fn wal_engine(input: &Input<'_>, brokers: &[BrokerStatus], before: &[Condition]) -> Option<(bool, Why)> {
    let engines: BTreeSet<&str> = brokers.iter().filter_map(|b| b.wal_engine.as_deref()).collect();
    let required = input.cluster.spec.io.engine == Engine::Required;
    // Brokers that fail for lack of their disks say nothing about the engine.
    let has_disks = !founding::has_lost_all_disks(input.cluster, input.names, input.facts);
    let failing = brokers.iter().find(|b| has_disks && b.phase == "Failing").and_then(|b| b.message.clone());
    if engines.is_empty() {
        if failing.is_none() && before.iter().any(|c| c.type_ == "WalEngine") {
            return None;
        }
        let why = failing.unwrap_or_else(|| "no broker has reported its WAL engine yet".to_string());
        return Some((false, ("Unavailable", why)));
    }
    let reasons = input.facts.answers.values().filter_map(|a| a.identity.as_ref());
    let reasons: BTreeSet<&str> = reasons.map(|i| i.wal_engine_reason.as_str()).collect();
    let message = reasons.into_iter().collect::<Vec<_>>().join("; ");
    Some(match (engines.iter().all(|engine| *engine == "io_uring"), required) {
        (true, _) => (true, ("IoUring", message)),
        (false, true) => (false, ("Unavailable", message)),
        (false, false) => (true, ("Pwrite", message)),
    })
}

fn listener(input: &Input<'_>, listener: &Listener) -> ListenerStatus {
    let bootstrap = address::bootstrap(input.cluster, input.names, input.facts, listener);
    ListenerStatus { name: listener.name.clone(), kind: listener.kind, bootstrap }
}

#[cfg(test)]
mod tests;
