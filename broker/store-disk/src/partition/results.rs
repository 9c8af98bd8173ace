//! The results of appends and deletions.

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::log::{AppendError, TooManyProducers};
use kafka_protocol::error::ResponseError;
use thiserror::Error;

use super::waiting::Confirmation;

/// Why a batch was not appended.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum Refused {
    #[error(transparent)]
    Log(#[from] AppendError),
    #[error(transparent)]
    Producers(#[from] TooManyProducers),
    #[error("the topic was deleted")]
    Deleted,
    #[error("the batch is larger than a WAL file")]
    TooLarge,
    #[error("{0}")]
    Storage(String),
}

impl Refused {
    pub fn response_error(&self) -> ResponseError {
        match self {
            Refused::Log(e) => e.response_error(),
            // All clients retry after this error.
            Refused::Producers(_) => ResponseError::NotEnoughReplicas,
            Refused::Deleted => ResponseError::UnknownTopicOrPartition,
            Refused::TooLarge => ResponseError::MessageTooLarge,
            Refused::Storage(_) => ResponseError::KafkaStorageError,
        }
    }
}

/// Why records cannot be deleted.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DeleteRefused {
    #[error("the offset is beyond the high watermark")]
    OutOfRange,
    #[error("the partition is not served by this broker")]
    NotServed,
    #[error("{0}")]
    Storage(String),
}

/// When an append may be acknowledged.
pub enum Acknowledge {
    Now,
    /// When the confirmation resolves.
    When(Confirmation),
}

/// The result of appending a batch.
pub struct Accepted {
    pub base_offset: Offset,
    pub append_time_ms: i64,
    pub log_start: Offset,
    pub acknowledge: Acknowledge,
    /// The batch was submitted to the write-ahead log, so its room in the queue is released when it is durable. False for
    /// duplicates.
    pub queued: bool,
    /// For a duplicate: the checksum of its original, if that is known.
    pub original_crc: Option<u32>,
}
