//! One reconciliation of one cluster: the order of its phases.
//!
//! A phase is a pure function from the [`Snapshot`] to a list of writes, which the [`Executor`] performs. The snapshot of each
//! phase includes the results of the writes and queries before it. The operator may be killed between any two writes: the next
//! reconciliation continues from the state that it finds.

use std::time::Duration;

use thiserror::Error;

use super::execute::{Applied, Executor, WriteError};
use super::interface::{Brokers, Kubernetes, is_permanent};
use super::observed::search::Searches;
use super::observed::{answers, founding, shared_nodes, warnings};
use super::phases::admission::{self, Admission};
use super::phases::budget::{self, Budget};
use super::phases::checks::{self, Checked};
use super::phases::report::{self, Findings, Progress, Requeue};
use super::phases::step::{self, Actor};
use super::phases::{live, objects, ownership, placement, records, scale_request, secrets};
use super::plan::{self, Decision, Plan};
use super::queries;
use super::snapshot::Snapshot;
use super::status::live::Outcome;
use super::write::Write;
use crate::context::Options;
use crate::crd::ChronikCluster;
use crate::metrics::Metrics;

#[derive(Debug, Error)]
pub enum ReconcileError {
    #[error(transparent)]
    Request(#[from] WriteError),
    #[error("cannot serialize the broker configuration: {0}")]
    Yaml(#[from] serde_yaml::Error),
    #[error("cannot generate random numbers: {0}")]
    Random(getrandom::Error),
    #[error("reconciling took longer than {} s", .0.as_secs())]
    Timeout(Duration),
}

impl From<kube::Error> for ReconcileError {
    fn from(e: kube::Error) -> Self {
        ReconcileError::Request(e.into())
    }
}

/// Reconciles the clusters of one namespace.
pub struct Reconciler<'a, K, B> {
    pub kubernetes: &'a K,
    pub brokers: &'a B,
    pub options: &'a Options,
    pub metrics: &'a Metrics,
}

impl<'a, K: Kubernetes, B: Brokers> Reconciler<'a, K, B> {
    /// `searches` is all that one reconciliation of a cluster leaves to the next.
    pub async fn reconcile(&self, name: &str, searches: &mut Searches) -> Result<Requeue, ReconcileError> {
        // If the cluster is being deleted, the garbage collector deletes the objects that it owns.
        let found = self.kubernetes.get::<ChronikCluster>(name).await?;
        let Some(cluster) = found.filter(|cluster| cluster.metadata.deletion_timestamp.is_none()) else {
            return Ok(Requeue::Never);
        };

        let executor = self.executor(&cluster);
        let reconciled = match scale_request::write(&cluster) {
            Some(write) => executor.perform(&write).await.map(|_| Requeue::SOON).map_err(Into::into),
            None => self.run_phases(&executor, cluster.clone(), searches).await,
        };

        if let Err(ReconcileError::Request(WriteError::Kubernetes(e))) = &reconciled
            && is_permanent(e)
            && let Some(write) = report::failure(&cluster, self.kubernetes.now(), e)
            && let Err(e) = executor.perform(&write).await
        {
            tracing::warn!(cluster = name, "cannot update the status: {e}");
        }
        reconciled
    }

    fn executor(&self, cluster: &ChronikCluster) -> Executor<'a, K, B> {
        Executor::new(self.kubernetes, self.brokers, cluster)
    }

    async fn run_phases(
        &self,
        executor: &Executor<'_, K, B>,
        cluster: ChronikCluster,
        searches: &mut Searches,
    ) -> Result<Requeue, ReconcileError> {
        let Reconciler { kubernetes, brokers, .. } = *self;
        let mut snapshot = Snapshot::read(kubernetes, self.options, cluster, searches).await?;

        // Everything up to the admission also happens while a cluster is paused or blocked.
        let security = secrets::maintain(kubernetes, brokers, executor, &mut snapshot).await?;

        // A new broker waits for its address, so it gets that before any call to the other brokers can time out.
        let (placements, unplaced) = placement::writes(&snapshot, &security.behind);
        executor.in_order(&placements).await?;

        executor.in_order(&ownership::release_by_stateful_sets(&snapshot)).await?;
        let owners = ownership::claim_owners(&snapshot);
        // The cluster may be deleted as soon as its status is current, so the claims must be seen without their owner first.
        if ownership::retains_claims(&snapshot) && !owners.is_empty() {
            executor.in_order(&owners).await?;
            return Ok(Requeue::SOON);
        }
        write_metadata(executor, &owners).await?;
        write_metadata(executor, &records::metadata(&snapshot)).await?;

        let Snapshot { cluster, names, facts, .. } = &mut snapshot;
        facts.answers = answers::ask_all(brokers, cluster, names, facts).await;
        facts.shared_nodes = shared_nodes::ask(brokers, cluster, names, facts).await;
        facts.shared_racks = shared_nodes::ask_racks(brokers, cluster, names, facts).await;
        for phase in [records::new_disks, records::contents_of_disks] {
            let writes = phase(&snapshot);
            executor.in_order(&writes).await?;
            snapshot.include(&writes);
        }

        snapshot.facts.topics_in_tier = queries::topics_in_tier(brokers, &snapshot).await;
        let blocker =
            match admission::judge(&snapshot, security.blocker.as_ref()).map_err(ReconcileError::Random)? {
                Admission::Granted => None,
                Admission::Blocked(blocker) => Some(blocker),
                // No broker may start with an id that is not recorded, so the next reconciliation reads it back.
                Admission::ChangeId(writes) => {
                    executor.in_order(&writes).await?;
                    return Ok(Requeue::SOON);
                }
            };
        let findings = Findings { security, unplaced, blocker };

        let progress = self.apply_spec(executor, &snapshot, &findings).await?;
        executor.in_order(&records::ended_marks(&snapshot, progress.stepped_broker)).await?;

        snapshot.facts.last_warning = warnings::last(kubernetes, &snapshot.cluster, &snapshot.facts).await?;
        let status = report::status(&snapshot, kubernetes.now(), &findings, &progress);
        match executor.in_order(&report::writes(&snapshot, &status)).await {
            Ok(()) => Ok(report::requeue(&snapshot, &findings, &progress, &status)),
            Err(WriteError::Kubernetes(e)) if matches!(&*e, kube::Error::Api(e) if e.is_not_found()) => {
                Ok(Requeue::Never)
            }
            Err(e) => Err(e.into()),
        }
    }

