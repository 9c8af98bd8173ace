//! The handle of a partition on this broker's disks.

use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use chronik_base_protocol::isolation::Isolation;
use chronik_base_protocol::record_batch::{BatchSummary, FirstSequence, Verified};
use chronik_base_threads::BoxFuture;
use chronik_logic_data::log::{ActiveProducer, FirstBatch};
use chronik_logic_data::metadata::TopicConfig;

use super::produce::produce;
use super::{Acks, Footprint, Offsets, PartitionHandle, Producing};
use crate::metrics::ReplicaTraffic;
use crate::partition::replica::NoOtherInSync;
use crate::partition::waiting::Confirmation;
use crate::partition::{DeleteRefused, FoundOffset, Listeners, Partition, ReadBytes, ReadError, Refused};

impl PartitionHandle for Partition {
    fn produce<'a>(&'a self, batch: &'a BatchSummary, body: Bytes, acks: Acks, now_ms: i64) -> Producing<'a> {
        produce(self, batch, body, acks, now_ms)
    }

    fn append_own(&self, batch: Bytes, now_ms: i64) -> Result<Confirmation, Refused> {
        self.appender().append_own(batch, now_ms)
    }

    fn check_own_append(&self, batch: &[u8], verified: Verified) -> Result<(), Refused> {
        self.appender().check_own_append(batch, verified)
    }

    fn verification(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        first_sequence: FirstSequence,
    ) -> Option<Verified> {
        self.appender().verification(id, epoch, first_sequence)
    }

    fn knows_producer(&self, id: ProducerId) -> bool {
        self.appender().knows_producer(id)
    }

    fn batch_bytes_max(&self) -> usize {
        usize::try_from(self.disk.wal.max_entry_bytes()).unwrap_or(usize::MAX)
    }

    fn delete_before(&self, offset: Offset) -> Result<Option<Confirmation>, DeleteRefused> {
        self.deleter().delete_before(offset)
    }

    fn delete_in_tier(&self, offset: Offset) -> BoxFuture<'_, Result<(), DeleteRefused>> {
        Box::pin(self.retention().delete_in_tier(offset))
    }

    fn awaits_tier(&self) -> bool {
        self.status().awaits_tier()
    }

    fn awaits_coordinators(&self) -> bool {
        self.replication().awaits_coordinators()
    }

    fn is_fenced(&self) -> bool {
        self.status().fenced().is_some()
    }

    fn until_committed(&self, end: Offset) -> Option<Confirmation> {
        self.appender().until_committed(end)
    }

    fn until_durable(&self) -> Option<Confirmation> {
        self.appender().until_durable(self.offsets().log_end).ok().flatten()
    }

    fn resynchronize(&self) -> Result<(), NoOtherInSync> {
        self.withdrawing().resynchronize()
    }

    fn config(&self) -> Arc<TopicConfig> {
        self.settings().topic.clone()
    }

    fn committed_start(&self) -> Offset {
        self.status().committed_start()
    }

    fn size_bytes(&self) -> u64 {
        Partition::size_bytes(self)
    }

    fn footprint(&self) -> Footprint {
        self.status().footprint()
    }

    fn offsets(&self) -> Offsets {
        self.status().offsets()
    }

    fn is_whole(&self) -> bool {
        self.status().is_whole()
    }

    fn preferred_read_replica(&self, offset: Offset, is_near: &dyn Fn(BrokerId) -> bool) -> Option<BrokerId> {
        self.leader().preferred_read_replica(offset, is_near)
    }

    fn read(
        &self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        first_batch: FirstBatch,
    ) -> BoxFuture<'_, Result<ReadBytes, ReadError>> {
        let reader = self.tiered_reader();
        Box::pin(reader.read_for_client(from, to, max_bytes, first_batch, Isolation::ReadUncommitted))
    }

    fn read_committed(
        &self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        first_batch: FirstBatch,
    ) -> BoxFuture<'_, Result<ReadBytes, ReadError>> {
        let reader = self.tiered_reader();
        Box::pin(reader.read_for_client(from, to, max_bytes, first_batch, Isolation::ReadCommitted))
    }

    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        to: Offset,
    ) -> BoxFuture<'_, Result<Option<FoundOffset>, ReadError>> {
        Box::pin(self.tiered_reader().find_time(timestamp, to))
    }

    fn max_timestamp(&self, to: Offset) -> BoxFuture<'_, Result<Option<FoundOffset>, ReadError>> {
        Box::pin(self.tiered_reader().find_latest(to))
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.status().epoch_at(offset)
    }

    fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.status().end_offset_for_epoch(epoch)
    }

    fn producers(&self) -> Vec<ActiveProducer> {
        self.producer_states().active()
    }

    fn listeners(&self) -> &Listeners {
        &self.listeners
    }

    fn traffic(&self) -> Option<&ReplicaTraffic> {
        Some(&self.traffic)
    }
}
