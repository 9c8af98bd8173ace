//! The state of each producer that writes to a partition (KIP-98), as Kafka's `ProducerStateManager`.
//!
//! An idempotent producer numbers its records. The last batches of each producer are kept, so that a retried batch is
//! recognised and acknowledged with the original offsets; a batch with any other sequence than the next one is
//! rejected. The records of a transactional producer are undecided from the first one of a transaction to the marker
//! that ends it.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use chronik_base_protocol::ids::{Offset, ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::{BatchHeader, EndMarker, FirstSequence, Verified};
use kafka_protocol::error::ResponseError;
use rpds::RedBlackTreeMapSync;
use thiserror::Error;

use super::transactions::{AbortedTransaction, Ended, EndedTransactions};
use super::writers::NO_COORDINATOR;
use crate::clock::Now;
use crate::simulated_bug;

/// A Java producer has at most this many batches in flight, so that many are recognised when they are retried.
pub(super) const BATCHES_KEPT: usize = 5;
/// The epoch of a producer that has written nothing.
const NO_EPOCH: ProducerEpoch = ProducerEpoch(-1);

/// The result of checking a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checked {
    Accept,
    /// It is in the log already, or is being written.
    Duplicate {
        base_offset: Offset,
        last_offset: Offset,
        append_time_ms: i64,
        crc: KnownCrc,
    },
}

/// Why a producer's batch, or a marker of its transaction, is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ProducerError {
    /// A newer incarnation of the producer has written.
    #[error(
        "stale producer epoch: the batch of producer {id} has epoch {epoch}, but the current one is {current}"
    )]
    StaleEpoch { id: ProducerId, epoch: ProducerEpoch, current: ProducerEpoch },
    /// A batch before this one is missing, or this one is older than the batches that are kept.
    #[error("out of order sequence number: producer {id} sent sequence {sequence}, expected {expected}")]
    OutOfOrder { id: ProducerId, sequence: i32, expected: i32 },
    /// The batch has the sequence of an earlier batch, but is not a retry of it.
    #[error(
        "producer id {id} is in use by two producers; restart the one that has moved from another cluster"
    )]
    SharedId { id: ProducerId },
    /// The batch has the sequence of an earlier batch that is deleted or compacted, and two producers may share the id.
    #[error(
        "producer id {id} may be in use by two producers, and the earlier batch with this sequence is deleted or \
         compacted; this batch is not stored, unless it is a retry of that one. If this repeats, restart the producer"
    )]
    UnverifiedRetry { id: ProducerId },
    /// The transaction was not verified with its coordinator, or has ended since.
    #[error("the batch of producer {id} belongs to no ongoing transaction")]
    NotInTransaction { id: ProducerId },
    /// A producer in a transaction sends only transactional batches.
    #[error("producer {id} has an ongoing transaction, but its batch is not transactional")]
    InTransaction { id: ProducerId },
    /// A newer coordinator has ended a transaction of this producer.
    #[error(
        "stale coordinator epoch: the transaction marker of producer {id} has coordinator epoch {epoch}, but the \
         current one is {current}"
    )]
    CoordinatorFenced { id: ProducerId, epoch: i32, current: i32 },
}