    /// Checks the objects of the spec, plans the next step, applies the objects, and takes the step.
    async fn apply_spec(
        &self,
        executor: &Executor<'_, K, B>,
        snapshot: &Snapshot,
        findings: &Findings,
    ) -> Result<Progress, ReconcileError> {
        let Reconciler { kubernetes, brokers, metrics, .. } = *self;
        if findings.blocker.is_some() {
            return Ok(self.hold(executor, snapshot, findings, Checked::default()).await);
        }

        let built = objects::build(snapshot)?;
        let checked = checks::run(kubernetes, brokers, snapshot, &built).await?;
        if snapshot.cluster.spec.paused {
            return Ok(self.hold(executor, snapshot, findings, checked).await);
        }

        let survey = self.survey(snapshot, findings, &checked).await;
        let Plan { decision, other_waits } = self.plan(snapshot, &survey, &checked).await;
        let budget = Budget::of(snapshot, &survey, &decision);

        let mut applied = objects::apply(executor, snapshot, &built, &checked).await;
        executor.each(&[budget.write(snapshot)], &mut applied).await;
        executor.in_order(&objects::events(&applied)).await?;
        executor.in_order(&objects::retry_pods(snapshot, &built, &checked, &survey.brokers)).await?;

        let stepped_broker = decision.operation().filter(|_| decision.is_step()).map(|step| step.broker_id);
        let actor = Actor::new(kubernetes, executor, metrics, snapshot, survey.lease.clone());
        let (decision, lease) = actor.carry_out(decision).await;

        // After the deletion of a pod, the facts still contain it. Calls to it could hang until they time out, so the
        // settings that running brokers accept are left to a later reconciliation.
        let live = match decision {
            Decision::Delete(_) => Outcome::NotAttempted,
            _ => live::apply(brokers, executor, snapshot).await,
        };
        executor.in_order(&live::events(snapshot, &live)).await?;
        Ok(Progress { checked, survey, budget, applied, decision, other_waits, stepped_broker, lease, live })
    }

    /// Updates only the PodDisruptionBudget of a cluster that is paused or blocked. Node drains continue meanwhile, and an
    /// outdated budget would let them stop a broker that is needed.
    async fn hold(
        &self,
        executor: &Executor<'_, K, B>,
        snapshot: &Snapshot,
        findings: &Findings,
        checked: Checked,
    ) -> Progress {
        let survey = self.survey(snapshot, findings, &checked).await;
        let budget = Budget::of(snapshot, &survey, &Decision::Nothing);
        let mut applied = Applied::default();
        if !snapshot.facts.stateful_sets.is_empty() {
            executor.each(&[budget.write(snapshot)], &mut applied).await;
        }

        // The status of a paused cluster shows an operation that has begun, but no step that was only decided on.
        let planned = match findings.blocker {
            None => self.plan(snapshot, &survey, &checked).await.decision,
            Some(_) => Decision::Nothing,
        };
        let is_in_progress = matches!(&planned, Decision::Wait(operation) if operation.has_begun());
        Progress {
            decision: if is_in_progress { planned } else { Decision::Nothing },
            lease: step::lease_status(snapshot, &survey.lease, step::last_renewal(snapshot)),
            other_waits: Vec::new(),
            stepped_broker: None,
            live: Outcome::NotAttempted,
            checked,
            survey,
            budget,
            applied,
        }
    }

    /// The brokers and the disruption lease, as the planner and the disruption budget need them.
    async fn survey(&self, snapshot: &Snapshot, findings: &Findings, checked: &Checked) -> queries::Survey {
        let mut described =
            plan::describe(snapshot, &checked.config_hash, &checked.refused, &findings.unplaced);
        budget::note_needed_disks(snapshot, findings.blocker.as_ref(), &mut described);
        queries::survey(self.brokers, snapshot, described).await
    }

    async fn plan(&self, snapshot: &Snapshot, survey: &queries::Survey, checked: &Checked) -> Plan {
        let Snapshot { cluster, names, facts, .. } = snapshot;
        let planned = plan::plan(
            &queries::planner_input(self.brokers, snapshot, survey, &checked.config_verdict).await,
        );
        // What an operation waits for is of no help then, since only a user's choice ends the wait.
        if founding::has_lost_all_disks(cluster, names, facts) && !planned.decision.is_step() {
            return Plan { decision: Decision::Nothing, other_waits: Vec::new() };
        }
        planned
    }
}

/// Writes labels, annotations or owners. If Kubernetes refuses some, that is reported, and stops nothing else.
async fn write_metadata<K: Kubernetes, B: Brokers>(
    executor: &Executor<'_, K, B>,
    writes: &[Write],
) -> Result<(), WriteError> {
    let mut applied = Applied::default();
    executor.each(writes, &mut applied).await;
    if applied.refused.is_empty() {
        return Ok(());
    }
    let note = format!("cannot change the metadata of {}", applied.refused.join("; "));
    executor.in_order(&[Write::warning("MetadataRefused", note)]).await
}
