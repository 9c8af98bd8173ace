use kafka_protocol::error::ResponseError as Error;

use super::super::*;
use super::fixture::*;

fn consumer(instance: &str) -> Join {
    Join::new().instance(instance)
}

#[test]
fn a_static_member_joins_without_a_member_id() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![consumer("i")]);
    assert!(ids[0].starts_with("i-"), "{}", ids[0]);
}

#[test]
fn a_static_follower_returns_to_a_stable_group_without_a_rebalance() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![consumer("a"), consumer("b")]);
    let follower = if ids[1].starts_with("a-") { "a" } else { "b" };
    let back = fixture.join_now(consumer(follower));
    assert_eq!((back.error_code, back.generation_id, &back.leader), (0, 1, &ids[0]));
    assert!(!back.skip_assignment && back.members.is_empty());
    assert_ne!(back.member_id, ids[1]);
    assert_eq!(fixture.state(), "Stable");
    let work = fixture.sync(&back.member_id, 1, &[]);
    assert_eq!(fixture.synced(work).assignment, "1");
    fixture.restart();
    assert_eq!(fixture.heartbeat(&back.member_id, 1), 0, "the new id is in the log");
    assert_eq!(fixture.heartbeat(&ids[1], 1), Error::UnknownMemberId.code());
}

#[test]
fn a_returning_static_leader_skips_the_assignment() {
    let mut fixture = Fixture::new();
    fixture.stable(vec![consumer("i")]);
    let back = fixture.join_now(consumer("i"));
    assert!(back.skip_assignment);
    assert_eq!((&back.leader, back.members.len()), (&back.member_id, 1));
}

#[test]
fn a_static_leader_that_cannot_skip_the_assignment_is_not_named_as_leader() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![consumer("i")]);
    let back = fixture.join_now(consumer("i").version(8));
    assert!(!back.skip_assignment && back.members.is_empty());
    assert_eq!((back.error_code, &back.leader), (0, &ids[0]));
    let work = fixture.sync(&back.member_id, 1, &[]);
    assert_eq!(fixture.synced(work).assignment, "0");
}

#[test]
fn a_static_member_with_other_metadata_and_the_same_protocol_starts_no_rebalance() {
    let mut fixture = Fixture::new();
    fixture.stable(vec![consumer("i")]);
    let back = fixture.join_now(consumer("i").protocols(&[("range", subscribed(&["u"]))]));
    assert_eq!(back.generation_id, 1);
    assert_eq!(fixture.describe(5).members[0].member_metadata, subscribed(&["u"]));
}

#[test]
fn a_static_member_that_changes_the_protocol_starts_a_rebalance() {
    let mut fixture = Fixture::new();
    let both = [("range", Bytes::new()), ("sticky", Bytes::new())];
    fixture.stable(vec![consumer("i").protocols(&both)]);
    let back = fixture.join_now(consumer("i").protocols(&both[1..]));
    assert_eq!((back.generation_id, back.protocol_name.as_deref()), (2, Some("sticky")));
}

#[test]
fn a_static_member_that_returns_before_the_assignments_starts_a_rebalance() {
    let mut fixture = Fixture::new();
    let tickets = [fixture.join(consumer("a")), fixture.join(consumer("b"))];
    fixture.advance(6_000);
    let [a, b] = tickets.map(|ticket| fixture.joined(ticket));
    let waiting = fixture.sync(&b.member_id, 1, &[]);
    let back = fixture.join(consumer("a"));
    assert_eq!(fixture.synced(waiting).error_code, Error::RebalanceInProgress.code());
    assert!(fixture.is_waiting(back));
    fixture.join(consumer("b").member(&b.member_id));
    let joined = fixture.joined(back);
    assert_eq!(joined.generation_id, 2);
    assert_ne!(joined.member_id, a.member_id);
}

#[test]
fn requests_with_the_old_member_id_are_fenced() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![consumer("i")]);
    fixture.join_now(consumer("i"));
    let fenced = Error::FencedInstanceId.code();
    let stale = fixture.join_now(consumer("i").member(&ids[0]));
    assert_eq!((stale.error_code, stale.protocol_name), (fenced, None));
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(group_id(GROUP))
        .with_member_id(ids[0].clone())
        .with_generation_id(1)
        .with_group_instance_id(Some(text("i")));
    let ticket = fixture.call(Call::Heartbeat(heartbeat, 4));
    assert_eq!(
        fixture.answer(ticket),
        Answer::Heartbeat(HeartbeatResponse::default().with_error_code(fenced))
    );
    let sync = Fixture::sync_request(&ids[0], 1).with_group_instance_id(Some(text("i")));
    let ticket = fixture.call(Call::SyncGroup(sync, 5));
    assert_eq!(fixture.synced(ticket).error_code, fenced);
    let commit = Fixture::commit_request("t", &[(0, 5)])
        .with_member_id(ids[0].clone())
        .with_generation_id_or_member_epoch(1)
        .with_group_instance_id(Some(text("i")));
    assert_eq!(fixture.commit(commit, 9), [fenced]);
    assert_eq!(fixture.leave(&[(&ids[0], Some("i"))]).members[0].error_code, fenced);
    let unknown = fixture.join_now(consumer("other").member(&ids[0]));
    assert_eq!(unknown.error_code, Error::UnknownMemberId.code());
}

