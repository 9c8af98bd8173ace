//! Tests of a cluster of several brokers through the handlers: who is named as leader and coordinator, what the others answer,
//! and transactions whose coordinator leads none of their partitions.

use std::sync::atomic::Ordering;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, ProducerEpoch, ProducerId as Id, Uuid};
use chronik_base_protocol::record_batch::BatchBuilder;
use chronik_cluster_coordinators::coordinator::Term;
use chronik_cluster_peer::message::transactions::{TransactionAnswer, TransactionBatch, TransactionRequest};
use chronik_logic_coordinators::txn::Producer;
use chronik_logic_data::internal_topics::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use chronik_logic_data::log::EndMarker;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::*;

use super::testing::Fixture;
use super::text;
use super::transactions::tests::{add, coordinated, describe, end, init, markers, wait_for_state};

const LOADING: i16 = 14;
const NOT_LEADER: i16 = 6;
const NOT_COORDINATOR: i16 = 16;

fn name(topic: &str) -> TopicName {
    TopicName(text(topic))
}

/// Three brokers; each leads the partition of "t" before its own number.
async fn cluster() -> [Fixture; 3] {
    let one = [("offsets.topic.num.partitions", "1"), ("transaction.state.log.num.partitions", "1")];
    let first = Fixture::with(&one).await;
    let brokers = [first.join(2).await, first.join(3).await];
    first.create_topic("t", 3).await;
    for (partition, leader) in (0..).zip(1..=3) {
        first.lead("t", partition, leader).await;
    }
    let [second, third] = brokers;
    [first, second, third]
}

#[tokio::test]
async fn every_broker_names_the_leaders() {
    for broker in cluster().await {
        let all: MetadataResponse = broker.call(12, &MetadataRequest::default().with_topics(None)).await;
        let ports: Vec<(i32, i32)> = all.brokers.iter().map(|b| (b.node_id.0, b.port)).collect();
        assert_eq!(ports, [(1, 9092), (2, 9093), (3, 9094)]);
        let leaders: Vec<i32> = all.topics[0].partitions.iter().map(|p| p.leader_id.0).collect();
        assert_eq!(leaders, [1, 2, 3]);
        let request = DescribeTopicPartitionsRequest::default().with_response_partition_limit(100);
        let described: DescribeTopicPartitionsResponse = broker.call(0, &request).await;
        let leaders: Vec<i32> = described.topics[0].partitions.iter().map(|p| p.leader_id.0).collect();
        assert_eq!(leaders, [1, 2, 3]);
        let described: DescribeClusterResponse = broker.call(1, &DescribeClusterRequest::default()).await;
        assert_eq!((described.brokers.len(), described.controller_id.0), (3, 1));
    }
}

#[tokio::test]
async fn only_the_leader_serves_a_partition() {
    let [first, second, _] = cluster().await;
    for (broker, expected) in [(&first, NOT_LEADER), (&second, 0)] {
        let p = ListOffsetsPartition::default().with_partition_index(1).with_timestamp(-1);
        let topic = ListOffsetsTopic::default().with_name(name("t")).with_partitions(vec![p]);
        let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
        assert_eq!(broker.call(7, &request).await.topics[0].partitions[0].error_code, expected);

        let p = offset_for_leader_epoch_request::OffsetForLeaderPartition::default()
            .with_partition(1)
            .with_current_leader_epoch(-1);
        let topic = offset_for_leader_epoch_request::OffsetForLeaderTopic::default()
            .with_topic(name("t"))
            .with_partitions(vec![p]);
        let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
        assert_eq!(broker.call(4, &request).await.topics[0].partitions[0].error_code, expected);
    }
}

#[tokio::test]
async fn followers_describe_their_producers() {
    let [first, second, third] = cluster().await;
    first.lead_with("t", 1, &[2, 1]).await;
    for (broker, expected) in [(&first, 0), (&second, 0), (&third, NOT_LEADER)] {
        let topic = describe_producers_request::TopicRequest::default()
            .with_name(name("t"))
            .with_partition_indexes(vec![1]);
        let request = DescribeProducersRequest::default().with_topics(vec![topic]);
        assert_eq!(broker.call(0, &request).await.topics[0].partitions[0].error_code, expected);
    }
}

