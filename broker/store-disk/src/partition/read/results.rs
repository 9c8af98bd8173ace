//! The results of reads.

use std::io;

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition};
use chronik_base_protocol::record_batch::{Batches, Crc};
use chronik_logic_data::log::AbortedTransaction;
use kafka_protocol::error::ResponseError;
use thiserror::Error;

use crate::segments::KnownDamage;
pub use crate::segments::Rest;

/// Complete batches, as stored.
#[derive(Clone, Debug, Default)]
pub struct ReadBytes {
    /// The buffers, to be sent in this order.
    pub pieces: Vec<Bytes>,
    /// For `read_committed`: the aborted transactions, whose records the consumer skips.
    pub aborted: Vec<AbortedTransaction>,
    pub rest: Rest,
}

impl ReadBytes {
    pub fn len(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.pieces.iter().all(Bytes::is_empty)
    }

    /// The size of the first batch, if nothing was read because it exceeds the limit.
    pub fn oversized_batch(&self) -> Option<usize> {
        match self.rest {
            Rest::TooLarge(bytes) if self.is_empty() => Some(bytes),
            _ => None,
        }
    }

    /// The offset after the last batch.
    pub fn end(&self) -> Option<Offset> {
        self.pieces.iter().rev().find_map(|piece| end_of_batches(piece))
    }
}

/// The offset after the last of these batches.
pub(crate) fn end_of_batches(batches: &[u8]) -> Option<Offset> {
    let (header, _) = Batches::new(batches, Crc::Skip).flatten().last()?;
    Some(header.next_offset())
}

/// The result of looking up an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundOffset {
    /// -1 if the lookup was not by timestamp.
    pub timestamp: i64,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
}

/// Why a partition could not be read.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ReadError {
    #[error("offset {offset} is outside of the log, {log_start} to {log_end}")]
    OutOfRange { offset: Offset, log_start: Offset, log_end: Offset },
    /// The partition is being deleted or moved to another leader.
    #[error("this broker is no longer the leader of the partition")]
    NotLeader,
    #[error("the partition's data cannot be read: {0}")]
    Storage(String),
    /// These records are known to be damaged, which has already been logged.
    #[error("the partition's data is damaged: {0}")]
    Damaged(String),
    /// These records are damaged, and their repair is expected to finish soon.
    #[error("a damaged segment is being repaired")]
    Repairing,
    /// The reason has already been logged.
    #[error("the tier cannot be read at the moment")]
    TierUnavailable,
}

impl ReadError {
    /// Converts an error of the disk, and logs it unless it is known already.
    pub(super) fn of_disk(e: &io::Error) -> ReadError {
        if KnownDamage::is(e) {
            return ReadError::Damaged(e.to_string());
        }
        tracing::error!("cannot read records: {e}");
        ReadError::Storage(e.to_string())
    }

    /// Returns Kafka's error for the client, and logs the details.
    pub fn respond(self, partition: TopicIdPartition, offset: Option<Offset>) -> ResponseError {
        match self {
            ReadError::OutOfRange { .. } => ResponseError::OffsetOutOfRange,
            ReadError::NotLeader => ResponseError::NotLeaderOrFollower,
            ReadError::Damaged(_) | ReadError::Repairing | ReadError::TierUnavailable => {
                tracing::debug!(%partition, offset, "{self}");
                ResponseError::KafkaStorageError
            }
            ReadError::Storage(_) => {
                tracing::error!(%partition, offset, "{self}");
                ResponseError::KafkaStorageError
            }
        }
    }
}
