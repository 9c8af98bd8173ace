//! Writes appended batches to their file: through the page cache, or directly (ADR 0022).
//!
//! A direct write consists of whole blocks. It repeats the bytes that its first block has already, and fills its last block with
//! zeros, which are no part of the segment.

mod buffer;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, IoSlice, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::wal::format::BLOCK;
use rustix::fs::{OFlags, fcntl_setfl};

use self::buffer::with_buffer;
use super::chunk::bytes_in;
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
        let before = match &self.last_block {
            Some(remembered) => remembered.clone(),
            None => self.read_before(self.at as usize % BLOCK)?,
        };

        let written = fcntl_setfl(&self.file, OFlags::DIRECT)
            .map_err(io::Error::from)
            .and_then(|()| self.write_blocks(&before));
        fcntl_setfl(&self.file, OFlags::empty())?;

        match written {
            Ok(last_block) => Ok(Some(Written { file: self.file.clone(), last_block: Some(last_block) })),
            Err(e) if e.raw_os_error() == Some(libc::EINVAL) => Ok(None),
            Err(e) => {
                // If this fails too, a repair has to restore the block's batches.
                let _ = self.restore_before(&before);
                Err(e)
            }
        }
    }

    /// Returns the bytes after the last whole block.
    fn write_blocks(&self, before: &Bytes) -> io::Result<Bytes> {
        let mut at = self.at - before.len() as u64;
        let write = |blocks: &[u8]| {
            self.file.write_all_at(blocks, at)?;
            at += blocks.len() as u64;
            Ok(())
        };
        let pieces = std::iter::once(before).chain(&self.pieces);
        with_buffer(before.len() + self.bytes() as usize, |buffer| in_blocks(pieces, buffer, write))
    }

    /// A direct write that has failed leaves its first block undefined, whose bytes `before` the append may be acknowledged.
    fn restore_before(&self, before: &[u8]) -> io::Result<()> {
        let mut block = before.to_vec();
        block.resize(before.len().next_multiple_of(BLOCK), 0);
        self.file.write_all_at(&block, self.at - before.len() as u64)?;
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

/// Passes the `pieces` to `write`, one `buffer` at a time, with zeros up to the end of a block. Returns the bytes before these zeros
/// in that block.
fn in_blocks<'a>(
    pieces: impl IntoIterator<Item = &'a Bytes>,
    buffer: &mut [u8],
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<Bytes> {
    let mut filled = 0;
    for mut unread in pieces.into_iter().map(Bytes::as_ref) {
        while !unread.is_empty() {
            if filled == buffer.len() {
                write(buffer)?;
                filled = 0;
            }
            filled += unread.read(&mut buffer[filled..])?;
        }
    }

    // Without the zeros, the file would end with records of another partition.
    let padded = filled.next_multiple_of(BLOCK);
    buffer[filled..padded].fill(0);
    write(&buffer[..padded])?;
    Ok(Bytes::copy_from_slice(&buffer[filled - filled % BLOCK..filled]))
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
