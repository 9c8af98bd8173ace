//! The two I/O engines: io_uring through tokio-uring, and `pwrite`. With each, a group is reported as written only after it has
//! been flushed.
//!
//! Each operation of io_uring that is used here must also be tried in [`super::choice`].

use std::cell::Cell;
use std::fs::File;
use std::future::Future;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use chronik_base_threads::priority::request_short_slices;
use tokio::sync::Notify;

use super::FlushMode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    IoUring,
    /// io_uring, except for the small groups of a lone producer, which a blocking `pwrite` finishes sooner.
    IoUringUnderLoad,
    Pwrite,
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Engine::IoUring | Engine::IoUringUnderLoad => "io_uring",
            Engine::Pwrite => "pwrite",
        })
    }
}

/// Small enough for several rings to fit into a limit of 8 MiB of locked memory.
pub(super) const RING_ENTRIES: u32 = 64;

/// Longer than nearly every flush.
const SUBMIT_AGAIN_AFTER: Duration = Duration::from_millis(100);

pub(super) fn ring() -> io::Result<tokio_uring::Runtime> {
    tokio_uring::Runtime::new(tokio_uring::builder().entries(RING_ENTRIES))
}

pub(super) fn on_ring<T>(ring: &tokio_uring::Runtime, future: impl Future<Output = T>) -> T {
    ring.block_on(async {
        tokio_uring::spawn(wake_while_pending());
        future.await
    })
}

/// Runs a future on the engine's runtime, on the current thread.
pub fn block_on<T>(engine: Engine, future: impl Future<Output = T>) -> io::Result<T> {
    match engine {
        Engine::IoUring | Engine::IoUringUnderLoad => Ok(on_ring(&ring()?, future)),
        Engine::Pwrite => {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .max_blocking_threads(32)
                .thread_name("wal-pwrite-io")
                .on_thread_start(request_short_slices)
                .build()?;
            Ok(tokio::task::LocalSet::new().block_on(&runtime, future))
        }
    }
}

/// The operations of io_uring that this thread waits for.
///
/// tokio-uring submits operations when its thread goes to sleep, and ignores an error (EAGAIN if the kernel is short of
/// memory). Without another wake-up, an operation that was not submitted would be waited for forever. So the thread is woken
/// from time to time while it waits for any; a timer for each operation would cost several system calls.
#[derive(Default)]
struct Pending {
    count: Cell<usize>,
    begun: Notify,
}

thread_local! {
    static PENDING: Rc<Pending> = Rc::default();
}

async fn wake_while_pending() {
    let pending = PENDING.with(Rc::clone);
    loop {
        while pending.count.get() == 0 {
            pending.begun.notified().await;
        }
        tokio::time::sleep(SUBMIT_AGAIN_AFTER).await;
    }
}

/// Waits for an operation of io_uring.
pub(super) async fn submitted<T>(operation: impl Future<Output = T>) -> T {
    let _operation = Operation::begin();
    operation.await
}

/// Counts as pending until it is dropped.
struct Operation(Rc<Pending>);

impl Operation {
    fn begin() -> Operation {
        let pending = PENDING.with(Rc::clone);
        if pending.count.replace(pending.count.get() + 1) == 0 {
            pending.begun.notify_one();
        }
        Operation(pending)
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.0.count.set(self.0.count.get() - 1);
    }
}

/// A group that has been written and flushed.
pub struct Written {
    pub bytes: Bytes,
    pub used_io_uring: bool,
}

/// An open WAL file, ready for groups.
pub enum GroupFile {
    /// The calling thread writes each group itself, and does nothing else meanwhile.
    Blocking(File),
    IoUring(tokio_uring::fs::File),
    Pwrite(Arc<File>),
}

impl GroupFile {
    /// With `pwrite`, a single group in flight needs no other thread, which would only add its wake-ups to the time of a flush.
    pub fn new(engine: Engine, in_flight: usize, file: File) -> GroupFile {
        match engine {
            Engine::IoUring | Engine::IoUringUnderLoad => {
                GroupFile::IoUring(tokio_uring::fs::File::from_std(file))
            }
            Engine::Pwrite if in_flight == 1 => GroupFile::Blocking(file),
            Engine::Pwrite => GroupFile::Pwrite(Arc::new(file)),
        }
    }

