//! Validates batches from producers, as Kafka's `LogValidator` and `UnifiedLog` do.

use super::checksum::crc_of;
use super::error::{BatchError, RecordError};
use super::header::{
    BatchHeader, COMPRESSION_MASK, CRC_COVERS_FROM, Compression, HEADER_LEN, NO_TIMESTAMP, PRODUCER_BITS,
    TimestampType,
};
use super::marker::EndMarker;
use super::outline::{Outline, Outlines, RecordStream};
use super::patch::{patch_base, patch_log_append_time, patch_max_timestamp};
use super::records::Cursor;
use crate::ids::{LeaderEpoch, Offset};

/// The source of a batch, as Kafka's `AppendOrigin`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    #[default]
    Client,
    /// The broker itself: it writes markers, and batches without sequences.
    Coordinator,
}

/// Whether the transaction of a transactional batch was verified (KIP-890). Without an ongoing transaction in the
/// partition, an unverified batch could start one that never ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verified {
    Not,
    /// The coordinator has confirmed that the partition is in the transaction.
    Since {
        /// The offset of the producer's last marker in the partition when the coordinator was asked, -1 for none. If
        /// there is a later marker, the verified transaction has ended.
        marker_offset: Offset,
        first_sequence: FirstSequence,
    },
    /// The batch was written by the coordinator itself.
    Own,
}

/// The sequence with which a transactional producer may begin in a partition that does not know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstSequence {
    /// For a producer that has a new epoch for each transaction.
    Zero,
    Any,
}

/// The limits of a topic, and the current time.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// `max.message.bytes`: the limit for a whole batch.
    pub max_message_bytes: usize,
    /// `message.timestamp.before.max.ms`
    pub before_max_ms: i64,
    /// `message.timestamp.after.max.ms`
    pub after_max_ms: i64,
    /// `message.timestamp.type`
    pub timestamp_type: TimestampType,
    /// ms since 1970; also the timestamp for topics with LogAppendTime.
    pub now_ms: i64,
    /// Whether the topic is compacted, so that every record needs a key. For compressed records, this is checked by
    /// [`check_records`].
    pub needs_keys: bool,
    pub origin: Origin,
}

/// How to change the batch's timestamps before it is stored. All but `Keep` need a new checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stamp {
    Keep,
    /// The producer has sent a wrong latest timestamp, or has set attributes that only the broker may set. Like
    /// Kafka, we correct that.
    MaxTimestamp(i64),
    /// The topic uses the broker's time.
    LogAppendTime(i64),
}

/// An accepted batch: its header as sent, and the results of the validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchSummary {
    pub header: BatchHeader,
    /// The size of the whole batch in bytes.
    pub size: usize,
    /// Greater than 0.
    pub record_count: i32,
    /// The latest timestamp of its records, as stored, ms since 1970; -1 for none.
    pub max_timestamp: i64,
    pub compression: Compression,
    pub stamp: Stamp,
    /// The marker in a control batch.
    pub marker: Option<EndMarker>,
    /// [`Verified::Not`] for a client's batch, until its coordinator has been asked.
    pub verified: Verified,
}

impl BatchSummary {
    /// The time to return in the produce response: the broker's timestamp, or -1 for CreateTime, as in Kafka.
    pub fn log_append_time_ms(&self) -> i64 {
        match self.stamp {
            Stamp::LogAppendTime(now_ms) => now_ms,
            Stamp::Keep | Stamp::MaxTimestamp(_) => NO_TIMESTAMP,
        }
    }

    /// Whether the header of a compressed batch has timestamps that the topic accepts. If not, only the records can tell.
    pub fn has_plausible_timestamps(&self, limits: &BatchLimits) -> bool {
        let header = &self.header;
        let rules = RecordRules::of(limits, &self.header);
        !header.may_hide_timestamps()
            && header.base_timestamp <= header.max_timestamp
            && rules.check_type().is_ok()
            && rules.check_time(header.base_timestamp).is_ok()
            && rules.check_time(header.max_timestamp).is_ok()
    }

    /// Changes the batch in `buf` from the bytes that were checked to those that are stored.
    ///
    /// # Errors
    /// `Truncated` when `buf` does not start with the whole batch.
    pub fn patch(&self, buf: &mut [u8], base_offset: Offset, epoch: LeaderEpoch) -> Result<(), BatchError> {
        match self.stamp {
            Stamp::Keep => {}
            Stamp::MaxTimestamp(timestamp_ms) => patch_max_timestamp(buf, timestamp_ms)?,
            Stamp::LogAppendTime(now_ms) => patch_log_append_time(buf, now_ms)?,
        }
        patch_base(buf, base_offset, epoch)
    }

