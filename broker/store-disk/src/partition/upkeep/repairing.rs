//! A partition's part in a repair: of its own segments, or as the source for another replica.

use std::io;
use std::ops::Range;

use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_logic_data::store::checkpoint::SegmentState;

use super::random_id;
use crate::partition::Partition;

/// The segments of a replica from which another one wants to repair its own.
pub(crate) struct SourceState {
    pub has_damage: bool,
    /// No segment is damaged, and no read has failed since its last verification.
    pub is_healthy: bool,
    /// Everything below this offset has been compacted.
    pub cleaned_to: Offset,
}

/// What a repair needs from a partition.
#[derive(Clone, Copy)]
pub(crate) struct Repairing<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Repairing<'_> {
    pub fn source_state(self) -> SourceState {
        let on_disk = self.partition.on_disk();
        SourceState {
            has_damage: on_disk.segments.damaged() > 0,
            is_healthy: on_disk.segments.is_healthy(),
            cleaned_to: on_disk.cleaned_to,
        }
    }

    /// Changes when the log is truncated or discarded.
    pub fn truncated_at(self) -> WalPosition {
        self.partition.state().log.truncated_at()
    }

    /// The end of the flushed records.
    pub fn durable_end(self) -> Offset {
        self.partition.state().log.durable_end()
    }

    /// The records that a fenced log has lost.
    pub fn holes(self) -> Vec<Range<Offset>> {
        let state = self.partition.state();
        state.log.loss().iter().flat_map(|loss| &loss.holes).map(|hole| hole.offsets.clone()).collect()
    }

    /// Closes the newest segment, and returns all that have no undecided records.
    pub fn close_decided(self) -> Vec<SegmentState> {
        let decided_end = self.partition.state().log.last_stable_offset();
        let mut closed = {
            // If it was replicated from a leader, even the newest segment may lack tombstones.
            let segments = &mut self.partition.on_disk().segments;
            segments.seal();
            segments.closed()
        };
        closed.retain(|segment| segment.end_offset <= decided_end);
        closed
    }

    /// Puts new files to use, and returns how many of the old ones were damaged. With `replaced_to`, the log below that offset
    /// is another replica's.
    ///
    /// # Errors
    /// If the old segments have changed, or the log was truncated after `truncated_at`. Nothing has changed then.
    pub fn replace(
        self,
        truncated_at: WalPosition,
        old: &[SegmentState],
        new: &[SegmentState],
        replaced_to: Option<Offset>,
    ) -> io::Result<usize> {
        // Both locks: no reader may combine the records of one log with the aborted transactions of the other.
        let mut on_disk = self.partition.on_disk();
        let mut state = self.partition.state();

        let repaired = old.iter().filter(|segment| on_disk.segments.is_damaged(segment.base_offset)).count();
        let is_cut = state.log.is_truncating() || state.log.truncated_at() != truncated_at;
        // A checkpoint could not leave a run out of a rewritten file.
        if old.last().is_some_and(|last| last.end_offset > state.log.durable_end()) {
            return Err(io::Error::other("its newest records are not durable yet"));
        }
        if is_cut || !on_disk.segments.replace(old, new) {
            return Err(io::Error::other("the log was truncated or deleted meanwhile"));
        }

        if let Some(end) = replaced_to {
            // The other replica has sent its aborted batches without their records.
            let aborted = state.log.transactions().aborted_below(end);
            let markers: Vec<Offset> = aborted.map(|transaction| transaction.last_offset).collect();
            state.log.remove_markers(&markers);
            state.log.compacted_to(end);

            // It is not known which tombstones and markers the other log lacks.
            state.log.removed_below(end, random_id());
            on_disk.cleaned_to = 0;
        }
        Ok(repaired)
    }
}
