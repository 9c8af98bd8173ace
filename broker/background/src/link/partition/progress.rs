//! The progress of one partition's copy: its lag behind the source, and the problem that holds it up.

use std::time::Duration;

use chronik_core::link::status::Lag;
use chronik_peer::message::link::PartitionProgress;
use chronik_protocol::ids::Offset;
use chronik_storage::clock::steady_ms;
use chronik_storage::lock;

use super::{PartitionCopy, State, steady};

/// Shorter problems, such as the election of a leader, are not shown.
const PROBLEM_SHOWN_AFTER: Duration = Duration::from_secs(2);
const UNSERVED_SHOWN_AFTER: Duration = Duration::from_secs(10);

impl PartitionCopy {
    pub fn progress(&self) -> Option<PartitionProgress> {
        let (log, state) = (self.partition.copied_log(self.epoch)?, lock(&self.state));
        let missing = |end: Offset| {
            end.saturating_sub(log.high_watermark.max(state.delete_below)).max(0).unsigned_abs()
        };
        let records = state.source_end.map_or(0, missing);
        let complete_ms = state.complete_ms.or(state.newest_ms).unwrap_or_else(|| steady(self.created_ms));
        let problem = match &state.problem {
            _ if state.is_active && !state.can_commit => {
                Some("A partition has too few replicas in sync here (min.insync.replicas), so copying waits.".to_owned())
            }
            Some((why, since)) if since.elapsed() >= PROBLEM_SHOWN_AFTER => Some(why.clone()),
            _ if state.unserved_since.is_some_and(|since| since.elapsed() >= UNSERVED_SHOWN_AFTER) => Some(
                "The source has more records, but sends none. If they are in its tier, raise remote.fetch.max.wait.ms there.".to_owned(),
            ),
            _ => None,
        };
        Some(PartitionProgress {
            id: self.partition.id,
            leader_epoch: self.epoch,
            high_watermark: log.high_watermark,
            end: log.end,
            open_transactions: self.partition.abort_markers().len(),
            is_verified: state.problem.is_none()
                && state.cursor.as_ref().is_some_and(|it| it.is_verified && it.source_start.is_none()),
            lag: Lag {
                records,
                bytes: (records as f64 * state.bytes_per_offset) as u64,
                ms: (steady_ms() - complete_ms).max(0).unsigned_abs(),
                unknown_partitions: usize::from(
                    state.source_end.is_none() || !state.is_active || problem.is_some(),
                ),
            },
            problem,
        })
    }
}

impl State {
    /// Updates the lag: the copy ends at `end`, and the source has just said that it ends at `source_end`.
    pub(super) fn observe_source_end(&mut self, end: Offset, source_end: Offset) {
        let now = (source_end, steady_ms());
        let earlier = self.pending_end.take_if(|(pending, _)| *pending <= end);
        if let Some((_, ms)) = if source_end <= end { Some(now) } else { earlier } {
            (self.complete_ms, self.up_to_date_ms) = (Some(ms), Some(ms));
            self.warnings.clear();
        }
        if source_end > end {
            self.pending_end.get_or_insert(now);
        }
        (self.source_end, self.problem, self.retry_at, self.shorter_since) =
            (Some(source_end), None, None, None);
    }
}
