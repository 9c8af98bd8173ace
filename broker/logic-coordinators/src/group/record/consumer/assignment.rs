//! `ConsumerGroupTargetAssignmentMemberValue` and `ConsumerGroupCurrentMemberAssignmentValue`: the target and the
//! current assignment of a member.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_base_protocol::ids::TopicId;

use super::super::super::RecordError;
use super::super::super::epochs::{AssignedSince, Assignment, Current, MemberState};
use super::VERSION;
use crate::coordinator::{Reader, Writer};

pub(in super::super::super) type Partitions = Assignment<TopicId>;
pub(in super::super::super) type PartitionEpochs = AssignedSince<TopicId>;
pub(in super::super::super) type CurrentValue = Current<TopicId>;

/// Kafka's numbers for the states.
impl MemberState {
    fn number(self) -> i8 {
        match self {
            MemberState::Stable => 0,
            MemberState::UnrevokedPartitions => 1,
            MemberState::UnreleasedPartitions => 2,
            MemberState::Unknown => 127,
        }
    }

    fn of(number: i8) -> MemberState {
        match number {
            0 => MemberState::Stable,
            1 => MemberState::UnrevokedPartitions,
            2 => MemberState::UnreleasedPartitions,
            _ => MemberState::Unknown,
        }
    }
}

impl CurrentValue {
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new(VERSION);
        writer.i32(self.epoch);
        writer.i32(self.previous_epoch);
        writer.i8(self.state.number());
        encode_epochs(&mut writer, &self.assigned);
        encode_epochs(&mut writer, &self.pending_revocation);
        writer.tagged(&[]);
        writer.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<CurrentValue, RecordError> {
        let mut reader = Reader::new(bytes);
        reader.version("ConsumerGroupCurrentMemberAssignmentValue", VERSION..=VERSION, VERSION)?;
        let epoch = reader.i32()?;
        let value = CurrentValue {
            epoch,
            previous_epoch: reader.i32()?,
            state: MemberState::of(reader.i8()?),
            assigned: decode_epochs(&mut reader, epoch)?,
            pending_revocation: decode_epochs(&mut reader, epoch)?,
        };
        reader.tags()?;
        Ok(value)
    }
}

fn encode_epochs(writer: &mut Writer, topics: &PartitionEpochs) {
    writer.compact_array(topics.len());
    for (topic, partitions) in topics {
        writer.uuid(topic.0);
        encode_partition_epochs(writer, partitions);
    }
}

/// Writes the partitions, and their epochs as the tagged field that ends their struct.
pub(in super::super) fn encode_partition_epochs(writer: &mut Writer, partitions: &BTreeMap<i32, i32>) {
    writer.compact_array(partitions.len());
    for partition in partitions.keys() {
        writer.i32(*partition);
    }
    let mut epochs = Writer::inner();
    epochs.compact_array(partitions.len());
    for epoch in partitions.values() {
        epochs.i32(*epoch);
    }
    writer.tagged(&[(0, &epochs.finish())]);
}

fn decode_epochs(reader: &mut Reader<'_>, member_epoch: i32) -> Result<PartitionEpochs, RecordError> {
    let mut topics = PartitionEpochs::new();
    for _ in 0..reader.array()? {
        let topic = TopicId(reader.uuid()?);
        let partitions = decode_partition_epochs(reader, member_epoch)?;
        if !partitions.is_empty() {
            topics.entry(topic).or_default().extend(partitions);
        }
    }
    Ok(topics)
}

/// Kafka before 4.3 did not write epochs. Then, or if their number does not match, the member's epoch is used.
pub(in super::super) fn decode_partition_epochs(
    reader: &mut Reader<'_>,
    member_epoch: i32,
) -> Result<BTreeMap<i32, i32>, RecordError> {
    let partitions = decode_ints(reader)?;
    let mut epochs = None;
    reader.tagged(|tag, field| {
        if tag == 0 {
            epochs = decode_ints_or_null(field)?;
        }
        Ok(())
    })?;
    let valid = epochs.filter(|epochs: &Vec<i32>| epochs.len() == partitions.len());
    let epochs = valid.unwrap_or_else(|| vec![member_epoch.max(0); partitions.len()]);
    Ok(partitions.into_iter().zip(epochs).collect())
}

fn decode_ints(reader: &mut Reader<'_>) -> Result<Vec<i32>, RecordError> {
    decode_ints_or_null(reader)?.ok_or(RecordError::Malformed)
}

fn decode_ints_or_null(reader: &mut Reader<'_>) -> Result<Option<Vec<i32>>, RecordError> {
    let Some(length) = reader.array_or_null()? else { return Ok(None) };
    let mut ints = Vec::new();
    for _ in 0..length {
        ints.push(reader.i32()?);
    }
    Ok(Some(ints))
}

pub(super) fn encode_target(topics: &Partitions) -> Bytes {
    let mut writer = Writer::new(VERSION);
    writer.compact_array(topics.len());
    for (topic, partitions) in topics {
        writer.uuid(topic.0);
        writer.compact_array(partitions.len());
        for partition in partitions {
            writer.i32(*partition);
        }
        writer.tagged(&[]);
    }
    writer.tagged(&[]);
    writer.finish()
}

pub(super) fn decode_target(bytes: &[u8]) -> Result<Partitions, RecordError> {
    let mut reader = Reader::new(bytes);
    reader.version("ConsumerGroupTargetAssignmentMemberValue", VERSION..=VERSION, VERSION)?;
    let mut topics = Partitions::new();
    for _ in 0..reader.array()? {
        let topic = TopicId(reader.uuid()?);
        let partitions = decode_ints(&mut reader)?;
        reader.tags()?;
        if !partitions.is_empty() {
            topics.entry(topic).or_default().extend(partitions);
        }
    }
    reader.tags()?;
    Ok(topics)
}
