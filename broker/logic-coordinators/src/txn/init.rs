//! InitProducerId for producers with a transactional id.

use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::context::Context;
use super::transaction::{LAST_EPOCH, Partitions, State, Transaction};
use super::{Producer, Transactions};
use crate::coordinator::writable;

/// The arguments of an InitProducerId.
pub(super) struct Request {
    pub timeout_ms: i32,
    /// The producer that the caller has been so far.
    pub expected: Option<Producer>,
    /// Lower ids were given out before a recovery of the metadata quorum.
    pub first_reliable_id: ProducerId,
    /// An unused id, in case one is needed.
    pub fresh: Option<ProducerId>,
}

/// Makes the caller the only producer of its transactional id, by raising the epoch. Fails if the caller names a
/// producer that has been fenced. `None` if a new producer id is needed and `fresh` has none: nothing has changed then, and the
/// request is to be repeated with one.
pub(super) fn init_producer_id(
    ctx: &mut Context<'_>,
    transactions: &mut Transactions,
    id: &StrBytes,
    Request { timeout_ms, expected, first_reliable_id, fresh }: Request,
) -> Option<Result<Producer, ResponseError>> {
    if id.is_empty() || !writable(id) {
        return Some(Err(ResponseError::InvalidRequest));
    }
    if timeout_ms <= 0 || timeout_ms > ctx.config.max_timeout_ms {
        return Some(Err(ResponseError::InvalidTransactionTimeout));
    }

    let mut transaction = match transactions.get(id) {
        Some(known) => known.clone(),
        None if !ctx.config.has_room => return Some(Err(ctx.refuse_new(id))),
        None => Transaction::new(fresh?, timeout_ms, ctx.now_ms),
    };
    // The markers of a commit or an abort are still being written. The client retries.
    if transaction.state.pending_outcome().is_some() {
        return Some(Err(ResponseError::ConcurrentTransactions));
    }
    if !expected.is_none_or(|expected| matches_producer(&transaction, expected)) {
        return Some(Err(ResponseError::ProducerFenced));
    }

    // An open transaction is aborted first, and the client retries. A producer that was fenced must not end its successor's.
    if transaction.state == State::Ongoing {
        match expected {
            None => transaction.fence(ctx.now_ms),
            Some(expected) if expected == transaction.producer => transaction.abort_for_producer(ctx.now_ms),
            Some(_) => return Some(Err(ResponseError::ProducerFenced)),
        }
        let put = ctx.put(transactions, id, transaction);
        return Some(put.and(Err(ResponseError::ConcurrentTransactions)));
    }

    // The producer gets the next epoch, or a new id if that is not possible. A retry gets the same answer again.
    let needs_next_epoch = expected.is_none_or(|expected| {
        expected.epoch == transaction.producer.epoch || transaction.owes_new_id_to(expected)
    });
    // A producer id from before a recovery of the metadata quorum is replaced when a new producer starts: its next epoch could
    // be one that partitions reject, or whose batches they take for retries.
    let is_unreliable = expected.is_none() && transaction.producer.id < first_reliable_id;
    let next = if transaction.epochs_exhausted() && needs_next_epoch || is_unreliable {
        // If the producer has asked for the change itself, its old epoch is kept in `last_epoch` to recognize a retry.
        let last = expected.map(|expected| expected.epoch);
        Ok((Producer { id: fresh?, epoch: ProducerEpoch(0) }, last))
    } else {
        next_producer(&transaction, expected.map(|expected| expected.epoch))
    };
    let (producer, last_epoch) = match next {
        Ok(next) => next,
        Err(fenced) => return Some(Err(fenced)),
    };

    // A retry gets an epoch that may have been used already.
    let same_id_since = transaction.not_aborted_since.filter(|_| producer.id == transaction.producer.id);
    let not_aborted_since = same_id_since.or((producer != transaction.producer).then_some(producer.epoch));
    let renewed = Transaction {
        producer,
        not_aborted_since,
        previous_id: transaction.producer.id,
        last_epoch,
        timeout_ms,
        state: State::Empty,
        partitions: Partitions::default(),
        started_ms: None,
        updated_ms: ctx.now_ms,
        ..transaction
    };
    Some(ctx.put(transactions, id, renewed).map(|()| producer))
}

/// Whether `expected` can be the producer of this transactional id: the transactional id is new; or the producer id
/// matches, and the epoch is checked later; or it is the previous producer id, whose epochs were exhausted.
fn matches_producer(transaction: &Transaction, expected: Producer) -> bool {
    transaction.producer.epoch.0 == -1
        || transaction.producer.id == expected.id
        || transaction.previous_id == expected.id && expected.epoch.0 >= LAST_EPOCH
}

/// The producer with its next epoch. The second value is the previous epoch, if the request came from the current
/// producer itself.
fn next_producer(
    transaction: &Transaction,
    expected: Option<ProducerEpoch>,
) -> Result<(Producer, Option<ProducerEpoch>), ResponseError> {
    let current = transaction.producer;
    let next = Producer { epoch: ProducerEpoch(current.epoch.0.saturating_add(1)), ..current };
    match expected {
        None => Ok((next, None)),
        Some(_) if current.epoch.0 == -1 => Ok((next, None)),
        Some(epoch) if epoch == current.epoch => Ok((next, Some(current.epoch))),
        // The answer to its last request was lost, or its transaction was aborted for it.
        Some(epoch) if Some(epoch) == transaction.last_epoch => Ok((current, transaction.last_epoch)),
        Some(_) => Err(ResponseError::ProducerFenced),
    }
}
