//! A broker is *displaced* if its pod cannot be scheduled because other brokers occupy the nodes where it could run.

use k8s_openapi::api::core::v1::Node;

use super::facts::{Facts, NotRunning, PodFacts, recorded_disk};
use super::members::Members;
use super::next_pod::NextPod;
use super::selectors::selects;
use super::{marks, nodes, racks, successor};
use crate::cluster::names::{self, Names};
use crate::crd::ChronikCluster;

/// One broker for each node that has the pod's volumes and fits its pool. Empty if the pod is not unschedulable, or if the cause may
/// be another one.
pub fn displaced_by(pod: &NextPod<'_>) -> Vec<i32> {
    // Without an anti-affinity or a limit per node, brokers only compete for CPU and memory, as every other pod does. Then a
    // broker is only named if the pod has nowhere else to go.
    let is_limited = !pod.pool.shares_nodes() || pod.pool.brokers_per_node.is_some();
    if !is_unschedulable(pod) || (!is_limited && !pod.has_local_volume()) {
        return Vec::new();
    }

    let mut others = Vec::new();
    for node in pod.facts.nodes.values().filter(|node| pod.is_accepted_by(node) && has_volumes(pod, node)) {
        // The highest id is named: a pool that shrinks loses that one first.
        match pod.competitors_on(node).last() {
            last if pod.violated_spread(node, last.copied()).is_some() => (),
            Some(last) if !is_limited || !pod.has_room_on(node) => others.push(*last),
            // This node has room, so something else keeps the pod from being scheduled.
            _ => return Vec::new(),
        }
    }
    others
}

/// The broker that cannot return to its records, because this one, which has yet to start on a new disk, has taken its node.
/// A broker that leaves has to give way instead.
pub fn displaces(pod: &NextPod<'_>, members: &Members) -> Option<i32> {
    let NextPod { cluster, names, facts, pool, broker } = *pod;
    if !marks::awaits_new_disk(cluster, names, facts, pool, broker) {
        return None;
    }
    let others = names::brokers(cluster)
        .into_iter()
        .filter(|(id, _)| members.wanted.contains(id))
        .map(|(broker, pool)| NextPod { pool, broker, ..*pod });
    let mut with_records =
        others.filter(|other| recorded_disk(names, facts, other.pool, other.broker).is_some());
    // The other pod may not even have been created again.
    let is_in_the_way = |other: &NextPod<'_>| {
        awaited_node(other)
            .is_some_and(|node| !other.has_room_on(node) && other.competitors_on(node).contains(&broker))
    };
    with_records.find(is_in_the_way).map(|other| other.broker)
}

/// The node on which a broker has got new volumes, but cannot start on them. Another broker has returned to it or, if a provisioner
/// can create other volumes, it does not take the pod any more.
pub fn taken_node(pod: &NextPod<'_>) -> Option<String> {
    let NextPod { cluster, names, facts, pool, broker } = *pod;
    let are_unused = marks::awaits_new_disk(cluster, names, facts, pool, broker)
        && marks::are_as_new_as_data_claim(names, facts, pool, broker);
    if !are_unused || !is_unschedulable(pod) {
        return None;
    }

    // The broker may have run there between two reconciliations, so that its disk is not recorded yet.
    let name = nodes::of_volumes(names, facts, pool, broker)?;
    if facts.member(broker).is_some_and(|member| member.node.as_ref().is_none_or(|node| *node == name)) {
        return None;
    }

    let is_refused =
        |node: &Node| nodes::is_ready(node) && !pod.is_accepted_by(node) && successor::is_provisioned(pod);
    (facts.nodes.get(&name).is_some_and(is_refused) || !displaced_by(pod).is_empty()).then_some(name)
}

/// The pools in which the `minDomains` that the operator adds would keep a broker from the node of its records. While a rack has no
/// node, it allows no second pod in any other.
pub fn pools_held_by_racks(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> Vec<String> {
    let is_held =
        |pod: NextPod<'_>| awaited_node(&pod).is_some_and(|node| pod.has_room_on(node) && !pod.fits(node));
    let pools = cluster.spec.pools.iter().filter(|pool| racks::added_min_domains(cluster, pool).is_some());
    pools
        .filter(|pool| {
            names::broker_ids(pool).any(|broker| is_held(NextPod { cluster, names, facts, pool, broker }))
        })
        .map(|pool| pool.name.clone())
        .collect()
}

/// The node of a broker's volumes, if it takes the broker's pod, but has none now.
fn awaited_node<'a>(pod: &NextPod<'a>) -> Option<&'a Node> {
    let node = pod.facts.nodes.get(&nodes::of_volumes(pod.names, pod.facts, pod.pool, pod.broker)?)?;
    (!pod.has_node() && pod.is_accepted_by(node)).then_some(node)
}

