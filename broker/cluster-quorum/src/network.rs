//! The messages of the quorum, over the connections between brokers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_cluster_peer::message::quorum::{QuorumRequest, QuorumResponse};
use chronik_cluster_peer::message::raft::{LogId, NodeId, Raft, TypeConfig, Vote, Voter, broker_id};
use chronik_cluster_peer::{PeerError, PeerRequest, PeerResponse, Peers};
use chronik_logic_data::blob::Blob;
use openraft::error::{InstallSnapshotError, NetworkError, RPCError, RaftError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use tokio::sync::watch;

use super::log::LogStore;
use super::resignation::Resignation;

/// The pause after a failed message to a member. [`Peers`] has its own for connecting.
const RETRY: Duration = Duration::from_millis(200);

/// Creates the [`Remote`]s.
pub struct Network {
    /// `None`: this broker has no peer listener, and therefore no peers.
    pub peers: Option<Arc<Peers>>,
    pub resignation: Arc<Resignation>,
    /// Passes a member's newer vote to [`follow_newer_votes`].
    pub newer_vote: watch::Sender<Vote>,
    pub log: LogStore,
}

/// Another member of the quorum.
pub struct Remote {
    id: NodeId,
    peers: Option<Arc<Peers>>,
    resignation: Arc<Resignation>,
    newer_vote: watch::Sender<Vote>,
    log: LogStore,
    /// The last entry of the last message with entries, until that message is answered.
    unanswered: Option<LogId>,
    /// The last entry that the member has confirmed to have.
    confirmed: Option<LogId>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Remote;

    async fn new_client(&mut self, target: NodeId, _node: &Voter) -> Remote {
        Remote {
            id: target,
            peers: self.peers.clone(),
            resignation: self.resignation.clone(),
            newer_vote: self.newer_vote.clone(),
            log: self.log.clone(),
            unanswered: None,
            confirmed: None,
        }
    }
}

/// Deposes this leader when a member has reported a newer vote. Runs until the quorum stops.
///
/// If openraft learns of the vote from the answer of a member, it first ends its task for that member. Should it want to send a
/// snapshot there before it has stepped down, it stops with a storage error, and the broker with it. So this function imitates
/// the new leader's heartbeat, or the candidate's request for a vote. Either makes openraft step down with that task still running.
pub async fn follow_newer_votes(raft: Raft, mut votes: watch::Receiver<Vote>) {
    while votes.changed().await.is_ok() {
        let vote = *votes.borrow_and_update();
        let sent = if vote.is_committed() {
            let heartbeat =
                AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            raft.append_entries(heartbeat).await.map(drop)
        } else {
            // Claims the longest possible log, or openraft could refuse. The candidate's real request is still checked.
            let longest = LogId::new(vote.leader_id, u64::MAX);
            raft.vote(VoteRequest::new(vote, Some(longest))).await.map(drop)
        };
        if sent.is_err() {
            return;
        }
    }
}

/// Sends a message to a member, and waits for its answer.
pub async fn send(
    peers: &Arc<Peers>,
    to: NodeId,
    limit: Duration,
    request: QuorumRequest,
) -> Result<QuorumResponse, PeerError> {
    let request = PeerRequest::Quorum { to, request: Box::new(request) };
    match peers.call_within(limit, broker_id(to), request).await? {
        PeerResponse::Quorum(response) => Ok(response),
        other => Err(PeerError::Failed {
            address: format!("broker {}", broker_id(to)),
            why: format!("unexpected response: {other:?}"),
        }),
    }
}

/// The error after which openraft pauses, and tries the member again.
fn unreachable(why: &'static str) -> Unreachable {
    Unreachable::new(&io::Error::other(why))
}

type RpcError<E = openraft::error::Infallible> = RPCError<NodeId, Voter, RaftError<NodeId, E>>;

impl Remote {
    async fn send<T, E: std::error::Error + 'static>(
        &self,
        option: &RPCOption,
        request: QuorumRequest,
        take: impl FnOnce(QuorumResponse) -> Option<T>,
    ) -> Result<T, RpcError<E>> {
        let Some(peers) = &self.peers else {
            let why = "this broker has no peer listener (chronik.peer.listener)";
            return Err(Unreachable::new(&io::Error::new(io::ErrorKind::Unsupported, why)).into());
        };
        if !peers.services().has_metadata() {
            // The handshake could not check the other member's disk yet.
            return Err(unreachable("this broker is starting").into());
        }
        if self.resignation.is_silent() {
            return Err(unreachable("this controller has resigned").into());
        }

        let response = send(peers, self.id, option.hard_ttl(), request).await;
        let response = response.map_err(|e| Unreachable::new(&e))?;
        let wrong = || NetworkError::new(&io::Error::new(io::ErrorKind::InvalidData, "unexpected response"));
        take(response).ok_or_else(|| wrong().into())
    }

    /// Sends entries or a heartbeat.
    async fn append(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, RpcError> {
        let me = rpc.vote.leader_id.node_id;
        let end = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        let response = self.send(option, QuorumRequest::Append(rpc), |response| match response {
            QuorumResponse::Append(response) => Some(response),
            _ => None,
        });

        let response = self.divert_newer_vote(me, response.await?)?;
        self.confirmed = end.filter(|_| response.is_success());
        Ok(response)
    }

    /// Asks whether the member has an entry: a message without entries succeeds only if it has the one that is named as previous.
    async fn probe(
        &mut self,
        entry: Option<LogId>,
        rpc: &AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, RpcError> {
        let &AppendEntriesRequest { vote, leader_commit, .. } = rpc;
        let probe = AppendEntriesRequest { vote, prev_log_id: entry, entries: Vec::new(), leader_commit };
        self.append(probe, option).await
    }

    /// Passes another broker's newer vote to [`follow_newer_votes`], and reports the member as unreachable instead.
    fn divert_newer_vote(
        &self,
        me: NodeId,
        response: AppendEntriesResponse<NodeId>,
    ) -> Result<AppendEntriesResponse<NodeId>, Unreachable> {
        match response {
            AppendEntriesResponse::HigherVote(vote) if vote.leader_id.node_id != me => {
                self.newer_vote.send_replace(vote);
                Err(unreachable("it has voted for a newer controller"))
            }
            response => Ok(response),
        }
    }
}

impl RaftNetwork<TypeConfig> for Remote {
    /// Sends log entries to the member, or a heartbeat, which has none.
    ///
    /// On a slow link or disk, entries take longer than openraft waits, and would do so for each repetition as well. So no decision
    /// depends on their answer, and small messages ask instead: before, whether the member can take the entries, and after a
    /// timeout, whether it has them by now. If it has, the result is `Success`, or `PartialSuccess` if `rpc` has further entries.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, RpcError> {
        // If this broker's own vote is newer than the message's, it has stepped down. openraft keeps this task running even
        // then, while the log is purged and truncated under it, so its entries must not be sent.
        if self.log.vote().is_some_and(|own| own.leader_id > rpc.vote.leader_id) {
            return Err(unreachable("this broker is no longer the active controller").into());
        }

        let last = rpc.entries.last().map(|entry| entry.log_id);
        // The message is a repetition if the last unanswered entry is one of its entries.
        let repeated = self.unanswered.filter(|end| Some(*end) > rpc.prev_log_id && Some(*end) <= last);
        if let Some(end) = repeated {
            match self.probe(Some(end), &rpc, &option).await? {
                AppendEntriesResponse::Success => {
                    self.unanswered = None;
                    return Ok(if Some(end) == last {
                        AppendEntriesResponse::Success
                    } else {
                        AppendEntriesResponse::PartialSuccess(Some(end))
                    });
                }
                // It lacks them, so they are sent again.
                AppendEntriesResponse::Conflict => self.unanswered = None,
                other => return Ok(other),
            }
        }

        if last.is_some() && rpc.prev_log_id != self.confirmed {
            let answer = self.probe(rpc.prev_log_id, &rpc, &option).await?;
            if !answer.is_success() {
                return Ok(answer);
            }
        }

        // Recorded before sending, because openraft may stop waiting at any moment. A heartbeat leaves `unanswered` as it is.
        self.unanswered = last.or(self.unanswered);
        let answer = self.append(rpc, &option).await?;
        if last.is_some() {
            self.unanswered = None;
        }
        Ok(answer)
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<NodeId>, RpcError<InstallSnapshotError>> {
        let InstallSnapshotRequest { vote, meta, offset, data, done } = rpc;
        let request = QuorumRequest::Snapshot { vote, meta, offset, data: Blob(Bytes::from(data)), done };
        self.send(&option, request, |response| match response {
            QuorumResponse::Snapshot(response) => Some(response),
            _ => None,
        })
        .await
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<NodeId>,
        option: RPCOption,
    ) -> Result<VoteResponse<NodeId>, RpcError> {
        self.send(&option, QuorumRequest::Vote(rpc), |response| match response {
            QuorumResponse::Vote(response) => Some(response),
            _ => None,
        })
        .await
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY))
    }
}

