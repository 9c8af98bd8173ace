//! Golden tests of every built object. To update the files, run
//! `CHRONIK_GOLDEN=write cargo test -p chronik-operator golden`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::{LocalObjectReference, ResourceRequirements, Toleration};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::jiff::Timestamp;
use kube::Resource;
use serde::Serialize;
use serde_json::json;

use super::*;
use crate::cluster::desired::ip_families::listens_on_ipv6;
use crate::cluster::observed::facts::Facts;
use crate::cluster::observed::members;
use crate::cluster::snapshot::Snapshot;
use crate::crd::ChronikClusterSpec;
use crate::crd::cluster::{
    DeletionPolicy, Engine, Io, IpFamily, IpFamilyPolicy, Listener, ListenerType, NetworkPolicySpec, Pool,
    PullPolicy, Seccomp, SeccompType, Storage, Volume,
};

/// The smallest valid cluster, with all defaults.
pub fn small() -> ChronikCluster {
    let spec = serde_json::json!({
        "pools": [{"name": "main", "storage": {"size": "10Gi"}}],
    });
    let spec: ChronikClusterSpec = serde_json::from_value(spec).unwrap();
    named(spec)
}

/// Three brokers with every kind of security.
pub fn secured() -> ChronikCluster {
    named(serde_yaml::from_str(include_str!("../../../tests/secured-spec.yaml")).unwrap())
}

fn named(spec: ChronikClusterSpec) -> ChronikCluster {
    let mut cluster = ChronikCluster::new("demo", spec);
    let meta = cluster.meta_mut();
    meta.namespace = Some("shop".into());
    meta.uid = Some("11111111-2222-3333-4444-555555555555".into());
    meta.generation = Some(1);
    cluster
}

/// A listener for clients outside Kubernetes.
pub fn outside(port: i32) -> Listener {
    Listener { name: "outside".into(), port, kind: ListenerType::Nodeport, ..Listener::default() }
}

/// Two brokers that clients reach through a Gateway.
pub fn behind_gateway() -> ChronikCluster {
    let listener = json!({
        "name": "outside", "port": 9094, "type": "tlsroute", "tls": true,
        "hostTemplate": "b{brokerId}.test", "bootstrapHost": "kafka.test",
        "parentRefs": [{"name": "public", "namespace": "edge", "sectionName": "kafka"}],
    });
    let mut cluster = small();
    cluster.spec.pools[0].replicas = 2;
    cluster.spec.listeners.push(serde_json::from_value(listener).unwrap());
    cluster
}

/// Every field of the first release set to something that is not its default.
pub fn large() -> ChronikCluster {
    let map = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
        pairs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect()
    };
    let volume = |class: &str, size: &str| Volume {
        storage_class_name: Some(class.into()),
        size: Quantity(size.into()),
        ..Volume::default()
    };
    let resources: ResourceRequirements =
        serde_json::from_value(serde_json::json!({"limits": {"memory": "2Gi"}, "requests": {"cpu": "500m"}}))
            .unwrap();
    let toleration =
        Toleration { key: Some("chronik".into()), operator: Some("Exists".into()), ..Toleration::default() };
    let pool = Pool {
        name: "nvme".into(),
        first_broker_id: 10,
        replicas: 1,
        resources: Some(resources),
        storage: Storage {
            volume: volume("local", "100Gi"),
            wal_volume: Some(volume("local-wal", "20Gi")),
            disposable: false,
        },
        node_selector: map(&[("disk", "nvme")]),
        tolerations: vec![toleration],
        priority_class_name: Some("high".into()),
        pod_labels: map(&[("team", "orders"), ("app.kubernetes.io/name", "mine")]),
        pod_annotations: map(&[("note", "x"), ("chronik.io/advertised-listeners", "mine")]),
        termination_grace_period_seconds: 300,
        ..Pool::default()
    };
    let mut listeners = Listener::defaults();
    listeners.push(Listener {
        host_template: Some("b{brokerId}.example.org".into()),
        bootstrap_node_port: Some(31000),
        first_node_port: Some(31010),
        ..outside(9094)
    });
    named(ChronikClusterSpec {
        image: Some("registry.example.org/chronik:1".into()),
        image_pull_policy: Some(PullPolicy::Always),
        image_pull_secrets: vec![LocalObjectReference { name: "pull".into() }],
        pools: vec![pool],
        io: Io {
            engine: Engine::Required,
            seccomp_profile: Seccomp {
                kind: SeccompType::Localhost,
                localhost_profile: Some("chronik/io-uring.json".into()),
            },
        },
        default_wal_profile: Some("low".into()),
        listeners,
        config: map(&[("num.partitions", "3"), ("message.max.bytes", "2000000")]),
        deletion_policy: DeletionPolicy::Delete,
        network_policy: NetworkPolicySpec { enabled: true, metrics_from: map(&[("monitoring", "yes")]) },
        ..ChronikClusterSpec::default()
    })
}

