//! Single decisions that depend on the spec's policies, and what they tell the user.

use super::*;
use crate::crd::cluster::Window;

fn with_lease(brokers: &[Broker]) -> Input<'_> {
    Input { lease: Lease::Ours(1), ..input(brokers, &ConfigVerdict::Valid) }
}

fn action(input: &Input<'_>) -> (i32, Action) {
    match decide(input) {
        Decision::Act(action, operation) => (operation.broker_id, action),
        other => panic!("no action: {other:?}"),
    }
}

#[track_caller]
fn assert_waits(input: &Input<'_>, step: Step, words: &str) {
    let decision = decide(input);
    assert!(
        waited(&decision).step == step && waited(&decision).blocked_by[0].contains(words),
        "{decision:?}"
    );
}

#[test]
fn a_restart_takes_the_lease_drains_and_ends_the_drain() {
    let mut brokers = [outdated_broker(0), broker(1), broker(2)];
    assert_waits(
        &Input { lease: Lease::Taken("by-hand".into()), ..with_lease(&brokers) },
        Step::Lease,
        "by-hand",
    );
    assert_eq!(action(&Input { lease: Lease::Free, ..with_lease(&brokers) }), (0, Action::AcquireLease));
    assert_eq!(action(&with_lease(&brokers)), (0, Action::Begin(Maintenance::Drain)));
    brokers[0].member.as_mut().unwrap().draining = true;
    brokers[0].progress = Some(Ok(Progress { pending_count: 2, ..Progress::default() }));
    assert_waits(&with_lease(&brokers), Step::Draining, "2 partitions left");
    brokers[0].progress = Some(Ok(Progress { done: true, ..Progress::default() }));
    assert_eq!(deleted(&decide(&with_lease(&brokers))).pod, "demo-main-0");
    brokers[0].pod = Some(pod(0, "new"));
    assert_eq!(action(&with_lease(&brokers)), (0, Action::Undo(Maintenance::Drain)));
}

#[test]
fn a_forced_restart_needs_no_lease_but_goes_one_by_one() {
    let restart = Restart { requested_at: Time(now()), broker_ids: vec![], force: true };
    let ask = |brokers: &[Broker]| {
        decide(&Input { restart: Some(&restart), lease: Lease::Free, ..with_lease(brokers) })
    };
    assert!(deleted(&ask(&[broker(0), broker(1)])).forced);
    assert!(!ask(&[Broker { pod: None, ..broker(0) }, broker(1)]).is_step());
}

#[test]
fn changes_wait_for_the_maintenance_window_and_requests_do_not() {
    let windows = [Window { days: vec![], start: "22:00".into(), end: "23:00".into() }];
    let brokers = [outdated_broker(0), outdated_broker(1)];
    let closed = Input { windows: &windows, ..with_lease(&brokers) };
    assert_waits(&closed, Step::Scheduled, "2026-01-01T22:00:00Z");
    assert!(disruptable(&brokers, &decide(&closed), Unavoidable::Proceed) && !decide(&closed).keeps_lease());
    let restart = Restart { requested_at: Time(now()), broker_ids: vec![1], force: false };
    assert_eq!(action(&Input { restart: Some(&restart), ..closed }).0, 1);
}

#[test]
fn an_old_single_broker_is_restarted_for_those_that_join_and_the_level_is_raised() {
    let mut joining = Broker { joining: true, member: None, ..broker(1) };
    joining.pod.as_mut().unwrap().ready = false;
    assert_eq!(
        deleted(&decide(&input(&[outdated_broker(0), joining], &ConfigVerdict::Valid))).pod,
        "demo-main-0"
    );
    let brokers = [broker(0), broker(1)];
    let old = |brokers| Input { feature_level: Some(2), ..input(brokers, &ConfigVerdict::Valid) };
    assert_eq!(action(&old(&brokers)).1, Action::RaiseFeatureLevel(3));
    assert_eq!(decide(&old(&brokers[..1])), Decision::Nothing, "a single broker can still go back");
}

#[test]
fn a_cluster_does_not_shrink_below_a_replication_factor() {
    let voter = Broker { holds_partitions: false, ..broker(0) };
    let brokers = [voter, broker(1), broker(2), Broker { leaving: true, ..broker(3) }];
    assert_waits(&with_lease(&brokers), Step::Blocked, "topic orders has 3 replicas, but only 2");
}

