//! The log cleaner: compacts closed segments (`cleanup.policy=compact`), one partition at a time, the dirtiest first. A broker
//! has one for the topics of clients, and one for internal topics, whose coordinators load slowly if compaction is late.
//!
//! It writes new files next to the old ones, syncs them and their directory, and only then replaces the old segments by
//! the new ones. The old files are kept until the next checkpoint, since the current one still refers to them. So after a
//! crash at any moment, either the old or the new files are complete.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_base_protocol::compression::Codec;
use chronik_base_protocol::ids::{Offset, ProducerId, TopicIdPartition, WalPosition};
use chronik_base_protocol::record_batch::{BatchHeader, NO_TIMESTAMP, latest_timestamp};
use chronik_base_threads::priority::lower_priority;
use chronik_base_threads::throttle::Throttle;
use chronik_logic_data::compaction::{
    Cleaned, ClosedSegment, Hold, KeyOffsets, Pass, Plan, Policy, Transactions, groups, plan,
};
use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::store::checkpoint::SegmentState;

use crate::directory::durable::sync_dir;
use crate::metrics::CleanerMetrics;
use crate::partition::disk::Disk;
use crate::partition::upkeep::{Cleanable, random_id};
use crate::partition::{Partition, PartitionMap};
use crate::segments::{Cursor, Limits, index, records_of, walk_part};

/// How long to wait before another attempt to compact a partition after an error.
const RETRY_AFTER_ERROR: Duration = Duration::from_secs(600);
/// How long to wait after a segment was deleted during compaction, or has to be repaired first.
const RETRY_AFTER_DELETION: Duration = Duration::from_secs(5);
const MIN_BACKOFF: Duration = Duration::from_millis(100);

/// Why a pass ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PassError {
    #[error("the broker is shutting down")]
    Stopped,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The state of one cleaner thread.
pub struct Cleaner {
    disk: Arc<Disk>,
    partitions: Arc<PartitionMap>,
    metrics: CleanerMetrics,
    /// Whether this cleaner is responsible for the topic of this name.
    handles_topic: fn(&str) -> bool,
    /// The partitions that were due when all were last compared, and have had no pass since. The most urgent is the last.
    due: Vec<TopicIdPartition>,
    /// Partitions that could not be compacted, and when to try again.
    failed: HashMap<TopicIdPartition, Instant>,
    throttle: Throttle,
    seed: u64,
}

/// A partition to compact.
pub(crate) struct PlannedPass {
    pub partition: Arc<Partition>,
    pub plan: Plan,
    closed: Vec<SegmentState>,
    /// Changes when the log is truncated or replaced, after which other segments may have the same names.
    truncated_at: WalPosition,
}

impl PlannedPass {
    /// `None` if no pass is due.
    fn of(partition: &Arc<Partition>, now_ms: i64) -> Option<PlannedPass> {
        let Cleanable { closed, cleaned_to, truncated_at } = partition.compaction().cleanable();
        let facts: Vec<ClosedSegment> = closed.iter().map(SegmentState::to_closed_segment).collect();
        let limit = partition.compaction().pass_limit();

        let plan = plan(&policy_of(partition), &facts, cleaned_to, limit, now_ms)?;
        Some(PlannedPass { partition: partition.clone(), plan, closed, truncated_at })
    }
}

/// The size of the segments that a pass has rewritten.
#[derive(Default)]
struct Sizes {
    bytes_before: u64,
    bytes_after: u64,
}

impl Cleaner {
    pub fn start(
        disk: Arc<Disk>,
        partitions: Arc<PartitionMap>,
        metrics: CleanerMetrics,
        handles_topic: fn(&str) -> bool,
    ) -> io::Result<std::thread::JoinHandle<()>> {
        let mut cleaner = Cleaner { handles_topic, ..Cleaner::new(disk, partitions, metrics) };
        std::thread::Builder::new().name("cleaner".to_string()).spawn(move || cleaner.run())
    }

