//! The annotations of the pods. This continues while a cluster is paused, because a rescheduled broker could not serve without
//! its placement.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;

use crate::cluster::desired::placement::{self, Change};
use crate::cluster::interface::Target;
use crate::cluster::names;
use crate::cluster::snapshot::Snapshot;
use crate::cluster::write::Write;

/// Gives the pods their placement. Also returns, by broker id, why some cannot get theirs yet. `behind` are the pods that have
/// not loaded their newest certificates.
pub fn writes(snapshot: &Snapshot, behind: &BTreeSet<String>) -> (Vec<Write>, BTreeMap<i32, String>) {
    let Snapshot { cluster, names, members, facts, .. } = snapshot;
    let (mut changes, mut unplaced) = placement::changes(cluster, names, members, facts);
    for (id, pool) in names::brokers(cluster) {
        let pod = names.pod(&pool.name, id);
        // Clients reject a broker whose certificate lacks the address that it advertises.
        let gets_address = changes
            .iter()
            .any(|change| change.pod == pod && change.annotations.contains_key(names::ADVERTISED));
        if gets_address && behind.contains(&pod) {
            changes.retain(|change| change.pod != pod);
            unplaced.insert(id, "it has not loaded its newest certificates yet".to_string());
        }
        // Without a placement, the broker does not touch its volumes.
        if let Some(conflict) = facts.claim_conflicts.get(&id) {
            changes.retain(|change| change.pod != pod);
            unplaced.insert(id, conflict.clone());
        }
    }
    (annotate(changes), unplaced)
}

fn annotate(changes: Vec<Change>) -> Vec<Write> {
    let write = |Change { pod, uid, annotations }| {
        Write::set_annotations(Target::with_uid::<Pod>(&pod, &uid), annotations)
    };
    changes.into_iter().map(write).collect()
}