#[test]
fn pending_requests_with_the_old_member_id_are_fenced() {
    let mut fixture = Fixture::new();
    let first = fixture.join(consumer("i"));
    let second = fixture.join(consumer("i"));
    let fenced = fixture.joined(first);
    assert_eq!(fenced.error_code, Error::FencedInstanceId.code());
    assert!(fenced.member_id.starts_with("i-"));
    fixture.advance(6_000);
    let joined = fixture.joined(second);
    assert_eq!((joined.error_code, joined.members.len()), (0, 1));

    fixture.join(consumer("other"));
    let syncing = fixture.join(consumer("i").member(&joined.member_id));
    let joined = fixture.joined(syncing);
    let syncing = fixture.sync(&text("nobody"), 2, &[]);
    assert_eq!(fixture.synced(syncing).error_code, Error::UnknownMemberId.code());
    let followers = joined.members.iter().map(|member| &member.member_id);
    let mut followers = followers.filter(|id| **id != joined.leader);
    let follower = followers.next().unwrap().clone();
    let syncing = fixture.sync(&follower, 2, &[]);
    let instance = if follower.starts_with("i-") { "i" } else { "other" };
    fixture.join(consumer(instance));
    assert_eq!(fixture.synced(syncing).error_code, Error::FencedInstanceId.code());
}

#[test]
fn a_static_member_that_does_not_rejoin_stays_until_its_session_expires() {
    let mut fixture = Fixture::new();
    let ids =
        fixture.stable(vec![Join::old(), consumer("i").with(|request| request.session_timeout_ms = 100_000)]);
    let dynamic = if ids[0].starts_with("i-") { &ids[1] } else { &ids[0] };
    let changed = Join::old().member(dynamic).protocols(&[("range", subscribed(&["u"]))]);
    let ticket = fixture.join(changed);
    fixture.advance(60_000);
    let joined = fixture.joined(ticket);
    assert_eq!((joined.generation_id, &joined.leader, joined.members.len()), (2, dynamic, 2));
    fixture.sync(dynamic, 2, &[]);
    assert_eq!(fixture.state(), "Stable");
    for _ in 0..13 {
        assert_eq!(fixture.heartbeat(dynamic, 2), 0);
        fixture.advance(4_500);
    }
    fixture.advance(1_500);
    assert_eq!(
        fixture.heartbeat(dynamic, 2),
        Error::RebalanceInProgress.code(),
        "it never requested its assignment"
    );
}

#[test]
fn a_group_of_absent_static_members_waits_for_their_return() {
    let mut fixture = Fixture::new();
    let long = |instance| consumer(instance).with(|request| request.session_timeout_ms = 600_000);
    let ids = fixture.stable(vec![long("a"), long("b"), Join::old()]);
    let dynamic = ids.iter().find(|id| id.starts_with("client")).unwrap();
    fixture.leave(&[(dynamic, None)]);
    fixture.advance(200_000);
    assert_eq!(fixture.state(), "PreparingRebalance");
    let back = fixture.join(long("a"));
    fixture.advance(60_000);
    let joined = fixture.joined(back);
    assert_eq!((joined.generation_id, &joined.leader), (2, &joined.member_id));
}

#[test]
fn static_members_can_be_removed_by_their_instance_ids() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![consumer("a"), consumer("b")]);
    let answer = fixture.leave(&[("", Some("b")), ("", Some("c")), ("", None)]);
    let unknown = Error::UnknownMemberId.code();
    assert_eq!(answer.error_code, 0);
    assert_eq!(
        answer.members.iter().map(|member| member.error_code).collect::<Vec<_>>(),
        [0, unknown, unknown]
    );
    assert_eq!(answer.members[0].group_instance_id.as_deref(), Some("b"));
    assert_eq!(fixture.describe(5).members.len(), 1);
    let a = ids.iter().find(|id| id.starts_with("a-")).unwrap();
    assert_eq!(fixture.heartbeat(a, 1), Error::RebalanceInProgress.code());
}

#[test]
fn a_pending_member_id_is_not_static() {
    let mut fixture = Fixture::new();
    let pending = fixture.join_now(Join::new()).member_id;
    let answer = fixture.join_now(consumer("i").member(&pending));
    assert_eq!(answer.error_code, Error::UnknownServerError.code());
}
