mod cost;

use std::sync::atomic::{AtomicBool, Ordering};

use chronik_base_protocol::ids::ProducerId;
use chronik_logic_data::log::AbortedTransaction;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic, ReplicaState};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{BrokerId as WireBrokerId, FetchResponse, TopicName};

use super::*;
use crate::api::RequestPermit;
use crate::api::testing::{Fixture, decode, settle};
use crate::api::text;

/// A broker with a topic `a`, whose partitions have three batches of 10 records and 1000 bytes each.
async fn filled(partitions: i32) -> Fixture {
    let fixture = Fixture::new().await;
    fixture.create_topic("a", partitions).await;
    for p in 0..partitions {
        let log = fixture.log("a", p);
        (0..3).for_each(|n| log.append(10, n * 1000));
        log.commit(30);
    }
    fixture
}

fn part(partition: i32, offset: i64) -> FetchPartition {
    FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20)
}

/// A request that does not wait.
fn ask(fixture: &Fixture, version: i16, partitions: Vec<FetchPartition>) -> FetchRequest {
    let mut topic = FetchTopic::default().with_partitions(partitions);
    if version >= BY_ID {
        topic.topic_id = fixture.broker.metadata.image().topic("a").unwrap().id.0;
    } else {
        topic.topic = TopicName(text("a"));
    }
    let request = FetchRequest::default()
        .with_max_wait_ms(0)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![topic]);
    if version < 15 { request.with_replica_id(WireBrokerId(-1)) } else { request }
}

fn bytes(p: &PartitionData) -> usize {
    p.records.as_ref().expect("records are never null").len()
}

async fn one(fixture: &Fixture, version: i16, partition: FetchPartition) -> PartitionData {
    let request = ask(fixture, version, vec![partition]);
    let mut response: FetchResponse = fixture.call(version, &request).await;
    response.responses.remove(0).partitions.remove(0)
}

#[tokio::test]
async fn responses_that_are_not_sent_make_the_next_ones_smaller() {
    let fixture = Fixture::with(&[("chronik.fetch.memory.bytes", "1048576")]).await;
    fixture.create_topic("a", 1).await;
    let log = fixture.log("a", 0);
    (0..1000).for_each(|n| log.append(10, n));
    log.commit(10_000);
    // It would wait for ever for more than it can be given.
    let request = ask(&fixture, 12, vec![part(0, 0)]).with_min_bytes(900_000).with_max_wait_ms(i32::MAX);
    let mut unsent = Vec::new();
    for _ in 0..6 {
        unsent.push(settle(fixture.start(12, &request).await).await.unwrap());
    }
    let kilobytes: Vec<usize> = unsent.iter().map(|frame| frame.len() / 1000).collect();
    assert_eq!(kilobytes, [524, 262, 131, 65, 65, 65]);
    assert_eq!(fixture.broker.fetch_memory.used(), 917_000);
    unsent.clear();
    assert_eq!(fixture.broker.fetch_memory.used(), 0);
}

#[tokio::test]
async fn a_large_batch_waits_for_its_memory_and_small_ones_do_not() {
    let fixture = Fixture::with(&[("chronik.fetch.memory.bytes", "1048576")]).await;
    fixture.create_topic("a", 3).await;
    for (partition, records) in [(0, 9_000), (1, 10), (2, 50_000)] {
        fixture.log("a", partition).append(records, 0);
        fixture.log("a", partition).commit(records);
    }
    let request = ask(&fixture, 12, vec![part(0, 0)]).with_max_wait_ms(i32::MAX);
    let unsent = settle(fixture.start(12, &request).await).await.unwrap();
    let waiting = tokio::spawn(settle(fixture.start(12, &request).await));
    while !fixture.broker.fetch_memory.is_exhausted() {
        assert!(!waiting.is_finished());
        tokio::task::yield_now().await;
    }
    assert_eq!(fixture.broker.metrics.network.memory_waits("fetch").get(), 1);
    assert_eq!(bytes(&one(&fixture, 12, part(1, 0)).await), 1000);
    let both = fixture.call(12, &ask(&fixture, 12, vec![part(0, 0), part(1, 0)])).await;
    assert_eq!(
        both.responses[0].partitions.iter().map(bytes).collect::<Vec<_>>(),
        [0, 1000],
        "its time is up"
    );

    drop(unsent);
    assert!(waiting.await.unwrap().unwrap().len() > 900_000);
    assert_eq!(bytes(&one(&fixture, 12, part(2, 0)).await), 5_000_000, "more than all of the memory");
}

