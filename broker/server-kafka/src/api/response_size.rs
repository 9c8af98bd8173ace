//! Estimates the size of a response that may be much larger than its request, before it is built.

use bytes::Bytes;
use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::messages::{MetadataRequest, OffsetFetchRequest};
use kafka_protocol::protocol::Decodable;

use super::{ApiKey, RequestHead, is_served};
use crate::broker::Broker;
use crate::broker::response_memory::LARGE_RESPONSE_BYTES;

/// The size of a list is not known in advance. This estimate limits how many are built at a time.
const LIST_BYTES: usize = 128 << 10;
/// A request of at most this size names only a few topics or groups.
const FEW_NAMES_BYTES: usize = 256;
/// What a Metadata response has for a topic with a long name, for a partition, and for each of its replicas.
const TOPIC_BYTES: usize = 64;
const PARTITION_BYTES: usize = 20;
const REPLICA_BYTES: usize = 8;

/// The memory to [reserve](crate::broker::response_memory) for the response to a request; `None` if it will be small, or about as
/// large as the request.
#[inline]
pub fn estimate(broker: &Broker, head: &RequestHead, body: &Bytes) -> Option<usize> {
    use ApiKey as A;
    match ApiKey::try_from(head.api_key).ok()? {
        // The guard has checked the body only if its version is served.
        A::Metadata if is_served(head.api_key, head.version) => {
            of_metadata(&broker.metadata.image(), head.version, body)
        }
        A::OffsetFetch if is_served(head.api_key, head.version) => of_offsets(head.version, body),
        A::ConsumerGroupDescribe
        | A::DescribeConfigs
        | A::DescribeGroups
        | A::DescribeTransactions
        | A::ShareGroupDescribe
        | A::StreamsGroupDescribe => (body.len() > FEW_NAMES_BYTES).then_some(LIST_BYTES),
        A::DescribeAcls
        | A::DescribeClientQuotas
        | A::DescribeLogDirs
        | A::DescribeProducers
        | A::DescribeShareGroupOffsets
        | A::DescribeTopicPartitions
        | A::DescribeUserScramCredentials
        | A::ListConfigResources
        | A::ListGroups
        | A::ListPartitionReassignments
        | A::ListTransactions => Some(LIST_BYTES),
        _ => None,
    }
}

/// Consumers need their offsets to start, so they must not wait. They name their partitions, while tools ask for all.
fn of_offsets(version: i16, body: &Bytes) -> Option<usize> {
    let request = OffsetFetchRequest::decode(&mut body.clone(), version).ok()?;
    let wants_all = request.topics.is_none() || request.groups.iter().any(|group| group.topics.is_none());
    wants_all.then_some(LIST_BYTES)
}

/// All clients need metadata, so a request for a few topics does not wait behind those for all.
fn of_metadata(image: &MetadataImage, version: i16, body: &Bytes) -> Option<usize> {
    let size = |topics: usize, partitions: usize, replicas: usize| {
        topics * TOPIC_BYTES + partitions * PARTITION_BYTES + replicas * REPLICA_BYTES
    };
    let counts = image.replica_counts();
    let of_all = size(image.topic_count(), counts.partitions(), counts.replicas());
    if of_all < LARGE_RESPONSE_BYTES {
        return None;
    }

    // In version 0, an empty list means all topics.
    let named = MetadataRequest::decode(&mut body.clone(), version).ok()?.topics;
    let Some(named) = named.filter(|named| version > 0 || !named.is_empty()) else { return Some(of_all) };
    let topics = named.iter().filter_map(|topic| {
        image.topic_by_id(TopicId(topic.topic_id)).or_else(|| image.topic(topic.name.as_ref()?))
    });
    let sizes = topics.map(|topic| {
        let factor = topic.partitions.first().map_or(0, |partition| partition.replicas.len());
        size(1, topic.partitions.len(), topic.partitions.len() * factor)
    });
    Some(sizes.sum::<usize>().min(of_all)).filter(|bytes| *bytes >= LARGE_RESPONSE_BYTES)
}
