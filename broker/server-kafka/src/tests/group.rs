//! Tests of the group coordinator with fake partitions: the order of answers, and the state after a restart.

mod storage;

use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::{BatchBuilder, BatchHeader, EndMarker, Verified};
use chronik_cluster_coordinators::group::*;
use chronik_logic_coordinators::group::{Answer, Call, Caller};
use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
use chronik_logic_data::log::FirstBatch;
use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::handle::PartitionHandle;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, OffsetCommitRequest, SyncGroupRequest, TopicName,
    TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;

use crate::api::testing::{FakePartition, Fixture};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A broker with the topic "t", and one partition of `__consumer_offsets`.
async fn fixture() -> Fixture {
    fixture_with(&[]).await
}

async fn fixture_with(settings: &[(&str, &str)]) -> Fixture {
    let own = [
        ("offsets.topic.num.partitions", "1"),
        ("group.initial.rebalance.delay.ms", "0"),
        ("group.min.session.timeout.ms", "1"),
    ];
    let fixture = Fixture::with(&[&own, settings].concat()).await;
    fixture.create_topic("t", 4).await;
    fixture.broker.groups.ensure_topic().await.unwrap();
    fixture
}

fn log(fixture: &Fixture) -> Arc<FakePartition> {
    fixture.log(OFFSETS_TOPIC, 0)
}

fn commit(group: &str, offset: i64) -> Call {
    commit_of(group, 0, offset)
}

pub(crate) fn commit_of(group: &str, partition: i32, offset: i64) -> Call {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_offset(offset)
        .with_committed_metadata(None);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(StrBytes::from_static_str("t")))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(StrBytes::from_string(group.to_string())))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    Call::OffsetCommit(request, 8)
}

pub(super) fn fetch(group: &str) -> Call {
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(StrBytes::from_string(group.to_string())))
        .with_topics(None);
    Call::OffsetFetch(group, false, 8)
}

/// Sends a call, and retries until the shard is loaded.
pub(crate) async fn ask(coordinator: &Coordinator, group: &str, call: Call) -> Answered {
    let begun = std::time::Instant::now();
    loop {
        let answered = coordinator.call(group, call.clone()).await.unwrap();
        if answered.as_ref().err() != Some(&ResponseError::CoordinatorLoadInProgress) {
            return answered;
        }
        assert!(begun.elapsed() < TIMEOUT, "the shard is never loaded");
        tokio::task::yield_now().await;
    }
}

async fn committed(coordinator: &Coordinator, group: &str) -> Option<i64> {
    match ask(coordinator, group, fetch(group)).await.unwrap() {
        Answer::OffsetFetch(group) => Some(group.topics.first()?.partitions.first()?.committed_offset),
        other => panic!("{other:?}"),
    }
}

#[test]
fn addresses_are_written_as_java_does() {
    for (address, written) in
        [("127.0.0.1", "/127.0.0.1"), ("::1", "/0:0:0:0:0:0:0:1"), ("::ffff:10.1.2.3", "/10.1.2.3")]
    {
        assert_eq!(host_of(address.parse().unwrap()), written);
    }
}

#[tokio::test]
async fn answers_wait_until_their_records_and_earlier_ones_are_durable() {
    let fixture = fixture().await;
    let groups = &fixture.broker.groups;
    assert!(matches!(ask(groups, "g", commit("g", 3)).await, Ok(Answer::OffsetCommit(_))));
    log(&fixture).hold_flushes(true);
    let mut first = groups.call("g", commit("g", 4));
    let mut second = groups.call("other", commit("other", 5));
    // This call writes nothing, but its answer contains an offset that is not durable yet.
    let mut reads = groups.call("g", fetch("g"));
    tokio::time::sleep(Duration::from_millis(20)).await;
    for receiver in [&mut first, &mut second, &mut reads] {
        assert!(receiver.try_recv().is_err(), "answered before it was durable");
    }
    log(&fixture).flush();
    for receiver in [first, second] {
        assert!(matches!(receiver.await.unwrap(), Ok(Answer::OffsetCommit(_))));
    }
    assert!(matches!(reads.await.unwrap(), Ok(Answer::OffsetFetch(_))));
    assert_eq!(committed(groups, "g").await, Some(4));
}

