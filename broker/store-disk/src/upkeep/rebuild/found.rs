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
use crate::segments::{Cursor, Loose, named, verify_part, walk_part};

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
        let files = partition.rebuilding().files()?;
        let mut found = Found::before_damaged_end(damaged, &files)?;

        let kept = found.kept;
        for (state, path) in files.listed.iter().filter(|(state, _)| state.end_offset > kept.offset) {
            let mut cursor = Cursor::of(state);
            if state.base_offset < kept.offset {
                cursor = Cursor { at: kept.bytes, next: kept.offset, ..cursor };
            }
            for part in split_at(cursor, &damaged.loss.run_starts) {
                found.search_listed(partition, damaged, path, part)?;
            }
        }

        if found.missing.is_empty() {
            let last = files.listed.last().map(|(state, _)| state);
            found.intact_end = last.map(|state| SegmentsEnd { offset: state.end_offset, bytes: state.bytes });
        }

        // Deleted records are needed only for the state of their producers.
        found.missing.remove(0..damaged.log_start.min(damaged.loss.producers.end_offset()));
        for (path, kind) in &files.loose {
            found.search_loose(partition, damaged, path, 0, *kind)?;
        }
        // A run whose item is lost lies after the listed length of its file.
        for (state, path) in files.listed.iter().filter(|(state, _)| state.end_offset >= kept.offset) {
            found.search_loose(partition, damaged, path, state.bytes, Loose::Unlisted)?;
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
        path: &Path,
        part: Cursor,
    ) -> io::Result<()> {
        let path: Arc<Path> = path.into();
        let damaged_offsets = each_intact(partition, &path, part, &mut |at, header, _| {
            if has_recorded_epoch(damaged, header) {
                self.add(&path, at, header);
            } else {
                self.missing.insert(header.base_offset..header.next_offset());
            }
        })?;
        for offsets in damaged_offsets {
            self.missing.insert(offsets);
        }
        Ok(())
    }

    /// Takes the missing batches that a file has from the position `from` on.
    pub fn search_loose(
        &mut self,
        partition: &Partition,
        damaged: &DamagedLog,
        path: &Path,
        from: u64,
        kind: Loose,
    ) -> io::Result<()> {
        let end = length_of(path)?;
        if self.missing.is_empty() || from >= end {
            return Ok(());
        }

        let path: Arc<Path> = path.into();
        let part = Cursor { at: from, next: 0, end, end_offset: Offset::MAX, is_dense: false };
        let searched = each_intact(partition, &path, part, &mut |at, header, _| {
            // Nothing vouches for an unlisted segment, so it is checked like another replica.
            let is_same = match kind {
                Loose::Replayed | Loose::Fetched => has_recorded_epoch(damaged, header),
                Loose::Unlisted => is_lost_batch(damaged, header),
            };
            if is_same && self.missing.contains(&(header.base_offset..header.next_offset())) {
                self.add(&path, at, header);
            }
        });
        searched.map(drop)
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

/// The parts of a segment between those of the `starts` that lie within it.
pub fn split_at(whole: Cursor, starts: &[SegmentsEnd]) -> Vec<Cursor> {
    let mut parts = Vec::new();
    let mut rest = whole;
    for start in starts {
        if (rest.next + 1..rest.end_offset).contains(&start.offset)
            && (rest.at + 1..rest.end).contains(&start.bytes)
        {
            parts.push(Cursor { end: start.bytes, end_offset: start.offset, ..rest });
            rest = Cursor { at: start.bytes, next: start.offset, ..rest };
        }
    }
    parts.push(rest);
    parts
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

/// 0 for a missing file.
fn length_of(path: &Path) -> io::Result<u64> {
    match std::fs::metadata(path) {
        Ok(file) => Ok(file.len()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(e) => Err(named(path, e)),
    }
}

/// Calls `each` with the position of every intact batch in a part of a file. Returns the offsets of the damaged ones.
pub fn each_intact(
    partition: &Partition,
    path: &Path,
    part: Cursor,
    each: &mut dyn FnMut(u64, &BatchHeader, &Bytes),
) -> io::Result<Vec<Range<Offset>>> {
    // First the damage, since a batch may turn out to have a wrong offset only by the next one.
    let damaged = verify_part(path, part, &mut |_, _| check_running(partition))?.damaged;

    let mut stretches = Vec::new();
    let mut rest = part;
    for damage in &damaged {
        stretches.push(Cursor { end: damage.at, ..rest });
        rest = Cursor { at: damage.to, next: damage.to_offset, ..rest };
    }
    stretches.push(rest);

    for stretch in stretches.into_iter().filter(|stretch| stretch.at < stretch.end) {
        let damage = walk_part(path, stretch, &mut |at, header, batch| {
            each(at, header, batch);
            io::Result::Ok(true)
        })?;
        if let Some(damage) = damage {
            return Err(damage.in_file(path));
        }
    }
    Ok(damaged.into_iter().map(|damage| damage.from_offset..damage.to_offset).collect())
}
