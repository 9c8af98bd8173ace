//! The two ways in which a disposable disk is lost although its Node exists: the node is drained, or it has an empty disk.

use chronik_logic_data::empty_volumes;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::facts::{Facts, NotRunning, PodFacts, recorded_disk};
use super::{marks, nodes};
use crate::cluster::names::{self, MOUNTS, Names};
use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;

/// The cordoned node to which the pod of a broker cannot return, although its volume is there. Only somebody else's eviction
/// is a drain: the operator's own restart shows no wish to give up the node.
pub fn drained_node(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> Option<String> {
    let pod = PodFacts::of(facts.pods.get(&names.pod(&pool.name, broker))?);
    let is_evicted = matches!(pod.not_running, Some(NotRunning::Unschedulable(_)))
        && !marks::is_stopped_by_operator(names, facts, pool, broker);
    nodes::of_volumes(names, facts, pool, broker)
        .filter(|node| pool.storage.disposable && is_evicted && nodes::is_cordoned(facts, node))
}

/// The node on which a broker has found its volumes empty, and mounted as they were when they had its records.
pub fn emptied_node(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> Option<String> {
    let EmptyVolumes { node, found, recorded } = empty_volumes(names, facts, pool, broker)?;
    (pool.storage.disposable && recorded.is_some_and(|recorded| *recorded == found)).then_some(node)
}

/// Why the empty volumes of a broker do not prove that its disk is gone.
pub fn why_not_mounted(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> Option<String> {
    let EmptyVolumes { node, found, recorded } = empty_volumes(names, facts, pool, broker)?;
    let recorded = recorded.filter(|recorded| **recorded != found)?;
    Some(format!(
        "the volumes of broker {broker} are empty, and its disk does not seem to be mounted on node {node}: it \
         has the mounts {found} instead of {recorded}; restart the node with the disk mounted"
    ))
}

/// What a broker that refuses to start has found.
struct EmptyVolumes<'a> {
    node: String,
    found: String,
    /// The mounts with which it last ran.
    recorded: Option<&'a String>,
}

fn empty_volumes<'a>(names: &Names, facts: &'a Facts, pool: &Pool, broker: i32) -> Option<EmptyVolumes<'a>> {
    recorded_disk(names, facts, pool, broker)?;
    let pod = PodFacts::of(facts.pods.get(&names.pod(&pool.name, broker))?);
    let NotRunning::Failing(message) = pod.not_running.filter(|_| !pod.terminating)? else { return None };
    Some(EmptyVolumes {
        node: pod.node?,
        found: empty_volumes::mounts_in(&message)?.to_string(),
        recorded: facts.claims.get(&names.data_claim(&pool.name, broker))?.annotations().get(MOUNTS),
    })
}

/// The data claims that do not have the mounts with which their brokers run, and these mounts.
pub fn unrecorded_mounts<'a>(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &'a Facts,
) -> Vec<(&'a PersistentVolumeClaim, &'a String)> {
    let unrecorded = names::brokers(cluster).into_iter().filter_map(|(broker, pool)| {
        let identity = facts.answers.get(&broker)?.identity.as_ref()?;
        let claim = facts.claims.get(&names.data_claim(&pool.name, broker))?;
        let has_its_disk = recorded_disk(names, facts, pool, broker) == Some(&identity.disk_uuid);
        let is_new = !identity.mounts.is_empty() && claim.annotations().get(MOUNTS) != Some(&identity.mounts);
        (has_its_disk && is_new).then_some((claim, &identity.mounts))
    });
    unrecorded.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::cluster::build::tests::small;
    use crate::cluster::names::DISK_UUID;
    use crate::cluster::observed::facts::testing::{container, pod};

    fn disposable() -> (Names, Pool) {
        let mut cluster = small();
        cluster.spec.pools[0].storage.disposable = true;
        (Names::of(&cluster, "cluster.local"), cluster.spec.pools.remove(0))
    }

    #[test]
    fn empty_volumes_prove_a_loss_only_with_the_mounts_that_they_had() {
        let (names, pool) = disposable();
        let judged = |pool: &Pool, message: &str, annotations: Value| {
            let ended = container(json!({"terminated": {"exitCode": 1, "message": message}}));
            let claim = from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            let facts = Facts {
                pods: [("demo-main-0".into(), pod(ended))].into(),
                claims: [("data-demo-main-0".into(), claim)].into(),
                ..Facts::default()
            };
            (
                emptied_node(&names, &facts, pool, 0).is_some(),
                why_not_mounted(&names, &facts, pool, 0).is_some(),
            )
        };
        let [new_disk, no_disk] =
            ["xfs:/", "xfs:/mnt/nvme"].map(|mounts| empty_volumes::report(mounts) + "…");
        let recorded = || json!({DISK_UUID: "a", MOUNTS: "xfs:/"});

        assert_eq!(judged(&pool, &new_disk, recorded()), (true, false));
        assert_eq!(judged(&pool, &no_disk, recorded()), (false, true));
        assert_eq!(judged(&pool, "the data directory holds no data", recorded()), (false, false));
        assert_eq!(judged(&pool, &new_disk, json!({DISK_UUID: "a"})), (false, false));
        assert_eq!(judged(&small().spec.pools[0], &new_disk, recorded()), (false, false));
    }

    #[test]
    fn a_node_is_drained_when_it_is_cordoned_and_the_pod_has_left_it() {
        let (names, pool) = disposable();
        let unschedulable = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
        let evicted = || json!({"status": {"conditions": [unschedulable]}});
        let is_drained = |pool: &Pool, key: &str, node: Value, pod: Value| {
            let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": ["n1"]}]});
            let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
            let node = json!({"metadata": {"name": "n1", "labels": {key: "n1"}}, "spec": node});
            let claim = json!({"spec": {"volumeName": "v"}});
            let facts = Facts {
                pods: [("demo-main-0".into(), from_value(pod).unwrap())].into(),
                claims: [("data-demo-main-0".into(), from_value(claim).unwrap())].into(),
                volumes: [("v".into(), from_value(volume).unwrap())].into(),
                nodes: [("n1".into(), from_value(node).unwrap())].into(),
                ..Facts::default()
            };
            drained_node(&names, &facts, pool, 0).is_some()
        };
        let (host, cordoned) = (names::HOSTNAME_LABEL, || json!({"unschedulable": true}));
        let tainted = |key: &str| json!({"taints": [{"key": key, "effect": "NoSchedule"}]});

        assert!(is_drained(&pool, host, cordoned(), evicted()));
        assert!(is_drained(&pool, host, tainted("karpenter.sh/disrupted"), evicted()));
        assert!(!is_drained(&pool, host, tainted("node.kubernetes.io/not-ready"), evicted()));
        assert!(!is_drained(&pool, host, cordoned(), json!({"spec": {"nodeName": "n1", "containers": []}})));
        assert!(!is_drained(&pool, "topology.kubernetes.io/zone", cordoned(), evicted()));
        assert!(!is_drained(&small().spec.pools[0], host, cordoned(), evicted()));
    }
}
