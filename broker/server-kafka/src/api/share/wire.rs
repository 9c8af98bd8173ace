//! The versions of the share APIs that the codec crate lacks, as in [`crate::api::newer_versions`].

use anyhow::Result;
use chronik_base_protocol::wire::flexible::{
    NO_TAGS, array, encoded_size, end, put_length, put_string, string_or_null,
};
use kafka_protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponsePartition;
use kafka_protocol::messages::{
    DescribeShareGroupOffsetsResponse, GroupId, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
    ShareFetchRequest,
};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};

/// From this version of ShareFetch and ShareAcknowledge on, locks can be renewed, and the number of records can be strict.
const RENEWALS: i16 = 2;

/// A ShareFetch or ShareAcknowledge request.
pub struct WithModes<T> {
    pub request: T,
    /// 0: whole batches, 1: at most `max_records` (KIP-1206).
    pub acquire_mode: i8,
    /// Whether the request's acknowledgements may renew locks (KIP-1222).
    pub renews: bool,
}

impl Decodable for WithModes<ShareFetchRequest> {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        if version < RENEWALS {
            return Ok(WithModes {
                request: Decodable::decode(buf, version)?,
                acquire_mode: 0,
                renews: false,
            });
        }

        let request = ShareFetchRequest::default()
            .with_group_id(string_or_null(buf)?.map(GroupId))
            .with_member_id(string_or_null(buf)?)
            .with_share_session_epoch(buf.try_get_i32()?)
            .with_max_wait_ms(buf.try_get_i32()?)
            .with_min_bytes(buf.try_get_i32()?)
            .with_max_bytes(buf.try_get_i32()?)
            .with_max_records(buf.try_get_i32()?)
            .with_batch_size(buf.try_get_i32()?);
        let acquire_mode = buf.try_get_i8()?;
        let renews = buf.try_get_u8()? != 0;
        let request = request
            .with_topics(array(buf, |buf| Decodable::decode(buf, RENEWALS - 1))?)
            .with_forgotten_topics_data(array(buf, |buf| Decodable::decode(buf, RENEWALS - 1))?);
        end(buf, WithModes { request, acquire_mode, renews })
    }
}

impl Decodable for WithModes<ShareAcknowledgeRequest> {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        if version < RENEWALS {
            return Ok(WithModes {
                request: Decodable::decode(buf, version)?,
                acquire_mode: 0,
                renews: false,
            });
        }

        let request = ShareAcknowledgeRequest::default()
            .with_group_id(string_or_null(buf)?.map(GroupId))
            .with_member_id(string_or_null(buf)?)
            .with_share_session_epoch(buf.try_get_i32()?);
        let renews = buf.try_get_u8()? != 0;
        let request = request.with_topics(array(buf, |buf| Decodable::decode(buf, RENEWALS - 1))?);
        end(buf, WithModes { request, acquire_mode: 0, renews })
    }
}

/// A ShareAcknowledge response, and the duration of the group's locks.
pub struct Acknowledged(pub ShareAcknowledgeResponse, pub i32);

impl Encodable for Acknowledged {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        let Acknowledged(response, lock_ms) = self;
        if version < RENEWALS {
            return response.encode(buf, version);
        }
        buf.put_i32(response.throttle_time_ms);
        buf.put_i16(response.error_code);
        put_string(buf, response.error_message.as_deref());
        buf.put_i32(*lock_ms);
        put_length(buf, response.responses.len());
        response.responses.iter().try_for_each(|topic| topic.encode(buf, RENEWALS - 1))?;
        put_length(buf, response.node_endpoints.len());
        response.node_endpoints.iter().try_for_each(|node| node.encode(buf, RENEWALS - 1))?;
        buf.put_u8(NO_TAGS);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        encoded_size(self, version)
    }
}

impl HeaderVersion for Acknowledged {
    fn header_version(version: i16) -> i16 {
        ShareAcknowledgeResponse::header_version(version)
    }
}

/// A DescribeShareGroupOffsets response, and the lag of each of its partitions, in order. Lags are sent from version 1
/// on (KIP-1226).
pub struct WithLags(pub DescribeShareGroupOffsetsResponse, pub Vec<i64>);

impl Encodable for WithLags {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {
        let WithLags(response, lags) = self;
        if version == 0 {
            return response.encode(buf, version);
        }

        let mut lags = lags.iter().copied();
        buf.put_i32(response.throttle_time_ms);
        put_length(buf, response.groups.len());
        for group in &response.groups {
            put_string(buf, Some(&group.group_id));
            put_length(buf, group.topics.len());
            for topic in &group.topics {
                put_string(buf, Some(&topic.topic_name));
                buf.put_u128(topic.topic_id.as_u128());
                put_length(buf, topic.partitions.len());
                for partition in &topic.partitions {
                    put_partition(buf, partition, lags.next().unwrap_or(-1));
                }
                buf.put_u8(NO_TAGS);
            }
            end_with_error(buf, group.error_code, group.error_message.as_deref());
        }
        buf.put_u8(NO_TAGS);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        encoded_size(self, version)
    }
}

fn put_partition<B: ByteBufMut>(
    buf: &mut B,
    partition: &DescribeShareGroupOffsetsResponsePartition,
    lag: i64,
) {
    buf.put_i32(partition.partition_index);
    buf.put_i64(partition.start_offset);
    buf.put_i32(partition.leader_epoch);
    buf.put_i64(lag);
    end_with_error(buf, partition.error_code, partition.error_message.as_deref());
}

/// Writes the last fields of a group or a partition.
fn end_with_error<B: ByteBufMut>(buf: &mut B, code: i16, message: Option<&str>) {
    buf.put_i16(code);
    put_string(buf, message);
    buf.put_u8(NO_TAGS);
}

impl HeaderVersion for WithLags {
    fn header_version(version: i16) -> i16 {
        DescribeShareGroupOffsetsResponse::header_version(version)
    }
}
