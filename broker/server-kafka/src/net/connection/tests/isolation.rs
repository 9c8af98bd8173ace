//! Requests that wait for a replica or a disk delay no others, whatever their API is. Neither do slow clients.

use crate::tests::group::{ask, commit_of};
use chronik_logic_data::internal_topics::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use chronik_store_disk::partition::Partition;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest, MetadataRequest};

use super::*;
use crate::api::testing::samples::samples;
use crate::api::{Api, TABLE};

/// For each kind of request. Together, they need more than the whole budget.
const CONNECTIONS: usize = 4;
const REQUESTS_PER_CONNECTION: usize = 30;
const BUDGET_BYTES: usize = 256 << 10;
/// The test is pointless unless requests of at least these APIs wait.
const WAITING: [ApiKey; 6] = [
    ApiKey::Produce,
    ApiKey::ListOffsets,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::InitProducerId,
    ApiKey::EndTxn,
];

fn name() -> StrBytes {
    StrBytes::from_static_str("t")
}

/// A broker with real partitions, whose coordinators wait for a replica with records about the group and the transactional id "t".
async fn broker_with(partitions: &[Arc<Partition>]) -> Fixture {
    let fixture = Fixture::with(&[
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
        ("offsets.commit.timeout.ms", "600000"),
    ])
    .await;
    for partition in partitions {
        fixture.create_topic(&partition.topic, 1).await;
        fixture.store_in(&partition.topic, partition.clone());
    }

    let Broker { groups, txn, .. } = &*fixture.broker;
    groups.ensure_topic().await.unwrap();
    ask(groups, "t", commit_of("t", 0, 1)).await.unwrap();
    fixture.log(OFFSETS_TOPIC, 0).hold_flushes(true);
    drop(groups.call("t", commit_of("t", 0, 2)));

    txn.coordinator().ensure_topic().await.unwrap();
    txn.init_producer_id(&name(), 60_000, None).await.unwrap();
    fixture.log(TRANSACTIONS_TOPIC, 0).hold_flushes(true);
    assert!(futures::FutureExt::now_or_never(txn.init_producer_id(&name(), 60_000, None)).is_none());
    fixture
}

/// Versions and bodies of requests about "t". The samples of some APIs are refused before they reach a partition.
fn requests_of(api: &Api, fixture: &Fixture) -> Vec<(i16, Vec<u8>)> {
    let list_offsets = |timestamp: i64| {
        let partitions = vec![ListOffsetsPartition::default().with_timestamp(timestamp)];
        let topic = ListOffsetsTopic::default().with_name(name().into()).with_partitions(partitions);
        (7, encoded(&ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]), 7))
    };
    match api.key {
        ApiKey::Produce => vec![(9, encoded(&produce_to("t", 0), 9))],
        ApiKey::ListOffsets => vec![list_offsets(0), list_offsets(-3)],
        ApiKey::Fetch => {
            let topic = FetchTopic::default()
                .with_topic(name().into())
                .with_partitions(vec![FetchPartition::default()]);
            vec![(12, encoded(&FetchRequest::default().with_topics(vec![topic]), 12))]
        }
        _ => {
            let topic_id = fixture.broker.metadata.image().topic("t").unwrap().id.0;
            let (version, bodies) = samples(api, topic_id).pop().unwrap();
            bodies.map(|body| (version, body)).into()
        }
    }
}

async fn check(api: &Api, partitions: &[Arc<Partition>; 2]) {
    let fixture = broker_with(partitions).await;
    let budget = Arc::new(Budget::new(2, BUDGET_BYTES, &fixture.broker.metrics.network));
    let mut flooding = Vec::new();
    for (version, body) in requests_of(api, &fixture) {
        for _ in 0..CONNECTIONS {
            let mut client = Client::sharing(&fixture, &budget).await;
            let frames: Vec<_> =
                (0..REQUESTS_PER_CONNECTION).map(|_| client.frame(api.key, version, &body)).collect();
            client.stream.write_all(&frames.concat()).await.unwrap();
            flooding.push(client);
        }
    }

    // In the first round, the broker may not have read all of them yet.
    let mut other = Client::sharing(&fixture, &budget).await;
    for _ in 0..2 {
        other.send(12, &MetadataRequest::default()).await;
        other.answered().await.unwrap();
        let before = partitions[1].high_watermark();
        other.send(9, &produce_to("healthy", 20_000)).await;
        other.answered().await.unwrap();
        assert_eq!(partitions[1].high_watermark(), before + 1);
    }
    assert!(!WAITING.contains(&api.key) || budget.used_bytes() > 50_000, "{:?} does not wait", api.key);
}

