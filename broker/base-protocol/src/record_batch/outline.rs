//! Reads records for checking them, without their keys, values and headers: in place, or from a stream that decompresses them.

use std::io::{self, BufRead, BufReader, Read};

use super::error::{BatchError, RecordError};
use super::header::{BatchHeader, Compression, HEADER_LEN};
use super::records::Cursor;
use crate::compression::{DECOMPRESSED_BYTES_MAX, decompressor};

/// Large enough for few calls of the decompressor, and small enough for the processor's cache.
const BUFFER_BYTES: usize = 16 << 10;
const VARLONG_BYTES_MAX: usize = 10;

/// What the checks need to know about a well-formed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outline {
    pub timestamp_delta: i64,
    pub offset_delta: i32,
    pub has_key: bool,
}

/// The records of one batch. `index` is the number of records that were read before, for errors.
pub(super) trait Outlines {
    fn next(&mut self, index: i32) -> Result<Outline, BatchError>;

    /// Checks that nothing follows the last record.
    fn finish(&mut self, index: i32) -> Result<(), BatchError>;
}

impl Outlines for Cursor<'_> {
    fn next(&mut self, index: i32) -> Result<Outline, BatchError> {
        let record = self.record().map_err(|error| BatchError::Record { index, error })?;
        Ok(Outline {
            timestamp_delta: record.timestamp_delta,
            offset_delta: record.offset_delta,
            has_key: record.key.is_some(),
        })
    }

    fn finish(&mut self, index: i32) -> Result<(), BatchError> {
        match self.0.len() {
            0 => Ok(()),
            excess => Err(BatchError::Record { index, error: RecordError::Excess(excess) }),
        }
    }
}

/// Records that are read once, from first to last. Its memory does not depend on their size.
pub struct RecordStream<'a> {
    input: BufReader<Box<dyn Read + 'a>>,
    codec: Compression,
    record_bytes_max: i32,
    /// The bytes of the current record that have not been read yet.
    left: usize,
}

/// Why a record cannot be read from a stream.
enum Fault {
    Input(io::Error),
    Malformed(RecordError),
    TooLarge(i32),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        Fault::Input(error)
    }
}

impl From<RecordError> for Fault {
    fn from(error: RecordError) -> Fault {
        Fault::Malformed(error)
    }
}

impl<'a> RecordStream<'a> {
    /// The records of `batch`, which may have `bytes_max` bytes when they are decompressed.
    ///
    /// # Errors
    /// If the batch is incomplete, or its codec is unknown.
    pub fn open(batch: &'a [u8], bytes_max: u64) -> Result<RecordStream<'a>, BatchError> {
        let header = BatchHeader::parse(batch)?;
        let codec = header.compression()?;
        let want = header.size_in_bytes();
        let records = batch.get(HEADER_LEN..want).ok_or(BatchError::Truncated { have: batch.len(), want })?;
        let input = decompressor(bytes_max, header.attributes, records);
        Ok(RecordStream::new(Box::new(input.map_err(|error| BatchError::of_input(codec, &error))?), codec))
    }

    /// As [`RecordStream::open`], for a batch of any size that the broker accepts.
    pub(super) fn of_accepted(batch: &'a [u8]) -> Result<RecordStream<'a>, BatchError> {
        RecordStream::open(batch, DECOMPRESSED_BYTES_MAX)
    }

    /// Records that are decompressed already.
    pub fn decompressed(records: &'a [u8]) -> RecordStream<'a> {
        RecordStream::new(Box::new(records), Compression::None)
    }

    fn new(input: Box<dyn Read + 'a>, codec: Compression) -> RecordStream<'a> {
        let input = BufReader::with_capacity(BUFFER_BYTES, input);
        RecordStream { input, codec, record_bytes_max: i32::MAX, left: 0 }
    }

    /// Rejects records with more than `max` bytes after their length (`max.decompressed.message.bytes`).
    pub fn with_record_limit(self, max: Option<i32>) -> RecordStream<'a> {
        RecordStream { record_bytes_max: max.unwrap_or(i32::MAX), ..self }
    }

    /// Accepts what [`Cursor::record`] accepts.
    fn record(&mut self) -> Result<Outline, Fault> {
        self.left = VARLONG_BYTES_MAX;
        let size = self.varint()?;
        if size > self.record_bytes_max {
            return Err(Fault::TooLarge(size));
        }
        self.left = usize::try_from(size).map_err(|_| RecordError::Length(size))?;

        let _attributes = self.byte()?;
        let timestamp_delta = self.varlong()?;
        let offset_delta = self.varint()?;
        let has_key = self.skip_nullable()?;
        let _has_value = self.skip_nullable()?;
        self.skip_headers()?;

        match self.left {
            0 => Ok(Outline { timestamp_delta, offset_delta, has_key }),
            excess => Err(RecordError::Excess(excess).into()),
        }
    }

    fn skip_headers(&mut self) -> Result<(), Fault> {
        let count = self.varint()?;
        if count < 0 {
            return Err(RecordError::Length(count).into());
        }
        for _ in 0..count {
            let has_key = self.skip_nullable()?;
            if !has_key {
                return Err(RecordError::Length(-1).into());
            }
            self.skip_nullable()?;
        }
        Ok(())
    }

    /// Skips a length and that many bytes. Returns false for null.
    fn skip_nullable(&mut self) -> Result<bool, Fault> {
        let length = self.varint()?;
        if length == -1 {
            return Ok(false);
        }
        let mut length = usize::try_from(length).map_err(|_| RecordError::Length(length))?;
        self.left = self.left.checked_sub(length).ok_or(RecordError::OutOfBounds)?;

        while length > 0 {
            let step = self.input.fill_buf()?.len().min(length);
            if step == 0 {
                return Err(RecordError::OutOfBounds.into());
            }
            self.input.consume(step);
            length -= step;
        }
        Ok(true)
    }

    fn varint(&mut self) -> Result<i32, Fault> {
        Ok(i32::try_from(self.varlong()?).map_err(|_| RecordError::Varint)?)
    }

    fn varlong(&mut self) -> Result<i64, Fault> {
        let mut bytes = [0; VARLONG_BYTES_MAX];
        for byte in &mut bytes {
            *byte = self.byte()?;
            if *byte & 0x80 == 0 {
                break;
            }
        }
        Ok(Cursor(&bytes).varlong()?)
    }

    fn byte(&mut self) -> Result<u8, Fault> {
        self.left = self.left.checked_sub(1).ok_or(RecordError::OutOfBounds)?;
        let byte = *self.input.fill_buf()?.first().ok_or(RecordError::OutOfBounds)?;
        self.input.consume(1);
        Ok(byte)
    }
}

impl Outlines for RecordStream<'_> {
    fn next(&mut self, index: i32) -> Result<Outline, BatchError> {
        self.record().map_err(|fault| match fault {
            Fault::Input(error) => BatchError::of_input(self.codec, &error),
            Fault::Malformed(error) => BatchError::Record { index, error },
            Fault::TooLarge(size) => BatchError::RecordTooLarge { index, size, max: self.record_bytes_max },
        })
    }

    /// This also makes the decompressor verify the end of its data.
    fn finish(&mut self, index: i32) -> Result<(), BatchError> {
        let rest = self.input.fill_buf().map_err(|error| BatchError::of_input(self.codec, &error))?;
        Cursor(rest).finish(index)
    }
}
