//! Finds what was written after the end of a log: its *torn tail*.
//!
//! Usually that is an interrupted write, which was never acknowledged. But damage to the last groups and to the seal after them
//! looks the same, so a torn tail must not be dropped silently. Only a header or a trailer of a file's own generation shows that a
//! block was written: all else may be left from an earlier use of the file.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_base_protocol::ids::WalPosition;

use super::format::{BLOCK, GroupHeader, Item};
use super::headers::KnownFile;
use super::window::Window;

/// See the module's documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// They begin at the end of the log.
    pub positions: Range<WalPosition>,
    /// The newest generation that has a part of it. With the positions, it tells this tail from any other.
    pub generation: u64,
    pub pieces: Vec<Piece>,
    /// What its readable directories name, with the positions of the bodies.
    pub items: Vec<(WalPosition, Item)>,
}

/// The part of a torn tail that is in one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    pub slot: u32,
    /// Where it begins in the file.
    pub place: u64,
    pub positions: Range<WalPosition>,
}

/// Searches the `files`, which are ordered by generation, from the log's `end` on. `None` if they have nothing there, or only a
/// seal, which holds no records.
pub(super) fn find(window: &mut Window<'_>, files: &[KnownFile], end: WalPosition) -> Option<TornTail> {
    let mut tail = TornTail { positions: end..end, generation: 0, pieces: Vec::new(), items: Vec::new() };
    let mut is_only_seal = true;

    for file in files {
        let from = end.max(file.header.base);
        let found = search(window, file, from);
        if found.end > from {
            is_only_seal &= !found.has_entries && found.end.0 - end.0 == BLOCK as u64;
            tail.positions.end = found.end;
            tail.generation = file.header.generation;
            tail.pieces.push(Piece { slot: file.slot, place: file.place(from), positions: from..found.end });
        }
        for (group, items) in found.directories {
            let with_position = |item: Item| (WalPosition(group.0 + u64::from(item.body_at)), item);
            tail.items.extend(items.into_iter().map(with_position));
        }
    }
    (!is_only_seal).then_some(tail)
}

/// What one file has after the end of the log.
struct Written {
    end: WalPosition,
    /// Whether any of it may be a group with entries.
    has_entries: bool,
    /// By the positions of their groups.
    directories: BTreeMap<WalPosition, Vec<Item>>,
}

fn search(window: &mut Window<'_>, file: &KnownFile, from: WalPosition) -> Written {
    let mut written = Written { end: from, has_entries: false, directories: BTreeMap::new() };
    let mut at = from;
    while at.0.saturating_add(BLOCK as u64) <= file.limit.0 {
        let next = WalPosition(at.0 + BLOCK as u64);
        match window.unverified_ends(file, at) {
            // The next group would be here, so nothing says that there was none.
            None if at == from => {
                written.end = next;
                written.has_entries = true;
            }
            None | Some([None, None]) => {}
            Some(ends @ [header, _]) => {
                let stated_end =
                    header.map_or(next, |header| WalPosition(at.0.saturating_add(header.group_len.into())));
                written.end = written.end.max(stated_end.min(file.limit));
                written.has_entries |= !ends.iter().flatten().all(GroupHeader::is_seal);

                let directory = window.head(file, at).or_else(|| window.tail_in(file, at));
                if let Some((group, items)) = directory.filter(|(group, _)| group.position >= from) {
                    written.directories.insert(group.position, items);
                }
            }
        }
        at = next;
    }
    written
}
