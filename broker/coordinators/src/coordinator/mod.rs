//! What all coordinators share: the partitions of ids, records in Kafka's encoding, timers, and tickets for
//! pending requests.

mod placement;
mod subject;
mod timers;
mod wire;

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
pub use placement::partition_of_id;
pub use subject::Subject;
use thiserror::Error;
pub(crate) use timers::Timers;
pub(crate) use wire::{Reader, Writer, writable};

/// Identifies a pending request to the caller (`coordination/coordinator`), which matches the response to it. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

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
