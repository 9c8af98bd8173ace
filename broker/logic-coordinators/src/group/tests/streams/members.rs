use chronik_base_protocol::wire::streams::status;

use super::*;

fn stable(ids: &[(&str, &str)]) -> (Fixture, Vec<Thread>) {
    let mut fixture = Fixture::with_topics(&TOPICS);
    let mut threads: Vec<Thread> = ids.iter().map(|(id, process)| Thread::new(id, process)).collect();
    fixture.stabilize(&mut threads);
    (fixture, threads)
}

fn commit_as(fixture: &mut Fixture, thread: &Thread, epoch: i32, partition: i32) -> i16 {
    let request = Fixture::commit_request("in", &[(partition, 5)]);
    let plain = fixture
        .commit(request.with_member_id(text(&thread.id)).with_generation_id_or_member_epoch(epoch), 9)[0];
    let request = Fixture::txn_commit_request(1, "in", &[(partition, 5)]);
    let transactional = fixture
        .txn_commit(request.with_member_id(text(&thread.id)).with_generation_id_or_member_epoch(epoch))[0];
    assert_eq!(plain == 0, transactional == 0);
    plain
}

#[test]
fn the_first_member_waits_for_others_and_comes_back_in_time() {
    let mut fixture = Fixture::with_topics(&TOPICS);
    let mut thread = Thread::new("a", "A");
    let joined = thread.beat(&mut fixture);
    assert_eq!((codes(&joined), joined.heartbeat_interval_ms), (vec![status::ASSIGNMENT_DELAYED], 3_000));
    assert!(thread.epoch > 0 && thread.active.is_empty());

    fixture.advance(3_000);
    let assigned = thread.beat(&mut fixture);
    assert_eq!(
        (codes(&assigned), assigned.heartbeat_interval_ms, tasks(&thread.active).len()),
        (vec![], 5_000, 4)
    );

    let written = fixture.records.len();
    assert_eq!((thread.beat(&mut fixture).active_tasks, fixture.records.len()), (None, written));
    assert!(
        fixture.lines[0].contains("member a (client client at 127.0.0.1) has joined"),
        "{:?}",
        fixture.lines
    );
}

#[test]
fn a_task_is_granted_only_after_it_was_revoked() {
    let (mut fixture, threads) = stable(&[("a", "A")]);
    let (mut first, mut second) = (threads[0].clone(), Thread::new("b", "B"));
    fixture.advance(1_000);
    second.beat(&mut fixture);

    let slow = first.clone();
    first.beat(&mut fixture);
    assert_eq!((tasks(&first.active).len(), first.epoch), (2, slow.epoch));
    slow.clone().beat(&mut fixture);
    second.beat(&mut fixture);
    assert!(second.active.is_empty());
    assert_eq!(commit_as(&mut fixture, &slow, slow.epoch, 1), 0, "it may commit what it has to give up");

    first.beat(&mut fixture);
    second.beat(&mut fixture);
    assert_eq!(tasks(&second.active), ["0_1", "1_1"].map(String::from).into());
    let stale = ResponseError::StaleMemberEpoch.code();
    assert_eq!([0, 1].map(|partition| commit_as(&mut fixture, &first, slow.epoch, partition)), [0, stale]);
}

#[test]
fn members_that_are_silent_or_do_not_revoke_are_removed() {
    let (mut fixture, mut threads) = stable(&[("a", "A")]);
    fixture.advance(1_000);
    Thread::new("b", "B").beat(&mut fixture);
    threads[0].beat(&mut fixture);
    fixture.restart();

    fixture.advance(20_000);
    assert!(fixture.lines.last().unwrap().contains("has not revoked"), "{:?}", fixture.lines);
    assert_eq!(
        fixture.streams(threads[0].request()).response.error_code,
        ResponseError::UnknownMemberId.code()
    );
    fixture.advance(25_000);
    assert_eq!(&*fixture.describe_streams().group_state, "Empty");
}

#[test]
fn standbys_follow_the_setting_and_all_learn_the_endpoints() {
    let (mut fixture, mut threads) = stable(&[("a", "A"), ("b", "B")]);
    fixture.set_standbys(1);
    fixture.stabilize(&mut threads);
    assert_eq!(tasks(&threads[0].standby), tasks(&threads[1].active).split_off("1_"));

    threads[0].beat(&mut fixture);
    assert_eq!(threads[0].beat(&mut fixture).partitions_by_user_endpoint, None);
    fixture.restart();
    let endpoints = threads[0].beat(&mut fixture).partitions_by_user_endpoint.unwrap();
    assert_eq!(endpoints.iter().map(|it| &*it.user_endpoint.host).collect::<Vec<_>>(), ["A", "B"]);
    let repartitioned = endpoints[0].active_partitions.iter().filter(|it| &*it.topic == "re");
    assert!(repartitioned.eq(&endpoints[1].standby_partitions));

    threads[1].leave(&mut fixture, -1);
    assert_eq!(threads[0].beat(&mut fixture).partitions_by_user_endpoint.unwrap().len(), 1);
}

