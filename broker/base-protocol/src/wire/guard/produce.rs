//! Parses a Produce request in place, since it is by far the most frequent one. Its limits and errors are those of
//! [`check_body`].
//!
//! [`check_body`]: super::check_body

use kafka_protocol::messages::ApiKey;

use super::walk::{Checked, Walk};
use super::{Cost, Flaw, GuardError, Limits};
use crate::ids::{TopicId, Uuid};

/// From this version on, requests contain topic ids instead of names (KIP-516).
const BY_ID: i16 = 13;

const TOPICS: &str = "Produce.TopicData";
const PARTITIONS: &str = "Produce.TopicData.PartitionData";
/// What the shapes charge for each element of these arrays, in bytes.
const TOPIC_MEMORY: usize = 96;
const PARTITION_MEMORY: usize = 64;

/// A Produce request without its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Produce<'a> {
    pub transactional_id: Option<&'a str>,
    pub acks: i16,
    pub timeout_ms: i32,
    pub cost: Cost,
}

/// How a request refers to a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TopicRef<'a> {
    Name(&'a str),
    Id(TopicId),
}

/// What a request has for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducedBatch<'a> {
    pub topic: TopicRef<'a>,
    pub partition: i32,
    /// Not checked yet. Empty for null.
    pub records: &'a [u8],
}

/// Parses a body without allocating, and passes its batches to `visit` in order.
///
/// # Errors
/// [`GuardError`] if the request is malformed or too large. Some batches may have been visited by then.
pub fn parse_produce<'a>(
    version: i16,
    body: &'a [u8],
    limits: &Limits,
    visit: &mut dyn FnMut(ProducedBatch<'a>),
) -> Result<Produce<'a>, GuardError> {
    let message = super::request(ApiKey::Produce as i16)?;
    let mut walk = Walk::new(message, version, body, limits)?;
    let transactional_id = walk.string("Produce.TransactionalId")?;
    let acks = walk.input.int16("Produce.Acks")?;
    let timeout_ms = walk.input.int32("Produce.TimeoutMs")?;

    for _ in 0..array_length(&mut walk, TOPIC_MEMORY, TOPICS)? {
        let topic = topic(&mut walk, version)?;
        for _ in 0..array_length(&mut walk, PARTITION_MEMORY, PARTITIONS)? {
            let partition = walk.input.int32("Produce.TopicData.PartitionData.Index")?;
            let records = walk.bytes("Produce.TopicData.PartitionData.Records")?.unwrap_or_default();
            walk.end_of_structure(&[], PARTITIONS)?;
            visit(ProducedBatch { topic, partition, records });
        }
        walk.end_of_structure(&[], TOPICS)?;
    }

    walk.end_of_structure(&[], message.name)?;
    Ok(Produce { transactional_id, acks, timeout_ms, cost: walk.cost() })
}

fn topic<'a>(walk: &mut Walk<'a>, version: i16) -> Checked<TopicRef<'a>> {
    if version >= BY_ID {
        let id = walk.input.array("Produce.TopicData.TopicId")?;
        return Ok(TopicRef::Id(TopicId(Uuid::from_bytes(id))));
    }
    let field = "Produce.TopicData.Name";
    let at = walk.input.at;
    walk.string(field)?.map(TopicRef::Name).ok_or(GuardError::Malformed { field, at, flaw: Flaw::Null })
}

fn array_length(walk: &mut Walk<'_>, memory: usize, field: &'static str) -> Checked<usize> {
    let at = walk.input.at;
    walk.array_length(1, memory, field)?.ok_or(GuardError::Malformed { field, at, flaw: Flaw::Null })
}
