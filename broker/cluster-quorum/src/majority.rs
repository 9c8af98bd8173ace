//! Asks the voters whether they agree to an election, until a majority has answered as needed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chronik_cluster_peer::Peers;
use chronik_cluster_peer::message::quorum::{QuorumRequest, QuorumResponse};
use chronik_cluster_peer::message::raft::{LogId, NodeId};
use tokio::task::JoinSet;

use super::network::send;

/// One set, or the old and the new one during a change.
pub type Voters = Vec<BTreeSet<NodeId>>;

/// How long a voter has to answer.
const ANSWER_LIMIT: Duration = Duration::from_millis(super::election::HEARTBEAT_MS);

/// Whether a majority of each set of voters agrees to an election of this member. It agrees, which counts where it is a voter.
pub async fn majority_agrees(
    peers: Option<&Arc<Peers>>,
    me: NodeId,
    voters: &[BTreeSet<NodeId>],
    last_log_id: Option<LogId>,
) -> bool {
    let agrees = |answer: &QuorumResponse| matches!(answer, QuorumResponse::MayElect(true));
    ask_voters(peers, me, voters, last_log_id, agrees).await
}

/// Whether a majority of each set of voters answers this member as quickly as it has to answer heartbeats.
pub async fn majority_answers(
    peers: Option<&Arc<Peers>>,
    me: NodeId,
    voters: &[BTreeSet<NodeId>],
    last_log_id: Option<LogId>,
) -> bool {
    ask_voters(peers, me, voters, last_log_id, |_| true).await
}

/// Whether the answers that count are a majority with this member. Unlike a heartbeat, the question renews no lease.
async fn ask_voters(
    peers: Option<&Arc<Peers>>,
    me: NodeId,
    voters: &[BTreeSet<NodeId>],
    last_log_id: Option<LogId>,
    counts: fn(&QuorumResponse) -> bool,
) -> bool {
    let others: BTreeSet<NodeId> = voters.iter().flatten().copied().filter(|voter| *voter != me).collect();
    let mut responses = JoinSet::new();
    for voter in others {
        let Some(peers) = peers.cloned() else { continue };
        let request = QuorumRequest::MayElect { from: me, last_log_id };
        responses.spawn(async move { (voter, send(&peers, voter, ANSWER_LIMIT, request).await) });
    }

    let mut counted = BTreeSet::from([me]);
    while !is_majority(voters, &counted)
        && let Some(answer) = responses.join_next().await
    {
        if let Ok((voter, Ok(answer))) = answer
            && counts(&answer)
        {
            counted.insert(voter);
        }
    }
    is_majority(voters, &counted)
}

/// Whether these members can elect a leader.
fn is_majority(voters: &[BTreeSet<NodeId>], members: &BTreeSet<NodeId>) -> bool {
    voters.iter().all(|voters| voters.intersection(members).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_new_voters_have_to_agree() {
        let voters = |ids: &[NodeId]| ids.iter().copied().collect::<BTreeSet<_>>();
        let replacing = [voters(&[1, 2, 3]), voters(&[1, 2, 4])];
        assert!(is_majority(&replacing, &voters(&[1, 2])), "neither the old disk nor the new one is needed");
        assert!(!is_majority(&replacing, &voters(&[1, 3])));
        let growing = [voters(&[1]), voters(&[1, 2, 3])];
        assert!(!is_majority(&growing, &voters(&[2, 3])));
        assert!(is_majority(&growing, &voters(&[1, 3])));
    }
}
