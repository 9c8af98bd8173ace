//! The file `headers` in a WAL directory: block n has a backup of the header of the file in slot n, or zeros.
//!
//! [`chronik_logic_data::wal::headers`] has the rules. An absent or outdated backup only makes recovery notice less, so a full
//! disk is no reason to stop the log.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use chronik_logic_data::wal::format::{BLOCK, FileHeader};
use chronik_logic_data::wal::headers::HeaderBackups;

use super::buffer::AlignedBuf;
use super::{FlushMode, files};
use crate::capacity::is_disk_full;
use crate::directory::durable;
use crate::directory::filesystem::overwrite_in_place;

const FILE_NAME: &str = "headers";

/// The number of slots that have a file name.
const SLOTS_MAX: u64 = 100_000;

/// The backups that are readable.
pub fn read(dir: &Path) -> io::Result<HeaderBackups> {
    let mut backups = HeaderBackups::new();
    let file = match files::open_uncached(&dir.join(FILE_NAME)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(backups),
        file => file?,
    };

    // Block by block, so that a bad one costs only its own backup.
    let mut block = AlignedBuf::zeroed(BLOCK);
    for slot in 0..slots_in(file.metadata()?.len()) {
        if files::read_blocks(&file, place_of(slot), &mut block).is_ok()
            && let Ok(header) = FileHeader::decode(block.as_ref())
        {
            backups.insert(slot, header);
        }
    }
    Ok(backups)
}

/// Stores the backup of one header durably. The header must be durable in its own file.
pub fn store(dir: &Path, slot: u32, header: &FileHeader) -> io::Result<()> {
    let mut block = AlignedBuf::zeroed(BLOCK);
    block.as_mut().copy_from_slice(&header.encode());
    match write(dir, place_of(slot), &block) {
        Err(e) if is_disk_full(&e) => {
            warn_of_full_disk(dir, &e);
            Ok(())
        }
        result => result,
    }
}

/// Replaces all backups durably. The file keeps its length, so that later backups need no space.
pub fn replace_all(dir: &Path, backups: &HeaderBackups) -> io::Result<()> {
    let path = dir.join(FILE_NAME);
    let present_slots = match std::fs::metadata(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => 0,
        metadata => slots_in(metadata?.len()),
    };
    let slots = backups.keys().map(|slot| slot + 1).fold(present_slots.max(1), u32::max);

    let mut blocks = AlignedBuf::zeroed(place_of(slots) as usize);
    for (slot, header) in backups {
        blocks.as_mut()[place_of(*slot) as usize..][..BLOCK].copy_from_slice(&header.encode());
    }

    match write(dir, 0, &blocks) {
        Err(e) if is_disk_full(&e) => {
            warn_of_full_disk(dir, &e);
            // A backup that stayed would report its file as lost once that is removed.
            durable::remove_if_exists(&path)?;
            durable::sync_dir(dir)
        }
        result => result,
    }
}

fn place_of(slot: u32) -> u64 {
    u64::from(slot) * BLOCK as u64
}

fn slots_in(file_bytes: u64) -> u32 {
    file_bytes.div_ceil(BLOCK as u64).min(SLOTS_MAX) as u32
}

/// Writes blocks durably, and creates the file if necessary.
fn write(dir: &Path, at: u64, blocks: &AlignedBuf) -> io::Result<()> {
    let path = dir.join(FILE_NAME);
    let created = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
    if created.metadata()?.len() == 0 {
        overwrite_in_place(&created)?;
        durable::sync_dir(dir)?;
    }

    let file = files::open_for_groups(&path, FlushMode::Fdatasync)?;
    file.write_all_at(blocks.as_ref(), at)?;
    file.sync_data()
}

fn warn_of_full_disk(dir: &Path, error: &io::Error) {
    tracing::warn!(
        file = %dir.join(FILE_NAME).display(),
        "cannot back up the header of a WAL file, so a loss of that file might go unnoticed: {error}"
    );
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{DiskUuid, WalPosition};

    use super::*;

    #[test]
    fn a_full_disk_is_no_error_and_leaves_no_outdated_backups() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, start) = (dir.path(), WalPosition(0));
        let header = FileHeader {
            version: 1,
            wal: DiskUuid::default(),
            generation: 1,
            base: start,
            durable: start,
            file_bytes: 1 << 20,
            previous: None,
        };
        std::os::unix::fs::symlink("/dev/full", dir.join(FILE_NAME)).unwrap();

        store(dir, 3, &header).unwrap();
        replace_all(dir, &HeaderBackups::from([(3, header)])).unwrap();
        assert!(!dir.join(FILE_NAME).exists());

        // There is space again.
        store(dir, 2, &header).unwrap();
        assert_eq!(read(dir).unwrap(), HeaderBackups::from([(2, header)]));
    }
}
