//! Reconciles `ChronikTopic` objects: fetch, decide, act, status.
//!
//! [`fetch`] reads the object, its cluster and the Kafka topic; [`decide`](decide::decide) determines the actions,
//! without I/O; [`act`] carries them out and reports them by Events; [`status`] computes the status. After the actions
//! the topic is read again, so that the status shows its actual state.

mod act;
mod decide;
mod facts;
mod fetch;
mod replicas;
mod status;

#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use self::act::{Outcome, Work, carry_out, update_status};
use self::decide::decide;
use crate::crd::ChronikTopic;
use crate::dependent::{self, Dependent, ReconcileError, Verdict, has_finalizer, is_being_deleted};
use crate::metrics::Metrics;

/// Maximum number of decisions in one reconciliation. Usually there are two: one with actions, and one without.
const ROUNDS: usize = 4;

type Scope = dependent::Scope<ChronikTopic>;

impl Dependent for ChronikTopic {
    const NOUN: &'static str = "topic";
    const FINALIZER: &'static str = facts::FINALIZER;

    fn cluster(&self) -> &str {
        &self.spec.cluster_ref.name
    }

    fn managed_name(&self) -> String {
        facts::topic_name(self)
    }

    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }

    fn count(metrics: &Metrics, ready: i64, not_ready: i64) {
        metrics.topics(ready, not_ready);
    }

    fn name_failures(metrics: &Metrics, all: &[Arc<Self>]) {
        metrics.unready_topics(all);
    }

    async fn reconcile(self, scope: &Scope) -> Result<Option<Verdict>, ReconcileError> {
        reconcile(scope, self).await
    }
}

/// Decides and acts until nothing is left to do, an action fails, or `ROUNDS` is reached, and then updates the status.
/// Returns the verdict, which is what the conditions say, or `None` if the object may be deleted now.
async fn reconcile(scope: &Scope, object: ChronikTopic) -> Result<Option<Verdict>, ReconcileError> {
    let observation = fetch::observe(scope, &object).await?;
    let mut work = Work::new(object, observation);

    let mut decision = decide(&work.object, &work.observation.facts);
    // Drift lists the changes that other clients have made to the topic. It is saved from the first decision, since the
    // actions undo these changes.
    let drift =
        decision.observed.as_mut().map(|observed| std::mem::take(&mut observed.drift)).unwrap_or_default();
    let mut failed = None;
    for _ in 0..ROUNDS {
        if decision.actions.is_empty() || failed.is_some() {
            break;
        }
        match carry_out(scope, &mut work, &decision).await? {
            Outcome::Released => return Ok(None),
            Outcome::Done => {}
            Outcome::Failed(verdict) => failed = Some(verdict),
        }

        // The topic is read again, unless the brokers have just been unreachable. In that case, what was observed before
        // the actions may be outdated, so it is dropped and the status keeps its last known state.
        if failed.as_ref().is_none_or(|verdict| !verdict.reason.is_unobserved()) {
            work.observation.refresh(&work.object).await;
            decision = decide(&work.object, &work.observation.facts);
        } else {
            decision.observed = None;
        }
    }

    // Without the finalizer, Kubernetes may delete the object at any moment, so no status is written.
    if is_being_deleted(&work.object) && !has_finalizer(&work.object) {
        return Ok(None);
    }

    // Report the drift that was found at first, even if it has been corrected since.
    if let Some(observed) = &mut decision.observed {
        observed.drift = drift;
    } else if !drift.is_empty() {
        work.object.status.get_or_insert_default().drift = drift;
    }
    let verdict = failed.unwrap_or(decision.verdict);
    update_status(scope, &mut work, &verdict, decision.observed.as_ref()).await?;
    Ok(Some(verdict))
}
