//! The end of a transaction: its producer commits or aborts it, or it times out; then markers are written, and it is
//! complete.

use chronik_base_protocol::ids::ProducerId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::context::Context;
use super::transaction::{LAST_EPOCH, State, Transaction};
use super::{Producer, TransactionVersion, Transactions};

/// An EndTxn request.
#[derive(Clone, Copy)]
pub(super) struct Request {
    pub producer: Producer,
    pub commit: bool,
    pub version: TransactionVersion,
    pub fresh: Option<ProducerId>,
}

/// What a valid EndTxn request requires.
enum EndAction {
    Decide,
    /// The transaction was ended by an earlier request whose answer was lost.
    AlreadyDone,
}

/// Ends a transaction. Returns the producer's id and epoch from now on, or `None` if a fresh producer id is needed.
pub(super) fn end(
    ctx: &mut Context<'_>,
    transactions: &mut Transactions,
    id: &StrBytes,
    request: Request,
) -> Option<Result<Producer, ResponseError>> {
    let Request { commit, version, fresh, .. } = request;
    let action = match transactions.get(id) {
        _ if id.is_empty() => Err(ResponseError::InvalidRequest),
        None => Err(ResponseError::InvalidProducerIdMapping),
        Some(known) if version.bumps_epoch() => check_v2(known, request).map(|action| (known, action)),
        Some(known) => check_v0(known, request).map(|action| (known, action)),
    };

    let mut transaction = match action {
        Err(error) => return Some(Err(error)),
        Ok((known, EndAction::AlreadyDone)) => return Some(Ok(known.producer)),
        Ok((known, EndAction::Decide)) => known.clone(),
    };

    // This record is the decision. The markers follow when it is committed.
    let next_id = if version.bumps_epoch() && transaction.epochs_exhausted() { Some(fresh?) } else { None };
    transaction.prepare(commit, version, next_id, ctx.now_ms);
    let producer = transaction.producer_after_completion();
    Some(ctx.put(transactions, id, transaction).map(|()| producer))
}

/// For clients that keep their epoch.
fn check_v0(known: &Transaction, request: Request) -> Result<EndAction, ResponseError> {
    if known.producer.id != request.producer.id {
        return Err(ResponseError::InvalidProducerIdMapping);
    }
    if known.producer.epoch != request.producer.epoch {
        return Err(ResponseError::ProducerFenced);
    }
    match known.state {
        State::Ongoing => Ok(EndAction::Decide),
        State::PrepareCommit | State::PrepareAbort => Err(ResponseError::ConcurrentTransactions),
        State::CompleteCommit if request.commit => Ok(EndAction::AlreadyDone),
        State::CompleteAbort if !request.commit => Ok(EndAction::AlreadyDone),
        State::CompleteCommit | State::CompleteAbort | State::Empty => Err(ResponseError::InvalidTxnState),
    }
}

/// For clients whose epoch is raised by each EndTxn. A request with the previous epoch is a retry. One with the
/// current epoch ends the next transaction, which may be empty.
fn check_v2(known: &Transaction, request: Request) -> Result<EndAction, ResponseError> {
    if known.state.pending_outcome().is_some() {
        // Checked first, because the producer may know its new id and epoch before the markers are written.
        return Err(ResponseError::ConcurrentTransactions);
    }

    if known.owes_new_id_to(request.producer) {
        return if request.commit { Err(ResponseError::ProducerFenced) } else { Ok(EndAction::Decide) };
    }

    // When its epochs were used up, the last EndTxn gave the producer a new id. A retry still has the old one.
    let current = known.producer;
    let requested = request.producer;
    let rotated =
        known.previous_id == requested.id && requested.epoch.0 == LAST_EPOCH && current.epoch.0 == 0;
    if current.id != requested.id && !rotated {
        return Err(ResponseError::InvalidProducerIdMapping);
    }

    let is_over = matches!(known.state, State::CompleteCommit | State::CompleteAbort);
    // The highest epoch is never given to a client.
    let raised = current.epoch.0 <= LAST_EPOCH && requested.epoch.0.checked_add(1) == Some(current.epoch.0);
    let is_retry = is_over && (rotated || raised);
    if !is_retry && requested.epoch != current.epoch {
        return Err(ResponseError::ProducerFenced);
    }

    match (known.state, request.commit) {
        (State::Ongoing, _) => Ok(EndAction::Decide),
        (State::CompleteCommit, true) | (State::CompleteAbort, false) if is_retry => {
            Ok(EndAction::AlreadyDone)
        }
        // The coordinator may have aborted it for its timeout. Kafka Streams recovers from this error, and ends on the one below.
        (State::CompleteAbort, true) if is_retry => Err(ResponseError::ProducerFenced),
        (State::Empty | State::CompleteCommit | State::CompleteAbort, false) if !is_retry => {
            Ok(EndAction::Decide)
        }
        _ => Err(ResponseError::InvalidTxnState),
    }
}

/// Aborts a transaction, and counts it in the log under `what`. Its producer cannot commit it any more, but may begin the next one.
pub(super) fn abort_ongoing(
    ctx: &mut Context<'_>,
    transactions: &mut Transactions,
    id: &StrBytes,
    what: &'static str,
) {
    let Some(mut transaction) = transactions.get(id).filter(|t| t.state == State::Ongoing).cloned() else {
        return;
    };
    ctx.expired(what, id);
    transaction.abort_for_producer(ctx.now_ms);
    // Cannot fail: the size limit does not apply to prepared transactions.
    let _ = ctx.put(transactions, id, transaction);
}

/// The markers of a decision have been written. Markers of earlier decisions are ignored.
pub(super) fn markers_written(
    ctx: &mut Context<'_>,
    transactions: &mut Transactions,
    id: &StrBytes,
    producer: Producer,
) {
    let known = transactions.get(id).filter(|known| known.producer == producer);
    let Some((transaction, commit)) = known.and_then(|known| Some((known, known.state.pending_outcome()?)))
    else {
        return;
    };
    let mut transaction = transaction.clone();
    transaction.complete(commit, ctx.now_ms);
    // Cannot fail: the size limit does not apply to completed transactions that are not empty, and the record
    // shrinks.
    let _ = ctx.put(transactions, id, transaction);
}
