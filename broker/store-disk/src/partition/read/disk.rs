//! A read that begins on a disk. It continues through segments, the write-ahead log and memory until it is full.

use std::io;
use std::ops::Range;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, WalPosition};
use chronik_logic_data::log::{FirstBatch, PartitionLog, WalSpan};

use super::{MAX_ATTEMPTS, Source, plan};
use crate::flow::Transfer;
use crate::partition::{Partition, ReadBytes, ReadError, Rest};
use crate::segments::{self, Cursor, KnownDamage, ReadAhead, Selected, Selection};

/// Limits the time of one read. A run may be a single record, and each takes a request to the device.
const PIECES_MAX: usize = 1024;

/// Reads the `wanted` batches. Blocks.
pub(super) fn read(partition: &Partition, wanted: Selection) -> Result<ReadBytes, ReadError> {
    let mut reader = DiskRead::new(partition, wanted);
    let rest = loop {
        match reader.step() {
            Ok(Step::Continue) => {}
            Ok(Step::Done(rest)) => break rest,
            // The next read reports the error.
            Err(_) if reader.has_batches() => break Rest::Unread,
            Err(e) => return Err(e),
        }
    };
    Ok(ReadBytes { rest, ..reader.read })
}

/// Converts an error of reading segments, and requests a repair if it is damage.
pub(super) fn segment_error(partition: &Partition, e: &io::Error) -> ReadError {
    if e.kind() == io::ErrorKind::InvalidData && partition.disk.repairs.request(partition) {
        return ReadError::Repairing;
    }
    ReadError::of_disk(e)
}

struct DiskRead<'a> {
    partition: &'a Partition,
    /// What is still wanted after `read`.
    wanted: Selection,
    read: ReadBytes,
    /// The log's version in the last plan.
    version: Option<Version>,
    attempts: usize,
}

/// A log's epoch and last truncation. If they change, it may have other records at the same offsets.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version(LeaderEpoch, WalPosition);

impl Version {
    fn of(log: &PartitionLog) -> Version {
        Version(log.epoch(), log.truncated_at())
    }
}

enum Step {
    Continue,
    Done(Rest),
}

impl<'a> DiskRead<'a> {
    fn new(partition: &'a Partition, wanted: Selection) -> DiskRead<'a> {
        DiskRead { partition, wanted, read: ReadBytes::default(), version: None, attempts: 1 }
    }

    fn has_batches(&self) -> bool {
        !self.read.pieces.is_empty()
    }

    /// Reads from one segment, from one run, or from memory.
    fn step(&mut self) -> Result<Step, ReadError> {
        let (source, version) = {
            let state = self.partition.state();
            (plan(&state, self.wanted)?, Version::of(&state.log))
        };
        let has_changed = self.version.replace(version) != Some(version);
        if (has_changed && self.has_batches()) || self.read.pieces.len() >= PIECES_MAX {
            return Ok(Step::Done(Rest::Unread));
        }

        match source {
            Source::Memory(read) => {
                self.read.pieces.extend(read.pieces);
                Ok(Step::Done(read.rest))
            }
            Source::Wal(span, to) => self.read_run(span, to).or_else(|e| self.retry(e)).map_err(|e| {
                let name = self.partition.name();
                ReadError::of_disk(&io::Error::other(format!("{name}: WAL position {}: {e}", span.position)))
            }),
            Source::Segment(to) => {
                self.read_segment(to).or_else(|e| self.retry(e)).map_err(|e| self.segment_failed(e))
            }
        }
    }

    /// Plans again if the records have been moved: into a segment, or by compaction into another file.
    fn retry(&mut self, e: io::Error) -> io::Result<Step> {
        if e.kind() != io::ErrorKind::NotFound || self.attempts == MAX_ATTEMPTS {
            return Err(e);
        }
        self.attempts += 1;
        Ok(Step::Continue)
    }

    /// If the error means new damage, the scrub verifies the segment next.
    fn segment_failed(&self, e: io::Error) -> ReadError {
        let partition = self.partition;
        let from = self.wanted.from;
        let why = if e.kind() == io::ErrorKind::NotFound {
            format!("{}: the segment file for offset {from} is missing", partition.name())
        } else if segments::is_damage(&e) && !KnownDamage::is(&e) {
            e.to_string()
        } else {
            return segment_error(partition, &e);
        };
        partition.on_disk().segments.suspect(from);
        segment_error(partition, &io::Error::new(io::ErrorKind::InvalidData, why))
    }

    /// Whether the wanted records have been neither deleted nor truncated since the plan.
    fn is_plan_current(&self) -> bool {
        let log = &self.partition.state().log;
        self.wanted.from >= log.log_start() && self.version == Some(Version::of(log))
    }

    fn read_segment(&mut self, to: Offset) -> io::Result<Step> {
        let wanted = Selection { to, ..self.wanted };
        let place = self.partition.on_disk().segments.plan_read(wanted)?;
        if !self.is_plan_current() {
            // A missing segment is no gap to skip then: the tier may have its records, or the replica gets them again.
            return Ok(Step::Continue);
        }

        // Compaction may have run since the last step. A follower must not get an old value without the tombstone after it.
        let is_seamless = place.as_ref().is_some_and(|place| place.is_original && place.first <= wanted.from);
        if self.has_batches() && !is_seamless {
            return Ok(Step::Done(Rest::Unread));
        }

        let Some(place) = place else { return Ok(self.continue_at(to)) };
        self.partition.note_segment_read();
        let reads_ahead = place.is_sequential && self.partition.disk.wal.pacer().allows_read_ahead();
        let read_ahead = if reads_ahead { ReadAhead::ByKernel } else { ReadAhead::None };
        let selected = segments::read(&place, wanted, read_ahead, &|bytes| self.begin_read(bytes))?;
        if selected.bytes.is_empty() && selected.rest == Rest::Nothing && !self.has_batches() {
            // Compaction has removed the rest of this segment.
            return Ok(self.continue_at(place.end_offset.min(to)));
        }
        Ok(self.add(selected))
    }

    fn read_run(&mut self, span: WalSpan, to: Offset) -> io::Result<Step> {
        let wanted = Selection { to, ..self.wanted };
        let bookmarks = &self.partition.wal_bookmarks;
        let run = span.position.0..span.position.0 + u64::from(span.len);
        let at = bookmarks.take(wanted.from).filter(|at| run.contains(at)).unwrap_or(run.start);
        let cursor = Cursor { at, next: 0, end: run.end, end_offset: Offset::MAX, is_dense: false };
        let certain_end = if run.end - at <= wanted.max_bytes as u64 { run.end } else { at };

        let source = |buffer: &mut Vec<u8>, range: Range<u64>| {
            let _reading = self.begin_read(range.end - range.start);
            let read =
                self.partition.disk.wal.read(WalPosition(range.start), (range.end - range.start) as usize)?;
            let moved =
                || io::Error::new(io::ErrorKind::NotFound, "the records were moved while they were read");
            buffer.extend_from_slice(&read.ok_or_else(moved)?);
            Ok(())
        };
        let selected = segments::select(&source, cursor, certain_end..run.end, wanted)?;
        if selected.cursor.at < run.end {
            bookmarks.put(selected.cursor.next.max(wanted.from), selected.cursor.at);
        }
        Ok(self.add(selected))
    }

    fn begin_read(&self, bytes: u64) -> Transfer<'a> {
        let disk = &self.partition.disk;
        disk.metrics.read_bytes.inc_by(bytes);
        disk.wal.pacer().begin_read(bytes)
    }

