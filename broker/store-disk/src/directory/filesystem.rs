//! File systems that write changed data to a new place (copy on write).
//!
//! The broker overwrites files that it has filled with zeros, so that writing never depends on free space. On btrfs, this needs
//! a flag on each of these files. Some other file systems have no such flag, and the broker warns at start.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Once;

use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags, statfs};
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