#[tokio::test]
async fn a_consumer_that_is_behind_does_not_wait_for_its_minimum() {
    let fixture = filled(1).await;
    let request = ask(&fixture, 12, vec![part(0, 0).with_partition_max_bytes(2500)]);
    let request = request.with_min_bytes(2500).with_max_wait_ms(i32::MAX);
    let response = tokio::time::timeout(Duration::from_secs(20), fixture.call(12, &request)).await.unwrap();
    assert_eq!(bytes(&response.responses[0].partitions[0]), 2000);
}

#[tokio::test]
async fn records_in_every_version() {
    let fixture = filled(2).await;
    for version in 4..=18 {
        let request = ask(&fixture, version, vec![part(0, 0), part(1, 15), part(1, 20)]);
        let response: FetchResponse = fixture.call(version, &request).await;
        assert_eq!((response.error_code, response.session_id, response.responses.len()), (0, 0, 1));
        let partitions = &response.responses[0].partitions;
        // Of a partition that is listed twice, the last entry counts.
        assert_eq!(partitions.iter().map(bytes).collect::<Vec<_>>(), [3000, 1000], "version {version}");
        let p = &partitions[0];
        assert_eq!((p.error_code, p.high_watermark, p.last_stable_offset), (0, 30, 30));
        assert_eq!((p.log_start_offset, p.preferred_read_replica.0), (if version >= 5 { 0 } else { -1 }, -1));
        assert_eq!(p.aborted_transactions, None);
        let committed: FetchResponse = fixture.call(version, &request.with_isolation_level(1)).await;
        assert_eq!(committed.responses[0].partitions[0].aborted_transactions, Some(vec![]));
    }
}

#[tokio::test]
async fn limits_give_whole_batches_and_at_least_one() {
    let fixture = filled(3).await;
    // The partition's limit.
    for (limit, got) in [(0, 1000), (1, 1000), (1999, 1000), (2000, 2000), (i32::MAX, 3000)] {
        let p = one(&fixture, 12, part(0, 0).with_partition_max_bytes(limit)).await;
        assert_eq!(bytes(&p), got, "limit {limit}");
    }
    // The request's limit, over several partitions: the first batch always, then what fits.
    for (limit, got) in
        [(0, [1000, 0, 0]), (1, [1000, 0, 0]), (4500, [3000, 1000, 0]), (9000, [3000, 3000, 3000])]
    {
        let request = ask(&fixture, 12, vec![part(0, 0), part(1, 0), part(2, 0)]).with_max_bytes(limit);
        let response: FetchResponse = fixture.call(12, &request).await;
        let sizes: Vec<_> = response.responses[0].partitions.iter().map(bytes).collect();
        assert_eq!(sizes, got, "limit {limit}");
    }
    // The one batch that is always returned comes from the first partition with records.
    let request = ask(&fixture, 12, vec![part(0, 30), part(1, 0), part(2, 0)]).with_max_bytes(1);
    let response: FetchResponse = fixture.call(12, &request).await;
    assert_eq!(response.responses[0].partitions.iter().map(bytes).collect::<Vec<_>>(), [0, 1000, 0]);
}

#[tokio::test]
async fn invalid_requests_are_rejected_as_by_kafka() {
    let fixture = filled(3).await;
    for version in 4..=18 {
        let request = ask(&fixture, version, vec![part(0, 0)]).with_isolation_level(2).with_session_id(7);
        let request = if version < 7 { request.with_session_id(0).with_session_epoch(-1) } else { request };
        let response: FetchResponse = fixture.call(version, &request).await;
        assert_eq!(response.session_id, request.session_id, "it is returned unchanged");
        assert_eq!(response.error_code, if version < 7 { 0 } else { 42 });
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let results: Vec<_> = partitions.map(|p| (p.error_code, p.high_watermark)).collect();
        assert_eq!(results, if version < 13 { vec![(42, -1)] } else { vec![] }, "version {version}");
    }
    // A negative limit of the request fails the first read, that of a partition only its own.
    let codes = async |request: FetchRequest| -> Vec<(i16, usize)> {
        let response: FetchResponse = fixture.call(12, &request).await;
        response.responses[0].partitions.iter().map(|p| (p.error_code, bytes(p))).collect()
    };
    let all = || vec![part(0, 30), part(1, 0), part(2, 0)];
    let request = ask(&fixture, 12, all()).with_max_bytes(-1);
    assert_eq!(codes(request).await, [(0, 0), (0, 1000), (0, 0)], "at the end nothing is read");
    let request = ask(&fixture, 12, vec![part(1, 0), part(2, 0)]).with_max_bytes(-1);
    assert_eq!(codes(request).await, [(42, 0), (0, 1000)]);
    let negative = part(1, 0).with_partition_max_bytes(-1);
    assert_eq!(codes(ask(&fixture, 12, vec![negative, part(2, 0)])).await, [(42, 0), (0, 3000)]);
}

