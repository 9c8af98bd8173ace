//! Single decisions about restarts, and restarts from any state of the pods.

use proptest::prelude::*;

use super::*;

#[test]
fn no_operation_if_all_brokers_are_up_to_date() {
    assert_eq!(decide(&input(&[broker(0), broker(1)], &ConfigVerdict::NotNeeded)), Decision::Nothing);
}

#[test]
fn an_outdated_broker_is_restarted_if_it_is_safe() {
    let brokers = [outdated_broker(0)];
    let decision = decide(&input(&brokers, &ConfigVerdict::Valid));
    let delete = deleted(&decision);
    assert_eq!((delete.uid.as_str(), delete.cause), ("uid-0-old", Cause::Config));
    assert_eq!((delete.operation.kind, delete.operation.step), (OperationKind::Roll, Step::Stopping));

    let mut other_image = brokers.clone();
    other_image[0].wanted.as_mut().unwrap().image = "j".into();
    // A broker with the old image cannot check the configuration for the new one.
    let config_verdict = ConfigVerdict::Unknown("not checked".into());
    assert_eq!(deleted(&decide(&input(&other_image, &config_verdict))).cause, Cause::Image);
}

#[test]
fn an_invalid_or_unchecked_configuration_restarts_no_broker() {
    let brokers = [outdated_broker(0)];
    let decision = decide(&input(&brokers, &ConfigVerdict::Invalid(vec!["num.partitions: no".into()])));
    assert_eq!(waited(&decision).blocked_by, ["num.partitions: no"]);
    let decision = decide(&input(&brokers, &ConfigVerdict::Unknown("timeout".into())));
    assert!(waited(&decision).blocked_by[0].contains("timeout"));
}

#[test]
fn the_brokers_safety_check_is_respected() {
    let partition = PartitionReason { topic: "t".into(), partition: 3, reason: "would go offline".into() };
    let with = |answer| [Broker { pre_restart: answer, ..outdated_broker(0) }];
    let blocked = SafetyCheck { safe: false, blocking: vec![partition.clone()], blocking_count: 7, ..safe() };
    let brokers = with(Some(Ok(blocked)));
    let decision = decide(&input(&brokers, &ConfigVerdict::Valid));
    assert_eq!(waited(&decision).blocked_by, ["t-3: would go offline", "and 6 more"]);

    let brokers = with(Some(Err("no route".into())));
    assert_eq!(waited(&decide(&input(&brokers, &ConfigVerdict::Valid))).blocked_by, ["no route"]);
    let brokers = with(None);
    assert!(waited(&decide(&input(&brokers, &ConfigVerdict::Valid))).blocked_by[0].contains("broker 0"));
    let brokers = with(Some(Ok(SafetyCheck::default())));
    assert!(!waited(&decide(&input(&brokers, &ConfigVerdict::Valid))).blocked_by.is_empty());

    let unavoidable = SafetyCheck { unavoidable: vec![partition], unavoidable_count: 1, ..safe() };
    let brokers = with(Some(Ok(unavoidable)));
    let decision = decide(&input(&brokers, &ConfigVerdict::Valid));
    assert_eq!(deleted(&decision).unavoidable, ["t-3: would go offline"]);
    let wait = Input { unavoidable: Unavoidable::Wait, ..input(&brokers, &ConfigVerdict::Valid) };
    assert!(waited(&decide(&wait)).blocked_by[0].contains("rollout.unavoidable"));
}

#[test]
fn a_corrected_spec_repairs_a_cluster_whose_brokers_are_all_down() {
    let failing = |id| {
        let mut broken = outdated_broker(id);
        let pod = broken.pod.as_mut().unwrap();
        (pod.ready, pod.not_running) = (false, Some(NotRunning::Image("ErrImagePull: no".into())));
        Broker { pre_restart: None, post_restart: None, ..broken }
    };
    let brokers = [failing(0), failing(1)];
    let decision = decide(&input(&brokers, &ConfigVerdict::Unknown("no broker responds".into())));
    let delete = deleted(&decision);
    assert_eq!((delete.pod.as_str(), delete.cause), ("demo-main-0", Cause::Broken));
    assert!(delete.why.contains("ErrImagePull"));
    assert_eq!(delete.operation.kind, OperationKind::Recreate);
    // The first broker already has the new pod. It is not ready, but that does not block the second one.
    let mut fresh = broker(0);
    fresh.pod.as_mut().unwrap().ready = false;
    let brokers = [fresh, failing(1)];
    assert_eq!(deleted(&decide(&input(&brokers, &ConfigVerdict::NotNeeded))).pod, "demo-main-1");
}

