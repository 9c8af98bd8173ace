//! The files of a partition's segments.

use std::io;
use std::path::PathBuf;

use chronik_logic_data::store::checkpoint::SegmentState;

use crate::partition::Partition;

/// Finds, closes and removes the files of a partition's segments.
#[derive(Clone, Copy)]
pub(crate) struct SegmentFiles<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl<'a> SegmentFiles<'a> {
    pub fn path_of(self, segment: &SegmentState) -> PathBuf {
        self.partition.on_disk().segments.path_of(segment)
    }

    /// The file of a segment, and its directory.
    pub fn path_and_dir_of(self, segment: &SegmentState) -> (PathBuf, PathBuf) {
        let on_disk = self.partition.on_disk();
        (on_disk.segments.path_of(segment), on_disk.segments.dir_of(segment).to_path_buf())
    }

    /// All directories that may have files of the partition.
    pub fn dirs(self) -> [PathBuf; 2] {
        self.partition.on_disk().segments.dirs()
    }

    /// Whether this segment is still there, and unchanged.
    pub fn has(self, segment: &SegmentState) -> bool {
        self.partition.on_disk().segments.has(segment)
    }

    /// When the newest file was written last.
    pub fn written_ms(self) -> Option<i64> {
        self.partition.on_disk().segments.written_ms()
    }

    /// Closes the newest file if it was started more than `age_ms` ago.
    pub fn close_old(self, age_ms: i64, now_ms: i64) {
        self.partition.on_disk().segments.close_old(age_ms, now_ms);
    }

    /// Leaves the newest file as the next start and other programs want to find it.
    pub fn finish_at_stop(self) {
        let segments = &mut self.partition.on_disk().segments;
        segments.cut_padding();
        segments.store_recent_marks();
    }

    /// Removes the partition's directories.
    pub fn remove_all(self) -> io::Result<()> {
        let _appending = self.partition.segment_writing().lock_appends();
        self.partition.on_disk().segments.remove(&|path| self.partition.disk.discard_file(path))
    }

    /// `None` while another thread has the claim.
    pub fn claim(self) -> Option<SegmentClaim<'a>> {
        if std::mem::replace(&mut self.partition.on_disk().segments.is_claimed, true) {
            return None;
        }
        Some(SegmentClaim(self.partition))
    }
}

/// The right to write the next revisions of a partition's segments: the cleaner and a repair would give them the same names.
pub(crate) struct SegmentClaim<'a>(&'a Partition);

impl Drop for SegmentClaim<'_> {
    fn drop(&mut self) {
        self.0.on_disk().segments.is_claimed = false;
    }
}