    /// The same batch with its records in another compression: everything but their bytes stays as it is. `packed` are
    /// the records, compressed with `codec`.
    ///
    /// # Errors
    /// `TooLarge` when the batch exceeds `max.message.bytes` now.
    pub fn repacked(
        &self,
        codec: Compression,
        packed: &[u8],
        limits: &BatchLimits,
    ) -> Result<(BatchSummary, Vec<u8>), BatchError> {
        let size = HEADER_LEN + packed.len();
        let max = limits.max_message_bytes;
        if size > max {
            return Err(BatchError::TooLarge { size, max });
        }
        let attributes = self.header.attributes & !COMPRESSION_MASK | codec as i16;
        let batch = BatchHeader { attributes, ..self.header }.with_records(packed);
        let header = BatchHeader::parse(&batch)?;
        Ok((BatchSummary { header, size, compression: codec, ..*self }, batch))
    }
}

/// Validates the produce data of one partition: exactly one batch of magic 2 that fills `bytes`.
///
/// Uncompressed records are checked without an allocation. Compressed ones take longer, and are left to [`check_records`].
///
/// # Errors
/// See [`BatchError`]; [`BatchError::response_error`] is the error for the client.
pub fn check_produced(bytes: &[u8], limits: &BatchLimits) -> Result<BatchSummary, BatchError> {
    let header = BatchHeader::parse(bytes)?;
    let size = header.size_in_bytes();
    if bytes.len() != size {
        return Err(match bytes.len().checked_sub(size) {
            Some(trailing) => BatchError::TrailingBytes(trailing),
            None => BatchError::Truncated { have: bytes.len(), want: size },
        });
    }
    if header.base_offset != 0 {
        return Err(BatchError::BaseOffset(header.base_offset));
    }
    if size > limits.max_message_bytes {
        return Err(BatchError::TooLarge { size, max: limits.max_message_bytes });
    }
    check_crc(&header, bytes)?;
    let compression = check_header(&header, limits.origin)?;
    let marker = EndMarker::of(&header, bytes);
    if header.is_control() && marker.is_none() {
        return Err(BatchError::Control);
    }

    let records = bytes.get(HEADER_LEN..).unwrap_or_default();
    // The latest timestamp of the records. For compressed ones, which are not read here, it is taken from the header.
    let latest = match compression {
        Compression::None => walk(&header, &mut Cursor(records), &RecordRules::of(limits, &header))?,
        codec => {
            check_codec(codec, records)?;
            header.max_timestamp
        }
    };
    let (max_timestamp, stamp) = stamp(&header, latest, limits);
    // A client's transactional batch has yet to be verified with its transaction coordinator (KIP-890). A coordinator's own
    // batch needs no such check.
    let verified = match limits.origin {
        Origin::Client => Verified::Not,
        Origin::Coordinator => Verified::Own,
    };
    Ok(BatchSummary {
        header,
        size,
        record_count: header.record_count,
        max_timestamp,
        compression,
        stamp,
        marker,
        verified,
    })
}

/// The latest timestamp to store, and how to write it. `latest` is that of the records.
fn stamp(header: &BatchHeader, latest: i64, limits: &BatchLimits) -> (i64, Stamp) {
    let is_unchanged = latest == header.max_timestamp && header.attributes & !PRODUCER_BITS == 0;
    match limits.timestamp_type {
        TimestampType::LogAppendTime => (limits.now_ms, Stamp::LogAppendTime(limits.now_ms)),
        TimestampType::CreateTime if is_unchanged => (latest, Stamp::Keep),
        TimestampType::CreateTime => (latest, Stamp::MaxTimestamp(latest)),
    }
}

/// Verifies the checksum. `bytes` must begin with the whole batch.
pub(super) fn check_crc(header: &BatchHeader, bytes: &[u8]) -> Result<(), BatchError> {
    let want = header.size_in_bytes();
    let covered =
        bytes.get(CRC_COVERS_FROM..want).ok_or(BatchError::Truncated { have: bytes.len(), want })?;
    let computed = crc_of(covered);
    if computed == header.crc { Ok(()) } else { Err(BatchError::Checksum { stored: header.crc, computed }) }
}

fn check_header(header: &BatchHeader, origin: Origin) -> Result<Compression, BatchError> {
    let BatchHeader { record_count: count, last_offset_delta, .. } = *header;
    if count <= 0 || last_offset_delta != count - 1 {
        return Err(BatchError::Count { count, last_offset_delta });
    }
    let is_internal = origin == Origin::Coordinator;
    if header.is_control() && !is_internal {
        return Err(BatchError::Control);
    }
    let numbered = is_internal || header.base_sequence >= 0;
    let is_consistent = if header.has_producer() { numbered } else { !header.is_transactional() };
    if !is_consistent {
        return Err(BatchError::Producer {
            id: header.producer_id.0,
            epoch: header.producer_epoch.0,
            sequence: header.base_sequence,
        });
    }
    header.compression()
}

/// Whether compressed records start with the magic number of their codec; otherwise consumers could not read them.
/// Snappy has two framings, one of them without a magic number.
fn check_codec(codec: Compression, records: &[u8]) -> Result<(), BatchError> {
    let is_valid = match codec {
        Compression::None | Compression::Snappy => true,
        Compression::Gzip => records.starts_with(&[0x1f, 0x8b]),
        Compression::Lz4 => records.starts_with(&[0x04, 0x22, 0x4d, 0x18]),
        // A frame or a skippable frame.
        Compression::Zstd => {
            records.starts_with(&[0x28, 0xb5, 0x2f, 0xfd])
                || matches!(records, [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..])
        }
    };
    if is_valid { Ok(()) } else { Err(BatchError::NotOfCodec(codec)) }
}

