//! Walks over the batches of a file, and verifies all checksums and the order of offsets.

use std::io;
use std::path::Path;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchError, BatchHeader, Batches, Crc, HEADER_LEN};
use chronik_logic_data::store::checkpoint::SegmentState;
use chronik_logic_data::wal::format::BLOCK;
use thiserror::Error;

use super::named;
use super::read::{ReadAhead, fill, open};

/// The number of bytes read at a time, unless a batch is larger.
const WALK_BYTES: usize = 1 << 20;
/// Near an unreadable position, reads become smaller, down to a single header.
const SMALL_BYTES: usize = HEADER_LEN;
/// The size up to which a batch is read as its header says. No batch is larger unless `socket.request.max.bytes` is.
pub(super) const BATCH_BYTES_USUAL: usize = 128 << 20;

/// A position at which a file should contain an intact batch, but does not.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("byte {at}: {why}")]
pub struct Damage {
    pub at: u64,
    pub why: String,
    /// Everything before this offset is intact.
    pub next: Offset,
    /// The position of the next batch, if the length in the damaged one is correct.
    pub next_at: Option<u64>,
    /// The bytes could not be read, and may be intact.
    pub is_unreadable: bool,
}

impl Damage {
    pub(super) fn new(at: u64, next: Offset, next_at: Option<u64>, why: impl ToString) -> Damage {
        Damage { at, why: why.to_string(), next, next_at, is_unreadable: false }
    }

    /// Converts the damage into an I/O error for the file at `path`.
    pub fn in_file(&self, path: &Path) -> io::Error {
        named(path, io::Error::new(io::ErrorKind::InvalidData, self.to_string()))
    }
}

/// Reads a number of bytes (second argument) at a position (first argument).
pub type ReadAt<'a> = &'a mut dyn FnMut(u64, usize) -> io::Result<Bytes>;

/// The range of a file that is still to be walked over.
#[derive(Clone, Copy, Debug)]
pub struct Cursor {
    pub at: u64,
    /// The minimum offset of the next batch.
    pub next: Offset,
    pub end: u64,
    /// All batches end at or before this offset.
    pub end_offset: Offset,
    /// Whether each batch begins where the one before it ends.
    pub is_dense: bool,
}

impl Cursor {
    /// The whole file of a segment.
    pub fn of(segment: &SegmentState) -> Cursor {
        let SegmentState { base_offset: next, bytes: end, end_offset, is_dense, .. } = *segment;
        Cursor { at: 0, next, end, end_offset, is_dense }
    }
}

/// Whether a batch at `at` may be as long as its header says, in a file of `end` bytes. The checksum does not cover the
/// length, and a damaged one must not take much memory: a very large batch has to end in the file's last block, or where another
/// batch begins.
pub fn may_be_long(read: ReadAt<'_>, at: u64, batch_bytes: usize, end: u64) -> bool {
    let next = at.saturating_add(batch_bytes as u64);
    let is_start = |bytes: Bytes| BatchHeader::parse(&bytes).is_ok();
    next == end
        || next.checked_next_multiple_of(BLOCK as u64) == Some(end)
        || next < end && (batch_bytes <= BATCH_BYTES_USUAL || read(next, HEADER_LEN).is_ok_and(is_start))
}

/// Whether a read error means that data is lost, rather than, for example, that the process has no file descriptors left.
pub fn is_damage(e: &io::Error) -> bool {
    const LOST: [i32; 5] = [libc::EIO, libc::EBADMSG, libc::EUCLEAN, libc::ENODATA, libc::EREMOTEIO];
    let kinds = [io::ErrorKind::UnexpectedEof, io::ErrorKind::InvalidData];
    kinds.contains(&e.kind()) || e.raw_os_error().is_some_and(|code| LOST.contains(&code))
}

/// Walks over the batches in the first `end` bytes of a file, until `each` returns false or there is damage, which is
/// returned. `each` is called with the position, the header and the bytes of each batch.
///
/// # Errors
/// When the file cannot be opened, or `each` fails.
pub fn walk<E: From<io::Error>>(
    path: &Path,
    end: u64,
    each: &mut dyn FnMut(u64, &BatchHeader, &Bytes) -> Result<bool, E>,
) -> Result<Option<Damage>, E> {
    walk_part(path, Cursor { at: 0, next: 0, end, end_offset: Offset::MAX, is_dense: false }, each)
}

/// Like [`walk`], for a part of a file.
pub fn walk_part<E: From<io::Error>>(
    path: &Path,
    part: Cursor,
    each: &mut dyn FnMut(u64, &BatchHeader, &Bytes) -> Result<bool, E>,
) -> Result<Option<Damage>, E> {
    let file = open(path, ReadAhead::None)?;
    let mut read = |at, len| {
        let mut buf = vec![0; len];
        fill(&file, &mut buf, at).map_err(|e| named_if_needed(path, e))?;
        Ok(Bytes::from(buf))
    };
    walk_from(&mut read, part, each)
}

/// Adds the path to an error, unless it means damage: then the caller needs the original error code.
fn named_if_needed(path: &Path, e: io::Error) -> io::Error {
    if is_damage(&e) { e } else { named(path, e) }
}