#[test]
fn a_static_member_returns_to_its_tasks_without_a_rebalance() {
    let mut fixture = Fixture::with_topics(&TOPICS);
    let instance = |id| Thread { instance: Some("i"), ..Thread::new(id, "A") };
    let mut threads = [instance("a"), Thread::new("b", "B")];
    fixture.stabilize(&mut threads);
    let refused = fixture.streams(instance("rival").request()).response;
    assert_eq!(refused.error_code, ResponseError::UnreleasedInstanceId.code());

    threads[0].leave(&mut fixture, -2);
    let mut again = instance("again");
    again.beat(&mut fixture);
    assert_eq!((&again.active, again.epoch), (&threads[0].active, threads[0].epoch));
    assert_eq!(&*fixture.describe_streams().group_state, "Stable");
    assert_eq!(
        fixture.streams(threads[0].request()).response.error_code,
        ResponseError::FencedInstanceId.code()
    );
}

#[test]
fn a_shutdown_reaches_all_until_the_group_is_empty() {
    let (mut fixture, mut threads) = stable(&[("a", "A"), ("b", "B")]);
    let leaving = Thread { epoch: -1, ..threads[0].clone() }.request();
    fixture.streams(leaving.with_shutdown_application(true));
    assert!(codes(&threads[1].beat(&mut fixture)).contains(&status::SHUTDOWN_APPLICATION));

    threads[1].leave(&mut fixture, -1);
    assert!(!codes(&Thread::new("c", "C").beat(&mut fixture)).contains(&status::SHUTDOWN_APPLICATION));
}

#[test]
fn an_empty_group_changes_its_protocol_and_keeps_its_offsets() {
    let mut fixture = Fixture::with_topics(&TOPICS);
    fixture.commit_without_member("in", &[(0, 7)]);
    let mut threads = [Thread::new("a", "A")];
    fixture.stabilize(&mut threads);
    assert_eq!(fixture.join_now(Join::old()).error_code, ResponseError::InconsistentGroupProtocol.code());

    threads[0].leave(&mut fixture, -1);
    let ticket = fixture.join(Join::old());
    fixture.advance(3_000);
    let classic = fixture.joined(ticket).member_id;
    let refused = fixture.streams(Thread::new("b", "B").request()).response;
    assert_eq!(refused.error_code, ResponseError::GroupIdNotFound.code());

    fixture.leave(&[(&classic, None)]);
    fixture.stabilize(&mut [Thread::new("b", "B")]);
    fixture.restart();
    assert_eq!(&*fixture.describe_streams().group_state, "Stable");
    assert_eq!(fixture.offsets(), [("in".to_owned(), 0, 7)]);
}

#[test]
fn partitions_without_a_commit_have_a_lag() {
    let (fixture, _) = stable(&[("a", "A")]);
    let lags = fixture.lags(&mut lag::SeriesBudget { left: 100, omitted: 0 }, &lag::FirstEnds::new());
    assert_eq!((lags[0].state, lags[0].members, lags[0].partitions().count()), ("Stable", 1, 4));
}

#[test]
fn a_topology_counts_as_memory_until_its_group_expires() {
    let (mut fixture, threads) = stable(&[("a", "A")]);
    threads[0].leave(&mut fixture, -1);
    let with_topology = fixture.shard.groups.memory_bytes();
    assert!(with_topology > 2_000 && fixture.replayed().groups.memory_bytes() == with_topology);

    fixture.advance(600_000);
    assert_eq!((fixture.shard.memory_bytes(), fixture.replayed().memory_bytes()), (0, 0));
    fixture.shard.set_limits(Limits { batch_bytes_max: 1 << 20, has_room: false });
    let refused = fixture.streams(Thread::new("b", "B").request()).response;
    assert_eq!(refused.error_code, ResponseError::PolicyViolation.code());
}

#[test]
fn an_existing_group_switches_its_protocol_although_the_budget_is_used_up() {
    let mut fixture = Fixture::with_topics(&TOPICS);
    fixture.commit_without_member("in", &[(0, 1)]);
    fixture.shard.set_limits(Limits { batch_bytes_max: 1 << 20, has_room: false });
    assert_eq!(fixture.streams(Thread::new("a", "A").request()).response.error_code, 0);
}

#[test]
fn a_member_that_runs_tasks_cannot_change_its_process() {
    let (mut fixture, threads) = stable(&[("a", "A"), ("b", "B")]);
    let moved = threads[0].request().with_process_id(Some(text("B")));
    assert_eq!(fixture.streams(moved).response.error_code, ResponseError::InvalidRequest.code());

    let same = threads[0].request().with_process_id(Some(text("A")));
    assert_eq!(fixture.streams(same).response.error_code, 0);
}

#[test]
fn reported_offsets_are_kept_once_for_each_task_of_the_topology() {
    let (mut fixture, threads) = stable(&[("a", "A")]);
    let offset = |id: &str, offset| {
        streams::TaskOffset::default().with_subtopology_id(text(id)).with_partition(0).with_offset(offset)
    };
    let reported = Some(vec![offset("1", 4), offset("unknown", 5), offset("1", 6)]);
    fixture.streams(threads[0].request().with_task_offsets(reported.clone()).with_task_end_offsets(reported));

    let member = fixture.describe_streams().members.remove(0);
    for described in [member.task_offsets, member.task_end_offsets] {
        assert_eq!(
            Vec::from_iter(described.iter().map(|it| (&*it.subtopology_id, it.partition, it.offset))),
            [("1", 0, 6)]
        );
    }
}
