//! The condition Redundant: whether everything would survive the loss of one more broker, or of one node or rack with all its
//! brokers.
//!
//! Faults of the placement come first, since they last. Then come the brokers and replicas that are down now.

use super::problems::describe_node;
use super::{Input, Why};
use crate::broker::admin::{Cluster, ClusterBroker};
use crate::cluster::observed::facts::{Facts, SharedNode};
use crate::cluster::observed::shared_nodes::{brokers_by_node, brokers_by_rack};
use crate::cluster::plan::list_partitions;
use crate::crd::conditions;

const BROKER_DOWN: &str = "BrokerDown";

/// `None` keeps the condition as it is, if the brokers do not report this.
pub fn condition(input: &Input<'_>) -> Option<(bool, Why)> {
    let Some(cluster) = input.facts.view() else {
        let conditions = &input.cluster.status.as_ref()?.conditions;
        let why = (BROKER_DOWN, "no broker responds to the operator".to_string());
        return conditions::is_true(conditions, "Redundant").then_some((false, why));
    };

    if let Some(why) = risk_of_one_broker(cluster, &cluster.topics_at_risk) {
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
                "{}; its loss would stop {what}. Each replica and each voter needs a node of its own, \
                 and there are {node_count}: add nodes if those are too few, \
                 and run `chronik cluster rebalance --execute`",
                describe_node(node)
            ),
        ),
        (None, None) => match risk_of_one_rack(input.facts, cluster) {
            Some(why) => why,
            None => return Some(current_state(input.facts, cluster)),
        },
    };
    Some((false, why))
}

/// A cluster in a single rack has not been set up to survive its loss, and is not judged by that.
fn risk_of_one_rack(facts: &Facts, cluster: &Cluster) -> Option<Why> {
    let (rack, what) =
        facts.shared_racks.iter().find_map(|rack| Some((rack, what_depends_on(cluster, rack)?)))?;
    let ids: Vec<String> = rack.brokers.iter().map(i32::to_string).collect();
    let remedy = if brokers_by_rack(facts).len() < 3 {
        "The brokers need at least three racks"
    } else {
        "Run `chronik cluster rebalance --execute`, and have a broker with the role controller in three racks"
    };
    Some((
        "SharedRack",
        format!("rack {} has brokers {}; its loss would stop {what}. {remedy}", rack.name, ids.join(", ")),
    ))
}

/// The condition of a cluster whose placement has no known fault.
fn current_state(facts: &Facts, cluster: &Cluster) -> (bool, Why) {
    let unchecked_node = facts.shared_nodes.iter().find_map(|node| {
        let error = node.pre_restart.as_ref()?.as_ref().err()?;
        Some(("NodesUnknown", format!("{}, and its loss cannot be checked: {error}", describe_node(node))))
    });
    match risk_from_brokers(facts, cluster).or_else(|| risk_from_replicas(facts, cluster)).or(unchecked_node)
    {
        Some(why) => (false, why),
        None => {
            let what =
                if brokers_by_rack(facts).len() > 1 { "broker, node or rack" } else { "broker or node" };
            (true, ("Redundant", format!("all topics and the quorum survive the loss of one {what}")))
        }
    }
}

fn is_down(facts: &Facts, broker: &ClusterBroker) -> bool {
    broker.fenced || !facts.responds(broker.id)
}

fn risk_from_brokers(facts: &Facts, cluster: &Cluster) -> Option<Why> {
    let voters = cluster.brokers.iter().filter(|broker| broker.voter);
    let (down, running): (Vec<&ClusterBroker>, Vec<&ClusterBroker>) =
        voters.partition(|voter| is_down(facts, voter));
    let votes_on =
        |node: &SharedNode| running.iter().filter(|voter| node.brokers.contains(&voter.id)).count();
    let lost_at_once =
        facts.shared_nodes.iter().chain(&facts.shared_racks).map(votes_on).max().unwrap_or(0).max(1);
    let all = cluster.quorum_size();
    if let Some(voter) = down.first()
        && running.len().saturating_sub(lost_at_once) * 2 <= all
    {
        let why = format!("broker {} is down, and only {} of {all} voters run", voter.id, running.len());
        return Some((BROKER_DOWN, why));
    }

    // Until it is fenced, its replicas still count as in sync.
    let is_silent = |b: &&ClusterBroker| !b.fenced && is_down(facts, b) && b.replicas > 0;
    let silent = cluster.brokers.iter().find(is_silent)?;
    Some((BROKER_DOWN, format!("broker {} has replicas, and does not respond to the operator", silent.id)))
}

/// The partitions that have no replica to spare, because others are down or behind.
fn risk_from_replicas(facts: &Facts, cluster: &Cluster) -> Option<Why> {
    let of_brokers = facts.answers.values().map(|answers| &answers.pre_restart);
    let of_nodes = facts.shared_nodes.iter().chain(&facts.shared_racks).map(|node| &node.pre_restart);
    let mut checks = of_brokers.chain(of_nodes).filter_map(|answer| answer.as_ref()?.as_ref().ok());

    let has_failed_check = facts.answers.values().any(|answers| matches!(answers.pre_restart, Some(Err(_))));
    let behind = cluster.partitions.under_replicated;
    let too_few = cluster.partitions.under_min_isr.max(cluster.partitions.offline);
    let effect = match checks.find(|check| !check.blocking.is_empty()) {
        _ if too_few > 0 => format!("{too_few} partitions have too few replicas in sync"),
        Some(check) => {
            let partitions = list_partitions(&check.blocking, check.blocking_count).join("; ");
            format!("another loss would stop partitions ({partitions})")
        }
        None if behind > 0 && has_failed_check => {
            format!("{behind} partitions have replicas that are not in sync")
        }
        None => return None,
    };
    Some(match cluster.brokers.iter().find(|broker| broker.fenced) {
        Some(broker) => (BROKER_DOWN, format!("broker {} is down: {effect}", broker.id)),
        None => ("ReplicasOutOfSync", effect),
    })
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

/// What the loss of this node or rack would stop, as far as that is known.
fn what_depends_on(cluster: &Cluster, node: &SharedNode) -> Option<String> {
    let voters = || cluster.brokers.iter().filter(|broker| broker.voter);
    let own = voters().filter(|voter| node.brokers.contains(&voter.id)).count();
    let all = cluster.quorum_size();
    if (own + cluster.replaced_voters) * 2 >= all {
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
    Some(format!(
        "{}, but broker {} has not registered its node, so replicas and votes are not kept apart: restart the brokers",
        describe_node(node),
        unaware.id
    ))
}
