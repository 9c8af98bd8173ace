//! How the operator's requests change the model's Kubernetes. Each is checked against the rules first.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::{ByteString, apimachinery::pkg::api::resource::Quantity};
use kube::Error;
use kube::api::{Patch, PropagationPolicy};
use serde::Deserialize;
use serde_json::{Value, json};

use super::World;
use super::api_server::{denied, failure};
use super::kubernetes::{Config, Denied, Kind};
use super::objects::{broker_of, size_of};
use super::stored::Stored;
use crate::cluster::interface::{Request, Target};
use crate::cluster::names::{CONFIG_FILE, DISK_UUID, RETIRED, WAL};

/// A merge patch of a claim, for planted bugs.
pub struct ClaimPatch(pub Value);

fn not_found() -> Error {
    failure(404, "NotFound", "not found")
}

/// Applies the annotations of a merge patch.
fn annotate(annotations: &mut BTreeMap<String, String>, patch: &Value) {
    for (name, value) in patch["metadata"]["annotations"].as_object().into_iter().flatten() {
        match value.as_str() {
            Some(value) => annotations.insert(name.clone(), value.to_string()),
            None => annotations.remove(name),
        };
    }
}

impl World {
    pub(super) fn handle(&mut self, target: &Target, request: Request<'_>) -> Result<Value, Error> {
        let key = (target.resource.kind.clone(), target.name.clone());
        if let Request::Get = request {
            return self.kubernetes.objects.get(&key).map(|object| object.json.clone()).ok_or_else(not_found);
        }
        // Writing the status changes nothing that a kill could leave half done.
        if !self.operator.may_write(!matches!(request, Request::PatchStatus(Patch::Apply(_)))) {
            return Err(failure(503, "ServiceUnavailable", "the operator is killed"));
        }

        match (key.0.as_str(), request) {
            ("ChronikCluster", Request::PatchStatus(patch)) => self.patch_status(&patch),
            ("Pod", request) => self.change_pod(target, &request)?,
            ("PersistentVolumeClaim", request) => self.change_claim(target, &request)?,
            (_, Request::Patch(Patch::Apply(manifest))) => return self.store(key, manifest.clone()),
            (_, Request::Patch(Patch::Merge(patch))) => {
                let mut object = self.kubernetes.objects.get(&key).ok_or_else(not_found)?.json.clone();
                json_patch::merge(&mut object, patch);
                return self.store(key, object);
            }
            ("Secret", Request::Create(secret)) => {
                let mut secret = Secret::deserialize(secret).unwrap();
                let texts = secret.string_data.take().into_iter().flatten();
                secret.data = Some(texts.map(|(name, text)| (name, ByteString(text.into()))).collect());
                return self.store(key, json!(secret));
            }
            ("StatefulSet", Request::Delete(params)) => {
                let keeps_pods = params.propagation_policy == Some(PropagationPolicy::Orphan);
                self.delete_set(keeps_pods);
            }
            (kind, request) => panic!("the model does not know {request:?} for a {kind}"),
        }
        Ok(Value::Null)
    }

    fn patch_status(&mut self, patch: &Patch<&Value>) {
        self.has_forgotten_cluster |=
            self.cluster.status.as_ref().is_none_or(|status| status.cluster_id.is_none())
                && self.kubernetes.claims.is_empty()
                && !self.brokers.members.is_empty();
        let status = match patch {
            Patch::Apply(manifest) => manifest["status"].clone(),
            Patch::Merge(patch) => {
                let mut status = json!(self.cluster.status.clone().unwrap_or_default());
                json_patch::merge(&mut status, &patch["status"]);
                status
            }
            _ => panic!("the model does not know {patch:?} for a status"),
        };
        self.cluster.status = serde_json::from_value(status).unwrap();
        self.check(World::check_status);
    }

