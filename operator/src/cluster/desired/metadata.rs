//! The labels and annotations that are added to claims and Secrets: those of the spec, and the protection from pruning.
//!
//! With `deletionPolicy: Retain`, claims and the authorities' Secrets have no owner, so that they outlive the cluster. If Argo CD tracks objects by the label
//! `app.kubernetes.io/instance`, it takes them for objects that were removed from Git, and deletes them.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use kube::api::ObjectMeta;
use serde_json::{Map, Value, json};

use crate::cluster::names::{
    ADDED_ANNOTATIONS, ADDED_LABELS, ADOPTED_BY, CLUSTER_ID, CLUSTER_LABEL, DEFAULT_RESOURCES, Names,
};
use crate::cluster::observed::facts::Facts;
use crate::cluster::observed::foreign_claims::{is_in_use, owner};
use crate::crd::{ChronikCluster, ExtraMetadata};

const PROTECTION: [(&str, &str); 2] = [
    ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
    // Otherwise the application would be out of sync for ever.
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
];

type Entries = Option<BTreeMap<String, String>>;

/// Sets the labels and annotations of the spec, and removes those of an earlier spec. Those that others have set are kept.
pub fn add(metadata: &mut ObjectMeta, wanted: &ExtraMetadata) {
    let mut listed = |list| metadata.annotations.as_mut().and_then(|all| all.remove(list));
    let old_labels = listed(ADDED_LABELS);
    let old_annotations = listed(ADDED_ANNOTATIONS);
    let labels = replace(&mut metadata.labels, old_labels.as_deref(), &wanted.labels);
    let annotations = replace(&mut metadata.annotations, old_annotations.as_deref(), &wanted.annotations);
    for (list, keys) in [(ADDED_LABELS, labels), (ADDED_ANNOTATIONS, annotations)] {
        if !keys.is_empty() {
            metadata.annotations.get_or_insert_default().insert(list.to_string(), keys);
        }
    }
}

/// Replaces the entries with the old keys by the wanted ones, and returns the new keys. Both lists of keys are
/// separated by commas.
fn replace(entries: &mut Entries, old_keys: Option<&str>, wanted: &BTreeMap<String, String>) -> String {
    let mut all = entries.take().unwrap_or_default();
    all.retain(|key, _| old_keys.is_none_or(|old| old.split(',').all(|old| old != key)));
    all.extend(wanted.clone());
    // Kubernetes does not store an empty map, so it would look like a change.
    *entries = Some(all).filter(|all| !all.is_empty());
    wanted.keys().map(String::as_str).collect::<Vec<_>>().join(",")
}

/// Keeps Argo CD from deleting an object, unless somebody has chosen other options for it.
pub fn protect(metadata: &mut ObjectMeta) {
    for (key, value) in PROTECTION {
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.entry(key.to_string()).or_insert_with(|| value.to_string());
    }
}

