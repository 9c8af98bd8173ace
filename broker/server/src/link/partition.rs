//! The copy of one partition, in one leader epoch of this broker.
//!
//! The end of the log is the only progress that is stored. After any interruption the copy is opened again: its last batch is
//! fetched once more, and compared.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use chronik_client::Connection;
use chronik_controller::LinkReport;
use chronik_core::link::status::Lag;
use chronik_core::link::{Mismatch, NewBatches, SourceCompaction, TombstoneRetention, new_batches};
use chronik_core::metadata::link::{DIVERGED_ADVICE, LinkedTopic};
use chronik_protocol::ids::{LeaderEpoch, Offset, Uuid};
use chronik_protocol::record_batch::{BatchHeader, empty_batch, patch_base};
use chronik_storage::clock::{now_ms, steady_ms};
use chronik_storage::handle::PartitionHandle;
use chronik_storage::lock;
use chronik_storage::partition::Partition;
use chronik_storage::partition::replica::CopiedLog;
use chronik_storage::partition::waiting::Confirmation;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::copier::Copier;
use super::source::{Leader, topic_name};
use super::{markers, rebuilt};
use crate::peer::message::link::PartitionProgress;

/// Shorter problems, such as the election of a leader, are not shown.
const PROBLEM_SHOWN_AFTER: Duration = Duration::from_secs(2);
const UNSERVED_SHOWN_AFTER: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(3);
/// A source may seem shorter than its copy while it elects a leader.
const SHORTER_LIMIT: Duration = Duration::from_secs(30);
/// For the last batch. Other partitions wait meanwhile.
const READ_LIMIT: Duration = Duration::from_secs(3);
const TOMBSTONES_MISSED: &str = "The copy was behind for longer than delete.retention.ms while the source was compacted, so it may have keys that \
                                 the source has deleted. Delete the topic here to copy it anew.";

pub(super) struct PartitionCopy {
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    created_ms: i64,
    /// See [`LinkedTopic::source_starts`].
    first_offset: Offset,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_active: bool,
    can_commit: bool,
    source_id: Option<Uuid>,
    /// `None` while the partition is not being fetched.
    cursor: Option<Cursor>,
    /// The last batch, so that opening the copy again needs no read.
    last: Option<BatchHeader>,
    source_compaction: Option<SourceCompaction>,
    /// As the metadata has it. The controller may see a change later than this broker.
    source_tombstones: TombstoneRetention,
    /// The first offsets of the transactions that the metadata says to abort.
    aborts: BTreeSet<Offset>,
    /// The reason, and since when there has been one.
    problem: Option<(String, Instant)>,
    retry_at: Option<Instant>,
    shorter_since: Option<Instant>,
    /// Since when the source has had the next records, but has sent none.
    unserved_since: Option<Instant>,
    report: Option<LinkReport>,
    /// Those that were reported since the copy was last up to date.
    warnings: BTreeSet<&'static str>,
    /// The first offset of the last warning about skipped records.
    skips_from: Option<Offset>,
    delete_below: Offset,
    source_end: Option<Offset>,
    bytes_per_offset: f64,
    /// An end of the source that the copy has not reached yet, and when it was seen. These times are of the steady clock.
    pending_end: Option<(Offset, i64)>,
    /// When the source had nothing that the copy lacks now, as this leader has seen it.
    complete_ms: Option<i64>,
    /// Before that: when the newest copied record was written.
    newest_ms: Option<i64>,
    /// The copy has all tombstones that were written before this.
    up_to_date_ms: Option<i64>,
}

/// Where the next fetch begins.
#[derive(Clone, PartialEq)]
pub(super) struct Cursor {
    pub leader: Leader,
    pub end: Offset,
    last: Option<BatchHeader>,
    is_verified: bool,
    /// The source's log begins here, after `end`.
    source_start: Option<Offset>,
    /// When records were last received. Partitions that have waited longer come first in a request.
    pub served: Option<Instant>,
}

