//! The segment writer. Runs are appended to segment files, which are synced, followed by the checkpoint that
//! describes them. Only then are WAL files recycled and obsolete files removed (invariant 11). It runs in small
//! steps, so that other events can happen in between.

use std::collections::VecDeque;

use chronik_core::ids::TopicIdPartition;
use chronik_core::log::{CopiedBatches, CopyProgress};
use chronik_core::store::checkpoint::{Checkpoint, PartitionState};

use super::segments::{Chunk, segment_dir};
use super::{Broker, Partition};
use crate::env::{Env, Event, Halt};
use crate::invariants::{self, Violation};
use crate::stats::Activity;

pub const CHECKPOINT: &str = "data/checkpoint";
const CHECKPOINT_TMP: &str = "data/checkpoint.tmp";

/// The state of the segment writer.
#[derive(Default)]
pub(super) struct Writer {
    to_copy: VecDeque<TopicIdPartition>,
    /// The partition whose runs are being copied.
    copying: Option<(TopicIdPartition, CopyProgress)>,
    /// Created, but not written yet.
    checkpoint: Option<Checkpoint>,
    in_round: bool,
    /// A new checkpoint would allow files to be removed.
    pub has_obsolete_files: bool,
    /// Files that the checkpoint on disk may still refer to.
    obsolete: Vec<String>,
    /// Files that no checkpoint refers to any more.
    pub removable: Vec<String>,
    /// Deleted partitions.
    pub removed: Vec<TopicIdPartition>,
}

impl Broker {
    /// Runs one step of the writer, and schedules the next one.
    pub fn write_segments(&mut self, env: &mut Env) -> Result<(), Halt> {
        if self.has_failed() {
            return Ok(());
        }
        let delay_us = self.writer_step(env)?;
        env.after(delay_us, Event::Segments { incarnation: self.incarnation });
        Ok(())
    }

    fn writer_step(&mut self, env: &mut Env) -> Result<u64, Halt> {
        if !self.writer.in_round {
            self.begin_round(env)?;
        } else if let Some((tp, copying)) = self.writer.copying.take() {
            self.copy_some(env, tp, copying)?;
        } else if let Some(tp) = self.writer.to_copy.pop_front() {
            self.begin_copy(tp);
        } else if let Some(checkpoint) = self.writer.checkpoint.take() {
            self.write_checkpoint(env, &checkpoint)?;
            self.writer.in_round = false;
            let full = self.pool.free() == 0;
            return Ok(if full { env.rng.between(50, 300) } else { env.rng.between(300, 4000) });
        } else {
            self.make_checkpoint(env);
        }
        Ok(env.rng.between(30, 300))
    }

    /// Selects partitions, those with the oldest WAL entries first, and not always all of them. A round without
    /// partitions only removes files.
    fn begin_round(&mut self, env: &mut Env) -> Result<(), Halt> {
        self.remove_files(env)?;
        if env.rng.percent(40) {
            self.apply_retention(env)?;
        }
        let mut waiting: Vec<_> = self
            .partitions
            .iter()
            .filter_map(|(tp, p)| Some((p.replica.log.oldest_needed()?, *tp)))
            .collect();
        waiting.sort_unstable();
        let removal_only = std::mem::take(&mut self.writer.has_obsolete_files) && env.rng.percent(50);
        let some = match env.rng.percent(30) {
            _ if removal_only => 0,
            true => env.rng.between(1, 2) as usize,
            false => waiting.len(),
        };
        self.writer.to_copy = waiting.into_iter().map(|(_, tp)| tp).take(some).collect();
        self.writer.in_round = true;
        Ok(())
    }

    fn begin_copy(&mut self, tp: TopicIdPartition) {
        let Some(partition) = self.partitions.get(&tp) else { return };
        let (producers, next) = partition.replica.log.copied_producers(&partition.producers);
        let synced_end = partition.segments.end();
        self.writer.copying = Some((tp, CopyProgress::begin(producers, next, synced_end)));
    }

    /// Appends the next runs. If there are none left, what was appended is synced and becomes valid.
    fn copy_some(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        mut copying: CopyProgress,
    ) -> Result<(), Halt> {
        let Some(partition) = self.partitions.get(&tp) else { return Ok(()) };
        let topic = partition.topic;
        let mut runs: Vec<_> = partition.replica.log.runs_from(copying.next()).cloned().collect();
        runs.truncate(env.rng.between(1, 8) as usize);
        let bugs = self.settings.bugs;
        if runs.is_empty() {
            let Some(partition) = self.partitions.get_mut(&tp) else { return Ok(()) };
            partition.segments.sync(env, &bugs)?;
            let (producers, end) = copying.finish();
            partition.producers = producers;
            partition.replica.copied(end).map_err(|e| {
                Violation::new("invariant_11_segments_hold_durable_data_only", format!("{tp}: {e}"))
            })?;
            env.note("segments", &[end as u64]);
            return Ok(());
        }
        let mut copied = CopiedBatches::with_capacity(0);
        for run in runs {
            let body = match run.bytes.clone() {
                Some(bytes) => bytes,
                None => self.read_wal(env, run.span)?,
            };
            let Some(partition) = self.partitions.get(&tp) else { return Ok(()) };
            copying.take(&run, &body, &mut copied, |offset| {
                env.stats.activity(Activity::DeletedBeforeCopied);
                partition.replica.log.producers_at(offset)
            });
        }
        let Some(partition) = self.partitions.get_mut(&tp) else { return Ok(()) };
        if env.rng.percent(2) {
            partition.segments.abandon(env);
            return Ok(());
        }
        let CopiedBatches { bytes, first, first_timestamp, max_timestamp } = copied;
        if let Some(first) = first {
            let chunk = Chunk { bytes, first, next: copying.next(), first_timestamp, max_timestamp };
            partition.segments.append(env, &topic, &chunk, &bugs)?;
        }
        self.writer.copying = Some((tp, copying));
        Ok(())
    }

