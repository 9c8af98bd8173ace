mod isolation;

use chronik_base_protocol::record_batch::BatchBuilder;
use chronik_logic_data::metadata::MetadataRecord;
use chronik_logic_data::security::quota::{Entity, Kind, Rate};
use chronik_store_disk::testing::TestStorage;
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
        Client::sharing(fixture, &small_budget(fixture)).await
    }

    async fn sharing(fixture: &Fixture, budget: &Arc<Budget>) -> Client {
        Client::on(fixture.conn.clone(), fixture, budget).await
    }

    async fn on(conn: Arc<ConnectionInfo>, fixture: &Fixture, budget: &Arc<Budget>) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let broker = fixture.broker.clone();
        let activity = Arc::new(Activity::new(Instant::now()));
        stream.set_nodelay(true).unwrap();
        crate::net::socket::configure_client(&accepted).unwrap();
        tokio::spawn(serve(accepted, conn, broker, budget.clone(), activity.clone()));
        Client { stream, sent: 0, activity }
    }

    async fn send<Q: Message>(&mut self, version: i16, request: &Q) {
        let frame = self.frame(ApiKey::try_from(Q::KEY).unwrap(), version, &encoded(request, version));
        self.stream.write_all(&frame).await.unwrap();
    }

    /// The next request, with its size and header.
    fn frame(&mut self, api: ApiKey, version: i16, body: &[u8]) -> Vec<u8> {
        let header = RequestHeader::default()
            .with_request_api_key(api as i16)
            .with_request_api_version(version)
            .with_correlation_id(self.sent);
        self.sent += 1;
        let header = encoded(&header, api.request_header_version(version));
        [&((header.len() + body.len()) as i32).to_be_bytes(), &header[..], body].concat()
    }

    /// The number of the request that is answered next; `None` if the broker has closed the connection.
    async fn answered(&mut self) -> Option<i32> {
        let size = self.stream.read_i32().await.ok()?;
        let mut frame = vec![0; size as usize];
        self.stream.read_exact(&mut frame).await.unwrap();
        Some(i32::from_be_bytes(*frame.first_chunk().unwrap()))
    }
}

fn small_budget(fixture: &Fixture) -> Arc<Budget> {
    Arc::new(Budget::new(2, 1 << 20, &fixture.broker.metrics.network))
}

fn encoded(message: &impl Encodable, version: i16) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.encode(&mut bytes, version).unwrap();
    bytes
}

/// A request with `acks=all` and one record of this size.
fn produce_to(topic: &'static str, bytes: usize) -> ProduceRequest {
    let records = BatchBuilder::new().record(0, None, Some(&vec![0; bytes])).build();
    let data = PartitionProduceData::default().with_records(Some(records.into()));
    let topic = TopicProduceData::default().with_name(TopicName(StrBytes::from_static_str(topic)));
    let produce = ProduceRequest::default().with_acks(-1).with_timeout_ms(i32::MAX);
    produce.with_topic_data(vec![topic.with_partition_data(vec![data])])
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
        test(&fixture, &produce_to("t", 0), &|| storage.set_commit_limit(id, 1)).await;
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
fn a_read_waits_for_earlier_produce_requests() {
    use kafka_protocol::messages::ListOffsetsRequest;
    with_broker(async |fixture, produce, commit| {
        let requests = |api: ApiKey| fixture.broker.metrics.api(api as i16).unwrap().requests.get();
        let mut client = Client::connect(fixture).await;
        client.send(9, produce).await;
        client.send(7, &ListOffsetsRequest::default()).await;
        // The response on a later connection shows that the broker has had the time to read both.
        let mut other = Client::connect(fixture).await;
        other.send(3, &ApiVersionsRequest::default()).await;
        assert_eq!(other.answered().await, Some(0));
        assert_eq!((requests(ApiKey::Produce), requests(ApiKey::ListOffsets)), (1, 0));

        commit();
        assert_eq!((client.answered().await, client.answered().await), (Some(0), Some(1)));
    });
}

#[test]
fn a_read_does_not_wait_for_an_earlier_fetch() {
    use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
    use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest};
    with_broker(async |fixture, produce, commit| {
        let topic = FetchTopic::default().with_topic(produce.topic_data[0].name.clone());
        let fetch = FetchRequest::default().with_max_wait_ms(i32::MAX).with_min_bytes(10_000);
        let fetch = fetch.with_topics(vec![topic.with_partitions(vec![FetchPartition::default()])]);
        let mut client = Client::connect(fixture).await;
        client.send(12, &fetch).await;
        client.send(9, produce).await;
        client.send(7, &ListOffsetsRequest::default()).await;

        let requests = |api: ApiKey| fixture.broker.metrics.api(api as i16).unwrap().requests.get();
        until(|| requests(ApiKey::Produce) == 1).await;
        commit();
        until(|| requests(ApiKey::ListOffsets) == 1).await;
        assert_eq!(fixture.broker.metrics.network.bytes_sent.get(), 0);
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

#[test]
fn a_large_request_gives_up_its_buffer_before_other_replicas_have_its_records() {
    with_broker(async |fixture, _, commit| {
        let budget = small_budget(fixture);
        let mut client = Client::sharing(fixture, &budget).await;
        let frame = client.frame(ApiKey::Produce, 9, &encoded(&produce_to("t", 100_000), 9));
        let received = &fixture.broker.metrics.network.bytes_received;

        client.stream.write_all(&frame[..100]).await.unwrap();
        until(|| received.get() == 100).await;
        assert_eq!(budget.used_bytes(), 0, "an announced size takes nothing");
        client.stream.write_all(&frame[100..20_000]).await.unwrap();
        until(|| received.get() == 20_000).await;
        assert_eq!(budget.used_bytes() as usize, (frame.len() - SIZE_LEN).div_ceil(4), "its pace is unknown");
        client.stream.write_all(&frame[20_000..30_000]).await.unwrap();
        until(|| received.get() == 30_000).await;
        assert_eq!(budget.used_bytes() as usize, frame.len() - SIZE_LEN);

        client.stream.write_all(&frame[30_000..]).await.unwrap();
        until(|| budget.used_bytes() < 10_000).await;
        commit();
        assert_eq!((client.answered().await, budget.used_bytes()), (Some(0), 0));
    });
}

#[test]
fn requests_that_are_larger_than_the_budget_complete_one_by_one() {
    with_broker(async |fixture, _, _| {
        let (budget, request) = (small_budget(fixture), produce_to("unknown", 9_000_000));
        let call = async |_| {
            let mut client = Client::sharing(fixture, &budget).await;
            client.send(9, &request).await;
            assert!(budget.used_bytes() < 11_000_000);
            client.answered().await
        };
        assert_eq!(futures::future::join_all((0..4).map(call)).await, [Some(0); 4]);
    });
}

#[tokio::test]
async fn a_pause_delays_only_the_next_request() {
    let fixture = Fixture::new().await;
    let mut client = Client::connect(&fixture).await;
    let (started, pause) = (Instant::now(), Duration::from_millis(100));
    fixture.conn.read_pause.begin(pause);
    client.send(3, &ApiVersionsRequest::default()).await;
    assert_eq!(client.answered().await, Some(0));
    assert!(started.elapsed() >= pause && fixture.conn.read_pause.take().is_none());
}
