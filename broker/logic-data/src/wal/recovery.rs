//! Recovery: walks over the log's positions, and decides by a table what to do about what it finds.
//!
//! The valid range of a file of generation g is `base(g) .. min(base(h) for h > g)`, limited by its capacity: later
//! headers show where earlier files end, so that what was truncated never returns (invariant 11). A header also names
//! the preceding file and its base: if that file is lost, no older one is read in its place. If two consecutive files
//! are lost, the one before them is valid up to the position that its own groups recorded as durable.
//!
//! The walk starts at the checkpoint. A hole above the last position known to be durable is a
//! [torn tail](torn_tail) and is truncated; a hole below it is corruption. Both are reported with the partitions that the
//! groups' directories name. If the newest file is lost, nothing says where the log ended, so all that the file could hold
//! counts as durable.

use std::fmt;
use std::ops::Range;

use chronik_base_protocol::ids::{DiskUuid, WalPosition};

use super::format::{BLOCK, FileHeader, GroupHeader, Item, PreviousFile};
use super::headers::{FileState, HeaderBackups, IdentifiedFiles, KnownFile, identify_files};
use super::torn_tail::{self, TornTail};
use super::window::{Damage, Evidence, Window};

/// A sector that the device failed to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreadable;

/// Access to the files of the WAL directory.
pub trait Media {
    /// The slots of all files, with their lengths.
    fn files(&mut self) -> Vec<(u32, u64)>;
    /// Fills `buf` from the file. Bytes after its end read as zeros.
    fn read(&mut self, slot: u32, at: u64, buf: &mut [u8]) -> Result<(), Unreadable>;
    /// The readable backups of the files' headers.
    fn header_backups(&mut self) -> HeaderBackups;
}

/// What recovery found at a position and what it does about it: the rows of the decision table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Row {
    /// A complete group: replay it.
    Replay,
    /// A complete group without entries, which records the durable position.
    Seal,
    /// The next generation begins here: continue in its file.
    NextFile,
    /// Neither a group here nor evidence of one after it: the log ends.
    CleanEnd,
    /// A damaged group with nothing complete and nothing known to be durable after it: truncate it.
    TornTail,
    /// A hole followed by complete groups, none of which was known to be durable: they were in flight together and
    /// none was acknowledged. Truncate them all.
    TornInFlight,
    /// A damaged group below a durable position, with a readable directory at its start: fence the partitions whose
    /// batches are damaged.
    CorruptNamedByHead,
    /// Like `CorruptNamedByHead`, but only the directory at the end is readable.
    CorruptNamedByTail,
    /// Like `CorruptNamedByHead`, but neither directory is readable: fence every partition that may have lost
    /// records.
    CorruptUnnamed,
    /// A file below a durable position is missing or too short, or its header is unknown: handled like `CorruptUnnamed`.
    LostFile,
}

impl Row {
    pub const ALL: [Row; 10] = [
        Row::Replay,
        Row::Seal,
        Row::NextFile,
        Row::CleanEnd,
        Row::TornTail,
        Row::TornInFlight,
        Row::CorruptNamedByHead,
        Row::CorruptNamedByTail,
        Row::CorruptUnnamed,
        Row::LostFile,
    ];
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// What was found at a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Whole {
        entries: bool,
    },
    /// Zeros, or a group from an earlier use of the file.
    Nothing,
    Damaged,
    /// No file covers the position.
    OutsideFile,
}

/// Which copy of a group's directory can be read. The one at the head is tried first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Directory {
    AtHead,
    AtTail,
    Lost,
}

/// The decision table.
fn decide(at: WalPosition, found: Found, evidence: Evidence, directory: Directory) -> Row {
    let was_durable = evidence.durable > at;
    match (found, was_durable) {
        (Found::Whole { entries: true }, _) => Row::Replay,
        (Found::Whole { entries: false }, _) => Row::Seal,
        (Found::OutsideFile, true) => Row::LostFile,
        (_, true) => match directory {
            Directory::AtHead => Row::CorruptNamedByHead,
            Directory::AtTail => Row::CorruptNamedByTail,
            Directory::Lost => Row::CorruptUnnamed,
        },
        (_, false) if evidence.complete => Row::TornInFlight,
        (Found::Damaged, false) => Row::TornTail,
        (_, false) => Row::CleanEnd,
    }
}

