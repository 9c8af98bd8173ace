//! Reads from segment files.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use chronik_base_protocol::compression;
use chronik_base_protocol::record_batch::{BatchHeader, HEADER_LEN};
use rustix::fs::{Advice, fadvise};

use super::select::{Selected, Selection, select};
use super::{ReadPosition, named};

/// The maximum size of one read request. The log's flushes go to the same device, and have to wait for earlier requests.
pub(super) const STEP_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAhead {
    None,
    /// The disk works while a response is sent, and the kernel fills its cache in larger, cheaper pages. It may request megabytes
    /// from the device at once.
    ByKernel,
}

pub(super) fn open(path: &Path, read_ahead: ReadAhead) -> io::Result<File> {
    let file = File::open(path).map_err(|e| named(path, e))?;
    let advice = match read_ahead {
        ReadAhead::None => Advice::Random,
        ReadAhead::ByKernel => Advice::Sequential,
    };
    // It is only a hint, so an error can be ignored.
    let _ = fadvise(&file, 0, None, advice);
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

/// Reads the `wanted` batches from `place` on, and leaves a bookmark after them. `begin` is called with the size of
/// each read from the file, and its result is kept until that read has ended.
///
/// # Errors
/// `InvalidData` when the first batch is damaged.
pub fn read<T>(
    place: &ReadPosition,
    wanted: Selection,
    read_ahead: ReadAhead,
    begin: &dyn Fn(u64) -> T,
) -> io::Result<Selected> {
    let file = open(&place.path, read_ahead)?;
    let source = |buffer: &mut Vec<u8>, range: Range<u64>| {
        let _reading = begin(range.end - range.start);
        append_range(&file, buffer, range)
    };
    let select = || select(&source, place.cursor(), place.expected_end.clone(), wanted);

    let selected = select().or_else(|e| {
        // Linux does not promise that the page cache agrees with a direct write that has overlapped with a read.
        let is_wrong = e.kind() == io::ErrorKind::InvalidData;
        if is_wrong && fadvise(&file, 0, None, Advice::DontNeed).is_ok() { select() } else { Err(e) }
    });
    let selected = selected.map_err(|e| named(&place.path, e))?;
    place.bookmarks.put(selected.cursor.next, selected.cursor.at);
    Ok(selected)
}

/// Appends a range of a file to `buffer`. Zeroing that memory first would cost more than verifying the checksums.
fn append_range(file: &File, buffer: &mut Vec<u8>, mut range: Range<u64>) -> io::Result<()> {
    while !range.is_empty() {
        let lacking = (range.end - range.start) as usize;
        buffer.reserve(lacking);
        let read = match rustix::io::pread(file, &mut buffer.spare_capacity_mut()[..lacking], range.start) {
            Ok(([], _)) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok((initialized, _)) => initialized.len(),
            Err(rustix::io::Errno::INTR) => continue,
            Err(e) => return Err(e.into()),
        };
        // SAFETY: `pread` has initialized this many bytes at the start of the spare capacity.
        #[allow(unsafe_code)]
        unsafe {
            buffer.set_len(buffer.len() + read);
        }
        range.start += read as u64;
    }
    Ok(())
}
