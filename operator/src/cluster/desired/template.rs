//! Distinguishes the user's changes of a pod template from those of a newer operator. The latter restart no broker: they
//! take effect when its pod is next replaced.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::placement::Change;
use crate::cluster::names;
use crate::cluster::names::{
    ACCOUNT_HASH, CONTAINER, DEFAULT_CONTAINER, IMAGE, MIN_DOMAINS, Names, PEER_ADDRESS, PEER_PORT, PEER_TLS,
    SPEC_HASH, TEMPLATE_VERSION,
};
use crate::cluster::observed::facts::{Facts, PodFacts, update_revision};
use crate::cluster::quantity::same_quantities;
use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;

/// To be raised whenever the same spec leads to another pod template.
pub const VERSION: &str = "7";
/// Set by `kubectl rollout restart`.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

/// The hash of everything that a user has chosen for the pods of a pool. Unset fields do not count, so that new ones
/// can be added.
pub fn spec_hash(cluster: &ChronikCluster, pool: &Pool, image: &str, config_hash: &str) -> String {
    let spec = &cluster.spec;
    let mut chosen = json!({
        "pool": Pool { replicas: 0, storage: Default::default(), ..pool.clone() },
        "image": [image, spec.image_pull_policy, spec.image_pull_secrets],
        "config": config_hash,
        "seccomp": spec.io.seccomp_profile,
        "logLevel": spec.log_level,
        "tier": spec.tier.as_ref().map(|tier| [&tier.secret_name, &tier.ca_secret_name]),
    });
    if let Some(fields) = chosen.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    chosen.sort_all_objects();
    format!("{:016x}", crate::context::fnv(chosen.to_string().as_bytes()))
}

/// The hash of the ServiceAccount's annotations. Webhooks for workload identities read them only when a pod is created, so a
/// change needs new pods. It is not part of [`spec_hash`], which has to stay as older operators have computed it.
pub fn account_hash(annotations: &BTreeMap<String, String>) -> String {
    format!("{:016x}", crate::context::fnv(json!(annotations).to_string().as_bytes()))
}

fn annotation<'a>(set: &'a StatefulSet, name: &str) -> Option<&'a String> {
    set.spec.as_ref()?.template.metadata.as_ref()?.annotations.as_ref()?.get(name)
}

/// Whether a pod differs from its StatefulSet only by what the operator adds, and can do its job as it is.
pub fn is_kept(cluster: &ChronikCluster, set: &StatefulSet, pod: &Pod) -> bool {
    let found = PodFacts::of(pod);
    let can_stay = if is_same(set, pod, TEMPLATE_VERSION) {
        // That number only matters to the scheduler.
        !is_same(set, pod, MIN_DOMAINS) && found.node.is_some()
    } else {
        found.not_running.is_none()
    };
    can_stay && has_same_spec(cluster, set, pod)
}

/// Whether a pod differs from its StatefulSet only by a `minDomains` that the template lacks for the sake of another broker.
pub fn keeps_rack(cluster: &ChronikCluster, set: &StatefulSet, pod: &Pod) -> bool {
    pod.annotations().contains_key(MIN_DOMAINS)
        && annotation(set, MIN_DOMAINS).is_none()
        && has_same_spec(cluster, set, pod)
}

fn is_same(set: &StatefulSet, pod: &Pod, name: &str) -> bool {
    pod.annotations().get(name) == annotation(set, name)
}

fn has_same_spec(cluster: &ChronikCluster, set: &StatefulSet, pod: &Pod) -> bool {
    // Older operators did not write this hash.
    let accounts = pod.annotations().get(ACCOUNT_HASH).zip(annotation(set, ACCOUNT_HASH));
    let broker = pod.spec.iter().flat_map(|spec| &spec.containers).filter(|c| c.name == CONTAINER);
    let accepts_peers =
        broker.flat_map(|c| c.ports.iter().flatten()).any(|port| port.container_port == PEER_PORT);
    [SPEC_HASH, RESTARTED_AT, PEER_TLS].iter().all(|name| is_same(set, pod, name))
        && accounts.is_none_or(|(has, wanted)| has == wanted)
        && !has_other_peer_address(set, pod)
        && (accepts_peers || names::brokers(cluster).len() == 1)
}

