//! Verification that a partition is part of a producer's transaction (KIP-890).

use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
use chronik_base_threads::BoxFuture;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{TopicName, TransactionalId};

/// A partition to which a producer is about to write in its transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionPartition {
    pub transactional_id: TransactionalId,
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub topic: TopicName,
    pub partition: i32,
}

/// What to do if the partition is not part of the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfMissing {
    /// Add it, as AddPartitionsToTxn does.
    Add,
    /// Return TRANSACTION_ABORTABLE.
    Abortable,
    /// Return INVALID_TXN_STATE, for clients that do not know TRANSACTION_ABORTABLE.
    Invalid,
}

/// Checks partitions with the transaction coordinator.
pub trait TransactionVerifier: Send + Sync {
    /// Succeeds if the partition is part of the producer's ongoing transaction. The transaction's end marker
    /// is then also written to this partition.
    ///
    /// # Errors
    /// Kafka's error for the partition, with INVALID_PRODUCER_EPOCH instead of PRODUCER_FENCED.
    fn verify_partition(
        &self,
        partition: TransactionPartition,
        if_missing: IfMissing,
    ) -> BoxFuture<'_, Result<(), ResponseError>>;
}
