//! Reads the lines of standard input on a separate thread, until it ends or the reading is stopped.

use std::io::{self, BufReader, Read};
use std::os::unix::net::UnixStream;

use futures::executor::block_on;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use tokio::sync::mpsc::{Receiver, channel};

use super::lines::{LINE_BYTES_MAX, Line, read_lines, read_whole};

/// The maximum number of lines that are read ahead of sending.
const READ_AHEAD: usize = 100;
/// After a longer line, nothing is read ahead.
const READ_AHEAD_LINE_BYTES: usize = 1 << 20;

/// The error with which a stop ends the input. No error of the operating system has this kind.
const STOPPED: io::ErrorKind = io::ErrorKind::Other;

/// Dropping it stops the reading. The complete lines that were read still arrive.
pub struct StopGuard {
    _socket: UnixStream,
}

/// Starts reading. With `whole`, all of the input is one line.
pub fn lines(whole: bool) -> io::Result<(Receiver<io::Result<Line>>, StopGuard)> {
    let (sender, receiver) = channel(READ_AHEAD);
    let (stop, guard) = UnixStream::pair()?;
    std::thread::spawn(move || {
        let input = BufReader::new(StoppableStdin { stop });
        let mut send = |line: Line| {
            let is_long = line.1.len() > READ_AHEAD_LINE_BYTES;
            sender.blocking_send(Ok(line)).is_ok()
                && (!is_long || block_on(sender.reserve_many(READ_AHEAD)).is_ok())
        };
        let result = if whole {
            read_whole(input, LINE_BYTES_MAX).map(|all| _ = send((1, all)))
        } else {
            read_lines(input, LINE_BYTES_MAX, &mut send)
        };
        if let Some(error) = result.err().filter(|error| error.kind() != STOPPED) {
            let _ = sender.blocking_send(Err(error));
        }
    });
    Ok((receiver, StopGuard { _socket: guard }))
}

/// Standard input without a buffer, so that a stop leaves nothing behind that was taken from it.
struct StoppableStdin {
    /// Becomes readable when the [`StopGuard`] is dropped.
    stop: UnixStream,
}

impl Read for StoppableStdin {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let stdin = io::stdin();
        let mut waiting = [PollFd::new(&self.stop, PollFlags::IN), PollFd::new(&stdin, PollFlags::IN)];
        retry_on_intr(|| poll(&mut waiting, None))?;
        if !waiting[0].revents().is_empty() {
            return Err(STOPPED.into());
        }
        Ok(rustix::io::read(&stdin, buf)?)
    }
}