impl ProducerError {
    pub fn response_error(&self) -> ResponseError {
        match self {
            ProducerError::StaleEpoch { .. } => ResponseError::InvalidProducerEpoch,
            ProducerError::OutOfOrder { .. } | ProducerError::SharedId { .. } => {
                ResponseError::OutOfOrderSequenceNumber
            }
            // After an error about the sequence, clients would send the batch again with a new epoch.
            ProducerError::UnverifiedRetry { .. } => ResponseError::UnknownServerError,
            ProducerError::NotInTransaction { .. } | ProducerError::InTransaction { .. } => {
                ResponseError::InvalidTxnState
            }
            ProducerError::CoordinatorFenced { .. } => ResponseError::TransactionCoordinatorFenced,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    pub base_sequence: i32,
    pub last_sequence: i32,
    pub base_offset: Offset,
    pub last_offset: Offset,
    /// The stored batch's latest timestamp, which Kafka returns for a duplicate.
    pub append_time_ms: i64,
    pub crc: KnownCrc,
}

/// The checksum of a batch. The leader knows that of the batch as sent, followers that of the batch as stored, and
/// older snapshots have none. So it is ignored when states are compared.
#[derive(Clone, Copy, Debug, Default, Eq)]
pub struct KnownCrc(pub Option<u32>);

impl PartialEq for KnownCrc {
    fn eq(&self, _: &KnownCrc) -> bool {
        true
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Producer {
    pub epoch: ProducerEpoch,
    pub last_append_ms: i64,
    /// Newest last; all of the current `epoch`. Empty if that epoch began with a marker.
    pub batches: VecDeque<Batch>,
    /// The first offset of the ongoing transaction.
    pub ongoing: Option<Offset>,
    /// The offset of the last marker (-1 for none), and the epoch of the coordinator that has written it.
    pub marker_offset: Offset,
    pub coordinator_epoch: i32,
}

/// A producer as the admin API reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// -1 if no batch is known.
    pub last_sequence: i32,
    /// The latest timestamp of its last batch or, if that was later, of its last marker, ms since 1970.
    pub last_timestamp_ms: i64,
    /// -1 if no marker is known.
    pub coordinator_epoch: i32,
    pub transaction_start: Option<Offset>,
}

impl Producer {
    pub fn new(epoch: ProducerEpoch, now_ms: i64) -> Producer {
        Producer {
            epoch,
            last_append_ms: now_ms,
            batches: VecDeque::new(),
            ongoing: None,
            marker_offset: -1,
            coordinator_epoch: -1,
        }
    }

    fn renew(&mut self, epoch: ProducerEpoch) {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.batches.clear();
        }
    }

    /// For reports only; expiration uses the time of the last append.
    fn last_timestamp_ms(&self) -> i64 {
        let batch = self.batches.back().filter(|batch| batch.last_offset > self.marker_offset);
        batch.map_or(self.last_append_ms, |batch| batch.append_time_ms)
    }

    /// The newest offset that this producer has written: of its last batch or, without one, of the marker.
    fn last_offset(&self) -> Offset {
        self.batches.back().map_or(self.marker_offset, |batch| batch.last_offset)
    }
}

/// The producers of one partition, up to [`ProducerStateMap::end_offset`].
///
/// [`check`](Self::check) decides whether a batch is accepted, [`apply`](Self::apply) records what was appended; during
/// recovery and on followers, only the latter is used. Memory is bounded: with more than `max_producers`, the producers
/// that have been idle for longest are removed as if they had expired; their next batch is accepted with any sequence.
/// Producers in a transaction are kept: the coordinators limit their number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerStateMap {
    /// A persistent tree, so that a clone is free, and later changes cost memory only for what differs.
    pub(super) producers: RedBlackTreeMapSync<ProducerId, Producer>,
    /// The producers of ongoing transactions, by first offset.
    ongoing: BTreeMap<Offset, ProducerId>,
    pub(super) end_offset: Offset,
    max_producers: usize,
}

impl ProducerStateMap {
    /// A state without any knowledge of the log below `end_offset`. At least one producer is kept.
    pub fn new(end_offset: Offset, max_producers: usize) -> ProducerStateMap {
        ProducerStateMap {
            producers: RedBlackTreeMapSync::new_sync(),
            ongoing: BTreeMap::new(),
            end_offset,
            max_producers: max_producers.max(1),
        }
    }

    /// Adds the producers of a snapshot.
    pub(super) fn with(
        mut self,
        producers: impl IntoIterator<Item = (ProducerId, Producer)>,
    ) -> ProducerStateMap {
        for (id, producer) in producers {
            self.producers.insert_mut(id, producer);
        }
        self.index_ongoing();
        let limit = self.max_producers;
        self.with_limit(limit)
    }

    pub fn with_limit(mut self, max_producers: usize) -> ProducerStateMap {
        self.max_producers = max_producers.max(1);
        self.apply_limit();
        self
    }

    pub fn limit(&self) -> usize {
        self.max_producers
    }

    /// The producers that are new or differ since `base`, and the ids of those that are gone.
    pub fn changes_since(&self, base: &ProducerStateMap) -> (ProducerStateMap, Vec<ProducerId>) {
        let changes = self.begin_at(self.end_offset);
        if self.producers.ptr_eq(&base.producers) {
            return (changes, Vec::new());
        }

        // Both maps are sorted by id, so they are compared in one pass.
        let mut changed = Vec::new();
        let mut gone = Vec::new();
        let mut old = base.producers.iter().peekable();
        for (id, producer) in &self.producers {
            gone.extend(std::iter::from_fn(|| old.next_if(|(other, _)| *other < id)).map(|(id, _)| *id));
            // Most entries are shared.
            let is_same = |(_, before): (_, &Producer)| std::ptr::eq(before, producer) || before == producer;
            if !old.next_if(|(other, _)| *other == id).is_some_and(is_same) {
                changed.push((*id, producer.clone()));
            }
        }
        gone.extend(old.map(|(id, _)| *id));
        (changes.with(changed), gone)
    }

