//! Carries out the planner's decision, reports it as an Event, and keeps the disruption lease for as long as it is needed.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::runtime::events::EventType;
use kube::{Api, Resource, ResourceExt};
use reqwest::StatusCode;
use serde_json::json;

use crate::broker::admin::{Admin, AdminError, LeaseHolder, Maintenance};
use crate::cluster::apply;
use crate::cluster::observe::Observed;
use crate::cluster::observed::fetch;
use crate::cluster::plan::{Action, Decision, Delete, Lease, Write};
use crate::context::{Context, REPORTER};
use crate::crd::cluster::{LeaseStatus, Operation, Step};

/// A step is only taken if the state that it was decided on is not older than this.
const FACTS_AGE_MAX: Duration = Duration::from_secs(15);
/// Long enough for another replica of the operator to take over.
const LEASE_SECONDS: u32 = 90;
/// Each renewal is a record in the metadata log, so a waiting operation renews the lease only at this interval.
const RENEW_AFTER: SignedDuration = SignedDuration::from_secs(20);

pub struct Actor<'a> {
    ctx: &'a Context,
    observed: Observed<'a>,
    lease: Lease,
    renewed_at: Option<Time>,
}

impl<'a> Actor<'a> {
    pub fn new(ctx: &'a Context, observed: Observed<'a>, lease: Lease) -> Actor<'a> {
        let renewed_at = observed.cluster.status.as_ref().and_then(|status| status.lease.clone()?.renewed_at);
        Actor { ctx, observed, lease, renewed_at }
    }

    pub fn lease_status(&self) -> Option<LeaseStatus> {
        match &self.lease {
            Lease::Ours(_) => {
                Some(LeaseStatus { holder: REPORTER.to_string(), renewed_at: self.renewed_at.clone() })
            }
            Lease::Taken(holder) => Some(LeaseStatus { holder: holder.clone(), renewed_at: None }),
            Lease::Unknown(_) => self.observed.cluster.status.as_ref()?.lease.clone(),
            Lease::NotNeeded | Lease::Free => None,
        }
    }

    /// Returns the decision for the status. If a step fails, that is a wait with the error; the next reconciliation
    /// decides again.
    pub async fn carry_out(&mut self, mut decision: Decision, read_at: Instant) -> Decision {
        if let Some(operation) = decision.operation().filter(|_| decision.is_step()) {
            let Err(e) = self.step(&decision, read_at).await else { return decision };
            decision = after_failure(&decision, operation, &e);
        } else if let Err(e) = self.update_lease(decision.keeps_lease()).await {
            // The next reconciliation tries again, and no step is taken without the lease.
            tracing::info!(cluster = self.observed.names.cluster, "cannot update the disruption lease: {e}");
        }
        self.report(decision.operation()).await;
        decision
    }

    async fn step(&mut self, decision: &Decision, read_at: Instant) -> Result<()> {
        // A renewal with another number means that somebody else may have disrupted a broker since the state was read.
        if decision.needs_lease() && self.lease != Lease::NotNeeded {
            let before = self.lease.clone();
            self.acquire_lease().await?;
            ensure!(self.lease == before, "the disruption lease had expired: reading the state again");
        }
        ensure!(read_at.elapsed() <= FACTS_AGE_MAX, "the observed state is too old: reading it again");

        match decision {
            Decision::Delete(delete) => {
                if self.write(decision).await? {
                    self.report_deletion(delete).await;
                }
            }
            Decision::Act(action, operation) => {
                self.call_brokers(action, operation.broker_id).await?;
                self.write(decision).await?;
                let (reason, note) = action.describe(operation.broker_id);
                let is_loss = matches!(action, Action::ReplaceDisk { .. } | Action::AcceptEmptyDisk { .. });
                let kind = if is_loss { EventType::Warning } else { EventType::Normal };
                self.event(kind, reason, format!("{}: {note}", operation.kind)).await;
            }
            Decision::Nothing | Decision::Wait(_) => (),
        }
        Ok(())
    }

    async fn call_brokers(&mut self, action: &Action, broker: i32) -> Result<()> {
        match action {
            Action::AcquireLease => self.acquire_lease().await?,
            Action::Begin(what) | Action::Undo(what) => {
                let Lease::Ours(lease) = self.lease else {
                    bail!(
                        "the feature level is too low for a drain or decommission; it is raised when all brokers are ready"
                    )
                };
                self.admin()?.maintain(broker, *what, matches!(action, Action::Begin(_)), lease).await?;
            }
            Action::Unregister => self.observed.kafka().await?.unregister(broker).await?,
            Action::RaiseFeatureLevel(level) => {
                self.observed.kafka().await?.raise_feature_level(*level).await?
            }
            Action::Rebalance(moves) | Action::FollowPlan { moves, .. } => {
                self.observed.kafka().await?.reassign(moves).await?
            }
            Action::SetVoter(votes) => self.observed.kafka().await?.set_voter(broker, *votes).await?,
            Action::Retire(_)
            | Action::FinishJoining { .. }
            | Action::DeleteClaims(_)
            | Action::ReplaceDisk { .. }
            | Action::AcceptEmptyDisk { .. } => (),
        }
        Ok(())
    }

    /// Makes the writes of a step, up to the first that fails. Returns whether they have deleted a pod.
    async fn write(&self, decision: &Decision) -> Result<bool> {
        let mut has_deleted_pod = false;
        for write in decision.writes() {
            match write {
                Write::Annotate { claim, name, value } => {
                    apply::annotate(&self.claims(), &claim.name, &claim.uid, json!({name: value})).await?
                }
                Write::DeleteClaim(claim) => {
                    _ = apply::delete(&self.claims(), &claim.name, &claim.uid).await?
                }
                Write::DeletePod { name, uid } => {
                    has_deleted_pod = apply::delete(&self.pods(), name, uid).await?
                }
            }
        }
        Ok(has_deleted_pod)
    }

    async fn report_deletion(&self, delete: &Delete) {
        self.ctx.metrics.pod_deleted(delete.cause.label());
        let forced = if delete.forced { " (forced)" } else { "" };
        let kind = if delete.forced { EventType::Warning } else { EventType::Normal };
        self.event(kind, "PodDeleted", format!("deleted pod {}{forced}: {}", delete.pod, delete.why)).await;
        if !delete.unavoidable.is_empty() {
            let note = format!(
                "partitions that are unavailable while broker {} restarts: {}",
                delete.operation.broker_id,
                delete.unavoidable.join("; ")
            );
            self.event(EventType::Normal, "Unavoidable", note).await;
        }
    }

    /// The holder is always the same, so an operator that is restarted gets the lease of its predecessor.
    async fn acquire_lease(&mut self) -> Result<()> {
        let cluster_uid = self.observed.cluster.uid().unwrap_or_default();
        let holder = LeaseHolder { cluster_uid, operation_id: REPORTER.to_string(), ttl: LEASE_SECONDS };
        let number = self
            .admin()?
            .acquire_lease(&holder)
            .await?
            .number
            .context("the broker's response lacks the number of the disruption lease")?;
        // A renewal that changed the status every time would make a failing step trigger its own retry.
        if self.is_renewal_due() {
            self.renewed_at = Some(Time(Timestamp::now()));
        }
        self.lease = Lease::Ours(number);
        Ok(())
    }

    fn is_renewal_due(&self) -> bool {
        self.renewed_at.as_ref().is_none_or(|at| Timestamp::now().duration_since(at.0).abs() > RENEW_AFTER)
    }

    async fn update_lease(&mut self, keep: bool) -> Result<()> {
        match self.lease {
            Lease::Ours(number) if !keep => {
                self.admin()?.release_lease(number).await?;
                self.lease = Lease::Free;
            }
            Lease::Ours(_) if self.is_renewal_due() => self.acquire_lease().await?,
            _ => (),
        }
        Ok(())
    }

    /// Reports that an operation begins to wait, or has ended.
    async fn report(&self, now: Option<&Operation>) {
        let before = self.observed.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
        match (before, now) {
            (Some(before), Some(now)) if (before.broker_id, before.step) == (now.broker_id, now.step) => (),
            (_, Some(Operation { kind, broker_id, step, blocked_by, .. })) => {
                let note = format!(
                    "{kind} of broker {broker_id} is waiting, step {step}: {}",
                    blocked_by.join("; ")
                );
                self.event(EventType::Normal, "Waiting", note).await;
            }
            (Some(done), None) => {
                let how = if done.has_begun() { "complete" } else { "no longer needed" };
                self.event(EventType::Normal, "Finished", format!("{} is {how}", done.kind)).await;
            }
            (None, None) => (),
        }
    }

    async fn event(&self, kind: EventType, reason: &str, note: String) {
        self.ctx.event(&self.observed.cluster.object_ref(&()), kind, reason, note).await;
    }

    fn admin(&self) -> Result<Admin> {
        self.observed.admin().context("no broker responds to the operator")
    }

    fn pods(&self) -> Api<Pod> {
        fetch::api(&self.ctx.client, self.observed.names)
    }

    fn claims(&self) -> Api<PersistentVolumeClaim> {
        fetch::api(&self.ctx.client, self.observed.names)
    }
}

/// The wait after a step has failed. A policy that forbids the step needs a person. Repeating a decommission that the brokers have refused is of no use.
pub fn after_failure(decision: &Decision, operation: &Operation, e: &anyhow::Error) -> Decision {
    if let Decision::Act(Action::Begin(Maintenance::Decommission), _) = decision
        && let Some(AdminError::Refused { path, status, text }) = e.downcast_ref::<AdminError>()
        && *status == StatusCode::CONFLICT
        && path.contains("/decommission")
    {
        return Decision::refused(operation, text.trim_end_matches('.').to_string());
    }
    let why = e.downcast_ref().map_or_else(|| e.to_string(), apply::error_message);
    let step = if e.downcast_ref().is_some_and(apply::is_permanent) { Step::Blocked } else { Step::Pending };
    Decision::Wait(Operation { step, blocked_by: vec![why], ..operation.clone() })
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