#[test]
fn a_failing_sidecar_stops_a_rollout_and_its_repair_is_a_safe_restart() {
    let failing = |mut broker: Broker| {
        broker.pod.as_mut().unwrap().unready_sidecar = Some(NotRunning::Failing("container a: no".into()));
        broker
    };
    let brokers = [failing(broker(0)), outdated_broker(1)];
    let decision = decide(&input(&brokers, &ConfigVerdict::Valid));
    assert_eq!(waited(&decision).blocked_by, ["pod demo-main-0: container a: no"]);

    let mut brokers = [outdated_broker(0), failing(outdated_broker(1))];
    let decision = decide(&input(&brokers, &ConfigVerdict::Valid));
    assert_eq!((deleted(&decision).pod.as_str(), deleted(&decision).cause), ("demo-main-1", Cause::Config));
    brokers[1].pre_restart = Some(Err("no route".into()));
    assert_eq!(waited(&decide(&input(&brokers, &ConfigVerdict::Valid))).blocked_by, ["no route"]);
}

#[test]
fn a_broker_without_an_address_is_replaced_at_once() {
    let mut broken = outdated_broker(0);
    let pod = broken.pod.as_mut().unwrap();
    (pod.ready, pod.placed) = (false, false);
    broken.pre_restart = None;
    assert_eq!(deleted(&decide(&input(&[broken], &ConfigVerdict::NotNeeded))).cause, Cause::Broken);
}

#[test]
fn a_broker_in_log_recovery_is_not_interrupted() {
    let mut starting = outdated_broker(0);
    starting.pod.as_mut().unwrap().ready = false;
    starting.pre_restart = None;
    starting.waits_for = vec!["log-recovered: 3 of 9 GiB".into()];
    let brokers = [starting];
    let decision = decide(&input(&brokers, &ConfigVerdict::Valid));
    assert!(waited(&decision).blocked_by.contains(&"log-recovered: 3 of 9 GiB".to_string()));
}

#[test]
fn brokers_that_are_not_ready_come_first_and_the_controller_last() {
    let mut brokers = [outdated_broker(0), outdated_broker(1), outdated_broker(2)];
    brokers[0].controller = true;
    assert_eq!(deleted(&decide(&input(&brokers, &ConfigVerdict::Valid))).pod, "demo-main-1");
    brokers[2].pod.as_mut().unwrap().ready = false;
    assert_eq!(deleted(&decide(&input(&brokers, &ConfigVerdict::Valid))).pod, "demo-main-2");
}

#[test]
fn other_brokers_have_to_be_ready_and_caught_up() {
    let mut brokers = [broker(0), outdated_broker(1)];
    brokers[0].pod = None;
    let decision = decide(&input(&brokers, &ConfigVerdict::Valid));
    assert_eq!((waited(&decision).broker_id, waited(&decision).step), (1, Step::PreRestart));
    assert_eq!(waited(&decision).blocked_by, ["pod demo-main-0 does not exist yet"]);

    // A broker that was restarted by the operator also has to catch up.
    let mut brokers = [broker(0), outdated_broker(1)];
    let behind = PostRestart { caught_up: false, percent: 50.0, ..PostRestart::default() };
    brokers[0].post_restart = Some(Ok(behind));
    let last = Operation {
        kind: OperationKind::Roll,
        broker_id: 0,
        step: Step::Starting,
        started_at: Some(Time(now())),
        blocked_by: vec![],
    };
    let after = Input { last: Some(&last), ..input(&brokers, &ConfigVerdict::Valid) };
    let decision = decide(&after);
    assert_eq!((waited(&decision).broker_id, waited(&decision).step), (0, Step::CatchingUp));
    assert_eq!(waited(&decision).started_at, last.started_at);
}

#[test]
fn a_restart_request_replaces_only_older_pods() {
    let at =
        |time: &str| Restart { requested_at: Time(time.parse().unwrap()), broker_ids: vec![], force: false };
    let brokers = [broker(0)];
    let ask = |restart: &Restart| {
        decide(&Input { restart: Some(restart), ..input(&brokers, &ConfigVerdict::NotNeeded) })
    };
    let due = at("2026-01-01T11:30:00Z");
    let decision = ask(&due);
    assert_eq!(deleted(&decision).cause, Cause::Requested);
    assert_eq!(deleted(&decision).operation.kind, OperationKind::Restart);
    assert_eq!(ask(&at("2026-01-01T10:00:00Z")), Decision::Nothing);
    // A request for a future time has no effect yet.
    assert_eq!(ask(&at("2026-01-01T13:00:00Z")), Decision::Nothing);
    assert_eq!(ask(&Restart { broker_ids: vec![5], ..due.clone() }), Decision::Nothing);
}

