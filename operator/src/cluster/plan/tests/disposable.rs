//! Pools whose disks end with their nodes.

use super::*;

fn disposable(id: i32) -> Broker {
    Broker { is_disposable: true, disk_loss: Some(Ok(safe())), claims: vec![Claim::default()], ..broker(id) }
}

/// Broker 0, which has just lost its disk while no other node is free, and two others.
fn after(loss: Loss) -> [Broker; 3] {
    let pod = PodFacts {
        node: (loss == Loss::Emptied).then(|| "n7".into()),
        ready: false,
        not_running: Some(NotRunning::Failing("down".into())),
        ..pod(0, "new")
    };
    let why_no_other_node = Some("no node".into());
    let lost = LostDisk { node: "n7".into(), loss, since: now(), why_no_other_node, ..LostDisk::default() };
    let member = Some(ClusterBroker { fenced: true, ..ClusterBroker::default() });
    [Broker { pod: Some(pod), lost: Some(lost), member, ..disposable(0) }, disposable(1), disposable(2)]
}

fn only_copy() -> Option<Result<SafetyCheck, String>> {
    let partition = PartitionReason { topic: "scratch".into(), partition: 0, reason: "one replica".into() };
    Some(Ok(SafetyCheck { blocking: vec![partition], ..SafetyCheck::default() }))
}

fn no_spare_replica() -> Option<Result<SafetyCheck, String>> {
    Some(Ok(SafetyCheck { unavoidable: vec![PartitionReason::default()], ..safe() }))
}

fn blocked_by(input: &Input<'_>) -> String {
    waited(&decide(input)).blocked_by.join("; ")
}

#[test]
fn proof_replaces_the_wait_and_the_free_node() {
    for loss in [Loss::NodeLost, Loss::Drained, Loss::Emptied] {
        let mut brokers = after(loss);
        brokers[0].lost.as_mut().unwrap().gets_new_volumes = loss == Loss::Drained;
        match decide(&input(&brokers, &ConfigVerdict::Valid)) {
            Decision::Act(Action::AcceptEmptyDisk { .. }, _) => assert_eq!(loss, Loss::Emptied),
            Decision::Act(Action::ReplaceDisk { .. }, _) => assert_ne!(loss, Loss::Emptied),
            other => panic!("{other:?}"),
        }

        brokers[0].lost.as_mut().unwrap().gets_new_volumes = true;
        let provisioned = decide(&input(&brokers, &ConfigVerdict::Valid));
        assert!(matches!(provisioned, Decision::Act(Action::ReplaceDisk { .. }, _)), "{provisioned:?}");

        brokers[0].disk_loss = only_copy();
        assert!(blocked_by(&input(&brokers, &ConfigVerdict::Valid)).contains("scratch-0: one replica"));
        brokers[0].disk_loss = None;
        assert!(!decide(&input(&brokers, &ConfigVerdict::Valid)).is_step());
    }
}

#[test]
fn a_drained_disk_is_kept_while_no_other_could_come() {
    let mut brokers = after(Loss::Drained);
    let decision = decide(&input(&brokers, &ConfigVerdict::Valid));
    let why = "node n7 is drained; no node, or run `kubectl uncordon n7` before the node is deleted";
    assert_eq!((waited(&decision).step, &waited(&decision).blocked_by[0][..]), (Step::Blocked, why));

    brokers[0].lost.as_mut().unwrap().is_searching = true;
    assert_eq!(waited(&decide(&input(&brokers, &ConfigVerdict::Valid))).step, Step::Pending);
    brokers[0].lost.as_mut().unwrap().why_no_other_node = None;
    assert!(decide(&input(&brokers, &ConfigVerdict::Valid)).is_step());
}

#[test]
fn a_drained_disk_is_kept_while_it_could_restore_min_isr() {
    let [mut drained, lost] = [Loss::Drained, Loss::NodeLost].map(after);
    drained[0].lost.as_mut().unwrap().gets_new_volumes = true;
    let below = |brokers| Input { under_min_isr: 4, ..input(brokers, &ConfigVerdict::Valid) };
    assert!(blocked_by(&below(&drained)).contains("4 partitions have fewer than min.insync.replicas"));
    assert!(decide(&below(&lost)).is_step());

    let accepted = OnNodeLost { allow_unreplicated_loss: true, ..OnNodeLost::default() };
    let alone = Input { on_node_lost: &accepted, ..input(&drained[..1], &ConfigVerdict::Valid) };
    assert!(blocked_by(&alone).contains("uncordon"));

    drained[1].pod.as_mut().unwrap().terminating = true;
    assert!(blocked_by(&input(&drained, &ConfigVerdict::Valid)).contains("broker 1 is stopping, too"));
    drained[0].member = Some(ClusterBroker::default());
    assert!(blocked_by(&input(&drained, &ConfigVerdict::Valid)).contains("still count broker 0 as running"));
}

