//! What a follower's log remembers while it is being cut, or replaced by an empty one.

use bytes::Bytes;
use chronik_base_protocol::ids::{Offset, WalPosition};
use serde::{Deserialize, Serialize};

use super::leader_epochs::{EpochStart, LeaderEpochs};
use super::producer_state::ProducerStateMap;
use super::removals::Removals;

/// A truncation that is not in a checkpoint yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Truncation {
    /// Earlier entries of the partition in the WAL do not count any more.
    pub at: WalPosition,
    /// The log end after the truncation.
    pub end: Offset,
    /// Whether the whole log was replaced by an empty one.
    pub replaces: bool,
}

/// What a log knows about the records before an offset. A replica that begins there starts with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartState {
    pub epochs: Vec<EpochStart>,
    pub removals: Removals,
    /// A snapshot of the producers; empty for none. It is sent as raw bytes, outside of the serialized message.
    #[serde(skip)]
    pub producers: Bytes,
}

/// An empty log that is about to replace another.
#[derive(Clone, Debug)]
pub(super) struct Replacement {
    pub offset: Offset,
    pub epochs: LeaderEpochs,
    pub removals: Removals,
    pub producers: ProducerStateMap,
    /// Whether the files of the old log are [kept](super::kept).
    pub keeps_files: bool,
}
