//! Changes Kubernetes and the brokers: the planner's step (`act`), live settings (`live`), the Secrets with certificates
//! (`secrets`), what leads to listeners from outside (`passthrough`) and requests of `kubectl scale` (`scale_request`).
//! `identity` determines the cluster id that must be recorded first.
//!
//! This file writes the built objects with server-side apply. If Kubernetes rejects one, only the objects that depend on it are
//! skipped.

pub(crate) mod act;
pub(crate) mod identity;
pub(crate) mod live;
mod passthrough;
pub(crate) mod scale_request;
pub(crate) mod secrets;

use std::fmt::Debug;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::core::NamespaceResourceScope;
use kube::{Client, Error, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::build::{self, Objects};
use super::desired::storage::{Plan, Recreate};
use super::desired::{metadata, storage};
use super::names::{APPLIED, CLUSTER_LABEL, Names, RETRIED};
use super::observed::facts::Facts;
use super::observed::fetch::api;
use super::quantity::same_quantities;
use crate::context::merge_params;
use crate::crd::cluster::DeletionPolicy;
use crate::crd::{ChronikCluster, FIELD_MANAGER};

/// The result of applying the objects of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    pub created: Vec<String>,
    pub updated: Vec<String>,
    /// Changed by another client, and restored.
    pub corrected: Vec<String>,
    pub deleted: Vec<String>,
    /// Objects that could not be applied, with the error.
    pub refused: Vec<String>,
    /// Objects that cannot be applied yet, and why.
    pub waiting: Vec<String>,
    /// Whether a StatefulSet has changed since the facts were read.
    pub sets_changed: bool,
}

/// What was done to one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    None,
    Created,
    Updated,
    Corrected,
}

/// Why an object was not applied.
enum Failure {
    Refused(String),
    Waiting(String),
}

impl From<Error> for Failure {
    fn from(e: Error) -> Failure {
        Failure::Refused(error_message(&e))
    }
}

/// The message of a Kubernetes API error, without the surrounding structure.
pub fn error_message(e: &Error) -> String {
    match e {
        Error::Api(status) if !status.message.is_empty() => status.message.clone(),
        other => other.to_string(),
    }
}

/// Whether the API server rejected a request in a way that a retry alone does not solve.
pub fn is_permanent(e: &Error) -> bool {
    matches!(e, Error::Api(status) if matches!(status.code, 400 | 401 | 403 | 405 | 422))
}

/// Applies all objects of a cluster.
pub struct Apply<'a> {
    pub client: &'a Client,
    pub cluster: &'a ChronikCluster,
    pub names: &'a Names,
    pub facts: &'a Facts,
}

