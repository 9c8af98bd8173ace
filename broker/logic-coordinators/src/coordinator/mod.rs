//! What all coordinators share: the partitions of ids, records in Kafka's encoding, timers, and tickets for
//! pending requests.

mod by_id;
mod placement;
mod subject;
mod timers;
mod wire;

pub(crate) use by_id::ById;
use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
pub use placement::partition_of_id;
pub use subject::Subject;
use thiserror::Error;
pub(crate) use timers::Timers;
pub(crate) use wire::{Reader, Writer, writable};

/// Identifies a pending request to the caller (`cluster-coordinators/coordinator`), which matches the response to it. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// What a shard may do at the moment.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// It must refuse requests that would lead to a larger batch, so that no client can make an append fail.
    pub batch_bytes_max: usize,
    /// Whether the coordinator has memory for new ids.
    pub has_room: bool,
}

/// One record for a coordinator's topic, in Kafka's own format. Without a value it is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl Record {
    /// The size of key and value together.
    pub fn size(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Why a record of a coordinator's topic could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    #[error("the record is truncated or has invalid lengths")]
    Malformed,
    #[error("unsupported version {version} of {what}")]
    Version { what: &'static str, version: i16 },
}

/// A copy with its own allocation. The strings of a request are slices of the connection's buffer; long-lived
/// state must not keep whole buffers alive.
pub(crate) fn own(text: &StrBytes) -> StrBytes {
    if text.is_empty() { StrBytes::new() } else { StrBytes::from_string(text.as_str().to_owned()) }
}

/// A client's text for a log line: shortened, and with control characters escaped.
pub(crate) fn for_log(text: &str) -> String {
    const CHARS_MAX: usize = 200;
    let mut shown = String::new();
    for (count, character) in text.chars().enumerate() {
        if count == CHARS_MAX {
            return shown + "…";
        } else if character.is_control() {
            shown.extend(character.escape_debug());
        } else {
            shown.push(character);
        }
    }
    shown
}