    /// A cleaner for all topics.
    pub(crate) fn new(disk: Arc<Disk>, partitions: Arc<PartitionMap>, metrics: CleanerMetrics) -> Cleaner {
        Cleaner {
            disk,
            partitions,
            metrics,
            handles_topic: |_| true,
            due: Vec::new(),
            failed: HashMap::new(),
            throttle: Throttle::default(),
            seed: random_id(),
        }
    }

    fn run(&mut self) {
        lower_priority();
        loop {
            let backoff = Duration::from_millis(self.disk.live.load().cleaner_backoff_ms).max(MIN_BACKOFF);
            let Some(work) = self.dirtiest() else {
                if self.disk.cleaner_stop.wait(backoff) {
                    return;
                }
                continue;
            };

            let files = work.partition.segment_files();
            let claim = files.claim();
            if claim.is_none() || !work.closed.iter().all(|segment| files.has(segment)) {
                // A repair is under way, or the plan is out of date.
                self.failed.insert(work.partition.id, Instant::now() + MIN_BACKOFF);
                continue;
            }

            match self.clean(&work) {
                Ok(()) => {}
                Err(PassError::Stopped) => return,
                Err(PassError::Io(e)) => {
                    let pause = self.report_failure(&work.partition, &e);
                    self.failed.insert(work.partition.id, Instant::now() + pause);
                }
            }

            if self.disk.cleaner_stop.wait(Duration::ZERO) {
                return;
            }
        }
    }

    /// Reports why a pass has failed, and returns how long to wait before the partition's next one.
    fn report_failure(&self, partition: &Partition, e: &io::Error) -> Duration {
        // The segment was deleted meanwhile, by retention or together with its topic.
        if e.kind() == io::ErrorKind::NotFound {
            tracing::debug!(partition = partition.name(), "a segment was deleted during its compaction: {e}");
            return RETRY_AFTER_DELETION;
        }

        // The repair reports the damage.
        if !partition.integrity().is_healthy() && self.disk.repairs.request(partition) {
            return RETRY_AFTER_DELETION;
        }

        self.metrics.failures.inc();
        tracing::error!(partition = partition.name(), "compaction failed and will be retried: {e}");
        RETRY_AFTER_ERROR
    }

    /// The next partition to compact, if any is due. All that are due get a pass, the most urgent first, before the partitions are
    /// compared again. Comparing them for each pass would take time proportional to the square of their number.
    pub(crate) fn dirtiest(&mut self) -> Option<PlannedPass> {
        self.next_due().or_else(|| {
            self.compare_all();
            self.next_due()
        })
    }

    fn next_due(&mut self) -> Option<PlannedPass> {
        let partitions = self.partitions.load();
        while let Some(id) = self.due.pop() {
            if let Some(pass) = partitions.get(&id).and_then(|partition| self.plan_for(partition)) {
                return Some(pass);
            }
        }
        None
    }

    fn compare_all(&mut self) {
        self.failed.retain(|_, until| *until > Instant::now());
        let partitions = self.partitions.load();
        let passes = partitions.values().filter_map(|partition| self.plan_for(partition));
        let mut due: Vec<(Plan, TopicIdPartition)> =
            passes.map(|pass| (pass.plan, pass.partition.id)).collect();
        due.sort_by(|(a, _), (b, _)| a.overdue.cmp(&b.overdue).then(a.dirty_ratio.total_cmp(&b.dirty_ratio)));
        self.due = due.into_iter().map(|(_, id)| id).collect();
    }

    fn plan_for(&self, partition: &Arc<Partition>) -> Option<PlannedPass> {
        self.may_compact(partition).then(|| PlannedPass::of(partition, self.disk.now_ms()))?
    }

    fn may_compact(&self, partition: &Partition) -> bool {
        (self.handles_topic)(&partition.topic)
            && partition.settings().topic.cleanup.compact
            && partition.is_open()
            && !partition.retention().has_spared_records()
            // After a change of the default policy: old values in the tier would outlive their tombstones.
            && partition.tier().is_none_or(|tier| tier.readable().is_none())
            && !self.failed.contains_key(&partition.id)
    }

