//! Appends batches to the newest segment, and makes them count once they are synced.

use std::fs::OpenOptions;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::NO_TIMESTAMP;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::store::checkpoint::SegmentState;

use super::append::{Append, Flushed, LastBlock};
use super::chunk::{Batch, bytes_in};
use super::index::{self, Entry, Indexed};
use super::{Chunk, Limits, Segment, Segments, indexed};
use crate::directory::durable::sync_dir;

/// The state of the active file with the batches that are appended but not synced yet.
pub(super) struct Unsynced {
    pub state: SegmentState,
    indexed: Option<Indexed>,
    /// Index entries that are not written yet, and the number of the first.
    entries: Vec<Entry>,
    first_entry: u64,
    /// The batches after the last flush. They may not be in the file yet.
    unflushed: Vec<Bytes>,
}

fn first_timestamp(batches: &[Batch]) -> i64 {
    batches.first().map_or(NO_TIMESTAMP, |batch| batch.latest_timestamp)
}

/// How many of these batches fit into a file that has `bytes`. An empty file takes any batch. Age is the distance between record
/// timestamps, so a file without a first timestamp is never too old.
fn fitting(mut bytes: u64, first_timestamp: i64, batches: &[Batch], limits: &Limits) -> usize {
    let fits = |batch: &&Batch| {
        let was_empty = bytes == 0;
        bytes += batch.bytes;
        let is_young =
            first_timestamp < 0 || batch.latest_timestamp.saturating_sub(first_timestamp) <= limits.age_ms;
        was_empty || (bytes <= limits.bytes && is_young)
    };
    batches.iter().take_while(fits).count()
}

impl Segments {
    /// Like [`Segments::append`], but leaves out the batches that are in synced segments already.
    pub fn append_missing(&mut self, chunk: &Chunk<'_>, limits: &Limits) -> io::Result<()> {
        let first = self.end();
        if first <= chunk.first {
            return self.append(chunk, limits);
        }

        let pieces = chunk.pieces_of(first..chunk.next);
        if pieces.is_empty() {
            return Ok(());
        }
        self.append(&Chunk { pieces: &pieces, first, ..*chunk }, limits)
    }

    /// Appends complete batches. They are only queued until a flush, and [`Segments::end`] leaves them out until [`Segments::sync`].
    ///
    /// As in Kafka, each batch that does not fit into the active file begins a new one. So the files do not depend on how the
    /// batches were grouped into chunks.
    pub fn append(&mut self, chunk: &Chunk<'_>, limits: &Limits) -> io::Result<()> {
        self.append_reporting(chunk, limits, || {})
    }

    /// Like [`Segments::append`]. A chunk that is divided takes a flush for each file, and calls `progressed` between them.
    pub fn append_reporting(
        &mut self,
        chunk: &Chunk<'_>,
        limits: &Limits,
        progressed: impl Fn(),
    ) -> io::Result<()> {
        let batches = chunk.batches();
        let mut rest = &batches[..];
        let mut first = chunk.first;
        loop {
            let (continued, count) = self.file_for(rest, limits);
            let (part, later) = rest.split_at(count);
            let next = part
                .last()
                .filter(|_| !later.is_empty())
                .map_or(chunk.next, |last| last.header.next_offset());
            let trimmed = (count < batches.len()).then(|| chunk.pieces_of(first..next));
            let pieces = trimmed.as_deref().unwrap_or(chunk.pieces);
            self.append_to(continued.cloned(), &Chunk { pieces, first, next, ..*chunk }, part)?;
            if first > chunk.first {
                progressed();
            }

            if later.is_empty() {
                return Ok(());
            }
            (rest, first) = (later, next);
        }
    }

    /// Whether [`Segments::append`] would put all batches of the chunk into one file, even if the active one is closed before.
    pub fn takes_in_one_file(&self, chunk: &Chunk<'_>, limits: &Limits) -> bool {
        let batches = chunk.batches();
        let in_new_file = fitting(0, first_timestamp(&batches), &batches, limits);
        !limits.divides_chunks || self.file_for(&batches, limits).1.min(in_new_file) == batches.len()
    }

