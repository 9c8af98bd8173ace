//! The Services: headless for the brokers' DNS names, bootstrap for clients inside Kubernetes, and for each other
//! listener a bootstrap Service and one for each broker.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::ObjectMeta;

use super::Input;
use crate::broker::admin::ADMIN_PORT;
use crate::broker::kafka::{OPERATOR_LISTENER, OPERATOR_PORT};
use crate::cluster::desired::address;
use crate::cluster::{gateway, names};
use crate::crd::cluster::{Listener, ListenerType};

pub fn build(input: &Input<'_>) -> Vec<Service> {
    let mut services = vec![headless(input), bootstrap(input)];
    let outside = input.cluster.spec.listeners.iter().filter(|l| l.kind != ListenerType::Internal);
    for listener in outside {
        services.push(outside_bootstrap(input, listener));
        for (broker, pool) in names::brokers(input.cluster) {
            services.push(outside_broker(input, listener, broker, &input.names.pod(&pool.name, broker)));
        }
    }
    let cluster = &input.cluster.spec;
    let families: Vec<String> = cluster.ip_families.iter().map(|family| family.name().to_string()).collect();
    for spec in services.iter_mut().filter_map(|service| service.spec.as_mut()) {
        spec.ip_family_policy = cluster.ip_family_policy.map(|policy| policy.name().to_string());
        spec.ip_families = (!families.is_empty()).then(|| families.clone());
    }
    services
}

fn headless(input: &Input<'_>) -> Service {
    let mut ports: Vec<ServicePort> = input.cluster.spec.listeners.iter().map(port).collect();
    ports.push(named_port(names::ADMIN_PORT_NAME, i32::from(ADMIN_PORT)));
    service(
        input.names.metadata(input.names.brokers()),
        ServiceSpec {
            cluster_ip: Some("None".to_string()),
            // Brokers and the operator need the addresses before the brokers are ready.
            publish_not_ready_addresses: Some(true),
            ports: Some(ports),
            selector: Some(input.names.selector()),
            ..ServiceSpec::default()
        },
    )
}

fn bootstrap(input: &Input<'_>) -> Service {
    let inside = input.cluster.spec.listeners.iter().filter(|l| l.kind == ListenerType::Internal);
    // The target port is a name, so that the Service selects only the pods that already have this listener.
    let target_port = Some(IntOrString::String(OPERATOR_LISTENER.to_string()));
    let operator = input
        .peer_tls
        .is_on()
        .then(|| ServicePort { target_port, ..named_port(OPERATOR_LISTENER, OPERATOR_PORT) });
    service(
        input.names.annotated(
            input.names.bootstrap(),
            inside.clone().flat_map(|l| l.bootstrap_annotations.clone()).collect(),
        ),
        ServiceSpec {
            type_: Some("ClusterIP".to_string()),
            ports: Some(inside.map(port).chain(operator).collect()),
            selector: Some(input.names.selector()),
            ..ServiceSpec::default()
        },
    )
}

/// The bootstrap Service of an external listener. It selects all brokers that are ready.
fn outside_bootstrap(input: &Input<'_>, listener: &Listener) -> Service {
    let name = input.names.listener_bootstrap(&listener.name);
    service(
        input.names.annotated(name, with_exposed_by(listener, listener.bootstrap_annotations.clone())),
        ServiceSpec {
            selector: Some(input.names.selector()),
            ..outside(listener, listener.bootstrap_node_port)
        },
    )
}

/// The Service of an external listener for one broker.
fn outside_broker(input: &Input<'_>, listener: &Listener, broker: i32, pod: &str) -> Service {
    let mut selector = input.names.selector();
    selector.insert("statefulset.kubernetes.io/pod-name".to_string(), pod.to_string());
    let annotations = with_exposed_by(listener, broker_annotations(listener, broker));
    service(
        input.names.annotated(input.names.listener_broker(&listener.name, broker), annotations),
        ServiceSpec {
            external_traffic_policy: address::traffic_policy(listener)
                .map(|policy| policy.name().to_string()),
            publish_not_ready_addresses: Some(true),
            selector: Some(selector),
            ..outside(listener, address::fixed_node_port(input.cluster, listener, broker))
        },
    )
}

pub fn broker_annotations(listener: &Listener, broker: i32) -> BTreeMap<String, String> {
    let mut annotations = listener.broker_annotations.clone();
    for value in annotations.values_mut() {
        *value = value.replace(address::BROKER_ID, &broker.to_string());
    }
    annotations
}

fn with_exposed_by(
    listener: &Listener,
    mut annotations: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let kind = match listener.kind {
        ListenerType::Ingress => "Ingress",
        ListenerType::Route => "Route",
        ListenerType::Tlsroute => gateway::KIND,
        _ => return annotations,
    };
    annotations.insert(names::EXPOSED_BY.to_string(), kind.to_string());
    annotations
}

fn outside(listener: &Listener, node_port: Option<i32>) -> ServiceSpec {
    let kind = match listener.kind {
        ListenerType::Nodeport => "NodePort",
        ListenerType::Loadbalancer => "LoadBalancer",
        ListenerType::Internal
        | ListenerType::Clusterip
        | ListenerType::Ingress
        | ListenerType::Route
        | ListenerType::Tlsroute => "ClusterIP",
    };
    ServiceSpec {
        type_: Some(kind.to_string()),
        ports: Some(vec![ServicePort { node_port, ..port(listener) }]),
        load_balancer_class: listener.load_balancer_class.clone(),
        load_balancer_source_ranges: Some(listener.load_balancer_source_ranges.clone())
            .filter(|ranges| !ranges.is_empty()),
        ..ServiceSpec::default()
    }
}

fn service(metadata: ObjectMeta, spec: ServiceSpec) -> Service {
    Service { metadata, spec: Some(spec), ..Service::default() }
}

fn port(listener: &Listener) -> ServicePort {
    named_port(&listener.name, listener.port)
}

/// The target port is a number, so that the Service does not depend on the port names of running pods.
fn named_port(name: &str, port: i32) -> ServicePort {
    ServicePort {
        name: Some(name.to_string()),
        port,
        target_port: Some(IntOrString::Int(port)),
        protocol: Some("TCP".to_string()),
        ..ServicePort::default()
    }
}