    fn add(&mut self, Selected { bytes, cursor, rest }: Selected) -> Step {
        if bytes.is_empty() {
            return Step::Done(rest);
        }
        self.wanted.max_bytes = self.wanted.max_bytes.saturating_sub(bytes.len());
        self.wanted.first_batch = FirstBatch::IfItFits;
        let epochs = self.partition.state().log.leader_epochs().clone();
        self.read.pieces.push(epochs.correct(bytes));

        if rest == Rest::Nothing { self.continue_at(cursor.next) } else { Step::Done(rest) }
    }

    fn continue_at(&mut self, offset: Offset) -> Step {
        if offset <= self.wanted.from || offset >= self.wanted.to {
            return Step::Done(Rest::Nothing);
        }
        self.wanted.from = offset;
        self.attempts = 1;
        Step::Continue
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_base_protocol::ids::BrokerId;
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;
    use crate::testing::TestStorage;

    /// A partition with two segments of one record each.
    fn two_segments(storage: &mut TestStorage) -> Arc<Partition> {
        let id = storage.create_topic("t");
        storage.configure(id, |config| config.segment_bytes = 1);
        let partition = storage.partition(id).unwrap();
        for _ in 0..2 {
            storage.append(&partition, &BatchBuilder::new().record(0, None, None).build().into()).unwrap();
            storage.settle();
            storage.checkpoint(true).unwrap();
        }
        partition
    }

    /// A reader that has just planned to read both segments.
    fn after_plan(partition: &Arc<Partition>) -> DiskRead<'_> {
        let wanted = Selection { from: 0, to: 3, max_bytes: 1000, first_batch: FirstBatch::Always };
        let version = Some(Version::of(&partition.state().log));
        DiskRead { version, ..DiskRead::new(partition, wanted) }
    }

    #[test]
    fn a_segment_that_is_deleted_after_the_plan_is_not_skipped() {
        let mut storage = TestStorage::new();
        let partition = two_segments(&mut storage);
        let mut reader = after_plan(&partition);
        storage.wait(partition.deleter().delete_before(1).unwrap().unwrap());
        storage.checkpoint(true).unwrap();

        reader.read_segment(2).unwrap();
        assert!(!reader.has_batches());
        assert!(matches!(reader.step(), Err(ReadError::OutOfRange { offset: 0, .. })));
    }

    #[test]
    fn the_segments_of_a_replica_that_is_discarded_after_the_plan_are_not_skipped() {
        let mut storage = TestStorage::new();
        let partition = two_segments(&mut storage);
        let mut reader = after_plan(&partition);
        storage.move_to(partition.id, &[BrokerId(2)]);
        storage.settle();
        storage.checkpoint(false).unwrap();
        assert_eq!(partition.state().log.log_end(), 0);

        assert!(matches!(reader.read_segment(2), Ok(Step::Continue)));
        assert_eq!(reader.wanted.from, 0);
    }
}
