//! Frees the space of obsolete segments in pieces. A file system that frees a gigabyte at once can delay the write-ahead log's
//! flushes by 100 ms, above all if it is mounted with `discard`.
//!
//! A large file is first moved to the directory `trash`, so that its name is free at once. Files that a crash or a stop
//! leaves there are removed after the next start.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use chronik_base_threads::throttle::StopSignal;
use chronik_logic_data::flow::WRITE_BYTES_MIN;
use chronik_logic_data::flow::pacing::{PIECE_BYTES_MAX, Pressure};

use super::Disk;

const DIR: &str = "trash";
const CHECK_EVERY: Duration = Duration::from_millis(500);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The pauses get shorter, and end when the trash has not been empty for this long.
const PAUSES_END_AFTER: Duration = Duration::from_secs(30);

pub(crate) struct Trash {
    dir: PathBuf,
    may_have_files: AtomicBool,
    is_emptying: AtomicBool,
    pub stop: StopSignal,
}

impl Trash {
    pub fn new(data_dir: &Path) -> Trash {
        Trash {
            dir: data_dir.join(DIR),
            may_have_files: AtomicBool::new(false),
            is_emptying: AtomicBool::new(false),
            stop: StopSignal::default(),
        }
    }

    /// Whether space is about to be freed.
    pub fn is_busy(&self) -> bool {
        self.may_have_files.load(Ordering::SeqCst) || self.is_emptying.load(Ordering::SeqCst)
    }

    fn add(&self, path: &Path, inode: u64) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        fs::rename(path, self.dir.join(inode.to_string()))?;
        self.may_have_files.store(true, Ordering::SeqCst);
        Ok(())
    }
}

/// Removes the files that the last run has left in the trash. To be called before the write-ahead log is opened, which
/// may need the space.
pub fn clear(data_dir: &Path) {
    let dir = data_dir.join(DIR);
    if let Err(e) = unless_missing(fs::remove_dir_all(&dir)) {
        tracing::warn!(dir = %dir.display(), "cannot remove the files of deleted segments: {e}");
    }
}

/// Starts the thread that empties the trash.
pub(crate) fn start(disk: Arc<Disk>) -> io::Result<std::thread::JoinHandle<()>> {
    std::thread::Builder::new().name("trash".to_string()).spawn(move || {
        while !disk.trash.stop.wait(CHECK_EVERY) {
            disk.trash.is_emptying.store(true, Ordering::SeqCst);
            let result = disk.empty_trash();
            disk.trash.is_emptying.store(false, Ordering::SeqCst);
            if let Err(e) = result {
                tracing::warn!(dir = %disk.trash.dir.display(), "cannot remove the files of deleted segments yet: {e}");
                disk.trash.may_have_files.store(true, Ordering::SeqCst);
                disk.trash.stop.wait(RETRY_AFTER);
            }
        }
    })
}

impl Disk {
    /// Removes a file of a segment, if it exists. Its space may be freed later.
    pub(crate) fn discard_file(&self, path: &Path) -> io::Result<()> {
        let large =
            fs::symlink_metadata(path).ok().filter(|file| file.len() > WRITE_BYTES_MIN && file.nlink() == 1);
        // Moving fails if the segments are on another file system.
        if large.is_some_and(|file| !self.space.is_short() && self.trash.add(path, file.ino()).is_ok()) {
            return Ok(());
        }
        unless_missing(fs::remove_file(path))
    }

    /// Continues after a file that cannot be removed, and returns the first error.
    fn empty_trash(&self) -> io::Result<()> {
        let began = Instant::now();
        let mut result = Ok(());
        while self.trash.may_have_files.swap(false, Ordering::SeqCst) {
            let files = match fs::read_dir(&self.trash.dir) {
                Ok(files) => files,
                Err(e) => return unless_missing(Err(e)),
            };
            for file in files.take_while(|_| !self.trash.stop.wait(Duration::ZERO)) {
                result = result.and(unless_missing(file.and_then(|file| self.free(&file.path(), began))));
            }
        }
        result
    }

    /// Unlinks a file, and shrinks it in pieces. If that ends early, the rest is freed when the file is closed.
    fn free(&self, path: &Path, began: Instant) -> io::Result<()> {
        let is_regular = fs::symlink_metadata(path)?.is_file();
        let file = is_regular.then(|| File::options().write(true).open(path).ok()).flatten();
        fs::remove_file(path)?;
        let Some(file) = file.filter(is_unreachable) else { return Ok(()) };
        let mut len = file.metadata()?.len();
        while len > 0 && !self.space.is_short() && !self.trash.stop.wait(Duration::ZERO) {
            let started = Instant::now();
            len = len.saturating_sub(PIECE_BYTES_MAX as u64);
            file.set_len(len)?;
            file.sync_data()?;
            self.wal.pacer().rest(
                started,
                Pressure::HIGH.at_deadline(began.elapsed().div_duration_f64(PAUSES_END_AFTER)),
            );
        }
        Ok(())
    }
}