/// The address has the DNS domain of Kubernetes, which is no part of the spec.
fn has_other_peer_address(set: &StatefulSet, pod: &Pod) -> bool {
    let address = |spec: Option<&PodSpec>| {
        let broker = spec?.containers.iter().find(|container| container.name == CONTAINER)?;
        broker.env.iter().flatten().find(|variable| variable.name == PEER_ADDRESS)?.value.clone()
    };
    let wanted = address(set.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()));
    address(pod.spec.as_ref()).zip(wanted).is_some_and(|(has, wanted)| has != wanted)
}

/// The annotations that pods of older operators lack. They must be written before the StatefulSets and the ServiceAccount change.
pub fn missing_annotations(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    sets: &[StatefulSet],
) -> Vec<Change> {
    let spec_hashes = missing_spec_hashes(cluster, names, facts, sets);
    [spec_hashes, missing_account_hashes(cluster, facts), missing_names(facts, sets)].concat()
}

/// Pods that match the spec get the names of the image and of the default container from their template.
fn missing_names(facts: &Facts, sets: &[StatefulSet]) -> Vec<Change> {
    let changes = facts.pods.values().filter_map(|pod| {
        let hash = pod.annotations().get(SPEC_HASH)?;
        let set = sets.iter().find(|set| annotation(set, SPEC_HASH) == Some(hash))?;
        let missing =
            [IMAGE, DEFAULT_CONTAINER].into_iter().filter(|name| !pod.annotations().contains_key(*name));
        let annotations = missing.filter_map(|name| Some((name, annotation(set, name)?.clone()))).collect();
        Some(Change { pod: pod.name_any(), uid: pod.uid().unwrap_or_default(), annotations })
    });
    changes.filter(|change| !change.annotations.is_empty()).collect()
}

/// Pods are taken to have the annotations that the ServiceAccount has now. Those that others have set do not count.
fn missing_account_hashes(cluster: &ChronikCluster, facts: &Facts) -> Vec<Change> {
    let mut applied =
        facts.service_account.as_ref().map(|live| live.annotations().clone()).unwrap_or_default();
    applied.retain(|name, _| cluster.spec.service_account_annotations.contains_key(name));
    let pods = facts.pods.values().filter(|pod| !pod.annotations().contains_key(ACCOUNT_HASH));
    let changes = pods.map(|pod| Change {
        pod: pod.name_any(),
        uid: pod.uid().unwrap_or_default(),
        annotations: BTreeMap::from([(ACCOUNT_HASH, account_hash(&applied))]),
    });
    changes.collect()
}

/// Pods get the hash of the spec if they match it.
fn missing_spec_hashes(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    sets: &[StatefulSet],
) -> Vec<Change> {
    let changes = cluster.spec.pools.iter().zip(sets).filter_map(|(pool, wanted)| {
        let live = facts
            .stateful_sets
            .get(&wanted.name_any())
            .filter(|live| annotation(live, SPEC_HASH).is_none())?;
        // Operators that wrote no hash supported only one broker.
        let pod = facts
            .pods
            .get(&names.pod(&pool.name, pool.first_broker_id))
            .filter(|pod| !pod.annotations().contains_key(SPEC_HASH))?;
        let pod = PodFacts::of(pod);
        let is_current = pod.revision.as_deref() == update_revision(live)
            && pool.pod_template.is_none()
            && cluster.spec.log_level.is_none()
            && has_same_choices(live, wanted);
        let annotations = BTreeMap::from([(SPEC_HASH, annotation(wanted, SPEC_HASH)?.clone())]);
        is_current.then_some(Change { pod: pod.name, uid: pod.uid, annotations })
    });
    changes.collect()
}

