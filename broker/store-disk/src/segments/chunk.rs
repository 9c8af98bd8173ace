//! The batches of one append to a segment.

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

pub(super) fn bytes_in(pieces: &[Bytes]) -> u64 {
    pieces.iter().map(|piece| piece.len() as u64).sum()
}

impl Chunk<'_> {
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
}
