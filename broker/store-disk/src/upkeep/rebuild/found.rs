//! Finds out which batches of a log's damaged end are on this disk, and which offsets are missing.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::BatchHeader;
use chronik_logic_data::log::SegmentsEnd;
use chronik_logic_data::store::checkpoint::SegmentState;

use super::check_running;
use super::offsets::Offsets;
use crate::partition::Partition;
use crate::partition::replica::{DamagedLog, Files};
use crate::segments::{self, Cursor, Origin, length_of, walk_part};

/// See the module's documentation.
pub struct Found {
    /// The segments up to here stay as they are.
    pub kept: SegmentsEnd,
    /// The end of the segments, if they have the whole damaged end intact. Then they all stay.
    pub intact_end: Option<SegmentsEnd>,
    /// The kept files that are missing or too short: the offsets that they lack, by their base offsets.
    pub short_files: BTreeMap<Offset, Range<Offset>>,
    /// The offsets after `kept` for which there is no batch.
    pub missing: Offsets,
    /// By their first offsets.
    pieces: BTreeMap<Offset, Piece>,
}

/// Intact batches with consecutive offsets, one after the other in a file.
struct Piece {
    path: Arc<Path>,
    cursor: Cursor,
}

/// A part of the damaged end.
pub enum Part<'a> {
    Batch(&'a BatchHeader, &'a Bytes),
    Hole(Range<Offset>),
}

impl Found {
    /// Searches the partition's files. Blocks.
    ///
    /// # Errors
    /// If one cannot be read for another reason than damage.
    pub fn on_disk(partition: &Partition, damaged: &DamagedLog) -> io::Result<Found> {
        if damaged.loss.is_accepted {
            partition.rebuilding().restore_lengths()?;
        }
        let files = partition.rebuilding().files();
        let mut found = Found::before_damaged_end(damaged, &files)?;

        let kept = found.kept;
        for (state, path) in files.listed.iter().filter(|(state, _)| state.end_offset > kept.offset) {
            let mut part = segments::Part::listed(path, state);
            if state.base_offset < kept.offset {
                part.cursor = Cursor { at: kept.bytes, next: kept.offset, ..part.cursor };
            }
            found.search_listed(partition, damaged, &part)?;
        }

        if found.missing.is_empty() {
            let last = files.listed.last().map(|(state, _)| state);
            found.intact_end = last.map(|state| SegmentsEnd { offset: state.end_offset, bytes: state.bytes });
        }

        // Deleted records are needed only for the state of their producers.
        found.missing.remove(0..damaged.log_start.min(damaged.loss.producers.end_offset()));
        for part in files.others {
            // A directory that cannot be read matters only if it may have what is missing.
            if !found.missing.is_empty() {
                found.search_other(partition, damaged, &part?)?;
            }
        }
        Ok(found)
    }

    /// Decides which files are kept, and checks their lengths.
    fn before_damaged_end(damaged: &DamagedLog, files: &Files) -> io::Result<Found> {
        let intact = damaged.loss.intact;
        let states: Vec<SegmentState> = files.listed.iter().map(|(state, _)| state.clone()).collect();
        let mut found = Found {
            kept: intact,
            intact_end: None,
            short_files: BTreeMap::new(),
            missing: Offsets::default(),
            pieces: BTreeMap::new(),
        };

        for (state, path) in files.listed.iter().filter(|(state, _)| state.base_offset < intact.offset) {
            if state.end_offset > intact.offset {
                // The damaged end begins in this file. If it lacks earlier batches too, it is rebuilt as a whole.
                if length_of(path)? < intact.bytes {
                    found.kept = SegmentState::end_before(&states, state.base_offset);
                }
            } else if length_of(path)? < state.bytes {
                found.short_files.insert(state.base_offset, intact_end_of(state, path)?..state.end_offset);
            }
        }

        for hole in &damaged.loss.holes {
            found.missing.insert(hole.offsets.clone());
        }
        Ok(found)
    }

    /// Takes the intact batches of a segment. The offsets of all others are missing.
    fn search_listed(
        &mut self,
        partition: &Partition,
        damaged: &DamagedLog,
        part: &segments::Part,
    ) -> io::Result<()> {
        let damage = part.search(&(0..Offset::MAX), &damaged.loss.run_starts, &mut |at, header, _| {
            if has_recorded_epoch(damaged, header) {
                self.add(&part.path, at, header);
            } else {
                self.missing.insert(header.base_offset..header.next_offset());
            }
            check_running(partition).map(|()| true)
        })?;
        for part in damage {
            self.missing.insert(part.from_offset..part.to_offset);
        }
        Ok(())
    }

