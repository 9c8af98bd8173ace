//! Where the scheduler would place the next pod of a broker, as far as the facts tell. The pods of others are not known, and so
//! neither are free CPU and memory.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;

use super::facts::{Facts, PodFacts};
use super::selectors::{is_selected, untolerated_taint};
use super::{nodes, spread};
use crate::cluster::names::{self, Names};
use crate::cluster::quantity::millis;
use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;

/// The pod that a broker would get from the current spec.
#[derive(Clone, Copy)]
pub struct NextPod<'a> {
    pub cluster: &'a ChronikCluster,
    pub names: &'a Names,
    pub facts: &'a Facts,
    pub pool: &'a Pool,
    pub broker: i32,
}

/// Whether the pod of each broker of a pool is on a node, and stays there.
pub fn all_have_nodes(cluster: &ChronikCluster, names: &Names, facts: &Facts, pool: &Pool) -> bool {
    names::broker_ids(pool).all(|broker| NextPod { cluster, names, facts, pool, broker }.has_node())
}

/// What containers request together, in thousandths. Without a request, Kubernetes takes the limit as one.
fn total_requests<'a>(containers: &[&'a ResourceRequirements]) -> BTreeMap<&'a String, i128> {
    let mut total = BTreeMap::new();
    for resources in containers {
        let mut requests: BTreeMap<&String, &Quantity> = resources.limits.iter().flatten().collect();
        requests.extend(resources.requests.iter().flatten());
        for (name, amount) in requests {
            let sum: &mut i128 = total.entry(name).or_default();
            *sum = sum.saturating_add(millis(amount).unwrap_or(0));
        }
    }
    total
}

impl NextPod<'_> {
    /// Whether the pod could run on this node, apart from its volumes.
    pub fn fits(&self, node: &Node) -> bool {
        self.is_accepted_by(node) && self.has_room_on(node) && self.violated_spread(node, None).is_none()
    }

    /// Why the broker could not start again if its pod were deleted, with the remedy. `None` if that pod has no node.
    pub fn why_no_return(&self) -> Option<String> {
        let node = self.facts.nodes.get(self.current()?.spec.as_ref()?.node_name.as_ref()?)?;
        let name = node.name_any();
        let taint = untolerated_taint(node, self.pool);
        if taint.is_some() && nodes::is_cordoned(self.facts, &name) {
            return Some(format!(
                "its node is cordoned, so its pod could not return: run `kubectl uncordon {name}`, or drain the node"
            ));
        }

        // The taints of a node that is down end when it returns. With other volumes, the pod can go to another node.
        if !nodes::is_ready(node) || !self.has_local_volume() {
            return None;
        }
        let why = match taint {
            Some(taint) => format!("it has the taint {taint}: remove that, or add a toleration"),
            None => self.why_spec_excludes(node)?,
        };
        let or_move = if self.pool.storage.disposable { "drain the node" } else { "add another pool" };
        Some(format!(
            "its next pod could not run on node {name}, which has its volume: {why}. Correct that or, to move the broker, {or_move}"
        ))
    }

    fn why_spec_excludes(&self, node: &Node) -> Option<String> {
        if !is_selected(node, self.pool) {
            Some("it does not match the pool's nodeSelector or affinity".to_string())
        } else if !self.has_room_on(node) {
            Some("antiAffinity or brokersPerNode does not allow the other brokers there".to_string())
        } else if let Some(key) = self.violated_spread(node, None).filter(|_| self.do_all_have_nodes()) {
            Some(format!("the pool's topologySpreadConstraint for {key} does not allow it"))
        } else {
            let resource = self.lacking_resource(node)?;
            Some(format!("it has less {resource} than the pod requests"))
        }
    }

    /// A resource of which the pod requests more than the whole node has.
    fn lacking_resource(&self, node: &Node) -> Option<&String> {
        let allocatable = node.status.as_ref()?.allocatable.as_ref()?;
        let broker =
            self.pool.resources.as_ref().or_else(|| self.cluster.status.as_ref()?.default_resources.as_ref());
        let custom = self.pool.pod_template.iter();
        let sidecars =
            custom.clone().flat_map(|custom| &custom.sidecars).filter_map(|one| one.resources.as_ref());
        let init_containers =
            custom.flat_map(|custom| &custom.init_containers).filter_map(|one| one.resources.as_ref());

        // The broker and its sidecars run together, and each init container alone before them.
        let together = broker.into_iter().chain(sidecars).collect();
        let mut groups = init_containers.map(|one| vec![one]).chain([together]);
        groups.find_map(|group| {
            let is_lacking = |(name, amount): &(&String, i128)| {
                *amount > allocatable.get(*name).and_then(millis).unwrap_or(0)
            };
            total_requests(&group).into_iter().find(is_lacking).map(|(name, _)| name)
        })
    }

    /// Whether the current pod keeps other brokers from its node, and the next one will not.
    pub fn drops_anti_affinity(&self) -> bool {
        let apart =
            self.current().and_then(|pod| pod.spec.as_ref()?.affinity.as_ref()?.pod_anti_affinity.as_ref());
        let mut rules = apart
            .into_iter()
            .flat_map(|apart| apart.required_during_scheduling_ignored_during_execution.iter().flatten());
        self.pool.shares_nodes()
            && rules.any(|rule| {
                rule.label_selector.as_ref().is_some_and(|of| of.match_labels == Some(self.names.selector()))
            })
    }

    pub fn current(&self) -> Option<&Pod> {
        self.facts.pods.get(&self.names.pod(&self.pool.name, self.broker))
    }

    pub fn is_accepted_by(&self, node: &Node) -> bool {
        nodes::is_ready(node) && is_selected(node, self.pool) && untolerated_taint(node, self.pool).is_none()
    }

    pub fn has_room_on(&self, node: &Node) -> bool {
        match self.pool.brokers_per_node {
            Some(limit) => self.competitors_on(node).len() < usize::try_from(limit).unwrap_or(0),
            None => self.pool.shares_nodes() || self.competitors_on(node).is_empty(),
        }
    }

    /// While a pod has none, its domain looks empty. No running broker is restarted then anyway.
    fn do_all_have_nodes(&self) -> bool {
        all_have_nodes(self.cluster, self.names, self.facts, self.pool)
    }

    /// Whether the current pod is on a node, and stays there.
    pub fn has_node(&self) -> bool {
        self.current().map(PodFacts::of).is_some_and(|pod| pod.node.is_some() && !pod.terminating)
    }

    /// The label of a constraint that keeps the pod from a node, even if the broker `leaving` of its pool has gone.
    pub fn violated_spread(&self, node: &Node, leaving: Option<i32>) -> Option<String> {
        let gone: Vec<String> =
            leaving.into_iter().chain([self.broker]).map(|id| self.names.pod(&self.pool.name, id)).collect();
        let constraints = spread::constraints(self.cluster, self.names, self.pool);
        constraints.iter().find(|one| !one.allows(self.facts, &gone, node)).map(|one| one.key().to_string())
    }

    /// The other brokers that take up room on a node, in the order of their ids.
    pub fn competitors_on(&self, node: &Node) -> Vec<i32> {
        let name = node.name_any();
        let is_there =
            |pod: &Pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.as_ref() == Some(&name));
        // `brokersPerNode` limits only the brokers of the same pool, and the anti-affinity those of all pools.
        let competes = |pool: &Pool| self.pool.brokers_per_node.is_none() || pool.name == self.pool.name;

        let others = names::brokers(self.cluster)
            .into_iter()
            .filter(|(id, pool)| *id != self.broker && competes(pool));
        others
            .filter(|(id, pool)| self.facts.pods.get(&self.names.pod(&pool.name, id)).is_some_and(is_there))
            .map(|(id, _)| id)
            .collect()
    }

    pub fn has_local_volume(&self) -> bool {
        self.names.claims(self.pool, self.broker).iter().any(|claim| {
            let volume = self
                .facts
                .claims
                .get(claim)
                .and_then(|claim| self.facts.volumes.get(nodes::volume_name(claim)?));
            volume.is_some_and(nodes::is_local)
        })
    }
}

