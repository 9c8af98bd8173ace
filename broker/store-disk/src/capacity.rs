//! The size and the identity of the file system that a directory is in.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    pub size_bytes: u64,
    /// Without the blocks that are reserved for root.
    pub free_bytes: u64,
}

impl Capacity {
    /// # Errors
    /// If the directory is missing, or its disk fails.
    pub fn read(dir: &Path) -> io::Result<Capacity> {
        let stats = rustix::fs::statvfs(dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
        Ok(Capacity { size_bytes: bytes(stats.f_blocks), free_bytes: bytes(stats.f_bavail) })
    }

    /// `None` if it cannot be read, and on file systems that do not know their size.
    pub fn known(dir: &Path) -> Option<Capacity> {
        Capacity::read(dir).ok().filter(|capacity| capacity.size_bytes > 0)
    }
}

/// A name that is the same for all processes and containers which use this directory's file system. `None` if it is unknown.
pub fn file_system_id(dir: &Path) -> Option<String> {
    // The numbers of devices are unique only within a running kernel.
    let kernel = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("{}/{}", kernel.trim(), std::fs::metadata(dir).ok()?.dev()))
}

/// Whether a write has failed for lack of space: on the disk, or within a quota.
pub fn is_disk_full(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
