//! What can be asked about a partition without changing it.

use std::sync::atomic::Ordering;

use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_logic_data::log::Closed;

use super::Partition;

/// The offsets of a partition: `log_start <= local_start <= last_stable <= high_watermark <= acknowledged <= log_end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offsets {
    /// The first offset, which may be in the tier.
    pub log_start: Offset,
    /// The first offset on this broker's disk.
    pub local_start: Offset,
    /// Where the next upload begins, if the partition uses the tier.
    pub tier_end: Option<Offset>,
    pub last_stable: Offset,
    /// As consumers see it: with `ack: quorum`, not all in-sync replicas have flushed that far.
    pub high_watermark: Offset,
    /// The end of the records that were acknowledged for `acks=all`.
    pub acknowledged: Offset,
    pub log_end: Offset,
    pub leader_epoch: LeaderEpoch,
    /// The bytes of all batches below the high watermark, counted from an arbitrary start.
    pub committed_bytes: u64,
}

/// The space that a replica takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Footprint {
    pub segment_bytes: u64,
    /// With the records that are only in the write-ahead log, and without the segments that are uploaded to the tier.
    pub needed_bytes: u64,
    /// It has records in the tier, but the store is not verified. Until it is, no segment gives way, and new replicas
    /// copy them all.
    pub lacks_store: bool,
}

/// Answers questions about a partition's offsets and condition.
#[derive(Clone, Copy)]
pub struct Status<'a> {
    pub(super) partition: &'a Partition,
}

impl Status<'_> {
    /// All offsets at one moment.
    pub fn offsets(self) -> Offsets {
        let state = self.partition.state();
        let log = &state.log;
        let log_start = log.first_offset();
        Offsets {
            log_start,
            local_start: log.log_start().max(log_start),
            tier_end: log
                .tier()
                .filter(|tier| tier.head.is_some() || self.partition.settings().topic.tier.is_enabled)
                .map(|tier| tier.end()),
            last_stable: log.stable_up_to(log.readable_end()).max(log_start),
            high_watermark: log.readable_end().max(log_start),
            acknowledged: log.acknowledged_end().max(log_start),
            log_end: log.log_end(),
            leader_epoch: log.leading().unwrap_or(LeaderEpoch(-1)),
            committed_bytes: state.committed_bytes(),
        }
    }

    /// The committed log start offset, which no failover can lower.
    pub fn committed_start(self) -> Offset {
        let state = self.partition.state();
        // The tier's start is committed metadata, and may be ahead of the local one.
        let tier_start = state.log.tier().map_or(0, |tier| tier.first_offset());
        state.committed_start().min(state.log.first_offset()).max(tier_start)
    }

    /// The epoch of the batch that contains `offset`, or the current epoch at the end of the log.
    pub fn epoch_at(self, offset: Offset) -> Option<LeaderEpoch> {
        self.partition.state().log.leader_epochs().epoch_for(offset)
    }

    /// The largest known epoch up to `epoch`, and its end offset (KIP-101).
    pub fn end_offset_for_epoch(self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let state = self.partition.state();
        let end = state.log.leader_epochs().end_offset_for(epoch, state.log.log_end());
        // As in Kafka, which forgets deleted epochs.
        let log_start = state.log.first_offset();
        end.map(|(known, end)| if end <= log_start { (epoch, log_start) } else { (known, end) })
    }

    /// Blocks while the segments are written.
    pub fn footprint(self) -> Footprint {
        // Also while the store fails, or the replica has no leader yet: the size must not jump with such states.
        let limit = self.partition.retention().evictable_end(&self.partition.state());
        let (segment_bytes, evictable_bytes) = {
            let segments = &self.partition.on_disk().segments;
            let uploaded =
                |limit| segments.states().into_iter().take_while(move |segment| segment.end_offset <= limit);
            (segments.bytes(), limit.into_iter().flat_map(uploaded).map(|segment| segment.bytes).sum::<u64>())
        };
        Footprint {
            segment_bytes,
            needed_bytes: segment_bytes.saturating_sub(evictable_bytes) + self.partition.wal_only_bytes(),
            lacks_store: limit.is_some() && !self.partition.has_verified_store(),
        }
    }

    /// Whether the log has all that was committed up to its high watermark, and nothing is being removed from it.
    pub fn is_whole(self) -> bool {
        let state = self.partition.state();
        let log = &state.log;
        // Until its metadata has caught up, a follower does not know that the records it has deleted are in the tier.
        let knows_start = log.log_start() <= log.tier().map_or(0, |tier| tier.end());
        let is_current =
            !log.lacks_tiered_records() && (knows_start || !self.partition.settings().topic.tier.uploads);
        state.closed().is_none() && !log.is_incomplete() && !log.is_truncating() && is_current
    }

    /// Whether the log lacks records that are in the tier.
    pub fn awaits_tier(self) -> bool {
        self.partition.uses_tier.load(Ordering::Relaxed) && self.partition.state().log.lacks_tiered_records()
    }

    /// [`chronik_logic_data::log::PartitionLog::differs_from_tier`]
    pub fn differs_from_tier(self) -> bool {
        self.partition.state().log.differs_from_tier()
    }

    pub(crate) fn is_follower(self) -> bool {
        let log = &self.partition.state().log;
        log.has_other_replicas() && log.leading().is_none()
    }

    pub(crate) fn is_truncating(self) -> bool {
        self.partition.state().log.is_truncating()
    }

    /// Whether committed records may be missing, so that the log is to be replaced by another replica's.
    pub(crate) fn is_incomplete(self) -> bool {
        self.partition.state().log.is_incomplete()
    }

    /// Whether this replica must not be in sync, because it may lack committed records that other replicas have.
    pub(crate) fn is_unfit(self) -> bool {
        let state = self.partition.state();
        let is_fenced = matches!(state.closed(), Some(Closed::Fenced(_)));
        state.log.is_incomplete() || (is_fenced && state.log.has_other_replicas())
    }

    /// `None` unless the log waits to be rebuilt.
    pub(crate) fn is_loss_accepted(self) -> Option<bool> {
        self.partition.state().log.loss().map(|loss| loss.is_accepted)
    }

    /// Why the partition is fenced, if it is.
    pub(crate) fn fenced(self) -> Option<String> {
        match self.partition.state().closed() {
            Some(Closed::Fenced(why)) => Some(why.clone()),
            _ => None,
        }
    }
}
