//! Carries out the planner's decision, reports it as an Event, and keeps the disruption lease for as long as it is needed.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;
use reqwest::StatusCode;

use crate::broker::admin::{AdminError, LeaseHolder, Maintenance};
use crate::cluster::execute::{Effect, Executor, WriteError};
use crate::cluster::interface::{Brokers, Change, Endpoint, Kubernetes, Target, is_permanent};
use crate::cluster::plan::{Action, Decision, Delete, Lease};
use crate::cluster::queries::{NO_BROKER, NO_READY_BROKER};
use crate::cluster::snapshot::Snapshot;
use crate::cluster::write::Write;
use crate::context::REPORTER;
use crate::crd::cluster::{LeaseStatus, Operation, Step};
use crate::metrics::Metrics;

/// A step is only taken if the state that it was decided on is not older than this.
const FACTS_AGE_MAX: SignedDuration = SignedDuration::from_secs(15);
/// Long enough for another replica of the operator to take over.
const LEASE_SECONDS: u32 = 90;
/// Each renewal is a record in the metadata log, so a waiting operation renews the lease only at this interval.
const RENEW_AFTER: SignedDuration = SignedDuration::from_secs(20);

/// Takes one step under the disruption lease.
pub struct Actor<'a, K, B> {
    kubernetes: &'a K,
    executor: &'a Executor<'a, K, B>,
    metrics: &'a Metrics,
    snapshot: &'a Snapshot,
    lease: Lease,
    renewed_at: Option<Time>,
}

impl<'a, K: Kubernetes, B: Brokers> Actor<'a, K, B> {
    pub fn new(
        kubernetes: &'a K,
        executor: &'a Executor<'a, K, B>,
        metrics: &'a Metrics,
        snapshot: &'a Snapshot,
        lease: Lease,
    ) -> Actor<'a, K, B> {
        Actor { kubernetes, executor, metrics, snapshot, lease, renewed_at: last_renewal(snapshot) }
    }

    /// Returns the decision and the lease for the status. If a step fails, that is a wait with the error; the next
    /// reconciliation decides again.
    pub async fn carry_out(mut self, mut decision: Decision) -> (Decision, Option<LeaseStatus>) {
        if let Some(operation) = decision.operation().filter(|_| decision.is_step()) {
            if let Err(e) = self.step(&decision).await {
                decision = after_failure(&decision, operation, &e);
            }
        } else if let Err(e) = self.update_lease(decision.keeps_lease()).await {
            // The next reconciliation tries again, and no step is taken without the lease.
            tracing::info!(cluster = self.snapshot.names.cluster, "cannot update the disruption lease: {e}");
        }

        if !decision.is_step() {
            // Recording an Event does not fail.
            _ = self.executor.in_order(wait_event(self.snapshot, decision.operation()).as_slice()).await;
        }
        (decision, lease_status(self.snapshot, &self.lease, self.renewed_at))
    }

    async fn step(&mut self, decision: &Decision) -> Result<(), WriteError> {
        // A renewal with another number means that somebody else may have disrupted a broker since the state was read.
        if decision.needs_lease() && self.lease != Lease::NotNeeded {
            let before = self.lease.clone();
            self.acquire_lease().await?;
            if self.lease != before {
                return Err(waiting("the disruption lease had expired: reading the state again"));
            }
        }
        if self.kubernetes.now().duration_since(self.snapshot.now).abs() > FACTS_AGE_MAX {
            return Err(waiting("the observed state is too old: reading it again"));
        }

        if let Decision::Act(Action::AcquireLease, _) = decision {
            self.acquire_lease().await?;
        }
        let mut has_deleted_pod = false;
        for write in
            call_to_brokers(self.snapshot, decision, &self.lease)?.into_iter().chain(decision.writes())
        {
            let effect = self.executor.perform(&write).await?;
            has_deleted_pod |= effect == Effect::Deleted && write.target().is_some_and(Target::is::<Pod>);
        }

        match decision {
            Decision::Delete(delete) if has_deleted_pod => {
                self.metrics.pod_deleted(delete.cause.label());
                self.executor.in_order(&deletion_events(delete)).await
            }
            Decision::Act(action, operation) => {
                self.executor.in_order(&[action_event(action, operation)]).await
            }
            _ => Ok(()),
        }
    }

    /// The holder is always the same, so an operator that is restarted gets the lease of its predecessor.
    async fn acquire_lease(&mut self) -> Result<(), WriteError> {
        let cluster_uid = self.snapshot.cluster.uid().unwrap_or_default();
        let holder = LeaseHolder { cluster_uid, operation_id: REPORTER.to_string(), ttl: LEASE_SECONDS };
        if let Effect::Leased(number) =
            self.executor.perform(&Write::AcquireLease(endpoint(self.snapshot)?, holder)).await?
        {
            self.lease = Lease::Ours(number);
        }
        // A renewal that changed the status every time would make a failing step trigger its own retry.
        if self.is_renewal_due() {
            self.renewed_at = Some(Time(self.kubernetes.now()));
        }
        Ok(())
    }

    fn is_renewal_due(&self) -> bool {
        self.renewed_at
            .as_ref()
            .is_none_or(|at| self.kubernetes.now().duration_since(at.0).abs() > RENEW_AFTER)
    }

    async fn update_lease(&mut self, keep: bool) -> Result<(), WriteError> {
        match self.lease {
            Lease::Ours(number) if !keep => {
                self.executor.perform(&Write::ReleaseLease(endpoint(self.snapshot)?, number)).await?;
                self.lease = Lease::Free;
            }
            Lease::Ours(_) if self.is_renewal_due() => self.acquire_lease().await?,
            _ => (),
        }
        Ok(())
    }
}

