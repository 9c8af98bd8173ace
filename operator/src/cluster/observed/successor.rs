//! Whether a broker with new claims would get a node and volumes. A *static* claim is one whose class has no provisioner, so that it
//! needs a free volume.

use k8s_openapi::api::core::v1::{Node, NodeSelector, PersistentVolume};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;

use super::next_pod::NextPod;
use super::nodes;
use super::selectors::selects;
use crate::cluster::names::{DATA, WAL};
use crate::cluster::quantity::millis;

/// A claim that the StatefulSet would create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewClaim {
    name: String,
    /// Empty if it has none.
    class: String,
    size_millis: i128,
}

/// What matters of a volume that a new claim could get. It is small, since a search may have to keep thousands.
#[derive(Clone, Debug)]
pub struct FreeVolume {
    pub name: String,
    class: String,
    size_millis: i128,
    affinity: Option<NodeSelector>,
}

impl FreeVolume {
    /// `None` if none of the claims could get this volume.
    pub fn of(volume: &PersistentVolume, namespace: &str, claims: &[NewClaim]) -> Option<FreeVolume> {
        let spec = volume.spec.as_ref().filter(|_| volume.metadata.deletion_timestamp.is_none())?;
        let class = spec.storage_class_name.clone().unwrap_or_default();
        let size_millis = millis(spec.capacity.as_ref()?.get("storage")?)?;

        // A reference without a UID reserves the volume for the next claim of that name.
        let is_open_to = |claim: &NewClaim| {
            spec.claim_ref.as_ref().is_none_or(|to| {
                to.uid.is_none()
                    && to.namespace.as_deref() == Some(namespace)
                    && to.name.as_ref() == Some(&claim.name)
            })
        };
        let suits =
            |claim: &NewClaim| claim.class == class && claim.size_millis <= size_millis && is_open_to(claim);
        claims.iter().any(suits).then(|| FreeVolume {
            name: volume.name_any(),
            class,
            size_millis,
            affinity: nodes::affinity(volume).cloned(),
        })
    }
}

pub fn is_default(class: &StorageClass) -> bool {
    class.annotations().get("storageclass.kubernetes.io/is-default-class").is_some_and(|is| is == "true")
}

/// Whether it is known that provisioners would create all new volumes of a broker.
pub fn is_provisioned(pod: &NextPod<'_>) -> bool {
    pod.facts.storage_classes.is_some() && static_claims(pod).is_empty()
}

/// The new claims of a broker that need a free volume. Empty if the operator may not read the StorageClasses.
pub fn static_claims(pod: &NextPod<'_>) -> Vec<NewClaim> {
    let Some(classes) = &pod.facts.storage_classes else { return Vec::new() };
    let default =
        classes.values().filter(|class| is_default(class)).max_by_key(|class| class.creation_timestamp());

    let storage = &pod.pool.storage;
    let volumes = [(DATA, Some(&storage.volume)), (WAL, storage.wal_volume.as_ref())];
    let claims = volumes.into_iter().filter_map(|(template, volume)| {
        let volume = volume?;
        Some(NewClaim {
            name: format!("{template}-{}", pod.names.pod(&pod.pool.name, pod.broker)),
            class: volume
                .storage_class_name
                .clone()
                .or(default.map(ResourceExt::name_any))
                .unwrap_or_default(),
            size_millis: template_size(pod, template).or(millis(&volume.size))?,
        })
    });

    let has_provisioner = |claim: &NewClaim| {
        classes.get(&claim.class).is_some_and(|class| class.provisioner != "kubernetes.io/no-provisioner")
    };
    claims.filter(|claim| !has_provisioner(claim)).collect()
}

/// The StatefulSet keeps its old size while the existing volumes cannot grow.
fn template_size(pod: &NextPod<'_>, template: &str) -> Option<i128> {
    let set = pod.facts.stateful_sets.get(&pod.names.stateful_set(&pod.pool.name))?;
    let mut templates = set.spec.as_ref()?.volume_claim_templates.iter().flatten();
    let spec = templates.find(|claim| claim.metadata.name.as_deref() == Some(template))?.spec.as_ref()?;
    millis(spec.resources.as_ref()?.requests.as_ref()?.get("storage")?)
}

/// The names of the volumes that the claims would get on a node. `None` if some claim would get none.
pub fn volumes_on(node: &Node, claims: &[NewClaim], free: &[FreeVolume]) -> Option<Vec<String>> {
    let mut reachable: Vec<&FreeVolume> = free
        .iter()
        .filter(|volume| volume.affinity.as_ref().is_none_or(|selector| selects(selector, node)))
        .collect();
    reachable.sort_by_key(|volume| volume.size_millis);

    // Each claim takes the smallest volume that fits, so that the larger ones are left for the others.
    let mut names = Vec::new();
    for claim in claims {
        let fits =
            |volume: &&FreeVolume| volume.size_millis >= claim.size_millis && volume.class == claim.class;
        let smallest = reachable.iter().position(fits)?;
        names.push(reachable.remove(smallest).name.clone());
    }
    Some(names)
}

