//! A *mark* is an annotation of a claim, in which the operator has recorded what it is doing to that broker. Each ends with its
//! cause, so that it cannot justify a later step.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;

use super::facts::{Facts, PodFacts};
use crate::cluster::names::{
    self, CLUSTER_LABEL, COPYING, DISCARD_SET_ASIDE, DISK_UUID, Names, REPLACED_WITH, SET_ASIDE, STOPPED_POD,
};
use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;

/// The StatefulSet controller creates the claims of a pod within this time.
const CREATED_TOGETHER: SignedDuration = SignedDuration::from_secs(5);

/// A mark to remove.
pub struct Ended<'a> {
    pub broker: i32,
    pub claim: &'a PersistentVolumeClaim,
    pub name: &'static str,
}

/// The marks whose cause has ended.
pub fn ended<'a>(cluster: &ChronikCluster, names: &Names, facts: &'a Facts) -> Vec<Ended<'a>> {
    let mut ended = Vec::new();
    for (broker, pool) in names::brokers(cluster) {
        let pod = facts.pods.get(&names.pod(&pool.name, broker)).map(PodFacts::of);
        // Either the deletion of the pod has failed, or the next pod has a node.
        let has_node = pod.is_some_and(|pod| pod.node.is_some() && !pod.terminating);
        let post_restart = facts.answers.get(&broker).and_then(|answers| answers.post_restart.as_ref());
        let marks = [
            (COPYING, matches!(post_restart, Some(Ok(answer)) if answer.caught_up)),
            (STOPPED_POD, has_node),
            (REPLACED_WITH, !is_half_replaced(names, facts, pool, broker)),
        ];

        for claim in
            claims(names, facts, pool, broker).filter(|claim| claim.metadata.deletion_timestamp.is_none())
        {
            let own = marks
                .iter()
                .filter(|(name, has_ended)| *has_ended && claim.annotations().contains_key(*name));
            ended.extend(own.map(|(name, _)| Ended { broker, claim, name }));
        }
    }
    ended
}

/// The data claims whose number of files that were set aside differs from their broker's report, and the reported number. The
/// mark tells it while the broker is down.
pub fn unrecorded_set_aside<'a>(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &'a Facts,
) -> Vec<(&'a PersistentVolumeClaim, Option<String>)> {
    let unrecorded = names::brokers(cluster).into_iter().filter_map(|(broker, pool)| {
        let files = facts.answers.get(&broker)?.cluster.as_ref()?.condition.set_aside_files;
        let claim = facts.claims.get(&names.data_claim(&pool.name, broker))?;
        let mark = (files > 0).then(|| files.to_string());
        (claim.annotations().get(SET_ASIDE) != mark.as_ref()).then_some((claim, mark))
    });
    unrecorded.collect()
}

/// The number of files that were set aside on a data claim, unless there are none or a user has given them up.
pub fn set_aside_files(claim: &PersistentVolumeClaim) -> Option<String> {
    let files = claim.annotations().get(SET_ASIDE)?;
    (claim.annotations().get(DISCARD_SET_ASIDE) != Some(files)).then(|| files.clone())
}

