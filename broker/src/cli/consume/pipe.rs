//! Finds out which records a pipe's reader has taken. Those that are still in the pipe are lost if the reader ends.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::cursor::{Position, TopicPartition};

/// A reader such as `head` takes more than it uses, and then ends. So records count only if their reader is still there after this time.
pub const READER_CONFIRMS_AFTER: Duration = Duration::from_millis(100);

/// The pieces that have been written to a pipe, and may still be in it.
pub struct Pipe {
    file: File,
    written_bytes: u64,
    /// The value of `written_bytes` after each piece, and where its partition continues.
    pieces: VecDeque<(u64, TopicPartition, Position)>,
}

impl Pipe {
    /// `None` if the file is no pipe.
    pub fn of(file: &File) -> io::Result<Option<Pipe>> {
        if !file.metadata()?.file_type().is_fifo() {
            return Ok(None);
        }
        Ok(Some(Pipe { file: file.try_clone()?, written_bytes: 0, pieces: VecDeque::new() }))
    }

    pub fn add(&mut self, bytes: usize, partition: TopicPartition, position: Position) {
        self.written_bytes += bytes as u64;
        self.pieces.push_back((self.written_bytes, partition, position));
    }

    /// How many bytes of the pieces the reader has taken, at least. Fails if the reader is gone.
    pub fn taken_bytes(&self) -> io::Result<u64> {
        check_reader(&self.file)?;
        Ok(self.written_bytes.saturating_sub(rustix::io::ioctl_fionread(&self.file)?))
    }

    /// Whether the reader has taken all pieces. Fails if it is gone.
    pub fn is_drained(&self) -> io::Result<bool> {
        let Some((end, ..)) = self.pieces.back() else { return Ok(true) };
        Ok(self.taken_bytes()? >= *end)
    }

    pub fn has_piece_within(&self, bytes: u64) -> bool {
        self.pieces.front().is_some_and(|(end, ..)| *end <= bytes)
    }

    /// Removes the pieces within the first `bytes`, and returns their positions. Returns none if the reader is gone.
    pub fn confirm(&mut self, bytes: u64) -> impl Iterator<Item = (TopicPartition, Position)> {
        let taken = self.pieces.partition_point(|(end, ..)| *end <= bytes);
        let count = if check_reader(&self.file).is_ok() { taken } else { 0 };
        self.pieces.drain(..count).map(|(_, partition, position)| (partition, position))
    }

    pub fn forget_pieces(&mut self) {
        self.pieces.clear();
    }
}

/// Fails if the reader of a pipe or a socket is gone.
pub fn check_reader(file: &File) -> io::Result<()> {
    let mut polled = [PollFd::new(file, PollFlags::empty())];
    let is_gone = poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP);
    if is_gone { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
}
