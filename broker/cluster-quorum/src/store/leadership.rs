//! Which broker is the active controller, which brokers vote, and how far their logs are.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, DiskUuid};
use chronik_base_threads::lock;
use chronik_cluster_peer::message::raft::{LogId, NodeId, TypeConfig, Voter, broker_id as broker_id_of};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_controller::{ControllerError, Quorum, VoterSets};
use chronik_logic_data::metadata::MetadataImage;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{Instant, RaftMetrics, ServerState};
use tokio::time::timeout;

use super::{MetadataStore, VOTERS_LIMIT, is_former, is_gone, redirect_to, stopping, storage_error};
use crate::election::CUT_OFF_AFTER;
use crate::members::committed_voters;
use crate::state::QuorumState;

/// A voter counts as caught up if it gets the committed entries within this time.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(500);

impl MetadataStore {
    /// Whether this broker is the active controller.
    pub fn leads(&self) -> bool {
        self.is_leading(&self.raft.metrics().borrow_watched())
    }

    fn is_leading(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        leads(metrics) && !self.resignation.is_silent() && self.newer_leader(metrics).is_none()
    }

    fn newer_leader(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<NodeId> {
        let sender = (*lock(&self.last_sender))?.leader_id;
        (sender.term > metrics.current_term).then_some(sender.node_id)
    }

    /// Lets the other voters elect another controller, unless this broker has resigned too recently. Returns whether it resigns.
    pub fn resign(&self) -> bool {
        self.resignation.begin()
    }

    /// The term in which this broker is the active controller; `None` if it is not.
    pub fn leading_term(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        self.is_leading(&metrics).then_some(metrics.current_term)
    }

    /// Resolves when another broker than `known` has become the active controller.
    pub async fn deposed(&self, known: BrokerId) {
        let mut metrics = self.raft.metrics();
        let other = |leader: NodeId| broker_id_of(leader) != known;
        if metrics.wait_until(|m| m.current_leader.is_some_and(other)).await.is_err() {
            // The quorum has stopped, so this broker will not learn of another controller.
            std::future::pending().await
        }
    }

    pub(super) fn check_leads(&self) -> Result<(), ControllerError> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match &metrics.running_state {
            Err(Fatal::Stopped) => Err(stopping()),
            Err(e) => Err(storage_error(format!("The metadata could not be written: {e}"))),
            Ok(()) if self.is_leading(&metrics) => Ok(()),
            Ok(()) => Err(redirect_to(metrics.current_leader.filter(|leader| *leader != self.me))),
        }
    }

    /// The active controller, if one is known.
    pub fn leader(&self) -> Option<BrokerId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|leader| *leader != self.me || self.is_leading(&metrics));
        self.newer_leader(&metrics).or(leader).map(broker_id_of)
    }

    /// The voters, and those of them that have all committed entries, as the active controller knows. Without one, nothing is
    /// known of other voters.
    pub async fn quorum(&self) -> Quorum {
        if let (false, Some(peers), Some(controller)) = (self.leads(), &self.peers, self.leader())
            && let Ok(PeerResponse::Voters(quorum)) =
                peers.call_within(VOTERS_LIMIT, controller, PeerRequest::Voters).await
        {
            return quorum;
        }
        self.settled_quorum().await
    }

    /// Like [`MetadataStore::known_quorum`], but gives the voters a moment. An entry is committed as soon as a majority has it,
    /// so the others are behind after each change.
    pub(crate) async fn settled_quorum(&self) -> Quorum {
        let mut metrics = self.raft.metrics();
        let committed = metrics.borrow_watched().last_applied;
        let settled = metrics.wait_until(|metrics| {
            let quorum = self.quorum_at(metrics, committed);
            !leads(metrics) || quorum.caught_up.len() + quorum.replaced.len() == quorum.voters.len()
        });
        // Voters that take longer do not count as caught up.
        drop(timeout(CATCH_UP_LIMIT, settled).await);
        self.quorum_at(&metrics.borrow_watched(), committed)
    }

    /// What this broker itself knows of the voters. Only the leader knows which others have all entries.
    pub fn known_quorum(&self) -> Quorum {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        self.quorum_at(&metrics, metrics.last_applied)
    }

    fn quorum_at(&self, metrics: &RaftMetrics<TypeConfig>, committed: Option<LogId>) -> Quorum {
        let image = self.image();
        quorum_at(metrics, committed, &self.shared.voters(), |id| is_present(metrics, &image, id))
    }

    /// The sets of voters of which this broker needs a majority as the active controller.
    pub(crate) fn voter_sets(&self) -> VoterSets {
        let image = self.image();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let broker_on = |id: &NodeId| is_present(&metrics, &image, *id).then(|| broker_id_of(*id));
        let sets = metrics.membership_config.membership().get_joint_config();
        VoterSets(sets.iter().map(|set| set.iter().map(broker_on).collect()).collect())
    }

    /// Whether this disk votes, as far as this broker knows. A disk does not inherit the vote of the one that it replaces.
    pub fn votes(&self, disk_uuid: DiskUuid) -> bool {
        let config = self.raft.metrics().borrow_watched().membership_config.clone();
        let membership = config.membership();
        let image = self.image();
        let is_it = |id, voter: &Voter| voter.disk_uuid == disk_uuid && !is_former(&image, id, voter);
        membership.voter_ids().any(|id| membership.get_node(&id).is_some_and(|voter| is_it(id, voter)))
    }

    /// The log ends of all replicas; `None` if this broker is not the leader.
    pub fn quorum_state(&self) -> Option<QuorumState> {
        if !self.leads() {
            return None;
        }
        QuorumState::of(&self.raft.metrics().borrow_watched(), self.applied_offset(), &self.shared.voters())
    }
}