/// Like [`walk_part`], but gets the bytes from `read`. Returns the first damage, or `None` if the walk has reached the end or
/// `each` has returned false.
pub fn walk_from<E: From<io::Error>>(
    read: ReadAt<'_>,
    from: Cursor,
    each: &mut dyn FnMut(u64, &BatchHeader, &Bytes) -> Result<bool, E>,
) -> Result<Option<Damage>, E> {
    let Cursor { mut at, next, end, end_offset, is_dense } = from;
    let mut order = OffsetOrder { next, end_offset, is_dense, previous: None };
    let mut read_bytes = WALK_BYTES;
    // The size of the batch at `at`, if the last read has ended within it.
    let mut batch_bytes = 0;

    while at < end {
        let len = usize::try_from(end - at).unwrap_or(usize::MAX).min(read_bytes.max(batch_bytes));
        let buf = match read(at, len) {
            Ok(buf) => buf,
            Err(e) if is_damage(&e) && len > batch_bytes.max(SMALL_BYTES) => {
                // Retry with a smaller read, to get the intact batches before the unreadable position.
                read_bytes = (read_bytes / 16).max(SMALL_BYTES);
                continue;
            }
            Err(e) if is_damage(&e) => {
                // Even the smallest read fails. Where the next batch begins is known only if this one's size is.
                let next_at = (batch_bytes > 0).then_some(at + batch_bytes as u64);
                let is_unreadable = e.raw_os_error().is_some();
                return Ok(Some(Damage { is_unreadable, ..Damage::new(at, order.next, next_at, e) }));
            }
            Err(e) => return Err(e.into()),
        };

        batch_bytes = 0;
        let mut intact_bytes = 0;
        for found in Batches::new(&buf, Crc::Check) {
            let batch_at = at + intact_bytes as u64;
            let (header, range) = match found {
                Ok(found) => found,
                Err(BatchError::Truncated { want, .. }) if may_be_long(read, batch_at, want, end) => {
                    // Read the batch again from its start, with its full size.
                    batch_bytes = want;
                    break;
                }
                Err(e) => {
                    let header = buf.get(intact_bytes..).and_then(|rest| BatchHeader::parse(rest).ok());
                    let next_at = header.map(|header| batch_at + header.size_in_bytes() as u64);
                    return Ok(Some(Damage::new(batch_at, order.next, next_at, e)));
                }
            };

            if let Err(damage) = order.advance(&header, batch_at, at + range.end as u64) {
                return Ok(Some(damage));
            }
            intact_bytes = range.end;

            if !each(batch_at, &header, &buf.slice(range))? {
                return Ok(None);
            }
        }
        at += intact_bytes as u64;
    }
    Ok(None)
}

/// Checks the offsets of a file's batches, which no checksum covers. [`Cursor`] explains the first fields.
struct OffsetOrder {
    next: Offset,
    end_offset: Offset,
    is_dense: bool,
    /// The position of the previous batch, and the minimum offset that applied to it.
    previous: Option<(u64, Offset)>,
}

impl OffsetOrder {
    /// Moves past the batch in the bytes from `at` to `batch_end`, unless its offsets are out of order.
    fn advance(&mut self, header: &BatchHeader, at: u64, batch_end: u64) -> Result<(), Damage> {
        let OffsetOrder { next, end_offset, is_dense, previous } = *self;
        let next_at = Some(batch_end);

        if header.base_offset < next {
            let why = format!("offset {} follows offset {}", header.base_offset, next - 1);
            // It may be the previous batch whose offset is wrong.
            let suspect = previous.filter(|(_, next_then)| header.base_offset >= *next_then);
            let (at, next) = suspect.unwrap_or((at, next));
            return Err(Damage::new(at, next, next_at, why));
        }
        if is_dense && header.base_offset > next {
            let why = format!("offset {} is where offset {next} was written", header.base_offset);
            return Err(Damage::new(at, next, next_at, why));
        }
        if header.next_offset() > end_offset {
            let why = format!("offset {} is beyond the end of the segment, {end_offset}", header.base_offset);
            return Err(Damage::new(at, next, next_at, why));
        }

        self.previous = Some((at, next));
        self.next = header.next_offset();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;

    #[test]
    fn a_very_large_batch_must_end_where_something_does() {
        const LARGE: usize = 300 << 20;
        let batch = Bytes::from(BatchBuilder::new().record(0, None, Some(b"v")).build());
        let is_read = |size: usize, end: usize, follows: &Bytes| {
            may_be_long(&mut |_, len| Ok(follows.slice(..len)), 1000, size, end as u64)
        };
        let damage = Bytes::from(vec![0; HEADER_LEN]);
        assert!(is_read(1 << 20, LARGE, &damage) && !is_read(1 << 20, 1 << 20, &damage));
        assert!(is_read(LARGE, LARGE + 1000, &damage), "at the end of the file");
        assert!(is_read(LARGE, LARGE + BLOCK, &damage), "before the zeros of a direct write");
        assert!(is_read(LARGE, 2 * LARGE, &batch) && !is_read(LARGE, 2 * LARGE, &damage));
    }
}
