//! Verifies a complete segment file, and continues after damage, to find out which parts can be read.

#[cfg(test)]
mod tests;

use std::fs::File;
use std::path::Path;
use std::{fmt, io};

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc, HEADER_LEN, latest_timestamp};
use chronik_logic_data::store::checkpoint::SegmentState;
use chronik_logic_data::wal::format::BLOCK;

use super::index::{self, Entry, Indexed};
use super::named;
use super::scan::{SCAN_BYTES_MAX, first_intact};
use super::walk::{Cursor, Damage, ReadAt, is_damage, may_be_long, walk_from};
use crate::wal::files::{is_uncached, open_uncached, read_aligned};

/// The maximum number of damaged parts that are distinguished in a file. The last one extends to its end.
const DAMAGED_MAX: usize = 16;
/// The maximum number of positions that are tried to find the next intact batch.
const PROBES_MAX: usize = 256;

/// A part of a segment file that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damaged {
    pub at: u64,
    /// The position of the next intact batch, or the end of the file.
    pub to: u64,
    /// The range of lost offsets, which may include some that compaction had removed before.
    pub from_offset: Offset,
    pub to_offset: Offset,
    pub why: String,
    /// The bytes could not be read, and may be intact.
    pub is_unreadable: bool,
}

impl Damaged {
    fn up_to(damage: Damage, to: u64, to_offset: Offset) -> Damaged {
        let Damage { at, next, why, is_unreadable, .. } = damage;
        Damaged { at, to, from_offset: next, to_offset, why, is_unreadable }
    }
}

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Damaged { at, to, from_offset, to_offset, why, .. } = self;
        write!(f, "bytes {at} to {to}: {why}: ")?;
        match *to_offset {
            Offset::MAX => write!(f, "offsets from {from_offset} on cannot be read"),
            to => write!(f, "offsets {from_offset} to {} cannot be read", to - 1),
        }
    }
}

/// The expected contents of a file.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    pub base_offset: Offset,
    /// The synced length.
    pub bytes: u64,
    /// The offset after the last batch; `Offset::MAX` if it is not known.
    pub end_offset: Offset,
    /// Whether it is known to have no gaps between its offsets.
    pub is_dense: bool,
}

impl Extent {
    pub fn of(state: &SegmentState) -> Extent {
        let SegmentState { base_offset, bytes, end_offset, is_dense, .. } = *state;
        Extent { base_offset, bytes, end_offset, is_dense }
    }

    fn cursor(&self) -> Cursor {
        let Extent { base_offset: next, bytes: end, end_offset, is_dense } = *self;
        Cursor { at: 0, next, end, end_offset, is_dense }
    }
}

/// The result of a verification.
#[derive(Debug, Default)]
pub struct Verified {
    pub damaged: Vec<Damaged>,
    /// The expected entries of the index. Only valid if nothing is damaged.
    pub entries: Vec<Entry>,
    /// All intact batches.
    pub indexed: Indexed,
}

/// Reads a file without the page cache if possible, so that the device is really read, and no other data is evicted.
pub struct UncachedFile {
    file: File,
    len: u64,
    is_uncached: bool,
}

impl UncachedFile {
    /// # Errors
    /// When the file cannot be opened.
    pub fn open(path: &Path) -> io::Result<UncachedFile> {
        let file = open_uncached(path)?;
        Ok(UncachedFile { len: file.metadata()?.len(), is_uncached: is_uncached(&file), file })
    }

    /// # Errors
    /// When the device reports an error, or the file is too short.
    pub fn read(&self, at: u64, len: usize) -> io::Result<Bytes> {
        if at + len as u64 > self.len {
            let why = format!("the file ends at byte {}", self.len);
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, why));
        }
        self.forget(at, len);
        let (buf, lead) = read_aligned(&self.file, at, len)?;
        self.forget(at, len);
        Ok(buf.into_bytes().slice(lead..lead + len))
    }

    /// If the page cache cannot be bypassed, removes the range from it: before reading, so that the device is really read,
    /// and afterwards, since the data is not needed again.
    fn forget(&self, at: u64, len: usize) {
        if !self.is_uncached {
            let len = std::num::NonZeroU64::new(len as u64);
            let _ = rustix::fs::fadvise(&self.file, at, len, rustix::fs::Advice::DontNeed);
        }
    }
}

/// Verifies a file from `cursor` on: all checksums, the order of offsets, and the length. After damage, it continues at the next
/// intact batch, which it finds by the length of the damaged one, by the index, or by a scan.
/// `each` is called with every intact batch.
///
/// # Errors
/// When reading fails for another reason than damage, or `each` fails.
fn verify<E: From<io::Error>>(
    read: ReadAt<'_>,
    known: &[Entry],
    mut cursor: Cursor,
    each: &mut dyn FnMut(&BatchHeader, &Bytes) -> Result<(), E>,
) -> Result<Verified, E> {
    let mut found = Verified::default();

    loop {
        let damage = walk_from(read, cursor, &mut |_, header, batch| {
            found.entries.extend(found.indexed.note(header, latest_timestamp(header, batch)));
            each(header, batch).map(|()| true)
        })?;
        let Some(damage) = damage else { return Ok(found) };

        // With too many damaged parts, the rest of the file counts as one.
        let part = if found.damaged.len() + 1 < DAMAGED_MAX {
            damaged_part(read, known, damage, &cursor)?
        } else {
            Damaged::up_to(damage, cursor.end, cursor.end_offset)
        };
        cursor.at = part.to;
        cursor.next = part.to_offset;
        found.damaged.push(part);
    }
}

