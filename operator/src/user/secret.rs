//! The Secret of a user: whose it is, when its credential is replaced, and what it contains.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use chronik_logic_data::security::users::ScramMechanism;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::{Resource, ResourceExt};

use super::facts::{SecretFacts, Source};
use super::wanted;
use crate::certificates::{CA_CERTIFICATE, Issued, Usage, text};
use crate::cluster::desired::metadata;
use crate::cluster::names::CLUSTER_LABEL;
use crate::crd::{ChronikUser, FIELD_MANAGER};
use crate::dependent::{Dependent, RENEW};
use crate::properties;

pub const PASSWORD: &str = "password";
pub const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
const BOOTSTRAP: &str = "bootstrap.servers";
/// An annotation with the cluster and the user that a Secret is for.
const USER: &str = "chronik.io/user";

enum Credential {
    Password(String),
    Certificate(Issued),
}

/// Why a Secret has to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    NoCredential,
    Requested,
    PasswordChanged,
    CertificateDue,
    /// Something other than the credential has changed.
    Outdated,
}

/// Whether the operator may write a Secret. One that was restored from a backup has lost its owner, but not its annotation.
pub fn is_own(object: &ChronikUser, secret: &Secret) -> bool {
    match secret.owner_references() {
        [] => secret.annotations().get(USER) == Some(&mark(object)),
        owners => owners.iter().any(|owner| Some(&owner.uid) == object.metadata.uid.as_ref()),
    }
}

fn mark(object: &ChronikUser) -> String {
    format!("{}/{}", object.cluster(), object.managed_name())
}

/// Changes whenever the password does. Unlike a hash, it does not help readers of the status to guess the password.
pub fn revision(secret: &Secret) -> String {
    format!("{}/{}", secret.uid().unwrap_or_default(), secret.resource_version().unwrap_or_default())
}

/// `None`: the Secret is as it should be.
pub fn difference(object: &ChronikUser, facts: &SecretFacts, now: Timestamp) -> Option<Cause> {
    match reusable_credential(object, facts, now) {
        Ok(credential) => {
            (facts.stored != Some(with_credential(object, facts, &credential))).then_some(Cause::Outdated)
        }
        Err(cause) => Some(cause),
    }
}

/// The Secret as it should be, if necessary with a new credential.
pub fn next(object: &ChronikUser, facts: &SecretFacts, now: Timestamp) -> Result<Secret> {
    let credential = match (reusable_credential(object, facts, now), &facts.source) {
        (Ok(credential), _) => credential,
        (_, Source::RandomPassword) => Credential::Password(random_text()?),
        (_, Source::GivenPassword(password)) => Credential::Password(password.clone()),
        (_, Source::Authority { authority, validity_days }) => Credential::Certificate(authority.issue(
            &wanted::name(object),
            Usage::Client,
            *validity_days,
            now,
        )?),
    };
    Ok(with_credential(object, facts, &credential))
}

/// The SCRAM salt. It is stable, so that setting the same password again does not fail a login in progress. In base 36, it
/// looks like the salts that the brokers invent for unknown users.
pub fn salt(secret: &Secret) -> Vec<u8> {
    let hash =
        aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, secret.uid().unwrap_or_default().as_bytes());
    base36(std::array::from_fn(|at| hash.as_ref()[at])).into_bytes()
}

fn random_text() -> Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|e| anyhow!("cannot generate random numbers: {e}"))?;
    Ok(base36(bytes))
}

fn base36(bytes: [u8; 16]) -> String {
    let rests = std::iter::successors(Some(u128::from_le_bytes(bytes)), |rest| {
        Some(rest / 36).filter(|rest| *rest > 0)
    });
    let digits: Vec<char> = rests.filter_map(|rest| char::from_digit((rest % 36) as u32, 36)).collect();
    digits.iter().rev().collect()
}