/// Checks the records of a compressed batch that [`check_produced`] has accepted. Returns its summary with their latest
/// timestamp.
///
/// # Errors
/// As [`check_produced`] for uncompressed records, and if they cannot be decompressed within the limits of the stream.
pub fn check_records(
    batch: &BatchSummary,
    mut records: RecordStream<'_>,
    limits: &BatchLimits,
) -> Result<BatchSummary, BatchError> {
    let latest = walk(&batch.header, &mut records, &RecordRules::of(limits, &batch.header))?;
    let (max_timestamp, stamp) = stamp(&batch.header, latest, limits);
    Ok(BatchSummary { max_timestamp, stamp, ..*batch })
}

const INVALID_RECORDS_MAX: usize = 10_000;

/// The records for which a batch was rejected, each with its error (KIP-467). Empty if the batch as a whole is invalid. At most
/// [`INVALID_RECORDS_MAX`]: a batch may have a million. It takes as long as the check did.
pub fn invalid_records(bytes: &[u8], limits: &BatchLimits) -> Vec<(i32, BatchError)> {
    let (Ok(header), Ok(mut records)) = (BatchHeader::parse(bytes), RecordStream::of_accepted(bytes)) else {
        return Vec::new();
    };
    let rules = RecordRules::of(limits, &header);
    let mut refused = Vec::new();
    for index in 0..header.record_count {
        let Ok(record) = records.next(index) else { break };
        let Ok(timestamp) = time_of(&header, &record) else { break };
        refused.extend(rules.check(index, &record, timestamp).err().map(|why| (index, why)));
        if refused.len() == INVALID_RECORDS_MAX {
            break;
        }
    }
    refused
}

/// Checks the records of a batch; returns the latest of their timestamps.
fn walk(header: &BatchHeader, records: &mut impl Outlines, rules: &RecordRules) -> Result<i64, BatchError> {
    let mut latest = NO_TIMESTAMP;
    let mut refused = None;
    for index in 0..header.record_count {
        let fail = |error| BatchError::Record { index, error };
        let record = records.next(index)?;
        if record.offset_delta != index {
            return Err(fail(RecordError::OffsetDelta(record.offset_delta)));
        }
        let timestamp = time_of(header, &record).map_err(fail)?;
        if let Err(why) = rules.check(index, &record, timestamp) {
            // An invalid timestamp is reported rather than a missing key, whichever comes first.
            refused = match refused {
                None | Some(BatchError::NoKey(_)) => Some(why),
                time => time,
            };
        }
        latest = latest.max(timestamp);
    }
    records.finish(header.record_count)?;
    refused.map_or(Ok(latest), Err)
}

fn time_of(header: &BatchHeader, record: &Outline) -> Result<i64, RecordError> {
    header.base_timestamp.checked_add(record.timestamp_delta).ok_or(RecordError::Timestamp)
}

/// A topic's rules for each record. With LogAppendTime the producer's timestamps are ignored.
struct RecordRules {
    earliest_ms: i64,
    latest_ms: i64,
    needs_keys: bool,
    /// The topic uses LogAppendTime, and the producer claims that its batch already has it.
    stamps_twice: bool,
}

impl RecordRules {
    fn of(limits: &BatchLimits, header: &BatchHeader) -> RecordRules {
        let stamps = limits.timestamp_type == TimestampType::LogAppendTime;
        let (earliest_ms, latest_ms) = match limits.timestamp_type {
            TimestampType::LogAppendTime => (i64::MIN, i64::MAX),
            TimestampType::CreateTime => (
                limits.now_ms.saturating_sub(limits.before_max_ms),
                limits.now_ms.saturating_add(limits.after_max_ms),
            ),
        };
        let stamps_twice = stamps && header.timestamp_type() == TimestampType::LogAppendTime;
        RecordRules { earliest_ms, latest_ms, needs_keys: limits.needs_keys, stamps_twice }
    }

    fn check(&self, index: i32, record: &Outline, timestamp_ms: i64) -> Result<(), BatchError> {
        if self.needs_keys && !record.has_key {
            return Err(BatchError::NoKey(index));
        }
        self.check_type()?;
        self.check_time(timestamp_ms)
    }

    fn check_type(&self) -> Result<(), BatchError> {
        if self.stamps_twice { Err(BatchError::TimestampType) } else { Ok(()) }
    }

    fn check_time(&self, timestamp_ms: i64) -> Result<(), BatchError> {
        let RecordRules { earliest_ms, latest_ms, .. } = *self;
        if timestamp_ms == NO_TIMESTAMP || (earliest_ms..=latest_ms).contains(&timestamp_ms) {
            Ok(())
        } else {
            Err(BatchError::Timestamp { timestamp_ms, earliest_ms, latest_ms })
        }
    }
}
