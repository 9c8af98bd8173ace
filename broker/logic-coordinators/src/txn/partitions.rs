//! Adding partitions to a transaction, and verifying that they were added.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

use super::context::Context;
use super::transaction::{State, Transaction};
use super::{Producer, TransactionVersion, Transactions};
use crate::coordinator::writable;

/// Adds partitions to a producer's transaction, so that they accept its batches and get its marker.
pub(super) fn add(
    ctx: &mut Context<'_>,
    transactions: &mut Transactions,
    id: &StrBytes,
    producer: Producer,
    partitions: &[(TopicName, i32)],
    version: TransactionVersion,
) -> Result<(), ResponseError> {
    if id.is_empty() {
        return Err(ResponseError::InvalidRequest);
    }
    let known = transactions.get(id).ok_or(ResponseError::InvalidProducerIdMapping)?;
    if known.state.pending_outcome().is_some() {
        // The previous transaction is still being committed or aborted. This is checked before the producer, because
        // the producer may know its new id and epoch before the markers are written.
        return Err(ResponseError::ConcurrentTransactions);
    }
    check_producer(known, producer)?;

    // A repeated request needs no record.
    if known.state == State::Ongoing
        && partitions.iter().all(|(topic, p)| known.partitions.contains(topic, *p))
    {
        return Ok(());
    }
    // The topic names are stored in the transaction's record, whose strings have at most `i16::MAX` bytes.
    if !partitions.iter().all(|(topic, _)| writable(topic)) {
        return Err(ResponseError::InvalidTopicException);
    }

    // The first partitions begin the transaction, and with it its timeout.
    let mut transaction = known.clone();
    for (topic, partition) in partitions {
        transaction.partitions.insert(topic, *partition);
    }
    if transaction.state != State::Ongoing {
        transaction.started_ms = Some(ctx.now_ms);
    }
    transaction.state = State::Ongoing;
    // The producer has used its current id, so retries with an earlier one are no longer accepted.
    transaction.previous_id = transaction.producer.id;
    transaction.updated_ms = ctx.now_ms;
    transaction.version = version;
    ctx.put(transactions, id, transaction)
}

/// Whether each of the partitions is in the transaction.
pub(super) fn verify(
    transactions: &Transactions,
    id: &StrBytes,
    producer: Producer,
    partitions: &[(TopicName, i32)],
) -> Result<Vec<bool>, ResponseError> {
    if id.is_empty() {
        return Err(ResponseError::InvalidRequest);
    }
    let known = transactions.get(id).ok_or(ResponseError::InvalidProducerIdMapping)?;
    check_producer(known, producer)?;
    if known.state.pending_outcome().is_some() {
        return Err(ResponseError::ConcurrentTransactions);
    }
    Ok(partitions.iter().map(|(topic, partition)| known.partitions.contains(topic, *partition)).collect())
}

fn check_producer(known: &Transaction, producer: Producer) -> Result<(), ResponseError> {
    if known.producer.id != producer.id {
        Err(ResponseError::InvalidProducerIdMapping)
    } else if known.producer.epoch != producer.epoch {
        Err(ResponseError::ProducerFenced)
    } else {
        Ok(())
    }
}
