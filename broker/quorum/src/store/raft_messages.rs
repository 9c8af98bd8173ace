//! Passes the Raft messages of other members to openraft.

use chronik_peer::ServiceError;
use chronik_peer::message::quorum::{QuorumRequest, QuorumResponse};
use chronik_peer::message::raft::{NodeId, Vote, broker_id as broker_id_of};
use openraft::LogIdOptionExt;
use openraft::raft::InstallSnapshotRequest;

use super::MetadataStore;
use crate::election;

impl MetadataStore {
    /// Answers another member of the quorum.
    ///
    /// # Errors
    /// The reason why there is no answer.
    pub async fn answer_member(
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
            // From a deposed leader whose log was purged meanwhile. openraft would store them, and leave a gap in the log.
            QuorumRequest::Append(rpc)
                if rpc
                    .entries
                    .first()
                    .is_some_and(|first| first.log_id.index != rpc.prev_log_id.next_index()) =>
            {
                Err(ServiceError::refused("the log entries do not follow the request's previous log id"))
            }
            QuorumRequest::Append(rpc) => {
                let is_newer = |last: &Option<Vote>| last.is_none_or(|last| last < rpc.vote);
                if let Ok(mut last) = self.last_sender.lock()
                    && is_newer(&last)
                {
                    *last = Some(rpc.vote);
                }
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
}
