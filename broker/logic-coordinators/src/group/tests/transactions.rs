use kafka_protocol::error::ResponseError as Error;

use super::super::*;
use super::fixture::*;

const DAY_MS: i64 = 24 * 3_600_000;
const CHECK_MS: i64 = 600_000;

/// The committed offset of each partition of the topic `t`.
fn committed(fixture: &mut Fixture) -> Vec<(i32, i64)> {
    fixture.offsets().into_iter().map(|(_, partition, offset)| (partition, offset)).collect()
}

/// Error and offset of one partition, fetched with or without `require_stable`.
fn fetched(fixture: &mut Fixture, partition: i32, stable: bool) -> (i16, i64) {
    let answer = fixture.fetch_as(Some(&[("t", &[partition])]), stable);
    let found = &answer.topics[0].partitions[0];
    (found.error_code, found.committed_offset)
}

#[test]
fn transactional_offsets_apply_after_the_commit() {
    let mut fixture = Fixture::new();
    fixture.commit_without_member("t", &[(0, 1), (1, 2)]);
    fixture.txn_commit_without_member(5, "t", &[(0, 10), (2, 30)]);
    assert_eq!(fixture.producers.values().collect::<Vec<_>>(), [&ProducerId(5); 2]);
    assert_eq!(committed(&mut fixture), [(0, 1), (1, 2)]);
    let unstable = (Error::UnstableOffsetCommit.code(), -1);
    for (partition, stable, found) in
        [(0, true, unstable), (0, false, (0, 1)), (1, true, (0, 2)), (2, true, unstable), (2, false, (0, -1))]
    {
        assert_eq!(fetched(&mut fixture, partition, stable), found, "{partition} {stable}");
    }
    let all = fixture.fetch(None);
    let codes: Vec<_> = all.topics[0].partitions.iter().map(|p| (p.partition_index, p.error_code)).collect();
    assert_eq!(codes, [(0, unstable.0), (1, 0)]);

    fixture.end(5, true);
    assert_eq!(committed(&mut fixture), [(0, 10), (1, 2), (2, 30)]);
    assert_eq!(fetched(&mut fixture, 0, true), (0, 10));
    let found = &fixture.fetch(None).topics[0].partitions[2];
    assert_eq!((found.committed_leader_epoch, found.metadata.as_deref()), (7, Some("m")));
    assert!(fixture.pending().is_empty());
}

#[test]
fn offsets_of_an_aborted_transaction_are_dropped() {
    let mut fixture = Fixture::new();
    fixture.txn_commit_without_member(5, "t", &[(0, 10)]);
    fixture.end(5, false);
    assert_eq!(fetched(&mut fixture, 0, true), (0, -1));
    fixture.commit_without_member("t", &[(0, 1)]);
    fixture.txn_commit_without_member(5, "t", &[(0, 11)]);
    fixture.end(5, false);
    assert_eq!(committed(&mut fixture), [(0, 1)]);
    fixture.end(5, true);
    fixture.end(6, true);
    assert_eq!(committed(&mut fixture), [(0, 1)], "nothing is pending any more");
}

#[test]
fn pending_offsets_survive_a_restart() {
    let mut fixture = Fixture::new();
    fixture.txn_commit_without_member(5, "t", &[(0, 10)]);
    fixture.txn_commit_without_member(6, "t", &[(0, 20), (1, 21)]);
    fixture.end(6, false);
    fixture.txn_commit_without_member(6, "t", &[(1, 22)]);
    fixture.restart();
    assert_eq!(fixture.state(), "Empty", "the group exists already");
    assert_eq!(fixture.pending(), [(5, "t".to_string(), 0, 10), (6, "t".to_string(), 1, 22)]);
    fixture.end(5, true);
    fixture.restart();
    assert_eq!(committed(&mut fixture), [(0, 10)]);
    assert_eq!(fixture.pending(), [(6, "t".to_string(), 1, 22)]);
}

