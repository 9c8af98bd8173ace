//! The state of the nodes: which one a broker's volumes are on, and whether it is cordoned or lost. This judges objects, never
//! the scheduler's messages.

use k8s_openapi::api::core::v1::{Node, NodeSelector, PersistentVolume, PersistentVolumeClaim, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::facts::{Facts, PodFacts};
use super::selectors::selects;
use crate::cluster::names::Names;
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

/// The node that the scheduler has chosen for a claim that has no volume yet.
pub fn selected_node(claim: &PersistentVolumeClaim) -> Option<&String> {
    let node = claim.annotations().get("volume.kubernetes.io/selected-node");
    node.filter(|node| !node.is_empty() && volume_name(claim).is_none())
}

/// The name of the lost node that a volume of this broker was on. A node that is only not ready may come back.
pub fn lost(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> Option<String> {
    names.claims(pool, broker).iter().find_map(|claim| {
        let Pin { selector, name, .. } = pinned(facts, claim)?;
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

/// The existing node that a volume of this broker is tied to.
pub fn of_volumes(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> Option<String> {
    names.claims(pool, broker).iter().find_map(|claim| {
        let selector = pinned(facts, claim)?.selector;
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

/// How a local volume is tied to its node.
pub struct Pin<'a> {
    pub selector: &'a NodeSelector,
    /// The label that identifies the node. `None` if that is done by its name.
    pub label: Option<&'a String>,
    /// The value of that label, or the name.
    pub name: &'a String,
}

fn pinned<'a>(facts: &'a Facts, claim: &str) -> Option<Pin<'a>> {
    node_of(facts.volumes.get(volume_name(facts.claims.get(claim)?)?)?)
}

/// The node that a local volume is tied to. A volume that is tied to a zone survives all nodes there, and has none.
pub fn node_of(volume: &PersistentVolume) -> Option<Pin<'_>> {
    let selector = affinity(volume)?;
    let [term] = &selector.node_selector_terms[..] else { return None };
    term.match_expressions.iter().chain(&term.match_fields).flatten().find_map(|rule| {
        // Provisioners have labels of their own, such as `topology.topolvm.io/node` and `openebs.io/nodename`.
        let is_node = matches!(
            rule.key.rsplit('/').next()?,
            "hostname" | "node" | "nodename" | "nodeid" | "metadata.name"
        );
        let [name] = rule.values.as_deref()? else { return None };
        let label = Some(&rule.key).filter(|key| *key != "metadata.name");
        (is_node && rule.operator == "In").then_some(Pin { selector, label, name })
    })
}

pub fn affinity(volume: &PersistentVolume) -> Option<&NodeSelector> {
    volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()
}

pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// When the condition Ready of a node last changed.
pub fn readiness_changed(node: &Node) -> Option<Timestamp> {
    let ready =
        node.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == "Ready")?;
    Some(ready.last_transition_time.as_ref()?.0)
}

fn taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten())
}

#[cfg(test)]
pub mod testing {
    //! A broker with a local volume, for tests.

    use serde_json::{from_value, json};

    use super::*;

    pub const HOST: &str = "kubernetes.io/hostname";

    pub fn volume(key: &str, value: &str, size: &str) -> PersistentVolume {
        let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]});
        from_value(json!({"spec": {"storageClassName": "local", "capacity": {"storage": size},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}}))
        .unwrap()
    }

    pub fn node(ready: &str, taint: Option<&str>) -> Node {
        let taints = Vec::from_iter(taint.map(|key| json!({"key": key, "effect": "NoExecute"})));
        from_value(json!({"metadata": {"name": "n1", "labels": {HOST: "n1"}}, "spec": {"taints": taints},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}}))
        .unwrap()
    }

    pub fn facts(volume: PersistentVolume, node: Option<Node>) -> Facts {
        let claim = json!({"spec": {"volumeName": "v", "storageClassName": "local",
            "resources": {"requests": {"storage": "10Gi"}}}});
        let class = from_value(json!({"provisioner": "kubernetes.io/no-provisioner",
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}})).unwrap();
        Facts {
            claims: [("data-demo-main-0".into(), from_value(claim).unwrap())].into(),
            volumes: [("v".into(), volume)].into(),
            nodes: node.map(|node| ("n1".into(), node)).into_iter().collect(),
            storage_classes: Some([("local".into(), class)].into()),
            ..Facts::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::testing::*;
    use super::*;
    use crate::cluster::build::tests::small;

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
}
