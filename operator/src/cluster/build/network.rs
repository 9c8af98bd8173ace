//! The NetworkPolicy: clients may reach the Kafka listeners, the brokers each other, and only the operator and monitoring the
//! admin port and the ports of sidecars.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{Input, sidecars};
use crate::broker::admin::ADMIN_PORT;
use crate::broker::kafka::OPERATOR_PORT;
use crate::cluster::names::PEER_PORT;

/// The policy for connections to the broker pods. `None` if `networkPolicy.enabled` is false.
pub fn build(input: &Input<'_>) -> Option<NetworkPolicy> {
    let spec = &input.cluster.spec;
    if !spec.network_policy.enabled {
        return None;
    }

    let selector = LabelSelector { match_labels: Some(input.names.selector()), ..LabelSelector::default() };
    let brokers = NetworkPolicyPeer { pod_selector: Some(selector.clone()), ..NetworkPolicyPeer::default() };
    let operator = in_namespaces([("kubernetes.io/metadata.name", &*input.options.operator_namespace)]);
    let metrics = in_namespaces(
        spec.network_policy.metrics_from.iter().map(|(name, value)| (name.as_str(), value.as_str())),
    );

    let mut rules: Vec<NetworkPolicyIngressRule> = Vec::new();
    for listener in &spec.listeners {
        let mut from = listener.network_policy_peers.clone();
        // A listener that is restricted to some clients stays open to the operator and the brokers. An empty list has to
        // stay empty, since it opens the port to everyone.
        if !from.is_empty() {
            from.extend([operator.clone(), brokers.clone()]);
        }
        rules.push(rule(listener.port, from));
    }
    // The brokers only have a listener for the operator while TLS between them is on. Tools in a broker's pod use it,
    // too.
    if input.peer_tls.is_on() {
        rules.push(rule(OPERATOR_PORT, vec![operator.clone(), brokers.clone()]));
    }

    // Sidecars, such as exporters of metrics, are open to the same peers as the admin port.
    let mut monitoring = rule(i32::from(ADMIN_PORT), vec![operator, metrics, brokers.clone()]);
    let open = monitoring.ports.get_or_insert_default();
    for declared in sidecars::ports(spec) {
        let port = policy_port(declared.container_port, declared.protocol.as_deref().unwrap_or("TCP"));
        if !open.contains(&port) {
            open.push(port);
        }
    }
    rules.push(monitoring);
    // The brokers talk to each other on this port.
    rules.push(rule(PEER_PORT, vec![brokers]));

    Some(NetworkPolicy {
        metadata: input.names.metadata(input.names.brokers()),
        spec: Some(NetworkPolicySpec {
            pod_selector: Some(selector),
            policy_types: Some(vec!["Ingress".to_string()]),
            ingress: Some(rules),
            ..NetworkPolicySpec::default()
        }),
    })
}

/// Without peers, the port is open to everyone.
fn rule(port: i32, from: Vec<NetworkPolicyPeer>) -> NetworkPolicyIngressRule {
    let ports = Some(vec![policy_port(port, "TCP")]);
    NetworkPolicyIngressRule { ports, from: Some(from).filter(|peers| !peers.is_empty()) }
}

fn policy_port(port: i32, protocol: &str) -> NetworkPolicyPort {
    NetworkPolicyPort {
        port: Some(IntOrString::Int(port)),
        protocol: Some(protocol.to_string()),
        ..NetworkPolicyPort::default()
    }
}

/// All pods in the namespaces with these labels. Without labels, those of every namespace.
fn in_namespaces<'a>(labels: impl IntoIterator<Item = (&'a str, &'a str)>) -> NetworkPolicyPeer {
    let labels: BTreeMap<String, String> =
        labels.into_iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let namespaces = LabelSelector {
        match_labels: Some(labels).filter(|labels| !labels.is_empty()),
        ..LabelSelector::default()
    };
    NetworkPolicyPeer { namespace_selector: Some(namespaces), ..NetworkPolicyPeer::default() }
}
