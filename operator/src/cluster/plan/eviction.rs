//! Which brokers Kubernetes may evict: any single one, or the rest of a node on which one is down.
//!
//! A disposable disk is destroyed soon after its broker's eviction. So that eviction also waits until all replicas are in
//! sync, and is never allowed if the cluster needs the disk, or the broker would get no new one.

use super::waiting::{list_partitions, objections};
use super::{Broker, Decision};
use crate::broker::admin::SafetyCheck;
use crate::cluster::observed::facts::{Answer, SharedNode};
use crate::crd::cluster::Unavoidable;

/// Whether one broker may be evicted: all are in service, each would get a new pod with its records, the operator
/// itself would restart each, and no operation is in progress or about to begin.
pub fn disruptable(brokers: &[Broker], decision: &Decision, unavoidable: Unavoidable) -> bool {
    let is_safe = |broker: &Broker| {
        serves(broker) && comes_back(broker) && why_not_stop(&broker.pre_restart, unavoidable).is_none()
    };
    decision.operation().is_none_or(|operation| operation.is_scheduled() || operation.is_blocked())
        && brokers.iter().all(is_safe)
        && why_disks_stay(brokers).is_none()
}

/// Whether a broker that is not ready must not be evicted either, because its disk may be needed.
pub fn protects_unready(brokers: &[Broker]) -> bool {
    brokers.iter().any(|broker| !broker.is_ready() && why_disk_needed(broker).is_some())
}

/// Why the cluster may not be able to do without the disposable disk of a broker.
fn why_disk_needed(broker: &Broker) -> Option<String> {
    if !broker.is_disposable || !broker.has_disk {
        return None;
    }
    // A partition without a spare replica would refuse `acks=all` until the node is deleted and the copy is done.
    let partitions = match (&broker.disk_loss, &broker.pre_restart) {
        (Some(Ok(loss)), _) if !loss.blocking.is_empty() => {
            list_partitions(&loss.blocking, loss.blocking_count)
        }
        (_, Some(Ok(stop))) => list_partitions(&stop.unavoidable, stop.unavoidable_count),
        _ => Vec::new(),
    };
    let why = if partitions.is_empty() {
        let objections = why_not_stop(&broker.disk_loss, Unavoidable::Proceed);
        objections
            .map(|reasons| reasons.join("; "))
            .or_else(|| broker.no_replacement.clone())
            .or_else(|| broker.why_set_aside_stays())?
    } else {
        format!("{}; these need more replicas in sync than min.insync.replicas", partitions.join("; "))
    };
    Some(format!("the disposable disk of broker {} is needed ({why})", broker.id))
}

/// Why the rules for disposable disks allow no eviction.
pub fn why_disks_stay(brokers: &[Broker]) -> Option<String> {
    brokers.iter().find(|broker| broker.is_disposable)?;
    let behind = brokers.iter().find(|broker| !broker.has_caught_up());
    let behind = behind.map(|broker| format!("not all replicas of broker {} are in sync", broker.id));
    behind.or_else(|| brokers.iter().find_map(why_disk_needed))
}

/// The pods that may follow a broker that is down: those of its node, if the brokers of all other nodes are in service and can do
/// without them. With a local volume, an evicted broker does not return before the drain has ended.
pub fn released_pods(
    brokers: &[Broker],
    nodes: &[SharedNode],
    decision: &Decision,
    unavoidable: Unavoidable,
) -> Vec<String> {
    // An operation that has not begun may be waiting for the evicted broker, and so for the end of the drain.
    if decision.is_step() || decision.keeps_lease() {
        return Vec::new();
    }
    let down = brokers.iter().find(|broker| !serves(broker));
    let Some(node) = down.and_then(|down| nodes.iter().find(|node| node.brokers.contains(&down.id))) else {
        return Vec::new();
    };
    let (own, others): (Vec<&Broker>, Vec<&Broker>) =
        brokers.iter().partition(|broker| node.brokers.contains(&broker.id));
    let is_disposable = own.iter().any(|broker| broker.is_disposable);
    let is_safe = others.into_iter().all(|other| serves(other) && (other.has_caught_up() || !is_disposable))
        && own.iter().copied().all(comes_back)
        && why_not_stop(&node.pre_restart, unavoidable).is_none();
    own.into_iter().filter(|_| is_safe).map(|broker| broker.pod_name.clone()).collect()
}

/// Why the brokers of this answer cannot be stopped now. `None` only if it is known that they can.
pub fn why_not_stop(answer: &Answer<SafetyCheck>, unavoidable: Unavoidable) -> Option<Vec<String>> {
    match answer {
        Some(Ok(answer)) => objections(answer).or_else(|| {
            let partitions = list_partitions(&answer.unavoidable, answer.unavoidable_count);
            (unavoidable == Unavoidable::Wait && !partitions.is_empty()).then(|| {
                std::iter::once("rollout.unavoidable is Wait".to_string()).chain(partitions).collect()
            })
        }),
        Some(Err(why)) => Some(vec![why.clone()]),
        None => Some(vec!["no broker can check whether that is safe".to_string()]),
    }
}

fn serves(broker: &Broker) -> bool {
    broker.is_ready() && !broker.is_fenced()
}

fn comes_back(broker: &Broker) -> bool {
    broker.refused.is_none() && broker.at_risk.is_none() && why_disk_needed(broker).is_none()
}
