//! Reads one requested partition: first its state, then its records.

use std::ops::Range;
use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset, TopicId, TopicIdPartition};
use chronik_base_protocol::record_batch::{Batches, Crc};
use chronik_base_threads::BoxFuture;
use chronik_logic_data::log::FirstBatch;
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use chronik_node_config::Config;
use chronik_store_disk::handle::PartitionHandle;
use chronik_store_disk::handle::led::LocalReplica;
use chronik_store_disk::partition::{ReadBytes, ReadError};
use futures::FutureExt;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::encode::PartitionResponse;
use crate::api::access::{Access, Operation, Resource};
use crate::api::leader_hint::current_leader;
use crate::broker::Broker;
use crate::broker::fetch_sessions::{PartitionKey, PartitionStatus, TopicKey, Wanted};

/// The client, and its limits.
pub struct Reader {
    pub access: Access,
    /// The id of the broker that fetches, if it is not a consumer.
    pub replica: Option<BrokerId>,
    /// The rack of a consumer that can read from followers (KIP-392); empty if the consumer names no rack.
    pub rack: Option<StrBytes>,
    /// The name of the client's listener.
    pub listener: Arc<str>,
    pub read_committed: bool,
    /// The most bytes of records in one response. If negative, no records can be read.
    pub max_bytes: i64,
    /// The client is over its quota, and gets no records.
    pub throttled: bool,
    /// Whether the request waits for more memory if its first batch does not fit. Once such a wait has timed out, those
    /// partitions are answered without records.
    pub waits_for_memory: bool,
}

/// One partition's part of the response, and its log, to wait for more records.
pub struct PartitionResult {
    pub response: PartitionResponse,
    pub source: Option<Source>,
    /// Completes when the partition's records have been downloaded from the tier.
    pub download: Option<BoxFuture<'static, ()>>,
}

/// A partition's log, and its state before it was read.
pub struct Source {
    pub log: Arc<dyn PartitionHandle>,
    pub committed_bytes: u64,
    /// The last stable offset, if an open transaction keeps a `read_committed` consumer from reading further.
    pub blocked_at: Option<Offset>,
}

impl PartitionResult {
    /// Counts the partition's records as sent to a consumer.
    pub fn count_traffic(&self) {
        let pieces = &self.response.records;
        let source = self.source.as_ref().filter(|_| !pieces.is_empty());
        let Some(traffic) = source.and_then(|source| source.log.traffic()) else { return };
        let batches = pieces.iter().flat_map(|piece| Batches::new(piece, Crc::Skip).flatten());
        let data = batches.filter(|(batch, _)| !batch.is_control());
        let records = data.map(|(batch, _)| u64::from(batch.record_count.unsigned_abs())).sum();
        traffic.add_fetched(records, pieces.iter().map(|piece| piece.len() as u64).sum());
    }

    pub fn status(&self) -> PartitionStatus {
        let response = &self.response;
        PartitionStatus {
            high_watermark: response.high_watermark,
            log_start: response.log_start,
            has_records: response.records.iter().any(|r| !r.is_empty()),
            is_urgent: response.error_code != 0
                || response.diverging.is_some()
                || response.preferred_read_replica.is_some(),
        }
    }
}

/// The records of a partition that the client may read and does not have.
#[derive(Clone)]
pub struct Backlog {
    id: TopicIdPartition,
    log: Arc<dyn PartitionHandle>,
    offsets: Range<Offset>,
    is_in_tier: bool,
    read_committed: bool,
}