    /// Takes the missing batches from a part of a file that does not belong to the log.
    pub fn search_other(
        &mut self,
        partition: &Partition,
        damaged: &DamagedLog,
        part: &segments::Part,
    ) -> io::Result<()> {
        let span = self.missing.ranges().reduce(|first, last| first.start..last.end).unwrap_or_default();
        let searched = part.search(&span, &damaged.loss.run_starts, &mut |at, header, _| {
            // Nothing vouches for an unlisted or kept segment, so it is checked like another replica.
            let is_same = match part.origin {
                Origin::Listed | Origin::Saved => has_recorded_epoch(damaged, header),
                Origin::Unlisted | Origin::Kept => is_lost_batch(damaged, header),
            };
            if is_same && self.missing.contains(&(header.base_offset..header.next_offset())) {
                self.add(&part.path, at, header);
            }
            check_running(partition).map(|()| true)
        });
        searched.map(drop)
    }

    /// Whether the rebuilt log lacks a batch of the partition's files.
    pub fn lacks(&self, damaged: &DamagedLog, header: &BatchHeader) -> bool {
        let is_in_hole = self.missing.contains(&(header.base_offset..header.base_offset + 1));
        is_in_hole || header.next_offset() > damaged.log_end || !has_recorded_epoch(damaged, header)
    }

    fn add(&mut self, path: &Arc<Path>, at: u64, header: &BatchHeader) {
        let (first, end_offset) = (header.base_offset, header.next_offset());
        let end = at + header.size_in_bytes() as u64;
        self.missing.remove(first..end_offset);

        match self.pieces.range_mut(..first).next_back() {
            Some((_, Piece { path: last_path, cursor }))
                if Arc::ptr_eq(last_path, path) && (cursor.end, cursor.end_offset) == (at, first) =>
            {
                *cursor = Cursor { end, end_offset, ..*cursor };
            }
            _ => {
                let cursor = Cursor { at, next: first, end, end_offset, is_dense: true };
                self.pieces.insert(first, Piece { path: path.clone(), cursor });
            }
        }
    }

    /// The first offset of the damaged end; `None` if that is empty.
    pub fn first_offset(&self) -> Option<Offset> {
        let first_missing = self.missing.ranges().next().map(|hole| hole.start);
        self.pieces.keys().next().copied().into_iter().chain(first_missing).min()
    }

    /// Reads the damaged end in the order of its offsets. Blocks.
    pub fn read(&self, each: &mut dyn FnMut(Part<'_>) -> io::Result<()>) -> io::Result<()> {
        let mut holes = self.missing.ranges().peekable();
        for (first, Piece { path, cursor }) in &self.pieces {
            while let Some(hole) = holes.next_if(|hole| hole.start < *first) {
                each(Part::Hole(hole))?;
            }
            let damage = walk_part(path, *cursor, &mut |_, header, batch| {
                each(Part::Batch(header, batch)).map(|()| true)
            })?;
            if let Some(damage) = damage {
                return Err(damage.in_file(path));
            }
        }

        for hole in holes {
            each(Part::Hole(hole))?;
        }
        Ok(())
    }
}

/// Whether a batch of unknown origin is one that the log has lost: it has the same offsets and leader epoch (invariant 6), and
/// all its records.
pub fn is_lost_batch(damaged: &DamagedLog, header: &BatchHeader) -> bool {
    damaged.loss.knows_epoch_at(header.base_offset) && has_recorded_epoch(damaged, header) && is_whole(header)
}

/// Whether compaction has removed none of its records.
pub fn is_whole(header: &BatchHeader) -> bool {
    header.next_offset() - header.base_offset == i64::from(header.record_count)
}

/// False for a batch that is left from another leader's attempt. True if the log has lost the epoch of that offset.
fn has_recorded_epoch(damaged: &DamagedLog, header: &BatchHeader) -> bool {
    let recorded = damaged.epochs.epoch_for(header.base_offset);
    !damaged.loss.knows_epoch_at(header.base_offset)
        || recorded.is_none_or(|epoch| epoch == header.leader_epoch)
}

/// The offset after the batches at the start of a segment that is too short.
fn intact_end_of(state: &SegmentState, path: &Path) -> io::Result<Offset> {
    let mut end = state.base_offset;
    let left = Cursor { end: length_of(path)?, ..Cursor::of(state) };
    if left.end > 0 {
        walk_part(path, left, &mut |_, header, _| {
            end = header.next_offset();
            io::Result::Ok(true)
        })?;
    }
    Ok(end)
}
