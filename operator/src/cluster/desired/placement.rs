//! The part of a broker's configuration that is known only once its pod has a node: the addresses it advertises to
//! clients, its rack, and whether it may start with an empty disk. It is written as annotations on the pod, which the
//! broker reads as files.
//!
//! This continues while a cluster is paused, because a rescheduled broker could not serve without it. A pod with a
//! listener that the spec lacks keeps its annotations until it is replaced: it still listens on the old ports.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use super::address;
use crate::broker::kafka::{OPERATOR_LISTENER, OPERATOR_PORT};
use crate::cluster::names;
use crate::cluster::names::{
    ADVERTISED, BOOTSTRAP, CLUSTER_LABEL, COPYING, DISK_UUID, EXPECTED_BROKERS, NEEDS_SHARE, Names,
    PEER_PORT, PEERS, RACK,
};
use crate::cluster::observed::facts::{Facts, PodFacts, recorded_disk};
use crate::cluster::observed::members::Members;
use crate::cluster::observed::next_pod::NextPod;
use crate::cluster::observed::{displacement, founding, racks};
use crate::crd::ChronikCluster;
use crate::crd::cluster::{Listener, Pool};

/// Maximum number of seed brokers that a new broker contacts to join the cluster. One running seed is enough.
const SEEDS_MAX: usize = 7;

/// A disk whose id has not been recorded on its PersistentVolumeClaim yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewDisk {
    pub claim: String,
    pub claim_uid: String,
    pub uuid: String,
    /// Whether its broker is new in a cluster of several. A broker that has lost its disk gets its old replicas back instead,
    /// and needs a rebalance only if its new node has other brokers, which may have the same partitions.
    pub needs_share: bool,
    /// Whether its broker has to copy its old replicas.
    pub is_replacement: bool,
}

impl NewDisk {
    /// What to record on its claim.
    pub fn annotations(&self) -> BTreeMap<String, String> {
        let marks = [(NEEDS_SHARE, self.needs_share), (COPYING, self.is_replacement)];
        let marks =
            marks.into_iter().filter(|(_, is)| *is).map(|(name, _)| (name.to_string(), "true".to_string()));
        marks.chain([(DISK_UUID.to_string(), self.uuid.clone())]).collect()
    }
}

/// Disks that brokers report and that have not been recorded yet.
pub fn new_disks(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> Vec<NewDisk> {
    let brokers = names::brokers(cluster).into_iter();
    let found = brokers.filter_map(|(broker, pool)| {
        let uuid = facts.answers.get(&broker)?.identity.as_ref()?.disk_uuid.clone();
        let claim = facts.claims.get(&names.data_claim(&pool.name, broker))?;
        let unknown = !claim.annotations().contains_key(DISK_UUID) && !uuid.is_empty();
        let mut known = cluster.status.iter().flat_map(|status| &status.brokers);
        let had_replicas = known.any(|known| known.id == broker && known.partitions > Some(0));
        let has_neighbours = facts.shared_nodes.iter().any(|node| node.brokers.contains(&broker));
        let needs_share = (!had_replicas || has_neighbours) && names::brokers(cluster).len() > 1;
        unknown.then(|| NewDisk {
            claim: claim.name_any(),
            claim_uid: claim.uid().unwrap_or_default(),
            uuid,
            needs_share,
            is_replacement: had_replicas && names::brokers(cluster).len() > 1,
        })
    });
    found.collect()
}

/// The annotations that are missing or outdated on a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub pod: String,
    pub uid: String,
    pub annotations: BTreeMap<&'static str, String>,
}

