//! The groups that are on their way to the device. The WAL thread polls their writes itself, without a task for each.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use chronik_logic_data::wal::commit::Submission;

use super::buffer::AlignedBuf;
use super::engine::{Engine, GroupFile, Written, submitted};
use super::{WriteMode, files};

/// The file that groups are written to.
pub struct OpenFile {
    pub mode: WriteMode,
    /// The file is opened once for each group in flight. Linux reports a failed write-back only once to each open file,
    /// so a flush that shared one could miss the error of its own group.
    handles: Vec<Rc<GroupFile>>,
    blocks_for_lone_producer: bool,
}

impl OpenFile {
    /// `file` is the one at `path`, and must be open for this mode. If it cannot be opened again, fewer groups can be in flight.
    pub fn new(engine: Engine, mode: WriteMode, path: &Path, file: File) -> OpenFile {
        let warn = |e: &io::Error| {
            tracing::warn!(file = %path.display(), "cannot open a WAL file again, so fewer groups are in flight: {e}");
        };
        let others = (1..mode.in_flight)
            .map_while(|_| files::open_for_groups(path, mode.flush).inspect_err(warn).ok());
        let handles =
            [file].into_iter().chain(others).map(|file| GroupFile::new(engine, mode.in_flight, file));
        OpenFile {
            mode,
            handles: handles.map(Rc::new).collect(),
            blocks_for_lone_producer: engine == Engine::IoUringUnderLoad && mode.in_flight == 1,
        }
    }

    pub fn max_in_flight(&self) -> usize {
        self.handles.len()
    }

    fn unused_handle(&self) -> Rc<GroupFile> {
        let unused = self.handles.iter().find(|handle| Rc::strong_count(handle) == 1);
        unused.expect("no more groups than `max_in_flight` are written at a time").clone()
    }
}

/// The sequence of a group, and the result of its write.
pub type Finished = (u64, io::Result<Written>);

type PendingWrite = Pin<Box<dyn Future<Output = io::Result<Written>>>>;

struct Write {
    sequence: u64,
    sent_at: Instant,
    result: PendingWrite,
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
        let Submission { sequence, file_offset, buf, has_lone_producer, .. } = group;
        let file = self.file.unused_handle();
        let flush = self.file.mode.flush;
        let bytes = buf.into_bytes();
        let blocks = matches!(*file, GroupFile::Blocking(_))
            || self.file.blocks_for_lone_producer && has_lone_producer;
        self.has_unsubmitted |= !blocks && matches!(*file, GroupFile::IoUring(_));

        let to_write = bytes.clone();
        let result: PendingWrite = if blocks {
            Box::pin(async move { file.write_blocking(flush, to_write, file_offset) })
        } else {
            begin(Box::pin(async move { file.write(flush, to_write, file_offset).await }))
        };
        self.in_flight.push_back(Write { sequence, sent_at, result });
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

/// Hands a write to the ring or to a thread, by polling it once. The next poll registers the real waker.
fn begin(mut write: PendingWrite) -> PendingWrite {
    match write.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Box::pin(std::future::ready(result)),
        Poll::Pending => write,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Seek, SeekFrom};

    use super::*;
    use crate::wal::FlushMode;

    const MODE: WriteMode = WriteMode { flush: FlushMode::Fdatasync, in_flight: 4 };

    /// Descriptors that share their errors also share their position.
    #[test]
    fn groups_in_flight_share_no_open_file() {
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        let open = OpenFile::new(Engine::Pwrite, MODE, &path, file);
        let in_flight = [(); 4].map(|()| open.unused_handle());
        for handle in &in_flight {
            let GroupFile::Pwrite(file) = &**handle else { panic!("another engine") };
            assert_eq!(file.clone().seek(SeekFrom::Current(1)).unwrap(), 1);
        }
    }

    #[test]
    fn a_file_that_cannot_be_opened_again_takes_one_group_at_a_time() {
        let open = OpenFile::new(Engine::Pwrite, MODE, Path::new(""), tempfile::tempfile().unwrap());
        assert_eq!(open.max_in_flight(), 1);
    }
}
