//! [`PartitionHandle`]: all that handlers and coordinators can do with a partition on this broker. [`led`] finds it.

pub mod led;
mod local;
mod produce;
mod repair;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_base_protocol::ids::{
    BrokerId, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicIdPartition,
};
use chronik_base_protocol::record_batch::{BatchSummary, FirstSequence, Verified};
use chronik_base_threads::BoxFuture;
use chronik_logic_data::fence_report::FenceReport;
use chronik_logic_data::log::{ActiveProducer, FirstBatch};
use chronik_logic_data::metadata::TopicConfig;

pub use self::repair::read_for_repair;
use crate::clock::SystemClock;
use crate::metrics::{ProfileMetrics, ReplicaTraffic};
use crate::partition::replica::NoOtherInSync;
use crate::partition::waiting::Confirmation;
use crate::partition::{Accepted, DeleteRefused, FoundOffset, Listeners, ReadBytes, ReadError, Refused};
pub use crate::partition::{Footprint, Offsets};

/// The partitions of which this broker has a replica. They are found by [`led`] only.
pub trait Logs: Send + Sync {
    fn partition(&self, id: TopicIdPartition) -> Option<Arc<dyn PartitionHandle>>;
    /// The clock of the times that are stored in the partitions.
    fn clock(&self) -> &Arc<SystemClock>;
    /// How many records the slowest replica of a partition that this broker leads has not flushed yet.
    fn replica_lag(&self) -> Offset {
        0
    }
    /// For how long this broker has not heard from `leader`, of which it follows partitions.
    fn leader_silence_ms(&self, _leader: BrokerId) -> i64 {
        0
    }
    /// How many partitions are not served because records were lost.
    fn partitions_fenced(&self) -> usize {
        0
    }
    /// What keeps the first of those partitions fenced.
    fn fence_reports(&self) -> Vec<FenceReport> {
        Vec::new()
    }
    /// Whether producers or followers wait for the disk for much of the time.
    fn is_disk_saturated(&self) -> bool {
        false
    }
    /// Why all produce requests are rejected at the moment, if they are.
    fn refuses_produce(&self) -> Option<String> {
        None
    }
}

/// Kafka's `acks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    None,
    Leader,
    All,
}

/// An append, which is usually finished at once.
#[must_use]
pub enum Producing<'a> {
    Done(Produced),
    Waiting(BoxFuture<'a, Produced>),
}

impl Producing<'_> {
    pub async fn finish(self) -> Produced {
        match self {
            Producing::Done(produced) => produced,
            Producing::Waiting(produced) => produced.await,
        }
    }
}

/// The result of [`PartitionHandle::produce`].
pub struct Produced {
    pub result: Result<Accepted, Refused>,
    /// How long the batch has waited for room, if at all.
    pub waited: Option<Duration>,
    /// The metrics of the partition's WAL profile.
    pub metrics: Arc<ProfileMetrics>,
}

/// One partition on this broker.
pub trait PartitionHandle: Send + Sync {
    /// Waits for room in the queues of the write-ahead log, and appends a validated batch of a client.
    fn produce<'a>(&'a self, batch: &'a BatchSummary, body: Bytes, acks: Acks, now_ms: i64) -> Producing<'a>;

    /// Appends one of the broker's own batches, such as a transaction's marker, in the order of the calls. It never waits for
    /// room, and may use the reserved disk space. The result resolves when the batch is committed, or to an error if this
    /// broker cannot confirm that.
    ///
    /// # Errors
    /// If the partition accepts no records at the moment, or the batch is of an old epoch of its producer or coordinator.
    /// Nothing was appended.
    fn append_own(&self, batch: Bytes, now_ms: i64) -> Result<Confirmation, Refused>;

    /// Checks whether [`PartitionHandle::append_own`] would accept the producer of this batch now, for callers that can no longer
    /// handle a rejection when they append it.
    ///
    /// # Errors
    /// As [`PartitionHandle::append_own`].
    fn check_own_append(&self, batch: &[u8], verified: Verified) -> Result<(), Refused>;

    /// The verification that a producer's records need before they are appended: its coordinator must confirm, after this
    /// call, that this partition is part of the transaction. `None` if the transaction is already ongoing here.
    fn verification(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        first_sequence: FirstSequence,
    ) -> Option<Verified>;

    /// See [`chronik_logic_data::log::PartitionLog::knows_producer`].
    fn knows_producer(&self, id: ProducerId) -> bool;

