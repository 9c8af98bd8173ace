//! The batches of one append to a segment.

use std::ops::Range;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc, latest_timestamp};
use chronik_logic_data::log::{FirstBatch, trim_run};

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

/// A batch of a [`Chunk`].
pub(super) struct Batch {
    pub header: BatchHeader,
    pub latest_timestamp: i64,
    pub bytes: u64,
}

impl Chunk<'_> {
    pub(super) fn batches(&self) -> Vec<Batch> {
        let mut batches = Vec::new();
        for piece in self.pieces {
            for (header, range) in Batches::new(piece, Crc::Skip).flatten() {
                let bytes = range.len() as u64;
                batches.push(Batch {
                    latest_timestamp: latest_timestamp(&header, &piece[range]),
                    header,
                    bytes,
                });
            }
        }
        batches
    }

    /// The pieces with the batches of these offsets, which must begin and end between batches.
    pub(super) fn pieces_of(&self, offsets: Range<Offset>) -> Vec<Bytes> {
        let trim = |piece| trim_run(piece, offsets.start, usize::MAX, FirstBatch::Always, offsets.end);
        self.pieces.iter().map(trim).filter(|piece| !piece.is_empty()).collect()
    }
}