/// The stored credential, or why it has to be replaced.
fn reusable_credential(
    object: &ChronikUser,
    facts: &SecretFacts,
    now: Timestamp,
) -> Result<Credential, Cause> {
    let stored = facts.stored.as_ref().ok_or(Cause::NoCredential)?;
    let value = |key| text(stored, key).map(str::to_string).ok_or(Cause::NoCredential);
    let request = object.annotations().get(RENEW);
    match &facts.source {
        Source::GivenPassword(given) if *given == value(PASSWORD)? => Ok(Credential::Password(given.clone())),
        Source::GivenPassword(_) => Err(Cause::PasswordChanged),
        _ if request.is_some() && request != stored.annotations().get(RENEW) => Err(Cause::Requested),
        Source::RandomPassword => value(PASSWORD).map(Credential::Password),
        Source::Authority { authority, .. } => {
            let issued = Issued { certificate: value(CERTIFICATE)?, key: value(KEY)? };
            if authority.is_due(&issued.certificate, &wanted::name(object), now) {
                Err(Cause::CertificateDue)
            } else {
                Ok(Credential::Certificate(issued))
            }
        }
    }
}

/// The stored bootstrap list is kept while it has all current addresses. A broker without a node has none, and a changed
/// Secret may restart the clients.
fn bootstrap(facts: &SecretFacts) -> Option<&str> {
    let current = facts.bootstrap.as_deref();
    let stored = facts.stored.as_ref().and_then(|secret| text(secret, BOOTSTRAP));
    let has_all = |stored: &&str| {
        current
            .iter()
            .flat_map(|list| list.split(','))
            .all(|address| stored.split(',').any(|one| one == address))
    };
    stored.filter(has_all).or(current)
}

/// The Secret with this credential. It keeps the labels and annotations of others, and the `resourceVersion`: a write fails
/// if the Secret has changed since.
fn with_credential(object: &ChronikUser, facts: &SecretFacts, credential: &Credential) -> Secret {
    let mut secret = facts.stored.clone().unwrap_or_default();
    secret.metadata.name = Some(object.name_any());
    if secret.owner_references().is_empty() {
        secret.owner_references_mut().extend(object.controller_owner_ref(&()));
    }

    metadata::add(&mut secret.metadata, &object.spec.secret_metadata);
    secret.labels_mut().insert(CLUSTER_LABEL.into(), object.cluster().into());
    secret.labels_mut().insert("app.kubernetes.io/managed-by".into(), FIELD_MANAGER.into());
    secret.annotations_mut().insert(USER.into(), mark(object));
    if let Some(request) = object.annotations().get(RENEW) {
        secret.annotations_mut().insert(RENEW.into(), request.clone());
    }

    secret.data = Some(content(object, facts, credential));
    secret
}

/// The keys of the Secret: each value on its own, and all of them as a file `client.properties`.
fn content(
    object: &ChronikUser,
    facts: &SecretFacts,
    credential: &Credential,
) -> BTreeMap<String, ByteString> {
    // `settings` become the file, and `data` the separate keys.
    let mut settings = Vec::new();
    settings.extend(bootstrap(facts).map(|servers| (BOOTSTRAP, servers)));
    settings.push(("security.protocol", facts.protocol));
    let mut data = settings.clone();

    // These are declared here because `settings` and `data` borrow them beyond the `match`.
    let (name, jaas);
    match credential {
        Credential::Password(password) => {
            name = wanted::name(object);
            jaas = properties::jaas(&name, password);
            let mechanism = wanted::mechanism(object).map_or("", ScramMechanism::name);
            let sasl = [("sasl.mechanism", mechanism), ("sasl.jaas.config", &jaas)];
            settings.extend(sasl);
            data.extend(sasl);
            data.extend([("username", name.as_str()), (PASSWORD, password)]);
        }
        Credential::Certificate(Issued { certificate, key }) => {
            settings.extend([
                ("ssl.keystore.type", "PEM"),
                ("ssl.keystore.certificate.chain", certificate),
                ("ssl.keystore.key", key),
            ]);
            data.extend([(CERTIFICATE, certificate.as_str()), (KEY, key)]);
        }
    }
    // The certificate authorities that clients must trust, if those of their system are not enough.
    if let Some(trust) = &facts.trust {
        settings.extend([("ssl.truststore.type", "PEM"), ("ssl.truststore.certificates", trust)]);
        data.push((CA_CERTIFICATE, trust));
    }

    let file = properties::file(&settings);
    data.push(("client.properties", &file));
    data.into_iter().map(|(key, value)| (key.into(), ByteString(value.into()))).collect()
}
