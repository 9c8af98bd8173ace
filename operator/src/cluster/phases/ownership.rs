//! Who owns the PersistentVolumeClaims, and so whose deletion makes Kubernetes delete them.
//!
//! With `deletionPolicy: Delete`, the ChronikCluster owns them; with `Retain`, nobody does. A StatefulSet never does, because
//! the operator would create it again, and nobody expects its deletion to destroy records.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};
use serde_json::json;

use crate::cluster::desired::storage;
use crate::cluster::interface::Target;
use crate::cluster::names::CLUSTER_ID;
use crate::cluster::observed::foreign_claims;
use crate::cluster::snapshot::Snapshot;
use crate::cluster::write::Write;
use crate::crd::cluster::DeletionPolicy;

/// Makes the StatefulSets retain their claims. This precedes [`claim_owners`], or their controller would restore its references.
pub fn release_by_stateful_sets(snapshot: &Snapshot) -> Vec<Write> {
    let sets = snapshot.facts.stateful_sets.values();
    let policy = json!({"whenDeleted": "Retain", "whenScaled": "Retain"});
    sets.filter(|set| snapshot.owns(*set) && storage::deletes_claims(set))
        .map(|set| {
            Write::Merge(Target::of(set), json!({"spec": {"persistentVolumeClaimRetentionPolicy": policy}}))
        })
        .collect()
}

/// Whether the claims have to outlive the cluster. While it is unclear whose records a claim has, they all do.
pub fn retains_claims(Snapshot { cluster, facts, .. }: &Snapshot) -> bool {
    cluster.spec.deletion_policy == DeletionPolicy::Retain || !facts.claim_conflicts.is_empty()
}

/// Gives each claim the owner that the deletion policy asks for. The references of other controllers stay.
pub fn claim_owners(snapshot: &Snapshot) -> Vec<Write> {
    let Snapshot { cluster, facts, .. } = snapshot;
    let uid = cluster.uid().unwrap_or_default();
    let write = |claim: &PersistentVolumeClaim| {
        let mut owners: Vec<OwnerReference> = claim.owner_references().to_vec();
        let is_deleted_with_cluster =
            !retains_claims(snapshot) && (snapshot.owns(claim) || has_own_records(snapshot, claim));

        owners.retain(|owner| {
            owner.kind != StatefulSet::kind(&()) && (owner.uid != uid || is_deleted_with_cluster)
        });
        if is_deleted_with_cluster && !snapshot.owns(claim) {
            owners.extend(cluster.owner_ref(&()));
        }
        // A merge patch replaces the whole list, so it must not be based on an outdated one.
        (owners != claim.owner_references()).then(|| {
            let metadata = json!({"resourceVersion": claim.resource_version(), "ownerReferences": owners});
            Write::Merge(Target::of(claim), json!({"metadata": metadata}))
        })
    };

    let claims = facts
        .claims
        .values()
        .chain(&facts.foreign_claims)
        .filter(|claim| claim.metadata.deletion_timestamp.is_none());
    claims.filter(|claim| !facts.is_left_over(&uid, *claim)).filter_map(write).collect()
}

/// Claims that an earlier cluster with this name has left, for broker ids that this one does not use, have another id.
fn has_own_records(snapshot: &Snapshot, claim: &PersistentVolumeClaim) -> bool {
    let id = claim.annotations().get(CLUSTER_ID).map(String::as_str);
    id.is_some()
        && id == snapshot.cluster_id()
        && foreign_claims::owner(claim) == Some(&snapshot.names.cluster)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value};

    use super::*;
    use crate::cluster::build::tests::{objects_of, small};
    use crate::cluster::names::CLUSTER_LABEL;
    use crate::cluster::observed::facts::Facts;

    fn owner(kind: &str, uid: &str) -> Value {
        json!({"apiVersion": "v1", "kind": kind, "name": "demo", "uid": uid})
    }

    /// The new owners of a claim with this cluster id. `None` if it is left alone.
    fn new_owners(policy: DeletionPolicy, id: &str, owners: &[Value]) -> Option<Vec<OwnerReference>> {
        let mut cluster = small();
        cluster.spec.deletion_policy = policy;
        cluster.status.get_or_insert_default().cluster_id = Some("own".into());
        let mut set = objects_of(&cluster).stateful_sets.remove(0);
        set.metadata.uid = Some("set".into());
        let metadata = json!({"labels": {CLUSTER_LABEL: "demo"}, "annotations": {CLUSTER_ID: id}, "ownerReferences": owners});
        let facts = Facts {
            stateful_sets: [(set.name_any(), set)].into(),
            claims: [("data-demo-main-7".into(), from_value(json!({"metadata": metadata})).unwrap())].into(),
            ..Facts::default()
        };
        match claim_owners(&Snapshot::of(cluster, facts)).pop()? {
            Write::Merge(_, patch) => from_value(patch["metadata"]["ownerReferences"].clone()).unwrap(),
            _ => panic!("not a merge patch"),
        }
    }

    #[test]
    fn the_cluster_replaces_the_stateful_set_as_an_owner_but_not_as_the_controller() {
        let owners = [owner("StatefulSet", "set"), owner("Backup", "b")];
        let owners = new_owners(DeletionPolicy::Delete, "own", &owners).unwrap();
        assert_eq!(Vec::from_iter(owners.iter().map(|owner| &*owner.kind)), ["Backup", "ChronikCluster"]);
        assert_eq!((owners[1].controller, owners[1].block_owner_deletion), (None, None));

        let owners = Vec::from_iter(owners.iter().map(|owner| json!(owner)));
        assert_eq!(new_owners(DeletionPolicy::Delete, "own", &owners), None);
        assert_eq!(json!(new_owners(DeletionPolicy::Retain, "own", &owners)), json!([owner("Backup", "b")]));
    }

    #[test]
    fn a_conflict_releases_all_claims() {
        let mut cluster = small();
        cluster.spec.deletion_policy = DeletionPolicy::Delete;
        let owned: PersistentVolumeClaim =
            from_value(json!({"metadata": {"ownerReferences": [cluster.owner_ref(&())]}})).unwrap();
        let facts = Facts {
            claims: [("data-demo-main-1".into(), owned.clone())].into(),
            claim_conflicts: [(0, "it belongs to another cluster".into())].into(),
            foreign_claims: vec![owned],
            ..Facts::default()
        };
        let is_release = |write: &Write| matches!(write, Write::Merge(_, patch) if patch["metadata"]["ownerReferences"] == json!([]));
        assert_eq!(
            Vec::from_iter(claim_owners(&Snapshot::of(cluster, facts)).iter().map(is_release)),
            [true; 2]
        );
    }

    #[test]
    fn the_claims_of_an_earlier_cluster_are_left_alone() {
        assert_eq!(new_owners(DeletionPolicy::Delete, "earlier", &[]), None);
        for policy in [DeletionPolicy::Delete, DeletionPolicy::Retain] {
            for kind in ["ChronikCluster", "StatefulSet"] {
                assert_eq!(new_owners(policy, "own", &[owner(kind, "earlier")]), None);
            }
        }
    }
}
