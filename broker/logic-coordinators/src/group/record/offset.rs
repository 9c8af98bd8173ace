//! `OffsetCommitValue`: a committed offset, as stored in the log and in memory.

use bytes::Bytes;
use chronik_base_protocol::ids::TopicId;
use kafka_protocol::protocol::StrBytes;

use super::super::RecordError;
use crate::coordinator::{Reader, Writer};

/// The value for a missing timestamp.
const NO_TIMESTAMP: i64 = -1;
/// The tag of the topic's id.
const TOPIC_ID: u32 = 0;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) struct OffsetValue {
    pub offset: i64,
    /// -1 if the client did not send one.
    pub leader_epoch: i32,
    pub metadata: StrBytes,
    pub commit_timestamp_ms: i64,
    /// A fixed expiry time, regardless of the group's state. Only OffsetCommit before version 5 could set it.
    pub expire_timestamp_ms: Option<i64>,
    /// `None` in records of earlier versions.
    pub topic_id: Option<TopicId>,
}

impl OffsetValue {
    /// Encodes version 4, like Kafka. An expire timestamp needs version 1, which has neither a leader epoch nor tagged fields:
    /// there the topic's id follows the last field, where other readers ignore it.
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new(if self.expire_timestamp_ms.is_some() { 1 } else { 4 });
        writer.i64(self.offset);
        if let Some(at_ms) = self.expire_timestamp_ms {
            writer.string(&self.metadata);
            writer.i64(self.commit_timestamp_ms);
            writer.i64(at_ms);
            if let Some(id) = self.topic_id {
                writer.uuid(id.0);
            }
        } else {
            writer.i32(self.leader_epoch);
            writer.compact_string(&self.metadata);
            writer.i64(self.commit_timestamp_ms);
            writer.tagged(self.topic_id.as_ref().map(|id| (TOPIC_ID, &id.0.as_bytes()[..])).as_slice());
        }
        writer.finish()
    }

    /// The same offset, as if it had been committed at this time.
    pub fn committed_at(self, at_ms: i64) -> OffsetValue {
        let moved = |ms: i64| at_ms.saturating_add(ms.saturating_sub(self.commit_timestamp_ms));
        let expire_timestamp_ms = self.expire_timestamp_ms.map(moved);
        OffsetValue { commit_timestamp_ms: at_ms, expire_timestamp_ms, ..self }
    }

    pub fn decode(bytes: &[u8]) -> Result<OffsetValue, RecordError> {
        let mut reader = Reader::new(bytes);
        let version = reader.version("OffsetCommitValue", 0..=4, 4)?;
        let offset = reader.i64()?;
        let leader_epoch = if version >= 3 { reader.i32()? } else { -1 };
        let metadata = reader.string()?;
        let commit_timestamp_ms = reader.i64()?;
        let expires = if version == 1 { reader.i64()? } else { NO_TIMESTAMP };
        let expire_timestamp_ms = (expires != NO_TIMESTAMP).then_some(expires);
        let mut id = if version == 1 && !reader.is_at_end() { Some(reader.uuid()?) } else { None };
        reader.tagged(|tag, field| {
            if tag == TOPIC_ID {
                id = Some(field.uuid()?);
            }
            Ok(())
        })?;
        let topic_id = id.filter(|id| !id.is_nil()).map(TopicId);
        Ok(OffsetValue { offset, leader_epoch, metadata, commit_timestamp_ms, expire_timestamp_ms, topic_id })
    }
}
