//! The newest durable records of a partition: where they are in the WAL, and those that are still in memory.

use std::collections::VecDeque;

use super::FirstBatch;

use bytes::Bytes;
use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc};
use thiserror::Error;

use crate::queues::shrink_if_sparse;

/// A range of the WAL: `len` bytes from `position` on. This is the position of a [`crate::wal`] run, not of its
/// group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalSpan {
    pub position: WalPosition,
    pub len: u32,
}

/// Consecutive whole batches of one partition in one commit group. If they have [bypassed](crate::flow::bypass) the WAL, the span
/// has only their length: they are in segments from the beginning, so it is never read.
#[derive(Clone, Debug)]
pub struct Run {
    pub base_offset: Offset,
    pub last_offset: Offset,
    pub span: WalSpan,
    /// An upper bound of the batches' timestamps, ms since 1970.
    pub max_timestamp: i64,
    /// The bytes of `span`, until they are evicted.
    pub bytes: Option<Bytes>,
}

impl Run {
    pub fn next_offset(&self) -> Offset {
        self.last_offset.saturating_add(1)
    }
}

/// An offset that does not match the tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TailError {
    /// Offsets are dense, and runs become durable in order.
    #[error(
        "flushed offsets {base_offset} to {last_offset} are out of order: expected offset {expected} next"
    )]
    OutOfOrder { base_offset: Offset, last_offset: Offset, expected: Offset },
    #[error("cannot truncate at offset {0}: it lies within a batch")]
    WithinBatch(Offset),
}

/// Runs in the order of their offsets, without gaps, up to `end`.
///
/// Everything below the first run is in segments. Runs may also be in segments: while their bytes are in memory, they
/// are served from there. An evicted run that is in segments is never read from the WAL again, whose files may have
/// been recycled: it is dropped as soon as it is the oldest one.
#[derive(Clone, Debug)]
pub struct Tail {
    runs: VecDeque<Run>,
    end: Offset,
    /// The number of the oldest runs that are known to be evicted.
    evicted: usize,
    memory_bytes: usize,
}

impl Tail {
    /// An empty tail: everything below `end` is in segments.
    pub fn new(end: Offset) -> Tail {
        Tail { runs: VecDeque::new(), end, evicted: 0, memory_bytes: 0 }
    }

    /// The first offset in the tail; `end` when it is empty.
    pub fn start(&self) -> Offset {
        self.runs.front().map_or(self.end, |run| run.base_offset)
    }

