//! Finds where a read of the segments begins and ends: by a bookmark, or in the index.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::store::checkpoint::SegmentState;

use super::index::{self, Entry, INDEX_EVERY, Indexed};
use super::{Bookmarks, Cursor, Segment, Segments, Selection, indexed};

/// If no batch is larger than this part of a read, reading up to the limit costs less than searching the index for the last one.
const SMALL_BATCH_DIVISOR: usize = 16;

/// Where to start reading a segment.
#[derive(Clone, Debug)]
pub struct ReadPosition {
    pub path: PathBuf,
    /// The position of a batch at or before the requested one.
    pub at: u64,
    /// The offset of that batch. At the start of the file, the batch may have a later offset.
    pub first: Offset,
    /// The synced end of the file.
    pub end: u64,
    /// The offset at which the next file begins.
    pub end_offset: Offset,
    /// [`SegmentState::is_dense`]
    pub is_dense: bool,
    /// Whether the file has all records of its offsets, as they were first written.
    pub is_original: bool,
    /// The positions between which the read is expected to end.
    pub(super) expected_end: Range<u64>,
    pub(super) bookmarks: Arc<Bookmarks>,
    /// Whether an earlier read has ended here.
    pub is_sequential: bool,
}

impl ReadPosition {
    fn new(segment: &Segment, path: PathBuf, at: u64, first: Offset) -> ReadPosition {
        let SegmentState { bytes: end, end_offset, is_dense, revision, .. } = segment.state;
        let is_original = is_dense && revision == 0;
        let bookmarks = segment.bookmarks.clone();
        ReadPosition {
            path,
            at,
            first,
            end,
            end_offset,
            is_dense,
            is_original,
            expected_end: at..end,
            bookmarks,
            is_sequential: false,
        }
    }

    pub(super) fn cursor(&self) -> Cursor {
        let ReadPosition { at, first: next, end, end_offset, is_dense, .. } = *self;
        Cursor { at, next, end, end_offset, is_dense }
    }
}

impl Segments {
    /// Like [`Segments::find`], and looks up how much of the file is wanted.
    ///
    /// # Errors
    /// As for [`Segments::find`].
    pub fn plan_read(&mut self, wanted: Selection) -> io::Result<Option<ReadPosition>> {
        let Some((base, place)) = self.base_at(wanted.from).zip(self.find(wanted.from)?) else {
            return Ok(None);
        };
        let limit = place.at.saturating_add(wanted.max_bytes as u64);
        let batch_bytes_max = self.segments[&base].indexed.and_then(|indexed| indexed.batch_bytes_max());
        let has_small_batches =
            batch_bytes_max.is_some_and(|max| max <= wanted.max_bytes / SMALL_BATCH_DIVISOR);

        let certain_end = if place.end_offset <= wanted.to && (place.end <= limit || has_small_batches) {
            place.end.min(limit)
        } else if wanted.max_bytes as u64 >= INDEX_EVERY {
            let last = self.place(base, &|entry| entry.at <= limit && entry.offset <= wanted.to)?;
            last.map_or(0, |last| last.at).max(place.at)
        } else {
            place.at
        };
        // A batch that begins much later would have an entry of its own.
        Ok(Some(ReadPosition { expected_end: certain_end..certain_end + INDEX_EVERY, ..place }))
    }

    /// Finds the batch that contains `offset`, or the first one after it, since offsets may have gaps. `None` after the last
    /// segment.
    ///
    /// # Errors
    /// [`KnownDamage`](super::KnownDamage) when the batch is known to be damaged.
    pub fn find(&mut self, offset: Offset) -> io::Result<Option<ReadPosition>> {
        let Some(base) = self.base_at(offset) else { return Ok(None) };
        let segment = &self.segments[&base];
        let place = match segment.bookmarks.take(offset) {
            Some(at) => {
                let place = ReadPosition::new(segment, self.path_of(&segment.state), at, offset);
                Some(ReadPosition { is_sequential: true, ..place })
            }
            None => self.place(base, &|entry| entry.offset <= offset)?,
        };
        place.map(|place| place.excluding(self.damaged_in(base), offset)).transpose()
    }

    /// Finds where to search for the first record with `timestamp` or later, at or after the offset `from`. Returns the
    /// place and the offset from which to read.
    pub fn find_time(&mut self, timestamp: i64, from: Offset) -> io::Result<Option<(ReadPosition, Offset)>> {
        let later = |s: &&Segment| s.state.end_offset > from && s.state.max_timestamp >= timestamp;
        let Some(base) = self.segments.values().find(later).map(|s| s.state.base_offset) else {
            return Ok(None);
        };
        let place = self.place(base, &|entry| entry.offset <= from || entry.latest_before < timestamp)?;
        let Some(place) = place else { return Ok(None) };
        let offset = place.first.max(from);
        let place = place.excluding(self.damaged_in(base), offset)?;
        Ok(Some((place, offset)))
    }

    /// The last indexed batch of a segment for which `is_before` is true, or the start of the segment.
    fn place(
        &mut self,
        base: Offset,
        is_before: &dyn Fn(&Entry) -> bool,
    ) -> io::Result<Option<ReadPosition>> {
        self.place_by(base, |path, indexed| index::search(path, indexed, is_before))
    }

    /// The batch that `search` finds in the index of a segment, or the start of the segment. A damaged index is rebuilt.
    pub(super) fn place_by(
        &mut self,
        base: Offset,
        search: impl Fn(&Path, &Indexed) -> io::Result<Option<Entry>>,
    ) -> io::Result<Option<ReadPosition>> {
        let path = self.segments.get(&base).map(|segment| self.path_of(&segment.state));
        let Some((segment, path)) = self.segments.get_mut(&base).zip(path) else { return Ok(None) };
        let known = match indexed(segment, &path) {
            Some(known) => search(&path, &known),
            None => Ok(None),
        };
        let entry = match known {
            Err(e) if e.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(file = %path.display(), "the index of a segment is damaged and will be rebuilt: {e}");
                let rebuilt = index::rebuild(&path, segment.state.bytes)?;
                segment.indexed = Some(rebuilt);
                // If the index cannot be written, the segment is read from the start.
                search(&path, &rebuilt).unwrap_or_default()
            }
            found => found?,
        };
        let (at, first) = entry.map_or((0, base), |entry| (entry.at, entry.offset));
        Ok(Some(ReadPosition::new(segment, path, at, first)))
    }

    /// The segment that contains `offset`, or the first one after it.
    pub(super) fn base_at(&self, offset: Offset) -> Option<Offset> {
        let before = self.segments.range(..=offset).next_back().filter(|(_, s)| s.state.end_offset > offset);
        before.or_else(|| self.segments.range(offset..).next()).map(|(base, _)| *base)
    }
}