/// Whether new claims would get volumes on a node, as far as the facts have free ones.
pub fn would_get_volumes(pod: &NextPod<'_>, node: &Node) -> bool {
    let claims = static_claims(pod);
    let free: Vec<FreeVolume> = pod
        .facts
        .volumes
        .values()
        .filter_map(|volume| FreeVolume::of(volume, &pod.names.namespace, &claims))
        .collect();
    volumes_on(node, &claims, &free).is_some()
}

/// Why none of the nodes in the facts can take a broker with new volumes.
pub fn why_none(pod: &NextPod<'_>) -> Option<String> {
    let nodes: Vec<&Node> = pod.facts.nodes.values().filter(|node| pod.fits(node)).collect();
    if nodes.iter().any(|node| would_get_volumes(pod, node)) {
        return None;
    }

    let claims = static_claims(pod);
    let is_missing = |class: &&String| {
        !class.is_empty()
            && pod.facts.storage_classes.as_ref().is_some_and(|classes| !classes.contains_key(*class))
    };
    Some(match claims.iter().map(|claim| &claim.class).find(is_missing) {
        Some(class) => format!("StorageClass {class} does not exist: create it"),
        None if nodes.is_empty() => {
            format!("no other node can run a broker of pool {}: add a node", pod.pool.name)
        }
        None => {
            "no node that can run the broker has a free PersistentVolume of the required StorageClass and \
                 size: add such a volume"
                .to_string()
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::cluster::build::tests::small;
    use crate::cluster::observed::facts::Facts;
    use crate::cluster::observed::facts::testing::{container, pod};
    use crate::cluster::observed::next_pod::testing::with_first;
    use crate::cluster::observed::nodes::testing::{HOST, facts, node, volume};
    use crate::crd::ChronikCluster;
    use crate::crd::cluster::AntiAffinity;

    fn why(cluster: &ChronikCluster, facts: &Facts) -> String {
        with_first(cluster, facts, why_none).unwrap_or_default()
    }

    #[test]
    fn room_is_a_node_that_fits_and_has_a_volume() {
        let mut cluster = small();
        cluster.spec.pools[0].replicas = 3;
        let mut facts = facts(volume(HOST, "gone", "10Gi"), Some(node("True", Some("dedicated"))));
        assert!(why(&cluster, &facts).contains("no other node"));
        cluster.spec.pools[0].tolerations =
            from_value(json!([{"key": "dedicated", "operator": "Exists"}])).unwrap();
        facts.volumes.insert("small".into(), volume(HOST, "n1", "9Gi"));
        assert!(why(&cluster, &facts).contains("PersistentVolume"));
        facts.volumes.insert("large".into(), volume(HOST, "n1", "1Ti"));
        assert_eq!(why(&cluster, &facts), "");
        facts.pods.insert("demo-main-1".into(), pod(container(json!({"running": {}}))));
        assert!(why(&cluster, &facts).contains("no other node"));
        cluster.spec.pools[0].anti_affinity = Some(AntiAffinity::Preferred);
        assert_eq!(why(&cluster, &facts), "");
        cluster.spec.pools[0].brokers_per_node = Some(2);
        assert_eq!(why(&cluster, &facts), "");
        facts.pods.insert("demo-main-2".into(), pod(container(json!({"running": {}}))));
        assert!(why(&cluster, &facts).contains("no other node"));
    }

    #[test]
    fn a_volume_is_not_free_if_it_is_released_or_reserved_for_another_claim() {
        let is_free = |claim_ref: serde_json::Value| {
            let mut free = volume(HOST, "n1", "10Gi");
            free.spec.as_mut().unwrap().claim_ref = from_value(claim_ref).unwrap();
            why(&small(), &facts(free, Some(node("True", None)))).is_empty()
        };
        assert!(is_free(json!({"namespace": "shop", "name": "data-demo-main-0"})));
        assert!(!is_free(json!({"namespace": "shop", "name": "data-demo-main-0", "uid": "old"})));
        assert!(!is_free(json!({"namespace": "bank", "name": "data-demo-main-0"})));
    }

    #[test]
    fn a_deleted_class_is_named() {
        let mut cluster = small();
        cluster.spec.pools[0].storage.volume.storage_class_name = Some("gone".into());
        let facts = facts(volume(HOST, "n1", "10Gi"), Some(node("True", None)));
        assert_eq!(why(&cluster, &facts), "StorageClass gone does not exist: create it");
        assert!(!with_first(&cluster, &facts, is_provisioned));
    }
}
