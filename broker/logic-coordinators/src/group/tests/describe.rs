use kafka_protocol::error::ResponseError as Error;
use kafka_protocol::messages::list_groups_response::ListedGroup;

use super::super::*;
use super::fixture::*;

fn list(fixture: &mut Fixture, states: &[&str], types: &[&str]) -> Vec<String> {
    let owned = |names: &[&str]| Vec::from_iter(names.iter().map(|name| text(name))).into();
    let ticket = fixture.call(Call::ListGroups { states: owned(states), types: owned(types) });
    match fixture.answer(ticket) {
        Answer::ListGroups(groups) => groups.iter().map(|group| group.group_id.to_string()).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_stable_group_is_described_in_full() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old().instance("i")]);
    let group = fixture.describe(5);
    assert_eq!((group.error_code, &**group.group_id, &*group.group_state), (0, GROUP, "Stable"));
    assert_eq!((&*group.protocol_type, &*group.protocol_data), ("consumer", "range"));
    let [member] = &group.members[..] else { panic!("{group:?}") };
    assert_eq!((&member.member_id, member.group_instance_id.as_deref()), (&ids[0], Some("i")));
    assert_eq!((&*member.client_id, &*member.client_host), ("client", "/127.0.0.1"));
    assert_eq!((&member.member_metadata, &*member.member_assignment), (&subscribed(&["t"]), &b"0"[..]));
}

#[test]
fn during_a_rebalance_members_are_described_without_metadata() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    fixture.join(Join::old());
    let group = fixture.describe(5);
    assert_eq!((&*group.group_state, &*group.protocol_data), ("PreparingRebalance", ""));
    assert_eq!(group.members.len(), 2);
    assert!(group.members.iter().all(|member| member.member_metadata.is_empty()));
    let old = group.members.iter().find(|member| member.member_id == ids[0]).unwrap();
    assert_eq!(old.member_assignment, "0");
}

#[test]
fn a_missing_group_is_dead_and_since_version_6_an_error() {
    let mut fixture = Fixture::new();
    let old = fixture.describe(5);
    assert_eq!((old.error_code, &*old.group_state, old.error_message), (0, "Dead", None));
    let new = fixture.describe(6);
    assert_eq!((new.error_code, &*new.group_state), (Error::GroupIdNotFound.code(), "Dead"));
    assert_eq!(new.error_message.as_deref(), Some("Group g not found."));
}

#[test]
fn groups_are_listed_by_state_and_type_whatever_the_case() {
    let mut fixture = Fixture::new();
    fixture.stable(vec![Join::old()]);
    fixture.join(Join::old().with(|request| request.group_id = group_id("joining")));
    let commit = Fixture::commit_request("t", &[(0, 1)]).with_group_id(group_id("simple"));
    fixture.commit(commit, 9);
    assert_eq!(list(&mut fixture, &[], &[]), ["g", "joining", "simple"]);
    assert_eq!(list(&mut fixture, &["STABLE"], &[]), ["g"]);
    assert_eq!(list(&mut fixture, &["empty", " preparingRebalance "], &["Classic"]), ["joining", "simple"]);
    assert!(list(&mut fixture, &["dead"], &[]).is_empty());
    assert!(list(&mut fixture, &[], &["consumer"]).is_empty());
    assert!(list(&mut fixture, &[], &["no such type"]).is_empty());

    let counts = Counts { empty: 1, preparing_rebalance: 1, stable: 1, offsets: 1, ..Counts::default() };
    assert_eq!(fixture.shard.counts(), counts);

    let ticket =
        fixture.call(Call::ListGroups { states: vec![text("Stable")].into(), types: Vec::new().into() });
    let listed = ListedGroup::default()
        .with_group_id(group_id(GROUP))
        .with_protocol_type(text("consumer"))
        .with_group_state(text("Stable"))
        .with_group_type(text("classic"));
    assert_eq!(fixture.answer(ticket), Answer::ListGroups(vec![listed]));
}