/// The merge patches that the existing claims need, by name.
pub fn claim_patches(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> Vec<(String, Value)> {
    let cluster_id = cluster.status.as_ref().and_then(|status| status.cluster_id.as_ref());
    let default_resources = cluster.status.as_ref().and_then(|status| status.default_resources.as_ref());
    let default_resources = default_resources.map(|resources| json!(resources).to_string());
    let is_ours = |claim: &PersistentVolumeClaim| match owner(claim) {
        Some(of) => *of == names.cluster,
        None => cluster_id.is_some() && claim.annotations().get(CLUSTER_ID) == cluster_id,
    };
    let of_spec = |claim: &str| {
        let (template, pod) = claim.split_once('-')?;
        let pool = cluster.spec.pools.iter().find(|pool| names.broker_of(pool, pod).is_some())?;
        let volume = super::storage::volumes(pool).find(|(name, _)| *name == template)?.1;
        Some(&volume.claim_metadata)
    };

    let mut patches = Vec::new();
    for (name, claim) in &facts.claims {
        // A claim that a broker serves from belongs to this cluster, whatever its metadata says.
        let in_use = is_in_use(facts, name);
        if !in_use && !is_ours(claim) {
            continue;
        }

        let mut wanted = claim.metadata.clone();
        if owner(claim) != Some(&names.cluster) {
            wanted.annotations.get_or_insert_default().insert(ADOPTED_BY.to_string(), names.cluster.clone());
        }
        if in_use && let Some(id) = cluster_id {
            wanted.annotations.get_or_insert_default().insert(CLUSTER_ID.to_string(), id.clone());
        }
        let has_own_id = wanted.annotations.as_ref().and_then(|all| all.get(CLUSTER_ID)) == cluster_id;
        if has_own_id && let Some(resources) = &default_resources {
            wanted
                .annotations
                .get_or_insert_default()
                .insert(DEFAULT_RESOURCES.to_string(), resources.clone());
        }
        if let Some(extra) = of_spec(name) {
            add(&mut wanted, extra);
        }
        protect(&mut wanted);

        if let Some(patch) = patch(&claim.metadata, &wanted) {
            patches.push((name.clone(), patch));
        }
    }
    patches
}

/// The merge patch that the Secret with the admin token needs, if the operator has created it.
pub fn token_patch(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> Option<Value> {
    let found = facts.token_metadata.as_ref()?;
    found.labels.as_ref()?.get(CLUSTER_LABEL).filter(|of| **of == names.cluster)?;
    let mut wanted = found.clone();
    add(&mut wanted, &cluster.spec.secret_metadata);
    patch(found, &wanted)
}

/// A merge patch with only the keys that differ, so that it undoes no change that was made since the object was read.
fn patch(found: &ObjectMeta, wanted: &ObjectMeta) -> Option<Value> {
    let changes = |found: &Entries, wanted: &Entries| -> Map<String, Value> {
        let get = |entries: &Entries, key: &String| json!(entries.as_ref().and_then(|all| all.get(key)));
        let keys = found.iter().chain(wanted).flat_map(BTreeMap::keys);
        keys.filter(|key| get(found, key) != get(wanted, key))
            .map(|key| (key.clone(), get(wanted, key)))
            .collect()
    };
    let labels = changes(&found.labels, &wanted.labels);
    let annotations = changes(&found.annotations, &wanted.annotations);
    (!labels.is_empty() || !annotations.is_empty())
        .then(|| json!({"metadata": {"uid": found.uid, "labels": labels, "annotations": annotations}}))
}

/// Kubernetes refuses any change of volumeClaimTemplates, so they keep their labels and annotations. The claims are
/// patched instead.
pub fn keep_in_templates(desired: &mut StatefulSet, live: &StatefulSet) {
    let live = live.spec.iter().flat_map(|spec| spec.volume_claim_templates.iter().flatten());
    let desired = desired.spec.iter_mut().flat_map(|spec| spec.volume_claim_templates.iter_mut().flatten());
    for (desired, live) in desired.zip(live) {
        // The StatefulSet of another cluster must still be refused.
        if desired.annotations().get(CLUSTER_ID) == live.annotations().get(CLUSTER_ID) {
            desired.metadata.labels.clone_from(&live.metadata.labels);
            desired.metadata.annotations.clone_from(&live.metadata.annotations);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::tests::{large, objects_of};

    const SYNC_OPTIONS: &str = PROTECTION[0].0;

    fn extra(value: Value) -> ExtraMetadata {
        serde_json::from_value(value).unwrap()
    }

    fn patches(cluster: &ChronikCluster, claims: &[(&str, Value)]) -> BTreeMap<String, Value> {
        let claim = |metadata: &Value| serde_json::from_value(json!({"metadata": metadata})).unwrap();
        let claims = claims.iter().map(|(name, metadata)| (name.to_string(), claim(metadata))).collect();
        let facts = Facts { claims, ..Facts::default() };
        claim_patches(cluster, &Names::of(cluster, "cluster.local"), &facts).into_iter().collect()
    }

    #[test]
    fn existing_claims_are_protected_from_pruning_and_those_of_others_are_left_alone() {
        let of = |cluster: &str| json!({"labels": {CLUSTER_LABEL: cluster}});
        let mut chosen = of("demo");
        chosen["annotations"] = json!({SYNC_OPTIONS: "Prune=confirm", PROTECTION[1].0: ""});
        let claims = [
            ("data-demo-nvme-10", of("demo")),
            ("data-demo-removed-0", of("demo")),
            ("wal-demo-nvme-10", chosen),
            ("data-demo-nvme-11", of("other")),
            ("data-demo-nvme-12", json!({})),
        ];
        let patches = patches(&large(), &claims);
        assert_eq!(Vec::from_iter(patches.keys()), ["data-demo-nvme-10", "data-demo-removed-0"]);
        for patch in patches.values() {
            assert_eq!(patch["metadata"]["annotations"], json!(BTreeMap::from(PROTECTION)));
        }
    }

    #[test]
    fn claims_follow_the_spec_of_their_volume() {
        let mut cluster = large();
        cluster.spec.pools[0].storage.volume.claim_metadata = extra(json!({"labels": {"backup": "daily"}}));
        let mut annotations = json!(BTreeMap::from(PROTECTION));
        annotations[ADDED_LABELS] = json!("old");
        let claim =
            json!({"labels": {CLUSTER_LABEL: "demo", "old": "1", "theirs": "1"}, "annotations": annotations});
        let patches = patches(&cluster, &[("data-demo-nvme-10", claim.clone()), ("wal-demo-nvme-10", claim)]);
        let (data, wal) =
            (&patches["data-demo-nvme-10"]["metadata"], &patches["wal-demo-nvme-10"]["metadata"]);
        assert_eq!(data["labels"], json!({"backup": "daily", "old": null}));
        assert_eq!(data["annotations"], json!({ADDED_LABELS: "backup"}));
        assert_eq!(wal["labels"], json!({"old": null}));
        assert_eq!(wal["annotations"], json!({ADDED_LABELS: null}));
    }

    #[test]
    fn adding_twice_changes_nothing_and_taking_back_leaves_nothing() {
        let wanted = extra(json!({"labels": {"a": "1", "b": "2"}, "annotations": {SYNC_OPTIONS: ""}}));
        let mut metadata = ObjectMeta::default();
        add(&mut metadata, &wanted);
        let once = metadata.clone();
        add(&mut metadata, &wanted);
        assert_eq!(metadata, once);
        add(&mut metadata, &ExtraMetadata::default());
        assert_eq!(metadata, ObjectMeta::default());
    }

    #[test]
    fn new_claims_are_protected_at_once_and_the_templates_of_a_released_operator_stay() {
        let templates = |set: &StatefulSet| set.spec.clone().unwrap().volume_claim_templates.unwrap();
        let released = include_str!("../../../tests/released/large-stateful-sets.yaml");
        let live = serde_yaml::from_str::<Vec<StatefulSet>>(released).unwrap().remove(0);
        let mut cluster = large();
        cluster.spec.pools[0].storage.volume.claim_metadata = extra(json!({"labels": {"backup": "daily"}}));
        let mut desired = objects_of(&cluster).stateful_sets.remove(0);
        assert!(templates(&desired).iter().all(|claim| claim.annotations().contains_key(SYNC_OPTIONS)));
        assert_eq!(templates(&desired)[0].labels()["backup"], "daily");
        keep_in_templates(&mut desired, &live);
        assert_eq!(
            desired.spec.clone().unwrap().template,
            objects_of(&large()).stateful_sets.remove(0).spec.unwrap().template
        );
        assert_eq!(templates(&desired), templates(&live));
    }
}
