//! Iterates over consecutive batches.

use std::ops::Range;

use super::check::check_crc;
use super::error::BatchError;
use super::header::BatchHeader;
use crate::ids::Offset;

/// Whether to verify each batch's checksum. Not necessary for bytes that another checksum has covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crc {
    Check,
    Skip,
}

/// Yields each batch's header and its range in `bytes`. For each header, `base_offset <= last_offset() < next_offset()`.
///
/// Ends after the first error. `Truncated` is an incomplete last batch, with which a fetch response or a file may
/// end; any other error is damage. [`Batches::position`] is then the end of the last complete batch.
#[derive(Clone, Debug)]
pub struct Batches<'a> {
    bytes: &'a [u8],
    crc: Crc,
    position: usize,
    ended: bool,
}

impl<'a> Batches<'a> {
    pub fn new(bytes: &'a [u8], crc: Crc) -> Batches<'a> {
        Batches { bytes, crc, position: 0, ended: false }
    }

    /// The size of the complete batches so far.
    pub fn position(&self) -> usize {
        self.position
    }

    fn read(&self, rest: &[u8]) -> Result<(BatchHeader, Range<usize>), BatchError> {
        let header = BatchHeader::parse(rest)?;
        let want = header.size_in_bytes();
        if rest.len() < want {
            return Err(BatchError::Truncated { have: rest.len(), want });
        }
        if self.crc == Crc::Check {
            check_crc(&header, rest)?;
        }

        // A valid checksum does not rule this out, and a log would end before the batch, or beyond the last offset.
        let BatchHeader { base_offset, last_offset_delta, .. } = header;
        if last_offset_delta < 0 || header.last_offset() == Offset::MAX {
            return Err(BatchError::Offsets { base_offset, last_offset_delta });
        }
        Ok((header, self.position..self.position + want))
    }
}

impl Iterator for Batches<'_> {
    type Item = Result<(BatchHeader, Range<usize>), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = self.bytes.get(self.position..).filter(|rest| !self.ended && !rest.is_empty())?;
        let batch = self.read(rest);
        match &batch {
            Ok((_, range)) => self.position = range.end,
            Err(_) => self.ended = true,
        }
        Some(batch)
    }
}
