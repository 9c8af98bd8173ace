//! When a voter starts an election.
//!
//! openraft draws its timeout once per process, so that two voters could tie for ever, and it deposes a leader that all
//! others hear. Therefore its own elections are off, and this module asks for one when the leader has been silent for a time
//! that is drawn again each time, or as soon as its process has ended, and a majority of the voters agrees.

use std::sync::Arc;
use std::time::Duration;

use chronik_peer::Peers;
use chronik_peer::message::quorum::{QuorumRequest, QuorumResponse};
use chronik_peer::message::raft::{LogId, NodeId, Raft, broker_id};
use chronik_protocol::ids::Uuid;
use openraft::ServerState;
use openraft::error::Fatal;
use tokio::time::{Instant, sleep};

use super::departing::{Campaign, may_still_vote};
use super::log::LogStore;
use super::majority::majority_agrees;
use super::members::committed_voters;
use super::resignation::Resignation;

/// The interval of the leader's heartbeats. A message to a follower must be answered within it.
pub const HEARTBEAT_MS: u64 = 400;
/// For this long after the leader's last message, voters refuse to elect another, unless its process has ended.
pub const LEASE_MS: u64 = 1_200;

const LEASE: Duration = Duration::from_millis(LEASE_MS);
/// The longest random time that a voter waits beyond the lease.
const SPREAD: Duration = Duration::from_millis(400);
/// The first timeout of an election, after which the next one begins. It doubles, since votes have to be written to disks.
const ROUND: Duration = Duration::from_millis(200);
/// Long enough for other voters to elect a leader.
const HEAD_START: Duration = Duration::from_millis(3 * LEASE_MS);
/// The pauses before each check whether a leader that has closed its connections has exited. Its port may be closed a little later.
const EXIT_CHECK_DELAYS: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(30), Duration::from_millis(100)];

/// A random time up to `most`.
fn up_to(most: Duration) -> Duration {
    let most = most.as_millis().max(1);
    Duration::from_millis(u64::try_from(Uuid::new_v4().as_u128() % most).unwrap_or_default())
}

/// What a voter knows of the leader.
#[derive(Clone, Copy)]
struct LeaderView {
    /// `None` while there is an election.
    leader: Option<NodeId>,
    /// The time since the leader's last message, or since this voter has voted; `None` if neither has happened since its start.
    silence: Option<Duration>,
}

impl LeaderView {
    async fn of(raft: &Raft) -> Result<LeaderView, Fatal<NodeId>> {
        let view = raft.with_raft_state(|state| {
            let vote = state.vote_ref();
            LeaderView {
                leader: vote.is_committed().then_some(vote.leader_id.node_id),
                silence: state.vote_last_modified().map(|at| at.elapsed()),
            }
        });
        view.await
    }

    /// Whether the leader must not be deposed yet, unless its process has exited.
    fn has_lease(&self) -> bool {
        self.leader.is_some() && self.silence.is_some_and(|silence| silence <= LEASE)
    }
}

