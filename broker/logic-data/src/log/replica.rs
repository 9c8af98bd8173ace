//! A partition on this broker: its log, and the requests that wait for it.
//!
//! This decides what happens when something has become durable: which requests are answered, what must still be written
//! to segments, and which part of the write-ahead log is no longer needed. Broker and simulator do the I/O around it.

use std::collections::VecDeque;

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, WalPosition};
use chronik_base_protocol::record_batch::{BatchSummary, NO_TIMESTAMP};

use super::early::EarlyLimit;
use super::partition_log::{AppendError, Appended, LogError, PartitionLog, Replicated, ReplicationError};
use super::tail::{Run, WalSpan};
use crate::queues::shrink_if_sparse;
use crate::wal::format::{EntryKind, Item};

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// The records are flushed on this broker (`acks=1`).
    Durable,
    /// The records are below the high watermark, so every later leader has them. With one replica, this equals `Durable`.
    Committed,
    /// The records are committed, or [acknowledged early](PartitionLog::acknowledged_end).
    Acknowledged,
}

/// Why a partition is not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Closed {
    /// Records were lost because of damage. The partition is not served until they are found, an administrator accepts the
    /// loss, or the log was replaced by that of another replica.
    Fenced(String),
    Deleted,
    /// The write-ahead log has failed, and the broker is shutting down.
    Failed,
}

/// The effect of an entry that has become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// There are records to write to segments, and consumers may have something to read.
    Records,
    /// The log starts later. After the next checkpoint, files with deleted records can be removed.
    LogStart,
    /// The log was cut (see `partition_log/following.rs`). Segments end no later than the log now, and the remaining
    /// records must be written to them for a checkpoint, before anything is appended.
    Truncated,
    None,
}

/// A batch that is being written.
#[derive(Debug)]
struct Written<W> {
    last_offset: Offset,
    max_timestamp: i64,
    waiter: Option<(Until, W)>,
    /// Requests with duplicates of the batch, which wait for it as well.
    duplicates: Vec<(Until, W)>,
}

/// See the module's documentation. `W` is a waiting request. Dropping it without a response makes it fail.
///
/// Clients only wait while this broker leads, and only a broker that does not lead truncates its log. So none is
/// answered for a record that somebody else has written at the same offset.
#[derive(Debug)]
pub struct Replica<W> {
    pub log: PartitionLog,
    closed: Option<Closed>,
    /// The batches that are not durable yet, in order.
    written: VecDeque<Written<W>>,
    /// Requests for batches that are durable, but not committed yet, by the last offset of the batch. With one replica
    /// there are none.
    uncommitted: VecDeque<(Offset, W)>,
    /// Requests that wait for [`Until::Acknowledged`], by the last offset of the batch, whether that is durable or not.
    unacknowledged: VecDeque<(Offset, W)>,
    /// The log starts that are not durable yet, in order.
    deletions: VecDeque<Offset>,
    /// Requests that wait until all in-sync replicas start at an offset.
    deleters: Vec<(Offset, W)>,
    /// See [`Replica::set_start_limit`].
    start_limit: Option<Offset>,
    committed_bytes: u64,
    wal_only_bytes: u64,
}

impl<W> Replica<W> {
    pub fn new(log: PartitionLog, closed: Option<Closed>) -> Replica<W> {
        let mut replica = Replica {
            log,
            closed,
            written: VecDeque::new(),
            uncommitted: VecDeque::new(),
            unacknowledged: VecDeque::new(),
            deletions: VecDeque::new(),
            deleters: Vec::new(),
            start_limit: None,
            committed_bytes: 0,
            wal_only_bytes: 0,
        };
        replica.count_wal_only_bytes();
        replica
    }

    /// Why the partition is not served, if it is not.
    pub fn closed(&self) -> Option<&Closed> {
        self.closed.as_ref()
    }

    /// Whether it may follow a leader. A damaged log does so in order to be resynchronized.
    pub fn can_follow(&self) -> bool {
        match &self.closed {
            None => true,
            Some(Closed::Fenced(_)) => self.log.is_incomplete(),
            Some(Closed::Deleted | Closed::Failed) => false,
        }
    }

