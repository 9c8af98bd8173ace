//! FindCoordinator (10): returns the broker that coordinates a group or transactional id, from version 4 on
//! for several at once (KIP-699).

use std::sync::Arc;

use chronik_logic_coordinators::coordinator::partition_of_id;
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;

use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, text};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::FindCoordinator, min: 0, max: 6, serve: crate::api::Serve::Call(serve) };

/// From this version on, a request can contain several keys.
const BATCHED_FROM: i16 = 4;

/// Kafka's `CoordinatorType`.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// A coordinator's broker, and its address on the client's listener.
struct Address {
    node_id: BrokerId,
    host: StrBytes,
    port: i32,
}

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<FindCoordinatorRequest>()?;
    crate::api::data::metadata::check_metadata_is_current(&request.broker)?;
    let version = request.head.version;
    let broker = request.broker.clone();
    let listener = request.conn.listener.clone();

    request.later(async move {
        let keys =
            if version < BATCHED_FROM { std::slice::from_ref(&body.key) } else { &body.coordinator_keys[..] };
        let topic = internal_topic(&broker, &access, body.key_type, keys).await;

        let image = broker.metadata.image();
        let find = |key: &str| {
            let found = authorize(&access, body.key_type, key).and_then(|()| {
                let topic = topic.as_ref().map_err(|e| *e)?;
                coordinator_of(&image, topic, key, &listener)
            });
            broker.metrics.error(API.key as i16, found.as_ref().err().map_or(0, ResponseError::code));
            found
        };

        if version < BATCHED_FROM {
            return single_response(find(&body.key));
        }
        let coordinators = keys.iter().map(|key| batched_result(key.clone(), find(key)));
        FindCoordinatorResponse::default().with_coordinators(coordinators.collect())
    })
}

/// The topic whose partitions' leaders are the coordinators for this type of keys. It is created when it is first needed.
async fn internal_topic(
    broker: &Broker,
    access: &Access,
    key_type: i8,
    keys: &[StrBytes],
) -> Result<Arc<TopicImage>, ResponseError> {
    let all_denied = !keys.iter().any(|key| access.allows(Operation::Describe, resource(key_type, key)));
    match key_type {
        // A client without rights must not cause the topic to be created.
        GROUP | TRANSACTION if all_denied => Err(ResponseError::CoordinatorNotAvailable),
        GROUP => broker.groups.ensure_topic().await,
        TRANSACTION => broker.txn.coordinator().ensure_topic().await,
        // Unknown types, and the share coordinator, which only Kafka's brokers look for.
        _ => Err(ResponseError::InvalidRequest),
    }
}

fn authorize(access: &Access, key_type: i8, key: &str) -> Result<(), ResponseError> {
    match key_type {
        GROUP | TRANSACTION => access.check(Operation::Describe, resource(key_type, key)),
        // Other types are invalid, whatever the client's rights are.
        _ => Ok(()),
    }
}

fn resource(key_type: i8, key: &str) -> Resource<'_> {
    if key_type == GROUP { Resource::Group(key) } else { Resource::TransactionalId(key) }
}

fn coordinator_of(
    image: &MetadataImage,
    topic: &TopicImage,
    key: &str,
    listener: &str,
) -> Result<Address, ResponseError> {
    let partition = partition_of_id(topic, key).and_then(|number| topic.partition(number));
    let leader = partition.and_then(|p| image.broker(p.leader)).filter(|broker| !broker.fenced);
    let leader = leader.ok_or(ResponseError::CoordinatorNotAvailable)?;
    let address = leader.listener(listener).ok_or(ResponseError::CoordinatorNotAvailable)?;
    Ok(Address {
        node_id: BrokerId(leader.broker_id.0),
        host: text(address.host.as_str()),
        port: i32::from(address.port),
    })
}

/// The error code and the address for a response.
fn fields(found: Result<Address, ResponseError>) -> (i16, Address) {
    match found {
        Ok(address) => (0, address),
        Err(e) => (e.code(), Address { node_id: BrokerId(-1), host: StrBytes::default(), port: -1 }),
    }
}

/// The response before version 4.
fn single_response(found: Result<Address, ResponseError>) -> FindCoordinatorResponse {
    let message = match &found {
        Ok(_) => "NONE".to_string(),
        Err(e) => e.to_string(),
    };
    let (code, Address { node_id, host, port }) = fields(found);
    FindCoordinatorResponse::default()
        .with_error_code(code)
        .with_error_message(Some(text(message)))
        .with_node_id(node_id)
        .with_host(host)
        .with_port(port)
}

fn batched_result(key: StrBytes, found: Result<Address, ResponseError>) -> Coordinator {
    let (code, Address { node_id, host, port }) = fields(found);
    Coordinator::default()
        .with_key(key)
        .with_error_code(code)
        .with_error_message(Some(StrBytes::default()))
        .with_node_id(node_id)
        .with_host(host)
        .with_port(port)
}
