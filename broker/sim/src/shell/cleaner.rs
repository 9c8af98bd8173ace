//! The cleaner. New files are written next to the old ones, and synced including their directory entries, before they
//! replace them. Old files are kept until no checkpoint refers to them. Core decides what to clean.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use chronik_core::compaction::{
    Cleaned, ClosedSegment, Hold, KeyOffsets, Pass, Plan, Transactions, groups, plan,
};
use chronik_core::ids::{Offset, ProducerId, TopicIdPartition, WalPosition};
use chronik_core::record_batch::{BatchHeader, Batches, Crc, HEADER_LEN, NO_TIMESTAMP};
use chronik_core::store::checkpoint::SegmentState;

use super::segments::{segment_dir, segment_name};
use super::{Broker, Partition};
use crate::env::{Env, Event, Halt};
use crate::invariants::{self, Swap, Violation};
use crate::stats::Activity;

/// A pass over one partition.
pub(super) struct CleaningPass {
    tp: TopicIdPartition,
    /// Changes when the log is truncated or replaced.
    truncated_at: WalPosition,
    keys: KeyOffsets,
    keys_end: Offset,
    /// The end of the plan. Keys up to here may have been collected.
    plan_end: Offset,
    now_ms: i64,
    last_of: BTreeMap<ProducerId, Offset>,
    transactions: Transactions,
    /// The remaining groups of segments, each of which becomes one segment.
    groups: VecDeque<Vec<SegmentState>>,
    /// Written, but not in place yet.
    written: Option<Written>,
}

struct Written {
    old: Vec<SegmentState>,
    new: Option<SegmentState>,
    before: Vec<Bytes>,
    after: Vec<u8>,
    removed_below: Option<Offset>,
}

/// The memory per key, as calculated by core.
const KEY_BYTES: usize = 48;

impl Broker {
    /// Runs one step of the cleaner, and schedules the next one.
    pub fn clean(&mut self, env: &mut Env) -> Result<(), Halt> {
        if self.has_failed() || self.stopping {
            return Ok(());
        }
        let mut delay_us = env.rng.between(20, 300);
        match self.cleaning.take() {
            None => match self.dirtiest(env) {
                Some((tp, closed, plan)) => self.cleaning = self.begin_pass(env, tp, &closed, &plan)?,
                None => delay_us = env.rng.between(300, 3000),
            },
            Some(mut cleaning) => {
                if self.clean_step(env, &mut cleaning)? {
                    self.cleaning = Some(cleaning);
                }
            }
        }
        env.after(delay_us, Event::Clean { incarnation: self.incarnation });
        Ok(())
    }

    /// The partition that benefits most from cleaning, and its closed segments.
    fn dirtiest(&self, env: &Env) -> Option<(TopicIdPartition, Vec<SegmentState>, Plan)> {
        let compacted = self.partitions.iter().filter(|(_, p)| p.topic.compact);
        let worth = compacted.filter_map(|(tp, partition)| {
            let closed = partition.segments.closed();
            let facts: Vec<ClosedSegment> = closed.iter().map(SegmentState::to_closed_segment).collect();
            // Segments beyond this offset may still be rewritten.
            let limit = partition.replica.log.last_stable_offset().min(partition.replica.log.segment_end());
            let policy = &partition.topic.compaction;
            let plan = plan(policy, &facts, partition.cleaned_to, limit, env.now_ms())?;
            Some((*tp, closed, plan))
        });
        worth.max_by(|(.., a), (.., b)| {
            let need = |plan: &Plan| (plan.overdue, plan.dirty_ratio);
            need(a).partial_cmp(&need(b)).unwrap_or(std::cmp::Ordering::Equal)
        })
    }

