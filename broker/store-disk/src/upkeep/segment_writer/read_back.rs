//! Reads records back from the write-ahead log that have left the memory before they reached a segment.
//!
//! A run may be a single record, and the next run of its partition is megabytes away. Reading each alone would make a writer that
//! is behind ever slower. So a range of the log is read once, in large pieces, for all partitions.

use std::time::Instant;

use bytes::Bytes;
use chronik_base_protocol::ids::WalPosition;
use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::log::WalSpan;

use crate::partition::disk::Disk;

/// A flush of the log may have to wait for a whole piece.
const PIECE_BYTES: u64 = 1 << 20;
/// Reading over a gap of up to this size is cheaper than another operation.
const GAP_BYTES_MAX: u64 = 64 << 10;

/// The runs in one range of the log that were not in memory.
#[derive(Default)]
pub struct ReadBack {
    /// In the order of their positions.
    pieces: Vec<(WalPosition, Bytes)>,
    /// The end of the last run. Later ones belong to the next range.
    end: WalPosition,
}

impl ReadBack {
    /// Reads these runs, in any order.
    pub fn read(disk: &Disk, mut spans: Vec<WalSpan>, pressure: Pressure) -> ReadBack {
        spans.sort_unstable_by_key(|span| span.position);

        let mut read_back = ReadBack::default();
        for piece in join(&spans, |one, other| disk.wal.are_in_one_file(one, other)) {
            let started = Instant::now();
            // After an error, each run is read alone, so that only the partitions with damaged runs fail.
            if let Ok(Some(bytes)) = disk.wal.read(piece.position, piece.len as usize) {
                read_back.pieces.push((piece.position, bytes));
            }
            read_back.end = WalPosition(end_of(piece));
            disk.metrics.saturation.read_back_bytes.inc_by(u64::from(piece.len));
            disk.wal.pacer().rest(started, pressure);
        }
        read_back
    }

    /// Whether a run at this position is in this range, or before it.
    pub fn reaches(&self, position: WalPosition) -> bool {
        position < self.end
    }

    /// Whether anything was read, and a run at this position belongs to a later range.
    pub fn ends_before(&self, position: WalPosition) -> bool {
        !self.pieces.is_empty() && !self.reaches(position)
    }

    /// The bytes of a run, if they were read. Their checksums are not verified.
    pub fn get(&self, span: WalSpan) -> Option<Bytes> {
        let before = self.pieces.partition_point(|(position, _)| *position <= span.position);
        let (position, bytes) = self.pieces[..before].last()?;
        let from = (span.position.0 - position.0) as usize;
        let to = from + span.len as usize;
        (to <= bytes.len()).then(|| bytes.slice(from..to))
    }
}

fn end_of(span: WalSpan) -> u64 {
    span.position.0 + u64::from(span.len)
}

/// Joins runs that are close to each other into pieces. The runs must be in the order of their positions.
fn join(spans: &[WalSpan], are_in_one_file: impl Fn(WalPosition, WalPosition) -> bool) -> Vec<WalSpan> {
    let mut pieces: Vec<WalSpan> = Vec::new();
    for span in spans {
        let continues = |piece: &&mut WalSpan| {
            span.position.0 <= end_of(**piece) + GAP_BYTES_MAX
                && end_of(*span) - piece.position.0 <= PIECE_BYTES
                && are_in_one_file(piece.position, span.position)
        };
        match pieces.last_mut().filter(continues) {
            Some(piece) => piece.len = (end_of(*span) - piece.position.0) as u32,
            None => pieces.push(*span),
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(position: u64, len: u32) -> WalSpan {
        WalSpan { position: WalPosition(position), len }
    }

    #[test]
    fn pieces_end_at_their_size_at_a_large_gap_and_with_a_file() {
        let in_one_file = |one: WalPosition, other: WalPosition| one.0 >> 22 == other.0 >> 22;
        let records: Vec<WalSpan> = (0..512).map(|group| span(group * 4096, 300)).collect();
        let piece_bytes = 255 * 4096 + 300;
        assert_eq!(join(&records, in_one_file), [span(0, piece_bytes), span(1 << 20, piece_bytes)]);

        let apart = [span(0, 300), span(100_000, 3 << 20), span((4 << 20) - 300, 300), span(4 << 20, 300)];
        assert_eq!(join(&apart, in_one_file), apart);
    }
}