    /// The size of the largest batch for which no file of the write-ahead log has to be extended.
    fn batch_bytes_max(&self) -> usize;

    /// The first step of DeleteRecords, before [`PartitionHandle::delete_before`]: deletes the records in the tier, if
    /// the partition uses it.
    fn delete_in_tier(&self, _offset: Offset) -> BoxFuture<'_, Result<(), DeleteRefused>> {
        Box::pin(async { Ok(()) })
    }

    /// Whether the log lacks records that are in the tier. Until it has them, nobody may read it, even at its leader.
    fn awaits_tier(&self) -> bool {
        false
    }

    /// Whether its elected leader may still add markers that were lost, before it leads.
    fn awaits_coordinators(&self) -> bool {
        false
    }

    /// Whether the log has lost records, or may have. It is not served until an administrator or another replica resolves that.
    fn is_fenced(&self) -> bool {
        false
    }

    /// Deletes all records below `offset` (DeleteRecords). The result resolves when that is committed, like a record. `None` if
    /// it already is.
    ///
    /// # Errors
    /// When `offset` is beyond the high watermark, or the partition is not served.
    fn delete_before(&self, offset: Offset) -> Result<Option<Confirmation>, DeleteRefused>;

    /// The result resolves when the records below `end`, which were acknowledged, are committed. `None` if they already are.
    fn until_committed(&self, end: Offset) -> Option<Confirmation>;

    /// The result resolves when all records that were appended so far are durable here. `None` if they already are.
    fn until_durable(&self) -> Option<Confirmation> {
        None
    }

    /// Makes this replica leave the ISR, discard its log, and fetch it again from the leader.
    ///
    /// # Errors
    /// See [`NoOtherInSync`]; nothing has changed then.
    fn resynchronize(&self) -> Result<(), NoOtherInSync>;

    /// The settings of its topic.
    fn config(&self) -> Arc<TopicConfig>;

    fn offsets(&self) -> Offsets;

    /// The committed log start offset, which no failover can lower.
    fn committed_start(&self) -> Offset;

    /// The size of the log, in segments and in the write-ahead log.
    fn size_bytes(&self) -> u64;

    /// Blocks while the segments are written.
    fn footprint(&self) -> Footprint {
        Footprint { segment_bytes: self.size_bytes(), needed_bytes: self.size_bytes(), lacks_store: false }
    }

    /// Whether the log has all that was committed up to its high watermark, and nothing is being removed from it. Otherwise,
    /// nobody may read it at a follower.
    fn is_whole(&self) -> bool;

    /// The broker from which a consumer should read `offset` instead, if this broker leads but is not near the consumer
    /// (KIP-392).
    fn preferred_read_replica(&self, offset: Offset, is_near: &dyn Fn(BrokerId) -> bool) -> Option<BrokerId>;

    /// Reads complete batches, starting with the one that contains `from`, and ending before `to`. Returns at
    /// most `max_bytes`, but with [`FirstBatch::Always`] at least one batch, whatever its size. Empty if `from == to`.
    fn read(
        &self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        first_batch: FirstBatch,
    ) -> BoxFuture<'_, Result<ReadBytes, ReadError>>;

    /// Like [`PartitionHandle::read`], for `isolation.level=read_committed`: `to` must not be above the last stable
    /// offset, and the result lists the aborted transactions.
    fn read_committed(
        &self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        first_batch: FirstBatch,
    ) -> BoxFuture<'_, Result<ReadBytes, ReadError>>;

    /// The first record below `to` whose timestamp is at least `timestamp`.
    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        to: Offset,
    ) -> BoxFuture<'_, Result<Option<FoundOffset>, ReadError>>;

    /// The first record below `to` with the largest timestamp (KIP-734).
    fn max_timestamp(&self, to: Offset) -> BoxFuture<'_, Result<Option<FoundOffset>, ReadError>>;

    /// The epoch of the batch that contains `offset`, or the current epoch at the end of the log.
    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch>;

    /// The largest known epoch up to `epoch`, and its end offset (KIP-101). `None` if all known epochs are
    /// larger.
    fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)>;

    /// The known producers of this partition.
    fn producers(&self) -> Vec<ActiveProducer>;

    /// The tasks to notify when the high watermark moves.
    fn listeners(&self) -> &Listeners;

    /// The counters of its clients' traffic.
    fn traffic(&self) -> Option<&ReplicaTraffic> {
        None
    }
}
