//! Rewrites a batch with fewer records, for the log cleaner and links. Offsets, timestamps, keys, values and headers stay
//! unchanged; only values relative to the batch's base are adjusted.

use super::builder::put_varint;
use super::error::RecordError;
use super::header::{BatchHeader, COMPRESSION_MASK, DELETE_HORIZON_BIT, NO_TIMESTAMP, TimestampType};
use super::records::{Cursor, Record};

/// Collects the records to keep.
#[derive(Clone, Debug)]
pub struct BatchRewriter {
    header: BatchHeader,
    /// The change of each record's timestamp delta, since the base timestamp has moved.
    shift: i64,
    /// The number of offsets that were cut off at the start.
    skipped: i32,
    count: i32,
    max_timestamp: i64,
    records: Vec<u8>,
    scratch: Vec<u8>,
}

impl BatchRewriter {
    /// Starts the replacement of the batch with this header. `delete_horizon_ms` is the time from which its
    /// tombstones may be removed (KIP-534: it replaces the base timestamp).
    pub fn new(header: &BatchHeader, delete_horizon_ms: Option<i64>) -> BatchRewriter {
        let mut new = *header;
        if let Some(horizon) = delete_horizon_ms {
            new.attributes |= DELETE_HORIZON_BIT;
            new.base_timestamp = horizon;
        }
        BatchRewriter {
            shift: header.base_timestamp.wrapping_sub(new.base_timestamp),
            header: new,
            skipped: 0,
            count: 0,
            max_timestamp: NO_TIMESTAMP,
            records: Vec::new(),
            scratch: Vec::new(),
        }
    }

    /// Starts the replacement of a batch without its first `skipped` offsets.
    pub fn without_first(header: &BatchHeader, skipped: i32) -> BatchRewriter {
        let rest = BatchHeader {
            base_offset: header.base_offset + i64::from(skipped),
            last_offset_delta: header.last_offset_delta - skipped,
            base_sequence: BatchHeader { last_offset_delta: skipped, ..*header }.last_sequence(),
            ..*header
        };
        BatchRewriter { skipped, ..BatchRewriter::new(&rest, None) }
    }

    /// Adds a record of the original batch.
    ///
    /// # Errors
    /// When its bytes are not a valid record.
    pub fn push(&mut self, record: &Record<'_>) -> Result<(), RecordError> {
        self.count += 1;
        self.max_timestamp = self.max_timestamp.max(record.timestamp);
        if self.shift == 0 && self.skipped == 0 {
            self.records.extend_from_slice(record.raw);
            return Ok(());
        }
        let mut cursor = Cursor(record.raw);
        cursor.varint()?;
        let attributes = cursor.take(1)?;
        let delta = cursor.varlong()?;
        self.scratch.clear();
        self.scratch.extend_from_slice(attributes);
        put_varint(&mut self.scratch, delta.wrapping_add(self.shift));
        put_varint(&mut self.scratch, i64::from(cursor.varint()?) - i64::from(self.skipped));
        self.scratch.extend_from_slice(cursor.0);
        put_varint(&mut self.records, self.scratch.len() as i64);
        self.records.extend_from_slice(&self.scratch);
        Ok(())
    }

    /// The number of records so far.
    pub fn count(&self) -> i32 {
        self.count
    }

    /// The uncompressed records, to be compressed with the batch's codec.
    pub fn records(&self) -> &[u8] {
        &self.records
    }

    /// Builds the batch; `packed` are its records, compressed. It keeps the first and last offset of the original,
    /// since removed offsets are not reused. A batch without records keeps its latest timestamp.
    pub fn finish(&self, packed: &[u8]) -> Vec<u8> {
        let stamped = self.header.timestamp_type() == TimestampType::LogAppendTime;
        let mut header = BatchHeader { record_count: self.count, ..self.header };
        if self.count == 0 {
            // Without records there is nothing to decompress, no tombstone, and no relative timestamp.
            header.attributes &= !(COMPRESSION_MASK | DELETE_HORIZON_BIT);
            header.base_timestamp = NO_TIMESTAMP;
        } else if !stamped {
            header.max_timestamp = self.max_timestamp;
        }
        header.with_records(packed)
    }
}
