//! Carries out the actions that were decided, and reports each of them by an Event.

use anyhow::Context as _;
use chronik_logic_data::security::acl::{Acl, PatternType, WILDCARD};
use chronik_logic_data::security::quota::Kind;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::runtime::events::EventType;
use kube::{Api, ResourceExt};

use super::Scope;
use super::decide::Action;
use super::facts::{Facts, SecretFacts};
use super::fetch::Observation;
use super::secret::{self, Cause};
use super::status::was_synced;
use crate::broker::kafka::KafkaError;
use crate::certificates::text;
use crate::crd::{ChronikUser, FIELD_MANAGER};
use crate::dependent::{Dependent, Reason, ReconcileError, Verdict};

/// Why an action, and all after it, were not carried out.
pub enum Failure {
    /// Reported in the conditions.
    Reported(Verdict),
    Retried(ReconcileError),
}

impl From<KafkaError> for Failure {
    fn from(error: KafkaError) -> Failure {
        Failure::Reported(error.into())
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Failure {
        Failure::Reported(Verdict::new(Reason::Refused, format!("{error:#}")))
    }
}

/// Carries out the actions in their order, until one fails. Keeps the object and the observed Secret up to date.
pub async fn carry_out(
    scope: &Scope,
    object: &mut ChronikUser,
    observation: &mut Observation,
    actions: &[Action],
) -> Result<(), Failure> {
    for action in actions {
        match action {
            Action::AddFinalizer => scope.add_finalizer(object).await.map_err(Failure::Retried)?,
            Action::AllowDeletion { kept } => {
                if let Some(why) = kept {
                    let user = object.managed_name();
                    let note = format!("the user {user} is not removed from the brokers: {why}");
                    scope.record_event(object, EventType::Warning, "UserKept", &note).await;
                }
                scope.remove_finalizer(object).await.map_err(Failure::Retried)?;
            }
            _ => change_user(scope, object, observation, action).await?,
        }
    }
    Ok(())
}

/// Carries out one action at the brokers or on the Secret, and reports it by an Event.
async fn change_user(
    scope: &Scope,
    object: &mut ChronikUser,
    observation: &mut Observation,
    action: &Action,
) -> Result<(), Failure> {
    let user = object.managed_name();
    // A missing connection only fails the actions that use `kafka?`. The Secret can be written without the brokers.
    let kafka = observation.kafka.as_mut().map_err(|verdict| Failure::Reported(verdict.clone()));
    // If the user has matched this spec before, another client must have changed it. That is drift, and its correction is
    // reported as a warning.
    let mut is_drift = was_synced(object);

    let (reason, note) = match action {
        Action::AddAcls(acls) => {
            kafka?.create_acls(acls).await?;
            ("AclsAdded", format!("added: {}", describe(acls)))
        }
        Action::RemoveAcls(acls) => {
            kafka?.delete_acls(acls).await?;
            ("AclsRemoved", format!("removed: {}", describe(acls)))
        }
        Action::RemoveDormantAcls => {
            let acls = kafka?.delete_dormant_acls(&user).await?;
            if acls.is_empty() {
                return Ok(());
            }
            ("AclsRemoved", format!("removed: {}", describe(&acls)))
        }
        Action::AlterQuotas(changes) => {
            kafka?.alter_quotas(&user, changes).await?;
            ("QuotasChanged", describe_quotas(changes))
        }
        Action::WriteSecret(cause) => {
            write_secret(scope, object, &mut observation.facts).await?;
            // The Secret also changes without another client, for example when a certificate is renewed.
            is_drift = false;
            ("SecretWritten", format!("the Secret {} has {}", object.name_any(), content(*cause)))
        }
        Action::SetPassword(mechanism) => {
            let stored = secret_facts(&mut observation.facts)?.stored.as_ref();
            let found =
                stored.and_then(|stored| Some((text(stored, secret::PASSWORD)?, secret::salt(stored))));
            let (password, salt) = found.context("the Secret was stored without its password")?;
            kafka?.set_password(&user, *mechanism, password, salt).await?;

            // The status records the revision of the Secret whose password the brokers have. If the Secret has changed
            // since, that explains the action, and it is no drift.
            let status = object.status.get_or_insert_default();
            let revision = stored.map(secret::revision);
            is_drift &= status.password_revision == revision;
            status.password_revision = revision;
            ("PasswordSet", format!("set the password of {user} for {}", mechanism.name()))
        }
        Action::DeletePassword(mechanism) => {
            kafka?.delete_password(&user, *mechanism).await?;
            ("PasswordDeleted", format!("deleted the password of {user} for {}", mechanism.name()))
        }
        // `carry_out` handles these itself.
        Action::AddFinalizer | Action::AllowDeletion { .. } => return Ok(()),
    };

    if is_drift {
        let note = format!("after a change by another client, {note}");
        scope.record_event(object, EventType::Warning, "DriftCorrected", &note).await;
    } else {
        scope.record_event(object, EventType::Normal, reason, &note).await;
    }
    Ok(())
}

fn describe_quotas(changes: &[(Kind, Option<f64>)]) -> String {
    let each = changes.iter().map(|(kind, value)| match value {
        Some(value) => format!("set {} to {value}", kind.key()),
        None => format!("removed {}", kind.key()),
    });
    each.collect::<Vec<_>>().join("; ")
}

fn secret_facts(facts: &mut Facts) -> anyhow::Result<&mut SecretFacts> {
    facts.secret.iter_mut().flatten().next().context("the Secret was not read")
}

async fn write_secret(scope: &Scope, object: &ChronikUser, facts: &mut Facts) -> Result<(), Failure> {
    let now = facts.now;
    let name = object.name_any();
    let found = secret_facts(facts)?;
    let next = secret::next(object, found, now).context("cannot generate the credential")?;

    let api: Api<Secret> = Api::namespaced(scope.ctx.client.clone(), &object.namespace().unwrap_or_default());
    let params = PostParams { field_manager: Some(FIELD_MANAGER.to_string()), ..PostParams::default() };
    let written = match found.stored {
        Some(_) => api.replace(&name, &params, &next).await,
        None => api.create(&params, &next).await,
    };
    found.stored = Some(written.map_err(|error| match error {
        // A quota, a policy, or an immutable Secret.
        kube::Error::Api(status) if matches!(status.code, 400 | 403 | 422) => {
            let why = format!("Kubernetes rejects the Secret {name}: {}", status.message);
            Failure::Reported(Verdict::new(Reason::Refused, why))
        }
        other => Failure::Retried(other.into()),
    })?);
    Ok(())
}

fn content(cause: Cause) -> &'static str {
    match cause {
        Cause::NoCredential => "new credentials",
        Cause::Requested => "new credentials, as requested",
        Cause::PasswordChanged => "the new password of passwordFrom",
        Cause::CertificateDue => {
            "a new certificate, because the previous one was due for renewal or its certificate authority has changed"
        }
        Cause::Outdated => "the same credentials, with the current settings of the listener",
    }
}

fn describe(acls: &[Acl]) -> String {
    let each =
        acls.iter().map(|Acl { resource_type, name, pattern_type, host, operation, permission, .. }| {
            let rest = if *pattern_type == PatternType::Prefixed { WILDCARD } else { "" };
            let from = if host == WILDCARD { String::new() } else { format!(" from {host}") };
            format!("{permission:?} {operation:?} on {resource_type:?} {name}{rest}{from}")
        });
    each.collect::<Vec<_>>().join("; ")
}
