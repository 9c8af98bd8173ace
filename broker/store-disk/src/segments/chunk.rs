//! The batches of one append to a segment.

use std::fs::File;
use std::io::{self, IoSlice, Seek, SeekFrom, Write};

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc, latest_timestamp};

/// Complete batches, to be appended together.
#[derive(Clone, Copy, Debug)]
pub struct Chunk<'a> {
    /// Each has one or more whole batches.
    pub pieces: &'a [Bytes],
    pub first: Offset,
    /// The offset after the last record.
    pub next: Offset,
    pub now_ms: i64,
}

impl Chunk<'_> {
    pub(super) fn bytes(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.len() as u64).sum()
    }

    /// The header and the latest timestamp of each batch.
    pub(super) fn batches(&self) -> Vec<(BatchHeader, i64)> {
        let mut batches = Vec::new();
        for piece in self.pieces {
            for (header, range) in Batches::new(piece, Crc::Skip).flatten() {
                batches.push((header, latest_timestamp(&header, &piece[range])));
            }
        }
        batches
    }

    /// Writes the pieces from `at` on, without joining them first. Moves the file's position.
    pub(super) fn write_to(&self, mut file: &File, at: u64) -> io::Result<()> {
        let mut slices: Vec<IoSlice<'_>> = self.pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        let mut unwritten = &mut slices[..];

        file.seek(SeekFrom::Start(at))?;
        while !unwritten.is_empty() {
            match file.write_vectored(unwritten) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => IoSlice::advance_slices(&mut unwritten, written),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }
}
