//! Whether the node of a local volume is lost, and whether another one can take its broker. This judges objects, never the
//! scheduler's messages.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, PersistentVolume, PersistentVolumeClaim, Pod, Taint,
    Toleration,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;

use super::facts::{Facts, NotRunning, PodFacts};
use crate::cluster::names;
use crate::cluster::names::Names;
use crate::cluster::quantity::millis;
use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;

/// With this taint, an administrator declares that a node is shut down permanently.
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Autoscalers and some versions of EKS set these instead of cordoning a node.
const DRAIN_TAINTS: [&str; 4] = [
    "karpenter.sh/disrupted",
    "karpenter.sh/disruption",
    "ToBeDeletedByClusterAutoscaler",
    "eks.amazonaws.com/nodegroup",
];

/// What a user can do about a node that is not ready.
pub fn unready_node_advice(node: &str) -> String {
    format!(
        "start the node again or, if it is shut down permanently, delete its Node object or run: \
         kubectl taint node {node} {OUT_OF_SERVICE}=nodeshutdown:NoExecute"
    )
}

pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&String> {
    claim.spec.as_ref()?.volume_name.as_ref()
}

/// The name of the lost node that a volume of this broker was on. A node that is only not ready may come back.
pub fn lost(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> Option<String> {
    names.claims(pool, broker).iter().find_map(|claim| {
        let (selector, name) = pinned(facts, claim)?;
        let mut nodes =
            facts.nodes.values().filter(|node| selects(selector, node) || node.name_any() == *name);
        nodes.all(is_shut_down).then(|| name.clone())
    })
}

pub fn is_shut_down(node: &Node) -> bool {
    !is_ready(node) && taints(node).any(|taint| taint.key == OUT_OF_SERVICE)
}

pub fn is_cordoned(facts: &Facts, node: &str) -> bool {
    facts.nodes.get(node).is_some_and(|node| {
        node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
            || taints(node).any(|taint| DRAIN_TAINTS.contains(&taint.key.as_str()))
    })
}

/// The node of a broker. Without a pod on one: that of its local volume, or else where it last ran.
pub fn home(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> Option<String> {
    let of_pod = facts.pods.get(&names.pod(&pool.name, broker)).and_then(|pod| PodFacts::of(pod).node);
    of_pod.or_else(|| of_volumes(names, facts, pool, broker)).or_else(|| facts.member(broker)?.node.clone())
}

/// The existing node that a volume of this broker is tied to. Volumes are only read while a pod cannot be scheduled.
pub fn of_volumes(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> Option<String> {
    names.claims(pool, broker).iter().find_map(|claim| {
        let (selector, _) = pinned(facts, claim)?;
        facts.nodes.values().find(|node| selects(selector, node)).map(|node| node.name_any())
    })
}

/// When the operator first found the node of this broker lost. A deleted Node object cannot tell.
pub fn lost_since(cluster: &ChronikCluster, broker: i32) -> Option<Time> {
    cluster.status.as_ref()?.brokers.iter().find(|known| known.id == broker)?.node_lost_at.clone()
}

/// Whether a volume exists on only one node.
pub fn is_local(volume: &PersistentVolume) -> bool {
    let is_directory =
        volume.spec.as_ref().is_some_and(|spec| spec.local.is_some() || spec.host_path.is_some());
    is_directory || node_of(volume).is_some()
}

fn pinned<'a>(facts: &'a Facts, claim: &str) -> Option<(&'a NodeSelector, &'a String)> {
    node_of(facts.volumes.get(volume_name(facts.claims.get(claim)?)?)?)
}

/// The node that a local volume is tied to. A volume that is tied to a zone survives all nodes there, and has none.
fn node_of(volume: &PersistentVolume) -> Option<(&NodeSelector, &String)> {
    let selector = affinity(volume)?;
    let [term] = &selector.node_selector_terms[..] else { return None };
    term.match_expressions.iter().chain(&term.match_fields).flatten().find_map(|rule| {
        // Provisioners have labels of their own, such as `topology.topolvm.io/node` and `openebs.io/nodename`.
        let is_node = matches!(
            rule.key.rsplit('/').next()?,
            "hostname" | "node" | "nodename" | "nodeid" | "metadata.name"
        );
        let [name] = rule.values.as_deref()? else { return None };
        (is_node && rule.operator == "In").then_some((selector, name))
    })
}

fn affinity(volume: &PersistentVolume) -> Option<&NodeSelector> {
    volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()
}

/// The brokers that prevent the pod of this broker from being scheduled, by occupying all nodes that have its volumes and
/// fit its pool: one broker for each such node. Empty if the pod is not unschedulable, or if the cause may be another
/// one.
pub fn displaced_by(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    pool: &Pool,
    broker: i32,
) -> Vec<i32> {
    let pod = |pool: &Pool, id: i32| facts.pods.get(&names.pod(&pool.name, id)).map(PodFacts::of);
    if !matches!(pod(pool, broker).and_then(|pod| pod.not_running), Some(NotRunning::Unschedulable(_))) {
        return Vec::new();
    }

    // Whether the volume of a claim can be mounted on a node.
    let reaches = |node: &Node, claim: &String| {
        let volume = facts.claims.get(claim).and_then(|claim| facts.volumes.get(volume_name(claim)?));
        volume.is_some_and(|volume| affinity(volume).is_none_or(|selector| selects(selector, node)))
    };
    let fits =
        |node: &Node| accepts(node, pool) && names.claims(pool, broker).iter().all(|c| reaches(node, c));

    // For each node, the brokers that take up room there, in ascending order of their ids.
    let mut occupants = BTreeMap::<String, Vec<i32>>::new();
    for (id, other) in names::brokers(cluster) {
        // `brokers_per_node` limits only the brokers of the same pool. Without it, the pod's anti-affinity applies to the
        // brokers of all pools.
        let competes = pool.brokers_per_node.is_none() || other.name == pool.name;
        if let Some(node) = pod(other, id).and_then(|pod| pod.node).filter(|_| competes) {
            occupants.entry(node).or_default().push(id);
        }
    }

    // Of the brokers on a full node, the one with the highest id is named: a pool that shrinks loses its highest id
    // first.
    let mut others = Vec::new();
    for (name, _) in facts.nodes.iter().filter(|(_, node)| fits(node)) {
        let ids = occupants.get(name).map_or(&[][..], Vec::as_slice);
        // Without a limit, a single broker is taken to fill its node.
        let is_full = limit_per_node(pool).is_none_or(|limit| ids.len() >= limit);
        match ids.last() {
            Some(last) if is_full => others.push(*last),
            // This node has room, so something else keeps the pod from being scheduled.
            _ => return Vec::new(),
        }
    }

    // The anti-affinity of a pool that does not share nodes, or a limit per node, is a rule that explains the failure.
    // Without either, brokers only compete for CPU and memory, as every other pod does. Then a broker is only named if
    // just one node fits, so that the pod has nowhere else to go.
    let is_certain = others.len() == 1 || !pool.shares_nodes() || pool.brokers_per_node.is_some();
    if is_certain { others } else { Vec::new() }
}

fn limit_per_node(pool: &Pool) -> Option<usize> {
    usize::try_from(pool.brokers_per_node?).ok()
}

/// Whether a pod keeps other brokers from its node, although its pool now lets them share nodes.
pub fn has_obsolete_anti_affinity(names: &Names, pool: &Pool, pod: &Pod) -> bool {
    let apart = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()?.pod_anti_affinity.as_ref());
    let mut rules = apart
        .into_iter()
        .flat_map(|apart| apart.required_during_scheduling_ignored_during_execution.iter().flatten());
    pool.shares_nodes()
        && rules.any(|rule| {
            rule.label_selector.as_ref().is_some_and(|of| of.match_labels == Some(names.selector()))
        })
}

/// Why no node can take a broker with new volumes. Free CPU and memory are not checked.
pub fn why_no_other_node(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> Option<String> {
    let pods: Vec<PodFacts> = facts.pods.values().map(PodFacts::of).collect();
    let is_free = |node: &Node| {
        let mut there = pods.iter().filter(|pod| pod.node.is_some() && pod.node == node.metadata.name);
        match limit_per_node(pool) {
            Some(limit) => there.filter(|pod| names.broker_of(pool, &pod.name).is_some()).count() < limit,
            None => pool.shares_nodes() || there.next().is_none(),
        }
    };
    let nodes: Vec<&Node> =
        facts.nodes.values().filter(|node| is_free(node) && accepts(node, pool)).collect();
    if nodes.is_empty() {
        return Some(format!("no other node can run a broker of pool {}: add a node", pool.name));
    }
    let claims: Vec<&PersistentVolumeClaim> =
        names.claims(pool, broker).iter().filter_map(|name| facts.claims.get(name)).collect();
    let why = "no node that can run the broker has a free PersistentVolume of the required StorageClass and \
               size: add such a volume";
    (!nodes.iter().any(|node| has_volumes(facts, node, &claims))).then(|| why.to_string())
}

/// Whether the node has a free volume for each claim, unless its class creates them on demand.
fn has_volumes(facts: &Facts, node: &Node, claims: &[&PersistentVolumeClaim]) -> bool {
    let free = facts
        .volumes
        .values()
        .filter(|volume| affinity(volume).is_none_or(|selector| selects(selector, node)));
    let free = free.filter_map(|volume| {
        let spec = volume
            .spec
            .as_ref()
            .filter(|spec| spec.claim_ref.as_ref().is_none_or(|claim| claim.uid.is_none()))?;
        Some((millis(spec.capacity.as_ref()?.get("storage")?)?, spec.storage_class_name.as_ref()?))
    });
    let mut free: Vec<(i128, &String)> = free.collect();
    free.sort();

    let mut needed = claims.iter().filter_map(|claim| {
        let spec = claim.spec.as_ref()?;
        let class = spec.storage_class_name.as_ref()?;
        let is_static = !is_provisioned(facts, class)?;
        is_static.then_some((millis(spec.resources.as_ref()?.requests.as_ref()?.get("storage")?)?, class))
    });

    // Each claim takes the smallest volume that fits, so that the larger ones are left for the others.
    needed.all(|(size, class)| {
        let smallest = free.iter().position(|(capacity, of)| *capacity >= size && *of == class);
        smallest.map(|index| free.remove(index)).is_some()
    })
}

/// Whether a StorageClass creates volumes on demand. `None` if the operator may not read the classes.
pub fn is_provisioned(facts: &Facts, class: &str) -> Option<bool> {
    let class = facts.storage_classes.as_ref()?.get(class);
    Some(class.is_some_and(|class| class.provisioner != "kubernetes.io/no-provisioner"))
}

fn accepts(node: &Node, pool: &Pool) -> bool {
    let affinity = pool.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required =
        affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    is_ready(node)
        && pool.node_selector.iter().all(|(key, value)| node.labels().get(key) == Some(value))
        && required.is_none_or(|selector| selects(selector, node))
        && taints(node).all(|taint| {
            taint.effect == "PreferNoSchedule" || pool.tolerations.iter().any(|one| tolerates(one, taint))
        })
}

pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

fn taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten())
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let covers = |named: &Option<String>, actual: &str| {
        named.as_deref().is_none_or(|named| named.is_empty() || named == actual)
    };
    let same_value =
        toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default();
    covers(&toleration.key, &taint.key)
        && covers(&toleration.effect, &taint.effect)
        && (same_value || toleration.operator.as_deref() == Some("Exists"))
}

