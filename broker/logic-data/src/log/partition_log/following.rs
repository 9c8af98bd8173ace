//! What a follower does with its log: it appends batches as the leader has sent them, and removes records that the leader
//! does not have.
//!
//! **Truncation** takes three steps, so that a crash at any moment leaves either the old log or the new one:
//!
//! 1. The follower stops appending, and writes a `Truncate` entry to the WAL. When that is durable, so is everything that
//!    was written before it. The log in memory is cut.
//! 2. The remaining records are written to segments. A checkpoint then says where the segments end, and that earlier
//!    entries of this partition in the WAL do not count.
//! 3. When that checkpoint is durable, the segment files are cut, and the log can be appended to again.
//!
//! A log that cannot be continued is replaced in the same way, by an empty one with the leader's [`StartState`].
//! Its files are not removed in step 3, but [kept](crate::log::kept).

use std::ops::Range;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, WalPosition};
use chronik_base_protocol::record_batch::{BatchError, Batches, Crc, EndMarker, NO_TIMESTAMP};
use thiserror::Error;

use super::{LogError, NO_EPOCH, PartitionLog};
use crate::log::codec::SnapshotError;
use crate::log::leader_epochs::{EpochStart, LeaderEpochs};
use crate::log::loss::Damage;
use crate::log::producer_state::ProducerStateMap;
use crate::log::removals::Removals;
use crate::log::tail::Tail;
use crate::log::transactions::EndedTransactions;
use crate::log::truncation::{Replacement, StartState, Truncation};
use crate::log::undo::UndoLog;
use crate::simulated_bug;

/// Batches of one leader epoch, to be written to the WAL as one entry, unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicated {
    /// Where the log ended before. Compaction may have removed records between this offset and the first batch.
    pub first: Offset,
    pub last_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub records: u32,
    pub max_timestamp: i64,
    /// Where the batches are in the leader's response.
    pub bytes: Range<usize>,
}

/// Why a follower does not append what its leader has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ReplicationError {
    #[error("the leader has sent an invalid batch: {0}")]
    Batch(#[from] BatchError),
    #[error("the leader has sent a batch at offset {found}, but the log continues at {expected}")]
    Offset { found: Offset, expected: Offset },
    #[error("the leader has sent a batch with leader epoch {found}, expected {min} to {max}")]
    Epoch { found: LeaderEpoch, min: LeaderEpoch, max: LeaderEpoch },
    #[error("cannot append replicated batches: this broker leads the partition, or is truncating its log")]
    NotFollowing,
    #[error("the link cannot append: the partition has another leader, or its topic was promoted")]
    NotCopying,
}

