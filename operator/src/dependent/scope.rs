//! Reads and writes the objects of one kind in Kubernetes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Patch, PatchParams};
use kube::runtime::events::EventType;
use kube::runtime::reflector::Store;
use kube::{Api, Resource, ResourceExt};
use serde::Serialize;
use serde_json::json;
use tracing::debug;

use super::{Dependent, ParentDeletion, ReconcileError, conflicting_object};
use crate::context::{Context, merge_params};
use crate::crd::{ChronikCluster, FIELD_MANAGER};
use crate::decode::{decode, undecoded};

/// The objects of one namespace, or of all.
pub struct Scope<K: Dependent> {
    pub ctx: Arc<Context>,
    pub(super) store: Store<K>,
}

impl<K: Dependent> Scope<K> {
    fn api(&self, object: &K) -> Api<K> {
        Api::namespaced(self.ctx.client.clone(), &object.namespace().unwrap_or_default())
    }

    pub async fn record_event(&self, object: &K, kind: EventType, reason: &'static str, note: &str) {
        self.ctx.event(&object.object_ref(&()), kind, reason, note).await;
    }

    /// Reads the object from the API server, because the cache may lag behind the operator's own writes. `None`: it was
    /// deleted, or another object has taken its name.
    pub(super) async fn current(&self, cached: &K) -> Result<Option<K>, ReconcileError> {
        let found = not_found_is_none(self.api(cached).get_opt(&cached.name_any()).await)?;
        Ok(found.filter(|object| object.uid() == cached.uid()))
    }

    /// Reads the cluster that the object refers to.
    pub async fn cluster(&self, object: &K) -> Result<Option<ChronikCluster>, ReconcileError> {
        let clusters = Api::namespaced(self.ctx.client.clone(), &object.namespace().unwrap_or_default());
        Ok(not_found_is_none(clusters.get_opt(object.cluster()).await)?)
    }

    /// See [`conflicting_object`]. The cache may be outdated, which is not acceptable if the object `deletes` something.
    pub async fn conflict(&self, object: &K, deletes: bool) -> Result<Option<String>, ReconcileError> {
        if deletes {
            Ok(conflicting_object(object, &self.of_same_cluster(object).await?))
        } else {
            Ok(conflicting_object(object, self.store.state().iter().map(|other| &**other)))
        }
    }

    async fn of_same_cluster(&self, object: &K) -> Result<Vec<K>, ReconcileError> {
        let api = undecoded::<K>(&self.ctx.client, object.namespace().as_deref());
        let all = api.list(&Default::default()).await?;
        let others = all.iter().filter(|other| other.data["spec"]["clusterRef"]["name"] == object.cluster());
        let decoded = others.map(|other| {
            decode(other).map_err(|why| ReconcileError::UnreadableRival { name: other.name_any(), why })
        });
        decoded.collect()
    }

    /// Whether the namespace or the CRD of the object is being deleted. If that cannot be read, assume that they are not:
    /// the object then waits, and its conditions report it.
    pub async fn parent_deletion(&self, object: &K) -> Option<ParentDeletion> {
        let client = &self.ctx.client;
        let namespaces: Api<Namespace> = Api::all(client.clone());
        let namespace = object.namespace().unwrap_or_default();
        if is_deleted(namespaces.get_opt(&namespace).await, "namespace") {
            return Some(ParentDeletion::Namespace);
        }
        let crds: Api<CustomResourceDefinition> = Api::all(client.clone());
        let crd = crds.get_opt(K::crd_name()).await;
        is_deleted(crd, "CRD").then_some(ParentDeletion::Crd)
    }

    /// Fails if the object has changed since it was read.
    pub async fn add_finalizer(&self, object: &mut K) -> Result<(), ReconcileError> {
        self.set_finalizer(object, true).await
    }

    /// Fails if the object has changed since it was read, but not if it is gone.
    pub async fn remove_finalizer(&self, object: &mut K) -> Result<(), ReconcileError> {
        self.set_finalizer(object, false).await
    }

    async fn set_finalizer(&self, object: &mut K, wanted: bool) -> Result<(), ReconcileError> {
        let mut finalizers: Vec<String> = object.finalizers().to_vec();
        finalizers.retain(|f| f != K::FINALIZER);
        if wanted {
            finalizers.push(K::FINALIZER.to_string());
        }
        let patch = json!({ "metadata": {
            "finalizers": finalizers, "resourceVersion": object.resource_version(), "uid": object.uid(),
        } });
        match self.api(object).patch(&object.name_any(), &merge_params(), &Patch::Merge(&patch)).await {
            Ok(patched) => *object.meta_mut() = patched.meta().clone(),
            // The object was already deleted.
            Err(kube::Error::Api(status)) if status.code == 404 && !wanted => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Replaces the status.
    pub async fn patch_status(&self, object: &K, status: &impl Serialize) -> Result<(), ReconcileError> {
        let patch = json!({
            "apiVersion": K::api_version(&()),
            "kind": K::kind(&()),
            "metadata": { "name": object.name_any(), "uid": object.uid() },
            "status": status,
        });
        let params = PatchParams::apply(FIELD_MANAGER).force();
        match self.api(object).patch_status(&object.name_any(), &params, &Patch::Apply(&patch)).await {
            // The object was deleted in the meantime.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            other => other.map(drop).map_err(ReconcileError::from),
        }
    }
}

/// Converts a 404 response to `None`. kube's `get_opt` only does so if the response is a Status object, which it is not
/// if the CRD itself does not exist any more.
fn not_found_is_none<K>(found: Result<Option<K>, kube::Error>) -> Result<Option<K>, kube::Error> {
    match found {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        other => other,
    }
}

/// Whether an object was deleted, or is being deleted.
fn is_deleted<K: Resource>(found: Result<Option<K>, kube::Error>, what: &str) -> bool {
    match found {
        Ok(Some(object)) => object.meta().deletion_timestamp.is_some(),
        Ok(None) => true,
        Err(error) => {
            debug!(%error, "cannot read the {what} of an object that is being deleted");
            false
        }
    }
}
