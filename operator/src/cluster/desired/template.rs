//! Distinguishes the user's changes of a pod template from those of a newer operator. The latter restart no broker: they
//! take effect when its pod is next replaced.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kube::ResourceExt;
use serde_json::json;

use crate::cluster::names::{
    ACCOUNT_HASH, CONTAINER, MIN_DOMAINS, PEER_ADDRESS, PEER_TLS, SPEC_HASH, TEMPLATE_VERSION,
};
use crate::cluster::observed::facts::PodFacts;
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
pub fn is_kept(set: &StatefulSet, pod: &Pod) -> bool {
    let found = PodFacts::of(pod);
    let can_stay = if is_same(set, pod, TEMPLATE_VERSION) {
        // That number only matters to the scheduler.
        !is_same(set, pod, MIN_DOMAINS) && found.node.is_some()
    } else {
        found.not_running.is_none()
    };
    can_stay && has_same_spec(set, pod)
}

/// Whether a pod differs from its StatefulSet only by a `minDomains` that the template lacks for the sake of another broker.
pub fn keeps_rack(set: &StatefulSet, pod: &Pod) -> bool {
    pod.annotations().contains_key(MIN_DOMAINS)
        && annotation(set, MIN_DOMAINS).is_none()
        && has_same_spec(set, pod)
}

fn is_same(set: &StatefulSet, pod: &Pod, name: &str) -> bool {
    pod.annotations().get(name) == annotation(set, name)
}

fn has_same_spec(set: &StatefulSet, pod: &Pod) -> bool {
    [SPEC_HASH, ACCOUNT_HASH, RESTARTED_AT, PEER_TLS].iter().all(|name| is_same(set, pod, name))
        && !has_other_peer_address(set, pod)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::tests::{large, objects_of, small};
    use crate::cluster::observed::facts::testing::{container, pod};
    use crate::cluster::observed::racks::testing::spread_over;

    /// Whether the pod that the previous release made for `large` is kept with this spec.
    fn is_kept_with(change: impl Fn(&mut ChronikCluster)) -> bool {
        let released = include_str!("../../../tests/released/large-stateful-sets.yaml");
        let live = serde_yaml::from_str::<Vec<StatefulSet>>(released).unwrap().remove(0);
        let template = live.spec.unwrap().template;
        let status = pod(container(json!({"running": {}}))).status;
        let pod = Pod { metadata: template.metadata.unwrap(), spec: template.spec, status };

        let mut cluster = large();
        change(&mut cluster);
        has_same_spec(&objects_of(&cluster).stateful_sets[0], &pod)
    }

    #[test]
    fn the_image_of_a_pod_is_the_one_that_the_operator_has_asked_for() {
        let set = objects_of(&small()).stateful_sets.remove(0);
        let template = set.spec.unwrap().template;
        let mut pod = Pod { metadata: template.metadata.unwrap(), spec: template.spec, status: None };
        let asked = pod.spec.as_mut().unwrap().containers[0].image.replace("mirror.example/rewritten".into());
        assert_eq!(PodFacts::of(&pod).image, asked);
    }

    #[test]
    fn a_new_number_of_racks_restarts_no_broker() {
        let set = |zones: &[&str]| objects_of(&spread_over(zones)).stateful_sets.remove(0);
        let template = set(&["a", "a", "a"]).spec.unwrap().template;
        let mut pod = Pod { metadata: template.metadata.unwrap(), spec: template.spec, status: None };
        let zones = ["a", "b", "c"];
        assert!(!is_kept(&set(&zones), &pod), "a pod without a node needs the number");
        pod.spec.as_mut().unwrap().node_name = Some("n1".into());
        assert!(is_kept(&set(&zones), &pod));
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

    #[test]
    fn a_new_operator_restarts_only_for_changes_of_the_user() {
        assert!(is_kept_with(|_| ()));
        assert!(is_kept_with(|cluster| cluster.spec.default_wal_profile = None));
        assert!(!is_kept_with(|cluster| cluster.spec.image = None));
        assert!(!is_kept_with(|cluster| cluster.spec.config.clear()));
        assert!(!is_kept_with(|cluster| cluster.spec.log_level = Some("debug".into())));
        assert!(!is_kept_with(|cluster| cluster.spec.pools[0].resources = None));
        assert!(!is_kept_with(|cluster| cluster.spec.pools[0].pod_labels.clear()));
        assert!(is_kept_with(|cluster| cluster.spec.pools[0].replicas += 1));
        assert!(is_kept_with(|cluster| cluster.spec.hold_feature_level = true));
    }
}
