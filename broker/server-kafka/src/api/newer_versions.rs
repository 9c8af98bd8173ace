//! Message versions that the codec crate (kafka-protocol 0.18) lacks. Only the parts that differ from older versions
//! are decoded and encoded here.

use std::collections::HashMap;

use anyhow::{Context, Result};
use chronik_base_protocol::wire::flexible::{
    NO_TAGS, array, array_or_null, encoded_size, end, put_length, string, string_or_null,
};
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::{
    ApiVersionsRequest, DeleteGroupsResponse, DescribeLogDirsResponse, GroupId, OffsetCommitRequest,
    OffsetFetchRequest, TopicName, TransactionalId, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
    WriteTxnMarkersRequest,
};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message, StrBytes, VersionRange};
use uuid::Uuid;

/// A message whose newest versions are encoded like the last one that the crate knows.
pub struct Unchanged<T>(pub T);

impl<T: Decodable + Message> Decodable for Unchanged<T> {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        T::decode(buf, version.min(T::VERSIONS.max)).map(Unchanged)
    }
}

impl<T: Encodable + Message> Encodable for Unchanged<T> {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        self.0.encode(buf, version.min(T::VERSIONS.max))
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        self.0.compute_size(version.min(T::VERSIONS.max))
    }
}

impl<T: HeaderVersion> HeaderVersion for Unchanged<T> {
    fn header_version(version: i16) -> i16 {
        T::header_version(version)
    }
}

/// From this version on, OffsetCommit and OffsetFetch have the ids of topics instead of their names
/// (KIP-848).
pub const TOPIC_IDS: i16 = 10;

/// An OffsetCommit or OffsetFetch request, also with topic ids.
pub struct WithTopicIds<T>(pub T);

impl Decodable for WithTopicIds<OffsetCommitRequest> {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        if version < TOPIC_IDS {
            return OffsetCommitRequest::decode(buf, version).map(WithTopicIds);
        }

        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(string(buf)?))
            .with_generation_id_or_member_epoch(buf.try_get_i32()?)
            .with_member_id(string(buf)?)
            .with_group_instance_id(string_or_null(buf)?)
            .with_topics(array(buf, |buf| {
                let topic = OffsetCommitRequestTopic::default()
                    .with_topic_id(Uuid::from_u128(buf.try_get_u128()?))
                    .with_partitions(array(buf, |buf| {
                        OffsetCommitRequestPartition::decode(buf, TOPIC_IDS - 1)
                    })?);
                end(buf, topic)
            })?);
        end(buf, request).map(WithTopicIds)
    }
}

impl Decodable for WithTopicIds<OffsetFetchRequest> {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        if version < TOPIC_IDS {
            return OffsetFetchRequest::decode(buf, version).map(WithTopicIds);
        }

        let groups = array(buf, |buf| {
            let group = OffsetFetchRequestGroup::default()
                .with_group_id(GroupId(string(buf)?))
                .with_member_id(string_or_null(buf)?)
                .with_member_epoch(buf.try_get_i32()?)
                .with_topics(array_or_null(buf, |buf| {
                    let topic = OffsetFetchRequestTopics::default()
                        .with_topic_id(Uuid::from_u128(buf.try_get_u128()?))
                        .with_partition_indexes(array(buf, |buf| Ok(buf.try_get_i32()?))?);
                    end(buf, topic)
                })?);
            end(buf, group)
        })?;
        let stable = buf.try_get_u8()? != 0;
        end(buf, OffsetFetchRequest::default().with_groups(groups).with_require_stable(stable))
            .map(WithTopicIds)
    }
}

/// From this version on, TxnOffsetCommit has the ids of topics instead of their names (KIP-1319).
pub const TXN_TOPIC_IDS: i16 = 6;

/// A TxnOffsetCommit request, and its topic ids if its version has them. The ids are in the order of the topics, whose
/// names are then empty.
pub struct TxnOffsets(pub TxnOffsetCommitRequest, pub Vec<Uuid>);

impl Decodable for TxnOffsets {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        if version < TXN_TOPIC_IDS {
            return Ok(TxnOffsets(TxnOffsetCommitRequest::decode(buf, version)?, Vec::new()));
        }

        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(TransactionalId(string(buf)?))
            .with_group_id(GroupId(string(buf)?))
            .with_producer_id(buf.try_get_i64()?.into())
            .with_producer_epoch(buf.try_get_i16()?)
            .with_generation_id(buf.try_get_i32()?)
            .with_member_id(string(buf)?)
            .with_group_instance_id(string_or_null(buf)?);
        let topics = array(buf, |buf| {
            let id = Uuid::from_u128(buf.try_get_u128()?);
            let partitions =
                array(buf, |buf| TxnOffsetCommitRequestPartition::decode(buf, TXN_TOPIC_IDS - 1))?;
            end(buf, (TxnOffsetCommitRequestTopic::default().with_partitions(partitions), id))
        })?;
        let (topics, ids) = topics.into_iter().unzip();
        end(buf, TxnOffsets(request.with_topics(topics), ids))
    }
}

/// A TxnOffsetCommit response, and the id of each topic if its version has ids.
pub struct TxnOffsetResults(pub TxnOffsetCommitResponse, pub HashMap<TopicName, Uuid>);