/// The result of [`Backlog::read`].
pub enum Records {
    Read(ReadBytes),
    /// No records yet, and no error: the consumer asks again. They are being repaired, or come with this download from the tier.
    Later(Option<BoxFuture<'static, ()>>),
}

impl Backlog {
    /// Reads the batches that fit into `max_bytes`.
    pub async fn read(&self, max_bytes: usize) -> Result<Records, ResponseError> {
        let Backlog { log, offsets: Range { start, end }, read_committed, .. } = self.clone();
        let read = async move {
            if read_committed {
                log.read_committed(start, end, max_bytes, FirstBatch::IfItFits).await
            } else {
                log.read(start, end, max_bytes, FirstBatch::IfItFits).await
            }
        };

        let read = if self.is_in_tier {
            // The other partitions do not wait for the tier.
            let mut read = read.boxed();
            let Some(ready) = (&mut read).now_or_never() else {
                return Ok(Records::Later(Some(read.map(drop).boxed())));
            };
            ready
        } else {
            read.await
        };

        match read {
            Ok(read) => Ok(Records::Read(read)),
            Err(ReadError::Repairing | ReadError::TierUnavailable) => Ok(Records::Later(None)),
            Err(e) => Err(e.respond(self.id, Some(start))),
        }
    }
}

/// Returns a partition's part of the response without records, and the records that there are to read. There are none if the
/// client has them all, is over its quota, is sent to a follower, or has read records that this log does not have.
pub fn inspect(
    broker: &Broker,
    image: &MetadataImage,
    wanted: &Wanted,
    reader: &Reader,
) -> Result<(PartitionResult, Option<Backlog>), ResponseError> {
    let replica = readable_replica(broker, image, wanted, reader)?;
    let log = replica.log()?;
    let offsets = log.offsets();

    let mut response = PartitionResponse {
        index: wanted.key.partition,
        error_code: 0,
        high_watermark: offsets.high_watermark,
        last_stable: offsets.last_stable,
        log_start: offsets.log_start,
        diverging: None,
        current_leader: None,
        aborted: reader.read_committed.then(Vec::new),
        preferred_read_replica: preferred_read_replica(broker, image, &*log, wanted.offset, reader),
        records: Vec::new(),
    };
    // The last stable offset is below the high watermark while a transaction is open.
    let is_blocked = reader.read_committed && offsets.last_stable < offsets.high_watermark;
    // If the request has to wait, it compares the log with this state to see whether more can be read.
    let source = Some(Source {
        log: log.clone(),
        committed_bytes: offsets.committed_bytes,
        blocked_at: is_blocked.then_some(offsets.last_stable),
    });

    // A consumer that is sent to a follower gets no records from here.
    if response.preferred_read_replica.is_some() {
        response.aborted = None;
        return Ok((PartitionResult { response, source, download: None }, None));
    }

    // At a follower, this error sends the consumer back to the leader, which may have the offset.
    if wanted.offset < offsets.log_start || wanted.offset > offsets.log_end {
        return Err(ResponseError::OffsetOutOfRange);
    }
    if let Some(diverging) = divergence(&*log, wanted)? {
        if !replica.is_leader {
            // The consumer may have records that this broker does not have yet.
            return Err(ResponseError::OffsetOutOfRange);
        }
        response.diverging = Some(diverging);
        response.aborted = None;
        return Ok((PartitionResult { response, source, download: None }, None));
    }

    let end = if reader.read_committed { offsets.last_stable } else { offsets.high_watermark };
    if wanted.offset >= end && !replica.is_leader && is_cut_off(broker, image, replica.id) {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    let backlog = (wanted.offset < end && !reader.throttled).then_some(Backlog {
        id: replica.id,
        log,
        offsets: wanted.offset..end,
        is_in_tier: wanted.offset < offsets.local_start,
        read_committed: reader.read_committed,
    });
    Ok((PartitionResult { response, source, download: None }, backlog))
}

/// Whether this follower has left the ISR or lost contact with the leader. A consumer that has read all of its records must then
/// return to the leader. Both are checked, because a broker without contact does not learn that it has left the ISR.
fn is_cut_off(broker: &Broker, image: &MetadataImage, id: TopicIdPartition) -> bool {
    let Config { broker_id, replica_lag_max_ms, .. } = broker.config;
    image.partition(id).is_some_and(|partition| {
        !partition.isr.contains(&broker_id)
            || broker.logs.leader_silence_ms(partition.leader) > replica_lag_max_ms
    })
}

/// This broker's replica of the partition, if the client may read from it. The checks are in Kafka's order.
fn readable_replica<'a>(
    broker: &'a Broker,
    image: &MetadataImage,
    wanted: &Wanted,
    reader: &Reader,
) -> Result<LocalReplica<'a>, ResponseError> {
    let PartitionKey { topic, partition } = &wanted.key;
    let topic = authorized_topic(image, topic, reader)?;
    let replica = broker.local_replica(topic, *partition)?;