    pub fn is_deleted(&self) -> bool {
        self.closed == Some(Closed::Deleted)
    }

    /// The bytes that have become readable since the partition was opened. Never decreases.
    pub fn committed_bytes(&self) -> u64 {
        self.committed_bytes
    }

    /// The durable bytes that are only in the WAL, and must still be written to a segment.
    pub fn wal_only_bytes(&self) -> u64 {
        self.wal_only_bytes
    }

    /// Recounts the bytes that are only in the WAL, since a deletion may have removed some of them.
    fn count_wal_only_bytes(&mut self) {
        self.wal_only_bytes = if self.is_deleted() {
            0
        } else {
            self.log.wal_only_runs().map(|run| u64::from(run.span.len)).sum()
        };
    }

    /// As [`PartitionLog::append`]. The caller has checked that the partition is open.
    ///
    /// # Errors
    /// See [`AppendError`]; nothing has changed then.
    pub fn append(&mut self, batch: &BatchSummary, now_ms: i64) -> Result<Appended, AppendError> {
        let appended = self.log.append(batch, now_ms)?;
        if let Appended::New { last_offset, .. } = appended {
            let max_timestamp = batch.max_timestamp;
            self.written.push_back(Written {
                last_offset,
                max_timestamp,
                waiter: None,
                duplicates: Vec::new(),
            });
        }
        Ok(appended)
    }

    /// Follows the leader of this epoch. Returns the requests that waited here, as [`Replica::resign`].
    ///
    /// # Errors
    /// As [`PartitionLog::follow`].
    pub fn follow(&mut self, epoch: LeaderEpoch) -> Result<Vec<W>, LogError> {
        self.log.follow(epoch)?;
        Ok(self.resign())
    }

    /// As [`PartitionLog::replicate`].
    ///
    /// # Errors
    /// See [`ReplicationError`]; nothing has changed then.
    pub fn replicate(&mut self, batches: &[u8], now_ms: i64) -> Result<Vec<Replicated>, ReplicationError> {
        self.log.replicate(batches, now_ms).inspect(|entries| self.writing(entries))
    }

    /// Appends the checked batches of a link, which have this `epoch`. Returns them as they are to be written.
    ///
    /// # Errors
    /// See [`ReplicationError`]; nothing has changed then.
    pub fn append_copied(
        &mut self,
        epoch: LeaderEpoch,
        batches: Bytes,
        now_ms: i64,
    ) -> Result<(Bytes, Vec<Replicated>), ReplicationError> {
        self.log.append_copied(epoch, batches, now_ms).inspect(|(_, entries)| self.writing(entries))
    }

    fn writing(&mut self, entries: &[Replicated]) {
        self.written.extend(entries.iter().map(|entry| Written {
            last_offset: entry.last_offset,
            max_timestamp: entry.max_timestamp,
            waiter: None,
            duplicates: Vec::new(),
        }));
    }

    /// Whether the batch that ends at `last_offset` is durable or committed already, so that it may be acknowledged
    /// (invariant 1). Otherwise, [`wait`](Self::wait) for it.
    pub fn has_reached(&self, last_offset: Offset, until: Until) -> bool {
        let end = match until {
            Until::Durable => self.log.durable_end(),
            Until::Committed => self.log.high_watermark(),
            Until::Acknowledged => self.log.acknowledged_end(),
        };
        last_offset < end
    }

    /// Answers `waiter` when the batch that ends at `last_offset` [has reached](Self::has_reached) `until`, which it must
    /// not have yet.
    pub fn wait(&mut self, last_offset: Offset, until: Until, waiter: W) {
        if until == Until::Acknowledged || last_offset < self.log.durable_end() {
            let queue =
                if until == Until::Acknowledged { &mut self.unacknowledged } else { &mut self.uncommitted };
            let at = queue.partition_point(|(offset, _)| *offset <= last_offset);
            queue.insert(at, (last_offset, waiter));
            return;
        }

        // The batch is still being written, and is usually the newest one.
        let newest = self.written.back().filter(|newest| newest.last_offset == last_offset);
        let at = match newest {
            Some(_) => self.written.len() - 1,
            // A follower writes several batches as one entry, which has the last offset of the last batch.
            None => self.written.partition_point(|written| written.last_offset < last_offset),
        };
        match self.written.get_mut(at) {
            Some(written) if written.waiter.is_none() => written.waiter = Some((until, waiter)),
            Some(written) => written.duplicates.push((until, waiter)),
            None => {}
        }
    }

