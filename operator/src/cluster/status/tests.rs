//! Tests of the status for different observed states.

mod oracle;
mod waits;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use super::*;
use crate::broker::admin::{self, ClusterBroker, Identity, Readiness};
use crate::cluster::build::tests::{outside, small};
use crate::cluster::desired::tier::testing::tiered;
use crate::cluster::observed::facts::SharedNode;
use crate::cluster::observed::facts::testing::{container, pod};
use crate::crd::cluster::{Operation, OperationKind, Step};

/// The input of `status`, as owned values.
struct Scenario {
    cluster: ChronikCluster,
    facts: Facts,
    blocker: Option<Blocker>,
    config_verdict: ConfigVerdict,
    refused: BTreeMap<i32, String>,
    template_withheld: bool,
    applied: Applied,
    cannot_grow: Vec<String>,
    decision: Decision,
    other_waits: Vec<Operation>,
    revision_unknown: bool,
    live: live::Outcome,
    unplaced: BTreeMap<i32, String>,
    disks_stay: Option<&'static str>,
    now: Time,
}

fn at(time: &str) -> Time {
    Time(time.parse().unwrap())
}

/// One broker that is ready and matches the spec.
fn healthy() -> Scenario {
    let mut running = pod(container(json!({"running": {}})));
    ready(&mut running, true);
    let identity = Identity {
        broker_id: 0,
        disk_uuid: "disk-1".into(),
        version: "0.1.0".into(),
        wal_engine: "io_uring".into(),
        wal_engine_reason: "the kernel offers io_uring".into(),
        config_hash: "h".into(),
        ..Identity::default()
    };
    let cluster = admin::Cluster {
        brokers: vec![ClusterBroker { id: 0, ..ClusterBroker::default() }],
        ..admin::Cluster::default()
    };
    let answers = Answers {
        readiness: Some(Readiness { ready: true, reasons: vec![] }),
        identity: Some(identity),
        cluster: Some(cluster),
        ..Answers::default()
    };
    let mut known = small();
    known.status.get_or_insert_default().cluster_id = Some("id".into());
    Scenario {
        cluster: known,
        facts: Facts {
            pods: BTreeMap::from([("demo-main-0".to_string(), running)]),
            answers: BTreeMap::from([(0, answers)]),
            storage_classes: Some(BTreeMap::new()),
            ..Facts::default()
        },
        blocker: None,
        config_verdict: ConfigVerdict::NotNeeded,
        refused: BTreeMap::new(),
        template_withheld: false,
        applied: Applied::default(),
        cannot_grow: vec![],
        decision: Decision::Nothing,
        other_waits: vec![],
        revision_unknown: false,
        live: live::Outcome::Applied { altered: vec![], kept: vec![] },
        unplaced: BTreeMap::new(),
        disks_stay: None,
        now: at("2026-01-01T12:00:00Z"),
    }
}

fn ready(pod: &mut Pod, is: bool) {
    let condition = json!([{"type": "Ready", "status": if is { "True" } else { "False" }}]);
    pod.status.as_mut().unwrap().conditions = serde_json::from_value(condition).unwrap();
}

impl Scenario {
    fn status(&self) -> ChronikClusterStatus {
        status(&Input {
            security: None,
            now: self.now.clone(),
            cluster: &self.cluster,
            names: &Names::of(&self.cluster, "cluster.local"),
            facts: &self.facts,
            uncovered_names: &[],
            blocker: self.blocker.as_ref(),
            config_verdict: &self.config_verdict,
            refused: &self.refused,
            template_withheld: self.template_withheld,
            applied: &self.applied,
            cannot_grow: &self.cannot_grow,
            decision: &self.decision,
            other_waits: &self.other_waits,
            lease: None,
            members: &Members::default(),
            revision_unknown: self.revision_unknown,
            live: &self.live,
            unplaced: &self.unplaced,
            disks_stay: self.disks_stay,
            disk_copy: None,
        })
    }

    /// A pod whose container has this state, and a broker that does not respond.
    fn not_running(state: serde_json::Value) -> Scenario {
        let mut scenario = healthy();
        scenario.facts.pods.insert("demo-main-0".into(), pod(container(state)));
        scenario.facts.answers.clear();
        scenario.live = live::Outcome::NotAttempted;
        scenario
    }

    fn claim(&mut self, claim: serde_json::Value) {
        let claim: PersistentVolumeClaim = serde_json::from_value(claim).unwrap();
        self.facts.claims.insert("data-demo-main-0".into(), claim);
    }

    fn class(&mut self, class: serde_json::Value) {
        let class: StorageClass = serde_json::from_value(class).unwrap();
        self.facts.storage_classes.as_mut().unwrap().insert("local".into(), class);
    }
}

fn condition<'a>(status: &'a ChronikClusterStatus, kind: &str) -> (&'a str, &'a str, &'a str) {
    let found = status.conditions.iter().find(|c| c.type_ == kind).unwrap();
    (&found.status, &found.reason, &found.message)
}

fn reason<'a>(status: &'a ChronikClusterStatus, kind: &str) -> (&'a str, &'a str) {
    let (status, reason, _) = condition(status, kind);
    (status, reason)
}

