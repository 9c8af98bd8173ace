//! Decides what becomes of the batches in the files that a replaced log has left behind.
//!
//! These files are *kept*, because the log that replaces them may be damaged or short without knowing it. Each batch is compared
//! with a *witness*: the new log, as far as it has been copied from the leader, or the log of a replica that is in sync.

use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_base_protocol::record_batch::BatchHeader;
use serde::{Deserialize, Serialize};

use super::leader_epochs::EpochStart;

/// What is known about a witness without reading its batches. `start <= committed <= end`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline {
    /// Earlier records are deleted, or only in the tier.
    pub start: Offset,
    pub committed: Offset,
    pub end: Offset,
    pub epochs: Vec<EpochStart>,
    /// The leader epoch of the partition's last unclean election.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// Compaction may have removed records.
    pub is_compacted: bool,
    /// The log has all records of earlier leader epochs that the partition still has.
    pub is_in_sync: bool,
}

/// What becomes of a kept batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The witness has the batch, or retention, DeleteRecords or compaction has removed it there.
    Obsolete,
    /// The batch may exist nowhere else, and has to be set aside.
    Lacking,
    /// The witness has not got that far yet.
    Undecided,
}

impl Outline {
    /// Judges a kept batch. `has_copy` says whether the witness has a committed batch with the same offset and checksum.
    pub fn judge(&self, kept: &BatchHeader, has_copy: bool) -> Verdict {
        if has_copy || kept.record_count == 0 {
            return Verdict::Obsolete;
        }
        if kept.base_offset >= self.end && self.is_in_sync {
            return Verdict::Lacking;
        }
        if kept.base_offset >= self.committed {
            return Verdict::Undecided;
        }

        // An offset and a leader epoch identify a batch (invariant 6). The epochs of deleted records are forgotten in the end.
        let later = self.epochs.partition_point(|start| start.start_offset <= kept.last_offset());
        let has_had_batch = match self.epochs[..later].last() {
            Some(start) => start.epoch == kept.leader_epoch && kept.next_offset() <= self.committed,
            None => self.unclean_epoch <= Some(kept.leader_epoch),
        };
        let is_removed = kept.next_offset() <= self.start || self.is_compacted;
        if has_had_batch && is_removed { Verdict::Obsolete } else { Verdict::Lacking }
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::Verdict::{Lacking, Obsolete, Undecided};
    use super::*;

    /// Epoch 1 begins at offset 5, and epoch 3 at offset 15.
    fn witness() -> Outline {
        let epochs = [(1, 5), (3, 15)]
            .map(|(epoch, start_offset)| EpochStart { epoch: LeaderEpoch(epoch), start_offset });
        Outline {
            start: 10,
            committed: 20,
            end: 25,
            epochs: epochs.to_vec(),
            unclean_epoch: None,
            is_compacted: false,
            is_in_sync: false,
        }
    }

    fn without_copy(witness: &Outline, offset: Offset, epoch: i32) -> Verdict {
        let batch = BatchBuilder::new().at(offset, LeaderEpoch(epoch)).record(0, None, None).build();
        witness.judge(&BatchHeader::parse(&batch).unwrap(), false)
    }

    #[test]
    fn a_batch_without_a_copy_is_obsolete_only_if_the_witness_has_removed_it() {
        let compacted = Outline { is_compacted: true, ..witness() };
        assert_eq!(without_copy(&witness(), 7, 1), Obsolete);
        assert_eq!(without_copy(&witness(), 7, 0), Lacking);
        assert_eq!(without_copy(&witness(), 12, 1), Lacking);
        assert_eq!(without_copy(&compacted, 12, 1), Obsolete);
        assert_eq!(without_copy(&compacted, 17, 1), Lacking);
    }

    #[test]
    fn a_batch_of_a_forgotten_epoch_is_lacking_only_after_an_unclean_election() {
        let unclean = Outline { unclean_epoch: Some(LeaderEpoch(1)), ..witness() };
        assert_eq!([&witness(), &unclean].map(|witness| without_copy(witness, 2, 0)), [Obsolete, Lacking]);
    }

    #[test]
    fn only_a_witness_that_is_in_sync_shows_where_the_log_ends() {
        let in_sync = Outline { is_in_sync: true, ..witness() };
        assert_eq!(without_copy(&witness(), 25, 1), Undecided);
        assert_eq!(without_copy(&in_sync, 24, 1), Undecided);
        assert_eq!(without_copy(&in_sync, 25, 1), Lacking);
    }
}
