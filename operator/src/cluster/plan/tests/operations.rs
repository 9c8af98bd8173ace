//! Single decisions that depend on the spec's policies, and what they tell the user.

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{BalancePlan, BrokerBalance, BrokerLoad, Goal, PlannedMove};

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
fn an_outdated_single_broker_is_restarted_for_those_that_join() {
    let mut joining = Broker { joining: true, member: None, ..broker(1) };
    joining.pod.as_mut().unwrap().ready = false;
    assert_eq!(
        deleted(&decide(&input(&[outdated_broker(0), joining], &ConfigVerdict::Valid))).pod,
        "demo-main-0"
    );
}

fn below_floor<'a>(brokers: &'a [Broker], keeps_image: bool, obstacle: Option<&str>) -> Input<'a> {
    let floor = BelowFloor { keeps_image, obstacle: Ok(obstacle.map(str::to_string)) };
    Input { floor: Some(floor), ..with_lease(brokers) }
}

#[test]
fn the_level_is_raised_to_the_floor_when_all_brokers_are_ready() {
    let mut brokers = [broker(0), broker(1), broker(2)];
    for keeps_image in [false, true] {
        let input = Input { lease: Lease::Free, ..below_floor(&brokers, keeps_image, None) };
        assert_eq!(
            action(&input).1,
            Action::RaiseFeatureLevel(chronik_logic_data::feature_level::FLOOR_LEVEL)
        );
    }
    brokers[1].pod.as_mut().unwrap().ready = false;
    assert!(!decide(&below_floor(&brokers, true, None)).is_step());
}

#[test]
fn an_obstacle_to_the_floor_blocks_the_new_image_and_no_other_restart() {
    let brokers = [broker(0), broker(1), broker(2)];
    assert_waits(&below_floor(&brokers, true, Some("of orders")), Step::Blocked, "of orders");
    assert_eq!(decide(&below_floor(&brokers, false, Some("of orders"))), Decision::Nothing);

    let brokers = [broker(0), outdated_broker(1), broker(2)];
    let decision = decide(&below_floor(&brokers, true, Some("of orders")));
    assert!(decision.is_step() && decision.operation().unwrap().broker_id == 1, "{decision:?}");
}

#[test]
fn a_cluster_does_not_shrink_below_a_replication_factor() {
    let voter = Broker { holds_partitions: false, ..broker(0) };
    let brokers = [voter, broker(1), broker(2), Broker { leaving: true, ..broker(3) }];
    assert_waits(&with_lease(&brokers), Step::Blocked, "topic orders has 3 replicas, but only 2");
}

/// Broker 3 has joined three others.
fn scaled_up(plans_used: u32) -> [Broker; 4] {
    let new = Broker { needs_share: true, plans_used, claims: vec![Claim::default()], ..broker(3) };
    [broker(0), broker(1), broker(2), new]
}

/// A plan that changes the replicas of one partition from 0 and 1 to these.
fn plan_to(replicas: [i32; 2]) -> BalancePlan {
    let (from, to) = (vec![BrokerId(0), BrokerId(1)], replicas.map(BrokerId).to_vec());
    let one = PlannedMove { topic: "t".into(), partition: 7, from, to, bytes_to_copy: 0, goal: Goal::Disk };
    BalancePlan { moves: vec![one], ..BalancePlan::default() }
}

fn with_plan(brokers: &[Broker], plan: Result<BalancePlan, String>) -> Input<'_> {
    Input { spread: Some(Ok(Spread { plan: Some(plan), ..Spread::default() })), ..with_lease(brokers) }
}

#[test]
fn new_brokers_get_internal_replicas_first_and_then_the_moves_of_the_brokers_plan() {
    let brokers = scaled_up(0);
    let with = |spread: Spread| Input { spread: Some(Ok(spread)), ..with_lease(&brokers) };
    let internal =
        vec![Move { topic: "__consumer_offsets".into(), partition: 0, replicas: Some(vec![0, 3]) }];
    let growth = Spread { moves: internal.clone(), plan: Some(Ok(plan_to([3, 1]))), ..Spread::default() };
    assert_eq!(action(&with(growth)), (3, Action::Rebalance(internal)));
    assert_waits(&with(Spread { moving: 2, ..Spread::default() }), Step::Rebalancing, "2 partitions left");
    let moves = vec![Move { topic: "t".into(), partition: 7, replicas: Some(vec![3, 1]) }];
    let claims = brokers[3].claims.clone();
    let follow = Action::FollowPlan { moves, claims: claims.clone(), plans_used: 1 };
    assert_eq!(action(&with_plan(&brokers, Ok(plan_to([3, 1])))).1, follow);

    let obstacles = vec!["The disk of broker 0 stays at 90%.".to_string()];
    let stuck = BalancePlan { obstacles: obstacles.clone(), ..BalancePlan::default() };
    let (_, end) = action(&with_plan(&brokers, Ok(stuck)));
    assert!(end.describe(3).1.contains("stays at 90%"));
    assert_eq!(end, Action::FinishJoining { claims: claims.clone(), obstacles });
    let by_counts = Action::FinishJoining { claims, obstacles: Vec::new() };
    assert_eq!(action(&with(Spread::default())).1, by_counts);
}

