//! Small files that are replaced atomically and durably.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use chronik_logic_data::flow::pacing::Pressure;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::filesystem::overwrite_in_place;
use crate::capacity::is_disk_full;
use crate::flow::Pacer;

/// Makes changes of a directory's entries durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

pub(crate) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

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
    let tmp = temporary(dir, name);
    // One that was kept on a full disk must not be overwritten: a power failure may make it the current file again.
    remove_if_exists(&tmp)?;
    let mut file = File::create(&tmp)?;
    file.write_all(bytes)?;
    file.sync_all()?;

    std::fs::rename(&tmp, dir.join(name))?;
    sync_dir(dir)
}

/// Like [`replace`], but through the pacer, and if the disk is full, uses the space that was [reserved](reserve_space).
/// Deletions must be recorded before files are removed, so without it a full disk could never be freed.
///
/// Other writers take whatever becomes free on a full disk. So only as much of the reserve is released as is needed,
/// and until it is complete again, the replaced file is kept for the next replacement to overwrite. That one then needs
/// space only to grow.
pub fn replace_on_full_disk(
    dir: &Path,
    name: &str,
    bytes: &[u8],
    pacer: &Pacer,
    pressure: Pressure,
) -> io::Result<()> {
    let target = dir.join(name);
    let tmp = temporary(dir, name);
    let has_kept_file = tmp.exists();
    if has_kept_file {
        // If the last exchange was not synced, a power failure would make this file the current one again.
        sync_dir(dir)?;
    }

    let mut releases = 0;
    while let Err(e) = overwrite(&tmp, bytes, pacer, pressure) {
        let may_release = is_disk_full(&e) && releases < RELEASES_MAX;
        // If the growth was not enough, the file system may need new blocks for overwriting, too.
        let reused_bytes = if releases == 0 { tmp.metadata().map_or(0, |tmp| tmp.len() as usize) } else { 0 };
        let needed_bytes = bytes.len().saturating_sub(reused_bytes).max(1);
        if !may_release || !release_space(&spare(dir, name), needed_bytes)? {
            return Err(e);
        }
        tracing::debug!("the disk is full: writing {name} into reserved space");
        releases += 1;
    }

    if has_kept_file || releases > 0 {
        exchange(&tmp, &target)?;
    } else {
        std::fs::rename(&tmp, &target)?;
    }
    sync_dir(dir)
}

/// Makes `bytes` the durable contents of a file, in the blocks that it already has.
fn overwrite(path: &Path, bytes: &[u8], pacer: &Pacer, pressure: Pressure) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    let len = bytes.len() as u64;
    if file.metadata()?.len() > len {
        file.set_len(len)?;
    }

    let pressure = || pressure;
    let mut writer = pacer.writer(&file, &pressure);
    writer.write_all(bytes)?;
    writer.flush()
}

/// Swaps two files atomically. Falls back to a rename if `target` is missing, or if the file system cannot swap.
fn exchange(tmp: &Path, target: &Path) -> io::Result<()> {
    match renameat_with(CWD, tmp, CWD, target, RenameFlags::EXCHANGE) {
        Err(Errno::NOENT | Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => std::fs::rename(tmp, target),
        result => Ok(result?),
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
/// How often one replacement releases space. A writer that is faster each time must not get the whole reserve at once.
const RELEASES_MAX: u32 = 2;

/// Reserves disk space for a later replacement of `dir/name` by up to twice as many bytes. Call it only after a replacement
/// has succeeded: once the reserve is complete, it removes the file that this one may have kept.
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

    remove_if_exists(&temporary(dir, name))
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
    fn the_replaced_file_is_reused_until_the_reserve_is_complete_again() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let replace_with = |bytes: &[u8]| {
            replace_on_full_disk(dir, "f", bytes, &Pacer::default(), Pressure::NONE).unwrap();
            assert_eq!(read(dir, "f").unwrap().as_deref(), Some(bytes));
            std::fs::metadata(dir.join("f")).unwrap().ino()
        };
        let first = replace_with(b"the longest contents");
        // What a failed attempt on a full disk leaves.
        File::create(temporary(dir, "f")).unwrap();

        let second = replace_with(b"short");
        assert_eq!([replace_with(b"shorter"), replace_with(b"longer again")], [first, second]);

        reserve_space(dir, "f", 10).unwrap();
        replace_with(b"with free space");
        assert!(!temporary(dir, "f").exists());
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
