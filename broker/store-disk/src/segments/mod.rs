//! A partition's segment files, which store durable batches after they have left the write-ahead log.
//!
//! Batches are appended and synced before they count (`SegmentState::bytes`). Bytes after that are never read, and are
//! cut off: after a failed write, after a truncation, and at a start. Batches are appended to the newest file only; all others
//! are closed. Files that are no longer needed are *released*: since the current checkpoint may still refer to them, they are
//! removed after the next one.
//!
//! If a partition cannot write to its directory, its new files go to a *fallback* directory, so that its records can leave the
//! write-ahead log that all partitions share.

mod active;
mod append;
mod bookmarks;
mod chunk;
mod find;
mod health;
pub mod index;
mod kept;
mod listed;
mod read;
mod recent;
mod scan;
mod search;
mod select;
mod verify;
mod walk;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use append::{Append, Flushed, Written};
pub use bookmarks::Bookmarks;
use chronik_base_protocol::ids::{Offset, TopicIdPartition};
use chronik_logic_data::log::SegmentsEnd;
use chronik_logic_data::metadata::TopicConfig;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::store::checkpoint::SegmentState;
pub use find::ReadPosition;
pub use health::{Change, KnownDamage};
pub use kept::{kept_dirs_of, remove_kept};
pub use listed::Loose;
pub use read::{ReadAhead, read, records_of};
pub use search::{Origin, Part, Visit, length_of, search_from};
pub use select::{Rest, Selected, Selection, select};
pub use verify::{Damaged, Extent, UncachedFile, is_padding, verify_file};
pub use walk::{Cursor, Damage, is_damage, walk, walk_from, walk_part};

use self::active::Unsynced;
use self::append::LastBlock;
pub use self::chunk::Chunk;
use self::health::Health;
use self::index::Indexed;

/// The directories below the data directory that have a subdirectory for each topic: the usual one, and the fallback.
pub const ROOTS: [&str; 2] = ["topics", "fallback"];

/// Removes a file, if it exists.
pub type RemoveFile<'a> = &'a dyn Fn(&Path) -> io::Result<()>;

fn file_name(base_offset: Offset, revision: u32) -> String {
    match revision {
        0 => format!("{base_offset:020}.log"),
        _ => format!("{base_offset:020}.{revision}.log"),
    }
}

/// The limits at which a new file is started.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `segment.bytes`.
    pub bytes: u64,
    /// `segment.ms`: the maximum time between the timestamps of the first and the last batch.
    pub age_ms: i64,
    /// Whether a file may end between the batches of one chunk. Otherwise, a chunk that does not fit begins a new file.
    pub divides_chunks: bool,
}

impl Limits {
    pub fn of(config: &TopicConfig) -> Limits {
        let bytes = u64::try_from(config.segment_bytes).unwrap_or(1 << 30);
        Limits { bytes, age_ms: config.segment_ms, divides_chunks: false }
    }
}

struct Segment {
    state: SegmentState,
    /// The state of the index, which is complete up to the synced end. `None` if it has not been loaded yet.
    indexed: Option<Indexed>,
    health: Health,
    bookmarks: Arc<Bookmarks>,
}

impl Segment {
    fn new(state: SegmentState) -> Segment {
        Segment { state, indexed: None, health: Health::default(), bookmarks: Arc::default() }
    }
}

/// The segments of one partition.
pub struct Segments {
    dir: PathBuf,
    fallback_dir: PathBuf,
    /// Whether new files are created in `fallback_dir`. After a restart, `dir` is tried again.
    uses_fallback: bool,
    segments: BTreeMap<Offset, Segment>,
    /// The file being written, and its base offset.
    active: Option<(Offset, Arc<File>)>,
    unsynced: Option<Unsynced>,
    /// Of the newest file, if its last write was direct and is flushed.
    last_block: Option<LastBlock>,
    /// The base offset of the file that a direct write may have left longer than its segment.
    padded: Option<Offset>,
    /// Whether the directory entry of the active file still has to be synced.
    dir_dirty: bool,
    /// The newest file is closed, too.
    sealed: bool,
    /// Files to be removed after the next checkpoint.
    released: Vec<PathBuf>,
    /// Files of which a truncation has left nothing, to be removed after the next checkpoint, too.
    cut: Vec<PathBuf>,
    /// Whether the log is being replaced, and its files are [kept] instead of being removed.
    keeps_cut: bool,
    /// The directories with kept files.
    kept: Vec<PathBuf>,
    /// Whether unlisted files may have acknowledged records, so that new segments must not take their names.
    protects_unlisted: bool,
    /// The files that have grown since the last checkpoint, as they were appended to.
    unrecorded: Vec<SegmentState>,
    /// Whether a thread is writing new revisions of the files.
    pub(super) is_claimed: bool,
    /// The total size of all synced files.
    bytes: u64,
}

