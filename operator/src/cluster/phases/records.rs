//! Records on the claims what has to outlive the pods, and the ChronikCluster itself. All of this continues while a cluster is
//! paused or blocked.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use serde_json::json;

use crate::cluster::desired::tier::guard;
use crate::cluster::desired::{metadata, placement};
use crate::cluster::interface::Target;
use crate::cluster::names::{DISCARD_SET_ASIDE, MOUNTS, SET_ASIDE};
use crate::cluster::observed::{disposable, founding, marks};
use crate::cluster::snapshot::Snapshot;
use crate::cluster::write::Write;

/// Gives the claims and the admin token their labels and annotations, among them the protection from pruning.
pub fn metadata(Snapshot { cluster, names, facts, .. }: &Snapshot) -> Vec<Write> {
    let claims = metadata::claim_patches(cluster, names, facts).into_iter();
    let claims =
        claims.map(|(name, patch)| Write::Merge(Target::named::<PersistentVolumeClaim>(&name), patch));
    let token = metadata::token_patch(cluster, names, facts);
    claims.chain(token.map(|patch| Write::Merge(Target::named::<Secret>(&names.token()), patch))).collect()
}

/// Records the disks that brokers report for the first time. The status comes first: it has to remember that the cluster was
/// founded, even if all claims are deleted next.
pub fn new_disks(snapshot: &Snapshot) -> Vec<Write> {
    let Snapshot { cluster, names, facts, .. } = snapshot;
    let disks = placement::new_disks(cluster, names, facts);
    let is_founded_now = snapshot.cluster_id().is_some()
        && !founding::is_recorded(cluster)
        && (!disks.is_empty() || founding::has_disk(cluster, names, facts));

    let founded = is_founded_now
        .then(|| Write::MergeStatus { fields: json!({"founded": true}), resource_version: None });
    let records = disks.iter().map(|disk| {
        let claim = Target::with_uid::<PersistentVolumeClaim>(&disk.claim, &disk.claim_uid);
        Write::set_annotations(claim, disk.annotations())
    });
    founded.into_iter().chain(records).collect()
}

/// Records what the brokers have mounted, by which a new disk is later told from a missing one; which store has their uploaded
/// records; and whether they have records that were set aside.
pub fn contents_of_disks(Snapshot { cluster, names, facts, .. }: &Snapshot) -> Vec<Write> {
    let mut writes = Vec::new();
    for (claim, mounts) in disposable::unrecorded_mounts(cluster, names, facts) {
        writes.push(Write::annotate(Target::of(claim), MOUNTS, Some(mounts)));
    }
    for claim in guard::outdated_claims(cluster, names, facts) {
        let store = guard::current_store(cluster, names, facts);
        writes.push(Write::annotate(Target::of(claim), guard::STORE_OF_CLAIM, store.as_deref()));
    }
    for (claim, files) in marks::unrecorded_set_aside(cluster, names, facts) {
        // A user has given up only the files that there were before.
        let annotations = [(SET_ASIDE.to_string(), files), (DISCARD_SET_ASIDE.to_string(), None)];
        writes.push(Write::Annotate(Target::of(claim), annotations.into()));
    }
    writes
}

/// Removes the marks whose cause has ended. Those of `stepped_broker` stay: the facts do not show that its step has just
/// renewed them.
pub fn ended_marks(
    Snapshot { cluster, names, facts, .. }: &Snapshot,
    stepped_broker: Option<i32>,
) -> Vec<Write> {
    let ended =
        marks::ended(cluster, names, facts).into_iter().filter(|mark| Some(mark.broker) != stepped_broker);
    ended.map(|mark| Write::annotate(Target::of(mark.claim), mark.name, None)).collect()
}
