//! The addresses at which clients reach a listener: those that the brokers advertise, and the bootstrap address.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use crate::cluster::names;
use crate::cluster::names::Names;
use crate::cluster::observed::facts::{Facts, PodFacts};
use crate::crd::ChronikCluster;
use crate::crd::cluster::{Listener, ListenerType, Pool};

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
        (ListenerType::Nodeport, _) | (_, Some(_)) => templated_host(listener, broker, node)?,
        (ListenerType::Clusterip | ListenerType::Ingress | ListenerType::Route, None) => {
            names.service_host(&service)
        }
        (ListenerType::Loadbalancer, None) => load_balancer(facts, &service).ok_or_else(|| {
            format!(
                "the load balancer of Service {service} has no address yet; see the Events of that Service"
            )
        })?,
    };
    let port = match (templated_port(listener, broker), listener.kind) {
        (Some(port), _) => port,
        (None, ListenerType::Nodeport) => {
            node_port(facts, &service).ok_or_else(|| format!("Service {service} has no node port yet"))?
        }
        (None, ListenerType::Ingress | ListenerType::Route) => HTTPS_PORT,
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
            placed
                .filter_map(|(id, _, node)| Some(host_port(&templated_host(listener, id, node).ok()?, port)))
                .collect()
        }
        ListenerType::Ingress | ListenerType::Route => {
            [host_port(listener.bootstrap_host.as_ref()?, templated_port(listener, 0).unwrap_or(HTTPS_PORT))]
                .into()
        }
        // Only the user knows where a proxy offers the bootstrap Service.
        ListenerType::Nodeport | ListenerType::Clusterip => placed
            .filter_map(|(id, pool, node)| advertised(names, facts, listener, pool, id, node).ok())
            .collect(),
    };
    Some(Vec::from_iter(addresses).join(",")).filter(|addresses| !addresses.is_empty())
}

/// The node port that the spec gives a broker. It depends on the broker's id, so that it stays the same when other pools change.
pub fn fixed_node_port(cluster: &ChronikCluster, listener: &Listener, broker: i32) -> Option<i32> {
    listener.first_node_port.map(|first| first.saturating_add(broker - names::first_broker(cluster)))
}

pub fn templated_port(listener: &Listener, broker: i32) -> Option<i32> {
    let sum = listener.port_template.as_ref()?.replace(BROKER_ID, &broker.to_string());
    sum.split('+').map(|number| number.trim().parse::<i32>().ok()).sum()
}

fn templated_host(listener: &Listener, broker: i32, node: &Node) -> Result<String, String> {
    let host =
        listener.host_template.as_deref().unwrap_or(NODE_ADDRESS).replace(BROKER_ID, &broker.to_string());
    if !host.contains(NODE_ADDRESS) {
        return Ok(host);
    }
    let address = node_address(node).ok_or_else(|| format!("node {} has no address", node.name_any()))?;
    Ok(host.replace(NODE_ADDRESS, address))
}

fn node_port(facts: &Facts, service: &str) -> Option<i32> {
    facts.services.get(service)?.spec.as_ref()?.ports.as_ref()?.first()?.node_port.filter(|port| *port > 0)
}

fn load_balancer(facts: &Facts, service: &str) -> Option<String> {
    let entries = facts.services.get(service)?.status.as_ref()?.load_balancer.as_ref()?.ingress.as_ref()?;
    entries.iter().find_map(|entry| entry.hostname.clone().or(entry.ip.clone()))
}

/// A node's address for clients: external before internal, IP addresses before names.
fn node_address(node: &Node) -> Option<&str> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    let of = |kind: &str| addresses.iter().find(|a| a.type_ == kind).map(|a| a.address.as_str());
    of("ExternalIP").or_else(|| of("ExternalDNS")).or_else(|| of("InternalIP")).or_else(|| of("Hostname"))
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

    fn address(mut listener: Value, node: &Value, balancer: &Value) -> Result<String, String> {
        (listener["name"], listener["port"]) = (json!("out"), json!(9094));
        let service = json!({"spec": {"ports": [{"port": 9094, "nodePort": 31007}]}, "status": {"loadBalancer": {"ingress": balancer}}});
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
}
