//! The groups that are on their way to the device. The WAL thread polls their writes itself, without a task for each.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use chronik_core::wal::commit::Submission;

use super::WriteMode;
use super::buffer::AlignedBuf;
use super::engine::{Engine, GroupFile, submitted};

/// The file that groups are written to.
pub struct OpenFile {
    pub mode: WriteMode,
    usual: GroupFile,
    /// The same file for `pwrite`, if the usual way is the ring.
    blocking: Option<GroupFile>,
    blocks_for_lone_producer: bool,
}

impl OpenFile {
    /// `file` must be open for this mode.
    pub fn new(engine: Engine, mode: WriteMode, file: File) -> OpenFile {
        // Without a second descriptor, the ring takes all groups.
        let second = if engine == Engine::Pwrite { None } else { file.try_clone().ok() };
        OpenFile {
            mode,
            usual: GroupFile::new(engine, mode.in_flight, file),
            blocking: second.map(|file| GroupFile::new(Engine::Pwrite, 1, file)),
            blocks_for_lone_producer: engine == Engine::IoUringUnderLoad && mode.in_flight == 1,
        }
    }

    fn for_group(&self, group: &Submission<AlignedBuf>) -> GroupFile {
        let blocks = self.blocks_for_lone_producer && group.has_lone_producer;
        self.blocking.as_ref().filter(|_| blocks).unwrap_or(&self.usual).clone()
    }
}

/// A group that has been written and flushed.
pub struct Written {
    pub bytes: Bytes,
    pub used_io_uring: bool,
}

/// The sequence of a group, and the result of its write.
pub type Finished = (u64, io::Result<Written>);

struct Write {
    sequence: u64,
    sent_at: Instant,
    result: Pin<Box<dyn Future<Output = io::Result<Written>>>>,
}

pub struct GroupWriter {
    pub file: OpenFile,
    /// The oldest first.
    in_flight: VecDeque<Write>,
    /// Whether a write may be in the ring that the kernel does not know of yet.
    has_unsubmitted: bool,
}

impl GroupWriter {
    pub fn new(file: OpenFile) -> GroupWriter {
        GroupWriter { file, in_flight: VecDeque::new(), has_unsubmitted: false }
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// When the oldest unfinished write was sent.
    pub fn busy_since(&self) -> Option<Instant> {
        self.in_flight.front().map(|write| write.sent_at)
    }

    /// Begins to write a group, and returns its bytes. A blocking write waits for [`GroupWriter::poll_finished`].
    pub fn send(&mut self, group: Submission<AlignedBuf>, sent_at: Instant) -> Bytes {
        let (file, blocking) = (self.file.for_group(&group), self.file.blocking.clone());
        let Submission { sequence, file_offset, buf, .. } = group;
        let (blocks, used_io_uring) =
            (matches!(file, GroupFile::Blocking(_)), matches!(file, GroupFile::IoUring(_)));
        let (flush, bytes) = (self.file.mode.flush, buf.into_bytes());

        let to_write = bytes.clone();
        let result = Box::pin(async move {
            let (result, bytes) = file.write(flush, to_write, file_offset).await;
            match (result, blocking) {
                // At the limit of threads, the kernel cancels an operation that needs a worker. The disk has not failed.
                (Err(e), Some(blocking)) if used_io_uring && e.raw_os_error() == Some(libc::ECANCELED) => {
                    let (result, bytes) = blocking.write(flush, bytes, file_offset).await;
                    result.map(|()| Written { bytes, used_io_uring: false })
                }
                (result, _) => result.map(|()| Written { bytes, used_io_uring }),
            }
        });
        let mut write = Write { sequence, sent_at, result };

        // The first poll hands the group to the ring or to a thread. The next one registers the real waker.
        if !blocks
            && let Poll::Ready(result) = write.result.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            write.result = Box::pin(std::future::ready(result));
        }
        self.has_unsubmitted |= used_io_uring;
        self.in_flight.push_back(write);
        bytes
    }

    /// Returns after all writes have been submitted to the kernel. tokio-uring would submit them only when its thread goes
    /// to sleep, but there is other work to do while the device is busy.
    pub async fn submit(&mut self) {
        if std::mem::take(&mut self.has_unsubmitted) {
            let _ = submitted(tokio_uring::no_op()).await;
        }
    }

    /// Adds the writes that have ended to `finished`. The thread is expected to sleep if there are none.
    pub fn poll_finished(&mut self, context: &mut Context<'_>, finished: &mut Vec<Finished>) {
        self.in_flight.retain_mut(|write| {
            let Poll::Ready(result) = write.result.as_mut().poll(context) else { return true };
            finished.push((write.sequence, result));
            false
        });
        self.has_unsubmitted &= !finished.is_empty();
    }
}