pub fn is_unschedulable(pod: &NextPod<'_>) -> bool {
    matches!(pod.current().and_then(|pod| PodFacts::of(pod).not_running), Some(NotRunning::Unschedulable(_)))
}

/// The names of the volumes that the claims of a broker have.
pub fn bound_volumes<'a>(pod: &NextPod<'a>) -> Vec<&'a String> {
    let claims = pod.names.claims(pod.pool, pod.broker);
    claims.iter().filter_map(|claim| nodes::volume_name(pod.facts.claims.get(claim)?)).collect()
}

/// Whether the volumes of a broker can be mounted on a node or, if it has none, whether it would get some there.
fn has_volumes(pod: &NextPod<'_>, node: &Node) -> bool {
    let bound = bound_volumes(pod);
    if bound.is_empty() {
        return successor::would_get_volumes(pod, node);
    }
    bound.len() == pod.names.claims(pod.pool, pod.broker).len()
        && bound.into_iter().all(|name| {
            let volume = pod.facts.volumes.get(name);
            volume
                .is_some_and(|volume| nodes::affinity(volume).is_none_or(|selector| selects(selector, node)))
        })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{from_value, json};

    use super::*;
    use crate::cluster::build::tests::small;
    use crate::cluster::observed::facts::testing::{container, pod};
    use crate::cluster::observed::next_pod::testing::with_first;
    use crate::cluster::observed::nodes::testing::{HOST, facts, node, volume};

    fn unschedulable() -> Pod {
        let condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
        from_value(json!({"status": {"conditions": [condition]}})).unwrap()
    }

    #[test]
    fn a_broker_is_displaced_only_by_one_on_a_node_that_it_could_use() {
        let mut cluster = small();
        cluster.spec.pools[0].replicas = 2;
        let found = |host: &str, taint| {
            let mut facts = facts(volume(HOST, host, "10Gi"), Some(node("True", taint)));
            facts.pods.insert("demo-main-0".into(), unschedulable());
            facts.pods.insert("demo-main-1".into(), pod(container(json!({"running": {}}))));
            with_first(&cluster, &facts, displaced_by)
        };
        assert_eq!(found("n1", None), [1]);
        assert!(found("n2", None).is_empty());
        assert!(found("n1", Some("node.kubernetes.io/unschedulable")).is_empty());
    }

    #[test]
    fn a_broker_without_a_volume_is_displaced_from_a_node_where_it_would_get_one() {
        let mut cluster = small();
        cluster.spec.pools[0].replicas = 2;
        let mut facts = facts(volume(HOST, "gone", "10Gi"), Some(node("True", None)));
        facts.claims.insert("data-demo-main-0".into(), Default::default());
        facts.pods.insert("demo-main-0".into(), unschedulable());
        facts.pods.insert("demo-main-1".into(), pod(container(json!({"running": {}}))));
        assert!(with_first(&cluster, &facts, displaced_by).is_empty(), "it would get no volume there");
        facts.volumes.insert("free".into(), volume(HOST, "n1", "10Gi"));
        assert_eq!(with_first(&cluster, &facts, displaced_by), [1]);
    }

    #[test]
    fn only_a_full_node_displaces_a_broker_of_a_pool_with_a_limit() {
        let mut cluster = small();
        (cluster.spec.pools[0].replicas, cluster.spec.pools[0].brokers_per_node) = (3, Some(2));
        let (names, pool) = (Names::of(&cluster, "cluster.local"), &cluster.spec.pools[0]);
        let mut facts = facts(volume(HOST, "n1", "10Gi"), Some(node("True", None)));
        facts.pods.insert("demo-main-0".into(), unschedulable());
        assert_eq!(nodes::home(&names, &facts, pool, 0).as_deref(), Some("n1"));
        for (id, expected) in [(1, vec![]), (2, vec![2])] {
            facts.pods.insert(format!("demo-main-{id}"), pod(container(json!({"running": {}}))));
            assert_eq!(with_first(&cluster, &facts, displaced_by), expected);
        }
    }
}
