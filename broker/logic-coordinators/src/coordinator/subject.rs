//! The parts of a shard's state, so that a query waits only for the records that it would show.

use kafka_protocol::protocol::StrBytes;

/// What a record changes, or a query shows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    /// The state of one group without its offsets, or of one transactional id.
    State(StrBytes),
    /// The offsets of one group.
    Offsets(StrBytes),
    /// The list of all groups or transactional ids, with their states.
    List,
}
