//! What a follower does with its log: it appends batches as the leader has sent them, and removes records that the leader
//! does not have.
//!
//! **Truncation** takes three steps, so that a crash at any moment leaves either the old log or the new one:
//!
//! 1. The follower stops appending, and writes a `Truncate` entry to the WAL. When that is durable, so is everything that
//!    was written before it. The log in memory is cut.
//! 2. What remains is copied into segments. A checkpoint then says where the segments end, and that earlier entries of
//!    this partition in the WAL do not count.
//! 3. When that checkpoint is durable, the segment files are cut, and the log can be appended to again.
//!
//! A log in which committed records may be missing is replaced in the same way: nothing of it remains.

use std::ops::Range;

use thiserror::Error;

use super::leader_epochs::LeaderEpochs;
use super::partition_log::{LogError, NO_EPOCH, PartitionLog};
use super::tail::Tail;
use super::transactions::EndedTransactions;
use crate::ids::{LeaderEpoch, Offset, WalPosition};
use crate::record_batch::{BatchError, Batches, Crc, EndMarker, NO_TIMESTAMP};

/// Batches of one leader epoch, to be written to the WAL as one entry, unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicated {
    /// Where the log ended before. Compaction may have removed records between this offset and the first batch.
    pub first: Offset,
    pub last_offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub records: u32,
    pub max_timestamp: i64,
    /// Where the batches are in the leader's answer.
    pub bytes: Range<usize>,
}

/// Why a follower does not append what its leader has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ReplicationError {
    #[error("the leader has sent an invalid batch: {0}")]
    Batch(#[from] BatchError),
    #[error("the leader has sent a batch at offset {found}, but the log goes on at {expected}")]
    Offset { found: Offset, expected: Offset },
    #[error("the leader has sent a batch of epoch {found}, which must be from {min} to {max}")]
    Epoch { found: LeaderEpoch, min: LeaderEpoch, max: LeaderEpoch },
    #[error("this broker leads the partition, or is truncating its log")]
    NotFollowing,
}

/// A truncation that is not in a checkpoint yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Truncation {
    /// Earlier entries of the partition in the WAL do not count any more.
    at: WalPosition,
    /// Where the log ended after it.
    end: Offset,
    /// The log was incomplete before it, and begins anew.
    replaces: bool,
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
        self.epoch = epoch;
        // This broker may have led in an epoch without records.
        self.leader_epochs.truncate_from_end(self.log_end());
        Ok(())
    }

    /// The leader epoch of the last record, if there is any.
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.leader_epochs().epoch_for(self.log_end().checked_sub(1)?)
    }

    /// Appends whole batches that the leader has sent from the end of this log on. The state of their producers follows;
    /// whether they were accepted is for the leader to decide.
    ///
    /// # Errors
    /// See [`ReplicationError`]; nothing has changed then.
    pub fn replicate(&mut self, batches: &[u8], now_ms: i64) -> Result<Vec<Replicated>, ReplicationError> {
        if self.leading().is_some() || self.is_truncating() {
            return Err(ReplicationError::NotFollowing);
        }
        let mut entries: Vec<Replicated> = Vec::new();
        let (mut next, mut epoch) = (self.log_end(), self.last_epoch().unwrap_or(NO_EPOCH));
        for batch in Batches::new(batches, Crc::Check) {
            let (header, range) = batch?;
            if header.base_offset < next {
                return Err(ReplicationError::Offset { found: header.base_offset, expected: next });
            }
            let (found, max) = (header.leader_epoch, self.epoch());
            if found < epoch || found > max {
                return Err(ReplicationError::Epoch { found, min: epoch, max });
            }
            epoch = found;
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
                entry.records += header.record_count.unsigned_abs();
                entry.max_timestamp = entry.max_timestamp.max(header.max_timestamp);
                entry.bytes.end = range.end;
            }
            next = header.next_offset();
        }
        for (header, range) in Batches::new(batches, Crc::Skip).flatten() {
            // Not where the log ended: compaction may have removed records of the earlier epoch.
            self.leader_epochs.assign(header.leader_epoch, header.base_offset);
            let marker = batches.get(range).and_then(|batch| EndMarker::of(&header, batch));
            if let Some(ended) = self.producers.apply(&header, marker.as_ref(), now_ms) {
                self.transactions.push(ended);
            }
        }
        self.log_end = next;
        self.assert_order();
        Ok(entries)
    }

    /// Step 1: the `Truncate` entry is durable, at this position of the WAL. An offset beyond the log's end means that the
    /// leader has deleted everything up to there, so the log begins anew.
    ///
    /// # Errors
    /// As [`PartitionLog::truncate_to`].
    pub(super) fn truncate(&mut self, end: Offset, at: WalPosition) -> Result<(), LogError> {
        if end <= self.log_end() && !self.incomplete {
            // A producer has at most as many batches under way as are known here, so none is forgotten that it repeats.
            let producers = self.producers_at(end);
            self.truncate_to(end, producers)?;
        } else if let Some(epoch) = self.leading() {
            return Err(LogError::Leading(epoch));
        } else {
            self.begin_at(end);
        }
        self.truncation = Some(Truncation { at, end, replaces: self.incomplete });
        Ok(())
    }

    fn begin_at(&mut self, offset: Offset) {
        self.log_start = offset;
        self.segment_end = offset;
        self.high_watermark = offset;
        self.log_end = offset;
        self.tail = Tail::new(offset);
        self.sealed.clear();
        self.leader_epochs = LeaderEpochs::default();
        self.producers = self.producers.begin_at(offset);
        self.transactions = EndedTransactions::default();
        self.assert_order();
    }

    /// Whether committed records may be missing in this log, because of damage. It must not be in sync, and as a follower it
    /// begins anew.
    pub fn is_incomplete(&self) -> bool {
        self.incomplete
    }

    /// Committed records may be missing, although other replicas have them.
    pub fn set_incomplete(&mut self) {
        self.incomplete = true;
    }

    /// Whether a truncation has begun that is not in a durable checkpoint. Until then, nothing can be appended.
    pub fn is_truncating(&self) -> bool {
        self.truncation.is_some()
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
        self.incomplete &= !completed.replaces;
        true
    }
}
