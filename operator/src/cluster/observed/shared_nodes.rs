//! Finds the nodes and racks with several brokers, and asks whether the cluster can do without each of them.

use std::collections::BTreeMap;

use futures::future::join_all;

use super::facts::{Answer, Facts, PodFacts, SharedNode};
use super::nodes;
use crate::broker::admin::SafetyCheck;
use crate::cluster::interface::Brokers;
use crate::cluster::names::{self, Names};
use crate::crd::ChronikCluster;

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
    api: &impl Brokers,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
) -> Vec<SharedNode> {
    ask_each(api, cluster, names, facts, brokers_by_node(cluster, names, facts)).await
}

/// The racks with several brokers, if there is more than one rack. The facts must have the shared nodes.
pub async fn ask_racks(
    api: &impl Brokers,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
) -> Vec<SharedNode> {
    let mut racks = brokers_by_rack(facts);
    if racks.len() < 2 {
        return Vec::new();
    }
    // Racks may be named after the nodes.
    racks.retain(|_, brokers| facts.shared_nodes.iter().all(|node| node.brokers != *brokers));
    ask_each(api, cluster, names, facts, racks).await
}

/// The registered brokers of each rack.
pub fn brokers_by_rack(facts: &Facts) -> BTreeMap<String, Vec<i32>> {
    let mut by_rack = BTreeMap::<String, Vec<i32>>::new();
    for broker in facts.view().iter().flat_map(|view| &view.brokers) {
        if let Some(rack) = &broker.rack {
            by_rack.entry(rack.clone()).or_default().push(broker.id);
        }
    }
    by_rack
}

async fn ask_each(
    api: &impl Brokers,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    groups: BTreeMap<String, Vec<i32>>,
) -> Vec<SharedNode> {
    let shared = groups.into_iter().filter(|(_, brokers)| brokers.len() > 1);
    let calls = shared.map(|(name, brokers)| async move {
        let pre_restart = pre_restart(api, cluster, names, facts, &brokers).await;
        SharedNode { name, brokers, pre_restart }
    });
    join_all(calls).await
}

/// Asks one of these brokers about all of them, so that the work is divided among the nodes.
async fn pre_restart(
    api: &impl Brokers,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    brokers: &[i32],
) -> Answer<SafetyCheck> {
    let pools = names::brokers(cluster);
    let (asked, endpoint) = brokers.iter().find_map(|id| {
        let pod = facts.pods.get(&names.pod(&pools.get(id)?.name, id))?;
        let serves = PodFacts::of(pod).ready && facts.responds(*id);
        Some((*id, facts.endpoint(pod).filter(|_| serves)?))
    })?;
    // Nothing depends on a broker that is not registered.
    let with: Vec<i32> =
        brokers.iter().copied().filter(|id| *id != asked && facts.member(*id).is_some()).collect();
    Some(api.pre_restart(&endpoint, asked, &with).await.map_err(|e| e.to_string()))
}
