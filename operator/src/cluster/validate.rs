//! Checks that the CRD schema cannot express, or that an older schema did not have. They run before anything is built.

use std::collections::BTreeSet;

use chronik_core::metadata::record::MAINTENANCE_LEVEL;

use crate::crd::ChronikCluster;
use crate::crd::cluster::{Listener, ListenerType, Pool};

use super::address;
use super::facts::{Facts, PodFacts};
use super::names::{self, DATA, Names, PEER_PORT, WAL};

/// The problems of a spec. Nothing is applied until they are fixed.
pub fn problems(cluster: &ChronikCluster) -> Vec<String> {
    let spec = &cluster.spec;
    let mut problems = Vec::new();
    if spec.pools.is_empty() {
        problems.push("spec.pools is empty".to_string());
    }
    let mut ids = BTreeSet::new();
    for pool in &spec.pools {
        problems.extend(reserved_names(pool));
        for id in names::broker_ids(pool) {
            if !ids.insert(id) {
                problems
                    .push(format!("broker id {id} of pool {} is already used by another pool", pool.name));
            }
        }
    }
    if ids.len() > 1 && !names::has_peer_port(cluster) {
        problems.push(format!("several brokers need the listener name peer and port {PEER_PORT} for themselves: change that listener first"));
    }
    if !spec.listeners.iter().any(|l| l.kind == ListenerType::Internal) {
        problems.push("at least one listener must be of type internal: the operator uses it".to_string());
    }
    let mut ports = BTreeSet::new();
    let mut listeners = BTreeSet::new();
    let mut node_ports = BTreeSet::new();
    for listener in &spec.listeners {
        if !listeners.insert(listener.name.to_uppercase()) {
            problems.push(format!("two listeners are named {}", listener.name));
        }
        if !ports.insert(listener.port) {
            problems.push(format!("two listeners share port {}", listener.port));
        }
        problems.extend(templates(listener, &ids));
        let per_broker = ids.iter().filter_map(|id| address::fixed_node_port(cluster, listener, *id));
        for port in listener.bootstrap_node_port.into_iter().chain(per_broker) {
            if !node_ports.insert(port) {
                problems.push(format!("node port {port} is used twice"));
            }
        }
    }
    problems
}

/// Why this image cannot run several brokers, if a broker that runs it says so.
pub fn image_too_old(cluster: &ChronikCluster, names: &Names, facts: &Facts, image: &str) -> Option<String> {
    names::brokers(cluster).iter().find_map(|(id, pool)| {
        let pod = PodFacts::of(facts.pods.get(&names.pod(&pool.name, id))?);
        let level = facts.answers.get(id)?.identity.as_ref()?.supported_feature_level;
        (pod.image? == image && level < MAINTENANCE_LEVEL)
            .then(|| format!("image {image} supports only one broker: set a newer spec.image"))
    })
}

fn reserved_names(pool: &Pool) -> Vec<String> {
    let Some(custom) = &pool.pod_template else { return Vec::new() };
    let variables = custom.env.iter().filter(|variable| variable.name.starts_with("CHRONIK_"));
    let variables = variables
        .map(|variable| format!("the variable {} is reserved: use config or logLevel", variable.name));
    let volumes = custom
        .volumes
        .iter()
        .filter(|volume| [DATA, WAL, "config", "admin", "placement"].contains(&&*volume.name));
    let volumes =
        volumes.map(|volume| format!("the volume name {} is reserved: choose another one", volume.name));
    variables.chain(volumes).map(|why| format!("podTemplate of pool {}: {why}", pool.name)).collect()
}

/// Why the templates of a listener do not give each broker a valid address of its own.
fn templates(listener: &Listener, ids: &BTreeSet<i32>) -> Option<String> {
    let (name, last) = (&listener.name, *ids.last()?);
    if let Some(port) = address::templated_port(listener, last).filter(|port| *port > 65535) {
        return Some(format!("portTemplate of listener {name} gives broker {last} port {port}, above 65535"));
    }
    let is_fixed = |template: &String| !template.contains('{');
    let same_host = listener.host_template.as_ref().is_some_and(is_fixed);
    let same_port = listener.port_template.as_ref().map_or(listener.kind != ListenerType::Nodeport, is_fixed);
    (ids.len() > 1 && same_host && same_port).then(|| format!("listener {name} gives all brokers the same address: use {{brokerId}} in hostTemplate or portTemplate"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::tests::{outside, small};

    #[test]
    fn a_valid_cluster_has_no_problems() {
        assert_eq!(problems(&small()), Vec::<String>::new());
    }

    #[test]
    fn problems_that_the_schema_cannot_detect_are_found() {
        let mut cluster = small();
        cluster.spec.pools.push(cluster.spec.pools[0].clone());
        let found = problems(&cluster);
        assert!(found.iter().any(|p| p.contains("broker id 0")), "{found:?}");

        let mut cluster = small();
        cluster.spec.pools[0].replicas = 2;
        assert_eq!(problems(&cluster), Vec::<String>::new());
        let fixed = |port: &str| Listener {
            host_template: Some("gate".into()),
            port_template: Some(port.into()),
            ..outside(9094)
        };
        for (listener, words) in [
            (outside(9645), "port 9645"),
            (fixed("443"), "same address"),
            (fixed("65535+{brokerId}"), "65536"),
        ] {
            let mut cluster = cluster.clone();
            cluster.spec.listeners.push(listener);
            assert!(problems(&cluster)[0].contains(words), "{words}");
            cluster.spec.pools[0].replicas = 1;
            assert_eq!(problems(&cluster), Vec::<String>::new());
        }
        let custom =
            serde_json::json!({"env": [{"name": "CHRONIK_DATA_DIR"}], "volumes": [{"name": "data"}]});
        cluster.spec.pools[0].pod_template = serde_json::from_value(custom).unwrap();
        assert_eq!(problems(&cluster).len(), 2);

        let mut cluster = small();
        cluster.spec.pools.clear();
        assert_eq!(problems(&cluster), ["spec.pools is empty"]);

        let mut cluster = small();
        cluster.spec.listeners = vec![outside(9094)];
        assert!(problems(&cluster).iter().any(|p| p.contains("internal")));

        let mut cluster = small();
        cluster.spec.listeners.push(outside(9092));
        assert!(problems(&cluster).iter().any(|p| p.contains("share port 9092")));

        let mut cluster = small();
        let mut twice = outside(9094);
        twice.bootstrap_node_port = Some(31000);
        twice.first_node_port = Some(31000);
        cluster.spec.listeners.push(twice);
        assert!(problems(&cluster).iter().any(|p| p.contains("31000")));
    }
}
