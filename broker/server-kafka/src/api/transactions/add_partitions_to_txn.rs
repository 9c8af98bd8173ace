//! AddPartitionsToTxn (24): adds partitions to a producer's transaction (KIP-98). From version 4 on it is
//! sent by brokers, for several producers at once, and can also only verify the partitions (KIP-890).

use std::collections::{BTreeMap, BTreeSet};

use chronik_logic_coordinators::txn::{Producer, TransactionVersion};
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, TopicName, TransactionalId,
};

use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, fenced_error_for_version};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::AddPartitionsToTxn, min: 0, max: 5, serve: crate::api::Serve::Call(serve) };

/// From this version on, clients know PRODUCER_FENCED (KIP-588).
const FENCED_FROM: i16 = 2;
/// From this version on, the requests come from brokers.
const BROKERS_FROM: i16 = 4;

/// A topic's name, and the index of one of its partitions.
type Partition = (TopicName, i32);

/// The partitions of one producer.
struct Transaction {
    id: TransactionalId,
    producer: Producer,
    verify_only: bool,
    topics: Vec<AddPartitionsToTxnTopic>,
}

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<AddPartitionsToTxnRequest>()?;
    let version = request.head.version;
    let broker = request.broker.clone();

    request.later(async move {
        if version < BROKERS_FROM {
            let transaction = Transaction {
                id: body.v3_and_below_transactional_id,
                producer: Producer::new(body.v3_and_below_producer_id.0, body.v3_and_below_producer_epoch),
                verify_only: false,
                topics: body.v3_and_below_topics,
            };
            let results = add(&broker, &access, transaction, version).await;
            return AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results);
        }

        if let Err(e) = access.check(Operation::ClusterAction, Resource::Cluster) {
            broker.metrics.error(API.key as i16, e.code());
            return AddPartitionsToTxnResponse::default().with_error_code(e.code());
        }

        let mut results = Vec::with_capacity(body.transactions.len());
        for transaction in body.transactions {
            let id = transaction.transactional_id;
            let transaction = Transaction {
                id: id.clone(),
                producer: Producer::new(transaction.producer_id.0, transaction.producer_epoch),
                verify_only: transaction.verify_only,
                topics: transaction.topics,
            };
            let topics = add(&broker, &access, transaction, version).await;
            let result = AddPartitionsToTxnResult::default().with_transactional_id(id);
            results.push(result.with_topic_results(topics));
        }
        AddPartitionsToTxnResponse::default().with_results_by_transaction(results)
    })
}

/// Adds or verifies the partitions of one producer. If one of them is rejected, none is added.
async fn add(
    broker: &Broker,
    access: &Access,
    transaction: Transaction,
    version: i16,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let Transaction { id, producer, verify_only, topics } = transaction;
    let image = broker.metadata.image();

    // A broker that sends this request has already authorized the producers in it.
    let authorize =
        |resource| if version < BROKERS_FROM { access.check(Operation::Write, resource) } else { Ok(()) };
    let admitted = authorize(Resource::TransactionalId(&id));
    let mut denied: BTreeMap<TopicName, ResponseError> = BTreeMap::new();
    for topic in &topics {
        if let Err(e) = admitted.and_then(|()| authorize(Resource::Topic(&topic.name))) {
            denied.insert(topic.name.clone(), e);
        }
    }
    let refusal = |partition: &Partition| {
        let (topic, _) = partition;
        denied.get(topic).copied().or_else(|| check(&image, partition, version).err())
    };
    let is_rejected =
        admitted.is_err() || partitions_of(&topics).any(|partition| refusal(&partition).is_some());

    // As in Kafka, a partition that the request names twice is also twice in the response to an addition. A rejection here
    // and a verification name it once.
    let topics = if is_rejected || verify_only { deduplicate(&topics) } else { topics };
    let partitions: Vec<Partition> = partitions_of(&topics).collect();
    let errors = if is_rejected {
        let error = |partition| refusal(partition).unwrap_or(ResponseError::OperationNotAttempted);
        partitions.iter().map(|partition| Some(error(partition))).collect()
    } else if verify_only {
        verify(broker, &id, producer, partitions).await
    } else {
        let count = partitions.len();
        // This is the version of Kafka's feature `transaction.version` that the producer uses. With V0, it adds its partitions
        // itself. With V2, its first write to a partition adds it, through the broker that sends this request.
        let client = if version < BROKERS_FROM { TransactionVersion::V0 } else { TransactionVersion::V2 };
        let added = broker.txn.add_partitions(&id, producer, partitions, client).await;
        vec![added.err(); count]
    };
    results(broker, topics, errors, version)
}

/// Returns for each partition an error, unless it is part of the producer's transaction.
async fn verify(
    broker: &Broker,
    id: &TransactionalId,
    producer: Producer,
    partitions: Vec<Partition>,
) -> Vec<Option<ResponseError>> {
    let count = partitions.len();
    let error_unless = |is_included: bool| (!is_included).then_some(ResponseError::TransactionAbortable);
    match broker.txn.verify(id, producer, partitions).await {
        Ok(included) => included.into_iter().map(error_unless).collect(),
        Err(error) => vec![Some(error); count],
    }
}

/// `errors` has one element for each partition of `topics`, in order. They are counted.
fn results(
    broker: &Broker,
    topics: Vec<AddPartitionsToTxnTopic>,
    errors: Vec<Option<ResponseError>>,
    version: i16,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let mut errors = errors.into_iter();
    let results = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().zip(&mut errors).map(|(index, error)| {
            let code = error.map_or(0, |error| fenced_error_for_version(FENCED_FROM, version, error).code());
            broker.metrics.error(API.key as i16, code);
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(index)
                .with_partition_error_code(code)
        });
        AddPartitionsToTxnTopicResult::default()
            .with_results_by_partition(partitions.collect())
            .with_name(topic.name)
    });
    results.collect()
}

/// The partitions of all topics.
fn partitions_of(topics: &[AddPartitionsToTxnTopic]) -> impl Iterator<Item = Partition> {
    topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (topic.name.clone(), *index)))
}

/// Merges repeated topics, and removes repeated partitions.
fn deduplicate(topics: &[AddPartitionsToTxnTopic]) -> Vec<AddPartitionsToTxnTopic> {
    let mut merged: BTreeMap<&TopicName, BTreeSet<i32>> = BTreeMap::new();
    for topic in topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        merged.entry(&topic.name).or_default().extend(&topic.partitions);
    }
    let topic = |(name, partitions): (&TopicName, BTreeSet<i32>)| {
        let partitions = partitions.into_iter().collect();
        AddPartitionsToTxnTopic::default().with_name(name.clone()).with_partitions(partitions)
    };
    merged.into_iter().map(topic).collect()
}

/// Checks that a partition can be part of a transaction.
fn check(image: &MetadataImage, (topic, index): &Partition, version: i16) -> Result<(), ResponseError> {
    let topic = image.topic(topic).ok_or(ResponseError::UnknownTopicOrPartition)?;
    topic.partition(*index).ok_or(ResponseError::UnknownTopicOrPartition)?;
    // Kafka's error for internal topics.
    if topic.is_internal && version < BROKERS_FROM {
        return Err(ResponseError::TopicAuthorizationFailed);
    }
    if topic.active_link().is_some() {
        return Err(ResponseError::PolicyViolation);
    }
    Ok(())
}