    /// Collects the keys of the dirty part, as far as memory allows.
    fn begin_pass(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        closed: &[SegmentState],
        plan: &Plan,
    ) -> Result<Option<CleaningPass>, Halt> {
        let Plan { dirty_from, end: plan_end, .. } = *plan;
        let Some(partition) = self.partitions.get(&tp) else { return Ok(None) };
        let from = closed.first().map_or(0, |s| s.base_offset);
        let transactions = Transactions::new(partition.replica.log.aborted_between(from, plan_end));
        let mut keys = KeyOffsets::new(KEY_BYTES * self.settings.cleaner_keys, self.incarnation);
        let mut full_at = None;
        let dirty = closed.iter().filter(|s| s.end_offset > dirty_from && s.base_offset < plan_end);
        'segments: for segment in dirty {
            for (header, bytes) in batches(&partition.segments.bytes_of(env, segment)?)? {
                let noted = header.next_offset() <= dirty_from
                    || Pass::add_keys(&mut keys, &transactions, &header, &bytes[HEADER_LEN..])
                        .map_err(unreadable)?;
                if !noted {
                    full_at = Some(header.base_offset);
                    break 'segments;
                }
            }
        }
        if full_at.is_some() {
            env.stats.activity(Activity::CleaningOutOfMemory);
        }
        let keys_end = full_at.unwrap_or(plan_end);
        let affected: Vec<SegmentState> =
            closed.iter().filter(|s| s.base_offset < keys_end).cloned().collect();
        let facts: Vec<ClosedSegment> = affected.iter().map(SegmentState::to_closed_segment).collect();
        let mut left = affected.into_iter();
        let groups = groups(&facts, partition.topic.compaction.segment_bytes);
        let groups = groups.iter().map(|group| left.by_ref().take(group.len()).collect()).collect();
        let log = &partition.replica.log;
        let last_of = log.producers_at(log.high_watermark()).last_offsets().collect();
        env.note("clean", &[dirty_from as u64, keys_end as u64, plan_end as u64]);
        let now_ms = env.now_ms();
        let written = None;
        Ok(Some(CleaningPass {
            tp,
            truncated_at: log.truncated_at(),
            keys,
            keys_end,
            plan_end,
            now_ms,
            last_of,
            transactions,
            groups,
            written,
        }))
    }

    /// Returns whether there is more to do.
    fn clean_step(&mut self, env: &mut Env, cleaning: &mut CleaningPass) -> Result<bool, Halt> {
        let bugs = self.settings.bugs;
        let tp = cleaning.tp;
        let hold = self.hold(env, tp);
        let Some(partition) = self.partitions.get_mut(&tp) else { return Ok(false) };
        if let Some(mut written) = cleaning.written.take() {
            written.removed_below.take_if(|_| bugs.removals_forgotten);
            return swap(env, partition, cleaning, &written);
        }
        if partition.replica.log.truncated_at() != cleaning.truncated_at {
            return Ok(false);
        }
        if let Some(old) = cleaning.groups.pop_front() {
            let is_there = |s: &SegmentState| env.disk.inode(&segment_name(tp, s)).is_some();
            if !old.iter().all(|s| is_there(s) || partition.segments.holds(s)) {
                // Retention has deleted the files in the meantime.
                env.stats.activity(Activity::CleaningOvertaken);
                return Ok(false);
            }
            let retention_ms = partition.topic.delete_retention_ms;
            let delete_retention_ms = if bugs.drop_tombstones_early { 0 } else { retention_ms };
            let written = rewrite(env, partition, cleaning, old, delete_retention_ms, hold)?;
            if let Some(new) = &written.new
                && !bugs.swap_without_dir_sync
            {
                let inode = env.disk.inode(&segment_name(tp, new)).unwrap_or_default();
                env.disk.sync(inode)?;
                env.disk.sync_dir(&segment_dir(tp))?;
            }
            cleaning.written = Some(written);
            return Ok(true);
        }
        partition.cleaned_to = partition.cleaned_to.max(cleaning.keys_end);
        self.writer.has_obsolete_files = true;
        env.note("cleaned", &[cleaning.keys_end as u64]);
        env.stats.activity(Activity::CleaningDone);
        if !partition.topic.is_replicated && env.rng.percent(30) {
            invariants::invariant_1_what_counts_is_there(env, self, tp)?;
        }
        Ok(false)
    }
}