impl Apply<'_> {
    /// Applies everything, in the order of dependencies. With `withhold_config` the brokers keep their current
    /// configuration, and so do the Services and the NetworkPolicy for their ports.
    pub async fn all(&self, objects: &Objects, plan: &Plan, withhold_config: bool) -> Outcome {
        let mut outcome = Outcome::default();
        self.ensure_admin_token(&mut outcome).await;
        self.apply_object(&mut outcome, &objects.service_account).await;
        if !withhold_config
            && self.can_apply_tls_routes(objects)
            && self.delete_stale_passthrough(&mut outcome, objects).await
        {
            for service in
                objects.services.iter().filter(|service| !objects.kept_services.contains(&service.name_any()))
            {
                self.apply_object(&mut outcome, service).await;
            }
            self.apply_passthrough(&mut outcome, objects).await;
            // A restarted broker would wait for the missing objects, so running brokers are left as they are.
            if outcome.refused.is_empty() && outcome.waiting.is_empty() {
                self.apply_brokers(&mut outcome, objects, plan).await;
                self.delete_surplus_claims(&mut outcome).await;
            }
            self.apply_optional(&mut outcome, objects.network_policy.as_ref()).await;
        }
        self.apply_optional(&mut outcome, objects.disruption_budget.as_ref()).await;
        outcome
    }

    /// Applies the ConfigMap, the volumes and the StatefulSets, then deletes what removed listeners and pools have left.
    async fn apply_brokers(&self, outcome: &mut Outcome, objects: &Objects, plan: &Plan) {
        self.apply_object(outcome, &objects.config_map).await;
        if !outcome.refused.is_empty() || !outcome.waiting.is_empty() {
            return;
        }
        self.grow_claims(outcome, plan).await;
        self.replace_claims(outcome, plan).await;
        for set in &objects.stateful_sets {
            self.apply_stateful_set(outcome, set, plan).await;
        }
        self.delete_stale_services(outcome, objects).await;
        for (name, set) in &self.facts.stateful_sets {
            let is_empty = set.spec.as_ref().is_some_and(|spec| spec.replicas == Some(0));
            if is_empty
                && self.owns(set)
                && objects.stateful_sets.iter().all(|wanted| wanted.name_any() != *name)
            {
                self.delete(outcome, set).await;
            }
        }
    }

    /// With `deletionPolicy: Retain`, or if a claim belongs to another cluster, makes sure that deleting a StatefulSet does not
    /// delete its PersistentVolumeClaims. This is applied first, even if everything else is blocked, because the cluster may be
    /// deleted next.
    pub async fn retain_volumes(&self) -> Result<(), Error> {
        if self.cluster.spec.deletion_policy != DeletionPolicy::Retain
            && self.facts.claim_conflicts.is_empty()
        {
            return Ok(());
        }
        let deletes = |set: &&StatefulSet| {
            let spec = set.spec.as_ref();
            let policy = spec.and_then(|s| s.persistent_volume_claim_retention_policy.as_ref());
            policy.is_some_and(|p| p.when_deleted.as_deref() == Some("Delete"))
        };
        for set in self.facts.stateful_sets.values().filter(|set| self.owns(*set)).filter(deletes) {
            let patch = json!({
                "metadata": {"uid": set.uid()},
                "spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"}},
            });
            let api = api::<StatefulSet>(self.client, self.names);
            api.patch(&set.name_any(), &merge_params(), &Patch::Merge(&patch)).await?;
        }
        Ok(())
    }

    /// Gives the claims and the admin token their labels and annotations. Returns what Kubernetes has refused.
    pub async fn label_existing(&self) -> Vec<String> {
        let mut refused = Vec::new();
        for (name, patch) in metadata::claim_patches(self.cluster, self.names, self.facts) {
            refused.extend(self.patch_metadata::<PersistentVolumeClaim>(&name, &patch).await.err());
        }
        if let Some(patch) = metadata::token_patch(self.cluster, self.names, self.facts) {
            refused.extend(self.patch_metadata::<Secret>(&self.names.token(), &patch).await.err());
        }
        refused
    }

    async fn patch_metadata<K>(&self, name: &str, patch: &Value) -> Result<bool, String>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        let api = api::<K>(self.client, self.names);
        unless_replaced(api.patch_metadata(name, &merge_params(), &Patch::Merge(patch)).await)
            .map_err(|e| format!("{} {name}: {}", K::kind(&()), error_message(&e)))
    }

    /// Applies one object and records the result. Returns whether it changed.
    async fn apply_object<K>(&self, outcome: &mut Outcome, desired: &K) -> bool
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
            + Clone
            + Debug
            + Serialize
            + DeserializeOwned,
    {
        let api = api::<K>(self.client, self.names);
        let kind = K::kind(&());
        self.apply_with(outcome, &api, &kind, desired).await
    }

    /// Like [`Apply::apply_object`], also for a kind whose version is not known in advance.
    async fn apply_with<K>(&self, outcome: &mut Outcome, api: &Api<K>, kind: &str, desired: &K) -> bool
    where
        K: Resource + Clone + Debug + Serialize + DeserializeOwned,
    {
        let label = format!("{kind} {}", desired.name_any());
        match self.create_or_patch(api, desired).await {
            Ok(Change::None) => return false,
            Ok(Change::Created) => outcome.created.push(label),
            Ok(Change::Updated) => outcome.updated.push(label),
            Ok(Change::Corrected) => outcome.corrected.push(label),
            Err(Failure::Refused(why)) => {
                outcome.refused.push(format!("{label}: {why}"));
                return false;
            }
            Err(Failure::Waiting(why)) => {
                outcome.waiting.push(format!("{label}: {why}"));
                return false;
            }
        }
        true
    }

    /// Writes an object, unless it is already as wanted.
    async fn create_or_patch<K>(&self, api: &Api<K>, desired: &K) -> Result<Change, Failure>
    where
        K: Resource + Clone + Debug + Serialize + DeserializeOwned,
    {
        let serialization = |e: serde_json::Error| Failure::Refused(e.to_string());
        let mut value = serde_json::to_value(desired).map_err(serialization)?;

        // The hash of what was last applied tells a change of the spec from a change by another client.
        let hash = format!("{:016x}", crate::context::fnv(value.to_string().as_bytes()));
        if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
            let annotations = metadata.entry("annotations").or_insert_with(|| json!({}));
            if let Some(annotations) = annotations.as_object_mut() {
                annotations.insert(APPLIED.to_string(), Value::String(hash.clone()));
            }
        }

        let name = desired.name_any();
        let live = api.get_opt(&name).await?;
        let same_intent = live.as_ref().is_some_and(|live| live.annotations().get(APPLIED) == Some(&hash));
        if let Some(live) = &live {
            self.may_write(live)?;
            if same_intent && contains(&serde_json::to_value(live).map_err(serialization)?, &value) {
                return Ok(Change::None);
            }
        }

        let manager = PatchParams::apply(FIELD_MANAGER).force();
        let applied = api.patch(&name, &manager, &Patch::Apply(&value)).await?;
        Ok(match live {
            None => Change::Created,
            Some(live) if live.resource_version() == applied.resource_version() => Change::None,
            Some(_) if same_intent => Change::Corrected,
            Some(_) => Change::Updated,
        })
    }

    /// Whether an existing object may be changed: it may belong to somebody else.
    fn may_write<K: Resource>(&self, live: &K) -> Result<(), Failure> {
        if live.meta().deletion_timestamp.is_some() {
            return Err(Failure::Waiting("it is still being deleted".to_string()));
        }
        let mine = self.cluster.uid();
        let owner = live.owner_references().iter().find(|owner| owner.controller == Some(true));
        match owner {
            Some(owner) if Some(&owner.uid) == mine.as_ref() => Ok(()),
            // The garbage collector will delete what an earlier cluster with the same name left behind.
            Some(owner)
                if owner.kind == ChronikCluster::kind(&()) && owner.name == self.cluster.name_any() =>
            {
                Err(Failure::Waiting(
                    "it belongs to a deleted cluster with this name, and has not been garbage-collected yet"
                        .to_string(),
                ))
            }
            Some(owner) => {
                Err(Failure::Refused(format!("already exists, owned by {} {}", owner.kind, owner.name)))
            }
            None if live.labels().get(CLUSTER_LABEL) == Some(&self.names.cluster) => Ok(()),
            None => Err(Failure::Refused("already exists, and does not belong to this cluster".to_string())),
        }
    }

    fn owns<K: Resource>(&self, object: &K) -> bool {
        let mine = self.cluster.uid();
        object.owner_references().iter().any(|owner| Some(&owner.uid) == mine.as_ref())
    }

    /// Creates the Secret with the admin token if it is missing. An existing one is used, whoever created it.
    async fn ensure_admin_token(&self, outcome: &mut Outcome) {
        if self.facts.token.is_some() {
            return;
        }
        let name = self.names.token();
        let mut random = [0; 32];
        if let Err(e) = getrandom::fill(&mut random) {
            outcome.refused.push(format!("Secret {name}: cannot generate a token: {e}"));
            return;
        }
        let mut secret = build::token_secret(self.names, &random);
        metadata::add(&mut secret.metadata, &self.cluster.spec.secret_metadata);
        let created = api::<Secret>(self.client, self.names).create(&PostParams::default(), &secret).await;
        match created {
            Ok(_) => outcome.created.push(format!("Secret {name}")),
            Err(Error::Api(status)) if status.is_already_exists() => {
                outcome.refused.push(format!("Secret {name}: already exists, but has no key `token`"));
            }
            Err(e) => outcome.refused.push(format!("Secret {name}: {}", error_message(&e))),
        }
    }

    /// Deletes the Services of listeners and brokers that were removed.
    async fn delete_stale_services(&self, outcome: &mut Outcome, objects: &Objects) {
        let stale = self.facts.services.values().filter(|found| {
            objects.services.iter().all(|w| w.name_any() != found.name_any())
                && !objects.kept_services.contains(&found.name_any())
                && found.metadata.deletion_timestamp.is_none()
                && self.owns(*found)
        });
        for service in stale {
            self.delete(outcome, service).await;
        }
    }

    /// Deletes the unused claims that remain after somebody has scaled a StatefulSet. They do no harm, so a failure is
    /// only logged.
    async fn delete_surplus_claims(&self, outcome: &mut Outcome) {
        let mut deletions = Outcome::default();
        for claim in storage::surplus(self.cluster, self.names, self.facts) {
            self.delete(&mut deletions, claim).await;
        }
        outcome.deleted.append(&mut deletions.deleted);
        for why in deletions.refused {
            tracing::warn!(cluster = self.names.cluster, "cannot delete an unused claim: {why}");
        }
    }

    /// Applies the NetworkPolicy or the PodDisruptionBudget, or deletes it if it is switched off.
    pub async fn apply_optional<K>(&self, outcome: &mut Outcome, desired: Option<&K>)
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
            + Clone
            + Debug
            + Serialize
            + DeserializeOwned,
    {
        if let Some(desired) = desired {
            self.apply_object(outcome, desired).await;
            return;
        }
        let name = self.names.brokers();
        self.delete_found(outcome, &name, api::<K>(self.client, self.names).get_opt(&name).await).await;
    }

    async fn delete_found<K>(&self, outcome: &mut Outcome, name: &str, found: Result<Option<K>, Error>)
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        match found {
            Ok(Some(found)) if self.owns(&found) => self.delete(outcome, &found).await,
            // Only OpenShift knows Routes.
            Err(Error::Api(status)) if status.code == 404 => (),
            Ok(_) => (),
            Err(e) => outcome.refused.push(format!("{} {name}: {}", K::kind(&()), error_message(&e))),
        }
    }

    async fn delete<K>(&self, outcome: &mut Outcome, object: &K)
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        let label = format!("{} {}", K::kind(&()), object.name_any());
        let params = DeleteParams::background().preconditions(uid_precondition(object.uid()));
        match api::<K>(self.client, self.names).delete(&object.name_any(), &params).await {
            Ok(_) => outcome.deleted.push(label),
            Err(Error::Api(status)) if status.is_not_found() => (),
            Err(e) => outcome.refused.push(format!("{label}: {}", error_message(&e))),
        }
    }

    async fn grow_claims(&self, outcome: &mut Outcome, plan: &Plan) {
        let api = api::<PersistentVolumeClaim>(self.client, self.names);
        for grow in &plan.grow {
            let label = format!("PersistentVolumeClaim {} to {}", grow.claim, grow.size.0);
            let patch = json!({
                "metadata": {"uid": grow.uid},
                "spec": {"resources": {"requests": {"storage": grow.size}}},
            });
            match api.patch(&grow.claim, &merge_params(), &Patch::Merge(&patch)).await {
                Ok(_) => outcome.updated.push(label),
                Err(e) => outcome.refused.push(format!("{label}: {}", error_message(&e))),
            }
        }
    }

    async fn replace_claims(&self, outcome: &mut Outcome, plan: &Plan) {
        let api = api::<PersistentVolumeClaim>(self.client, self.names);
        for claim in plan.replace.iter().filter_map(|name| self.facts.claims.get(name)) {
            let label = format!(
                "PersistentVolumeClaim {}, which waited for a volume of another size, or on a lost node",
                claim.name_any()
            );
            // It may have got its volume since it was read.
            let unchanged = Preconditions { uid: claim.uid(), resource_version: claim.resource_version() };
            let params = DeleteParams::default().preconditions(unchanged);
            match unless_replaced(api.delete(&claim.name_any(), &params).await) {
                Ok(is_deleted) => outcome.deleted.extend(is_deleted.then_some(label)),
                Err(e) => outcome.refused.push(format!("{label}: {}", error_message(&e))),
            }
        }
    }

    /// The volumeClaimTemplates of a StatefulSet are immutable. To change them, it is deleted and recreated.
    async fn apply_stateful_set(&self, outcome: &mut Outcome, desired: &StatefulSet, plan: &Plan) {
        let name = desired.name_any();
        let live = self.facts.stateful_sets.get(&name);
        let step = plan
            .recreate
            .get(&name)
            .map(|step| if is_growth_refused(outcome, plan) { &Recreate::Keep } else { step });

        let mut desired = desired.clone();
        if let Some(live) = live {
            metadata::keep_in_templates(&mut desired, live);
        }

        // The rest of the StatefulSet is still applied while it has to keep its old templates.
        if let (Some(step), Some(live), Some(spec)) = (step, live, desired.spec.as_mut()) {
            spec.volume_claim_templates =
                live.spec.as_ref().and_then(|spec| spec.volume_claim_templates.clone());
            match step {
                Recreate::Keep => (),
                Recreate::RetainClaims => {
                    if let Some(policy) = &mut spec.persistent_volume_claim_retention_policy {
                        policy.when_deleted = Some("Retain".to_string());
                    }
                    outcome
                        .waiting
                        .push(format!("StatefulSet {name} has to release its PersistentVolumeClaims first"));
                }
                // The next reconciliation creates it again.
                Recreate::Delete { uid } => return self.delete_keeping_pods(outcome, &name, uid).await,
            }
        }

        outcome.sets_changed |= self.apply_object(outcome, &desired).await;
    }

    async fn delete_keeping_pods(&self, outcome: &mut Outcome, name: &str, uid: &str) {
        let params = DeleteParams::orphan().preconditions(uid_precondition(Some(uid.to_string())));
        match api::<StatefulSet>(self.client, self.names).delete(name, &params).await {
            Ok(_) => {
                outcome.deleted.push(format!("StatefulSet {name}, keeping its pods and volumes"));
                outcome.sets_changed = true;
            }
            Err(e) => outcome.refused.push(format!("StatefulSet {name}: {}", error_message(&e))),
        }
    }
}