    /// The offset after the newest run.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The size of all runs in memory.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter()
    }

    /// # Errors
    /// `OutOfOrder` unless the run begins at `end` and is not empty.
    pub fn push(&mut self, run: Run) -> Result<(), TailError> {
        let Run { base_offset, last_offset, .. } = run;
        if base_offset != self.end || last_offset < base_offset {
            return Err(TailError::OutOfOrder { base_offset, last_offset, expected: self.end });
        }
        self.end = run.next_offset();
        self.memory_bytes += cached_bytes(&run);
        self.runs.push_back(run);
        Ok(())
    }

    /// The runs from the one that contains `offset` on; nothing if the tail does not contain it.
    pub fn from(&self, offset: Offset) -> impl Iterator<Item = &Run> {
        // Most readers are at the end, and searching thousands of runs would miss the processor's cache at each step.
        let index = match self.runs.back() {
            Some(last) if offset < self.start() || offset > last.last_offset => self.runs.len(),
            Some(last) if offset >= last.base_offset => self.runs.len() - 1,
            _ => self.runs.partition_point(|run| run.last_offset < offset),
        };
        self.runs.range(index..)
    }

    /// The run that contains `offset`.
    pub fn find(&self, offset: Offset) -> Option<&Run> {
        self.from(offset).next()
    }

    /// Evicts the oldest runs from memory until `wanted` bytes are free, and returns how many are.
    pub fn evict(&mut self, wanted: usize) -> usize {
        let mut freed = 0;
        while freed < wanted
            && let Some(run) = self.runs.get_mut(self.evicted)
        {
            freed += run.bytes.take().map_or(0, |bytes| bytes.len());
            self.evicted += 1;
        }
        self.memory_bytes -= freed;
        freed
    }

    /// The size of the runs in memory that end before `end`.
    pub fn memory_bytes_below(&self, end: Offset) -> usize {
        self.runs.range(self.evicted..).take_while(|run| run.last_offset < end).map(cached_bytes).sum()
    }

    /// Drops the oldest runs that will not be read from the WAL again: all below `deleted`, and evicted ones below
    /// `in_segments`.
    pub fn drop_below(&mut self, deleted: Offset, in_segments: Offset) {
        while let Some(run) = self.runs.front()
            && (run.last_offset < deleted || (run.last_offset < in_segments && run.bytes.is_none()))
        {
            self.memory_bytes -= cached_bytes(run);
            self.evicted = self.evicted.saturating_sub(1);
            self.runs.pop_front();
        }
        shrink_if_sparse(&mut self.runs);
    }

    /// Removes everything from `offset` on.
    ///
    /// If a run in memory contains `offset`, its bytes are cut. An evicted one keeps its span, since the position of
    /// the batch is unknown; `last_offset` then says how much of it is valid.
    ///
    /// # Errors
    /// `WithinBatch` when no batch begins at `offset`, as far as the bytes are in memory. Nothing has changed then.
    pub fn truncate(&mut self, offset: Offset) -> Result<(), TailError> {
        let split_run = self.find(offset).filter(|run| run.base_offset < offset);
        let split_bytes = split_run.and_then(|run| run.bytes.as_ref());
        let cut =
            split_bytes.map(|bytes| trim_run(bytes, Offset::MIN, usize::MAX, FirstBatch::IfItFits, offset));
        if let Some(kept) = &cut
            && end_of_batches(kept) != Some(offset)
        {
            return Err(TailError::WithinBatch(offset));
        }

        while let Some(run) = self.runs.pop_back_if(|run| run.base_offset >= offset) {
            self.memory_bytes -= cached_bytes(&run);
        }
        if let Some(run) = self.runs.back_mut() {
            run.last_offset = run.last_offset.min(offset - 1);
            if let Some(kept) = cut {
                self.memory_bytes -= cached_bytes(run) - kept.len();
                run.span.len = kept.len() as u32;
                run.bytes = Some(kept);
            }
        }
        self.evicted = self.evicted.min(self.runs.len());
        self.end = self.end.min(offset);
        Ok(())
    }
}

/// Selects whole batches from a run's bytes: from the batch that contains `from`, as many as fit into `max_bytes`
/// (the first regardless, with [`FirstBatch::Always`]), and none that ends after `up_to`.
///
/// The reader of the WAL or segment has checked the bytes; the result ends before anything that is not a batch.
pub fn trim_run(
    bytes: &Bytes,
    from: Offset,
    max_bytes: usize,
    first_batch: FirstBatch,
    up_to: Offset,
) -> Bytes {
    let mut cut = 0..0;
    for (header, range) in visible(bytes, from, up_to) {
        let first = cut.is_empty();
        let start = if first { range.start } else { cut.start };
        if range.end - start > max_bytes && !(first && first_batch == FirstBatch::Always) {
            break;
        }
        assert!(header.next_offset() <= up_to, "a read returns records beyond its limit");
        cut = start..range.end;
    }
    bytes.slice(cut)
}

/// The batches that contain offsets in `from..up_to`, and none beyond.
pub(super) fn visible(
    bytes: &[u8],
    from: Offset,
    up_to: Offset,
) -> impl Iterator<Item = (BatchHeader, std::ops::Range<usize>)> {
    Batches::new(bytes, Crc::Skip)
        .map_while(Result::ok)
        .skip_while(move |(header, _)| header.last_offset() < from)
        .take_while(move |(header, _)| header.next_offset() <= up_to)
}

/// The offset after the last batch; `None` if there is none, or it is invalid.
fn end_of_batches(bytes: &[u8]) -> Option<Offset> {
    let (last, _) = Batches::new(bytes, Crc::Skip).last()?.ok()?;
    Some(last.next_offset())
}