    /// Writes a group and makes it durable.
    pub async fn write(&self, flush: FlushMode, bytes: Bytes, at: u64) -> io::Result<Written> {
        match self {
            GroupFile::Blocking(_) => self.write_blocking(flush, bytes, at),
            GroupFile::IoUring(file) => match write_on_ring(file, flush, bytes, at).await {
                (Err(e), bytes) if was_not_done(&e) => self.write_blocking(flush, bytes, at),
                (result, bytes) => result.map(|()| Written { bytes, used_io_uring: true }),
            },
            GroupFile::Pwrite(file) => {
                let file = file.clone();
                tokio::task::spawn_blocking(move || write_and_flush(&file, flush, bytes, at)).await?
            }
        }
    }

    /// Like [`GroupFile::write`], but with `pwrite` on this thread, whatever the engine is.
    pub fn write_blocking(&self, flush: FlushMode, bytes: Bytes, at: u64) -> io::Result<Written> {
        match self {
            GroupFile::Blocking(file) => write_and_flush(file, flush, bytes, at),
            GroupFile::Pwrite(file) => write_and_flush(file, flush, bytes, at),
            GroupFile::IoUring(file) => {
                // SAFETY: the descriptor stays open while `file` is borrowed, and is not closed here.
                #[allow(unsafe_code)]
                let file = ManuallyDrop::new(unsafe { File::from_raw_fd(file.as_raw_fd()) });
                write_and_flush(&file, flush, bytes, at)
            }
        }
    }
}

/// Whether the result of an operation on the ring says that the kernel has not carried it out, and so that the disk has not
/// failed. It cancels operations at the limit of threads, and some versions pass on an interruption, or a lack of requests or
/// memory. The whole group is then written and flushed again, so a real failure still shows.
fn was_not_done(e: &io::Error) -> bool {
    matches!(e.raw_os_error(), Some(libc::ECANCELED | libc::EAGAIN | libc::EINTR))
}

/// In `fdatasync` mode, the flush is sent only after the complete write: with linked requests, the flush could happen
/// before the rest of a short write.
async fn write_on_ring(
    file: &tokio_uring::fs::File,
    flush: FlushMode,
    bytes: Bytes,
    at: u64,
) -> (io::Result<()>, Bytes) {
    let (mut result, bytes) = submitted(file.write_all_at(bytes, at)).await;
    if result.is_ok() && flush == FlushMode::Fdatasync {
        result = submitted(file.sync_data()).await;
    }
    (result, bytes)
}

fn write_and_flush(file: &File, flush: FlushMode, bytes: Bytes, at: u64) -> io::Result<Written> {
    file.write_all_at(&bytes, at)?;
    if flush == FlushMode::Fdatasync {
        file.sync_data()?;
    }
    Ok(Written { bytes, used_io_uring: false })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_was_not_carried_out_is_repeated() {
        let is_repeated = |errno| was_not_done(&io::Error::from_raw_os_error(errno));
        assert_eq!([libc::ECANCELED, libc::EAGAIN, libc::EINTR].map(is_repeated), [true; 3]);
        assert_eq!([libc::EIO, libc::ENOSPC, libc::EROFS, libc::EDQUOT].map(is_repeated), [false; 4]);
    }

    #[test]
    fn an_operation_that_was_not_submitted_is_tried_again() {
        // As tokio-uring does, submits when the thread goes to sleep, but succeeds only the third time.
        let (submit, operation) = tokio::sync::oneshot::channel();
        let (submit, tries) = (std::sync::Mutex::new(Some(submit)), std::sync::atomic::AtomicUsize::new(0));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .on_thread_park(move || {
                if tries.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == 2 {
                    let submit = submit.lock().unwrap().take();
                    submit.unwrap().send(()).unwrap();
                }
            })
            .build()
            .unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            tokio::task::spawn_local(wake_while_pending());
            submitted(operation).await.unwrap();
        });
        PENDING.with(|pending| assert_eq!(pending.count.get(), 0));
    }
}
