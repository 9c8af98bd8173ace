//! Listeners for Kafka clients.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Authentication, ListenerTls, without_descriptions};
use crate::crd::settings;

/// A listener for Kafka clients, and the address that brokers advertise for it.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.type == 'nodeport' || (!has(self.bootstrapNodePort) && !has(self.firstNodePort))")
    .message("bootstrapNodePort and firstNodePort can only be set for listeners of type nodeport"))]
#[x_kube(validation = Rule::new(
    "self.type != 'internal' || (!has(self.hostTemplate) && !has(self.portTemplate) && !has(self.brokerAnnotations))")
    .message("hostTemplate, portTemplate and brokerAnnotations cannot be set for listeners of type internal"))]
#[x_kube(validation = Rule::new(
    "self.type == 'loadbalancer' || (!has(self.loadBalancerClass) && !has(self.loadBalancerSourceRanges))")
    .message("loadBalancerClass and loadBalancerSourceRanges can only be set for listeners of type loadbalancer"))]
#[x_kube(validation = Rule::new(
    "dyn(self).?tls.orValue(false) != false || !has(self.authentication) \
     || !(self.authentication.type in ['tls', 'oauth'])")
    .message("authentication of type tls or oauth needs encryption: add `tls: true` to the listener"))]
#[x_kube(validation = Rule::new(
    "!(self.type in ['ingress', 'route', 'tlsroute']) \
     || (dyn(self).?tls.orValue(false) != false && has(self.bootstrapHost) && has(self.hostTemplate) \
       && self.hostTemplate.contains('{brokerId}') && !self.hostTemplate.contains('{nodeAddress}'))")
    .message("a listener of type ingress, route or tlsroute needs tls, bootstrapHost, \
              and a hostTemplate with {brokerId} and without {nodeAddress}"))]
#[x_kube(validation = Rule::new(
    "self.type == 'ingress' \
     || (!has(self.ingressClassName) && (self.type in ['route', 'tlsroute'] || !has(self.bootstrapHost)))")
    .message("ingressClassName can only be set for listeners of type ingress, and bootstrapHost for ingress, \
              route and tlsroute"))]
#[x_kube(validation = Rule::new("self.type in ['nodeport', 'loadbalancer'] || !has(self.externalTrafficPolicy)")
    .message("externalTrafficPolicy can only be set for listeners of type nodeport or loadbalancer"))]
#[x_kube(validation = Rule::new("(self.type == 'tlsroute') == has(self.parentRefs)")
    .message("parentRefs must be set for listeners of type tlsroute, and only for them"))]