#[cfg(test)]
pub mod testing {
    use super::*;

    /// Calls `check` with the next pod of broker 0.
    pub fn with_first<T>(
        cluster: &ChronikCluster,
        facts: &Facts,
        check: impl FnOnce(&NextPod<'_>) -> T,
    ) -> T {
        let names = Names::of(cluster, "cluster.local");
        check(&NextPod { cluster, names: &names, facts, pool: &cluster.spec.pools[0], broker: 0 })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::testing::with_first;
    use super::*;
    use crate::cluster::build::tests::small;
    use crate::cluster::observed::facts::testing::{container, pod};
    use crate::cluster::observed::nodes::testing::{HOST, facts, node, volume};

    #[test]
    fn a_pod_returns_only_if_the_node_of_its_volume_takes_it() {
        let why = |key: &str, taint, change: fn(&mut Pool)| {
            let mut cluster = small();
            change(&mut cluster.spec.pools[0]);
            let mut node = node("True", taint);
            node.status.as_mut().unwrap().allocatable =
                from_value(json!({"cpu": "4", "memory": "8Gi"})).unwrap();
            let mut facts = facts(volume(key, "n1", "10Gi"), Some(node));
            facts.pods.insert("demo-main-0".into(), pod(container(json!({"running": {}}))));
            with_first(&cluster, &facts, |pod| pod.why_no_return()).unwrap_or_default()
        };
        let elsewhere = |pool: &mut Pool| pool.node_selector = [("disk".into(), "nvme".into())].into();
        let large =
            |pool: &mut Pool| pool.resources = from_value(json!({"limits": {"memory": "9Gi"}})).unwrap();
        let with_sidecar = |pool: &mut Pool| {
            pool.resources = from_value(json!({"requests": {"memory": "5Gi"}})).unwrap();
            pool.pod_template =
                from_value(json!({"sidecars": [{"name": "a", "resources": pool.resources}]})).unwrap();
        };
        let with_init_container = |pool: &mut Pool| {
            pool.resources = from_value(json!({"requests": {"memory": "5Gi"}})).unwrap();
            pool.pod_template =
                from_value(json!({"initContainers": [{"name": "a", "resources": pool.resources}]})).unwrap();
        };
        let tolerant =
            |pool: &mut Pool| pool.tolerations = from_value(json!([{"operator": "Exists"}])).unwrap();
        let cordon = Some("karpenter.sh/disrupted");

        assert_eq!(why(HOST, None, |_| ()), "");
        assert!(why(HOST, cordon, |_| ()).contains("kubectl uncordon n1"));
        assert_eq!(why(HOST, cordon, tolerant), "");
        assert!(why(HOST, Some("dedicated"), |_| ()).contains("the taint dedicated"));
        assert!(why(HOST, None, elsewhere).contains("nodeSelector"));
        assert!(why(HOST, None, large).contains("less memory"));
        assert!(why(HOST, None, with_sidecar).contains("less memory"));
        assert_eq!(why(HOST, None, with_init_container), "");
        assert_eq!(why("topology.kubernetes.io/zone", None, elsewhere), "");
    }
}