#[cfg(test)]
mod tests {
    use chronik_cluster_peer::message::raft::Entry;
    use openraft::storage::RaftLogStorage;
    use openraft::{CommittedLeaderId, EntryPayload};

    use super::super::store::MetadataStore;
    use super::super::testing::until;
    use super::super::wal::MemoryWal;
    use super::*;

    /// As a leader of `term` sends it after it has purged the entries in between.
    fn entry_100_after(prev_log_id: Option<LogId>, term: u64) -> AppendEntriesRequest<TypeConfig> {
        let entry =
            Entry { log_id: LogId::new(CommittedLeaderId::new(term, 2), 100), payload: EntryPayload::Blank };
        AppendEntriesRequest {
            vote: Vote::new_committed(term, 2),
            prev_log_id,
            entries: vec![entry],
            leader_commit: None,
        }
    }

    #[tokio::test]
    async fn a_deposed_leader_sends_no_entries() {
        let mut log = LogStore::recover(Arc::new(MemoryWal::default()), &[]).unwrap();
        log.save_vote(&Vote::new(3, 1)).await.unwrap();
        let newer_vote = watch::channel(Vote::default()).0;
        let mut network = Network { peers: None, resignation: Arc::default(), newer_vote, log };
        let mut remote = network.new_client(1, &Voter::default()).await;
        let sent = remote.append_entries(entry_100_after(None, 2), RPCOption::new(RETRY)).await;
        assert!(sent.unwrap_err().to_string().contains("no longer the active controller"));
    }