#[tokio::test]
async fn unknown_partitions_come_last() {
    let fixture = filled(2).await;
    let request = ask(&fixture, 12, vec![part(7, 0), part(0, 0), part(8, 0), part(1, 99)]);
    let response: FetchResponse = fixture.call(12, &request).await;
    let partitions = &response.responses[0].partitions;
    let codes: Vec<_> = partitions.iter().map(|p| (p.partition_index, p.error_code)).collect();
    assert_eq!(codes, [(0, 0), (1, 1), (7, 3), (8, 3)]);
    // An empty list for unknown partitions, null for the others.
    let aborted: Vec<_> = partitions.iter().map(|p| p.aborted_transactions.is_some()).collect();
    assert_eq!(aborted, [false, false, true, true]);
}

#[tokio::test]
async fn the_limit_of_the_broker_applies_too() {
    let fixture = Fixture::with(&[("fetch.max.bytes", "1500")]).await;
    fixture.create_topic("a", 1).await;
    let log = fixture.log("a", 0);
    (0..3).for_each(|_| log.append(10, 0));
    log.commit(30);
    assert_eq!(bytes(&one(&fixture, 12, part(0, 0)).await), 1000);
}

#[tokio::test]
async fn uncommitted_records_are_not_returned() {
    let fixture = filled(1).await;
    fixture.log("a", 0).append(10, 0);
    assert_eq!(bytes(&one(&fixture, 12, part(0, 20)).await), 1000);
    for offset in [30, 35, 40] {
        let p = one(&fixture, 12, part(0, offset)).await;
        assert_eq!((p.error_code, bytes(&p), p.high_watermark), (0, 0, 30), "offset {offset}");
    }
}

/// Producer 7 aborted a transaction, and another is open from offset 20 on.
#[tokio::test]
async fn read_committed_stops_at_an_open_transaction() {
    let fixture = filled(1).await;
    let log = fixture.log("a", 0);
    log.set_undecided(Some(20));
    log.set_aborted(vec![AbortedTransaction {
        producer_id: ProducerId(7),
        first_offset: 0,
        last_offset: 12,
        last_stable_offset: 13,
    }]);
    for version in 4..=18 {
        let request = ask(&fixture, version, vec![part(0, 0)]);
        let response: FetchResponse = fixture.call(version, &request).await;
        let p = &response.responses[0].partitions[0];
        assert_eq!((bytes(p), p.high_watermark, p.last_stable_offset), (3000, 30, 20), "version {version}");
        assert_eq!(p.aborted_transactions, None);
        let response: FetchResponse = fixture.call(version, &request.with_isolation_level(1)).await;
        let p = &response.responses[0].partitions[0];
        assert_eq!((bytes(p), p.high_watermark, p.last_stable_offset), (2000, 30, 20), "version {version}");
        let aborted = p.aborted_transactions.as_ref().unwrap();
        let aborted: Vec<_> = aborted.iter().map(|t| (t.producer_id.0, t.first_offset)).collect();
        assert_eq!(aborted, [(7, 0)]);
    }
    let request = ask(&fixture, 12, vec![part(0, 25)]).with_isolation_level(1);
    let response: FetchResponse = fixture.call(12, &request).await;
    let p = &response.responses[0].partitions[0];
    assert_eq!((p.error_code, bytes(p)), (0, 0), "above the last stable offset, within the log");
}