#[tokio::test]
async fn clients_of_an_old_leader_learn_the_new_one() {
    let [first, ..] = cluster().await;
    let topic_id = first.broker.metadata.image().topic("t").unwrap().id.0;
    for version in 9..=13 {
        let records = BatchBuilder::new().record(0, None, None).build();
        let data =
            produce_request::PartitionProduceData::default().with_index(1).with_records(Some(records.into()));
        let topic = produce_request::TopicProduceData::default().with_partition_data(vec![data]);
        let topic = if version < 13 { topic.with_name(name("t")) } else { topic.with_topic_id(topic_id) };
        let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
        let response: ProduceResponse = first.call(version, &request).await;
        let p = &response.responses[0].partition_responses[0];
        let ports: Vec<(i32, i32)> = response.node_endpoints.iter().map(|e| (e.node_id.0, e.port)).collect();
        let hint = (p.current_leader.leader_id.0, p.current_leader.leader_epoch, ports);
        let expected = if version < 10 { (-1, -1, vec![]) } else { (2, 1, vec![(2, 9093)]) };
        assert_eq!((p.error_code, hint), (NOT_LEADER, expected), "version {version}");
    }
    let p = fetch_request::FetchPartition::default().with_partition(2).with_partition_max_bytes(1000);
    let topic = fetch_request::FetchTopic::default().with_topic_id(topic_id).with_partitions(vec![p]);
    let request = FetchRequest::default().with_max_bytes(1000).with_topics(vec![topic]);
    let response: FetchResponse = first.call(16, &request).await;
    let p = &response.responses[0].partitions[0];
    assert_eq!((p.error_code, p.current_leader.leader_id.0), (NOT_LEADER, 3));
    assert_eq!((response.node_endpoints.len(), response.node_endpoints[0].port), (1, 9094));
}

/// The node of a group's coordinator, the same in every version.
async fn coordinator_of(broker: &Fixture, group: &str) -> i32 {
    let request = FindCoordinatorRequest::default();
    let mut nodes = Vec::new();
    for version in 0..=6 {
        nodes.push(match version {
            ..4 => broker.call(version, &request.clone().with_key(text(group))).await.node_id.0,
            _ => {
                let request = request.clone().with_coordinator_keys(vec![text(group)]);
                broker.call(version, &request).await.coordinators[0].node_id.0
            }
        });
    }
    nodes.dedup();
    let [node] = nodes[..] else { panic!("{nodes:?}") };
    node
}

