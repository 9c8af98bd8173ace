//! What brokers ask each other for share groups.

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_logic_coordinators::share::ShareKey;
use chronik_logic_coordinators::share::state::StateRequest;
use chronik_logic_data::blob::Blob;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShareRequest {
    /// For the leader of this partition of `__share_group_state`.
    State(i32, Vec<StateRequest>),
    /// A batch for the leader of a dead-letter topic's partition.
    DeadLetters(TopicIdPartition, Blob),
    /// For the leader of these share-partitions, whose dead letters wait.
    Open(Vec<ShareKey>),
}
