//! How much producers may still write before they would use the disk space that is kept for everything else
//! (`chronik.disk.reserve.bytes`).
//!
//! Records need space twice: in the write-ahead log, which may have to grow for them, and later in a segment. So records that
//! still have to be written to segments count as if they were there already.

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use chronik_base_threads::lock;

use crate::capacity::Capacity;

/// Between two checks, the space is estimated from what is appended.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// If the estimate says that the disk is full, it is checked at once, but not more often than this.
const CHECK_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// Followers that write from the reserve leave this much of it free, or half of it if that is less.
const LAST_BYTES: u64 = 64 << 20;

/// Uploaded segments are evicted to keep this part of the data disk free beyond the reserve, but at most so many times
/// the reserve.
const HEADROOM_PART: u64 = 10;
const HEADROOM_RESERVES_MAX: u64 = 16;

/// Why produce requests are rejected, for clients and administrators.
pub const REFUSED: &str = "the disk's free space is below chronik.disk.reserve.bytes";
/// The reason why coordinators cannot write either.
pub const EXHAUSTED: &str =
    "the disk has no free space, and the rest of the write-ahead log is reserved for deletions";

pub struct FreeSpace {
    data_dir: PathBuf,
    wal_dir: PathBuf,
    reserve_bytes: u64,
    /// The bytes that producers may write until the next check. Negative if the reserve is already in use.
    available_bytes: AtomicI64,
    /// The largest request for space that was refused since the disk last had enough.
    refused_bytes: AtomicI64,
    /// Durable records that are in the write-ahead log, but not in a segment yet.
    wal_only_bytes: AtomicU64,
    missing_headroom: AtomicU64,
    checked: Mutex<Option<Instant>>,
    full: AtomicBool,
    lacks_space_for_segments: AtomicBool,
}

fn needed_for(bytes: u64) -> i64 {
    i64::try_from(bytes.saturating_mul(2)).unwrap_or(i64::MAX)
}

impl FreeSpace {
    pub fn new(data_dir: PathBuf, wal_dir: PathBuf, reserve_bytes: u64) -> FreeSpace {
        let space = FreeSpace {
            data_dir,
            wal_dir,
            reserve_bytes,
            available_bytes: AtomicI64::new(0),
            refused_bytes: AtomicI64::new(0),
            wal_only_bytes: AtomicU64::new(0),
            missing_headroom: AtomicU64::new(0),
            checked: Mutex::new(None),
            full: AtomicBool::new(false),
            lacks_space_for_segments: AtomicBool::new(false),
        };
        space.check();
        space
    }

    /// Whether a producer may write this much.
    pub fn admits(&self, bytes: u64) -> bool {
        self.take(bytes, 0) || {
            self.refused_bytes.fetch_max(needed_for(bytes), Ordering::Relaxed);
            self.check_after(CHECK_AGAIN_AFTER);
            self.take(bytes, 0)
        }
    }

