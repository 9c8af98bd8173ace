//! Reads the state of all requested partitions, and their records within the request's limits.

use std::sync::Arc;

use bytes::Bytes;
use chronik_core::metadata::MetadataImage;
use chronik_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use chronik_protocol::record_batch::{Batches, Crc};
use chronik_storage::BoxFuture;
use chronik_storage::handle::PartitionHandle;
use chronik_storage::partition::ReadError;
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
}

/// The result of reading all partitions once.
pub struct Pass {
    /// In the order of the requested partitions.
    pub results: Vec<PartitionResult>,
    pub bytes: usize,
    /// The response has an error, a diverging epoch, or another replica to read from, and must be sent at once.
    pub urgent: bool,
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

/// Reads all partitions in order. When the limit of bytes is reached, the remaining ones are returned without
/// records.
pub async fn read_all(broker: &Broker, image: &MetadataImage, wanted: &[Wanted], reader: &Reader) -> Pass {
    let mut pass = Pass { results: Vec::with_capacity(wanted.len()), bytes: 0, urgent: false };
    let mut bytes_left = reader.max_bytes;
    for partition in wanted {
        let result = match read_one(broker, image, partition, reader, bytes_left, pass.bytes == 0).await {
            Ok(result) => result,
            Err(error) => {
                PartitionResult { response: rejected(image, partition, error), source: None, download: None }
            }
        };
        let bytes = result.response.records.iter().map(Bytes::len).sum::<usize>();
        pass.bytes += bytes;
        bytes_left = bytes_left.saturating_sub_unsigned(bytes as u64).max(0);
        pass.urgent |= result.status().is_urgent;
        pass.results.push(result);
    }
    pass
}

async fn read_one(
    broker: &Broker,
    image: &MetadataImage,
    wanted: &Wanted,
    reader: &Reader,
    bytes_left: i64,
    first: bool,
) -> Result<PartitionResult, ResponseError> {
    let PartitionKey { topic, partition } = &wanted.key;
    if reader.replica.is_some() {
        // As in Kafka, a broker needs ClusterAction instead of rights on topics, but a denial is reported as a topic's error.
        let admitted = reader.access.check(Operation::ClusterAction, Resource::Cluster);
        admitted.map_err(|_| ResponseError::TopicAuthorizationFailed)?;
    }
    let (name, topic) = match topic {
        TopicKey::Name(name) => (name.as_str(), image.topic(name)),
        TopicKey::Id(id) => {
            let topic = image
                .topic_by_id(chronik_protocol::ids::TopicId(*id))
                .ok_or(ResponseError::UnknownTopicId)?;
            (&*topic.name, Some(topic))
        }
    };
    if reader.replica.is_none() {
        reader.access.check(Operation::Read, Resource::Topic(name))?;
    }
    let topic = topic.ok_or(ResponseError::UnknownTopicOrPartition)?;
    let replica = broker.local_replica(topic, *partition)?;
    // In Fetch, any negative epoch means that the client knows none.
    replica.check_leader_epoch(wanted.current_leader_epoch.max(-1))?;
    if !replica.is_leader && reader.rack.is_none() {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    if reader.replica.is_some() {
        // Followers do not use this API. These are Kafka's errors for a broker that is not a replica.
        return Err(match wanted.current_leader_epoch {
            epoch if epoch >= 0 => ResponseError::UnknownLeaderEpoch,
            _ => ResponseError::NotLeaderOrFollower,
        });
    }
    let log = replica.log()?;
    let offsets = log.offsets();
    let mut response = PartitionResponse {
        index: *partition,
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
    let blocked = reader.read_committed && offsets.last_stable < offsets.high_watermark;
    let source = Some(Source {
        log: log.clone(),
        committed_bytes: offsets.committed_bytes,
        blocked_at: blocked.then_some(offsets.last_stable),
    });
    if response.preferred_read_replica.is_some() {
        response.aborted = None;
        return Ok(PartitionResult { response, source, download: None });
    }
    // At a follower, this sends the consumer back to the leader, which may have the offset.
    if wanted.offset < offsets.log_start || wanted.offset > offsets.log_end {
        return Err(ResponseError::OffsetOutOfRange);
    }
    if wanted.last_fetched_epoch >= 0 {
        let (epoch, end) = log
            .end_offset_for_epoch(LeaderEpoch(wanted.last_fetched_epoch))
            .ok_or(ResponseError::OffsetOutOfRange)?;
        if epoch.0 < wanted.last_fetched_epoch || end < wanted.offset {
            if !replica.is_leader {
                // The consumer may have records that this broker does not have yet.
                return Err(ResponseError::OffsetOutOfRange);
            }
            response.diverging = Some((epoch.0, end));
            response.aborted = None;
            return Ok(PartitionResult { response, source, download: None });
        }
    }
    let end = if reader.read_committed { offsets.last_stable } else { offsets.high_watermark };
    if wanted.offset < end && !reader.throttled {
        let limit = usize::try_from(bytes_left.min(i64::from(wanted.max_bytes)));
        let limit = limit.map_err(|_| ResponseError::InvalidRequest)?;
        if limit == 0 && !first {
            return Ok(PartitionResult { response, source, download: None });
        }
        let (from, is_committed) = (wanted.offset, reader.read_committed);
        let read = async move {
            match is_committed {
                true => log.read_committed(from, end, limit, first).await,
                false => log.read(from, end, limit, first).await,
            }
        };
        let read = if from < offsets.local_start {
            // The other partitions do not wait for the tier.
            let mut read = read.boxed();
            let Some(ready) = (&mut read).now_or_never() else {
                return Ok(PartitionResult {
                    response,
                    source: None,
                    download: Some(read.map(drop).boxed()),
                });
            };
            ready
        } else {
            read.await
        };
        let read = match read {
            // No records yet, and no error: the consumer asks again. New records are no reason to answer earlier.
            Err(ReadError::Repairing | ReadError::TierUnavailable) => {
                return Ok(PartitionResult { response, source: None, download: None });
            }
            read => read.map_err(|e| e.respond(replica.id, Some(wanted.offset)))?,
        };
        response.records = read.pieces;
        response.aborted = reader.read_committed.then_some(read.aborted);
    }
    Ok(PartitionResult { response, source, download: None })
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

fn rejected(image: &MetadataImage, wanted: &Wanted, error: ResponseError) -> PartitionResponse {
    let topic = match &wanted.key.topic {
        TopicKey::Name(name) => image.topic(name),
        TopicKey::Id(id) => image.topic_by_id(chronik_protocol::ids::TopicId(*id)),
    };
    PartitionResponse {
        current_leader: current_leader(topic.map(|t| &**t), wanted.key.partition, error),
        ..PartitionResponse::rejected(wanted.key.partition, error)
    }
}
