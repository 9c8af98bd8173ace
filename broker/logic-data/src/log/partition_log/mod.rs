//! The state machine of one partition's log.
//!
//! This file has the state, and what every log does: it appends, flushes, commits and deletes. Each of the other files
//! adds the methods for one task, and uses only this file and those before it in the list:
//!
//! 1. `leading`: records that are sent or acknowledged before they are committed.
//! 2. `read`: where the records for a fetch are.
//! 3. `compaction`: what may be removed, and what was.
//! 4. `following`: appending the leader's batches, and truncation.
//! 5. `linked`: appending the batches of another cluster.
//! 6. `tiered`: the older records in the tier.
//! 7. `rebuilding`: continuing after damage that a start has found.

mod compaction;
mod following;
mod leading;
mod linked;
mod read;
mod rebuilding;
mod tiered;

use std::sync::Arc;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, WalPosition};
use chronik_base_protocol::record_batch::{BatchHeader, BatchSummary, EndMarker, FirstSequence, Verified};
use kafka_protocol::error::ResponseError;
use thiserror::Error;

pub use self::following::{Replicated, ReplicationError};
use super::early::Early;
use super::leader_epochs::LeaderEpochs;
use super::loss::Damage;
use super::producer_state::{Checked, KnownCrc, ProducerError, ProducerStateMap};
use super::removals::Removals;
use super::sealed::Sealed;
use super::tail::{Run, Tail, TailError};
use super::tiered::state::TierState;
use super::transactions::{AbortedTransaction, EndedTransactions};
use super::truncation::{Replacement, Truncation};
use super::undo::UndoLog;
use super::writers::Writers;
use crate::clock::Now;
use crate::simulated_bug;

/// The result of recovery. All of it is durable, because recovery flushes the data again.
#[derive(Clone, Debug)]
pub struct Recovered {
    pub log_start: Offset,
    /// Everything below this offset is in synced segments.
    pub segment_end: Offset,
    /// For a single replica the log's end, otherwise the high watermark of the last checkpoint.
    pub high_watermark: Offset,
    pub has_other_replicas: bool,
    /// See [`PartitionLog::truncated_at`].
    pub truncated_at: WalPosition,
    pub log_end: Offset,
    pub leader_epochs: LeaderEpochs,
    /// The producer state at `log_end`.
    pub producers: ProducerStateMap,
    /// The transactions up to `log_end`.
    pub transactions: EndedTransactions,
    /// The undo entries for the batches from the high watermark on.
    pub undo: UndoLog,
    pub removals: Removals,
    /// The runs from `segment_end` or earlier up to `log_end`.
    pub runs: Vec<Run>,
}

/// The result of appending a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// Offsets are assigned. The batch must now be patched and written to the WAL before any later one of this
    /// partition. A broker that cannot write it must stop (invariant 12), since the offsets cannot be reused.
    New { base_offset: Offset, last_offset: Offset, leader_epoch: LeaderEpoch, append_time_ms: i64 },
    /// The batch is in the log already. The response must wait for the same condition as the original's:
    /// the flush, and for `acks=all` the high watermark.
    Duplicate { base_offset: Offset, last_offset: Offset, append_time_ms: i64, crc: KnownCrc },
}

/// Why a batch is not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AppendError {
    #[error("this broker does not lead the partition")]
    NotLeader,
    #[error(transparent)]
    Producer(#[from] ProducerError),
    /// All 2^63 offsets are used.
    #[error("the partition has no offsets left")]
    NoOffsetsLeft,
}

impl AppendError {
    pub fn response_error(&self) -> ResponseError {
        match self {
            AppendError::NotLeader => ResponseError::NotLeaderOrFollower,
            AppendError::Producer(error) => error.response_error(),
            AppendError::NoOffsetsLeft => ResponseError::KafkaStorageError,
        }
    }
}

/// A call that contradicts the log's state, which has not changed. The cause is a bug in the caller or a damaged
/// disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum LogError {
    #[error("stale leader epoch {epoch}: the log has already seen epoch {latest}")]
    StaleEpoch { epoch: LeaderEpoch, latest: LeaderEpoch },
    #[error(transparent)]
    Tail(#[from] TailError),
    #[error("offset {offset} is outside of the valid range {min} to {max}")]
    Offset { offset: Offset, min: Offset, max: Offset },
    /// Only followers truncate their log.
    #[error("cannot truncate the log: this broker leads the partition in epoch {0}")]
    Leading(LeaderEpoch),
    #[error("the producer state ends at offset {producers}, but the log ends at {log_end}")]
    Producers { producers: Offset, log_end: Offset },
    /// The truncation is complete with the next checkpoint.
    #[error("the log is being truncated")]
    Truncating,
}

