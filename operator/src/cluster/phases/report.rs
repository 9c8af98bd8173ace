//! Writes the status of the ChronikCluster, and decides when to reconcile it again.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::json;

use super::budget::Budget;
use super::checks::Checked;
use super::secrets;
use crate::cluster::blocker::Blocker;
use crate::cluster::execute::Applied;
use crate::cluster::interface::error_message;
use crate::cluster::plan::Decision;
use crate::cluster::probe::Probe;
use crate::cluster::queries::Survey;
use crate::cluster::snapshot::Snapshot;
use crate::cluster::status::{self, live};
use crate::cluster::write::Write;
use crate::crd::cluster::{LeaseStatus, Operation};
use crate::crd::{ChronikCluster, ChronikClusterStatus, conditions};

/// The results of the phases that run for every cluster.
pub struct Findings {
    pub security: secrets::Outcome,
    /// Why some brokers have no address yet.
    pub unplaced: BTreeMap<i32, String>,
    /// Why the spec is not applied.
    pub blocker: Option<Blocker>,
}

/// How far the cluster has come towards its spec.
pub struct Progress {
    pub checked: Checked,
    pub survey: Survey,
    pub budget: Budget,
    pub applied: Applied,
    pub decision: Decision,
    /// The operations that wait beside that of the decision.
    pub other_waits: Vec<Operation>,
    /// The broker for which a step was attempted.
    pub stepped_broker: Option<i32>,
    pub lease: Option<LeaseStatus>,
    pub live: live::Outcome,
}

impl Progress {
    /// What a pod should run is unknown until the StatefulSet controller has processed the latest template.
    fn is_revision_unknown(&self) -> bool {
        self.survey.brokers.iter().any(|broker| broker.wanted.is_none() && !broker.retired)
    }
}

/// When to reconcile again, if nothing changes before.
pub enum Requeue {
    /// The cluster does not match its spec yet.
    After(Duration),
    /// The cluster matches its spec: reconcile at the resync interval, or when the probe finds that a broker is down.
    Resync(Probe),
    /// The cluster was deleted, or is being deleted.
    Never,
}

impl Requeue {
    /// While an operation is in progress.
    pub const SOON: Requeue = Requeue::After(Duration::from_secs(1));
    /// While a user has to fix something. Changes trigger a reconciliation anyway.
    const LATER: Requeue = Requeue::After(Duration::from_secs(5));
}

pub fn status(
    snapshot: &Snapshot,
    now: Timestamp,
    findings: &Findings,
    progress: &Progress,
) -> ChronikClusterStatus {
    let Progress { checked, survey, budget, .. } = progress;
    status::status(&status::Input {
        now: Time(now),
        cluster: &snapshot.cluster,
        names: &snapshot.names,
        facts: &snapshot.facts,
        members: &snapshot.members,
        blocker: findings.blocker.as_ref(),
        security: findings.security.status.as_ref(),
        uncovered_names: &findings.security.uncovered_names,
        unplaced: &findings.unplaced,
        config_verdict: &checked.config_verdict,
        refused: &checked.refused,
        template_withheld: checked.template_withheld,
        cannot_grow: &checked.volumes.refused,
        disk_copy: survey.disk_copy.as_ref(),
        revision_unknown: progress.is_revision_unknown(),
        disks_stay: budget.disks_stay.as_deref(),
        applied: &progress.applied,
        decision: &progress.decision,
        other_waits: &progress.other_waits,
        lease: progress.lease.as_ref(),
        live: &progress.live,
    })
}

/// Writes the status if it has changed.
pub fn writes(snapshot: &Snapshot, status: &ChronikClusterStatus) -> Vec<Write> {
    if snapshot.cluster.status.as_ref() == Some(status) {
        return Vec::new();
    }
    ready_event(snapshot, status).into_iter().chain([Write::Status(Box::new(status.clone()))]).collect()
}

/// Reports by an Event that the condition Ready has another status or reason than before.
fn ready_event(snapshot: &Snapshot, status: &ChronikClusterStatus) -> Option<Write> {
    let before = snapshot.cluster.status.iter().flat_map(|s| &s.conditions).find(|c| c.type_ == "Ready");
    let now = status.conditions.iter().find(|c| c.type_ == "Ready")?;
    if before.is_some_and(|before| (&before.status, &before.reason) == (&now.status, &now.reason)) {
        return None;
    }
    if status.conditions.iter().any(|c| c.type_ == "Degraded" && c.reason == now.reason) {
        return Some(Write::warning(&now.reason, &now.message));
    }
    // An operation has Events of its own.
    status.operation.is_none().then(|| Write::event(&now.reason, &now.message))
}

/// Reports in the conditions that the cluster cannot be reconciled: its earlier conditions may no longer be true.
pub fn failure(cluster: &ChronikCluster, now: Timestamp, e: &kube::Error) -> Option<Write> {
    let before = cluster.status.as_ref().map(|status| &status.conditions);
    let mut conditions = before.cloned().unwrap_or_default();
    let (now, generation) = (Time(now), cluster.metadata.generation);
    let why = format!("the operator cannot reconcile this cluster: {}", error_message(e));
    conditions::set(&mut conditions, &now, generation, "Ready", false, "ReconcileFailed", why.clone());
    conditions::set(&mut conditions, &now, generation, "Degraded", true, "ReconcileFailed", why);
    (before != Some(&conditions))
        .then(|| Write::MergeStatus { fields: json!({"conditions": conditions}), resource_version: None })
}

pub fn requeue(
    snapshot: &Snapshot,
    findings: &Findings,
    progress: &Progress,
    status: &ChronikClusterStatus,
) -> Requeue {
    let Progress { decision, applied, .. } = progress;
    let settled = decision.operation().is_none_or(Operation::is_scheduled)
        && progress.lease.is_none()
        && findings.security.behind.is_empty()
        && applied.waiting.is_empty()
        && !applied.sets_changed
        && !progress.is_revision_unknown()
        && conditions::is_true(&status.conditions, "Ready");
    if settled {
        return Requeue::Resync(Probe::new(&snapshot.facts));
    }

    let is_held = |operation: &Operation| {
        operation.is_blocked() || (!operation.has_begun() && !progress.checked.refused.is_empty())
    };
    let idle = match decision {
        Decision::Nothing => true,
        Decision::Wait(operation) => is_held(operation),
        Decision::Delete(_) | Decision::Act(..) => false,
    };
    // Released pods have to be protected again as soon as a broker of another node fails.
    let stuck = conditions::is_true(&status.conditions, "Degraded")
        && idle
        && progress.budget.evictions.released_pods.is_empty();
    if stuck { Requeue::LATER } else { Requeue::SOON }
}
