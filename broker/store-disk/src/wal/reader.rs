//! Reads records from the log that are not in a segment yet, and no longer in memory.

use std::io;
use std::path::Path;

use bytes::Bytes;
use chronik_base_protocol::ids::WalPosition;

use super::{Shared, files};

/// Reads `len` bytes at `position`. `None` if the file has been reused meanwhile; the data is in a segment then. The caller
/// must verify the checksums.
pub(super) fn read(
    dir: &Path,
    shared: &Shared,
    position: WalPosition,
    len: usize,
) -> io::Result<Option<Bytes>> {
    let Some((slot, place)) = shared.pool().locate(position) else { return Ok(None) };
    let read = shared.open_to_read(dir, slot).and_then(|file| {
        files::read_aligned(&file, place, len).inspect_err(|_| shared.mark_damaged(position))
    });

    // Check that the file was not reused or removed during the read.
    if shared.pool().locate(position) != Some((slot, place)) {
        return Ok(None);
    }
    let (buf, lead) = read?;
    Ok(Some(buf.into_bytes().slice(lead..lead + len)))
}
