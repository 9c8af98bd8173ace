//! Waits that need a user in the end.

use k8s_openapi::jiff::SignedDuration;

use super::*;

impl Scenario {
    /// The status of a reconciliation that many minutes after the last one.
    fn after(&mut self, minutes: i64) -> ChronikClusterStatus {
        self.now.0 += SignedDuration::from_mins(minutes);
        self.cluster.status.insert(self.status()).clone()
    }
}

fn creating() -> Scenario {
    Scenario::not_running(json!({"waiting": {"reason": "ContainerCreating"}}))
}

#[test]
fn progress_that_stands_still_is_stalled_until_it_continues() {
    let mut scenario = creating();
    scenario.after(0);
    assert_eq!(reason(&scenario.after(4), "Degraded"), ("False", "AsExpected"));

    let message = "broker 0 is pending: ContainerCreating; no progress since 2026-01-01T12:00:00Z";
    let stalled = scenario.after(1);
    assert_eq!(condition(&stalled, "Degraded"), ("True", "Stalled", message));
    assert_eq!(reason(&stalled, "Ready"), ("False", "Stalled"));
    assert_eq!(scenario.after(30), stalled);

    scenario.facts.pods.insert("demo-main-0".into(), pod(container(json!({"running": {}}))));
    assert_eq!(reason(&scenario.after(1), "Degraded"), ("False", "AsExpected"));
    assert_eq!(healthy().status().waiting_since, None);
}

#[test]
fn a_warning_of_kubernetes_is_quoted_without_waiting_for_the_deadline() {
    let mut scenario = creating();
    scenario.after(0);
    scenario.facts.last_warning = Some("Pod demo-main-0: FailedMount: configmap \"absent\" not found".into());
    let status = scenario.after(1);
    let (is, _, message) = condition(&status, "Degraded");
    assert!(is == "True" && message.contains("; last warning of Pod demo-main-0: FailedMount"), "{message}");
}

#[test]
fn operations_have_deadlines_that_fit_their_steps() {
    for (kind, step, minutes) in [
        (OperationKind::Roll, Step::Starting, 5),
        (OperationKind::ReplaceDisk, Step::CatchingUp, 5),
        (OperationKind::ReplaceDisk, Step::Pending, 15),
        (OperationKind::ScaleDown, Step::Decommissioning, 60),
    ] {
        let mut scenario = healthy();
        scenario.decision = Decision::Wait(Operation { kind, step, ..Operation::default() });
        scenario.after(0);
        assert_eq!(reason(&scenario.after(minutes - 1), "Degraded").0, "False", "{kind} {step}");
        assert_eq!(reason(&scenario.after(1), "Degraded"), ("True", "Stalled"), "{kind} {step}");
    }
}

#[test]
fn a_needed_disk_is_reported_once_a_drain_waits_for_it() {
    let mut scenario = healthy();
    scenario.disks_stay = Some("scratch-0: it has only one replica");
    assert_eq!(reason(&scenario.status(), "Degraded").0, "False");

    let cordoned = serde_json::from_value(json!({"spec": {"unschedulable": true}})).unwrap();
    scenario.facts.nodes.insert("n1".into(), cordoned);
    let status = scenario.status();
    let (_, reason, message) = condition(&status, "Degraded");
    assert!(reason == "DrainBlocked" && message.contains("scratch-0"), "{reason}: {message}");
}

#[test]
fn an_autoscaler_gets_five_minutes_to_add_a_node() {
    let mut scenario = creating();
    let unschedulable = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    let pending = serde_json::from_value(json!({"status": {"conditions": [unschedulable]}})).unwrap();
    scenario.facts.pods.insert("demo-main-0".into(), pending);
    scenario.facts.last_warning = Some("Pod demo-main-0: FailedScheduling: no node".into());
    let (kind, step) = (OperationKind::ReplaceDisk, Step::Starting);
    scenario.decision = Decision::Wait(Operation { kind, step, ..Operation::default() });
    assert_eq!(reason(&scenario.status(), "Degraded"), ("True", "Unschedulable"));

    scenario.cluster.spec.pools[0].storage.disposable = true;
    scenario.after(0);
    assert_eq!(reason(&scenario.after(4), "Degraded").0, "False");
    assert_eq!(reason(&scenario.after(1), "Degraded"), ("True", "Stalled"));
}

#[test]
fn a_wait_hides_no_other_operation() {
    let mut scenario = healthy();
    let operation =
        |kind, step| Operation { kind, step, blocked_by: vec!["why".into()], ..Operation::default() };
    scenario.decision = Decision::Wait(operation(OperationKind::ReplaceDisk, Step::Starting));
    scenario.other_waits = vec![operation(OperationKind::ScaleDown, Step::Pending)];
    assert!(condition(&scenario.status(), "Ready").2.ends_with("; ScaleDown of broker 0, step Pending: why"));

    scenario.other_waits = vec![operation(OperationKind::Roll, Step::Blocked)];
    assert_eq!(reason(&scenario.status(), "Degraded"), ("True", "RestartBlocked"));
}

#[test]
fn a_node_that_has_started_gets_a_minute_for_its_seccomp_profile() {
    let message = "cannot load seccomp profile \"chronik/io-uring.json\": no such file or directory";
    let mut scenario =
        Scenario::not_running(json!({"waiting": {"reason": "CreateContainerError", "message": message}}));
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": scenario.now});
    scenario
        .facts
        .nodes
        .insert("n1".into(), serde_json::from_value(json!({"status": {"conditions": [ready]}})).unwrap());
    assert_eq!(reason(&scenario.after(0), "Degraded").0, "False");
    assert_eq!(reason(&scenario.after(2), "Degraded"), ("True", "BrokerFailing"));
}

#[test]
fn a_claim_that_the_operator_has_deleted_needs_no_person() {
    let mut scenario = creating();
    let metadata =
        json!({"uid": "d", "deletionTimestamp": scenario.now, "annotations": {names::REPLACED_WITH: "d"}});
    scenario.claim(json!({"metadata": metadata, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}}));
    assert_eq!(reason(&scenario.status(), "Degraded").0, "False");
}