fn selects(selector: &NodeSelector, node: &Node) -> bool {
    selector.node_selector_terms.iter().any(|term| {
        term.match_expressions.iter().flatten().all(|rule| holds(rule, node.labels().get(&rule.key)))
            && term.match_fields.iter().flatten().all(|rule| holds(rule, node.metadata.name.as_ref()))
    })
}

fn holds(rule: &NodeSelectorRequirement, value: Option<&String>) -> bool {
    let values = rule.values.as_deref().unwrap_or_default();
    let number = |text: Option<&String>| text?.parse::<i64>().ok();
    let numbers = number(value).zip(number(values.first()));
    match rule.operator.as_str() {
        "In" => value.is_some_and(|value| values.contains(value)),
        "NotIn" => value.is_none_or(|value| !values.contains(value)),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => numbers.is_some_and(|(value, limit)| value > limit),
        "Lt" => numbers.is_some_and(|(value, limit)| value < limit),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::cluster::build::tests::small;
    use crate::cluster::observed::facts::testing::{container, pod};
    use crate::crd::cluster::AntiAffinity;

    const HOST: &str = "kubernetes.io/hostname";

    fn volume(key: &str, value: &str, size: &str) -> PersistentVolume {
        let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]});
        from_value(json!({"spec": {"storageClassName": "local", "capacity": {"storage": size},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}}))
        .unwrap()
    }

    fn node(ready: &str, taint: Option<&str>) -> Node {
        let taints = Vec::from_iter(taint.map(|key| json!({"key": key, "effect": "NoExecute"})));
        from_value(json!({"metadata": {"name": "n1", "labels": {HOST: "n1"}}, "spec": {"taints": taints},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}}))
        .unwrap()
    }

    fn facts(volume: PersistentVolume, node: Option<Node>) -> Facts {
        let claim = json!({"spec": {"volumeName": "v", "storageClassName": "local",
            "resources": {"requests": {"storage": "10Gi"}}}});
        let class = from_value(json!({"provisioner": "kubernetes.io/no-provisioner"})).unwrap();
        Facts {
            claims: [("data-demo-main-0".into(), from_value(claim).unwrap())].into(),
            volumes: [("v".into(), volume)].into(),
            nodes: node.map(|node| ("n1".into(), node)).into_iter().collect(),
            storage_classes: Some([("local".into(), class)].into()),
            ..Facts::default()
        }
    }

    #[test]
    fn only_a_local_volume_of_a_deleted_or_shut_down_node_is_lost() {
        let cluster = small();
        let names = Names::of(&cluster, "cluster.local");
        let is_lost = |key, node| {
            lost(&names, &facts(volume(key, "n1", "10Gi"), node), &cluster.spec.pools[0], 0).is_some()
        };
        for key in [HOST, "topology.topolvm.io/node", "openebs.io/nodename"] {
            assert!(is_lost(key, None));
            assert!(is_lost(key, Some(node("Unknown", Some(OUT_OF_SERVICE)))));
            assert!(!is_lost(key, Some(node("Unknown", Some("node.kubernetes.io/unreachable")))));
            assert!(!is_lost(key, Some(node("True", Some(OUT_OF_SERVICE)))));
        }
        assert!(!is_lost("topology.kubernetes.io/zone", None));
    }

    #[test]
    fn a_broker_is_displaced_only_by_one_on_a_node_that_it_could_use() {
        let mut cluster = small();
        cluster.spec.pools[0].replicas = 2;
        let names = Names::of(&cluster, "cluster.local");
        let pending = json!({"status": {"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]}});
        let found = |host: &str, taint| {
            let mut facts = facts(volume(HOST, host, "10Gi"), Some(node("True", taint)));
            facts.pods.insert("demo-main-0".into(), from_value(pending.clone()).unwrap());
            facts.pods.insert("demo-main-1".into(), pod(container(json!({"running": {}}))));
            displaced_by(&cluster, &names, &facts, &cluster.spec.pools[0], 0)
        };
        assert_eq!(found("n1", None), [1]);
        assert!(found("n2", None).is_empty());
        assert!(found("n1", Some("node.kubernetes.io/unschedulable")).is_empty());
    }

    #[test]
    fn room_is_a_node_that_fits_and_has_a_volume() {
        let cluster = small();
        let (names, mut pool) = (Names::of(&cluster, "cluster.local"), cluster.spec.pools[0].clone());
        let why = |facts: &Facts, pool: &Pool| why_no_other_node(&names, facts, pool, 0).unwrap_or_default();
        let mut facts = facts(volume(HOST, "gone", "10Gi"), Some(node("True", Some("dedicated"))));
        assert!(why(&facts, &pool).contains("no other node"));
        pool.tolerations = from_value(json!([{"key": "dedicated", "operator": "Exists"}])).unwrap();
        facts.volumes.insert("small".into(), volume(HOST, "n1", "9Gi"));
        assert!(why(&facts, &pool).contains("PersistentVolume"));
        facts.volumes.insert("large".into(), volume(HOST, "n1", "1Ti"));
        assert_eq!(why(&facts, &pool), "");
        facts.pods.insert("demo-main-1".into(), pod(container(json!({"running": {}}))));
        assert!(why(&facts, &pool).contains("no other node"));
        pool.anti_affinity = Some(AntiAffinity::Preferred);
        assert_eq!(why(&facts, &pool), "");
        pool.brokers_per_node = Some(2);
        assert_eq!(why(&facts, &pool), "");
        facts.pods.insert("demo-main-2".into(), pod(container(json!({"running": {}}))));
        assert!(why(&facts, &pool).contains("no other node"));
    }

    #[test]
    fn only_a_full_node_displaces_a_broker_of_a_pool_with_a_limit() {
        let mut cluster = small();
        (cluster.spec.pools[0].replicas, cluster.spec.pools[0].brokers_per_node) = (3, Some(2));
        let (names, pool) = (Names::of(&cluster, "cluster.local"), &cluster.spec.pools[0]);
        let pending = json!({"status": {"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]}});
        let mut facts = facts(volume(HOST, "n1", "10Gi"), Some(node("True", None)));
        facts.pods.insert("demo-main-0".into(), from_value(pending).unwrap());
        assert_eq!(home(&names, &facts, pool, 0).as_deref(), Some("n1"));
        for (id, expected) in [(1, vec![]), (2, vec![2])] {
            facts.pods.insert(format!("demo-main-{id}"), pod(container(json!({"running": {}}))));
            assert_eq!(displaced_by(&cluster, &names, &facts, pool, 0), expected);
        }
    }
}
