use chronik_logic_data::metadata::{MetadataDelta, MetadataRecord};
use kafka_protocol::error::ResponseError as Error;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};

use super::super::*;
use super::fixture::*;

/// A member's commit of `t-0`.
fn commit_of(member: &StrBytes, generation: i32) -> OffsetCommitRequest {
    Fixture::commit_request("t", &[(0, 42)])
        .with_member_id(member.clone())
        .with_generation_id_or_member_epoch(generation)
}

/// The error of the request, and those of the partitions.
fn delete(fixture: &mut Fixture, topic: &str, partitions: &[i32]) -> (i16, Vec<i16>) {
    let indexes = partitions.iter();
    let partitions =
        indexes.map(|index| OffsetDeleteRequestPartition::default().with_partition_index(*index)).collect();
    let topic = OffsetDeleteRequestTopic::default().with_name(topic_name(topic)).with_partitions(partitions);
    let request = OffsetDeleteRequest::default().with_group_id(group_id(GROUP)).with_topics(vec![topic]);
    let ticket = fixture.call(Call::OffsetDelete(request));
    match fixture.answer(ticket) {
        Answer::OffsetDelete(response) => {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            (response.error_code, partitions.map(|partition| partition.error_code).collect())
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn committed_offsets_can_be_fetched() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    assert_eq!(fixture.commit(commit_of(&ids[0], 1), 9), [0]);
    let fetched = fixture.fetch(Some(&[("t", &[0, 1]), ("u", &[0])]));
    assert_eq!((fetched.error_code, &**fetched.group_id), (0, GROUP));
    let [t, u] = &fetched.topics[..] else { panic!("{fetched:?}") };
    assert_eq!((&**t.name, &**u.name), ("t", "u"));
    let [committed, unknown] = &t.partitions[..] else { panic!("{t:?}") };
    assert_eq!((committed.committed_offset, committed.committed_leader_epoch), (42, 7));
    assert_eq!(committed.metadata.as_deref(), Some("m"));
    assert_eq!((unknown.partition_index, unknown.error_code), (1, 0));
    assert_eq!((unknown.committed_offset, unknown.committed_leader_epoch), (-1, -1));
    assert_eq!(unknown.metadata.as_deref(), Some(""));
    assert_eq!(u.partitions[0].committed_offset, -1);
    assert_eq!(fixture.offsets(), [("t".to_string(), 0, 42)]);
}

#[test]
fn a_missing_group_has_no_offsets() {
    let mut fixture = Fixture::new();
    assert!(fixture.offsets().is_empty());
    assert_eq!(fixture.fetch(Some(&[("t", &[3])])).topics[0].partitions[0].committed_offset, -1);
}

#[test]
fn a_member_commits_only_in_its_generation() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old(), Join::old()]);
    assert_eq!(fixture.commit(commit_of(&ids[0], 0), 9), [Error::IllegalGeneration.code()]);
    assert_eq!(fixture.commit(commit_of(&ids[0], -1), 9), [Error::IllegalGeneration.code()]);
    assert_eq!(fixture.commit(commit_of(&text("x"), 1), 9), [Error::UnknownMemberId.code()]);
    let no_member = Fixture::commit_request("t", &[(0, 1)]);
    assert_eq!(fixture.commit(no_member, 9), [Error::UnknownMemberId.code()], "the group is not empty");
    assert!(fixture.offsets().is_empty());

    let leader = fixture.join(Join::old().member(&ids[0]));
    assert_eq!(fixture.commit(commit_of(&ids[1], 1), 9), [0], "while other members rejoin");
    let follower = fixture.join(Join::old().member(&ids[1]));
    assert_eq!(fixture.joined(leader).generation_id, 2);
    assert_eq!(fixture.joined(follower).generation_id, 2);
    assert_eq!(fixture.commit(commit_of(&ids[1], 2), 9), [Error::RebalanceInProgress.code()]);
}

#[test]
fn a_commit_renews_the_session() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    for _ in 0..3 {
        fixture.advance(6_000);
        assert_eq!(fixture.commit(commit_of(&ids[0], 1), 9), [0]);
    }
}