/// A part of the log that was durable and cannot be read any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hole {
    pub start: WalPosition,
    pub end: WalPosition,
    /// What it held, if a directory could be read.
    pub named: Option<Vec<Item>>,
    pub row: Row,
    /// The slot of the file, and the offset in it.
    pub place: Option<(u32, u64)>,
}

/// The bytes of a damaged group whose directory could be read. For any other hole, there are none.
#[derive(Clone, Debug, Default)]
pub struct Remains {
    pub bytes: Vec<u8>,
    /// The blocks among them that cannot be read, or are evidently left from an earlier use of the file.
    pub unusable: Vec<Range<usize>>,
    /// The checksum that the payload should have.
    pub payload_crc: u32,
}

impl Remains {
    /// What is at the place of an item's body.
    pub fn body(&self, item: &Item) -> &[u8] {
        item.body_in(&self.bytes)
    }
}

/// A complete group found by recovery.
pub struct FoundGroup<'a> {
    pub header: GroupHeader,
    pub items: &'a [Item],
    /// The group's bytes. The body of an item starts at its `body_at`.
    pub bytes: &'a [u8],
    pub slot: u32,
    pub file_offset: u64,
}

impl FoundGroup<'_> {
    /// The body of one of the group's items.
    pub fn body(&self, item: &Item) -> &[u8] {
        item.body_in(self.bytes)
    }

    pub fn body_position(&self, item: &Item) -> WalPosition {
        WalPosition(self.header.position.0 + u64::from(item.body_at))
    }
}

/// What recovery reports, in log order.
pub enum Event<'a> {
    Group(FoundGroup<'a>),
    Hole(&'a Hole, &'a Remains),
}

/// A file whose header is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundFile {
    pub slot: u32,
    pub generation: u64,
    pub base: WalPosition,
    /// Where its valid content ends; equal to `base` if it has none.
    pub end: WalPosition,
    pub state: FileState,
}

#[derive(Debug)]
pub struct Recovered {
    /// Where the log ends: the base of the next generation.
    pub end: WalPosition,
    pub files: Vec<FoundFile>,
    /// The file before `end`. The next header must name it, even if it is lost.
    pub previous: Option<PreviousFile>,
    /// Files without a readable header that hold nothing needed, as far as is known: zeroed, torn during creation, or damaged.
    pub blank: Vec<u32>,
    /// The headers of the files that are still needed. They must replace all backups before a file is reused or removed.
    pub needed_headers: HeaderBackups,
    pub holes: Vec<Hole>,
    /// What was written after `end`, and is cut off.
    pub torn_tail: Option<TornTail>,
    /// The size of all replayed groups.
    pub replayed_bytes: u64,
    pub rows: Vec<(Row, WalPosition)>,
}

impl Recovered {
    /// The files that are missing, too short, or without their own header.
    pub fn damaged_files(&self) -> impl Iterator<Item = &FoundFile> {
        self.files.iter().filter(|file| file.state != FileState::Intact)
    }
}

/// Deliberate bugs that the simulator (`chronik-sim`) must detect. All off by default.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlantedBugs {
    /// Continues reading a file after the position where the next generation begins.
    pub parse_stale_groups: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(
        "file {slot} belongs to another WAL ({found}, expected {wal}): the directory may contain files of another broker"
    )]
    Foreign { slot: u32, found: DiskUuid, wal: DiskUuid },
    #[error("file {slot} was written by a newer version of the program (WAL format {version})")]
    Newer { slot: u32, version: u16 },
    #[error(
        "file {slot} has records that the rest of the log lacks, but its header is lost, so it is unknown whether they \
         are this broker's: see \"A WAL file without a header\" in the runbook"
    )]
    Unidentified { slot: u32 },
}

