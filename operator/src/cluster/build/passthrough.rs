//! The Ingresses, OpenShift Routes and TLSRoutes of listeners, one for each Service. They pass TLS through, and route by the SNI
//! host name.

use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, HTTPIngressRuleValue, Ingress, IngressBackend, IngressRule, IngressServiceBackend,
    IngressSpec, IngressTLS, ServiceBackendPort,
};
use kube::CustomResource;
use kube::api::{DynamicObject, ObjectMeta};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Input;
use super::services::broker_annotations;
use crate::cluster::desired::address::BROKER_ID;
use crate::cluster::names;
use crate::crd::cluster::{Listener, ListenerType};

/// The fields of a Route that the operator sets.
#[derive(CustomResource, Clone, Debug, Default, Serialize, Deserialize)]
#[kube(group = "route.openshift.io", version = "v1", kind = "Route", namespaced, schema = "disabled")]
#[serde(default)]
pub struct RouteSpec {
    host: String,
    to: Value,
    tls: Value,
}

/// An Ingress for each host of the listeners of type `ingress`. It passes TLS through to the Service of the same name.
pub fn ingresses(input: &Input<'_>) -> Vec<Ingress> {
    let ingress = |(listener, mut metadata, host): (&Listener, ObjectMeta, String)| {
        // Kubernetes has no field for this. For other Ingress controllers, users set annotations on the listener.
        metadata
            .annotations
            .get_or_insert_default()
            .insert("nginx.ingress.kubernetes.io/ssl-passthrough".into(), "true".into());

        let port = Some(ServiceBackendPort { name: Some(listener.name.clone()), number: None });
        let service = Some(IngressServiceBackend { name: metadata.name.clone().unwrap_or_default(), port });
        let path = HTTPIngressPath {
            backend: IngressBackend { service, resource: None },
            path: Some("/".into()),
            path_type: "Prefix".into(),
        };

        let spec = IngressSpec {
            ingress_class_name: listener.ingress_class_name.clone(),
            tls: Some(vec![IngressTLS { hosts: Some(vec![host.clone()]), secret_name: None }]),
            rules: Some(vec![IngressRule {
                host: Some(host),
                http: Some(HTTPIngressRuleValue { paths: vec![path] }),
            }]),
            default_backend: None,
        };
        Ingress { metadata, spec: Some(spec), status: None }
    };
    hosts(input, ListenerType::Ingress).into_iter().map(ingress).collect()
}

pub fn routes(input: &Input<'_>) -> Vec<Route> {
    let route = |(_, metadata, host): (_, ObjectMeta, _)| {
        let to = json!({"kind": "Service", "name": metadata.name});
        Route { metadata, spec: RouteSpec { host, to, tls: json!({"termination": "passthrough"}) } }
    };
    hosts(input, ListenerType::Route).into_iter().map(route).collect()
}

pub fn tls_routes(input: &Input<'_>) -> Vec<DynamicObject> {
    let route = |(listener, metadata, host): (&Listener, ObjectMeta, String)| {
        let rule = json!({"backendRefs": [{"name": metadata.name, "port": listener.port}]});
        let spec = json!({"parentRefs": listener.parent_refs, "hostnames": [host], "rules": [rule]});
        DynamicObject { types: None, metadata, data: json!({"spec": spec}) }
    };
    hosts(input, ListenerType::Tlsroute).into_iter().map(route).collect()
}

fn hosts<'a>(input: &Input<'a>, kind: ListenerType) -> Vec<(&'a Listener, ObjectMeta, String)> {
    let mut all = Vec::new();
    for listener in input.cluster.spec.listeners.iter().filter(|listener| listener.kind == kind) {
        let mut add = |name, annotations, host: Option<String>| {
            all.extend(host.map(|host| (listener, input.names.annotated(name, annotations), host)));
        };
        add(
            input.names.listener_bootstrap(&listener.name),
            listener.bootstrap_annotations.clone(),
            listener.bootstrap_host.clone(),
        );
        for id in names::brokers(input.cluster).into_keys() {
            let host = listener.host_template.as_ref().map(|host| host.replace(BROKER_ID, &id.to_string()));
            add(input.names.listener_broker(&listener.name, id), broker_annotations(listener, id), host);
        }
    }
    all
}
