//! Errors in record batches, and the Kafka error code for each.
//!
//! The codes are those that Apache Kafka 4.3.1 returns for the same bytes; where we are stricter, the variant says
//! so.

use std::io;

use kafka_protocol::error::ResponseError;
use thiserror::Error;

use super::header::Compression;
use crate::compression::DECOMPRESSED_BYTES_MAX;

/// Why bytes are not an acceptable record batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BatchError {
    /// Fewer bytes than the header, or than the batch's own length. At the end of a fetch response or a recovered
    /// log, this is an incomplete batch, not damage.
    #[error("the record batch is incomplete: {have} of {want} bytes")]
    Truncated { have: usize, want: usize },
    /// Magic 0 or 1. Kafka 4 returns INVALID_RECORD since Produce version 3.
    #[error("record batches of magic {0} are not accepted, only magic 2")]
    OldMagic(i8),
    /// An undefined magic.
    #[error("unknown record batch magic {0}")]
    UnknownMagic(i8),
    /// The length field is smaller than a header.
    #[error("invalid record batch length {0}")]
    Length(i32),
    /// The CRC32C does not match the bytes.
    #[error("record batch checksum {stored:#010x} does not match its bytes ({computed:#010x})")]
    Checksum { stored: u32, computed: u32 },
    /// A stored batch ends before it begins, or no offset is left after it.
    #[error("the record batch at offset {base_offset} has the invalid last offset delta {last_offset_delta}")]
    Offsets { base_offset: i64, last_offset_delta: i32 },
    /// Larger than `max.message.bytes`.
    #[error("the record batch has {size} bytes, max.message.bytes is {max}")]
    TooLarge { size: usize, max: usize },
    /// The decompressed records exceed the limit of their reader. Kafka has no such limit.
    #[error("the batch has more than {DECOMPRESSED_BYTES_MAX} bytes when it is decompressed")]
    TooLargeDecompressed,
    /// A record of a compressed batch is larger than `max.decompressed.message.bytes`.
    #[error("record {index} has {size} bytes, max.decompressed.message.bytes is {max}")]
    RecordTooLarge { index: i32, size: i32, max: i32 },
    /// More than one batch, or extra bytes. Kafka drops an incomplete batch at the end; we reject it.
    #[error("a produce request may have only one record batch per partition, but {0} more bytes follow it")]
    TrailingBytes(usize),
    /// Producers must send 0, since the broker assigns offsets.
    #[error("the base offset of a produced batch must be 0, not {0}")]
    BaseOffset(i64),
    /// No records, or a last offset that does not match their number.
    #[error("record count {count} and last offset delta {last_offset_delta} do not agree")]
    Count { count: i32, last_offset_delta: i32 },
    /// Only coordinators write commit and abort markers.
    #[error("clients may not write control batches")]
    Control,
    /// Codec 5, 6 or 7. Kafka's server fails with an exception (UNKNOWN_SERVER_ERROR).
    #[error("unknown compression codec {0}")]
    Compression(u8),
    /// Compressed records, where uncompressed ones are required.
    #[error("the records are compressed")]
    Compressed,
    /// The codec in the attributes cannot decompress the records. Kafka's server fails with an exception
    /// (UNKNOWN_SERVER_ERROR).
    #[error("the records are damaged, incomplete, or not compressed with {0:?} as the attributes say")]
    NotOfCodec(Compression),
    /// A producer id without a sequence, or a transactional batch without a producer id.
    #[error("producer id {id}, epoch {epoch} and sequence {sequence} are inconsistent")]
    Producer { id: i64, epoch: i16, sequence: i32 },
    /// The topic uses LogAppendTime, and the producer claims that its batch already has it.
    #[error("a producer may not set the timestamp type LogAppendTime")]
    TimestampType,
    /// A record's timestamp is outside of `message.timestamp.before.max.ms` or `.after.max.ms`.
    #[error("timestamp {timestamp_ms} is outside of the allowed range {earliest_ms} to {latest_ms}")]
    Timestamp { timestamp_ms: i64, earliest_ms: i64, latest_ms: i64 },
    /// A compacted topic accepts no records without a key.
    #[error("record {0} has no key, and the topic is compacted")]
    NoKey(i32),
    /// A record inside the batch is malformed.
    #[error("record {index}: {error}")]
    Record { index: i32, error: RecordError },
}

/// Why a record inside a batch is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    /// A length or a count exceeds the batch.
    #[error("exceeds its batch")]
    OutOfBounds,
    /// A variable-length integer longer than its type.
    #[error("has an overlong varint")]
    Varint,
    /// A length below -1 (which means null), or a null header key.
    #[error("has the invalid length {0}")]
    Length(i32),
    /// The record is longer than its fields.
    #[error("has {0} bytes more than its fields")]
    Excess(usize),
    /// Offsets in a produced batch must be 0, 1, 2, … (invariant 9).
    #[error("has the unexpected offset delta {0}")]
    OffsetDelta(i32),
    /// The base timestamp plus the record's delta overflows.
    #[error("has an invalid timestamp")]
    Timestamp,
}

impl BatchError {
    /// For an error while records are decompressed.
    pub fn of_input(codec: Compression, error: &io::Error) -> BatchError {
        match error.kind() {
            io::ErrorKind::FileTooLarge => BatchError::TooLargeDecompressed,
            _ => BatchError::NotOfCodec(codec),
        }
    }

    /// Whether the data is not exactly one batch of magic 2: such a request is rejected before the partition is
    /// looked up.
    pub fn is_malformed_request(&self) -> bool {
        matches!(self, BatchError::Truncated { .. } | BatchError::OldMagic(_) | BatchError::TrailingBytes(_))
    }

    /// Kafka's error for a produce request with such a batch.
    pub fn response_error(&self) -> ResponseError {
        match self {
            BatchError::UnknownMagic(_) | BatchError::Length(_) | BatchError::Checksum { .. } => {
                ResponseError::CorruptMessage
            }
            BatchError::TooLarge { .. } => ResponseError::MessageTooLarge,
            BatchError::Compression(_) => ResponseError::UnsupportedCompressionType,
            BatchError::TimestampType | BatchError::Timestamp { .. } => ResponseError::InvalidTimestamp,
            BatchError::Truncated { .. }
            | BatchError::OldMagic(_)
            | BatchError::TrailingBytes(_)
            | BatchError::BaseOffset(_)
            | BatchError::Offsets { .. }
            | BatchError::Count { .. }
            | BatchError::Control
            | BatchError::Compressed
            | BatchError::NotOfCodec(_)
            | BatchError::Producer { .. }
            | BatchError::NoKey(_)
            | BatchError::TooLargeDecompressed
            | BatchError::RecordTooLarge { .. }
            | BatchError::Record { .. } => ResponseError::InvalidRecord,
        }
    }
}
