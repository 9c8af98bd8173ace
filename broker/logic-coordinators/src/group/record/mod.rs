//! The records of `__consumer_offsets`. They are written in the versions that Kafka 4.3 writes, and read in every
//! version that Kafka reads (`group-coordinator/src/main/resources/common/message`). The version of a key determines
//! its type.

mod consumer;
pub(super) mod group;
mod offset;
mod share;
mod streams;
#[cfg(test)]
mod tests;

use bytes::Bytes;
pub(super) use consumer::{
    ClassicValue, ConsumerKey, ConsumerRecord, CurrentValue, EpochValue, MemberValue as ConsumerMemberValue,
    PartitionEpochs, Partitions, RegexValue, TargetEpochValue,
};
pub(super) use group::{GroupValue, MemberValue};
use kafka_protocol::protocol::StrBytes;
pub(super) use offset::OffsetValue;
pub(super) use share::{ShareGroupValue, ShareMemberValue, share_key};
pub(super) use streams::{
    Role, StreamsEpochValue, StreamsKey, StreamsMemberValue, StreamsRecord, TaskKey, Tasks, in_role,
    task_lists, tasks_of,
};

use super::RecordError;
use crate::coordinator::Writer;
pub(super) use crate::coordinator::{Reader, writable};

/// `OffsetCommitKey`. The legacy version 0 has the same fields.
const OFFSET_KEY: i16 = 1;
/// `GroupMetadataKey`.
const GROUP_KEY: i16 = 2;

/// A decoded key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Offset {
        group: StrBytes,
        topic: StrBytes,
        partition: i32,
    },
    Group(StrBytes),
    /// A key of a group of the consumer protocol.
    Consumer(StrBytes, ConsumerKey),
    /// A share group, or one of its members.
    Share(StrBytes, Option<StrBytes>),
    Streams(StrBytes, StreamsKey),
}

impl Key {
    pub fn decode(bytes: &[u8]) -> Result<Key, RecordError> {
        let mut reader = Reader::new(bytes);
        match reader.version("a key", 0..=i16::MAX, i16::MAX)? {
            0 | OFFSET_KEY => {
                Ok(Key::Offset { group: reader.string()?, topic: reader.string()?, partition: reader.i32()? })
            }
            GROUP_KEY => Ok(Key::Group(reader.string()?)),
            share::MEMBER_KEY => Ok(Key::Share(reader.string()?, Some(reader.string()?))),
            share::GROUP_KEY => Ok(Key::Share(reader.string()?, None)),
            kind if StreamsKey::is_kind(kind) => {
                let (group, key) = StreamsKey::decode(kind, &mut reader)?;
                Ok(Key::Streams(group, key))
            }
            kind => {
                let (group, key) = ConsumerKey::decode(kind, &mut reader)?;
                Ok(Key::Consumer(group, key))
            }
        }
    }
}

pub(super) fn offset_key(group: &str, topic: &str, partition: i32) -> Bytes {
    let mut writer = Writer::new(OFFSET_KEY);
    writer.string(group);
    writer.string(topic);
    writer.i32(partition);
    writer.finish()
}

pub(super) fn group_key(group: &str) -> Bytes {
    let mut writer = Writer::new(GROUP_KEY);
    writer.string(group);
    writer.finish()
}
