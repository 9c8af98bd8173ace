//! Small files that are replaced atomically and durably.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use chronik_core::wal::pacing::Pressure;

use crate::wal::Pacer;
use crate::wal::files::sync_dir;
use crate::wal::filesystem::overwrite_in_place;

/// Creates a directory with its parents, unless it exists, and makes their names durable. Without that, a power failure may
/// lose the directory, with all files that were flushed in it.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let device = std::fs::metadata(dir)?.dev();
    let dir = std::fs::canonicalize(dir)?;
    let is_on_device = |parent: &&Path| std::fs::metadata(parent).is_ok_and(|found| found.dev() == device);
    for parent in dir.ancestors().skip(1).take_while(is_on_device) {
        match sync_dir(parent) {
            // A broker has created nothing in a directory that it may not open.
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => break,
            result => result?,
        }
    }
    Ok(())
}

/// Replaces the contents of `dir/name` with `bytes`. After a crash at any moment, the file has either the old or the new
/// contents.
pub fn replace(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    replace_by(dir, name, &|mut file| file.write_all(bytes).and_then(|()| file.sync_all()))
}

/// `write` fills the new file, and flushes it.
fn replace_by(dir: &Path, name: &str, write: &dyn Fn(&File) -> io::Result<()>) -> io::Result<()> {
    let tmp = temporary(dir, name);
    write(&File::create(&tmp)?)?;
    std::fs::rename(&tmp, dir.join(name))?;
    sync_dir(dir)
}

/// Like [`replace`], but through the pacer, and if the disk is full, uses the space that was [reserved](reserve_space). Deletions must be recorded
/// before files are removed, so without it a full disk could never be freed. Only as much as needed is released, since
/// other writers would use up the rest, and none would be left for the next replacement.
pub fn replace_on_full_disk(
    dir: &Path,
    name: &str,
    bytes: &[u8],
    pacer: &Pacer,
    pressure: Pressure,
) -> io::Result<()> {
    let pressure = || pressure;
    let write = |file: &File| {
        let mut writer = pacer.writer(file, &pressure);
        writer.write_all(bytes).and_then(|()| writer.flush())
    };
    let mut is_logged = false;
    loop {
        match replace_by(dir, name, &write) {
            Err(e) if e.kind() == io::ErrorKind::StorageFull => {
                if !release_space(&spare(dir, name), bytes.len())? {
                    return Err(e);
                }
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::debug!("the disk is full: writing {name} into reserved space");
                }
            }
            done => return done,
        }
    }
}

/// Shortens the reserve file by at least `bytes`. Returns false if it was already empty.
fn release_space(path: &Path, bytes: usize) -> io::Result<bool> {
    let file = match File::options().write(true).open(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    let len = file.metadata()?.len();
    let less = bytes.next_multiple_of(RESERVE_STEP) as u64;
    file.set_len(len.saturating_sub(less) / RESERVE_STEP as u64 * RESERVE_STEP as u64)?;
    Ok(len > 0)
}

/// Space is reserved and released in multiples of this, which are whole blocks on any file system.
const RESERVE_STEP: usize = 64 << 10;

/// Reserves disk space for a later replacement of `dir/name` by up to twice as many bytes.
///
/// # Errors
/// When the disk is full, among others. Space reserved until then is kept.
pub fn reserve_space(dir: &Path, name: &str, bytes: usize) -> io::Result<()> {
    let mut file = File::options().create(true).append(true).open(spare(dir, name))?;
    if file.metadata()?.len() == 0 {
        // Otherwise btrfs could compress the zeros.
        overwrite_in_place(&file)?;
    }
    let wanted = (bytes * 2).next_multiple_of(1 << 20) as u64;
    // Written zeros take up space on every file system, unlike `set_len`.
    let zeros = [0; RESERVE_STEP];
    for _ in (file.metadata()?.len()..wanted).step_by(RESERVE_STEP) {
        file.write_all(&zeros)?;
    }
    Ok(())
}

/// Where the new contents of `dir/name` are written first.
pub(crate) fn temporary(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.tmp"))
}

fn spare(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.spare"))
}

/// The bytes of `dir/name`, `None` if there is no such file.
pub fn read(dir: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(dir.join(name)) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_and_space_is_reserved_once() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert_eq!(read(dir, "f").unwrap(), None);
        replace_on_full_disk(dir, "f", b"one", &Pacer::default(), Pressure::NONE).unwrap();
        assert_eq!(read(dir, "f").unwrap().as_deref(), Some(b"one".as_slice()));
        reserve_space(dir, "f", 10).unwrap();
        let len = || std::fs::metadata(spare(dir, "f")).unwrap().len();
        assert_eq!(len(), 1 << 20);
        reserve_space(dir, "f", (1 << 19) + 1).unwrap();
        assert_eq!(len(), 2 << 20);
        reserve_space(dir, "f", 10).unwrap();
        assert_eq!(len(), 2 << 20, "it does not shrink");
    }

    #[test]
    fn only_needed_space_is_released_and_reserved_again() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let path = spare(dir, "f");
        assert!(!release_space(&path, 1).unwrap(), "none was reserved");
        reserve_space(dir, "f", 10).unwrap();
        let len = || std::fs::metadata(&path).unwrap().len();
        assert!(release_space(&path, 13_000).unwrap());
        assert_eq!(len(), (1 << 20) - RESERVE_STEP as u64);
        reserve_space(dir, "f", 10).unwrap();
        assert_eq!(len(), 1 << 20);
        assert!(release_space(&path, 2 << 20).unwrap());
        assert_eq!(len(), 0);
        assert!(!release_space(&path, 1).unwrap(), "nothing is left");
    }
}