#[test]
fn commits_without_a_member_are_allowed_in_empty_and_missing_groups() {
    let mut fixture = Fixture::new();
    fixture.commit_without_member("t", &[(0, 1)]);
    assert_eq!(fixture.state(), "Empty");
    fixture.commit_without_member("t", &[(0, 2)]);
    let stale = commit_of(&text("x"), 3);
    assert_eq!(fixture.commit(stale, 9), [Error::UnknownMemberId.code()]);
    fixture.restart();
    assert_eq!(fixture.offsets(), [("t".to_string(), 0, 2)]);
    assert_eq!(fixture.state(), "Empty");
}

#[test]
fn a_member_of_a_missing_group_cannot_commit() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.commit(commit_of(&text("x"), 1), 9), [Error::GroupIdNotFound.code()]);
    assert_eq!(fixture.commit(commit_of(&text("x"), 1), 8), [Error::IllegalGeneration.code()]);
    assert!(fixture.records.is_empty());
}

#[test]
fn metadata_is_limited_by_its_java_length() {
    let mut fixture = Fixture::with(GroupConfig { offset_metadata_max_bytes: 4, ..GroupConfig::default() });
    let mut commit = |metadata: Option<&str>| {
        let mut request = Fixture::commit_request("t", &[(0, 1), (1, 1)]);
        request.topics[0].partitions[1].committed_metadata = metadata.map(text);
        fixture.commit(request, 9)
    };
    assert_eq!(commit(Some("1234")), [0, 0]);
    assert_eq!(commit(Some("äöüß")), [0, 0]);
    assert_eq!(commit(None), [0, 0]);
    let too_large = Error::OffsetMetadataTooLarge.code();
    assert_eq!(commit(Some("12345")), [0, too_large], "the other partition is committed");
    assert_eq!(commit(Some("123😀")), [0, too_large]);
    let fetched = fixture.fetch(None);
    assert_eq!(fetched.topics[0].partitions[1].metadata.as_deref(), Some(""));
}

#[test]
fn a_commit_that_exceeds_the_batch_size_is_rejected() {
    let mut fixture = Fixture::with(GroupConfig { max_batch_bytes: 1_000, ..GroupConfig::default() });
    let many: Vec<_> = (0..100).map(|index| (index, 1)).collect();
    let errors = fixture.commit(Fixture::commit_request("t", &many), 9);
    assert_eq!(errors, [Error::UnknownServerError.code(); 100]);
    assert!(fixture.records.is_empty());
    assert_eq!(fixture.state(), "Dead");
}

#[test]
fn names_too_long_for_records_are_not_committed() {
    let mut fixture = Fixture::new();
    let long = "x".repeat(40_000);
    let topic = Fixture::commit_request(&long, &[(0, 1)]);
    assert_eq!(fixture.commit(topic, 9), [Error::InvalidTopicException.code()]);
    let group = Fixture::commit_request("t", &[(0, 1)]).with_group_id(group_id(&long));
    assert_eq!(fixture.commit(group, 9), [Error::InvalidGroupId.code()]);
    let mut metadata = Fixture::commit_request("t", &[(0, 1)]);
    metadata.topics[0].partitions[0].committed_metadata = Some(text(&long));
    fixture.shard.config.offset_metadata_max_bytes = usize::MAX;
    assert_eq!(fixture.commit(metadata, 9), [Error::OffsetMetadataTooLarge.code()]);
    assert!(fixture.records.is_empty());
}

