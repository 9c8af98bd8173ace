//! A fenced replica's part in the rebuild of its log (`upkeep/rebuild`).

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset, WalPosition};
use chronik_logic_data::fence_report::{FenceReport, FenceState};
use chronik_logic_data::log::{Closed, LeaderEpochs, Loss, Rebuild, SegmentsEnd};
use chronik_logic_data::store::checkpoint::SegmentState;
use chronik_logic_data::tier::TierState;

use super::Assignment;
use crate::partition::Partition;
use crate::segments::{Loose, Part};

/// A fenced log that no other replica can replace.
pub(crate) struct DamagedLog {
    pub loss: Loss,
    pub log_start: Offset,
    pub log_end: Offset,
    pub epochs: LeaderEpochs,
    pub tier: Option<Arc<TierState>>,
    pub has_other_replicas: bool,
    /// The leader epoch, if this replica is elected in it.
    pub elected_in: Option<LeaderEpoch>,
    /// An administrator has let it lead instead of another damaged replica.
    pub is_chosen: bool,
    /// The state before the damaged end.
    pub rebuild: Rebuild,
    truncated_at: WalPosition,
}

/// The files of a partition.
pub(crate) struct Files {
    pub listed: Vec<(SegmentState, PathBuf)>,
    /// What is not listed, and what is kept.
    pub others: Vec<io::Result<Part>>,
}

/// What the rebuild of a log needs from its partition.
#[derive(Clone, Copy)]
pub(crate) struct Rebuilding<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

/// The other replicas that have all committed records.
fn other_candidates(Assignment { image, queues, .. }: &Assignment) -> Vec<BrokerId> {
    image.isr.iter().chain(&image.elr).copied().filter(|id| *id != queues.me).collect()
}

impl Rebuilding<'_> {
    /// Whether the log still has a loss, or is rebuilt and waits for its checkpoint.
    pub fn is_pending(self) -> bool {
        let state = self.partition.state();
        !state.is_deleted() && (state.log.loss().is_some() || state.log.is_rebuilt())
    }

    /// `None` unless the log has a loss, and the partition cannot continue without this replica.
    pub fn damaged_log(self) -> Option<DamagedLog> {
        let assignment = self.partition.assignment();
        let state = self.partition.state();
        let log = &state.log;
        let loss = log.loss().filter(|_| matches!(state.closed(), Some(Closed::Fenced(_))))?.clone();

        let elected_in = match assignment.as_ref() {
            Some(Assignment { image, queues, .. }) => {
                if !image.is_candidate(queues.me) || image.has_candidate_besides(queues.me) {
                    return None;
                }
                (image.leader == queues.me).then_some(image.leader_epoch)
            }
            None => log.leading(),
        };
        let is_chosen = assignment.as_ref().is_some_and(|Assignment { image, .. }| {
            image.is_loss_accepted && image.unclean_epoch > log.leader_epochs().latest()
        });
        Some(DamagedLog {
            is_chosen,
            rebuild: log.begin_rebuild(loss.producers.clone()),
            loss,
            log_start: log.log_start(),
            log_end: log.log_end(),
            epochs: log.leader_epochs().clone(),
            tier: log.tier().cloned(),
            has_other_replicas: log.has_other_replicas(),
            elected_in,
            truncated_at: log.truncated_at(),
        })
    }

    /// Blocks.
    pub fn files(self) -> Files {
        let segments = &self.partition.on_disk().segments;
        let with_path = |state: SegmentState| {
            let path = segments.path_of(&state);
            (state, path)
        };
        Files {
            listed: segments.states().into_iter().map(with_path).collect(),
            others: segments.other_parts(),
        }
    }

    /// The parts of the files that a rebuild removes, if it keeps the segments up to `kept`. Blocks.
    pub fn removed_parts(self, kept: SegmentsEnd) -> io::Result<Vec<Part>> {
        let segments = &self.partition.on_disk().segments;
        let listed = segments.listed_parts().filter(|part| part.cursor.end_offset > kept.offset);
        listed.map(Ok).chain(segments.unlisted_parts()).collect()
    }

    /// Creates the file for fetched batches from `first` on. Blocks.
    pub fn create_for_fetched(self, first: Offset) -> io::Result<(PathBuf, File)> {
        self.partition.on_disk().segments.create_loose(Loose::Fetched, first)
    }

    /// Gives missing and short files their listed length, so that their lost batches count as damaged ones. Blocks.
    pub fn restore_lengths(self) -> io::Result<()> {
        self.partition.on_disk().segments.restore_lengths()
    }

    /// Puts a rebuild to use. The `new` file has its batches, and replaces all that follows `kept`. Blocks.
    ///
    /// # Errors
    /// If the log is no longer the `damaged` one. Nothing has changed then.
    pub fn replace_end(
        self,
        damaged: &DamagedLog,
        kept: SegmentsEnd,
        new: Option<SegmentState>,
        rebuilt: Rebuild,
    ) -> io::Result<()> {
        let mut on_disk = self.partition.on_disk();
        let mut state = self.partition.state();
        let log = &state.log;
        let is_same = log.loss().is_some() && log.truncated_at() == damaged.truncated_at;
        if !is_same || log.awaits_replacement() || state.is_deleted() {
            return Err(io::Error::other("the log was replaced or deleted meanwhile"));
        }

        on_disk.segments.replace_end(kept, new);
        state.log.finish_rebuild(rebuilt);
        on_disk.producers = state.log.producers().clone();
        drop((state, on_disk));

        self.partition.disk.work.request(|tasks| tasks.urgent = true);
        Ok(())
    }

    /// Serves the partition again if its log is rebuilt. To be called when a checkpoint without the fence is durable. Blocks.
    pub fn lift_fence(self) {
        let partition = self.partition;
        if !partition.state().log.is_rebuilt() {
            return;
        }
        if let Err(e) = partition.on_disk().segments.check() {
            tracing::warn!(partition = partition.name(), "cannot remove the files of the damaged log: {e}");
        }

        let mut state = partition.state();
        state.lift_fence();
        partition.linked().abort_copied_transactions(&mut state);
        drop(state);
        partition.replication().take_role_again();
        tracing::info!(partition = partition.name(), "the partition is no longer fenced");
    }

    /// Notes what the last attempt has found. Returns whether that is new.
    pub fn found(self, state: FenceState) -> bool {
        self.partition.disk.repairs.fences().insert(self.partition.id, state.clone()) != Some(state)
    }

    /// What keeps this replica, which is on `broker`, fenced. `None` if it is not.
    pub fn report(self, broker: BrokerId) -> Option<FenceReport> {
        let partition = self.partition;
        let why = partition.status().fenced()?;
        let others = partition.assignment().as_ref().map(other_candidates).unwrap_or_default();

        let state = if !others.is_empty() && partition.status().is_incomplete() {
            FenceState::Awaits(others)
        } else if self.is_pending() {
            partition.disk.repairs.fences().get(&partition.id).cloned().unwrap_or(FenceState::Rebuilding)
        } else {
            FenceState::Other(why)
        };
        Some(FenceReport { broker, topic: partition.topic.to_string(), id: partition.id, state })
    }
}
