//! Describes each broker for the planner, as far as the snapshot tells.
//!
//! A claim is a PersistentVolumeClaim, and a member is a broker that is registered in the cluster's metadata. A new broker's share
//! is the part of the existing partitions that is moved to it. The brokers propose these moves in rebalancing plans.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::{Broker, Claim, Loss, LostDisk, Wanted};
use crate::broker::admin::ClusterBroker;
use crate::cluster::desired::{address, storage, template};
use crate::cluster::names::{self, COPYING, DISK_UUID, NEEDS_SHARE};
use crate::cluster::observed::facts::{PodFacts, update_revision};
use crate::cluster::observed::{displacement, disposable, marks, nodes, successor};
use crate::cluster::snapshot::Snapshot;
use crate::crd::cluster::{Pool, Role};

/// All brokers that run, or that still have claims or a registration, in the order of their ids. `refused` says why Kubernetes
/// would not create the next pods of some, and `unplaced` why some have no address yet.
pub fn describe(
    snapshot: &Snapshot,
    config_hash: &str,
    refused: &BTreeMap<i32, String>,
    unplaced: &BTreeMap<i32, String>,
) -> Vec<Broker> {
    let Snapshot { cluster, members, facts, .. } = snapshot;
    let mut all = BTreeMap::new();
    // A stopped broker without claims only has to be decommissioned and unregistered. Without a quorum, it is not fenced.
    let is_stopped = |member: &&ClusterBroker| member.fenced || !facts.has_quorum();
    for member in facts.view().iter().flat_map(|view| &view.brokers).filter(is_stopped) {
        let id = member.id;
        let member = Some(member.clone());
        all.insert(id, Broker { id, member, leaving: true, retired: true, ..Broker::default() });
    }

    for (id, pool) in names::brokers(cluster) {
        let wanted = revision(snapshot, pool, id).map(|revision| Wanted {
            revision,
            image: snapshot.image(),
            config_hash: config_hash.to_string(),
        });
        let mut broker = Broker { wanted, refused: refused.get(&id).cloned(), ..broker(snapshot, pool, id) };
        // The broker only knows that it has no placement, not why.
        if let Some(why) = unplaced.get(&id) {
            broker.waits_for = vec![why.clone()];
        }
        all.insert(id, broker);
    }
    for (id, pool) in &members.retired {
        all.insert(*id, Broker { leaving: true, retired: true, ..broker(snapshot, pool, *id) });
    }
    all.into_values().collect()
}

/// The revision that the pod of a broker should have.
fn revision(snapshot: &Snapshot, pool: &Pool, id: i32) -> Option<String> {
    let set = snapshot.facts.stateful_sets.get(&snapshot.names.stateful_set(&pool.name))?;
    let has_no_volume = || displacement::bound_volumes(&snapshot.next_pod(pool, id)).is_empty();
    let is_kept = |pod| template::is_kept(set, pod) || (template::keeps_rack(set, pod) && has_no_volume());
    match snapshot.facts.pods.get(&snapshot.names.pod(&pool.name, id)) {
        Some(pod) if is_kept(pod) => PodFacts::of(pod).revision,
        _ => update_revision(set).map(str::to_string),
    }
}

