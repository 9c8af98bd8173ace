//! A replica's part in an election by the longest log (`logic-controller/partitions/comparison`).

use std::sync::atomic::Ordering;

use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{BrokerEpoch, LeaderEpoch, Offset};
use chronik_logic_data::feature_level::COMPARISON_LEVEL;
use chronik_logic_data::log::Closed;
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::reports::LogReport;

use super::{Assignment, answer, is_flushed};
use crate::partition::append::Source;
use crate::partition::{Partition, State};

/// Whether the log stays as it is until there is a leader, and is complete and flushed.
fn is_final(assignment: &Assignment, state: &State, epoch: LeaderEpoch) -> bool {
    let image = &assignment.image;
    let log = &state.log;
    let is_whole = state.closed().is_none() && !log.is_incomplete() && !log.is_truncating();
    (image.leader, image.leader_epoch, log.epoch()) == (NO_LEADER, epoch, epoch)
        && is_whole
        && is_flushed(state)
}

/// Reports a replica's log for an election by the longest one.
#[derive(Clone, Copy)]
pub struct Comparison<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Comparison<'_> {
    pub fn awaits_comparison(self) -> bool {
        self.partition.assignment().as_ref().is_some_and(|assignment| assignment.image.awaits_comparison())
    }

    /// `None` until this broker knows that the partition has no leader in `epoch`, and has flushed its log.
    pub fn log_report(self, broker_epoch: BrokerEpoch, epoch: LeaderEpoch) -> Option<LogReport> {
        let assignment = self.partition.assignment();
        let assignment = assignment.as_ref()?;
        let state = self.partition.state();
        let broker = (assignment.queues.me, broker_epoch);

        // A damaged replica says so, or the others would wait for it. Below the feature level, they would take it for intact.
        let is_damaged = state.log.is_incomplete() || matches!(state.closed(), Some(Closed::Fenced(_)));
        if is_damaged && assignment.queues.feature_level.load(Ordering::Relaxed) >= COMPARISON_LEVEL {
            return Some(LogReport::of_damaged(broker, &state.log));
        }
        is_final(assignment, &state, epoch).then(|| LogReport::of(broker, &state.log))
    }

    /// Appends batches that continue this log, which was compared in `epoch`, and waits until they are flushed. Returns the new
    /// end of the log, or `None` if it cannot take them.
    pub async fn append_continuation(self, epoch: LeaderEpoch, batches: Bytes) -> Option<Offset> {
        if !self.partition.disk.space.admits(batches.len() as u64) {
            return None;
        }
        let end = {
            let assignment = self.partition.assignment();
            let mut state = self.partition.state();
            if !is_final(assignment.as_ref()?, &state, epoch) {
                return None;
            }
            let entries = state.replicate(&batches, now_ms()).ok()?;
            self.partition.appender().submit_all(&batches, &entries, Source::CatchUp);
            state.log.log_end()
        };

        if let Some(flushed) = self.partition.follower().until_flushed() {
            flushed.await.ok()?;
        }
        Some(end)
    }

    /// Advances the log start offset to that of the replicas that were compared in `epoch`. They knew the deletion to
    /// be committed.
    pub fn catch_up_on_deletion(self, epoch: LeaderEpoch, log_start: Offset) {
        let assignment = self.partition.assignment();
        let mut state = self.partition.state();
        if assignment.as_ref().is_some_and(|assignment| is_final(assignment, &state, epoch)) {
            state.set_commit_limit(log_start, answer);
            // If the deletion fails, this replica is not elected.
            let _ = self.partition.deleter().begin_deletion(&mut state, log_start);
        }
    }
}
