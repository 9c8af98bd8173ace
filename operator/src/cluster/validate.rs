//! Checks that the CRD schema cannot express, or that an older schema did not have. They run before anything is built.

use std::collections::BTreeSet;

use super::desired::address;
use super::names::{self, ADMIN_PORT_NAME, CONTAINER, DATA, HOSTNAME_LABEL, PEER_PORT, WAL};
use crate::broker::admin::ADMIN_PORT;
use crate::broker::kafka::{OPERATOR_LISTENER, OPERATOR_PORT};
use crate::crd::ChronikCluster;
use crate::crd::cluster::{Listener, ListenerType, Pool};

/// The problems of a spec. Nothing is applied until they are fixed.
pub fn problems(cluster: &ChronikCluster) -> Vec<String> {
    let spec = &cluster.spec;
    let mut problems = Vec::new();
    if spec.pools.is_empty() {
        problems.push("spec.pools is empty".to_string());
    }
    let profiles = spec.config.keys().filter(|name| name.starts_with("chronik.wal.profile."));
    problems.extend(profiles.map(|name| format!("{name} cannot be set in config: use walProfiles")));

    let mut ids = BTreeSet::new();
    for pool in &spec.pools {
        problems.extend(reserved_names(pool));
        problems.extend(invalid_amounts(pool));
        problems.extend(second_limit_per_node(pool));
        problems.extend(invalid_sidecars(pool, &spec.listeners));
        problems.extend(invalid_init_containers(pool));
        for id in names::broker_ids(pool) {
            if !ids.insert(id) {
                problems
                    .push(format!("broker id {id} of pool {} is already used by another pool", pool.name));
            }
        }
    }
    if ids.len() > 1 && !names::has_peer_port(cluster) {
        problems.push(format!(
            "the listener name peer and port {PEER_PORT} are reserved in a cluster with several brokers: \
             change that listener first"
        ));
    }

    problems.extend(listener_problems(cluster, &ids));
    problems
}

/// `ids`: those of all brokers.
fn listener_problems(cluster: &ChronikCluster, ids: &BTreeSet<i32>) -> Vec<String> {
    let spec = &cluster.spec;
    let mut problems = Vec::new();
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
        problems.extend(templates(listener, ids));

        let per_broker = ids.iter().filter_map(|id| address::fixed_node_port(cluster, listener, *id));
        for port in listener.bootstrap_node_port.into_iter().chain(per_broker) {
            if !node_ports.insert(port) {
                problems.push(format!("node port {port} is used twice"));
            }
        }
    }
    problems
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

/// Kubernetes rejects a pod with two such constraints, and names one that the user has not written.
fn second_limit_per_node(pool: &Pool) -> Option<String> {
    let mut constraints = pool.topology_spread_constraints.iter();
    let has_own = constraints
        .any(|one| one.topology_key == HOSTNAME_LABEL && one.when_unsatisfiable == "DoNotSchedule");
    (has_own && pool.brokers_per_node.is_some()).then(|| {
        format!(
            "pool {} has brokersPerNode and a topologySpreadConstraint for {HOSTNAME_LABEL} with \
             DoNotSchedule: remove one of them",
            pool.name
        )
    })
}

/// What Kubernetes would accept, but would harm the broker.
fn invalid_sidecars(pool: &Pool, listeners: &[Listener]) -> Vec<String> {
    let mut taken = vec![
        (ADMIN_PORT_NAME, i32::from(ADMIN_PORT)),
        ("peer", PEER_PORT),
        (OPERATOR_LISTENER, OPERATOR_PORT),
    ];
    taken.extend(listeners.iter().map(|listener| (listener.name.as_str(), listener.port)));

    let mut problems = Vec::new();
    for sidecar in pool.pod_template.iter().flat_map(|custom| &custom.sidecars) {
        let mut report =
            |why: &str| problems.push(format!("sidecar {} of pool {}: {why}", sidecar.name, pool.name));
        if sidecar.name == CONTAINER {
            report("this name is reserved: choose another one");
        }
        if sidecar.restart_policy.as_deref().is_some_and(|policy| policy != "Always") {
            report("restartPolicy can only be Always");
        }

        for port in sidecar.ports.iter().flatten() {
            let name = port.name.as_deref().unwrap_or_default();
            if taken.iter().any(|(own_name, own_port)| *own_name == name || *own_port == port.container_port)
            {
                report(&format!("the number or the name of port {} is the broker's", port.container_port));
            }
        }
        for mount in sidecar.volume_mounts.iter().flatten() {
            if [DATA, WAL].contains(&mount.name.as_str()) && mount.read_only != Some(true) {
                report(&format!("only the broker may write to volume {}: set readOnly", mount.name));
            }
        }
    }
    problems
}