impl LogError {
    pub fn response_error(&self) -> ResponseError {
        match self {
            LogError::StaleEpoch { .. } => ResponseError::FencedLeaderEpoch,
            // DeleteRecords beyond the high watermark.
            LogError::Offset { .. } => ResponseError::OffsetOutOfRange,
            LogError::Tail(_) | LogError::Leading(_) | LogError::Producers { .. } | LogError::Truncating => {
                ResponseError::KafkaStorageError
            }
        }
    }
}

/// The log's progress after a flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advanced {
    pub durable_end: Offset,
    pub high_watermark: Offset,
}

/// The log of one partition on one broker.
///
/// ```text
/// log_start <= segment_end <= durable_end <= log_end
/// log_start <= last_stable_offset <= high_watermark <= durable_end
/// tail.start <= segment_end,  tail.end == durable_end
/// leader epochs start <= log_end,  producers.end_offset == log_end
/// ```
///
/// - below `log_start`: deleted.
/// - below `segment_end`: in synced segments (or deleted); the copy in the WAL is no longer needed.
/// - below `high_watermark`: committed and visible to consumers (invariant 10).
/// - below `durable_end`: flushed in this broker's WAL.
/// - below `log_end`: assigned to batches that are being written (invariant 9: dense, never twice).
#[derive(Clone, Debug)]
pub struct PartitionLog {
    log_start: Offset,
    segment_end: Offset,
    high_watermark: Offset,
    /// The offset up to which the other replicas allow a commit; see [`PartitionLog::set_commit_limit`].
    commit_limit: Offset,
    early: Early,
    has_other_replicas: bool,
    log_end: Offset,
    /// Ends at `durable_end`.
    tail: Tail,
    sealed: Sealed,
    leader_epochs: LeaderEpochs,
    producers: ProducerStateMap,
    transactions: EndedTransactions,
    undo: UndoLog,
    removals: Removals,
    /// See [`PartitionLog::held_from`].
    held_from: Option<Offset>,
    /// The highest leader epoch that this log has seen, even if its records were truncated.
    epoch: LeaderEpoch,
    leads: bool,
    /// See [`PartitionLog::is_incomplete`].
    incomplete: bool,
    damage: Damage,
    /// See [`PartitionLog::withdraw`].
    withdrawn_in: Option<LeaderEpoch>,
    /// The empty log that replaces this one when its `Truncate` entry is durable.
    replacement: Option<Box<Replacement>>,
    truncation: Option<Truncation>,
    /// The WAL position of the last truncation that is in a checkpoint.
    truncated_at: WalPosition,
    tier: Option<Arc<TierState>>,
    writers: Writers,
}

const NO_EPOCH: LeaderEpoch = LeaderEpoch(-1);
/// The commit limit of a partition with one replica: whatever is flushed is committed.
const ALONE: Offset = Offset::MAX;

impl PartitionLog {
    /// Continues a log from the state that was recovered from the disk. The log does not lead yet.
    ///
    /// # Errors
    /// When what was recovered breaks the inequalities of [`PartitionLog`].
    pub fn new(recovered: Recovered) -> Result<PartitionLog, LogError> {
        let Recovered {
            log_start,
            segment_end,
            high_watermark,
            has_other_replicas,
            truncated_at,
            log_end,
            leader_epochs,
            producers,
            transactions,
            undo,
            removals,
            runs,
        } = recovered;

        // All of this comes from the disk, so a contradiction is an error here, and not left to `assert_order`.
        check_offset_in(log_start, 0, segment_end)?;
        check_offset_in(segment_end, log_start, log_end)?;
        check_offset_in(high_watermark, log_start, log_end)?;
        let mut tail = Tail::new(runs.first().map_or(segment_end, |run| run.base_offset));
        check_offset_in(tail.start(), 0, segment_end)?;
        for run in runs {
            tail.push(run)?;
        }
        check_offset_in(tail.end(), log_end, log_end)?;
        check_offset_in(leader_epochs.entries().last().map_or(0, |entry| entry.start_offset), 0, log_end)?;
        check_producers_end(&producers, log_end)?;

        let epoch = leader_epochs.latest().unwrap_or(NO_EPOCH);
        let mut log = PartitionLog {
            log_start,
            segment_end,
            high_watermark,
            commit_limit: if has_other_replicas { high_watermark } else { ALONE },
            has_other_replicas,
            log_end,
            tail,
            sealed: Sealed::default(),
            early: Early::default(),
            leader_epochs,
            producers,
            transactions,
            undo,
            removals,
            held_from: None,
            epoch,
            leads: false,
            incomplete: false,
            damage: Damage::None,
            withdrawn_in: None,
            replacement: None,
            truncation: None,
            tier: None,
            writers: Writers::Clients,
            truncated_at,
        };

        // Replay also brings back transactions that are deleted, or can no longer be truncated.
        log.transactions.start_at(log_start);
        log.forget_stable_transactions();
        log.assert_order();
        Ok(log)
    }