pub(crate) fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|e| if e.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(e) })
}

/// Whether a file has no name, and nobody else has it open. A reader, or a backup with a hard link, must find it whole.
#[allow(unsafe_code)]
fn is_unreachable(file: &File) -> bool {
    /// Missing in the crate `libc`.
    const F_SETSIG: libc::c_int = 10;
    // SAFETY: the descriptor is open, and these commands take an integer.
    let set = |command: libc::c_int, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) } == 0;
    // Linux grants a write lease only for a file that is not open elsewhere. If somebody opens it before the lease is returned,
    // the process gets a signal, which has to be a harmless one.
    file.metadata().is_ok_and(|file| file.nlink() == 0)
        && set(F_SETSIG, libc::SIGURG)
        && set(libc::F_SETLEASE, libc::F_WRLCK)
        && set(libc::F_SETLEASE, libc::F_UNLCK)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::OpenOptionsExt;

    use bytes::Bytes;
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;
    use crate::testing::TestStorage;

    /// The disk of a storage with the topic `t`, and its segment files, of which each has one batch of 600 KiB.
    fn with_segments(storage: &mut TestStorage, count: usize) -> (Arc<Disk>, Vec<PathBuf>) {
        let id = storage.create_topic("t");
        storage.configure(id, |config| config.segment_bytes = 1000);
        let partition = storage.partition(id).unwrap();
        let value = vec![7; 600 << 10];
        for _ in 0..count {
            let batch = BatchBuilder::new().record(storage.now_ms(), None, Some(&value)).build();
            storage.append(&partition, &Bytes::from(batch)).unwrap();
            storage.settle();
            storage.checkpoint(true).unwrap();
        }
        let mut files = storage.files();
        files.retain(|path| path.extension().unwrap() == "log");
        assert_eq!(files.len(), count);
        (partition.disk.clone(), files)
    }

    fn in_trash(disk: &Disk) -> usize {
        fs::read_dir(&disk.trash.dir).map_or(0, Iterator::count)
    }

    #[test]
    fn large_files_of_a_deleted_topic_shrink_later_unless_somebody_else_has_them() {
        let mut storage = TestStorage::new();
        let (disk, files) = with_segments(&mut storage, 4);
        // Such a descriptor does not count as having the file open.
        let watch = |path| File::options().read(true).custom_flags(libc::O_PATH).open(path).unwrap();
        let watched: Vec<File> = files.iter().map(watch).collect();
        let lens = || watched.iter().map(|file| file.metadata().unwrap().len()).collect::<Vec<_>>();
        let before = lens();
        fs::hard_link(&files[0], disk.data_dir.join("linked before")).unwrap();
        let _reader = File::open(&files[2]).unwrap();
        storage.delete_topic("t");
        storage.checkpoint(true).unwrap();
        assert_eq!((storage.files().len(), in_trash(&disk), lens()), (0, 3, before.clone()));
        let moved = disk.trash.dir.join(watched[1].metadata().unwrap().ino().to_string());
        fs::hard_link(moved, disk.data_dir.join("linked after")).unwrap();
        disk.empty_trash().unwrap();
        assert_eq!((in_trash(&disk), lens()), (0, vec![before[0], before[1], before[2], 0]));
    }

    #[test]
    fn a_full_disk_gets_its_space_at_once() {
        let mut storage = TestStorage::new();
        let (disk, files) = with_segments(&mut storage, 1);
        disk.fill(true);
        disk.space.check_now();
        disk.discard_file(&files[0]).unwrap();
        assert_eq!((files[0].exists(), in_trash(&disk)), (false, 0));
    }

    #[test]
    fn the_next_start_empties_the_trash() {
        let mut storage = TestStorage::new();
        let (disk, _) = with_segments(&mut storage, 1);
        storage.delete_topic("t");
        storage.checkpoint(true).unwrap();
        assert_eq!(in_trash(&disk), 1);
        clear(&disk.data_dir);
        assert_eq!(in_trash(&disk), 0);
    }

    #[test]
    fn what_cannot_be_removed_is_reported_and_holds_up_nothing_else() {
        let mut storage = TestStorage::new();
        let (disk, files) = with_segments(&mut storage, 2);
        files.iter().for_each(|path| disk.discard_file(path).unwrap());
        fs::create_dir(disk.trash.dir.join("0")).unwrap();
        assert!(disk.empty_trash().is_err());
        assert_eq!(in_trash(&disk), 1);
    }
}
