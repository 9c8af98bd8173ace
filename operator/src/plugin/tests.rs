use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::cluster::names::PEER_TLS;
use crate::crd::{ChronikCluster, ChronikClusterStatus, ChronikTopic, conditions};

fn from<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn time(second: i64) -> Value {
    json!(at(second).to_string())
}

fn status_of(cluster: &mut ChronikCluster) -> &mut ChronikClusterStatus {
    cluster.status.as_mut().unwrap()
}

fn set(cluster: &mut ChronikCluster, second: i64, kind: &str, is: bool) {
    conditions::set(&mut status_of(cluster).conditions, &from(time(second)), None, kind, is, "Why", "text");
}

/// Three healthy brokers with the ids 10 to 12.
fn cluster() -> ChronikCluster {
    let brokers = [(10, "controller"), (11, "voter"), (12, "voter")].map(|(id, quorum)| {
        json!({"id": id, "pod": format!("c-main-{id}"), "phase": "Ready", "quorum": quorum, "partitions": 7, "underReplicated": 0})
    });
    let storage = json!({"size": "1Gi", "walVolume": {"size": "1Gi"}});
    let mut cluster = from(json!({
        "metadata": {"name": "c", "generation": 4},
        "spec": {
            "pools": [{"name": "main", "firstBrokerId": 10, "replicas": 3, "storage": storage}],
            "config": {"default.replication.factor": 3, "min.insync.replicas": 2},
        },
        "status": {"observedGeneration": 4, "ready": "3/3", "brokers": brokers},
    }));
    set(&mut cluster, 0, "Ready", true);
    set(&mut cluster, 0, "Degraded", false);
    cluster
}

fn blocked() -> ChronikCluster {
    let mut cluster = cluster();
    let operation = json!({"type": "Restart", "brokerId": 11, "step": "Blocked", "startedAt": time(100), "blockedBy": ["a-0"]});
    status_of(&mut cluster).operation = from(operation);
    set(&mut cluster, 100, "Ready", false);
    cluster
}

fn topic(name: &str, cluster: &str, wanted: Option<i32>, actual: i32) -> ChronikTopic {
    let spec = json!({"clusterRef": {"name": cluster}, "replicas": wanted});
    from(json!({"metadata": {"name": name}, "spec": spec, "status": {"replicas": actual}}))
}

#[test]
fn options_may_stand_before_or_after_the_command() {
    for line in ["plugin -n x status c", "plugin status c -n x"] {
        let Command::Status(target) = Cli::try_parse_from(line.split(' ')).unwrap().command else {
            panic!("{line}")
        };
        assert_eq!(target.connection.namespace.as_deref(), Some("x"));
    }
}

#[test]
fn a_healthy_cluster_shows_no_conditions() {
    let expected = "\
Cluster c: 3/3 brokers ready, 0 partitions under-replicated

BROKER  POD        PHASE  QUORUM      PARTITIONS  NODE  RACK  WAL  VERSION         VOLUMES
10      c-main-10  Ready  controller  7           -     -     -    0.2.0+1a2b3c4d  local,network
11      c-main-11  Ready  voter       7           -     -     -    0.1.0           -
12      c-main-12  Ready  voter       7           -     -     -    -               -

The cluster is ready, and waits for nothing.
";
    let mut cluster = cluster();
    let brokers = &mut status_of(&mut cluster).brokers;
    (brokers[0].version, brokers[0].commit) = (Some("0.2.0".into()), Some("1a2b3c4d".into()));
    brokers[1].version = Some("0.1.0".into());
    assert_eq!(show::status(&cluster, &[(10, "local,network".into())].into(), at(0)), expected);
}

#[test]
fn why_names_everything_that_is_awaited() {
    let mut cluster = blocked();
    set(&mut cluster, 100, "Degraded", true);
    status_of(&mut cluster).brokers[2] =
        from(json!({"id": 12, "pod": "", "phase": "Pending", "message": "no node", "nodeLostAt": time(370)}));
    cluster.metadata.generation = Some(5);
    let expected = "\
Restart of broker 11: Blocked, begun 5m ago
  waiting: a-0
Ready=False (Why), Degraded=True (Why): text
Broker 12 is Pending: no node
The node of broker 12 was lost 30s ago
Waiting for the operator to read the spec.
";
    assert_eq!(show::why(&cluster, at(400)), expected);
    assert!(show::outdated(&cluster).unwrap().contains("generation 4 of 5"));
}

