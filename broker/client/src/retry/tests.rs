//! A server that does what it is asked to, and then closes the connection instead of answering.

use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsRequest,
    DeleteTopicsResponse, MetadataRequest, MetadataResponse, ProduceResponse, RequestHeader, ResponseHeader,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use uuid::Uuid;

use super::*;
use crate::cluster::topic_name;
use crate::{Acks, BatchBuilder, NewTopic, Producer};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Broker 0, with the topic `t` or none.
#[derive(Default)]
struct State {
    port: u16,
    topic_id: Option<Uuid>,
    partitions: i32,
    batches: usize,
    /// Whether the response to the next change is lost.
    loses_response: bool,
}

impl State {
    fn metadata(&self, request: &MetadataRequest) -> MetadataResponse {
        let partitions = (0..self.partitions).map(|index| {
            MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_replica_nodes(vec![0.into()])
        });
        let topic = MetadataResponseTopic::default().with_name(Some(topic_name("t")));
        let topic = match self.topic_id {
            Some(id) => topic.with_topic_id(id).with_partitions(partitions.collect()),
            None => topic.with_error_code(ResponseError::UnknownTopicOrPartition.code()),
        };
        let broker =
            MetadataResponseBroker::default().with_host("127.0.0.1".into()).with_port(self.port.into());
        let topics = request.topics.iter().flatten().map(|_| topic.clone());
        MetadataResponse::default().with_brokers(vec![broker]).with_topics(topics.collect())
    }

    fn answer(&mut self, mut frame: Bytes) -> Option<BytesMut> {
        let mut head = frame.clone();
        let (api, version) = (ApiKey::try_from(head.get_i16()).unwrap(), head.get_i16());
        let header = RequestHeader::decode(&mut frame, api.request_header_version(version)).unwrap();
        let mut out = BytesMut::new();
        let header = ResponseHeader::default().with_correlation_id(header.correlation_id);
        header.encode(&mut out, api.response_header_version(version)).unwrap();
        let unless = |is_done: bool, error: ResponseError| if is_done { 0 } else { error.code() };
        let encoded = match api {
            ApiKey::ApiVersions => {
                let all = (0..50).map(|key| ApiVersion::default().with_api_key(key).with_max_version(12));
                ApiVersionsResponse::default().with_api_keys(all.collect()).encode(&mut out, version)
            }
            ApiKey::Metadata => self
                .metadata(&MetadataRequest::decode(&mut frame, version).unwrap())
                .encode(&mut out, version),
            ApiKey::CreateTopics => {
                let code = unless(self.topic_id.is_none(), ResponseError::TopicAlreadyExists);
                if code == 0 {
                    (self.topic_id, self.partitions) = (Some(Uuid::from_u128(1)), 1);
                }
                let result = CreatableTopicResult::default().with_error_code(code);
                CreateTopicsResponse::default().with_topics(vec![result]).encode(&mut out, version)
            }
            ApiKey::CreatePartitions => {
                let code = unless(self.partitions < 2, ResponseError::InvalidPartitions);
                self.partitions = 2;
                let result = CreatePartitionsTopicResult::default().with_error_code(code);
                CreatePartitionsResponse::default().with_results(vec![result]).encode(&mut out, version)
            }
            // A producer creates the topic again at once.
            ApiKey::DeleteTopics => {
                let topic = DeleteTopicsRequest::decode(&mut frame, version).unwrap().topics.remove(0);
                let is_found = topic.name.is_some() || Some(topic.topic_id) == self.topic_id;
                if is_found {
                    self.topic_id = self.topic_id.map(|id| Uuid::from_u128(id.as_u128() + 1));
                }
                let code = unless(is_found, ResponseError::UnknownTopicId);
                let result = DeletableTopicResult::default().with_error_code(code);
                DeleteTopicsResponse::default().with_responses(vec![result]).encode(&mut out, version)
            }
            ApiKey::Produce => {
                self.batches += 1;
                let partitions = vec![PartitionProduceResponse::default()];
                let result = TopicProduceResponse::default().with_partition_responses(partitions);
                ProduceResponse::default().with_responses(vec![result]).encode(&mut out, version)
            }
            other => panic!("unexpected request {other:?}"),
        };
        encoded.unwrap();
        let is_change = ![ApiKey::ApiVersions, ApiKey::Metadata].contains(&api);
        if is_change && std::mem::take(&mut self.loses_response) { None } else { Some(out) }
    }
}

