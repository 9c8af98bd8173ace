//! The handle of a partition on this broker's disks.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use chronik_core::log::ActiveProducer;
use chronik_core::metadata::TopicConfig;
use chronik_protocol::ids::{BrokerId, LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use chronik_protocol::record_batch::{BatchSummary, Verified};

use super::produce::produce;
use super::{Acks, Footprint, Offsets, PartitionHandle, Producing};
use crate::BoxFuture;
use crate::metrics::ReplicaTraffic;
use crate::partition::replica::{DivergentRecords, ResyncRefused};
use crate::partition::waiting::Confirmation;
use crate::partition::{
    DeleteRefused, FoundOffset, Listeners, Partition, ReadBytes, ReadError, Refused, check_own,
};

impl PartitionHandle for Partition {
    fn produce<'a>(&'a self, batch: &'a BatchSummary, body: Bytes, acks: Acks, now_ms: i64) -> Producing<'a> {
        produce(self.arc(), batch, body, acks, now_ms)
    }

    fn append_own(&self, batch: Bytes, now_ms: i64) -> Result<Confirmation, Refused> {
        Partition::append_own(&self.arc(), batch, now_ms)
    }

    fn check_own_append(&self, batch: &[u8], verified: Verified) -> Result<(), Refused> {
        let batch = BatchSummary { verified, ..check_own(batch, 0)? };
        Ok(self.state().log.check_append(&batch)?)
    }

    fn verification(&self, id: ProducerId, epoch: ProducerEpoch, from_zero: bool) -> Option<Verified> {
        self.state().log.verification(id, epoch, from_zero)
    }

    fn batch_bytes_max(&self) -> usize {
        usize::try_from(self.disk.wal.max_entry_bytes()).unwrap_or(usize::MAX)
    }

    fn delete_before(&self, offset: Offset) -> Result<Option<Confirmation>, DeleteRefused> {
        Partition::delete_before(&self.arc(), offset)
    }

    fn delete_in_tier(&self, offset: Offset) -> BoxFuture<'_, Result<(), DeleteRefused>> {
        Box::pin(Partition::delete_in_tier(self, offset))
    }

    fn awaits_tier(&self) -> bool {
        self.uses_tier.load(Ordering::Relaxed) && self.state().log.lacks_tiered_records()
    }

    fn until_committed(&self, end: Offset) -> Option<Confirmation> {
        Partition::until_committed(self, end)
    }

    fn resynchronize(&self) -> Result<(), ResyncRefused> {
        Partition::resynchronize(self, DivergentRecords::Discard)
    }

    fn config(&self) -> Arc<TopicConfig> {
        self.settings().topic.clone()
    }

    fn committed_start(&self) -> Offset {
        let state = self.state();
        // The tier's start is committed metadata, and may be ahead of the local one.
        let tier_start = state.log.tier().map_or(0, |tier| tier.first_offset());
        state.committed_start().min(state.log.first_offset()).max(tier_start)
    }

    fn size_bytes(&self) -> u64 {
        Partition::size_bytes(self)
    }

    fn footprint(&self) -> Footprint {
        // Also while the store fails, or the replica has no leader yet: the size must not jump with such states.
        let limit = self.evictable_end(&self.state());
        let (segment_bytes, evictable_bytes) = {
            let segments = &self.on_disk().segments;
            let uploaded = |limit| segments.states().into_iter().take_while(move |it| it.end_offset <= limit);
            (segments.bytes(), limit.into_iter().flat_map(uploaded).map(|it| it.bytes).sum::<u64>())
        };
        Footprint {
            segment_bytes,
            needed_bytes: segment_bytes.saturating_sub(evictable_bytes) + self.wal_only_bytes(),
            lacks_store: limit.is_some() && !self.has_verified_store(),
        }
    }

    fn offsets(&self) -> Offsets {
        let state = self.state();
        let log = &state.log;
        let log_start = log.first_offset();
        Offsets {
            log_start,
            local_start: log.log_start().max(log_start),
            tier_end: log
                .tier()
                .filter(|it| it.head.is_some() || self.settings().topic.tier.is_enabled)
                .map(|it| it.end()),
            last_stable: log.stable_up_to(log.readable_end()).max(log_start),
            high_watermark: log.readable_end().max(log_start),
            acknowledged: log.acknowledged_end().max(log_start),
            log_end: log.log_end(),
            leader_epoch: log.leading().unwrap_or(LeaderEpoch(-1)),
            committed_bytes: state.committed_bytes(),
        }
    }

    fn is_whole(&self) -> bool {
        let state = self.state();
        let log = &state.log;
        // Until its metadata has caught up, a follower does not know that the records it has deleted are in the tier.
        let knows_start = log.log_start() <= log.tier().map_or(0, |tier| tier.end());
        let is_current = !log.lacks_tiered_records() && (knows_start || !self.settings().topic.tier.uploads);
        state.closed().is_none() && !log.is_incomplete() && !log.is_truncating() && is_current
    }

    fn preferred_read_replica(&self, offset: Offset, is_near: &dyn Fn(BrokerId) -> bool) -> Option<BrokerId> {
        Partition::preferred_read_replica(self, offset, is_near)
    }

    fn read(
        &self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        min_one: bool,
    ) -> BoxFuture<'_, Result<ReadBytes, ReadError>> {
        Box::pin(self.arc().read_for_client(from, to, max_bytes, min_one, false))
    }

    fn read_committed(
        &self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        min_one: bool,
    ) -> BoxFuture<'_, Result<ReadBytes, ReadError>> {
        Box::pin(self.arc().read_for_client(from, to, max_bytes, min_one, true))
    }

    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        to: Offset,
    ) -> BoxFuture<'_, Result<Option<FoundOffset>, ReadError>> {
        Box::pin(self.arc().find_time(timestamp, to))
    }

    fn max_timestamp(&self, to: Offset) -> BoxFuture<'_, Result<Option<FoundOffset>, ReadError>> {
        Box::pin(self.arc().find_latest(to))
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.state().log.leader_epochs().epoch_for(offset)
    }

    fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let state = self.state();
        let end = state.log.leader_epochs().end_offset_for(epoch, state.log.log_end());
        // As in Kafka, which forgets deleted epochs.
        let log_start = state.log.first_offset();
        end.map(|(known, end)| if end <= log_start { (epoch, log_start) } else { (known, end) })
    }

    fn producers(&self) -> Vec<ActiveProducer> {
        self.state().log.producers().active().collect()
    }

    fn listeners(&self) -> &Listeners {
        &self.listeners
    }

    fn traffic(&self) -> Option<&ReplicaTraffic> {
        Some(&self.traffic)
    }
}
