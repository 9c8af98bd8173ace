//! The latest timestamp of a stored batch.
//!
//! Some producers leave it out of the header. The broker fills it in, but earlier versions did not do that for
//! compressed batches. Those remain in logs, and reach other brokers by replication and links.

use super::header::{BatchHeader, COMPRESSION_MASK, NO_TIMESTAMP, TimestampType};
use super::outline::{Outlines, RecordStream};
use crate::ids::Offset;

impl BatchHeader {
    /// Whether the records are compressed, and the header's latest timestamp is missing, or is earlier than its first one.
    pub fn may_hide_timestamps(&self) -> bool {
        let contradicts_itself = self.max_timestamp < self.base_timestamp
            && self.timestamp_type() == TimestampType::CreateTime
            && self.delete_horizon_ms().is_none();
        self.attributes & COMPRESSION_MASK != 0 && (self.max_timestamp == NO_TIMESTAMP || contradicts_itself)
    }

    /// No record of the batch is later than this. For callers that cannot wait for [`latest_timestamp`].
    pub fn timestamp_bound(&self) -> i64 {
        if self.may_hide_timestamps() { i64::MAX } else { self.max_timestamp }
    }
}

/// The latest timestamp of the readable records of a batch; -1 for none. Decompresses them if the header does not tell.
pub fn latest_timestamp(header: &BatchHeader, batch: &[u8]) -> i64 {
    if !header.may_hide_timestamps() {
        return header.max_timestamp;
    }
    latest_record_timestamp(header, batch)
}

/// Like [`latest_timestamp`], but does not rely on the header of any compressed batch. Earlier versions did not check it.
pub fn latest_record_timestamp(header: &BatchHeader, batch: &[u8]) -> i64 {
    if header.attributes & COMPRESSION_MASK == 0 {
        return header.max_timestamp;
    }
    record_times(header, batch).map(|(_, timestamp)| timestamp).fold(header.max_timestamp, i64::max)
}

/// The offset and the timestamp of each readable record of a batch. Compressed records are read as a stream.
pub fn record_times<'a>(
    header: &'a BatchHeader,
    batch: &'a [u8],
) -> impl Iterator<Item = (Offset, i64)> + 'a {
    let mut records = RecordStream::of_accepted(batch).ok();
    (0..header.record_count).map_while(move |index| {
        let record = records.as_mut()?.next(index).ok()?;
        let timestamp = match header.timestamp_type() {
            TimestampType::LogAppendTime => header.max_timestamp,
            TimestampType::CreateTime => {
                header.base_timestamp.checked_add(record.timestamp_delta).unwrap_or(NO_TIMESTAMP)
            }
        };
        Some((header.base_offset.saturating_add(i64::from(record.offset_delta)), timestamp))
    })
}