    /// The reverse of [`ProducerStateMap::changes_since`].
    pub fn with_changes(mut self, changes: &ProducerStateMap, gone: &[ProducerId]) -> ProducerStateMap {
        for id in gone {
            self.producers.remove_mut(id);
        }
        self.end_offset = changes.end_offset;
        self.with(changes.producers.iter().map(|(id, producer)| (*id, producer.clone())))
    }

    fn ids_where(&self, holds: impl Fn(&ProducerId, &Producer) -> bool) -> Vec<ProducerId> {
        self.producers.iter().filter(|(id, producer)| holds(id, producer)).map(|(id, _)| *id).collect()
    }

    /// Removes the producers that match, and returns their number.
    fn remove_where(&mut self, holds: impl Fn(&ProducerId, &Producer) -> bool) -> usize {
        self.ids_where(holds).iter().filter(|id| self.producers.remove_mut(id)).count()
    }

    fn get_or_insert(&mut self, id: ProducerId, new: impl FnOnce() -> Producer) -> Option<&mut Producer> {
        if !self.producers.contains_key(&id) {
            self.producers.insert_mut(id, new());
        }
        self.producers.get_mut(&id)
    }

    /// All batches below this offset have been applied.
    pub fn end_offset(&self) -> Offset {
        self.end_offset
    }

    /// The last offset of every producer's newest batch or, without one, of its marker.
    pub fn last_offsets(&self) -> impl Iterator<Item = (ProducerId, Offset)> {
        self.producers.iter().map(|(id, producer)| (*id, producer.last_offset()))
    }

    pub fn active(&self) -> impl Iterator<Item = ActiveProducer> {
        self.producers.iter().map(|(id, producer)| ActiveProducer {
            id: *id,
            epoch: producer.epoch,
            last_sequence: producer.batches.back().map_or(-1, |batch| batch.last_sequence),
            last_timestamp_ms: producer.last_timestamp_ms(),
            coordinator_epoch: producer.coordinator_epoch,
            transaction_start: producer.ongoing,
        })
    }

    /// Number of producers known.
    pub fn len(&self) -> usize {
        self.producers.size()
    }

    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// The first offset of the earliest ongoing transaction: everything from here on is undecided.
    pub fn first_undecided(&self) -> Option<Offset> {
        self.ongoing.first_key_value().map(|(offset, _)| *offset)
    }

    /// Whether a transaction of this producer is ongoing, in this epoch.
    pub fn has_ongoing(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.producers.get(&id).is_some_and(|known| known.ongoing.is_some() && known.epoch == epoch)
    }

    /// The first offset of a producer's ongoing transaction.
    pub(super) fn transaction_start(&self, id: ProducerId) -> Option<Offset> {
        self.producers.get(&id)?.ongoing
    }

    /// The offset of a producer's last marker; -1 for none.
    pub fn marker_offset(&self, id: ProducerId) -> Offset {
        self.producers.get(&id).map_or(-1, |known| known.marker_offset)
    }

    /// Checks a batch whose header has been validated. `marker` is the content of a control batch.
    ///
    /// An unknown producer may start with any sequence, as since Kafka 2.5 (KIP-360): its earlier batches may have
    /// been deleted, and produce requests no longer return UNKNOWN_PRODUCER_ID. The exception are transactions that
    /// have an epoch each (KIP-890): they always start with sequence 0.
    ///
    /// # Errors
    /// See [`ProducerError`].
    pub fn check(
        &self,
        header: &BatchHeader,
        marker: Option<&EndMarker>,
        verified: Verified,
    ) -> Result<Checked, ProducerError> {
        self.check_since(0, header, marker, verified)
    }

    /// Whether a producer has written from `start` on, so that the sequences of its batches are checked.
    pub(super) fn knows_since(&self, start: Offset, id: ProducerId) -> bool {
        self.producers.get(&id).and_then(|known| known.since(start)).is_some()
    }