#[tokio::test]
async fn a_query_waits_only_for_the_records_that_it_would_show() {
    let fixture = fixture().await;
    let groups = &fixture.broker.groups;
    ask(groups, "other", commit("other", 1)).await.unwrap();
    ask(groups, "decided", txn_commit_of("decided", 5, 0, 7)).await.unwrap();
    log(&fixture).hold_flushes(true);
    let (committing, ending) = (groups.call("g", commit("g", 4)), groups.write_marker(0, marker(5, true)));

    let [mut uncommitted, mut undecided] = ["g", "decided"].map(|group| groups.call("g", fetch(group)));
    let describe = Call::DescribeGroup(GroupId(StrBytes::from_static_str("g")), 5);
    for call in
        [fetch("other"), describe, Call::ListGroups { states: Vec::new().into(), types: Vec::new().into() }]
    {
        tokio::time::timeout(TIMEOUT, groups.call("g", call)).await.unwrap().unwrap().unwrap();
    }
    assert!(uncommitted.try_recv().is_err() && undecided.try_recv().is_err());

    log(&fixture).flush();
    ending.await.unwrap();
    for waiting in [committing, uncommitted, undecided] {
        waiting.await.unwrap().unwrap();
    }
}

/// The records stay in the log, where they may be committed later.
#[tokio::test]
async fn requests_do_not_wait_long_for_other_replicas() {
    let fixture = fixture_with(&[("offsets.commit.timeout.ms", "1")]).await;
    let groups = &fixture.broker.groups;
    ask(groups, "g", commit("g", 1)).await.unwrap();
    log(&fixture).hold_flushes(true);
    for call in [commit("g", 2), fetch("g"), commit("other", 3)] {
        let answered = groups.call("g", call).await.unwrap();
        assert_eq!(answered, Err(ResponseError::CoordinatorNotAvailable));
    }
    log(&fixture).hold_flushes(false);
    log(&fixture).flush();
    assert_eq!(committed(groups, "g").await, Some(2));
    ask(groups, "g", commit("g", 4)).await.unwrap();
    assert_eq!(committed(groups, "g").await, Some(4));
}

#[tokio::test]
async fn nothing_is_written_that_replicas_are_missing_for() {
    use chronik_base_protocol::ids::PartitionEpoch;
    use chronik_logic_data::metadata::MetadataRecord;
    let fixture = fixture().await;
    let groups = &fixture.broker.groups;
    ask(groups, "g", commit("g", 1)).await.unwrap();
    fixture.alter_config(2, OFFSETS_TOPIC, "min.insync.replicas", Some("2")).await;
    let replicas = |count: i32| {
        let change = move |image: &MetadataImage| {
            let topic = image.topic(OFFSETS_TOPIC).unwrap();
            let p = topic.partition(0).unwrap();
            let change = MetadataRecord::PartitionChange {
                topic_id: topic.id,
                partition: 0,
                replicas: Some((1..=count).map(BrokerId).collect()),
                reassignment: None,
                isr: None,
                elr: None,
                early_acks: None,
                crashes: None,
                leader: None,
                leader_epoch: p.leader_epoch,
                partition_epoch: PartitionEpoch(p.partition_epoch.0 + 1),
            };
            Ok((vec![change], ()))
        };
        fixture.broker.metadata.change(change)
    };
    replicas(2).await.unwrap();
    let end = log(&fixture).end();
    let refused = groups.call("g", commit("g", 2)).await.unwrap();
    assert_eq!(refused, Err(ResponseError::CoordinatorNotAvailable));
    assert_eq!(groups.write_marker(0, marker(5, true)).await, Err(ResponseError::NotLeaderOrFollower));
    assert_eq!((log(&fixture).end(), committed(groups, "g").await), (end, Some(1)));
    replicas(1).await.unwrap();
    ask(groups, "g", commit("g", 2)).await.unwrap();
}

