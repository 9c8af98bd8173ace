//! The directories with a partition's kept files (`logic-data/log/kept`).
//!
//! When a log is replaced, its directory `PARTITION` is renamed to `PARTITION.kept-NUMBER`. That is atomic, needs no space and no
//! access to the files, and leaves them in their topic's directory, where only the deletion of the topic removes them.
//!
//! The rename has to wait for the checkpoint that no longer lists the files. Before that checkpoint, the directory gets a *list*
//! of its segments. It tells a start to catch up on the rename, and a search which offsets each file has.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use chronik_base_protocol::ids::{Offset, TopicId, TopicIdPartition};
use chronik_logic_data::store::checkpoint::SegmentState;

use super::listed::{Loose, batch_files_in, create_loose_in, first_offset_of, is_first_revision};
use super::search::{Origin, Part};
use super::{ROOTS, RemoveFile, Segments, file_name, files_of, named};
use crate::directory::durable;
use crate::directory::durable::sync_dir;

/// Separates the partition from the number in the name of a directory.
const INFIX: &str = ".kept-";
/// The name of the list: JSON, followed by its checksum.
pub(super) const LIST_FILE: &str = "replaced";

/// The directories with kept files of a topic's partitions.
pub fn kept_dirs_of(data_dir: &Path, topic_id: TopicId) -> BTreeMap<TopicIdPartition, Vec<PathBuf>> {
    let mut dirs: BTreeMap<TopicIdPartition, Vec<PathBuf>> = BTreeMap::new();
    let topic_dirs = ROOTS.map(|root| data_dir.join(root).join(topic_id.to_string()));
    for entry in topic_dirs.iter().flat_map(fs::read_dir).flatten().flatten() {
        let name = entry.file_name();
        if let Some(partition) = name.to_str().and_then(|name| name.split_once(INFIX)?.0.parse().ok()) {
            dirs.entry(TopicIdPartition { topic_id, partition }).or_default().push(entry.path());
        }
    }
    dirs
}

impl Segments {
    /// The directories with kept files, oldest first.
    pub fn kept_dirs(&self) -> &[PathBuf] {
        &self.kept
    }

    /// Takes over the directories that a start has [found](kept_dirs_of).
    pub fn set_kept_dirs(&mut self, mut found: Vec<PathBuf>) {
        found.sort();
        self.kept = found;
    }

    /// Renames the directories that a crash has left with their old names.
    pub fn resume_keeping(&mut self) -> io::Result<()> {
        if self.segments.is_empty() && self.dirs().iter().any(|dir| dir.join(LIST_FILE).exists()) {
            self.rename_dirs()?;
        }
        Ok(())
    }

    /// Makes [`Segments::remove_cut`] keep all files. To be called before they are [cut](Segments::cut).
    ///
    /// # Errors
    /// If a list cannot be written. The files are kept nevertheless.
    pub fn begin_keeping(&mut self) -> io::Result<()> {
        if std::mem::replace(&mut self.keeps_cut, true) {
            return Ok(());
        }

        let mut result = Ok(());
        for dir in self.dirs().iter().filter(|dir| may_have_batches(dir)) {
            let mut states = self.states();
            states.retain(|state| self.dir_of(state) == dir);
            let mut list = serde_json::to_vec(&states)?;
            list.extend(crc32c::crc32c(&list).to_be_bytes());
            result = result.and(durable::replace(dir, LIST_FILE, &list).map_err(|e| named(dir, e)));
        }
        result
    }

    /// Turns the partition's directories into kept ones, durably.
    pub(super) fn rename_dirs(&mut self) -> io::Result<()> {
        for dir in self.dirs() {
            if may_have_batches(&dir) || self.cut.iter().any(|path| path.starts_with(&dir)) {
                let kept = unused_kept_name(&dir)?;
                match fs::rename(&dir, &kept) {
                    Ok(()) => self.kept.push(kept),
                    Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                    Err(e) => return Err(named(&dir, e)),
                }
            }
        }
        for topic_dir in self.kept.iter().filter_map(|dir| dir.parent()) {
            sync_dir(topic_dir).map_err(|e| named(topic_dir, e))?;
        }

        self.cut.clear();
        self.keeps_cut = false;
        Ok(())
    }

