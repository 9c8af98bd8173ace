//! A voter stands for election until its removal is committed (Ongaro's thesis, section 4.2.2).
//!
//! It may be the only one that has the entry which removes it. The others then need its vote, but their logs are too
//! short to get it. openraft starts no election for a member that its own log does not list as a voter, but lets one
//! lead. So this module collects the votes, with openraft's own messages and checks, and hands it the result.

use std::sync::Arc;

use chronik_cluster_peer::Peers;
use chronik_cluster_peer::message::quorum::{QuorumRequest, QuorumResponse};
use chronik_cluster_peer::message::raft::{LogId, NodeId, Raft, Vote};
use chronik_logic_data::simulated_bug;
use openraft::error::{Fatal, RaftError};
use openraft::raft::VoteRequest;

use super::majority::{Voters, majority_agrees};

/// Whether this member was a voter in the last membership that it knows to be committed. It need not be one in the newest.
pub async fn may_still_vote(raft: &Raft, me: NodeId) -> bool {
    simulated_bug!(DepartingVoterNeverStands => return false);
    let is_voter = raft.with_raft_state(move |state| {
        state.membership_state.committed().voter_ids().any(|voter| voter == me)
    });
    is_voter.await.unwrap_or(false)
}

/// The elections of a departing voter.
#[derive(Default)]
pub struct Campaign {
    /// The highest term that another voter has answered with.
    newest_term: u64,
}

impl Campaign {
    /// Holds one election. This member's own vote does not count for the majority.
    ///
    /// # Errors
    /// If the quorum has stopped.
    pub async fn run(
        &mut self,
        raft: &Raft,
        me: NodeId,
        peers: Option<&Arc<Peers>>,
        last_log_id: Option<LogId>,
    ) -> Result<(), RaftError<NodeId>> {
        let own_term = raft.with_raft_state(|state| state.vote_ref().leader_id.term).await?;
        let vote = Vote::new(own_term.max(self.newest_term) + 1, me);

        // From here on, the log and its membership change only together with the vote.
        let own = raft.vote(VoteRequest::new(vote, last_log_id)).await?;
        if !own.vote_granted {
            return Ok(());
        }
        let request = VoteRequest::new(vote, own.last_log_id);
        let voters = newest_voters(raft).await?;

        let is_granted = |response: QuorumResponse| {
            let QuorumResponse::Vote(response) = response else { return false };
            self.newest_term = self.newest_term.max(response.vote.leader_id.term);
            response.vote_granted && response.vote == vote
        };
        if majority_agrees(peers, me, &voters, QuorumRequest::Vote(request), is_granted).await {
            // This makes it the leader, unless it has voted for another one meanwhile.
            let elected = Vote::new_committed(vote.leader_id.term, me);
            raft.vote(VoteRequest::new(elected, own.last_log_id)).await?;
        }
        Ok(())
    }
}

/// The voters of the last membership in the log. The metrics may lag behind it.
async fn newest_voters(raft: &Raft) -> Result<Voters, Fatal<NodeId>> {
    raft.with_raft_state(|state| state.membership_state.effective().membership().get_joint_config().clone())
        .await
}
