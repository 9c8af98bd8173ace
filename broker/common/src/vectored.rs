//! Writes a message that consists of several buffers, without copying them.

use std::io;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// The most bytes in one write call.
const WRITE_BYTES: usize = 256 << 10;
/// The most buffers that the kernel takes in one call.
const WRITE_PIECES: usize = 1024;

/// Writes and flushes all buffers, and leaves `out` empty. A large message is written in parts, and yields to other tasks in between: the kernel
/// copies the bytes on this thread, which serves other connections, too.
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
    let mut from = out.iter().take_while(|piece| piece.is_empty()).count();
    let mut since_yield = 0;
    while from < out.len() {
        let mut room = WRITE_BYTES;
        let slices: Vec<io::IoSlice<'_>> = out[from..]
            .iter()
            .take(WRITE_PIECES)
            .map_while(|piece| {
                let part = piece.get(..piece.len().min(room))?;
                room -= part.len();
                (room > 0 || !part.is_empty()).then(|| io::IoSlice::new(part))
            })
            .collect();
        let mut written = write.write_vectored(&slices).await?;
        if written == 0 && out[from..].iter().any(|b| !b.is_empty()) {
            return Err(io::ErrorKind::WriteZero.into());
        }
        since_yield += written;
        while from < out.len() && written >= out[from].len() {
            written -= std::mem::take(&mut out[from]).len();
            from += 1;
        }
        if from < out.len() {
            out[from].advance(written);
            if since_yield >= WRITE_BYTES {
                since_yield = 0;
                tokio::task::yield_now().await;
            }
        }
    }
    out.clear();
    write.flush().await
}
