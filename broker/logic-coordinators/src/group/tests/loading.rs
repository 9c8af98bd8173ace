use kafka_protocol::error::ResponseError as Error;

use super::super::*;
use super::fixture::*;

#[test]
fn a_stable_group_continues_after_a_restart() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    fixture.advance(9_000);
    fixture.restart();
    fixture.advance(9_000);
    assert_eq!(fixture.heartbeat(&ids[0], 1), 0, "sessions start again");
    let again = fixture.sync(&ids[1], 1, &[]);
    assert_eq!(fixture.synced(again).assignment, "1");
    let rejoined = fixture.join_now(Join::old().member(&ids[1]));
    assert_eq!((rejoined.generation_id, &rejoined.leader), (1, &ids[0]));
    fixture.advance(1_000);
    assert_eq!(fixture.heartbeat(&ids[1], 1), Error::UnknownMemberId.code(), "its session has expired");
    assert_eq!(fixture.heartbeat(&ids[0], 1), Error::RebalanceInProgress.code());
}

#[test]
fn a_generation_without_assignments_is_lost_by_a_restart() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    let ticket = fixture.join(Join::old().member(&ids[0]));
    assert_eq!(fixture.joined(ticket).generation_id, 2);
    fixture.restart();
    assert_eq!(fixture.heartbeat(&ids[0], 2), Error::IllegalGeneration.code());
    let ticket = fixture.join(Join::old().member(&ids[0]));
    let joined = fixture.joined(ticket);
    fixture.settle(&[joined]);
}

#[test]
fn a_tombstone_removes_a_group() {
    let mut fixture = Fixture::new();
    fixture.stable(vec![Join::old()]);
    fixture.records.push(GroupRecord { key: record::group_key(GROUP), value: None });
    fixture.restart();
    assert_eq!(fixture.state(), "Dead");
}

#[test]
fn an_unknown_record_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.stable(vec![Join::old()]);
    let key = record::group_key(GROUP);
    let cut = &fixture.records.last().unwrap().value.clone().unwrap()[..20];
    assert_eq!(fixture.shard.replay(None, &key, Some(cut)), Err(RecordError::Malformed));
    let newer = RecordError::Version { what: "GroupMetadataValue", version: 5 };
    assert_eq!(fixture.shard.replay(None, &key, Some(&[0, 5])), Err(newer));
    let newer = RecordError::Version { what: "a key", version: 99 };
    assert_eq!(fixture.shard.replay(None, &[0, 99, 0, 1, b'g'], None), Err(newer));
    assert_eq!(fixture.state(), "Stable");
}

#[test]
fn a_group_with_contradictory_members_is_not_loaded() {
    let mut fixture = Fixture::new();
    fixture.stable(vec![Join::old().instance("a"), Join::old().instance("b")]);
    let good = GroupValue::decode(fixture.records.last().unwrap().value.as_ref().unwrap()).unwrap();
    let mut load = |change: fn(&mut GroupValue)| {
        let mut value = good.clone();
        change(&mut value);
        fixture.shard.replay(None, &record::group_key("x"), Some(&value.encode()))
    };
    assert_eq!(load(|_| ()), Ok(()));
    assert_eq!(load(|value| value.protocol = None), Err(RecordError::Malformed));
    let twice = |value: &mut GroupValue| value.members[0].instance_id = value.members[1].instance_id.clone();
    assert_eq!(load(twice), Err(RecordError::Malformed));
    let twice = |value: &mut GroupValue| value.members[0].member_id = value.members[1].member_id.clone();
    assert_eq!(load(twice), Err(RecordError::Malformed));
}

#[test]
fn a_leader_that_is_not_among_the_members_is_replaced() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    let mut value = GroupValue::decode(fixture.records.last().unwrap().value.as_ref().unwrap()).unwrap();
    value.leader = Some(text("gone"));
    fixture.records.push(GroupRecord { key: record::group_key(GROUP), value: Some(value.encode()) });
    fixture.restart();
    fixture.join(Join::old());
    let joined = fixture.join_now(Join::old().member(&ids[0]));
    assert_eq!((joined.error_code, joined.generation_id), (0, 2));
    assert_ne!(&*joined.leader, "gone");
}
