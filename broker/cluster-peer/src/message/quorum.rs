//! What the members of the metadata quorum send each other.

use chronik_logic_data::blob::Blob;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::message::raft::{LogId, NodeId, SnapshotMeta, TypeConfig, Vote};

/// A message from one member of the quorum to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum QuorumRequest {
    /// The leader's entries, and its heartbeats.
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest<NodeId>),
    /// A part of the leader's snapshot, for a member that lacks entries which the leader no longer has.
    Snapshot {
        vote: Vote,
        meta: SnapshotMeta,
        offset: u64,
        data: Blob,
        done: bool,
    },
    /// Whether a member may start an election whose log ends with this entry. Asked first, so that a member that has
    /// only lost its own connection does not depose a leader that all others hear.
    MayElect {
        from: NodeId,
        last_log_id: Option<LogId>,
    },
}

/// The answer to a [`QuorumRequest`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum QuorumResponse {
    Append(AppendEntriesResponse<NodeId>),
    Vote(VoteResponse<NodeId>),
    Snapshot(InstallSnapshotResponse<NodeId>),
    MayElect(bool),
}
