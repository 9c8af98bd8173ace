//! Starts a cluster again that has lost all its disks, once the user has confirmed that. It gets a new id, so that no client,
//! store or old disk takes it for the cluster that had the records.

use kube::ResourceExt;

use super::identity;
use crate::cluster::desired::storage;
use crate::cluster::interface::Target;
use crate::cluster::names::{self, CLUSTER_ID, START_EMPTY};
use crate::cluster::observed::founding;
use crate::cluster::snapshot::Snapshot;
use crate::cluster::write::Write;
use crate::crd::cluster::RestoreChoice;

pub fn is_due(snapshot: &Snapshot) -> bool {
    let Snapshot { cluster, names, facts, .. } = snapshot;
    // Deleting a StatefulSet that still owns claims would delete those.
    let owns_claims = |set| storage::owns_claims(facts, set);
    is_confirmed(snapshot)
        && !cluster.spec.paused
        && founding::has_lost_all_disks(cluster, names, facts)
        && !facts.stateful_sets.values().any(owns_claims)
}

/// The annotation and `restoreFrom` name the lost cluster, so they cannot confirm a later loss.
fn is_confirmed(snapshot: &Snapshot) -> bool {
    let spec = &snapshot.cluster.spec;
    let named = [snapshot.cluster.annotations().get(START_EMPTY), spec.restore_from.as_ref()];
    spec.on_node_lost.allow_unreplicated_loss
        || spec.restore_choice == Some(RestoreChoice::Newest)
        || named.into_iter().flatten().any(|id| Some(id.as_str()) == snapshot.cluster_id())
}

/// The StatefulSets are deleted with their pods, because their volumeClaimTemplates have the old id and cannot be changed. The
/// empty claims are kept, because a static volume cannot be bound a second time. They only lose the old id, which also records
/// that they were found empty. The new id follows when no StatefulSet is left that could create another claim with the old one.
pub fn writes(snapshot: &Snapshot, old_id: &str, new_id: &str) -> Vec<Write> {
    let Snapshot { cluster, names, facts, .. } = snapshot;
    let claims = names::brokers(cluster).into_iter().flat_map(|(id, pool)| names.claims(pool, id));
    let claims = claims.filter_map(|name| facts.claims.get(&name));
    let with_id = claims.filter(|claim| claim.annotations().contains_key(CLUSTER_ID));
    let mut writes: Vec<Write> =
        with_id.map(|claim| Write::annotate(Target::of(claim), CLUSTER_ID, None)).collect();

    let sets: Vec<_> = facts.stateful_sets.values().filter(|set| snapshot.owns(*set)).collect();
    if !sets.is_empty() {
        writes.extend(sets.into_iter().map(|set| Write::Delete(Target::of(set))));
        return writes;
    }

    // The Event comes first, because nothing would repeat it once the id is recorded.
    let note = format!("cluster {old_id} has no disk left, and starts again with a new id");
    writes.push(Write::warning("StartedAgain", note));
    let resources = cluster.status.as_ref().and_then(|status| status.default_resources.clone());
    writes.push(identity::record(cluster, new_id, false, resources));
    writes
}