fn cached_bytes(run: &Run) -> usize {
    run.bytes.as_ref().map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::LeaderEpoch;
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;

    /// A run of one-record batches.
    fn run(base_offset: Offset, last_offset: Offset) -> Run {
        let batch =
            |offset| BatchBuilder::new().at(offset, LeaderEpoch(0)).record(0, None, Some(b"v")).build();
        let bytes = Bytes::from((base_offset..=last_offset).flat_map(batch).collect::<Vec<u8>>());
        let span = WalSpan { position: WalPosition(4096), len: bytes.len() as u32 };
        Run { base_offset, last_offset, span, max_timestamp: 0, bytes: Some(bytes) }
    }

    fn size(batches: usize) -> usize {
        run(0, 0).bytes.unwrap().len() * batches
    }

    fn tail() -> Tail {
        let mut tail = Tail::new(5);
        for (base, last) in [(5, 5), (6, 9), (10, 19)] {
            tail.push(run(base, last)).unwrap();
        }
        tail
    }

    #[test]
    fn runs_are_dense_and_found() {
        let mut tail = tail();
        for (base, last) in [(19, 30), (21, 30), (20, 19)] {
            let refused = TailError::OutOfOrder { base_offset: base, last_offset: last, expected: 20 };
            assert_eq!(tail.push(run(base, last)), Err(refused));
        }
        let found = |offset| tail.find(offset).map(|run| run.base_offset);
        assert_eq!(
            [4, 5, 6, 9, 10, 19, 20].map(found),
            [None, Some(5), Some(6), Some(6), Some(10), Some(10), None]
        );
        assert_eq!((tail.start(), tail.end(), tail.memory_bytes()), (5, 20, size(15)));
    }

    #[test]
    fn the_oldest_bytes_go_first_and_runs_in_segments_follow() {
        let mut tail = tail();
        assert_eq!(tail.evict(size(1) + 1), size(5));
        assert_eq!(tail.memory_bytes(), size(10));
        tail.drop_below(0, 9);
        assert_eq!(tail.start(), 6, "6 to 9 is not in segments altogether");
        tail.drop_below(0, 20);
        assert_eq!(tail.start(), 10, "what is in memory stays");
        assert_eq!(tail.evict(1), size(10));
        tail.drop_below(0, 20);
        assert_eq!((tail.start(), tail.end()), (20, 20));
        tail.push(run(20, 20)).unwrap();
        tail.drop_below(21, 0);
        assert_eq!((tail.start(), tail.memory_bytes()), (21, 0), "deleted records go, in memory or not");
        assert_eq!(tail.evict(1), 0);
    }

    #[test]
    fn a_tail_that_was_long_keeps_no_memory() {
        let mut tail = Tail::new(0);
        for offset in 0..1000 {
            tail.push(run(offset, offset)).unwrap();
        }
        tail.evict(usize::MAX);
        for (in_segments, capacity_max) in [(900, 400), (1000, 4)] {
            tail.drop_below(0, in_segments);
            assert!(tail.runs.capacity() <= capacity_max, "{}", tail.runs.capacity());
        }
    }

    #[test]
    fn truncation_cuts_a_run() {
        let mut tail = tail();
        tail.evict(1);
        tail.truncate(8).unwrap();
        assert_eq!((tail.end(), tail.memory_bytes()), (8, size(2)));
        let cut = tail.find(7).unwrap();
        assert_eq!((cut.last_offset, cut.span.len as usize), (7, size(2)));
        tail.push(run(8, 9)).unwrap();
        tail.evict(usize::MAX);
        tail.truncate(9).unwrap();
        let cut = tail.find(8).unwrap();
        assert_eq!((cut.last_offset, cut.span.len as usize), (8, size(2)), "its length on disk is unchanged");
        tail.truncate(0).unwrap();
        assert_eq!((tail.start(), tail.end(), tail.memory_bytes()), (0, 0, 0));
        tail.push(run(0, 3)).unwrap();
        assert_eq!(tail.evict(1), size(4));
    }

    #[test]
    fn no_batch_is_cut() {
        let mut tail = Tail::new(0);
        let builder = BatchBuilder::new().record(0, None, None).record(0, None, None);
        tail.push(Run { bytes: Some(builder.build().into()), ..run(0, 1) }).unwrap();
        assert_eq!(tail.truncate(1), Err(TailError::WithinBatch(1)));
        assert_eq!(tail.end(), 2);
    }
}
