//! Versions of messages that the codec crate (kafka-protocol 0.18) lacks, decoded and encoded here for the
//! difference.

use anyhow::{Context, Result, bail};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::{
    DescribeLogDirsResponse, GroupId, OffsetCommitRequest, OffsetFetchRequest, WriteTxnMarkersRequest,
};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message, StrBytes};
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

/// Reads the tagged fields that end a struct. These versions know none.
fn end<B: ByteBuf, T>(buf: &mut B, read: T) -> Result<T> {
    for _ in 0..varint(buf)? {
        let _tag = varint(buf)?;
        let size = varint(buf)?;
        buf.try_get_bytes(usize::try_from(size)?)?;
    }
    Ok(read)
}

fn array<B: ByteBuf, T>(buf: &mut B, element: impl Fn(&mut B) -> Result<T>) -> Result<Vec<T>> {
    array_or_null(buf, element)?.context("the array is null")
}

fn array_or_null<B: ByteBuf, T>(
    buf: &mut B,
    element: impl Fn(&mut B) -> Result<T>,
) -> Result<Option<Vec<T>>> {
    let Some(length) = varint(buf)?.checked_sub(1) else { return Ok(None) };
    (0..length).map(|_| element(buf)).collect::<Result<_>>().map(Some)
}

fn string<B: ByteBuf>(buf: &mut B) -> Result<StrBytes> {
    string_or_null(buf)?.context("the string is null")
}

fn string_or_null<B: ByteBuf>(buf: &mut B) -> Result<Option<StrBytes>> {
    let Some(length) = varint(buf)?.checked_sub(1) else { return Ok(None) };
    Ok(Some(StrBytes::from_utf8(buf.try_get_bytes(usize::try_from(length)?)?)?))
}

fn varint<B: ByteBuf>(buf: &mut B) -> Result<u32> {
    let mut value = 0;
    for shift in (0..u32::BITS).step_by(7) {
        let byte = buf.try_get_u8()?;
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    bail!("the number is too long")
}