    // In Fetch, any negative epoch means that the client knows none.
    replica.check_leader_epoch(wanted.current_leader_epoch.max(-1))?;
    if !replica.is_leader && reader.rack.is_none() {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    if reader.replica.is_some() {
        // Followers do not use this API. These are Kafka's errors for a broker that is not a replica.
        let knows_epoch = wanted.current_leader_epoch >= 0;
        return Err(if knows_epoch {
            ResponseError::UnknownLeaderEpoch
        } else {
            ResponseError::NotLeaderOrFollower
        });
    }
    Ok(replica)
}

/// Looks up a topic. A client without the right to read it does not learn whether its name exists.
fn authorized_topic<'a>(
    image: &'a MetadataImage,
    key: &TopicKey,
    reader: &Reader,
) -> Result<&'a TopicImage, ResponseError> {
    if reader.replica.is_some() {
        // As in Kafka, a broker needs ClusterAction instead of rights on topics, but a denial is reported as a topic's error.
        let admitted = reader.access.check(Operation::ClusterAction, Resource::Cluster);
        admitted.map_err(|_| ResponseError::TopicAuthorizationFailed)?;
    }

    let (name, topic) = match key {
        TopicKey::Name(name) => (name.as_str(), image.topic(name)),
        TopicKey::Id(id) => {
            let topic = image.topic_by_id(TopicId(*id)).ok_or(ResponseError::UnknownTopicId)?;
            (&*topic.name, Some(topic))
        }
    };
    if reader.replica.is_none() {
        reader.access.check(Operation::Read, Resource::Topic(name))?;
    }
    topic.map(|topic| &**topic).ok_or(ResponseError::UnknownTopicOrPartition)
}

/// The last epoch that the client has in common with this log, and its end offset, if the client has read records that the
/// log does not have (KIP-595).
fn divergence(log: &dyn PartitionHandle, wanted: &Wanted) -> Result<Option<(i32, Offset)>, ResponseError> {
    if wanted.last_fetched_epoch < 0 {
        return Ok(None);
    }
    let found = log.end_offset_for_epoch(LeaderEpoch(wanted.last_fetched_epoch));
    let (epoch, end) = found.ok_or(ResponseError::OffsetOutOfRange)?;
    let has_diverged = epoch.0 < wanted.last_fetched_epoch || end < wanted.offset;
    Ok(has_diverged.then_some((epoch.0, end)))
}

/// The follower in the rack of this consumer, if there is one, and this broker is the leader and has another rack.
fn preferred_read_replica(
    broker: &Broker,
    image: &MetadataImage,
    log: &dyn PartitionHandle,
    offset: Offset,
    reader: &Reader,
) -> Option<BrokerId> {
    let rack = reader.rack.as_deref().filter(|rack| !rack.is_empty() && broker.config.selects_by_rack)?;
    log.preferred_read_replica(offset, &|id| {
        let registered = image.broker(id).filter(|registered| registered.is_active());
        registered.is_some_and(|registered| {
            registered.rack.as_deref() == Some(rack) && registered.listener(&reader.listener).is_some()
        })
    })
}

pub fn rejected(image: &MetadataImage, wanted: &Wanted, error: ResponseError) -> PartitionResult {
    let topic = match &wanted.key.topic {
        TopicKey::Name(name) => image.topic(name),
        TopicKey::Id(id) => image.topic_by_id(TopicId(*id)),
    };
    let response = PartitionResponse {
        current_leader: current_leader(topic.map(|t| &**t), wanted.key.partition, error),
        ..PartitionResponse::rejected(wanted.key.partition, error)
    };
    PartitionResult { response, source: None, download: None }
}
