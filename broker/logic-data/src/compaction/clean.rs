//! What happens to one batch when its log is compacted, following Kafka's cleaner (`Cleaner`, KIP-534).
//!
//! - The newest record of each key is kept. Records without a key are removed: a compacted topic accepts
//!   none, but they may date from before the topic was compacted.
//! - A tombstone (a record without a value) is kept for `delete.retention.ms` after a cleaner first saw it, so that a
//!   consumer that reads the log from its start cannot miss it. Another replica's cleaner does not start that period,
//!   because this log may have kept the deleted value for longer.
//! - Records of aborted transactions are removed, and do not supersede other records of their key. A
//!   transaction's marker is kept until all of its records are removed, and then for `delete.retention.ms`,
//!   like a tombstone. Other control batches are kept unchanged.
//! - Tombstones and markers also stay until they have reached all replicas, for a limited time ([`Hold`]).
//! - Some batches are kept even without records: the last one of each producer that is still known, since its
//!   next sequence is recovered from it (or the marker, if that is the producer's only batch in its epoch);
//!   and the last batch of the log, so that a reader can reach the end.

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{
    BatchError, BatchHeader, BatchRewriter, EndMarker, Record, RecordError, RecordIter,
};

use super::keys::KeyOffsets;
use super::transactions::Transactions;
use crate::clock::Now;
use crate::log::PartitionLog;

/// The tombstones and markers that other replicas still need. A replica that misses one must be resynchronized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// Tombstones and markers from this offset on are kept `wait_ms` longer, for replicas that are offline.
    pub from: Offset,
    pub wait_ms: i64,
    /// Tombstones and markers from this offset on are always kept, for a replica that is catching up.
    pub always_from: Offset,
}

impl Hold {
    /// For a partition without other replicas.
    pub const NOTHING: Hold = Hold { from: Offset::MAX, wait_ms: 0, always_from: Offset::MAX };

    /// The hold for `log`. `needed_from` is the first offset that followers which are catching up still need.
    pub fn of(log: &PartitionLog, wait_ms: i64, needed_from: Offset) -> Hold {
        let always_from = if log.copy_of().is_some() { 0 } else { needed_from };
        Hold { from: log.held_from(), wait_ms, always_from }
    }
}

/// What a cleaning pass over a log bases its decisions on.
pub struct Pass<'a> {
    pub keys: &'a KeyOffsets,
    /// The offset up to which `keys` is complete. Nothing is known about keys from here on.
    pub keys_end: Offset,
    /// Earlier passes have cleaned the log below this offset.
    pub cleaned_to: Offset,
    pub now: Now,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
    pub transactions: Transactions,
    pub hold: Hold,
    /// The end of the last batch from which a tombstone or marker was removed, for [`PartitionLog::removed_below`].
    pub removed_below: Option<Offset>,
}

/// What happens to a batch.
#[derive(Debug)]
pub enum Cleaned {
    /// Unchanged.
    Kept,
    Removed,
    /// Replaced by this batch, once its records are compressed.
    Rewritten(BatchRewriter),
}

/// What happens to a record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Stays,
    /// It was aborted, has no key, or its key has a newer record.
    Obsolete,
    /// It is the newest record of its key, but has no value, and its time is over.
    ExpiredTombstone,
}

/// Decides on the records of one batch.
struct RecordRules<'a> {
    keys: &'a KeyOffsets,
    keys_end: Offset,
    is_aborted: bool,
    tombstones_stay: bool,
}

impl RecordRules<'_> {
    fn fate_of(&self, record: &Record<'_>) -> Fate {
        let is_newest_of = |key| {
            record.offset >= self.keys_end
                || self.keys.latest(key).is_none_or(|newest| record.offset >= newest)
        };
        if self.is_aborted || !record.key.is_some_and(is_newest_of) {
            Fate::Obsolete
        } else if record.value.is_none() && !self.tombstones_stay {
            Fate::ExpiredTombstone
        } else {
            Fate::Stays
        }
    }
}