#[tokio::test]
async fn committed_offsets_survive_a_restart() {
    let fixture = fixture().await;
    for (group, offset) in [("a", 1), ("b", 2), ("a", 3)] {
        ask(&fixture.broker.groups, group, commit(group, offset)).await.unwrap();
    }
    // Records that cannot be decoded are skipped.
    let odd =
        BatchBuilder::new().record(1, Some(b"\xff\xff?"), Some(b"?")).record(1, Some(b""), None).build();
    log(&fixture).append_own(odd.into());
    let again = fixture.restarted();
    assert_eq!(committed(&again.broker.groups, "a").await, Some(3));
    assert_eq!(committed(&again.broker.groups, "b").await, Some(2));
    assert_eq!(committed(&again.broker.groups, "c").await, None);
}

#[tokio::test]
async fn loading_waits_for_pending_writes() {
    let fixture = fixture().await;
    ask(&fixture.broker.groups, "g", commit("g", 1)).await.unwrap();
    log(&fixture).hold_flushes(true);
    let pending = fixture.broker.groups.call("g", commit("g", 2));
    let again = fixture.restarted();
    let mut waiting = again.broker.groups.call("g", fetch("g"));
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(waiting.try_recv().is_err(), "answered before it was loaded");
    log(&fixture).hold_flushes(false);
    log(&fixture).flush();
    pending.await.unwrap().unwrap();
    assert!(matches!(waiting.await.unwrap(), Ok(Answer::OffsetFetch(_))));
    assert_eq!(committed(&again.broker.groups, "g").await, Some(2));
}

#[tokio::test]
async fn after_a_failed_append_the_shard_is_loaded_again() {
    let fixture = fixture().await;
    let groups = &fixture.broker.groups;
    ask(groups, "g", commit("g", 1)).await.unwrap();
    log(&fixture).refuse_appends(true);
    let failed = groups.call("g", commit("g", 2)).await.unwrap();
    assert_eq!(failed.unwrap_err(), ResponseError::NotCoordinator);
    log(&fixture).refuse_appends(false);
    assert_eq!(committed(groups, "g").await, Some(1), "an offset that was not written must not be returned");
    ask(groups, "g", commit("g", 3)).await.unwrap();
    assert_eq!(committed(groups, "g").await, Some(3));
}

#[tokio::test]
async fn offsets_of_a_deleted_topic_are_removed() {
    use chronik_logic_controller::{TopicRef, delete_topics};
    let fixture = fixture().await;
    ask(&fixture.broker.groups, "g", commit("g", 1)).await.unwrap();
    let delete = |name: &'static str| async {
        let topics = [TopicRef::Name(name.to_string())];
        fixture.broker.metadata.change(|image| Ok(delete_topics(image, &topics))).await.unwrap();
    };
    delete("t").await;
    assert_eq!(committed(&fixture.broker.groups, "g").await, None);
    assert_eq!(committed(&fixture.restarted().broker.groups, "g").await, None);
    // Without the internal topic there is no coordinator. The topic is created again on demand.
    let topic_id = fixture.broker.metadata.image().topic(OFFSETS_TOPIC).unwrap().id;
    let removal = chronik_logic_data::metadata::MetadataRecord::RemoveTopic { topic_id };
    fixture.broker.metadata.change(|_| Ok((vec![removal.clone()], ()))).await.unwrap();
    let answer = fixture.broker.groups.call("g", fetch("g")).await.unwrap();
    assert_eq!(answer.unwrap_err(), ResponseError::NotCoordinator);
    fixture.broker.groups.ensure_topic().await.unwrap();
    assert_eq!(committed(&fixture.broker.groups, "g").await, None);
}

fn id() -> GroupId {
    GroupId(StrBytes::from_static_str("g"))
}

