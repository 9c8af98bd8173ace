//! Finds the PersistentVolumeClaims that have the names of this cluster's claims, but hold the records of another cluster.
//!
//! A StatefulSet mounts claims by their names, and the cluster `kafka` with the pool `eu-main` needs the same names as `kafka-eu` with
//! the pool `main`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use crate::cluster::names::{self, CLUSTER_ID, CLUSTER_LABEL, Names};
use crate::crd::ChronikCluster;

/// The reason in the conditions. Nothing is applied meanwhile.
pub const VOLUME_CONFLICT: &str = "VolumeConflict";

/// Removes them from `claims`, so that nothing annotates, resizes or deletes them. Returns a sentence for each.
pub fn remove(
    cluster: &ChronikCluster,
    names: &Names,
    claims: &mut BTreeMap<String, PersistentVolumeClaim>,
) -> Vec<String> {
    let mut conflicts = Vec::new();
    for name in names::brokers(cluster).into_iter().flat_map(|(broker, pool)| names.claims(pool, broker)) {
        if let Some(conflict) = claims.get(&name).and_then(|claim| conflict(cluster, claim)) {
            claims.remove(&name);
            conflicts.push(format!("PersistentVolumeClaim {name} {conflict}"));
        }
    }
    conflicts
}

fn conflict(cluster: &ChronikCluster, claim: &PersistentVolumeClaim) -> Option<String> {
    if let Some(other) = claim.labels().get(CLUSTER_LABEL).filter(|name| **name != cluster.name_any()) {
        return Some(format!("belongs to cluster {other}: use another name for this cluster or its pool"));
    }

    let own_id = cluster.status.as_ref()?.cluster_id.as_ref()?;
    let other_id = claim.annotations().get(CLUSTER_ID).filter(|id| *id != own_id)?;
    Some(format!(
        "belongs to an earlier cluster with the id {other_id}: delete the claim if its records are no longer needed, or use other broker ids"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cluster::build::tests::small;
    use crate::crd::ChronikClusterStatus;

    fn conflicts(own_id: Option<&str>, metadata: &Value) -> Vec<String> {
        let mut cluster = small();
        cluster.status =
            Some(ChronikClusterStatus { cluster_id: own_id.map(Into::into), ..Default::default() });
        let claim = serde_json::from_value(json!({"metadata": metadata})).unwrap();
        let mut claims = BTreeMap::from([("data-demo-main-0".to_string(), claim)]);

        let found = remove(&cluster, &Names::of(&cluster, "cluster.local"), &mut claims);
        assert_eq!(claims.len() + found.len(), 1, "a claim is either kept or reported");
        found
    }

    #[test]
    fn a_claim_with_the_label_of_another_cluster_is_foreign_with_or_without_an_id() {
        let labelled = json!({"labels": {CLUSTER_LABEL: "other"}, "annotations": {CLUSTER_ID: "a"}});
        for own_id in [None, Some("a"), Some("b")] {
            assert!(conflicts(own_id, &labelled)[0].contains("data-demo-main-0 belongs to cluster other"));
        }
    }

    #[test]
    fn a_claim_of_an_earlier_cluster_is_only_adopted_by_a_new_one() {
        let earlier = json!({"labels": {CLUSTER_LABEL: "demo"}, "annotations": {CLUSTER_ID: "a"}});
        assert!(conflicts(None, &earlier).is_empty());
        assert!(conflicts(Some("a"), &earlier).is_empty());
        assert!(conflicts(Some("b"), &earlier)[0].contains("earlier cluster with the id a"));
    }

    #[test]
    fn a_claim_that_a_person_has_prepared_is_used() {
        assert!(conflicts(Some("a"), &json!({})).is_empty());
    }
}