/// Whether it was the operator that took the last pod of a broker from its node.
pub fn is_stopped_by_operator(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> bool {
    let data = facts.claims.get(&names.data_claim(&pool.name, broker));
    data.is_some_and(|claim| claim.annotations().contains_key(STOPPED_POD))
}

/// The UIDs of the claims that the operator was about to delete together, if this is one of them.
pub fn replaced_with(claim: &PersistentVolumeClaim) -> Vec<String> {
    let Some(mark) = claim.annotations().get(REPLACED_WITH) else { return Vec::new() };
    let uids: Vec<String> = mark.split(',').map(str::to_string).collect();
    // A copy of a claim, such as one from a backup, has its annotations but not its UID.
    if claim.uid().is_some_and(|own| uids.contains(&own)) { uids } else { Vec::new() }
}

/// Whether the operator has deleted a claim of a broker, and some of the old claims are still there. No broker can start with them.
pub fn is_half_replaced(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> bool {
    let is_kept = |uid: &String| {
        claims(names, facts, pool, broker).any(|claim| {
            claim.metadata.uid.as_ref() == Some(uid) && claim.metadata.deletion_timestamp.is_none()
        })
    };
    let is_ready =
        || facts.pods.get(&names.pod(&pool.name, broker)).is_some_and(|pod| PodFacts::of(pod).ready);
    claims(names, facts, pool, broker).flat_map(replaced_with).any(|uid| !is_kept(&uid)) && !is_ready()
}

/// Whether a broker that the cluster counts on has lost its data claim, and has yet to start on the new one.
pub fn awaits_new_disk(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    pool: &Pool,
    broker: i32,
) -> bool {
    // A claim without the label was made by a user, for an old volume.
    let is_new = |claim: &PersistentVolumeClaim| {
        claim.labels().contains_key(CLUSTER_LABEL) && !claim.annotations().contains_key(DISK_UUID)
    };
    let is_needed = match facts.view() {
        Some(_) => facts.member(broker).is_some_and(|member| member.voter || member.replicas > 0),
        None => {
            let mut known = cluster.status.iter().flat_map(|status| &status.brokers);
            known.any(|known| known.id == broker && known.partitions > Some(0))
        }
    };
    is_needed && facts.claims.get(&names.data_claim(&pool.name, broker)).is_none_or(is_new)
}

/// Whether the StatefulSet has created a claim that never had a volume, and is not being restored from a backup.
pub fn is_unused(
    names: &Names,
    facts: &Facts,
    pool: &Pool,
    broker: i32,
    claim: &PersistentVolumeClaim,
) -> bool {
    let data = facts.claims.get(&names.data_claim(&pool.name, broker));
    claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Pending"))
        && claim.spec.as_ref().is_some_and(|spec| {
            spec.volume_name.is_none()
                && spec.data_source.is_none()
                && spec.data_source_ref.is_none()
                && spec.selector.is_none()
        })
        && claim.labels().get(CLUSTER_LABEL) == Some(&names.cluster)
        && claim.metadata.deletion_timestamp.is_none()
        && data.is_none_or(|data| !data.annotations().contains_key(DISK_UUID))
}

/// Whether all claims of a broker exist, and belong together. Otherwise, somebody has deleted only one of them.
pub fn are_created_together(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> bool {
    let created =
        || claims(names, facts, pool, broker).filter_map(|claim| Some(claim.creation_timestamp()?.0));
    let span = created().max().zip(created().min()).map(|(last, first)| last.duration_since(first));
    created().count() == names.claims(pool, broker).len() && span.is_some_and(|span| span < CREATED_TOGETHER)
}

/// Whether no claim of a broker is missing, or older than its data claim. An older WAL may have records, even if the data
/// volume is unused.
pub fn are_as_new_as_data_claim(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> bool {
    let created = |claim: &String| Some(facts.claims.get(claim)?.creation_timestamp()?.0);
    let Some(data) = created(&names.data_claim(&pool.name, broker)) else { return false };
    let is_as_new = |claim| created(claim).is_some_and(|own| data.duration_since(own) < CREATED_TOGETHER);
    names.claims(pool, broker).iter().all(is_as_new)
}

fn claims<'a>(
    names: &Names,
    facts: &'a Facts,
    pool: &Pool,
    broker: i32,
) -> impl Iterator<Item = &'a PersistentVolumeClaim> + use<'a> {
    names.claims(pool, broker).into_iter().filter_map(|name| facts.claims.get(&name))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::cluster::build::tests::small;
    use crate::cluster::observed::facts::testing::{container, pod};
    use crate::crd::cluster::Volume;

    /// Whether the broker is half replaced, and the marks that have ended. Its data claim has the UID `d`.
    fn judge(annotations: Value, wal_uid: &str, is_scheduled: bool) -> (bool, Vec<&'static str>) {
        let mut cluster = small();
        cluster.spec.pools[0].storage.wal_volume = Some(Volume::default());
        let names = Names::of(&cluster, "cluster.local");
        let claim = |metadata| from_value(json!({"metadata": metadata})).unwrap();
        let mut facts = Facts::default();
        facts
            .claims
            .insert("data-demo-main-0".into(), claim(json!({"uid": "d", "annotations": annotations})));
        facts.claims.insert("wal-demo-main-0".into(), claim(json!({"uid": wal_uid})));
        facts
            .pods
            .extend(is_scheduled.then(|| ("demo-main-0".into(), pod(container(json!({"waiting": {}}))))));

        let ended = ended(&cluster, &names, &facts).iter().map(|mark| mark.name).collect();
        (is_half_replaced(&names, &facts, &cluster.spec.pools[0], 0), ended)
    }

    #[test]
    fn the_mark_of_a_replacement_lasts_only_if_a_claim_was_deleted() {
        assert_eq!(judge(json!({REPLACED_WITH: "d,w"}), "w", false), (false, vec![REPLACED_WITH]));
        assert_eq!(judge(json!({REPLACED_WITH: "d,w"}), "new", false), (true, vec![]));
        assert_eq!(judge(json!({REPLACED_WITH: "original,w"}), "new", false), (false, vec![REPLACED_WITH]));
    }

    #[test]
    fn the_mark_of_a_restart_lasts_until_a_pod_has_a_node() {
        assert_eq!(judge(json!({STOPPED_POD: "p"}), "w", false).1, [] as [&str; 0]);
        assert_eq!(judge(json!({STOPPED_POD: "p"}), "w", true).1, [STOPPED_POD]);
    }
}