/// What the planner needs to know about one broker, as far as the facts tell. The callers fill in the fields
/// that are left at their defaults here.
fn broker(snapshot: &Snapshot, pool: &Pool, id: i32) -> Broker {
    let Snapshot { names, facts, .. } = snapshot;
    let pod_name = names.pod(&pool.name, id);
    let answers = facts.answers.get(&id).cloned().unwrap_or_default();

    // The annotations of the data claim record how far the broker has come in joining the cluster. `DISK_UUID` is set
    // once it has started on the volume, and `NEEDS_SHARE` while it waits for its share.
    let data = facts.claims.get(&names.data_claim(&pool.name, id));
    let is_marked = |annotation: &str| data.is_some_and(|claim| claim.annotations().contains_key(annotation));
    // The value of `NEEDS_SHARE` counts the plans that are used up. The planner follows only a limited number.
    let plans_used = data.and_then(|claim| claim.annotations().get(NEEDS_SHARE)?.parse().ok()).unwrap_or(0);

    let pod = facts.pods.get(&pod_name).map(PodFacts::of);
    let node = pod.as_ref().and_then(|pod| facts.nodes.get(pod.node.as_ref()?));
    let listeners = &snapshot.cluster.spec.listeners;
    // The first error in finding the addresses that the broker advertises. Without a node, nothing is checked.
    let why_no_address = listeners
        .iter()
        .find_map(|listener| address::advertised(names, facts, listener, pool, id, node?).err());
    // The current pod keeps other brokers off its node, but its replacement will not.
    let will_share_node = snapshot.next_pod(pool, id).drops_anti_affinity();
    let awaits_new_disk = marks::awaits_new_disk(&snapshot.cluster, names, facts, pool, id);
    let has_outlived_claim = storage::has_outlived_claim(names, facts, pool, id);
    let claims = names.claims(pool, id).iter().filter_map(|name| facts.claims.get(name)).map(claim).collect();

    Broker {
        id,
        no_address: why_no_address,
        no_return: snapshot.next_pod(pool, id).why_no_return().filter(|_| !has_outlived_claim),
        has_outlived_claim,
        is_node_down: node.is_some_and(|node| !nodes::is_ready(node)),
        displaced_by: displacement::displaced_by(&snapshot.next_pod(pool, id)),
        will_share_node,
        pod,
        pod_name,
        controller: facts.view().is_some_and(|view| view.controller_id == Some(id)),
        // The broker's own reasons for not being ready.
        waits_for: answers.readiness.map(|readiness| readiness.reasons).unwrap_or_default(),
        // Its answers to whether it can be restarted safely, and whether it has caught up after a restart.
        pre_restart: answers.pre_restart,
        post_restart: answers.post_restart,
        // Why its records would be lost if its pod stopped: one of its claims is marked for deletion.
        at_risk: storage::at_risk(names, facts, pool, id),
        member: facts.member(id).cloned(),
        joining: !is_marked(DISK_UUID) && facts.member(id).is_none() && !awaits_new_disk,
        has_disk: is_marked(DISK_UUID),
        awaits_new_disk,
        is_copying: is_marked(COPYING),
        set_aside_files: data.and_then(marks::set_aside_files),
        needs_share: is_marked(NEEDS_SHARE),
        plans_used,
        leaving: !snapshot.members.wanted.contains(&id),
        may_vote: pool.has_role(Role::Controller),
        holds_partitions: pool.has_role(Role::Broker),
        claims,
        is_disposable: pool.storage.disposable,
        lost: lost_disk(snapshot, pool, id),
        ..Broker::default()
    }
}

fn lost_disk(snapshot: &Snapshot, pool: &Pool, id: i32) -> Option<LostDisk> {
    let Snapshot { names, facts, .. } = snapshot;
    let (loss, node) = (marks::is_half_replaced(names, facts, pool, id)
        .then(|| (Loss::HalfReplaced, String::new())))
    .or_else(|| Some((Loss::NodeLost, nodes::lost(names, facts, pool, id)?)))
    .or_else(|| Some((Loss::Drained, disposable::drained_node(names, facts, pool, id)?)))
    .or_else(|| Some((Loss::Emptied, disposable::emptied_node(names, facts, pool, id)?)))
    .or_else(|| Some((Loss::NodeTaken, displacement::taken_node(&snapshot.next_pod(pool, id))?)))?;
    Some(LostDisk {
        node,
        loss,
        // If the status has no time for the loss yet, it was noticed just now.
        since: nodes::lost_since(&snapshot.cluster, id).map_or(snapshot.now, |time| time.0),
        gets_new_volumes: successor::is_provisioned(&snapshot.next_pod(pool, id)),
        why_no_other_node: successor::why_none(&snapshot.next_pod(pool, id)),
        is_searching: facts.searching.contains(&id),
    })
}

fn claim(claim: &PersistentVolumeClaim) -> Claim {
    Claim {
        name: claim.name_any(),
        uid: claim.uid().unwrap_or_default(),
        deleting: claim.metadata.deletion_timestamp.is_some(),
        replaced_with: marks::replaced_with(claim),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::cluster::build::tests::small;
    use crate::cluster::names::RETIRED;
    use crate::cluster::observed::facts::Facts;

    #[test]
    fn brokers_are_found_in_the_spec_the_claims_and_the_metadata() {
        let (mut cluster, mut facts) = (small(), Facts::default());
        cluster.status.get_or_insert_default().cluster_id = Some("id".into());
        for (id, annotations) in [(1, json!({DISK_UUID: "d"})), (2, json!({DISK_UUID: "e", RETIRED: "true"}))]
        {
            let claim = from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            facts.claims.insert(format!("data-demo-main-{id}"), claim);
        }
        facts.answers.entry(1).or_default().cluster.get_or_insert_default().brokers =
            from_value(json!([{"id": 7, "fenced": true}, {"id": 8, "fenced": false}])).unwrap();
        let brokers =
            describe(&Snapshot::of(cluster, facts), "c", &[(0, "a quota".into())].into(), &BTreeMap::new());
        let found: Vec<_> = brokers.iter().map(|b| (b.id, b.joining, b.leaving, b.retired)).collect();
        assert_eq!(
            found,
            [
                (0, true, false, false),
                (1, false, true, false),
                (2, false, true, true),
                (7, false, true, true)
            ]
        );
        assert_eq!((&*brokers[0].pod_name, brokers[0].refused.as_deref()), ("demo-main-0", Some("a quota")));
    }
}