    /// Like [`ProducerStateMap::check`], without regard to the batches below `start`, which are from another cluster.
    pub(super) fn check_since(
        &self,
        start: Offset,
        header: &BatchHeader,
        marker: Option<&EndMarker>,
        verified: Verified,
    ) -> Result<Checked, ProducerError> {
        let BatchHeader { producer_id: id, producer_epoch: epoch, base_sequence: sequence, .. } = *header;
        if !header.has_producer() {
            return Ok(Checked::Accept);
        }
        let known = self.producers.get(&id).and_then(|known| known.since(start));
        let known = known.as_deref();

        // A retry gets the response of the original, even if the checks below would reject it by now.
        let has_sequence = sequence >= 0;
        if has_sequence && let Some(original) = known.and_then(|known| known.duplicate_of(header)) {
            return Ok(Checked::Duplicate {
                base_offset: original.base_offset,
                last_offset: original.last_offset,
                append_time_ms: original.append_time_ms,
                crc: original.crc,
            });
        }

        if let Some(known) = known
            && epoch < known.epoch
        {
            return Err(ProducerError::StaleEpoch { id, epoch, current: known.epoch });
        }

        // A transaction that its coordinator does not know of would never be ended.
        if header.is_transactional() && marker.is_none() && !self.has_ongoing(id, epoch) {
            self.check_verified(id, known.is_some(), sequence, verified)?;
        }

        match (known, marker) {
            // An unknown producer counts as having `NO_EPOCH` (-1). So a batch with that epoch is accepted, and only a lower
            // epoch is stale.
            (None, _) if epoch < NO_EPOCH => {
                return Err(ProducerError::StaleEpoch { id, epoch, current: NO_EPOCH });
            }
            (None, _) => {}
            (Some(known), Some(marker)) => known.check_marker(id, marker)?,
            (Some(known), None) => known.check_next_batch(header)?,
        }
        Ok(Checked::Accept)
    }

    /// Checks a batch that would start a transaction in this partition.
    fn check_verified(
        &self,
        id: ProducerId,
        is_known: bool,
        sequence: i32,
        verified: Verified,
    ) -> Result<(), ProducerError> {
        simulated_bug!(ZombieAccepted => return Ok(()));
        match verified {
            Verified::Own => Ok(()),
            Verified::Since { marker_offset, first_sequence } if marker_offset == self.marker_offset(id) => {
                if first_sequence == FirstSequence::Zero && sequence != 0 && !is_known {
                    return Err(ProducerError::OutOfOrder { id, sequence, expected: 0 });
                }
                Ok(())
            }
            Verified::Not | Verified::Since { .. } => Err(ProducerError::NotInTransaction { id }),
        }
    }

    /// Applies a stored batch; `marker` is the content of a control batch. Batches below `end_offset` are ignored, so
    /// that a log can be replayed over a newer snapshot. Returns the transaction that the batch has ended.
    pub fn apply(&mut self, stored: &BatchHeader, marker: Option<&EndMarker>, now_ms: i64) -> Option<Ended> {
        if stored.base_offset < self.end_offset {
            return None;
        }
        self.end_offset = stored.next_offset();
        // A control batch that a cleaner has emptied has no effect.
        if !stored.has_producer() || (stored.is_control() && marker.is_none()) {
            return None;
        }

        let id = stored.producer_id;
        // `get_or_insert` always returns `Some`: the `?` never skips a batch.
        let producer = self.get_or_insert(id, || Producer::new(stored.producer_epoch, now_ms))?;
        let epoch_before = producer.epoch;
        producer.renew(stored.producer_epoch);
        producer.last_append_ms = now_ms;

        let Some(marker) = marker else {
            producer.remember(stored);
            // The first transactional batch after a marker begins a transaction.
            if stored.is_transactional() && producer.ongoing.is_none() {
                producer.ongoing = Some(stored.base_offset);
                self.ongoing.insert(stored.base_offset, id);
            }
            self.apply_limit();
            return None;
        };

        producer.marker_offset = stored.base_offset;
        producer.coordinator_epoch = marker.coordinator_epoch;
        let ongoing = producer.ongoing.take();
        self.apply_limit();

        // A marker ends nothing if its transaction has written no records here, or if it is repeated.
        let first_offset = ongoing?;
        self.ongoing.remove(&first_offset);
        // Despite its name, this type also describes a committed transaction: `Ended::commit` says which it is.
        let transaction = AbortedTransaction {
            producer_id: id,
            first_offset,
            last_offset: stored.base_offset,
            last_stable_offset: self.first_undecided().unwrap_or(stored.next_offset()),
        };
        Some(Ended { transaction, producer_epoch: epoch_before, commit: marker.commit })
    }