#[test]
fn a_lost_disk_is_given_up_only_as_the_spec_allows() {
    let lost = |minutes: i64, why_no_other_node: Option<&str>| Broker {
        pod: None,
        claims: vec![Claim::default()],
        lost: Some(LostNode {
            name: "n7".into(),
            since: now() - SignedDuration::from_mins(minutes),
            why_no_other_node: why_no_other_node.map(Into::into),
        }),
        disk_loss: Some(Ok(safe())),
        ..broker(0)
    };
    let is_replaced = |input: &Input<'_>| matches!(action(input), (0, Action::ReplaceDisk { .. }));
    let brokers = [lost(10, None), broker(1)];
    assert!(is_replaced(&with_lease(&brokers)));
    assert_waits(
        &with_lease(&[lost(9, None), broker(1)]),
        Step::Pending,
        "n7 is lost; it has until 2026-01-01T12:01:00Z",
    );
    assert_waits(&with_lease(&[lost(10, Some("no node")), broker(1)]), Step::Blocked, "no node");
    assert_waits(
        &with_lease(&[Broker { disk_loss: None, ..lost(10, None) }, broker(1)]),
        Step::Pending,
        "no broker",
    );
    assert_waits(
        &with_lease(&[Broker { pod: Some(pod(0, "new")), ..lost(10, None) }, broker(1)]),
        Step::Pending,
        "has not removed pod",
    );
    let mut only_voter = brokers.clone();
    only_voter[0].member.as_mut().unwrap().voter = true;
    assert_waits(&with_lease(&only_voter), Step::Blocked, "kubectl chronik recover");
    let restarted = [lost(0, None), broker(1)];
    assert_waits(
        &Input { feature_level: None, ..with_lease(&restarted) },
        Step::Blocked,
        "kubectl chronik recover",
    );
    let recovered = [Broker { member: None, disk_loss: None, ..lost(0, None) }, broker(1)];
    assert!(is_replaced(&with_lease(&recovered)));
    assert!(!decide(&Input { has_quorum: false, ..with_lease(&recovered) }).is_step());
    let never = OnNodeLost { replace: false, ..OnNodeLost::default() };
    assert_waits(
        &Input { on_node_lost: &never, ..with_lease(&brokers) },
        Step::Blocked,
        "onNodeLost.replace",
    );
    assert_waits(&with_lease(&brokers[..1]), Step::Blocked, "allowUnreplicatedLoss");
    let allowed = OnNodeLost { allow_unreplicated_loss: true, ..OnNodeLost::default() };
    assert!(is_replaced(&Input { on_node_lost: &allowed, ..with_lease(&brokers[..1]) }));
    // A restored claim has no recorded disk, but it has records.
    let restored = [Broker { joining: true, member: None, has_disk: false, ..lost(10, None) }];
    assert_waits(
        &Input { feature_level: None, ..with_lease(&restored) },
        Step::Blocked,
        "allowUnreplicatedLoss",
    );
}

#[test]
fn votes_move_to_the_controllers_without_fewer_voters_meanwhile() {
    let mut brokers = [0, 1, 2, 3, 4].map(|id| Broker { may_vote: id < 3, ..broker(id) });
    brokers[2..].iter_mut().for_each(|b| b.member.as_mut().unwrap().voter = true);
    for (id, votes) in [(0, true), (1, true), (3, false), (4, false)] {
        assert_eq!(action(&with_lease(&brokers)), (id, Action::SetVoter(votes)));
        brokers[id as usize].member.as_mut().unwrap().voter = votes;
    }
    assert_eq!(decide(&with_lease(&brokers)), Decision::Nothing);
    assert_eq!(action(&with_lease(&brokers[1..])).1, Action::SetVoter(false), "two are worse than one");
    brokers.iter_mut().for_each(|b| b.may_vote = true);
    assert_eq!(action(&with_lease(&brokers)), (3, Action::SetVoter(true)));
}

#[test]
fn votes_move_to_a_controller_in_another_rack() {
    let mut brokers =
        [0, 1, 2, 3, 4].map(|id| Broker { may_vote: id < 4, controller: id == 1, ..broker(id) });
    for (b, rack) in brokers.iter_mut().zip(["b", "a", "a", "c", "d"]) {
        let member = b.member.as_mut().unwrap();
        (member.rack, member.voter) = (Some(rack.into()), b.id < 3);
    }
    for (id, votes) in [(3, true), (2, false)] {
        assert_eq!(action(&with_lease(&brokers)), (id, Action::SetVoter(votes)));
        brokers[id as usize].member.as_mut().unwrap().voter = votes;
    }
    assert_eq!(decide(&with_lease(&brokers)), Decision::Nothing);
}