impl Cursor {
    pub fn offset(&self) -> Offset {
        self.source_start.unwrap_or(if self.is_verified { self.end } else { self.end - 1 })
    }
}

/// A time of the system clock, on the steady one.
fn steady(time_ms: i64) -> i64 {
    steady_ms() - now_ms().saturating_sub(time_ms).clamp(0, i64::MAX / 2)
}

/// The latest time at which a copy is known to have been up to date, for a leader that has not seen that itself. A time in the future
/// proves nothing: a clock is wrong, and the copy may be of any age.
fn last_up_to_date_ms(created_ms: i64, newest_record_ms: Option<i64>, now_ms: i64) -> i64 {
    newest_record_ms.into_iter().chain([created_ms]).filter(|ms| *ms <= now_ms).max().unwrap_or(0)
}

impl PartitionCopy {
    pub fn new(partition: Arc<Partition>, epoch: LeaderEpoch, linked: &LinkedTopic) -> PartitionCopy {
        let index = usize::try_from(partition.id.partition).unwrap_or(usize::MAX);
        let first_offset = linked.source_starts.get(index).copied().unwrap_or(0);
        PartitionCopy {
            partition,
            epoch,
            created_ms: linked.created_ms,
            first_offset,
            state: Mutex::default(),
        }
    }

    pub fn update(&self, linked: &LinkedTopic, can_commit: bool) {
        let mut state = lock(&self.state);
        (state.is_active, state.can_commit, state.source_id) =
            (linked.state.is_active(), can_commit, linked.source_id);
        state.source_tombstones = linked.source_tombstones;
        let index = self.partition.id.partition;
        state.aborts =
            linked.aborts.range((index, 0)..=(index, Offset::MAX)).map(|(_, start)| *start).collect();
        if !state.is_active {
            (state.problem, state.retry_at, state.shorter_since, state.unserved_since) =
                (None, None, None, None);
        }
        if !state.is_active || !can_commit {
            state.cursor = None;
        }
    }

    pub fn source_id(&self) -> Option<Uuid> {
        lock(&self.state).source_id
    }

    /// This partition's part of a fetch request.
    pub fn fetch_partition(&self, cursor: &Cursor, bytes_max: i32) -> FetchPartition {
        FetchPartition::default()
            .with_partition(self.partition.id.partition)
            .with_current_leader_epoch(cursor.leader.epoch)
            .with_fetch_offset(cursor.offset())
            .with_partition_max_bytes(bytes_max)
    }

    /// Its topic's part of a fetch request.
    pub fn fetch_topic(&self, partitions: Vec<FetchPartition>) -> FetchTopic {
        FetchTopic::default()
            .with_topic(topic_name(&self.partition.topic))
            .with_topic_id(self.source_id().unwrap_or_default())
            .with_partitions(partitions)
    }

    pub fn cursor(&self) -> Option<Cursor> {
        lock(&self.state).cursor.clone()
    }

    /// The broker of the source from which it is being fetched.
    pub fn address(&self) -> Option<Arc<str>> {
        Some(lock(&self.state).cursor.as_ref()?.leader.address.clone())
    }

    /// Whether it has to be opened, or has something to report.
    pub fn is_waiting(&self) -> bool {
        let state = lock(&self.state);
        state.report.is_some() || state.is_active && state.cursor.is_none()
    }

    /// Whether it is to be opened now. A log that is not committed to its end has to wait, so that its last batch can be read.
    pub fn is_due(&self) -> bool {
        let state = lock(&self.state);
        let is_due =
            state.is_active && state.can_commit && state.retry_at.is_none_or(|at| at <= Instant::now());
        is_due
            && state.cursor.is_none()
            && state.report.is_none()
            && self.partition.copied_log(self.epoch).is_some_and(|log| log.high_watermark == log.end)
    }

    pub fn report(&self) -> Option<LinkReport> {
        lock(&self.state).report.clone()
    }