    #[tokio::test]
    async fn a_newer_vote_deposes_the_leader_without_ending_its_replication() {
        for vote in [Vote::new(9, 2), Vote::new_committed(9, 2)] {
            let store = MetadataStore::in_memory(Arc::default(), "cluster").await.unwrap();
            let (newer_vote, votes) = watch::channel(Vote::default());
            tokio::spawn(follow_newer_votes(store.raft.clone(), votes));
            let log = LogStore::recover(Arc::new(MemoryWal::default()), &[]).unwrap();
            let mut network = Network { peers: None, resignation: Arc::default(), newer_vote, log };
            let remote = network.new_client(2, &Voter::default()).await;

            let me = store.raft.metrics().borrow().id;
            until("it has the newer term", || {
                assert!(remote.divert_newer_vote(me, AppendEntriesResponse::HigherVote(vote)).is_err());
                store.raft.metrics().borrow().current_term >= 9
            })
            .await;
        }
    }

    #[tokio::test]
    async fn a_member_refuses_entries_that_would_leave_a_gap() {
        let store = MetadataStore::in_memory(Arc::default(), "cluster").await.unwrap();
        let before = store.raft.metrics().borrow().clone();
        let request = QuorumRequest::Append(entry_100_after(before.last_applied, 9));
        assert!(store.answer_member(before.id, request).await.is_err());
        assert!(store.leading_term().is_some(), "the request has had no effect");
    }
}
