//! Rebuilds the damaged end of a log from the batches that are left, and with it the state of producers and transactions
//! (ADR 0021).
//!
//! A transaction is *in doubt* if it is open where records are lost, since its marker may be among them. Unless its coordinator
//! knows better, it is aborted. That is done by a marker in the log, so that followers, links and the tier come to the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::{BatchHeader, EndMarker, empty_batch, patch_base};
use serde::{Deserialize, Serialize};

use super::leader_epochs::{EpochStart, LeaderEpochs};
use super::producer_state::{ActiveProducer, ProducerStateMap};
use super::transactions::EndedTransactions;
use super::undo::UndoLog;

/// A producer in one of its epochs.
pub type Transactor = (ProducerId, ProducerEpoch);

/// What a coordinator knows about a producer's transactions in one partition and producer epoch: none was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotAborted {
    Committed,
    /// The last one is still open, and will get its marker.
    Open,
}

/// Records that `read_committed` does not get, because nobody knows that they were committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hidden {
    pub producer_id: ProducerId,
    /// That producer's records among these.
    pub offsets: Range<Offset>,
}

impl fmt::Display for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Hidden { producer_id, offsets } = self;
        write!(
            f,
            "the records of producer {producer_id} at offsets {} to {} are hidden from read_committed: their marker may be \
             lost, and no coordinator knows that they were committed",
            offsets.start,
            offsets.end - 1
        )
    }
}

/// Takes the damaged end in the order of its offsets, and returns the batches to store.
#[derive(Clone, Debug)]
pub struct Rebuild {
    pub(super) producers: ProducerStateMap,
    pub(super) transactions: EndedTransactions,
    pub(super) undo: UndoLog,
    pub(super) epochs: LeaderEpochs,
    /// The end of the log before it was rebuilt.
    pub(super) log_end: Offset,
    /// Transactions that begin before this offset were copied from another cluster. No coordinator here knows them.
    pub(super) own_start: Offset,
    /// Transactions that begin before this offset, the end of the tier, have had their markers.
    pub(super) decided_end: Offset,
    /// Whether markers may take offsets after the end. Not if a link or the tier continues the log.
    pub(super) may_grow: bool,
    pub(super) decisions: Decisions,
}

/// What is decided about the lost records.
#[derive(Clone, Debug, Default)]
pub(super) struct Decisions {
    /// The batches from its start on get this epoch.
    new_epoch: Option<EpochStart>,
    answers: BTreeMap<Transactor, NotAborted>,
    in_doubt: BTreeSet<Transactor>,
    /// The markers for which the lost offsets were too few.
    unplaced: BTreeMap<ProducerId, EndMarker>,
    /// The producers whose decided transaction was open at a hole. Their records after it may belong to the next one.
    past_hole: BTreeSet<ProducerId>,
    hidden: Vec<Hidden>,
    now_ms: i64,
}

impl Rebuild {
    /// Prepares for a log that is not what it was. From `new_epoch` on it belongs to the leader that has accepted the loss, so
    /// other replicas and consumers find by their epochs where it differs (invariant 6).
    pub fn accept_loss(
        &mut self,
        new_epoch: EpochStart,
        answers: BTreeMap<Transactor, NotAborted>,
        now_ms: i64,
    ) {
        self.decisions = Decisions { new_epoch: Some(new_epoch), answers, now_ms, ..Decisions::default() };
    }

    /// The producers about which the coordinators have to be asked, so far.
    pub fn in_doubt(&self) -> &BTreeSet<Transactor> {
        &self.decisions.in_doubt
    }

    pub fn hidden(&self) -> &[Hidden] {
        &self.decisions.hidden
    }

    /// The state of the producers after the batches so far.
    pub fn producers(&self) -> &ProducerStateMap {
        &self.producers
    }

