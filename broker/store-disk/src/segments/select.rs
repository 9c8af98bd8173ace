//! Selects the batches for one read from a segment, or from a run in the write-ahead log.
//!
//! A batch's header says whether it fits, so little more is read than is returned. Every checksum is verified, and
//! damage is never skipped.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc, HEADER_LEN};
use chronik_logic_data::log::FirstBatch;

use super::index::INDEX_EVERY;
use super::read::STEP_BYTES;
use super::walk::{Cursor, Damage, is_damage, may_be_long};

/// Within the limit, reads end at multiples of this, since neither the page cache nor a device reads less.
const PAGE_BYTES: u64 = 4 << 10;
/// Bytes that may not be needed are read ahead up to this part of the result so far, and up to [`GUESS_BYTES_MAX`].
const GUESS_DIVISOR: u64 = 8;
const GUESS_BYTES_MAX: u64 = 32 << 10;
/// A result is copied if its buffer is larger by more than this part. Callers count its memory by its length.
const SLACK_DIVISOR: usize = 8;

/// The batches that a read asks for.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    /// The first batch is the one that contains this offset, or the next one after it.
    pub from: Offset,
    /// No batch ends after this offset.
    pub to: Offset,
    pub max_bytes: usize,
    /// Whether the first batch is returned even if it exceeds `max_bytes`.
    pub first_batch: FirstBatch,
}

/// What a read has left out of the requested offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rest {
    #[default]
    Nothing,
    /// The next batch has this many bytes, and does not fit.
    TooLarge(usize),
    /// More records follow, which take another read.
    Unread,
}

/// The result of [`select`].
#[derive(Debug)]
pub struct Selected {
    /// Complete batches.
    pub bytes: Bytes,
    /// Where the next read continues.
    pub cursor: Cursor,
    /// The rest within the same file or run.
    pub rest: Rest,
}

/// Appends a range of a file to a buffer.
pub type AppendRange<'a> = &'a dyn Fn(&mut Vec<u8>, Range<u64>) -> io::Result<()>;

/// Reads the `wanted` batches from `cursor` on. The caller expects them to end within `expected_end`: everything before that
/// range is read in large steps. If damage follows, only the batches before it are returned.
///
/// # Errors
/// `InvalidData` when the first batch is damaged, or one that has to be skipped.
pub fn select(
    source: AppendRange<'_>,
    cursor: Cursor,
    expected_end: Range<u64>,
    wanted: Selection,
) -> io::Result<Selected> {
    let skipped_max = if cursor.next < wanted.from { INDEX_EVERY } else { 0 };
    let result_max = (wanted.max_bytes as u64).min(expected_end.end.saturating_sub(cursor.at));
    let capacity = skipped_max + result_max + 2 * PAGE_BYTES;
    let mut selector = Selector {
        source,
        wanted,
        expected_end,
        buffer: Vec::with_capacity(capacity.min(cursor.end.saturating_sub(cursor.at)) as usize),
        buffer_start: cursor.at,
        result_start: cursor.at,
        cursor,
    };

    match selector.run() {
        Ok(rest) => Ok(selector.finish(rest)),
        // The next read reports the error.
        Err(_) if selector.result_bytes() > 0 => Ok(selector.finish(Rest::Unread)),
        Err(e) if is_damage(&e) => {
            Err(invalid(&Damage::new(selector.cursor.at, selector.cursor.next, None, e)))
        }
        Err(e) => Err(e),
    }
}

/// The state of [`select`]. All positions are in the file: `buffer_start <= result_start <= cursor.at`.
struct Selector<'a> {
    source: AppendRange<'a>,
    wanted: Selection,
    expected_end: Range<u64>,
    buffer: Vec<u8>,
    buffer_start: u64,
    /// The result is the verified batches from here to the cursor.
    result_start: u64,
    cursor: Cursor,
}