/// Records of an open transaction do not count towards `min.bytes`. When it ends, all records behind it
/// count.
#[tokio::test]
async fn a_request_waits_for_the_end_of_a_transaction() {
    let fixture = filled(1).await;
    let log = fixture.log("a", 0);
    log.set_undecided(Some(20));
    let request = ask(&fixture, 12, vec![part(0, 20)]).with_max_wait_ms(600_000).with_min_bytes(1500);
    let request = request.with_isolation_level(1);
    let task = tokio::spawn(settle(fixture.start(12, &request).await));
    while chronik_store_disk::handle::PartitionHandle::listeners(&*log).is_empty() {
        tokio::task::yield_now().await;
    }
    log.append(10, 0);
    log.commit(40);
    for _ in 0..100 {
        tokio::task::yield_now().await;
        assert!(!task.is_finished());
    }
    log.set_undecided(None);
    let response: FetchResponse = decode(&task.await.unwrap().unwrap(), 12);
    assert_eq!(bytes(&response.responses[0].partitions[0]), 2000);
}

#[tokio::test]
async fn errors_have_kafkas_codes() {
    let fixture = filled(1).await;
    fixture.bump_leader_epoch("a").await;
    fixture.log("a", 0).set_log_start(10);
    for (wanted, code) in [
        (part(0, 9), ResponseError::OffsetOutOfRange),
        (part(0, 31), ResponseError::OffsetOutOfRange),
        (part(0, -1), ResponseError::OffsetOutOfRange),
        (part(1, 0), ResponseError::UnknownTopicOrPartition),
        (part(-1, 0), ResponseError::UnknownTopicOrPartition),
        (part(0, 10).with_current_leader_epoch(0), ResponseError::FencedLeaderEpoch),
        (part(0, 10).with_current_leader_epoch(2), ResponseError::UnknownLeaderEpoch),
    ] {
        let p = one(&fixture, 16, wanted.clone()).await;
        assert_eq!((p.error_code, bytes(&p), p.high_watermark), (code.code(), 0, -1), "{wanted:?}");
    }
    let mut unknown = ask(&fixture, 13, vec![part(0, 10)]);
    unknown.topics[0].topic_id = uuid::Uuid::from_u128(9);
    let response: FetchResponse = fixture.call(13, &unknown).await;
    assert_eq!(response.responses[0].partitions[0].error_code, ResponseError::UnknownTopicId.code());
    let mut unknown = ask(&fixture, 12, vec![part(0, 10)]);
    unknown.topics[0].topic = TopicName(text("gone"));
    let response: FetchResponse = fixture.call(12, &unknown).await;
    assert_eq!(response.responses[0].partitions[0].error_code, ResponseError::UnknownTopicOrPartition.code());
    fixture.log("a", 0).break_disk();
    assert_eq!(one(&fixture, 12, part(0, 10)).await.error_code, ResponseError::KafkaStorageError.code());
}

#[tokio::test]
async fn a_fenced_client_gets_the_leader_and_its_address() {
    let fixture = filled(1).await;
    fixture.bump_leader_epoch("a").await;
    let stale = part(0, 0).with_current_leader_epoch(0);
    let response: FetchResponse = fixture.call(16, &ask(&fixture, 16, vec![stale.clone()])).await;
    let p = &response.responses[0].partitions[0];
    assert_eq!((p.current_leader.leader_id.0, p.current_leader.leader_epoch), (1, 1));
    assert_eq!((response.node_endpoints.len(), response.node_endpoints[0].port), (1, 9092));
    let older = one(&fixture, 12, stale).await;
    assert_eq!((older.error_code, older.current_leader.leader_id.0), (74, -1));
}

#[tokio::test]
async fn diverging_logs_get_the_diverging_epoch() {
    let fixture = filled(1).await;
    fixture.bump_leader_epoch("a").await;
    fixture.log("a", 0).append(10, 0);
    fixture.log("a", 0).commit(40);
    // Epoch 0 ended at 30 here.
    let p = one(&fixture, 12, part(0, 35).with_last_fetched_epoch(0)).await;
    assert_eq!(
        (p.error_code, p.diverging_epoch.epoch, p.diverging_epoch.end_offset, bytes(&p)),
        (0, 0, 30, 0)
    );
    for (offset, epoch) in [(30, 0), (35, 1)] {
        let p = one(&fixture, 12, part(0, offset).with_last_fetched_epoch(epoch)).await;
        assert_eq!((p.diverging_epoch.epoch, bytes(&p)), (-1, 1000));
    }
}

