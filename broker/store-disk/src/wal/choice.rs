//! Chooses the engine at the start, by trying all that a log does with io_uring.
//!
//! That a ring can be created proves little: Linux before 5.6 lacks the operation for writing, a seccomp profile may forbid
//! only the submission, and the kernel may be unable to start its workers. A log may use its ring only under load, so it
//! would fail much later.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use chronik_logic_data::wal::format::BLOCK;
use rustix::fs::{MemfdFlags, memfd_create};

use super::buffer::AlignedBuf;
use super::engine::{Engine, GroupFile, RING_ENTRIES, on_ring, ring, submitted};
use super::{FlushMode, probe};

/// The configured engine (`chronik.wal.engine`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineChoice {
    /// io_uring if it works here, else `pwrite`.
    Auto,
    /// io_uring for every group; without it, the broker does not start.
    Required,
    /// `pwrite`.
    Disabled,
}

/// For each operation. The disk has just flushed without io_uring.
const OPERATION_LIMIT: Duration = Duration::from_secs(10);

/// Chooses the engine for a log in `dir`. The text is the reason, shown in the log, `/v1/identity` and a metric's label.
///
/// # Errors
/// If io_uring is required, and does not work.
pub fn choose(choice: EngineChoice, dir: &Path) -> Result<(Engine, String), String> {
    choose_with(choice, &|flush| scratch(dir, flush), OPERATION_LIMIT)
}

/// Opens a file to write a block to.
type Open<'a> = dyn Fn(FlushMode) -> io::Result<File> + Sync + 'a;

fn choose_with(choice: EngineChoice, open: &Open<'_>, limit: Duration) -> Result<(Engine, String), String> {
    if choice == EngineChoice::Disabled {
        return Ok((Engine::Pwrite, "chronik.wal.engine=disabled".to_string()));
    }
    // On a separate thread, since a tokio runtime cannot be created inside another.
    let tried = std::thread::scope(|s| {
        s.spawn(|| try_io_uring(open, limit)).join().unwrap_or_else(|_| Err("its probe panicked".to_string()))
    });
    match (tried, choice) {
        (Ok(()), EngineChoice::Required) => Ok((Engine::IoUring, "the kernel offers io_uring".to_string())),
        (Ok(()), _) => {
            let reason = "the kernel offers io_uring; the small groups of a lone producer may use pwrite";
            Ok((Engine::IoUringUnderLoad, reason.to_string()))
        }
        (Err(why), EngineChoice::Required) => {
            Err(format!("chronik.wal.engine=required, but io_uring cannot be used here: {why}"))
        }
        (Err(why), _) => Ok((Engine::Pwrite, format!("io_uring cannot be used: {why}"))),
    }
}

/// A full or failing disk says nothing about io_uring, so a file in memory takes its place.
fn scratch(dir: &Path, flush: FlushMode) -> io::Result<File> {
    probe::scratch(dir, flush, BLOCK)
        .or_else(|_| Ok(File::from(memfd_create("chronik-probe", MemfdFlags::CLOEXEC)?)))
}

fn try_io_uring(open: &Open<'_>, limit: Duration) -> Result<(), String> {
    let runtime = ring().map_err(refused)?;
    // tokio-uring ignores an error of the submission. The second ring also shows that both logs can have one.
    let second = tokio_uring::uring_builder().build(RING_ENTRIES).map_err(refused)?;
    second.submit().map_err(refused)?;
    let tried = on_ring(&runtime, try_operations(open, limit));
    if tried.as_ref().is_err_and(|(_, e)| e.kind() == io::ErrorKind::TimedOut) {
        // Dropping it would wait for the operation, or panic if that cannot be submitted.
        std::mem::forget(runtime);
    }
    tried.map_err(|(what, e)| format!("a ring can be created, but {what} fails ({e})"))
}