/// What a checkpoint knows about its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpointed {
    /// What comes before this position is not needed.
    pub position: WalPosition,
    /// The greatest position that the checkpoint mentions. The log was durable up to there, and must not use those positions again.
    pub durable: WalPosition,
}

impl From<WalPosition> for Checkpointed {
    fn from(position: WalPosition) -> Checkpointed {
        Checkpointed { position, durable: position }
    }
}

/// Walks the log from `checkpoint` to its end. Without a checkpoint it begins with the oldest file; tools use that.
/// For a log whose files were never recycled pass position 0, so that a missing first file is detected.
///
/// # Errors
/// When the files belong to another log, were written by a newer version, or the log continues in a file without a header.
pub fn recover(
    media: &mut dyn Media,
    wal: DiskUuid,
    checkpoint: Option<Checkpointed>,
    bugs: PlantedBugs,
    sink: &mut dyn FnMut(Event<'_>),
) -> Result<Recovered, RecoveryError> {
    let mut walk = Walk::open(media, wal, checkpoint, bugs)?;
    walk.run(sink);
    let recovered = walk.finish();

    // Without a checkpoint, the log may seem to end before a file that was released.
    if checkpoint.is_some() {
        check_blank_files(media, &recovered)?;
    }
    Ok(recovered)
}

/// Fails if a file that would be removed shows that the log continues beyond its end. The groups of a released file never
/// do, and neither do those that were truncated. The file cannot be replayed, since only a header names its log.
fn check_blank_files(media: &mut dyn Media, recovered: &Recovered) -> Result<(), RecoveryError> {
    let blank_files = media.files().into_iter().filter(|(slot, _)| recovered.blank.contains(slot));
    let newest_generation = recovered.files.iter().map(|file| file.generation).max().unwrap_or(0);
    let end = recovered.end;

    let mut window = Window::new(media);
    for (slot, file_bytes) in blank_files {
        let Some(file) = window.file_without_header(slot, file_bytes) else { continue };
        let was_durable_beyond_end = window.scan(&file, file.header.base).durable > end;
        // Nothing records the last group as durable, although it may have been acknowledged.
        let has_next_group = file.header.generation > newest_generation
            && file.header.base <= end
            && window.group(&file, end).is_ok_and(|(group, _, _)| !group.is_seal());
        if was_durable_beyond_end || has_next_group {
            return Err(RecoveryError::Unidentified { slot });
        }
    }
    Ok(())
}

struct Walk<'a> {
    window: Window<'a>,
    files: Vec<KnownFile>,
    blank: Vec<u32>,
    /// What comes before this position is not needed.
    start: WalPosition,
    at: WalPosition,
    /// The greatest position known to be durable.
    durable: WalPosition,
    /// Everything up to this position has been scanned for evidence.
    evidence_to: WalPosition,
    complete_from: Option<WalPosition>,
    holes: Vec<Hole>,
    replayed_bytes: u64,
    rows: Vec<(Row, WalPosition)>,
}

impl<'a> Walk<'a> {
    /// Reads the headers of the files of the log `wal`, and places the walk at the checkpoint, or without one at the start of
    /// the oldest file that has content.
    fn open(
        media: &'a mut dyn Media,
        wal: DiskUuid,
        checkpoint: Option<Checkpointed>,
        bugs: PlantedBugs,
    ) -> Result<Walk<'a>, RecoveryError> {
        let IdentifiedFiles { known: mut files, blank } = identify_files(media, wal)?;
        let mut window = Window::new(media);

        // A file's `limit` is the end of its valid range. The planted bug, which only tests switch on, reads beyond that.
        if bugs.parse_stale_groups {
            for file in &mut files {
                file.limit = file.capacity_end();
            }
        } else {
            window.set_limits(&mut files);
        }

        let Checkpointed { position: start, durable } =
            checkpoint.unwrap_or_else(|| oldest_position(&files).into());
        // A checkpoint may point into a group, but groups are read as a whole.
        let first_file = files.iter().find(|f| f.header.base <= start && start < f.limit);
        let at = first_file.and_then(|f| window.group_containing(f, start)).unwrap_or(start);

