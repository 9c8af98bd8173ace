use kafka_protocol::error::ResponseError as Error;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};

use super::fixture::*;

pub(super) fn commit(member: &str, epoch: i32, partition: i32) -> OffsetCommitRequest {
    Fixture::commit_request("t", &[(partition, 5)])
        .with_member_id(text(member))
        .with_generation_id_or_member_epoch(epoch)
}

/// `a` has had partition 0 since epoch 2 and is at epoch 3; `b` has had partition 1 since epoch 3.
fn two() -> Fixture {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 2)]);
    let mut clients = [Client::new("a"), Client::new("b")];
    fixture.settle_consumers(&mut clients);
    assert_eq!((&clients[0].has, &clients[1].has), (&owned(&[("t", 0)]), &owned(&[("t", 1)])));
    fixture
}

#[test]
fn a_member_commits_with_its_epoch() {
    let mut fixture = two();
    assert_eq!(fixture.commit(commit("a", 3, 0), 9), [0]);
    let stale = Error::StaleMemberEpoch.code();
    assert_eq!(fixture.commit(commit("a", 4, 0), 9), [stale]);
    assert_eq!(fixture.commit(commit("x", 3, 0), 9), [Error::UnknownMemberId.code()]);
    assert_eq!(fixture.commit(commit("", -1, 0), 9), [Error::UnknownMemberId.code()]);
    assert_eq!(fixture.commit(commit("a", 3, 0), 8), [Error::UnsupportedVersion.code()]);
}

#[test]
fn with_an_older_epoch_only_partitions_assigned_then_can_be_committed() {
    let mut fixture = two();
    let stale = Error::StaleMemberEpoch.code();
    assert_eq!(fixture.commit(commit("a", 2, 0), 9), [0], "assigned since then");
    assert_eq!(fixture.commit(commit("a", 2, 1), 9), [stale], "now owned by another member");
    assert_eq!(fixture.commit(commit("b", 2, 1), 9), [stale], "not assigned then");
    let both = Fixture::commit_request("t", &[(0, 7), (1, 7)])
        .with_member_id(text("a"))
        .with_generation_id_or_member_epoch(2);
    assert_eq!(fixture.commit(both, 9), [stale, stale], "one invalid partition is enough");
}

#[test]
fn partitions_to_be_revoked_can_still_be_committed() {
    let mut fixture = Fixture::without_assignment_interval(&[("t", 2)]);
    fixture.beat(Beat::join("a"));
    fixture.beat(Beat::join("b"));
    fixture.beat(Beat::of("a", 2));
    assert_eq!(fixture.commit(commit("a", 2, 1), 9), [0]);
}

#[test]
fn a_producer_commits_with_or_without_a_member() {
    let mut fixture = two();
    let plain = Fixture::txn_commit_request(1, "t", &[(0, 5)]).with_generation_id_or_member_epoch(-1);
    assert_eq!(fixture.txn_commit(plain.clone()), [0]);
    let member = plain.with_member_id(text("a"));
    assert_eq!(fixture.txn_commit(member.clone().with_generation_id_or_member_epoch(3)), [0]);
    assert_eq!(fixture.txn_commit(member.clone().with_generation_id_or_member_epoch(2)), [0]);
    let illegal = Error::IllegalGeneration.code();
    assert_eq!(fixture.txn_commit(member.with_generation_id_or_member_epoch(4)), [illegal]);
    let of_another = Fixture::txn_commit_request(1, "t", &[(1, 5)]).with_member_id(text("a"));
    assert_eq!(fixture.txn_commit(of_another.with_generation_id_or_member_epoch(2)), [illegal]);
}

#[test]
fn commits_without_a_member_are_allowed_in_an_empty_group() {
    let mut fixture = two();
    for id in ["a", "b"] {
        fixture.beat(Beat::of(id, -1));
    }
    assert_eq!(fixture.commit(commit("", -1, 0), 9), [0]);
}

#[test]
fn a_member_fetches_with_its_epoch() {
    let mut fixture = two();
    fixture.commit(commit("a", 3, 0), 9);
    let mut fetch = |member: Option<&str>, epoch| {
        let request = OffsetFetchRequestGroup::default()
            .with_group_id(group_id(GROUP))
            .with_topics(None)
            .with_member_id(member.map(text))
            .with_member_epoch(epoch);
        let ticket = fixture.call(Call::OffsetFetch(request, true, 9));
        match fixture.answer(ticket) {
            Answer::OffsetFetch(response) => (response.error_code, response.topics.len()),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(fetch(None, -1), (0, 1));
    assert_eq!(fetch(Some("a"), 3), (0, 1));
    assert_eq!(fetch(Some("a"), 2), (Error::StaleMemberEpoch.code(), 0));
    assert_eq!(fetch(Some("x"), 3), (Error::UnknownMemberId.code(), 0));
}

#[test]
fn offsets_of_subscribed_topics_are_not_deleted() {
    let mut fixture = two();
    fixture.commit(commit("a", 3, 0), 9);
    let mut delete = || {
        let partitions = vec![OffsetDeleteRequestPartition::default().with_partition_index(0)];
        let topic =
            OffsetDeleteRequestTopic::default().with_name(topic_name("t")).with_partitions(partitions);
        let request = OffsetDeleteRequest::default().with_group_id(group_id(GROUP)).with_topics(vec![topic]);
        let ticket = fixture.call(Call::OffsetDelete(request));
        match fixture.answer(ticket) {
            Answer::OffsetDelete(response) => response.topics[0].partitions[0].error_code,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(delete(), Error::GroupSubscribedToTopic.code());
}

#[test]
fn offsets_expire_without_subscribers() {
    let mut fixture = Fixture::with_topics(&[("t", 1)]);
    let mut client = Client::new("a");
    client.act(&mut fixture);
    fixture.commit(commit("a", 2, 0), 9);
    let day_ms = 24 * 3_600_000;
    let until_ms = fixture.now_ms + 8 * day_ms;
    while fixture.now_ms < until_ms {
        client.act(&mut fixture);
        fixture.advance(40_000);
    }
    assert_eq!(fixture.offsets().len(), 1, "it is in use");
    client.leave(&mut fixture);
    fixture.advance(600_000);
    assert_eq!(fixture.offsets(), []);
    fixture.advance(600_000);
    assert_eq!(
        fixture.describe_consumers().error_code,
        Error::GroupIdNotFound.code(),
        "and the group with them"
    );
}

#[test]
fn a_group_is_deleted_once_it_is_empty() {
    let mut fixture = two();
    fixture.commit(commit("a", 3, 0), 9);
    assert_eq!(fixture.delete(), Error::NonEmptyGroup.code());
    for id in ["a", "b"] {
        fixture.beat(Beat::of(id, -1));
    }
    assert_eq!(fixture.delete(), 0);
    fixture.restart();
    assert_eq!(fixture.delete(), Error::GroupIdNotFound.code());
    assert_eq!(fixture.offsets(), []);
}