/// The part from `damage` up to the next intact batch, or to the end.
pub(super) fn damaged_part(
    read: ReadAt<'_>,
    known: &[Entry],
    damage: Damage,
    cursor: &Cursor,
) -> io::Result<Damaged> {
    let (to, to_offset) = resume(read, known, &damage, cursor)?.unwrap_or((cursor.end, cursor.end_offset));
    Ok(Damaged::up_to(damage, to, to_offset))
}

/// Finds the first intact batch after damage. Returns its position and offset.
fn resume(
    read: ReadAt<'_>,
    known: &[Entry],
    damage: &Damage,
    cursor: &Cursor,
) -> io::Result<Option<(u64, Offset)>> {
    // Several batches in a row may be damaged. Follow their lengths as long as the headers are plausible.
    let mut next = damage.next_at;
    for _ in 0..PROBES_MAX {
        let Some(at) = next else { break };
        let Some(header) = header_at(read, at, damage.next, cursor)? else { break };
        if is_intact(read, at, &header)? {
            return Ok(Some((at, header.base_offset)));
        }
        next = Some(at + header.size_in_bytes() as u64);
    }

    // Otherwise, the index may know where a later batch begins.
    let mut indexed = None;
    for entry in known.iter().filter(|entry| entry.at > damage.at).take(PROBES_MAX) {
        if is_start(read, entry, damage.next, cursor)? {
            indexed = Some((entry.at, entry.offset));
            break;
        }
    }

    // The batches before that one may be intact, too, unless the damaged one reaches that far.
    let (end, end_offset) = indexed.unwrap_or((cursor.end, cursor.end_offset));
    let gap_bytes = end.saturating_sub(damage.at);
    if damage.next_at == Some(end) || gap_bytes > SCAN_BYTES_MAX {
        return Ok(indexed);
    }
    let gap = Cursor { at: damage.at, next: damage.next, end, end_offset, ..*cursor };
    let bytes = readable(read(gap.at, gap_bytes as usize))?;
    Ok(bytes.and_then(|bytes| first_intact(&bytes, &gap)).or(indexed))
}

/// Whether an intact batch begins where the index says, at or after the offset `next`.
pub(super) fn is_start(read: ReadAt<'_>, entry: &Entry, next: Offset, cursor: &Cursor) -> io::Result<bool> {
    match header_at(read, entry.at, next, cursor)? {
        Some(header) if header.base_offset == entry.offset => is_intact(read, entry.at, &header),
        _ => Ok(false),
    }
}

/// The header at a position, if it is plausible for a batch at or after the offset `next`.
fn header_at(read: ReadAt<'_>, at: u64, next: Offset, cursor: &Cursor) -> io::Result<Option<BatchHeader>> {
    let rest = cursor.end.saturating_sub(at);
    if rest < HEADER_LEN as u64 {
        return Ok(None);
    }
    let header = readable(read(at, HEADER_LEN))?.and_then(|bytes| BatchHeader::parse(&bytes).ok());
    Ok(header.filter(|header| {
        let fits = may_be_long(read, at, header.size_in_bytes(), cursor.end);
        fits && header.base_offset >= next && header.next_offset() <= cursor.end_offset
    }))
}

fn is_intact(read: ReadAt<'_>, at: u64, header: &BatchHeader) -> io::Result<bool> {
    let batch = readable(read(at, header.size_in_bytes()))?;
    Ok(batch.is_some_and(|batch| Batches::new(&batch, Crc::Check).next().is_some_and(|found| found.is_ok())))
}

/// Turns a read error that means damage into `None`.
fn readable(read: io::Result<Bytes>) -> io::Result<Option<Bytes>> {
    match read {
        Ok(bytes) => Ok(Some(bytes)),
        Err(e) if is_damage(&e) => Ok(None),
        Err(e) => Err(e),
    }
}

/// Whether a file ends at `at`, except for the zeros with which a direct write has filled its last block.
pub fn is_padding(path: &Path, at: u64) -> bool {
    let has_only_zeros = |file: UncachedFile| {
        file.len == at.next_multiple_of(BLOCK as u64)
            && file.read(at, (file.len - at) as usize).is_ok_and(|rest| rest.iter().all(|byte| *byte == 0))
    };
    UncachedFile::open(path).is_ok_and(has_only_zeros)
}

/// Verifies the file at `path`.
///
/// # Errors
/// When the file cannot be opened or read for another reason than damage, or `each` fails.
pub fn verify_file<E: From<io::Error>>(
    path: &Path,
    extent: &Extent,
    each: &mut dyn FnMut(&BatchHeader, &Bytes) -> Result<(), E>,
) -> Result<Verified, E> {
    match open_part(path, &extent.cursor())? {
        Ok(file) => verify(&mut |at, len| file.read(at, len), &index::entries(path), extent.cursor(), each),
        Err(lost) => Ok(Verified { damaged: vec![lost], ..Verified::default() }),
    }
}

/// Opens a file in order to read a `part` of it. If the file is missing or damaged, the inner error says that the part is lost.
pub(super) fn open_part(path: &Path, part: &Cursor) -> io::Result<Result<UncachedFile, Damaged>> {
    match UncachedFile::open(path) {
        Ok(file) => Ok(Ok(file)),
        Err(e) if is_damage(&e) || e.kind() == io::ErrorKind::NotFound => Ok(Err(Damaged {
            at: part.at,
            to: part.end,
            is_unreadable: true,
            from_offset: part.next,
            to_offset: part.end_offset,
            why: format!("the file cannot be opened: {e}"),
        })),
        Err(e) => Err(named(path, e)),
    }
}