    /// Begins to delete all records below `offset`. If this returns true, the caller writes that to the log, and the
    /// new log start takes effect when it is durable. False if the log already starts there or later, or is about to.
    ///
    /// # Errors
    /// `Offset` beyond the high watermark.
    pub fn delete_before(&mut self, offset: Offset) -> Result<bool, LogError> {
        let min = 0;
        let max = self.log.high_watermark();
        if !(min..=max).contains(&offset) {
            return Err(LogError::Offset { offset, min, max });
        }
        let deletes = offset > self.log.log_start() && self.deletions.back() < Some(&offset);
        if deletes {
            self.deletions.push_back(offset);
        }
        Ok(deletes)
    }

    /// No later leader starts before this offset: all in-sync replicas have flushed the deletion, and there are enough of them.
    pub fn committed_start(&self) -> Offset {
        let unknown = if self.log.has_other_replicas() { 0 } else { Offset::MAX };
        self.log.log_start().min(self.start_limit.unwrap_or(unknown))
    }

    /// Answers `waiter` when the [committed start](Self::committed_start) has reached `offset`, which it must not have yet.
    pub fn wait_for_deletion(&mut self, offset: Offset, waiter: W) {
        self.deleters.push((offset, waiter));
    }

    /// On the leader, sets the lowest log start of the other in-sync replicas, and answers the deletions that this commits.
    pub fn set_start_limit(&mut self, limit: Offset, answer: impl FnMut(W)) {
        self.start_limit = Some(limit);
        self.answer_deleters(answer);
    }

    fn answer_deleters(&mut self, mut answer: impl FnMut(W)) {
        let start = self.committed_start();
        for (_, waiter) in self.deleters.extract_if(.., |(offset, _)| *offset <= start) {
            answer(waiter);
        }
    }

    /// Where the log starts once all deletions are durable.
    pub fn next_start(&self) -> Offset {
        self.deletions.back().map_or(self.log.log_start(), |last| self.log.log_start().max(*last))
    }

    /// The number of appended batches and replicated entries that are not durable yet.
    pub fn unflushed_entries(&self) -> usize {
        self.written.len()
    }

    /// Whether there are deletions that are not durable yet.
    pub fn is_deleting(&self) -> bool {
        !self.deletions.is_empty()
    }

    /// An entry of this partition was sent to the device. Returns whether followers have something new to fetch.
    pub fn sealed(&mut self, item: &Item, position: WalPosition, bytes: Bytes) -> bool {
        let is_replicated = item.kind == EntryKind::Append && self.log.has_other_replicas();
        let has_new_records = is_replicated && item.last >= self.log.sealed_end();
        if is_replicated && self.closed.is_none() {
            self.log.sealed(Run {
                base_offset: item.first,
                last_offset: item.last,
                span: WalSpan { position, len: item.body_len },
                max_timestamp: NO_TIMESTAMP,
                bytes: Some(bytes),
            });
        }
        has_new_records && self.log.leading().is_some()
    }

    /// An entry of this partition has become durable, as have all before it. `bytes` is its body as written, or, for
    /// a run that has bypassed the WAL, that run.
    ///
    /// # Errors
    /// When it does not match the log. The partition is closed then, since nothing must be acknowledged any more.
    pub fn durable(
        &mut self,
        item: &Item,
        position: WalPosition,
        bytes: Bytes,
        answer: impl FnMut(W),
    ) -> Result<Effect, LogError> {
        let done = match item.kind {
            EntryKind::Append => self.records_durable(item, position, bytes, answer),
            EntryKind::SegmentAppend => self
                .records_durable(item, position, bytes, answer)
                .and_then(|effect| self.copied(item.last + 1).map(|()| effect)),
            EntryKind::LogStart => self.log_start_durable(item.first, answer),
            // Otherwise another leader was elected meanwhile, and the log is compared with that leader's.
            EntryKind::Truncate if item.leader_epoch == self.log.epoch() && self.log.leading().is_none() => {
                self.truncated(item.first, position)
            }
            _ => Ok(Effect::None),
        };
        done.inspect_err(|_| self.close(Closed::Failed))
    }

