//! Finds the PersistentVolumeClaims that have the names of this cluster's claims, but hold the records of another cluster.
//!
//! A StatefulSet mounts claims by their names, and the cluster `kafka` with the pool `eu-main` needs the same names as
//! `kafka-eu` with the pool `main`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::facts::{Facts, PodFacts};
use crate::cluster::names::{self, ADOPTED_BY, CLUSTER_ID, CLUSTER_LABEL, Names};
use crate::crd::ChronikCluster;

/// The reason in the conditions. Nothing is applied meanwhile.
pub const VOLUME_CONFLICT: &str = "VolumeConflict";

/// Removes them from the facts, so that nothing annotates, resizes or deletes them. Returns a sentence for each broker concerned.
pub fn remove(cluster: &ChronikCluster, names: &Names, facts: &mut Facts) -> BTreeMap<i32, String> {
    let mut conflicts = BTreeMap::new();
    for (broker, pool) in names::brokers(cluster) {
        for name in names.claims(pool, broker) {
            let conflict = facts.claims.get(&name).and_then(|claim| conflict(cluster, claim));
            if let Some(conflict) = conflict.filter(|_| !is_in_use(facts, &name)) {
                facts.foreign_claims.extend(facts.claims.remove(&name));
                conflicts.entry(broker).or_insert(format!("PersistentVolumeClaim {name} {conflict}"));
            }
        }
    }
    conflicts
}

/// Whether one of the cluster's brokers serves from this claim now, which it could not with the records of another cluster. Older
/// versions of the operator have used the empty claims of other clusters.
///
/// The last status would prove nothing, since the claim may have been replaced since. Kubernetes prevents that while a pod runs.
pub fn is_in_use(facts: &Facts, claim: &str) -> bool {
    let pod = claim.split_once('-').and_then(|(_template, pod)| facts.pods.get(pod));
    pod.map(PodFacts::of).is_some_and(|pod| pod.ready && !pod.terminating)
}

/// The name of the cluster that a claim belongs to, if it is known.
pub fn owner(claim: &PersistentVolumeClaim) -> Option<&String> {
    claim.annotations().get(ADOPTED_BY).or(claim.labels().get(CLUSTER_LABEL))
}

fn conflict(cluster: &ChronikCluster, claim: &PersistentVolumeClaim) -> Option<String> {
    if let Some(other) = owner(claim).filter(|name| **name != cluster.name_any()) {
        return Some(format!("belongs to cluster {other}: use another name for this cluster or its pool"));
    }

    let own_id = cluster.status.as_ref()?.cluster_id.as_ref()?;
    let other_id = claim.annotations().get(CLUSTER_ID).filter(|id| *id != own_id)?;
    Some(format!(
        "belongs to an earlier cluster with the id {other_id}: delete the claim if its records are no \
         longer needed, or use other broker ids"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cluster::build::tests::small;
    use crate::cluster::desired::metadata::claim_patches;
    use crate::cluster::observed::facts::testing::{container, pod};
    use crate::crd::ChronikClusterStatus;
    use crate::crd::cluster::BrokerStatus;

    fn conflicts(own_id: Option<&str>, metadata: &Value) -> Vec<String> {
        let mut cluster = small();
        cluster.status =
            Some(ChronikClusterStatus { cluster_id: own_id.map(Into::into), ..Default::default() });
        let claim = serde_json::from_value(json!({"metadata": metadata})).unwrap();
        let claims = BTreeMap::from([("data-demo-main-0".to_string(), claim)]);
        let mut facts = Facts { claims, ..Facts::default() };

        let found = remove(&cluster, &Names::of(&cluster, "cluster.local"), &mut facts);
        assert_eq!(facts.claims.len() + found.len(), 1, "a claim is either kept or reported");
        found.into_values().collect()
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
    fn an_adopted_claim_belongs_to_its_adopter_whatever_its_label() {
        let of_other = json!({"annotations": {ADOPTED_BY: "other", CLUSTER_ID: "a"}});
        assert!(conflicts(None, &of_other)[0].contains("belongs to cluster other"));
        let own =
            json!({"labels": {CLUSTER_LABEL: "other"}, "annotations": {ADOPTED_BY: "demo", CLUSTER_ID: "a"}});
        assert!(conflicts(Some("a"), &own).is_empty());
    }

    /// A cluster whose broker ran at the last reconciliation, and whose claim has the marks of another one.
    fn with_foreign_claim(is_ready: bool) -> (ChronikCluster, Facts) {
        let mut cluster = small();
        let running =
            BrokerStatus { pod: "demo-main-0".into(), version: Some("1".into()), ..Default::default() };
        let status = ChronikClusterStatus {
            cluster_id: Some("b".into()),
            brokers: vec![running],
            ..Default::default()
        };
        cluster.status = Some(status);
        let metadata = json!({"labels": {CLUSTER_LABEL: "other"}, "annotations": {CLUSTER_ID: "a"}});
        let claim = serde_json::from_value(json!({"metadata": metadata})).unwrap();
        let mut pod = pod(container(json!({"running": {}})));
        let ready = json!([{"type": "Ready", "status": if is_ready { "True" } else { "False" }}]);
        pod.status.as_mut().unwrap().conditions = serde_json::from_value(ready).unwrap();
        let claims = BTreeMap::from([("data-demo-main-0".to_string(), claim)]);
        let pods = BTreeMap::from([("demo-main-0".to_string(), pod)]);
        (cluster, Facts { claims, pods, ..Facts::default() })
    }

    #[test]
    fn a_claim_that_was_replaced_since_the_last_status_is_foreign() {
        let (cluster, mut facts) = with_foreign_claim(false);
        let names = Names::of(&cluster, "cluster.local");
        assert!(remove(&cluster, &names, &mut facts)[&0].contains("belongs to cluster other"));
        assert!(claim_patches(&cluster, &names, &facts).is_empty());
    }

    #[test]
    fn a_claim_on_which_a_broker_runs_is_kept_and_marked_as_its_own() {
        let (cluster, mut facts) = with_foreign_claim(true);
        let names = Names::of(&cluster, "cluster.local");
        assert!(remove(&cluster, &names, &mut facts).is_empty());
        let annotations = &claim_patches(&cluster, &names, &facts)[0].1["metadata"]["annotations"];
        assert_eq!((&annotations[ADOPTED_BY], &annotations[CLUSTER_ID]), (&json!("demo"), &json!("b")));
    }

    #[test]
    fn a_claim_that_a_person_has_prepared_is_used() {
        assert!(conflicts(Some("a"), &json!({})).is_empty());
    }
}
