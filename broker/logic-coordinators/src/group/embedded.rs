//! The messages that consumers of the classic protocol exchange through the coordinator:
//! `ConsumerProtocolSubscription` and `ConsumerProtocolAssignment`. The coordinator needs them for groups with
//! members of both protocols.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::protocol::StrBytes;

use super::RecordError;
use super::record::{PartitionEpochs, Reader};
use crate::coordinator::{Writer, writable};

/// The highest version of both messages. Later versions begin with the same fields.
const VERSION_MAX: i16 = 3;

/// The subscription of a consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Subscription {
    pub topics: Vec<StrBytes>,
    /// The partitions that the consumer owns. Since version 1.
    pub owned: Vec<(StrBytes, Vec<i32>)>,
    /// Since version 3.
    pub rack_id: Option<StrBytes>,
}

// Some clients claim a version whose later fields they do not write. So nobody decodes more than it needs.
impl Subscription {
    /// The version in which to answer it.
    pub fn version(metadata: &[u8]) -> Result<i16, RecordError> {
        decode_version(&mut Reader::new(metadata))
    }

    pub fn topics(metadata: &[u8]) -> Result<Vec<StrBytes>, RecordError> {
        let mut reader = Reader::new(metadata);
        decode_version(&mut reader)?;
        decode_topics(&mut reader)
    }

    pub fn decode(metadata: &[u8]) -> Result<Subscription, RecordError> {
        let mut reader = Reader::new(metadata);
        let version = decode_version(&mut reader)?;
        let topics = decode_topics(&mut reader)?;
        // The user data.
        reader.bytes_or_null()?;
        let owned = if version >= 1 { decode_partitions(&mut reader)? } else { Vec::new() };
        if version >= 2 {
            // The generation.
            reader.i32()?;
        }
        let rack_id = if version >= 3 { reader.string_or_null()? } else { None };
        Ok(Subscription { topics, owned, rack_id })
    }
}

fn decode_version(reader: &mut Reader<'_>) -> Result<i16, RecordError> {
    Ok(reader.version("a message of the consumer protocol", 0..=i16::MAX, i16::MAX)?.min(VERSION_MAX))
}

fn decode_topics(reader: &mut Reader<'_>) -> Result<Vec<StrBytes>, RecordError> {
    (0..reader.array()?).map(|_| reader.string()).collect()
}

fn decode_partitions(reader: &mut Reader<'_>) -> Result<Vec<(StrBytes, Vec<i32>)>, RecordError> {
    let mut topics = Vec::new();
    for _ in 0..reader.array()? {
        let topic = reader.string()?;
        let mut partitions = Vec::new();
        for _ in 0..reader.array()? {
            partitions.push(reader.i32()?);
        }
        topics.push((topic, partitions));
    }
    Ok(topics)
}

/// The assignment of a consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Assignment {
    pub partitions: Vec<(StrBytes, Vec<i32>)>,
    /// A custom assignor of the client has added its own data.
    pub has_user_data: bool,
}

impl Assignment {
    pub fn partitions(assignment: &[u8]) -> Result<Vec<(StrBytes, Vec<i32>)>, RecordError> {
        let mut reader = Reader::new(assignment);
        decode_version(&mut reader)?;
        decode_partitions(&mut reader)
    }

    pub fn decode(assignment: &[u8]) -> Result<Assignment, RecordError> {
        let mut reader = Reader::new(assignment);
        decode_version(&mut reader)?;
        let partitions = decode_partitions(&mut reader)?;
        let has_user_data = reader.bytes_or_null()?.is_some_and(|data| !data.is_empty());
        Ok(Assignment { partitions, has_user_data })
    }
}

/// Encodes an assignment in the version of the consumer's subscription. Deleted topics are left out.
pub(super) fn encode_assignment(version: i16, partitions: &PartitionEpochs, image: &MetadataImage) -> Bytes {
    let topics =
        partitions.iter().filter_map(|(id, partitions)| Some((&image.topic_by_id(*id)?.name, partitions)));
    let topics: Vec<_> = topics.filter(|(name, _)| writable(name)).collect();
    let mut writer = Writer::new(version);
    writer.i32(topics.len() as i32);
    for (name, partitions) in topics {
        writer.string(name);
        writer.i32(partitions.len() as i32);
        for partition in partitions.keys() {
            writer.i32(*partition);
        }
    }
    // No user data.
    writer.i32(-1);
    writer.finish()
}

/// Converts topic names to ids. Topics that do not exist are left out.
pub(super) fn by_id(
    topics: &[(StrBytes, Vec<i32>)],
    image: &MetadataImage,
) -> BTreeMap<TopicId, BTreeSet<i32>> {
    let mut ids: BTreeMap<TopicId, BTreeSet<i32>> = BTreeMap::new();
    for (name, partitions) in topics.iter().filter(|(_, partitions)| !partitions.is_empty()) {
        if let Some(topic) = image.topic(name) {
            ids.entry(topic.id).or_default().extend(partitions);
        }
    }
    ids
}
