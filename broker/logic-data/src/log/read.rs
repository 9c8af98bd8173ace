//! What a fetch or a search by timestamp asks of a log, and the plans with which the log answers.

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_base_protocol::record_batch::RecordIter;
use kafka_protocol::error::ResponseError;
use thiserror::Error;

use super::tail::{WalSpan, visible};

/// The log does not contain this offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("offset {offset} is outside of the log, {log_start} to {log_end}")]
pub struct OffsetOutOfRange {
    pub offset: Offset,
    pub log_start: Offset,
    pub log_end: Offset,
}

impl OffsetOutOfRange {
    pub fn response_error(&self) -> ResponseError {
        ResponseError::OffsetOutOfRange
    }
}

/// The limit up to which a reader may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadUpTo {
    /// Consumers (invariant 10).
    HighWatermark,
    /// Consumers with `isolation.level=read_committed`.
    LastStableOffset,
    /// Followers that catch up: everything that is flushed on this broker.
    DurableEnd,
    /// In-sync replicas: also what is being flushed.
    SealedEnd,
}

/// When a read with a limit in bytes returns its first batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstBatch {
    /// Whatever its size, so that a consumer with a low limit can proceed, as in Kafka.
    Always,
    IfItFits,
}

#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    pub from: Offset,
    /// Whole batches up to so many bytes.
    pub max_bytes: usize,
    pub first_batch: FirstBatch,
    pub up_to: ReadUpTo,
}

/// Where the records for a [`ReadRequest`] are.
#[derive(Clone, Debug)]
pub enum ReadPlan {
    /// There is nothing to read yet, or nothing fits.
    Empty,
    /// Whole batches in order. The first one contains the requested offset, and perhaps earlier ones, which consumers
    /// skip.
    Memory(Vec<Bytes>),
    /// Read the span, then [`trim_run`](super::trim_run) it to `up_to`.
    Wal { span: WalSpan, up_to: Offset },
    /// Read segments from the batch that contains `from`, up to batches that end below `up_to`.
    Segment { from: Offset, up_to: Offset },
}

/// A record found by its timestamp. `leader_epoch` is that of its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampAndOffset {
    pub timestamp: i64,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
}

/// Where to find the first record with at least this timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampPlan {
    NotFound,
    Found(TimestampAndOffset),
    /// Read the span and call [`find_timestamp`] with `from` and `up_to`; if it finds nothing, continue from `up_to`.
    Wal {
        span: WalSpan,
        from: Offset,
        up_to: Offset,
    },
    /// Search the segments from `from` to `up_to`; if they contain no match, continue from `up_to`.
    Segment {
        from: Offset,
        up_to: Offset,
    },
}

/// The first record with a timestamp of at least `target_ms`, in whole batches, at `from` or later and below `up_to`.
///
/// Compressed batches are not decompressed: the result is then the batch's first offset. A consumer that seeks there
/// reads the match after at most one batch of earlier records.
pub fn find_timestamp(
    bytes: &[u8],
    target_ms: i64,
    from: Offset,
    up_to: Offset,
) -> Option<TimestampAndOffset> {
    let late = visible(bytes, from, up_to).filter(|(header, _)| header.timestamp_bound() >= target_ms);
    for (header, range) in late {
        let leader_epoch = header.leader_epoch;
        let Ok(records) = RecordIter::new(bytes.get(range)?) else {
            // The batch is compressed. Its base timestamp is that of its first record, unless a cleaner has put a deadline there.
            let timestamp = match header.delete_horizon_ms() {
                None if header.base_timestamp >= target_ms => header.base_timestamp,
                _ => header.max_timestamp,
            };
            return Some(TimestampAndOffset {
                timestamp,
                offset: header.base_offset.max(from),
                leader_epoch,
            });
        };

        let mut records = records.map_while(Result::ok);
        if let Some(record) = records.find(|record| record.offset >= from && record.timestamp >= target_ms) {
            return Some(TimestampAndOffset {
                timestamp: record.timestamp,
                offset: record.offset,
                leader_epoch,
            });
        }
    }
    None
}