#[test]
fn a_failing_sidecar_is_named_while_its_broker_counts_as_ready() {
    let mut broker = container(json!({"running": {}}));
    let mut sidecar = container(json!({"terminated": {"exitCode": 2}}));
    broker["ready"] = json!(true);
    sidecar["name"] = json!("agent");
    let mut unready = pod(broker);
    let of_pod = unready.status.as_mut().unwrap();
    of_pod.init_container_statuses = serde_json::from_value(json!([sidecar])).unwrap();
    let mut scenario = healthy();
    scenario.facts.pods.insert("demo-main-0".into(), unready);
    let status = scenario.status();
    let why = "demo-main-0 is left out of the bootstrap Services: container agent: exit status 2";
    assert_eq!(condition(&status, "Ready"), ("False", "SidecarFailing", why));
    assert_eq!(status.brokers[0].phase, "Ready");
}

#[test]
fn a_cluster_is_not_ready_without_its_tls_routes() {
    let mut scenario = healthy();
    scenario.cluster.spec.listeners = crate::cluster::build::tests::behind_gateway().spec.listeners;
    assert_eq!(reason(&scenario.status(), "Ready"), ("False", "RoutePending"));
    scenario.facts.tls_routes = crate::cluster::gateway::TlsRoutes::Unavailable("no CRD".into());
    let status = scenario.status();
    assert_eq!(reason(&status, "Ready"), ("False", "RoutesUnavailable"));
    assert_eq!(reason(&status, "Degraded"), ("True", "RoutesUnavailable"));
}

#[test]
fn a_healthy_cluster() {
    let status = healthy().status();
    for (kind, expected) in [
        ("Ready", ("True", "Ready")),
        ("Available", ("True", "Available")),
        ("Progressing", ("False", "Idle")),
        ("Degraded", ("False", "AsExpected")),
        ("ConfigApplied", ("True", "Applied")),
        ("WalEngine", ("True", "IoUring")),
        ("Paused", ("False", "Running")),
    ] {
        assert_eq!(reason(&status, kind), expected, "{kind}");
    }
    assert_eq!(status.observed_generation, Some(1));
    assert_eq!(status.cluster_id.as_deref(), Some("id"));
    assert_eq!((status.ready.as_deref(), status.wal_engine.as_deref()), (Some("1/1"), Some("io_uring")));
    let broker = &status.brokers[0];
    assert_eq!((broker.phase.as_str(), broker.disk_uuid.as_deref()), ("Ready", Some("disk-1")));
    assert_eq!(status.listeners[0].bootstrap.as_deref(), Some("demo-bootstrap.shop.svc.cluster.local:9092"));
    assert!(status.conditions.iter().all(|c| c.observed_generation == Some(1)));
}

#[test]
fn transition_times_only_change_with_the_status() {
    let mut scenario = healthy();
    scenario.cluster.status = Some(scenario.status());
    scenario.now = at("2026-01-01T13:00:00Z");
    assert_eq!(scenario.status(), *scenario.cluster.status.as_ref().unwrap(), "the status does not change");
    scenario.decision = Decision::Wait(Operation { kind: OperationKind::Roll, ..Operation::default() });
    let status = scenario.status();
    let since =
        |kind: &str| status.conditions.iter().find(|c| c.type_ == kind).unwrap().last_transition_time.clone();
    assert_eq!(since("Ready"), at("2026-01-01T13:00:00Z"));
    assert_eq!(since("Available"), at("2026-01-01T12:00:00Z"));
}

#[test]
fn the_reason_for_a_broker_not_running_is_reported() {
    let image = Scenario::not_running(json!({"waiting": {"reason": "ErrImagePull", "message": "no such"}}));
    let status = image.status();
    assert_eq!(reason(&status, "Ready"), ("False", "ImagePull"));
    assert_eq!(reason(&status, "Degraded"), ("True", "ImagePull"));
    assert_eq!(reason(&status, "Available"), ("False", "NoBroker"));
    assert_eq!(status.brokers[0].phase, "Failing");

    let mut failing = Scenario::not_running(
        json!({"terminated": {"exitCode": 1, "message": "chronik: io_uring is required: EPERM"}}),
    );
    failing.cluster.spec.io.engine = Engine::Required;
    let status = failing.status();
    assert_eq!(reason(&status, "Ready"), ("False", "BrokerFailing"));
    assert!(condition(&status, "Ready").2.contains("EPERM"));
    assert_eq!(reason(&status, "WalEngine"), ("False", "Unavailable"));
    assert!(condition(&status, "WalEngine").2.contains("EPERM"));
}