#[test]
fn a_scale_up_ends_although_every_plan_has_moves() {
    // The number of plans that are followed, if all but the first ones are like `later`.
    let followed = |first: Vec<BalancePlan>, later: BalancePlan| {
        let (mut used, plans) = (0, first.into_iter().chain(std::iter::repeat(later)));
        plans.take(100).position(|plan| match action(&with_plan(&scaled_up(used), Ok(plan))).1 {
            Action::FollowPlan { plans_used, .. } => {
                used = plans_used;
                false
            }
            Action::FinishJoining { .. } => true,
            other => panic!("{other:?}"),
        })
    };
    let (share, leaders, unrelated) = (plan_to([3, 1]), plan_to([1, 0]), plan_to([2, 1]));
    assert_eq!(followed(vec![share.clone()], leaders.clone()), Some(2));
    assert_eq!(followed(vec![share.clone(); 3], unrelated), Some(4));
    assert_eq!(followed(Vec::new(), share), Some(10));
    let partial = BalancePlan { is_partial: true, ..plan_to([2, 1]) };
    assert_eq!(followed(vec![partial; 20], leaders.clone()), Some(21), "a large plan comes in parts");
    let always_partial = BalancePlan { is_partial: true, ..leaders };
    assert_eq!(followed(Vec::new(), always_partial), Some(10));

    let mut brokers = scaled_up(10);
    brokers[2].needs_share = true;
    let (_, next) = action(&with_plan(&brokers, Ok(plan_to([2, 1]))));
    assert!(matches!(next, Action::FollowPlan { plans_used: 1, .. }), "a further broker has its own plans");
}

#[test]
fn a_scale_up_waits_for_a_plan_but_not_for_ever() {
    let (brokers, why) = (scaled_up(0), "Broker 1 has not reported its load yet.".to_string());
    let blocked = BalancePlan { is_blocked: true, obstacles: vec![why.clone()], ..BalancePlan::default() };
    let started_at = Some(Time(now() - SignedDuration::from_hours(3)));
    let moving = Operation {
        kind: OperationKind::ScaleUp,
        broker_id: 3,
        step: Step::Rebalancing,
        started_at,
        blocked_by: Vec::new(),
    };
    for plan in [Ok(blocked), Err(why.clone())] {
        let after = |minutes: i64, last: &Operation| {
            let now = now() + SignedDuration::from_mins(minutes);
            decide(&Input { now, last: Some(last), ..with_plan(&brokers, plan.clone()) })
        };
        let first = after(0, &moving);
        assert!(waited(&first).blocked_by[0].contains(&why) && !first.keeps_lease(), "{first:?}");
        assert_eq!(after(4, waited(&first)), first);
        let Decision::Act(Action::FinishJoining { obstacles, .. }, _) = after(5, waited(&first)) else {
            panic!("it still waits")
        };
        assert_eq!(obstacles, [why.as_str()]);
    }
}

#[test]
fn a_scale_up_withdraws_hopeless_moves_and_names_other_stalls() {
    let (brokers, why) = (scaled_up(0), "The disk of broker 3 is full.".to_string());
    let while_moving = |plan: BalancePlan| {
        let spread = Spread { moving: plan.moving as u64, plan: Some(Ok(plan)), ..Spread::default() };
        Input { spread: Some(Ok(spread)), ..with_lease(&brokers) }
    };
    let some_stalled = BalancePlan { moving: 2, stalled: 1, obstacles: vec![why.clone()], ..plan_to([2, 1]) };
    assert_waits(&while_moving(some_stalled.clone()), Step::Rebalancing, &why);

    let mut hopeless = some_stalled.clone();
    let (from, to) = ([3, 1, 0].map(BrokerId).to_vec(), [0, 1].map(BrokerId).to_vec());
    hopeless.moves.push(PlannedMove { partition: 8, from, to, ..hopeless.moves[0].clone() });
    let moves = vec![Move { topic: "t".into(), partition: 8, replicas: Some(vec![0, 1]) }];
    let withdraw = Action::FollowPlan { moves, claims: brokers[3].claims.clone(), plans_used: 1 };
    assert_eq!(action(&while_moving(hopeless)).1, withdraw);

    let all_stalled = while_moving(BalancePlan { stalled: 2, ..some_stalled });
    let first = decide(&all_stalled);
    assert!(waited(&first).blocked_by[0].contains(&why) && !first.keeps_lease(), "{first:?}");
    let later =
        Input { now: now() + SignedDuration::from_mins(5), last: Some(waited(&first)), ..all_stalled };
    assert!(matches!(action(&later).1, Action::FinishJoining { obstacles, .. } if obstacles == [why]));
}

