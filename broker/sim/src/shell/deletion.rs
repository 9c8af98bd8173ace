//! Deletion of records by retention and DeleteRecords. A new log start offset is written to the log first, and takes
//! effect once that is durable. Files are removed after a checkpoint that no longer refers to them.

use chronik_core::ids::{Offset, TopicIdPartition};
use chronik_core::log::LogError;
use chronik_core::log::retention::{Stretch, deletable, stretches};
use chronik_core::wal::format::EntryKind;

use super::segments::segment_dir;
use super::{Broker, Partition};
use crate::env::{Env, Halt};
use crate::invariants::{self, Violation};
use crate::stats::Activity;

impl Broker {
    /// Deletes all records below `offset`.
    pub fn delete_before(&mut self, env: &mut Env, tp: TopicIdPartition, offset: Offset) -> Result<(), Halt> {
        let Some(partition) = self.partitions.get_mut(&tp) else { return Ok(()) };
        if self.commit.has_failed() || self.stopping {
            return Ok(());
        }
        let deletes = partition.replica.delete_before(offset);
        if !deletes.map_err(|e| misfit(tp, &e))? {
            return Ok(());
        }
        env.note("delete before", &[offset as u64]);
        invariants::deletion_requested(env, tp, offset);
        if self.settings.bugs.delete_before_logged {
            partition.replica.log.advance_log_start(offset).map_err(|e| misfit(tp, &e))?;
            log_start_moved(env, partition, tp)?;
            partition.segments.trim(env, offset);
            for name in partition.segments.take_obsolete() {
                env.disk.remove(&name)?;
            }
        }
        self.push_marker(env, EntryKind::LogStart, tp, offset)
    }

    /// Applies retention and closes old segments, as the segment writer does periodically.
    pub(super) fn apply_retention(&mut self, env: &mut Env) -> Result<(), Halt> {
        let now_ms = env.now_ms();
        let mut going = Vec::new();
        for (tp, partition) in &mut self.partitions {
            let topic = partition.topic;
            let lag_ms = if topic.compact { topic.compaction.max_lag_ms } else { i64::MAX };
            partition.segments.close_old(env, topic.segment_ms.min(lag_ms));
            if !topic.delete {
                continue;
            }
            let stretches = partition.stretches();
            if let Some(to) = deletable(&topic.retention, &stretches, now_ms)
                && to > partition.replica.log.log_start()
            {
                invariants::retention_allows(env, *tp, to, &stretches)?;
                going.push((*tp, to));
            }
        }
        going.into_iter().try_for_each(|(tp, to)| self.delete_before(env, tp, to))
    }

    /// Removes files that no checkpoint refers to, after a random delay.
    pub(super) fn remove_files(&mut self, env: &mut Env) -> Result<(), Halt> {
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.writer.removable).into_iter().partition(|_| env.rng.percent(60));
        self.writer.removable = later;
        for name in &due {
            // The files of a deleted partition are gone already.
            if env.disk.inode(name).is_some() {
                env.disk.remove(name)?;
            }
        }
        for tp in std::mem::take(&mut self.writer.removed) {
            for name in env.disk.list(&segment_dir(tp)) {
                env.disk.remove(&name)?;
            }
        }
        Ok(())
    }
}

fn misfit(tp: TopicIdPartition, error: &LogError) -> Violation {
    Violation::new("invariant_9_log_starts_fit_the_log", format!("{tp}: {error}"))
}

/// The log start offset that clients see has moved.
pub(super) fn log_start_moved(
    env: &mut Env,
    partition: &Partition,
    tp: TopicIdPartition,
) -> Result<(), Halt> {
    let log_start = partition.replica.log.log_start();
    env.note("log start", &[log_start as u64]);
    env.stats.activity(Activity::LogStartMoved);
    Ok(invariants::log_start_seen(env, tp, log_start)?)
}

impl Partition {
    /// The sections that retention considers.
    fn stretches(&self) -> Vec<Stretch> {
        let (states, active_base) = (self.segments.states(), self.segments.active_base());
        let in_segments = states.iter().map(|s| s.stretch(Some(s.base_offset) != active_base));
        stretches(in_segments, &self.replica.log)
    }
}
