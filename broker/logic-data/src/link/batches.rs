//! Decides which of the batches from a source continue a copy of its log.

use bytes::{Bytes, BytesMut};
use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_base_protocol::record_batch::{
    BatchError, BatchHeader, Batches, Crc, NO_TIMESTAMP, empty_batch, patch_base,
};
use thiserror::Error;

/// Why fetched batches are not copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Mismatch {
    #[error("the source has other records at offset {0} than the copy")]
    Differs(Offset),
    #[error("the records from offset {0} on have message format v{1}, and Chronik stores only v2")]
    OldFormat(Offset, i8),
    #[error("the source has sent a damaged batch at or after offset {0}")]
    Damaged(Offset),
}

/// The result of [`new_batches`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewBatches {
    /// Whole batches with valid checksums.
    pub bytes: Bytes,
    /// The headers of the first and the last of them.
    pub ends: Option<[BatchHeader; 2]>,
    /// Whether the source was seen to have the copy's last batch, or to have compacted it away.
    pub is_verified: bool,
    /// Whether compaction has removed records among them, or directly before them.
    pub is_compacted: bool,
}

/// Selects the batches that follow a copy which ends at `end` with the batch `last`. For the comparison with `last`,
/// the fetch must have started before `end`.
///
/// # Errors
/// See [`Mismatch`]. Valid batches before the error are returned first.
pub fn new_batches(fetched: &Bytes, end: Offset, last: Option<&BatchHeader>) -> Result<NewBatches, Mismatch> {
    let mut new = NewBatches::default();
    let mut next = end;
    let mut from = 0;
    for batch in Batches::new(fetched, Crc::Check) {
        let (header, range) = match batch {
            Ok((header, range)) if is_plausible(&header) => (header, range),
            // A response may end within a batch.
            Err(BatchError::Truncated { .. }) => break,
            // The next fetch begins with this batch, and reports it.
            _ if new.ends.is_some() => break,
            Err(BatchError::OldMagic(magic)) => return Err(Mismatch::OldFormat(end, magic)),
            _ => return Err(Mismatch::Damaged(end)),
        };

        if header.base_offset >= next {
            new.is_compacted |= header.base_offset > next || header.record_count <= header.last_offset_delta;
            new.ends = Some([new.ends.map_or(header, |[first, _]| first), header]);
            new.bytes = fetched.slice(from..range.end);
            next = header.next_offset();
        } else if new.ends.is_some() {
            break;
        } else if header.next_offset() > end && last.is_some_and(is_placeholder) {
            // Another replica of the source has compacted this batch away, and the copy has a placeholder for its first offset.
            let rest = empty_batch(header.last_offset(), header.leader_epoch);
            return new_batches(&rest.into(), end, None);
        } else if header.next_offset() > end || last.is_some_and(|last| differ(last, &header)) {
            return Err(Mismatch::Differs(header.base_offset));
        } else {
            // The copy has this batch already.
            from = range.end;
        }
        new.is_verified |= header.next_offset() >= end;
    }
    Ok(new)
}

fn is_plausible(header: &BatchHeader) -> bool {
    header.base_offset >= 0
        && header.next_offset() < Offset::MAX
        && (0..=i64::from(header.last_offset_delta) + 1).contains(&header.record_count.into())
}

/// Whether this is an [`empty_batch`].
pub(super) fn is_placeholder(header: &BatchHeader) -> bool {
    header.record_count == 0 && header.last_offset_delta == 0 && !header.has_producer()
}

/// Whether the link has written this marker ([`super::with_aborts`]). The source has another batch at its offset, or none.
fn is_added_abort(header: &BatchHeader) -> bool {
    header.is_control() && header.max_timestamp == NO_TIMESTAMP
}

/// Whether two batches overlap without being the same. Compaction may have rewritten either.
fn differ(one: &BatchHeader, other: &BatchHeader) -> bool {
    let identity = |it: &BatchHeader| {
        (it.base_offset, it.last_offset_delta, it.producer_id, it.producer_epoch, it.base_sequence)
    };
    other.next_offset() > one.base_offset
        && !is_placeholder(one)
        && !is_added_abort(one)
        && !is_placeholder(other)
        && (identity(one) != identity(other)
            || one.is_unchanged() && other.is_unchanged() && one.crc != other.crc)
}

/// A copy of whole batches with this leader epoch, which their checksums do not cover.
pub fn with_epoch(batches: &[u8], epoch: LeaderEpoch) -> Bytes {
    let mut copy = BytesMut::from(batches);
    for (header, range) in Batches::new(batches, Crc::Skip).flatten() {
        // The header was just parsed, so it is complete.
        let _ = patch_base(&mut copy[range], header.base_offset, epoch);
    }
    copy.freeze()
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::record_batch::{BatchBuilder, BatchRewriter};

    use super::*;

    fn batch(offset: Offset, values: &[&str]) -> Vec<u8> {
        let empty = BatchBuilder::new().at(offset, LeaderEpoch(3));
        values.iter().fold(empty, |batch, value| batch.record(1, None, Some(value.as_bytes()))).build()
    }

    fn after(last: &[u8], fetched: &[&[u8]]) -> Result<NewBatches, Mismatch> {
        let last = BatchHeader::parse(last).unwrap();
        new_batches(&fetched.concat().into(), last.next_offset(), Some(&last))
    }

    #[test]
    fn the_last_batch_is_compared_and_skipped() {
        let (last, next) = (batch(4, &["a", "b"]), batch(6, &["c"]));
        let new = after(&last, &[&last, &next, &batch(7, &["cut"])[..30]]).unwrap();
        assert_eq!((&new.bytes[..], new.is_verified, new.is_compacted), (&next[..], true, false));
        assert!(after(&last, &[&last]).unwrap().is_verified);
        assert!(!after(&last, &[]).unwrap().is_verified);
    }

    #[test]
    fn other_records_at_the_same_offsets_are_a_difference() {
        let last = batch(4, &["a", "b"]);
        for other in [batch(4, &["a", "x"]), batch(5, &["b"]), batch(4, &["a"]), batch(5, &["b", "c"])] {
            assert!(matches!(after(&last, &[&other]), Err(Mismatch::Differs(_))));
        }
    }

    #[test]
    fn what_compaction_has_removed_is_no_difference() {
        let last = batch(4, &["a", "b"]);
        let emptied = BatchRewriter::new(&BatchHeader::parse(&last).unwrap(), None).finish(&[]);
        assert!(after(&last, &[&emptied]).unwrap().is_verified);
        assert!(after(&emptied, &[&last]).unwrap().is_verified);
        let new = after(&last, &[&batch(9, &["c"])]).unwrap();
        assert!(new.is_verified && new.is_compacted);
        let new = after(&empty_batch(4, LeaderEpoch(0)), &[&last]).unwrap();
        assert_eq!(new.bytes, empty_batch(5, LeaderEpoch(3)));
    }

    #[test]
    fn damage_and_old_formats_are_named_when_they_are_next() {
        let (last, next) = (batch(0, &["a"]), batch(1, &["b"]));
        let (mut damaged, mut old) = (next.clone(), next.clone());
        *damaged.last_mut().unwrap() ^= 1;
        old[16] = 1;
        assert_eq!(after(&last, &[&damaged]), Err(Mismatch::Damaged(1)));
        assert_eq!(after(&last, &[&old]), Err(Mismatch::OldFormat(1, 1)));
        assert_eq!(after(&last, &[&next, &old]).unwrap().bytes, next);
    }
}
