//! Makes the files in a partition's directories agree with the list of its segments.

use std::collections::HashSet;
use std::fs::OpenOptions;
use std::io;
use std::path::PathBuf;

use chronik_logic_data::store::checkpoint::SegmentState;

use super::{Segment, Segments, files_of, named};
use crate::directory::durable;
use crate::wal::files::sync_dir;

impl Segments {
    /// Checks that the files are at least as long as listed.
    pub fn check_lengths(&self) -> io::Result<()> {
        for segment in self.segments.values() {
            let path = self.path_of(&segment.state);
            let len = std::fs::metadata(&path).map_err(|e| named(&path, e))?.len();
            if len < segment.state.bytes {
                let why = format!("the file has {len} bytes, but {} were synced", segment.state.bytes);
                return Err(named(&path, io::Error::other(why)));
            }
        }
        Ok(())
    }

    /// Fills files that are missing or too short with zeros, durably. Their lost batches then count as damaged ones.
    pub fn restore_lengths(&self) -> io::Result<()> {
        for Segment { state, .. } in self.segments.values() {
            let (dir, path) = (self.dir_of(state), self.path_of(state));
            if std::fs::metadata(&path).is_ok_and(|file| file.len() >= state.bytes) {
                continue;
            }

            let restore = || {
                durable::create_dir(dir)?;
                let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
                file.set_len(state.bytes)?;
                file.sync_all()?;
                sync_dir(dir)
            };
            restore().map_err(|e| named(&path, e))?;
        }
        Ok(())
    }

    /// Checks the lengths, and removes the files and bytes that are not listed. Not for a fenced partition: these may be
    /// acknowledged records whose item is lost.
    pub fn check(&self) -> io::Result<()> {
        self.check_lengths()?;
        for segment in self.segments.values() {
            self.cut_to_length(&segment.state);
        }
        self.remove_unlisted()
    }

    /// Removes what a file has after its listed length. The durable checkpoint must not list more.
    pub(super) fn cut_to_length(&self, state: &SegmentState) {
        let path = self.path_of(state);
        if std::fs::metadata(&path).is_ok_and(|file| file.len() > state.bytes)
            && let Err(e) =
                OpenOptions::new().write(true).open(&path).and_then(|file| file.set_len(state.bytes))
        {
            // The broker never reads these bytes, and the next start tries again.
            tracing::warn!(file = %path.display(), "cannot remove the unused end of a segment: {e}");
        }
    }

    pub(super) fn remove_unlisted(&self) -> io::Result<()> {
        for dir in self.dirs().iter().filter(|dir| dir.is_dir()) {
            let logs = self.segments.values().map(|s| self.path_of(&s.state));
            let known: HashSet<PathBuf> = logs.flat_map(files_of).collect();
            for entry in std::fs::read_dir(dir)? {
                let path = entry?.path();
                let is_ours = path.extension().is_some_and(|e| e == "log" || e == "index");
                if is_ours && !known.contains(&path) {
                    std::fs::remove_file(path)?;
                }
            }
        }
        Ok(())
    }
}
