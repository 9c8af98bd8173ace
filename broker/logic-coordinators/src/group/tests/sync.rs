use kafka_protocol::error::ResponseError as Error;

use super::super::*;
use super::fixture::*;

/// A group that waits for the leader's assignments. Returns leader and follower.
fn completing(fixture: &mut Fixture) -> [StrBytes; 2] {
    let tickets = [fixture.join(Join::old()), fixture.join(Join::old())];
    fixture.advance(6_000);
    let [first, second] = tickets.map(|ticket| fixture.joined(ticket));
    if first.leader == first.member_id {
        [first.member_id, second.member_id]
    } else {
        [second.member_id, first.member_id]
    }
}

#[test]
fn followers_wait_for_the_leader() {
    let mut fixture = Fixture::new();
    let [leader, follower] = completing(&mut fixture);
    let waiting = fixture.sync(&follower, 1, &[]);
    assert!(fixture.is_waiting(waiting));
    assert_eq!(fixture.state(), "CompletingRebalance");
    let own = fixture.sync(&leader, 1, &[(&leader, "left"), (&follower, "right")]);
    let (own, followers) = (fixture.synced(own), fixture.synced(waiting));
    assert_eq!((own.assignment, followers.assignment), (Bytes::from("left"), Bytes::from("right")));
    assert_eq!(followers.protocol_type.as_deref(), Some("consumer"));
    assert_eq!(followers.protocol_name.as_deref(), Some("range"));
    assert_eq!(fixture.state(), "Stable");
}

#[test]
fn a_late_follower_gets_the_leaders_assignment() {
    let mut fixture = Fixture::new();
    let [leader, follower] = completing(&mut fixture);
    fixture.sync(&leader, 1, &[(&follower, "right")]);
    let late = fixture.sync(&follower, 1, &[]);
    assert_eq!(fixture.synced(late).assignment, "right");
}

#[test]
fn members_missing_in_the_leaders_list_get_no_partitions() {
    let mut fixture = Fixture::new();
    let [leader, follower] = completing(&mut fixture);
    let waiting = fixture.sync(&follower, 1, &[]);
    fixture.sync(&leader, 1, &[(&leader, "all"), (&text("nobody"), "none")]);
    let synced = fixture.synced(waiting);
    assert_eq!((synced.error_code, synced.assignment), (0, Bytes::new()));
}

#[test]
fn a_rebalance_ends_the_pending_syncs() {
    let mut fixture = Fixture::new();
    let [leader, follower] = completing(&mut fixture);
    let waiting = fixture.sync(&follower, 1, &[]);
    fixture.join(Join::old());
    assert_eq!(fixture.synced(waiting).error_code, Error::RebalanceInProgress.code());
    let late = fixture.sync(&leader, 1, &[]);
    assert_eq!(fixture.synced(late).error_code, Error::RebalanceInProgress.code());
}

#[test]
fn a_member_that_does_not_sync_in_time_is_removed() {
    let mut fixture = Fixture::new();
    let [leader, follower] = completing(&mut fixture);
    let waiting = fixture.sync(&follower, 1, &[]);
    for _ in 0..12 {
        assert_eq!(fixture.heartbeat(&leader, 1), 0);
        fixture.advance(5_000);
    }
    assert_eq!(fixture.synced(waiting).error_code, Error::RebalanceInProgress.code());
    assert_eq!(fixture.heartbeat(&leader, 1), Error::UnknownMemberId.code());
    let joined = fixture.join_now(Join::old().member(&follower));
    assert_eq!((joined.generation_id, joined.members.len()), (2, 1));
}

#[test]
fn a_follower_of_a_stable_group_that_never_syncs_is_removed() {
    let mut fixture = Fixture::new();
    let [leader, follower] = completing(&mut fixture);
    fixture.sync(&leader, 1, &[]);
    for _ in 0..12 {
        fixture.heartbeat(&leader, 1);
        fixture.heartbeat(&follower, 1);
        fixture.advance(5_000);
    }
    assert_eq!(fixture.heartbeat(&leader, 1), Error::RebalanceInProgress.code());
    assert_eq!(fixture.heartbeat(&follower, 1), Error::UnknownMemberId.code());
}

#[test]
fn a_second_sync_of_a_member_replaces_the_first() {
    let mut fixture = Fixture::new();
    let [leader, follower] = completing(&mut fixture);
    let first = fixture.sync(&follower, 1, &[]);
    let second = fixture.sync(&follower, 1, &[]);
    assert_eq!(fixture.synced(first).error_code, Error::RebalanceInProgress.code());
    fixture.sync(&leader, 1, &[(&follower, "right")]);
    assert_eq!(fixture.synced(second).assignment, "right");
}

#[test]
fn syncs_are_validated() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    let mut error = |request: SyncGroupRequest, version| {
        let ticket = fixture.call(Call::SyncGroup(request, version));
        fixture.synced(ticket).error_code
    };
    let right = || Fixture::sync_request(&ids[0], 1);
    assert_eq!(error(right(), 5), 0);
    assert_eq!(error(right().with_generation_id(0), 5), Error::IllegalGeneration.code());
    assert_eq!(error(right().with_member_id(text("x")), 5), Error::UnknownMemberId.code());
    assert_eq!(error(right().with_group_id(group_id("x")), 5), Error::UnknownMemberId.code());
    assert_eq!(error(right().with_group_id(group_id("")), 5), Error::InvalidGroupId.code());
    let inconsistent = Error::InconsistentGroupProtocol.code();
    assert_eq!(error(right().with_protocol_name(Some(text("x"))), 5), inconsistent);
    assert_eq!(error(right().with_protocol_type(Some(text("x"))), 5), inconsistent);
    assert_eq!(error(right().with_protocol_name(None), 5), inconsistent, "mandatory since version 5");
    assert_eq!(error(right().with_protocol_name(None).with_protocol_type(None), 4), 0);
}

#[test]
fn assignments_that_exceed_the_batch_size_start_a_new_rebalance() {
    let mut fixture = Fixture::with(GroupConfig { max_batch_bytes: 1_000, ..GroupConfig::default() });
    let [leader, follower] = completing(&mut fixture);
    let waiting = fixture.sync(&follower, 1, &[]);
    let big = "x".repeat(1_000);
    let own = fixture.sync(&leader, 1, &[(&leader, &big)]);
    for ticket in [own, waiting] {
        let refused = fixture.synced(ticket);
        assert_eq!(
            (refused.error_code, refused.assignment),
            (Error::UnknownServerError.code(), Bytes::new())
        );
    }
    assert_eq!(fixture.heartbeat(&leader, 1), Error::RebalanceInProgress.code());
    assert!(fixture.records.iter().all(|record| record.value.as_ref().unwrap().len() < 1_000));
}