    /// The file for the first of these batches, or `None` for a new one, and how many of them fit into it.
    fn file_for(&self, batches: &[Batch], limits: &Limits) -> (Option<&SegmentState>, usize) {
        let in_active =
            self.active().map(|state| (state, fitting(state.bytes, state.first_timestamp, batches, limits)));
        match in_active {
            Some((state, count)) if count == batches.len() || (count > 0 && limits.divides_chunks) => {
                (Some(state), count)
            }
            _ if !limits.divides_chunks => (None, batches.len()),
            _ => (None, fitting(0, first_timestamp(batches), batches, limits)),
        }
    }

    /// Appends a chunk with these `batches` to the active file, if that is `continued`. Otherwise, that file is synced, and a new
    /// one begins.
    fn append_to(
        &mut self,
        continued: Option<SegmentState>,
        chunk: &Chunk<'_>,
        batches: &[Batch],
    ) -> io::Result<()> {
        let Chunk { first, next, now_ms, .. } = *chunk;
        let mut state = match continued {
            Some(state) => state,
            None => {
                self.sync()?;
                self.cut_padding();
                SegmentState {
                    first_timestamp: first_timestamp(batches),
                    begun_ms: now_ms,
                    ..self.new_segment(first)?
                }
            }
        };

        let mut unsynced = self.begin_indexing(&state);
        self.open_active(&state)?;
        unsynced.unflushed.extend_from_slice(chunk.pieces);

        // Index the batches. The file stays dense as long as there is no gap between its offsets.
        for Batch { header, latest_timestamp, .. } in batches {
            let entry = unsynced.indexed.as_mut().and_then(|indexed| indexed.note(header, *latest_timestamp));
            state.max_timestamp = state.max_timestamp.max(*latest_timestamp);
            unsynced.entries.extend(entry);
            state.is_dense &= header.base_offset == state.end_offset;
            state.end_offset = header.next_offset();
        }
        state.is_dense &= state.end_offset == next;
        state.bytes += bytes_in(chunk.pieces);
        state.end_offset = next;
        state.written_ms = now_ms;
        self.unsynced = Some(Unsynced { state, ..unsynced });
        Ok(())
    }

    /// The state of an empty file that begins at `first`.
    fn new_segment(&self, first: Offset) -> io::Result<SegmentState> {
        let mut state =
            SegmentState { is_dense: true, in_fallback: self.uses_fallback, ..SegmentState::empty(first) };
        while self.protects_unlisted && self.path_of(&state).try_exists()? {
            state.revision += 1;
        }
        Ok(state)
    }

    /// Continues the index of the file described by `state`.
    fn begin_indexing(&mut self, state: &SegmentState) -> Unsynced {
        if let Some(begun) = self.unsynced.take() {
            return begun;
        }
        let path = self.path_of(state);
        let indexed = match self.segments.get_mut(&state.base_offset) {
            None => Some(Indexed::default()),
            Some(segment) => indexed(segment, &path),
        };
        // After damage, nothing can be indexed.
        let indexed = indexed.filter(|indexed| indexed.to() == state.bytes);
        let first_entry = indexed.map_or(0, |indexed| indexed.entries());
        Unsynced { state: state.clone(), indexed, entries: Vec::new(), first_entry, unflushed: Vec::new() }
    }