#[test]
fn the_default_status_is_no_report() {
    let mut cluster = blocked();
    cluster.status = serde_json::from_value(json!({"observedGeneration": -1})).unwrap();
    assert!(show::outdated(&cluster).unwrap().starts_with("the operator has not reported"));
    assert_eq!(show::status(&cluster, &Default::default(), at(0)), "The cluster has no status yet.\n");
}

#[test]
fn conditions_do_not_repeat_the_operation() {
    let mut cluster = blocked();
    set(&mut cluster, 100, "Progressing", true);
    assert_eq!(show::conditions(status_of(&mut cluster)), "");
}

#[test]
fn events_count_from_their_last_repetition() {
    let event = |second| json!({"metadata": {}, "involvedObject": {}, "eventTime": time(second), "reason": format!("E{second}")});
    let mut events: Vec<Value> = (0..12).map(event).collect();
    events[0]["series"] = json!({"lastObservedTime": time(20)});
    let text = show::events(from(json!(events)), at(20));
    let reasons: Vec<&str> = text.split(' ').filter(|word| word.starts_with('E')).collect();
    assert_eq!(reasons.join(" "), "E3 E4 E5 E6 E7 E8 E9 E10 E11 E0");
}

#[test]
fn the_lease_is_free_unknown_or_held() {
    let mut cluster = cluster();
    assert!(show::lease(&cluster, at(9)).starts_with("Nobody"));
    status_of(&mut cluster).brokers.clear();
    assert!(show::lease(&cluster, at(9)).contains("not known"));
    status_of(&mut cluster).lease = from(json!({"holder": "roll-7", "renewedAt": time(2)}));
    assert_eq!(show::lease(&cluster, at(9)), "roll-7 holds the disruption lease, renewed 7s ago.\n");
}

#[test]
fn only_the_named_or_the_only_cluster_is_chosen() {
    let choose =
        |count, name| api::choose(vec![cluster(); count], name, "n").map_err(|error| error.to_string());
    assert!(choose(1, None).is_ok());
    assert!(choose(1, Some("d")).unwrap_err().contains("no cluster d, only: c"));
    assert!(choose(2, None).unwrap_err().contains("several"));
    assert!(choose(0, None).unwrap_err().contains("use -n"));
}

#[test]
fn errors_name_the_next_step() {
    let explain = |status| api::explain(kube::Error::Api(from(status))).to_string();
    assert!(explain(json!({"code": 404})).contains("install the chart"));
    assert_eq!(explain(json!({"code": 404, "message": "gone", "details": {"name": "c"}})), "gone");
    assert!(explain(json!({"code": 403, "message": "User u cannot get"})).contains("role `view`"));
}

#[test]
fn a_restart_inherits_nothing_from_the_last() {
    let mut cluster = cluster();
    cluster.spec.restart = from(json!({"requestedAt": time(1), "force": true, "brokerIds": [10]}));
    let whole = json!([{"op": "add", "path": "/spec/restart", "value": {"requestedAt": time(5)}}]);
    assert_eq!(restart::request(&cluster, &[], false, at(5)).unwrap(), whole);
    let unknown = restart::request(&cluster, &[10, 2], false, at(5)).unwrap_err();
    assert_eq!(unknown.to_string(), "the cluster has no broker 2, only: 10, 11, 12");
}

#[test]
fn a_restart_is_done_only_after_the_operator_has_worked() {
    let done = |cluster: &ChronikCluster| restart::progress(cluster, at(100)).is_none();
    assert!(!done(&cluster()));
    let mut cluster = blocked();
    assert!(!done(&cluster));
    status_of(&mut cluster).operation = None;
    assert!(!done(&cluster));
    set(&mut cluster, 130, "Ready", true);
    assert!(done(&cluster));
    status_of(&mut cluster).operation = from(json!({"type": "Roll", "brokerId": 10, "step": "Scheduled"}));
    assert!(done(&cluster));
    cluster.metadata.generation = Some(5);
    assert!(!done(&cluster));
}

