//! Finds the nodes with several brokers, and asks whether the cluster can do without each of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;

use super::facts::{Answer, Facts, PodFacts, SharedNode};
use super::{fetch, nodes};
use crate::broker::admin::SafetyCheck;
use crate::cluster::names::{self, Names};
use crate::crd::ChronikCluster;
use crate::metrics::Metrics;

/// The brokers of each node that has any.
pub fn brokers_by_node(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> BTreeMap<String, Vec<i32>> {
    let mut by_node = BTreeMap::<String, Vec<i32>>::new();
    for (id, pool) in names::brokers(cluster) {
        if let Some(node) = nodes::home(names, facts, pool, id) {
            by_node.entry(node).or_default().push(id);
        }
    }
    by_node
}

/// The nodes with several brokers. The facts must have the brokers' answers.
pub async fn ask(
    metrics: &Arc<Metrics>,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
) -> Vec<SharedNode> {
    let shared = brokers_by_node(cluster, names, facts).into_iter().filter(|(_, brokers)| brokers.len() > 1);
    let calls = shared.map(|(name, brokers)| async move {
        let pre_restart = pre_restart(metrics, cluster, names, facts, &brokers).await;
        SharedNode { name, brokers, pre_restart }
    });
    join_all(calls).await
}

/// Asks one of these brokers about all of them, so that the work is divided among the nodes.
async fn pre_restart(
    metrics: &Arc<Metrics>,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    brokers: &[i32],
) -> Answer<SafetyCheck> {
    let pools = names::brokers(cluster);
    let (asked, admin) = brokers.iter().find_map(|id| {
        let pod = facts.pods.get(&names.pod(&pools.get(id)?.name, id))?;
        let serves = PodFacts::of(pod).ready && facts.responds(*id);
        Some((*id, fetch::admin(metrics, pod, facts).filter(|_| serves)?))
    })?;
    // Nothing depends on a broker that is not registered.
    let with: Vec<i32> =
        brokers.iter().copied().filter(|id| *id != asked && facts.member(*id).is_some()).collect();
    Some(match admin.pre_restart_with(asked, &with).await {
        Ok(answer) if answer.with == with => Ok(answer),
        Ok(_) => Err(format!("the version of broker {asked} cannot check several brokers at once")),
        Err(e) => Err(e.to_string()),
    })
}
