//! Makes the files in a partition's directories agree with the list of its segments.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::store::checkpoint::SegmentState;

use super::{Segment, Segments, files_of, named};
use crate::directory::durable;
use crate::wal::files::sync_dir;

/// A file with batches that is no segment. Only a fenced partition has such files, until its log is rebuilt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loose {
    /// Runs of the WAL whose copies in a segment may be damaged.
    Replayed,
    /// Batches of another replica, or of the tier.
    Fetched,
    /// A segment that is not listed, perhaps only because its item is lost.
    Unlisted,
}

impl Loose {
    const ALL: [Loose; 3] = [Loose::Replayed, Loose::Fetched, Loose::Unlisted];

    fn extension(self) -> &'static str {
        match self {
            Loose::Replayed => "replayed",
            Loose::Fetched => "fetched",
            Loose::Unlisted => "log",
        }
    }

    fn of(path: &Path) -> Option<Loose> {
        Loose::ALL
            .into_iter()
            .find(|kind| path.extension().is_some_and(|extension| extension == kind.extension()))
    }
}

impl Segments {
    /// Creates a loose file for the batches from `first` on.
    pub fn create_loose(&self, kind: Loose, first: Offset) -> io::Result<(PathBuf, File)> {
        let path = self.dir.join(format!("{first:020}.{}", kind.extension()));
        let file =
            durable::create_dir(&self.dir).and_then(|()| File::create(&path)).map_err(|e| named(&path, e))?;
        Ok((path, file))
    }

    /// All loose files, in the order of their names.
    pub fn loose(&self) -> io::Result<Vec<(PathBuf, Loose)>> {
        let with_kind = |path: PathBuf| Loose::of(&path).map(|kind| (path, kind));
        Ok(self.unlisted()?.into_iter().filter_map(with_kind).collect())
    }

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
        for path in self.unlisted()? {
            if Loose::of(&path).is_some() || path.extension().is_some_and(|extension| extension == "index") {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn unlisted(&self) -> io::Result<BTreeSet<PathBuf>> {
        let mut files = BTreeSet::new();
        for dir in self.dirs().iter().filter(|dir| dir.is_dir()) {
            for entry in std::fs::read_dir(dir).map_err(|e| named(dir, e))? {
                files.insert(entry?.path());
            }
        }
        for listed in self.segments.values().flat_map(|segment| files_of(self.path_of(&segment.state))) {
            files.remove(&listed);
        }
        Ok(files)
    }
}