    /// The same state for a log that ends at `end` or later, without producer batches in between.
    pub fn reaching(mut self, end: Offset) -> ProducerStateMap {
        self.end_offset = self.end_offset.max(end);
        self
    }

    /// A state without any knowledge of the log below `offset`, with the same limit.
    pub(super) fn begin_at(&self, offset: Offset) -> ProducerStateMap {
        ProducerStateMap::new(offset, self.max_producers)
    }

    /// The state without the batches that begin at `end` or later. A batch that contains `end` stays: a log may start
    /// there (DeleteRecords), and its batch is never applied to this state again. Only the last five batches of a
    /// producer are known: if all of them are cut, the producer is removed as if it had expired, unless an
    /// [`UndoLog`](super::UndoLog) has restored earlier ones. Transactions that began before `end` and ended at
    /// `end` or later are ongoing again.
    pub fn truncated(mut self, end: Offset, ended: &EndedTransactions) -> ProducerStateMap {
        let is_cut = |producer: &Producer| {
            producer.last_offset().max(producer.marker_offset) >= end || producer.ongoing >= Some(end)
        };
        for id in self.ids_where(|_, producer| is_cut(producer)) {
            let Some(producer) = self.producers.get_mut(&id) else { continue };
            producer.batches.retain(|batch| batch.base_offset < end);
            producer.ongoing = producer.ongoing.filter(|first| *first < end);
            if producer.marker_offset >= end {
                producer.marker_offset = -1;
            }
        }

        for ended in ended.since(end) {
            let AbortedTransaction { producer_id, first_offset, .. } = ended.transaction;
            if first_offset < end {
                let known = self.get_or_insert(producer_id, || Producer::new(ended.producer_epoch, 0));
                let Some(producer) = known else { continue };
                producer.renew(ended.producer_epoch);
                producer.ongoing = Some(first_offset);
            }
        }

        self.remove_where(|_, p| p.batches.is_empty() && p.ongoing.is_none() && p.marker_offset < 0);
        self.index_ongoing();
        self.end_offset = self.end_offset.min(end);
        self
    }

    /// Makes these aborted transactions ongoing again, for a state from before their markers.
    pub(super) fn reopened(mut self, aborted: &[AbortedTransaction]) -> ProducerStateMap {
        for transaction in aborted {
            // The marker brings the epoch.
            if let Some(producer) =
                self.get_or_insert(transaction.producer_id, || Producer::new(ProducerEpoch(0), 0))
            {
                producer.ongoing = Some(transaction.first_offset);
            }
        }
        self.index_ongoing();
        self
    }

    /// Opens a transaction for each producer whose next marker is known only in a `later` state, because a log does not
    /// remember where committed transactions began. Only for a log that writes these markers before any other batch. A
    /// marker without a transaction has no effect.
    pub fn awaiting_markers(mut self, later: &ProducerStateMap) -> ProducerStateMap {
        let end = self.end_offset;
        for (id, known) in later.producers.iter().filter(|(_, known)| known.marker_offset >= end) {
            if let Some(producer) =
                self.get_or_insert(*id, || Producer::new(known.epoch, known.last_append_ms))
            {
                producer.ongoing.get_or_insert(end - 1);
            }
        }
        self.index_ongoing();
        self
    }

    /// Removes producers that have not written for `expiration_ms` (`producer.id.expiration.ms`), except those in a
    /// transaction. Returns their number.
    pub fn expire(&mut self, now: impl Into<Now>, expiration_ms: i64) -> usize {
        let now = now.into();
        self.remove_where(|_, producer| {
            producer.ongoing.is_none() && now.age_ms(producer.last_append_ms) >= expiration_ms
        })
    }

    /// Removes the producers that a `later` state of the same log has forgotten, except those in a transaction. That
    /// takes a search, so it is done only when this state is the larger one.
    pub fn forget_all_but(&mut self, later: &ProducerStateMap) {
        if self.len() > later.len() {
            self.remove_where(|id, producer| producer.ongoing.is_none() && !later.producers.contains_key(id));
        }
    }

