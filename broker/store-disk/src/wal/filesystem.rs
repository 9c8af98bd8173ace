//! File systems that write changed data to a new place (copy on write).
//!
//! The broker overwrites files that it has filled with zeros, so that writing never depends on free space. On btrfs, this needs
//! a flag on each of these files. Some other file systems have no such flag, and the broker warns at start.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags, statfs};

const BTRFS: u64 = 0x9123_683E;
const ALWAYS_COPY: [(u64, &str); 3] = [(0x2FC1_2FC1, "ZFS"), (0xCA45_1A4E, "bcachefs"), (0x3434, "NILFS")];

/// Lets the file system overwrite this file in place, if it has to be asked. The file must be empty.
///
/// # Errors
/// When btrfs does not accept the flag.
pub fn overwrite_in_place(file: &File) -> io::Result<()> {
    if fstatfs(file)?.f_type as u64 & 0xFFFF_FFFF == BTRFS {
        ioctl_setflags(file, ioctl_getflags(file)? | IFlags::NOCOW)?;
    }
    Ok(())
}

/// The name of the directory's file system, if it needs free space to overwrite a file.
pub fn needs_space_to_overwrite(dir: &Path) -> Option<&'static str> {
    // The type is signed and 32 bits long on some architectures.
    let found = statfs(dir).ok()?.f_type as u64 & 0xFFFF_FFFF;
    ALWAYS_COPY.iter().find(|(magic, _)| *magic == found).map(|(_, name)| *name)
}
