//! The sparse index of a segment, by offset and by timestamp, in a file next to it.
//!
//! There is an entry for one batch in every 64 KiB: its base offset, its position in the file, and the latest timestamp of
//! all batches before it. All three ascend, so the file is searched by bisection on disk, and needs no memory. After a clean
//! stop, the [recent marks](super::recent) follow the entries, until the index is used again.
//!
//! The index can always be rebuilt from the batches. Each entry has a checksum; if entries are missing,
//! damaged or belong to another file, they are rebuilt. So new entries are never flushed, and errors while writing it are
//! ignored.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, HEADER_LEN, NO_TIMESTAMP, latest_timestamp};

use super::named;
use super::read::fill;
use super::recent::RecentMarks;
use super::walk::BATCH_BYTES_USUAL;

/// The minimum distance between two entries, in bytes.
pub const INDEX_EVERY: u64 = 64 * 1024;
type Magic = &'static [u8; 4];
const MAGIC: Magic = b"CIX1";
/// That of a recent mark. Older versions take it for a damaged last entry, and remove it.
const RECENT_MAGIC: Magic = b"CIR1";
/// Recent marks are stored only if they save reading this much.
const RECENT_BYTES_MIN: u64 = 4 << 10;
const ENTRY_LEN: usize = 32;
/// The number of bytes read at a time when walking over headers.
const WALK_BYTES: u64 = 16 * 1024;

/// The index entry of one batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub offset: Offset,
    pub at: u64,
    /// The latest timestamp of the batches before it in the file, in ms since 1970; -1 if there is none.
    pub latest_before: i64,
}

impl Entry {
    fn encode(&self) -> [u8; ENTRY_LEN] {
        self.encode_as(MAGIC)
    }

    fn encode_as(&self, magic: Magic) -> [u8; ENTRY_LEN] {
        let mut out = [0; ENTRY_LEN];
        out[..4].copy_from_slice(magic);
        out[4..12].copy_from_slice(&self.offset.to_be_bytes());
        out[12..20].copy_from_slice(&self.at.to_be_bytes());
        out[20..28].copy_from_slice(&self.latest_before.to_be_bytes());
        let crc = crc32c::crc32c(&out[..28]);
        out[28..].copy_from_slice(&crc.to_be_bytes());
        out
    }

    fn decode(bytes: &[u8; ENTRY_LEN]) -> Option<Entry> {
        Entry::decode_as(bytes, MAGIC)
    }

    fn decode_as(bytes: &[u8; ENTRY_LEN], magic: Magic) -> Option<Entry> {
        let (body, crc) = bytes.split_last_chunk::<4>()?;
        if body.first_chunk() != Some(magic) || crc32c::crc32c(body) != u32::from_be_bytes(*crc) {
            return None;
        }
        let word = |at: usize| body.get(at..)?.first_chunk().copied();
        Some(Entry {
            offset: Offset::from_be_bytes(word(4)?),
            at: u64::from_be_bytes(word(12)?),
            latest_before: i64::from_be_bytes(word(20)?),
        })
    }
}

/// How far a file has been indexed. The start of the file needs no entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Indexed {
    to: u64,
    entries: u64,
    last_at: u64,
    latest: i64,
    /// `None` unless all batches were added by this process.
    batch_bytes_max: Option<usize>,
    /// The offset after the last batch, if any was added.
    next: Option<Offset>,
    recent: RecentMarks,
}

impl Default for Indexed {
    fn default() -> Self {
        Indexed {
            to: 0,
            entries: 0,
            last_at: 0,
            latest: NO_TIMESTAMP,
            batch_bytes_max: Some(0),
            next: None,
            recent: RecentMarks::default(),
        }
    }
}

