//! A partition's part in its compaction.

use std::io;

use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_logic_data::compaction::Pass;
use chronik_logic_data::log::AbortedTransaction;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::store::checkpoint::SegmentState;

use super::random_id;
use crate::partition::Partition;
use crate::partition::disk::trash::unless_missing;
use crate::segments::files_of;

/// The segments that a pass may rewrite.
pub(crate) struct Cleanable {
    pub closed: Vec<SegmentState>,
    /// Everything below this offset has been compacted.
    pub cleaned_to: Offset,
    /// Changes when the log is truncated or replaced, after which other segments may have the same names.
    pub truncated_at: WalPosition,
}

/// What the cleaner needs from a partition.
#[derive(Clone, Copy)]
pub(crate) struct Compaction<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Compaction<'_> {
    pub fn cleanable(self) -> Cleanable {
        let on_disk = self.partition.on_disk();
        Cleanable {
            closed: on_disk.segments.cleanable(),
            cleaned_to: on_disk.cleaned_to,
            truncated_at: self.partition.state().log.truncated_at(),
        }
    }

    /// Where a pass has to end: batches beyond the synced end may be written again, and open transactions are not decided yet.
    pub fn pass_limit(self) -> Offset {
        let state = self.partition.state();
        state.log.last_stable_offset().min(state.log.segment_end())
    }

    /// Everything below this offset has been compacted.
    pub fn cleaned_to(self) -> Offset {
        self.partition.on_disk().cleaned_to
    }

    /// [`chronik_logic_data::log::PartitionLog::compactable_end`]
    pub fn compactable_end(self) -> Offset {
        self.partition.state().log.compactable_end()
    }

    pub fn aborted_between(self, from: Offset, to: Offset) -> Vec<AbortedTransaction> {
        self.partition.state().log.aborted_between(from, to)
    }

    /// Puts a rewritten segment to use. Returns false if the old ones have changed since the pass was planned.
    pub fn replace(
        self,
        truncated_at: WalPosition,
        old: &[SegmentState],
        new: &[SegmentState],
        pass: &mut Pass<'_>,
    ) -> bool {
        // Under both locks: no reader may combine the records from before with what the log says afterwards, or the reverse.
        let mut on_disk = self.partition.on_disk();
        let log = &mut self.partition.state().log;
        if log.truncated_at() != truncated_at || !on_disk.segments.replace(old, new) {
            return false;
        }

        log.remove_markers(&pass.transactions.take_removed_markers());
        simulated_bug!(RemovalsForgotten => pass.removed_below = None);
        if let Some(end) = pass.removed_below.take() {
            log.removed_below(end, random_id());
        }
        log.compacted_to(old.last().map_or(0, |last| last.end_offset).min(pass.keys_end));
        true
    }

    /// Removes the files of a rewritten segment that was not put to use.
    pub fn remove_unused(self, segment: &SegmentState) -> io::Result<()> {
        let on_disk = self.partition.on_disk();
        for path in files_of(on_disk.segments.path_of(segment)) {
            // Deleting a topic removes its whole directory.
            unless_missing(std::fs::remove_file(&path))?;
        }
        Ok(())
    }

    /// Notes that a pass has compacted everything below `end`, unless the log was truncated since the pass was planned.
    pub fn finish_pass(self, truncated_at: WalPosition, end: Offset) {
        let mut on_disk = self.partition.on_disk();
        if self.partition.state().log.truncated_at() == truncated_at {
            on_disk.cleaned_to = on_disk.cleaned_to.max(end);
        }
    }
}
