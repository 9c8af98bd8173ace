//! Kubernetes' rule for required `topologySpreadConstraints`. A *domain* is a value of a constraint's label, such as a zone.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Pod, TopologySpreadConstraint};
use kube::core::{Expression, Selector, SelectorExt};
use kube::{Error, ResourceExt};

use super::facts::Facts;
use super::inventory;
use super::next_pod::all_have_nodes;
use super::racks::{self, DO_NOT_SCHEDULE};
use super::selectors::{is_selected, label_selector, untolerated_taint};
use crate::cluster::interface::Kubernetes;
use crate::cluster::names::{CLUSTER_LABEL, Names};
use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;

/// A required constraint of a pool.
pub struct Constraint<'a> {
    pool: &'a Pool,
    rule: TopologySpreadConstraint,
    /// The pods that count.
    selector: Selector,
}

/// The required constraints of a pool that count only pods of this cluster. The others cannot be judged.
pub fn constraints<'a>(cluster: &ChronikCluster, names: &Names, pool: &'a Pool) -> Vec<Constraint<'a>> {
    let judged = racks::constraints(cluster, pool, racks::added_min_domains(cluster, pool))
        .into_iter()
        .filter_map(|rule| {
            let selector = match &rule.label_selector {
                None => names.pool_selector(&pool.name).into_iter().collect(),
                Some(own) if own.match_labels.as_ref()?.get(CLUSTER_LABEL) == Some(&names.cluster) => {
                    own.clone().try_into().ok()?
                }
                Some(_) => return None,
            };
            let is_judged = rule.when_unsatisfiable == DO_NOT_SCHEDULE && rule.match_label_keys.is_none();
            is_judged.then_some(Constraint { pool, rule, selector })
        });
    judged.collect()
}

/// Adds a node of a domain without brokers to the facts, where such a domain would keep a broker from returning to its own, or
/// from moving to another.
pub async fn read_empty_domains(
    kubernetes: &impl Kubernetes,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &mut Facts,
) -> Result<(), Error> {
    for pool in &cluster.spec.pools {
        // A broker without a node would add to the count of its next domain.
        let arriving = i32::from(!all_have_nodes(cluster, names, facts, pool));

        for constraint in constraints(cluster, names, pool) {
            let counts = constraint.counts(facts, &[]);
            if counts.values().any(|count| count + arriving > constraint.rule.max_skew) {
                let key = constraint.key().to_string();
                let mut labels =
                    if constraint.honors_selectors() { label_selector(pool) } else { Selector::default() };
                labels.extend([
                    Expression::Exists(key.clone()),
                    Expression::NotIn(key, counts.into_keys().collect()),
                ]);
                inventory::read_some_nodes(kubernetes, facts, labels).await?;
            }
        }
    }
    Ok(())
}

impl Constraint<'_> {
    pub fn key(&self) -> &str {
        &self.rule.topology_key
    }

    /// Whether a pod may run on a node once those with the names in `without` are gone.
    pub fn allows(&self, facts: &Facts, without: &[String], node: &Node) -> bool {
        let Some(own) = node.labels().get(self.key()) else { return false };
        let mut counts = self.counts(facts, without);
        let count = *counts.entry(own.clone()).or_default();

        let has_all_domains =
            usize::try_from(self.rule.min_domains.unwrap_or(1)).is_ok_and(|min| counts.len() >= min);
        let least = counts.values().copied().min().filter(|_| has_all_domains).unwrap_or(0);
        count + 1 - least <= self.rule.max_skew
    }

    /// The pods in each domain that the facts have a node of, without those with these names.
    fn counts(&self, facts: &Facts, without: &[String]) -> BTreeMap<String, i32> {
        let counts_on = |pod: &Pod, node: &String| {
            pod.spec.as_ref().is_some_and(|spec| spec.node_name.as_ref() == Some(node))
                && pod.metadata.deletion_timestamp.is_none()
                && self.selector.matches(pod.labels())
        };

        let mut counts = BTreeMap::new();
        for (name, node) in facts.nodes.iter().filter(|(_, node)| self.includes(node)) {
            let Some(domain) = node.labels().get(self.key()) else { continue };
            let pods = facts.pods.iter().filter(|(own, pod)| !without.contains(own) && counts_on(pod, name));
            *counts.entry(domain.clone()).or_default() += i32::try_from(pods.count()).unwrap_or(0);
        }
        counts
    }

    fn includes(&self, node: &Node) -> bool {
        let honors_taints = self.rule.node_taints_policy.as_deref() == Some("Honor");
        (!self.honors_selectors() || is_selected(node, self.pool))
            && (!honors_taints || untolerated_taint(node, self.pool).is_none())
    }

    fn honors_selectors(&self) -> bool {
        self.rule.node_affinity_policy.as_deref() != Some("Ignore")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::cluster::observed::racks::testing::{ZONE, spread_over};

    /// Whether broker 0 may return to its node. Each broker has a node in its zone, and `empty` zones have one without a broker.
    fn may_return(zones: &[&str], empty: &[&str]) -> bool {
        let cluster = spread_over(zones);
        let names = Names::of(&cluster, "cluster.local");
        let mut facts = Facts::default();
        for (id, zone) in zones.iter().chain(empty).enumerate() {
            facts
                .nodes
                .insert(format!("n{id}"), from_value(json!({"metadata": {"labels": {ZONE: zone}}})).unwrap());
        }
        for id in 0..zones.len() {
            let spec = json!({"nodeName": format!("n{id}"), "containers": []});
            let pod = json!({"metadata": {"labels": names.pool_labels("main")}, "spec": spec});
            facts.pods.insert(names.pod("main", id), from_value(pod).unwrap());
        }
        constraints(&cluster, &names, &cluster.spec.pools[0])[0].allows(
            &facts,
            &["demo-main-0".to_string()],
            &facts.nodes["n0"],
        )
    }

    #[test]
    fn a_broker_cannot_return_to_a_zone_that_has_too_many() {
        assert!(may_return(&["a", "b", "c"], &["d"]));
        assert!(may_return(&["b", "b", "c"], &[]));
        assert!(!may_return(&["b", "b", "c"], &["a"]));
        assert!(may_return(&["c", "b", "b"], &["a"]));
    }
}