impl Encodable for TxnOffsetResults {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        let TxnOffsetResults(response, ids) = self;
        if version < TXN_TOPIC_IDS {
            return response.encode(buf, version);
        }
        buf.put_i32(response.throttle_time_ms);
        put_length(buf, response.topics.len());
        for topic in &response.topics {
            buf.put_u128(ids.get(&topic.name).context("a topic has no id")?.as_u128());
            put_length(buf, topic.partitions.len());
            topic.partitions.iter().try_for_each(|partition| partition.encode(buf, TXN_TOPIC_IDS - 1))?;
            buf.put_u8(NO_TAGS);
        }
        buf.put_u8(NO_TAGS);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        if version < TXN_TOPIC_IDS { self.0.compute_size(version) } else { encoded_size(self, version) }
    }
}

impl HeaderVersion for TxnOffsetResults {
    fn header_version(version: i16) -> i16 {
        TxnOffsetCommitResponse::header_version(version)
    }
}

/// An ApiVersions request. Since version 5, it may name the broker that the client means to reach (KIP-1242).
pub struct VersionsQuery {
    pub request: ApiVersionsRequest,
    pub cluster_id: Option<StrBytes>,
    pub node_id: Option<i32>,
}

impl Decodable for VersionsQuery {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        if version < 5 {
            return Ok(VersionsQuery {
                request: Decodable::decode(buf, version)?,
                cluster_id: None,
                node_id: None,
            });
        }

        let request = ApiVersionsRequest::default()
            .with_client_software_name(string(buf)?)
            .with_client_software_version(string(buf)?);
        let cluster_id = string_or_null(buf)?;
        let node_id = Some(buf.try_get_i32()?).filter(|id| *id != -1);
        end(buf, VersionsQuery { request, cluster_id, node_id })
    }
}

/// A DeleteGroups response. Since version 3, each result may have a message. Kafka has one only for streams groups.
pub struct DeletedGroups(pub DeleteGroupsResponse);

const DELETION_MESSAGES: i16 = 3;

impl Encodable for DeletedGroups {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        if version < DELETION_MESSAGES {
            return self.0.encode(buf, version);
        }
        buf.put_i32(self.0.throttle_time_ms);
        put_length(buf, self.0.results.len());
        for result in &self.0.results {
            // The zero that ends a result in the older version serves as the null message.
            result.encode(buf, DELETION_MESSAGES - 1)?;
            buf.put_u8(NO_TAGS);
        }
        buf.put_u8(NO_TAGS);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        encoded_size(self, version)
    }
}

impl Decodable for DeletedGroups {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        if version < DELETION_MESSAGES {
            return DeleteGroupsResponse::decode(buf, version).map(DeletedGroups);
        }
        let response = DeleteGroupsResponse::default().with_throttle_time_ms(buf.try_get_i32()?);
        let results = array(buf, |buf| {
            let result = DeletableGroupResult::default()
                .with_group_id(GroupId(string(buf)?))
                .with_error_code(buf.try_get_i16()?);
            let _message = string_or_null(buf)?;
            end(buf, result)
        })?;
        end(buf, DeletedGroups(response.with_results(results)))
    }
}

impl Message for DeletedGroups {
    const VERSIONS: VersionRange = VersionRange { min: 0, max: DELETION_MESSAGES };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl HeaderVersion for DeletedGroups {
    fn header_version(version: i16) -> i16 {
        DeleteGroupsResponse::header_version(version)
    }
}

/// The markers of a WriteTxnMarkers request. Each has the version of its transaction since version 2
/// (KIP-1228).
pub struct Markers(pub Vec<(WritableTxnMarker, i8)>);

impl Decodable for Markers {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        if version < 2 {
            let markers = WriteTxnMarkersRequest::decode(buf, version)?.markers.into_iter();
            return Ok(Markers(markers.map(|marker| (marker, 0)).collect()));
        }

        let markers = array(buf, |buf| {
            let marker = WritableTxnMarker::default()
                .with_producer_id(buf.try_get_i64()?.into())
                .with_producer_epoch(buf.try_get_i16()?)
                .with_transaction_result(buf.try_get_u8()? != 0)
                .with_topics(array(buf, |buf| WritableTxnMarkerTopic::decode(buf, 1))?)
                .with_coordinator_epoch(buf.try_get_i32()?);
            let transaction_version = buf.try_get_i8()?;
            end(buf, (marker, transaction_version))
        })?;
        end(buf, Markers(markers))
    }
}

/// The description of a broker's only log directory. Since version 5 it says whether the directory is
/// cordoned, that is, gets no new partitions (KIP-1066).
pub struct LogDir {
    pub response: DescribeLogDirsResponse,
    pub is_cordoned: bool,
}

const CORDONED: i16 = 5;

impl Encodable for LogDir {
    /// The new field comes before the two zeros that end the directory and the response.
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        debug_assert_eq!(self.response.results.len(), 1);
        self.response.encode(buf, version.min(CORDONED - 1))?;
        if version >= CORDONED {
            buf.seek(buf.offset() - 2);
            buf.put_slice(&[u8::from(self.is_cordoned), 0, 0]);
        }
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        Ok(self.response.compute_size(version.min(CORDONED - 1))? + usize::from(version >= CORDONED))
    }
}

impl HeaderVersion for LogDir {
    fn header_version(version: i16) -> i16 {
        DescribeLogDirsResponse::header_version(version)
    }
}