/// When the operator last renewed the lease, according to the status.
pub fn last_renewal(snapshot: &Snapshot) -> Option<Time> {
    snapshot.cluster.status.as_ref()?.lease.as_ref()?.renewed_at.clone()
}

pub fn lease_status(snapshot: &Snapshot, lease: &Lease, renewed_at: Option<Time>) -> Option<LeaseStatus> {
    match lease {
        Lease::Ours(_) => Some(LeaseStatus { holder: REPORTER.to_string(), renewed_at }),
        Lease::Taken(holder) => Some(LeaseStatus { holder: holder.clone(), renewed_at: None }),
        Lease::Unknown(_) => snapshot.cluster.status.as_ref()?.lease.clone(),
        Lease::NotNeeded | Lease::Free => None,
    }
}

fn waiting(why: &str) -> WriteError {
    WriteError::Waiting(why.to_string())
}

fn endpoint(snapshot: &Snapshot) -> Result<Endpoint, WriteError> {
    snapshot.endpoint().ok_or_else(|| waiting(NO_BROKER))
}

/// What a step changes at the brokers. It precedes the step's writes to Kubernetes.
fn call_to_brokers(
    snapshot: &Snapshot,
    decision: &Decision,
    lease: &Lease,
) -> Result<Option<Write>, WriteError> {
    let Decision::Act(action, Operation { broker_id: broker, .. }) = decision else { return Ok(None) };
    let change = match action {
        Action::Begin(what) | Action::Undo(what) => {
            let Lease::Ours(lease) = *lease else {
                return Err(waiting("a drain or a decommission needs the disruption lease"));
            };
            let begin = matches!(action, Action::Begin(_));
            return Ok(Some(Write::Maintain {
                at: endpoint(snapshot)?,
                broker: *broker,
                what: *what,
                begin,
                lease,
            }));
        }
        Action::Unregister => Change::Unregister(*broker),
        Action::RaiseFeatureLevel(level) => Change::RaiseFeatureLevel(*level),
        Action::Rebalance(moves) | Action::FollowPlan { moves, .. } => Change::Reassign(moves.clone()),
        Action::SetVoter(votes) => Change::SetVoter { broker: *broker, votes: *votes },
        Action::AcquireLease
        | Action::Retire(_)
        | Action::FinishJoining { .. }
        | Action::DeleteClaims(_)
        | Action::ReplaceDisk { .. }
        | Action::AcceptEmptyDisk { .. } => return Ok(None),
    };
    Ok(Some(Write::Change(snapshot.servers().ok_or_else(|| waiting(NO_READY_BROKER))?, change)))
}

