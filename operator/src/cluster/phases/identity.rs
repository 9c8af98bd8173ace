//! The Kafka cluster id. It is generated once, before the first broker starts, and recorded on the
//! PersistentVolumeClaims. If a cluster is deleted and recreated with the same name, it reads the id back from the
//! claims that were kept.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use k8s_openapi::api::core::v1::ResourceRequirements;
use kube::ResourceExt;
use serde_json::json;

use crate::cluster::names;
use crate::cluster::names::{CLUSTER_ID, DEFAULT_RESOURCES, Names};
use crate::cluster::observed::facts::Facts;
use crate::cluster::write::Write;
use crate::crd::ChronikCluster;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterId {
    Known(String),
    /// Read from the PersistentVolumeClaims of an earlier cluster with the same name.
    Adopted(String),
    /// There are no PersistentVolumeClaims: an id has to be generated.
    New,
    /// There are PersistentVolumeClaims, but not of a known cluster: nothing may be created.
    Unknown(String),
    /// The PersistentVolumeClaims of an earlier cluster with the same name are still being deleted.
    Wait(String),
}

/// Determines the cluster id. For `New`, call [`new_id`].
pub fn cluster_id(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> ClusterId {
    if let Some(id) = cluster.status.as_ref().and_then(|status| status.cluster_id.clone()) {
        return ClusterId::Known(id);
    }

    // The claims that an earlier cluster with this name has kept say which id it had.
    let mut ids = BTreeSet::new();
    for (broker, pool) in names::brokers(cluster) {
        for name in names.claims(pool, broker) {
            let Some(claim) = facts.claims.get(&name) else { continue };
            if claim.metadata.deletion_timestamp.is_some() {
                return ClusterId::Wait(format!("PersistentVolumeClaim {name} is still being deleted"));
            }
            if facts.is_left_over(&cluster.uid().unwrap_or_default(), claim) {
                return ClusterId::Wait(format!(
                    "PersistentVolumeClaim {name} of a deleted cluster with this name is about to be deleted"
                ));
            }

            let Some(id) = claim.annotations().get(CLUSTER_ID) else {
                return ClusterId::Unknown(format!(
                    "PersistentVolumeClaim {name} already exists, but it is not known which cluster's records it \
                     holds: delete it, or set its annotation {CLUSTER_ID} to the id of that cluster"
                ));
            };
            ids.insert(id.clone());
        }
    }

    let mut ids = ids.into_iter();
    match (ids.next(), ids.next()) {
        (None, _) => ClusterId::New,
        (Some(id), None) => ClusterId::Adopted(id),
        (Some(one), Some(other)) => ClusterId::Unknown(format!(
            "the PersistentVolumeClaims belong to different clusters: {one} and {other}"
        )),
    }
}

/// The default resources that an earlier cluster with the same name has recorded on its claims.
pub fn recorded_resources(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
) -> Option<ResourceRequirements> {
    let claims = names::brokers(cluster).into_iter().flat_map(|(broker, pool)| names.claims(pool, broker));
    let mut recorded =
        claims.filter_map(|name| facts.claims.get(&name)?.annotations().get(DEFAULT_RESOURCES));
    recorded.find_map(|text| serde_json::from_str(text).ok())
}

/// Records an id in the status, and forgets the brokers of an earlier one. The resourceVersion prevents a second id from being
/// recorded concurrently. `resources` are those of the brokers in pools that set none.
pub fn record(
    cluster: &ChronikCluster,
    id: &str,
    is_founded: bool,
    resources: Option<ResourceRequirements>,
) -> Write {
    let fields = json!({
        "clusterId": id,
        "founded": is_founded.then_some(true),
        "firstBrokerId": names::first_broker(cluster),
        "defaultResources": resources,
        "brokers": null,
        "operation": null,
        "diskCopy": null,
    });
    Write::MergeStatus { fields, resource_version: cluster.resource_version() }
}

/// Generates a cluster id in Kafka's format: 16 bytes as 22 characters of URL-safe base64. Ids that begin with `-` are
/// avoided, because command lines would parse them as options.
pub fn new_id() -> Result<String, getrandom::Error> {
    loop {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes)?;
        let id = URL_SAFE_NO_PAD.encode(bytes);
        if !id.starts_with('-') {
            return Ok(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::tests::small;
    use crate::crd::ChronikClusterStatus;

    fn facts_with(claims: &[(&str, serde_json::Value)]) -> Facts {
        let claim =
            |metadata: &serde_json::Value| serde_json::from_value(json!({"metadata": metadata})).unwrap();
        Facts {
            claims: claims.iter().map(|(name, metadata)| (name.to_string(), claim(metadata))).collect(),
            ..Facts::default()
        }
    }

    fn id_from(facts: &Facts) -> ClusterId {
        let mut cluster = small();
        let volume = cluster.spec.pools[0].storage.volume.clone();
        cluster.spec.pools[0].storage.wal_volume = Some(volume);
        cluster_id(&cluster, &Names::of(&cluster, "cluster.local"), facts)
    }

    #[test]
    fn the_id_is_known_adopted_or_new() {
        let of = |id: &str| json!({"annotations": {"chronik.io/cluster-id": id}});
        assert_eq!(id_from(&facts_with(&[])), ClusterId::New);
        let both = [("data-demo-main-0", of("a")), ("wal-demo-main-0", of("a"))];
        assert_eq!(id_from(&facts_with(&both)), ClusterId::Adopted("a".into()));
        assert_eq!(id_from(&facts_with(&[("data-other-main-0", of("b"))])), ClusterId::New);

        let mut cluster = small();
        let status = ChronikClusterStatus { cluster_id: Some("k".into()), ..Default::default() };
        cluster.status = Some(status);
        let names = Names::of(&cluster, "cluster.local");
        assert_eq!(cluster_id(&cluster, &names, &facts_with(&both)), ClusterId::Known("k".into()));
    }

    #[test]
    fn volumes_of_an_unknown_cluster_are_not_used() {
        let of = |id: &str| json!({"annotations": {"chronik.io/cluster-id": id}});
        let bare = facts_with(&[("data-demo-main-0", json!({}))]);
        assert!(matches!(id_from(&bare), ClusterId::Unknown(why) if why.contains("data-demo-main-0")));
        let two = facts_with(&[("data-demo-main-0", of("a")), ("wal-demo-main-0", of("b"))]);
        assert!(matches!(id_from(&two), ClusterId::Unknown(why) if why.contains("a and b")));
        for kind in ["StatefulSet", "ChronikCluster"] {
            let owner = json!({"apiVersion": "v1", "kind": kind, "name": "demo", "uid": "earlier"});
            let left = json!({"annotations": {"chronik.io/cluster-id": "a"}, "ownerReferences": [owner]});
            assert!(matches!(id_from(&facts_with(&[("data-demo-main-0", left)])), ClusterId::Wait(_)));
        }
        let ending = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        assert!(matches!(id_from(&facts_with(&[("data-demo-main-0", ending)])), ClusterId::Wait(_)));
    }

    #[test]
    fn ids_have_kafkas_format() {
        // One in 64 random ids would begin with `-`.
        let ids: BTreeSet<String> = (0..2000).map(|_| new_id().unwrap()).collect();
        assert_eq!(ids.len(), 2000);
        assert!(ids.iter().all(|id| id.len() == 22 && !id.starts_with('-') && !id.contains(['+', '/'])));
    }
}