#[test]
fn the_later_of_two_commits_applies() {
    let mut fixture = Fixture::new();
    fixture.txn_commit_without_member(5, "t", &[(0, 10), (1, 11)]);
    fixture.commit_without_member("t", &[(0, 1)]);
    fixture.txn_commit_without_member(6, "t", &[(0, 20)]);
    fixture.end(6, true);
    fixture.end(5, true);
    assert_eq!(committed(&mut fixture), [(0, 20), (1, 11)], "regardless of when the marker is written");
    fixture.restart();
    assert_eq!(committed(&mut fixture), [(0, 20), (1, 11)]);

    fixture.txn_commit_without_member(5, "t", &[(1, 12)]);
    fixture.txn_commit_without_member(5, "t", &[(1, 13)]);
    fixture.end(5, true);
    assert_eq!(committed(&mut fixture), [(0, 20), (1, 13)], "also within one transaction");
}

#[test]
fn a_producer_that_names_its_member_is_fenced_with_it() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old().instance("i"), Join::old()]);
    let mut commit_as = |member: &StrBytes, instance: Option<&str>, generation: i32| {
        let request = Fixture::txn_commit_request(5, "t", &[(0, 1)])
            .with_member_id(member.clone())
            .with_group_instance_id(instance.map(text))
            .with_generation_id_or_member_epoch(generation);
        fixture.txn_commit(request)[0]
    };
    let (fixed, other) = if ids[0].starts_with("i-") { (&ids[0], &ids[1]) } else { (&ids[1], &ids[0]) };
    assert_eq!(commit_as(fixed, Some("i"), 1), 0);
    assert_eq!(commit_as(other, None, 1), 0);
    assert_eq!(commit_as(other, None, 0), Error::IllegalGeneration.code());
    assert_eq!(commit_as(other, None, -1), Error::IllegalGeneration.code());
    assert_eq!(commit_as(other, Some("i"), 1), Error::FencedInstanceId.code());
    assert_eq!(commit_as(fixed, Some("x"), 1), Error::UnknownMemberId.code());
    assert_eq!(commit_as(&text("gone"), None, 1), Error::UnknownMemberId.code());
    assert_eq!(commit_as(&text(""), None, 1), Error::UnknownMemberId.code());
    assert_eq!(commit_as(&text(""), None, -1), 0, "members could not be named before version 3");
}

#[test]
fn a_rebalance_does_not_block_a_transaction() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    let ticket = fixture.join(Join::old().member(&ids[0]));
    assert_eq!(fixture.joined(ticket).generation_id, 2);
    let request = Fixture::txn_commit_request(5, "t", &[(0, 1)]).with_member_id(ids[0].clone());
    assert_eq!(
        fixture.txn_commit(request.clone().with_generation_id_or_member_epoch(2)),
        [0],
        "nothing is committed yet"
    );
    assert_eq!(
        fixture.txn_commit(request.with_generation_id_or_member_epoch(1)),
        [Error::IllegalGeneration.code()]
    );
}

#[test]
fn a_transactional_commit_does_not_renew_the_session() {
    let mut fixture = Fixture::new();
    let ids = fixture.stable(vec![Join::old()]);
    fixture.advance(9_000);
    let request = Fixture::txn_commit_request(5, "t", &[(0, 1)])
        .with_member_id(ids[0].clone())
        .with_generation_id_or_member_epoch(1);
    assert_eq!(fixture.txn_commit(request), [0]);
    fixture.advance(1_000);
    assert_eq!(fixture.heartbeat(&ids[0], 1), Error::UnknownMemberId.code());
}

#[test]
fn a_generation_of_a_missing_group_is_invalid() {
    let mut fixture = Fixture::new();
    let request = Fixture::txn_commit_request(5, "t", &[(0, 1)]).with_generation_id_or_member_epoch(1);
    assert_eq!(fixture.txn_commit(request), [Error::IllegalGeneration.code()]);
    let unnamed = Fixture::txn_commit_request(5, "t", &[(0, 1)]).with_group_id(group_id(""));
    assert_eq!(fixture.txn_commit(unnamed), [Error::InvalidGroupId.code()]);
    let long = Fixture::txn_commit_request(5, "t", &[(0, 1)]).with_group_id(group_id(&"x".repeat(40_000)));
    assert_eq!(fixture.txn_commit(long), [Error::InvalidGroupId.code()]);
    assert!(fixture.records.is_empty() && fixture.producers.is_empty());
    assert_eq!(fixture.state(), "Dead");
}