#[test]
fn scheduling_and_volume_problems_are_distinguished() {
    let mut scenario = Scenario::not_running(json!({"waiting": {"reason": "x"}}));
    let pending = json!({"phase": "Pending", "conditions": [
        {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3"}]});
    scenario.facts.pods.get_mut("demo-main-0").unwrap().status = serde_json::from_value(pending).unwrap();
    assert_eq!(reason(&scenario.status(), "Ready"), ("False", "Unschedulable"));

    let claim = json!({"metadata": {"name": "data-demo-main-0"}, "spec": {"storageClassName": "local"},
        "status": {"phase": "Pending"}});
    scenario.claim(claim);
    assert_eq!(reason(&scenario.status(), "Ready"), ("False", "StorageClassMissing"));
    assert_eq!(reason(&scenario.status(), "Degraded"), ("True", "StorageClassMissing"));
    scenario
        .class(json!({"metadata": {"name": "local"}, "provisioner": "p", "volumeBindingMode": "Immediate"}));
    assert_eq!(reason(&scenario.status(), "Ready"), ("False", "VolumePending"));
    // Such a volume is only bound once the pod has a node, so the scheduler's message gives the actual reason.
    scenario.class(
        json!({"metadata": {"name": "local"}, "provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer"}),
    );
    assert_eq!(reason(&scenario.status(), "Ready"), ("False", "Unschedulable"));
    scenario.claim(json!({"metadata": {"name": "data-demo-main-0"}, "spec": {}}));
    assert_eq!(reason(&scenario.status(), "Ready"), ("False", "StorageClassMissing"));
}

#[test]
fn the_reason_for_a_broker_not_being_ready_is_reported() {
    let mut scenario = healthy();
    ready(scenario.facts.pods.get_mut("demo-main-0").unwrap(), false);
    let reasons = vec!["log-recovered: 1 of 2".to_string()];
    let answers = Answers { readiness: Some(Readiness { ready: false, reasons }), ..Answers::default() };
    scenario.facts.answers.insert(0, answers);
    scenario.live = live::Outcome::NotAttempted;
    let status = scenario.status();
    assert_eq!(reason(&status, "Ready"), ("False", "Starting"));
    assert!(condition(&status, "Ready").2.contains("log-recovered"));
    assert_eq!(reason(&status, "Degraded").0, "False");
    scenario.unplaced.insert(0, "Service demo-outside-0 has no node port yet".into());
    assert!(condition(&scenario.status(), "Ready").2.contains("node port"));
}

#[test]
fn an_invalid_configuration_makes_the_cluster_unready_but_not_unavailable() {
    let mut scenario = healthy();
    scenario.config_verdict = ConfigVerdict::Invalid(vec!["num.partitions=\"x\": not a number".into()]);
    let status = scenario.status();
    assert_eq!(reason(&status, "Ready"), ("False", "InvalidConfig"));
    assert_eq!(reason(&status, "Available").0, "True");
    assert_eq!(reason(&status, "Degraded"), ("True", "InvalidConfig"));

    let mut scenario = healthy();
    scenario.live =
        live::Outcome::Refused { settings: vec!["INVALID_CONFIG".into()], removals: vec![], altered: vec![] };
    let status = scenario.status();
    assert_eq!(reason(&status, "Ready"), ("False", "InvalidConfig"));
    assert_eq!(reason(&status, "ConfigApplied"), ("False", "Refused"));

    let mut scenario = healthy();
    scenario.applied.refused = vec!["Service x: the port is taken".into()];
    assert_eq!(reason(&scenario.status(), "Ready"), ("False", "ApplyRefused"));
    assert!(condition(&scenario.status(), "Degraded").2.contains("the port is taken"));
}

#[test]
fn a_profile_in_use_and_a_volume_that_cannot_grow_leave_the_cluster_ready() {
    let mut scenario = healthy();
    scenario.live = live::Outcome::Refused {
        settings: vec![],
        removals: vec!["profile old is in use by topic t".into()],
        altered: vec![],
    };
    let status = scenario.status();
    assert_eq!(reason(&status, "ConfigApplied"), ("False", "ProfileInUse"));
    assert_eq!(reason(&status, "Ready"), ("True", "Ready"));
    assert_eq!(reason(&status, "Degraded"), ("True", "ProfileInUse"));

    let mut scenario = healthy();
    scenario.cannot_grow = vec!["data-demo-main-0 cannot grow".into()];
    assert_eq!(reason(&scenario.status(), "Degraded"), ("True", "VolumeCannotGrow"));
    assert_eq!(reason(&scenario.status(), "Ready"), ("True", "Ready"));
}

#[test]
fn an_operation_is_reported_with_what_it_is_waiting_for() {
    let mut scenario = healthy();
    let operation = Operation {
        kind: OperationKind::Roll,
        broker_id: 0,
        step: Step::PreRestart,
        started_at: None,
        blocked_by: vec!["t-3: would go offline".into()],
    };
    scenario.decision = Decision::Wait(operation.clone());
    let status = scenario.status();
    assert_eq!(status.operation, Some(operation));
    assert_eq!(reason(&status, "Ready"), ("False", "Rolling"));
    assert_eq!(reason(&status, "Progressing"), ("True", "Roll"));
    assert!(condition(&status, "Progressing").2.contains("t-3: would go offline"));
    // The cluster is not ready either while the StatefulSet controller has not processed a change.
    let mut scenario = healthy();
    scenario.applied.sets_changed = true;
    assert_eq!(reason(&scenario.status(), "Ready"), ("False", "Rolling"));
    let mut scenario = healthy();
    scenario.revision_unknown = true;
    assert_eq!(reason(&scenario.status(), "Ready"), ("False", "Rolling"));
}

#[test]
fn the_recorded_disk_is_kept_and_a_replaced_one_reported() {
    let mut scenario = healthy();
    let claim = json!({"metadata": {"name": "data-demo-main-0", "annotations": {"chronik.io/disk-uuid": "disk-1"}},
        "status": {"phase": "Bound"}});
    scenario.facts.claims.insert("data-demo-main-0".into(), serde_json::from_value(claim).unwrap());
    scenario.facts.answers.get_mut(&0).unwrap().identity.as_mut().unwrap().disk_uuid = "disk-2".into();
    let status = scenario.status();
    assert_eq!(status.brokers[0].disk_uuid.as_deref(), Some("disk-1"));
    assert_eq!(reason(&status, "Degraded"), ("True", "DiskReplaced"));
    scenario.facts.answers.clear();
    assert_eq!(scenario.status().brokers[0].disk_uuid.as_deref(), Some("disk-1"));
}

#[test]
fn the_wal_engine_is_reported_also_during_a_restart() {
    let mut scenario = healthy();
    let identity = scenario.facts.answers.get_mut(&0).unwrap().identity.as_mut().unwrap();
    identity.wal_engine = "pwrite".into();
    identity.wal_engine_reason = "a seccomp profile forbids it".into();
    assert_eq!(reason(&scenario.status(), "WalEngine"), ("True", "Pwrite"));
    assert!(condition(&scenario.status(), "WalEngine").2.contains("seccomp"));
    scenario.cluster.status = Some(scenario.status());
    scenario.facts.answers.clear();
    assert_eq!(reason(&scenario.status(), "WalEngine"), ("True", "Pwrite"));
}

#[test]
fn fenced_brokers_and_lost_records_are_reported() {
    let mut scenario = healthy();
    let cluster = scenario.facts.answers.get_mut(&0).unwrap().cluster.as_mut().unwrap();
    cluster.brokers[0].fenced = true;
    cluster.condition.fenced_partitions = 2;
    let status = scenario.status();
    assert_eq!(reason(&status, "Available"), ("False", "Fenced"));
    assert_eq!(reason(&status, "Degraded"), ("True", "RecordsLost"));
}

#[test]
fn a_blocker_takes_precedence() {
    let mut scenario = healthy();
    scenario.blocker = Some(Blocker { reason: "ClusterIdUnknown", message: "unknown".into() });
    assert_eq!(condition(&scenario.status(), "Ready"), ("False", "ClusterIdUnknown", "unknown"));
    assert_eq!(reason(&scenario.status(), "Degraded"), ("True", "ClusterIdUnknown"));
}

#[test]
fn a_paused_cluster_can_be_ready() {
    let mut scenario = healthy();
    scenario.cluster.spec.paused = true;
    scenario.live = live::Outcome::NotAttempted;
    let status = scenario.status();
    assert_eq!(reason(&status, "Paused"), ("True", "Paused"));
    assert_eq!(reason(&status, "Ready"), ("True", "Ready"));
}

#[test]
fn the_bootstrap_servers_of_a_nodeport_listener_are_the_brokers_nodes() {
    let mut scenario = healthy();
    scenario.cluster.spec.listeners.push(outside(9094));
    assert_eq!(scenario.status().listeners[1].bootstrap, None);
    let service = json!({"metadata": {"name": "demo-outside-bootstrap"},
        "spec": {"ports": [{"name": "outside", "port": 9094, "nodePort": 31000}]}});
    scenario.facts.services.insert("demo-outside-bootstrap".into(), serde_json::from_value(service).unwrap());
    let node = json!({"metadata": {"name": "n1"},
        "status": {"addresses": [{"type": "InternalIP", "address": "10.89.0.11"}]}});
    scenario.facts.nodes.insert("n1".into(), serde_json::from_value(node).unwrap());
    assert_eq!(scenario.status().listeners[1].bootstrap.as_deref(), Some("10.89.0.11:31000"));
}

#[test]
fn a_pod_that_kubernetes_would_not_create_is_reported_before_the_running_one_goes() {
    let mut scenario = healthy();
    scenario.refused.insert(0, "no PriorityClass with name high was found".into());
    let status = scenario.status();
    assert_eq!(reason(&status, "Ready"), ("True", "Ready"));
    assert_eq!(reason(&status, "Degraded"), ("True", "PodRefused"));
    assert_eq!(
        condition(&status, "Degraded").2,
        "pod demo-main-0 is kept as it is, because Kubernetes would not create the next one: no PriorityClass with name \
         high was found; create the PriorityClass, or correct priorityClassName"
    );
    // The spec is not applied because of it.
    scenario.template_withheld = true;
    assert_eq!(reason(&scenario.status(), "Ready"), ("False", "PodRefused"));

    let mut missing = healthy();
    missing.facts.pods.clear();
    missing.refused.insert(0, "failed quota: team: must specify limits.memory for: broker".into());
    let status = missing.status();
    assert_eq!(reason(&status, "Ready"), ("False", "PodRefused"));
    assert!(condition(&status, "Ready").2.contains("is not created by Kubernetes: failed quota: team"));
    assert!(status.brokers[0].message.as_ref().unwrap().contains("must specify limits.memory"));
}

#[test]
fn a_dead_node_is_reported_also_while_its_pod_is_terminating() {
    let mut scenario = healthy();
    let node = json!({"metadata": {"name": "n1"}, "status": {"conditions": [
        {"type": "Ready", "status": "Unknown", "message": "Kubelet stopped posting node status."}]}});
    scenario.facts.nodes.insert("n1".into(), serde_json::from_value(node).unwrap());
    // A moment without a heartbeat does not matter to a broker that is ready.
    assert_eq!(reason(&scenario.status(), "Ready"), ("True", "Ready"));
    scenario.facts.answers.clear();
    for terminating in [false, true] {
        let pod = scenario.facts.pods.get_mut("demo-main-0").unwrap();
        ready(pod, false);
        pod.metadata.deletion_timestamp = terminating.then(|| at("2026-01-01T00:00:00Z"));
        let status = scenario.status();
        assert_eq!(reason(&status, "Ready"), ("False", "NodeNotReady"));
        assert_eq!(reason(&status, "Degraded"), ("True", "NodeNotReady"));
        assert!(
            condition(&status, "Ready")
                .2
                .contains("node n1 is not ready: Kubelet stopped posting node status;")
        );
        assert_eq!(status.brokers[0].phase, "Unreachable");
    }
}

#[test]
fn a_volume_that_does_not_exist_yet_is_pending_in_the_schedulers_words() {
    let mut scenario = Scenario::not_running(json!({"waiting": {"reason": "x"}}));
    for (words, expected) in [
        (
            "0/2 nodes are available: 2 node(s) didn't find available persistent volumes to bind.",
            "VolumePending",
        ),
        ("0/2 nodes are available: 2 Insufficient memory.", "Unschedulable"),
    ] {
        let pending = json!({"phase": "Pending", "conditions": [
            {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": words}]});
        scenario.facts.pods.get_mut("demo-main-0").unwrap().status = serde_json::from_value(pending).unwrap();
        assert_eq!(reason(&scenario.status(), "Ready"), ("False", expected));
        assert_eq!(reason(&scenario.status(), "Degraded"), ("True", expected));
    }
}

#[test]
fn each_problem_is_named_once_and_none_is_hidden() {
    let mut scenario = healthy();
    scenario.applied.refused = vec!["Service x: the port is taken".into()];
    scenario.applied.waiting = vec!["Service y: it is still being deleted".into()];
    scenario.cannot_grow = vec!["data-demo-main-0 cannot grow".into()];
    let status = scenario.status();
    let degraded = condition(&status, "Degraded").2;
    assert_eq!(degraded, "cannot apply Service x: the port is taken; data-demo-main-0 cannot grow");
    scenario.applied.refused.clear();
    let expected = ("False", "Applying", "waiting to apply Service y: it is still being deleted");
    assert_eq!(condition(&scenario.status(), "Ready"), expected);
}

#[test]
fn what_keeps_producers_from_writing_is_reported() {
    let mut scenario = healthy();
    let cluster = scenario.facts.answers.get_mut(&0).unwrap().cluster.as_mut().unwrap();
    cluster.produce_refused = Some("the disk is full".into());
    let status = scenario.status();
    assert_eq!(reason(&status, "Available"), ("False", "ProducersRejected"));
    assert_eq!(reason(&status, "Degraded"), ("True", "ProducersRejected"));
    assert!(condition(&status, "Degraded").2.contains("the disk is full; increase storage.size"));
    let cluster = scenario.facts.answers.get_mut(&0).unwrap().cluster.as_mut().unwrap();
    (cluster.produce_refused, cluster.partitions.under_min_isr) = (None, 2);
    assert!(condition(&scenario.status(), "Available").2.contains("2 partitions reject acks=all"));
}

#[test]
fn what_would_not_survive_the_loss_of_a_broker_is_named() {
    let mut scenario = healthy();
    let mut redundant = |brokers: usize, topics: &[&str]| {
        let cluster = scenario.facts.answers.get_mut(&0).unwrap().cluster.as_mut().unwrap();
        cluster.brokers[0].voter = true;
        cluster.brokers = vec![cluster.brokers[0].clone(); brokers];
        cluster.topics_at_risk = topics.iter().map(ToString::to_string).collect();
        let status = scenario.status();
        let (is, reason, message) = condition(&status, "Redundant");
        format!("{is} {reason}: {message}")
    };
    assert!(redundant(1, &["a"]).starts_with("False SingleBroker"));
    assert!(redundant(2, &[]).starts_with("False QuorumAtRisk"));
    assert!(redundant(3, &["a", "b"]).ends_with("min.insync.replicas: a, b"));
    assert!(redundant(3, &[]).starts_with("True"));
}

/// Ready brokers on these nodes, of which 0 and 1 share `n1`. The last three vote. `blocking` are the topics that need one of the two.
fn sharing_a_node(nodes: &[&str], blocking: &[&str]) -> Scenario {
    let mut scenario = healthy();
    scenario.cluster.spec.pools[0].replicas = nodes.len() as i32;
    let (running, mut answers) =
        (scenario.facts.pods["demo-main-0"].clone(), scenario.facts.answers[&0].clone());
    let mut brokers = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        let (id, node, mut pod) = (index as i32, Some(node.to_string()), running.clone());
        pod.spec.as_mut().unwrap().node_name.clone_from(&node);
        scenario.facts.pods.insert(format!("demo-main-{id}"), pod);
        brokers.push(ClusterBroker { id, node, voter: index + 3 >= nodes.len(), ..ClusterBroker::default() });
    }
    let view = admin::Cluster { brokers, ..Default::default() };
    answers.cluster = None;
    scenario.facts.answers = (0..nodes.len() as i32).map(|id| (id, answers.clone())).collect();
    scenario.facts.answers.get_mut(&1).unwrap().cluster = Some(view);
    let blocking = Vec::from_iter(blocking.iter().map(|topic| json!({"topic": topic, "partition": 0})));
    let answer = json!({"brokerId": 1, "safe": blocking.is_empty(), "blocking": blocking});
    let pre_restart = Some(Ok(serde_json::from_value(answer).unwrap()));
    scenario.facts.shared_nodes = vec![SharedNode { name: "n1".into(), brokers: vec![0, 1], pre_restart }];
    scenario
}

#[test]
fn what_would_not_survive_the_loss_of_a_node_is_named() {
    let redundant = |nodes: &[&str], blocking: &[&str], change: fn(&mut admin::Cluster)| {
        let mut scenario = sharing_a_node(nodes, blocking);
        change(scenario.facts.answers.get_mut(&1).unwrap().cluster.as_mut().unwrap());
        let status = scenario.status();
        assert_eq!(reason(&status, "Degraded").0, "False");
        let found = status.conditions.iter().find(|c| c.type_ == "Redundant");
        found.map(|c| format!("{} {}: {}", c.status, c.reason, c.message)).unwrap_or_default()
    };
    let three = ["n1", "n1", "n2", "n3"];
    assert!(redundant(&three, &[], |_| ()).starts_with("True"));
    let found = redundant(&three[..3], &[], |_| ());
    assert!(found.starts_with("False TooFewNodes: node n1 has brokers 0, 1;"), "{found}");
    assert!(found.contains("the metadata quorum (2 of 3 voters)"), "{found}");
    let found = redundant(&three, &["orders"], |_| ());
    assert!(found.starts_with("False SharedNode: node n1") && found.contains("(orders-0)"), "{found}");
    let found = redundant(&three, &["orders"], |view| view.partitions.under_replicated = 1);
    assert_eq!(found, "False ReplicasOutOfSync: another loss would stop partitions (orders-0)");
    let found = redundant(&three, &[], |view| view.brokers[1].node = None);
    assert!(found.starts_with("False NodesUnknown") && found.contains("broker 1 has not"), "{found}");
}

#[test]
fn a_rack_that_the_cluster_cannot_do_without_is_not_redundant() {
    let mut scenario = sharing_a_node(&["n1", "n2", "n3"], &[]);
    scenario.facts.shared_nodes.clear();
    for view in scenario.facts.answers.values_mut().filter_map(|answers| answers.cluster.as_mut()) {
        for (broker, rack) in view.brokers.iter_mut().zip(["b", "b", "c"]) {
            (broker.rack, broker.voter) = (Some(rack.into()), true);
        }
    }
    scenario.facts.shared_racks =
        vec![SharedNode { name: "b".into(), brokers: vec![0, 1], pre_restart: None }];
    let message = "rack b has brokers 0, 1; its loss would stop the metadata quorum (2 of 3 voters). \
                   The brokers need at least three racks";
    assert_eq!(condition(&scenario.status(), "Redundant"), ("False", "SharedRack", message));
}

#[test]
fn a_drain_that_cannot_go_on_names_the_node_and_the_partitions() {
    let ready_after_eviction = |blocking: &[&str]| {
        let mut scenario = sharing_a_node(&["n1", "n1", "n2", "n3"], blocking);
        let pending = json!({"metadata": {"name": "demo-main-0"},
            "status": {"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes."}]}});
        scenario.facts.pods.insert("demo-main-0".into(), serde_json::from_value(pending).unwrap());
        let node =
            json!({"metadata": {"name": "n1", "labels": {"node": "n1"}}, "spec": {"unschedulable": true}});
        scenario.facts.nodes.insert("n1".into(), serde_json::from_value(node).unwrap());
        scenario.claim(json!({"spec": {"volumeName": "v"}, "status": {"phase": "Bound"}}));
        let term = json!({"matchExpressions": [{"key": "node", "operator": "In", "values": ["n1"]}]});
        let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
        scenario.facts.volumes.insert("v".into(), serde_json::from_value(volume).unwrap());
        let status = scenario.status();
        let (_, reason, message) = condition(&status, "Ready");
        format!("{reason}: {message}")
    };
    assert_eq!(
        ready_after_eviction(&["orders"]),
        "DrainBlocked: node n1 has brokers 0, 1, which cannot stop together (orders-0): end the drain, and run `kubectl uncordon n1`"
    );
    let found = ready_after_eviction(&[]);
    assert!(found.starts_with("Unschedulable") && found.ends_with("after `kubectl uncordon n1`"), "{found}");
}

#[test]
fn a_claim_that_is_marked_for_deletion_or_does_not_grow_is_reported() {
    let mut scenario = healthy();
    scenario.cluster.spec.pools[0].storage.volume.size.0 = "20Gi".into();
    let mut claim = json!({"metadata": {"name": "data-demo-main-0"},
        "spec": {"volumeName": "pv", "resources": {"requests": {"storage": "20Gi"}}},
        "status": {"phase": "Bound", "capacity": {"storage": "10Gi"}}});
    scenario.claim(claim.clone());
    let status = scenario.status();
    assert_eq!(reason(&status, "Progressing"), ("True", "VolumeGrowing"));
    assert_eq!(reason(&status, "Degraded").0, "False");
    // It should not take that long.
    scenario.cluster.status = Some(status);
    scenario.now = at("2026-01-01T12:06:00Z");
    assert_eq!(reason(&scenario.status(), "Degraded"), ("True", "VolumeCannotGrow"));
    assert!(condition(&scenario.status(), "Degraded").2.contains("has 10Gi of the 20Gi"));

    claim["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    scenario.claim(claim);
    let status = scenario.status();
    assert_eq!(reason(&status, "Ready"), ("True", "Ready"));
    assert_eq!(reason(&status, "Degraded"), ("True", "VolumeDeleted"));
}

#[test]
fn a_cluster_is_available_while_the_others_can_do_without_a_broker() {
    let available = |running: i32, offline: i64| {
        let mut scenario = healthy();
        scenario.cluster.spec.pools[0].replicas = 3;
        let (mut answers, pod) =
            (scenario.facts.answers[&0].clone(), scenario.facts.pods["demo-main-0"].clone());
        let view = answers.cluster.as_mut().unwrap();
        view.brokers =
            (0..3).map(|id| ClusterBroker { id, voter: true, ..ClusterBroker::default() }).collect();
        view.partitions.offline = offline;
        for id in 0..running {
            scenario.facts.answers.insert(id, answers.clone());
            scenario.facts.pods.insert(format!("demo-main-{id}"), pod.clone());
        }
        assert_eq!(reason(&scenario.status(), "Ready").0, "False");
        reason(&scenario.status(), "Available").0 == "True"
    };
    assert_eq!([available(2, 0), available(2, 1), available(1, 0)], [true, false, false]);
}

#[test]
fn a_blocked_operation_needs_a_person_and_a_scheduled_one_does_not() {
    let status = |kind, step| {
        let operation = Operation { kind, step, ..Operation::default() };
        Scenario { decision: Decision::Wait(operation), ..healthy() }.status()
    };
    assert_eq!(
        reason(&status(OperationKind::ScaleDown, Step::Blocked), "Degraded"),
        ("True", "ScaleDownBlocked")
    );
    assert_eq!(reason(&status(OperationKind::ReplaceDisk, Step::Blocked), "Degraded"), ("True", "NodeLost"));
    assert_eq!(reason(&status(OperationKind::ScaleUp, Step::Rebalancing), "Ready"), ("False", "Scaling"));
    assert_eq!(reason(&status(OperationKind::Roll, Step::Scheduled), "Ready"), ("True", "Ready"));
}

/// Three voters with ready pods, of which broker 1 is the controller. Only these respond.
fn three(responding: &[i32]) -> Scenario {
    let mut scenario = healthy();
    scenario.cluster.spec.pools[0].replicas = 3;
    let (pod, mut answers) = (scenario.facts.pods["demo-main-0"].clone(), scenario.facts.answers[&0].clone());
    let view = answers.cluster.as_mut().unwrap();
    view.brokers = (0..3).map(|id| ClusterBroker { id, voter: true, ..ClusterBroker::default() }).collect();
    view.controller_id = Some(1);
    for id in 0..3 {
        scenario.facts.pods.insert(format!("demo-main-{id}"), pod.clone());
        scenario
            .facts
            .answers
            .insert(id, if responding.contains(&id) { answers.clone() } else { Answers::default() });
    }
    scenario
}

#[test]
fn a_dead_broker_is_reported_before_kubernetes_notices() {
    let mut scenario = three(&[0, 1]);
    let expected = "broker 2 is unreachable: it does not respond to the operator";
    assert_eq!(condition(&scenario.status(), "Ready"), ("False", "BrokerUnreachable", expected));
    assert_eq!(three(&[]).status().ready.as_deref(), Some("0/3"));
    scenario = three(&[0, 1, 2]);
    for answers in scenario.facts.answers.values_mut() {
        answers.cluster.as_mut().unwrap().brokers[2].fenced = true;
    }
    let status = scenario.status();
    assert!(condition(&status, "Ready").2.contains("the other brokers have lost contact"));
    assert_eq!((status.ready.as_deref(), condition(&status, "Available").0), (Some("2/3"), "True"));
}

#[test]
fn without_a_quorum_the_cluster_is_unavailable_before_kubernetes_notices() {
    let why = "broker 1 does not respond to the operator, and no majority of the voters responds, so no leaders can be elected";
    assert_eq!(condition(&three(&[0]).status(), "Available"), ("False", "BrokerUnreachable", why));
    assert_eq!(reason(&three(&[0, 1]).status(), "Available"), ("True", "Available"));
}

#[test]
fn the_votes_of_replaced_disks_count_for_the_size_of_the_quorum() {
    let mut scenario = three(&[0, 1]);
    assert!(scenario.facts.has_quorum());
    for view in scenario.facts.answers.values_mut().filter_map(|answers| answers.cluster.as_mut()) {
        view.replaced_voters = 2;
    }
    assert!(!scenario.facts.has_quorum(), "two of five");
}

#[test]
fn a_cluster_with_a_broker_down_is_not_redundant() {
    let before = three(&[0, 1, 2]).status();
    assert_eq!(reason(&before, "Redundant"), ("True", "Redundant"));
    let why = "broker 2 is down, and only 2 of 3 voters run";
    assert_eq!(condition(&three(&[0, 1]).status(), "Redundant"), ("False", "BrokerDown", why));

    let mut all_down = three(&[]);
    all_down.cluster.status = Some(before);
    assert_eq!(reason(&all_down.status(), "Redundant"), ("False", "BrokerDown"));
}

/// A pod with a ready broker, and a sidecar that has been running without being ready since this time.
fn with_unready_sidecar(since: &str) -> Pod {
    let mut broker = container(json!({"running": {}}));
    let mut sidecar = container(json!({"running": {"startedAt": since}}));
    broker["ready"] = json!(true);
    sidecar["name"] = json!("agent");
    let mut unready = pod(broker);
    unready.status.as_mut().unwrap().init_container_statuses =
        serde_json::from_value(json!([sidecar])).unwrap();
    unready
}

#[test]
fn sidecars_that_empty_the_bootstrap_service_make_the_cluster_unavailable() {
    let status = |unready: i32, since: &str| {
        let mut scenario = three(&[0, 1, 2]);
        for id in 0..unready {
            scenario.facts.pods.insert(format!("demo-main-{id}"), with_unready_sidecar(since));
        }
        scenario.status()
    };
    let (just_started, long_ago) = ("2026-01-01T11:59:50Z", "2026-01-01T11:58:00Z");
    assert_eq!(reason(&status(2, long_ago), "Available"), ("True", "Available"));
    assert_eq!(reason(&status(3, just_started), "Available"), ("False", "NoEndpoints"));
    assert_eq!(reason(&status(3, just_started), "Degraded"), ("False", "AsExpected"));
    assert_eq!(reason(&status(3, long_ago), "Degraded"), ("True", "SidecarNotReady"));
}

#[test]
fn what_the_scheduler_retries_by_itself_needs_no_action() {
    for (why, message) in [
        ("SchedulerError", "running PreBind plugin \"VolumeBinding\": the object has been modified"),
        ("SchedulingGated", "Scheduling is blocked due to non-empty scheduling gates"),
        ("Unschedulable", "0/3 nodes are available: persistentvolumeclaim \"data-demo-main-0\" not found."),
    ] {
        let mut scenario = Scenario { now: at("2026-01-01T00:00:05Z"), ..Scenario::not_running(json!({})) };
        let pending = json!({"phase": "Pending", "conditions": [
            {"type": "PodScheduled", "status": "False", "reason": why, "message": message}]});
        scenario.facts.pods.get_mut("demo-main-0").unwrap().status = serde_json::from_value(pending).unwrap();
        let status = scenario.status();
        assert_eq!(reason(&status, "Degraded"), ("False", "AsExpected"), "{why}");
        assert_eq!(reason(&status, "Ready"), ("False", "Starting"), "{why}");
        assert!(condition(&status, "Ready").2.contains(message));

        scenario.now = at("2026-01-01T00:02:00Z");
        assert_eq!(reason(&scenario.status(), "Degraded").0 == "True", why == "Unschedulable", "{why}");
    }
}

#[test]
fn without_a_quorum_neither_a_controller_nor_partitions_are_reported() {
    let reported = |responding: &[i32]| {
        let brokers = three(responding).status().brokers;
        (brokers[1].quorum.clone().unwrap(), brokers.iter().filter_map(|b| b.under_replicated).count())
    };
    assert_eq!(reported(&[0, 1]), ("controller".to_string(), 2));
    assert_eq!(reported(&[0, 2]), ("voter".to_string(), 2));
    assert_eq!(reported(&[0]), ("voter".to_string(), 0));
    assert_eq!(reported(&[1]), ("voter".to_string(), 0));
}

#[test]
fn an_ignored_restore_needs_action() {
    let mut scenario = Scenario { cluster: tiered(json!({"restoreFrom": "old"})), ..healthy() };
    let status = scenario.status();
    assert_eq!(reason(&status, "Ready"), ("True", "Ready"));
    assert_eq!(reason(&status, "Degraded"), ("True", "RestoreIgnored"));
    assert!(condition(&status, "Restored").2.contains("the volumes already have data"));
    (scenario.cluster.status, scenario.cluster.spec.restore_from) = (Some(status), None);
    let status = scenario.status();
    assert_eq!(reason(&status, "Degraded"), ("False", "AsExpected"));
    assert!(status.conditions.iter().all(|condition| condition.type_ != "Restored"));
}

#[test]
fn a_tier_that_is_being_added_needs_no_action() {
    let status = Scenario { cluster: tiered(json!({})), ..healthy() }.status();
    assert_eq!(reason(&status, "ConfigApplied"), ("False", "Rolling"));
    assert_eq!(reason(&status, "Degraded"), ("False", "AsExpected"));
}

#[test]
fn records_in_a_tier_that_the_spec_lacks_need_action() {
    let topics = json!({"topics": [
        {"name": "__consumer_offsets", "sizeBytes": 9}, {"name": "empty", "sizeBytes": 0}, {"name": "events", "sizeBytes": 9},
    ]});
    let topics = serde_json::from_value::<admin::TierStatus>(topics).unwrap().topics_with_records();
    assert_eq!(topics, ["events"]);
    let mut scenario = healthy();
    scenario.facts.topics_in_tier = Some(Ok(topics));
    scenario.blocker = tier::guard::blocker(&scenario.cluster, "s3://bucket", &scenario.facts);
    scenario.live = live::Outcome::NotAttempted;
    assert_eq!(reason(&scenario.status(), "Degraded"), ("True", "TierInUse"));
    assert_eq!(reason(&scenario.status(), "ConfigApplied"), ("False", "TierInUse"));

    scenario.blocker = None;
    let report = admin::TierReport { size_bytes: 18, ..admin::TierReport::default() };
    scenario.facts.answers.get_mut(&0).unwrap().identity.as_mut().unwrap().tier = Some(report);
    assert_eq!(reason(&scenario.status(), "Degraded"), ("True", "TierMissing"));
    scenario.facts.topics_in_tier = Some(Ok(vec![]));
    assert_eq!(reason(&scenario.status(), "Degraded"), ("False", "AsExpected"));
    assert!(scenario.status().conditions.iter().all(|condition| condition.type_ != "TierHealthy"));
}

#[test]
fn a_broker_is_judged_as_the_commands_judge_it() {
    use chronik_logic_data::health::Condition;
    use chronik_logic_data::metadata::Impairment::{Outdated, Stalled};

    let well = Condition::default();
    for (condition, fault, degraded) in [
        (Condition { is_drained: true, ..well }, Fault::Drained, None),
        (Condition { impairment: Some(Stalled), ..well }, Fault::Impaired(Stalled), Some("BrokerImpaired")),
        (Condition { impairment: Some(Outdated), ..well }, Fault::Impaired(Outdated), Some("BrokerImpaired")),
        (Condition { fenced_partitions: 2, ..well }, Fault::FencedPartitions(2), Some("RecordsLost")),
    ] {
        let mut scenario = healthy();
        scenario.facts.answers.get_mut(&0).unwrap().cluster.as_mut().unwrap().condition = condition;
        let status = scenario.status();

        assert_eq!(status.brokers[0].message, Some(fault.describe(0)));
        let found = status.conditions.iter().find(|c| c.type_ == "Degraded" && c.status == "True");
        assert_eq!(found.map(|c| c.reason.as_str()), degraded);
        assert_eq!(conditions::is_true(&status.conditions, "Available"), condition.fenced_partitions == 0);
    }
}
