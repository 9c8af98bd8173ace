//! The state of the quorum as its leader knows it: the log ends of voters and observers.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::{BrokerId, DiskUuid};
use chronik_cluster_peer::message::raft::{NodeId, TypeConfig, broker_id};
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
        metrics: &RaftMetrics<TypeConfig>,
        applied: u64,
        voters: &BTreeSet<NodeId>,
    ) -> Option<QuorumState> {
        let leader = metrics.current_leader.filter(|leader| *leader == metrics.id)?;
        let end = |last: u64| last.saturating_add(1);
        let mut state = QuorumState {
            leader: broker_id(leader),
            term: metrics.current_term,
            high_watermark: end(applied),
            voters: Vec::new(),
            observers: Vec::new(),
        };

        for (id, member) in metrics.membership_config.membership().nodes() {
            let last = if *id == metrics.id {
                metrics.last_log_index.max(Some(applied))
            } else {
                let matched = metrics.replication.as_ref().and_then(|all| all.get(id).copied().flatten());
                matched.map(|log| log.index)
            };
            let log =
                ReplicaLog { broker_id: broker_id(*id), disk_uuid: member.disk_uuid, end: last.map(end) };
            if voters.contains(id) {
                state.voters.push(log);
            } else {
                state.observers.push(log);
            }
        }
        Some(state)
    }
}
