//! Computes the status of a ChronikUser.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;

use super::facts::Facts;
use super::secret::{CERTIFICATE, is_own};
use crate::broker::kafka::principal;
use crate::certificates::{expiry, text};
use crate::crd::user::ChronikUserStatus;
use crate::crd::{ChronikUser, conditions};
use crate::dependent::{Dependent, Verdict};

/// The status after the actions. If the Secret was not read, its last known state is kept.
pub fn status(object: &ChronikUser, facts: &Facts, verdict: &Verdict) -> ChronikUserStatus {
    let generation = object.metadata.generation;
    let mut status = object.status.clone().unwrap_or_default();
    status.observed_generation = generation;
    status.principal = Some(principal(&object.managed_name()));
    if let Some(Ok(found)) = &facts.secret {
        let own = found.stored.as_ref().filter(|stored| is_own(object, stored));
        status.secret_name = own.map(ResourceExt::name_any);
        status.certificate_expires_at = own.and_then(|own| expiry(text(own, CERTIFICATE)?)).map(Time);
    }
    let now = Time(facts.now);
    let ready = verdict.is_ready();
    let reason = verdict.reason.name();
    conditions::set(&mut status.conditions, &now, generation, "Ready", ready, reason, &verdict.message);
    status
}

/// Whether the brokers matched this spec before, so that a difference is drift. A deletion also increases the generation.
pub fn was_synced(object: &ChronikUser) -> bool {
    object.status.as_ref().is_some_and(|status| status.observed_generation == object.metadata.generation)
        && conditions::is_true(object.conditions(), "Ready")
}