    pub fn reported(&self, report: &LinkReport) {
        lock(&self.state).report.take_if(|pending| pending == report);
    }

    /// Stops fetching until it is opened again, which is tried less often the longer a problem lasts.
    pub fn interrupt(&self, problem: Option<String>) {
        let (mut state, now) = (lock(&self.state), Instant::now());
        state.cursor = None;
        if let Some(why) = problem {
            let since = state.problem.as_ref().map_or(now, |(_, since)| *since);
            (state.problem, state.retry_at) =
                (Some((why, since)), Some(now + ((now - since) / 2).min(RETRY_MAX)));
        }
    }

    pub fn fail(&self, why: impl std::fmt::Display, advice: &str) {
        self.interrupt(None);
        let why = format!("In partition {}, {why}. {advice}", self.partition.id.partition);
        lock(&self.state).report = Some(LinkReport::Failure(why));
    }

    /// Whether the metadata has this warning. If not, fetching stops until it has: the next leader would not see its cause again.
    pub fn ensure_warning(&self, why: &'static str) -> bool {
        let mut state = lock(&self.state);
        let is_new = state.warnings.insert(why);
        if is_new {
            state.cursor = None;
            state.report.get_or_insert(LinkReport::Warning(why.to_owned()));
        }
        !is_new
    }

    pub fn stored_aborts(&self) -> BTreeSet<Offset> {
        lock(&self.state).aborts.clone()
    }

    /// Stops fetching until the metadata has these aborts. They replace earlier ones, so the markers of those must be committed.
    pub fn store_aborts(&self, starts: BTreeSet<Offset>) {
        self.interrupt(None);
        if self.partition.copied_log(self.epoch).is_some_and(|log| log.high_watermark == log.end) {
            lock(&self.state).report.get_or_insert(LinkReport::Aborts(starts));
        }
    }

    /// Begins to fetch from this leader, unless it does so already.
    pub async fn open(&self, leader: Leader) {
        match self.cursor() {
            // The broker that was asked may have old metadata.
            Some(old) if leader == old.leader || leader.epoch < old.leader.epoch => return,
            Some(_) => return self.interrupt(None),
            None => {}
        }
        let Some(log) = self.partition.copied_log(self.epoch).filter(|log| log.high_watermark == log.end)
        else {
            return;
        };
        let last = match self.last_batch(&log).await {
            Ok(last) => last,
            Err(why) => return self.interrupt(Some(why)),
        };
        let mut state = lock(&self.state);
        state.last = last;
        let newest_ms = last.map(|last| last.max_timestamp).filter(|ms| *ms > 0);
        state.newest_ms = state.newest_ms.or(newest_ms.map(steady));
        state
            .up_to_date_ms
            .get_or_insert_with(|| steady(last_up_to_date_ms(self.created_ms, newest_ms, now_ms())));
        if state.is_active && state.report.is_none() {
            state.cursor = Some(Cursor {
                leader,
                end: log.end,
                last,
                is_verified: log.end == 0,
                source_start: None,
                served: None,
            });
        }
    }

    /// The header of the copy's last batch; `None` if that was deleted. It may be in the tier only.
    async fn last_batch(&self, log: &CopiedLog) -> Result<Option<BatchHeader>, String> {
        let known = lock(&self.state).last.filter(|last| last.next_offset() == log.end);
        if known.is_some() || log.start >= log.end {
            return Ok(known);
        }
        Ok(BatchHeader::parse(&self.read_last(log.end).await?).ok())
    }

    async fn read_last(&self, end: Offset) -> Result<Bytes, String> {
        let why =
            match timeout(READ_LIMIT, PartitionHandle::read(&*self.partition, end - 1, end, 1, true)).await {
                Ok(Ok(mut read)) if !read.is_empty() => return Ok(read.pieces.swap_remove(0)),
                Ok(Ok(_)) => "it is missing".to_owned(),
                Ok(Err(e)) => e.to_string(),
                Err(_) => "the disk or the tier does not answer".to_owned(),
            };
        Err(format!("Its last batch cannot be read here: {why}."))
    }

