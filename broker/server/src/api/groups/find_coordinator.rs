//! FindCoordinator (10): returns the broker that coordinates a group or transactional id, from version 4 on
//! for several at once (KIP-699).

use chronik_coordinators::coordinator::partition_of_id;
use chronik_core::metadata::{MetadataImage, TopicImage};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{ApiKey, BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;

use crate::api::access::{Operation, Resource};
use crate::api::{Api, Close, Reply, Request, text};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::FindCoordinator, min: 0, max: 6, serve: crate::api::Serve::Call(serve) };

/// From this version on, a request can contain several keys.
const BATCHED_FROM: i16 = 4;

/// Kafka's `CoordinatorType`.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// A coordinator's broker and address.
type CoordinatorAddress = Result<(i32, StrBytes, i32), ResponseError>;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<FindCoordinatorRequest>()?;
    crate::api::data::metadata::check_metadata_is_current(&request.broker)?;
    let version = request.head.version;
    let (broker, conn) = (request.broker.clone(), request.conn.clone());
    request.later(async move {
        let keys =
            if version < BATCHED_FROM { std::slice::from_ref(&body.key) } else { &body.coordinator_keys[..] };
        let resource =
            |key| if body.key_type == GROUP { Resource::Group(key) } else { Resource::TransactionalId(key) };
        let all_denied = !keys.iter().any(|key| access.allows(Operation::Describe, resource(key)));
        let topic = match body.key_type {
            // A client without rights must not cause the topic to be created.
            GROUP | TRANSACTION if all_denied => Err(ResponseError::CoordinatorNotAvailable),
            GROUP => broker.groups.ensure_topic().await,
            TRANSACTION => broker.txn.coordinator().ensure_topic().await,
            // Unknown types, and the share coordinator, which only Kafka's brokers look for.
            _ => Err(ResponseError::InvalidRequest),
        };
        let image = broker.metadata.image();
        let find = |key: &str| {
            match body.key_type {
                GROUP => access.check(Operation::Describe, Resource::Group(key))?,
                TRANSACTION => access.check(Operation::Describe, Resource::TransactionalId(key))?,
                _ => {}
            }
            find(&image, topic.as_ref().map_err(|e| *e)?, key, &conn.listener)
        };
        let fields = |found: CoordinatorAddress| {
            count(&broker, found.as_ref().err());
            match found {
                Ok((id, host, port)) => (0, id, host, port),
                Err(e) => (e.code(), -1, StrBytes::default(), -1),
            }
        };
        if version < BATCHED_FROM {
            let found = find(&body.key);
            let message = found.as_ref().map_or_else(ToString::to_string, |_| "NONE".to_string());
            let (code, id, host, port) = fields(found);
            return FindCoordinatorResponse::default()
                .with_error_code(code)
                .with_error_message(Some(text(message)))
                .with_node_id(BrokerId(id))
                .with_host(host)
                .with_port(port);
        }
        let each = body.coordinator_keys.into_iter().map(|key| {
            let (code, id, host, port) = fields(find(&key));
            Coordinator::default()
                .with_key(key)
                .with_error_code(code)
                .with_error_message(Some(StrBytes::default()))
                .with_node_id(BrokerId(id))
                .with_host(host)
                .with_port(port)
        });
        FindCoordinatorResponse::default().with_coordinators(each.collect())
    })
}

fn find(image: &MetadataImage, topic: &TopicImage, key: &str, listener: &str) -> CoordinatorAddress {
    let partition = partition_of_id(topic, key).and_then(|number| topic.partition(number));
    let leader = partition.and_then(|p| image.broker(p.leader)).filter(|broker| !broker.fenced);
    let leader = leader.ok_or(ResponseError::CoordinatorNotAvailable)?;
    let address = leader.listener(listener).ok_or(ResponseError::CoordinatorNotAvailable)?;
    Ok((leader.broker_id.0, text(address.host.as_str()), i32::from(address.port)))
}

fn count(broker: &Broker, error: Option<&ResponseError>) {
    broker.metrics.error(API.key as i16, error.map_or(0, ResponseError::code));
}
