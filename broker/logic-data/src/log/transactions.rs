//! Ended transactions in a partition: the aborted ones, whose records `read_committed` consumers must skip (KIP-98),
//! as in Kafka's `TransactionIndex`, and those whose markers are not committed yet.

use std::collections::VecDeque;

use crate::queues::shrink_if_sparse;
use chronik_base_protocol::ids::{Offset, ProducerEpoch, ProducerId};
use serde::{Deserialize, Serialize};

/// A transaction whose records consumers skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedTransaction {
    pub producer_id: ProducerId,
    /// The offset of its first record.
    pub first_offset: Offset,
    /// The offset of its marker.
    pub last_offset: Offset,
    /// The last stable offset when the marker was written.
    pub last_stable_offset: Offset,
}

impl AbortedTransaction {
    /// Whether the batch has records of this transaction.
    pub fn contains(&self, batch: &chronik_base_protocol::record_batch::BatchHeader) -> bool {
        batch.is_transactional()
            && self.producer_id == batch.producer_id
            && (self.first_offset..self.last_offset).contains(&batch.base_offset)
    }
}

/// A transaction that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    pub transaction: AbortedTransaction,
    /// The producer epoch before the marker, which may have increased it.
    pub producer_epoch: ProducerEpoch,
    pub commit: bool,
}

/// See the module's documentation. Ordered by marker offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndedTransactions {
    aborted: VecDeque<AbortedTransaction>,
    /// Committed and aborted transactions whose marker may still be truncated, or is not committed yet.
    recent: VecDeque<Ended>,
    removals: u64,
}

impl EndedTransactions {
    /// Creates it from a checkpoint. Entries that are out of order are damaged, and skipped.
    pub fn of(aborted: impl IntoIterator<Item = AbortedTransaction>) -> EndedTransactions {
        let mut all = EndedTransactions::default();
        for transaction in aborted {
            let behind = all.aborted.back().is_none_or(|last| last.last_offset < transaction.last_offset);
            if behind && transaction.first_offset < transaction.last_offset {
                all.aborted.push_back(transaction);
            }
        }
        all
    }

    /// Adds the transactions of a checkpoint whose markers were not committed yet.
    pub fn with_uncommitted(mut self, ended: impl IntoIterator<Item = Ended>) -> EndedTransactions {
        self.recent.extend(ended);
        self
    }

    /// All transactions whose marker is from `high_watermark` on and below `end`.
    pub fn uncommitted_below(&self, high_watermark: Offset, end: Offset) -> impl Iterator<Item = Ended> {
        let markers = high_watermark..end;
        self.recent.iter().filter(move |ended| markers.contains(&ended.transaction.last_offset)).copied()
    }

    /// All aborted transactions whose marker is below `end`.
    pub fn aborted_below(&self, end: Offset) -> impl Iterator<Item = AbortedTransaction> {
        self.aborted.iter().take_while(move |t| t.last_offset < end).copied()
    }

    /// The aborted transactions with records between `from` and `to`, which readers of that range must skip.
    pub fn aborted_between(&self, from: Offset, to: Offset) -> Vec<AbortedTransaction> {
        let at = self.aborted.partition_point(|t| t.last_offset < from);
        let mut found = Vec::new();
        for transaction in self.aborted.range(at..) {
            if transaction.first_offset < to {
                found.push(*transaction);
            }
            // Transactions that ended later have no records below `last_stable_offset`.
            if transaction.last_stable_offset >= to {
                break;
            }
        }
        found
    }

    /// Increases whenever an aborted transaction is removed. A reader that fetches records and the aborted
    /// transactions separately can detect by it that they may not match.
    pub fn removals(&self) -> u64 {
        self.removals
    }

    pub(crate) fn push(&mut self, ended: Ended) {
        self.recent.push_back(ended);
        if !ended.commit {
            self.aborted.push_back(ended.transaction);
        }
    }

    /// The lowest first offset of transactions whose markers are at `high_watermark` or later: ended, but not visibly
    /// to consumers.
    pub(super) fn first_uncommitted(&self, high_watermark: Offset) -> Option<Offset> {
        let ended = self.recent.iter().rev().map(|ended| ended.transaction);
        ended.take_while(|t| t.last_offset >= high_watermark).map(|t| t.first_offset).min()
    }

    /// The recent transactions whose marker is at `offset` or later.
    pub(super) fn since(&self, offset: Offset) -> impl Iterator<Item = &Ended> {
        self.recent.iter().rev().take_while(move |ended| ended.transaction.last_offset >= offset)
    }