/// Brokers 3 and 4 leave.
fn scaled_down() -> [Broker; 5] {
    [0, 1, 2, 3, 4].map(|id| Broker { leaving: id > 2, ..broker(id) })
}

/// Five disks of 100 GiB, with this many in use.
fn disks(used: [u64; 5]) -> Space {
    let loads = (0..).zip(used).map(|(id, used)| {
        let now = BrokerLoad { disk_bytes: used << 30, ..BrokerLoad::default() };
        BrokerBalance { id, rack: None, capacity_bytes: Some(100 << 30), now, after: now }
    });
    Space { shortage: None, loads: loads.collect() }
}

fn with_space(brokers: &[Broker], space: Space) -> Input<'_> {
    Input { space: Some(Ok(space)), ..with_lease(brokers) }
}

#[test]
fn no_broker_leaves_unless_the_replicas_of_all_fit() {
    let (mut brokers, begin) = (scaled_down(), (4, Action::Begin(Maintenance::Decommission)));
    assert_eq!(action(&with_space(&brokers, disks([60, 60, 90, 20, 20]))), begin);
    let tight = disks([60, 60, 90, 21, 20]);
    let numbers = "the leaving brokers (3, 4) have 41.0 GiB of replicas, but only 40.0 GiB fit";
    assert_waits(&with_space(&brokers, tight.clone()), Step::Blocked, numbers);
    let one = Space { shortage: Some("t-7 has 30.0 GiB".into()), loads: Vec::new() };
    assert_waits(&with_space(&brokers, one), Step::Blocked, "t-7 has 30.0 GiB");

    let mut unknown = tight.clone();
    unknown.loads[0].capacity_bytes = None;
    assert_eq!(action(&with_space(&brokers, unknown)), begin);
    brokers[3].member.as_mut().unwrap().fenced = true;
    assert_eq!(action(&with_space(&brokers, tight)), begin, "replicas of a dead broker move in any case");
}

#[test]
fn a_lack_of_space_is_checked_again_once_a_minute() {
    let brokers = scaled_down();
    assert!(with_lease(&brokers).needs_space_check());
    assert!(!with_lease(&brokers[..3]).needs_space_check());
    assert!(!with_lease(&brokers[1..]).needs_space_check(), "too few brokers would be left");
    assert!(!Input { lease: Lease::Taken("by-hand".into()), ..with_lease(&brokers) }.needs_space_check());

    let blocked = decide(&with_space(&brokers, disks([70; 5])));
    assert!(!blocked.keeps_lease());
    let at = |second: i64| Input {
        now: now() + SignedDuration::from_secs(second),
        last: blocked.operation(),
        ..with_lease(&brokers)
    };
    assert_eq!([15, 55, 65].map(|second| at(second).needs_space_check()), [false, false, true]);
    assert_eq!(decide(&at(15)), blocked);
    assert_eq!(decide(&Input { space: Some(Err("no controller".into())), ..at(65) }), blocked);
    assert!(decide(&Input { space: Some(Ok(disks([10; 5]))), ..at(65) }).is_step());
}

#[test]
fn a_lost_disk_is_given_up_only_as_the_spec_allows() {
    let lost = |minutes: i64, why_no_other_node: Option<&str>| Broker {
        pod: None,
        claims: vec![Claim::default()],
        lost: Some(LostDisk {
            node: "n7".into(),
            loss: Loss::NodeLost,
            gets_new_volumes: false,
            since: now() - SignedDuration::from_mins(minutes),
            why_no_other_node: why_no_other_node.map(Into::into),
            is_searching: false,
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
        &Input { has_view: false, ..with_lease(&restarted) },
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
    assert_waits(&Input { has_view: false, ..with_lease(&restored) }, Step::Blocked, "allowUnreplicatedLoss");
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