#[tokio::test]
async fn a_follower_that_is_cut_off_sends_consumers_back_to_the_leader() {
    let fixture = filled(1).await;
    fixture.register_broker(2, false).await;
    fixture.lead_with("a", 0, &[2, 1]).await;
    let errors = async || {
        [one(&fixture, 12, part(0, 20)).await.error_code, one(&fixture, 12, part(0, 30)).await.error_code]
    };
    assert_eq!(errors().await, [0, 0]);

    // It still serves the records that it has.
    fixture.logs.3.store(fixture.broker.config.replica_lag_max_ms + 1, Ordering::Relaxed);
    assert_eq!(errors().await, [0, ResponseError::NotLeaderOrFollower.code()]);
}

#[tokio::test]
async fn other_brokers_are_not_replicas() {
    let fixture = filled(1).await;
    for (version, epoch, code) in [
        (12, -1, ResponseError::NotLeaderOrFollower),
        (12, 0, ResponseError::UnknownLeaderEpoch),
        (15, -1, ResponseError::NotLeaderOrFollower),
    ] {
        let mut request = ask(&fixture, version, vec![part(0, 0).with_current_leader_epoch(epoch)]);
        if version >= 15 {
            request.replica_state = ReplicaState::default().with_replica_id(WireBrokerId(2));
        } else {
            request.replica_id = WireBrokerId(2);
        }
        let response: FetchResponse = fixture.call(version, &request).await;
        assert_eq!(response.responses[0].partitions[0].error_code, code.code());
    }
}