fn action_event(action: &Action, operation: &Operation) -> Write {
    let (reason, note) = action.describe(operation.broker_id);
    let note = format!("{}: {note}", operation.kind);
    match action {
        Action::ReplaceDisk { .. } | Action::AcceptEmptyDisk { .. } => Write::warning(reason, note),
        _ => Write::event(reason, note),
    }
}

fn deletion_events(delete: &Delete) -> Vec<Write> {
    let Delete { pod, why, unavoidable, .. } = delete;
    let deleted = if delete.forced {
        Write::warning("PodDeleted", format!("deleted pod {pod} (forced): {why}"))
    } else {
        Write::event("PodDeleted", format!("deleted pod {pod}: {why}"))
    };
    let unavailable = (!unavoidable.is_empty()).then(|| {
        let (id, partitions) = (delete.operation.broker_id, unavoidable.join("; "));
        Write::event(
            "Unavoidable",
            format!("partitions that are unavailable while broker {id} restarts: {partitions}"),
        )
    });
    [deleted].into_iter().chain(unavailable).collect()
}

/// Reports that an operation begins to wait, or has ended.
fn wait_event(snapshot: &Snapshot, now: Option<&Operation>) -> Option<Write> {
    let before = snapshot.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    match (before, now) {
        (Some(before), Some(now)) if (before.broker_id, before.step) == (now.broker_id, now.step) => None,
        (_, Some(Operation { kind, broker_id, step, blocked_by, .. })) => {
            let note =
                format!("{kind} of broker {broker_id} is waiting, step {step}: {}", blocked_by.join("; "));
            Some(Write::event("Waiting", note))
        }
        (Some(done), None) => {
            let how = if done.has_begun() { "complete" } else { "no longer needed" };
            Some(Write::event("Finished", format!("{} is {how}", done.kind)))
        }
        (None, None) => None,
    }
}

/// The wait after a step has failed. A policy that forbids the step needs a person. Repeating a decommission that the brokers
/// have refused is of no use.
fn after_failure(decision: &Decision, operation: &Operation, e: &WriteError) -> Decision {
    if let Decision::Act(Action::Begin(Maintenance::Decommission), _) = decision
        && let WriteError::Admin(AdminError::Refused { path, status, text }) = e
        && *status == StatusCode::CONFLICT
        && path.contains("/decommission")
    {
        return Decision::refused(operation, text.trim_end_matches('.').to_string());
    }
    let needs_person = matches!(e, WriteError::Kubernetes(e) if is_permanent(e));
    let step = if needs_person { Step::Blocked } else { Step::Pending };
    Decision::Wait(Operation { step, blocked_by: vec![e.to_string()], ..operation.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refused_decommission_needs_a_person() {
        let operation = Operation::default();
        let after = |what: Maintenance, path: &str, status: StatusCode| {
            let error = AdminError::Refused { path: path.into(), status, text: "2 GiB do not fit.".into() };
            let decision = Decision::Act(Action::Begin(what), operation.clone());
            after_failure(&decision, &operation, &error.into()).operation().unwrap().clone()
        };
        let path = "/v1/brokers/3/decommission?lease=1";
        let refused = after(Maintenance::Decommission, path, StatusCode::CONFLICT);
        assert_eq!((refused.step, refused.blocked_by[0].as_str()), (Step::Blocked, "2 GiB do not fit"));
        for (what, path, status) in [
            (Maintenance::Decommission, path, StatusCode::SERVICE_UNAVAILABLE),
            (Maintenance::Decommission, "/v1/disruption-lease", StatusCode::CONFLICT),
            (Maintenance::Drain, "/v1/brokers/3/drain?lease=1", StatusCode::CONFLICT),
        ] {
            assert_eq!(after(what, path, status).step, Step::Pending, "{path}");
        }
    }
}