impl Indexed {
    /// Adds the next batch of the file, with its [`latest_timestamp`]. Returns its entry, if it gets one.
    pub fn note(&mut self, header: &BatchHeader, latest: i64) -> Option<Entry> {
        let entry = Entry { offset: header.base_offset, at: self.to, latest_before: self.latest };
        let has_entry = self.to - self.last_at >= INDEX_EVERY;
        if has_entry {
            self.last_at = self.to;
            self.entries += 1;
            self.recent = RecentMarks::default();
        } else if self.next == Some(header.base_offset) {
            // No checksum covers the offset, so a mark needs the batch before it to agree.
            self.recent.push(entry, self.last_at);
        }

        self.next = Some(header.next_offset());
        self.latest = self.latest.max(latest);
        self.batch_bytes_max = self.batch_bytes_max.map(|max| max.max(header.size_in_bytes()));
        self.to += header.size_in_bytes() as u64;
        has_entry.then_some(entry)
    }

    /// The position up to which batches have been added.
    pub fn to(&self) -> u64 {
        self.to
    }

    /// The size of the largest batch, if that is known.
    pub fn batch_bytes_max(&self) -> Option<usize> {
        self.batch_bytes_max
    }

    /// The number of entries.
    pub fn entries(&self) -> u64 {
        self.entries
    }
}

/// The path of the index of a segment file.
pub fn path_of(log: &Path) -> PathBuf {
    log.with_extension("index")
}

/// Writes entries, starting at the entry with the number `first`.
///
/// # Errors
/// When the file cannot be written, which callers may ignore.
pub fn write(log: &Path, first: u64, entries: &[Entry]) -> io::Result<()> {
    write_as(log, first, entries, MAGIC)
}

/// Writes the recent marks after the entries.
///
/// # Errors
/// As for [`write`].
pub fn write_recent(log: &Path, indexed: &Indexed) -> io::Result<()> {
    let is_worthwhile = indexed.to - indexed.last_at >= RECENT_BYTES_MIN;
    write_as(log, indexed.entries, if is_worthwhile { indexed.recent.all() } else { &[] }, RECENT_MAGIC)
}

fn write_as(log: &Path, first: u64, entries: &[Entry], magic: Magic) -> io::Result<()> {
    if entries.is_empty() {
        return Ok(());
    }
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(path_of(log))?;
    let bytes: Vec<u8> = entries.iter().flat_map(|entry| entry.encode_as(magic)).collect();
    file.write_all_at(&bytes, first * ENTRY_LEN as u64)
}

/// Completes the index of a file up to `end`, which must be the end of a batch. Valid entries are kept.
///
/// # Errors
/// When the segment file itself cannot be read.
pub fn complete(log: &Path, end: u64) -> io::Result<Indexed> {
    // If the index is missing or unreadable, start from the beginning.
    let of_entries = last_good(log, end).unwrap_or_default();
    let mut indexed = with_recent(log, end, of_entries).unwrap_or(of_entries);
    let first = indexed.entries;
    let mut entries = Vec::new();
    walk_headers(log, indexed.to, end, &mut |header, latest| entries.extend(indexed.note(header, latest)))?;
    // Without an index, there is nothing to remove.
    let _ = remove_entries_from(log, first);
    if let Err(e) = write(log, first, &entries) {
        tracing::debug!(file = %log.display(), "cannot write the index of a segment: {e}");
    }
    Ok(indexed)
}

/// Removes entries left by a crash, whose batches may no longer exist. Other batches may take their place, so the entries
/// must not return with the next power failure.
fn remove_entries_from(log: &Path, first: u64) -> io::Result<()> {
    let index = OpenOptions::new().read(true).write(true).open(path_of(log))?;
    let had_entries = matches!(entry_at(&index, first), Ok(Some(_)));
    index.set_len(first * ENTRY_LEN as u64)?;
    if had_entries { index.sync_data() } else { Ok(()) }
}

/// The state after the last entry before `end` that is intact and matches this file.
fn last_good(log: &Path, end: u64) -> Option<Indexed> {
    let index = File::open(path_of(log)).ok()?;
    let mut count = index.metadata().ok()?.len() / ENTRY_LEN as u64;
    let entry = loop {
        count = count.checked_sub(1)?;
        match entry_at(&index, count) {
            Ok(Some(entry)) if entry.at < end => break entry,
            _ => {}
        }
    };
    is_of_file(log, &entry).then_some(Indexed {
        to: entry.at,
        entries: count + 1,
        last_at: entry.at,
        latest: entry.latest_before,
        batch_bytes_max: None,
        ..Indexed::default()
    })
}

