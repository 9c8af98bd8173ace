//! The addresses at which clients reach a listener: those that the brokers advertise, and the bootstrap address.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Service};
use kube::ResourceExt;

use super::ip_families::is_of_other_family;
use crate::cluster::names;
use crate::cluster::names::Names;
use crate::cluster::observed::facts::{Facts, PodFacts};
use crate::crd::ChronikCluster;
use crate::crd::cluster::{Listener, ListenerType, Pool, TrafficPolicy};

pub const BROKER_ID: &str = "{brokerId}";
const NODE_ADDRESS: &str = "{nodeAddress}";
const HTTPS_PORT: i32 = 443;

/// `host:port` of a broker on this node, or why it has none yet.
pub fn advertised(
    names: &Names,
    facts: &Facts,
    listener: &Listener,
    pool: &Pool,
    broker: i32,
    node: &Node,
) -> Result<String, String> {
    let service = names.listener_broker(&listener.name, broker);
    let host = match (listener.kind, &listener.host_template) {
        (ListenerType::Internal, _) => names.pod_host(&pool.name, broker),
        (ListenerType::Nodeport, _) | (_, Some(_)) => {
            templated_host(listener, broker, node, facts.services.get(&service))?
        }
        (
            ListenerType::Clusterip | ListenerType::Ingress | ListenerType::Route | ListenerType::Tlsroute,
            None,
        ) => names.service_host(&service),
        (ListenerType::Loadbalancer, None) => load_balancer(facts, &service).ok_or_else(|| {
            format!(
                "the load balancer of Service {service} has no address yet; see the Events of that Service"
            )
        })?,
    };

    // A template takes precedence, since a proxy may offer the broker on any port.
    let port = match (templated_port(listener, broker), listener.kind) {
        (Some(port), _) => port,
        (None, ListenerType::Nodeport) => {
            node_port(facts, &service).ok_or_else(|| format!("Service {service} has no node port yet"))?
        }
        (None, ListenerType::Ingress | ListenerType::Route | ListenerType::Tlsroute) => {
            passthrough_port(listener)
        }
        (None, _) => listener.port,
    };

    Ok(host_port(&host, port))
}

/// The value for `bootstrap.servers`, once it is known.
pub fn bootstrap(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    listener: &Listener,
) -> Option<String> {
    let service = names.listener_bootstrap(&listener.name);
    let placed = names::brokers(cluster).into_iter().filter_map(|(id, pool)| {
        let pod = facts.pods.get(&names.pod(&pool.name, id))?;
        Some((id, pool, facts.nodes.get(&PodFacts::of(pod).node?)?))
    });

    let addresses: BTreeSet<String> = match listener.kind {
        ListenerType::Internal => [host_port(&names.service_host(&names.bootstrap()), listener.port)].into(),
        ListenerType::Loadbalancer => [host_port(&load_balancer(facts, &service)?, listener.port)].into(),
        ListenerType::Nodeport if listener.port_template.is_none() => {
            let port = node_port(facts, &service)?;
            let live = facts.services.get(&service);
            let hosts = placed.filter_map(|(id, _, node)| templated_host(listener, id, node, live).ok());
            hosts.map(|host| host_port(&host, port)).collect()
        }
        ListenerType::Ingress | ListenerType::Route | ListenerType::Tlsroute => {
            let port = templated_port(listener, 0).unwrap_or_else(|| passthrough_port(listener));
            [host_port(listener.bootstrap_host.as_ref()?, port)].into()
        }
        // Only the user knows where a proxy offers the bootstrap Service.
        ListenerType::Nodeport | ListenerType::Clusterip => placed
            .filter_map(|(id, pool, node)| advertised(names, facts, listener, pool, id, node).ok())
            .collect(),
    };

    Some(addresses.into_iter().collect::<Vec<_>>().join(",")).filter(|addresses| !addresses.is_empty())
}

