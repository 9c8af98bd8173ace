//! The state of the quorum as its leader knows it: the log ends of voters and observers.

use std::collections::BTreeSet;

use chronik_peer::message::raft::{NodeId, Voter, broker_id};
use chronik_protocol::ids::{BrokerId, DiskUuid};
use openraft::RaftMetrics;

/// The state of the quorum at one moment. Offsets count log entries, each of which is a batch of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumState {
    pub leader: BrokerId,
    pub term: u64,
    /// The end of the entries that are committed and applied.
    pub high_watermark: u64,
    /// New voters are observers until their change is complete: before that, the quorum still depends on the old ones.
    pub voters: Vec<ReplicaLog>,
    pub observers: Vec<ReplicaLog>,
}

/// The end of one replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaLog {
    pub broker_id: BrokerId,
    pub disk_uuid: DiskUuid,
    /// `None`: not known yet.
    pub end: Option<u64>,
}

impl QuorumState {
    /// `None` if these are not the metrics of the leader. Metrics lag behind a little, so the last entry applied on this
    /// broker is passed as `applied`, with the `voters` at that entry.
    pub fn of(
        metrics: &RaftMetrics<NodeId, Voter>,
        applied: u64,
        voters: &BTreeSet<NodeId>,
    ) -> Option<QuorumState> {
        let leader = metrics.current_leader.filter(|leader| *leader == metrics.id)?;
        let end = |last: u64| last.saturating_add(1);
        let of = |id: NodeId, voter: &Voter| {
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&id).copied().flatten());
            let own = metrics.last_log_index.max(Some(applied));
            let last = if id == metrics.id { own } else { matched.map(|log| log.index) };
            ReplicaLog { broker_id: broker_id(id), disk_uuid: voter.disk_uuid, end: last.map(end) }
        };
        let membership = metrics.membership_config.membership();
        let nodes = || membership.nodes().map(|(id, voter)| (*id, voter));
        Some(QuorumState {
            leader: broker_id(leader),
            term: metrics.current_term,
            high_watermark: end(applied),
            voters: nodes().filter(|(id, _)| voters.contains(id)).map(|(id, voter)| of(id, voter)).collect(),
            observers: nodes()
                .filter(|(id, _)| !voters.contains(id))
                .map(|(id, voter)| of(id, voter))
                .collect(),
        })
    }
}
