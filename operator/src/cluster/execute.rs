//! Performs writes. No other code of a reconciliation changes Kubernetes or the brokers.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolumeClaim};
use kube::api::{DeleteParams, ObjectMeta, Patch, Preconditions};
use kube::{Error, Resource};
use serde::Deserialize;
use serde_json::{Value, json};

use super::interface::{Brokers, Kubernetes, Request, Target, error_message};
use super::names::{APPLIED, CLUSTER_LABEL};
use super::quantity::same_quantities;
use super::write::{ClaimDeletion, Write};
use crate::broker::admin::AdminError;
use crate::broker::kafka::KafkaError;
use crate::context::fnv;
use crate::crd::ChronikCluster;

/// What a write has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The object was already as wanted, is gone, or has been replaced by another one.
    None,
    Created,
    Updated,
    /// The object had been changed by another client, and is restored.
    Corrected,
    Deleted,
    /// The operator holds the disruption lease with this number.
    Leased(u64),
}

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("{}", error_message(.0))]
    Kubernetes(Box<Error>),
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error(transparent)]
    Kafka(#[from] KafkaError),
    /// The write is not possible until a user does something.
    #[error("{0}")]
    Refused(String),
    /// The write is not possible yet.
    #[error("{0}")]
    Waiting(String),
}

impl From<Error> for WriteError {
    fn from(e: Error) -> WriteError {
        WriteError::Kubernetes(Box::new(e))
    }
}

/// The results of independent writes, as lists of their labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    pub created: Vec<String>,
    pub updated: Vec<String>,
    /// Changed by another client, and restored.
    pub corrected: Vec<String>,
    pub deleted: Vec<String>,
    /// Objects that could not be written, with the error.
    pub refused: Vec<String>,
    /// Objects that cannot be written yet, and why.
    pub waiting: Vec<String>,
    /// Whether a StatefulSet has changed since the facts were read.
    pub sets_changed: bool,
}

impl Applied {
    pub fn has_succeeded(&self) -> bool {
        self.refused.is_empty() && self.waiting.is_empty()
    }
}

/// Writes on behalf of one cluster.
pub struct Executor<'a, K, B> {
    kubernetes: &'a K,
    brokers: &'a B,
    cluster: Target,
    reference: ObjectReference,
}