#[test]
fn a_rack_with_three_of_five_controllers_keeps_one_vote() {
    let mut brokers = [0, 1, 2, 3, 4].map(|id| Broker { controller: id == 0, ..broker(id) });
    for (b, rack) in brokers.iter_mut().zip(["a", "a", "a", "b", "c"]) {
        let member = b.member.as_mut().unwrap();
        (member.rack, member.voter) = (Some(rack.into()), true);
    }
    for id in [1, 2] {
        assert_eq!(action(&with_lease(&brokers)), (id, Action::SetVoter(false)));
        brokers[id as usize].member.as_mut().unwrap().voter = false;
    }
    assert_eq!(decide(&with_lease(&brokers)), Decision::Nothing);
}

#[test]
fn an_old_pod_that_advertises_a_removed_listener_is_replaced() {
    let waits_for = vec!["waiting for a valid advertised-listeners in /p: there is no listener OLD".into()];
    let mut stuck = Broker { waits_for, pre_restart: None, ..outdated_broker(0) };
    stuck.pod.as_mut().unwrap().ready = false;
    assert!(deleted(&decide(&with_lease(&[stuck]))).why.contains("do not match the new listeners"));
}

#[test]
fn a_bad_change_does_not_spread_and_nothing_holds_up_its_repair() {
    let mut brokers = [broker(0), outdated_broker(1)];
    for pod in brokers.iter_mut().flat_map(|b| &mut b.pod) {
        (pod.ready, pod.not_running) = (false, Some(NotRunning::Failing("exit status 1".into())));
    }
    assert_waits(&with_lease(&brokers), Step::PreRestart, "demo-main-0: exit status 1");
    brokers[0].pod = Some(PodFacts { terminating: true, ..pod(0, "old") });
    assert_eq!(deleted(&decide(&with_lease(&brokers))).pod, "demo-main-1");
    let brokers = [Broker { no_address: Some("no load balancer".into()), ..outdated_broker(0) }];
    assert_waits(&with_lease(&brokers), Step::PreRestart, "no load balancer");
}

#[test]
fn removing_a_dead_broker_names_the_next_step() {
    let says = |brokers: &[Broker], words: &str| {
        let decision = decide(&with_lease(brokers));
        assert!(waited(&decision).blocked_by.iter().any(|why| why.contains(words)), "{decision:?}");
    };
    let mut brokers = [broker(0), broker(1), broker(2), Broker { leaving: true, ..broker(3) }];
    brokers[1].member.as_mut().unwrap().fenced = true;
    says(&brokers, "removes the highest ids, not broker 1");
    brokers[1] = broker(1);
    brokers[3].member =
        Some(ClusterBroker { fenced: true, decommissioning: true, ..ClusterBroker::default() });
    brokers[3].progress = Some(Ok(Progress { pending_count: 1, ..Progress::default() }));
    says(&brokers, "kubectl exec demo-main-0 -- chronik cluster give-up --broker 3");
    brokers[3].progress = Some(Ok(Progress { done: true, ..Progress::default() }));
    (brokers[3].retired, brokers[3].is_node_down) = (true, true);
    says(&brokers, "kubectl taint node n node.kubernetes.io/out-of-service");
}

#[test]
fn a_restart_waits_for_pods_without_a_node_unless_it_makes_room_for_them() {
    let mut brokers = [outdated_broker(0), Broker { pod: None, joining: true, member: None, ..broker(1) }];
    assert!(
        waited(&decide(&with_lease(&brokers)))
            .blocked_by
            .concat()
            .contains("could take the node of broker 0")
    );
    brokers[0].will_share_node = true;
    let recreated = Operation {
        kind: OperationKind::Recreate,
        broker_id: 1,
        step: Step::Starting,
        ..Operation::default()
    };
    for last in [None, Some(&recreated)] {
        assert_eq!(action(&Input { last, ..with_lease(&brokers) }), (0, Action::Begin(Maintenance::Drain)));
    }
}

#[test]
fn a_broker_that_cannot_join_gives_the_node_back_without_a_quorum() {
    let mut brokers = [Broker { displaced_by: vec![1], ..broker(0) }, Broker { joining: true, ..broker(1) }];
    brokers.iter_mut().flat_map(|b| &mut b.pod).for_each(|pod| pod.ready = false);
    let ask =
        |brokers: &[Broker]| decide(&Input { lease: Lease::Unknown("down".into()), ..with_lease(brokers) });
    assert_eq!(deleted(&ask(&brokers)).pod, "demo-main-1");
    brokers[1].pod.as_mut().unwrap().created = Some(now());
    assert!(!ask(&brokers).is_step(), "it may be about to join");
}
