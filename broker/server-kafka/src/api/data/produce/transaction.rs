//! Verification of transactional batches (KIP-890): before the first batch of a transaction is appended to a
//! partition, the transaction coordinator must confirm that the partition is part of the transaction.
//! Otherwise it would never be ended in that partition.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_base_protocol::record_batch::{BatchHeader, FirstSequence, Verified};
use chronik_base_threads::memory_budget::MemoryBudget;
use chronik_cluster_coordinators::txn::backoff::{RETRY_TIMEOUT, until_complete};
use chronik_logic_coordinators::txn::Producer;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{TopicName, TransactionalId};

use super::{ParsedRequest, Rejection};
use crate::api::access::{Operation, Resource};
use crate::api::text;

/// From this version on, writing to a partition adds it to the transaction.
const ADDS_FROM: i16 = 12;
/// From this version on, clients know TRANSACTION_ABORTABLE.
const ABORTABLE_FROM: i16 = 11;

/// After this time, a request continues to wait for the coordinator only if such requests hold little of the memory.
const UNCOUNTED_WAIT: Duration = Duration::from_millis(500);

/// The index of a batch in the request.
type Position = usize;
type Verification = Result<Verified, Rejection>;

/// The results for the transactional batches that the log alone cannot check.
#[derive(Default)]
pub struct Verifications(BTreeMap<Position, Verification>);

impl Verifications {
    /// The result for one batch. A batch that needed no verification is checked by the log alone.
    pub fn of(&self, position: Position) -> Verification {
        self.0.get(&position).cloned().unwrap_or(Ok(Verified::Not))
    }
}

/// A batch that would begin a transaction in its partition.
struct FirstBatch {
    position: Position,
    producer: Producer,
    partition: (TopicName, i32),
    verified: Verified,
}

pub async fn verify(request: &ParsedRequest<'_>, id: &str) -> Verifications {
    let ParsedRequest { broker, version, body, .. } = *request;
    let retry_timeout = if version >= ADDS_FROM { RETRY_TIMEOUT } else { Duration::ZERO };
    let verified = tokio::select! {
        biased;
        verified = until_complete(retry_timeout, || try_verify(request, id)) => verified,
        () = until_memory_is_needed(&broker.unverified_bytes, body.len()) => {
            Err(ResponseError::CoordinatorNotAvailable)
        }
    };

    match verified {
        Ok(verifications) => verifications,
        Err(error) => {
            let rejected = rejection(error, version);
            let (batches, elsewhere) = first_batches(request);
            let rejected = batches.into_iter().map(|batch| (batch.position, rejected.clone()));
            Verifications(rejected.chain(elsewhere).map(|(at, rejected)| (at, Err(rejected))).collect())
        }
    }
}

/// Resolves if a request must not wait any longer. Those that wait for a hanging coordinator would otherwise take the
/// memory of all other producers.
async fn until_memory_is_needed(unverified_bytes: &MemoryBudget, frame_bytes: usize) {
    tokio::time::sleep(UNCOUNTED_WAIT).await;
    if let Some(_held) = unverified_bytes.try_reserve(frame_bytes) {
        std::future::pending().await
    }
}

/// One attempt. An error applies to all batches that need verification.
async fn try_verify(request: &ParsedRequest<'_>, id: &str) -> Result<Verifications, ResponseError> {
    let ParsedRequest { broker, version, .. } = *request;
    let (batches, elsewhere) = first_batches(request);
    let elsewhere = elsewhere.into_iter().map(|(position, rejected)| (position, Err(rejected)));
    let Some(producer) = batches.first().map(|first| first.producer) else {
        return Ok(Verifications(elsewhere.collect()));
    };
    if batches.iter().any(|batch| batch.producer != producer) {
        return Err(ResponseError::InvalidProducerIdMapping);
    }

    let partitions = batches.iter().map(|batch| batch.partition.clone()).collect();
    let included =
        broker.txn.include(&TransactionalId(text(id)), producer, partitions, version >= ADDS_FROM).await?;

    // If a marker was written in the meantime, probably for the previous transaction, the verification may be older
    // than the marker, and the log would reject the batch.
    let (now, _) = first_batches(request);
    let differs = |a: &FirstBatch| now.iter().any(|b| b.position == a.position && b.verified != a.verified);
    if batches.iter().any(differs) {
        return Err(ResponseError::ConcurrentTransactions);
    }

    let results = batches.into_iter().zip(included).map(|(batch, included)| {
        let missing = || rejection(ResponseError::TransactionAbortable, version);
        (batch.position, if included { Ok(batch.verified) } else { Err(missing()) })
    });
    Ok(Verifications(results.chain(elsewhere).collect()))
}