    /// One pass: collects the keys of the dirty part, then rewrites all segments up to its end.
    ///
    /// The dirty part is what has not been compacted yet. If segments are deleted meanwhile, the pass ends early with `Ok`.
    pub(crate) fn clean(&mut self, work: &PlannedPass) -> Result<(), PassError> {
        let began = Instant::now();
        let partition = &work.partition;
        let from = work.closed.first().map_or(0, |s| s.base_offset);
        let transactions = Transactions::new(partition.compaction().aborted_between(from, work.plan.end));
        let (keys, keys_end) = self.keys(work, &transactions)?;

        // The last offset of each producer, whose batch has to stay. It is taken at the high watermark, because later
        // batches may still be truncated.
        let last_of: HashMap<ProducerId, Offset> =
            partition.producer_states().producers_at(partition.high_watermark()).last_offsets().collect();
        let delete_retention_ms = partition.settings().topic.compaction.delete_retention_ms;
        let cleaned_to = partition.compaction().cleaned_to();
        let mut pass = Pass {
            keys: &keys,
            keys_end,
            cleaned_to,
            now: self.disk.now(),
            delete_retention_ms,
            transactions,
            // `rewrite_all` sets this for each group of segments.
            hold: Hold::NOTHING,
            removed_below: None,
        };
        simulated_bug!(DropTombstonesEarly => pass.delete_retention_ms = 0);

        let Some(Sizes { bytes_before, bytes_after }) = self.rewrite_all(work, &mut pass, &last_of)? else {
            return Ok(());
        };
        partition.compaction().finish_pass(work.truncated_at, keys_end);
        // The old files are removed only after a checkpoint.
        self.disk.work.request(|tasks| tasks.checkpoint_soon = true);

        self.metrics.passes.inc();
        self.metrics.bytes_read.inc_by(bytes_before);
        self.metrics.bytes_written.inc_by(bytes_after);
        self.metrics.seconds.observe_since(began);
        tracing::info!(
            partition = partition.name(),
            keys = keys.len(),
            bytes_before,
            bytes_after,
            "compacted up to offset {keys_end}"
        );
        Ok(())
    }

    /// Replaces the segments up to the end of the pass's keys, small neighbours by a single one. `None` if some were deleted
    /// meanwhile: by retention, a truncation, or together with their topic.
    fn rewrite_all(
        &mut self,
        work: &PlannedPass,
        pass: &mut Pass<'_>,
        last_of: &HashMap<ProducerId, Offset>,
    ) -> Result<Option<Sizes>, PassError> {
        let partition = &work.partition;
        let affected: Vec<SegmentState> =
            work.closed.iter().filter(|segment| segment.base_offset < pass.keys_end).cloned().collect();
        let facts: Vec<ClosedSegment> = affected.iter().map(SegmentState::to_closed_segment).collect();

        let mut sizes = Sizes::default();
        let mut from = 0;
        for group in groups(&facts, policy_of(partition).segment_bytes) {
            let old = &affected[from..from + group.len()];
            from += group.len();

            pass.hold = partition.leader().hold(self.disk.live.load().replica_wait_ms);
            let new = self.rewrite(partition, old, pass, last_of)?;
            sizes.bytes_before += old.iter().map(|segment| segment.bytes).sum::<u64>();
            sizes.bytes_after += new.as_ref().map_or(0, |segment| segment.bytes);

            if !partition.compaction().replace(work.truncated_at, old, new.as_slice(), pass) {
                if let Some(new) = &new {
                    partition.compaction().remove_unused(new)?;
                }
                return Ok(None);
            }
        }
        Ok(Some(sizes))
    }

