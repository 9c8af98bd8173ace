//! The copy of one partition, in one leader epoch of this broker.
//!
//! The end of the log is the only progress that is stored. After any interruption the copy is opened again: its last batch is
//! fetched once more, and compared. [`response`] handles what the source sends, and [`progress`] reports the lag.

mod progress;
mod response;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use chronik_base_clock::{now_ms, steady_ms};
use chronik_base_protocol::ids::{LeaderEpoch, Offset, Uuid};
use chronik_base_protocol::record_batch::BatchHeader;
use chronik_base_threads::lock;
use chronik_logic_controller::LinkReport;
use chronik_logic_data::link::{SourceCompaction, TombstoneRetention};
use chronik_logic_data::log::FirstBatch;
use chronik_logic_data::metadata::link::LinkedTopic;
use chronik_store_disk::handle::PartitionHandle;
use chronik_store_disk::partition::replica::CopiedLog;
use chronik_store_disk::partition::{Partition, ReadError};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use tokio::time::{Instant, timeout};

use super::source::{Leader, topic_name};

const RETRY_MAX: Duration = Duration::from_secs(3);
/// The time limit for reading the copy's last batch. Other partitions wait meanwhile.
const READ_LIMIT: Duration = Duration::from_secs(3);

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
    /// The source's retention of tombstones, according to the metadata. The controller may see a change later than this broker.
    source_tombstones: TombstoneRetention,
    /// The first offsets of the transactions that the metadata says to abort.
    aborts: BTreeSet<Offset>,
    /// Why the partition is not being fetched, and since when it has had a problem.
    problem: Option<(String, Instant)>,
    retry_at: Option<Instant>,
    shorter_since: Option<Instant>,
    /// Since when the source has had the next records, but has sent none.
    unserved_since: Option<Instant>,
    report: Option<LinkReport>,
    /// The warnings that were reported since the copy was last up to date.
    warnings: BTreeSet<&'static str>,
    /// The first offset of the last warning about skipped records.
    skips_from: Option<Offset>,
    delete_below: Offset,
    source_end: Option<Offset>,
    bytes_per_offset: f64,
    /// When the last fetch was sent. This time and those below are of the steady clock.
    requested_ms: i64,
    /// An end of the source that the copy has not reached yet.
    pending_end: Option<SourceEnd>,
    /// The latest time at which the source had no records that the copy still lacks, as seen by this leader.
    complete_ms: Option<i64>,
    /// When the newest copied record was written. It stands in for `complete_ms` until that is known.
    newest_ms: Option<i64>,
    /// The copy has all tombstones that were written before this time.
    up_to_date_ms: Option<i64>,
}

/// Where a response says that the source ends.
#[derive(Clone, Copy)]
struct SourceEnd {
    offset: Offset,
    /// The source may have answered at once, and this broker may have been stalled since.
    requested_ms: i64,
    seen_ms: i64,
}