    /// The log was truncated. Nothing is appended before a checkpoint says so, and until then, the files stay.
    pub(super) fn cut_segments(&mut self, env: &mut Env, tp: TopicIdPartition) -> Result<(), Halt> {
        let Some(partition) = self.partitions.get_mut(&tp) else { return Ok(()) };
        let end = partition.replica.log.log_end();
        if self.writer.copying.as_ref().is_some_and(|(copied, _)| *copied == tp) {
            self.writer.copying = None;
        }
        let is_replaced = partition.replica.log.is_being_replaced();
        if is_replaced || partition.producers.end_offset() > end {
            partition.producers = partition.replica.log.producers_at(end);
        }
        if is_replaced {
            // A crash may still bring the old log back.
            env.history.partition(tp).log_start = 0;
            invariants::deletion_requested(env, tp, end);
        }
        let kept_end = if is_replaced { 0 } else { end };
        partition.cleaned_to = partition.cleaned_to.min(kept_end);
        partition.segments.cut(env, kept_end)
    }

    /// Creates a checkpoint of the current state. Later changes are part of the next one.
    fn make_checkpoint(&mut self, env: &mut Env) {
        // Must be read before the partitions are: entries delivered in between are covered by the next checkpoint.
        let delivered = self.delivered;
        for partition in self.partitions.values_mut() {
            let log_start = partition.replica.log.log_start();
            partition.segments.trim(env, log_start);
            // This checkpoint may still refer to files that become obsolete from here on, so they wait for the next
            // one.
            self.writer.obsolete.append(&mut partition.segments.take_obsolete());
        }
        let needed = self.partitions.values().filter_map(|p| p.replica.log.oldest_needed());
        let position = Checkpoint::position_for(delivered, needed);
        let mut checkpoint = Checkpoint { position, partitions: self.fenced.clone() };
        let ahead = self.settings.bugs.snapshot_ahead_of_its_log;
        let states = self.partitions.iter().map(|(tp, partition)| (*tp, partition.state(ahead)));
        checkpoint.partitions.extend(states);
        self.writer.checkpoint = Some(checkpoint);
    }

    fn write_checkpoint(&mut self, env: &mut Env, checkpoint: &Checkpoint) -> Result<(), Halt> {
        let bytes = checkpoint.encode();
        if env.disk.inode(CHECKPOINT_TMP).is_some() {
            env.disk.remove(CHECKPOINT_TMP)?;
        }
        let inode = env.disk.create(CHECKPOINT_TMP, 0)?;
        env.disk.write(inode, 0, &bytes)?;
        env.disk.sync(inode)?;
        env.disk.rename(CHECKPOINT_TMP, CHECKPOINT)?;
        env.disk.sync_dir("data/")?;
        env.note("checkpoint", &[checkpoint.position.0]);
        env.stats.activity(Activity::Checkpoint);
        self.writer.removable.append(&mut self.writer.obsolete);
        for (tp, state) in &checkpoint.partitions {
            if let Some(partition) = self.partitions.get_mut(tp)
                && partition.replica.log.checkpointed(state.truncated_at)
            {
                partition.segments.remove_cut(env)?;
                // New segments may get the names of obsolete ones.
                let dir = segment_dir(*tp);
                for name in self.writer.removable.extract_if(.., |name| name.starts_with(&dir)) {
                    env.disk.remove(&name)?;
                }
            }
        }

        let freed = self.pool.recycle(checkpoint.position);
        if freed > 0 {
            let exists =
                |tp: &TopicIdPartition| self.partitions.contains_key(tp) || self.fenced.contains_key(tp);
            invariants::invariant_11_recycled_only_when_synced(env, checkpoint, exists)?;
            env.stats.activity(Activity::WalFileRecycled);
            self.pump(env)?;
        }
        Ok(())
    }
}

impl Partition {
    fn state(&self, ahead: bool) -> PartitionState {
        let log = &self.replica.log;
        let (producers, _) = log.copied_producers(&self.producers);
        let (end, segments) = (producers.end_offset(), self.segments.states());
        let producers = if ahead { log.producers() } else { &producers };
        PartitionState::of(log, (producers.encode(), end), segments, self.cleaned_to)
    }
}
