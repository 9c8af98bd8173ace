//! What the members of the metadata quorum send each other.

use chronik_logic_data::blob::Blob;
use openraft::raft::{AppendEntriesRequest, VoteResponse};
use serde::{Deserialize, Serialize};

use crate::message::raft::{LogId, NodeId, SnapshotHeader, TypeConfig, Vote};

/// A message from one member of the quorum to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum QuorumRequest {
    /// The leader's entries, and its heartbeats.
    Append(AppendEntriesRequest<TypeConfig>),
    Vote {
        vote: Vote,
        last_log_id: Option<LogId>,
    },
    /// A part of the leader's snapshot, for a member that lacks entries which the leader no longer has.
    Snapshot(SnapshotPart),
    /// Whether a member may start an election whose log ends with this entry. Asked first, so that a member that has
    /// only lost its own connection does not depose a leader that all others hear.
    MayElect {
        from: NodeId,
        last_log_id: Option<LogId>,
    },
}

/// The bytes of a snapshot from `offset` on. `done` marks the last part.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotPart {
    pub vote: Vote,
    pub meta: SnapshotHeader,
    pub offset: usize,
    pub data: Blob,
    pub done: bool,
}

/// The answer to a [`QuorumRequest`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum QuorumResponse {
    Append(AppendResponse),
    Vote(VoteResponse<TypeConfig>),
    Snapshot { vote: Vote },
    MayElect(bool),
}

/// The answer to entries, or to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum AppendResponse {
    Success,
    /// The member lacks the entry that the request names as the previous one.
    Conflict,
    HigherVote(Vote),
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    fn assert_is_read_and_written<T: Serialize + DeserializeOwned>(message: Value) {
        let read: T = serde_json::from_value(message.clone()).unwrap();
        assert_eq!(serde_json::to_value(read).unwrap(), message);
    }

    /// Parts of these messages are openraft's types, which a new version of it may encode differently.
    #[test]
    fn messages_are_encoded_as_in_peer_protocol_1() {
        let leader = json!({"term": 3, "node_id": 1});
        let vote = json!({"leader_id": leader, "committed": true});
        let id = json!({"leader_id": leader, "index": 7});
        let disk = json!({"disk_uuid": chronik_base_protocol::ids::DiskUuid::default()});
        let membership = json!({"configs": [[1], [1, 2]], "nodes": {"1": disk, "2": disk}});
        let records = json!([{"Cluster": {"cluster_id": "c"}}]);
        let payloads = [json!("Blank"), json!({"Normal": records}), json!({"Membership": membership})];
        let entries = payloads.map(|payload| json!({"log_id": id, "payload": payload}));
        let last_membership = json!({"log_id": id, "membership": membership});
        let meta = json!({"last_log_id": id, "last_membership": last_membership, "snapshot_id": "3-7"});

        for request in [
            json!({"Append": {"vote": vote, "prev_log_id": id, "entries": entries, "leader_commit": id}}),
            json!({"Vote": {"vote": vote, "last_log_id": id}}),
            json!({"MayElect": {"from": 1, "last_log_id": id}}),
        ] {
            assert_is_read_and_written::<QuorumRequest>(request);
        }
        assert_is_read_and_written::<SnapshotHeader>(meta);
        for response in [
            json!({"Append": "Success"}),
            json!({"Append": "Conflict"}),
            json!({"Append": {"HigherVote": vote}}),
            json!({"Vote": {"vote": vote, "vote_granted": true, "last_log_id": id}}),
            json!({"Snapshot": {"vote": vote}}),
            json!({"MayElect": true}),
        ] {
            assert_is_read_and_written::<QuorumResponse>(response);
        }
    }
}