/// The node port that the spec gives a broker. It depends on the broker's id, so that it stays the same when other pools change.
pub fn fixed_node_port(cluster: &ChronikCluster, listener: &Listener, broker: i32) -> Option<i32> {
    listener.first_node_port.map(|first| first.saturating_add(broker - names::first_broker(cluster)))
}

/// The host of `host:port`, as a certificate names it.
pub fn host(address: &str) -> Option<&str> {
    Some(address.rsplit_once(':')?.0.trim_matches(['[', ']']).trim_end_matches('.'))
}

/// The `externalTrafficPolicy` of the brokers' Services. `Local` avoids a hop and keeps the client's address, but a node port
/// then answers only on the broker's own node.
pub fn traffic_policy(listener: &Listener) -> Option<TrafficPolicy> {
    let is_own_node = listener.host_template.as_ref().is_none_or(|host| host.contains(NODE_ADDRESS));
    let default = match listener.kind {
        ListenerType::Nodeport if !is_own_node => TrafficPolicy::Cluster,
        ListenerType::Nodeport | ListenerType::Loadbalancer => TrafficPolicy::Local,
        _ => return None,
    };
    Some(listener.external_traffic_policy.unwrap_or(default))
}

pub fn templated_port(listener: &Listener, broker: i32) -> Option<i32> {
    let sum = listener.port_template.as_ref()?.replace(BROKER_ID, &broker.to_string());
    sum.split('+').map(|number| number.trim().parse::<i32>().ok()).sum()
}

/// The port of the Gateway, Ingress controller or router.
fn passthrough_port(listener: &Listener) -> i32 {
    listener.parent_refs.iter().find_map(|parent| parent.port).unwrap_or(HTTPS_PORT)
}

fn templated_host(
    listener: &Listener,
    broker: i32,
    node: &Node,
    service: Option<&Service>,
) -> Result<String, String> {
    let host =
        listener.host_template.as_deref().unwrap_or(NODE_ADDRESS).replace(BROKER_ID, &broker.to_string());
    if !host.contains(NODE_ADDRESS) {
        return Ok(host);
    }
    let address =
        node_address(node, service).ok_or_else(|| format!("node {} has no address", node.name_any()))?;
    // A name cannot contain the colons of IPv6. Services like sslip.io expect dashes instead.
    Ok(if host == NODE_ADDRESS {
        address.to_string()
    } else {
        host.replace(NODE_ADDRESS, &address.replace(':', "-"))
    })
}

fn node_port(facts: &Facts, service: &str) -> Option<i32> {
    facts.services.get(service)?.spec.as_ref()?.ports.as_ref()?.first()?.node_port.filter(|port| *port > 0)
}

fn load_balancer(facts: &Facts, service: &str) -> Option<String> {
    let service = facts.services.get(service)?;
    let entries = service.status.as_ref()?.load_balancer.as_ref()?.ingress.as_ref()?;
    let hosts = entries.iter().filter_map(|entry| entry.hostname.clone().or(entry.ip.clone()));
    hosts.min_by_key(|host| is_of_other_family(host, Some(service)))
}

/// A node's address for the clients of a Service: of its first IP family if possible, external before internal, IP addresses
/// before names.
fn node_address<'a>(node: &'a Node, service: Option<&Service>) -> Option<&'a str> {
    const KINDS: [&str; 4] = ["ExternalIP", "ExternalDNS", "InternalIP", "Hostname"];
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    let ranked = addresses
        .iter()
        .filter_map(|one| Some((KINDS.iter().position(|kind| *kind == one.type_)?, one.address.as_str())));
    ranked.min_by_key(|(rank, host)| (is_of_other_family(host, service), *rank)).map(|(_, host)| host)
}

