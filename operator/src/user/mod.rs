//! Reconciles `ChronikUser` objects: fetch, decide, act, status.
//!
//! The Secret is written before the brokers get its password, and the status records last that they have it. So a
//! reconciliation can be interrupted anywhere.

mod act;
mod decide;
mod facts;
mod fetch;
mod secret;
mod status;
#[cfg(test)]
mod tests;
mod wanted;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use self::act::Failure;
use crate::crd::ChronikUser;
use crate::crd::user::CredentialType;
use crate::dependent::{self, Dependent, ReconcileError, Verdict, has_finalizer, is_being_deleted};
use crate::metrics::Metrics;

type Scope = dependent::Scope<ChronikUser>;

impl Dependent for ChronikUser {
    const NOUN: &'static str = "user";
    const FINALIZER: &'static str = "chronik.io/user";
    const HAS_SECRET: bool = true;

    fn cluster(&self) -> &str {
        &self.spec.cluster_ref.name
    }

    fn managed_name(&self) -> String {
        match &self.spec.authentication {
            Some(by) if by.kind == CredentialType::Tls => format!("CN={}", wanted::name(self)),
            _ => wanted::name(self),
        }
    }

    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }

    fn count(metrics: &Metrics, ready: i64, not_ready: i64) {
        metrics.users(ready, not_ready);
    }

    async fn reconcile(mut self, scope: &Scope) -> Result<Option<Verdict>, ReconcileError> {
        let stored = self.status.clone();
        let mut observation = fetch::observe(scope, &self).await?;
        let decision = decide::decide(&self, &observation.facts);
        let verdict = match act::carry_out(scope, &mut self, &mut observation, &decision.actions).await {
            Ok(()) => decision.verdict,
            Err(Failure::Reported(verdict)) => verdict,
            Err(Failure::Retried(error)) => return Err(error),
        };
        if is_being_deleted(&self) && !has_finalizer(&self) {
            return Ok(None);
        }
        let status = status::status(&self, &observation.facts, &verdict);
        if stored.as_ref() != Some(&status) {
            scope.patch_status(&self, &status).await?;
        }
        Ok(Some(verdict))
    }
}
