//! A partition's part in a checkpoint.

use std::path::PathBuf;

use chronik_base_protocol::ids::WalPosition;
use chronik_logic_data::log::Closed;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::store::checkpoint::PartitionState;

use crate::partition::Partition;

/// What the segment writer needs from a partition for a checkpoint.
#[derive(Clone, Copy)]
pub(crate) struct Checkpointing<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Checkpointing<'_> {
    /// Releases the segments whose records are all deleted.
    pub fn release_deleted(self) {
        // A rebuild needs deleted batches, too, for the state of their producers.
        if self.partition.status().is_loss_accepted().is_none() {
            let log_start = self.partition.log_start();
            self.partition.on_disk().segments.trim(log_start);
        }
    }

    /// Takes the list of files that can be removed after the next checkpoint.
    pub fn take_released(self) -> Vec<PathBuf> {
        self.partition.on_disk().segments.take_released()
    }

    /// The position from which the partition needs the write-ahead log.
    pub fn needed_position(self, is_wal_short: bool) -> Option<WalPosition> {
        // The entry that replaces an incomplete log may wait for the very WAL files that its unreadable records hold.
        {
            let log = &self.partition.state().log;
            if !(is_wal_short && log.is_incomplete() && log.awaits_replacement()) {
                return log.oldest_needed();
            }
        }
        self.partition.keeping().save_wal_only();
        None
    }

    /// What the checkpoint stores about the partition.
    pub fn state_to_store(self) -> PartitionState {
        self.partition.producer_states().forget_expired_producers();

        // Under both locks: a repair replaces segments together with their aborted transactions.
        let (segments, producers, cleaned_to, state) = {
            let mut on_disk = self.partition.on_disk();
            let state = self.partition.state();
            let (segments, producers) = on_disk.durable(&state.log);
            (segments, producers, on_disk.cleaned_to, state)
        };

        let fenced = match state.closed() {
            // Unless this checkpoint completes its replacement or its rebuild.
            Some(Closed::Fenced(why)) if !state.log.is_being_replaced() && !state.log.is_rebuilt() => {
                Some(why.clone())
            }
            _ => None,
        };
        let mut stored =
            PartitionState { fenced, ..PartitionState::of(&state.log, producers, segments, cleaned_to) };
        simulated_bug!(SnapshotAheadOfLog => stored.producers = Some(state.log.producers().clone()));
        stored
    }

    /// Notes that a checkpoint with this state is durable.
    pub fn stored(self, state: &PartitionState) {
        self.partition.on_disk().segments.checkpointed(state.segment_end);
        if state.fenced.is_none() {
            self.partition.rebuilding().lift_fence();
        }
    }
}
