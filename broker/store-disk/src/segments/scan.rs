//! Finds the batch after a damaged length, by trying each position.
//!
//! A record may contain what looks like a batch. So a position counts only if the lengths of the batches from there on lead
//! exactly to a place where a batch is known to begin, or to the end of the file.

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc};
use chronik_logic_data::wal::format::BLOCK;

use super::walk::Cursor;

/// The most bytes that are scanned. With an index, they are little more than the damaged batch.
pub const SCAN_BYTES_MAX: u64 = 16 << 20;
/// The most plausible headers that are followed.
const CANDIDATES_MAX: usize = 256;

/// The position and offset of the first intact batch in a `gap` that begins with a damaged one. `bytes` is its content.
pub fn first_intact(bytes: &[u8], gap: &Cursor) -> Option<(u64, Offset)> {
    let plausible_at = |at: usize| {
        let header = BatchHeader::parse(&bytes[at..]).ok()?;
        let fits = header.size_in_bytes() <= bytes.len() - at;
        (fits && gap.next < header.base_offset && header.base_offset < gap.end_offset)
            .then_some((at, header.base_offset))
    };
    let is_intact =
        |at: usize| Batches::new(&bytes[at..], Crc::Check).next().is_some_and(|batch| batch.is_ok());

    let mut candidates = (1..bytes.len()).filter_map(plausible_at).take(CANDIDATES_MAX);
    let (at, offset) =
        candidates.find(|&(at, offset)| leads_to_end(&bytes[at..], offset, gap) && is_intact(at))?;
    Some((gap.at + at as u64, offset))
}

/// Whether `bytes` are batches from the offset `next` on that fill the rest of the gap.
fn leads_to_end(bytes: &[u8], mut next: Offset, gap: &Cursor) -> bool {
    let mut rest = bytes;
    for (header, range) in Batches::new(bytes, Crc::Skip).map_while(Result::ok) {
        if header.base_offset < next || gap.is_dense && header.base_offset > next {
            return false;
        }
        next = header.next_offset();
        rest = &bytes[range.end..];
    }

    // A file of unknown length may end with the zeros of a direct write.
    let is_padding =
        gap.end_offset == Offset::MAX && rest.len() < BLOCK && rest.iter().all(|byte| *byte == 0);
    let ends_in_time = if gap.is_dense { next == gap.end_offset } else { next <= gap.end_offset };
    (rest.is_empty() || is_padding) && ends_in_time
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::LeaderEpoch;
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;

    fn batch(offset: Offset, value: &[u8]) -> Vec<u8> {
        BatchBuilder::new().at(offset, LeaderEpoch(0)).record(0, None, Some(value)).build()
    }

    #[test]
    fn a_batch_within_a_record_is_not_taken_for_the_next_one() {
        let damaged = batch(0, &batch(1, b"within a record"));
        let bytes = [damaged.clone(), batch(1, b"next"), batch(2, b"last")].concat();
        for is_dense in [false, true] {
            let gap = Cursor { at: 100, next: 0, end: 100 + bytes.len() as u64, end_offset: 3, is_dense };
            assert_eq!(first_intact(&bytes, &gap), Some((100 + damaged.len() as u64, 1)));
        }
    }
}