/// Whether a member's broker still has its disk, as far as `image` shows.
fn is_present(metrics: &RaftMetrics<TypeConfig>, image: &MetadataImage, id: NodeId) -> bool {
    metrics.membership_config.membership().get_node(&id).is_some_and(|voter| !is_gone(image, id, voter))
}

/// The voters, and those of them that are known to have the entry `committed`. While the voters change, none counts as caught up,
/// so that none is stopped: the quorum then needs a majority of the old ones, and of the new ones.
fn quorum_at(
    metrics: &RaftMetrics<TypeConfig>,
    committed: Option<LogId>,
    applied_voters: &BTreeSet<NodeId>,
    is_present: impl Fn(NodeId) -> bool,
) -> Quorum {
    let matched = |voter: &NodeId| {
        let matched = metrics.replication.as_ref().and_then(|all| all.get(voter).copied().flatten());
        *voter == metrics.id || matched.is_some_and(|log| Some(log) >= committed)
    };
    let mut voters: BTreeSet<NodeId> = metrics.membership_config.membership().voter_ids().collect();
    // A departing voter is needed until the entry that removes it is committed. Only a leader knows when that is: a follower may
    // lack the change, or have applied nothing but an old snapshot.
    if metrics.state == ServerState::Leader {
        voters.extend(applied_voters);
    }
    let settled = committed_voters(metrics).into_iter().flatten();
    let caught_up = settled.copied().filter(|id| is_present(*id) && matched(id)).map(broker_id_of).collect();
    let replaced = voters.iter().copied().filter(|id| !is_present(*id)).map(broker_id_of).collect();
    let is_uncertain = !leads(metrics) || committed_voters(metrics).is_none();
    Quorum { voters: voters.into_iter().map(broker_id_of).collect(), caught_up, replaced, is_uncertain }
}

/// Whether these are the metrics of a leader that still reaches a majority. openraft's own answer does not change until the
/// leader hears of another.
pub(super) fn leads(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let is_alone = metrics.membership_config.membership().voter_ids().all(|voter| voter == metrics.id);
    let is_cut_off = metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() > CUT_OFF_AFTER);
    metrics.state == ServerState::Leader && (is_alone || !is_cut_off)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_cluster_peer::message::raft::{Membership, StoredMembership};
    use chronik_logic_data::metadata::testing::broker_ids;

    use super::*;

    #[test]
    fn a_departing_voter_is_listed_until_its_removal_is_applied() {
        let (old, new) = (BTreeSet::from([1]), BTreeSet::from([2]));
        let at = |index| Some(openraft::testing::log_id::<TypeConfig>(0, 0, index));
        let mut metrics = RaftMetrics::new_initial(1);
        metrics.state = ServerState::Leader;
        metrics.membership_config =
            Arc::new(StoredMembership::new(at(5), Membership::new_with_defaults(vec![new.clone()], [])));

        metrics.last_applied = at(4);
        assert_eq!(
            quorum_at(&metrics, at(4), &old, |_| true),
            Quorum { voters: broker_ids(&[1, 2]), is_uncertain: true, ..Quorum::default() }
        );
        metrics.last_applied = at(5);
        assert_eq!(quorum_at(&metrics, at(5), &new, |_| true).voters, broker_ids(&[2]));
        assert!(!quorum_at(&metrics, at(5), &new, |_| true).is_uncertain);

        metrics.state = ServerState::Follower;
        assert!(quorum_at(&metrics, at(5), &new, |_| true).is_uncertain, "another change may have begun");
    }
}
