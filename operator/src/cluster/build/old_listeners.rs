//! Keeps brokers reachable that still have the listeners of an earlier spec, until it is their turn to restart.

use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::networking::v1::NetworkPolicyIngressRule;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;

use crate::cluster::build::Objects;
use crate::cluster::desired::placement::listeners_match;
use crate::cluster::observed::facts::{Facts, PodFacts};
use crate::crd::ChronikCluster;

/// Keeps the Services that select only brokers with old listeners unchanged, and the old ports open in the NetworkPolicy.
pub fn keep_reachable(objects: &mut Objects, cluster: &ChronikCluster, facts: &Facts) {
    let serving = facts.pods.values().filter(|pod| {
        let pod = PodFacts::of(pod);
        pod.ready && !pod.terminating
    });
    let (new, old): (Vec<&Pod>, Vec<&Pod>) =
        serving.partition(|pod| listeners_match(cluster, &PodFacts::of(pod)));

    keep_services(objects, facts, &old, &new);
    keep_ports_open(objects, cluster, facts, &old);
}

/// `old` and `new`: the serving pods with the listeners of an earlier spec, and with those of this one.
fn keep_services(objects: &mut Objects, facts: &Facts, old: &[&Pod], new: &[&Pod]) {
    let kind = |service: &Service| service.spec.as_ref()?.type_.clone().filter(|kind| kind != "ClusterIP");
    for (name, live) in &facts.services {
        let is_kept = match objects.services.iter().find(|wanted| wanted.name_any() == *name) {
            // If the type changes, the Service must be updated, because the restart waits for the new address.
            Some(wanted) => {
                !selects_any(live, new)
                    && kind(wanted) == kind(live)
                    && ports(live).any(|port| ports(wanted).all(|other| other != port))
            }
            None => true,
        };
        if selects_any(live, old) && is_kept {
            objects.kept_services.push(name.clone());
        }
    }
}

fn selects_any(service: &Service, pods: &[&Pod]) -> bool {
    let selector = || service.spec.iter().flat_map(|spec| spec.selector.iter().flatten());
    pods.iter().any(|pod| selector().all(|(key, value)| pod.labels().get(key) == Some(value)))
}

/// Copies the rules for ports that only the `old` pods listen on from the existing NetworkPolicy.
fn keep_ports_open(objects: &mut Objects, cluster: &ChronikCluster, facts: &Facts, old: &[&Pod]) {
    let Some(rules) =
        objects.network_policy.as_mut().and_then(|policy| policy.spec.as_mut()?.ingress.as_mut())
    else {
        return;
    };

    let old_ports: Vec<IntOrString> = old
        .iter()
        .flat_map(|pod| PodFacts::of(pod).listeners)
        .map(|(_, port)| port)
        .filter(|port| cluster.spec.listeners.iter().all(|listener| listener.port != *port))
        .map(IntOrString::Int)
        .collect();
    let live = facts.network_policy.iter().filter_map(|policy| policy.spec.clone()?.ingress).flatten();
    rules.extend(live.filter(|rule| first_port(rule).is_some_and(|port| old_ports.contains(port))));
}

/// Further ports of a rule are those of sidecars.
fn first_port(rule: &NetworkPolicyIngressRule) -> Option<&IntOrString> {
    rule.ports.as_ref()?.first()?.port.as_ref()
}

fn ports(service: &Service) -> impl Iterator<Item = i32> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()).map(|port| port.port)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::cluster::build::tests::{objects_of, outside, small};

    /// The kept Services, and whether the old port is open, while the two brokers listen on these ports.
    fn kept(ports: [i32; 2]) -> (String, bool) {
        let with_port = |port| {
            let mut cluster = small();
            cluster.spec.pools[0].replicas = 2;
            cluster.spec.listeners.push(outside(port));
            cluster
        };
        let before = objects_of(&with_port(9094));
        let services = before.services.into_iter().map(|service| (service.name_any(), service)).collect();
        let mut facts = Facts { services, network_policy: before.network_policy, ..Facts::default() };
        for (name, port) in ["demo-main-0", "demo-main-1"].into_iter().zip(ports) {
            let mut pod = json!(objects_of(&with_port(port)).stateful_sets[0])["spec"]["template"].take();
            pod["metadata"]["labels"]["statefulset.kubernetes.io/pod-name"] = json!(name);
            pod["status"] = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            facts.pods.insert(name.into(), from_value(pod).unwrap());
        }
        let mut objects = objects_of(&with_port(9095));
        keep_reachable(&mut objects, &with_port(9095), &facts);
        (objects.kept_services.join(" "), json!(objects.network_policy).to_string().contains("9094"))
    }

    #[test]
    fn services_and_open_ports_follow_the_brokers_one_by_one() {
        assert_eq!(
            kept([9094, 9094]),
            ("demo-brokers demo-outside-0 demo-outside-1 demo-outside-bootstrap".into(), true)
        );
        assert_eq!(kept([9095, 9094]), ("demo-outside-1".into(), true));
        assert_eq!(kept([9095, 9095]), (String::new(), false));
    }
}