impl PartitionLog {
    /// Follows the leader of this epoch.
    ///
    /// # Errors
    /// `StaleEpoch` if the log has seen a higher epoch, or this broker leads in this one (invariant 5).
    pub fn follow(&mut self, epoch: LeaderEpoch) -> Result<(), LogError> {
        if epoch < self.epoch() || self.leading() == Some(epoch) {
            return Err(LogError::StaleEpoch { epoch, latest: self.epoch() });
        }
        self.resign();
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.replacement = None;
        }
        // This broker may have led in an epoch without records.
        self.leader_epochs.truncate_from_end(self.log_end());
        self.assert_order();
        Ok(())
    }

    /// The leader epoch of the last record, if there is any.
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.leader_epochs().epoch_for(self.log_end().checked_sub(1)?)
    }

    /// Appends whole batches that the leader has sent from the end of this log on. The producer state is updated
    /// without checks, since the leader has already accepted the batches.
    ///
    /// # Errors
    /// See [`ReplicationError`]; nothing has changed then.
    pub fn replicate(&mut self, batches: &[u8], now_ms: i64) -> Result<Vec<Replicated>, ReplicationError> {
        if self.leading().is_some() || self.is_truncating() {
            return Err(ReplicationError::NotFollowing);
        }
        self.append_stored(batches, Crc::Check, now_ms)
    }

    /// Appends batches that have their offsets and epochs.
    pub(super) fn append_stored(
        &mut self,
        batches: &[u8],
        crc: Crc,
        now_ms: i64,
    ) -> Result<Vec<Replicated>, ReplicationError> {
        // All batches are checked before the first one is applied, so that an error changes nothing.
        let (entries, log_end) = self.check_stored(batches, crc)?;

        for (header, range) in Batches::new(batches, Crc::Skip).flatten() {
            // The leader sends a batch at the start of each epoch, even if compaction has removed its records.
            self.leader_epochs.assign(header.leader_epoch, header.base_offset);
            let marker = batches.get(range).and_then(|batch| EndMarker::of(&header, batch));
            self.apply(&header, marker.as_ref(), now_ms);
        }
        self.log_end = log_end;
        self.assert_order();
        Ok(entries)
    }

    /// Checks that the batches continue this log. Returns a WAL entry for each of their leader epochs, and the offset after them.
    fn check_stored(&self, batches: &[u8], crc: Crc) -> Result<(Vec<Replicated>, Offset), ReplicationError> {
        let mut entries: Vec<Replicated> = Vec::new();
        let mut next = self.log_end();
        let mut epoch = self.last_epoch().unwrap_or(NO_EPOCH);
        for batch in Batches::new(batches, crc) {
            let (header, range) = batch?;

            // Offsets may be skipped, because of compaction, but neither they nor the epochs may go back.
            if header.base_offset < next {
                return Err(ReplicationError::Offset { found: header.base_offset, expected: next });
            }
            let found = header.leader_epoch;
            if found < epoch || found > self.epoch() {
                return Err(ReplicationError::Epoch { found, min: epoch, max: self.epoch() });
            }
            epoch = found;

            // An entry of the WAL has a single epoch, from which recovery learns where that epoch begins.
            if entries.last().is_none_or(|entry| entry.leader_epoch != epoch) {
                entries.push(Replicated {
                    first: next,
                    last_offset: next,
                    leader_epoch: epoch,
                    records: 0,
                    max_timestamp: NO_TIMESTAMP,
                    bytes: range.start..range.start,
                });
            }
            if let Some(entry) = entries.last_mut() {
                entry.last_offset = header.last_offset();
                entry.records = entry.records.saturating_add(header.record_count.unsigned_abs());
                entry.max_timestamp = entry.max_timestamp.max(header.timestamp_bound());
                entry.bytes.end = range.end;
            }
            next = header.next_offset();
        }
        Ok((entries, next))
    }

    /// The state for a replica that begins at `offset`.
    pub fn start_state(&self, offset: Offset) -> StartState {
        let (state, producers) = self.state_at(offset);
        StartState { producers: producers.encode().into(), ..state }
    }

    /// Like [`PartitionLog::start_state`], but returns the producers separately, so that they can be encoded without a lock.
    pub fn state_at(&self, offset: Offset) -> (StartState, ProducerStateMap) {
        let before = self.leader_epochs.entries().iter().take_while(|entry| entry.start_offset < offset);
        let state = StartState {
            epochs: before.copied().collect(),
            removals: self.removals,
            ..StartState::default()
        };
        // Otherwise a log that begins here would not know what their markers abort.
        let mut aborted = self.aborted_between(offset, offset);
        simulated_bug!(SpanningAbortsForgotten => aborted.clear());
        (state, self.producers_at(offset).reopened(&aborted))
    }

    /// Makes the next `Truncate` entry for `offset` replace this log by an empty one with this state.
    ///
    /// # Errors
    /// When the state cannot be read; nothing has changed then.
    pub fn replace_at(
        &mut self,
        offset: Offset,
        state: &StartState,
        now_ms: i64,
    ) -> Result<(), SnapshotError> {
        let mut replacement = self.empty_at(offset);
        let mut has_producers = !state.producers.is_empty();
        simulated_bug!(StartStateDropped => has_producers = false);
        if has_producers {
            replacement.producers = self.producers.decode_foreign(&state.producers, now_ms)?;
        }
        for EpochStart { epoch, start_offset } in &state.epochs {
            replacement.epochs.assign(*epoch, *start_offset);
        }

        // The state comes from another broker, and must describe only what is before the new log.
        if replacement.producers.end_offset() != offset
            || state.epochs.iter().any(|e| e.start_offset >= offset)
        {
            return Err(SnapshotError::Malformed);
        }
        self.replacement = Some(Box::new(Replacement { removals: state.removals, ..replacement }));
        Ok(())
    }

    /// Makes the log incomplete, and the next `Truncate` entry for offset 0 remove everything. The other replicas have the
    /// records of an undamaged log, so only the files of a damaged one are kept.
    pub(in crate::log) fn replace_by_nothing(&mut self) {
        let keeps_files = std::mem::replace(&mut self.incomplete, true);
        self.replacement = Some(Box::new(Replacement { keeps_files, ..self.empty_at(0) }));
    }

    fn empty_at(&self, offset: Offset) -> Replacement {
        let producers = self.producers.begin_at(offset);
        Replacement {
            offset,
            epochs: LeaderEpochs::default(),
            removals: Removals::default(),
            producers,
            keeps_files: true,
        }
    }

    /// Whether a `Truncate` entry that replaces the log is being written.
    pub fn awaits_replacement(&self) -> bool {
        self.replacement.is_some()
    }

    /// Whether the log [awaits its replacement](Self::awaits_replacement), and its files have to be kept afterwards.
    pub fn keeps_files(&self) -> bool {
        simulated_bug!(DamagedFollowerDeletesLog => return false);
        self.replacement.as_ref().is_some_and(|replacement| replacement.keeps_files)
    }

    /// Whether a `Truncate` entry for `end` in this epoch would keep a part of the log, which must then end exactly there.
    pub fn is_cut_by(&self, end: Offset, epoch: LeaderEpoch) -> bool {
        let is_current = epoch == self.epoch && self.leading().is_none();
        is_current && self.replacement.is_none() && !self.incomplete && end <= self.log_end
    }

    /// Step 1: the `Truncate` entry is durable, at this position of the WAL. Returns whether it has an effect: not if the log has
    /// become incomplete since it was written.
    ///
    /// # Errors
    /// As [`PartitionLog::truncate_to`].
    pub(in crate::log) fn truncate(&mut self, end: Offset, at: WalPosition) -> Result<bool, LogError> {
        let replacement = self.replacement.take_if(|replacement| replacement.offset == end);
        let replaces = replacement.is_some();
        match replacement {
            Some(replacement) => self.begin_with(*replacement),
            None if self.incomplete || self.replacement.is_some() => return Ok(false),
            None => self.truncate_to(end, self.producers_at(end))?,
        }
        self.truncation = Some(Truncation { at, end, replaces });
        Ok(true)
    }

    fn begin_with(&mut self, Replacement { offset, epochs, removals, producers, .. }: Replacement) {
        self.log_start = offset;
        self.segment_end = offset;
        self.high_watermark = offset;
        self.log_end = offset;
        self.tail = Tail::new(offset);
        self.sealed.clear();
        self.leader_epochs = epochs;
        self.removals = removals;
        self.producers = producers;
        self.undo = UndoLog::default();
        self.damage = Damage::None;
        self.transactions = EndedTransactions::default();
        self.assert_order();
    }

    /// Whether committed records may be missing in this log, because of damage. It must not be in sync, and as a
    /// follower it is resynchronized.
    pub fn is_incomplete(&self) -> bool {
        self.incomplete
    }

    /// Marks the log as incomplete: committed records may be missing, although other replicas have them.
    pub fn set_incomplete(&mut self) {
        self.incomplete = true;
    }

    /// Makes the log incomplete while its broker runs. The leader may still count the offsets that it has reported, so
    /// the log is kept until the controller has begun another leader epoch, in which this replica cannot be elected.
    pub fn withdraw(&mut self) {
        self.incomplete = true;
        self.withdrawn_in = Some(self.epoch);
        self.replacement = None;
    }

    /// Lets a follower remove the records from `offset` on, although they were committed before an unclean election.
    /// There must be no markers among them: transactions that have ended cannot be opened again. Returns whether the
    /// log reaches back that far.
    pub fn uncommit_from(&mut self, offset: Offset) -> bool {
        let is_possible = offset >= self.log_start && self.leading().is_none();
        if is_possible {
            self.high_watermark = self.high_watermark.min(offset);
            self.commit_limit = self.commit_limit.min(offset);
            self.assert_order();
        }
        is_possible
    }

    /// Whether the log was [withdrawn](Self::withdraw), and no later epoch than `epoch` has begun.
    pub fn is_withdrawn_in(&self, epoch: LeaderEpoch) -> bool {
        self.incomplete && self.withdrawn_in >= Some(epoch)
    }

    /// Whether the log was replaced by an empty one, and no durable checkpoint says so yet.
    pub fn is_being_replaced(&self) -> bool {
        self.truncation.is_some_and(|truncation| truncation.replaces)
    }

    /// Step 2: for the checkpoint, the position in the WAL before which entries of this partition do not count.
    pub fn truncated_at(&self) -> WalPosition {
        match self.truncation {
            Some(truncation) if self.segment_end() >= truncation.end => truncation.at,
            _ => self.truncated_at,
        }
    }

    /// Step 3: a checkpoint with this [`truncated_at`](Self::truncated_at) is durable. Returns whether it completes a
    /// truncation.
    pub fn checkpointed(&mut self, truncated_at: WalPosition) -> bool {
        let Some(completed) = self.truncation.take_if(|truncation| truncation.at == truncated_at) else {
            return false;
        };
        self.truncated_at = truncated_at;
        // A log that was discarded meanwhile needs a truncation of its own.
        self.incomplete &= !completed.replaces || self.replacement.is_some();
        true
    }
}
