use bytes::BufMut;
use chronik_core::metadata::MetadataRecord;
use chronik_core::security::quota::{Entity, Kind, Rate};
use chronik_protocol::record_batch::BatchBuilder;
use chronik_storage::testing::TestStorage;
use kafka_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use kafka_protocol::messages::{ApiVersionsRequest, RequestHeader, TopicName};
use kafka_protocol::protocol::{Encodable, Request as Message};
use tokio::net::TcpListener;

use super::*;
use crate::api::testing::Fixture;

/// A client that numbers its requests.
struct Client {
    stream: TcpStream,
    sent: i32,
    activity: Arc<Activity>,
}

impl Client {
    async fn connect(fixture: &Fixture) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let (broker, conn) = (fixture.broker.clone(), fixture.conn.clone());
        let activity = Arc::new(Activity::new(Instant::now()));
        tokio::spawn(serve(accepted, conn, broker, Arc::new(Budget::new(100, 1 << 20)), activity.clone()));
        Client { stream, sent: 0, activity }
    }

    async fn send<Q: Message>(&mut self, version: i16, request: &Q) {
        let header = RequestHeader::default()
            .with_request_api_key(Q::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.sent);
        let mut frame = BytesMut::new();
        header.encode(&mut frame, Q::header_version(version)).unwrap();
        request.encode(&mut frame, version).unwrap();
        let mut bytes = BytesMut::new();
        bytes.put_i32(frame.len() as i32);
        bytes.extend_from_slice(&frame);
        self.stream.write_all(&bytes).await.unwrap();
        self.sent += 1;
    }

    /// The number of the request that is answered next; `None` if the broker has closed the connection.
    async fn answered(&mut self) -> Option<i32> {
        let size = self.stream.read_i32().await.ok()?;
        let mut frame = vec![0; size as usize];
        self.stream.read_exact(&mut frame).await.unwrap();
        Some(i32::from_be_bytes(*frame.first_chunk().unwrap()))
    }
}

/// Runs `test` with a broker that allows two unanswered requests on a connection. A request to produce to its topic is
/// answered once `test` calls the function that it gets.
fn with_broker(test: impl AsyncFnOnce(&Fixture, &ProduceRequest, &dyn Fn())) {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let fixture = Fixture::with(&[("chronik.responses.per.connection", "2")]).await;
        fixture.create_topic("t", 1).await;
        fixture.store_in("t", storage.partition(id).unwrap());
        storage.set_commit_limit(id, 0);
        let records = BatchBuilder::new().record(0, None, None).build();
        let data = PartitionProduceData::default().with_records(Some(records.into()));
        let topic = TopicProduceData::default().with_name(TopicName(StrBytes::from_static_str("t")));
        let produce = ProduceRequest::default().with_acks(-1).with_timeout_ms(i32::MAX);
        let produce = produce.with_topic_data(vec![topic.with_partition_data(vec![data])]);
        test(&fixture, &produce, &|| storage.set_commit_limit(id, 1)).await;
    });
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::task::yield_now().await;
    }
}

#[test]
fn responses_are_in_the_order_of_the_requests() {
    with_broker(async |fixture, produce, commit| {
        let mut client = Client::connect(fixture).await;
        client.send(9, produce).await;
        for _ in 0..5 {
            client.send(3, &ApiVersionsRequest::default()).await;
        }
        // One has a response that waits for the first, the next waits for room.
        let others = &fixture.broker.metrics.api(ApiKey::ApiVersions as i16).unwrap().requests;
        until(|| others.get() == 2).await;
        commit();
        for sent in 0..client.sent {
            assert_eq!(client.answered().await, Some(sent));
        }
    });
}

#[test]
fn an_invalid_request_ends_the_connection_after_the_responses_to_others() {
    with_broker(async |fixture, produce, commit| {
        let mut client = Client::connect(fixture).await;
        client.send(9, produce).await;
        client.stream.write_all(&[0xff; 4]).await.unwrap();
        until(|| fixture.broker.metrics.network.connections_broken.get() == 1).await;
        commit();
        assert_eq!((client.answered().await, client.answered().await), (Some(0), None));
    });
}

#[test]
fn a_muted_connection_does_not_delay_the_shutdown() {
    with_broker(async |fixture, produce, commit| {
        let entity = Entity::of_user(fixture.conn.user());
        let quota = MetadataRecord::Quota { entity, kind: Kind::ProducerByteRate, rate: Rate::new(1.0) };
        fixture.broker.metadata.change(|_| Ok((vec![quota.clone()], ()))).await.unwrap();
        let mut client = Client::connect(fixture).await;
        client.send(9, produce).await;
        client.send(9, produce).await;
        until(|| fixture.broker.throttler.muted_until(&fixture.conn).is_some()).await;
        commit();
        assert_eq!(client.answered().await, Some(0));
        client.activity.request_close(CloseReason::Stopping);
        assert_eq!(client.answered().await, None);
    });
}
