use kafka_protocol::error::ResponseError as Error;

use super::super::*;
use super::fixture::*;

#[test]
fn a_member_without_heartbeats_is_removed_after_its_session_timeout() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    for _ in 0..3 {
        assert_eq!(fixture.heartbeat(&ids[1], 1), 0);
        fixture.advance(4_000);
    }
    assert_eq!(fixture.heartbeat(&ids[1], 1), Error::RebalanceInProgress.code());
    let joined = fixture.join_now(Join::old().member(&ids[1]));
    assert_eq!((joined.generation_id, &joined.leader), (2, &ids[1]));
}

#[test]
fn a_group_is_written_when_its_last_member_is_removed() {
    let mut fixture = Fixture::new();
    fixture.stable(vec![Join::old()]);
    fixture.advance(10_000);
    assert_eq!(fixture.state(), "Empty");
    fixture.restart();
    assert_eq!(fixture.state(), "Empty");
    let ids = fixture.stable(vec![Join::old()]);
    assert_eq!(fixture.heartbeat(&ids[0], 3), 0, "generations continue: 1, 2 without members, 3");
}

#[test]
fn heartbeats_are_validated() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    assert_eq!(fixture.heartbeat(&ids[0], 1), 0);
    assert_eq!(fixture.heartbeat(&ids[0], 2), Error::IllegalGeneration.code());
    assert_eq!(fixture.heartbeat(&text("x"), 1), Error::UnknownMemberId.code());
    for (group, error) in [("", Error::InvalidGroupId), ("x", Error::UnknownMemberId)] {
        let request = HeartbeatRequest::default().with_group_id(group_id(group));
        let ticket = fixture.call(Call::Heartbeat(request, 0));
        let refused = HeartbeatResponse::default().with_error_code(error.code());
        assert_eq!(fixture.answer(ticket), Answer::Heartbeat(refused));
    }
}

#[test]
fn heartbeats_keep_a_session_while_the_group_rebalances() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    fixture.join(Join::old().member(&ids[0]));
    for _ in 0..10 {
        fixture.advance(5_000);
        assert_eq!(fixture.heartbeat(&ids[1], 1), Error::RebalanceInProgress.code());
    }
}

#[test]
fn a_member_that_leaves_is_removed_at_once() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    let answer = fixture.leave(&[(&ids[1], None), ("x", None)]);
    assert_eq!(answer.members[0].error_code, 0);
    assert_eq!(answer.members[1].error_code, Error::UnknownMemberId.code());
    assert_eq!(fixture.heartbeat(&ids[0], 1), Error::RebalanceInProgress.code());
    assert_eq!(fixture.leave(&[(&ids[0], None)]).error_code, 0);
    assert_eq!(fixture.state(), "Empty");
}

#[test]
fn pending_requests_of_a_member_that_leaves_are_rejected() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    let waiting = fixture.join(Join::old().member(&ids[0]));
    fixture.leave(&[(&ids[0], None)]);
    assert_eq!(fixture.joined(waiting).error_code, Error::UnknownMemberId.code());
    let joined = fixture.join_now(Join::old().member(&ids[1]));
    let third = fixture.join(Join::old());
    let second = fixture.join(Join::old().member(&joined.member_id));
    let (second, third) = (fixture.joined(second), fixture.joined(third));
    let follower = if second.leader == second.member_id { &third } else { &second };
    let waiting = fixture.sync(&follower.member_id, 3, &[]);
    fixture.leave(&[(&follower.member_id, None)]);
    assert_eq!(fixture.synced(waiting).error_code, Error::UnknownMemberId.code());
}

#[test]
fn a_pending_member_id_can_leave() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    let pending = fixture.join_now(Join::new()).member_id;
    let waiting = fixture.join(Join::old().member(&ids[0]));
    assert!(fixture.is_waiting(waiting));
    assert_eq!(fixture.leave(&[(&pending, None)]).members[0].error_code, 0);
    assert_eq!(fixture.joined(waiting).generation_id, 2);
}

#[test]
fn before_version_3_the_response_has_the_members_error() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    let request = |group: &str, member: &StrBytes| {
        LeaveGroupRequest::default().with_group_id(group_id(group)).with_member_id(member.clone())
    };
    let unknown = LeaveGroupResponse::default().with_error_code(Error::UnknownMemberId.code());
    assert_eq!(fixture.leave_request(request(GROUP, &text("x")), 2), unknown);
    assert_eq!(fixture.leave_request(request("x", &ids[0]), 0), unknown);
    assert_eq!(fixture.leave_request(request(GROUP, &ids[0]), 2), LeaveGroupResponse::default());
    assert_eq!(fixture.state(), "Empty");
    let invalid = LeaveGroupResponse::default().with_error_code(Error::InvalidGroupId.code());
    assert_eq!(fixture.leave_request(request("", &ids[0]), 2), invalid);
}

#[test]
fn members_of_a_missing_group_are_unknown() {
    let mut fixture = Fixture::new();
    let answer = fixture.leave(&[("a", Some("i")), ("b", None)]);
    assert_eq!(answer.error_code, 0);
    let unknown = Error::UnknownMemberId.code();
    assert_eq!(answer.members.iter().map(|member| member.error_code).collect::<Vec<_>>(), [unknown; 2]);
}

/// With a session and rebalance timeout chosen by the client.
fn with_timeout(join: Join, timeout_ms: i32) -> Join {
    join.with(|request| request.rebalance_timeout_ms = timeout_ms)
}

#[test]
fn a_rebalance_timeout_of_zero_is_raised_to_the_minimum() {
    let mut fixture = Fixture::new();
    for timeout_ms in [0, -5, i32::MIN] {
        let ticket = fixture.join(with_timeout(Join::old().instance("i"), timeout_ms));
        fixture.advance(3_000);
        let joined = fixture.joined(ticket);
        fixture.sync(&joined.member_id, joined.generation_id, &[]);
        assert_eq!(fixture.state(), "Stable");
        fixture.join(with_timeout(Join::old().instance("j"), timeout_ms));
        fixture.advance(60_000);
        assert_eq!(fixture.state(), "Empty");
    }
}

#[test]
fn a_group_that_waits_for_absent_static_members_does_not_keep_the_clock_busy() {
    let mut fixture = Fixture::new();
    let tickets = [with_timeout(Join::old().instance("i"), 0), with_timeout(Join::old(), 0)]
        .map(|join| fixture.join(join));
    fixture.advance(3_000);
    let [absent, dynamic] = tickets.map(|ticket| fixture.joined(ticket).member_id);
    fixture.sync(&absent, 1, &[]);
    fixture.sync(&dynamic, 1, &[]);
    fixture.leave(&[(&dynamic, None)]);
    let mut wakings = 0;
    let until_ms = fixture.now_ms + 5_000;
    while let Some(at_ms) = fixture.shard.next_tick_ms().filter(|at_ms| *at_ms <= until_ms) {
        fixture.advance(at_ms - fixture.now_ms);
        wakings += 1;
    }
    assert_eq!(fixture.state(), "PreparingRebalance");
    assert!((10..=51).contains(&wakings), "{wakings}");
    fixture.advance(10_000);
    assert_eq!(fixture.state(), "Empty", "its session ended");
}
