//! The types with which openraft is instantiated.

use std::fmt;

use chronik_base_protocol::ids::{BrokerId, DiskUuid};
pub use chronik_logic_data::metadata::Applied;
use chronik_logic_data::metadata::MetadataRecord;
use chronik_logic_data::metadata::image::NO_LEADER;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::errors::ErrorSource;
use serde::{Deserialize, Serialize};

/// A voter, in addition to its broker id. A voter is identified by broker id and disk: one that comes back with another
/// disk has lost its log and its votes, and must not vote under its old identity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Voter {
    pub disk_uuid: DiskUuid,
}

impl fmt::Display for Voter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "disk {}", self.disk_uuid)
    }
}

/// The records of one log entry, which are applied as a whole.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Batch(pub Vec<MetadataRecord>);

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} records", self.0.len())
    }
}

/// The cause of one of openraft's errors. Its own type would show users the names of Rust's types.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{0}")]
pub struct Cause(String);

impl ErrorSource for Cause {
    fn from_error<E: std::error::Error + 'static>(error: &E) -> Cause {
        Cause(error.to_string())
    }

    fn from_string(text: impl ToString) -> Cause {
        Cause(text.to_string())
    }
}

openraft::declare_raft_types!(
    pub TypeConfig:
        D = Batch,
        R = Applied,
        NodeId = u64,
        Node = Voter,
        ErrorSource = Cause,
);

/// openraft's id of a member: its broker id, and in the high 32 bits the generation of its disk. So a disk that replaces
/// another is another member. The disk that founded the cluster has generation 0.
pub type NodeId = u64;
pub type Membership = openraft::Membership<NodeId, Voter>;
pub type Entry = EntryOf<TypeConfig>;
pub type LogId = LogIdOf<TypeConfig>;
pub type Vote = VoteOf<TypeConfig>;
pub type SnapshotMeta = SnapshotMetaOf<TypeConfig>;
pub type StoredMembership = StoredMembershipOf<TypeConfig>;

/// A [`SnapshotMeta`] as it is stored and sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotHeader {
    last_log_id: Option<LogId>,
    last_membership: StoredMembership,
    /// Versions before 0.3.0 tell by this whether two parts belong to the same snapshot.
    snapshot_id: String,
}

impl From<SnapshotMeta> for SnapshotHeader {
    fn from(SnapshotMeta { last_log_id, last_membership }: SnapshotMeta) -> SnapshotHeader {
        let (term, index) = last_log_id.map_or((0, 0), |id| (id.leader_id.term, id.index));
        SnapshotHeader { last_log_id, last_membership, snapshot_id: format!("{term}-{index}") }
    }
}

impl From<SnapshotHeader> for SnapshotMeta {
    fn from(SnapshotHeader { last_log_id, last_membership, .. }: SnapshotHeader) -> SnapshotMeta {
        SnapshotMeta { last_log_id, last_membership }
    }
}

/// The id of a broker's disk in the quorum. Broker ids are not negative.
pub fn node_id(id: BrokerId, generation: u32) -> NodeId {
    NodeId::from(id.0.unsigned_abs()) | (NodeId::from(generation) << 32)
}

/// The generation of a member's disk.
pub fn generation(id: NodeId) -> u32 {
    (id >> 32) as u32
}

/// The broker id of a member.
pub fn broker_id(id: NodeId) -> BrokerId {
    i32::try_from(id & NodeId::from(u32::MAX)).map(BrokerId).unwrap_or(NO_LEADER)
}
