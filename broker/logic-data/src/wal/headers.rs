//! Finds the header of each WAL file: in the file itself, or among the *backups*, which are kept in a file of their own.
//!
//! Later headers prove that an earlier file has existed, but only its backup proves that of the newest one. A backup is
//! written after the file's header is durable, and before the file's first group. A start removes the backups of the
//! files that are no longer needed, before it reuses or removes any of them. So a crash cannot leave the newest backup
//! without its file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use chronik_base_protocol::ids::{DiskUuid, WalPosition};

use super::format::{BLOCK, FILE_HEADER_LEN, FileHeader, FormatError, GroupHeader};
use super::recovery::{FoundFile, Media, RecoveryError};

/// Headers of WAL files, by slot.
pub type HeaderBackups = BTreeMap<u32, FileHeader>;

/// What is left of a file whose header is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileState {
    Intact,
    /// Its own header is unreadable, or older than the backup.
    Headerless,
    /// It is shorter than its backup says.
    Shortened,
    /// Only the backup is left.
    Missing,
}

/// Continues a sentence whose subject is the file.
impl fmt::Display for FileState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FileState::Intact => "is intact",
            FileState::Headerless => "has a damaged header, and is read with the backup of it",
            FileState::Shortened => "is shorter than it was",
            FileState::Missing => "is missing",
        })
    }
}

/// A file whose header is known.
#[derive(Clone, Copy, Debug)]
pub(super) struct KnownFile {
    pub slot: u32,
    /// Its `file_bytes` is the real length, on which it depends what can be read.
    pub header: FileHeader,
    pub state: FileState,
    /// The length that the file should have.
    pub expected_bytes: u64,
    /// Positions from here on belong to another generation. The file has no content until recovery sets this.
    pub limit: WalPosition,
}

impl KnownFile {
    /// The file in a log that ends at `log_end`.
    pub fn found(&self, log_end: WalPosition) -> FoundFile {
        let FileHeader { generation, base, .. } = self.header;
        let end = self.limit.min(log_end).max(base);
        FoundFile { slot: self.slot, generation, base, end, state: self.state }
    }

    /// Whether some of the `needed` positions were written to this file, and not to a `later` one.
    pub fn is_needed(&self, needed: Range<WalPosition>, later: &[KnownFile]) -> bool {
        let next_bases = later.iter().map(|file| file.header.base);
        let end = next_bases.fold(needed.end.min(self.expected_end()), WalPosition::min);
        self.header.base.max(needed.start) < end
    }

    pub fn has_content(&self) -> bool {
        self.limit > self.header.base
    }

    /// Where the content of a full file ends.
    pub fn capacity_end(&self) -> WalPosition {
        WalPosition(self.header.base.0.saturating_add(FileHeader::capacity(self.header.file_bytes)))
    }

    /// Like [`KnownFile::capacity_end`], if the file had its whole length.
    pub fn expected_end(&self) -> WalPosition {
        WalPosition(self.header.base.0.saturating_add(FileHeader::capacity(self.expected_bytes)))
    }

    pub fn place(&self, at: WalPosition) -> u64 {
        FILE_HEADER_LEN + (at.0 - self.header.base.0)
    }

    pub fn is_ours(&self, h: &GroupHeader, at: WalPosition) -> bool {
        h.generation == self.header.generation && h.position == at && h.end() <= self.limit
    }
}

/// The files of a log.
pub(super) struct IdentifiedFiles {
    /// Ordered by generation.
    pub known: Vec<KnownFile>,
    /// The slots of the files that have neither a readable header nor a backup.
    pub blank: Vec<u32>,
}

/// Reads the headers of all files of the log `wal`.
pub(super) fn identify_files(media: &mut dyn Media, wal: DiskUuid) -> Result<IdentifiedFiles, RecoveryError> {
    let lengths: BTreeMap<u32, u64> = media.files().into_iter().collect();
    let mut backups = media.header_backups();
    backups.retain(|_, backup| backup.wal == wal);
    let slots: BTreeSet<u32> = lengths.keys().chain(backups.keys()).copied().collect();

    let mut files = IdentifiedFiles { known: Vec::new(), blank: Vec::new() };
    for slot in slots {
        let length = lengths.get(&slot).copied();
        let own = if length.is_some() { read_own_header(media, slot, wal)? } else { None };
        match identify(slot, length, own, backups.get(&slot).copied()) {
            Some(file) => files.known.push(file),
            None => files.blank.push(slot),
        }
    }
    files.known.sort_by_key(|file| file.header.generation);
    Ok(files)
}

/// Compares a file with its backup. `length` is `None` if the file does not exist.
fn identify(
    slot: u32,
    length: Option<u64>,
    own: Option<FileHeader>,
    backup: Option<FileHeader>,
) -> Option<KnownFile> {
    // The backup is of an earlier use of the file after a crash between the two writes, or if an older program has run.
    let backup = backup.filter(|backup| own.is_none_or(|own| backup.generation >= own.generation));
    let header = backup.or(own)?;

    let file_bytes = length.unwrap_or(0);
    let expected_bytes = backup.map_or(file_bytes, |backup| backup.file_bytes);
    let state = if length.is_none() {
        FileState::Missing
    } else if file_bytes < expected_bytes {
        FileState::Shortened
    } else if own.is_none_or(|own| own.generation < header.generation) {
        FileState::Headerless
    } else {
        FileState::Intact
    };
    let header = FileHeader { file_bytes, ..header };
    Some(KnownFile { slot, header, state, expected_bytes, limit: header.base })
}

/// Reads both copies of the header in a file.
///
/// The copies differ if the write of a header was torn. The newer one counts: its generation has been used and must not
/// be assigned to another file.
fn read_own_header(
    media: &mut dyn Media,
    slot: u32,
    wal: DiskUuid,
) -> Result<Option<FileHeader>, RecoveryError> {
    let mut block = vec![0; BLOCK];
    let mut newest: Option<FileHeader> = None;
    for copy in 0..2 {
        if media.read(slot, copy * BLOCK as u64, &mut block).is_err() {
            continue;
        }
        match FileHeader::decode(&block) {
            // One intact copy shows that a newer program has used the file.
            Err(FormatError::Version(version)) => return Err(RecoveryError::Newer { slot, version }),
            Ok(header) if newest.is_none_or(|other| header.generation > other.generation) => {
                newest = Some(header);
            }
            _ => {}
        }
    }

    match newest {
        Some(header) if header.wal != wal => Err(RecoveryError::Foreign { slot, found: header.wal, wal }),
        _ => Ok(newest),
    }
}