    /// A partition that was just created.
    pub fn empty(max_producers: usize) -> PartitionLog {
        PartitionLog {
            log_start: 0,
            segment_end: 0,
            high_watermark: 0,
            commit_limit: ALONE,
            has_other_replicas: false,
            log_end: 0,
            tail: Tail::new(0),
            sealed: Sealed::default(),
            early: Early::default(),
            leader_epochs: LeaderEpochs::default(),
            producers: ProducerStateMap::new(0, max_producers),
            transactions: EndedTransactions::default(),
            undo: UndoLog::default(),
            removals: Removals::default(),
            held_from: None,
            epoch: NO_EPOCH,
            leads: false,
            incomplete: false,
            damage: Damage::None,
            withdrawn_in: None,
            replacement: None,
            truncation: None,
            tier: None,
            writers: Writers::Clients,
            truncated_at: WalPosition(0),
        }
    }

    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    pub fn segment_end(&self) -> Offset {
        self.segment_end
    }

    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// All transactions below this offset are completed: a consumer with `isolation.level=read_committed` reads up to
    /// here.
    ///
    /// A transaction whose marker is not committed yet counts as ongoing.
    pub fn last_stable_offset(&self) -> Offset {
        self.stable_up_to(self.high_watermark)
    }

    /// The [last stable offset](Self::last_stable_offset) for a reader that may otherwise read up to `end`.
    pub fn stable_up_to(&self, end: Offset) -> Offset {
        let mut undecided = self.producers.first_undecided();
        simulated_bug!(LsoIgnoresOngoing => undecided = None);
        let uncommitted = self.transactions.first_uncommitted(self.high_watermark);
        let unstable = [undecided, uncommitted].into_iter().flatten().min();
        unstable.map_or(end, |first| first.clamp(self.log_start, end))
    }

    /// Whether a transaction of this producer is ongoing here, in this epoch.
    pub fn has_ongoing(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.producers.has_ongoing(id, epoch)
    }

    /// The verification that a transactional batch of this producer needs before it is appended: its coordinator must
    /// confirm, after this call, that the partition is in the transaction. `None` if the transaction is already
    /// ongoing here.
    pub fn verification(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        first_sequence: FirstSequence,
    ) -> Option<Verified> {
        let marker_offset = self.producers.marker_offset(id);
        simulated_bug!(ZombieAccepted => return None);
        (!self.has_ongoing(id, epoch)).then_some(Verified::Since { marker_offset, first_sequence })
    }

    /// The transactions that have ended here, as long as their markers are in the log.
    pub fn transactions(&self) -> &EndedTransactions {
        &self.transactions
    }

    /// The undo log, which removes uncommitted batches from the producer state in a truncation.
    pub fn undo(&self) -> &UndoLog {
        &self.undo
    }

    /// The producers' state at `offset`: exact from the high watermark on, and before it as far as it is still known.
    pub fn producers_at(&self, offset: Offset) -> ProducerStateMap {
        let mut producers = self.producers.clone();
        simulated_bug!(TruncationForgetsProducer => return producers.truncated(offset, &self.transactions));
        self.undo.rewind(&mut producers, offset);
        producers.truncated(offset, &self.transactions)
    }

    /// The aborted transactions whose records must be skipped when reading from `from` to `to`.
    pub fn aborted_between(&self, from: Offset, to: Offset) -> Vec<AbortedTransaction> {
        self.transactions.aborted_between(from, to)
    }