impl Segments {
    /// Opens the segments that a checkpoint and the items after it list. Other files and bytes are not touched here.
    pub fn of(data_dir: &Path, id: TopicIdPartition, states: Vec<SegmentState>) -> Segments {
        let [dir, fallback_dir] = ROOTS
            .map(|root| data_dir.join(root).join(id.topic_id.to_string()).join(id.partition.to_string()));
        let mut segments = Segments { fallback_dir, ..Segments::new(dir, states) };
        simulated_bug!(TornTailServed => for Segment { state, .. } in segments.segments.values_mut() {
            let file = std::fs::metadata(segments.dir.join(file_name(state.base_offset, state.revision)));
            segments.bytes -= state.bytes;
            state.bytes = file.map_or(state.bytes, |file| file.len());
            segments.bytes += state.bytes;
        });
        segments
    }

    fn new(dir: PathBuf, states: Vec<SegmentState>) -> Segments {
        // No read could reach batches that were appended after a damaged length.
        let is_newest_suspect = states.last().is_some_and(|newest| newest.verified_ms == 0);
        Segments {
            fallback_dir: dir.join("fallback"),
            uses_fallback: false,
            dir,
            bytes: states.iter().map(|s| s.bytes).sum(),
            segments: states.into_iter().map(|state| (state.base_offset, Segment::new(state))).collect(),
            active: None,
            unsynced: None,
            last_block: None,
            padded: None,
            dir_dirty: false,
            sealed: is_newest_suspect,
            released: Vec::new(),
            cut: Vec::new(),
            keeps_cut: false,
            kept: Vec::new(),
            protects_unlisted: false,
            unrecorded: Vec::new(),
            is_claimed: false,
        }
    }

    /// The file of a segment.
    pub fn path_of(&self, state: &SegmentState) -> PathBuf {
        self.dir_of(state).join(file_name(state.base_offset, state.revision))
    }

    /// The directory with the file of a segment.
    pub fn dir_of(&self, state: &SegmentState) -> &Path {
        if state.in_fallback { &self.fallback_dir } else { &self.dir }
    }

    /// The partition's usual directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// All directories that may have files of the partition.
    pub fn dirs(&self) -> [PathBuf; 2] {
        [self.dir.clone(), self.fallback_dir.clone()]
    }

    /// Creates further files in the fallback directory. Returns that directory, unless it is in use already.
    pub fn use_fallback(&mut self) -> Option<&Path> {
        self.seal();
        (!std::mem::replace(&mut self.uses_fallback, true)).then_some(&self.fallback_dir)
    }

    /// Closes the newest file: further batches are appended to a new one.
    pub fn seal(&mut self) {
        self.sealed = true;
        self.cut_padding();
    }

    /// Runs `write`, whose appends change no file that exists already, listed or not.
    pub fn in_new_files(&mut self, write: impl FnOnce(&mut Segments) -> io::Result<()>) -> io::Result<()> {
        self.seal();
        self.protects_unlisted = true;
        let result = write(self).and_then(|()| self.sync()).inspect_err(|_| self.abandon());
        self.protects_unlisted = false;
        result
    }

    /// The synced segments, oldest first.
    pub fn states(&self) -> Vec<SegmentState> {
        self.segments.values().map(|s| s.state.clone()).collect()
    }

    /// The offset after the last synced batch; 0 if there is none.
    pub fn end(&self) -> Offset {
        self.segments.values().next_back().map_or(0, |s| s.state.end_offset)
    }

    /// Bytes of all synced segments.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The file to which batches are appended, if there is one.
    fn active(&self) -> Option<&SegmentState> {
        match &self.unsynced {
            Some(unsynced) => Some(&unsynced.state),
            None if self.sealed => None,
            None => self.segments.values().next_back().map(|s| &s.state),
        }
    }

    /// The base offset of the file to which batches are appended.
    pub fn active_base(&self) -> Option<Offset> {
        self.active().map(|state| state.base_offset)
    }

    /// The closed segments, oldest first.
    pub fn closed(&self) -> Vec<SegmentState> {
        let active = self.active_base();
        let states = self.segments.values().map(|s| &s.state);
        states.filter(|s| Some(s.base_offset) != active).cloned().collect()
    }

    /// When the newest file was written last, in ms since 1970.
    pub fn written_ms(&self) -> Option<i64> {
        self.segments.values().next_back().map(|newest| newest.state.written_ms)
    }

