//! Frees the space of obsolete segments in pieces. A file system that frees a gigabyte at once can delay the write-ahead log's
//! flushes by 100 ms, above all if it is mounted with `discard`.
//!
//! A large file is first moved to the directory `trash`, so that its name is free at once. What a crash or a stop leaves there is
//! removed after the next start.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use chronik_core::wal::pacing::{PIECE_BYTES_MAX, PIECE_BYTES_MIN, Pressure};

use crate::disk::Disk;
use crate::throttle::StopSignal;

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The pressure is full when the trash has not been empty for this long.
const FULL_PRESSURE_AFTER: Duration = Duration::from_secs(60);

pub(super) struct Trash {
    dir: PathBuf,
    may_have_files: AtomicBool,
    pub stop: StopSignal,
}

impl Trash {
    pub fn new(data_dir: &Path) -> Trash {
        Trash {
            dir: data_dir.join("trash"),
            may_have_files: AtomicBool::new(true),
            stop: StopSignal::default(),
        }
    }

    fn add(&self, path: &Path, inode: u64) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        fs::rename(path, self.dir.join(inode.to_string()))?;
        self.may_have_files.store(true, Ordering::SeqCst);
        Ok(())
    }
}

/// Starts the thread that empties the trash.
pub(super) fn start(disk: Arc<Disk>) -> io::Result<std::thread::JoinHandle<()>> {
    std::thread::Builder::new().name("trash".to_string()).spawn(move || {
        while !disk.trash.stop.wait(CHECK_EVERY) {
            disk.empty_trash();
        }
    })
}

impl Disk {
    /// Removes a file of a segment, if it exists. Its space may be freed later.
    pub(super) fn remove_file(&self, path: &Path) -> io::Result<()> {
        let large = fs::symlink_metadata(path)
            .ok()
            .filter(|file| file.len() > PIECE_BYTES_MIN as u64 && file.nlink() == 1);
        // Moving fails if the segments are on another file system.
        if large.is_some_and(|file| !self.space.is_short() && self.trash.add(path, file.ino()).is_ok()) {
            return Ok(());
        }
        match fs::remove_file(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn empty_trash(&self) {
        let began = Instant::now();
        while self.trash.may_have_files.swap(false, Ordering::SeqCst) {
            for file in fs::read_dir(&self.trash.dir).into_iter().flatten().flatten() {
                if self.trash.stop.wait(Duration::ZERO) {
                    return;
                }
                if let Err(e) = self.free(&file.path(), began) {
                    tracing::warn!(file = %file.path().display(), "cannot remove the file of a deleted segment: {e}");
                }
            }
        }
    }

    /// Whatever is left of the file is freed when it is closed.
    fn free(&self, path: &Path, began: Instant) -> io::Result<()> {
        let is_regular = fs::symlink_metadata(path)?.is_file();
        let file = is_regular.then(|| File::options().write(true).open(path).ok()).flatten();
        fs::remove_file(path)?;
        // It shrinks only without any name: a backup may have a hard link, and readers recognize a removed file by that.
        let Some(file) = file.filter(is_removed) else { return Ok(()) };
        let mut len = file.metadata()?.len();
        while len > 0 && !self.space.is_short() && !self.trash.stop.wait(Duration::ZERO) {
            let started = Instant::now();
            len = len.saturating_sub(PIECE_BYTES_MAX as u64);
            file.set_len(len)?;
            file.sync_data()?;
            self.wal.pacer().rest(started, Pressure(began.elapsed().div_duration_f64(FULL_PRESSURE_AFTER)));
        }
        Ok(())
    }
}

/// Whether an open file has no name any more. Then it may be shorter than its segment was.
pub(super) fn is_removed(file: &File) -> bool {
    file.metadata().is_ok_and(|file| file.nlink() == 0)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_core::record_batch::BatchBuilder;

    use super::*;
    use crate::segments::{Cursor, walk_part};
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
    fn large_files_of_a_deleted_topic_shrink_later_unless_a_backup_links_to_them() {
        let mut storage = TestStorage::new();
        let (disk, files) = with_segments(&mut storage, 3);
        let open: Vec<File> = files.iter().map(|path| File::open(path).unwrap()).collect();
        let lens = || open.iter().map(|file| file.metadata().unwrap().len()).collect::<Vec<_>>();
        let before = lens();
        fs::hard_link(&files[0], disk.data_dir.join("linked before")).unwrap();
        storage.delete_topic("t");
        storage.checkpoint(true).unwrap();
        assert_eq!((storage.files().len(), in_trash(&disk), lens()), (0, 2, before.clone()));
        let moved = disk.trash.dir.join(open[1].metadata().unwrap().ino().to_string());
        fs::hard_link(moved, disk.data_dir.join("linked after")).unwrap();
        disk.empty_trash();
        assert_eq!((in_trash(&disk), lens()), (0, vec![before[0], before[1], 0]));
    }

    #[test]
    fn a_full_disk_gets_its_space_at_once() {
        let mut storage = TestStorage::new();
        let (disk, files) = with_segments(&mut storage, 1);
        disk.fill(true);
        disk.space.check_now();
        disk.remove_file(&files[0]).unwrap();
        assert_eq!((files[0].exists(), in_trash(&disk)), (false, 0));
    }

    #[test]
    fn the_next_start_empties_the_trash() {
        let mut storage = TestStorage::new();
        let (disk, _) = with_segments(&mut storage, 1);
        storage.delete_topic("t");
        storage.checkpoint(true).unwrap();
        assert_eq!(in_trash(&disk), 1);
        drop(disk);
        storage.restart();
        let id = storage.create_topic("u");
        let disk = storage.partition(id).unwrap().disk.clone();
        disk.empty_trash();
        assert_eq!(in_trash(&disk), 0);
    }

    #[test]
    fn a_file_that_shrinks_while_it_is_read_is_missing_and_not_damaged() {
        let mut storage = TestStorage::new();
        let (disk, mut files) = with_segments(&mut storage, 3);
        files.sort();
        let bytes: Vec<u8> = files.iter().flat_map(|path| fs::read(path).unwrap()).collect();
        fs::write(&files[0], &bytes).unwrap();
        let whole = Cursor { at: 0, next: 0, end: bytes.len() as u64, end_offset: 3, is_dense: true };
        let walked = walk_part(&files[0], whole, &mut |_, _, _| {
            disk.remove_file(&files[0])?;
            disk.empty_trash();
            Ok::<_, io::Error>(true)
        });
        assert_eq!(walked.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