pub fn options() -> Options {
    Options {
        namespaces: vec![],
        broker_image: "localhost/chronik-broker:dev".into(),
        cluster_domain: "cluster.local".into(),
        resync: Duration::from_secs(30),
        identity: "op".into(),
        operator_namespace: "chronik-system".into(),
        pods_use_ipv6: false,
    }
}

impl Snapshot {
    pub fn of(mut cluster: ChronikCluster, facts: Facts) -> Snapshot {
        let names = Names::of(&cluster, "cluster.local");
        let members = members::resolve(&mut cluster, &names, &facts);
        Snapshot { now: Timestamp::now(), options: options(), cluster, names, members, facts }
    }
}

fn built(cluster: &ChronikCluster) -> (Names, Objects) {
    let options = options();
    let names = Names::of(cluster, &options.cluster_domain);
    let image = cluster.spec.image.clone().unwrap_or_else(|| options.broker_image.clone());
    let input = Input {
        peer_tls: PeerTls::wanted(cluster, &Default::default()),
        cluster,
        names: &names,
        cluster_id: "AAAAAAAAAAAAAAAAAAAAAA",
        image: &image,
        pools_held_by_racks: Vec::new(),
        listens_on_ipv6: listens_on_ipv6(&cluster.spec, &options, &Default::default()),
        options: &options,
    };
    let objects = objects(&input).unwrap();
    (names, objects)
}

fn budget(cluster: &ChronikCluster, evictions: &Evictions) -> Option<PodDisruptionBudget> {
    disruption_budget(cluster, &Names::of(cluster, "cluster.local"), evictions)
}

pub fn objects_of(cluster: &ChronikCluster) -> Objects {
    built(cluster).1
}

fn golden<T: Serialize>(name: &str, object: &T) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(format!("{name}.yaml"));
    let text = serde_yaml::to_string(object).unwrap();
    if std::env::var("CHRONIK_GOLDEN").is_ok_and(|mode| mode == "write") {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        return;
    }
    let expected = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    assert!(
        expected == text,
        "{} differs from the built object. If this is intended, run the test with CHRONIK_GOLDEN=write.\n{text}",
        path.display()
    );
}

fn goldens(prefix: &str, cluster: &ChronikCluster, disruptable: bool) {
    let (names, objects) = built(cluster);
    golden(&format!("{prefix}-service-account"), &objects.service_account);
    golden(&format!("{prefix}-config-map"), &objects.config_map);
    golden(&format!("{prefix}-services"), &objects.services);
    golden(&format!("{prefix}-network-policy"), &objects.network_policy);
    golden(
        &format!("{prefix}-disruption-budget"),
        &budget(cluster, &Evictions { disruptable, ..Evictions::default() }),
    );
    golden(&format!("{prefix}-stateful-sets"), &objects.stateful_sets);
    golden(&format!("{prefix}-secret"), &token_secret(&names, &[0xab; 32]));
}

#[test]
fn golden_objects_of_a_small_cluster() {
    goldens("small", &small(), true);
}

#[test]
fn golden_objects_of_a_large_cluster() {
    goldens("large", &large(), false);
}

/// Two pools, and the fields that `large` does not set.
fn pools() -> ChronikCluster {
    let mut cluster = named(serde_yaml::from_str(include_str!("../../../tests/pools-spec.yaml")).unwrap());
    cluster.status.get_or_insert_default().default_resources = Some(default_resources());
    cluster
}