/// The error names the operation that has failed.
async fn try_operations(open: &Open<'_>, limit: Duration) -> Result<(), (&'static str, io::Error)> {
    within(limit, submitted(tokio_uring::no_op())).await.map_err(|e| ("an empty operation", e))?;
    for (flush, what) in
        [(FlushMode::Dsync, "a write with O_DSYNC"), (FlushMode::Fdatasync, "a write with fdatasync")]
    {
        let file = open(flush).map_err(|e| ("the creation of a file to try it with", e))?;
        let file = GroupFile::new(Engine::IoUring, 2, file);
        let write = async {
            let written = file.write(flush, AlignedBuf::zeroed(BLOCK).into_bytes(), 0).await?;
            if written.used_io_uring { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::ECANCELED)) }
        };
        within(limit, write).await.map_err(|e| (what, e))?;
    }
    Ok(())
}

async fn within(limit: Duration, operation: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let late = || io::Error::new(io::ErrorKind::TimedOut, format!("no result within {limit:?}"));
    tokio::time::timeout(limit, operation).await.unwrap_or_else(|_| Err(late()))
}

fn refused(e: io::Error) -> String {
    let hint = match e.raw_os_error() {
        Some(libc::ENOSYS) => "the kernel lacks it, or a seccomp profile or an emulator hides it",
        Some(libc::EPERM) => "a seccomp profile or kernel.io_uring_disabled forbids it",
        Some(libc::ENOMEM) => "the limit on locked memory (memlock) is too small",
        _ => "the kernel refused to set up an io_uring",
    };
    format!("{hint} ({e})")
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::OwnedFd;

    use rustix::fs::{OFlags, fcntl_setfl};

    use super::*;

    /// Whether this machine can write a file in memory through io_uring. If not, all choices are `pwrite`.
    fn has_io_uring() -> bool {
        let in_memory = |_| Ok(File::from(memfd_create("test", MemfdFlags::CLOEXEC)?));
        choose_with(EngineChoice::Required, &in_memory, OPERATION_LIMIT).is_ok()
    }

    fn assert_falls_back(open: &Open<'_>, limit: Duration, cause: &str) {
        let (engine, reason) = choose_with(EngineChoice::Auto, open, limit).unwrap();
        assert_eq!(engine, Engine::Pwrite, "{reason}");
        let refusal = choose_with(EngineChoice::Required, open, limit).unwrap_err();
        assert!(refusal.starts_with("chronik.wal.engine=required"), "{refusal}");
        assert_eq!([reason.contains(cause), refusal.contains(cause)], [has_io_uring(); 2], "{reason}");
    }

    #[test]
    fn a_write_or_flush_that_fails_is_named() {
        let read_only = |_| File::open("/dev/null");
        assert_falls_back(&read_only, OPERATION_LIMIT, "a write with O_DSYNC fails (Bad file");
        let without_flush = |_| File::options().write(true).open("/dev/null");
        assert_falls_back(&without_flush, OPERATION_LIMIT, "a write with fdatasync fails (Invalid argument");
    }

    #[test]
    fn an_operation_without_a_result_is_given_up() {
        let (_reader, writer) = io::pipe().unwrap();
        let mut full = File::from(OwnedFd::from(writer));
        fcntl_setfl(&full, OFlags::NONBLOCK).unwrap();
        while full.write(&[0; BLOCK]).is_ok() {}
        fcntl_setfl(&full, OFlags::empty()).unwrap();
        assert_falls_back(&|_| full.try_clone(), Duration::from_millis(20), "no result within 20ms");
    }

    #[test]
    fn the_choice_needs_no_space_and_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let expected = if has_io_uring() { Engine::IoUringUnderLoad } else { Engine::Pwrite };
        for dir in [dir.path(), &dir.path().join("absent")] {
            let (engine, reason) = choose(EngineChoice::Auto, dir).unwrap();
            assert_eq!(engine, expected, "{reason}");
        }
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
