//! Finds groups in the files of a log, for its recovery: whole ones, and what is left of damaged ones.

use std::ops::Range;

use chronik_base_protocol::ids::{DiskUuid, WalPosition};

use super::format::{
    BLOCK, FILE_HEADER_LEN, FileHeader, FormatError, GROUP_HEADER_LEN, GroupHeader, Item, decode_directory,
    decode_end_directory, decode_group, peek_header, peek_trailer, round_up,
};
use super::headers::{FileState, KnownFile};
use super::recovery::{Media, Remains};

/// What was found after a hole, which determines how the hole is classified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Evidence {
    /// The greatest position after the hole that was recorded as durable.
    pub durable: WalPosition,
    /// There is a complete group or a later file after the hole.
    pub complete: bool,
}

/// Why there is no complete group at a position.
pub(super) enum Damage {
    Nothing,
    Broken,
}

/// A part of one file in memory, so that blocks are read in large pieces.
pub(super) struct Window<'a> {
    media: &'a mut dyn Media,
    slot: u32,
    start: u64,
    buf: Vec<u8>,
    /// The slot and the place of the last large read that has failed. Repeating it for each block would take long.
    unreadable: (u32, Range<u64>),
}

const WINDOW: usize = 1 << 20;

/// How far a file without a header is searched for its first group. Each start finds such files: the spare ones, all zeros.
const FIRST_GROUP_WITHIN: u64 = 2 << 20;