#[test]
fn no_api_delays_others_while_a_follower_and_a_segment_hang() {
    let mut storage = TestStorage::with_sizes(4 << 20, 1 << 20);
    let ids = ["t", "healthy"].map(|name| storage.create_topic(name));
    let (hanging, partitions) = (ids[0], ids.map(|id| storage.partition(id).unwrap()));
    let batch = BatchBuilder::new().record(1, None, None).record(2, None, None).build();
    storage.append(&partitions[0], &batch.into()).unwrap();
    storage.settle();
    storage.checkpoint(true).unwrap();
    storage.evict(hanging);
    storage.set_commit_limit(hanging, 2);

    storage.hang_segments(hanging, || {
        for api in TABLE {
            // On a thread of its own, since the only worker may be what is blocked.
            let (partitions, (done, finished)) = (partitions.clone(), std::sync::mpsc::channel());
            std::thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                runtime.block_on(check(api, &partitions));
                done.send(())
            });
            assert_eq!(
                finished.recv_timeout(Duration::from_secs(60)),
                Ok(()),
                "beside requests of {:?}",
                api.key
            );
        }
    });
}

const SLOW_CLIENTS: usize = 30;
const LARGE_BYTES: usize = 900_000;

#[tokio::test]
async fn slow_senders_leave_memory_for_a_fast_one() {
    let fixture = Fixture::with(&[]).await;
    let budget = Arc::new(Budget::new(2, 8 << 20, &fixture.broker.metrics.network));
    let request = produce_to("unknown", LARGE_BYTES);

    let mut slow = Vec::new();
    for _ in 0..SLOW_CLIENTS {
        let mut client = Client::sharing(&fixture, &budget).await;
        let frame = client.frame(ApiKey::Produce, 9, &encoded(&request, 9));
        client.stream.write_all(&frame[..10_000]).await.unwrap();
        slow.push((client, frame));
    }
    until(|| budget.used_bytes() >= (SLOW_CLIENTS * LARGE_BYTES / 16) as u64).await;
    // This is what makes them slow.
    tokio::time::sleep(Duration::from_millis(200)).await;
    for (client, frame) in &mut slow {
        client.stream.write_all(&frame[10_000..70_000]).await.unwrap();
    }
    let waits = fixture.broker.metrics.network.memory_waits("requests");
    until(|| waits.get() == SLOW_CLIENTS as u64 - 4).await;

    let mut fast = Client::sharing(&fixture, &budget).await;
    fast.send(9, &request).await;
    assert_eq!((fast.answered().await, waits.get()), (Some(0), SLOW_CLIENTS as u64 - 4));

    let finish = |(mut client, frame): (Client, Vec<u8>)| async move {
        client.stream.write_all(&frame[70_000..]).await.unwrap();
        assert_eq!(client.answered().await, Some(0));
    };
    futures::future::join_all(slow.into_iter().map(finish)).await;
}