/// Joins the group "g" as its only member. Returns the member's id.
async fn join(groups: &Coordinator, session_timeout_ms: i32) -> StrBytes {
    let protocol = JoinGroupRequestProtocol::default().with_name(StrBytes::from_static_str("range"));
    let join = JoinGroupRequest::default()
        .with_group_id(id())
        .with_session_timeout_ms(session_timeout_ms)
        .with_rebalance_timeout_ms(1000)
        .with_protocol_type(StrBytes::from_static_str("consumer"))
        .with_protocols(vec![protocol]);
    let caller = Caller { client_id: "c".to_string(), client_host: "/127.0.0.1".to_string(), subject: None };
    let Ok(Answer::JoinGroup(joined)) = ask(groups, "g", Call::JoinGroup(join, 3, caller)).await else {
        panic!("not joined")
    };
    assert_eq!((joined.error_code, joined.generation_id), (0, 1));
    let sync = SyncGroupRequest::default()
        .with_group_id(id())
        .with_generation_id(1)
        .with_member_id(joined.member_id.clone());
    assert!(matches!(ask(groups, "g", Call::SyncGroup(sync, 3)).await, Ok(Answer::SyncGroup(_))));
    joined.member_id
}

#[tokio::test]
async fn heartbeats_do_not_wait_for_commits() {
    let fixture = fixture().await;
    let groups = &fixture.broker.groups;
    let member_id = join(groups, 60_000).await;
    log(&fixture).hold_flushes(true);
    let mut pending = groups.call("other", commit("other", 1));
    let heartbeat =
        HeartbeatRequest::default().with_group_id(id()).with_generation_id(1).with_member_id(member_id);
    let answered = groups.call("g", Call::Heartbeat(heartbeat, 4)).await.unwrap();
    let Ok(Answer::Heartbeat(answered)) = answered else { panic!("{answered:?}") };
    assert_eq!((answered.error_code, pending.try_recv().is_err()), (0, true));
}