    pub fn set_source_compaction(&self, compaction: SourceCompaction) {
        lock(&self.state).source_compaction = Some(compaction);
    }

    /// The settings here may be excluded from the link, or out of date. They count only if the source does not show its own.
    pub fn source_compaction(&self) -> SourceCompaction {
        let config = self.partition.settings().topic.clone();
        lock(&self.state).source_compaction.unwrap_or(SourceCompaction {
            is_enabled: config.cleanup.compact,
            delete_retention_ms: config.compaction.delete_retention_ms,
        })
    }

    /// The source does not have the offset of `cursor`, and begins at `start`.
    pub fn out_of_range(&self, cursor: &Cursor, start: Offset) {
        if start <= cursor.offset() {
            return self.source_is_shorter(cursor.end);
        }
        if let Some(current) = lock(&self.state).cursor.as_mut().filter(|current| *current == cursor) {
            (current.is_verified, current.source_start) =
                (true, Some(start).filter(|start| *start > cursor.end));
        }
    }

    fn source_is_shorter(&self, end: Offset) {
        let why = format!(
            "the source ends before offset {end}, where the copy ends: it was truncated or created again"
        );
        let since = *lock(&self.state).shorter_since.get_or_insert_with(Instant::now);
        match since.elapsed() < SHORTER_LIMIT {
            true => self.interrupt(Some(format!("In partition {}, {why}.", self.partition.id.partition))),
            false => self.fail(why, DIVERGED_ADVICE),
        }
    }

    /// The source has sent no records, although it was this partition's turn. The others come first next time.
    pub fn unserved(&self) {
        let (mut state, now) = (lock(&self.state), Instant::now());
        if let Some(cursor) = &mut state.cursor {
            cursor.served = Some(now);
            state.unserved_since.get_or_insert(now);
        }
    }

