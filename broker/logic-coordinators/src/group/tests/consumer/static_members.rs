use kafka_protocol::error::ResponseError as Error;

use super::fixture::*;
use super::offsets::commit;

fn joined(fixture: &mut Fixture, id: &str) -> ConsumerGroupHeartbeatResponse {
    fixture.beat(Beat::join(id).instance("i"))
}

#[test]
fn a_returning_static_member_keeps_its_partitions() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    let first = joined(&mut fixture, "a");
    let all = owned(&[("t", 0), ("t", 1)]);
    assert_eq!(assigned(&first), Some(all.clone()));
    let left = fixture.beat(Beat::of("a", -2).instance("i"));
    assert_eq!((left.error_code, left.member_epoch), (0, -2));
    assert_eq!(fixture.epochs().1, 2, "nothing has changed for the other members");
    let back = joined(&mut fixture, "b");
    assert_eq!((back.error_code, back.member_epoch, assigned(&back)), (0, 2, Some(all)));
    assert_eq!(fixture.epochs(), ("Stable".to_string(), 2, 2));
    fixture.restart();
    assert_eq!(fixture.beat(Beat::of("b", 2).instance("i")).error_code, 0);
    let group = fixture.describe_consumers();
    assert_eq!(group.members.len(), 1);
}

#[test]
fn it_can_return_with_its_old_member_id() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    joined(&mut fixture, "a");
    fixture.beat(Beat::of("a", -2).instance("i"));
    let back = joined(&mut fixture, "a");
    assert_eq!((back.error_code, back.member_epoch), (0, 2));
    assert_eq!(fixture.beat(Beat::of("a", 2).instance("i")).error_code, 0);
    fixture.restart();
    assert_eq!(fixture.beat(Beat::of("a", 2).instance("i")).error_code, 0);
    assert_eq!(fixture.describe_consumers().members.len(), 1);
}

#[test]
fn an_instance_id_in_use_cannot_be_taken_over() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    joined(&mut fixture, "a");
    assert_eq!(joined(&mut fixture, "b").error_code, Error::UnreleasedInstanceId.code());
    assert_eq!(fixture.beat(Beat::of("a", 2).instance("i")).error_code, 0);
}

#[test]
fn requests_with_the_old_member_id_are_fenced() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    joined(&mut fixture, "a");
    fixture.beat(Beat::of("a", -2).instance("i"));
    let away = fixture.beat(Beat::of("a", 2).instance("i"));
    assert_eq!(away.error_code, Error::FencedMemberEpoch.code(), "it has left");
    joined(&mut fixture, "b");
    let fenced = Error::FencedInstanceId.code();
    assert_eq!(fixture.beat(Beat::of("a", 2).instance("i")).error_code, fenced);
    assert_eq!(fixture.beat(Beat::of("a", -1).instance("i")).error_code, fenced);
    assert_eq!(fixture.beat(Beat::of("a", 2)).error_code, Error::UnknownMemberId.code());
    let unknown = fixture.beat(Beat::of("b", 2).instance("other"));
    assert_eq!(unknown.error_code, Error::UnknownMemberId.code());
}

#[test]
fn partitions_to_be_revoked_are_free_while_it_is_away() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 2)]);
    joined(&mut fixture, "a");
    fixture.beat(Beat::join("b"));
    fixture.beat(Beat::of("a", 2).instance("i"));
    fixture.beat(Beat::of("a", -2).instance("i"));
    let got = fixture.beat(Beat::of("b", 3));
    assert_eq!(assigned(&got), Some(owned(&[("t", 1)])));
    let back = joined(&mut fixture, "c");
    assert_eq!((back.member_epoch, assigned(&back)), (3, Some(owned(&[("t", 0)]))));
}

#[test]
fn it_is_removed_if_it_does_not_return_in_time() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    joined(&mut fixture, "a");
    fixture.beat(Beat::of("a", -2).instance("i"));
    fixture.advance(44_999);
    assert_eq!(fixture.describe_consumers().members.len(), 1);
    fixture.advance(1);
    assert_eq!(fixture.epochs(), ("Empty".to_string(), 3, 3));
}

#[test]
fn it_is_removed_at_once_if_it_leaves_permanently() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    joined(&mut fixture, "a");
    let left = fixture.beat(Beat::of("a", -1).instance("i"));
    assert_eq!((left.error_code, left.member_epoch), (0, -1));
    assert_eq!(fixture.epochs().0, "Empty");
    assert_eq!(joined(&mut fixture, "b").error_code, 0);
}

/// In between, another client used the instance id and owned the partition.
#[test]
fn a_replaced_client_cannot_commit_for_its_successor() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 1)]);
    joined(&mut fixture, "a");
    fixture.beat(Beat::of("a", -1).instance("i"));
    let other = joined(&mut fixture, "b").member_epoch;
    assert!(other > 1);
    fixture.beat(Beat::of("b", -2).instance("i"));
    assert_eq!(joined(&mut fixture, "a").member_epoch, other);
    assert_eq!(fixture.commit(commit("a", 2, 0), 9), [Error::StaleMemberEpoch.code()]);
    assert_eq!(fixture.commit(commit("a", other, 0), 9), [0]);
}

#[test]
fn a_static_member_is_not_fenced_by_its_own_retry() {
    let mut fixture = Fixture::with_topics(&[("t", 2)]);
    for id in ["a", "b"] {
        let first = joined(&mut fixture, id);
        assert_eq!((first.error_code, joined(&mut fixture, id)), (0, first));
        fixture.beat(Beat::of(id, -2).instance("i"));
    }
}

#[test]
fn static_members_that_return_with_another_assignor_get_its_assignment() {
    let mut fixture = Fixture::with_topics(&[("t", 2), ("u", 2)]);
    let client =
        |id, instance, assignor| Client::new(id).instance(instance).topics(&["t", "u"]).assignor(assignor);
    let mut clients = [client("a", "0", "uniform"), client("b", "1", "uniform")];
    fixture.settle_consumers(&mut clients);
    assert_eq!(clients[0].has, owned(&[("t", 0), ("t", 1)]));

    for (number, id, instance) in [(0, "c", "0"), (1, "d", "1")] {
        fixture.beat(Beat::of(&clients[number].id, -2).instance(instance));
        clients[number] = client(id, instance, "range");
        fixture.settle_consumers(&mut clients);
    }
    assert_eq!(
        clients.map(|client| client.has),
        [owned(&[("t", 0), ("u", 0)]), owned(&[("t", 1), ("u", 1)])]
    );
}