/// Whether Kubernetes has just refused to grow a claim. New volumeClaimTemplates would not match it.
fn is_growth_refused(outcome: &Outcome, plan: &Plan) -> bool {
    plan.grow.iter().any(|grow| {
        let label = format!("PersistentVolumeClaim {} ", grow.claim);
        outcome.refused.iter().any(|why| why.starts_with(&label))
    })
}

/// Changes an annotation of the StatefulSets, so that their controller tries at once to create missing pods. After a
/// number of failures, it would wait for many minutes.
pub async fn retry_pods(client: &Client, names: &Names, sets: &[StatefulSet]) -> Result<(), Error> {
    let now = k8s_openapi::jiff::Timestamp::now().to_string();
    for set in sets {
        let patch = json!({"metadata": {"annotations": {RETRIED: now}}});
        let api = api::<StatefulSet>(client, names);
        match api.patch_metadata(&set.name_any(), &merge_params(), &Patch::Merge(&patch)).await {
            Ok(_) => (),
            Err(Error::Api(status)) if status.is_not_found() => (),
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Deletes an object, unless another one has taken its name. Returns whether it was deleted.
pub async fn delete<K: Clone + Debug + DeserializeOwned>(
    api: &Api<K>,
    name: &str,
    uid: &str,
) -> Result<bool, Error> {
    let params = DeleteParams::default().preconditions(uid_precondition(Some(uid.to_string())));
    unless_replaced(api.delete(name, &params).await)
}

/// Sets annotations of an object, and removes those that are null, unless another object has taken its name.
pub async fn annotate<K: Resource + Clone + Debug + DeserializeOwned>(
    api: &Api<K>,
    name: &str,
    uid: &str,
    annotations: Value,
) -> Result<(), Error> {
    let patch = json!({"metadata": {"uid": uid, "annotations": annotations}});
    unless_replaced(api.patch_metadata(name, &merge_params(), &Patch::Merge(&patch)).await).map(drop)
}

/// `false` if the object is gone or has changed since it was read. The next reconciliation handles the new object.
fn unless_replaced<T>(result: Result<T, Error>) -> Result<bool, Error> {
    match result {
        Ok(_) => Ok(true),
        Err(Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(false),
        Err(e) => Err(e),
    }
}

fn uid_precondition(uid: Option<String>) -> Preconditions {
    Preconditions { uid, resource_version: None }
}

/// Whether a StatefulSet already has the wanted pod template.
pub fn has_template(facts: &Facts, wanted: &StatefulSet) -> bool {
    let template = |set: &StatefulSet| serde_json::to_value(&set.spec.as_ref()?.template).ok();
    let live = facts.stateful_sets.get(&wanted.name_any()).and_then(template);
    live.zip(template(wanted)).is_some_and(|(live, wanted)| contains(&live, &wanted))
}

/// Whether the live object has everything that is wanted. Fields that Kubernetes or others have added do not matter.
fn contains(live: &Value, wanted: &Value) -> bool {
    match (live, wanted) {
        (Value::Object(live), Value::Object(wanted)) => {
            wanted.iter().all(|(key, wanted)| match live.get(key) {
                Some(live) if matches!(key.as_str(), "limits" | "requests") => same_quantities(live, wanted),
                Some(live) => contains(live, wanted),
                // Kubernetes does not store empty maps and lists.
                None => {
                    wanted.as_object().is_some_and(serde_json::Map::is_empty)
                        || wanted.as_array().is_some_and(Vec::is_empty)
                }
            })
        }
        (Value::Array(live), Value::Array(wanted)) => {
            live.len() == wanted.len() && live.iter().zip(wanted).all(|(live, wanted)| contains(live, wanted))
        }
        (live, wanted) => live == wanted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contains_ignores_added_fields_but_not_changed_ones() {
        let live = json!({"a": 1, "b": {"c": [{"x": 1, "default": true}], "d": "e"}, "status": {}});
        assert!(contains(&live, &json!({"b": {"c": [{"x": 1}]}})));
        assert!(contains(&live, &json!({"gone": {}, "b": {"nothing": []}})));
        assert!(!contains(&live, &json!({"b": {"c": [{"x": 2}]}})));
        assert!(!contains(&live, &json!({"b": {"c": []}})));
        let live = json!({"limits": {"cpu": "500m", "memory": "1Gi"}});
        assert!(contains(&live, &json!({"limits": {"cpu": "0.5", "memory": "1024Mi"}})));
        assert!(!contains(&live, &json!({"limits": {"cpu": "0.6"}})));
        assert!(!contains(&live, &json!({"missing": 1})));
    }
}