/// The changes to all pods and, by broker id, why a broker cannot get its address yet.
pub fn changes(
    cluster: &ChronikCluster,
    names: &Names,
    members: &Members,
    facts: &Facts,
) -> (Vec<Change>, BTreeMap<i32, String>) {
    let mut changes = Vec::new();
    let mut blocked = BTreeMap::new();
    for (broker, pool) in names::brokers(cluster) {
        let Some(pod) = facts.pods.get(&names.pod(&pool.name, broker)) else { continue };
        let found = PodFacts::of(pod);
        let Some(node) = found.node.as_ref().filter(|_| !found.terminating) else { continue };

        // A pod with a listener that the spec lacks is left as it is, since a listener's address is derived from the spec.
        // If it has not got its addresses yet (`placed`), it is reported as blocked. The opposite case is no obstacle: a
        // pod may lack a new listener of the spec for long, for example while the listener's Secret is missing.
        if own_listeners(cluster, &found).count() < found.listeners.len() {
            if !found.placed {
                blocked.insert(broker, "its listeners no longer match those of the cluster".to_string());
            }
            continue;
        }

        // Without a placement it does not start, and can still give the node back.
        if let Some(other) =
            displacement::displaces(&NextPod { cluster, names, facts, pool, broker }, members)
        {
            blocked.insert(broker, format!("broker {other} needs its node"));
            continue;
        }

        let wanted = match facts.nodes.get(node) {
            Some(node) => annotations(cluster, names, facts, broker, pool, node, &found),
            None => Err(format!("node {node} does not exist")),
        };
        let wanted = match wanted {
            Ok(wanted) => wanted,
            Err(why) => {
                blocked.insert(broker, why);
                continue;
            }
        };

        let differs = |name: &str, value: &String| pod.annotations().get(name) != Some(value);
        let annotations: BTreeMap<_, _> =
            wanted.into_iter().filter(|(name, value)| differs(name, value)).collect();
        if !annotations.is_empty() {
            changes.push(Change { pod: found.name, uid: found.uid, annotations });
        }
    }
    (changes, blocked)
}

/// Whether a pod's container has the ports of the cluster's listeners.
pub fn listeners_match(cluster: &ChronikCluster, pod: &PodFacts) -> bool {
    let own = own_listeners(cluster, pod).count();
    own == pod.listeners.len() && own == cluster.spec.listeners.len()
}

/// The listeners of the spec that a pod has.
fn own_listeners<'a>(cluster: &'a ChronikCluster, pod: &PodFacts) -> impl Iterator<Item = &'a Listener> {
    cluster
        .spec
        .listeners
        .iter()
        .filter(|listener| pod.listeners.contains(&(listener.name.clone(), listener.port)))
}

fn annotations(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    broker: i32,
    pool: &Pool,
    node: &Node,
    pod: &PodFacts,
) -> Result<BTreeMap<&'static str, String>, String> {
    let mut addresses = Vec::new();
    for listener in own_listeners(cluster, pod) {
        let address = address::advertised(names, facts, listener, pool, broker, node)?;
        addresses.push(format!("{}://{address}", listener.name.to_uppercase()));
    }
    if pod.peer_tls.is_on() {
        let host = names.pod_host(&pool.name, broker);
        addresses.push(format!("{}://{host}:{OPERATOR_PORT}", OPERATOR_LISTENER.to_uppercase()));
    }

    let rack = node.labels().get(racks::label(cluster)).cloned().unwrap_or_default();
    let bootstrap = bootstrap(cluster, names, facts, pool, broker)?;
    // Only the broker that bootstraps the cluster needs this number: topics that are created before the others have joined
    // get their replicas afterwards.
    let brokers = names::brokers(cluster).len();
    let expected = (bootstrap == "allowed" && brokers > 1).then(|| (EXPECTED_BROKERS, brokers.to_string()));
    let always = [(ADVERTISED, addresses.join(",")), (RACK, rack), (BOOTSTRAP, bootstrap)];
    Ok(always.into_iter().chain(expected).chain(peers(cluster, names, broker)).collect())
}

/// Where a broker looks for the others if the addresses in its metadata lead nowhere.
fn peers(cluster: &ChronikCluster, names: &Names, broker: i32) -> Option<(&'static str, String)> {
    let others = names::brokers(cluster).into_iter().filter(|(id, _)| *id != broker).take(SEEDS_MAX);
    let addresses: Vec<String> =
        others.map(|(id, pool)| format!("{}:{PEER_PORT}", names.pod_host(&pool.name, id))).collect();
    (!addresses.is_empty()).then(|| (PEERS, addresses.join(",")))
}