/// Commits an offset for partition 0 of "t". Waits while the group is being loaded.
async fn commit(broker: &Fixture, offset: i64) -> i16 {
    let p = offset_commit_request::OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = offset_commit_request::OffsetCommitRequestTopic::default()
        .with_name(name("t"))
        .with_partitions(vec![p]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    loop {
        match broker.call(8, &request).await.topics[0].partitions[0].error_code {
            LOADING => tokio::task::yield_now().await,
            code => return code,
        }
    }
}

/// The committed offset of partition 0 of "t", or an error. Waits while the group is being loaded.
async fn committed(broker: &Fixture) -> Result<i64, i16> {
    let topic = offset_fetch_request::OffsetFetchRequestTopic::default()
        .with_name(name("t"))
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_require_stable(true)
        .with_topics(Some(vec![topic]));
    loop {
        let response = broker.call(7, &request).await;
        match response.error_code {
            0 => return Ok(response.topics[0].partitions[0].committed_offset),
            LOADING => tokio::task::yield_now().await,
            code => return Err(code),
        }
    }
}

#[tokio::test]
async fn a_group_follows_its_partition_from_broker_to_broker() {
    let brokers = cluster().await;
    coordinator_of(&brokers[0], "g").await;
    for (offset, leader) in [(10, 1), (11, 2), (12, 1), (13, 3), (14, 3), (15, 1)] {
        brokers[0].lead(OFFSETS_TOPIC, 0, leader).await;
        for (id, broker) in (1..).zip(&brokers) {
            assert_eq!(coordinator_of(broker, "g").await, leader);
            let leads = id == leader;
            assert_eq!(commit(broker, offset).await, if leads { 0 } else { NOT_COORDINATOR });
            assert_eq!(committed(broker).await, if leads { Ok(offset) } else { Err(NOT_COORDINATOR) });
            let listed = broker.call(4, &ListGroupsRequest::default()).await;
            assert_eq!((listed.error_code, listed.groups.len()), (0, usize::from(leads)));
        }
    }
}

/// A transactional offset commit of partition 0 of "t" for the group, as clients of this version send it.
async fn commit_in_transaction(
    broker: &Fixture,
    version: i16,
    (producer_id, producer_epoch): (i64, i16),
    offset: i64,
) -> i16 {
    let p =
        txn_offset_commit_request::TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = txn_offset_commit_request::TxnOffsetCommitRequestTopic::default()
        .with_name(name("t"))
        .with_partitions(vec![p]);
    let request = TxnOffsetCommitRequest::default()
        .with_transactional_id(TransactionalId(text("tx")))
        .with_group_id(GroupId(text("g")))
        .with_producer_id(producer_id.into())
        .with_producer_epoch(producer_epoch)
        .with_topics(vec![topic]);
    broker.call(version, &request).await.topics[0].partitions[0].error_code
}

/// The coordinator of the transaction is on broker 1, the group on broker 2, and a partition on broker 3.
#[tokio::test]
async fn a_transaction_spans_brokers() {
    let [first, second, third] = cluster().await;
    coordinated(&first, "tx").await;
    coordinator_of(&first, "g").await;
    first.lead(TRANSACTIONS_TOPIC, 0, 1).await;
    first.lead(OFFSETS_TOPIC, 0, 2).await;
    coordinated(&first, "tx").await;
    assert_eq!(commit(&second, 1).await, 0);
    let producer = init(&first, 5, "tx").await.unwrap();
    let log = first.log("t", 2);

    assert_eq!(init(&third, 5, "tx").await, Err(NOT_COORDINATOR));
    assert_eq!(add(&first, 3, "tx", producer, &[("t", &[2])]).await[0].2, 0);
    let abortable = commit_in_transaction(&second, 4, producer, 7).await;
    assert_eq!(abortable, 120, "the group's partition was not added");
    assert_eq!(commit_in_transaction(&second, 5, producer, 7).await, 0);
    assert_eq!(committed(&second).await, Ok(-1), "it is pending");
    let (code, next) = end(&first, 5, "tx", producer, true).await;
    assert_eq!(code, 0);
    wait_for_state(&first, "tx", "CompleteCommit").await;
    assert_eq!(committed(&second).await, Ok(7));
    let [marker] = markers(&log).await[..] else { panic!("one marker") };
    assert_eq!((marker.producer_id.0, marker.producer_epoch.0, marker.commit), (next.0, next.1, true));

    // While nothing gets through, clients retry, and what was decided is finished later.
    assert_eq!(add(&first, 3, "tx", next, &[("t", &[2])]).await[0].2, 0);
    first.link.cut.store(true, Ordering::SeqCst);
    assert_eq!(commit_in_transaction(&second, 5, next, 8).await, LOADING);
    assert_eq!(end(&first, 5, "tx", next, false).await.0, 0);
    assert_eq!(describe(&first, "tx").await.transaction_state.as_str(), "PrepareAbort");
    let carried = first.link.carried.load(Ordering::SeqCst);
    first.link.cut.store(false, Ordering::SeqCst);
    wait_for_state(&first, "tx", "CompleteAbort").await;
    assert_eq!(first.link.carried.load(Ordering::SeqCst), carried + 1);
    assert!(!markers(&log).await[1].commit);
}

/// A marker may be lost with its leader before it is committed. Without another one, the transaction would hang.
#[tokio::test]
async fn a_marker_that_was_lost_with_its_leader_is_written_again() {
    let [first, _second, _third] = cluster().await;
    coordinated(&first, "tx").await;
    first.lead(TRANSACTIONS_TOPIC, 0, 1).await;
    coordinated(&first, "tx").await;
    let producer = init(&first, 5, "tx").await.unwrap();
    assert_eq!(add(&first, 3, "tx", producer, &[("t", &[1])]).await[0].2, 0);
    let log = first.log("t", 1);
    log.hold_flushes(true);
    assert_eq!(end(&first, 5, "tx", producer, true).await.0, 0);
    while markers(&log).await.is_empty() {
        tokio::task::yield_now().await;
    }
    first.lead("t", 1, 3).await;
    log.lose_uncommitted();
    assert_eq!(markers(&log).await, []);
    wait_for_state(&first, "tx", "CompleteCommit").await;
    let [marker] = markers(&log).await[..] else { panic!("one marker") };
    assert!(marker.commit);
    assert_eq!(first.link.carried.load(Ordering::SeqCst), 2, "one attempt for each leader");
}

/// Otherwise, consumers of one partition would wait for the replicas of another one.
#[tokio::test]
async fn no_partition_waits_for_the_marker_of_another() {
    let [first, _second, _third] = cluster().await;
    coordinated(&first, "tx").await;
    first.lead(TRANSACTIONS_TOPIC, 0, 1).await;
    coordinated(&first, "tx").await;
    let producer = init(&first, 5, "tx").await.unwrap();
    assert!(add(&first, 3, "tx", producer, &[("t", &[0, 1, 2])]).await.iter().all(|added| added.2 == 0));
    let [here, stuck, failing] = [0, 1, 2].map(|partition| first.log("t", partition));
    stuck.hold_flushes(true);
    failing.refuse_appends(true);
    assert_eq!(end(&first, 5, "tx", producer, true).await.0, 0);
    while markers(&here).await.is_empty() || markers(&stuck).await.is_empty() {
        tokio::task::yield_now().await;
    }
    failing.refuse_appends(false);
    while markers(&failing).await.is_empty() {
        tokio::task::yield_now().await;
    }
    assert_eq!(describe(&first, "tx").await.transaction_state.as_str(), "PrepareCommit");

    // The leader of the other one is cut off: it never answers, and somebody else leads.
    stuck.hold_flushes(false);
    first.lead("t", 1, 3).await;
    wait_for_state(&first, "tx", "CompleteCommit").await;
    assert_eq!([&here, &stuck, &failing].map(|log| log.end()), [1, 2, 1]);
}

/// Requests of many transactions travel together.
#[tokio::test]
async fn what_fails_in_a_batch_affects_only_its_own_transaction() {
    let [first, second, _] = cluster().await;
    let led = first.broker.metadata.image().topic("t").unwrap().partitions[1].leader_epoch;
    let marker = |producer: i64| EndMarker {
        producer_id: Id(producer),
        producer_epoch: ProducerEpoch(0),
        coordinator_epoch: 0,
        commit: true,
    };
    let end = |producer: i64, topic: &str, partition: i32, leader_epoch: LeaderEpoch| {
        let (marker, topic) = (marker(producer), topic.to_string());
        TransactionRequest::End { marker, has_own_epoch: true, topic, partition, leader_epoch }
    };
    let include = TransactionRequest::Include {
        transactional_id: "tx".to_string(),
        producer: Producer::new(1, 0),
        partitions: vec![("t".to_string(), 0)],
        add: true,
    };
    let requests = [
        (end(-1, "t", 1, led), TransactionAnswer::End(Err(42))),
        (end(2, "t", 1, led), TransactionAnswer::End(Ok(()))),
        (end(2, "gone", 0, led), TransactionAnswer::End(Err(3))),
        (end(2, "t", 0, led), TransactionAnswer::End(Err(NOT_LEADER))),
        (include, TransactionAnswer::Include(Err(NOT_COORDINATOR))),
        // It was held up until the broker led the partition again.
        (end(3, "t", 1, LeaderEpoch(led.0 - 1)), TransactionAnswer::End(Err(NOT_LEADER))),
        (end(4, "t", 1, led), TransactionAnswer::End(Ok(()))),
    ];
    let (requests, expected): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
    let batch =
        TransactionBatch { session: Uuid::new_v4(), is_first: true, requests: (0..).zip(requests).collect() };
    let mut answers = second.broker.txn.serve(BrokerId(1), batch).await.unwrap();
    answers.sort_by_key(|(number, _)| *number);
    assert_eq!(answers, (0..).zip(expected).collect::<Vec<_>>());
    assert_eq!(markers(&first.log("t", 1)).await, [marker(2), marker(4)]);
}

/// Another broker may have ended a transaction, and begun the next one, while this one did not lead.
#[tokio::test]
async fn what_began_in_an_earlier_term_ends_with_it() {
    let [first, second, _] = cluster().await;
    coordinated(&first, "tx").await;
    first.lead(TRANSACTIONS_TOPIC, 0, 1).await;
    coordinated(&first, "tx").await;
    let epoch =
        || first.broker.metadata.image().topic(TRANSACTIONS_TOPIC).unwrap().partitions[0].leader_epoch;
    let before = Term { partition: 0, epoch: epoch() };
    let coordinator = first.broker.txn.coordinator();
    assert!(coordinator.inspect_in(before, |_| ()).is_some());
    let producer = init(&first, 5, "tx").await.unwrap();
    for (leader, broker) in [(2, &second), (1, &first)] {
        first.lead(TRANSACTIONS_TOPIC, 0, leader).await;
        coordinated(broker, "tx").await;
        assert_eq!(describe(broker, "tx").await.producer_id.0, producer.0);
    }
    assert!(coordinator.inspect_in(before, |_| ()).is_none());
    assert!(coordinator.inspect_in(Term { partition: 0, epoch: epoch() }, |_| ()).is_some());
    let call = chronik_logic_coordinators::txn::Call::Describe(text("tx"));
    let refused = coordinator.call_in(before, call).await.unwrap();
    assert_eq!(refused.unwrap_err().code(), NOT_COORDINATOR);
}

#[tokio::test]
async fn replicas_are_spread_over_all_brokers() {
    let [first, ..] = cluster().await;
    let topic = |name: &str, factor: i16| {
        let topic = create_topics_request::CreatableTopic::default().with_name(TopicName(text(name)));
        topic.with_num_partitions(6).with_replication_factor(factor)
    };
    let topics = vec![topic("one", 1), topic("three", 3), topic("four", 4)];
    let request = CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(10_000);
    let created = first.call(7, &request).await;
    let codes: Vec<i16> = created.topics.iter().map(|topic| topic.error_code).collect();
    assert_eq!(codes, [0, 0, 38], "there are three brokers");
    let image = first.broker.metadata.image();
    for (name, replicas) in [("one", 1), ("three", 3)] {
        let partitions = &image.topic(name).unwrap().partitions;
        let led = |id: i32| partitions.iter().filter(|p| p.leader.0 == id).count();
        assert_eq!([led(1), led(2), led(3)], [2; 3]);
        assert!(partitions.iter().all(|p| p.replicas.len() == replicas && p.isr.len() == replicas));
    }
}

/// The generated messages must be able to decode the versions in the table.
#[test]
fn the_table_is_what_can_be_decoded() {
    for api in super::TABLE {
        let (key, decodable) = (api.key, api.key.valid_versions());
        assert!(api.min <= api.max && api.max <= decodable.max, "{key:?}");
        // Produce advertises versions that it rejects, because librdkafka expects them.
        assert!(api.min >= decodable.min || key == ApiKey::Produce, "{:?}", api.key);
    }
}