    /// Appends what the source has answered to `cursor`. The result resolves when that is durable.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn answered(
        &self,
        copier: &Copier,
        connection: &mut Connection,
        cursor: &Cursor,
        data: PartitionData,
    ) -> anyhow::Result<Option<Confirmation>> {
        if !self.is_current(copier, cursor) {
            return Ok(None);
        }
        let Some(new) = self.select(cursor, &data).await else { return Ok(None) };
        if new.is_verified || data.high_watermark <= cursor.offset() {
            lock(&self.state).unserved_since = None;
        }
        let is_adjacent = new.ends.is_some_and(|[first, _]| first.base_offset <= cursor.end);
        let batches = match cursor.source_start {
            Some(start) if !is_adjacent => self.skip_to(start, copier, cursor, &new),
            _ => markers::add_missing_aborts(copier, connection, (self, cursor), &new, &data).await?,
        };
        Ok(match batches.filter(|_| self.is_current(copier, cursor)) {
            Some(batches) => self.append(copier, cursor, &data, &new, batches).await,
            None => None,
        })
    }

    /// Whether what was fetched for `cursor` is still wanted.
    fn is_current(&self, copier: &Copier, cursor: &Cursor) -> bool {
        if self.cursor().as_ref() != Some(cursor) {
            return false;
        }
        let is_current = copier.is_active(self.partition.id)
            && self.partition.copied_log(self.epoch).is_some_and(|log| log.end == cursor.end);
        if !is_current {
            self.interrupt(None);
        }
        is_current
    }

    /// `batches` are those of `new`, with the markers that were added.
    async fn append(
        &self,
        copier: &Copier,
        cursor: &Cursor,
        data: &PartitionData,
        new: &NewBatches,
        batches: Bytes,
    ) -> Option<Confirmation> {
        let (bytes, mut durable) = (batches.len() as u64, None);
        if !batches.is_empty() {
            if self.may_lack_tombstone(cursor, new) && !self.ensure_warning(TOMBSTONES_MISSED) {
                return None;
            }
            let appended = self.partition.append_copied(self.epoch, batches).await;
            durable = appended
                .inspect_err(|e| self.interrupt(Some(format!("Its records cannot be stored here: {e}."))))
                .ok()?;
        }
        copier.copied_bytes.fetch_add(bytes, std::sync::atomic::Ordering::Relaxed);
        let mut state = lock(&self.state);
        let mut next = Cursor { is_verified: true, source_start: None, ..cursor.clone() };
        if let Some([first, last]) = new.ends {
            (next.end, next.last, next.served) = (last.next_offset(), Some(last), Some(Instant::now()));
            state.last = Some(last);
            state.bytes_per_offset = bytes as f64 / (next.end - first.base_offset) as f64;
            state.newest_ms =
                state.newest_ms.max((last.max_timestamp > 0).then(|| steady(last.max_timestamp)));
        }
        if cursor.end == 0 {
            state.up_to_date_ms = Some(steady_ms());
        }
        if copier.follows_retention || cursor.end == 0 {
            state.delete_below =
                state.delete_below.max(data.log_start_offset).max(cursor.source_start.unwrap_or(0));
        }
        state.reached(next.end, data.high_watermark);
        if state.cursor.as_ref() == Some(cursor) {
            state.cursor = Some(next);
        }
        durable
    }

    /// The batches that continue the log; `None` if the answer does not show that the source continues it.
    async fn select(&self, cursor: &Cursor, data: &PartitionData) -> Option<NewBatches> {
        let mut fetched = data.records.clone().unwrap_or_default();
        if fetched.is_empty() && cursor.source_start == Some(data.high_watermark) {
            // The source has no records, and the log can only grow by a batch.
            fetched = empty_batch(data.high_watermark - 1, self.epoch).into();
        }
        let mut selected = new_batches(&fetched, cursor.end, cursor.last.as_ref());
        if matches!(selected, Err(Mismatch::Differs(_)))
            && self.partition.copied_log(self.epoch)?.start < cursor.end
        {
            let last = self.read_last(cursor.end).await.map_err(|why| self.interrupt(Some(why))).ok()?;
            if let Some(rest) = spawn_blocking(move || rebuilt::after(&last, &fetched)).await.ok()? {
                selected =
                    new_batches(&rest, cursor.end, None).map(|new| NewBatches { is_verified: true, ..new });
            }
        }
        match selected {
            Ok(new) if new.is_verified || cursor.is_verified && data.high_watermark >= cursor.end => return Some(new),
            // After a restart, its high watermark stays behind for as long as it has too few replicas.
            Ok(_) if data.high_watermark < cursor.end => self.interrupt(Some(format!(
                "In partition {}, the source shows fewer records than the copy has. It has too few replicas in sync, or was truncated.",
                self.partition.id.partition
            ))),
            // The response had no room for it.
            Ok(_) => {}
            Err(e @ Mismatch::Differs(_)) => self.fail(format_args!("{e}: it was truncated or created again"), DIVERGED_ADVICE),
            Err(e @ Mismatch::OldFormat(..)) => self.fail(
                e,
                "Raise message.format.version on the source. Once the old records are deleted there, run `chronik link alter --skip-deleted` and `chronik link retry`. Or exclude the topic, and copy it with MirrorMaker.",
            ),
            Err(e @ Mismatch::Damaged(_)) => self.interrupt(Some(format!("In partition {}, {e}.", self.partition.id.partition))),
        }
        None
    }

    /// The batches to append if the source's log begins after the end of the copy.
    fn skip_to(&self, start: Offset, copier: &Copier, cursor: &Cursor, new: &NewBatches) -> Option<Bytes> {
        let [first, _] = new.ends?;
        let is_backlog = cursor.end == 0 || copier.follows_retention && self.first_offset != Offset::MAX;
        let needed = if is_backlog { self.first_offset.max(cursor.end) } else { cursor.end };
        let is_loss = start.min(first.base_offset) > needed;
        let why = format!(
            "the source has deleted the offsets {} to {} before they were copied",
            if is_loss { needed } else { cursor.end },
            start - 1
        );
        // The markers of open transactions may be among them.
        let markers = self.partition.abort_markers();
        if is_loss && !copier.spec.skip_deleted {
            let name = &copier.name;
            self.fail(why, &format!("To continue without them, run `chronik link alter {name} --skip-deleted` and `chronik link retry {name}`."));
            return None;
        } else if markers.len() as i64 > first.base_offset - cursor.end {
            self.fail(format_args!("{why}, and the outcome of transactions is unknown"), DIVERGED_ADVICE);
            return None;
        }
        // The warning is recorded first, so that no crash can lose it.
        if is_loss && lock(&self.state).skips_from.replace(needed) != Some(needed) {
            let aborted = if markers.is_empty() {
                ""
            } else {
                " The transactions that were open before them count as aborted."
            };
            let warning =
                format!("In partition {}, {why}. They were skipped.{aborted}", self.partition.id.partition);
            self.interrupt(None);
            lock(&self.state).report = Some(LinkReport::Warning(warning));
            return None;
        }
        let mut batches = Vec::new();
        for (offset, marker) in (cursor.end..).zip(markers) {
            let mut batch = marker.batch(now_ms());
            patch_base(&mut batch, offset, self.epoch).ok()?;
            batches.extend(batch);
        }
        batches.extend_from_slice(&new.bytes);
        Some(batches.into())
    }

    /// Whether the source may have removed the tombstone of a record that the copy has.
    fn may_lack_tombstone(&self, cursor: &Cursor, new: &NewBatches) -> bool {
        let (source, state) = (self.source_compaction(), lock(&self.state));
        let horizon_ms = state.source_tombstones.observe(source, now_ms()).horizon_ms(now_ms());
        let is_late =
            state.up_to_date_ms.zip(horizon_ms).is_some_and(|(ms, horizon_ms)| ms < steady(horizon_ms));
        is_late && new.is_compacted && cursor.end > 0
    }

    /// Deletes what the source has deleted, as far as that is committed here.
    pub async fn follow_log_start(&self) {
        let Some(log) = self.partition.copied_log(self.epoch) else { return };
        let offset = lock(&self.state).delete_below.min(log.high_watermark);
        if offset > log.start && PartitionHandle::delete_in_tier(&*self.partition, offset).await.is_ok() {
            // After an error, the start is still lower the next time.
            let _ = self.partition.delete_before(offset);
        }
    }

    pub fn progress(&self) -> Option<PartitionProgress> {
        let (log, state) = (self.partition.copied_log(self.epoch)?, lock(&self.state));
        let missing = |end: Offset| {
            end.saturating_sub(log.high_watermark.max(state.delete_below)).max(0).unsigned_abs()
        };
        let records = state.source_end.map_or(0, missing);
        let complete_ms = state.complete_ms.or(state.newest_ms).unwrap_or_else(|| steady(self.created_ms));
        let problem = match &state.problem {
            _ if state.is_active && !state.can_commit => {
                Some("It has too few replicas in sync here.".to_owned())
            }
            Some((why, since)) if since.elapsed() >= PROBLEM_SHOWN_AFTER => Some(why.clone()),
            _ if state.unserved_since.is_some_and(|since| since.elapsed() >= UNSERVED_SHOWN_AFTER) => Some(
                "The source has its next records, but sends none. If they are in its tier, raise remote.fetch.max.wait.ms there.".to_owned(),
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
    /// The copy ends at `end`, and the source has just said that it ends at `source_end`.
    fn reached(&mut self, end: Offset, source_end: Offset) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_set_back_does_not_make_a_copy_seem_up_to_date() {
        let at = |now_ms| last_up_to_date_ms(100, Some(200), now_ms);
        assert_eq!([300, 150, 50].map(at), [200, 100, 0]);
    }
}