#[test]
fn offsets_of_subscribed_topics_are_not_deleted() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    fixture.commit(commit_of(&ids[0], 1), 9);
    let other = Fixture::commit_request("u", &[(0, 5), (1, 6)])
        .with_member_id(ids[0].clone())
        .with_generation_id_or_member_epoch(1);
    fixture.commit(other, 9);
    let subscribed = Error::GroupSubscribedToTopic.code();
    assert_eq!(delete(&mut fixture, "t", &[0, 9]), (0, vec![subscribed; 2]));
    assert_eq!(delete(&mut fixture, "u", &[1, 2]), (0, vec![0; 2]));
    assert_eq!(fixture.offsets(), [("t".to_string(), 0, 42), ("u".to_string(), 0, 5)]);
    fixture.restart();
    assert_eq!(fixture.offsets(), [("t".to_string(), 0, 42), ("u".to_string(), 0, 5)]);
    assert_eq!(
        delete(&mut fixture, "t", &[0]),
        (0, vec![subscribed]),
        "subscriptions are restored from the log"
    );
    fixture.leave(&[(&ids[0], None)]);
    assert_eq!(delete(&mut fixture, "t", &[0]), (0, vec![0]));
}

#[test]
fn offsets_of_consumers_with_unknown_subscriptions_are_not_deleted() {
    let mut fixture = Fixture::new();
    for metadata in [&b""[..], b"\0", b"\0\0\0\0\0\x01\0\x09t", b"\xff\xff\0\0\0\0\xff\xff\xff\xff"] {
        let metadata = Bytes::from_static(metadata);
        let ids = fixture.stable(vec![Join::old().protocols(&[("range", metadata)])]);
        assert_eq!(delete(&mut fixture, "u", &[0]).1, [Error::GroupSubscribedToTopic.code()]);
        fixture.leave(&[(&ids[0], None)]);
    }
}

#[test]
fn offsets_of_other_groups_with_members_are_not_deleted() {
    let mut fixture = Fixture::new();
    assert_eq!(delete(&mut fixture, "t", &[0]), (Error::GroupIdNotFound.code(), Vec::new()));
    fixture.join(Join::old().with(|request| request.protocol_type = text("connect")));
    assert_eq!(delete(&mut fixture, "t", &[0]), (Error::NonEmptyGroup.code(), Vec::new()));
    let unnamed = OffsetDeleteRequest::default();
    let ticket = fixture.call(Call::OffsetDelete(unnamed));
    let invalid = OffsetDeleteResponse::default().with_error_code(Error::InvalidGroupId.code());
    assert_eq!(fixture.answer(ticket), Answer::OffsetDelete(invalid));
}

#[test]
fn a_group_is_deleted_with_its_offsets_when_it_is_empty() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.delete(), Error::GroupIdNotFound.code());
    let ids = fixture.stable(vec![Join::old()]);
    fixture.commit(commit_of(&ids[0], 1), 9);
    assert_eq!(fixture.delete(), Error::NonEmptyGroup.code());
    fixture.leave(&[(&ids[0], None)]);
    fixture.join_now(Join::new());
    let before = fixture.records.len();
    assert_eq!(fixture.delete(), 0);
    let keys: Vec<_> =
        fixture.records[before..].iter().map(|r| (Key::decode(&r.key).unwrap(), &r.value)).collect();
    let offset = Key::Offset { group: text(GROUP), topic: text("t"), partition: 0 };
    assert_eq!(keys, [(offset, &None), (Key::Group(text(GROUP)), &None)]);
    assert_eq!(fixture.state(), "Dead");
    assert!(fixture.offsets().is_empty());
    fixture.advance(20_000);
    fixture.restart();
    assert_eq!(fixture.state(), "Dead");
    assert!(fixture.offsets().is_empty());
}

#[test]
fn the_offsets_of_a_deleted_topic_are_deleted() {
    let mut fixture = Fixture::with_topics(&[("t", 6), ("u", 1)]);
    fixture.commit_without_member("t", &[(0, 1), (1, 2)]);
    fixture.commit_without_member("u", &[(0, 3)]);
    let other = Fixture::commit_request("t", &[(5, 4)]).with_group_id(group_id("other"));
    fixture.commit(other, 9);
    let before = fixture.records.len();
    fixture.set_topics(&[("u", 1)]);
    assert_eq!(fixture.records.len() - before, 3);
    assert!(fixture.records[before..].iter().all(|record| record.value.is_none()));
    assert_eq!(fixture.offsets(), [("u".to_string(), 0, 3)]);
}