#[test]
fn shrinking_names_what_is_deleted_and_what_needs_more_brokers() {
    let topics = [
        topic("a", "c", Some(3), 1),
        topic("b", "c", None, 3),
        topic("lowered", "c", Some(2), 3),
        topic("foreign", "d", Some(3), 3),
    ];
    let plan = scale::plan(&cluster(), &topics, None, 2).unwrap().unwrap();
    let expected = "\
Pool main of cluster c: 3 -> 2 brokers

LEAVES  POD        PARTITIONS  QUORUM  CLAIMS TO BE DELETED
12      c-main-12  7           voter   data-c-main-12, wal-c-main-12

Brokers that will share the partitions: 2
  too few for default.replication.factor, which needs 3
  too few for ChronikTopic a, which needs 3
  too few for ChronikTopic b, which needs 3
Brokers that will be able to vote: 2 (voters now: 10, 11, 12)
  with fewer than 3, the metadata quorum stops when one voter fails
The replicas and the vote of each leaving broker move to other brokers before its claims are deleted.
";
    assert_eq!((plan.text.as_str(), plan.blocked), (expected, true));
}

#[test]
fn other_pools_count_by_their_roles_and_growing_is_never_blocked() {
    for (role, blocked) in [("broker", false), ("controller", true)] {
        let mut cluster = cluster();
        cluster
            .spec
            .pools
            .insert(0, from(json!({"name": "more", "roles": [role], "storage": {"size": "1Gi"}})));
        let plan = scale::plan(&cluster, &[], Some("main"), 2).unwrap().unwrap();
        assert_eq!((plan.blocked, &plan.patch[1]["path"]), (blocked, &json!("/spec/pools/1/replicas")));
        assert!(scale::plan(&cluster, &[], None, 2).is_err());
    }
    let plan = scale::plan(&cluster(), &[topic("a", "c", Some(5), 3)], None, 4).unwrap().unwrap();
    assert!(!plan.blocked && plan.text.contains("c-main-13"), "{plan:?}");
    assert!(scale::plan(&cluster(), &[], None, 3).unwrap().is_none());
    assert!(scale::plan(&cluster(), &[], Some("other"), 4).is_err());
}

/// The pod of a broker, with a listener for clients outside before the internal one.
fn pod(id: i32, ready: &str, annotations: Value) -> Pod {
    let ports =
        json!([{"name": "outside", "containerPort": 9094}, {"name": "internal", "containerPort": 9093}]);
    from(json!({
        "metadata": {"name": format!("c-main-{id}"), "annotations": annotations},
        "spec": {"containers": [{"name": "broker", "ports": ports}]},
        "status": {"conditions": [{"type": "Ready", "status": ready}]},
    }))
}

fn exec_line(cluster: &ChronikCluster, pods: &[Pod], line: &str) -> Result<String> {
    let Command::Rebalance(args) = Cli::try_parse_from(line.split(' '))?.command else { panic!("{line}") };
    Ok(rebalance::exec_arguments(cluster, pods, &args)?.join(" "))
}

#[test]
fn rebalance_runs_in_a_ready_broker_as_that_pod_is_configured() {
    let mut cluster = cluster();
    cluster.metadata.namespace = Some("shop".into());
    status_of(&mut cluster).brokers[1].phase = "Unreachable".into();
    let pods = [pod(10, "False", json!({})), pod(11, "True", json!({})), pod(12, "True", json!({}))];
    assert_eq!(
        exec_line(&cluster, &pods, "plugin rebalance c --execute --include-manual").unwrap(),
        "exec c-main-12 --namespace=shop --container=broker -- chronik cluster rebalance \
         --token-file=/etc/chronik/admin/token --admin=localhost:9644 --bootstrap=localhost:9093 --execute --include-manual"
    );
    let secured = [pod(10, "True", json!({PEER_TLS: "required"}))];
    let line = exec_line(&cluster, &secured, "plugin rebalance --stop").unwrap();
    let end = "--admin=https://localhost:9644 --bootstrap=localhost:9646 \
               --command-config=/etc/chronik/certificates/operator.properties --stop";
    assert!(line.ends_with(end), "{line}");
    let none = exec_line(&cluster, &pods[..1], "plugin rebalance").unwrap_err();
    assert!(none.to_string().contains("no broker is ready"), "{none}");
    assert!(exec_line(&cluster, &pods, "plugin rebalance --stop --execute").is_err());
}

