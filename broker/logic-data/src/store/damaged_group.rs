//! Finds the intact batches of a damaged commit group, so that damage costs only the batches that have it.
//!
//! The group must be known to have been durable, and one of its directories must be intact. A batch's own checksum is not
//! enough: it does not cover the batch's *frame* (base offset, length and leader epoch), and a reused file still has the
//! batches of an earlier generation. So a batch also needs one of two proofs:
//!
//! - The payload's checksum is right if each damaged batch counts with the checksum that its header states. Then all frames
//!   are as they were written, and so are the bodies that have no checksum of their own.
//! - The batch has its item's epoch, and continues the item's offsets and bytes from the start or from the end of the run.

use std::ops::Range;

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, CRC_COVERS_FROM, Crc};

use super::bypass_item::BypassItem;
use crate::simulated_bug;
use crate::wal::format::{EntryKind, Item};
use crate::wal::recovery::Remains;

/// An item of a damaged group, or some consecutive batches of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// It has the part's offsets and bytes. `records` remains that of the whole item.
    pub item: Item,
    pub is_intact: bool,
}

/// Divides the items of a damaged group into intact and lost parts, in their order.
pub fn divide(items: &[Item], remains: &Remains) -> Vec<Part> {
    let bodies: Vec<Body<'_>> = items.iter().map(|item| Body::of(item, remains)).collect();
    simulated_bug!(DamageLosesWholeGroup => return bodies.iter().flat_map(|body| body.parts(&[])).collect());

    if checksum_as_written(&bodies) == Some(remains.payload_crc) {
        return bodies.iter().flat_map(|body| body.parts(&body.intact_by_checksums())).collect();
    }

    // The damage is in the bodies that are in the worst state. If those do not show where, nothing in them counts.
    let states: Vec<State> = bodies.iter().map(Body::state).collect();
    let worst = states.iter().copied().max();
    let mut parts = Vec::new();
    for (body, state) in bodies.iter().zip(states) {
        let hides_damage = state != State::Damaged && Some(state) == worst;
        let intact = if hides_damage { Vec::new() } else { body.intact_from_both_ends() };
        parts.extend(body.parts(&intact));
    }
    parts
}

/// Where the intact batches at the end of a damaged `run` begin: their first offset, and their position in the run.
pub(super) fn intact_end_of(item: &Item, run: &[u8]) -> Option<(Offset, usize)> {
    let body = Body { item, bytes: run, len: run.len(), unusable: &[] };
    let end = body.intact_end(&body.intact_start())?;
    Some((end.offsets.start, end.bytes.start))
}

/// The checksum that the payload had if only the records of its batches are damaged. `None` if more than that is.
fn checksum_as_written(bodies: &[Body<'_>]) -> Option<u32> {
    let mut crc = 0;
    for body in bodies {
        if body.bytes.len() < body.len {
            return None;
        }
        if body.item.kind != EntryKind::Append {
            crc = crc32c::crc32c_append(crc, body.bytes);
            continue;
        }

        for found in Batches::new(body.bytes, Crc::Skip) {
            let (header, range) = found.ok()?;
            let (frame, covered) = body.bytes[range].split_at(CRC_COVERS_FROM);
            crc = crc32c::crc32c_append(crc, frame);
            // Combining checksums is slow, so it is only done for damaged batches.
            crc = if crc32c::crc32c(covered) == header.crc {
                crc32c::crc32c_append(crc, covered)
            } else {
                crc32c::crc32c_combine(crc, header.crc, covered.len())
            };
        }
    }
    Some(crc)
}

/// What a body shows by itself, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// Every byte passes a check. Only the batches of an earlier generation could do so and be wrong.
    Verified,
    /// Nothing is visibly wrong, but some bytes have no check: the offsets after a gap, or the item of a bypassed run.
    Plausible,
    Damaged,
}

/// Intact batches that follow each other in a body.
#[derive(Clone, Debug)]
struct Stretch {
    bytes: Range<usize>,
    offsets: Range<Offset>,
}

/// What is left of an item's body.
struct Body<'a> {
    item: &'a Item,
    bytes: &'a [u8],
    /// The length that it should have.
    len: usize,
    /// See [`Remains::unusable`].
    unusable: &'a [Range<usize>],
}