    /// The newest offset of each key in the dirty part, and the end of the part that was read.
    fn keys(
        &mut self,
        work: &PlannedPass,
        transactions: &Transactions,
    ) -> Result<(KeyOffsets, Offset), PassError> {
        let mut dirty = work.closed.iter().filter(|s| s.end_offset > work.plan.dirty_from).peekable();
        // A batch may begin before the dirty part.
        let first = dirty.peek().map_or(0, |segment| segment.base_offset);
        let mut keys =
            KeyOffsets::new(self.disk.live.load().cleaner_key_bytes, first..work.plan.end, self.seed);
        for segment in dirty {
            if segment.base_offset >= work.plan.end {
                break;
            }

            let mut full_at = None;
            self.each_batch(&work.partition, segment, &mut |_, header, batch| {
                if header.next_offset() <= work.plan.dirty_from {
                    return Ok(true);
                }

                let has_room = records_of(header, batch).and_then(|records| {
                    Pass::add_keys(&mut keys, transactions, header, &records).map_err(io::Error::other)
                });
                // A batch that cannot be decoded is kept unchanged, and its keys are ignored.
                let has_room = has_room.unwrap_or(true);
                if !has_room {
                    full_at = Some(header.base_offset);
                }
                Ok(has_room)
            })?;

            // If the keys do not all fit, the pass ends where they stop.
            if let Some(at) = full_at.filter(|at| *at > work.plan.dirty_from) {
                return Ok((keys, at));
            }
            if full_at.is_some() {
                let why = "log.cleaner.dedupe.buffer.size is too small for the keys of a single batch";
                return Err(io::Error::other(why).into());
            }
        }
        Ok((keys, work.plan.end))
    }

    /// Writes the remaining records of some segments into one new file, and syncs it. `None` if no records remain.
    fn rewrite(
        &mut self,
        partition: &Arc<Partition>,
        old: &[SegmentState],
        pass: &mut Pass<'_>,
        last_of: &HashMap<ProducerId, Offset>,
    ) -> Result<Option<SegmentState>, PassError> {
        let (Some(first), Some(last)) = (old.first(), old.last()) else { return Ok(None) };
        let revision = old.iter().map(|s| s.revision).max().unwrap_or(0).saturating_add(1);
        let mut new = SegmentState {
            end_offset: last.end_offset,
            written_ms: last.written_ms,
            // Everything in it has just been verified.
            verified_ms: self.disk.now_ms(),
            revision,
            in_fallback: last.in_fallback,
            ..SegmentState::empty(first.base_offset)
        };

        let (path, dir) = partition.segment_files().path_and_dir_of(&new);
        let written = self.write(partition, old, pass, last_of, &path, &mut new);
        if written.is_err() || new.bytes == 0 {
            // The file is not in use yet. If it cannot be removed now, the next start removes it.
            let _ = std::fs::remove_file(&path);
        }
        written?;
        if new.bytes == 0 {
            return Ok(None);
        }

        sync_cleaned(&dir)?;
        // Build the index while the file is still in the page cache, so that the first reader does not have to.
        index::complete(&path, new.bytes)?;
        Ok(Some(new))
    }

    /// Writes the remaining records of the `old` segments to the file at `path`, and syncs it. Updates the size and the
    /// timestamps in `new`, the state of that file. `last_of` has the last offset of each producer.
    fn write(
        &mut self,
        partition: &Arc<Partition>,
        old: &[SegmentState],
        pass: &mut Pass<'_>,
        last_of: &HashMap<ProducerId, Offset>,
        path: &Path,
        new: &mut SegmentState,
    ) -> Result<(), PassError> {
        // The last closed batch is always kept, so that a reader can reach the end of the log.
        let log_end = partition.compaction().compactable_end();
        let file = File::options().write(true).create(true).truncate(true).open(path)?;
        // This writer syncs the file on each `flush`. Without pressure, it pauses between pieces while the write-ahead log
        // is busy.
        let mut writer = partition.disk.wal.pacer().writer(&file, &|| Pressure::NONE);

        for segment in old {
            self.each_batch(partition, segment, &mut |cleaner, header, batch| {
                // A producer's last batch stays, because its next sequence number is recovered from it.
                let is_last =
                    header.has_producer() && last_of.get(&header.producer_id) == Some(&header.last_offset());
                let must_stay = is_last || header.next_offset() >= log_end;
                // A batch of which nothing remains is left out. `Ok(true)` continues with the next one.
                let Some(bytes) = cleaner.clean_batch(partition, pass, header, batch, must_stay)? else {
                    return Ok(true);
                };

                let written = BatchHeader::parse(&bytes).map_err(io::Error::other)?;
                writer.write_all(&bytes)?;

                new.bytes += bytes.len() as u64;
                let latest = latest_timestamp(&written, &bytes);
                new.max_timestamp = new.max_timestamp.max(latest);
                if new.first_timestamp == NO_TIMESTAMP {
                    new.first_timestamp = latest;
                }

                cleaner.throttle.add(bytes.len() as u64);
                Ok(true)
            })?;
        }
        Ok(writer.flush()?)
    }