    /// Adds a flushed run of batches to the log. Calls `answer` for each request that need not wait any longer; the other
    /// requests for these batches go on to wait in `uncommitted`.
    fn records_durable(
        &mut self,
        item: &Item,
        position: WalPosition,
        bytes: Bytes,
        mut answer: impl FnMut(W),
    ) -> Result<Effect, LogError> {
        // The WAL combines consecutive batches of a partition into one item.
        let mut max_timestamp = NO_TIMESTAMP;
        let mut completed = 0;
        for written in self.written.iter().take_while(|written| written.last_offset <= item.last) {
            max_timestamp = max_timestamp.max(written.max_timestamp);
            completed += 1;
        }

        let len = bytes.len() as u64;
        let readable_before = self.log.readable_end();
        self.log.durable(Run {
            base_offset: item.first,
            last_offset: item.last,
            span: WalSpan { position, len: len as u32 },
            max_timestamp,
            bytes: Some(bytes),
        })?;

        // `wal_only_bytes` counts what must still be written to segments, which a deleted partition's records never are.
        if !self.is_deleted() {
            self.wal_only_bytes += len;
        }
        // With a single replica, exactly this run has become readable, and no search is needed.
        if readable_before == item.first && self.log.readable_end() == item.last + 1 {
            self.committed_bytes += len;
        } else {
            self.count_readable(readable_before);
        }

        // Requests for earlier batches are answered first. Those that need other replicas continue to wait.
        let high_watermark = self.log.high_watermark();
        self.answer_committed(&mut answer);
        for written in self.written.drain(..completed) {
            for (until, waiter) in written.waiter.into_iter().chain(written.duplicates) {
                if until == Until::Durable || written.last_offset < high_watermark {
                    answer(waiter);
                } else {
                    self.uncommitted.push_back((written.last_offset, waiter));
                }
            }
        }
        Ok(Effect::Records)
    }

    /// The partition has no replica on this broker any more, since this leader epoch at the latest. Returns the requests that
    /// were waiting. A `Truncate` entry for offset 0 in this epoch then removes all records, as from a damaged replica. The empty
    /// log stays: if the partition comes back, it knows which entries of the WAL do not count.
    ///
    /// # Errors
    /// As [`PartitionLog::follow`].
    pub fn discard(&mut self, epoch: LeaderEpoch) -> Result<Vec<W>, LogError> {
        let waiting = self.follow(epoch)?;
        self.log.set_commit_limit(0);
        self.log.replace_by_nothing();
        Ok(waiting)
    }

    /// Sets the offset up to which the other replicas allow a commit ([`PartitionLog::set_commit_limit`]), and answers
    /// the requests whose records are committed now. Returns whether there are any such records.
    pub fn set_commit_limit(&mut self, limit: Offset, answer: impl FnMut(W)) -> bool {
        self.advance(|log| log.set_commit_limit(limit), answer)
    }

    /// Calls [`PartitionLog::set_early_limit`], and answers the requests that can be acknowledged now. Returns whether
    /// consumers have more to read.
    pub fn set_early_limit(&mut self, limit: Option<EarlyLimit>, answer: impl FnMut(W)) -> bool {
        (limit.is_some() || self.log.acknowledges_early())
            && self.advance(|log| log.set_early_limit(limit), answer)
    }

    fn advance(&mut self, change: impl FnOnce(&mut PartitionLog), mut answer: impl FnMut(W)) -> bool {
        let committed = self.log.high_watermark();
        let readable = self.log.readable_end();
        change(&mut self.log);
        self.count_readable(readable);
        self.answer_committed(&mut answer);
        self.log.high_watermark() > committed || self.log.readable_end() > readable
    }

