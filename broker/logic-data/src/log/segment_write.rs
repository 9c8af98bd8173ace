//! Writes durable runs from the write-ahead log to segments. Records may be appended and deleted between any two runs.

use bytes::{Bytes, BytesMut};
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{Batches, Crc, EndMarker};

use super::producer_state::ProducerStateMap;
use super::tail::Run;

/// Smaller runs are copied together. Each may keep a much larger buffer alive, and a write takes a limited number of pieces.
const OWN_PIECE_BYTES_MIN: usize = 16 << 10;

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
#[derive(Clone, Debug, Default)]
pub struct SegmentBatches {
    pieces: Vec<Bytes>,
    /// The small runs after `pieces`.
    gathered: BytesMut,
    /// The base offset of the first run; `None` while there are no bytes.
    pub first: Option<Offset>,
}

impl SegmentBatches {
    /// Makes room for those of the runs that are copied.
    pub fn for_runs(runs: &[Run]) -> SegmentBatches {
        let sizes = runs.iter().map(|run| run.span.len as usize);
        let small_bytes = sizes.filter(|bytes| *bytes < OWN_PIECE_BYTES_MIN).sum();
        SegmentBatches { gathered: BytesMut::with_capacity(small_bytes), ..SegmentBatches::default() }
    }

    fn push(&mut self, batches: Bytes) {
        if batches.len() < OWN_PIECE_BYTES_MIN {
            self.gathered.extend_from_slice(&batches);
        } else {
            self.end_gathering();
            self.pieces.push(batches);
        }
    }

    fn end_gathering(&mut self) {
        if !self.gathered.is_empty() {
            self.pieces.push(self.gathered.split().freeze());
        }
    }

    /// The batches in their order. Each piece has whole ones.
    pub fn into_pieces(mut self) -> Vec<Bytes> {
        self.end_gathering();
        self.pieces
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

    /// Continues at `offset`. If records between the last run and that offset were deleted meanwhile, they never arrive here;
    /// `producers_at` then returns the log's own state after them.
    pub fn skip_to(&mut self, offset: Offset, producers_at: impl FnOnce(Offset) -> ProducerStateMap) {
        if offset > self.next {
            self.producers = producers_at(offset);
            self.next = offset;
        }
    }

    /// Adds the next run with its bytes, and appends to `batches` what is not in a segment yet. [`Self::skip_to`] explains
    /// `producers_at`.
    pub fn take(
        &mut self,
        run: &Run,
        bytes: Bytes,
        batches: &mut SegmentBatches,
        producers_at: impl FnOnce(Offset) -> ProducerStateMap,
    ) {
        self.skip_to(run.base_offset, producers_at);

        // A segment may have been closed within the run, so some of its batches may be synced already.
        let mut missing = 0..0;
        for (header, range) in Batches::new(&bytes, Crc::Skip).flatten() {
            if header.last_offset() > run.last_offset {
                // The log was truncated, but not what the WAL holds.
                break;
            }
            missing.end = range.end;
            if header.last_offset() < self.synced_end {
                missing.start = range.end;
            }
            let marker = bytes.get(range).and_then(|batch| EndMarker::of(&header, batch));
            self.producers.apply(&header, marker.as_ref(), header.max_timestamp);
        }

        self.next = run.next_offset();
        if run.last_offset >= self.synced_end {
            batches.first.get_or_insert(run.base_offset.max(self.synced_end));
            batches.push(bytes.slice(missing));
        }
    }

    /// Removes the producers that the log has forgotten, if they are a considerable part. `known` is the log's number of
    /// producers, and `current` returns their state.
    pub fn forget_producers(&mut self, known: usize, current: impl FnOnce() -> ProducerStateMap) {
        if self.producers.len() > known + known / 4 {
            self.producers.forget_all_but(&current());
        }
    }

    /// Called when everything is synced: returns the producers' state at the end, and that offset.
    pub fn finish(self) -> (ProducerStateMap, Offset) {
        (self.producers.reaching(self.next), self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_runs_are_copied() {
        let runs = [10, 20, 20_000, 30_000, 30].map(|bytes| Bytes::from(vec![bytes as u8; bytes]));
        let mut batches = SegmentBatches::default();
        for run in &runs {
            batches.push(run.clone());
        }
        let pieces = batches.into_pieces();
        assert_eq!(pieces.concat(), runs.concat());
        assert_eq!((pieces.len(), pieces[1].as_ptr()), (4, runs[2].as_ptr()));
    }
}
