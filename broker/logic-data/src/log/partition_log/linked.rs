//! A log that a link fills with the batches of another cluster, until it is promoted.
//!
//! Both clusters count their producers from 0. So after the promotion, only the batches written by this cluster's
//! clients count for the producer state. Otherwise new records would be mistaken for duplicates of copied ones.

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_base_protocol::record_batch::{Crc, EndMarker};

use super::PartitionLog;
use super::following::{Replicated, ReplicationError};
use crate::log::writers::{NO_COORDINATOR, Writers};
use crate::simulated_bug;

impl PartitionLog {
    pub fn set_writers(&mut self, writers: Writers) {
        self.writers = writers;
    }

    /// Whether a link appends to this log on this broker, in this epoch.
    pub fn is_copying_in(&self, epoch: LeaderEpoch) -> bool {
        self.writers == Writers::Link && self.leading() == Some(epoch)
    }

    /// The leader's counterpart of [`PartitionLog::replicate`], for checked batches with this `epoch`. Returns them as
    /// they are to be written.
    ///
    /// # Errors
    /// See [`ReplicationError`]; nothing has changed then.
    pub(in crate::log) fn append_copied(
        &mut self,
        epoch: LeaderEpoch,
        batches: Bytes,
        now_ms: i64,
    ) -> Result<(Bytes, Vec<Replicated>), ReplicationError> {
        if !self.is_copying_in(epoch) {
            return Err(ReplicationError::NotCopying);
        }
        // An epoch must begin with a batch, also where the source has a gap.
        let batches = self.leader_epochs.mark_starts(batches, self.log_end);
        self.append_stored(&batches, Crc::Skip, now_ms).map(|entries| (batches, entries))
    }

    /// The markers that abort the open transactions which began below `end`.
    pub fn abort_markers(&self, end: Offset) -> Vec<EndMarker> {
        if self.producers.first_undecided().is_none_or(|first| first >= end) {
            return Vec::new();
        }
        let own_start = if self.writers == Writers::Link { Offset::MAX } else { self.own_start() };
        let markers = self.producers.active().filter_map(|producer| {
            let start = producer.transaction_start.filter(|start| *start < end)?;
            Some(EndMarker {
                producer_id: producer.id,
                producer_epoch: producer.epoch,
                coordinator_epoch: if start < own_start {
                    NO_COORDINATOR
                } else {
                    producer.coordinator_epoch
                },
                commit: false,
            })
        });
        markers.collect()
    }

    /// The markers that a promoted log needs before any other batch: no coordinator here knows the copied transactions.
    pub fn markers_after_promotion(&self) -> Vec<EndMarker> {
        simulated_bug!(CopiedTransactionsStayOpen => return Vec::new());
        self.abort_markers(self.own_start())
    }
}