#[test]
fn an_eviction_waits_until_all_is_in_sync_and_never_takes_the_only_copy() {
    let may_evict = |change: fn(&mut Broker)| {
        let mut brokers = [0, 1, 2].map(disposable);
        change(&mut brokers[1]);
        (disruptable(&brokers, &Decision::Nothing, Unavoidable::Proceed), !protects_unready(&brokers))
    };
    assert_eq!(may_evict(|_| ()), (true, true));
    assert_eq!(may_evict(|b| b.post_restart = Some(Ok(PostRestart::default()))), (false, true));
    assert_eq!(may_evict(|b| b.disk_loss = only_copy()), (false, true));
    assert_eq!(may_evict(|b| b.pre_restart = no_spare_replica()), (false, true));
    assert_eq!(may_evict(|b| b.no_replacement = Some("paused".into())), (false, true));
    assert_eq!(may_evict(|b| b.pod = None), (false, true));
    assert_eq!(may_evict(|b| (b.pod, b.disk_loss) = (None, only_copy())), (false, false));
    assert_eq!(may_evict(|b| (b.pod, b.disk_loss) = (None, None)), (false, false));
}

#[test]
fn a_restart_waits_while_the_pod_could_not_return_and_lets_a_drain_proceed() {
    let mut brokers = [0, 1, 2].map(disposable);
    (brokers[0].pod, brokers[0].no_return) = (Some(pod(0, "old")), Some("its node is cordoned".into()));
    let decision = decide(&input(&brokers, &ConfigVerdict::Valid));
    assert_eq!(
        (waited(&decision).step, &waited(&decision).blocked_by[0][..]),
        (Step::Blocked, "its node is cordoned")
    );
    assert!(disruptable(&brokers, &decision, Unavoidable::Proceed));

    brokers[2].pod = Some(pod(2, "old"));
    assert_eq!(deleted(&decide(&input(&brokers, &ConfigVerdict::Valid))).pod, "demo-main-2");
    assert!(plan(&input(&brokers, &ConfigVerdict::Valid)).other_waits[0].is_blocked());

    let restart = Restart { requested_at: Time(now()), broker_ids: vec![0], force: true };
    let forced = Input { restart: Some(&restart), ..input(&brokers, &ConfigVerdict::Valid) };
    assert_eq!(deleted(&decide(&forced)).pod, "demo-main-0");
}

#[test]
fn drained_voters_are_uncordoned_before_anything_is_recovered() {
    let mut brokers = after(Loss::Drained);
    brokers[1] = Broker { id: 1, ..brokers[0].clone() };
    brokers.iter_mut().flat_map(|broker| &mut broker.member).for_each(|member| member.voter = true);
    assert!(
        blocked_by(&input(&brokers, &ConfigVerdict::Valid))
            .contains("no majority: run `kubectl uncordon n7`")
    );
}

#[test]
fn a_voter_with_new_claims_counts_as_lost_until_it_has_started() {
    let mut brokers = after(Loss::Drained);
    let pod = brokers[0].pod.clone();
    brokers[1] = Broker { pod, has_disk: false, awaits_new_disk: true, ..disposable(1) };
    brokers.iter_mut().flat_map(|broker| &mut broker.member).for_each(|member| member.voter = true);
    let why = blocked_by(&input(&brokers, &ConfigVerdict::Valid));
    assert!(why.contains("`kubectl uncordon n7`") && why.contains("`kubectl chronik recover`"), "{why}");

    brokers[0] = Broker { id: 0, ..brokers[1].clone() };
    assert!(blocked_by(&input(&brokers, &ConfigVerdict::Valid)).contains("`kubectl chronik recover`"));
}

#[test]
fn a_copy_is_waited_for_whatever_the_last_operation_was() {
    let mut brokers = after(Loss::NodeLost);
    (brokers[1].is_copying, brokers[1].post_restart) = (true, Some(Ok(PostRestart::default())));
    let Plan { decision, other_waits } = plan(&input(&brokers, &ConfigVerdict::Valid));
    assert_eq!((waited(&decision).broker_id, waited(&decision).step), (1, Step::CatchingUp));
    assert_eq!((other_waits[0].broker_id, other_waits[0].step), (0, Step::Pending));

    brokers[0].disk_loss = only_copy();
    assert_eq!(waited(&decide(&input(&brokers, &ConfigVerdict::Valid))).step, Step::Blocked);
}

#[test]
fn a_single_broker_that_starts_on_a_new_disk_needs_no_recovery() {
    let alone = [Broker { pod: None, has_disk: false, awaits_new_disk: true, ..disposable(0) }];
    let decision = decide(&Input { has_view: false, ..input(&alone, &ConfigVerdict::Valid) });
    assert_eq!(waited(&decision).step, Step::Starting);
}