/// `host:port`, with an IPv6 address in brackets.
pub fn host_port(host: &str, port: i32) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::cluster::build::tests::small;

    fn address(listener: Value, node: &Value, balancer: &Value) -> Result<String, String> {
        address_with(&["IPv4"], listener, node, balancer)
    }

    /// `families` are those of the broker's Service.
    fn address_with(
        families: &[&str],
        mut listener: Value,
        node: &Value,
        balancer: &Value,
    ) -> Result<String, String> {
        (listener["name"], listener["port"]) = (json!("out"), json!(9094));
        let service = json!({
            "spec": {"ports": [{"port": 9094, "nodePort": 31007}], "ipFamilies": families},
            "status": {"loadBalancer": {"ingress": balancer}},
        });
        let facts = Facts {
            services: [("demo-out-7".into(), from_value(service).unwrap())].into(),
            ..Facts::default()
        };
        let (cluster, node) = (small(), from_value(json!({"status": {"addresses": node}})).unwrap());
        advertised(
            &Names::of(&cluster, "local"),
            &facts,
            &from_value(listener).unwrap(),
            &cluster.spec.pools[0],
            7,
            &node,
        )
    }

    #[test]
    fn each_type_of_listener_has_its_address_unless_templates_override_it() {
        let node = json!([{"type": "InternalIP", "address": "10.0.0.1"}, {"type": "ExternalIP", "address": "1.2.3.4"}]);
        for (listener, expected) in [
            (json!({"type": "nodeport"}), "1.2.3.4:31007"),
            (json!({"type": "nodeport", "hostTemplate": "{nodeAddress}.nip.io"}), "1.2.3.4.nip.io:31007"),
            (json!({"type": "loadbalancer"}), "[fd00::1]:9094"),
            (
                json!({"type": "loadbalancer", "hostTemplate": "b{brokerId}.org", "portTemplate": "443"}),
                "b7.org:443",
            ),
            (json!({"type": "ingress", "hostTemplate": "b{brokerId}.org"}), "b7.org:443"),
            (
                json!({"type": "tlsroute", "hostTemplate": "b{brokerId}.org", "parentRefs": [{"name": "g"}]}),
                "b7.org:443",
            ),
            (
                json!({"type": "tlsroute", "hostTemplate": "b{brokerId}.org", "parentRefs": [{"name": "g", "port": 9443}]}),
                "b7.org:9443",
            ),
            (json!({"type": "clusterip"}), "demo-out-7.shop.svc.local:9094"),
            (
                json!({"type": "clusterip", "hostTemplate": "gate", "portTemplate": "9100 + {brokerId}"}),
                "gate:9107",
            ),
        ] {
            assert_eq!(address(listener, &node, &json!([{"ip": "fd00::1"}])).unwrap(), expected);
        }
        for kind in ["nodeport", "loadbalancer"] {
            assert!(
                address(json!({"type": kind}), &json!([]), &json!([])).unwrap_err().contains("no address")
            );
        }
    }

    #[test]
    fn nodes_and_load_balancers_are_advertised_in_the_first_family_of_the_service() {
        let node = json!([{"type": "InternalIP", "address": "10.0.0.1"}, {"type": "ExternalIP", "address": "2001:db8::1"}]);
        let balancer = json!([{"ip": "2001:db8::2"}, {"ip": "192.0.2.2"}]);
        let advertised_with = |families: &[&str]| {
            let named = json!({"type": "nodeport", "hostTemplate": "{nodeAddress}.test"});
            [json!({"type": "nodeport"}), named, json!({"type": "loadbalancer"})]
                .map(|listener| address_with(families, listener, &node, &balancer).unwrap())
        };
        let ipv4 = ["10.0.0.1:31007", "10.0.0.1.test:31007", "192.0.2.2:9094"];
        let ipv6 = ["[2001:db8::1]:31007", "2001-db8--1.test:31007", "[2001:db8::2]:9094"];
        assert_eq!(advertised_with(&["IPv4"]), ipv4);
        assert_eq!(advertised_with(&["IPv4", "IPv6"]), ipv4);
        assert_eq!(advertised_with(&["IPv6"]), ipv6);
        assert_eq!(advertised_with(&["IPv6", "IPv4"]), ipv6);
    }
}