/// The state at the last of the recent marks that follow the entries of `indexed`, if there are any, and they match this file.
fn with_recent(log: &Path, end: u64, mut indexed: Indexed) -> Option<Indexed> {
    let index = File::open(path_of(log)).ok()?;
    let stored =
        (indexed.entries..).map_while(|n| Entry::decode_as(&bytes_at(&index, n).ok()?, RECENT_MAGIC));
    let positions = indexed.last_at + 1..end.min(indexed.last_at + INDEX_EVERY);
    for mark in stored.take_while(|mark| positions.contains(&mark.at)) {
        indexed.recent.push(mark, indexed.last_at);
    }

    let last = indexed.recent.all().last().filter(|last| is_of_file(log, last))?;
    Some(Indexed { to: last.at, latest: last.latest_before, batch_bytes_max: None, ..indexed })
}

/// Whether the batch of an entry begins where the entry says.
fn is_of_file(log: &Path, entry: &Entry) -> bool {
    let mut header = [0; HEADER_LEN];
    File::open(log).and_then(|file| file.read_exact_at(&mut header, entry.at)).is_ok()
        && BatchHeader::parse(&header).is_ok_and(|header| header.base_offset == entry.offset)
}

/// Finds the last recent mark or entry for which `is_before` returns true.
///
/// # Errors
/// As for [`search_entries`].
pub fn search(
    log: &Path,
    indexed: &Indexed,
    is_before: &dyn Fn(&Entry) -> bool,
) -> io::Result<Option<Entry>> {
    match indexed.recent.all().iter().copied().rfind(is_before) {
        Some(mark) => Ok(Some(mark)),
        None => search_entries(log, indexed, is_before),
    }
}

/// Finds the last entry for which `is_before` returns true, by bisection over the entries counted in `indexed`.
///
/// # Errors
/// `InvalidData` when an entry is damaged or missing, so that the index must be [rebuilt](rebuild).
pub fn search_entries(
    log: &Path,
    indexed: &Indexed,
    is_before: &dyn Fn(&Entry) -> bool,
) -> io::Result<Option<Entry>> {
    if indexed.entries == 0 {
        return Ok(None);
    }
    let damaged = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_string());
    let index = File::open(path_of(log)).map_err(|e| damaged(&e.to_string()))?;
    let mut low = 0;
    let mut high = indexed.entries;
    let mut found = None;
    while low < high {
        let middle = low + (high - low) / 2;
        let entry = entry_at(&index, middle).ok().flatten().filter(|entry| entry.at < indexed.to);
        let entry = entry.ok_or_else(|| damaged("an entry is damaged"))?;
        if is_before(&entry) {
            low = middle + 1;
            found = Some(entry);
        } else {
            high = middle;
        }
    }
    Ok(found)
}

/// All intact entries of a file's index.
pub fn entries(log: &Path) -> Vec<Entry> {
    let bytes = std::fs::read(path_of(log)).unwrap_or_default();
    bytes.as_chunks::<ENTRY_LEN>().0.iter().filter_map(Entry::decode).collect()
}

/// Whether the index of a file contains exactly these entries, or only the first of them. Missing entries are not an error.
pub fn matches(log: &Path, entries: &[Entry]) -> bool {
    let mut bytes = std::fs::read(path_of(log)).unwrap_or_default();
    while bytes.last_chunk().is_some_and(|last| Entry::decode_as(last, RECENT_MAGIC).is_some()) {
        bytes.truncate(bytes.len() - ENTRY_LEN);
    }
    let should: Vec<u8> = entries.iter().flat_map(Entry::encode).collect();
    should.starts_with(&bytes)
}

/// Replaces the index of a file by these entries.
///
/// # Errors
/// When it cannot be written, which callers may ignore.
pub fn replace(log: &Path, entries: &[Entry]) -> io::Result<()> {
    match std::fs::remove_file(path_of(log)) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => write(log, 0, entries),
    }
}

/// Rebuilds the index of a file from its batches.
///
/// # Errors
/// When the segment file itself cannot be read.
pub fn rebuild(log: &Path, end: u64) -> io::Result<Indexed> {
    let _ = std::fs::remove_file(path_of(log));
    complete(log, end)
}