#[tokio::test]
async fn a_waiting_request_holds_no_permit() {
    struct Held(Arc<AtomicBool>);
    impl Drop for Held {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let fixture = filled(2).await;
    let request =
        ask(&fixture, 12, vec![part(0, 30), part(1, 30)]).with_max_wait_ms(600_000).with_min_bytes(1500);
    let released = Arc::new(AtomicBool::new(false));
    let permit = RequestPermit::new(Held(released.clone()));
    let task = tokio::spawn(settle(fixture.start_with(12, &request, permit).await));
    let log = fixture.log("a", 0);
    while chronik_store_disk::handle::PartitionHandle::listeners(&*log).is_empty() {
        tokio::task::yield_now().await;
    }
    assert!(released.load(Ordering::SeqCst));
    // 1000 bytes are too few.
    log.append(10, 0);
    log.commit(40);
    (0..10).for_each(|_| assert!(!task.is_finished()));
    fixture.log("a", 1).append(10, 0);
    fixture.log("a", 1).commit(40);
    let response: FetchResponse = decode(&task.await.unwrap().unwrap(), 12);
    assert_eq!(response.responses[0].partitions.iter().map(bytes).collect::<Vec<_>>(), [1000, 1000]);
    assert!(chronik_store_disk::handle::PartitionHandle::listeners(&*log).is_empty());
}

#[tokio::test]
async fn a_request_without_the_memory_to_wait_pauses_its_connection_instead() {
    let fixture = Fixture::with(&[("chronik.fetch.memory.bytes", "1048576")]).await;
    fixture.create_topic("a", 1000).await;
    let logs: Vec<_> = (0..1000).map(|partition| fixture.log("a", partition)).collect();
    let request =
        |count| ask(&fixture, 12, (0..count).map(|p| part(p, 0)).collect()).with_max_wait_ms(i32::MAX);
    let mut waiting = Vec::new();
    let mut waits = async |partitions| {
        let task = tokio::spawn(settle(fixture.start(12, &request(partitions)).await));
        let listeners = chronik_store_disk::handle::PartitionHandle::listeners(&*logs[0]);
        while listeners.len() == waiting.len() {
            if task.is_finished() {
                return false;
            }
            tokio::task::yield_now().await;
        }
        waiting.push(task);
        true
    };

    assert!(waits(1000).await && waits(1000).await && waits(1000).await);
    assert_eq!(fixture.conn.read_pause.take(), None);
    assert!(!waits(1000).await);
    let latest = Instant::now() + PAUSE_MAX;
    assert!(fixture.conn.read_pause.take().is_some_and(|until| until <= latest));
    assert!(waits(64).await);

    logs[0].append(10, 0);
    logs[0].commit(10);
    futures::future::try_join_all(waiting).await.unwrap();
    assert!(fixture.broker.fetch_memory.admit_wait(3000).is_some());
}

#[tokio::test]
async fn a_request_waits_no_longer_than_its_limit() {
    let fixture = filled(1).await;
    let request = ask(&fixture, 12, vec![part(0, 30)]).with_max_wait_ms(50);
    let response: FetchResponse = fixture.call(12, &request).await;
    assert_eq!(
        (response.responses[0].partitions[0].error_code, bytes(&response.responses[0].partitions[0])),
        (0, 0)
    );
    // With an error, the response is sent at once.
    let request = ask(&fixture, 12, vec![part(0, 30), part(7, 0)]).with_max_wait_ms(i32::MAX);
    let response: FetchResponse = fixture.call(12, &request).await;
    assert_eq!(response.responses[0].partitions.len(), 2);
}

#[tokio::test]
async fn a_deleted_topic_ends_the_wait() {
    let fixture = filled(1).await;
    let request = ask(&fixture, 12, vec![part(0, 30)]).with_max_wait_ms(600_000);
    let task = tokio::spawn(settle(fixture.start(12, &request).await));
    let log = fixture.log("a", 0);
    while chronik_store_disk::handle::PartitionHandle::listeners(&*log).is_empty() {
        tokio::task::yield_now().await;
    }
    let gone = [chronik_logic_controller::TopicRef::Name("a".to_string())];
    let delete = |image: &MetadataImage| Ok(chronik_logic_controller::delete_topics(image, &gone));
    fixture.broker.metadata.change(delete).await.unwrap();
    chronik_store_disk::handle::PartitionHandle::listeners(&*log).wake();
    let response: FetchResponse = decode(&task.await.unwrap().unwrap(), 12);
    assert_eq!(response.responses[0].partitions[0].error_code, 3);
}

#[tokio::test]
async fn incremental_responses_contain_only_news() {
    let fixture = filled(3).await;
    for version in [7, 12, 13, 18] {
        let all = vec![part(0, 30), part(1, 30), part(2, 30)];
        let full = ask(&fixture, version, all).with_session_epoch(0);
        let first: FetchResponse = fixture.call(version, &full).await;
        assert_eq!(first.responses[0].partitions.len(), 3);
        let session = first.session_id;
        assert_ne!(session, 0);
        let next = |epoch: i32, partitions: Vec<FetchPartition>| {
            let mut request =
                ask(&fixture, version, partitions).with_session_id(session).with_session_epoch(epoch);
            request.topics.retain(|t| !t.partitions.is_empty());
            request
        };
        let quiet: FetchResponse = fixture.call(version, &next(1, vec![])).await;
        assert_eq!((quiet.session_id, quiet.responses.len()), (session, 0));
        let moved: FetchResponse = fixture.call(version, &next(2, vec![part(1, 20)])).await;
        let partitions = &moved.responses[0].partitions;
        assert_eq!((partitions.len(), partitions[0].partition_index, bytes(&partitions[0])), (1, 1, 1000));
        let mut forget = next(3, vec![]);
        let mut topic = ForgottenTopic::default().with_partitions(vec![1]);
        if version >= BY_ID {
            topic.topic_id = full.topics[0].topic_id;
        } else {
            topic.topic = TopicName(text("a"));
        }
        forget.forgotten_topics_data = vec![topic];
        let rest: FetchResponse = fixture.call(version, &forget).await;
        assert_eq!((rest.error_code, rest.responses.len()), (0, 0));
        let stale: FetchResponse = fixture.call(version, &next(3, vec![])).await;
        assert_eq!((stale.error_code, stale.session_id), (ResponseError::InvalidFetchSessionEpoch.code(), 0));
        let end: FetchResponse = fixture.call(version, &next(-1, vec![part(0, 20)])).await;
        assert_eq!((end.session_id, bytes(&end.responses[0].partitions[0])), (0, 1000));
        let gone: FetchResponse = fixture.call(version, &next(1, vec![])).await;
        assert_eq!(gone.error_code, ResponseError::FetchSessionIdNotFound.code());
    }
    assert!(fixture.broker.fetch_sessions.is_empty());
}

#[tokio::test]
async fn without_room_there_is_no_session() {
    let fixture = Fixture::with(&[("max.incremental.fetch.session.cache.slots", "0")]).await;
    fixture.create_topic("a", 1).await;
    let full = ask(&fixture, 12, vec![part(0, 0)]).with_session_epoch(0);
    let response: FetchResponse = fixture.call(12, &full).await;
    assert_eq!((response.error_code, response.session_id, response.responses.len()), (0, 0, 1));
}