#[test]
fn force_overrides_the_safety_check_for_requested_restarts_only() {
    let mut blocked = broker(0);
    blocked.pre_restart = Some(Err("no answer".into()));
    let brokers = [blocked.clone()];
    let restart = Restart {
        requested_at: Time("2026-01-01T11:30:00Z".parse().unwrap()),
        broker_ids: vec![0],
        force: true,
    };
    let forced = Input { restart: Some(&restart), ..input(&brokers, &ConfigVerdict::NotNeeded) };
    assert!(deleted(&decide(&forced)).forced);
    let other = Restart { broker_ids: vec![1], ..restart };
    let mut outdated = outdated_broker(0);
    outdated.pre_restart = blocked.pre_restart;
    let brokers = [outdated];
    let not_requested = Input { restart: Some(&other), ..input(&brokers, &ConfigVerdict::Valid) };
    assert_eq!(waited(&decide(&not_requested)).blocked_by, ["no answer"]);
}

/// Whatever asks for a new pod: a running one is worth more than one that Kubernetes does not create.
#[test]
fn a_pod_is_kept_if_kubernetes_would_not_create_the_next_one() {
    let refused = Some("no PriorityClass with name high was found".to_string());
    let restart = Restart {
        requested_at: Time("2026-01-01T11:30:00Z".parse().unwrap()),
        broker_ids: vec![],
        force: true,
    };
    let mut failing = outdated_broker(0);
    failing.pod.as_mut().unwrap().not_running = Some(NotRunning::Image("ErrImagePull: no".into()));
    for broker in [broker(0), outdated_broker(0), failing] {
        let brokers = [Broker { refused: refused.clone(), ..broker }];
        let ask = Input { restart: Some(&restart), ..input(&brokers, &ConfigVerdict::Valid) };
        let decision = decide(&ask);
        assert_eq!(waited(&decision).blocked_by, [refused.clone().unwrap()]);
        assert_eq!(waited(&decision).step, Step::PreRestart);
        assert!(!disruptable(&brokers, &Decision::Nothing, Unavoidable::Proceed));
    }
}

#[test]
fn a_pod_whose_records_would_be_lost_is_only_deleted_by_force() {
    let why = "its claim is marked for deletion".to_string();
    let brokers = [Broker { at_risk: Some(why.clone()), ..outdated_broker(0) }];
    assert_eq!(waited(&decide(&input(&brokers, &ConfigVerdict::Valid))).blocked_by, [why]);
    assert!(!disruptable(&brokers, &Decision::Nothing, Unavoidable::Proceed));
    let restart = Restart {
        requested_at: Time("2026-01-01T11:30:00Z".parse().unwrap()),
        broker_ids: vec![],
        force: true,
    };
    let forced = Input { restart: Some(&restart), ..input(&brokers, &ConfigVerdict::Valid) };
    assert!(deleted(&decide(&forced)).forced);
}

#[test]
fn eviction_is_only_allowed_while_it_is_safe() {
    let brokers = [broker(0), broker(1)];
    assert!(disruptable(&brokers, &Decision::Nothing, Unavoidable::Proceed));
    // Partitions with one replica are unavoidably unavailable. Nodes can be drained all the same.
    let mut alone = [broker(0)];
    let partition = PartitionReason { topic: "t".into(), partition: 0, reason: String::new() };
    alone[0].pre_restart = Some(Ok(SafetyCheck { unavoidable: vec![partition.clone()], ..safe() }));
    assert!(disruptable(&alone, &Decision::Nothing, Unavoidable::Proceed));
    assert!(!disruptable(&alone, &Decision::Nothing, Unavoidable::Wait));
    assert!(disruptable(&brokers, &Decision::Nothing, Unavoidable::Wait));
    alone[0].pre_restart =
        Some(Ok(SafetyCheck { safe: false, blocking: vec![partition], ..SafetyCheck::default() }));
    assert!(!disruptable(&alone, &Decision::Nothing, Unavoidable::Proceed));
    let mut dead = [broker(0), broker(1)];
    dead[1].member.as_mut().unwrap().fenced = true;
    assert!(!disruptable(&dead, &Decision::Nothing, Unavoidable::Proceed), "its pod still looks ready");
    let mut down = [broker(0), broker(1)];
    down[1].pod.as_mut().unwrap().ready = false;
    assert!(!disruptable(&down, &Decision::Nothing, Unavoidable::Proceed));
    let in_progress = decide(&input(&[outdated_broker(0)], &ConfigVerdict::Valid));
    assert!(!disruptable(&brokers, &in_progress, Unavoidable::Proceed));
}

/// A simulated cluster that decisions are applied to: deleted pods are recreated with the new revision and become
/// ready.
#[derive(Clone, Debug)]
struct Simulation {
    brokers: Vec<Broker>,
    last: Option<Operation>,
    time: i64,
}

