//! Passes the Raft messages of other members to openraft.

use chronik_base_threads::lock;
use chronik_cluster_peer::ServiceError;
use chronik_cluster_peer::message::quorum::{AppendResponse, QuorumRequest, QuorumResponse, SnapshotPart};
use chronik_cluster_peer::message::raft::{NodeId, TypeConfig, Vote, broker_id as broker_id_of};
use openraft::LogIdOptionExt;
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};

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
                let response = match raft.append_entries(rpc).await.map_err(ServiceError::refused)? {
                    Ok(_) => AppendResponse::Success,
                    Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
                    Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
                };
                Ok(QuorumResponse::Append(response))
            }
            QuorumRequest::Vote { vote, last_log_id } => {
                let response = raft.vote(VoteRequest::new(vote, last_log_id)).await;
                response.map(QuorumResponse::Vote).map_err(ServiceError::refused)
            }
            QuorumRequest::Snapshot(part) => {
                Ok(QuorumResponse::Snapshot { vote: self.receive_snapshot(part).await? })
            }
            QuorumRequest::MayElect { from, last_log_id } => {
                let peers = self.peers.as_ref();
                let may = election::may_elect(raft, self.me, &self.log, peers, from, last_log_id).await;
                Ok(QuorumResponse::MayElect(may))
            }
        }
    }

    /// Installs the snapshot when its last part has arrived. Returns this member's vote.
    async fn receive_snapshot(&self, part: SnapshotPart) -> Result<Vote, ServiceError> {
        let leader = part.vote;
        let own =
            self.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(ServiceError::refused)?;
        // A deposed leader must not interrupt its successor's snapshot.
        if leader < own {
            return Ok(own);
        }

        let Some(snapshot) = lock(&self.incoming_snapshot).add(part)? else { return Ok(own) };
        let installed = self.raft.install_full_snapshot(leader, snapshot).await;
        Ok(installed.map_err(ServiceError::refused)?.vote)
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

/// Refuses entries that do not follow the request's previous one. They come from a deposed leader of a version before
/// 0.3.0 whose log was purged meanwhile. openraft would store them, and leave a gap in the log.
fn check_continuous(rpc: &AppendEntriesRequest<TypeConfig>) -> Result<(), ServiceError> {
    if rpc.entries.first().is_some_and(|first| first.log_id.index != rpc.prev_log_id.next_index()) {
        return Err(ServiceError::refused("the log entries do not follow the request's previous log id"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft::testing::blank_ent;

    use super::*;

    #[tokio::test]
    async fn a_member_refuses_entries_that_would_leave_a_gap() {
        let store = MetadataStore::in_memory(Arc::default(), "cluster").await.unwrap();
        let request = QuorumRequest::Append(AppendEntriesRequest {
            vote: Vote::new_committed(9, 2),
            prev_log_id: store.log.last(),
            entries: vec![blank_ent::<TypeConfig>(9, 2, 100)],
            leader_commit: None,
        });
        assert!(store.answer_member(store.me, request).await.is_err());
        assert!(store.leading_term().is_some(), "the request has had no effect");
    }
}
