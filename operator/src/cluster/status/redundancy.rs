//! The condition Redundant: whether everything would survive the loss of one broker, or of one node with all its brokers.

use chronik_core::feature_level::BALANCE_LEVEL;

use super::problems::describe_node;
use super::{Input, Why};
use crate::broker::admin::{Cluster, ClusterBroker};
use crate::cluster::observed::facts::SharedNode;
use crate::cluster::observed::shared_nodes::brokers_by_node;
use crate::cluster::plan::list_partitions;

/// `None` keeps the condition as it is, if the brokers do not report this.
pub fn condition(input: &Input<'_>) -> Option<(bool, Why)> {
    let cluster = input.facts.view()?;
    if let Some(why) = risk_of_one_broker(cluster, cluster.topics_at_risk.as_ref()?) {
        return Some((false, why));
    }
    let nodes = &input.facts.shared_nodes;
    let shared = nodes.iter().find_map(|node| Some((node, what_depends_on(cluster, node)?)));
    let node_count = brokers_by_node(input.cluster, input.names, input.facts).len();
    let why = match (shared, nodes.iter().find_map(|node| why_unknown(cluster, node))) {
        (Some((node, what)), _) if node_count < 3 => (
            "TooFewNodes",
            format!(
                "{}; its loss would stop {what}. The brokers need at least three nodes",
                describe_node(node)
            ),
        ),
        (_, Some(why)) => ("NodesUnknown", why),
        (Some((node, what)), None) => (
            "SharedNode",
            format!(
                "{}; its loss would stop {what}. Each replica and each voter needs a node of its own, and there are {node_count}: \
                 add nodes if those are too few, and run `chronik cluster rebalance --execute`",
                describe_node(node)
            ),
        ),
        (None, None) if nodes.iter().any(|node| lasting_blockers(cluster, node).is_none()) => return None,
        (None, None) => {
            let why = "all topics and the quorum survive the loss of one broker or node";
            return Some((true, ("Redundant", why.to_string())));
        }
    };
    Some((false, why))
}

fn risk_of_one_broker(cluster: &Cluster, topics: &[String]) -> Option<Why> {
    if cluster.brokers.len() == 1 {
        Some(("SingleBroker", "there is only one broker".to_string()))
    } else if !topics.is_empty() {
        let topics = topics.join(", ");
        Some((
            "TopicsAtRisk",
            format!("these topics have one replica, or no more replicas than min.insync.replicas: {topics}"),
        ))
    } else if cluster.brokers.iter().filter(|broker| broker.voter).count() < 3 {
        Some((
            "QuorumAtRisk",
            "the metadata quorum has fewer than three voters: if one of them fails, there is no active controller".to_string(),
        ))
    } else {
        None
    }
}

/// What the loss of this node would stop, as far as that is known.
fn what_depends_on(cluster: &Cluster, node: &SharedNode) -> Option<String> {
    let voters = || cluster.brokers.iter().filter(|broker| broker.voter);
    let (own, all) = (voters().filter(|voter| node.brokers.contains(&voter.id)).count(), voters().count());
    if own * 2 >= all {
        return Some(format!("the metadata quorum ({own} of {all} voters)"));
    }
    let partitions = lasting_blockers(cluster, node).filter(|partitions| !partitions.is_empty())?;
    Some(format!("partitions ({})", partitions.join("; ")))
}

/// The partitions that keep the brokers of a node from stopping together. `None` while replicas are out of sync, which blocks
/// for a while however they are placed.
fn lasting_blockers(cluster: &Cluster, node: &SharedNode) -> Option<Vec<String>> {
    let answer = node.pre_restart.as_ref()?.as_ref().ok()?;
    let is_settled = cluster.partitions.under_replicated == 0 && cluster.brokers.iter().all(|b| !b.fenced);
    is_settled.then(|| list_partitions(&answer.blocking, answer.blocking_count))
}

/// Why the brokers do not know that they share this node. Racks that are named after the nodes tell them, too.
fn why_unknown(cluster: &Cluster, node: &SharedNode) -> Option<String> {
    let is_unaware = |b: &&ClusterBroker| b.node.is_none() && b.rack.as_ref() != Some(&node.name);
    let unaware = cluster.brokers.iter().filter(|b| node.brokers.contains(&b.id)).find(is_unaware)?;
    let (cause, remedy) = if cluster.feature_level < BALANCE_LEVEL {
        (
            format!("brokers know their nodes only from feature level {BALANCE_LEVEL} on"),
            "run `chronik cluster upgrade`, and restart the brokers",
        )
    } else {
        (format!("broker {} has not registered its node", unaware.id), "restart the brokers")
    };
    Some(format!("{}, but {cause}, so replicas and votes are not kept apart: {remedy}", describe_node(node)))
}
