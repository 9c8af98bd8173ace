//! A ChronikCluster founds its cluster only once. If it did so again after the loss of all disks, clients would find an empty
//! cluster with the old id, and nothing would tell them that their records are gone.

use chronik_logic_data::empty_volumes;
use kube::ResourceExt;

use super::facts::{Facts, PodFacts, last_exit_message, recorded_disk};
use super::marks;
use crate::cluster::names::{self, CLUSTER_ID, CLUSTER_LABEL, Names, START_EMPTY};
use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;

/// The reason in the conditions while a cluster [has lost all its disks](has_lost_all_disks).
pub const NO_DISK_LEFT: &str = "NoDiskLeft";

/// Whether the status says that the cluster has been founded.
pub fn is_recorded(cluster: &ChronikCluster) -> bool {
    cluster.status.as_ref().is_some_and(|status| status.founded)
}

/// Whether the disk of any broker is recorded on its claim.
pub fn has_disk(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> bool {
    names::brokers(cluster).into_iter().any(|(id, pool)| recorded_disk(names, facts, pool, id).is_some())
}

/// Whether the cluster has been founded, and it is certain that none of its brokers has its records any more.
pub fn has_lost_all_disks(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> bool {
    is_recorded(cluster)
        && facts.claim_conflicts.is_empty()
        && !has_disk(cluster, names, facts)
        && names::brokers(cluster)
            .into_iter()
            .all(|(id, pool)| has_never_joined(cluster, id) || is_empty(names, facts, pool, id))
}

/// Whether the status knows the members of the cluster, and this broker is none of them. It may have no node to report from.
fn has_never_joined(cluster: &ChronikCluster, broker: i32) -> bool {
    let known = cluster.status.iter().flat_map(|status| &status.brokers);
    let members: Vec<i32> = known.filter(|known| known.partitions.is_some()).map(|known| known.id).collect();
    !members.is_empty() && !members.contains(&broker)
}

/// A new claim may have been bound to an old volume, so a broker that has volumes has to report that they are empty.
fn is_empty(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> bool {
    let claims: Vec<_> =
        names.claims(pool, broker).iter().filter_map(|name| facts.claims.get(name)).collect();
    let pod = facts.pods.get(&names.pod(&pool.name, broker)).filter(|pod| {
        let pod = PodFacts::of(pod);
        !pod.terminating && !pod.ready
    });
    let has_found_nothing = pod.and_then(last_exit_message).and_then(empty_volumes::mounts_in).is_some();

    claims.iter().all(|claim| {
        // The first step of an empty start has left it like this.
        let is_known_empty = facts.stateful_sets.is_empty() && !claim.annotations().contains_key(CLUSTER_ID);
        // A claim without the cluster's label was made by a user, who expects records on it.
        claim.labels().contains_key(CLUSTER_LABEL)
            && (has_found_nothing || is_known_empty || marks::is_unused(names, facts, pool, broker, claim))
    })
}

/// The choices of a user whose cluster has lost all its disks.
pub fn choices(cluster: &ChronikCluster) -> String {
    let name = cluster.name_any();
    let id = cluster.status.as_ref().and_then(|status| status.cluster_id.as_deref()).unwrap_or_default();
    let first = if cluster.spec.restore_from.is_some() { "remove spec.restoreFrom and " } else { "" };
    format!(
        "no broker has a disk of cluster {id} any more, so the cluster stays down. Bind the claims to the old volumes again, \
         or restore a backup by setting spec.restoreFrom to {id}. To start without any topics and records, and with a new \
         id, {first}run `kubectl annotate --overwrite chronikcluster {name} {START_EMPTY}={id}`"
    )
}