#[tokio::test]
async fn a_member_without_heartbeats_expires() {
    let fixture = fixture().await;
    let groups = &fixture.broker.groups;
    join(groups, 50).await;
    let begun = std::time::Instant::now();
    loop {
        let described = ask(groups, "g", Call::DescribeGroup(id(), 5)).await;
        let Ok(Answer::DescribeGroup(group)) = described else { panic!("{described:?}") };
        if group.members.is_empty() {
            assert_eq!(&group.group_state[..], "Empty");
            break;
        }
        assert!(begun.elapsed() < TIMEOUT, "the member did not expire: {group:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // The expiration was written to the log.
    let described = ask(&fixture.restarted().broker.groups, "g", Call::DescribeGroup(id(), 5)).await;
    let Ok(Answer::DescribeGroup(group)) = described else { panic!("{described:?}") };
    assert_eq!((&group.group_state[..], group.members.len()), ("Empty", 0));
}

#[tokio::test]
async fn a_stop_ends_waiting_requests() {
    let fixture = fixture().await;
    ask(&fixture.broker.groups, "g", commit("g", 1)).await.unwrap();
    log(&fixture).hold_flushes(true);
    let pending = fixture.broker.groups.call("g", commit("g", 2));
    fixture.broker.groups.stop();
    let late = fixture.broker.groups.call("g", fetch("g")).await.unwrap();
    assert_eq!(late.unwrap_err(), ResponseError::NotCoordinator);
    log(&fixture).flush();
    assert!(pending.await.unwrap().is_ok(), "a pending write is still acknowledged");
}

fn txn_commit(group: &str, producer: i64, offset: i64) -> Call {
    txn_commit_of(group, producer, 0, offset)
}

pub(super) fn txn_commit_of(group: &str, producer: i64, partition: i32, offset: i64) -> Call {
    let partition = TxnOffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_offset(offset);
    let topic = TxnOffsetCommitRequestTopic::default()
        .with_name(TopicName(StrBytes::from_static_str("t")))
        .with_partitions(vec![partition]);
    let request = TxnOffsetCommitRequest::default()
        .with_group_id(GroupId(StrBytes::from_string(group.to_string())))
        .with_producer_id(producer.into())
        .with_producer_epoch(2)
        .with_topics(vec![topic]);
    Call::TxnOffsetCommit(request, Verified::Own, 5)
}

pub(super) fn marker(producer: i64, commit: bool) -> EndMarker {
    EndMarker {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(2),
        coordinator_epoch: 1,
        commit,
    }
}

#[tokio::test]
async fn transactions_can_be_ended_after_a_restart() {
    let fixture = fixture().await;
    let groups = &fixture.broker.groups;
    for (group, producer, offset) in [("a", 1, 10), ("b", 2, 20), ("a", 2, 21), ("c", 3, 30)] {
        ask(groups, group, txn_commit(group, producer, offset)).await.unwrap();
    }
    groups.write_marker(0, marker(1, true)).await.unwrap();
    let again = fixture.restarted();
    let groups = &again.broker.groups;
    for (group, offset) in [("a", Some(10)), ("b", None), ("c", None)] {
        assert_eq!(committed(groups, group).await, offset, "{group}");
    }
    groups.write_marker(0, marker(2, true)).await.unwrap();
    groups.write_marker(0, marker(3, false)).await.unwrap();
    for fixture in [&again, &again.restarted()] {
        for (group, offset) in [("a", Some(21)), ("b", Some(20)), ("c", None)] {
            assert_eq!(committed(&fixture.broker.groups, group).await, offset, "{group}");
        }
    }
}

#[tokio::test]
async fn transactional_commits_are_written_with_their_producer() {
    let fixture = fixture().await;
    let groups = &fixture.broker.groups;
    ask(groups, "g", txn_commit("g", 5, 1)).await.unwrap();
    ask(groups, "g", commit("g", 2)).await.unwrap();
    groups.write_marker(0, marker(5, true)).await.unwrap();
    let log = log(&fixture);
    let written = log.read(0, log.end(), 1 << 20, FirstBatch::Always).await.unwrap().pieces;
    let headers: Vec<_> = written.iter().map(|batch| BatchHeader::parse(batch).unwrap()).collect();
    let kinds: Vec<_> =
        headers.iter().map(|h| (h.producer_id.0, h.is_transactional(), h.is_control())).collect();
    assert_eq!(kinds, [(5, true, false), (-1, false, false), (5, true, true)]);
    assert_eq!((headers[0].producer_epoch, headers[0].base_sequence), (ProducerEpoch(2), -1));
    assert_eq!(EndMarker::of(&headers[2], &written[2]), Some(marker(5, true)));
    assert_eq!(committed(groups, "g").await, Some(2), "the later commit wins");
}

#[tokio::test]
async fn a_marker_is_acknowledged_when_it_is_durable() {
    let fixture = fixture().await;
    let groups = &fixture.broker.groups;
    ask(groups, "g", txn_commit("g", 5, 1)).await.unwrap();
    log(&fixture).hold_flushes(true);
    let mut ended = std::pin::pin!(groups.write_marker(0, marker(5, true)));
    let mut reads = groups.call("g", fetch("g"));
    tokio::time::timeout(Duration::from_millis(20), &mut ended).await.unwrap_err();
    assert!(reads.try_recv().is_err(), "answered before it was durable");
    log(&fixture).flush();
    ended.await.unwrap();
    assert!(matches!(reads.await.unwrap(), Ok(Answer::OffsetFetch(_))));
    log(&fixture).hold_flushes(false);
    log(&fixture).refuse_appends(true);
    let refused = groups.write_marker(0, marker(5, true)).await;
    assert_eq!(refused, Err(ResponseError::NotLeaderOrFollower));
    log(&fixture).refuse_appends(false);
    assert_eq!(committed(groups, "g").await, Some(1));
}