        // A group is durable to the end of its block at least. If its file is lost, the log must not end within the block.
        let block_end = WalPosition(durable.0.checked_next_multiple_of(BLOCK as u64).unwrap_or(durable.0));
        let mut durable = files.iter().map(|f| f.header.durable).fold(block_end, WalPosition::max);
        if let Some(newest) = files.last().filter(|newest| window.has_lost_its_end(newest)) {
            // The log then continues beyond any position that a checkpoint may remember.
            durable = durable.max(newest.expected_end());
        }

        Ok(Walk {
            window,
            files,
            blank,
            start,
            at,
            durable,
            evidence_to: at,
            complete_from: None,
            holes: Vec::new(),
            replayed_bytes: 0,
            rows: Vec::new(),
        })
    }

    fn run(&mut self, sink: &mut dyn FnMut(Event<'_>)) {
        loop {
            let row = self.step(sink);
            self.rows.push((row, self.at));
            if matches!(row, Row::CleanEnd | Row::TornTail | Row::TornInFlight) {
                return;
            }
        }
    }

    /// The file whose valid range covers a position. If two do (only with a planted bug), the older one.
    fn file_at(&self, at: WalPosition) -> Option<KnownFile> {
        let covers = |f: &&KnownFile| f.header.base <= at && at.0 + BLOCK as u64 <= f.limit.0;
        self.files.iter().find(covers).copied()
    }

    /// Classifies one position, reports what is there, and advances.
    fn step(&mut self, sink: &mut dyn FnMut(Event<'_>)) -> Row {
        let at = self.at;
        let Some(file) = self.file_at(at) else {
            return self.step_outside_files(sink);
        };
        // The base of a generation is where the previous one ends: record the transition.
        if file.header.base == at && self.rows.last().is_some_and(|(row, _)| *row != Row::NextFile) {
            return Row::NextFile;
        }

        let (header, items, bytes) = match self.window.group(&file, at) {
            Ok(group) => group,
            Err(Damage::Nothing) => return self.step_over_damage(&file, Found::Nothing, sink),
            Err(Damage::Broken) => return self.step_over_damage(&file, Found::Damaged, sink),
        };

        self.durable = self.durable.max(header.durable);
        if !header.is_seal() {
            self.replayed_bytes += u64::from(header.group_len);
            let group =
                FoundGroup { header, items: &items, bytes, slot: file.slot, file_offset: file.place(at) };
            sink(Event::Group(group));
        }
        self.at = header.end();
        decide(at, Found::Whole { entries: !header.is_seal() }, Evidence::default(), Directory::AtHead)
    }

    /// Handles a position in `file` without a complete group: the end of the log, or a hole in what was durable.
    fn step_over_damage(&mut self, file: &KnownFile, found: Found, sink: &mut dyn FnMut(Event<'_>)) -> Row {
        let at = self.at;
        let evidence = self.evidence_after(file, at);
        let (directory, listed) = if evidence.durable <= at {
            // The search for the torn tail reads the directories.
            (Directory::Lost, None)
        } else if let Some(head) = self.window.head(file, at) {
            (Directory::AtHead, Some(head))
        } else if let Some(tail) = self.window.tail_of(file, at) {
            (Directory::AtTail, Some(tail))
        } else {
            (Directory::Lost, None)
        };

        let row = decide(at, found, evidence, directory);
        let (end, named, remains) = match (row, listed) {
            (Row::CorruptNamedByHead | Row::CorruptNamedByTail, Some((header, items))) => {
                (header.end(), Some(items), self.window.remains(file, &header))
            }
            // The length of the group is lost, too.
            (Row::CorruptUnnamed, _) => {
                (self.window.next_group(file, at).unwrap_or(file.limit), None, Remains::default())
            }
            // The log ends here.
            _ => return row,
        };
        let place = Some((file.slot, file.place(at)));
        self.hole(Hole { start: at, end, named, row, place }, &remains, sink);
        row
    }

    /// Handles a position that no file covers: the end of the log, or a lost file.
    fn step_outside_files(&mut self, sink: &mut dyn FnMut(Event<'_>)) -> Row {
        let at = self.at;
        let later = self.files.iter().filter(|f| f.header.base > at && f.has_content());
        let next = later.map(|f| f.header.base).min();
        let complete = next.is_some();
        let mut evidence = Evidence { durable: self.durable, complete };
        for f in self.files.clone() {
            if f.header.base > at && f.has_content() {
                let there = self.window.scan(&f, f.header.base);
                evidence.durable = evidence.durable.max(there.durable);
            }
        }

        let row = decide(at, Found::OutsideFile, evidence, Directory::Lost);
        if row == Row::LostFile {
            let end = next.unwrap_or(evidence.durable);
            self.hole(Hole { start: at, end, named: None, row, place: None }, &Remains::default(), sink);
            if next.is_none() {
                // Nothing follows the lost file: the log continues after the last position known to be durable.
                self.durable = self.durable.max(end);
            }
        }
        row
    }

    fn hole(&mut self, hole: Hole, remains: &Remains, sink: &mut dyn FnMut(Event<'_>)) {
        self.at = hole.end;
        sink(Event::Hole(&hole, remains));
        self.holes.push(hole);
    }

    /// What was found after a hole, in this file and in later ones. Scanned once per log, not once per hole.
    fn evidence_after(&mut self, file: &KnownFile, at: WalPosition) -> Evidence {
        if self.evidence_to <= at {
            for f in self.files.clone() {
                let from = if f.slot == file.slot { WalPosition(at.0 + BLOCK as u64) } else { f.header.base };
                let is_earlier_file = f.slot != file.slot && from <= at;
                if !f.has_content() || is_earlier_file || f.limit <= from {
                    continue;
                }

                let there = self.window.scan(&f, from);
                self.durable = self.durable.max(there.durable);
                if there.complete || f.header.base > at {
                    self.complete_from = self.complete_from.max(Some(f.limit));
                }
            }
            self.evidence_to = WalPosition(u64::MAX);
        }
        Evidence { durable: self.durable, complete: self.complete_from.is_some_and(|p| p > at) }
    }

    fn finish(mut self) -> Recovered {
        let end = self.at;
        let torn_tail = torn_tail::find(&mut self.window, &self.files, end);
        let named = self.files.iter().filter_map(|f| f.header.previous);
        let known =
            self.files.iter().map(|f| PreviousFile { generation: f.header.generation, base: f.header.base });
        let previous = known.chain(named).filter(|p| p.base < end).max_by_key(|p| p.generation);

        let mut files = Vec::new();
        let mut blank = self.blank;
        let mut needed_headers = HeaderBackups::new();
        for (n, file) in self.files.iter().enumerate() {
            let is_needed = file.is_needed(self.start..end, &self.files[n + 1..]);
            if is_needed {
                needed_headers
                    .insert(file.slot, FileHeader { file_bytes: file.expected_bytes, ..file.header });
            }

            // The backup of a released file says nothing about what is in its slot now. But the newest generation must
            // stay known, or its number would be given out again.
            let is_newest = n + 1 == self.files.len();
            if is_needed || is_newest || file.state == FileState::Intact {
                files.push(file.found(end));
            } else if file.state != FileState::Missing {
                blank.push(file.slot);
            }
        }

        let Walk { holes, replayed_bytes, rows, .. } = self;
        Recovered { end, previous, files, blank, needed_headers, holes, torn_tail, replayed_bytes, rows }
    }
}

/// Where to begin without a checkpoint. An older file that is known only by its backup may have been released.
fn oldest_position(files: &[KnownFile]) -> WalPosition {
    let readable = files.iter().filter(|f| f.state == FileState::Intact && f.has_content());
    readable.chain(files.last()).map(|f| f.header.base).min().unwrap_or_default()
}