    /// Removes an eighth more than necessary, so that not every new producer needs a search.
    fn apply_limit(&mut self) {
        if self.len() > self.max_producers {
            self.keep_most_recent(self.max_producers - self.max_producers / 8);
        }
    }

    /// Removes all but `count` producers, except those in a transaction, and returns their number. The order follows
    /// offsets, since clocks may go backwards.
    pub fn keep_most_recent(&mut self, count: usize) -> usize {
        let Some(surplus) = self.len().checked_sub(count).filter(|surplus| *surplus > 0) else { return 0 };
        let idle = self.producers.iter().filter(|(_, producer)| producer.ongoing.is_none());
        let mut by_age: Vec<_> = idle.map(|(id, producer)| (producer.last_offset(), *id)).collect();
        by_age.sort_unstable();
        by_age.into_iter().take(surplus).filter(|(_, id)| self.producers.remove_mut(id)).count()
    }

    fn index_ongoing(&mut self) {
        let ongoing = self.producers.iter().filter_map(|(id, producer)| Some((producer.ongoing?, *id)));
        self.ongoing = ongoing.collect();
    }
}

impl Producer {
    /// The producer's state according to its batches from `start` on; `None` if it has none there.
    fn since(&self, start: Offset) -> Option<Cow<'_, Producer>> {
        let has_marker = self.marker_offset >= start && self.coordinator_epoch != NO_COORDINATOR;
        let is_own = |batch: &Batch| batch.base_offset >= start;
        if start == 0
            || self.batches.front().is_some_and(is_own)
                && (has_marker || self.coordinator_epoch == NO_COORDINATOR)
        {
            return Some(Cow::Borrowed(self));
        }
        let batches: VecDeque<Batch> = self.batches.iter().copied().filter(is_own).collect();
        let coordinator_epoch = if has_marker { self.coordinator_epoch } else { NO_COORDINATOR };
        (has_marker || !batches.is_empty()).then_some(Cow::Owned(Producer {
            batches,
            coordinator_epoch,
            ..*self
        }))
    }

    /// Rejects the marker of a coordinator that another one has replaced.
    fn check_marker(&self, id: ProducerId, marker: &EndMarker) -> Result<(), ProducerError> {
        if marker.coordinator_epoch < self.coordinator_epoch {
            return Err(ProducerError::CoordinatorFenced {
                id,
                epoch: marker.coordinator_epoch,
                current: self.coordinator_epoch,
            });
        }
        Ok(())
    }

    /// Checks that a batch of records continues this producer's sequence, and its transaction if it has one.
    fn check_next_batch(&self, header: &BatchHeader) -> Result<(), ProducerError> {
        let BatchHeader { producer_id: id, base_sequence: sequence, .. } = *header;
        // Each epoch begins with sequence 0.
        let expected = match self.batches.back() {
            Some(last) if header.producer_epoch == self.epoch => next_sequence(last.last_sequence),
            _ => 0,
        };
        if sequence >= 0 && sequence != expected {
            return Err(ProducerError::OutOfOrder { id, sequence, expected });
        }

        if self.ongoing.is_some() && !header.is_transactional() {
            return Err(ProducerError::InTransaction { id });
        }
        Ok(())
    }

    /// Keeps what is needed to recognise a retry of this batch.
    fn remember(&mut self, stored: &BatchHeader) {
        if self.batches.len() == BATCHES_KEPT {
            self.batches.pop_front();
        }
        // Otherwise the queue would grow to eight batches.
        self.batches.reserve_exact(1);
        self.batches.push_back(Batch {
            base_sequence: stored.base_sequence,
            last_sequence: stored.last_sequence(),
            base_offset: stored.base_offset,
            last_offset: stored.last_offset(),
            append_time_ms: stored.max_timestamp,
            crc: KnownCrc(stored.is_unchanged().then_some(stored.crc)),
        });
    }

    fn duplicate_of(&self, header: &BatchHeader) -> Option<&Batch> {
        self.batches.iter().find(|batch| {
            header.producer_epoch == self.epoch
                && batch.base_sequence == header.base_sequence
                && batch.last_sequence == header.last_sequence()
        })
    }
}

/// Sequences wrap from `i32::MAX` to 0.
fn next_sequence(last: i32) -> i32 {
    last.checked_add(1).unwrap_or(0)
}
