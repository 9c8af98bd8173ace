//! Applies the [search](Part::search) for intact batches to a partition: to its segments, to the write-ahead log, and to the
//! files that do not belong to its log. It works while the partition is fenced. All functions block.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_base_protocol::record_batch::BatchHeader;
use chronik_logic_data::log::Run;

use super::Reader;
use crate::segments::{Cursor, Damaged, Part, Visit, search_from};

/// Where a log has some of its batches.
enum Place {
    Segment(Part),
    Wal(Run),
}

impl Reader<'_> {
    /// Visits the log's intact batches with the `wanted` offsets, in order, as far as they are flushed. Returns whether any was
    /// damaged.
    ///
    /// # Errors
    /// If a file cannot be read for another reason than damage, or `visit` fails.
    pub(crate) fn search_log(
        self,
        wanted: Range<Offset>,
        visit: &mut dyn FnMut(&BatchHeader, Bytes) -> io::Result<bool>,
    ) -> io::Result<bool> {
        let (epochs, loss) = {
            let log = &self.partition.state().log;
            (log.leader_epochs().clone(), log.loss().cloned())
        };
        let starts: Vec<_> = loss
            .iter()
            .flat_map(|loss| [&loss.intact].into_iter().chain(&loss.run_starts))
            .copied()
            .collect();

        let mut next = wanted.start;
        let mut is_damaged = false;
        let mut continues = true;
        while continues && next < wanted.end {
            let rest = next.max(self.partition.log_start())..wanted.end;
            let Some(place) = self.place_of(rest.start) else { break };
            let visit: Visit<'_> = &mut |_, header, batch| {
                next = header.next_offset();
                // In a damaged end, another epoch than the recorded one may also mean that this is another batch.
                let is_known = loss.as_ref().is_none_or(|loss| next <= loss.intact.offset);
                continues =
                    visit(header, if is_known { epochs.correct(batch.clone()) } else { batch.clone() })?;
                Ok(continues)
            };

            let (damaged, end) = match &place {
                Place::Segment(part) => (part.search(&rest, &starts, visit)?, part.cursor.end_offset),
                Place::Wal(run) => (self.search_run(run, &rest, visit)?, run.next_offset()),
            };
            // What seems to be damaged may have been moved meanwhile: from the WAL to a segment, or into a rewritten one.
            if damaged.is_empty() || self.is_still_at(&place, next.max(rest.start)) {
                is_damaged |= damaged.iter().any(|part| part.to_offset > rest.start);
                next = next.max(end);
            }
        }
        Ok(is_damaged)
    }

    /// The first of the `wanted` batches that are intact anywhere in the partition's files, up to about `max_bytes`. Where files
    /// differ, the log comes first. The second value says whether the search has met damage among these offsets.
    ///
    /// # Errors
    /// If nothing was found, and a file or directory cannot be read for another reason than damage.
    pub(crate) fn search_disk(self, wanted: Range<Offset>, max_bytes: usize) -> io::Result<(Vec<u8>, bool)> {
        let mut found = FirstBatches { wanted, max_bytes, batches: BTreeMap::new(), bytes: 0 };
        let in_log = self.search_log(found.wanted.clone(), &mut |header, batch| Ok(found.add(header, batch)));

        let mut result = in_log;
        let others = self.partition.on_disk().segments.other_parts();
        for part in others {
            let wanted = found.wanted.clone();
            let visit: Visit<'_> = &mut |_, header, batch| Ok(found.add(header, batch.clone()));
            let damaged = part.and_then(|part| part.search(&wanted, &[], visit));
            let is_wanted =
                |damage: &Damaged| damage.from_offset < wanted.end && wanted.start < damage.to_offset;
            result = result.and_then(|is_damaged| Ok(is_damaged | damaged?.iter().any(is_wanted)));
        }

        let is_damaged = if found.batches.is_empty() { result? } else { result.unwrap_or(true) };
        Ok((found.batches.into_values().map(|(_, batch)| batch).collect::<Vec<Bytes>>().concat(), is_damaged))
    }

    /// Where the log has the batch with this offset, or the first one after it.
    fn place_of(self, offset: Offset) -> Option<Place> {
        let on_disk = self.partition.on_disk();
        let in_wal = || self.partition.state().log.runs_from(offset).next().cloned().map(Place::Wal);
        on_disk.segments.part_at(offset).map(Place::Segment).or_else(in_wal)
    }

    fn is_still_at(self, place: &Place, offset: Offset) -> bool {
        match (place, self.place_of(offset)) {
            (Place::Segment(part), Some(Place::Segment(now))) => part.path == now.path,
            (Place::Wal(_), Some(Place::Segment(_))) => false,
            _ => true,
        }
    }

    fn search_run(self, run: &Run, wanted: &Range<Offset>, visit: Visit<'_>) -> io::Result<Vec<Damaged>> {
        let mut read = |at: u64, len: usize| match &run.bytes {
            Some(bytes) => {
                let range = at as usize..at as usize + len;
                bytes
                    .get(range)
                    .map(|slice| bytes.slice_ref(slice))
                    .ok_or(io::ErrorKind::UnexpectedEof.into())
            }
            None => {
                let read = self.partition.disk.wal.read(WalPosition(run.span.position.0 + at), len)?;
                read.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "its WAL file was reused"))
            }
        };
        let cursor = Cursor {
            at: 0,
            next: run.base_offset,
            end: u64::from(run.span.len),
            end_offset: run.next_offset(),
            is_dense: false,
        };
        search_from(&mut read, &[], cursor, wanted, visit)
    }
}

/// The batches with the lowest offsets among those that were added. No two of them overlap.
struct FirstBatches {
    /// Ends before the first batch that did not fit.
    wanted: Range<Offset>,
    max_bytes: usize,
    /// The offset after each batch, and its bytes, by its base offset.
    batches: BTreeMap<Offset, (Offset, Bytes)>,
    bytes: usize,
}

impl FirstBatches {
    /// Returns whether later batches are still wanted.
    fn add(&mut self, header: &BatchHeader, batch: Bytes) -> bool {
        let before = self.batches.range(..header.next_offset()).next_back();
        let overlaps = before.is_some_and(|(_, (next, _))| *next > header.base_offset);
        if !overlaps && header.base_offset < self.wanted.end {
            self.bytes += batch.len();
            self.batches.insert(header.base_offset, (header.next_offset(), batch));
        }

        while self.bytes > self.max_bytes
            && self.batches.len() > 1
            && let Some((base_offset, (_, last))) = self.batches.pop_last()
        {
            self.bytes -= last.len();
            self.wanted.end = base_offset;
        }
        header.next_offset() < self.wanted.end
    }
}