fn entry_at(index: &File, n: u64) -> io::Result<Option<Entry>> {
    Ok(Entry::decode(&bytes_at(index, n)?))
}

fn bytes_at(index: &File, n: u64) -> io::Result<[u8; ENTRY_LEN]> {
    let mut bytes = [0; ENTRY_LEN];
    index.read_exact_at(&mut bytes, n * ENTRY_LEN as u64)?;
    Ok(bytes)
}

/// Calls `each` with the header and the latest timestamp of each batch from `from` to `end`, which must be batch
/// boundaries. Stops at damage.
fn walk_headers(log: &Path, from: u64, end: u64, each: &mut dyn FnMut(&BatchHeader, i64)) -> io::Result<()> {
    let file = File::open(log).map_err(|e| named(log, e))?;
    let mut at = from;
    let mut next = 0;
    let mut buf = Vec::new();
    while at + HEADER_LEN as u64 <= end {
        buf.resize(WALK_BYTES.min(end - at) as usize, 0);
        fill(&file, &mut buf, at).map_err(|e| named(log, e))?;
        let mut seen = 0_usize;
        while let Some(bytes) = buf.get(seen..seen.saturating_add(HEADER_LEN)) {
            // The damage is reported when the batches themselves are read.
            let Ok(header) = BatchHeader::parse(bytes) else { return Ok(()) };
            if header.base_offset < next {
                return Ok(());
            }
            next = header.next_offset();
            each(&header, read_timestamp(&file, &header, at + seen as u64));
            seen = seen.saturating_add(header.size_in_bytes());
        }
        at += seen as u64;
    }
    Ok(())
}