pub struct Listener {
    #[schemars(length(min = 1, max = 15), regex(pattern = "^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    #[x_kube(validation = Rule::new("self != 'admin'").message("the name admin is reserved for the admin server"))]
    pub name: String,
    /// Container port.
    #[schemars(range(min = 1024, max = 65535))]
    #[x_kube(validation = Rule::new("self != 9644").message("port 9644 is reserved for the admin server"))]
    pub port: i32,
    /// `internal`: for clients in the Kubernetes cluster. The other types have a Service of that type for each broker:
    /// `nodeport`, `loadbalancer`, and `clusterip` for a gateway that forwards TCP. `tlsroute`, `ingress` and `route` add
    /// a TLSRoute of Gateway API, an Ingress or an OpenShift Route, with TLS passthrough.
    #[serde(default, rename = "type")]
    pub kind: ListenerType,
    /// Encrypts the connections. With `true` or `{}`, the operator issues the certificate. Otherwise set either `secretName` or
    /// `extraNames`.
    #[serde(default, deserialize_with = "ListenerTls::read", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "ListenerTls::schema")]
    pub tls: Option<ListenerTls>,
    /// How clients authenticate. Default: all clients are `User:ANONYMOUS`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authentication: Option<Authentication>,
    /// Host name that brokers advertise to outside clients. `{nodeAddress}` and `{brokerId}` are replaced. Default: the
    /// address of the broker's node, load balancer or Service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 253),
        regex(
            pattern = r"^(([-A-Za-z0-9.]|\{nodeAddress\}|\{brokerId\})+|[0-9A-Fa-f]*:[0-9A-Fa-f:]*:[0-9A-Fa-f:.]*)$"
        )
    )]
    pub host_template: Option<String>,
    /// Port that brokers advertise, such as `9094` or `9100+{brokerId}`. Default: the port of the broker's Service; for
    /// `tlsroute`, `ingress` and `route` the first `port` in `parentRefs`, or else 443.
    #[serde(default, deserialize_with = "settings::read_text", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "port_template_schema")]
    pub port_template: Option<String>,
    /// Host name of the bootstrap TLSRoute, Ingress or Route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][-a-z0-9.]*$"))]
    pub bootstrap_host: Option<String>,
    /// The class of the Ingresses, if it is not the default one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ingress_class_name: Option<String>,
    /// The Gateways of the TLSRoutes. Each needs a listener with the protocol TLS and the mode Passthrough.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 8))]
    pub parent_refs: Vec<ParentRef>,
    /// Node port of the bootstrap Service. Default: assigned by Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub bootstrap_node_port: Option<i32>,
    /// Node port of the broker `status.firstBrokerId`; each other broker gets this port plus the difference of their ids.
    /// Default: assigned by Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub first_node_port: Option<i32>,
    /// The `externalTrafficPolicy` of each broker's Service. With `Local`, brokers see the addresses of their clients, but a node
    /// port answers only on its broker's node. Default: `Local`, except for node ports whose `hostTemplate` lacks `{nodeAddress}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_traffic_policy: Option<TrafficPolicy>,
    /// Annotations of the bootstrap Service. Internal listeners share one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub bootstrap_annotations: BTreeMap<String, String>,
    /// Annotations of each broker's Service. `{brokerId}` is replaced in the values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub broker_annotations: BTreeMap<String, String>,
    /// The implementation of the load balancers, if it is not the default one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load_balancer_class: Option<String>,
    /// The networks that may connect to the load balancers, such as `10.0.0.0/8`. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub load_balancer_source_ranges: Vec<String>,
    /// Who may connect, as `from` of a NetworkPolicy, besides the operator and the brokers. Default: everyone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "without_descriptions::<Vec<NetworkPolicyPeer>>")]
    pub network_policy_peers: Vec<NetworkPolicyPeer>,
}

/// A Gateway, as in the `parentRefs` of a TLSRoute.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ParentRef {
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Default: the namespace of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The name of one listener of the Gateway. Default: all that fit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub section_name: Option<String>,
    /// The port of the Gateway's listeners. Default: any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub port: Option<i32>,
    /// Default: `Gateway`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// Default: `gateway.networking.k8s.io`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

fn port_template_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "x-kubernetes-int-or-string": true,
        "pattern": r"^[1-9][0-9]{0,4}( ?\+ ?\{brokerId\})?$",
        "minimum": 1,
        "maximum": 65535,
    })
}

impl Listener {
    pub fn is_plaintext(&self) -> bool {
        self.tls.is_none() && self.authentication.is_none()
    }

    /// The listener's SASL mechanism, if it uses SASL.
    pub fn mechanism(&self) -> Option<&'static str> {
        self.authentication.as_ref()?.kind.mechanism()
    }

    /// The `security.protocol` that clients of this listener use.
    pub fn protocol(&self) -> &'static str {
        match (self.mechanism(), &self.tls) {
            (None, None) => "PLAINTEXT",
            (None, Some(_)) => "SSL",
            (Some(_), None) => "SASL_PLAINTEXT",
            (Some(_), Some(_)) => "SASL_SSL",
        }
    }

    /// One internal listener on Kafka's port.
    pub fn defaults() -> Vec<Listener> {
        vec![Listener { name: "internal".to_string(), port: 9092, ..Listener::default() }]
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ListenerType {
    /// Reached by the brokers' DNS names inside the Kubernetes cluster.
    #[default]
    Internal,
    /// Reached through a port of the broker's node.
    Nodeport,
    /// Reached through a load balancer for each broker.
    Loadbalancer,
    /// Reached through a proxy that forwards TCP to a Service for each broker.
    Clusterip,
    /// Reached through an Ingress for each broker.
    Ingress,
    /// Reached through an OpenShift Route for each broker.
    Route,
    /// Reached through a TLSRoute of Gateway API for each broker.
    Tlsroute,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TrafficPolicy {
    Local,
    Cluster,
}

impl TrafficPolicy {
    /// As in a Service.
    pub fn name(self) -> &'static str {
        match self {
            TrafficPolicy::Local => "Local",
            TrafficPolicy::Cluster => "Cluster",
        }
    }
}