fn any_cluster() -> impl Strategy<Value = Simulation> {
    let broker = (any::<bool>(), any::<bool>(), any::<bool>(), 0..6u8, any::<bool>());
    proptest::collection::vec(broker, 1..5).prop_map(|brokers| {
        let brokers =
            brokers.into_iter().zip(0..).map(|((outdated, ready, placed, state, controller), id)| {
                let mut b = if outdated { outdated_broker(id) } else { self::broker(id) };
                b.controller = controller;
                let pod = b.pod.as_mut().unwrap();
                pod.ready = ready;
                pod.placed = placed || ready;
                match state {
                    0 => (pod.ready, pod.terminating) = (false, true),
                    1 => {
                        (pod.ready, pod.not_running) =
                            (false, Some(NotRunning::Failing("exit status 1".into())));
                        b.pre_restart = None;
                    }
                    2 => b.pod = None,
                    _ => (),
                }
                b
            });
        Simulation { brokers: brokers.collect(), last: None, time: 0 }
    })
}

impl Simulation {
    fn decide(&self) -> Decision {
        let config_verdict = ConfigVerdict::Valid;
        let now = now() + SignedDuration::from_secs(self.time);
        decide(&Input { now, last: self.last.as_ref(), ..input(&self.brokers, &config_verdict) })
    }

    /// Applies the decision, and advances the state of all other brokers by one step.
    fn step(&mut self, decision: Decision) {
        self.time += 1;
        let mut stopped = None;
        self.last = match decision {
            Decision::Nothing => None,
            Decision::Wait(operation) | Decision::Act(_, operation) => Some(operation),
            Decision::Delete(delete) => {
                let broker = self
                    .brokers
                    .iter_mut()
                    .find(|b| b.pod.as_ref().is_some_and(|pod| pod.uid == delete.uid && !pod.terminating));
                let broker = broker.expect("only an existing pod is deleted");
                let pod = broker.pod.as_mut().unwrap();
                (pod.terminating, pod.ready) = (true, false);
                stopped = Some(broker.id);
                Some(delete.operation)
            }
        };
        for broker in self.brokers.iter_mut().filter(|b| Some(b.id) != stopped) {
            match &mut broker.pod {
                Some(pod) if pod.terminating => broker.pod = None,
                Some(pod) if pod.revision.as_deref() == Some("new") => {
                    (pod.ready, pod.placed, pod.not_running) = (true, true, None);
                    broker.pre_restart = Some(Ok(safe()));
                }
                // An outdated broker that is starting becomes ready; one that fails does not.
                Some(pod) if pod.not_running.is_none() => (pod.ready, pod.placed) = (true, true),
                Some(_) => (),
                None => {
                    let mut fresh = pod(broker.id, "new");
                    fresh.ready = false;
                    fresh.placed = false;
                    fresh.created = Some(now() + SignedDuration::from_secs(self.time));
                    broker.pod = Some(fresh);
                }
            }
        }
    }
}

proptest! {
    /// From any initial state, all pods are replaced in a number of steps that is bounded by the number of brokers.
    /// Until then, each decision either deletes a pod or says what it is waiting for.
    #[test]
    fn rolling_terminates_and_waiting_has_a_reason(mut cluster in any_cluster()) {
        for _ in 0..(cluster.brokers.len() * 6 + 10) {
            let decision = cluster.decide();
            if let Decision::Wait(operation) = &decision {
                prop_assert!(!operation.blocked_by.is_empty());
            }
            cluster.step(decision);
        }
        prop_assert_eq!(cluster.decide(), Decision::Nothing);
        prop_assert!(cluster.brokers.iter().all(|b| b.pod.as_ref().unwrap().revision.as_deref() == Some("new")));
    }

    /// A running broker is only stopped while all others are ready.
    #[test]
    fn never_stops_two_brokers_at_once(mut cluster in any_cluster()) {
        for _ in 0..(cluster.brokers.len() * 6 + 10) {
            let decision = cluster.decide();
            if let Decision::Delete(delete) = &decision {
                let others = || cluster.brokers.iter().filter(|b| b.pod_name != delete.pod);
                if delete.cause != Cause::Broken {
                    prop_assert!(cluster.brokers.iter().all(|b| b.pod.as_ref().is_none_or(|pod| !pod.terminating)));
                    let due = |b: &Broker| b.pod.as_ref().is_some_and(|p| p.revision.as_deref() == Some("old"));
                    prop_assert!(others().all(|b| due(b) || b.pod.as_ref().is_some_and(|pod| pod.ready)));
                }
            }
            cluster.step(decision);
        }
    }

    /// The same facts lead to the same decision, also after it has been recorded in the status.
    #[test]
    fn decisions_are_idempotent(cluster in any_cluster()) {
        let decision = cluster.decide();
        prop_assert_eq!(&cluster.decide(), &decision);
        let mut recorded = cluster.clone();
        recorded.last = match &decision {
            Decision::Wait(operation) => Some(operation.clone()),
            _ => None,
        };
        prop_assert_eq!(recorded.decide(), decision);
    }
}