/// The latest timestamp of the batch at `at`. Its records are read only if the header does not tell.
fn read_timestamp(file: &File, header: &BatchHeader, at: u64) -> i64 {
    if !header.may_hide_timestamps() {
        return header.max_timestamp;
    }
    // Its length may be damaged.
    let mut batch = vec![0; header.size_in_bytes().min(BATCH_BYTES_USUAL)];
    fill(file, &mut batch, at).map_or(header.timestamp_bound(), |()| latest_timestamp(header, &batch))
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::LeaderEpoch;
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;

    /// Writes a file of batches of about 10 kB with unordered timestamps. Returns its path and length.
    fn file(dir: &Path, batches: i64) -> (PathBuf, u64) {
        let path = dir.join("00000000000000000000.log");
        let batch = |offset: i64| {
            let time = 1000 + offset * 10 - (offset % 3) * 25;
            let value = vec![7; 10_000];
            BatchBuilder::new().at(offset, LeaderEpoch(0)).record(time, None, Some(&value)).build()
        };
        let bytes: Vec<u8> = (0..batches).flat_map(batch).collect();
        std::fs::write(&path, &bytes).unwrap();
        (path, bytes.len() as u64)
    }

    fn reopened(indexed: Indexed) -> Indexed {
        Indexed { batch_bytes_max: None, ..indexed }
    }

    /// Checks the index by searching for every offset and timestamp in the file.
    fn check(path: &Path, indexed: &Indexed, end: u64, batches: i64) {
        let mut all = Vec::new();
        let mut at = 0;
        walk_headers(path, 0, end, &mut |header, latest| {
            all.push((header.base_offset, at, latest));
            at += header.size_in_bytes() as u64;
        })
        .unwrap();
        assert_eq!(all.len() as i64, batches);
        for &(offset, place, time) in &all {
            let found = search(path, indexed, &|entry| entry.offset <= offset).unwrap();
            let from = found.map_or(0, |entry| entry.at);
            assert!(from <= place && place - from < INDEX_EVERY + 20_000, "offset {offset}");
            let first = all.iter().find(|(.., t)| *t >= time).unwrap().1;
            let found = search(path, indexed, &|entry| entry.latest_before < time).unwrap();
            let from = found.map_or(0, |entry| entry.at);
            assert!(from <= first && first - from < INDEX_EVERY + 20_000, "time {time}");
        }
    }

    #[test]
    fn every_batch_is_found_by_offset_and_by_time() {
        let dir = tempfile::tempdir().unwrap();
        let (path, end) = file(dir.path(), 200);
        let indexed = complete(&path, end).unwrap();
        assert!(indexed.entries() > 20);
        check(&path, &indexed, end, 200);
        assert_eq!(complete(&path, end).unwrap(), reopened(indexed), "it is complete already");
    }

    #[test]
    fn missing_damaged_and_stale_entries_are_rebuilt() {
        let dir = tempfile::tempdir().unwrap();
        let (path, end) = file(dir.path(), 200);
        let whole = complete(&path, end).unwrap();
        let index = path_of(&path);
        let bytes = std::fs::read(&index).unwrap();

        // A truncated index: the remaining entries are kept, the others rebuilt.
        std::fs::write(&index, &bytes[..bytes.len() / 2 + 5]).unwrap();
        assert_eq!(complete(&path, end).unwrap(), reopened(whole));
        assert_eq!(std::fs::read(&index).unwrap(), bytes);
        // Entries of batches that were never synced.
        let stale = Entry { offset: 5000, at: end + 10, latest_before: 1 }.encode();
        std::fs::write(&index, [&bytes[..], &stale].concat()).unwrap();
        assert_eq!(complete(&path, end).unwrap(), reopened(whole));
        assert_eq!(std::fs::read(&index).unwrap(), bytes);
        // A flipped bit in the middle is found by a search.
        let mut rotten = bytes.clone();
        rotten[bytes.len() / ENTRY_LEN / 2 * ENTRY_LEN + 9] ^= 4;
        std::fs::write(&index, &rotten).unwrap();
        let e = search(&path, &whole, &|entry| entry.offset < 100).unwrap_err();
        assert_eq!(e.kind(), io::ErrorKind::InvalidData);
        assert_eq!(rebuild(&path, end).unwrap(), whole);
        check(&path, &whole, end, 200);
        // The index of another file.
        let other = Entry { offset: 17, at: 70_000, latest_before: 1 }.encode();
        std::fs::write(&index, other).unwrap();
        assert_eq!(complete(&path, end).unwrap(), whole);
        // No index.
        std::fs::remove_file(&index).unwrap();
        assert!(search(&path, &whole, &|entry| entry.offset < 100).is_err());
        assert_eq!(complete(&path, end).unwrap(), whole);
        assert_eq!(std::fs::read(&index).unwrap(), bytes);
    }

    #[test]
    fn recent_marks_are_stored_after_the_entries_and_used_only_for_their_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, end) = file(dir.path(), 20);
        let whole = complete(&path, end).unwrap();
        let (regular, last) = (entries(&path), *whole.recent.all().last().unwrap());
        assert_eq!(search(&path, &whole, &|entry| entry.offset <= 19).unwrap().unwrap().offset, 19);

        write_recent(&path, &whole).unwrap();
        assert!(matches(&path, &regular) && entries(&path) == regular);
        let of_entries = last_good(&path, end).unwrap();
        assert_eq!(with_recent(&path, end, of_entries).unwrap().to, last.at, "only the last batch is read");
        assert!(with_recent(&path, last.at, of_entries).unwrap().to < last.at, "after a truncation");
        assert_eq!(complete(&path, end).unwrap(), reopened(whole));
        assert!(with_recent(&path, end, of_entries).is_none(), "they are removed before the file changes");

        write_as(&path, whole.entries, &[Entry { offset: 99, ..last }], RECENT_MAGIC).unwrap();
        assert_eq!(complete(&path, end).unwrap(), reopened(whole));
    }

    #[test]
    fn an_index_written_incrementally_equals_a_rebuilt_one() {
        let dir = tempfile::tempdir().unwrap();
        let (path, end) = file(dir.path(), 50);
        let mut by_hand = Indexed::default();
        walk_headers(&path, 0, end, &mut |header, latest| {
            let first = by_hand.entries();
            let entry = by_hand.note(header, latest);
            write(&path, first, entry.as_slice()).unwrap();
        })
        .unwrap();
        let grown = std::fs::read(path_of(&path)).unwrap();
        assert_eq!(rebuild(&path, end).unwrap(), by_hand);
        assert_eq!(std::fs::read(path_of(&path)).unwrap(), grown);
    }
}