impl Pass<'_> {
    /// Decides on the next batch of the log. `records` are its records, decompressed. With `must_stay` the
    /// batch is kept even if no record is left in it. The module's documentation says which batches need that.
    ///
    /// # Errors
    /// When the records cannot be read. The log must then be left unchanged.
    pub fn clean(
        &mut self,
        header: &BatchHeader,
        records: &[u8],
        must_stay: bool,
    ) -> Result<Cleaned, BatchError> {
        if header.is_control() {
            return self.clean_marker(header, records, must_stay);
        }
        self.transactions.saw_batch(header);
        // This pass has not collected the keys from `keys_end` on, so it leaves those batches to a later pass.
        if header.base_offset >= self.keys_end {
            return Ok(Cleaned::Kept);
        }

        // The delete horizon is the time after which the batch's tombstones may be removed. It counts only if this log's
        // cleaner has seen the batch before (it is below `cleaned_to`). A horizon that was copied from another replica may be
        // too early, because this log may have kept the deleted value for longer.
        let own_horizon = header.delete_horizon_ms().filter(|_| header.base_offset < self.cleaned_to);
        let rules = RecordRules {
            keys: self.keys,
            keys_end: self.keys_end,
            is_aborted: self.transactions.is_aborted(header),
            tombstones_stay: own_horizon.is_none_or(|horizon| !self.is_over(header, horizon)),
        };

        // A first look at the records, since most batches need not be rewritten.
        let mut all_stay = true;
        let mut some_stay = false;
        let mut keeps_tombstone = false;
        for record in in_order(header, records) {
            let record = record?;
            match rules.fate_of(&record) {
                Fate::Stays => {
                    some_stay = true;
                    keeps_tombstone |= record.value.is_none();
                }
                Fate::Obsolete => all_stay = false,
                Fate::ExpiredTombstone => {
                    all_stay = false;
                    self.removed_below = Some(header.next_offset());
                }
            }
        }

        // Tombstones that are seen for the first time get their horizon, which is stored in the batch.
        let new_horizon = (keeps_tombstone && own_horizon.is_none()).then(|| self.new_horizon_ms());
        if !some_stay && !must_stay {
            return Ok(Cleaned::Removed);
        }
        if all_stay && new_horizon.is_none() {
            return Ok(Cleaned::Kept);
        }

        let mut rewriter = BatchRewriter::new(header, new_horizon);
        for (index, record) in (0..).zip(RecordIter::decompressed(header, records)) {
            let record = record?;
            if rules.fate_of(&record) == Fate::Stays {
                rewriter.push(&record).map_err(|error| BatchError::Record { index, error })?;
            }
        }
        Ok(Cleaned::Rewritten(rewriter))
    }

    /// The deadline for a tombstone or marker whose `delete.retention.ms` begins now.
    fn new_horizon_ms(&self) -> i64 {
        self.now.clock_ms.saturating_add(self.delete_retention_ms)
    }

    /// Whether `delete.retention.ms` has passed since a cleaner first saw this tombstone or marker. The batch stores
    /// the deadline that applied then, so lowering the setting does not bring it forward.
    fn is_over(&self, header: &BatchHeader, horizon_ms: i64) -> bool {
        let wait_ms = if header.next_offset() > self.hold.from { self.hold.wait_ms } else { 0 };
        let until_ms = horizon_ms.saturating_add(wait_ms);
        header.next_offset() <= self.hold.always_from
            && self.now.clock_ms >= until_ms
            && self.now.is_over(until_ms, self.delete_retention_ms.saturating_add(wait_ms))
    }

    /// Records that a batch is kept unchanged because it cannot be read.
    pub fn skip(&mut self, header: &BatchHeader) {
        self.transactions.saw_batch(header);
    }

    /// Decides on a control batch, as [`Pass::clean`] does.
    fn clean_marker(
        &mut self,
        header: &BatchHeader,
        records: &[u8],
        must_stay: bool,
    ) -> Result<Cleaned, BatchError> {
        let has_no_records_left = self.transactions.is_empty_at(header);
        if header.base_offset >= self.keys_end {
            return Ok(Cleaned::Kept);
        }
        // An earlier pass has removed the marker, but had to keep its batch.
        if header.record_count == 0 {
            return Ok(if must_stay { Cleaned::Kept } else { Cleaned::Removed });
        }
        if EndMarker::of_decompressed(header, records).is_none() || !has_no_records_left {
            return Ok(Cleaned::Kept);
        }

        // No record of its transaction is left. One pass gives the marker a deadline, and a later one removes it.
        let rewriter = match header.delete_horizon_ms() {
            None => {
                let mut rewriter = BatchRewriter::new(header, Some(self.new_horizon_ms()));
                for (index, record) in (0..).zip(RecordIter::decompressed(header, records)) {
                    rewriter.push(&record?).map_err(|error| BatchError::Record { index, error })?;
                }
                rewriter
            }
            Some(horizon) if !self.is_over(header, horizon) => return Ok(Cleaned::Kept),
            Some(_) => {
                self.transactions.removed_marker(header);
                self.removed_below = Some(header.next_offset());
                if !must_stay {
                    return Ok(Cleaned::Removed);
                }
                BatchRewriter::new(header, None)
            }
        };
        Ok(Cleaned::Rewritten(rewriter))
    }

    /// Adds the keys of a batch to `keys`. Returns false if there is no room for all of them; the batch is
    /// then not part of this pass.
    ///
    /// # Errors
    /// When the records cannot be read.
    pub fn add_keys(
        keys: &mut KeyOffsets,
        transactions: &Transactions,
        header: &BatchHeader,
        records: &[u8],
    ) -> Result<bool, BatchError> {
        if header.is_control() || transactions.is_aborted(header) {
            return Ok(true);
        }
        for record in in_order(header, records) {
            let record = record?;
            if let Some(key) = record.key
                && !keys.put(key, record.offset)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// A batch's records, checked to have ascending offsets. For compressed batches nothing has checked that
/// before.
fn in_order<'a>(
    header: &BatchHeader,
    records: &'a [u8],
) -> impl Iterator<Item = Result<Record<'a>, BatchError>> {
    let base = header.base_offset;
    let last = header.last_offset();
    let mut next = base;
    (0..).zip(RecordIter::decompressed(header, records)).map(move |(index, record)| {
        let record = record?;
        if record.offset < next || record.offset > last {
            let delta = record.offset.saturating_sub(base).clamp(i64::from(i32::MIN), i64::from(i32::MAX));
            return Err(BatchError::Record { index, error: RecordError::OffsetDelta(delta as i32) });
        }
        next = record.offset.saturating_add(1);
        Ok(record)
    })
}
