//! What a cleaning pass knows of transactions, like Kafka's `CleanedTransactionMetadata`: which records were
//! aborted, and which transactions have no records left besides the marker.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{Offset, ProducerId};
use chronik_base_protocol::record_batch::BatchHeader;

use crate::log::AbortedTransaction;

/// Expects batches in offset order, from the start of the log.
#[derive(Clone, Debug, Default)]
pub struct Transactions {
    /// Offset of the abort marker, by producer and first offset of the transaction.
    aborted: BTreeMap<(ProducerId, Offset), Offset>,
    /// Producers with records in their current transaction.
    with_records: BTreeSet<ProducerId>,
    /// Offsets of removed markers.
    removed: Vec<Offset>,
}

impl Transactions {
    /// `aborted` must contain every aborted transaction that overlaps the log to clean.
    pub fn new(aborted: impl IntoIterator<Item = AbortedTransaction>) -> Transactions {
        let aborted = aborted.into_iter().map(|t| ((t.producer_id, t.first_offset), t.last_offset));
        Transactions { aborted: aborted.collect(), ..Transactions::default() }
    }

    /// Whether a batch of records belongs to an aborted transaction.
    pub fn is_aborted(&self, header: &BatchHeader) -> bool {
        let id = header.producer_id;
        let mut began = self.aborted.range((id, Offset::MIN)..=(id, header.base_offset));
        header.is_transactional() && began.next_back().is_some_and(|(_, marker)| header.base_offset < *marker)
    }

    /// The offsets of markers removed since the last call, ascending.
    pub fn take_removed_markers(&mut self) -> Vec<Offset> {
        std::mem::take(&mut self.removed)
    }

    pub(super) fn saw_batch(&mut self, header: &BatchHeader) {
        if header.is_transactional() && !header.is_control() {
            self.with_records.insert(header.producer_id);
        }
    }

    /// Whether no records are left of the transaction that this marker ends.
    pub(super) fn is_empty_at(&mut self, marker: &BatchHeader) -> bool {
        !self.with_records.remove(&marker.producer_id)
    }

    pub(super) fn removed_marker(&mut self, marker: &BatchHeader) {
        self.removed.push(marker.base_offset);
    }
}