    pub fn durable_end(&self) -> Offset {
        self.tail.end()
    }

    pub fn log_end(&self) -> Offset {
        self.log_end
    }

    pub fn tail(&self) -> &Tail {
        &self.tail
    }

    /// The durable runs from `offset` on, as far as the tail has them.
    pub fn runs_from(&self, offset: Offset) -> impl Iterator<Item = &Run> {
        self.tail.from(offset.max(self.tail.start()))
    }

    /// The durable runs that are not in a synced segment yet.
    pub fn wal_only_runs(&self) -> impl Iterator<Item = &Run> {
        self.runs_from(self.segment_end)
    }

    /// The oldest position in the WAL that is still needed, because its records are not in a synced segment.
    pub fn oldest_needed(&self) -> Option<WalPosition> {
        self.wal_only_runs().next().map(|run| run.span.position)
    }

    /// The producers' state at the end of the segments, and that end. `written` is the segment writer's state, which
    /// lacks records that were deleted before they reached a segment.
    pub fn producers_at_segment_end(&self, written: ProducerStateMap) -> (ProducerStateMap, Offset) {
        let is_current = written.end_offset() >= self.segment_end;
        let producers = if is_current { written } else { self.producers_at(self.segment_end) };
        (producers, self.segment_end)
    }

    pub fn leader_epochs(&self) -> &LeaderEpochs {
        &self.leader_epochs
    }

    pub fn producers(&self) -> &ProducerStateMap {
        &self.producers
    }

    /// The highest leader epoch that this log has seen.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The epoch in which this broker leads the partition, if it does.
    pub fn leading(&self) -> Option<LeaderEpoch> {
        self.leads.then_some(self.epoch)
    }

    /// Whether a truncation has begun that is not in a durable checkpoint. Until then, nothing can be appended.
    pub fn is_truncating(&self) -> bool {
        self.truncation.is_some()
    }

    /// Makes this broker the leader; the epoch starts at the log's end. Repeating the current epoch changes nothing.
    ///
    /// # Errors
    /// `StaleEpoch` unless the epoch is higher than all that the log has seen (invariant 5), and `Truncating`.
    pub fn become_leader(&mut self, epoch: LeaderEpoch) -> Result<(), LogError> {
        if self.leads && self.epoch == epoch {
            return Ok(());
        }
        if epoch <= self.epoch {
            return Err(LogError::StaleEpoch { epoch, latest: self.epoch });
        }
        if self.is_truncating() {
            return Err(LogError::Truncating);
        }

        self.leader_epochs.assign(epoch, self.log_end);
        self.epoch = epoch;
        self.leads = true;

        // From now on, the followers replicate this log as it is.
        self.incomplete = false;
        self.withdrawn_in = None;
        self.replacement = None;
        self.removals.exact_from = self.removals.exact_from.min(self.log_end);
        self.assert_order();
        Ok(())
    }

    /// Ends this broker's leadership: later appends are rejected.
    pub fn resign(&mut self) {
        self.leads = false;
        self.early = Early::default();
    }

    /// Assigns offsets to a batch that [`chronik_base_protocol::record_batch::check_produced`] has accepted. Nothing is visible
    /// before [`PartitionLog::durable`].
    ///
    /// # Errors
    /// See [`AppendError`]; nothing has changed then.
    pub fn append(&mut self, batch: &BatchSummary, now_ms: i64) -> Result<Appended, AppendError> {
        let leader_epoch = self.writable_epoch()?;
        if let Checked::Duplicate { base_offset, last_offset, append_time_ms, crc } =
            self.check_producer(batch)?
        {
            return Ok(Appended::Duplicate { base_offset, last_offset, append_time_ms, crc });
        }

        let base_offset = self.log_end;
        let next = base_offset.checked_add(i64::from(batch.record_count));
        self.log_end = next.ok_or(AppendError::NoOffsetsLeft)?;
        let stored =
            BatchHeader { base_offset, leader_epoch, max_timestamp: batch.max_timestamp, ..batch.header };
        self.apply(&stored, batch.marker.as_ref(), now_ms);
        self.assert_order();

        let append_time_ms = batch.log_append_time_ms();
        Ok(Appended::New { base_offset, last_offset: self.log_end - 1, leader_epoch, append_time_ms })
    }

