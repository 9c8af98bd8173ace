use kafka_protocol::error::ResponseError as Error;

use super::super::*;
use super::fixture::*;

#[test]
fn a_new_member_gets_an_id_and_joins_with_it() {
    let mut fixture = Fixture::new();
    let required = fixture.join_now(Join::new());
    assert_eq!(required.error_code, Error::MemberIdRequired.code());
    assert_eq!(*required.member_id, *format!("client-{}", Uuid::from_u128(1)));
    assert_eq!((required.generation_id, required.protocol_type), (-1, None));

    let ticket = fixture.join(Join::new().member(&required.member_id));
    fixture.advance(2_999);
    assert!(fixture.is_waiting(ticket), "more members may join");
    fixture.advance(1);
    let joined = fixture.joined(ticket);
    assert_eq!((joined.error_code, joined.generation_id), (0, 1));
    assert_eq!((&joined.leader, &joined.member_id), (&required.member_id, &required.member_id));
    assert_eq!(joined.protocol_type.as_deref(), Some("consumer"));
    assert_eq!(joined.protocol_name.as_deref(), Some("range"));
    assert_eq!(joined.members.len(), 1);
    assert_eq!(joined.members[0].metadata, subscribed(&["t"]));
}

#[test]
fn before_version_4_no_member_id_is_required() {
    let mut fixture = Fixture::new();
    let ticket = fixture.join(Join::old());
    assert!(fixture.is_waiting(ticket));
    fixture.advance(3_000);
    assert_eq!(fixture.joined(ticket).error_code, 0);
}

#[test]
fn an_unused_member_id_expires_after_the_session_timeout() {
    let mut fixture = Fixture::new();
    let id = fixture.join_now(Join::new()).member_id;
    fixture.advance(10_000);
    assert_eq!(fixture.join_now(Join::new().member(&id)).error_code, Error::UnknownMemberId.code());
}

#[test]
fn a_join_waits_for_pending_member_ids() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    let pending = fixture.join_now(Join::new()).member_id;
    let leader = fixture.join(Join::old().member(&ids[0]));
    fixture.advance(9_999);
    assert!(fixture.is_waiting(leader));
    let second = fixture.join(Join::new().member(&pending));
    assert_eq!(fixture.joined(leader).members.len(), 2);
    assert_eq!(fixture.joined(second).members.len(), 0, "only the leader gets the list of members");
}

#[test]
fn a_join_ends_when_a_pending_member_id_expires() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    fixture.join_now(Join::new());
    let leader = fixture.join(Join::old().member(&ids[0]));
    fixture.advance(10_000);
    assert_eq!(fixture.joined(leader).members.len(), 1);
}

#[test]
fn the_initial_rebalance_is_delayed_while_members_join_up_to_the_rebalance_timeout() {
    let mut fixture = Fixture::new();
    let short = || Join::old().with(|request| request.rebalance_timeout_ms = 7_000);
    let mut tickets = vec![fixture.join(short())];
    for _ in 0..3 {
        fixture.advance(2_000);
        tickets.push(fixture.join(short()));
    }
    fixture.advance(999);
    assert!(tickets.iter().all(|ticket| fixture.is_waiting(*ticket)));
    fixture.advance(1);
    let generations = tickets.iter().map(|ticket| fixture.joined(*ticket).generation_id);
    assert_eq!(generations.collect::<Vec<_>>(), [1; 4]);
}

#[test]
fn a_second_member_makes_the_first_one_rejoin() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    let second = fixture.join(Join::old());
    assert_eq!(fixture.heartbeat(&ids[0], 1), Error::RebalanceInProgress.code());
    assert_eq!(fixture.state(), "PreparingRebalance");
    let first = fixture.join(Join::old().member(&ids[0]));
    let (first, second) = (fixture.joined(first), fixture.joined(second));
    assert_eq!((first.generation_id, second.generation_id), (2, 2));
    assert_eq!((&first.leader, &second.leader), (&ids[0], &ids[0]));
    fixture.settle(&[first, second]);
}