    /// What remains of a batch, if anything. With `must_stay`, at least its header does.
    fn clean_batch(
        &self,
        partition: &Partition,
        pass: &mut Pass<'_>,
        header: &BatchHeader,
        batch: &Bytes,
        must_stay: bool,
    ) -> io::Result<Option<Bytes>> {
        let cleaned = records_of(header, batch)
            .and_then(|records| pass.clean(header, &records, must_stay).map_err(io::Error::other));

        match cleaned {
            Ok(Cleaned::Removed) => Ok(None),
            Ok(Cleaned::Kept) => Ok(Some(batch.clone())),
            Ok(Cleaned::Rewritten(rewriter)) => {
                let codec = Codec::of(header.attributes)?;
                let records = rewriter.records();
                let packed = if rewriter.count() == 0 { Vec::new() } else { codec.compress(records)? };
                Ok(Some(rewriter.finish(&packed).into()))
            }
            Err(e) => {
                pass.skip(header);
                self.metrics.unreadable.inc();
                tracing::warn!(
                    partition = partition.name(),
                    "the batch at offset {} cannot be decoded and is kept unchanged: {e}",
                    header.base_offset
                );
                Ok(Some(batch.clone()))
            }
        }
    }

    /// Reads a segment batch by batch, verifying every checksum, until `each` returns false. Limits the rate to
    /// `log.cleaner.io.max.bytes.per.second`.
    fn each_batch(
        &mut self,
        partition: &Arc<Partition>,
        segment: &SegmentState,
        each: &mut dyn FnMut(&mut Cleaner, &BatchHeader, &Bytes) -> io::Result<bool>,
    ) -> Result<(), PassError> {
        let path = partition.segment_files().path_of(segment);
        let damage = walk_part(&path, Cursor::of(segment), &mut |_, header, batch| {
            let continues = each(self, header, batch)?;
            if self.throttle.add(batch.len() as u64) {
                let rate = self.disk.live.load().cleaner_bytes_per_second;
                if self.throttle.wait(rate, &self.disk.cleaner_stop) {
                    return Err(PassError::Stopped);
                }
            }
            Ok::<_, PassError>(continues)
        })?;

        match damage {
            None => Ok(()),
            Some(damage) => {
                partition.integrity().suspect(segment.base_offset);
                Err(damage.in_file(&path).into())
            }
        }
    }
}

/// The name of a cleaned file must be durable before a checkpoint refers to it.
fn sync_cleaned(dir: &std::path::Path) -> io::Result<()> {
    simulated_bug!(SwapWithoutDirSync => return Ok(()));
    sync_dir(dir)
}

fn policy_of(partition: &Partition) -> Policy {
    let config = &partition.settings().topic;
    Policy {
        min_dirty_ratio: f64::from(config.compaction.min_dirty_ratio) / 1e6,
        min_lag_ms: config.compaction.min_lag_ms,
        max_lag_ms: config.compaction.max_lag_ms,
        segment_bytes: Limits::of(config).bytes,
    }
}