impl Selector<'_> {
    fn result_bytes(&self) -> usize {
        (self.cursor.at - self.result_start) as usize
    }

    fn run(&mut self) -> io::Result<Rest> {
        let Selection { from, to, max_bytes, first_batch } = self.wanted;
        while self.cursor.at < self.cursor.end && self.cursor.next < to {
            let header = self.header()?;
            let size = header.size_in_bytes();
            let is_first = self.result_bytes() == 0;

            if header.next_offset() > to {
                // An empty result says that there are no such records. That must not come from a damaged header.
                if is_first {
                    self.verify(size)?;
                }
                break;
            }
            let is_skipped = header.next_offset() <= from;
            let fits =
                self.result_bytes() + size <= max_bytes || (is_first && first_batch == FirstBatch::Always);
            if !is_skipped && !fits {
                return Ok(Rest::TooLarge(size));
            }

            self.verify(size)?;
            self.cursor.at += size as u64;
            self.cursor.next = header.next_offset();
            if is_skipped {
                self.result_start = self.cursor.at;
            }
        }
        Ok(Rest::Nothing)
    }

    /// Reads the header at the cursor, and checks what the checksum does not cover: offset and length.
    fn header(&mut self) -> io::Result<BatchHeader> {
        let header = BatchHeader::parse(self.load(HEADER_LEN)?).map_err(|e| invalid(&e))?;
        let Cursor { at, next, end, end_offset, is_dense } = self.cursor;

        let is_gap = is_dense && header.base_offset > next;
        if is_gap || header.base_offset < next || header.next_offset() > end_offset {
            return Err(invalid(&format!("unexpected offset {}", header.base_offset)));
        }

        let mut read_at = |at: u64, len: usize| {
            let mut bytes = Vec::new();
            (self.source)(&mut bytes, at..at + len as u64)?;
            Ok(Bytes::from(bytes))
        };
        if !may_be_long(&mut read_at, at, header.size_in_bytes(), end) {
            return Err(invalid(&format!("unexpected length of {} bytes", header.size_in_bytes())));
        }
        Ok(header)
    }

    /// Reads the batch at the cursor, and verifies its checksum while it is in the processor's cache.
    fn verify(&mut self, size: usize) -> io::Result<()> {
        let checked = Batches::new(self.load(size)?, Crc::Check).next().transpose();
        checked.map(drop).map_err(|e| invalid(&e))
    }

    /// Returns the bytes from the cursor on: at least `len`, unless the file ends before.
    fn load(&mut self, len: usize) -> io::Result<&[u8]> {
        let needed_end = self.cursor.end.min(self.cursor.at + len as u64);
        let mut loaded_end = self.buffer_start + self.buffer.len() as u64;
        while loaded_end < needed_end {
            let useful_end = self.useful_end(needed_end);
            self.buffer.reserve((useful_end - loaded_end) as usize);

            let step_end = useful_end.min(loaded_end - loaded_end % PAGE_BYTES + STEP_BYTES as u64);
            (self.source)(&mut self.buffer, loaded_end..step_end)?;
            loaded_end = step_end;
        }
        Ok(&self.buffer[(self.cursor.at - self.buffer_start) as usize..])
    }

    /// How far it pays to read if the bytes up to `needed_end` are needed now. It includes the next header.
    fn useful_end(&self, needed_end: u64) -> u64 {
        let guess = (self.result_bytes() as u64 / GUESS_DIVISOR).min(GUESS_BYTES_MAX);
        let guessed_end = (needed_end + guess).min(self.expected_end.end).max(self.expected_end.start);
        let mut end = (guessed_end.max(needed_end) + HEADER_LEN as u64).next_multiple_of(PAGE_BYTES);

        // While batches are skipped, it is not known yet where the limit is.
        let is_skipping = self.result_start > self.buffer_start && self.result_bytes() == 0;
        if !is_skipping {
            let limit = self.result_start.saturating_add(self.wanted.max_bytes as u64);
            end = end.min(limit.max(needed_end).saturating_add(HEADER_LEN as u64));
        }
        end.min(self.cursor.end)
    }

    fn finish(self, rest: Rest) -> Selected {
        let start = (self.result_start - self.buffer_start) as usize;
        let len = self.result_bytes();
        let bytes = if self.buffer.capacity() - len > len / SLACK_DIVISOR {
            Bytes::copy_from_slice(&self.buffer[start..start + len])
        } else {
            Bytes::from(self.buffer).slice(start..start + len)
        };
        Selected { bytes, cursor: self.cursor, rest }
    }
}

fn invalid(why: &dyn ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}