    /// Takes the next batch that is left.
    pub fn batch(&mut self, header: &BatchHeader, batch: Bytes) -> Bytes {
        // An abort without a place of its own takes that of the next marker, and so also hides the next transaction.
        let marker = EndMarker::of(header, &batch);
        let unplaced = marker.and_then(|marker| self.decisions.unplaced.remove(&marker.producer_id));
        if let Some((marker, unplaced)) = marker.zip(unplaced)
            && !unplaced.commit
        {
            return self.add_marker(EndMarker { commit: false, ..marker }, header.base_offset);
        }

        if self.new_epoch_at(header.base_offset).is_some() {
            return self.add_own(batch.to_vec(), header.base_offset);
        }
        self.apply(header, marker);
        batch
    }

    /// Takes offsets whose records are lost.
    pub fn hole(&mut self, offsets: Range<Offset>) -> Vec<Bytes> {
        // The state may be ahead of the batches, and then has the effect of the lost ones.
        let mut free = offsets.start.max(self.producers.end_offset())..offsets.end;
        let markers = if free.is_empty() { Vec::new() } else { self.decide_open_transactions() };
        let mut placed: BTreeMap<Offset, Option<EndMarker>> = BTreeMap::new();
        for marker in markers {
            match free.next() {
                Some(offset) => _ = placed.insert(offset, Some(marker)),
                // At a later place, this commit would include a transaction that is still open.
                None if self.is_still_writing(marker) => {}
                None => _ = self.decisions.unplaced.insert(marker.producer_id, marker),
            }
        }
        let decided: Vec<ProducerId> = self.open_but_decided().map(|producer| producer.id).collect();
        self.decisions.past_hole.extend(decided);

        // An epoch must begin with a batch, and a reader must be able to reach the end of the log.
        placed.entry(offsets.start).or_default();
        placed.entry(offsets.end - 1).or_default();

        let add = |(offset, marker)| match marker {
            Some(marker) => self.add_marker(marker, offset),
            None => self.add_own(empty_batch(offset, LeaderEpoch::default()), offset),
        };
        placed.into_iter().map(add).collect()
    }

    /// Ends the log. With `is_end_unknown`, records after it may be lost.
    pub fn end(&mut self, is_end_unknown: bool) -> Vec<Bytes> {
        self.producers = self.producers.clone().reaching(self.log_end);
        let mut markers =
            if is_end_unknown { self.decide_open_transactions() } else { self.unplaced_markers() };

        // The leader commits what the tier has as committed, if it is still open. That would include the records after the hole.
        for producer in
            self.open_but_decided().filter(|producer| self.decisions.past_hole.contains(&producer.id))
        {
            if markers.iter().all(|marker| marker.producer_id != producer.id) {
                markers.push(marker_of(&producer, false));
            }
        }
        if !self.may_grow {
            return Vec::new();
        }
        markers
            .into_iter()
            .zip(self.log_end..)
            .map(|(marker, offset)| self.add_marker(marker, offset))
            .collect()
    }

    /// The markers that still lack a place. A producer may have begun another transaction since: an abort then ends both, and a
    /// commit is left to the coordinator.
    fn unplaced_markers(&self) -> Vec<EndMarker> {
        let marker_for = |producer: ActiveProducer| {
            let marker = self.decisions.unplaced.get(&producer.id)?;
            let applies = !marker.commit || marker.producer_epoch == producer.epoch;
            applies.then_some(EndMarker { producer_epoch: producer.epoch, ..*marker })
        };
        self.producers.active().filter_map(marker_for).collect()
    }

    /// The producers whose open transaction has had a marker.
    fn open_but_decided(&self) -> impl Iterator<Item = ActiveProducer> {
        self.producers
            .active()
            .filter(|producer| producer.transaction_start.is_some_and(|start| start < self.decided_end))
    }

    /// Whether this is a commit for a producer whose coordinator has a later transaction of the same epoch open.
    fn is_still_writing(&self, marker: EndMarker) -> bool {
        let answer = self.decisions.answers.get(&(marker.producer_id, marker.producer_epoch));
        marker.commit && answer == Some(&NotAborted::Open)
    }