#[test]
fn a_commit_that_exceeds_the_batch_size_is_not_pending() {
    let config =
        GroupConfig { offset_metadata_max_bytes: 4, max_batch_bytes: 1_000, ..GroupConfig::default() };
    let mut fixture = Fixture::with(config);
    let many: Vec<_> = (0..100).map(|index| (index, 1)).collect();
    let errors = fixture.txn_commit(Fixture::txn_commit_request(5, "t", &many));
    assert_eq!(errors, [Error::UnknownServerError.code(); 100]);
    let mut request = Fixture::txn_commit_request(5, "t", &[(0, 1), (1, 1)]);
    request.topics[0].partitions[1].committed_metadata = Some(text("12345"));
    assert_eq!(fixture.txn_commit(request.clone()), [0, Error::OffsetMetadataTooLarge.code()]);
    request.topics[0].partitions.remove(0);
    assert_eq!(fixture.txn_commit(request), [Error::OffsetMetadataTooLarge.code()]);
    assert_eq!(fixture.pending(), [(5, "t".to_string(), 0, 1)]);
}

#[test]
fn offsets_with_pending_commits_do_not_expire() {
    let mut fixture = Fixture::new();
    fixture.commit_without_member("t", &[(0, 1), (1, 1)]);
    fixture.txn_commit_without_member(5, "t", &[(0, 2)]);
    fixture.advance(7 * DAY_MS + CHECK_MS);
    assert_eq!(committed(&mut fixture), [(0, 1)]);
    fixture.restart();
    fixture.end(5, false);
    fixture.advance(CHECK_MS);
    assert_eq!(fixture.state(), "Dead");

    fixture.txn_commit_without_member(5, "t", &[(0, 2)]);
    fixture.advance(30 * DAY_MS);
    assert_eq!(fixture.state(), "Empty", "a group with pending offsets is kept");
    fixture.end(5, true);
    assert_eq!(committed(&mut fixture), [(0, 2)]);
    fixture.advance(CHECK_MS);
    assert_eq!(fixture.state(), "Dead", "which are as old as their commit");
}

#[test]
fn deleting_offsets_removes_pending_ones() {
    let mut fixture = Fixture::new();
    let pending = |fixture: &mut Fixture| {
        fixture.commit_without_member("t", &[(0, 1)]);
        fixture.txn_commit_without_member(5, "t", &[(0, 2), (1, 3)]);
        fixture.txn_commit_without_member(6, "t", &[(1, 4)]);
        fixture.txn_commit_without_member(6, "u", &[(0, 5)]);
        fixture.records.len()
    };
    let tombstones = |fixture: &Fixture, before: usize| {
        assert!(fixture.records[before..].iter().all(|record| record.value.is_none()));
        fixture.records.len() - before
    };
    let over = |fixture: &mut Fixture| {
        for producer in [5, 6] {
            fixture.end(producer, true);
        }
        fixture.restart();
        fixture.offsets()
    };
    fixture.set_topics(&[("t", 2), ("u", 1)]);
    let before = pending(&mut fixture);
    fixture.set_topics(&[("u", 1)]);
    assert_eq!((tombstones(&fixture, before), fixture.pending()), (2, vec![(6, "u".to_string(), 0, 5)]));
    assert_eq!(over(&mut fixture), [("u".to_string(), 0, 5)]);

    fixture.set_topics(&[("t", 2), ("u", 1)]);
    let before = pending(&mut fixture);
    assert_eq!(fixture.delete(), 0);
    assert_eq!(
        (tombstones(&fixture, before), fixture.pending()),
        (4, Vec::new()),
        "three offsets, and the group"
    );
    assert!(over(&mut fixture).is_empty());
    assert_eq!(fixture.state(), "Dead");
}

#[test]
fn deleting_an_offset_removes_the_pending_one() {
    use kafka_protocol::messages::offset_delete_request::{
        OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
    };
    let mut fixture = Fixture::new();
    fixture.txn_commit_without_member(5, "t", &[(0, 1), (1, 2)]);
    let partitions = vec![OffsetDeleteRequestPartition::default().with_partition_index(0)];
    let topic = OffsetDeleteRequestTopic::default().with_name(topic_name("t")).with_partitions(partitions);
    let request = OffsetDeleteRequest::default().with_group_id(group_id(GROUP)).with_topics(vec![topic]);
    let before = fixture.records.len();
    fixture.call(Call::OffsetDelete(request));
    assert_eq!(fixture.records.len(), before + 1);
    fixture.end(5, true);
    assert_eq!(committed(&mut fixture), [(1, 2)]);
    fixture.restart();
    assert_eq!(committed(&mut fixture), [(1, 2)]);
}
