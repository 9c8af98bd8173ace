//! *Sealed* records: those that were submitted to the device, and are not durable yet. In-sync followers get them now,
//! so that all replicas flush at the same time.
//!
//! A leader that dies may lose such records although followers have them. That does no harm: nothing is committed before the
//! leader has flushed it, too, and after each start of a leader there is a new epoch, by which the followers find out.
//!
//! A leader that acknowledges early does not even wait for the device, which may be slow: it adds each batch when it appends it.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_base_protocol::record_batch::NO_TIMESTAMP;

use super::tail::{Run, WalSpan};
use crate::queues::shrink_if_sparse;

/// Runs in the order of their offsets. They begin at the durable end, unless this broker started to track them later.
#[derive(Clone, Debug, Default)]
pub(super) struct Sealed(VecDeque<Run>);

impl Sealed {
    /// Adds a run that was sent to the device, unless all its batches are known already.
    pub fn push(&mut self, run: Run) {
        let runs = &mut self.0;
        if runs.back().is_none_or(|last| last.last_offset < run.last_offset) {
            // Its first batches may be known already.
            while runs.pop_back_if(|last| last.base_offset >= run.base_offset).is_some() {}
            runs.push_back(run);
        }
    }

    /// Adds a batch with these offsets before it is sent to the device, unless that would leave a gap.
    pub fn push_ahead(&mut self, offsets: Range<Offset>, batch: Bytes, durable_end: Offset) {
        let is_next = self.0.back().map_or(durable_end, Run::next_offset) == offsets.start;
        if is_next {
            self.0.push_back(Run {
                base_offset: offsets.start,
                last_offset: offsets.end - 1,
                // A dummy position: the run is only ever read from memory.
                span: WalSpan { position: WalPosition(0), len: batch.len() as u32 },
                max_timestamp: NO_TIMESTAMP,
                bytes: Some(batch),
            });
        }
    }

    /// The runs from `offset` on. There are none to read if they do not continue the durable ones.
    pub fn runs_from(&self, offset: Offset, durable_end: Offset) -> impl DoubleEndedIterator<Item = &Run> {
        let runs = &self.0;
        let follows = runs.front().is_some_and(|first| first.base_offset == durable_end);
        let first = if follows { runs.partition_point(|run| run.last_offset < offset) } else { runs.len() };
        runs.range(first..)
    }

    /// Drops the runs below `end`, which are durable now.
    pub fn durable(&mut self, end: Offset) {
        while self.0.pop_front_if(|run| run.last_offset < end).is_some() {}
    }

    pub fn shrink(&mut self) {
        shrink_if_sparse(&mut self.0);
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}