    /// Closes the newest file if it was started more than `age_ms` ago by the broker's clock, even if nothing is appended.
    /// Also if it was started in the future: then the clock was set back, and the file would stay open until it has caught up.
    pub fn close_old(&mut self, age_ms: i64, now_ms: i64) {
        let Some(newest) = self.segments.values().next_back().filter(|_| self.unsynced.is_none()) else {
            return;
        };
        let began = newest.state.begun_ms;
        // The beginning of a compacted segment is unknown. After a restart, it takes new records if it is the newest.
        if began < 0 || now_ms.saturating_sub(began) > age_ms || began > now_ms {
            self.seal();
        }
    }

    /// Releases the files that end at or before `log_start`.
    pub fn trim(&mut self, log_start: Offset) {
        while let Some(oldest) = self.segments.first_entry() {
            let state = &oldest.get().state;
            let written_to = self.unsynced.as_ref().is_some_and(|u| u.state.base_offset == state.base_offset);
            if state.end_offset > log_start || written_to {
                return;
            }
            let state = oldest.remove().state;
            self.bytes -= state.bytes;
            if self.active.as_ref().is_some_and(|(base, _)| *base == state.base_offset) {
                self.active = None;
            }
            self.released.extend(files_of(self.path_of(&state)));
        }
    }

    /// The length that the file which contains `end` has without the batches from there on; `None` if no file has to be cut.
    ///
    /// # Errors
    /// Unless intact batches show that one of them ends there.
    pub fn find_cut(&mut self, end: Offset) -> io::Result<Option<u64>> {
        let newest = self.segments.range(..end).next_back();
        let Some((&base, _)) = newest.filter(|(_, segment)| segment.state.end_offset > end) else {
            return Ok(None);
        };

        // Not from a recent mark: it may be the cut itself, which no batch would then confirm.
        let place = self.place_by(base, |path, indexed| {
            index::search_entries(path, indexed, &|entry| entry.offset <= end)
        })?;
        let Some(place) = place else { return Ok(None) };

        let mut at = place.at;
        let mut next = place.first;
        let damage = walk_part(&place.path, place.cursor(), &mut |position, header, batch| {
            if header.base_offset < end {
                at = position + batch.len() as u64;
                next = header.next_offset();
            }
            Ok::<_, io::Error>(header.next_offset() < end)
        })?;

        match damage {
            _ if next == end => Ok(Some(at)),
            Some(damage) => Err(damage.in_file(&place.path)),
            None => Err(named(&place.path, io::Error::other(format!("no batch ends at offset {end}")))),
        }
    }

    /// The log was truncated, and ends at `end`; `bytes` is from [`Segments::find_cut`]. The current checkpoint may
    /// still refer to what was after it, so nothing there is overwritten, and no file with the same name is created,
    /// before [`Segments::remove_cut`].
    pub fn cut(&mut self, end: Offset, bytes: Option<u64>) {
        self.cut_padding();
        self.abandon();
        self.padded = None;
        self.unrecorded.clear();
        if let (Some((_, segment)), Some(bytes)) = (self.segments.range_mut(..end).next_back(), bytes) {
            self.bytes -= segment.state.bytes - bytes;
            segment.state.bytes = bytes;
            segment.state.end_offset = end;
            segment.indexed = None;
            // What was damaged is verified again.
            segment.health = Health::default();
            // Replaced and not cleared, since a read that is under way may still add one.
            segment.bookmarks = Arc::default();
        }

        for segment in self.segments.split_off(&end).into_values() {
            self.bytes -= segment.state.bytes;
            self.cut.extend(files_of(self.path_of(&segment.state)));
        }
        self.sealed = true;
    }

    /// Removes the files of which [`Segments::cut`] has left nothing, and the end of the one that it has shortened. After
    /// [`Segments::begin_keeping`], it keeps them instead.
    pub fn remove_cut(&mut self, remove_file: RemoveFile<'_>) -> io::Result<()> {
        if self.keeps_cut {
            self.rename_dirs()?;
        }
        while let Some(path) = self.cut.last() {
            remove_file(path).map_err(|e| named(path, e))?;
            self.cut.pop();
        }
        if let Some(newest) = self.segments.values().next_back().filter(|_| self.unsynced.is_none()) {
            self.cut_to_length(&newest.state);
        }

        // A damaged log keeps all its files at the start, also those of a repair that no checkpoint has. Once it is
        // discarded, nothing needs them.
        if self.segments.is_empty() && self.unsynced.is_none() && !self.is_claimed {
            self.remove_unlisted()?;
        }
        Ok(())
    }

