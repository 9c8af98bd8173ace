//! The messages of the quorum, over the connections between brokers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_cluster_peer::message::quorum::{AppendResponse, QuorumRequest, QuorumResponse, SnapshotPart};
use chronik_cluster_peer::message::raft::{LogId, NodeId, TypeConfig, Vote, Voter, broker_id};
use chronik_cluster_peer::{PeerError, PeerRequest, PeerResponse, Peers};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};

use super::machine::Snapshot;
use super::resignation::Resignation;
use super::snapshot_transfer;

/// The pause after a failed message to a member. [`Peers`] has its own for connecting.
const RETRY: Duration = Duration::from_millis(200);
/// A part of a snapshot is sent so many times, before the snapshot begins again.
const PART_ATTEMPTS: usize = 5;

/// Creates the [`Remote`]s.
pub struct Network {
    /// `None`: this broker has no peer listener, and therefore no peers.
    pub peers: Option<Arc<Peers>>,
    pub resignation: Arc<Resignation>,
}

/// Another member of the quorum.
pub struct Remote {
    id: NodeId,
    peers: Option<Arc<Peers>>,
    resignation: Arc<Resignation>,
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
            unanswered: None,
            confirmed: None,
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

type RpcError = RPCError<TypeConfig>;

/// The error after which openraft pauses, and tries the member again.
fn unreachable(why: &'static str) -> RpcError {
    Unreachable::new(&io::Error::other(why)).into()
}

fn unexpected_response() -> RpcError {
    NetworkError::new(&io::Error::new(io::ErrorKind::InvalidData, "unexpected response")).into()
}

impl Remote {
    async fn send(&self, request: QuorumRequest, option: &RPCOption) -> Result<QuorumResponse, RpcError> {
        let Some(peers) = &self.peers else {
            return Err(unreachable("this broker has no peer listener (chronik.peer.listener)"));
        };
        if !peers.services().has_metadata() {
            // The handshake could not check the other member's disk yet.
            return Err(unreachable("this broker is starting"));
        }
        if self.resignation.is_silent() {
            return Err(unreachable("this controller has resigned"));
        }
        if self.resignation.is_cut_off() {
            return Err(unreachable("no majority of the voters answers this controller in time"));
        }

        let response = send(peers, self.id, option.hard_ttl(), request).await;
        response.map_err(|e| Unreachable::new(&e).into())
    }

    /// Sends entries or a heartbeat.
    async fn append(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let (previous, end) = (rpc.prev_log_id, rpc.last_log_id());
        let QuorumResponse::Append(response) = self.send(QuorumRequest::Append(rpc), option).await? else {
            return Err(unexpected_response());
        };

        self.confirmed = end.filter(|_| response == AppendResponse::Success);
        Ok(match response {
            AppendResponse::Success => Ok(end),
            AppendResponse::Conflict => {
                Err(AppendError::Conflict { log_id: previous.ok_or_else(unexpected_response)?, hint: None })
            }
            AppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }

    /// Asks whether the member has an entry: a message without entries succeeds only if it has the one that is named as previous.
    async fn probe(
        &mut self,
        entry: Option<LogId>,
        rpc: &AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let &AppendEntriesRequest { vote, leader_commit, .. } = rpc;
        let probe = AppendEntriesRequest { vote, prev_log_id: entry, entries: Vec::new(), leader_commit };
        self.append(probe, option).await
    }

    /// Returns the member's vote, after the last part or as soon as that vote is newer.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        option: &RPCOption,
    ) -> Result<Vote, RpcError> {
        for part in snapshot_transfer::parts(vote, snapshot) {
            match self.send_part(part, option).await? {
                QuorumResponse::Snapshot { vote: theirs } if theirs > vote => return Ok(theirs),
                QuorumResponse::Snapshot { .. } => {}
                _ => return Err(unexpected_response()),
            }
        }
        Ok(vote)
    }

    async fn send_part(&self, part: SnapshotPart, option: &RPCOption) -> Result<QuorumResponse, RpcError> {
        let request = QuorumRequest::Snapshot(part);
        for _ in 1..PART_ATTEMPTS {
            if let Ok(response) = self.send(request.clone(), option).await {
                return Ok(response);
            }
            tokio::time::sleep(RETRY).await;
        }
        self.send(request, option).await
    }
}

impl RaftNetworkV2<TypeConfig> for Remote {
    type SnapshotData = Bytes;

    /// Sends log entries to the member, or a heartbeat, which has none.
    ///
    /// On a slow link or disk, entries take longer than openraft waits, and would do so for each repetition as well. So no decision
    /// depends on their answer, and small messages ask instead: before, whether the member can take the entries, and after a
    /// timeout, whether it has them by now. If it has, the result names the last of them, even if `rpc` has further entries.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let last = rpc.entries.last().map(|entry| entry.log_id);
        // The message is a repetition if the last unanswered entry is one of its entries.
        let repeated = self.unanswered.filter(|end| Some(*end) > rpc.prev_log_id && Some(*end) <= last);
        if let Some(end) = repeated {
            let answer = self.probe(Some(end), &rpc, &option).await?;
            self.unanswered = None;
            // After a conflict, it lacks the entries, so they are sent again.
            if !matches!(answer, Err(AppendError::Conflict { .. })) {
                return Ok(answer);
            }
        }

        if last.is_some() && rpc.prev_log_id != self.confirmed {
            let answer = self.probe(rpc.prev_log_id, &rpc, &option).await?;
            if answer.is_err() {
                return Ok(answer);
            }
        }

        // Recorded before sending, because the answer may never come. A heartbeat leaves `unanswered` as it is.
        self.unanswered = last.or(self.unanswered);
        let answer = self.append(rpc, &option).await?;
        if last.is_some() {
            self.unanswered = None;
        }
        Ok(answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancelled: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            vote = self.send_snapshot(vote, snapshot, &option) => Ok(SnapshotResponse::new(vote?)),
            closed = cancelled => Err(closed.into()),
        }
    }

    async fn vote(
        &mut self,
        VoteRequest { vote, last_log_id, .. }: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        match self.send(QuorumRequest::Vote { vote, last_log_id }, &option).await? {
            QuorumResponse::Vote(response) => Ok(response),
            _ => Err(unexpected_response()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY)))
    }
}
