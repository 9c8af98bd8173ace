//! The user's containers before and beside the broker.

use k8s_openapi::api::core::v1::{Container, ContainerPort};

use super::pod::container_security;
use crate::crd::ChronikClusterSpec;
use crate::crd::cluster::PodTemplate;

/// The pod's `initContainers`: the user's, and then the sidecars. With `restartPolicy: Always`, those start before the broker and
/// run until it has stopped.
pub fn containers(custom: &PodTemplate) -> Option<Vec<Container>> {
    let sidecars = custom
        .sidecars
        .iter()
        .map(|sidecar| Container { restart_policy: Some("Always".to_string()), ..with_defaults(sidecar) });
    let all: Vec<Container> = custom.init_containers.iter().map(with_defaults).chain(sidecars).collect();
    Some(all).filter(|all| !all.is_empty())
}

fn with_defaults(container: &Container) -> Container {
    let mut container = container.clone();
    container.security_context = Some(container_security(container.security_context.as_ref()));
    container.termination_message_policy.get_or_insert_with(|| "FallbackToLogsOnError".to_string());
    container
}

/// The ports that the sidecars of all pools declare.
pub fn ports(spec: &ChronikClusterSpec) -> impl Iterator<Item = &ContainerPort> {
    let templates = spec.pools.iter().filter_map(|pool| pool.pod_template.as_ref());
    templates.flat_map(|custom| &custom.sidecars).flat_map(|sidecar| sidecar.ports.iter().flatten())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use crate::cluster::build::tests::{objects_of, small};
    use crate::crd::ChronikCluster;

    fn with_sidecar() -> ChronikCluster {
        let sidecar = json!({
            "name": "agent", "image": "agent:1",
            "ports": [{"containerPort": 9100}, {"containerPort": 8125, "protocol": "UDP"}],
            "volumeMounts": [{"name": "data", "mountPath": "/data", "readOnly": true}],
            "securityContext": {"readOnlyRootFilesystem": false},
        });
        let mut cluster = small();
        cluster.spec.pools[0].pod_template = Some(from_value(json!({"sidecars": [sidecar]})).unwrap());
        cluster
    }

    fn template(cluster: &ChronikCluster) -> Value {
        json!(objects_of(cluster).stateful_sets[0])["spec"]["template"].take()
    }

    #[test]
    fn a_sidecar_is_restricted_and_leaves_the_broker_as_it_is() {
        let (with, without) = (template(&with_sidecar()), template(&small()));
        assert_eq!(with["spec"]["containers"], without["spec"]["containers"]);
        let sidecar = &with["spec"]["initContainers"][0];
        assert_eq!(sidecar["restartPolicy"], "Always");
        assert_eq!(sidecar["volumeMounts"][0]["mountPath"], "/data");
        let security = json!({
            "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}, "runAsNonRoot": true,
            "readOnlyRootFilesystem": false,
        });
        assert_eq!(sidecar["securityContext"], security);
        let hash = |template: &Value| template["metadata"]["annotations"]["chronik.io/spec-hash"].clone();
        assert_ne!(hash(&with), hash(&without));
    }

    #[test]
    fn the_ports_of_sidecars_are_open_to_those_who_may_read_metrics() {
        let mut cluster = with_sidecar();
        cluster.spec.pools.push(cluster.spec.pools[0].clone());
        let rules = objects_of(&cluster).network_policy.unwrap().spec.unwrap().ingress.unwrap();
        let mut ports = rules.iter().map(|rule| json!(rule.ports));
        let expected = json!([
            {"port": 9644, "protocol": "TCP"}, {"port": 9100, "protocol": "TCP"}, {"port": 8125, "protocol": "UDP"},
        ]);
        assert_eq!(ports.find(|of_rule| of_rule[0]["port"] == 9644), Some(expected));
    }
}
