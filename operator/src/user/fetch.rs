//! Reads the observed state of a user. Changes nothing.

use k8s_openapi::jiff::Timestamp;
use kube::{Client, ResourceExt};

use super::facts::{Facts, SecretFacts, Source};
use super::{Scope, wanted};
use crate::broker::kafka::Kafka;
use crate::certificates::{Purpose, clients_authority, listener_trust, read, text};
use crate::crd::user::{CredentialType, SecretKeyRef, UserAuthentication};
use crate::crd::{ChronikCluster, ChronikUser};
use crate::dependent::{
    ClusterFacts, ClusterView, Dependent, ParentDeletion, Reason, ReconcileError, Verdict, has_finalizer,
    is_being_deleted,
};

/// The observed state, and the connection to the brokers.
pub struct Observation {
    pub facts: Facts,
    pub kafka: Result<Kafka, Verdict>,
}

/// Reads everything that a decision needs.
pub async fn observe(scope: &Scope, object: &ChronikUser) -> Result<Observation, ReconcileError> {
    let deletes = is_being_deleted(object) && has_finalizer(object);
    let cluster = scope.cluster(object).await?;
    let not_queried = Verdict::new(Reason::ClusterNotReady, "the brokers were not queried");
    let mut kafka = Err(not_queried.clone());
    let mut facts = Facts {
        now: Timestamp::now(),
        cluster: cluster.as_ref().map_or(ClusterFacts::Missing, ClusterView::of),
        conflicting_object: scope.conflict(object, deletes).await?,
        parent_deletion: if deletes { scope.parent_deletion(object).await } else { None },
        account: Err(not_queried),
        secret: None,
    };

    // Without the first condition, each user of a cluster that is down would run into a timeout.
    let is_needed = matches!(&facts.cluster, ClusterFacts::Found(view) if view.ready.is_ok() || deletes)
        && facts.conflicting_object.is_none()
        && facts.parent_deletion != Some(ParentDeletion::Namespace);
    if let Some(cluster) = cluster.filter(|_| is_needed) {
        kafka = Kafka::of(&scope.ctx, &cluster).await.map_err(Verdict::from);
        facts.account = match &mut kafka {
            Ok(kafka) => kafka.account(&object.managed_name()).await.map_err(Verdict::from),
            Err(verdict) => Err(verdict.clone()),
        };
        if let Some(by) = object.spec.authentication.as_ref().filter(|_| !is_being_deleted(object)) {
            facts.secret = Some(secret_facts(&scope.ctx.client, &object.name_any(), by, &cluster).await?);
        }
    }
    Ok(Observation { facts, kafka })
}

/// Reads the Secret `name`, and what it is made from. The inner error says what is missing for it.
async fn secret_facts(
    client: &Client,
    name: &str,
    by: &UserAuthentication,
    cluster: &ChronikCluster,
) -> Result<Result<SecretFacts, Verdict>, ReconcileError> {
    let listener = match wanted::listener(by, cluster) {
        Ok(listener) => listener,
        Err(verdict) => return Ok(Err(verdict)),
    };
    let Some(trust) = listener_trust(client, cluster, listener).await? else {
        return Ok(Err(missing_in_cluster(
            cluster,
            &format!("the listener {} has no certificate yet", listener.name),
        )));
    };
    let source = credential_source(client, by, cluster).await?;

    let stored = read(client, cluster, name).await?;
    let mut addresses = cluster.status.iter().flat_map(|status| &status.listeners);
    Ok(source.map(|source| SecretFacts {
        stored,
        source,
        protocol: listener.protocol(),
        bootstrap: addresses.find(|of| of.name == listener.name).and_then(|of| of.bootstrap.clone()),
        trust: Some(trust).filter(|trust| !trust.is_empty()),
    }))
}

/// Where the credential comes from. The inner error says what is missing for it.
async fn credential_source(
    client: &Client,
    by: &UserAuthentication,
    cluster: &ChronikCluster,
) -> Result<Result<Source, Verdict>, ReconcileError> {
    if by.kind == CredentialType::Tls {
        let validity_days = cluster.spec.certificates.unwrap_or_default().validity_days;
        let name = Purpose::Clients.secret(&cluster.name_any());
        return Ok(match clients_authority(client, cluster).await? {
            Some(authority) => Ok(Source::Authority { authority, validity_days }),
            None => Err(missing_in_cluster(
                cluster,
                &format!("the Secret {name} has no certificate authority yet"),
            )),
        });
    }

    let Some(SecretKeyRef { name, key }) = &by.password_from else { return Ok(Ok(Source::RandomPassword)) };
    let missing = |why: String| Verdict::new(Reason::SecretMissing, why);
    let Some(secret) = read(client, cluster, name).await? else {
        return Ok(Err(missing(format!(
            "the Secret {name} does not exist in this namespace. Create it with the password in the key {key}"
        ))));
    };
    Ok(match text(&secret, key) {
        Some(password) => Ok(Source::GivenPassword(password.to_string())),
        None => Err(missing(format!(
            "the Secret {name} has no text in the key {key}. Put the password there, in UTF-8"
        ))),
    })
}

/// The verdict if something is missing that the reconciliation of the cluster provides.
fn missing_in_cluster(cluster: &ChronikCluster, what: &str) -> Verdict {
    let why = format!("{what}. If this lasts, see the conditions of the cluster {}", cluster.name_any());
    Verdict::new(Reason::SecretMissing, why)
}