/// Why the last batch of a copy cannot be read.
#[derive(Debug, thiserror::Error)]
enum LastBatchError {
    #[error("The copy's last batch cannot be read here: it is missing.")]
    Missing,
    #[error("The copy's last batch cannot be read here: {0}.")]
    Unreadable(ReadError),
    #[error("The copy's last batch cannot be read here: the disk or the tier does not answer.")]
    TimedOut,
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

/// Converts a time of the system clock to the steady clock.
fn steady(time_ms: i64) -> i64 {
    steady_ms() - now_ms().saturating_sub(time_ms).clamp(0, i64::MAX / 2)
}

/// The latest time at which a copy is known to have been up to date, for a leader that has not seen that itself. A time
/// in the future proves nothing: a clock is wrong, and the copy may be of any age.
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
        state.is_active = linked.state.is_active();
        state.can_commit = can_commit;
        state.source_id = linked.source_id;
        state.source_tombstones = linked.source_tombstones;
        let index = self.partition.id.partition;
        state.aborts =
            linked.aborts.range((index, 0)..=(index, Offset::MAX)).map(|(_, start)| *start).collect();
        if !state.is_active {
            state.problem = None;
            state.retry_at = None;
            state.shorter_since = None;
            state.unserved_since = None;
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

    /// The topic's part of a fetch request.
    pub fn fetch_topic(&self, partitions: Vec<FetchPartition>) -> FetchTopic {
        FetchTopic::default()
            .with_topic(topic_name(&self.partition.topic))
            .with_topic_id(self.source_id().unwrap_or_default())
            .with_partitions(partitions)
    }

    pub fn cursor(&self) -> Option<Cursor> {
        lock(&self.state).cursor.clone()
    }

    /// The address of the source broker from which the partition is being fetched.
    pub fn address(&self) -> Option<Arc<str>> {
        Some(lock(&self.state).cursor.as_ref()?.leader.address.clone())
    }

    /// Whether the copy has to be opened, or has something to report.
    pub fn is_waiting(&self) -> bool {
        let state = lock(&self.state);
        state.report.is_some() || state.is_active && state.cursor.is_none()
    }

    /// Whether the copy is to be opened now. A log that is not committed to its end has to wait, so that its last batch
    /// can be read.
    pub fn is_due(&self) -> bool {
        let state = lock(&self.state);
        let is_due =
            state.is_active && state.can_commit && state.retry_at.is_none_or(|at| at <= Instant::now());
        is_due && state.cursor.is_none() && state.report.is_none() && self.committed_log().is_some()
    }

    /// The copy's log, if it is committed up to its end.
    fn committed_log(&self) -> Option<CopiedLog> {
        self.partition.linked().copied_log(self.epoch).filter(|log| log.high_watermark == log.end)
    }

    pub fn report(&self) -> Option<LinkReport> {
        lock(&self.state).report.clone()
    }

    pub fn reported(&self, report: &LinkReport) {
        lock(&self.state).report.take_if(|pending| pending == report);
    }

    /// Stops fetching until the copy is opened again, which is tried less often the longer a problem lasts.
    pub fn interrupt(&self, problem: Option<String>) {
        let mut state = lock(&self.state);
        let now = Instant::now();
        state.cursor = None;
        if let Some(why) = problem {
            let since = state.problem.as_ref().map_or(now, |(_, since)| *since);
            state.problem = Some((why, since));
            state.retry_at = Some(now + ((now - since) / 2).min(RETRY_MAX));
        }
    }

    pub fn fail(&self, why: impl std::fmt::Display, advice: &str) {
        self.interrupt(None);
        let why = format!("In partition {}, {why}. {advice}", self.partition.id.partition);
        lock(&self.state).report = Some(LinkReport::Failure(why));
    }

    /// Returns whether this warning was already reported. If not, fetching stops until it is stored in the metadata: the next
    /// leader would not see its cause again.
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

    /// Stops fetching until the metadata has these aborts.
    pub fn store_aborts(&self, starts: BTreeSet<Offset>) {
        self.interrupt(None);
        lock(&self.state).report.get_or_insert(LinkReport::Aborts(starts));
    }

    /// Begins to fetch from this leader, unless the partition is already fetched from it.
    pub async fn open(&self, leader: Leader) {
        match self.cursor() {
            // The broker that was asked may have old metadata.
            Some(old) if leader == old.leader || leader.epoch < old.leader.epoch => return,
            Some(_) => return self.interrupt(None),
            None => {}
        }

        let Some(log) = self.committed_log() else {
            return;
        };
        let last = match self.last_batch(&log).await {
            Ok(last) => last,
            Err(e) => return self.interrupt(Some(e.to_string())),
        };

        // A new leader has not seen the source yet, so it estimates the age of the copy from its last batch.
        let mut state = lock(&self.state);
        state.last = last;
        let newest_ms = last.map(|last| last.max_timestamp).filter(|ms| *ms > 0);
        state.newest_ms = state.newest_ms.or(newest_ms.map(steady));
        state
            .up_to_date_ms
            .get_or_insert_with(|| steady(last_up_to_date_ms(self.created_ms, newest_ms, now_ms())));

        // The copy may have been paused, or have failed, while its last batch was read.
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
    async fn last_batch(&self, log: &CopiedLog) -> Result<Option<BatchHeader>, LastBatchError> {
        let known = lock(&self.state).last.filter(|last| last.next_offset() == log.end);
        if known.is_some() || log.start >= log.end {
            return Ok(known);
        }
        Ok(BatchHeader::parse(&self.read_last(log.end).await?).ok())
    }

    async fn read_last(&self, end: Offset) -> Result<Bytes, LastBatchError> {
        let read = PartitionHandle::read(&*self.partition, end - 1, end, 1, FirstBatch::Always);
        match timeout(READ_LIMIT, read).await {
            Ok(Ok(mut read)) if !read.is_empty() => Ok(read.pieces.swap_remove(0)),
            Ok(Ok(_)) => Err(LastBatchError::Missing),
            Ok(Err(e)) => Err(LastBatchError::Unreadable(e)),
            Err(_) => Err(LastBatchError::TimedOut),
        }
    }

    pub fn set_source_compaction(&self, compaction: SourceCompaction) {
        lock(&self.state).source_compaction = Some(compaction);
    }

    /// How the source compacts the topic. The local settings may be excluded from the link, or out of date. They count only if
    /// the source does not show its own.
    pub fn source_compaction(&self) -> SourceCompaction {
        let config = self.partition.settings().topic.clone();
        lock(&self.state).source_compaction.unwrap_or(SourceCompaction {
            is_enabled: config.cleanup.compact,
            delete_retention_ms: config.compaction.delete_retention_ms,
        })
    }

    /// Deletes what the source has deleted, as far as that is committed here.
    pub async fn follow_log_start(&self) {
        let Some(log) = self.partition.linked().copied_log(self.epoch) else { return };
        let offset = lock(&self.state).delete_below.min(log.high_watermark);
        if offset > log.start && PartitionHandle::delete_in_tier(&*self.partition, offset).await.is_ok() {
            // After an error, the start is still lower the next time.
            let _ = self.partition.deleter().delete_before(offset);
        }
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
