//! The latest timestamp of a stored batch.
//!
//! Some producers leave it out of the header. The broker fills it in, but earlier versions did not do that for compressed batches.
//! Those remain in logs, and reach other brokers by replication and links.

use super::header::{BatchHeader, COMPRESSION_MASK, NO_TIMESTAMP};
use super::outline::{Outlines, RecordStream};

impl BatchHeader {
    /// Whether its records may have timestamps although the header has none.
    pub fn may_hide_timestamps(&self) -> bool {
        self.max_timestamp == NO_TIMESTAMP && self.attributes & COMPRESSION_MASK != 0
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
    let Ok(mut records) = RecordStream::of_accepted(batch) else { return NO_TIMESTAMP };
    (0..header.record_count)
        .map_while(|index| records.next(index).ok())
        .filter_map(|record| header.base_timestamp.checked_add(record.timestamp_delta))
        .fold(NO_TIMESTAMP, i64::max)
}