    fn open_active(&mut self, state: &SegmentState) -> io::Result<()> {
        let base = state.base_offset;
        if self.active.as_ref().is_none_or(|(open, _)| *open != base) {
            let dir = self.dir_of(state);
            // That it exists does not make it durable: an earlier attempt may have ended before the flush.
            if !self.segments.values().any(|segment| self.dir_of(&segment.state) == dir) || !dir.is_dir() {
                std::fs::create_dir_all(dir)?;
                // Up to the data directory.
                for parent in dir.ancestors().skip(1).take(3) {
                    sync_dir(parent)?;
                }
            }

            let path = self.path_of(state);
            // Unsynced bytes left by an earlier attempt are overwritten.
            let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)?;
            // The name of a file that has been synced is durable.
            self.dir_dirty |= !self.segments.contains_key(&base);
            self.active = Some((base, Arc::new(file)));
        }
        Ok(())
    }

    /// The appended batches that are not flushed yet. The thread that appends can write and flush them without a lock,
    /// and then calls [`Segments::mark_flushed`].
    pub fn unflushed(&self) -> Option<Append> {
        let (unsynced, (base, file)) = self.unsynced.as_ref().zip(self.active.as_ref())?;
        let bytes = bytes_in(&unsynced.unflushed);
        let at = unsynced.state.bytes - bytes;
        let last_block = self.last_block.as_ref().filter(|last| (last.base_offset, last.end) == (*base, at));

        (bytes > 0).then(|| Append {
            file: file.clone(),
            at,
            pieces: unsynced.unflushed.clone(),
            last_block: last_block.map(|last| last.bytes.clone()),
        })
    }

    /// Notes that the appended batches are flushed. They still do not count.
    pub fn mark_flushed(&mut self, flushed: Flushed) {
        let Some(unsynced) = &mut self.unsynced else { return };
        unsynced.unflushed.clear();

        let SegmentState { base_offset, bytes: end, .. } = unsynced.state;
        self.last_block = flushed.last_block.map(|bytes| LastBlock { base_offset, end, bytes });
        if self.last_block.is_some() {
            self.padded = Some(base_offset);
        }
    }

    /// Writes and flushes the appended batches, which releases their memory. They still do not count.
    pub fn flush(&mut self) -> io::Result<()> {
        if let Some(append) = self.unflushed() {
            self.mark_flushed(append.write_cached()?.flush()?);
        }
        Ok(())
    }

    /// Makes the appended batches durable. From then on, they count.
    pub fn sync(&mut self) -> io::Result<()> {
        self.flush()?;
        let Some(unsynced) = &self.unsynced else { return Ok(()) };
        simulated_bug!(SegmentNameUnsynced => self.dir_dirty = false);
        if self.dir_dirty {
            sync_dir(self.dir_of(&unsynced.state))?;
            self.dir_dirty = false;
        }

        let Some(Unsynced { state, indexed, entries, first_entry, .. }) = self.unsynced.take() else {
            return Ok(());
        };
        let written = index::write(&self.path_of(&state), first_entry, &entries);
        // If writing failed, the index is completed when it is needed.
        let indexed = indexed.filter(|_| written.is_ok());

        let segment =
            self.segments.entry(state.base_offset).or_insert_with(|| Segment::new(SegmentState::empty(0)));
        self.bytes = self.bytes - segment.state.bytes + state.bytes;
        // A read may have found damage since the append.
        let verified_ms = segment.state.verified_ms;
        segment.state = SegmentState { verified_ms, ..state };
        segment.indexed = indexed;
        self.sealed = std::mem::take(&mut segment.health.closes);

        self.unrecorded.pop_if(|last| last.base_offset == segment.state.base_offset);
        self.unrecorded.push(segment.state.clone());
        if self.sealed {
            self.cut_padding();
        }
        Ok(())
    }

    /// Closes the file handle, so that thousands of partitions do not keep one open each.
    pub fn close(&mut self) {
        if self.unsynced.is_none() {
            self.active = None;
        }
    }

    /// Removes the zeros after the last direct write, unless more is being appended.
    pub fn cut_padding(&mut self) {
        let padded = self.padded.take_if(|_| self.unsynced.is_none());
        if let Some(segment) = padded.and_then(|base| self.segments.get(&base)) {
            self.cut_to_length(&segment.state);
        }
    }

    /// Discards what was appended since the last sync, after an error. It will be appended again.
    pub fn abandon(&mut self) {
        self.unsynced = None;
        self.last_block = None;
        if let Some((base, file)) = self.active.take() {
            // On a full disk, a failed write would keep the space that a checkpoint needs to release any files. If this fails,
            // the bytes are overwritten later.
            let synced = self.segments.get(&base).map_or(0, |segment| segment.state.bytes);
            if file.metadata().is_ok_and(|known| known.len() > synced) {
                let _ = file.set_len(synced);
            }
        }
    }
}
