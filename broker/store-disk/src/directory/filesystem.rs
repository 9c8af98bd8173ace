//! What the broker needs of a file system and its device: overwriting in place, and small sectors.
//!
//! The broker overwrites files that it has filled with zeros, so that writing never depends on free space. On btrfs, this needs
//! a flag on each of these files. Some other file systems have no such flag, and the broker warns at start.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Once;

use chronik_logic_data::wal::format::BLOCK;
use rustix::fs::{AtFlags, CWD, IFlags, StatxFlags, fstatfs, ioctl_getflags, ioctl_setflags, statfs, statx};
use rustix::io::Errno;

const BTRFS: u64 = 0x9123_683E;
const ALWAYS_COPY: [(u64, &str); 3] = [(0x2FC1_2FC1, "ZFS"), (0xCA45_1A4E, "bcachefs"), (0x3434, "NILFS")];

/// `FS_NOCOMP_FL`, which a directory's compression property `none` sets.
const NOT_COMPRESSED: IFlags = IFlags::from_bits_retain(0x400);

/// Lets the file system overwrite this file in place, if it has to be asked. The file must be empty.
///
/// # Errors
/// When its flags cannot be read or written. A refusal, as on a zoned device, is only a warning.
pub fn overwrite_in_place(file: &File) -> io::Result<()> {
    static WARNING: Once = Once::new();
    if fstatfs(file)?.f_type as u64 & 0xFFFF_FFFF != BTRFS {
        return Ok(());
    }

    // btrfs refuses the flag while the file has either flag for compression, so those go in a call of their own.
    let flags = ioctl_getflags(file)?.difference(IFlags::COMPRESSED | NOT_COMPRESSED);
    match ioctl_setflags(file, flags).and_then(|()| ioctl_setflags(file, flags | IFlags::NOCOW)) {
        Err(refusal @ (Errno::INVAL | Errno::PERM | Errno::OPNOTSUPP)) => WARNING.call_once(|| {
            tracing::warn!(
                "btrfs does not overwrite the broker's files in place ({refusal}): if the disk is full, the broker \
                 stops. Reserve space for it, for example with a quota on other directories"
            );
        }),
        result => result?,
    }
    Ok(())
}

/// The name of the directory's file system, if it needs free space to overwrite a file.
pub fn needs_space_to_overwrite(dir: &Path) -> Option<&'static str> {
    // The type is signed and 32 bits long on some architectures.
    let found = statfs(dir).ok()?.f_type as u64 & 0xFFFF_FFFF;
    ALWAYS_COPY.iter().find(|(magic, _)| *magic == found).map(|(_, name)| *name)
}

/// Checks that the device of `dir`, which must be locked, can write one block of the log by itself. With larger sectors, each
/// write would also rewrite acknowledged records, and a power failure could tear them.
///
/// # Errors
/// If the sectors are too large. Kernels that cannot tell, before 6.1, support no such device on machines with 4 KiB pages.
pub fn check_sectors(dir: &Path) -> io::Result<()> {
    // Only regular files have this property.
    let found = statx(CWD, dir.join(super::identity::LOCK), AtFlags::empty(), StatxFlags::DIOALIGN);
    check_sector_bytes(found.map_or(0, |found| found.stx_dio_offset_align as usize), dir)
}

fn check_sector_bytes(bytes: usize, dir: &Path) -> io::Result<()> {
    if bytes <= BLOCK {
        return Ok(());
    }
    let why = format!(
        "{} is on a device with sectors of {bytes} bytes, but the broker needs at most {BLOCK}. Format the device \
         with smaller sectors (nvme format --lbaf), or use another one",
        dir.display()
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sectors_above_a_block_are_refused_by_name() {
        let dir = Path::new("/data");
        assert!([0, 512, 4096].into_iter().all(|bytes| check_sector_bytes(bytes, dir).is_ok()));
        let why = check_sector_bytes(16_384, dir).unwrap_err().to_string();
        assert!(why.starts_with("/data is on a device with sectors of 16384 bytes"), "{why}");
    }
}