    /// Whether a file of this size would leave some room. Unlike a producer's refusal, `false` does not mean that the
    /// disk is full.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        self.check_after(CHECK_AGAIN_AFTER);
        u64::try_from(self.available_bytes.load(Ordering::Relaxed))
            .is_ok_and(|available_bytes| available_bytes / 5 * 4 >= bytes)
    }

    /// Whether producers are refused, or have about the size of the reserve left, or less.
    pub fn is_short(&self) -> bool {
        !self.has_room_for(self.reserve_bytes) || self.full.load(Ordering::Relaxed)
    }

    /// How many bytes should be freed on the data disk, so that producers are not refused soon.
    pub fn missing_headroom(&self) -> u64 {
        self.missing_headroom.load(Ordering::Relaxed)
    }

    /// Whether a replica that others depend on may write this much, from the reserve.
    pub fn admits_from_reserve(&self, bytes: u64) -> bool {
        let usable = self.reserve_bytes - LAST_BYTES.min(self.reserve_bytes / 2);
        self.take(bytes, i64::try_from(usable).unwrap_or(i64::MAX))
    }

    fn take(&self, bytes: u64, overdraft: i64) -> bool {
        let needed = needed_for(bytes);
        let enough =
            self.available_bytes.fetch_sub(needed, Ordering::Relaxed).saturating_add(overdraft) >= needed;
        if !enough {
            self.available_bytes.fetch_add(needed, Ordering::Relaxed);
        }
        enough
    }

    /// Whether something was refused, and no check has found enough space since.
    pub fn has_refused(&self) -> bool {
        self.refused_bytes.load(Ordering::Relaxed) > 0
    }

    /// Why produce requests are rejected at the moment, if they are.
    pub fn refuses_produce(&self) -> Option<String> {
        self.full.load(Ordering::Relaxed).then(|| REFUSED.to_string())
    }

    /// Whether even the reserve is too little for the records that are not in a segment yet.
    pub fn lacks_space_for_segments(&self) -> bool {
        self.lacks_space_for_segments.load(Ordering::Relaxed)
    }

    /// Notes that a partition's bytes that are not in a segment yet have changed from `before` to `after`.
    pub fn update_wal_only_bytes(&self, before: u64, after: u64) {
        self.wal_only_bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Checks the free space regularly; to be called often.
    pub fn check_regularly(&self) {
        self.check_after(CHECK_EVERY);
    }

    /// Checks the free space at once, since a write has found none.
    pub fn check_now(&self) {
        self.check_after(Duration::ZERO);
    }

    /// Checks the free space, unless that was done within `interval`. Others wait for the result.
    fn check_after(&self, interval: Duration) {
        let mut checked = lock(&self.checked);
        if checked.is_none_or(|at| at.elapsed() >= interval) {
            self.check();
            *checked = Some(Instant::now());
        }
    }

    /// Asks the file systems, and updates all estimates.
    fn check(&self) {
        // A disk whose capacity is unknown counts as having unlimited free space.
        let data = Capacity::known(&self.data_dir);
        let data_free = data.as_ref().map_or(u64::MAX, |disk| disk.free_bytes);
        let data_size = data.map_or(0, |disk| disk.size_bytes);
        let wal_free = Capacity::known(&self.wal_dir).map_or(u64::MAX, |disk| disk.free_bytes);
        let wal_only = self.wal_only_bytes.load(Ordering::Relaxed);

        // The headroom is the space beyond the reserve that is kept free by evicting uploaded segments. It must also be
        // enough for a batch that was refused.
        let headroom =
            (data_size / HEADROOM_PART).min(self.reserve_bytes.saturating_mul(HEADROOM_RESERVES_MAX));
        let headroom = headroom.max(self.refused_bytes.load(Ordering::Relaxed).unsigned_abs());
        let wanted = self.reserve_bytes.saturating_add(headroom).saturating_add(wal_only);
        self.missing_headroom.store(wanted.saturating_sub(data_free), Ordering::Relaxed);
        self.lacks_space_for_segments.store(data_free < wal_only, Ordering::Relaxed);

        // Records need space on both disks, so the fuller one counts.
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let left = signed(data_free).saturating_sub(signed(wal_only)).min(signed(wal_free));
        let available_bytes = left.saturating_sub(signed(self.reserve_bytes));
        self.available_bytes.store(available_bytes, Ordering::Relaxed);

        // A little room is of no use to producers whose batches need more.
        let full = available_bytes <= 0 || available_bytes < self.refused_bytes.load(Ordering::Relaxed);
        if !full {
            self.refused_bytes.store(0, Ordering::Relaxed);
        }

        let was_full = self.full.swap(full, Ordering::Relaxed);
        if full && !was_full {
            tracing::error!(
                free_bytes = data_free.min(wal_free),
                uncopied_bytes = wal_only,
                reserve_bytes = self.reserve_bytes,
                "the disk is full: produce requests are rejected until there is enough free space"
            );
        } else if !full && was_full {
            tracing::info!(
                free_bytes = data_free.min(wal_free),
                "there is enough disk space again: produce requests are accepted"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The free space of the disk changes while the test runs, so the test asks for much more than such changes.
    #[test]
    fn records_that_are_not_in_a_segment_yet_count_as_used_space() {
        let dir = tempfile::tempdir().unwrap();
        let free = Capacity::read(dir.path()).unwrap().free_bytes;
        let path = dir.path().to_path_buf();
        let space = FreeSpace::new(path.clone(), path, free / 2);
        assert!(space.admits(free / 8), "half of the free space, for a record in the log and in a segment");
        assert!(!space.admits(free / 3));
        space.update_wal_only_bytes(0, free / 4 * 3);
        space.check();
        assert!(!space.admits(1));
        space.update_wal_only_bytes(free / 4 * 3, 0);
        space.check();
        assert!(space.admits(1));
    }

    #[test]
    fn a_disk_with_too_little_room_for_a_batch_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let free = Capacity::read(dir.path()).unwrap().free_bytes;
        let path = dir.path().to_path_buf();
        let space = FreeSpace::new(path.clone(), path, free / 2);
        space.update_wal_only_bytes(0, free / 4);
        space.check();
        assert_eq!(space.refuses_produce(), None);
        assert!(!space.admits(free / 6), "a quarter of the space is left, and this needs a third");
        assert!(space.refuses_produce().is_some(), "others lead now, and the log says why");
        space.update_wal_only_bytes(free / 4, 0);
        space.check();
        assert_eq!(space.refuses_produce(), None);
        assert!(space.admits(free / 6));
    }
}