#[test]
fn stopping_ends_automatic_moves_and_waits_for_the_operator() {
    let mut cluster = cluster();
    for balance in [Value::Null, json!("Disabled"), json!("Advise")] {
        cluster.spec.balance = from(balance);
        assert_eq!(rebalance::stop_patch(&cluster), None);
    }
    cluster.spec.balance = from(json!("Auto"));
    let patch = json!([{"op": "add", "path": "/spec/balance", "value": "Advise"}]);
    assert_eq!(rebalance::stop_patch(&cluster), Some(patch));
    assert!(rebalance::is_stop_noticed(&cluster));
    let mut changed = cluster.clone();
    changed.metadata.generation = Some(5);
    status_of(&mut cluster).operation =
        from(json!({"type": "ScaleUp", "brokerId": 12, "step": "Rebalancing"}));
    assert!(!rebalance::is_stop_noticed(&changed) && !rebalance::is_stop_noticed(&cluster));
}

#[test]
fn without_a_quorum_the_state_of_the_partitions_is_unknown() {
    let mut cluster = cluster();
    status_of(&mut cluster).brokers.iter_mut().for_each(|broker| broker.under_replicated = None);
    assert!(
        show::status(&cluster, &Default::default(), at(0))
            .starts_with("Cluster c: 3/3 brokers ready, state of the partitions unknown")
    );
    assert!(show::lease(&cluster, at(0)).contains("not known"));
}

#[test]
fn a_recovery_begins_only_without_a_quorum_and_with_nodes_that_are_given_up() {
    let mut cluster = cluster();
    let inspected = |cluster: &ChronikCluster, lost: &[i32]| match recover::to_inspect(cluster, lost) {
        Ok(brokers) => output::list(brokers.iter().map(|broker| broker.id)),
        Err(why) => why.to_string(),
    };
    assert!(inspected(&cluster, &[11]).contains("broker 10 is its controller"));
    for broker in &mut status_of(&mut cluster).brokers {
        (broker.quorum, broker.disk_uuid) = (None, Some("disk".into()));
    }
    assert!(inspected(&cluster, &[]).starts_with("no node is lost"));
    assert!(inspected(&cluster, &[7]).contains("no broker 7"));
    assert_eq!(inspected(&cluster, &[11, 12]), "10, 11, 12");
    for broker in &mut status_of(&mut cluster).brokers[..2] {
        (broker.phase, broker.node) = ("Unreachable".into(), Some(format!("n{}", broker.id)));
    }
    status_of(&mut cluster).brokers[0].node_lost_at = from(time(0));
    assert!(inspected(&cluster, &[]).contains("kubectl taint node n11"));
    status_of(&mut cluster).brokers[1].node_lost_at = from(time(0));
    assert_eq!(inspected(&cluster, &[]), "12");

    for reason in ["InvalidConfig", "StorageClassMissing", "RoutesUnavailable"] {
        let ready = json!({"type": "Ready", "status": "False", "reason": reason, "message": "why", "lastTransitionTime": time(0)});
        status_of(&mut cluster).conditions = vec![from(ready)];
        assert!(inspected(&cluster, &[]).ends_with("correct this first: why"), "{reason}");
    }
}

#[test]
fn the_listener_for_this_machine_is_as_secure_as_the_internal_one() {
    let mut cluster = cluster();
    let secured = json!({"name": "internal", "port": 9094, "tls": {"secretName": "own"}, "authentication": {"type": "tls"}});
    cluster.spec.listeners = from(json!([secured]));
    assert_eq!(forward::existing_listener(&cluster), None);

    let listener = forward::new_listener(&cluster).unwrap();
    assert_eq!((listener.port, &listener.tls), (9095, &Some(Default::default())));
    assert_eq!(listener.authentication, cluster.spec.listeners[0].authentication);
    let forwards = forward::forwards(&cluster, &listener).unwrap();
    let ports: Vec<_> = forwards.iter().map(|forward| (&*forward.pod, forward.local_port)).collect();
    assert_eq!(ports, [("c-main-10", 19092), ("c-main-11", 19093), ("c-main-12", 19094)]);

    cluster.spec.listeners.push(listener.clone());
    assert_eq!(forward::existing_listener(&cluster), Some(&listener));
}
