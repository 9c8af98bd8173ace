//! The types with which openraft is instantiated.

use std::fmt;
use std::io::Cursor;

use chronik_base_protocol::ids::{BrokerId, DiskUuid};
pub use chronik_logic_data::metadata::Applied;
use chronik_logic_data::metadata::MetadataRecord;
use chronik_logic_data::metadata::image::NO_LEADER;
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

openraft::declare_raft_types!(
    /// One log entry is one batch of records, applied as a whole.
    pub TypeConfig:
        D = Vec<MetadataRecord>,
        R = Applied,
        NodeId = u64,
        Node = Voter,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
);

/// openraft's id of a member: its broker id, and in the high 32 bits the generation of its disk. So a disk that replaces
/// another is another member. The disk that founded the cluster has generation 0.
pub type NodeId = u64;
pub type Membership = openraft::Membership<NodeId, Voter>;
pub type Raft = openraft::Raft<TypeConfig>;
pub type Entry = openraft::Entry<TypeConfig>;
pub type LogId = openraft::LogId<NodeId>;
pub type Vote = openraft::Vote<NodeId>;
pub type StorageError = openraft::StorageError<NodeId>;
pub type SnapshotMeta = openraft::SnapshotMeta<NodeId, Voter>;
pub type StoredMembership = openraft::StoredMembership<NodeId, Voter>;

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