/// What a broker does with an empty disk. One broker may bootstrap the cluster. The others wait until its disk is recorded,
/// so that it never gets this permission again once they have joined.
///
/// Returns the value of the annotation: `allowed`, `join` with the seeds, or `forbidden`. The error says what to wait for.
fn bootstrap(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    pool: &Pool,
    broker: i32,
) -> Result<String, String> {
    // This broker has had a disk, so an empty one means that its volume was replaced or wiped.
    if recorded_disk(names, facts, pool, broker).is_some() {
        return Ok("forbidden".to_string());
    }

    let brokers = names::brokers(cluster);
    // The founder is the broker that may bootstrap the cluster. If it has left the spec, the lowest id takes its place.
    let first = brokers.get_key_value(&names::first_broker(cluster)).or(brokers.first_key_value());
    let founder = first.map_or(broker, |(id, _)| *id);

    // A claim without the cluster's label was made by a user, for an old volume. It is expected to have data, even though
    // no disk is recorded on it.
    let is_restored = |pool: &Pool, id: i32| {
        let claim = facts.claims.get(&names.data_claim(&pool.name, id));
        claim.is_some_and(|claim| !claim.labels().contains_key(CLUSTER_LABEL))
    };

    // The seeds are the brokers that have started before, and so know the cluster.
    let others = brokers.iter().filter(|(id, _)| **id != broker);
    let seeds = others
        .filter(|(id, pool)| recorded_disk(names, facts, pool, **id).is_some() || is_restored(pool, **id));
    let mut seeds: Vec<_> = seeds.collect();
    if seeds.len() > SEEDS_MAX {
        // Ready brokers are preferred, since those with the lowest ids may all have been on the same lost node.
        seeds.sort_by_cached_key(|(id, pool)| {
            !facts.pods.get(&names.pod(&pool.name, id)).is_some_and(|pod| PodFacts::of(pod).ready)
        });
    }
    let seeds: Vec<String> = seeds
        .into_iter()
        .take(SEEDS_MAX)
        .map(|(id, pool)| format!("{}:{PEER_PORT}", names.pod_host(&pool.name, id)))
        .collect();

    // Seeds come first, so that not even the founder starts a second cluster beside them. Without seeds, the founder may
    // bootstrap a cluster that has never been founded, even on a claim that a user has made. In one that has been, each broker
    // starts only if its disk has data, and so does any other broker with such a claim.
    if !seeds.is_empty() {
        Ok(format!("join {}", seeds.join(",")))
    } else if founding::is_recorded(cluster) {
        Ok("forbidden".to_string())
    } else if broker == founder {
        Ok("allowed".to_string())
    } else if is_restored(pool, broker) {
        Ok("forbidden".to_string())
    } else {
        Err(format!("broker {founder} has to start first, to bootstrap the cluster"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::broker::admin::Identity;
    use crate::cluster::build::tests::{outside, small};
    use crate::cluster::observed::facts::testing::{container, pod};
    use crate::cluster::observed::facts::{Answers, SharedNode};

    fn node(addresses: serde_json::Value) -> Node {
        serde_json::from_value(json!({
            "metadata": {"name": "n1", "labels": {"topology.kubernetes.io/zone": "z1"}},
            "status": {"addresses": addresses},
        }))
        .unwrap()
    }

    /// A pod with the cluster's listeners.
    fn facts(cluster: &ChronikCluster) -> Facts {
        let mut pod = pod(container(json!({"running": {}})));
        let ports = cluster.spec.listeners.iter().map(|l| json!({"name": l.name, "containerPort": l.port}));
        let ports: Vec<_> = ports.chain([json!({"name": "admin", "containerPort": 9644})]).collect();
        let container = &mut pod.spec.as_mut().unwrap().containers[0];
        container.ports = serde_json::from_value(json!(ports)).unwrap();
        let node = node(json!([{"type": "InternalIP", "address": "10.89.0.11"}]));
        Facts {
            pods: BTreeMap::from([("demo-main-0".to_string(), pod)]),
            nodes: BTreeMap::from([("n1".to_string(), node)]),
            ..Facts::default()
        }
    }

    fn service(port: Option<i32>) -> k8s_openapi::api::core::v1::Service {
        serde_json::from_value(
            json!({"spec": {"ports": [{"name": "outside", "port": 9094, "nodePort": port}]}}),
        )
        .unwrap()
    }

    #[test]
    fn a_pod_gets_addresses_rack_and_bootstrap_permission() {
        let mut cluster = small();
        cluster.spec.listeners.push(outside(9094));
        let names = Names::of(&cluster, "cluster.local");
        let mut facts = facts(&cluster);
        facts.services.insert("demo-outside-0".into(), service(Some(31234)));
        let (found, blocked) = changes(&cluster, &names, &Members::default(), &facts);
        assert_eq!(blocked, BTreeMap::new());
        let expected = BTreeMap::from([
            (
                ADVERTISED,
                "INTERNAL://demo-main-0.demo-brokers.shop.svc.cluster.local:9092,OUTSIDE://10.89.0.11:31234"
                    .to_string(),
            ),
            (RACK, "z1".to_string()),
            (BOOTSTRAP, "allowed".to_string()),
        ]);
        assert_eq!(
            found,
            [Change { pod: "demo-main-0".into(), uid: "pod-1".into(), annotations: expected.clone() }]
        );

        // Annotations that are up to date are not written again. Once a disk is recorded, an empty one is not accepted.
        let annotations = facts.pods.get_mut("demo-main-0").unwrap().annotations_mut();
        annotations.extend(expected.into_iter().map(|(k, v)| (k.to_string(), v)));
        assert_eq!(changes(&cluster, &names, &Members::default(), &facts).0, []);
        let known = json!({"metadata": {"name": "data-demo-main-0", "annotations": {DISK_UUID: "d"}}});
        facts.claims.insert("data-demo-main-0".into(), serde_json::from_value(known).unwrap());
        let (found, _) = changes(&cluster, &names, &Members::default(), &facts);
        assert_eq!(found[0].annotations, BTreeMap::from([(BOOTSTRAP, "forbidden".to_string())]));
    }

    #[test]
    fn nothing_is_written_before_everything_is_known() {
        let mut cluster = small();
        cluster.spec.listeners.push(outside(9094));
        let names = Names::of(&cluster, "cluster.local");
        let mut facts = facts(&cluster);
        facts.services.insert("demo-outside-0".into(), service(None));
        let (found, blocked) = changes(&cluster, &names, &Members::default(), &facts);
        assert_eq!(found, []);
        assert!(blocked[&0].contains("no node port"), "{blocked:?}");
        facts.nodes.clear();
        assert!(changes(&cluster, &names, &Members::default(), &facts).1[&0].contains("node n1"));
        facts.pods.get_mut("demo-main-0").unwrap().spec.as_mut().unwrap().node_name = None;
        assert_eq!(changes(&cluster, &names, &Members::default(), &facts), (vec![], BTreeMap::new()));
    }

    #[test]
    fn a_pod_with_other_listeners_is_left_alone_until_it_is_replaced() {
        let mut cluster = small();
        let names = Names::of(&cluster, "cluster.local");
        let mut facts = facts(&cluster);
        cluster.spec.listeners[0].port = 9192;
        let (found, blocked) = changes(&cluster, &names, &Members::default(), &facts);
        assert_eq!(found, []);
        assert!(blocked[&0].contains("no longer"), "{blocked:?}");
        // With an address, the pod keeps serving there until it is replaced.
        let annotations = facts.pods.get_mut("demo-main-0").unwrap().annotations_mut();
        annotations.insert(ADVERTISED.to_string(), "INTERNAL://a:9092".to_string());
        assert_eq!(changes(&cluster, &names, &Members::default(), &facts), (vec![], BTreeMap::new()));
    }

    #[test]
    fn a_disk_is_recorded_once() {
        let cluster = small();
        let names = Names::of(&cluster, "cluster.local");
        let mut facts = facts(&cluster);
        let claim = json!({"metadata": {"name": "data-demo-main-0", "uid": "c1"}});
        facts.claims.insert("data-demo-main-0".into(), serde_json::from_value(claim).unwrap());
        assert_eq!(new_disks(&cluster, &names, &facts), []);
        let identity = Identity { disk_uuid: "d1".into(), ..Identity::default() };
        facts.answers.insert(0, Answers { identity: Some(identity), ..Answers::default() });
        let disk = NewDisk {
            is_replacement: false,
            claim: "data-demo-main-0".into(),
            claim_uid: "c1".into(),
            uuid: "d1".into(),
            needs_share: false,
        };
        assert_eq!(new_disks(&cluster, &names, &facts), [disk]);
        let claim = facts.claims.get_mut("data-demo-main-0").unwrap();
        claim.annotations_mut().insert(DISK_UUID.to_string(), "d0".to_string());
        assert_eq!(
            new_disks(&cluster, &names, &facts),
            [],
            "a different disk does not overwrite the recorded one"
        );
    }

    #[test]
    fn a_replaced_disk_beside_other_brokers_leads_to_a_rebalance() {
        let mut cluster = small();
        cluster.spec.pools[0].replicas = 3;
        let known = json!([{"id": 0, "pod": "demo-main-0", "phase": "Starting", "partitions": 5}]);
        cluster.status.get_or_insert_default().brokers = serde_json::from_value(known).unwrap();
        let (names, mut facts) = (Names::of(&cluster, "cluster.local"), facts(&cluster));
        facts.claims.insert("data-demo-main-0".into(), Default::default());
        let identity = Identity { disk_uuid: "d2".into(), ..Identity::default() };
        facts.answers.insert(0, Answers { identity: Some(identity), ..Answers::default() });
        assert!(!new_disks(&cluster, &names, &facts)[0].needs_share);
        facts.shared_nodes.push(SharedNode { brokers: vec![0, 2], ..SharedNode::default() });
        assert!(new_disks(&cluster, &names, &facts)[0].needs_share);
    }

    #[test]
    fn the_seeds_of_a_large_cluster_include_its_running_brokers() {
        let mut cluster = small();
        cluster.spec.pools[0].replicas = 12;
        let mut facts = Facts::default();
        for id in 1..12 {
            let used = json!({"metadata": {"annotations": {DISK_UUID: "d"}}});
            facts.claims.insert(format!("data-demo-main-{id}"), serde_json::from_value(used).unwrap());
        }
        let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        facts.pods.insert("demo-main-11".into(), serde_json::from_value(ready).unwrap());
        let seeds =
            bootstrap(&cluster, &Names::of(&cluster, "local"), &facts, &cluster.spec.pools[0], 0).unwrap();
        assert!(seeds.starts_with("join demo-main-11.") && seeds.split(',').count() == SEEDS_MAX, "{seeds}");
    }

    fn bootstrap_values(cluster: &ChronikCluster, claims: &[(i32, serde_json::Value)]) -> [String; 3] {
        let mut facts = Facts::default();
        for (id, metadata) in claims {
            facts.claims.insert(
                format!("data-demo-main-{id}"),
                serde_json::from_value(json!({"metadata": metadata})).unwrap(),
            );
        }
        let names = Names::of(cluster, "local");
        [0, 1, 2].map(|id| {
            bootstrap(cluster, &names, &facts, &cluster.spec.pools[0], id).unwrap_or("waits".into())
        })
    }

    #[test]
    fn exactly_one_broker_founds_the_cluster_once() {
        let mut cluster = small();
        cluster.spec.pools[0].replicas = 3;
        let used = json!({"annotations": {DISK_UUID: "d"}});
        let join = |id| format!("join demo-main-{id}.demo-brokers.shop.svc.local:9645");
        assert_eq!(bootstrap_values(&cluster, &[]), ["allowed", "waits", "waits"]);
        assert_eq!(bootstrap_values(&cluster, &[(0, used.clone())]), ["forbidden", &join(0), &join(0)]);
        let mut founded = cluster.clone();
        founded.status.get_or_insert_default().founded = true;
        assert_eq!(bootstrap_values(&founded, &[]), ["forbidden"; 3]);
        // The founder has lost its disk.
        assert_eq!(bootstrap_values(&cluster, &[(1, used)])[0], join(1));
        let (new, restored) = (json!({"labels": {CLUSTER_LABEL: "demo"}}), json!({}));
        assert_eq!(bootstrap_values(&cluster, &[(0, new.clone()), (1, new)]), ["allowed", "waits", "waits"]);
        assert_eq!(bootstrap_values(&cluster, &[(0, restored.clone()), (2, restored)])[0], join(2));
    }
}
