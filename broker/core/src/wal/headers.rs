//! Finds the header of each WAL file: in the file itself, or among the *backups*, which are kept in a file of their own.
//!
//! Later headers prove that an earlier file has existed, but only its backup proves that of the newest one. A backup is
//! written after the file's header is durable, and before the file's first group. A start removes the backups of the
//! files that are no longer needed, before it reuses or removes any of them. So a crash cannot leave the newest backup
//! without its file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use chronik_protocol::ids::DiskUuid;

use super::format::{BLOCK, FileHeader, FormatError};
use super::recovery::{Media, RecoveryError};

/// Headers of WAL files, by slot.
pub type HeaderBackups = BTreeMap<u32, FileHeader>;

/// What is left of a file whose header is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Intact,
    /// Its own header is unreadable, or older than the backup.
    Headerless,
    /// It is shorter than its backup says.
    Shortened,
    /// Only the backup is left.
    Missing,
}

/// Continues a sentence whose subject is the file.
impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Condition::Intact => "is intact",
            Condition::Headerless => "has a damaged header, and is read with the backup of it",
            Condition::Shortened => "is shorter than it was",
            Condition::Missing => "is missing",
        })
    }
}

/// A file whose header is known.
#[derive(Clone, Copy, Debug)]
pub(super) struct KnownFile {
    pub slot: u32,
    /// Its `file_bytes` is the real length, on which it depends what can be read.
    pub header: FileHeader,
    pub condition: Condition,
    /// The length that the file should have.
    pub expected_bytes: u64,
}

/// The files of a log.
pub(super) struct Survey {
    /// Ordered by generation.
    pub known: Vec<KnownFile>,
    /// The slots of the files that have neither a readable header nor a backup.
    pub blank: Vec<u32>,
}

/// Reads the headers of all files of the log `wal`.
pub(super) fn survey(media: &mut dyn Media, wal: DiskUuid) -> Result<Survey, RecoveryError> {
    let lengths: BTreeMap<u32, u64> = media.files().into_iter().collect();
    let mut backups = media.header_backups();
    backups.retain(|_, backup| backup.wal == wal);
    let slots: BTreeSet<u32> = lengths.keys().chain(backups.keys()).copied().collect();

    let mut survey = Survey { known: Vec::new(), blank: Vec::new() };
    for slot in slots {
        let length = lengths.get(&slot).copied();
        let own = if length.is_some() { read_own_header(media, slot, wal)? } else { None };
        match identify(slot, length, own, backups.get(&slot).copied()) {
            Some(file) => survey.known.push(file),
            None => survey.blank.push(slot),
        }
    }
    survey.known.sort_by_key(|file| file.header.generation);
    Ok(survey)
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
    let condition = if length.is_none() {
        Condition::Missing
    } else if file_bytes < expected_bytes {
        Condition::Shortened
    } else if own.is_none_or(|own| own.generation < header.generation) {
        Condition::Headerless
    } else {
        Condition::Intact
    };
    Some(KnownFile { slot, header: FileHeader { file_bytes, ..header }, condition, expected_bytes })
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
