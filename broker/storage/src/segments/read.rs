//! Reads batches from segment files. Every checksum is verified, and damage is never skipped.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use chronik_protocol::compression;
use chronik_protocol::ids::Offset;
use chronik_protocol::record_batch::{BatchError, BatchHeader, Batches, Crc, HEADER_LEN};

use super::index::INDEX_EVERY;
use super::walk::{Damage, is_damage, may_be_long};
use super::{ReadPosition, named};

/// The maximum size of one read request. The log's flushes go to the same device, and have to wait for earlier requests.
const STEP_BYTES: usize = 256 << 10;

/// Opens a file for reading, without read-ahead: the kernel would request megabytes from the device at once.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let file = File::open(path).map_err(|e| named(path, e))?;
    // It is only a hint, so an error can be ignored.
    let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random);
    Ok(file)
}

/// Fills `buf` from `at` on, in steps.
pub(super) fn fill(file: &File, buf: &mut [u8], mut at: u64) -> io::Result<()> {
    for step in buf.chunks_mut(STEP_BYTES) {
        file.read_exact_at(step, at)?;
        at += step.len() as u64;
    }
    Ok(())
}

/// The decompressed records of a batch. Their size is limited.
pub fn records_of(header: &BatchHeader, batch: &Bytes) -> io::Result<Bytes> {
    if header.record_count == 0 {
        return Ok(Bytes::new());
    }
    compression::decompress(header.attributes, &batch.slice(HEADER_LEN..))
}

/// Reads complete batches from `place` on, from the one that contains `from` up to `to`: at most `max_bytes`, but at least
/// one if `min_one` is set. If damage follows, only the batches before it are returned.
///
/// # Errors
/// `InvalidData` when the first batch is damaged.
pub fn read(
    place: &ReadPosition,
    from: Offset,
    to: Offset,
    max_bytes: usize,
    min_one: bool,
) -> io::Result<Bytes> {
    let file = open(&place.path)?;
    let mut read_at = |at: u64, len: usize| -> io::Result<Bytes> {
        let mut buf = vec![0; len];
        fill(&file, &mut buf, at)?;
        Ok(Bytes::from(buf))
    };
    let rest = place.end.saturating_sub(place.at);
    // Enough for the skipped batches and the result. A larger first batch is read again with its full size.
    let mut want = (INDEX_EVERY + max_bytes as u64).min(rest);
    loop {
        let mut buf = vec![0; want as usize];
        fill(&file, &mut buf, place.at).map_err(|e| match is_damage(&e) {
            true => Damage::new(place.at, place.first, None, e).in_file(&place.path),
            false => named(&place.path, e),
        })?;
        let mut result = 0..0;
        let mut complete = want == rest;
        let (mut whole, mut next) = (0, place.first);
        for batch in Batches::new(&buf, Crc::Check) {
            let damage = |why: String| Damage::new(place.at + whole, next, None, why).in_file(&place.path);
            let (header, range) = match batch {
                Ok(found) => found,
                Err(BatchError::Truncated { want: needed, .. })
                    if may_be_long(&mut read_at, place.at + whole, needed, place.end) =>
                {
                    want = want.max(whole + needed as u64);
                    break;
                }
                Err(_) if !result.is_empty() => break,
                Err(e) => return Err(damage(e.to_string())),
            };
            // The checksum does not cover the offset.
            let is_gap = place.is_dense && header.base_offset > next;
            if is_gap || header.base_offset < next || header.next_offset() > place.end_offset {
                if !result.is_empty() {
                    break;
                }
                return Err(damage(format!("unexpected offset {}", header.base_offset)));
            }
            (whole, next) = (range.end as u64, header.next_offset());
            if next <= from {
                continue;
            }
            let start = if result.is_empty() { range.start } else { result.start };
            let too_much = range.end - start > max_bytes && !(result.is_empty() && min_one);
            if too_much || next > to {
                complete = true;
                break;
            }
            result = start..range.end;
        }
        if complete || !result.is_empty() {
            return Ok(Bytes::from(buf).slice(result));
        }
        // The requested batch is larger than what was read.
        want = (want * 4).min(rest);
    }
}