impl<'a> Body<'a> {
    fn of(item: &'a Item, remains: &'a Remains) -> Body<'a> {
        Body { item, bytes: remains.body(item), len: item.body_len as usize, unusable: &remains.unusable }
    }

    fn end_offset(&self) -> Offset {
        self.item.last.saturating_add(1)
    }

    fn whole(&self) -> Stretch {
        Stretch { bytes: 0..self.len, offsets: self.item.first..self.end_offset() }
    }

    /// Whether compaction has removed records of the run. A follower gets such runs, and they may have gaps between batches.
    fn is_compacted(&self) -> bool {
        self.end_offset().saturating_sub(self.item.first) != i64::from(self.item.records)
    }

    fn is_usable(&self, bytes: &Range<usize>) -> bool {
        let at = self.item.body_at as usize;
        !self.unusable.iter().any(|block| block.start < at + bytes.end && at + bytes.start < block.end)
    }

    fn header_at(&self, at: usize) -> Option<BatchHeader> {
        BatchHeader::parse(self.bytes.get(at..)?).ok()
    }

    /// The batch at `at`, if it can be one of this item and its checksum is right.
    fn batch_at(&self, at: usize) -> Option<Stretch> {
        let header = self.header_at(at).filter(|header| header.leader_epoch == self.item.leader_epoch)?;
        let bytes = at..at + header.size_in_bytes();
        let offsets = header.base_offset..header.next_offset();

        let is_within = self.item.first <= offsets.start && offsets.end <= self.end_offset();
        let ends_agree = (bytes.end == self.len) == (offsets.end == self.end_offset());
        if !is_within || !ends_agree || !self.is_usable(&bytes) {
            return None;
        }
        Batches::new(&self.bytes[at..], Crc::Check).next()?.ok()?;
        Some(Stretch { bytes, offsets })
    }

    /// Extends a stretch by the batches that continue its bytes and its offsets.
    fn continued(&self, mut stretch: Stretch) -> Stretch {
        while let Some(batch) = self.batch_at(stretch.bytes.end)
            && batch.offsets.start == stretch.offsets.end
        {
            stretch.bytes.end = batch.bytes.end;
            stretch.offsets.end = batch.offsets.end;
        }
        stretch
    }

    /// The batches that continue the run from its start. There may be none.
    fn intact_start(&self) -> Stretch {
        self.continued(Stretch { bytes: 0..0, offsets: self.item.first..self.item.first })
    }

    /// The batches after `start` that continue the run up to its end. The search goes forward and skips what it recognises, because
    /// a record may contain what looks like a batch.
    fn intact_end(&self, start: &Stretch) -> Option<Stretch> {
        let mut at = self.end_of_batch_after(start).unwrap_or(start.bytes.end);
        while at < self.bytes.len() {
            let Some(batch) = self.batch_at(at) else {
                at += 1;
                continue;
            };
            let stretch = self.continued(batch);
            if stretch.bytes.end == self.len && stretch.offsets.start > start.offsets.end {
                return Some(stretch);
            }
            at = stretch.bytes.end;
        }
        None
    }

    /// Where the damaged batch after `start` ends, if its length and its offsets agree with what follows it.
    fn end_of_batch_after(&self, start: &Stretch) -> Option<usize> {
        let header = self.header_at(start.bytes.end)?;
        let end = start.bytes.end + header.size_in_bytes();
        let next_offset = if end == self.len { self.end_offset() } else { self.header_at(end)?.base_offset };
        let as_written = BatchHeader { base_offset: start.offsets.end, ..header };
        (as_written.next_offset() == next_offset).then_some(end)
    }

    fn state(&self) -> State {
        let is_readable = self.bytes.len() == self.len && self.is_usable(&(0..self.len));
        let is_of_item = |(header, _): (BatchHeader, _)| header.leader_epoch == self.item.leader_epoch;
        let has_right_batches =
            || Batches::new(self.bytes, Crc::Check).all(|batch| batch.is_ok_and(is_of_item));
        match self.item.kind {
            _ if self.len == 0 => State::Verified,
            _ if !is_readable => State::Damaged,
            EntryKind::Append if self.intact_start().bytes.end == self.len => State::Verified,
            EntryKind::Append if self.is_compacted() && has_right_batches() => State::Plausible,
            EntryKind::SegmentAppend if BypassItem::decode(self.bytes).is_ok() => State::Plausible,
            _ => State::Damaged,
        }
    }

    /// What counts by the first of the module's proofs.
    fn intact_by_checksums(&self) -> Vec<Stretch> {
        if self.item.kind != EntryKind::Append {
            return vec![self.whole()];
        }

        let mut stretches: Vec<Stretch> = Vec::new();
        let starts = Batches::new(self.bytes, Crc::Skip).flatten().map(|(_, range)| range.start);
        for batch in starts.filter_map(|at| self.batch_at(at)) {
            match stretches.last_mut() {
                Some(last) if last.bytes.end == batch.bytes.start => {
                    last.bytes.end = batch.bytes.end;
                    last.offsets.end = batch.offsets.end;
                }
                _ => stretches.push(batch),
            }
        }
        stretches
    }

    /// What counts by the second proof.
    fn intact_from_both_ends(&self) -> Vec<Stretch> {
        if self.item.kind != EntryKind::Append {
            return if self.state() == State::Damaged { Vec::new() } else { vec![self.whole()] };
        }

        let start = self.intact_start();
        match self.intact_end(&start) {
            // Only a gap is between them.
            Some(end) if end.bytes.start == start.bytes.end && self.is_compacted() => vec![self.whole()],
            end => [start].into_iter().chain(end).filter(|stretch| !stretch.bytes.is_empty()).collect(),
        }
    }

    /// Divides the item into the `intact` stretches, and what is between them.
    fn parts(&self, intact: &[Stretch]) -> Vec<Part> {
        // The directory says all about an event, such as a new start of the log.
        if self.len == 0 && !self.item.kind.adds_records() {
            return vec![Part { item: *self.item, is_intact: true }];
        }

        let mut parts = Vec::new();
        let mut rest = self.whole();
        for Stretch { bytes, offsets } in intact.iter().cloned() {
            // Offsets that compaction has removed before the first batch belong to that batch's part.
            let first = if bytes.start == 0 && self.is_compacted() { self.item.first } else { offsets.start };
            if rest.offsets.start < first {
                let lost = self.item_of(rest.bytes.start..bytes.start, rest.offsets.start..first);
                parts.push(Part { item: lost, is_intact: false });
            }
            rest.bytes.start = bytes.end;
            rest.offsets.start = offsets.end;
            parts.push(Part { item: self.item_of(bytes, first..offsets.end), is_intact: true });
        }

        if !rest.offsets.is_empty() {
            parts.push(Part { item: self.item_of(rest.bytes, rest.offsets), is_intact: false });
        }
        parts
    }

    fn item_of(&self, bytes: Range<usize>, offsets: Range<Offset>) -> Item {
        Item {
            first: offsets.start,
            last: offsets.end - 1,
            body_at: self.item.body_at + bytes.start as u32,
            body_len: bytes.len() as u32,
            ..*self.item
        }
    }
}