#[test]
fn golden_objects_of_several_pools() {
    let objects = objects_of(&pools());
    golden("pools-service-account", &objects.service_account);
    golden("pools-services", &objects.services);
    golden("pools-network-policy", &objects.network_policy);
    golden("pools-stateful-sets", &objects.stateful_sets);
    assert_eq!(budget(&pools(), &Evictions::default()), None);
}

#[test]
fn golden_objects_of_a_secured_cluster() {
    let objects = objects_of(&secured());
    golden("secured-config-map", &objects.config_map);
    golden("secured-network-policy", &objects.network_policy);
    golden("secured-stateful-sets", &objects.stateful_sets);
}

#[test]
fn a_tier_gives_settings_and_mounts_its_secrets() {
    let mut cluster = small();
    let tier = r#"{"url": "s3://b/p", "secretName": "keys", "caSecretName": "ca", "pathStyle": true, "allTopics": true}"#;
    (cluster.spec.tier, cluster.spec.restore_from) =
        (Some(serde_json::from_str(tier).unwrap()), Some("old".into()));
    cluster.spec.restore_at = Some("2026-11-23T15:04:05Z".into());
    cluster.spec.restore_choice = Some(crate::crd::cluster::RestoreChoice::Newest);
    let settings = crate::cluster::desired::settings::static_settings(&cluster.spec, "id");
    let pod = objects_of(&cluster).stateful_sets.remove(0).spec.unwrap().template.spec.unwrap();
    let secret_at = |path: &str| {
        let mount = pod.containers[0].volume_mounts.iter().flatten().find(|it| it.mount_path == path)?;
        pod.volumes.iter().flatten().find(|it| it.name == mount.name)?.secret.clone()?.secret_name
    };
    assert_eq!(secret_at(&settings["chronik.tier.credentials"]).unwrap(), "keys");
    assert_eq!(secret_at(settings["chronik.tier.ca.file"].strip_suffix("/ca.crt").unwrap()).unwrap(), "ca");
    let values =
        ["chronik.tier.url", "chronik.tier.path.style", "chronik.restore.from"].map(|name| &settings[name]);
    assert_eq!(values, ["s3://b/p", "true", "old"]);
    assert_eq!(
        [&settings["chronik.restore.at"], &settings["chronik.restore.choice"]],
        ["2026-11-23T15:04:05Z", "newest"]
    );
    let name = pod.containers[0].env.iter().flatten().find(|it| it.name == "CHRONIK_RESTORE_NAME").unwrap();
    assert_eq!(
        name.value,
        Some(format!(
            "{}/{}",
            cluster.metadata.namespace.as_ref().unwrap(),
            cluster.metadata.name.as_ref().unwrap()
        ))
    );
    assert_eq!(
        crate::cluster::desired::settings::live(&cluster.spec, &Default::default()).settings["chronik.tier.all.topics"],
        "true"
    );
}

#[test]
fn scaling_changes_no_pod_template() {
    let template =
        |cluster: &ChronikCluster| objects_of(cluster).stateful_sets.remove(0).spec.unwrap().template;
    let mut grown = small();
    grown.spec.pools[0].replicas = 3;
    grown.spec.pools.push(pools().spec.pools.remove(1));
    assert_eq!(template(&grown), template(&small()));
}

#[test]
fn no_network_policy_if_it_is_disabled() {
    let mut cluster = small();
    cluster.spec.network_policy.enabled = false;
    assert_eq!(built(&cluster).1.network_policy, None);
}

#[test]
fn only_static_settings_change_the_config_hash() {
    let hash = |cluster: &ChronikCluster| built(cluster).1.config_hash;
    let before = hash(&small());
    let mut live = small();
    live.spec.config.insert("message.max.bytes".into(), "2000000".into());
    live.spec.default_wal_profile = Some("low".into());
    live.spec.wal_profiles.insert("bulk".into(), crate::crd::cluster::WalProfile::default());
    assert_eq!(hash(&live), before);
    let mut fixed = small();
    fixed.spec.config.insert("num.partitions".into(), "3".into());
    assert_ne!(hash(&fixed), before);
}

#[test]
fn a_broker_with_an_unready_sidecar_is_not_evicted_regardless_of_the_budget() {
    let budget = budget(&small(), &Evictions { protects_unready_pods: true, ..Evictions::default() });
    assert_eq!(json!(budget)["spec"]["unhealthyPodEvictionPolicy"], "IfHealthyBudget");
}