/// Starts elections when they are needed, until the quorum stops.
pub async fn run(
    raft: Raft,
    me: NodeId,
    log: LogStore,
    peers: Option<Arc<Peers>>,
    resignation: Arc<Resignation>,
) {
    let mut departures = peers.as_ref().map(|peers| peers.departures());
    let mut ended = None;
    let mut election_timeout = LEASE + up_to(SPREAD);
    let mut round = ROUND;
    let (started, mut campaign) = (Instant::now(), Campaign::default());
    let mut has_non_voter_led_since: Option<Instant> = None;
    loop {
        let Ok(LeaderView { leader, silence }) = LeaderView::of(&raft).await else { return };
        let (leads, voters) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow();
            let voters = metrics.membership_config.membership().get_joint_config().clone();
            (metrics.state == ServerState::Leader, voters)
        };
        let is_voter = voters.iter().any(|voters| voters.contains(&me));
        if leads || !is_voter && !may_still_vote(&raft, me).await {
            sleep(LEASE).await;
            continue;
        }

        let turn = turn_to_depose(&raft, me, leader);
        has_non_voter_led_since = turn.map(|_| has_non_voter_led_since.unwrap_or_else(Instant::now));
        if turn.zip(has_non_voter_led_since).is_some_and(|(turn, since)| since.elapsed() >= turn) {
            tracing::info!("the active controller is no longer a voter: starting an election");
            if raft.trigger().elect().await.is_err() {
                return;
            }
            sleep(ROUND).await;
            continue;
        }

        // Other voters go first: a departing voter would have to be deposed again, and one that has resigned may still be unfit.
        let waited = silence.unwrap_or_else(|| started.elapsed());
        if (!is_voter || resignation.is_recent()) && waited < HEAD_START {
            sleep(HEAD_START - waited).await;
            continue;
        }

        let has_exited_before = ended.is_some() && ended == leader;
        if !has_exited_before || !has_exited(peers.as_ref(), leader, &EXIT_CHECK_DELAYS[..1]).await {
            ended = None;
            let limit = if leader.is_some() { election_timeout } else { round };
            let rest = silence.and_then(|silence| limit.checked_sub(silence)).unwrap_or_default();
            let departed = async {
                if let (Some(departures), Some(_)) = (&mut departures, leader)
                    && departures.changed().await.is_ok()
                {
                    return;
                }
                std::future::pending().await
            };
            if !rest.is_zero() {
                tokio::select! {
                    () = sleep(rest) => continue,
                    () = departed => {}
                }
                if !has_exited(peers.as_ref(), leader, &EXIT_CHECK_DELAYS).await {
                    continue;
                }
                ended = leader;
            }
        }

        let request = QuorumRequest::MayElect { from: me, last_log_id: log.last() };
        let wants_election = |response: QuorumResponse| response == QuorumResponse::MayElect(true);
        if majority_agrees(peers.as_ref(), me, &voters, request, wants_election).await {
            tracing::info!("no heartbeat from an active controller: starting an election");
            let has_stopped = match is_voter {
                true => raft.trigger().elect().await.is_err(),
                false => campaign.run(&raft, me, peers.as_ref(), log.last()).await.is_err(),
            };
            if has_stopped {
                return;
            }
            round = if leader.is_some() { ROUND } else { (round * 2).min(LEASE) } + up_to(ROUND);
            election_timeout = LEASE + up_to(SPREAD);
        }
        // A random pause, so that the voters do not all ask again at the same time.
        sleep(ROUND / 2 + up_to(ROUND)).await;
    }
}

/// If the leader is no longer a voter, how long this voter waits before it deposes it. openraft would let it keep leading. The voters
/// take turns, since the first one may be down.
fn turn_to_depose(raft: &Raft, me: NodeId, leader: Option<NodeId>) -> Option<Duration> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow();
    let (voters, leader) = (committed_voters(&metrics)?, leader?);
    // After a start, the known voters may be outdated until an entry of the current term is applied.
    let is_current = metrics.last_applied.is_some_and(|last| last.leader_id.term == metrics.current_term);
    if !is_current || voters.contains(&leader) {
        return None;
    }
    (0..).zip(voters).find(|(_, voter)| **voter == me).map(|(position, _)| HEAD_START * position)
}

/// Logs each new active controller, if there are several voters.
pub async fn report(raft: Raft) {
    let mut metrics = raft.metrics();
    let mut known = None;
    loop {
        let (leader, term, voters) = {
            let metrics = metrics.borrow_and_update();
            let voters = metrics.membership_config.membership().voter_ids().count();
            (metrics.current_leader, metrics.current_term, voters)
        };
        if let Some(leader) = leader.filter(|leader| voters > 1 && known != Some(*leader)) {
            tracing::info!(term, "broker {} is the active controller", broker_id(leader));
            known = Some(leader);
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Whether the leader's process has exited. Checks once after each of the `pauses`.
async fn has_exited(peers: Option<&Arc<Peers>>, leader: Option<NodeId>, pauses: &[Duration]) -> bool {
    let (Some(peers), Some(leader)) = (peers, leader) else { return false };
    for pause in pauses {
        sleep(*pause).await;
        if peers.refuses_connections(broker_id(leader)).await {
            return true;
        }
    }
    false
}

/// Whether this member wants an election, too, and `from`, which asks, has no fewer entries.
pub async fn may_elect(
    raft: &Raft,
    me: NodeId,
    log: &LogStore,
    peers: Option<&Arc<Peers>>,
    from: NodeId,
    last_log_id: Option<LogId>,
) -> bool {
    let Ok(view) = LeaderView::of(raft).await else { return false };
    let last = log.last();
    if view.leader == Some(me) || last_log_id < last {
        return false;
    }
    // All voters notice a leader's exit at the same time. The one with the newest log, then the highest id, goes first.
    let goes_ahead = || (last_log_id, from) > (last, me);
    // openraft would refuse to vote during the lease, unless there is an election.
    !view.has_lease()
        || (goes_ahead()
            && has_exited(peers, view.leader, &EXIT_CHECK_DELAYS[..1]).await
            && raft.trigger().elect().await.is_ok())
}
