//! Passes the Raft messages of other members to openraft.

use chronik_cluster_peer::ServiceError;
use chronik_cluster_peer::message::quorum::{QuorumRequest, QuorumResponse};
use chronik_cluster_peer::message::raft::{NodeId, TypeConfig, Vote, broker_id as broker_id_of};
use openraft::LogIdOptionExt;
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest};

use super::MetadataStore;
use crate::election;

impl MetadataStore {
    /// Answers another member of the quorum.
    ///
    /// # Errors
    /// The reason why there is no answer.
    pub(crate) async fn answer_member(
        &self,
        to: NodeId,
        request: QuorumRequest,
    ) -> Result<QuorumResponse, ServiceError> {
        if to != self.me {
            return Err(ServiceError::refused(format!(
                "the request is for another disk than the one that broker {} runs on",
                broker_id_of(to)
            )));
        }

        let raft = &self.raft;
        match request {
            QuorumRequest::Append(rpc) => {
                check_continuous(&rpc)?;
                self.record_sender(rpc.vote);
                raft.append_entries(rpc).await.map(QuorumResponse::Append).map_err(ServiceError::refused)
            }
            QuorumRequest::Vote(rpc) => {
                raft.vote(rpc).await.map(QuorumResponse::Vote).map_err(ServiceError::refused)
            }
            QuorumRequest::Snapshot { vote, meta, offset, data, done } => {
                let rpc = InstallSnapshotRequest { vote, meta, offset, data: data.0.into(), done };
                raft.install_snapshot(rpc).await.map(QuorumResponse::Snapshot).map_err(ServiceError::refused)
            }
            QuorumRequest::MayElect { from, last_log_id } => {
                let peers = self.peers.as_ref();
                let may = election::may_elect(raft, self.me, &self.log, peers, from, last_log_id).await;
                Ok(QuorumResponse::MayElect(may))
            }
        }
    }

    /// Remembers the newest leader that has sent entries.
    fn record_sender(&self, vote: Vote) {
        if let Ok(mut last) = self.last_sender.lock()
            && last.is_none_or(|last| last < vote)
        {
            *last = Some(vote);
        }
    }
}

/// Refuses entries that do not follow the request's previous one. They come from a deposed leader whose log was purged
/// meanwhile. openraft would store them, and leave a gap in the log.
fn check_continuous(rpc: &AppendEntriesRequest<TypeConfig>) -> Result<(), ServiceError> {
    if rpc.entries.first().is_some_and(|first| first.log_id.index != rpc.prev_log_id.next_index()) {
        return Err(ServiceError::refused("the log entries do not follow the request's previous log id"));
    }
    Ok(())
}
