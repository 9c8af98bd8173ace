//! Record batches of magic 2 (KIP-98), read in place.
//!
//! ```text
//!  0 base offset      i64 | 21 attributes        i16 | 43 producer id    i64
//!  8 batch length     i32 | 23 last offset delta i32 | 51 producer epoch i16
//! 12 leader epoch     i32 | 27 base timestamp    i64 | 53 base sequence  i32
//! 16 magic             i8 | 35 max timestamp     i64 | 57 record count   i32
//! 17 crc32c of 21..   u32 |                          | 61 records
//! ```
//!
//! Base offset and leader epoch are not covered by the checksum, so a broker sets a batch's position in the log by
//! writing twelve bytes. Batches of clients are never decoded and encoded again.

mod batches;
mod builder;
mod check;
mod checksum;
mod error;
mod header;
mod marker;
mod outline;
mod patch;
mod records;
mod rewrite;
mod stored_time;
#[cfg(test)]
mod tests;

pub use batches::{Batches, Crc};
pub use builder::{BatchBuilder, empty_batch};
pub use check::{
    BatchLimits, BatchSummary, FirstSequence, Origin, Stamp, Verified, check_produced, check_records,
    invalid_records,
};
pub use checksum::append_verified_crc;
pub use error::{BatchError, RecordError};
pub use header::{BatchHeader, CRC_COVERS_FROM, Compression, HEADER_LEN, MAGIC, NO_TIMESTAMP, TimestampType};
pub use marker::EndMarker;
pub use outline::RecordStream;
pub use patch::{patch_base, patch_log_append_time, patch_max_timestamp};
pub use records::{Headers, Record, RecordIter};
pub use rewrite::BatchRewriter;
pub use stored_time::{latest_record_timestamp, latest_timestamp, record_times};
