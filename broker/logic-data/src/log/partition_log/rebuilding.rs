//! What a log does about lost records: it takes over the state of its [rebuilt](Rebuild) end, and finds the transactions that
//! lack their markers.

use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_base_protocol::record_batch::{BatchHeader, BatchSummary, EndMarker, Verified};

use super::PartitionLog;
use crate::log::loss::{Damage, Loss};
use crate::log::producer_state::ProducerStateMap;
use crate::log::rebuild::{Decisions, Rebuild};
use crate::log::tail::Tail;
use crate::log::writers::Writers;
use crate::simulated_bug;

impl PartitionLog {
    /// What the log lacks, until it is rebuilt or replaced.
    pub fn loss(&self) -> Option<&Loss> {
        match &self.damage {
            Damage::Found(loss) => Some(loss),
            Damage::None | Damage::Rebuilt => None,
        }
    }

    pub fn set_loss(&mut self, loss: Loss) {
        self.damage = Damage::Found(Box::new(loss));
    }

    /// Whether it was rebuilt, and no durable checkpoint says so yet.
    pub fn is_rebuilt(&self) -> bool {
        matches!(self.damage, Damage::Rebuilt)
    }

    pub(in crate::log) fn rebuild_checkpointed(&mut self) {
        self.damage = Damage::None;
    }

    /// The open transactions of this cluster's producers that began before a leader epoch: the marker that would abort each, and
    /// its first offset.
    pub fn transactions_from_before(&self, epoch: LeaderEpoch) -> Vec<(EndMarker, Offset)> {
        let with_start = |abort: EndMarker| {
            let start = self.producers.transaction_start(abort.producer_id)?;
            let is_own = self.writers != Writers::Link && start >= self.own_start();
            (is_own && self.leader_epochs.epoch_for(start) < Some(epoch)).then_some((abort, start))
        };
        self.abort_markers(Offset::MAX).into_iter().filter_map(with_start).collect()
    }

    /// The marker for a transaction that is still open, although this batch begins one in a later epoch of its producer. A
    /// coordinator allows that only if it has lost the earlier one, which the next commit would otherwise include.
    pub fn abort_before(&self, batch: &BatchSummary) -> Option<EndMarker> {
        let BatchHeader { producer_id, producer_epoch, .. } = batch.header;
        let begins_transaction =
            matches!(batch.verified, Verified::Since { .. }) && batch.header.is_transactional();
        let start = begins_transaction.then(|| self.producers.transaction_start(producer_id)).flatten()?;
        let is_abandoned =
            |abort: &EndMarker| abort.producer_id == producer_id && abort.producer_epoch < producer_epoch;
        let abort = self.abort_markers(start + 1).into_iter().find(is_abandoned)?;
        self.check_append(batch).is_ok().then_some(abort)
    }

    /// Begins to rebuild what follows this state of the producers. The log does not change.
    pub fn begin_rebuild(&self, producers: ProducerStateMap) -> Rebuild {
        let start = producers.end_offset();
        let mut transactions = self.transactions.clone();
        transactions.end_at(start);
        let mut epochs = self.leader_epochs.clone();
        epochs.truncate_from_end(start);

        let is_copy = self.writers == Writers::Link;
        Rebuild {
            producers,
            transactions,
            undo: self.undo.below(start),
            epochs,
            log_end: self.log_end,
            own_start: if is_copy { Offset::MAX } else { self.own_start() },
            decided_end: self.tier.as_ref().map_or(0, |tier| tier.end()),
            may_grow: !is_copy && self.tier.as_ref().is_none_or(|tier| tier.used_end() <= self.log_end),
            decisions: Decisions::default(),
        }
    }

    /// Continues with a rebuild that has [ended](Rebuild::end), and whose batches are in synced segments.
    pub fn finish_rebuild(&mut self, rebuilt: Rebuild) {
        let Rebuild { mut producers, mut transactions, undo, epochs, .. } = rebuilt;
        let end = producers.end_offset();
        simulated_bug!(StateNotRebuilt => {
            producers = self.producers.clone().reaching(end);
            transactions = self.transactions.clone();
        });

        self.log_end = end;
        self.segment_end = end;
        self.tail = Tail::new(end);
        self.producers = producers;
        self.transactions = transactions;
        self.undo = undo;
        self.leader_epochs = epochs;
        if let Some(epoch) = self.leading() {
            self.leader_epochs.assign(epoch, end);
        }

        self.damage = Damage::Rebuilt;
        self.incomplete = false;
        self.withdrawn_in = None;
        self.transactions.start_at(self.log_start);
        self.advance_high_watermark();
    }
}
