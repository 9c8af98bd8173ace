//! Makes the files in a partition's directories agree with the list of its segments.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::store::checkpoint::SegmentState;

use super::kept::LIST_FILE;
use super::{Segments, file_name, files_of, named};
use crate::directory::durable;
use crate::directory::durable::sync_dir;

/// A file with batches that is no segment. A partition has such files only until its log is rebuilt or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loose {
    /// Runs of the WAL that are in no segment, or whose copies there may be damaged.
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

    pub(super) fn of(path: &Path) -> Option<Loose> {
        Loose::ALL
            .into_iter()
            .find(|kind| path.extension().is_some_and(|extension| extension == kind.extension()))
    }
}

/// The offset in the name of a file with batches. None of them begins earlier.
pub(super) fn first_offset_of(path: &Path) -> Offset {
    path.file_prefix().and_then(|prefix| prefix.to_str()?.parse().ok()).unwrap_or(0)
}

pub(super) fn is_first_revision(path: &Path) -> bool {
    path.file_prefix() == path.file_stem()
}

fn files_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let list = || std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>();
    match list() {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(|e| named(dir, e)),
    }
}

/// The segments and loose files in a directory, in the order of their names.
pub(super) fn batch_files_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = files_in(dir)?;
    files.retain(|path| Loose::of(path).is_some());
    files.sort();
    Ok(files)
}

/// Creates a loose file for the batches from `first` on. An earlier file is never replaced: it may have other batches.
pub(super) fn create_loose_in(dir: &Path, kind: Loose, first: Offset) -> io::Result<(PathBuf, File)> {
    durable::create_dir(dir).map_err(|e| named(dir, e))?;
    let mut revision = 0;
    loop {
        let path = dir.join(file_name(first, revision)).with_extension(kind.extension());
        match File::create_new(&path) {
            Ok(file) => return Ok((path, file)),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => revision += 1,
            Err(e) => return Err(named(&path, e)),
        }
    }
}

impl Segments {
    /// Creates a loose file for the batches from `first` on, in the fallback directory if the usual one fails.
    pub fn create_loose(&self, kind: Loose, first: Offset) -> io::Result<(PathBuf, File)> {
        create_loose_in(&self.dir, kind, first)
            .or_else(|e| create_loose_in(&self.fallback_dir, kind, first).map_err(|_| e))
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

    /// Fills files that are missing or too short with zeros, durably. Their lost batches then count as damaged ones. They become
    /// suspect, so that the scrub names their offsets in the log.
    pub fn restore_lengths(&mut self) -> io::Result<()> {
        for state in &self.states() {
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
            self.suspect(state.base_offset);
        }
        Ok(())
    }

    /// Checks the lengths, and removes the files and bytes that are not listed. Not for a fenced partition: these may be
    /// acknowledged records whose item is lost.
    pub fn check(&self) -> io::Result<()> {
        self.check_lengths()?;
        self.remove_unlisted_bytes()
    }

    /// The second half of [`Segments::check`].
    pub fn remove_unlisted_bytes(&self) -> io::Result<()> {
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
            let is_index = path.extension().is_some_and(|extension| extension == "index");
            if Loose::of(&path).is_some() || is_index || path.ends_with(LIST_FILE) {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn unlisted(&self) -> io::Result<BTreeSet<PathBuf>> {
        let mut files = BTreeSet::new();
        for dir in self.dirs().iter().filter(|dir| dir.is_dir()) {
            files.extend(files_in(dir)?);
        }
        for listed in self.segments.values().flat_map(|segment| files_of(self.path_of(&segment.state))) {
            files.remove(&listed);
        }
        Ok(files)
    }
}
