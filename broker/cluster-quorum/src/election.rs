//! When a voter starts an election.
//!
//! openraft waits for the lease even if the leader's process has ended, and older versions of the broker do not know its
//! pre-vote. Therefore its own elections are off, and this module asks for one when the leader has been silent for a time
//! that is drawn again each time, or as soon as its process has ended, and a majority of the voters agrees.
//!
//! A leader that no majority answers in time cannot commit anything, but its heartbeats may still arrive, and keep the others
//! from electing. So it sends none until a majority answers in time again.
//!
//! The *leader* is the active controller. A *departing* voter is one whose removal is in its log, but not known to be
//! committed. It still stands for election, since it may be the only one with that entry (Ongaro's thesis, section 4.2.2).

use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::Uuid;
use chronik_cluster_peer::Peers;
use chronik_cluster_peer::message::raft::{LogId, NodeId, TypeConfig, broker_id};
use chronik_logic_data::simulated_bug;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{Instant as _, ServerState};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Raft;
use super::log::LogStore;
use super::majority::{Voters, majority_agrees, majority_answers};
use super::members::committed_voters;
use super::resignation::Resignation;

/// The interval of the leader's heartbeats. A message to a follower must be answered within it.
pub const HEARTBEAT_MS: u64 = 400;
/// For this long after the leader's last message, voters refuse to elect another, unless its process has ended.
pub const LEASE_MS: u64 = 1_200;

/// A leader that no majority has answered for this long does not count as one.
pub const CUT_OFF_AFTER: Duration = Duration::from_millis(2 * LEASE_MS);

/// The pause between the questions with which such a leader finds out whether the voters answer again.
const CUT_OFF_PAUSE: Duration = Duration::from_millis(100);
const LEASE: Duration = Duration::from_millis(LEASE_MS);
/// The longest random time that a voter waits beyond the lease.
const SPREAD: Duration = Duration::from_millis(400);
/// The first timeout of an election, after which the next one begins. It doubles, since votes have to be written to disks.
const ROUND: Duration = Duration::from_millis(200);
/// Long enough for other voters to elect a leader.
const HEAD_START: Duration = Duration::from_millis(3 * LEASE_MS);
/// The pauses before each check whether a leader that has closed its connections has exited. Its port may be closed a
/// little later.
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
    /// The time since the leader's last message, or since this voter has voted or started.
    silence: Option<Duration>,
}

impl LeaderView {
    async fn of(raft: &Raft) -> Result<LeaderView, Fatal<TypeConfig>> {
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
    let mut elections = Elections {
        departures: peers.as_ref().map(|peers| peers.departures()),
        raft,
        me,
        log,
        peers,
        resignation,
        exited_leader: None,
        election_timeout: LEASE + up_to(SPREAD),
        round: ROUND,
        started: Instant::now(),
        non_voter_leads_since: None,
    };
    while elections.step().await.is_ok() {}
}

/// What a member remembers from one look at the leader to the next.
struct Elections {
    raft: Raft,
    me: NodeId,
    log: LogStore,
    peers: Option<Arc<Peers>>,
    resignation: Arc<Resignation>,
    /// See [`Peers::departures`].
    departures: Option<watch::Receiver<()>>,
    /// The leader whose process was found to have ended.
    exited_leader: Option<NodeId>,
    /// How long a leader may be silent.
    election_timeout: Duration,
    /// How long an election may take before the next one begins.
    round: Duration,
    started: Instant,
    non_voter_leads_since: Option<Instant>,
}

/// The result of waiting for the leader.
#[derive(PartialEq, Eq)]
enum Verdict {
    /// Its time is up, or its process has ended.
    Gone,
    /// It may have sent a message meanwhile.
    LookAgain,
}

impl Elections {
    /// Looks at the leader once, and then waits or starts an election. Fails if the quorum has stopped.
    async fn step(&mut self) -> Result<(), Fatal<TypeConfig>> {
        let view = LeaderView::of(&self.raft).await?;
        let (state, voters) = self.state_and_voters();
        if state == ServerState::Leader {
            self.check_majority(view, &voters).await;
            return Ok(());
        }
        self.resignation.set_cut_off(false);

        // While the voters are being changed, there are two sets of them: the old and the new one.
        let is_voter = voters.iter().any(|voters| voters.contains(&self.me));
        // A member that is neither a voter nor a departing one cannot stand in any election.
        if !is_voter && !may_still_vote(&self.raft, self.me).await {
            sleep(LEASE).await;
            return Ok(());
        }

        // openraft would let a leader that is no longer a voter keep leading, so a voter replaces it by an election.
        if self.should_depose(view.leader) {
            tracing::info!("the active controller is no longer a voter: starting an election");
            start_election(&self.raft).await?;
            sleep(ROUND).await;
            return Ok(());
        }

        // From here on, `!is_voter` means a departing voter. It lets the others go first, since it would have to be deposed
        // again. So does a voter that has recently resigned as the leader, since the others may still not reach it.
        let waited = view.silence.unwrap_or_else(|| self.started.elapsed());
        if (!is_voter || self.resignation.is_recent()) && waited < HEAD_START {
            sleep(HEAD_START - waited).await;
            return Ok(());
        }

        if self.wait_for_leader(view).await == Verdict::LookAgain {
            return Ok(());
        }

        // The others are asked first, so that a member that is cut off cannot depose a leader that they still hear.
        if majority_agrees(self.peers.as_ref(), self.me, &voters, self.log.last()).await {
            tracing::info!("no heartbeat from an active controller: starting an election");
            start_election(&self.raft).await?;
            self.draw_timeouts(view.leader);
        }

        // A random pause, so that the voters do not all ask again at the same time.
        sleep(ROUND / 2 + up_to(ROUND)).await;
        Ok(())
    }