#[test]
fn the_budget_leaves_out_the_released_pods_and_protects_the_others() {
    let released = vec!["demo-main-0".to_string(), "demo-main-3".to_string()];
    let budget = budget(&small(), &Evictions { released_pods: released.clone(), ..Evictions::default() });
    let spec = json!(budget)["spec"].take();
    let rule = json!({"key": "statefulset.kubernetes.io/pod-name", "operator": "NotIn", "values": released});
    assert_eq!(spec["selector"]["matchExpressions"], json!([rule]));
    assert_eq!(spec["selector"]["matchLabels"]["chronik.io/cluster"], "demo");
    assert_eq!(spec["maxUnavailable"], 0);
}

#[test]
fn a_node_port_is_local_only_if_the_broker_advertises_its_own_node() {
    let policy = |fields: serde_json::Value| {
        let mut listener = json!(outside(9094));
        json_patch::merge(&mut listener, &fields);
        let mut cluster = small();
        cluster.spec.listeners.push(serde_json::from_value(listener).unwrap());
        json!(objects_of(&cluster).services.last())["spec"]["externalTrafficPolicy"].take()
    };
    for (fields, expected) in [
        (json!({}), json!("Local")),
        (json!({"hostTemplate": "{nodeAddress}.sslip.io"}), json!("Local")),
        (json!({"hostTemplate": "10.89.0.13"}), json!("Cluster")),
        (json!({"hostTemplate": "b{brokerId}.test", "externalTrafficPolicy": "Local"}), json!("Local")),
        (json!({"type": "loadbalancer", "hostTemplate": "b{brokerId}.test"}), json!("Local")),
        (json!({"type": "loadbalancer", "externalTrafficPolicy": "Cluster"}), json!("Cluster")),
        (json!({"type": "clusterip"}), json!(null)),
    ] {
        assert_eq!(policy(fields.clone()), expected, "{fields}");
    }
}

#[test]
fn brokers_per_node_is_a_limit_below_which_brokers_are_spread() {
    let mut cluster = small();
    cluster.spec.pools[0].brokers_per_node = Some(2);
    let (names, objects) = built(&cluster);
    let pod = json!(objects.stateful_sets[0])["spec"]["template"]["spec"].take();
    let limit = json!({
        "topologyKey": "kubernetes.io/hostname", "maxSkew": 2, "minDomains": 1_000_000,
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": names.pool_selector("main")},
    });
    assert_eq!(pod["topologySpreadConstraints"], json!([limit]));
    let apart = &pod["affinity"]["podAntiAffinity"];
    assert!(apart["requiredDuringSchedulingIgnoredDuringExecution"].is_null(), "{apart}");
    assert_eq!(apart["preferredDuringSchedulingIgnoredDuringExecution"][0]["weight"], 100);
}