    /// The epoch in which this broker appends the batches of clients and coordinators.
    fn writable_epoch(&self) -> Result<LeaderEpoch, AppendError> {
        match (self.leading(), self.writers) {
            (Some(epoch), Writers::Clients) => Ok(epoch),
            (Some(epoch), Writers::ClientsSince(first)) if epoch >= first => Ok(epoch),
            // A client gets here only if the broker's metadata has the promotion, and this log is about to learn of it.
            _ => Err(AppendError::NotLeader),
        }
    }

    /// The first offset written by this cluster's clients. Earlier batches were copied from another cluster.
    fn own_start(&self) -> Offset {
        let Writers::ClientsSince(first) = self.writers else { return 0 };
        let epochs = self.leader_epochs.entries();
        let first_own = epochs.partition_point(|entry| entry.epoch < first);
        epochs.get(first_own).map_or(self.log_end, |entry| entry.start_offset)
    }

    /// Whether the sequences of this producer's batches are checked. An unknown one may begin with any.
    pub fn knows_producer(&self, id: ProducerId) -> bool {
        self.producers.knows_since(self.own_start(), id)
    }

    fn check_producer(&self, batch: &BatchSummary) -> Result<Checked, ProducerError> {
        let mut start = self.own_start();
        simulated_bug!(CopiedProducersCount => start = 0);
        self.producers.check_since(start, &batch.header, batch.marker.as_ref(), batch.verified)
    }

    /// Applies a stored batch to the state of producers and transactions.
    fn apply(&mut self, stored: &BatchHeader, marker: Option<&EndMarker>, now_ms: i64) {
        self.undo.record(&self.producers, stored);
        if let Some(ended) = self.producers.apply(stored, marker, now_ms) {
            self.transactions.push(ended);
        }
    }

    /// Checks whether [`PartitionLog::append`] would accept this batch now, as far as its producer is concerned.
    ///
    /// # Errors
    /// The errors of [`PartitionLog::append`].
    pub fn check_append(&self, batch: &BatchSummary) -> Result<(), AppendError> {
        self.writable_epoch()?;
        self.check_producer(batch)?;
        Ok(())
    }

    /// Called when a run of appended batches has been flushed.
    ///
    /// # Errors
    /// When it is not the next run, or was never appended.
    pub fn durable(&mut self, run: Run) -> Result<Advanced, LogError> {
        check_offset_in(run.next_offset(), self.durable_end(), self.log_end)?;
        self.tail.push(run)?;
        self.sealed.durable(self.durable_end());
        self.advance_high_watermark();
        Ok(Advanced { durable_end: self.durable_end(), high_watermark: self.high_watermark })
    }

    /// Sets the offset up to which the other replicas allow a commit (invariants 3 and 4). At the leader, this is the
    /// lowest end offset that the other in-sync replicas have flushed; at a follower, the leader's high watermark. What
    /// is also flushed here is then committed. The high watermark never decreases, whatever the limit.
    pub fn set_commit_limit(&mut self, limit: Offset) {
        self.commit_limit = limit;
        self.has_other_replicas = true;
        self.advance_high_watermark();
    }

    /// Whether a commit depends on other replicas.
    pub fn has_other_replicas(&self) -> bool {
        self.has_other_replicas
    }

    fn advance_high_watermark(&mut self) {
        self.high_watermark = self.high_watermark.max(self.commit_limit.min(self.durable_end()));
        self.early.advance(self.durable_end());
        self.forget_stable_transactions();
        self.assert_order();
    }

    /// Called when everything below `up_to` is in synced segments. A lower offset than before changes nothing.
    ///
    /// # Errors
    /// Beyond the durable end.
    pub fn advance_segment_end(&mut self, up_to: Offset) -> Result<(), LogError> {
        check_offset_in(up_to, 0, self.durable_end())?;
        self.segment_end = self.segment_end.max(up_to);
        self.forget_stable_transactions();
        self.tail.drop_below(self.log_start, self.segment_end);
        self.assert_order();
        Ok(())
    }

    /// Gives back the unused memory of the queues that fill and drain with each commit.
    pub(super) fn shrink_queues(&mut self) {
        self.sealed.shrink();
        self.transactions.shrink();
        self.undo.shrink();
    }