fn invalid_init_containers(pool: &Pool) -> Vec<String> {
    let Some(custom) = &pool.pod_template else { return Vec::new() };
    let mut problems = Vec::new();
    for container in &custom.init_containers {
        let mut report = |why: &str| {
            problems.push(format!("init container {} of pool {}: {why}", container.name, pool.name))
        };
        if container.name == CONTAINER || custom.sidecars.iter().any(|sidecar| sidecar.name == container.name)
        {
            report("the broker or a sidecar has this name: choose another one");
        }
        // It would run beside the broker, without the limits of a sidecar.
        if container.restart_policy.is_some() {
            report("it cannot have a restartPolicy: put a container that keeps running into sidecars");
        }
    }
    problems
}

/// Finds invalid quantities. Kubernetes' own error would quote a regular expression, and lack the name of the field.
fn invalid_amounts(pool: &Pool) -> Vec<String> {
    let mut amounts = Vec::new();
    let mut containers = vec![(String::new(), &pool.resources)];
    if let Some(custom) = &pool.pod_template {
        for (kind, all) in [("sidecar", &custom.sidecars), ("init container", &custom.init_containers)] {
            containers.extend(all.iter().map(|one| (format!(" of {kind} {}", one.name), &one.resources)));
        }
    }
    for (of, resources) in containers {
        let Some(resources) = resources else { continue };
        for (kind, all) in [("requests", &resources.requests), ("limits", &resources.limits)] {
            amounts
                .extend(all.iter().flatten().map(|(name, is)| (format!("resources.{kind}.{name}{of}"), is)));
        }
    }
    for volume in pool.pod_template.iter().flat_map(|custom| &custom.volumes) {
        let limit = volume.empty_dir.as_ref().and_then(|directory| directory.size_limit.as_ref());
        let template = volume.ephemeral.as_ref().and_then(|source| source.volume_claim_template.as_ref());
        let request =
            template.and_then(|claim| claim.spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
        amounts.extend(limit.or(request).map(|size| (format!("the size of volume {}", volume.name), size)));
    }
    let invalid = amounts.into_iter().filter(|(_, amount)| !is_quantity(&amount.0));
    let hint = "write sizes as 512Mi or 2Gi, and CPUs as 2 or 500m";
    invalid.map(|(field, is)| format!("{field} of pool {} cannot be {}: {hint}", pool.name, is.0)).collect()
}

/// Whether Kubernetes would take this for a quantity.
fn is_quantity(text: &str) -> bool {
    const UNITS: [&str; 16] =
        ["", "n", "u", "m", "k", "M", "G", "T", "P", "E", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let is_exponent = unit.strip_prefix(['e', 'E']).is_some_and(|power| power.parse::<i32>().is_ok());
    number.parse::<f64>().is_ok() && (UNITS.contains(&unit) || is_exponent)
}

/// Why the templates of a listener do not give each broker a valid address of its own.
fn templates(listener: &Listener, ids: &BTreeSet<i32>) -> Option<String> {
    let name = &listener.name;
    let last = *ids.last()?;
    if let Some(port) = address::templated_port(listener, last).filter(|port| *port > 65535) {
        return Some(format!("portTemplate of listener {name} gives broker {last} port {port}, above 65535"));
    }
    let is_fixed = |template: &String| !template.contains('{');
    let same_host = listener.host_template.as_ref().is_some_and(is_fixed);
    let same_port = listener.port_template.as_ref().map_or(listener.kind != ListenerType::Nodeport, is_fixed);
    (ids.len() > 1 && same_host && same_port).then(|| {
        format!(
            "listener {name} gives all brokers the same address: use {{brokerId}} in hostTemplate or \
             portTemplate"
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::build::tests::{outside, small};

    #[test]
    fn a_valid_cluster_has_no_problems() {
        assert_eq!(problems(&small()), Vec::<String>::new());
    }

    #[test]
    fn an_invalid_amount_is_reported_with_its_field() {
        let mut cluster = small();
        let pool = serde_json::json!({
            "name": "main", "storage": {"size": "1Gi"},
            "resources": {"limits": {"memory": "2GB", "cpu": true}, "requests": {"cpu": 0.5, "memory": "1e9", "a": ".5Ei"}},
            "podTemplate": {"volumes": [{"name": "scratch", "emptyDir": {"sizeLimit": "1 Gi"}}]},
        });
        cluster.spec.pools[0] = serde_json::from_value(pool).unwrap();
        let found = problems(&cluster);
        let fields = Vec::from_iter(found.iter().filter_map(|why| Some(why.split_once(':')?.0)));
        let expected = [
            "resources.limits.cpu of pool main cannot be true",
            "resources.limits.memory of pool main cannot be 2GB",
            "the size of volume scratch of pool main cannot be 1 Gi",
        ];
        assert_eq!(fields, expected);
    }

    #[test]
    fn an_init_container_cannot_run_beside_the_broker() {
        let problems_with = |container: serde_json::Value| {
            let mut cluster = small();
            let template =
                json!({"initContainers": [container], "sidecars": [{"name": "agent", "image": "a"}]});
            cluster.spec.pools[0].pod_template = Some(serde_json::from_value(template).unwrap());
            problems(&cluster).join("; ")
        };
        assert_eq!(
            problems_with(json!({"name": "a", "volumeMounts": [{"name": "data", "mountPath": "/d"}]})),
            ""
        );
        assert!(problems_with(json!({"name": "agent"})).contains("a sidecar has this name"));
        assert!(problems_with(json!({"name": "a", "restartPolicy": "Always"})).contains("into sidecars"));
        let found = problems_with(json!({"name": "a", "resources": {"limits": {"memory": "2GB"}}}));
        assert!(found.contains("memory of init container a"), "{found}");
    }

    #[test]
    fn a_sidecar_cannot_take_what_belongs_to_the_broker() {
        let problems_with = |mut sidecar: serde_json::Value| {
            sidecar["image"] = "agent:1".into();
            let mut cluster = small();
            cluster.spec.pools[0].pod_template =
                Some(serde_json::from_value(json!({"sidecars": [sidecar]})).unwrap());
            problems(&cluster).join("; ")
        };
        let harmless = json!({
            "name": "a", "restartPolicy": "Always", "ports": [{"containerPort": 9100}],
            "volumeMounts": [{"name": "data", "mountPath": "/d", "readOnly": true}, {"name": "own", "mountPath": "/o"}],
        });
        assert_eq!(problems_with(harmless), "");
        for (sidecar, words) in [
            (json!({"name": "broker"}), "sidecar broker of pool main: this name is reserved"),
            (json!({"name": "a", "restartPolicy": "Never"}), "restartPolicy"),
            (json!({"name": "a", "ports": [{"containerPort": 9092}]}), "port 9092"),
            (json!({"name": "a", "ports": [{"containerPort": 9645}]}), "port 9645"),
            (json!({"name": "a", "ports": [{"name": "admin", "containerPort": 80}]}), "port 80"),
            (json!({"name": "a", "volumeMounts": [{"name": "data", "mountPath": "/d"}]}), "set readOnly"),
            (json!({"name": "a", "resources": {"limits": {"memory": "2GB"}}}), "memory of sidecar a of pool"),
        ] {
            let found = problems_with(sidecar);
            assert!(found.contains(words), "{words}: {found}");
        }
    }

    #[test]
    fn brokers_per_node_excludes_another_hard_constraint_for_nodes() {
        let mut cluster = small();
        let own =
            json!([{"topologyKey": HOSTNAME_LABEL, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}]);
        cluster.spec.pools[0].topology_spread_constraints = serde_json::from_value(own).unwrap();
        assert_eq!(problems(&cluster), Vec::<String>::new());
        cluster.spec.pools[0].brokers_per_node = Some(2);
        assert!(problems(&cluster)[0].starts_with("pool main has brokersPerNode and"));
    }

    #[test]
    fn a_profile_in_config_is_reported() {
        let mut cluster = small();
        cluster.spec.config.insert("chronik.wal.profile.bulk.policy".into(), "fixed".into());
        assert!(problems(&cluster)[0].ends_with("use walProfiles"));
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
