//! Removes files that no checkpoint refers to any more, and the files of deleted partitions.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use super::SegmentWriter;
use crate::partition::Partition;

impl SegmentWriter {
    /// Removes obsolete files whose delay is over.
    pub(crate) fn remove_obsolete(&mut self) {
        let now = Instant::now();
        for (path, _) in self.obsolete.extract_if(.., |(_, due)| *due <= now).collect::<Vec<_>>() {
            let started = Instant::now();
            match self.disk.discard_file(&path) {
                Err(e) => {
                    tracing::warn!(file = %path.display(), "cannot remove the file of a deleted segment: {e}");
                }
                Ok(()) => self.disk.wal.pacer().rest(started, self.upkeep_pressure()),
            }
        }
    }

    /// Removes the obsolete files of truncated logs without their delay: new segments may get the same names.
    pub(super) fn remove_obsolete_of<'a>(&mut self, truncated: impl Iterator<Item = &'a Arc<Partition>>) {
        let dirs: HashSet<PathBuf> = truncated.flat_map(|p| p.segment_files().dirs()).collect();
        for (path, due) in &mut self.obsolete {
            if path.parent().is_some_and(|dir| dirs.contains(dir)) {
                *due = Instant::now();
            }
        }
        self.remove_obsolete();
    }
}

/// Removes the files of deleted partitions.
pub(crate) fn remove_deleted(partitions: &[Arc<Partition>]) {
    for partition in partitions {
        if let Err(e) = partition.segment_files().remove_all() {
            tracing::warn!(partition = partition.name(), "cannot remove the files of a deleted topic: {e}");
        }
        for topic_dir in partition.segment_files().dirs().iter().filter_map(|dir| dir.parent()) {
            // This fails as long as other partitions of the topic are in it.
            let _ = std::fs::remove_dir(topic_dir);
        }
    }
}