    /// The markers for the transactions that are in doubt here, in the order in which they need their place: the commits of decided
    /// transactions, which can have no other, then the aborts.
    fn decide_open_transactions(&mut self) -> Vec<EndMarker> {
        let mut markers = Vec::new();
        if self.producers.first_undecided().is_none() {
            return Vec::new();
        }

        for producer in self.producers.active() {
            let Some(start) = producer.transaction_start else { continue };
            let mut answer = None;
            if start >= self.own_start {
                self.decisions.in_doubt.insert((producer.id, producer.epoch));
                answer = self.decisions.answers.get(&(producer.id, producer.epoch)).copied();
            }

            // The open transaction includes the records of an earlier one that has not got its abort yet.
            if self.decisions.unplaced.get(&producer.id).is_some_and(|marker| !marker.commit) {
                answer = None;
            }

            // A decided transaction is not the one that its coordinator has open.
            let is_decided = start < self.decided_end && !self.decisions.past_hole.contains(&producer.id);
            if answer != Some(NotAborted::Open) || is_decided {
                let marker = marker_of(&producer, answer.is_some());
                markers.push(((!(is_decided && marker.commit), marker.commit), marker));
            }
        }
        markers.sort_by_key(|(rank, _)| *rank);
        markers.into_iter().map(|(_, marker)| marker).collect()
    }

    fn add_marker(&mut self, marker: EndMarker, offset: Offset) -> Bytes {
        self.decisions.unplaced.remove(&marker.producer_id);
        if !marker.commit
            && let Some(start) = self.producers.transaction_start(marker.producer_id)
        {
            self.decisions.hidden.push(Hidden { producer_id: marker.producer_id, offsets: start..offset });
        }
        self.add_own(marker.batch(self.decisions.now_ms), offset)
    }

    /// Adds a batch that this log has not had in this form.
    fn add_own(&mut self, mut batch: Vec<u8>, offset: Offset) -> Bytes {
        let epoch = self.new_epoch_at(offset).or(self.epochs.latest()).unwrap_or_default();
        let header = patch_base(&mut batch, offset, epoch).and_then(|()| BatchHeader::parse(&batch));
        let header = header.expect("the batch was built or verified just before");
        self.apply(&header, EndMarker::of(&header, &batch));
        batch.into()
    }

    fn new_epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.decisions.new_epoch.filter(|new| offset >= new.start_offset).map(|new| new.epoch)
    }

    fn apply(&mut self, header: &BatchHeader, marker: Option<EndMarker>) {
        if header.base_offset >= self.producers.end_offset() {
            self.epochs.assign(header.leader_epoch, header.base_offset);
        }
        self.undo.record(&self.producers, header);
        if let Some(ended) = self.producers.apply(header, marker.as_ref(), header.max_timestamp) {
            self.transactions.push(ended);
        }
    }
}

