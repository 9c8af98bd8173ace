//! Reads of a partition: where the records for a fetch or a search by timestamp are.

use bytes::Bytes;
use chronik_protocol::ids::{LeaderEpoch, Offset};
use chronik_protocol::record_batch::{BatchHeader, Batches, Crc, RecordIter};
use kafka_protocol::error::ResponseError;
use thiserror::Error;

use super::partition_log::PartitionLog;
use super::tail::{Run, WalSpan};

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

#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    pub from: Offset,
    /// Whole batches up to so many bytes …
    pub max_bytes: usize,
    /// … and the first one whatever its size, so that a consumer with a low limit can proceed, as in Kafka.
    pub at_least_one: bool,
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
    /// Read the span, then [`trim_run`] it to `up_to`.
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

impl PartitionLog {
    /// Plans a fetch. It never includes a batch that reaches the limit or beyond.
    ///
    /// # Errors
    /// [`OffsetOutOfRange`] below the log's start or beyond its end. Between limit and end the plan is `Empty`.
    pub fn read(&self, request: &ReadRequest) -> Result<ReadPlan, OffsetOutOfRange> {
        let ReadRequest { from, max_bytes, at_least_one, up_to } = *request;
        let (log_start, log_end) = (self.log_start(), self.log_end());
        if from < log_start || from > log_end {
            return Err(OffsetOutOfRange { offset: from, log_start, log_end });
        }
        let limit = self.limit(up_to);
        if from >= limit {
            return Ok(ReadPlan::Empty);
        }
        if from < self.tail.start() {
            return Ok(ReadPlan::Segment { from, up_to: limit.min(self.segment_end()) });
        }
        let mut slices = Vec::new();
        let mut left = max_bytes;
        for run in self.tail.from(from).chain(self.sealed_from(from)) {
            let Some(bytes) = &run.bytes else {
                if slices.is_empty() {
                    return Ok(self.plan_evicted(run, from, limit));
                }
                break;
            };
            let slice = match from <= run.base_offset && run.next_offset() <= limit && bytes.len() <= left {
                true => bytes.clone(),
                false => trim_run(bytes, from, left, at_least_one && slices.is_empty(), limit),
            };
            if slice.is_empty() {
                break;
            }
            left = left.saturating_sub(slice.len());
            // After a run that is cut short nothing may follow, or there would be a gap.
            let whole = slice.as_ptr_range().end == bytes.as_ptr_range().end;
            slices.push(slice);
            if !whole || left == 0 {
                break;
            }
        }
        Ok(if slices.is_empty() { ReadPlan::Empty } else { ReadPlan::Memory(slices) })
    }

    fn plan_evicted(&self, run: &Run, from: Offset, limit: Offset) -> ReadPlan {
        match run.last_offset < self.segment_end() {
            true => ReadPlan::Segment { from, up_to: limit.min(self.segment_end()) },
            false => ReadPlan::Wal { span: run.span, up_to: limit.min(run.next_offset()) },
        }
    }

    /// Finds the first record from `from` on with a timestamp of at least `target_ms` (ms since 1970), among those
    /// that consumers may read.
    pub fn offset_for_timestamp(&self, target_ms: i64, from: Offset) -> TimestampPlan {
        let from = from.max(self.log_start());
        let limit = self.high_watermark();
        if from >= limit {
            return TimestampPlan::NotFound;
        }
        if from < self.tail.start() {
            return TimestampPlan::Segment { from, up_to: self.tail.start().min(limit) };
        }
        let runs = self.tail.from(from).take_while(|run| run.base_offset < limit);
        for run in runs.filter(|run| run.max_timestamp >= target_ms) {
            let (from, up_to) = (from.max(run.base_offset), run.next_offset().min(limit));
            match &run.bytes {
                Some(bytes) => {
                    if let Some(found) = find_timestamp(bytes, target_ms, from, up_to) {
                        return TimestampPlan::Found(found);
                    }
                }
                None if run.last_offset < self.segment_end() => {
                    return TimestampPlan::Segment { from, up_to };
                }
                None => return TimestampPlan::Wal { span: run.span, from, up_to },
            }
        }
        TimestampPlan::NotFound
    }

    fn limit(&self, up_to: ReadUpTo) -> Offset {
        match up_to {
            ReadUpTo::HighWatermark => self.high_watermark(),
            ReadUpTo::LastStableOffset => self.last_stable_offset(),
            ReadUpTo::DurableEnd => self.durable_end(),
            ReadUpTo::SealedEnd => self.sealed_end(),
        }
    }
}

/// Selects whole batches from a run's bytes: from the batch that contains `from`, as many as fit into `max_bytes`
/// (the first regardless, if `at_least_one`), and none that ends after `up_to`.
///
/// The reader of the WAL or segment has checked the bytes; the result ends before anything that is not a batch.
pub fn trim_run(bytes: &Bytes, from: Offset, max_bytes: usize, at_least_one: bool, up_to: Offset) -> Bytes {
    let mut cut = 0..0;
    for (header, range) in visible(bytes, from, up_to) {
        let first = cut.is_empty();
        let start = if first { range.start } else { cut.start };
        if range.end - start > max_bytes && !(first && at_least_one) {
            break;
        }
        assert!(header.next_offset() <= up_to, "a read returns records beyond its limit");
        cut = start..range.end;
    }
    bytes.slice(cut)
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

/// The batches that contain offsets in `from..up_to`, and none beyond.
fn visible(
    bytes: &[u8],
    from: Offset,
    up_to: Offset,
) -> impl Iterator<Item = (BatchHeader, std::ops::Range<usize>)> {
    Batches::new(bytes, Crc::Skip)
        .map_while(Result::ok)
        .skip_while(move |(header, _)| header.last_offset() < from)
        .take_while(move |(header, _)| header.next_offset() <= up_to)
}