#[tokio::test]
async fn slow_readers_leave_memory_for_a_fast_one() {
    let fixture = Fixture::with(&[("chronik.fetch.memory.bytes", "8388608")]).await;
    fixture.create_topic("t", 1).await;
    fixture.log("t", 0).append(LARGE_BYTES as i64 / 100, 0);
    fixture.log("t", 0).commit(LARGE_BYTES as i64 / 100);
    let budget = Arc::new(Budget::new(2, 8 << 20, &fixture.broker.metrics.network));
    let partitions = vec![FetchPartition::default().with_partition_max_bytes(1 << 20)];
    let topic = FetchTopic::default().with_topic(name().into()).with_partitions(partitions);
    let request = FetchRequest::default().with_max_wait_ms(i32::MAX).with_topics(vec![topic]);

    let become_slow = async |_| {
        let conn = Arc::new(ConnectionInfo::new(fixture.conn.peer, fixture.conn.listener.clone()));
        let mut client = Client::on(conn.clone(), &fixture, &budget).await;
        client.send(12, &request).await;
        client.stream.peek(&mut [0]).await.unwrap();
        // This is what makes it slow.
        tokio::time::sleep(Duration::from_millis(600)).await;
        assert_eq!(client.answered().await, Some(0));
        until(|| conn.read_pace.is_slow()).await;
        client
    };
    let mut slow = futures::future::join_all((0..SLOW_CLIENTS).map(become_slow)).await;
    for client in &mut slow {
        client.send(12, &request).await;
    }
    until(|| fixture.broker.fetch_memory.is_exhausted()).await;

    // The slow ones read nothing meanwhile.
    let mut fast = Client::sharing(&fixture, &budget).await;
    for _ in 0..40 {
        fast.send(12, &request).await;
        let size = fast.stream.read_i32().await.unwrap() as usize;
        assert!(size > LARGE_BYTES);
        fast.stream.read_exact(&mut vec![0; size]).await.unwrap();
    }
    assert!(fixture.broker.fetch_memory.used() <= (4 << 20) + LARGE_BYTES);
}

#[tokio::test]
async fn a_large_description_is_charged_until_it_is_sent() {
    use kafka_protocol::messages::DescribeConfigsRequest;
    use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;

    let fixture = Fixture::new().await;
    fixture.create_topic("t", 1).await;
    let budget = Arc::new(Budget::new(2, 8 << 20, &fixture.broker.metrics.network));
    let mut client = Client::sharing(&fixture, &budget).await;
    let topic = DescribeConfigsResource::default().with_resource_type(2).with_resource_name("t".into());
    let request =
        DescribeConfigsRequest::default().with_resources(vec![topic; 2_000]).with_include_documentation(true);
    client.send(4, &request).await;

    let until_used = async |is_reached: fn(u64) -> bool| {
        while !is_reached(fixture.broker.response_memory.used()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), until_used(|bytes| bytes > 8 << 20)).await.unwrap();
    client.answered().await.unwrap();
    tokio::time::timeout(Duration::from_secs(60), until_used(|bytes| bytes == 0)).await.unwrap();
}

#[tokio::test]
async fn the_metadata_of_all_topics_is_built_only_as_fast_as_clients_read_it() {
    let fixture = Fixture::with(&[("chronik.request.memory.bytes", "8388608")]).await;
    fixture.create_topic("t", 1).await;
    fixture.create_topic("wide", 10_000).await;
    let (budget, memory) = (small_budget(&fixture), &fixture.broker.response_memory);

    // Together, the responses are more than the sockets take.
    const REQUESTS: i32 = 6;
    let mut clients = Vec::new();
    for _ in 0..8 {
        let mut client = Client::sharing(&fixture, &budget).await;
        for _ in 0..REQUESTS {
            client.send(12, &MetadataRequest::default().with_topics(None)).await;
        }
        clients.push(client);
    }
    until(|| memory.has_waiters()).await;

    let mut other = Client::sharing(&fixture, &budget).await;
    let topic = MetadataRequestTopic::default().with_name(Some(name().into()));
    other.send(12, &MetadataRequest::default().with_topics(Some(vec![topic]))).await;
    assert_eq!(other.answered().await, Some(0), "a request for one topic does not wait");
    other
        .send(7, &kafka_protocol::messages::OffsetFetchRequest::default().with_topics(Some(Vec::new())))
        .await;
    assert_eq!(other.answered().await, Some(1), "nor does a consumer that needs its offsets");

    let read_all = async |mut client: Client| {
        for number in 0..REQUESTS {
            assert!(memory.used() <= memory.limit() as u64, "{}", memory.used());
            assert_eq!(client.answered().await, Some(number));
        }
    };
    futures::future::join_all(clients.into_iter().map(read_all)).await;
    until(|| memory.used() == 0).await;
}
