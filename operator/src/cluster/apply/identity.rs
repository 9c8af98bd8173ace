//! The Kafka cluster id. It is generated once, before the first broker starts, and recorded on the
//! PersistentVolumeClaims. If a cluster is deleted and recreated with the same name, it reads the id back from the
//! claims that were kept.

use std::collections::BTreeSet;

use kube::ResourceExt;

use crate::cluster::names;
use crate::cluster::names::{CLUSTER_ID, Names};
use crate::cluster::observed::facts::Facts;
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

/// Generates a cluster id in Kafka's format: 16 bytes as 22 characters of URL-safe base64. Ids that begin with `-` are
/// avoided, because command lines would parse them as options.
pub fn new_id(
    mut random: impl FnMut() -> Result<[u8; 16], getrandom::Error>,
) -> Result<String, getrandom::Error> {
    loop {
        let id = base64_url(&random()?);
        if !id.starts_with('-') {
            return Ok(id);
        }
    }
}

fn base64_url(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut text = String::new();
    for chunk in bytes.chunks(3) {
        let padded = (0..3).fold(0u32, |n, i| n << 8 | u32::from(chunk.get(i).copied().unwrap_or(0)));
        for digit in 0..=chunk.len() {
            let index = padded >> (18 - 6 * digit) & 63;
            text.push(char::from(DIGITS.get(index as usize).copied().unwrap_or(b'A')));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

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
        let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "demo-main", "uid": "s0"});
        let left = json!({"annotations": {"chronik.io/cluster-id": "a"}, "ownerReferences": [owner]});
        assert!(matches!(id_from(&facts_with(&[("data-demo-main-0", left)])), ClusterId::Wait(_)));
        let ending = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        assert!(matches!(id_from(&facts_with(&[("data-demo-main-0", ending)])), ClusterId::Wait(_)));
    }

    #[test]
    fn ids_have_kafkas_format() {
        assert_eq!(base64_url(b"any carnal pleas"), "YW55IGNhcm5hbCBwbGVhcw");
        assert_eq!(base64_url(&[0xff; 16]), "_____________________w");
        // 0xf8 begins with `-`.
        let mut next = [[0xf8; 16], [0; 16]].into_iter();
        assert_eq!(new_id(|| Ok(next.next().unwrap())).unwrap(), "A".repeat(22));
        let ids: BTreeMap<String, ()> = (0..50)
            .map(|_| {
                let random = || {
                    let mut bytes = [0; 16];
                    getrandom::fill(&mut bytes).map(|()| bytes)
                };
                (new_id(random).unwrap(), ())
            })
            .collect();
        assert_eq!(ids.len(), 50);
        assert!(ids.keys().all(|id| id.len() == 22));
    }
}
