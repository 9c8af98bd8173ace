//! A group of 500 members with 1,000 topics delays no producer, and becomes stable.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_base_protocol::record_batch::BatchBuilder;
use chronik_store_disk::testing::TestStorage;
use futures::FutureExt;
use futures::future::{join_all, maybe_done};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::protocol::Request;

use super::*;

const MEMBERS: usize = 500;
const TOPICS: usize = 1_000;

/// Runs `test` with one thread for connections and one for slow steps.
fn with_topics(test: impl AsyncFnOnce(&Fixture, Vec<TopicName>)) {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.max_blocking_threads(1).enable_all().build().unwrap().block_on(async {
        let settings = [
            ("offsets.topic.num.partitions", "1"),
            ("offsets.commit.timeout.ms", "600000"),
            ("group.consumer.max.session.timeout.ms", "600000"),
            ("group.consumer.session.timeout.ms", "600000"),
        ];
        let fixture = Fixture::with(&settings).await;
        fixture.create_topic("t", 1).await;
        fixture.store_in("t", storage.partition(id).unwrap());

        let mut topics = Vec::new();
        for number in 0..TOPICS {
            let name = format!("cdc.production.table_{number}");
            fixture.create_topic(&name, 1).await;
            topics.push(TopicName(text(name)));
        }
        coordinated(&fixture, "g").await;
        test(&fixture, topics).await;
    });
}

/// Sends the requests while the thread for slow steps is taken. A producer must be served before the group does any of its work.
async fn call_beside_a_producer<Q: Request>(
    fixture: &Fixture,
    version: i16,
    requests: &[Q],
) -> Vec<Q::Response> {
    let (release, released) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || released.recv());
    let stored_before = fixture.log(OFFSETS_TOPIC, 0).end();

    let mut calls: Vec<_> =
        requests.iter().map(|request| Box::pin(maybe_done(fixture.call(version, request)))).collect();
    let mut count_answers = || calls.iter_mut().filter_map(|call| call.now_or_never()).count();
    assert_eq!(count_answers(), 0);
    for _ in 0..10 {
        tokio::task::yield_now().await;
        produce(fixture).await;
    }
    assert_eq!((count_answers(), fixture.log(OFFSETS_TOPIC, 0).end()), (0, stored_before));

    drop(release);
    join_all(&mut calls).await;
    calls.iter_mut().map(|call| call.as_mut().take_output().unwrap()).collect()
}

async fn produce(fixture: &Fixture) {
    let records = BatchBuilder::new().record(0, None, Some(b"value")).build();
    let data = PartitionProduceData::default().with_records(Some(records.into()));
    let topic = TopicProduceData::default().with_name(TopicName(text("t"))).with_partition_data(vec![data]);
    let request =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(i32::MAX).with_topic_data(vec![topic]);
    assert_eq!(fixture.call(9, &request).await.responses[0].partition_responses[0].error_code, 0);
}

/// Makes a member's next heartbeat from the response to its last one.
fn acknowledge(request: &mut ConsumerGroupHeartbeatRequest, response: ConsumerGroupHeartbeatResponse) {
    assert_eq!(response.error_code, 0, "{:?}", response.error_message);
    request.member_epoch = response.member_epoch;
    request.subscribed_topic_names = None;
    if let Some(assignment) = response.assignment {
        let owned = assignment.topic_partitions.into_iter().map(|topic| {
            TopicPartitions::default().with_topic_id(topic.topic_id).with_partitions(topic.partitions)
        });
        request.topic_partitions = Some(owned.collect());
    }
}

#[test]
fn in_the_consumer_protocol_each_member_gets_two_partitions_of_its_own() {
    with_topics(async |fixture, topics| {
        let join = |member: usize| {
            ConsumerGroupHeartbeatRequest::default()
                .with_group_id(group("g"))
                .with_member_id(text(format!("member-{member}")))
                .with_rebalance_timeout_ms(600_000)
                .with_subscribed_topic_names(Some(topics.clone()))
                .with_topic_partitions(Some(Vec::new()))
        };
        let mut members: Vec<_> = (0..MEMBERS).map(join).collect();
        let mut responses = call_beside_a_producer(fixture, 1, &members).await;

        loop {
            for (member, response) in members.iter_mut().zip(responses) {
                acknowledge(member, response);
            }
            let owned = || members.iter().map(|member| member.topic_partitions.as_ref().unwrap());
            let distinct: BTreeSet<_> = owned().flatten().map(|topic| topic.topic_id).collect();
            assert_eq!(distinct.len(), owned().flatten().count(), "a partition has two owners");
            if owned().all(|topics| topics.len() == TOPICS / MEMBERS) {
                break;
            }

            // The members' interval between heartbeats.
            tokio::time::sleep(Duration::from_millis(200)).await;
            responses = join_all(members.iter().map(|member| fixture.call(1, member))).await;
        }
    });
}

#[test]
fn in_the_classic_protocol_each_member_gets_an_id_of_its_own() {
    with_topics(async |fixture, topics| {
        let mut subscription = BytesMut::new();
        subscription.put_i16(0);
        subscription.put_i32(topics.len() as i32);
        for topic in &topics {
            subscription.put_i16(topic.len() as i16);
            subscription.put_slice(topic.as_bytes());
        }
        subscription.put_i32(-1);

        let mut request = join("g", &text("")).with_rebalance_timeout_ms(600_000);
        request.protocols[0].metadata = subscription.freeze();
        let responses = call_beside_a_producer(fixture, 9, &vec![request; MEMBERS]).await;

        assert!(responses.iter().all(|response| response.error_code == MEMBER_ID_REQUIRED));
        let ids: BTreeSet<_> = responses.iter().map(|response| &response.member_id).collect();
        assert_eq!(ids.len(), MEMBERS);
    });
}
