//! The role that the controller has assigned to a replica, and the changes from one role to another.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use chronik_logic_data::log::LogError;
use chronik_logic_data::metadata::PartitionImage;
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::replication::{Follower, Leader};

use super::fetchers::FetcherQueues;
use super::inquiry::Answers;
use super::set_aside::Divergence;
use super::{ReplicaQueues, not_leader, stop_committing};
use crate::partition::State;

pub(super) enum Role {
    /// There is no leader, or the log is not ready yet for the role that the controller has assigned.
    None,
    Leader {
        leader: Leader,
        /// The incarnation of each follower that has fetched.
        followers: BTreeMap<BrokerId, BrokerEpoch>,
    },
    Follower {
        follower: Follower,
        /// This replica is outside the ISR, and has not caught up yet.
        is_behind: bool,
    },
}

/// The controller's metadata for a partition with several replicas, and this broker's role in it.
pub(in crate::partition) struct Assignment {
    pub(super) queues: Arc<ReplicaQueues>,
    pub(super) image: PartitionImage,
    pub(super) min_in_sync: usize,
    pub(super) role: Role,
    /// A follower that has committed records which this replica lacks. Until the controller has decided about that, this broker
    /// does not lead, in whichever epoch it is elected.
    pub(super) successor: Option<(BrokerId, BrokerEpoch)>,
    /// Records that the current leader lacks, and that are being set aside. Meanwhile, this replica does not fetch.
    pub(super) to_set_aside: Option<Divergence>,
    /// The last epoch in which this replica had no records that the leader lacks: it led, or its log matched.
    pub(super) matched_in: Option<LeaderEpoch>,
    pub(super) answers: Answers,
    /// The queues of the brokers that are notified when records become durable.
    pub(super) subscribers: Vec<Arc<FetcherQueues>>,
}

impl Assignment {
    /// Whether the partition is no longer assigned to this broker.
    pub(super) fn has_moved_away(&self) -> bool {
        !self.image.replicas.contains(&self.queues.me)
    }

    /// Changes `role` to the one that `image` gives this replica.
    pub(super) fn change_role(&mut self, state: &mut State) -> Result<(), LogError> {
        let me = self.queues.me;
        let epoch = self.image.leader_epoch;
        let is_elected = self.image.leader == me;

        // First the records have to be saved, or the controller has to decide about the successor.
        if self.to_set_aside.is_some() || is_elected && self.successor.is_some() {
            return Ok(());
        }

        if self.has_moved_away() {
            not_leader(state.follow(epoch)?);
            self.end_role();
            return Ok(());
        }

        let has_to_inquire = !self.to_inquire(state).is_empty();
        match &mut self.role {
            // Within an epoch, a role only learns what else has changed, such as the ISR.
            Role::Leader { leader, .. } if leader.epoch() == epoch => {
                leader.decided(&self.image);
                leader.set_min_in_sync(self.min_in_sync);
                Ok(())
            }
            Role::Follower { follower, is_behind } if follower.epoch() == epoch => {
                follower.decided(me, &self.image);
                *is_behind = !self.image.isr.contains(&me);
                self.subscribers = vec![self.queues.fetcher(self.image.leader, *is_behind)];
                Ok(())
            }
            _ if is_elected && (has_to_inquire || state.log.awaits_tier()) => self.wait_to_lead(state),
            _ if is_elected => self.lead(state),
            _ if state.log.epoch() < epoch || self.image.leader != NO_LEADER => self.follow(state),
            _ => Ok(()),
        }
    }

    /// Starts to lead. The image must name this replica as the leader.
    pub(super) fn lead(&mut self, state: &mut State) -> Result<(), LogError> {
        let image = &self.image;
        state.log.become_leader(image.leader_epoch)?;

        let leader = Leader::new(image.leader, image, self.min_in_sync, &state.log, steady_ms());
        self.subscribers = self.queues.followers_of(image);
        self.role = Role::Leader { leader, followers: BTreeMap::new() };
        self.matched_in = Some(image.leader_epoch);
        Ok(())
    }

    /// Starts to follow in the image's epoch, in which there may be no leader.
    fn follow(&mut self, state: &mut State) -> Result<(), LogError> {
        not_leader(state.follow(self.image.leader_epoch)?);
        // Only the leader knows what else is committed.
        stop_committing(state);

        if self.image.leader == NO_LEADER {
            self.end_role();
            return Ok(());
        }

        let follower = Follower::new(self.queues.me, &self.image);
        let is_behind = !self.image.isr.contains(&self.queues.me);
        self.subscribers = vec![self.queues.fetcher(self.image.leader, is_behind)];
        self.role = Role::Follower { follower, is_behind };
        Ok(())
    }

    /// Lets an elected replica wait for the coordinators, or take over the tier's records like a follower, before it leads.
    fn wait_to_lead(&mut self, state: &mut State) -> Result<(), LogError> {
        self.end_role();

        // The tier's batches are of earlier epochs.
        let earlier_epoch = LeaderEpoch(self.image.leader_epoch.0 - 1).max(state.log.epoch());
        stop_committing(state);
        state.follow(earlier_epoch).map(drop)
    }

    fn end_role(&mut self) {
        self.role = Role::None;
        self.subscribers = Vec::new();
    }

    /// Stops following until the records from `end` on, which the leader lacks, are saved.
    pub(super) fn begin_set_aside(&mut self, partition: TopicIdPartition, end: Offset) {
        self.role = Role::None;
        self.to_set_aside = Some(Divergence { epoch: self.image.leader_epoch, end });
        self.queues.set_aside.add(partition);
    }
}
