//! Keeps copies of the [torn tails](chronik_logic_data::wal::torn_tail) that starts have cut off a log.
//!
//! A copy is two files in a directory beside the log's files: a description, and the bytes. Only the newest copies are kept, and
//! one that cannot be written never prevents the start.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use chronik_logic_data::wal::format::BLOCK;
use chronik_logic_data::wal::torn_tail::TornTail;

use super::files::{open_for_reading, read_aligned};
use crate::capacity::Capacity;
use crate::directory::durable;

const DIRECTORY: &str = "torn-tails";
const COPIES_MAX: usize = 8;
/// Of a longer tail, only the beginning is copied. That is the part which is most likely to have been acknowledged.
const BYTES_MAX: u64 = 16 << 20;
/// So many items are named in one line of the log.
const ITEMS_PER_LINE: usize = 100;
const DESCRIPTION: &str = "txt";
const BYTES: &str = "bytes";

/// A copy that is on the disk.
pub struct Kept {
    pub description: String,
    /// The file with the bytes, unless there was no space for it.
    pub bytes: Option<PathBuf>,
}

/// The copies of the log in `wal_dir`, oldest first.
///
/// # Errors
/// If they cannot be read.
pub fn list(wal_dir: &Path) -> io::Result<Vec<Kept>> {
    let dir = wal_dir.join(DIRECTORY);
    let mut copies = Vec::new();
    for name in names(&dir)? {
        // A description is missing only if an administrator has removed it.
        let Some(description) = durable::read(&dir, &format!("{name}.{DESCRIPTION}"))? else { continue };
        let bytes = Some(dir.join(name).with_extension(BYTES)).filter(|path| path.exists());
        copies.push(Kept { description: String::from_utf8_lossy(&description).into_owned(), bytes });
    }
    Ok(copies)
}

/// Lines that say where a tail is, and what it names.
pub fn describe(tail: &TornTail) -> String {
    let start = tail.positions.start;
    let mut text = format!("torn tail: positions {start} to {}\n", tail.positions.end);
    for (position, item) in &tail.items {
        text += &format!("  {item}: {} bytes at byte {} of the tail\n", item.body_len, position.0 - start.0);
    }
    if tail.items.is_empty() {
        text += "  it is unknown which records it contained\n";
    }
    text
}

/// The names of the copies in `dir`, without their extensions.
fn names(dir: &Path) -> io::Result<BTreeSet<String>> {
    let entries = match fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries?,
    };
    let mut names = BTreeSet::new();
    for entry in entries {
        let file_name = entry?.file_name();
        let name = file_name.to_str().and_then(|name| name.split_once('.'));
        names.extend(
            name.filter(|(_, extension)| [DESCRIPTION, BYTES].contains(extension))
                .map(|(name, _)| name.to_owned()),
        );
    }
    Ok(names)
}

/// A copy in memory.
pub(super) struct TailCopy {
    dir: PathBuf,
    /// Names sort by age. A start that was interrupted finds the same tail again, and gives it the same name.
    name: String,
    description: String,
    bytes: Vec<u8>,
}

impl TailCopy {
    /// Reads a tail from the files in `wal_dir`. Unreadable blocks become zeros.
    pub fn read(wal_dir: &Path, tail: &TornTail) -> TailCopy {
        let start = tail.positions.start.0;
        let mut bytes = vec![0; (tail.positions.end.0 - start).min(BYTES_MAX) as usize];
        for piece in &tail.pieces {
            let Ok(file) = open_for_reading(wal_dir, piece.slot) else { continue };
            let rest = bytes.get_mut((piece.positions.start.0 - start) as usize..).unwrap_or_default();
            let places = piece.place..piece.place + (piece.positions.end.0 - piece.positions.start.0);
            for (place, block) in places.step_by(BLOCK).zip(rest.chunks_mut(BLOCK)) {
                if let Ok((read, lead)) = read_aligned(&file, place, block.len()) {
                    block.copy_from_slice(&read.as_ref()[lead..lead + block.len()]);
                }
            }
        }

        let name = format!("{start:020}-{:010}", tail.generation);
        TailCopy { dir: wal_dir.join(DIRECTORY), name, description: describe(tail), bytes }
    }

    /// Whether the disk still has `needed_bytes` after this copy.
    pub fn leaves_free(&self, needed_bytes: u64) -> bool {
        let own_bytes = (self.description.len() + self.bytes.len() + 4 * BLOCK) as u64;
        let capacity = self.dir.parent().and_then(Capacity::known);
        capacity.is_none_or(|capacity| capacity.free_bytes >= own_bytes + needed_bytes)
    }

    /// Writes the copy, and removes the oldest ones. Logs the outcome.
    pub fn keep(self) {
        let path = self.dir.join(&self.name).with_extension(BYTES);
        match self.write() {
            Ok(()) => tracing::info!(file = %path.display(), "kept a copy of the torn tail"),
            Err(e) => tracing::warn!(file = %path.display(), "cannot keep a copy of the torn tail: {e}"),
        }
    }

    fn write(&self) -> io::Result<()> {
        durable::create_dir(&self.dir)?;
        let mut others = names(&self.dir)?;
        others.remove(&self.name);
        for name in others.iter().rev().skip(COPIES_MAX - 1) {
            for extension in [BYTES, DESCRIPTION] {
                durable::remove_if_exists(&self.dir.join(name).with_extension(extension))?;
            }
        }

        // The description comes first, since it may still fit where the bytes do not.
        for (extension, content) in [(DESCRIPTION, self.description.as_bytes()), (BYTES, &self.bytes)] {
            let name = format!("{}.{extension}", self.name);
            durable::replace(&self.dir, &name, content)
                .inspect_err(|_| _ = fs::remove_file(durable::temporary(&self.dir, &name)))?;
        }
        Ok(())
    }
}

/// Logs that a tail of the log with this `name` is cut off, and all that it names.
pub(super) fn warn(name: &str, tail: &TornTail) {
    let items: Vec<String> = tail.items.iter().map(|(_, item)| item.to_string()).collect();
    let mut lines = items.chunks(ITEMS_PER_LINE).map(|items| items.join(", "));
    let content =
        lines.next().map_or("What it contained is unknown".to_owned(), |first| format!("It names {first}"));
    tracing::warn!(
        wal = name,
        from = tail.positions.start.0,
        to = tail.positions.end.0,
        "the write-ahead log has a torn tail, which is cut off. After a power failure, that is a write that was never \
         acknowledged. Otherwise the disk may have damaged acknowledged data: see `chronik wal verify`. {content}"
    );
    for more in lines {
        tracing::warn!(wal = name, "the torn tail also names {more}");
    }
}