    /// As the leader, stops or resumes sending, depending on whether a majority answers in time. Then waits for the next check.
    async fn check_majority(&self, view: LeaderView, voters: &Voters) {
        // Until the first answer, the time counts from the election.
        let answered = self.raft.metrics().borrow_watched().last_quorum_acked;
        let mut unanswered_for = answered.map(|at| at.elapsed()).or(view.silence).unwrap_or_default();
        simulated_bug!(SlowControllerKeepsSending => unanswered_for = Duration::ZERO);
        if self.peers.is_none() || unanswered_for < CUT_OFF_AFTER {
            self.resignation.set_cut_off(false);
            return sleep(LEASE).await;
        }

        let is_cut_off = !majority_answers(self.peers.as_ref(), self.me, voters, self.log.last()).await;
        let was_cut_off = self.resignation.set_cut_off(is_cut_off);
        if is_cut_off && !was_cut_off {
            tracing::warn!(
                "no majority of the voters answers this controller within {HEARTBEAT_MS} ms: it sends no \
                 heartbeats until they do, so that they can elect another"
            );
        }
        sleep(if is_cut_off { CUT_OFF_PAUSE } else { LEASE }).await;
    }

    fn state_and_voters(&self) -> (ServerState, Voters) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state, metrics.membership_config.membership().get_joint_config().clone())
    }

    /// Whether the leader is no longer a voter, and this member's [turn](turn_to_depose) has come.
    fn should_depose(&mut self, leader: Option<NodeId>) -> bool {
        let Some(turn) = turn_to_depose(&self.raft, self.me, leader) else {
            self.non_voter_leads_since = None;
            return false;
        };
        self.non_voter_leads_since.get_or_insert_with(Instant::now).elapsed() >= turn
    }

    /// Waits for the rest of the timeout, but no longer than the leader's process lives.
    async fn wait_for_leader(&mut self, LeaderView { leader, silence }: LeaderView) -> Verdict {
        // A leader that has exited may have been started again since.
        let has_exited_before = self.exited_leader.is_some() && self.exited_leader == leader;
        if has_exited_before && has_exited(self.peers.as_ref(), leader, &EXIT_CHECK_DELAYS[..1]).await {
            return Verdict::Gone;
        }
        self.exited_leader = None;

        let limit = if leader.is_some() { self.election_timeout } else { self.round };
        let rest = silence.and_then(|silence| limit.checked_sub(silence)).unwrap_or_default();
        if rest.is_zero() {
            return Verdict::Gone;
        }
        tokio::select! {
            () = sleep(rest) => return Verdict::LookAgain,
            () = self.departure_of(leader) => {}
        }

        if !has_exited(self.peers.as_ref(), leader, &EXIT_CHECK_DELAYS).await {
            return Verdict::LookAgain;
        }
        self.exited_leader = leader;
        Verdict::Gone
    }

    /// Resolves when a broker, which may be the leader, has closed its connection. Without a leader, it never does.
    async fn departure_of(&mut self, leader: Option<NodeId>) {
        if leader.is_some()
            && let Some(departures) = &mut self.departures
            && departures.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    /// Draws the timeouts anew. If there was no `leader`, the last election has failed, and this one gets more time.
    fn draw_timeouts(&mut self, leader: Option<NodeId>) {
        let round = if leader.is_some() { ROUND } else { (self.round * 2).min(LEASE) };
        self.round = round + up_to(ROUND);
        self.election_timeout = LEASE + up_to(SPREAD);
    }
}

/// Whether this member was a voter in the last membership that it knows to be committed. It need not be one in the newest.
async fn may_still_vote(raft: &Raft, me: NodeId) -> bool {
    simulated_bug!(DepartingVoterNeverStands => return false);
    let is_voter = raft.with_raft_state(move |state| {
        state.membership_state.committed().voter_ids().any(|voter| voter == me)
    });
    is_voter.await.unwrap_or(false)
}

/// If the leader is no longer a voter, how long this voter waits before it deposes it. openraft would let it keep
/// leading. The voters take turns, since the first one may be down.
fn turn_to_depose(raft: &Raft, me: NodeId, leader: Option<NodeId>) -> Option<Duration> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let voters = committed_voters(&metrics)?;
    let leader = leader?;

    // After a start, the known voters may be outdated until an entry of the current term is applied.
    let is_current = metrics.last_applied.is_some_and(|last| last.leader_id.term == metrics.current_term);
    if !is_current || voters.contains(&leader) {
        return None;
    }
    (0..).zip(voters).find(|(_, voter)| **voter == me).map(|(position, _)| HEAD_START * position)
}

/// Starts an election without openraft's pre-vote.
pub async fn start_election(raft: &Raft) -> Result<(), Fatal<TypeConfig>> {
    let pre_vote = false;
    raft.trigger().elect(pre_vote).await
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

    // A leader that asks has been restarted, and its lease protects nothing.
    if view.leader == Some(from) {
        return true;
    }

    // All voters notice a leader's exit at the same time. The one with the newest log, then the highest id, goes first.
    let goes_ahead = || (last_log_id, from) > (last, me);
    // openraft would refuse to vote during the lease, unless there is an election.
    !view.has_lease()
        || (goes_ahead()
            && has_exited(peers, view.leader, &EXIT_CHECK_DELAYS[..1]).await
            && start_election(raft).await.is_ok())
}