    /// Counts the bytes that have become readable since the readable end was at `before`.
    fn count_readable(&mut self, before: Offset) {
        let end = self.log.readable_end();
        let runs = self.log.runs_from(before).chain(self.log.sealed_from(before));
        let bytes: u64 =
            runs.take_while(|run| run.next_offset() <= end).map(|run| u64::from(run.span.len)).sum();
        // The log does not know the size of runs that are in segments only. A record has at least a byte.
        self.committed_bytes += bytes.max(end.abs_diff(before));
    }

    fn answer_committed(&mut self, answer: &mut impl FnMut(W)) {
        let ends = [self.log.high_watermark(), self.log.acknowledged_end()];
        for (queue, end) in [&mut self.uncommitted, &mut self.unacknowledged].into_iter().zip(ends) {
            while let Some((_, waiter)) = queue.pop_front_if(|(offset, _)| *offset < end) {
                answer(waiter);
            }
        }
    }

    /// Ends this broker's leadership. Returns the requests that wait: whether their records stay is up to the next
    /// leader.
    pub fn resign(&mut self) -> Vec<W> {
        self.log.resign();
        self.start_limit = None;
        let uncommitted =
            self.uncommitted.drain(..).chain(self.unacknowledged.drain(..)).map(|(_, waiter)| waiter);
        // Batches that are being written still become durable, so only their waiters are removed.
        let written = self.written.iter_mut().flat_map(|written| {
            written.waiter.take().into_iter().chain(written.duplicates.drain(..)).map(|(_, waiter)| waiter)
        });
        uncommitted.chain(written).chain(self.deleters.drain(..).map(|(_, waiter)| waiter)).collect()
    }

    fn log_start_durable(&mut self, offset: Offset, answer: impl FnMut(W)) -> Result<Effect, LogError> {
        self.deletions.pop_front();
        // The whole log may have been discarded meanwhile.
        self.log.advance_log_start(offset.min(self.log.high_watermark()))?;
        self.count_wal_only_bytes();
        self.answer_deleters(answer);
        Ok(Effect::LogStart)
    }

    fn truncated(&mut self, end: Offset, position: WalPosition) -> Result<Effect, LogError> {
        if !self.log.truncate(end, position)? {
            return Ok(Effect::None);
        }
        self.count_wal_only_bytes();
        Ok(Effect::Truncated)
    }

    /// Everything below `end` is in synced segments.
    ///
    /// # Errors
    /// As [`PartitionLog::advance_segment_end`].
    pub fn copied(&mut self, end: Offset) -> Result<(), LogError> {
        self.log.advance_segment_end(end)?;
        self.count_wal_only_bytes();

        // This follows every burst of writes, and is rare enough that the queues do not shrink and grow all the time.
        self.log.shrink_queues();
        shrink_if_sparse(&mut self.written);
        shrink_if_sparse(&mut self.uncommitted);
        shrink_if_sparse(&mut self.unacknowledged);
        Ok(())
    }

    /// As [`PartitionLog::checkpointed`]. A damaged log is replaced then, and the partition is served again.
    pub fn checkpointed(&mut self, truncated_at: WalPosition) {
        let is_replaced = self.log.is_being_replaced();
        if self.log.checkpointed(truncated_at)
            && is_replaced
            && matches!(self.closed, Some(Closed::Fenced(_)))
        {
            self.closed = None;
        }
    }

    /// Serves a fenced partition again, now that a checkpoint has its [rebuilt](PartitionLog::is_rebuilt) log.
    pub fn lift_fence(&mut self) {
        self.log.rebuild_checkpointed();
        self.closed.take_if(|closed| matches!(closed, Closed::Fenced(_)));
    }

    /// Stops serving the partition. All requests that wait are dropped.
    pub fn close(&mut self, why: Closed) {
        self.closed = Some(why);
        self.log.resign();
        self.written.clear();
        self.uncommitted.clear();
        self.unacknowledged.clear();
        self.deletions.clear();
        self.deleters.clear();
        // The records of a deleted partition are never written to segments.
        self.count_wal_only_bytes();
    }
}