    /// Markers below `offset` can no longer be truncated.
    pub(super) fn forget_recent(&mut self, offset: Offset) {
        while self.recent.pop_front_if(|ended| ended.transaction.last_offset < offset).is_some() {}
    }

    pub(super) fn shrink(&mut self) {
        shrink_if_sparse(&mut self.recent);
        shrink_if_sparse(&mut self.aborted);
    }

    /// The log now starts at `offset`.
    pub(super) fn start_at(&mut self, offset: Offset) {
        while self.aborted.pop_front_if(|t| t.last_offset < offset).is_some() {
            self.removals += 1;
        }
    }

    /// The log now ends at `offset`.
    pub(crate) fn end_at(&mut self, offset: Offset) {
        while self.recent.pop_back_if(|ended| ended.transaction.last_offset >= offset).is_some() {}
        while self.aborted.pop_back_if(|t| t.last_offset >= offset).is_some() {
            self.removals += 1;
        }
    }

    /// Removes the transactions of these markers, given in ascending order, which are about to be compacted away.
    pub(super) fn remove_markers(&mut self, markers: &[Offset]) {
        let before = self.aborted.len();
        self.aborted.retain(|t| markers.binary_search(&t.last_offset).is_err());
        self.removals += u64::from(self.aborted.len() != before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn aborted(producer: i64, first: Offset, last: Offset, stable: Offset) -> AbortedTransaction {
        AbortedTransaction {
            producer_id: ProducerId(producer),
            first_offset: first,
            last_offset: last,
            last_stable_offset: stable,
        }
    }

    fn markers(all: &[AbortedTransaction]) -> Vec<Offset> {
        all.iter().map(|t| t.last_offset).collect()
    }

    /// Producer 2 was open from 5 to 40; the others ended meanwhile.
    fn overlapping() -> EndedTransactions {
        EndedTransactions::of([
            aborted(1, 0, 10, 5),
            aborted(1, 12, 20, 5),
            aborted(2, 5, 40, 41),
            aborted(1, 42, 50, 51),
        ])
    }

    #[test]
    fn transactions_that_overlap_a_range_are_found() {
        let all = overlapping();
        let between = |from, to| markers(&all.aborted_between(from, to));
        assert_eq!(between(0, 5), [10]);
        assert_eq!(between(0, 6), [10, 40]);
        assert_eq!(between(11, 12), [40], "one has ended, one begins later");
        assert_eq!(between(10, 13), [10, 20, 40], "its marker is in the range");
        assert_eq!(between(41, 43), [50]);
        assert!(between(51, 99).is_empty());
    }

    #[test]
    fn transactions_are_removed_with_their_markers() {
        let mut all = overlapping();
        all.start_at(10);
        assert_eq!((markers(&all.aborted_between(0, 99)), all.removals()), (vec![10, 20, 40, 50], 0));
        all.start_at(11);
        assert_eq!((markers(&all.aborted_between(0, 99)), all.removals()), (vec![20, 40, 50], 1));
        all.remove_markers(&[13, 40, 41]);
        assert_eq!((markers(&all.aborted_between(0, 99)), all.removals()), (vec![20, 50], 2));
        all.remove_markers(&[40]);
        assert_eq!(all.removals(), 2, "nothing was removed");
        all.end_at(50);
        assert_eq!((markers(&all.aborted_between(0, 99)), all.removals()), (vec![20], 3));
        assert_eq!(all.aborted_below(20).count(), 0);
        assert_eq!(all.aborted_below(21).count(), 1);
    }

    #[test]
    fn uncommitted_markers_hold_back_the_last_stable_offset() {
        let mut all = EndedTransactions::default();
        for (t, commit) in [(aborted(1, 0, 10, 5), true), (aborted(2, 5, 20, 21), false)] {
            all.push(Ended { transaction: t, producer_epoch: ProducerEpoch(0), commit });
        }
        assert_eq!(
            [0, 10, 11, 20, 21].map(|hw| all.first_uncommitted(hw)),
            [Some(0), Some(0), Some(5), Some(5), None]
        );
        assert_eq!(markers(&all.aborted_between(0, 99)), [20]);
        all.forget_recent(11);
        assert_eq!(all.since(0).count(), 1);
        all.end_at(20);
        assert_eq!((all.since(0).count(), all.aborted_between(0, 99).len()), (0, 0));
    }

    #[test]
    fn inconsistent_checkpoint_entries_are_skipped() {
        let all = EndedTransactions::of([aborted(1, 0, 10, 5), aborted(1, 0, 10, 5), aborted(2, 30, 20, 5)]);
        assert_eq!(markers(&all.aborted_between(0, 99)), [10]);
    }
}