    fn change_pod(&mut self, target: &Target, request: &Request<'_>) -> Result<(), Error> {
        let id = broker_of(&target.name);
        let pod = self.kubernetes.pods.get_mut(&id).filter(|pod| Some(pod.uid.to_string()) == target.uid);
        let pod = pod.ok_or_else(not_found)?;
        if let Request::Patch(Patch::Merge(patch)) = request {
            annotate(&mut pod.annotations, patch);
            return Ok(());
        }

        self.check(|world| world.check_pod_deletion(id));
        if self.kubernetes.denied == Some(Denied::PodDeletions) {
            return Err(denied());
        }
        self.note_stop(id);
        self.delete_pod(id);
        Ok(())
    }

    fn change_claim(&mut self, target: &Target, request: &Request<'_>) -> Result<(), Error> {
        let (id, kind) =
            (broker_of(&target.name), if target.name.starts_with(WAL) { Kind::Wal } else { Kind::Data });
        let claim = self.kubernetes.claims.get(&(id, kind));
        claim
            .filter(|claim| target.uid.as_ref().is_none_or(|uid| *uid == claim.uid.to_string()))
            .ok_or_else(not_found)?;
        match (request, self.kubernetes.denied, kind) {
            (Request::Patch(Patch::Merge(patch)), ..) => {
                self.patch_claim(id, kind, ClaimPatch((*patch).clone()))
            }
            (_, Some(Denied::ClaimDeletions), _) | (_, Some(Denied::WalDeletions), Kind::Wal) => {
                return Err(denied());
            }
            _ => {
                self.check(|world| world.check_claim_deletion(id, kind));
                self.note_claim_deletion(id);
                self.kubernetes.delete_claim(id, kind);
            }
        }
        Ok(())
    }

    fn patch_claim(&mut self, id: usize, kind: Kind, mut patch: ClaimPatch) {
        self.distort(&mut patch);
        let ClaimPatch(patch) = patch;
        let annotations = &patch["metadata"]["annotations"];
        if annotations[RETIRED].is_string() {
            self.check(|world| world.check_retirement(id));
        }
        if annotations.get(DISK_UUID) == Some(&Value::Null) {
            self.check(|world| world.check_records_survive(id));
        }

        let claim = self.kubernetes.claims.get_mut(&(id, kind)).unwrap();
        annotate(&mut claim.annotations, &patch);
        if let Some(owners) = patch["metadata"].get("ownerReferences") {
            claim.owners = Deserialize::deserialize(owners).unwrap();
        }
        if let Ok(size) = Quantity::deserialize(&patch["spec"]["resources"]["requests"]["storage"]) {
            claim.size = size_of(&size);
        }
    }

    /// Creates or replaces an object that no other part of the model owns.
    pub(super) fn store(&mut self, key: (String, String), mut object: Value) -> Result<Value, Error> {
        let old = self.kubernetes.objects.get(&key).cloned();
        let version = json!(self.kubernetes.new_uid().to_string());
        object["metadata"]["uid"] = old.as_ref().map_or(&version, |old| &old.json["metadata"]["uid"]).clone();
        object["metadata"]["resourceVersion"] = version;
        object["metadata"]["creationTimestamp"] = old
            .as_ref()
            .map_or(json!(self.now.to_string()), |old| old.json["metadata"]["creationTimestamp"].clone());

        match key.0.as_str() {
            "StatefulSet" => {
                let templates = |set: &Value| set["spec"]["volumeClaimTemplates"].clone();
                if old.is_some_and(|old| templates(&old.json) != templates(&object)) {
                    return Err(failure(422, "Invalid", "volumeClaimTemplates cannot change"));
                }
                self.kubernetes.store_set(object);
                self.check(World::check_set);
            }
            kind => {
                if kind == "ConfigMap" {
                    let config = Config::parse(object["data"][CONFIG_FILE].as_str().unwrap());
                    self.check(|world| world.check_config(&config));
                    self.kubernetes.config = config;
                }
                self.kubernetes.objects.insert(key.clone(), Stored::new(object));
            }
        }
        Ok(self.kubernetes.objects[&key].json.clone())
    }
}