/// Compares the fields of two templates that come from the spec.
fn has_same_choices(live: &StatefulSet, wanted: &StatefulSet) -> bool {
    const OF_POD: [&str; 8] = [
        "affinity",
        "imagePullSecrets",
        "nodeSelector",
        "priorityClassName",
        "securityContext",
        "terminationGracePeriodSeconds",
        "tolerations",
        "topologySpreadConstraints",
    ];

    let [live, wanted]: [Value; 2] = [live, wanted].map(|set| {
        let mut template = set.spec.clone().unwrap_or_default().template;
        let annotations = template.metadata.get_or_insert_default().annotations.get_or_insert_default();
        annotations.retain(|name, _| {
            ![SPEC_HASH, ACCOUNT_HASH, TEMPLATE_VERSION, RESTARTED_AT, IMAGE, DEFAULT_CONTAINER]
                .contains(&name.as_str())
        });
        json!(template)
    });

    let has = &live["spec"]["containers"][0];
    let wants = &wanted["spec"]["containers"][0];
    let same_resources = |kind: &str| {
        let has = &has["resources"][kind];
        let wants = &wants["resources"][kind];
        same_quantities(has, wants) && same_quantities(wants, has)
    };

    live["metadata"] == wanted["metadata"]
        && OF_POD.iter().all(|field| live["spec"][field] == wanted["spec"][field])
        && has["image"] == wants["image"]
        && (wants["imagePullPolicy"].is_null() || has["imagePullPolicy"] == wants["imagePullPolicy"])
        && same_resources("requests")
        && same_resources("limits")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::tests::{large, objects_of, small};
    use crate::cluster::observed::facts::testing::{container, pod};
    use crate::cluster::observed::racks::testing::spread_over;

    /// Whether the pod that the first release made for `large` is kept with this spec.
    fn is_kept_with(change: impl Fn(&mut ChronikCluster)) -> bool {
        let released = include_str!("../../../tests/released/large-stateful-sets.yaml");
        let mut live = serde_yaml::from_str::<Vec<StatefulSet>>(released).unwrap().remove(0);
        live.status.get_or_insert_default().update_revision = Some("r1".into());
        let mut pod = pod(container(json!({"running": {}})));
        let facts = Facts {
            pods: [("demo-nvme-10".into(), pod.clone())].into(),
            stateful_sets: [("demo-nvme".into(), live)].into(),
            ..Facts::default()
        };
        let mut cluster = large();
        change(&mut cluster);
        let sets = objects_of(&cluster).stateful_sets;
        for change in missing_annotations(&cluster, &Names::of(&cluster, "cluster.local"), &facts, &sets) {
            annotate(&mut pod, change);
        }
        is_kept(&cluster, &sets[0], &pod)
    }

    fn annotate(pod: &mut Pod, change: Change) {
        pod.annotations_mut().extend(change.annotations.into_iter().map(|(name, is)| (name.to_string(), is)));
    }

    #[test]
    fn the_image_of_a_pod_is_the_one_that_the_operator_has_asked_for() {
        let set = objects_of(&small()).stateful_sets.remove(0);
        let template = set.spec.clone().unwrap().template;
        let mut pod = Pod { metadata: template.metadata.unwrap(), spec: template.spec, status: None };
        let asked = pod.spec.as_mut().unwrap().containers[0].image.replace("mirror.example/rewritten".into());
        assert_eq!(PodFacts::of(&pod).image, asked);

        // As an older operator has made it.
        let complete = pod.clone();
        pod.annotations_mut().retain(|name, _| name != IMAGE && name != DEFAULT_CONTAINER);
        let facts = Facts { pods: [(pod.name_any(), pod.clone())].into(), ..Facts::default() };
        for change in missing_names(&facts, &[set]) {
            annotate(&mut pod, change);
        }
        assert_eq!(pod, complete);
        assert_eq!(pod.annotations()[DEFAULT_CONTAINER], CONTAINER);
    }

    #[test]
    fn a_new_number_of_racks_restarts_no_broker() {
        let set = |zones: &[&str]| objects_of(&spread_over(zones)).stateful_sets.remove(0);
        let template = set(&["a", "a", "a"]).spec.unwrap().template;
        let mut pod = Pod { metadata: template.metadata.unwrap(), spec: template.spec, status: None };
        let zones = ["a", "b", "c"];
        assert!(!is_kept(&spread_over(&zones), &set(&zones), &pod), "a pod without a node needs the number");
        pod.spec.as_mut().unwrap().node_name = Some("n1".into());
        assert!(is_kept(&spread_over(&zones), &set(&zones), &pod));
    }

    fn with_role(role: Option<&str>) -> ChronikCluster {
        let mut cluster = small();
        cluster
            .spec
            .service_account_annotations
            .extend(role.map(|role| ("role".to_string(), role.to_string())));
        cluster
    }

    fn set_with(role: Option<&str>) -> StatefulSet {
        objects_of(&with_role(role)).stateful_sets.remove(0)
    }

    #[test]
    fn the_annotations_of_the_service_account_change_the_pod_template() {
        let [none, a, b] = [None, Some("a"), Some("b")].map(|role| set_with(role).spec.unwrap().template);
        assert!(none != a && a != b);
    }

    /// The role is that in the spec: when an older operator made the pod, when this one first sees it, and afterwards.
    fn is_kept_with_roles([before, at_upgrade, afterwards]: [Option<&str>; 3]) -> bool {
        let mut pod = pod(container(json!({"running": {}})));
        pod.annotations_mut().insert(TEMPLATE_VERSION.into(), "3".into());
        pod.annotations_mut()
            .insert(SPEC_HASH.into(), annotation(&set_with(before), SPEC_HASH).unwrap().clone());
        assert!(is_kept(&with_role(before), &set_with(before), &pod), "the hash has not been read back yet");
        let mut account = objects_of(&with_role(before)).service_account;
        account.annotations_mut().insert("of-the-platform".into(), "1".into());
        let mut facts = Facts { service_account: Some(account), ..Facts::default() };
        for role in [at_upgrade, afterwards] {
            facts.pods.insert(pod.name_any(), pod.clone());
            for change in missing_account_hashes(&with_role(role), &facts) {
                annotate(&mut pod, change);
            }
            facts.service_account = Some(objects_of(&with_role(role)).service_account);
        }
        is_kept(&with_role(afterwards), &set_with(afterwards), &pod)
    }

    #[test]
    fn pods_of_an_older_operator_restart_only_if_the_service_account_changes() {
        let (a, b) = (Some("a"), Some("b"));
        for unchanged in [[None; 3], [a; 3]] {
            assert!(is_kept_with_roles(unchanged), "{unchanged:?}");
        }
        for changed in [[None, None, a], [a, a, b], [a, a, None], [None, a, a], [a, b, b]] {
            assert!(!is_kept_with_roles(changed), "{changed:?}");
        }
    }

    #[test]
    fn a_new_operator_restarts_only_for_changes_of_the_user() {
        assert!(is_kept_with(|_| ()));
        assert!(is_kept_with(|cluster| cluster.spec.default_wal_profile = None));
        assert!(!is_kept_with(|cluster| cluster.spec.image = None));
        assert!(!is_kept_with(|cluster| cluster.spec.config.clear()));
        assert!(!is_kept_with(|cluster| cluster.spec.log_level = Some("debug".into())));
        assert!(!is_kept_with(|cluster| cluster.spec.pools[0].resources = None));
        assert!(!is_kept_with(|cluster| cluster.spec.pools[0].pod_labels.clear()));
        assert!(
            !is_kept_with(|cluster| cluster.spec.pools[0].replicas = 3),
            "it has no port for other brokers"
        );
    }
}