/// The batches that need verification, and rejections for partitions that this broker does not lead. The broker may
/// become their leader before the append, and must not accept an unverified batch then.
fn first_batches(request: &ParsedRequest<'_>) -> (Vec<FirstBatch>, Vec<(Position, Rejection)>) {
    let mut batches = Vec::new();
    let mut elsewhere = Vec::new();
    for (position, batch) in request.batches.iter().enumerate() {
        let Ok(header) = BatchHeader::parse(batch.records) else { continue };
        if !header.is_transactional() || !header.has_producer() {
            continue;
        }
        let Some(topic) = request.topic(batch.topic) else { continue };
        if topic.is_internal || !request.access.allows(Operation::Write, Resource::Topic(&topic.name)) {
            continue;
        }

        let log = match request.broker.led_partition(&topic, batch.partition).and_then(|led| led.log()) {
            Ok(log) => log,
            Err(error) => {
                let why = "this broker did not lead or serve the partition when the transaction was verified";
                elsewhere.push((position, Rejection::of_request(error, why)));
                continue;
            }
        };
        let producer = Producer { id: header.producer_id, epoch: header.producer_epoch };
        let first_sequence =
            if request.version >= ADDS_FROM { FirstSequence::Zero } else { FirstSequence::Any };
        if let Some(verified) = log.verification(producer.id, producer.epoch, first_sequence) {
            let partition = (TopicName(text(&*topic.name)), batch.partition);
            batches.push(FirstBatch { position, producer, partition, verified });
        }
    }
    (batches, elsewhere)
}

/// The error for a client of this version if the verification failed.
fn rejection(error: ResponseError, version: i16) -> Rejection {
    let error = match error {
        // Producers do not know PRODUCER_FENCED.
        ResponseError::ProducerFenced => ResponseError::InvalidProducerEpoch,
        ResponseError::TransactionAbortable if version < ABORTABLE_FROM => ResponseError::InvalidTxnState,
        // The previous transaction is not complete yet. Clients of this version retry.
        ResponseError::ConcurrentTransactions if version >= ADDS_FROM => error,
        // All clients retry NOT_ENOUGH_REPLICAS, without looking for another leader.
        ResponseError::ConcurrentTransactions
        | ResponseError::CoordinatorLoadInProgress
        | ResponseError::CoordinatorNotAvailable
        | ResponseError::NotCoordinator => {
            let why = "the transaction coordinator could not verify that the partition is in the transaction";
            return Rejection::of_request(ResponseError::NotEnoughReplicas, format!("{why}: {error}"));
        }
        error => error,
    };
    let why = match error {
        ResponseError::InvalidTxnState | ResponseError::TransactionAbortable => {
            "the partition is not in the producer's transaction".to_string()
        }
        error => error.to_string(),
    };
    Rejection::of_request(error, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_some_requests_wait_long_for_a_hanging_coordinator() {
        let unverified_bytes = MemoryBudget::new(2500, Default::default());
        let gives_up = async |frame_bytes, limit| {
            tokio::time::timeout(limit, until_memory_is_needed(&unverified_bytes, frame_bytes)).await.is_ok()
        };
        assert!(!gives_up(9000, UNCOUNTED_WAIT / 2).await);

        let requests = [1000, 1000, 1000, 100].map(|frame_bytes| gives_up(frame_bytes, 100 * UNCOUNTED_WAIT));
        assert_eq!(futures::future::join_all(requests).await, [false, false, true, false]);
        assert_eq!(unverified_bytes.free_bytes(), 2500);
    }

    #[test]
    fn clients_get_errors_that_they_know() {
        use ResponseError::*;
        for (error, version, expected) in [
            (ProducerFenced, 9, InvalidProducerEpoch),
            (TransactionAbortable, 10, InvalidTxnState),
            (TransactionAbortable, 11, TransactionAbortable),
            (ConcurrentTransactions, 11, NotEnoughReplicas),
            (ConcurrentTransactions, 12, ConcurrentTransactions),
            (NotCoordinator, 12, NotEnoughReplicas),
            (CoordinatorLoadInProgress, 9, NotEnoughReplicas),
            (InvalidProducerIdMapping, 9, InvalidProducerIdMapping),
        ] {
            assert_eq!(rejection(error, version).error, expected, "{error:?} in version {version}");
        }
    }
}
