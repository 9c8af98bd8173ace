//! The progress of one partition's copy: its lag behind the source, and the problem that holds it up.

use std::time::Duration;

use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::Offset;
use chronik_base_threads::lock;
use chronik_cluster_peer::message::link::PartitionProgress;
use chronik_logic_data::link::status::Lag;

use super::{PartitionCopy, SourceEnd, State, steady};

/// Shorter problems, such as the election of a leader, are not shown.
const PROBLEM_SHOWN_AFTER: Duration = Duration::from_secs(2);
const UNSERVED_SHOWN_AFTER: Duration = Duration::from_secs(10);

impl PartitionCopy {
    /// `None` if this broker no longer leads the partition.
    pub fn progress(&self) -> Option<PartitionProgress> {
        let log = self.partition.linked().copied_log(self.epoch)?;
        let state = lock(&self.state);

        // What the source has deleted is not waited for.
        let copied_end = log.high_watermark.max(state.delete_below);
        let records = state.source_end.map_or(0, |end| end.saturating_sub(copied_end).max(0).unsigned_abs());
        let complete_ms = state.complete_ms.or(state.newest_ms).unwrap_or_else(|| steady(self.created_ms));

        let problem = state.shown_problem();
        let is_lag_unknown = state.source_end.is_none() || !state.is_active || problem.is_some();
        let is_verified = state.problem.is_none()
            && state
                .cursor
                .as_ref()
                .is_some_and(|cursor| cursor.is_verified && cursor.source_start.is_none());

        Some(PartitionProgress {
            id: self.partition.id,
            leader_epoch: self.epoch,
            start: log.start,
            high_watermark: log.high_watermark,
            unstable_records: log.high_watermark - log.last_stable,
            end: log.end,
            open_transactions: self.partition.linked().abort_markers().len(),
            is_verified,
            lag: Lag {
                records,
                bytes: (records as f64 * state.bytes_per_offset) as u64,
                ms: (steady_ms() - complete_ms).max(0).unsigned_abs(),
                unknown_partitions: usize::from(is_lag_unknown),
            },
            problem,
        })
    }
}

impl State {
    /// What holds the copy up, as the link's status shows it.
    fn shown_problem(&self) -> Option<String> {
        if self.is_active && !self.can_commit {
            let why =
                "A partition has too few replicas in sync here (min.insync.replicas), so copying waits.";
            Some(why.to_owned())
        } else if let Some((why, since)) = &self.problem
            && since.elapsed() >= PROBLEM_SHOWN_AFTER
        {
            Some(why.clone())
        } else if self.unserved_since.is_some_and(|since| since.elapsed() >= UNSERVED_SHOWN_AFTER) {
            let why = "The source has more records, but sends none. If they are in its tier, raise \
                       remote.fetch.max.wait.ms there.";
            Some(why.to_owned())
        } else {
            None
        }
    }

    /// Updates the lag: the copy ends at `end`, and the source has just said that it ends at `source_end`.
    pub(super) fn observe_source_end(&mut self, end: Offset, source_end: Offset) {
        let now = SourceEnd { offset: source_end, requested_ms: self.requested_ms, seen_ms: steady_ms() };
        let earlier = self.pending_end.take_if(|pending| pending.offset <= end);
        let reached = if source_end <= end { Some(now) } else { earlier };
        if let Some(reached) = reached {
            self.complete_ms = Some(reached.seen_ms);
            self.up_to_date_ms = Some(reached.requested_ms);
            self.warnings.clear();
        }
        if source_end > end {
            self.pending_end.get_or_insert(now);
        }

        self.source_end = Some(source_end);
        self.problem = None;
        self.retry_at = None;
        self.shorter_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_response_shows_only_the_tombstones_from_before_its_request() {
        let mut state = State { requested_ms: -60_000, ..State::default() };
        state.observe_source_end(5, 5);
        assert_eq!(state.up_to_date_ms, Some(-60_000));

        state.requested_ms = -50_000;
        state.observe_source_end(6, 8);
        state.requested_ms = 0;
        state.observe_source_end(8, 9);
        assert_eq!(state.up_to_date_ms, Some(-50_000));
    }
}