/// Writes the remaining records of some segments to a new file, which is not synced yet.
fn rewrite(
    env: &mut Env,
    partition: &Partition,
    cleaning: &mut CleaningPass,
    old: Vec<SegmentState>,
    delete_retention_ms: i64,
    hold: Hold,
) -> Result<Written, Halt> {
    let now_ms = cleaning.now_ms;
    let transactions = std::mem::take(&mut cleaning.transactions);
    let (keys, keys_end) = (&cleaning.keys, cleaning.keys_end);
    let mut pass = Pass {
        keys,
        keys_end,
        now: now_ms.into(),
        delete_retention_ms,
        transactions,
        hold,
        removed_below: None,
    };
    // The last batch of the closed segments is kept, so that a consumer can reach the end.
    let log_end = partition.replica.log.compactable_end();
    let (mut before, mut after) = (Vec::new(), Vec::new());
    let (mut max_timestamp, mut first_timestamp) = (NO_TIMESTAMP, NO_TIMESTAMP);
    for segment in &old {
        let bytes = partition.segments.bytes_of(env, segment)?;
        for (header, batch) in batches(&bytes)? {
            let is_last = header.has_producer()
                && cleaning.last_of.get(&header.producer_id) == Some(&header.last_offset());
            let must_stay = is_last || header.next_offset() >= log_end;
            let cleaned = pass.clean(&header, &batch[HEADER_LEN..], must_stay).map_err(unreadable)?;
            let stays = match cleaned {
                Cleaned::Removed => continue,
                Cleaned::Kept => batch,
                Cleaned::Rewritten(rewriter) => rewriter.finish(rewriter.records()).into(),
            };
            let time = BatchHeader::parse(&stays).map_err(unreadable)?.max_timestamp;
            max_timestamp = time.max(max_timestamp);
            if first_timestamp == NO_TIMESTAMP {
                first_timestamp = time;
            }
            after.extend_from_slice(&stays);
        }
        before.push(bytes);
    }
    cleaning.transactions = pass.transactions;
    let new = match (old.first(), old.last()) {
        (Some(first), Some(last)) if !after.is_empty() => {
            let revision = old.iter().map(|s| s.revision).max().unwrap_or(0) + 1;
            let new = SegmentState {
                bytes: after.len() as u64,
                end_offset: last.end_offset,
                max_timestamp,
                first_timestamp,
                written_ms: last.written_ms,
                revision,
                ..SegmentState::empty(first.base_offset)
            };
            let inode = env.disk.create(&segment_name(cleaning.tp, &new), 0)?;
            env.disk.write(inode, 0, &after)?;
            Some(new)
        }
        _ => None,
    };
    Ok(Written { old, new, before, after, removed_below: pass.removed_below })
}

/// Replaces the old files with the new one. Returns false if the pass is over.
fn swap(
    env: &mut Env,
    partition: &mut Partition,
    cleaning: &mut CleaningPass,
    written: &Written,
) -> Result<bool, Halt> {
    let Written { old, new, before, after, removed_below } = written;
    if partition.replica.log.truncated_at() != cleaning.truncated_at
        || !partition.segments.replace(old, new.as_slice())
    {
        // Retention or a truncation was faster, so the new file is not needed.
        env.stats.activity(Activity::CleaningOvertaken);
        if let Some(new) = new {
            env.disk.remove(&segment_name(cleaning.tp, new))?;
        }
        return Ok(false);
    }
    partition.replica.log.remove_markers(&cleaning.transactions.take_removed_markers());
    if let Some(end) = removed_below {
        partition.replica.log.removed_below(*end, env.rng.next());
    }
    let end = old.last().map_or(0, |s| s.end_offset);
    partition.replica.log.compacted_to(end.min(cleaning.keys_end));
    env.note("swapped", &[old.len() as u64, after.len() as u64]);
    env.stats.activity(Activity::Swap);
    let topic = partition.topic;
    let swap = Swap {
        tp: cleaning.tp,
        topic: &topic,
        before,
        after,
        end: cleaning.plan_end,
        began_ms: cleaning.now_ms,
    };
    invariants::swapped(env, &swap)?;
    Ok(true)
}

/// Complete batches, with verified checksums.
fn batches(bytes: &Bytes) -> Result<Vec<(BatchHeader, Bytes)>, Halt> {
    let found = Batches::new(bytes, Crc::Check).map(|found| {
        let (header, range) = found.map_err(unreadable)?;
        Ok((header, bytes.slice(range)))
    });
    found.collect()
}

fn unreadable(e: impl std::fmt::Display) -> Halt {
    Violation::new("invariant_11_segments_hold_what_was_recycled", e.to_string()).into()
}
