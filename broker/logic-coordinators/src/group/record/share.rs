//! The records of share groups: Kafka's `ShareGroupMemberMetadata` and `ShareGroupMetadata`. Assignments follow from these, and
//! are not stored.

use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::super::RecordError;
use crate::coordinator::{Reader, Writer};

pub(super) const MEMBER_KEY: i16 = 10;
pub(super) const GROUP_KEY: i16 = 11;

/// The key of a member, or without one that of the group.
pub(in super::super) fn share_key(group: &str, member: Option<&str>) -> Bytes {
    let mut writer = Writer::new(if member.is_some() { MEMBER_KEY } else { GROUP_KEY });
    writer.string(group);
    if let Some(member) = member {
        writer.string(member);
    }
    writer.finish()
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in super::super) struct ShareMemberValue {
    pub rack: Option<StrBytes>,
    pub client_id: StrBytes,
    pub client_host: StrBytes,
    pub topics: BTreeSet<StrBytes>,
}

impl ShareMemberValue {
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new(0);
        writer.compact_string_or_null(self.rack.as_deref());
        writer.compact_string(&self.client_id);
        writer.compact_string(&self.client_host);
        writer.compact_array(self.topics.len());
        for topic in &self.topics {
            writer.compact_string(topic);
        }
        writer.tagged(&[]);
        writer.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<ShareMemberValue, RecordError> {
        let mut reader = Reader::new(bytes);
        reader.version("a member of a share group", 0..=0, 0)?;
        let rack = reader.string_or_null()?;
        let client_id = reader.string()?;
        let client_host = reader.string()?;
        let topics = (0..reader.array()?).map(|_| reader.string()).collect::<Result<_, _>>()?;
        Ok(ShareMemberValue { rack, client_id, client_host, topics })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) struct ShareGroupValue {
    pub epoch: i32,
    /// A hash of the ids and the numbers of partitions of the subscribed topics.
    pub topics_hash: i64,
}

impl ShareGroupValue {
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new(0);
        writer.i32(self.epoch);
        writer.i64(self.topics_hash);
        writer.tagged(&[]);
        writer.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<ShareGroupValue, RecordError> {
        let mut reader = Reader::new(bytes);
        reader.version("a share group", 0..=0, 0)?;
        Ok(ShareGroupValue { epoch: reader.i32()?, topics_hash: reader.i64()? })
    }
}
