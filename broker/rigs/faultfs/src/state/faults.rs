//! Injected faults, and counters of operations and failures.

use super::Ino;

/// The faults that are switched on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// So many more flushes succeed, and then each fails with `EIO`.
    pub fail_flush_after: Option<u64>,
    /// Each flush of this file fails with `EIO`.
    pub fail_flush_of: Option<Ino>,
    /// So many more writes succeed, and then each fails with `EIO`.
    pub fail_write_after: Option<u64>,
    /// A mounted file system takes only half of the blocks of each write with `O_DIRECT`.
    pub short_writes: bool,
    /// A mounted file system fails the next write that begins with these bytes, with `ECANCELED`.
    pub cancel_write_of: Option<&'static [u8]>,
    /// How long a mounted file system takes for each flush of a file.
    pub flush_delay: std::time::Duration,
    /// Everything that changes anything fails with `EROFS`.
    pub read_only: bool,
    /// Reading the block that holds this byte of a file fails with `EIO`.
    pub unreadable: Option<(Ino, u64)>,
    /// The size of the disk in blocks.
    pub capacity_blocks: u64,
    /// That size is a quota: writes beyond it fail with `EDQUOT` instead of `ENOSPC`.
    pub is_quota: bool,
}

impl Faults {
    /// Counts one operation against `after`, and returns whether it must fail.
    pub fn should_fail(after: &mut Option<u64>) -> bool {
        match after {
            None => false,
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
        }
    }
}

/// Counters since the file system was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Write requests.
    pub writes: u64,
    /// Bytes in them.
    pub written_bytes: u64,
    /// Flushes of files (`fsync`, `fdatasync`, and one for each `O_DSYNC` write).
    pub flushes: u64,
    /// Flushes of directories.
    pub dir_flushes: u64,
    /// Writes that were made to fail.
    pub failed_writes: u64,
    /// Flushes that were made to fail.
    pub failed_flushes: u64,
    /// Reads that were made to fail.
    pub failed_reads: u64,
    /// Requests refused because the disk was full.
    pub refused_for_space: u64,
    /// Power cuts.
    pub cuts: u64,
}
