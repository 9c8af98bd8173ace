//! AddOffsetsToTxn (25): adds the offsets of a group to a producer's transaction (KIP-98).

use chronik_logic_coordinators::coordinator::partition_of_id;
use chronik_logic_coordinators::txn::{Producer, TransactionVersion};
use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, TopicName};

use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, fenced_error_for_version, text};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::AddOffsetsToTxn, min: 0, max: 4, serve: crate::api::Serve::Call(serve) };

/// From this version on, clients know PRODUCER_FENCED (KIP-588).
const FENCED_FROM: i16 = 2;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<AddOffsetsToTxnRequest>()?;
    let version = request.head.version;
    let broker = request.broker.clone();
    request.later(async move {
        let added = add(&broker, &access, &body).await;
        let code =
            added.err().map_or(0, |error| fenced_error_for_version(FENCED_FROM, version, error).code());
        broker.metrics.error(API.key as i16, code);
        AddOffsetsToTxnResponse::default().with_error_code(code)
    })
}

async fn add(broker: &Broker, access: &Access, body: &AddOffsetsToTxnRequest) -> Result<(), ResponseError> {
    access.check(Operation::Write, Resource::TransactionalId(&body.transactional_id))?;
    access.check(Operation::Read, Resource::Group(&body.group_id))?;
    // The partition of a group depends on the number of partitions of the offsets topic.
    let topic = broker.groups.ensure_topic().await?;
    let index = partition_of_id(&topic, &body.group_id).ok_or(ResponseError::CoordinatorNotAvailable)?;
    let producer = Producer::new(body.producer_id.0, body.producer_epoch);
    let partition = (TopicName(text(OFFSETS_TOPIC)), index);
    let id = &body.transactional_id;
    broker.txn.add_partitions(id, producer, vec![partition], TransactionVersion::V0).await
}
