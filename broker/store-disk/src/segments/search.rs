//! The search for the intact batches in a partition's files, whether they are listed or not. Unlike a read, it continues after
//! damage. The rebuild, the requests of other replicas and setting aside all use it.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, NO_TIMESTAMP};
use chronik_logic_data::log::SegmentsEnd;
use chronik_logic_data::store::checkpoint::SegmentState;

use super::index::{self, Entry};
use super::listed::{Loose, batch_files_in, first_offset_of};
use super::verify::{Damaged, damaged_part, is_start, open_part};
use super::walk::{Cursor, ReadAt, walk_from};
use super::{Segments, named};

/// Gets the position, the header and the bytes of an intact batch, and returns whether the search continues.
pub type Visit<'a> = &'a mut dyn FnMut(u64, &BatchHeader, &Bytes) -> io::Result<bool>;

/// What vouches for the batches in a [`Part`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// They belong to the log.
    Listed,
    /// They were saved for this log, from the WAL, another replica or the tier.
    Saved,
    /// Nothing: they are in a segment that is not listed, or after the listed length of one.
    Unlisted,
    /// Nothing: they are in the [kept](super::kept) files of an earlier log.
    Kept,
}

/// A range of a file that may have batches.
#[derive(Clone, Debug)]
pub struct Part {
    pub path: Arc<Path>,
    pub origin: Origin,
    pub cursor: Cursor,
}

impl Part {
    pub fn listed(path: &Path, state: &SegmentState) -> Part {
        Part { path: path.into(), origin: Origin::Listed, cursor: Cursor::of(state) }
    }

    /// What a file has beyond its `listed` state, or all of it if it has none. `None` if that is nothing.
    pub fn unlisted(path: &Path, listed: Option<&SegmentState>) -> io::Result<Option<Part>> {
        let (at, next) = listed.map_or((0, first_offset_of(path)), |state| (state.bytes, state.end_offset));
        let cursor = Cursor { at, next, end: length_of(path)?, end_offset: Offset::MAX, is_dense: false };
        let origin = if Loose::of(path) == Some(Loose::Unlisted) { Origin::Unlisted } else { Origin::Saved };
        Ok((at < cursor.end).then(|| Part { path: path.into(), origin, cursor }))
    }

    /// Visits the intact batches that have any of the `wanted` offsets, and returns the damage on the way. Batches are known to
    /// begin at `starts`, which helps after a damaged length. Blocks.
    ///
    /// # Errors
    /// If the file cannot be read for another reason than damage, or `visit` fails.
    pub fn search(
        &self,
        wanted: &Range<Offset>,
        starts: &[SegmentsEnd],
        visit: Visit<'_>,
    ) -> io::Result<Vec<Damaged>> {
        let mut cursor = self.cursor;
        if cursor.at >= cursor.end || cursor.end_offset <= wanted.start || cursor.next >= wanted.end {
            return Ok(Vec::new());
        }
        let file = match open_part(&self.path, &cursor)? {
            Ok(file) => file,
            Err(lost) => return Ok(vec![lost]),
        };
        let read: ReadAt<'_> = &mut |at, len| file.read(at, len);

        let as_entry = |start: &SegmentsEnd| Entry {
            offset: start.offset,
            at: start.bytes,
            latest_before: NO_TIMESTAMP,
        };
        let mut known = index::entries(&self.path);
        known.extend(starts.iter().map(as_entry));
        known
            .retain(|entry| (cursor.next..cursor.end_offset).contains(&entry.offset) && entry.at > cursor.at);
        known.sort_by_key(|entry| entry.at);

        // The index saves reading the earlier batches. It may be left from another file of this name, so its entry is checked.
        if let Some(entry) = known.iter().rfind(|entry| entry.offset <= wanted.start)
            && is_start(read, entry, cursor.next, &cursor)?
        {
            cursor = Cursor { at: entry.at, next: entry.offset, ..cursor };
        }
        search_from(read, &known, cursor, wanted, visit)
    }
}

/// Like [`Part::search`], but gets the bytes from `read`, and the starts of batches from `known`.
pub fn search_from(
    read: ReadAt<'_>,
    known: &[Entry],
    mut cursor: Cursor,
    wanted: &Range<Offset>,
    visit: Visit<'_>,
) -> io::Result<Vec<Damaged>> {
    let mut visit_if_wanted = |(at, header, batch): (u64, BatchHeader, Bytes)| -> io::Result<bool> {
        let is_before = header.next_offset() <= wanted.start;
        Ok(is_before || header.base_offset < wanted.end && visit(at, &header, &batch)?)
    };

    let mut damaged = Vec::new();
    while cursor.at < cursor.end && cursor.next < wanted.end {
        // Each batch waits for the next one, which may show that its offset is wrong: no checksum covers that.
        let mut waiting = None;
        let mut continues = true;
        let damage = walk_from(read, cursor, &mut |at, header, batch| {
            if let Some(previous) = waiting.replace((at, *header, batch.clone())) {
                continues = visit_if_wanted(previous)?;
            }
            io::Result::Ok(continues)
        })?;
        let is_confirmed = |at: u64| damage.as_ref().is_none_or(|damage| at < damage.at);
        if let Some(last) = waiting.filter(|(at, ..)| continues && is_confirmed(*at)) {
            continues = visit_if_wanted(last)?;
        }

        let Some(damage) = damage.filter(|_| continues) else { break };
        let part = damaged_part(read, known, damage, &cursor)?;
        cursor = Cursor { at: part.to, next: part.to_offset, ..cursor };
        damaged.push(part);
    }
    Ok(damaged)
}

impl Segments {
    /// The listed segment that contains `offset`, or the first one after it.
    pub fn part_at(&self, offset: Offset) -> Option<Part> {
        let state = &self.segments[&self.base_at(offset)?].state;
        Some(Part::listed(&self.path_of(state), state))
    }

    pub fn listed_parts(&self) -> impl Iterator<Item = Part> {
        self.segments.values().map(|segment| Part::listed(&self.path_of(&segment.state), &segment.state))
    }

    /// All that the partition's directories have besides its listed segments. A directory or file that cannot be looked at
    /// yields an error in its place.
    pub fn unlisted_parts(&self) -> Vec<io::Result<Part>> {
        let mut parts = Vec::new();
        for dir in self.dirs().iter().filter(|dir| dir.is_dir()) {
            match batch_files_in(dir) {
                Ok(files) => {
                    let unlisted = |path: &Path| Part::unlisted(path, self.listed_as(path)).transpose();
                    parts.extend(files.iter().filter_map(|path| unlisted(path)));
                }
                Err(e) => parts.push(Err(e)),
            }
        }
        parts
    }

    /// The unlisted parts, and then the kept ones.
    pub fn other_parts(&self) -> Vec<io::Result<Part>> {
        let mut parts = self.unlisted_parts();
        parts.extend(self.kept_parts());
        parts
    }

    fn listed_as(&self, path: &Path) -> Option<&SegmentState> {
        let state = &self.segments.get(&first_offset_of(path))?.state;
        (self.path_of(state) == path).then_some(state)
    }
}

/// 0 for a missing file.
pub fn length_of(path: &Path) -> io::Result<u64> {
    match std::fs::metadata(path) {
        Ok(file) => Ok(file.len()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(e) => Err(named(path, e)),
    }
}