impl<'a, K: Kubernetes, B: Brokers> Executor<'a, K, B> {
    pub fn new(kubernetes: &'a K, brokers: &'a B, cluster: &ChronikCluster) -> Executor<'a, K, B> {
        Executor { kubernetes, brokers, cluster: Target::of(cluster), reference: cluster.object_ref(&()) }
    }

    /// Performs writes in their order, up to the first that fails.
    pub async fn in_order(&self, writes: &[Write]) -> Result<(), WriteError> {
        for write in writes {
            self.perform(write).await?;
        }
        Ok(())
    }

    /// Performs all writes even if some fail, and adds their results to `applied`.
    pub async fn each(&self, writes: &[Write], applied: &mut Applied) {
        for write in writes {
            let result = self.perform(write).await;
            let (list, entry) = match &result {
                Ok(Effect::None | Effect::Leased(_)) => continue,
                Ok(Effect::Created) => (&mut applied.created, write.label()),
                Ok(Effect::Updated) => (&mut applied.updated, write.label()),
                Ok(Effect::Corrected) => (&mut applied.corrected, write.label()),
                Ok(Effect::Deleted) => (&mut applied.deleted, write.label()),
                Err(WriteError::Waiting(why)) => (&mut applied.waiting, format!("{}: {why}", write.label())),
                Err(e) => (&mut applied.refused, format!("{}: {e}", write.label())),
            };
            list.push(entry);
            applied.sets_changed |= result.is_ok() && write.target().is_some_and(Target::is::<StatefulSet>);
        }
    }

    pub async fn perform(&self, write: &Write) -> Result<Effect, WriteError> {
        match write {
            Write::Apply(target, manifest) => return self.apply(target, manifest).await,
            Write::Create(target, object) => {
                self.kubernetes.send(target, Request::Create(object)).await?;
                return Ok(Effect::Created);
            }
            Write::Replace(target, object) => {
                _ = self.kubernetes.send(target, Request::Replace(object)).await?
            }
            Write::Merge(target, patch) => return self.merge(target, patch.clone()).await,
            Write::Annotate(target, annotations) => {
                return self.merge(target, json!({"metadata": {"annotations": annotations}})).await;
            }
            Write::GrowClaim(target, size) => {
                return self
                    .merge(target, json!({"spec": {"resources": {"requests": {"storage": size}}}}))
                    .await;
            }
            Write::Delete(target) => return self.delete(target, DeleteParams::background()).await,
            Write::DeleteIfOwned(target) => return self.delete_if_owned(target).await,
            Write::DeleteKeepingPods(target) => return self.delete(target, DeleteParams::orphan()).await,
            Write::DeleteClaim(target, why) => return self.delete_claim(target, why).await,

            Write::PatchCluster(patch) => {
                let patch = Patch::Json(Deserialize::deserialize(patch).map_err(Error::SerdeError)?);
                self.kubernetes.send(&self.cluster, Request::Patch(patch)).await?;
            }
            Write::MergeStatus { fields, resource_version } => {
                let metadata = ObjectMeta { resource_version: resource_version.clone(), ..self.metadata() };
                let patch = json!({"metadata": metadata, "status": fields});
                self.kubernetes.send(&self.cluster, Request::PatchStatus(Patch::Merge(&patch))).await?;
            }
            Write::Status(status) => {
                let resource = &self.cluster.resource;
                let manifest = json!({
                    "apiVersion": resource.api_version, "kind": resource.kind, "metadata": self.metadata(), "status": status,
                });
                self.kubernetes.send(&self.cluster, Request::PatchStatus(Patch::Apply(&manifest))).await?;
            }
            Write::Event { kind, reason, note } => {
                self.kubernetes.event(&self.reference, *kind, reason, note).await
            }

            Write::AcquireLease(at, holder) => {
                let missing = "the broker's response lacks the number of the disruption lease";
                let number = self.brokers.acquire_lease(at, holder).await?.number;
                return number.map(Effect::Leased).ok_or_else(|| WriteError::Waiting(missing.to_string()));
            }
            Write::ReleaseLease(at, number) => self.brokers.release_lease(at, *number).await?,
            Write::Maintain { at, broker, what, begin, lease } => {
                self.brokers.maintain(at, *broker, *what, *begin, *lease).await?;
            }
            Write::Change(at, change) => self.brokers.change(at, change).await?,
        }
        Ok(Effect::Updated)
    }

    /// The UID keeps a status from being written to a new cluster with the same name.
    fn metadata(&self) -> ObjectMeta {
        ObjectMeta {
            name: Some(self.cluster.name.clone()),
            uid: self.cluster.uid.clone(),
            ..ObjectMeta::default()
        }
    }

    async fn apply(&self, target: &Target, manifest: &Value) -> Result<Effect, WriteError> {
        // The hash of what was last applied tells a change of the spec from a change by another client.
        let hash = format!("{:016x}", fnv(manifest.to_string().as_bytes()));
        let live = self.get(target).await?;
        let mut same_intent = false;
        if let Some((object, metadata)) = &live {
            self.may_write(metadata)?;
            same_intent = metadata.annotations.as_ref().and_then(|all| all.get(APPLIED)) == Some(&hash);
            if same_intent && contains(object, manifest) {
                return Ok(Effect::None);
            }
        }

        // The garbage collector would delete a StatefulSet of a deleted cluster again, but not the claims that it has created.
        if live.is_none() && target.is::<StatefulSet>() && self.is_cluster_deleted().await? {
            return Err(WriteError::Waiting("the cluster has been deleted".to_string()));
        }

        let mut manifest = manifest.clone();
        manifest["metadata"]["annotations"][APPLIED] = hash.into();
        let applied = self.kubernetes.send(target, Request::Patch(Patch::Apply(&manifest))).await?;
        Ok(match live {
            None => Effect::Created,
            Some((_, before)) if applied["metadata"]["resourceVersion"] == json!(before.resource_version) => {
                Effect::None
            }
            Some(_) if same_intent => Effect::Corrected,
            Some(_) => Effect::Updated,
        })
    }

    /// Whether the cluster has been deleted since this reconciliation began.
    async fn is_cluster_deleted(&self) -> Result<bool, Error> {
        let found =
            self.kubernetes.get::<ChronikCluster>(&self.cluster.name).await?.map(|cluster| cluster.metadata);
        Ok(found.is_none_or(|found| found.uid != self.cluster.uid || found.deletion_timestamp.is_some()))
    }

    /// An object, and its metadata. `None` also if Kubernetes does not know its kind: only OpenShift has Routes.
    async fn get(&self, target: &Target) -> Result<Option<(Value, ObjectMeta)>, Error> {
        match self.kubernetes.send(target, Request::Get).await {
            Ok(object) => {
                let metadata = ObjectMeta::deserialize(&object["metadata"]).map_err(Error::SerdeError)?;
                Ok(Some((object, metadata)))
            }
            Err(Error::Api(status)) if status.code == 404 => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Whether an existing object may be changed: it may belong to somebody else.
    fn may_write(&self, live: &ObjectMeta) -> Result<(), WriteError> {
        if live.deletion_timestamp.is_some() {
            return Err(WriteError::Waiting("it is still being deleted".to_string()));
        }
        let cluster = &self.cluster;
        let owner = live.owner_references.iter().flatten().find(|owner| owner.controller == Some(true));
        match owner {
            Some(owner) if Some(&owner.uid) == cluster.uid.as_ref() => Ok(()),
            // The garbage collector will delete what an earlier cluster with the same name left behind.
            Some(owner) if owner.kind == cluster.resource.kind && owner.name == cluster.name => {
                Err(WriteError::Waiting(
                    "it belongs to a deleted cluster with this name, and has not been garbage-collected yet"
                        .to_string(),
                ))
            }
            Some(owner) => {
                Err(WriteError::Refused(format!("already exists, owned by {} {}", owner.kind, owner.name)))
            }
            None if live.labels.as_ref().and_then(|all| all.get(CLUSTER_LABEL)) == Some(&cluster.name) => {
                Ok(())
            }
            None => {
                Err(WriteError::Refused("already exists, and does not belong to this cluster".to_string()))
            }
        }
    }

    async fn merge(&self, target: &Target, mut patch: Value) -> Result<Effect, WriteError> {
        if let Some(uid) = &target.uid {
            patch["metadata"]["uid"] = json!(uid);
        }
        unless_replaced(
            self.kubernetes.send(target, Request::Patch(Patch::Merge(&patch))).await,
            Effect::Updated,
        )
    }

    async fn delete(&self, target: &Target, params: DeleteParams) -> Result<Effect, WriteError> {
        if target.is::<PersistentVolumeClaim>() {
            return Err(WriteError::Refused("a claim is not deleted without a reason".to_string()));
        }
        let params = params.preconditions(Preconditions { uid: target.uid.clone(), resource_version: None });
        unless_replaced(self.kubernetes.send(target, Request::Delete(params)).await, Effect::Deleted)
    }

    async fn delete_if_owned(&self, target: &Target) -> Result<Effect, WriteError> {
        match self.get(target).await {
            Ok(Some((_, found))) if self.owns(&found) => {
                self.delete(&Target { uid: found.uid, ..target.clone() }, DeleteParams::background()).await
            }
            Ok(_) => Ok(Effect::None),
            // Without the permission to read the object, the operator cannot have created it. Removing it from the spec
            // must then unblock the cluster.
            Err(Error::Api(status)) if status.code == 403 => {
                tracing::warn!(
                    cluster = self.cluster.name,
                    "no permission to look for the obsolete {} {}; if it exists, delete it: {}",
                    target.resource.kind,
                    target.name,
                    status.message
                );
                Ok(Effect::None)
            }
            Err(e) => Err(e.into()),
        }
    }

    fn owns(&self, object: &ObjectMeta) -> bool {
        object.owner_references.iter().flatten().any(|owner| Some(&owner.uid) == self.cluster.uid.as_ref())
    }

    /// The only place where the operator deletes a claim. It never deletes another claim than the one that was judged.
    async fn delete_claim(&self, claim: &Target, why: &ClaimDeletion) -> Result<Effect, WriteError> {
        let resource_version = match why {
            ClaimDeletion::Unbound(version) => version.clone(),
            ClaimDeletion::BrokerLeft | ClaimDeletion::DiskLost | ClaimDeletion::Surplus => None,
        };
        let uid = Some(claim.uid.clone().unwrap_or_default());
        let params = DeleteParams::default().preconditions(Preconditions { uid, resource_version });
        unless_replaced(self.kubernetes.send(claim, Request::Delete(params)).await, Effect::Deleted)
    }
}

/// It is no error if the object is gone or has changed since it was read. The next reconciliation handles the new object.
fn unless_replaced(result: Result<Value, Error>, effect: Effect) -> Result<Effect, WriteError> {
    match result {
        Ok(_) => Ok(effect),
        Err(Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(Effect::None),
        Err(e) => Err(e.into()),
    }
}

/// Whether the live object has everything that is wanted. Fields that Kubernetes or others have added do not matter.
pub fn contains(live: &Value, wanted: &Value) -> bool {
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