fn marker_of(producer: &ActiveProducer, commit: bool) -> EndMarker {
    EndMarker {
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        coordinator_epoch: producer.coordinator_epoch,
        commit,
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;

    const EPOCH: ProducerEpoch = ProducerEpoch(0);

    /// For a log of epoch 0, which belongs to epoch 1 from offset 2 on.
    fn accepted(log_end: Offset) -> Rebuild {
        let mut rebuild = Rebuild {
            producers: ProducerStateMap::new(0, usize::MAX),
            transactions: EndedTransactions::default(),
            undo: UndoLog::default(),
            epochs: LeaderEpochs::default(),
            log_end,
            own_start: 0,
            decided_end: 0,
            may_grow: true,
            decisions: Decisions::default(),
        };
        rebuild.accept_loss(EpochStart { epoch: LeaderEpoch(1), start_offset: 2 }, BTreeMap::new(), 0);
        rebuild
    }

    fn feed(rebuild: &mut Rebuild, mut batch: Vec<u8>, offset: Offset) -> Bytes {
        patch_base(&mut batch, offset, LeaderEpoch(0)).unwrap();
        rebuild.batch(&BatchHeader::parse(&batch).unwrap(), batch.into())
    }

    fn record_of(producer: i64, sequence: i32) -> Vec<u8> {
        let builder = BatchBuilder::new().producer(ProducerId(producer), EPOCH, sequence).transactional();
        builder.record(0, None, None).build()
    }

    fn hidden(rebuild: &Rebuild) -> Vec<(i64, Range<Offset>)> {
        rebuild.hidden().iter().map(|it| (it.producer_id.0, it.offsets.clone())).collect()
    }

    /// Two transactions are open before a hole of one offset.
    fn with_an_unplaced_abort() -> Rebuild {
        let mut rebuild = accepted(5);
        feed(&mut rebuild, record_of(1, 0), 0);
        feed(&mut rebuild, record_of(2, 0), 1);
        assert_eq!(rebuild.hole(2..3).len(), 1);
        feed(&mut rebuild, record_of(2, 1), 3);
        rebuild
    }

    #[test]
    fn an_abort_without_a_place_takes_that_of_the_next_commit() {
        let mut rebuild = with_an_unplaced_abort();
        let commit = EndMarker {
            producer_id: ProducerId(2),
            producer_epoch: EPOCH,
            coordinator_epoch: 0,
            commit: true,
        };
        let stored = feed(&mut rebuild, commit.batch(0), 4);

        let header = BatchHeader::parse(&stored).unwrap();
        assert_eq!(EndMarker::of(&header, &stored), Some(EndMarker { commit: false, ..commit }));
        assert_eq!(header.leader_epoch, LeaderEpoch(1));
        assert!(rebuild.end(false).is_empty());
        assert_eq!(hidden(&rebuild), [(1, 0..2), (2, 1..4)]);
    }

    /// The tier has the records of two transactions. Producer 2 has begun another one after a hole of one offset.
    fn with_decided_transactions(first: Option<NotAborted>) -> (Rebuild, Vec<Bytes>) {
        let mut rebuild = Rebuild { decided_end: 2, ..accepted(4) };
        let answers = [(1, first), (2, Some(NotAborted::Open))];
        rebuild.decisions.answers =
            answers.into_iter().filter_map(|(id, answer)| Some(((ProducerId(id), EPOCH), answer?))).collect();
        feed(&mut rebuild, record_of(1, 0), 0);
        feed(&mut rebuild, record_of(2, 0), 1);
        rebuild.hole(2..3);
        feed(&mut rebuild, record_of(2, 1), 3);
        let at_end = rebuild.end(false);
        (rebuild, at_end)
    }

    #[test]
    fn a_transaction_in_the_tier_does_not_stay_open_with_the_next_one() {
        let (rebuild, _) = with_decided_transactions(None);
        assert_eq!(rebuild.producers().transaction_start(ProducerId(2)), Some(3));
        assert_eq!(hidden(&rebuild), [(1, 0..4)]);

        let (rebuild, at_end) = with_decided_transactions(Some(NotAborted::Open));
        assert_eq!((at_end.len(), rebuild.producers().first_undecided()), (1, None));
        assert_eq!(hidden(&rebuild), [(2, 1..4)]);
    }

    #[test]
    fn without_a_next_marker_it_follows_the_log() {
        let mut rebuild = with_an_unplaced_abort();
        feed(&mut rebuild, BatchBuilder::new().record(0, None, None).build(), 4);
        assert_eq!(rebuild.end(false).len(), 1);
        assert_eq!(hidden(&rebuild), [(1, 0..2), (2, 1..5)]);
        assert_eq!((rebuild.producers().first_undecided(), rebuild.producers().end_offset()), (None, 6));
    }
}