    /// Evicts the oldest bytes from memory until `wanted` are free, and returns how many are. They are then read from
    /// the WAL or from segments.
    pub fn evict(&mut self, wanted: usize) -> usize {
        let freed = self.tail.evict(wanted);
        self.tail.drop_below(self.log_start, self.segment_end);
        self.assert_order();
        freed
    }

    /// Deletes everything below `offset` (retention, DeleteRecords), after this was written to the WAL. A lower
    /// offset than before changes nothing.
    ///
    /// # Errors
    /// Beyond the high watermark: Kafka's OFFSET_OUT_OF_RANGE.
    pub fn advance_log_start(&mut self, offset: Offset) -> Result<(), LogError> {
        check_offset_in(offset, 0, self.high_watermark)?;
        self.log_start = self.log_start.max(offset);
        // Deleted records need not be written to a segment, so they do not keep WAL files either.
        self.segment_end = self.segment_end.max(self.log_start);
        self.tail.drop_below(self.log_start, self.segment_end);
        self.leader_epochs.truncate_from_start(self.log_start);
        self.transactions.start_at(self.log_start);
        self.forget_stable_transactions();
        self.assert_order();
        Ok(())
    }

    /// Removes all records from `offset` on, since the leader does not have them. A batch must begin at `offset`, and
    /// no write to the WAL may be in progress. `producers` is the state at `offset`, rebuilt from a snapshot and the
    /// log after it.
    ///
    /// # Errors
    /// When `offset` is below the high watermark (invariant 7), beyond the log's end or within a batch, while
    /// leading, or when `producers` ends elsewhere.
    pub fn truncate_to(&mut self, offset: Offset, producers: ProducerStateMap) -> Result<(), LogError> {
        check_offset_in(offset, self.high_watermark, self.log_end)?;
        check_producers_end(&producers, offset)?;
        if let Some(epoch) = self.leading() {
            return Err(LogError::Leading(epoch));
        }

        self.tail.truncate(offset)?;
        self.sealed.clear();
        self.log_end = offset;
        self.segment_end = self.segment_end.min(offset);
        self.leader_epochs.truncate_from_end(offset);
        self.producers = producers;
        self.undo = self.undo.below(offset);
        self.transactions.end_at(offset);
        self.assert_order();
        Ok(())
    }

    /// Removes producers that have not written for `expiration_ms` (`producer.id.expiration.ms`). Returns their number.
    pub fn expire_producers(&mut self, now: Now, expiration_ms: i64) -> usize {
        self.producers.expire(now, expiration_ms)
    }

    /// [`ProducerStateMap::keep_most_recent`]
    pub fn keep_most_recent_producers(&mut self, count: usize) -> usize {
        self.producers.keep_most_recent(count)
    }

    /// Committed records in segments can no longer be truncated.
    fn forget_stable_transactions(&mut self) {
        self.transactions.forget_recent(self.high_watermark.min(self.segment_end));
        self.undo.forget_below(self.high_watermark);
    }

    /// The inequalities in the type's documentation, also in releases. [`PartitionLog::new`] has checked what came from the disk.
    fn assert_order(&self) {
        let &PartitionLog { log_start, segment_end, high_watermark, log_end, .. } = self;
        let tail_start = self.tail.start();
        let durable_end = self.durable_end();
        let epoch_start = self.leader_epochs.entries().last().map_or(0, |entry| entry.start_offset);
        let producers_end = self.producers.end_offset();
        let is_in_order = 0 <= log_start
            && (log_start <= segment_end && segment_end <= durable_end && durable_end <= log_end)
            && (log_start <= high_watermark && high_watermark <= durable_end)
            && tail_start <= segment_end
            && (epoch_start <= log_end && producers_end == log_end);
        assert!(
            is_in_order,
            "a partition's offsets are out of order: log start {log_start}, tail start {tail_start}, segment end {segment_end}, \
             high watermark {high_watermark}, durable end {durable_end}, log end {log_end}, epoch start {epoch_start}, \
             end of the producer state {producers_end}"
        );
    }
}

fn check_offset_in(offset: Offset, min: Offset, max: Offset) -> Result<(), LogError> {
    if (min..=max).contains(&offset) { Ok(()) } else { Err(LogError::Offset { offset, min, max }) }
}

fn check_producers_end(producers: &ProducerStateMap, log_end: Offset) -> Result<(), LogError> {
    match producers.end_offset() {
        end if end == log_end => Ok(()),
        end => Err(LogError::Producers { producers: end, log_end }),
    }
}