#[test]
fn a_member_that_does_not_rejoin_in_time_is_removed() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    let third = fixture.join(Join::old());
    let leader = fixture.join(Join::old().member(&ids[0]));
    for _ in 0..12 {
        fixture.heartbeat(&ids[1], 1);
        fixture.advance(5_000);
    }
    assert_eq!(fixture.joined(leader).members.len(), 2);
    assert_eq!(fixture.joined(third).error_code, 0);
    assert_eq!(fixture.heartbeat(&ids[1], 1), Error::UnknownMemberId.code());
}

#[test]
fn a_leader_that_does_not_rejoin_is_replaced() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    let follower = fixture.join(Join::old().member(&ids[1]).protocols(&[("range", subscribed(&["u"]))]));
    fixture.advance(10_000);
    let joined = fixture.joined(follower);
    assert_eq!((joined.generation_id, &joined.leader), (2, &ids[1]));
    assert_eq!(joined.members.len(), 1);
}

#[test]
fn a_follower_that_rejoins_unchanged_gets_the_same_generation() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    let again = fixture.join_now(Join::old().member(&ids[1]));
    assert_eq!((again.error_code, again.generation_id, &again.leader), (0, 1, &ids[0]));
    assert_eq!(fixture.state(), "Stable");
}

#[test]
fn a_leader_that_rejoins_starts_a_rebalance() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    let leader = fixture.join(Join::old().member(&ids[0]));
    assert!(fixture.is_waiting(leader));
    assert_eq!(fixture.heartbeat(&ids[1], 1), Error::RebalanceInProgress.code());
}

#[test]
fn a_lost_response_is_repeated() {
    let mut fixture = Fixture::new();
    let ticket = fixture.join(Join::old());
    fixture.advance(3_000);
    let first = fixture.joined(ticket);
    let again = fixture.join_now(Join::old().member(&first.member_id));
    assert_eq!(again, first);
}

#[test]
fn a_second_join_of_a_member_replaces_the_first() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    let changed = Join::old().member(&ids[1]).protocols(&[("range", subscribed(&["u"]))]);
    let first = fixture.join(changed.clone());
    let second = fixture.join(changed);
    assert_eq!(fixture.joined(first).error_code, Error::RebalanceInProgress.code());
    fixture.join(Join::old().member(&ids[0]));
    assert_eq!(fixture.joined(second).generation_id, 2);
}

#[test]
fn the_common_protocol_preferred_by_most_members_is_selected() {
    let mut fixture = Fixture::new();
    let liking = |names: &[&str]| {
        let protocols: Vec<_> = names.iter().map(|name| (*name, subscribed(&["t"]))).collect();
        Join::old().protocols(&protocols)
    };
    let tickets = [liking(&["x", "b", "a"]), liking(&["b", "a"]), liking(&["a", "b", "y"])];
    let tickets = tickets.map(|join| fixture.join(join));
    fixture.advance(6_000);
    for ticket in tickets {
        assert_eq!(fixture.joined(ticket).protocol_name.as_deref(), Some("b"));
    }
    let alien = fixture.join_now(liking(&["x", "y"]));
    assert_eq!(alien.error_code, Error::InconsistentGroupProtocol.code());
}

#[test]
fn another_protocol_type_or_none_at_all_is_inconsistent() {
    let mut fixture = Fixture::new();
    let inconsistent = Error::InconsistentGroupProtocol.code();
    assert_eq!(fixture.join_now(Join::old().protocols(&[])).error_code, inconsistent);
    let untyped = Join::old().with(|request| request.protocol_type = StrBytes::new());
    assert_eq!(fixture.join_now(untyped).error_code, inconsistent);
    fixture.stable(vec![Join::old()]);
    let connect = Join::old().with(|request| request.protocol_type = text("connect"));
    assert_eq!(fixture.join_now(connect).error_code, inconsistent);
}

#[test]
fn duplicate_protocols_of_a_member_count_once() {
    let mut fixture = Fixture::new();
    fixture.join(Join::old().protocols(&[("a", Bytes::new()), ("a", Bytes::new())]));
    let other = fixture.join_now(Join::old().protocols(&[("b", Bytes::new())]));
    assert_eq!(other.error_code, Error::InconsistentGroupProtocol.code());
}