    /// Keeps a copy of the intact batches that the files have from `log_end` on, before a start removes what is not listed.
    /// They were acknowledged if the WAL has lost its end unnoticed.
    ///
    /// # Errors
    /// If they cannot be copied. No part of the copy is left then, since it may have filled the disk.
    pub fn keep_beyond(&mut self, log_end: Offset) -> io::Result<()> {
        let mut kept_dir = None;
        let copied = self.copy_beyond(log_end, &mut kept_dir);
        let Some(dir) = kept_dir else { return copied };

        if let Err(e) = copied.and_then(|()| sync_dir(&dir)) {
            // The originals are still there.
            let _ = fs::remove_dir_all(&dir);
            return Err(e);
        }
        self.kept.push(dir);
        Ok(())
    }

    /// Copies the intact batches from `log_end` on into `kept_dir`, which is created for the first one.
    fn copy_beyond(&self, log_end: Offset, kept_dir: &mut Option<PathBuf>) -> io::Result<()> {
        for part in self.unlisted_parts() {
            let part = part?;
            // Compaction and repairs write only offsets that the log has.
            if part.cursor.at == 0 && !is_first_revision(&part.path) {
                continue;
            }

            let mut copy = None;
            part.search(&(log_end..Offset::MAX), &[], &mut |_, header, batch| {
                let dir = match kept_dir {
                    Some(dir) => dir,
                    None => kept_dir.insert(unused_kept_name(&self.dir)?),
                };
                let file = match &mut copy {
                    Some(file) => file,
                    None => copy
                        .insert(BufWriter::new(create_loose_in(dir, Loose::Unlisted, header.base_offset)?.1)),
                };
                file.write_all(batch).map(|()| true)
            })?;
            if let Some(copy) = copy {
                copy.into_inner()?.sync_all()?;
            }
        }
        Ok(())
    }

    /// The parts of all kept files, those of the newest directory first. A directory that cannot be read yields an error.
    pub fn kept_parts(&self) -> Vec<io::Result<Part>> {
        let mut parts = Vec::new();
        for dir in self.kept.iter().rev() {
            match parts_in(dir) {
                Ok(found) => parts.extend(found.into_iter().map(Ok)),
                Err(e) => parts.push(Err(e)),
            }
        }
        parts
    }

    /// Removes the kept directories in which no batches are left.
    pub fn remove_emptied(&mut self, remove_file: RemoveFile<'_>) -> io::Result<()> {
        for dir in self.kept.clone() {
            if parts_in(&dir).is_ok_and(|parts| parts.is_empty()) {
                super::remove_dir(&dir, remove_file).map_err(|e| named(&dir, e))?;
                self.kept.retain(|kept| *kept != dir);
            }
        }
        Ok(())
    }
}

/// Removes a kept file with its index.
pub fn remove_kept(path: &Path, remove_file: RemoveFile<'_>) -> io::Result<()> {
    files_of(path.to_path_buf()).iter().try_for_each(|path| remove_file(path).map_err(|e| named(path, e)))
}

fn may_have_batches(dir: &Path) -> bool {
    dir.is_dir() && !batch_files_in(dir).is_ok_and(|files| files.is_empty())
}

/// A free name for a kept directory beside the partition's directory `dir`.
fn unused_kept_name(dir: &Path) -> io::Result<PathBuf> {
    let mut number = 1;
    loop {
        let mut name = dir.as_os_str().to_owned();
        name.push(format!("{INFIX}{number}"));
        if !fs::exists(&name).map_err(|e| named(dir, e))? {
            return Ok(name.into());
        }
        number += 1;
    }
}

/// The parts of the files in a kept directory. Those of one file follow each other.
fn parts_in(dir: &Path) -> io::Result<Vec<Part>> {
    let states = read_list(dir).unwrap_or_default();
    let mut parts = Vec::new();
    for path in batch_files_in(dir)? {
        let found = states.binary_search_by_key(&first_offset_of(&path), |state| state.base_offset);
        let state = found.ok().map(|index| &states[index]);
        let listed = state.filter(|state| path.ends_with(file_name(state.base_offset, state.revision)));

        parts.extend(listed.map(|state| Part::listed(&path, state)));
        parts.extend(Part::unlisted(&path, listed)?);
    }
    Ok(parts.into_iter().map(|part| Part { origin: Origin::Kept, ..part }).collect())
}

/// `None` if the list is missing or damaged. All files then count as unlisted ones.
fn read_list(dir: &Path) -> Option<Vec<SegmentState>> {
    let list = fs::read(dir.join(LIST_FILE)).ok()?;
    let (json, crc) = list.split_last_chunk()?;
    (crc32c::crc32c(json) == u32::from_be_bytes(*crc)).then(|| serde_json::from_slice(json).ok())?
}
