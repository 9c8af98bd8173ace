//! Writes a message that consists of several buffers, without copying them.

use std::io;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// The most bytes in one write call.
const WRITE_BYTES: usize = 256 << 10;
/// The most buffers that the kernel takes in one call.
const WRITE_PIECES: usize = 1024;

/// Writes and flushes all buffers, and leaves `out` empty. A large message is written in parts, and yields to other
/// tasks in between: the kernel copies the bytes on this thread, which serves other connections, too.
///
/// If it is cancelled, `out` has the bytes that are not written yet.
pub async fn write_all(write: &mut (dyn AsyncWrite + Send + Unpin), out: &mut Vec<Bytes>) -> io::Result<()> {
    if let [one] = &mut out[..]
        && one.len() <= WRITE_BYTES
    {
        // Not `write_all_buf`, whose vectored write takes a longer way through the kernel.
        while !one.is_empty() {
            match write.write(one).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => one.advance(written),
            }
        }
        out.clear();
        return write.flush().await;
    }

    // The index of the first buffer that is not written completely.
    let mut from = out.iter().take_while(|piece| piece.is_empty()).count();
    let mut since_yield = 0;
    while from < out.len() {
        let slices = slices_for_one_call(&out[from..]);
        let written = write.write_vectored(&slices).await?;
        if written == 0 && out[from..].iter().any(|piece| !piece.is_empty()) {
            return Err(io::ErrorKind::WriteZero.into());
        }
        from += discard_written(&mut out[from..], written);

        since_yield += written;
        if from < out.len() && since_yield >= WRITE_BYTES {
            since_yield = 0;
            tokio::task::yield_now().await;
        }
    }

    out.clear();
    write.flush().await
}

/// The start of `pieces`, within [`WRITE_BYTES`] and [`WRITE_PIECES`].
fn slices_for_one_call(pieces: &[Bytes]) -> Vec<io::IoSlice<'_>> {
    let mut slices = Vec::new();
    let mut room = WRITE_BYTES;
    for piece in pieces.iter().take(WRITE_PIECES) {
        if room == 0 {
            break;
        }
        let part = &piece[..piece.len().min(room)];
        room -= part.len();
        slices.push(io::IoSlice::new(part));
    }
    slices
}

/// Releases the first `written` bytes of `pieces`. Returns the number of buffers that were written completely.
fn discard_written(pieces: &mut [Bytes], mut written: usize) -> usize {
    for (index, piece) in pieces.iter_mut().enumerate() {
        if written < piece.len() {
            piece.advance(written);
            return index;
        }
        written -= std::mem::take(piece).len();
    }
    pieces.len()
}
