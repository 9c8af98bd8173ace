//! Writes durable runs from the write-ahead log to segments. Records may be appended and deleted between any two runs.

use chronik_protocol::ids::Offset;
use chronik_protocol::record_batch::{Batches, Crc, EndMarker};

use super::producer_state::ProducerStateMap;
use super::tail::Run;

/// The segment writer's progress in one partition.
#[derive(Clone, Debug)]
pub struct SegmentWriteProgress {
    /// The producer state up to `next`.
    producers: ProducerStateMap,
    next: Offset,
    /// An earlier attempt failed after rolling a segment, and has synced batches up to this offset. The log does not
    /// know that yet.
    synced_end: Offset,
}

/// Whole batches from some runs that are not in a segment yet.
#[derive(Clone, Debug)]
pub struct SegmentBatches {
    pub bytes: Vec<u8>,
    /// The base offset of the first run; `None` while there are no bytes.
    pub first: Option<Offset>,
}

impl SegmentBatches {
    pub fn with_capacity(bytes: usize) -> SegmentBatches {
        SegmentBatches { bytes: Vec::with_capacity(bytes), first: None }
    }
}

impl SegmentWriteProgress {
    /// Starts at `next`, with the producers' state at that offset.
    pub fn begin(producers: ProducerStateMap, next: Offset, synced_end: Offset) -> SegmentWriteProgress {
        SegmentWriteProgress { producers, next, synced_end }
    }

    /// The offset after all runs that were added.
    pub fn next(&self) -> Offset {
        self.next
    }

    /// Adds the next run with its bytes, and appends to `batches` what is not in a segment yet. If records between the
    /// last run and this one were deleted meanwhile, they never arrive here; `producers_at` then returns the log's
    /// own state after them.
    pub fn take(
        &mut self,
        run: &Run,
        bytes: &[u8],
        batches: &mut SegmentBatches,
        producers_at: impl FnOnce(Offset) -> ProducerStateMap,
    ) {
        if run.base_offset > self.next {
            self.producers = producers_at(run.base_offset);
        }
        let mut end = 0;
        for (header, range) in Batches::new(bytes, Crc::Skip).flatten() {
            if header.last_offset() > run.last_offset {
                // The log was truncated, but not what the WAL holds.
                break;
            }
            end = range.end;
            let marker = bytes.get(range).and_then(|batch| EndMarker::of(&header, batch));
            self.producers.apply(&header, marker.as_ref(), header.max_timestamp);
        }
        self.next = run.next_offset();
        if run.base_offset >= self.synced_end {
            batches.first.get_or_insert(run.base_offset);
            batches.bytes.extend_from_slice(bytes.get(..end).unwrap_or_default());
        }
    }

    /// Called when everything is synced: returns the producers' state at the end, and that offset.
    pub fn finish(self) -> (ProducerStateMap, Offset) {
        (self.producers.reaching(self.next), self.next)
    }
}
