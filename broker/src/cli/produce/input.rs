//! Reads the lines of standard input on a separate thread, until it ends or the reading is stopped.

use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::net::UnixStream;

use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, poll};
use tokio::sync::mpsc::{Receiver, channel};

/// A line with its number, which begins at 1.
pub type Line = (u64, Bytes);

/// The maximum number of lines that are read ahead of sending. Each may have the size of the largest record.
const READ_AHEAD: usize = 100;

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
        let mut input = BufReader::new(StoppableStdin { stop });
        let mut send = |line: io::Result<Line>| match line {
            Err(error) if error.kind() == STOPPED => false,
            line => sender.blocking_send(line).is_ok(),
        };
        if whole {
            let mut all = Vec::new();
            send(input.read_to_end(&mut all).map(|_| (1, all.into())));
        } else {
            read_lines(&mut input, &mut send);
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
        poll(&mut waiting, None)?;
        if !waiting[0].revents().is_empty() {
            return Err(STOPPED.into());
        }
        Ok(rustix::io::read(&stdin, buf)?)
    }
}

/// Passes each line to `take`, until that returns false. A byte-order mark at the start and the line ends, also those of
/// Windows, are not part of a line.
fn read_lines(input: &mut impl BufRead, take: &mut dyn FnMut(io::Result<Line>) -> bool) {
    for number in 1.. {
        let mut line = Vec::new();
        match input.read_until(b'\n', &mut line) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) => {
                take(Err(error));
                return;
            }
        }

        if line.ends_with(b"\n") {
            line.pop();
            if line.ends_with(b"\r") {
                line.pop();
            }
        }
        let mut line = Bytes::from(line);
        if number == 1 && line.starts_with("\u{feff}".as_bytes()) {
            line = line.split_off("\u{feff}".len());
        }

        if !take(Ok((number, line))) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: &[u8]) -> Vec<Bytes> {
        let mut lines = Vec::new();
        read_lines(&mut &*input, &mut |line| {
            let (number, line) = line.unwrap();
            lines.push(line);
            number == lines.len() as u64
        });
        lines
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        let cases: [(&[u8], &[&str]); 6] = [
            (b"a\nb\n", &["a", "b"]),
            (b"a\nb", &["a", "b"]),
            (b"\xef\xbb\xbfa\r\nb\r\n", &["a", "b"]),
            (b"a\tb\n\n\xef\xbb\xbfc \n", &["a\tb", "", "\u{feff}c "]),
            (b"a\rb\r", &["a\rb\r"]),
            (b"", &[]),
        ];
        for (input, lines) in cases {
            assert_eq!(read(input), lines, "{input:?}");
        }
    }
}