#[test]
fn a_change_of_the_metadata_concerns_only_the_offsets_of_the_topics_that_it_removes() {
    let mut fixture = Fixture::with_topics(&[("t", 2), ("u", 1), ("unread", 1)]);
    fixture.commit_without_member("t", &[(0, 1)]);
    fixture.txn_commit_without_member(5, "t", &[(1, 2)]);
    fixture.commit_without_member("u", &[(0, 3)]);

    for (name, tombstones) in [("unread", 0), ("t", 2)] {
        let mut delta = MetadataDelta::new(&fixture.image);
        delta
            .replay(&MetadataRecord::RemoveTopic { topic_id: fixture.image.topic(name).unwrap().id })
            .unwrap();
        fixture.image = delta.finish(fixture.image.offset() + 1).0.into();
        assert_eq!(fixture.shard.may_have_deleted_topics(&fixture.image), tombstones > 0);

        let before = fixture.records.len();
        let step = fixture.shard.metadata(fixture.now_ms, fixture.image.clone());
        fixture.take(step);
        assert_eq!(fixture.records.len() - before, tombstones);
    }
    fixture.end(5, true);
    assert_eq!(fixture.offsets(), [("u".to_string(), 0, 3)]);
}

#[test]
fn offsets_do_not_survive_the_recreation_of_their_topic() {
    for is_away in [false, true] {
        let mut fixture = Fixture::with_topics(&[("t", 3), ("u", 1)]);
        fixture.commit_without_member("t", &[(0, 1)]);
        fixture.commit(Fixture::commit_request("t", &[(1, 2)]).with_retention_time_ms(60_000), 4);
        fixture.txn_commit_without_member(5, "t", &[(2, 3)]);
        fixture.commit_without_member("u", &[(0, 4)]);
        let old_id = fixture.image.topic("t").unwrap().id;
        fixture.recreate("t");
        if is_away {
            fixture.restart();
        } else {
            let step = fixture.shard.metadata(fixture.now_ms, fixture.image.clone());
            fixture.take(step);
        }
        fixture.end(5, true);
        assert_eq!(fixture.offsets(), [("u".to_string(), 0, 4)], "{is_away}");
        // Requests that have waited for the coordinator meanwhile.
        let mut late = Fixture::commit_request("t", &[(0, 5)]);
        late.topics[0].topic_id = old_id.0;
        assert_eq!(fixture.commit(late, 10), [100]);
        assert_eq!(fixture.commit(Fixture::commit_request("gone", &[(0, 5)]), 9), [3]);
        fixture.commit_without_member("t", &[(1, 6)]);
        fixture.restart();
        assert_eq!(fixture.offsets(), [("t".to_string(), 1, 6), ("u".to_string(), 0, 4)]);
    }
}

#[test]
fn offsets_without_a_topic_id_belong_to_the_topic_that_exists_when_they_are_loaded() {
    let mut fixture = Fixture::new();
    for topic in ["t", "u", "gone"] {
        fixture.commit_without_member(topic, &[(0, 1)]);
    }
    fixture.set_topics(&[("t", 1), ("u", 1)]);
    fixture.restart();
    assert_eq!(fixture.offsets().len(), 2);
    fixture.recreate("t");
    let step = fixture.shard.metadata(fixture.now_ms, fixture.image.clone());
    fixture.take(step);
    assert_eq!(fixture.offsets(), [("u".to_string(), 0, 1)]);
}

#[test]
fn offsets_without_a_topic_id_get_it_for_later_coordinators() {
    let mut fixture = Fixture::new();
    fixture.commit_without_member("t", &[(0, 1)]);
    fixture.commit_without_member("u", &[(0, 2), (1, 3)]);
    fixture.txn_commit_without_member(5, "u", &[(1, 4)]);
    fixture.set_topics(&[("t", 1), ("u", 2)]);
    fixture.restart();
    let written = fixture.records.len();
    fixture.restart();
    assert_eq!(fixture.records.len(), written, "they are written again only once");
    fixture.end(5, true);
    fixture.recreate("t");
    fixture.restart();
    assert_eq!(fixture.offsets(), [("u".to_string(), 0, 2), ("u".to_string(), 1, 4)]);
}