#[test]
fn ip_families_reach_every_service_and_every_port_of_the_brokers() {
    let with = |policy: Option<IpFamilyPolicy>, families: &[IpFamily]| {
        let mut cluster = behind_gateway();
        (cluster.spec.ip_family_policy, cluster.spec.ip_families) = (policy, families.to_vec());
        objects_of(&cluster)
    };
    let dual = with(Some(IpFamilyPolicy::RequireDualStack), &[IpFamily::Ipv6, IpFamily::Ipv4]);
    assert_eq!(dual.services.len(), 5);
    for service in &dual.services {
        assert_eq!(json!(service)["spec"]["ipFamilyPolicy"], "RequireDualStack");
        assert_eq!(json!(service)["spec"]["ipFamilies"], json!(["IPv6", "IPv4"]));
    }
    for objects in [dual, with(Some(IpFamilyPolicy::PreferDualStack), &[]), with(None, &[IpFamily::Ipv6])] {
        let settings: BTreeMap<String, String> = serde_yaml::from_str(&objects.config).unwrap();
        assert_eq!(settings["listeners"], "INTERNAL://:9092,OUTSIDE://:9094,OPERATOR://:9646");
        assert_eq!(settings["chronik.admin.listen"], ":9644");
        let sets = json!(objects.stateful_sets).to_string();
        assert!(sets.contains(r#"":9645""#) && !sets.contains("0.0.0.0"), "{sets}");
    }
    let ipv4 = with(Some(IpFamilyPolicy::SingleStack), &[IpFamily::Ipv4]);
    assert_eq!(ipv4.stateful_sets, with(None, &[]).stateful_sets);
}

#[test]
fn a_tls_route_leads_from_each_host_to_its_service() {
    let objects = objects_of(&behind_gateway());
    let spec = |host: &str, service: &str| {
        json!({"spec": {
            "parentRefs": [{"name": "public", "namespace": "edge", "sectionName": "kafka"}],
            "hostnames": [host],
            "rules": [{"backendRefs": [{"name": service, "port": 9094}]}],
        }})
    };
    let expected = [
        spec("kafka.test", "demo-outside-bootstrap"),
        spec("b0.test", "demo-outside-0"),
        spec("b1.test", "demo-outside-1"),
    ];
    assert_eq!(Vec::from_iter(objects.tls_routes.into_iter().map(|route| route.data)), expected);
    assert!(objects.ingresses.is_empty() && objects.routes.is_empty());
}

/// OpenShift refuses pods with ids outside the range of their namespace.
#[test]
fn an_empty_security_context_leaves_user_and_groups_to_the_platform() {
    let mut cluster = small();
    let custom = json!({"securityContext": {}, "sidecars": [{"name": "agent", "image": "agent:1"}]});
    cluster.spec.pools[0].pod_template = Some(serde_json::from_value(custom).unwrap());
    let sets = json!(objects_of(&cluster).stateful_sets).to_string();
    for field in ["runAsUser", "runAsGroup", "fsGroup"] {
        assert!(!sets.contains(&format!("\"{field}\"")), "{sets}");
    }
    assert!(sets.contains(r#""runAsNonRoot":true"#), "{sets}");
}

/// The rules of the pod security standard `restricted`.
#[test]
fn pods_are_restricted() {
    for cluster in [small(), large(), pools()] {
        for set in built(&cluster).1.stateful_sets {
            let pod = set.spec.unwrap().template.spec.unwrap();
            let security = pod.security_context.unwrap();
            assert_eq!(security.run_as_non_root, Some(true));
            assert!(["RuntimeDefault", "Localhost"].contains(&&*security.seccomp_profile.unwrap().type_));
            assert!(pod.host_network.is_none() && pod.host_pid.is_none() && pod.host_ipc.is_none());
            for container in pod.containers {
                let security = container.security_context.unwrap();
                assert_eq!(security.allow_privilege_escalation, Some(false));
                assert_eq!(security.capabilities.unwrap().drop, Some(vec!["ALL".to_string()]));
                assert!(container.ports.unwrap().iter().all(|port| port.host_port.is_none()));
            }
            let volumes = pod.volumes.unwrap();
            assert!(volumes.iter().all(|volume| volume.host_path.is_none()));
            assert!(volumes.iter().all(|volume| volume.empty_dir.is_none()), "kubectl drain refuses the pod");
        }
    }
}

#[test]
fn the_pod_template_passes_on_init_containers_dns_and_the_scheduler() {
    let mut cluster = small();
    let dns_config = json!({"options": [{"name": "ndots", "value": "2"}]});
    let template = json!({
        "sidecars": [{"name": "agent", "image": "a"}], "initContainers": [{"name": "prepare", "image": "p"}],
        "dnsPolicy": "ClusterFirst", "dnsConfig": dns_config, "schedulerName": "stork",
    });
    cluster.spec.pools[0].pod_template = Some(serde_json::from_value(template).unwrap());
    let pod = json!(objects_of(&cluster).stateful_sets.remove(0).spec.unwrap().template.spec);

    let fields = json!([pod["dnsPolicy"], pod["dnsConfig"], pod["schedulerName"]]);
    assert_eq!(fields, json!(["ClusterFirst", dns_config, "stork"]));
    let [prepare, agent] = [0, 1].map(|index| &pod["initContainers"][index]);
    assert_eq!(
        json!([prepare["name"], prepare["restartPolicy"], agent["restartPolicy"]]),
        json!(["prepare", null, "Always"])
    );
    assert_eq!(prepare["securityContext"], agent["securityContext"]);
}