#[test]
fn session_timeouts_have_limits() {
    let mut fixture = Fixture::new();
    for session_timeout_ms in [5_999, 1_800_001] {
        let answer =
            fixture.join_now(Join::new().with(|request| request.session_timeout_ms = session_timeout_ms));
        assert_eq!(answer.error_code, Error::InvalidSessionTimeout.code());
    }
    assert!(fixture.records.is_empty());
}

#[test]
fn a_full_group_rejects_new_members() {
    let mut fixture = Fixture::with(GroupConfig { max_size: 2, ..GroupConfig::default() });
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    let third = fixture.join_now(Join::old());
    assert_eq!(third.error_code, Error::GroupMaxSizeReached.code());
    assert_eq!(third.member_id, StrBytes::new());
    assert_eq!(fixture.state(), "Stable");
    let ticket = fixture.join(Join::old().member(&ids[0]));
    assert!(fixture.is_waiting(ticket), "its members can rejoin");
}

#[test]
fn the_last_members_to_rejoin_an_oversized_group_are_removed() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old(), Join::old()]);
    fixture.shard.config.max_size = 2;
    fixture.restart();
    assert_eq!(fixture.state(), "PreparingRebalance");
    let tickets = ids.iter().take(2).map(|id| fixture.join(Join::old().member(id))).collect::<Vec<_>>();
    let third = fixture.join_now(Join::old().member(&ids[2]));
    assert_eq!(third.error_code, Error::GroupMaxSizeReached.code());
    fixture.advance(60_000);
    for ticket in tickets {
        assert_eq!(fixture.joined(ticket).generation_id, 2);
    }
}

#[test]
fn a_pending_join_of_a_new_member_times_out() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old().with(|request| request.rebalance_timeout_ms = 600_000)]);
    let second = fixture.join(Join::old());
    for _ in 0..60 {
        fixture.advance(5_000);
        fixture.heartbeat(&ids[0], 1);
    }
    let gone = fixture.joined(second);
    assert_eq!((gone.error_code, gone.member_id), (Error::UnknownMemberId.code(), StrBytes::new()));
}

#[test]
fn an_unknown_group_has_no_members() {
    let mut fixture = Fixture::new();
    let answer = fixture.join_now(Join::new().member(&text("somebody")));
    assert_eq!((answer.error_code, &*answer.member_id), (Error::UnknownMemberId.code(), "somebody"));
    assert_eq!(answer.protocol_name.as_deref(), Some(""));
    let unnamed = Join::new().with(|request| request.group_id = GroupId::default());
    assert_eq!(fixture.join_now(unnamed).error_code, Error::InvalidGroupId.code());
    assert!(fixture.records.is_empty());
}

#[test]
fn names_too_long_for_records_are_rejected() {
    let mut fixture = Fixture::new();
    let long = text(&"x".repeat(40_000));
    let group = fixture.join_now(Join::new().with(|request| request.group_id = GroupId(long.clone())));
    assert_eq!(group.error_code, Error::InvalidGroupId.code());
    let instance =
        fixture.join_now(Join::new().with(|request| request.group_instance_id = Some(long.clone())));
    assert_eq!(instance.error_code, Error::InvalidRequest.code());
    let protocol = fixture.join_now(Join::new().protocols(&[(&long, Bytes::new())]));
    assert_eq!(protocol.error_code, Error::InvalidRequest.code());
}

#[test]
fn before_version_7_the_protocol_name_is_not_null() {
    let mut fixture = Fixture::new();
    fixture.stable(vec![Join::old()]);
    for (version, name) in [(6, Some("")), (7, None)] {
        let unknown = fixture.join_now(Join::new().version(version).member(&text("unknown")));
        assert_eq!(unknown.error_code, Error::UnknownMemberId.code());
        assert_eq!(unknown.protocol_name.as_deref(), name);
    }
}

#[test]
fn version_0_has_one_timeout_for_both() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    let old = Join::old().version(0).with(|request| request.rebalance_timeout_ms = -1);
    let joins = [old.member(&ids[0])].map(|join| fixture.join(join));
    assert_eq!(fixture.joined(joins[0]).generation_id, 2);
    fixture.advance(9_999);
    assert_eq!(fixture.state(), "CompletingRebalance");
    fixture.advance(1);
    assert_eq!(fixture.state(), "Empty", "there was no SyncGroup within the session timeout");
}