async fn serve(mut stream: TcpStream, state: Arc<Mutex<State>>) {
    while let Ok(length) = stream.read_u32().await {
        let mut frame = vec![0; length as usize];
        stream.read_exact(&mut frame).await.unwrap();
        let answer = state.lock().unwrap().answer(frame.into());
        let Some(answer) = answer else { return };
        let length = (answer.len() as u32).to_be_bytes();
        stream.write_all(&[&length[..], &answer[..]].concat()).await.unwrap();
    }
}

struct Fixture {
    client: Client,
    state: Arc<Mutex<State>>,
}

impl Fixture {
    async fn new(retry_limit: Duration) -> Fixture {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(State { port: address.port(), ..State::default() }));
        let shared = state.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, shared.clone()));
            }
        });
        let mut client = Client::connect(&address.to_string(), TIMEOUT).await.unwrap();
        client.set_retry_limit(retry_limit);
        Fixture { client, state }
    }

    /// The client, whose next change gets no response.
    fn unanswered(&mut self) -> &mut Client {
        self.state.lock().unwrap().loses_response = true;
        &mut self.client
    }
}

fn new_topic() -> NewTopic {
    NewTopic { name: "t".to_owned(), partitions: None, replication_factor: None, configs: Vec::new() }
}

#[tokio::test]
async fn a_new_client_repeats_nothing() {
    let mut fixture = Fixture::new(Duration::ZERO).await;
    let error = fixture.unanswered().create_topic(&new_topic()).await.unwrap_err();
    assert!(matches!(error, ClientError::Io { .. }), "{error}");
}

#[tokio::test]
async fn a_lost_response_changes_no_result() {
    let mut fixture = Fixture::new(TIMEOUT).await;
    assert_eq!(fixture.unanswered().create_topic(&new_topic()).await.unwrap(), (1, 1));
    let error = fixture.unanswered().create_topic(&new_topic()).await.unwrap_err();
    assert!(error.to_string().contains("TOPIC_ALREADY_EXISTS"), "{error}");

    fixture.unanswered().create_partitions("t", 2).await.unwrap();
    let error = fixture.unanswered().create_partitions("t", 2).await.unwrap_err();
    assert!(error.to_string().contains("INVALID_PARTITIONS"), "{error}");

    fixture.unanswered().delete_topic("t").await.unwrap();
    assert_eq!(fixture.state.lock().unwrap().topic_id, Some(Uuid::from_u128(2)), "its successor stays");
}

#[tokio::test]
async fn only_a_batch_with_a_producer_id_is_sent_twice() {
    let mut fixture = Fixture::new(TIMEOUT).await;
    fixture.client.create_topic(&new_topic()).await.unwrap();
    fixture.unanswered().produce("t", 0, Acks::All, BatchBuilder::new().build()).await.unwrap_err();
    assert_eq!(fixture.state.lock().unwrap().batches, 1);
    let batch = BatchBuilder::new().producer(Producer { id: 7, epoch: 0 }, 0).build();
    fixture.unanswered().produce("t", 0, Acks::All, batch).await.unwrap();
    assert_eq!(fixture.state.lock().unwrap().batches, 3);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_hangs_extends_the_limit_only_by_the_last_chance() {
    let policy = Policy { limit: Duration::from_secs(30), on_long_wait: None };
    let mut retry =
        Retry { policy, coordinator_limit: Duration::ZERO, began: Instant::now(), first_failure: None };
    let hang = async || -> Result<(), ClientError> {
        sleep(policy.limit).await;
        Err(ClientError::Timeout { address: "a".to_owned(), api: "Metadata".to_owned(), after: policy.limit })
    };

    let error = loop {
        let error = retry.watch(hang(), Target::Broker(2), ApiKey::Metadata as i16).await.unwrap_err();
        if !retry.after(&error).await {
            break error;
        }
    };
    assert_eq!(error.to_string(), "broker 2 did not answer Metadata within 35 s");
}