    /// Replaces all that follows `kept` by a `new` file, which must be synced.
    pub fn replace_end(&mut self, kept: SegmentsEnd, new: Option<SegmentState>) {
        let last_kept = self.segments.range(..kept.offset).next_back();
        let has_grown = last_kept.is_some_and(|(_, segment)| segment.state.end_offset > kept.offset);
        self.cut(kept.offset, has_grown.then_some(kept.bytes));
        self.released.append(&mut self.cut);

        if let Some(state) = new {
            self.bytes += state.bytes;
            self.segments.insert(state.base_offset, Segment::new(state));
        }
    }

    /// Whether this segment is still there, and unchanged.
    pub fn has(&self, state: &SegmentState) -> bool {
        let now = self.segments.get(&state.base_offset).map(|now| &now.state);
        now.is_some_and(|now| (now.revision, now.bytes) == (state.revision, state.bytes))
    }

    /// Replaces segments by rewritten ones, which must be synced. Returns false and does nothing if the old segments have
    /// changed meanwhile.
    pub fn replace(&mut self, old: &[SegmentState], new: &[SegmentState]) -> bool {
        let offsets = |states: &[SegmentState]| Some(states.first()?.base_offset..states.last()?.end_offset);
        assert!(
            new.is_empty() || offsets(new) == offsets(old),
            "rewritten segments must cover the offsets of the old ones"
        );

        let written_to = self.unsynced.as_ref().map(|unsynced| unsynced.state.base_offset);
        if !old.iter().all(|s| self.has(s)) || old.iter().any(|s| Some(s.base_offset) == written_to) {
            return false;
        }

        // The newest file may be among them. Its new revision must not grow: an item would name it before a checkpoint does.
        self.close();
        self.last_block.take_if(|last| old.iter().any(|state| state.base_offset == last.base_offset));
        self.sealed |= old.last().is_some_and(|last| last.end_offset == self.end());
        for state in old {
            self.segments.remove(&state.base_offset);
            self.bytes -= state.bytes;
            self.released.extend(files_of(self.path_of(state)));
        }
        for state in new {
            self.bytes += state.bytes;
            self.segments.insert(state.base_offset, Segment::new(state.clone()));
        }
        true
    }

    /// The files that an item of the write-ahead log has to list, oldest first.
    pub fn unrecorded(&self) -> &[SegmentState] {
        &self.unrecorded
    }

    /// Notes at a start that the checkpoint has the segments only up to `end`.
    pub fn adopted_from(&mut self, end: Offset) {
        self.unrecorded = self.states();
        self.checkpointed(end);
    }

    /// Notes that a durable checkpoint has the segments up to `end`.
    pub fn checkpointed(&mut self, end: Offset) {
        self.unrecorded.retain(|file| file.end_offset > end);
    }

    /// Takes the list of files that can be removed after the next checkpoint.
    pub fn take_released(&mut self) -> Vec<PathBuf> {
        std::mem::take(&mut self.released)
    }

    /// Stores where the last batches are, for the first reads after the next start.
    pub fn store_recent_marks(&self) {
        if let Some(Segment { state, indexed: Some(indexed), .. }) = self.segments.values().next_back() {
            // Without them, these reads only take longer.
            let _ = index::write_recent(&self.path_of(state), indexed);
        }
    }

    /// Removes the partition's directories.
    pub fn remove(&mut self, remove_file: RemoveFile<'_>) -> io::Result<()> {
        self.abandon();
        self.segments.clear();
        self.bytes = 0;
        let dirs = self.dirs().into_iter().chain(self.kept.drain(..));
        let mut result = Ok(());
        for dir in dirs {
            result = result.and(remove_dir(&dir, remove_file));
        }
        result
    }
}

/// Removes a directory with all its files, if it exists.
fn remove_dir(dir: &Path, remove_file: RemoveFile<'_>) -> io::Result<()> {
    // After an error, a file is removed with its directory.
    for file in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let _ = remove_file(&file.path());
    }
    match std::fs::remove_dir_all(dir) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Loads and completes the index of a segment. `None` if the file cannot be read; the read itself will report the error.
fn indexed(segment: &mut Segment, path: &Path) -> Option<Indexed> {
    if segment.indexed.is_none() {
        segment.indexed = index::complete(path, segment.state.bytes).ok();
    }
    segment.indexed
}

/// All files of a segment, given the path of its log file.
pub fn files_of(log: PathBuf) -> [PathBuf; 2] {
    let index = index::path_of(&log);
    [log, index]
}

/// Adds the path to an error.
pub(crate) fn named(path: &Path, e: io::Error) -> io::Error {
    io::Error::new(e.kind(), format!("{}: {e}", path.display()))
}

#[cfg(test)]
mod tests;