impl<'a> Window<'a> {
    pub fn new(media: &'a mut dyn Media) -> Window<'a> {
        Window { media, slot: u32::MAX, start: 0, buf: Vec::new(), unreadable: (u32::MAX, 0..0) }
    }

    /// `len` bytes at `at`, or `None` if reading them fails.
    fn bytes(&mut self, slot: u32, at: u64, len: usize) -> Option<&[u8]> {
        let end = at + len as u64;
        let inside = self.slot == slot && self.start <= at && end <= self.start + self.buf.len() as u64;
        if !inside && !self.fill_ahead(slot, at, len.max(WINDOW)) && !self.fill(slot, at, len) {
            self.slot = u32::MAX;
            return None;
        }
        let from = (at - self.start) as usize;
        self.buf.get(from..from + len)
    }

    /// As [`Self::fill`], but does not try again where that has failed before. A search that goes backwards gets earlier bytes, too.
    fn fill_ahead(&mut self, slot: u32, at: u64, len: usize) -> bool {
        let (failed_slot, failed) = &self.unreadable;
        if *failed_slot == slot && failed.contains(&at) {
            return false;
        }

        let goes_back = self.slot == slot && at < self.start;
        let from = if goes_back { at.saturating_sub(WINDOW as u64) } else { at };
        let end = at + len as u64;
        let is_read = self.fill(slot, from, (end - from) as usize);
        if !is_read {
            self.unreadable = (slot, from..end);
        }
        is_read
    }

    /// Moves the window to `len` bytes at `at`. Those that it has already are not read again.
    fn fill(&mut self, slot: u32, at: u64, len: usize) -> bool {
        let overlaps = self.slot == slot && (self.start..self.start + self.buf.len() as u64).contains(&at);
        let kept_from = if overlaps { (at - self.start) as usize } else { self.buf.len() };
        let kept = (self.buf.len() - kept_from).min(len);
        self.buf.copy_within(kept_from..kept_from + kept, 0);
        self.buf.resize(len, 0);
        self.slot = slot;
        self.start = at;

        let is_read = self.media.read(slot, at + kept as u64, &mut self.buf[kept..]).is_ok();
        if !is_read {
            self.buf.truncate(kept);
        }
        is_read
    }

    /// Whether damage may have taken a file's last groups. No crash leaves a file like that.
    pub fn has_lost_its_end(&mut self, file: &KnownFile) -> bool {
        match file.state {
            FileState::Intact => false,
            // The damage ends before the first complete group.
            FileState::Headerless => !self.scan(file, file.header.base).complete,
            FileState::Shortened | FileState::Missing => true,
        }
    }

    /// Determines where the content of each file ends. The files must be ordered by generation.
    pub fn set_limits(&mut self, files: &mut [KnownFile]) {
        let mut next_base = WalPosition(u64::MAX);
        for n in (0..files.len()).rev() {
            let generation = files[n].header.generation;
            let base = files[n].header.base;
            // Lost files are known by the headers of the files after them.
            let named = || files[n + 1..].iter().filter_map(|f| f.header.previous);
            let lost = named().filter(|lost| lost.generation > generation).map(|lost| lost.base);
            let limit = lost.fold(files[n].capacity_end().min(next_base), WalPosition::min);

            let later = files[n + 1..].iter().map(|f| f.header.generation);
            let next_generation =
                later.chain(named().map(|p| p.generation)).filter(|g| *g >= generation).min();
            next_base = next_base.min(base);
            files[n].limit = limit;
            if next_generation.is_some_and(|next| next > generation + 1) {
                // The next file is lost, and with it the record of where it began. Nothing is ever truncated below a
                // durable position, so that much is valid, and the rest may have been truncated.
                let durable = self.scan(&files[n], base).durable;
                files[n].limit = limit.min(durable.max(base));
            }
        }
    }

    /// Derives the generation and the base of a file without a header from its first readable group.
    pub fn file_without_header(&mut self, slot: u32, file_bytes: u64) -> Option<KnownFile> {
        (FILE_HEADER_LEN..file_bytes.min(FIRST_GROUP_WITHIN)).step_by(BLOCK).find_map(|place| {
            let group = peek_header(self.bytes(slot, place, BLOCK)?).ok()?;
            let base = WalPosition(group.position.0.checked_sub(place - FILE_HEADER_LEN)?);
            let header = FileHeader {
                version: super::format::VERSION,
                wal: DiskUuid::default(),
                generation: group.generation,
                base,
                durable: WalPosition(0),
                file_bytes,
                previous: None,
            };
            let state = FileState::Headerless;
            let mut file = KnownFile { slot, header, state, expected_bytes: file_bytes, limit: base };
            file.limit = file.capacity_end();

            // Only the checksum shows that generation and base are right.
            self.head(&file, group.position).map(|_| file)
        })
    }

    /// Scans every block of a file for headers and trailers of its generation.
    pub fn scan(&mut self, file: &KnownFile, from: WalPosition) -> Evidence {
        let mut evidence = Evidence { durable: file.header.durable, complete: false };
        let mut at = from;
        while at.0 + BLOCK as u64 <= file.limit.0 {
            if let Some((h, _)) = self.head(file, at) {
                evidence.durable = evidence.durable.max(h.durable);
                if self.group(file, at).is_ok() {
                    evidence.complete = true;
                    at = h.end();
                    continue;
                }
            } else if let Some((h, _)) = self.tail_in(file, at) {
                evidence.durable = evidence.durable.max(h.durable);
            }
            at.0 += BLOCK as u64;
        }
        evidence
    }

    /// Reads a complete group and verifies every checksum.
    pub fn group(
        &mut self,
        file: &KnownFile,
        at: WalPosition,
    ) -> Result<(GroupHeader, Vec<Item>, &[u8]), Damage> {
        let place = file.place(at);
        let block = self.bytes(file.slot, place, BLOCK).ok_or(Damage::Broken)?;
        let h = match peek_header(block) {
            Ok(h) if file.is_ours(&h, at) => h,
            Ok(h) if h.generation != file.header.generation => return Err(Damage::Nothing),
            // A block of zeros may be the start of a torn group; recovery also looks at its other blocks.
            Err(FormatError::Blank) => return Err(Damage::Nothing),
            _ => return Err(Damage::Broken),
        };
        let bytes = self.bytes(file.slot, place, h.group_len as usize).ok_or(Damage::Broken)?;
        match decode_group(bytes) {
            Ok((h, items)) => Ok((h, items, bytes)),
            Err(_) => Err(Damage::Broken),
        }
    }

    /// Reads what is left of a damaged group, block by block.
    pub fn remains(&mut self, file: &KnownFile, group: &GroupHeader) -> Remains {
        // Damage to one of these fields does not make a block that of another group.
        let is_other = |h: GroupHeader| h.generation != group.generation && h.position != group.position;
        let is_stale =
            |block: &[u8]| peek_header(block).is_ok_and(is_other) || peek_trailer(block).is_ok_and(is_other);

        let len = group.group_len as usize;
        let mut remains =
            Remains { bytes: vec![0; len], unusable: Vec::new(), payload_crc: group.payload_crc };
        for at in (0..len).step_by(BLOCK) {
            match self.bytes(file.slot, file.place(group.position) + at as u64, BLOCK) {
                Some(block) if !is_stale(block) => remains.bytes[at..at + BLOCK].copy_from_slice(block),
                _ => remains.unusable.push(at..at + BLOCK),
            }
        }
        remains
    }

    /// The start of the group that contains a position: a checkpoint names the bytes it needs, which may lie within a
    /// group. `None` if the position is the start of a group, or in none that is known.
    pub fn group_containing(&mut self, file: &KnownFile, position: WalPosition) -> Option<WalPosition> {
        // Counted from the file's base, which earlier programs could place within a block.
        let within_block = (position.0 - file.header.base.0) % BLOCK as u64;
        let mut block = WalPosition(position.0 - within_block);
        let begins = loop {
            match self.head(file, block) {
                Some((h, _)) if position < h.end() => return (h.position < position).then_some(h.position),
                // The group that contains the position is damaged, and begins at the end of this group or later.
                Some((h, _)) => break h.end(),
                None if block <= file.header.base => break block,
                None => block.0 -= BLOCK as u64,
            }
        };

        // At the start of a block, only the trailer shows that the position is within the damaged group.
        let is_within = begins < position
            && (within_block > 0 || self.tail_of(file, begins).is_some_and(|(h, _)| position < h.end()));
        is_within.then_some(begins)
    }

    /// The header and first directory of a group of this file, verified by their own checksum.
    pub fn head(&mut self, file: &KnownFile, at: WalPosition) -> Option<(GroupHeader, Vec<Item>)> {
        let place = file.place(at);
        let h = peek_header(self.bytes(file.slot, place, BLOCK)?).ok().filter(|h| file.is_ours(h, at))?;
        let len = BLOCK.max(GROUP_HEADER_LEN + h.directory_len());
        decode_directory(self.bytes(file.slot, place, len)?).ok()
    }

    /// The header at the start of a block and the trailer at its end, if they have the file's generation, whatever their checksums.
    /// `None` if the block cannot be read.
    pub fn unverified_ends(&mut self, file: &KnownFile, at: WalPosition) -> Option<[Option<GroupHeader>; 2]> {
        let block = self.bytes(file.slot, file.place(at), BLOCK)?;
        let ends = [peek_header(block), peek_trailer(block)];
        Some(ends.map(|end| end.ok().filter(|h| h.generation == file.header.generation)))
    }

    /// The trailer that ends with the block at `at`, and its directory.
    pub fn tail_in(&mut self, file: &KnownFile, at: WalPosition) -> Option<(GroupHeader, Vec<Item>)> {
        let place = file.place(at);
        let h = peek_trailer(self.bytes(file.slot, place, BLOCK)?).ok()?;
        let ends_here = h.end().0 == at.0 + BLOCK as u64;
        if !ends_here || h.position < file.header.base || !file.is_ours(&h, h.position) {
            return None;
        }
        // Earlier blocks of the group may be unreadable.
        let len = round_up(GROUP_HEADER_LEN + h.directory_len());
        decode_end_directory(self.bytes(file.slot, file.place(h.end()) - len as u64, len)?).ok()
    }

    /// The trailer of the group that starts at `at`, if it is found before another group begins.
    pub fn tail_of(&mut self, file: &KnownFile, at: WalPosition) -> Option<(GroupHeader, Vec<Item>)> {
        let mut block = at;
        while block.0 + BLOCK as u64 <= file.limit.0 {
            if let Some((h, items)) = self.tail_in(file, block) {
                return (h.position == at).then_some((h, items));
            }
            block.0 += BLOCK as u64;
            if self.head(file, block).is_some() {
                return None;
            }
        }
        None
    }

    /// The next position after `at` where a group of this file is recognisable.
    pub fn next_group(&mut self, file: &KnownFile, at: WalPosition) -> Option<WalPosition> {
        let mut block = WalPosition(at.0 + BLOCK as u64);
        while block.0 + BLOCK as u64 <= file.limit.0 {
            if self.head(file, block).is_some() {
                return Some(block);
            }
            // The end of a group whose start is damaged as well.
            if let Some((h, _)) = self.tail_in(file, block).filter(|(h, _)| h.position > at) {
                return Some(h.position);
            }
            block.0 += BLOCK as u64;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::headers::HeaderBackups;
    use super::super::recovery::Unreadable;
    use super::*;

    const BAD_AT: u64 = 200 * BLOCK as u64;

    #[derive(Default)]
    struct OneBadBlock {
        requested_bytes: usize,
    }

    impl Media for OneBadBlock {
        fn files(&mut self) -> Vec<(u32, u64)> {
            Vec::new()
        }

        fn read(&mut self, _: u32, at: u64, buf: &mut [u8]) -> Result<(), Unreadable> {
            self.requested_bytes += buf.len();
            if (at..at + buf.len() as u64).contains(&BAD_AT) { Err(Unreadable) } else { Ok(()) }
        }

        fn header_backups(&mut self) -> HeaderBackups {
            HeaderBackups::new()
        }
    }

    #[test]
    fn a_bad_block_costs_one_large_read_and_hides_no_other_block() {
        let mut media = OneBadBlock::default();
        let mut window = Window::new(&mut media);
        let blocks = (0..4 * WINDOW as u64).step_by(BLOCK);
        let lost: Vec<u64> = blocks.filter(|at| window.bytes(0, *at, BLOCK).is_none()).collect();
        assert_eq!(lost, [BAD_AT]);
        assert_eq!(media.requested_bytes, 5 * WINDOW);
    }

    /// As the search for the group of a checkpoint does, in a file whose beginning is zeroed.
    #[test]
    fn going_backwards_reads_each_block_only_a_few_times() {
        let mut media = OneBadBlock::default();
        let mut window = Window::new(&mut media);
        let blocks = (0..8 * WINDOW).step_by(BLOCK).rev().map(|at| at as u64);
        let lost: Vec<u64> = blocks.filter(|at| window.bytes(0, *at, BLOCK).is_none()).collect();
        assert_eq!(lost, [BAD_AT]);
        assert!(media.requested_bytes <= 3 * 8 * WINDOW, "{}", media.requested_bytes);
    }
}
