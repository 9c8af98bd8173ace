//! Writes appended batches to their file: through the page cache, or directly (ADR 0022).
//!
//! A direct write consists of whole blocks. It repeats the bytes that its first block has already, and fills its last block with
//! zeros, which are no part of the segment.

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::wal::format::{BLOCK, GroupBuffer};
use rustix::fs::{OFlags, fcntl_setfl};

use super::chunk::bytes_in;
use crate::wal::buffer::AlignedBuf;
use crate::wal::files::write_back;

/// The batches at the end of a file that are not flushed yet. The thread that has appended them writes them without a lock.
pub struct Append {
    pub(super) file: Arc<File>,
    pub(super) at: u64,
    pub(super) pieces: Vec<Bytes>,
    /// The bytes of the same block before `at`, if the last write was direct.
    pub(super) last_block: Option<Bytes>,
}

/// An append that is on its way to the device.
#[must_use]
pub struct Written {
    file: Arc<File>,
    /// The bytes of a direct write after its last whole block.
    last_block: Option<Bytes>,
}

/// An append that is durable.
#[must_use]
pub struct Flushed {
    pub(super) last_block: Option<Bytes>,
}

/// The bytes of a file between its last whole block and `end`, as a direct write has left them.
pub(super) struct LastBlock {
    pub base_offset: Offset,
    pub end: u64,
    pub bytes: Bytes,
}

impl Append {
    pub fn bytes(&self) -> u64 {
        bytes_in(&self.pieces)
    }

    pub fn write_cached(&self) -> io::Result<Written> {
        // After a direct write, whatever the cache has of that block is replaced.
        let before = self.last_block.clone().unwrap_or_default();
        let pieces = std::iter::once(&before).chain(&self.pieces);
        write_all_at(&self.file, pieces, self.at - before.len() as u64)?;
        Ok(Written { file: self.file.clone(), last_block: None })
    }

    /// Blocks until the device has the bytes. Returns `None` if the file system refuses direct writes.
    pub fn write_direct(&self) -> io::Result<Option<Written>> {
        let lead = self.at as usize % BLOCK;
        let before = match &self.last_block {
            Some(remembered) => remembered.clone(),
            None => self.read_before(lead)?,
        };
        let (blocks, last_block) = in_blocks(&before, &self.pieces);

        let written = fcntl_setfl(&self.file, OFlags::DIRECT)
            .map_err(io::Error::from)
            .and_then(|()| write_all_at(&self.file, &blocks, self.at - lead as u64));
        fcntl_setfl(&self.file, OFlags::empty())?;

        match written {
            Ok(()) => Ok(Some(Written { file: self.file.clone(), last_block: Some(last_block) })),
            Err(e) if e.raw_os_error() == Some(libc::EINVAL) => Ok(None),
            Err(e) => {
                // If this fails too, a repair has to restore the block's batches.
                let _ = self.restore_before(&before);
                Err(e)
            }
        }
    }

    /// A direct write that has failed leaves its first block undefined, whose bytes `before` the append may be acknowledged.
    fn restore_before(&self, before: &[u8]) -> io::Result<()> {
        self.file.write_all_at(&padded_copy(&[before]), self.at - before.len() as u64)?;
        self.file.sync_data()
    }

    fn read_before(&self, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        simulated_bug!(LastBlockNotRead => return Ok(bytes.into()));
        self.file.read_exact_at(&mut bytes, self.at - len as u64)?;
        Ok(bytes.into())
    }
}

impl Written {
    /// Blocks until the device has the bytes. That makes nothing durable.
    pub fn write_back(&self) -> io::Result<()> {
        if self.last_block.is_some() { Ok(()) } else { write_back(&self.file) }
    }

    pub fn flush(self) -> io::Result<Flushed> {
        simulated_bug!(RecycleBeforeSync => return Ok(self.skip_flush()));
        simulated_bug!(DirectWriteUnflushed => if self.last_block.is_some() {
            return Ok(self.skip_flush());
        });
        self.file.sync_data()?;
        Ok(Flushed { last_block: self.last_block })
    }

    /// Only for planted bugs.
    pub fn skip_flush(self) -> Flushed {
        Flushed { last_block: self.last_block }
    }
}

/// Returns aligned buffers with `before`, the `pieces` and zeros up to the end of a block; and the bytes before these zeros in that
/// block. The whole blocks of the last piece are not copied if they are aligned in memory as they will be in the file.
fn in_blocks(before: &[u8], pieces: &[Bytes]) -> (Vec<Bytes>, Bytes) {
    let mut parts: Vec<&[u8]> = std::iter::once(before).chain(pieces.iter().map(Bytes::as_ref)).collect();
    let mut blocks = Vec::new();

    if let Some(last) = pieces.last() {
        let last_at = len_of(&parts) - last.len();
        let from = last_at.next_multiple_of(BLOCK) - last_at;
        let to = from + last.len().saturating_sub(from) / BLOCK * BLOCK;
        if from < to && last.as_ptr().addr() % BLOCK == last_at % BLOCK {
            parts.pop();
            parts.push(&last[..from]);
            blocks.extend([padded_copy(&parts), last.slice(from..to)]);
            parts = vec![&last[to..]];
        }
    }

    let rest = padded_copy(&parts);
    let len = len_of(&parts);
    // A slice would keep the whole buffer alive.
    let last_block = Bytes::copy_from_slice(&rest[len - len % BLOCK..len]);
    blocks.push(rest);
    (blocks, last_block)
}

fn len_of(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

fn padded_copy(parts: &[&[u8]]) -> Bytes {
    let len = len_of(parts);
    let mut buffer = AlignedBuf::with_capacity(len, None);
    for part in parts {
        buffer.append(part);
    }
    buffer.append_zeros(len.next_multiple_of(BLOCK) - len);
    buffer.into_bytes()
}

/// Writes the pieces one after the other, without joining them first.
fn write_all_at<'a>(file: &File, pieces: impl IntoIterator<Item = &'a Bytes>, mut at: u64) -> io::Result<()> {
    let pieces = pieces.into_iter().filter(|piece| !piece.is_empty());
    let mut slices: Vec<IoSlice<'_>> = pieces.map(|piece| IoSlice::new(piece)).collect();
    let mut unwritten = &mut slices[..];

    while !unwritten.is_empty() {
        match rustix::io::pwritev(file, unwritten, at) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                IoSlice::advance_slices(&mut unwritten, written);
                at += written as u64;
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}
