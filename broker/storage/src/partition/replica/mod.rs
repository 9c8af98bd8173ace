//! A partition with several replicas. This file gives it the role that the controller has decided: `leader` or `follower`, whose
//! decisions are in `core/replication`. The server's `replication` carries their messages.
//!
//! The role is locked before the state of the log.

mod comparison;
pub mod fetchers;
mod follower;
mod leader;
mod linked;
mod moved_away;
mod queues;
mod set_aside;
mod takeover;
pub(crate) mod truncation;
mod withdrawal;

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use chronik_core::log::LogError;
use chronik_core::metadata::image::NO_LEADER;
use chronik_core::metadata::{AckRule, PartitionImage, TopicImage};
use chronik_core::replication::{Follower, Leader};
use chronik_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch};

pub use self::comparison::Comparison;
use self::fetchers::FetcherQueues;
pub use self::follower::{AppendRefused, Appended, Following};
pub use self::leader::Leading;
pub use self::linked::{CopiedLog, Linked};
pub(crate) use self::moved_away::Removal;
pub use self::queues::ReplicaQueues;
use self::set_aside::Divergence;
pub use self::set_aside::set_aside_pending;
pub use self::takeover::Takeover;
pub use self::withdrawal::{DivergentRecords, ResyncRefused, Withdrawing};
use super::waiting::{Unconfirmed, Waiter};
use super::{Partition, State};
use crate::clock::steady_ms;

enum Role {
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

impl Role {
    /// Starts to lead. The image must name this replica as the leader.
    fn lead(state: &mut State, image: &PartitionImage, min_in_sync: usize) -> Result<Role, LogError> {
        state.log.become_leader(image.leader_epoch)?;
        let leader = Leader::new(image.leader, image, min_in_sync, &state.log, steady_ms());
        Ok(Role::Leader { leader, followers: BTreeMap::new() })
    }
}

/// The controller's metadata for a partition with several replicas, and this broker's role in it.
pub(super) struct Assignment {
    queues: Arc<ReplicaQueues>,
    image: PartitionImage,
    min_in_sync: usize,
    role: Role,
    /// A follower that has committed records which this replica lacks. Until the controller has decided about that, this broker
    /// does not lead, in whichever epoch it is elected.
    successor: Option<(BrokerId, BrokerEpoch)>,
    /// Records that the current leader lacks, and that are being set aside. Meanwhile, this replica does not fetch.
    to_set_aside: Option<Divergence>,
    /// The last epoch in which this replica had no records that the leader lacks: it led, its log matched, or it set them aside
    /// or discarded them.
    matched_in: Option<LeaderEpoch>,
    /// The queues of the brokers that are notified when records become durable.
    subscribers: Vec<Arc<FetcherQueues>>,
}

fn answer(waiter: Waiter) {
    // Sending fails if the request was cancelled.
    let _ = waiter.send(Ok(()));
}

fn not_leader(waiter: Waiter) {
    let _ = waiter.send(Err(Unconfirmed::NotLeader));
}

/// Makes a replica the leader or a follower, and wakes the tasks that replicate it.
#[derive(Clone, Copy)]
pub struct Replication<'a> {
    pub(super) partition: &'a Partition,
}

impl<'a> Replication<'a> {
    /// Makes this broker the leader of the partition, a follower, or neither, according to the metadata.
    ///
    /// # Errors
    /// If it is the only replica, and cannot become the leader.
    pub(crate) fn follow_metadata(
        self,
        queues: &Arc<ReplicaQueues>,
        topic: &TopicImage,
    ) -> Result<(), LogError> {
        let Some(image) = topic.partition(self.partition.id.partition) else { return Ok(()) };
        let needs_assignment = {
            let log = &mut self.partition.state().log;
            log.set_writers(topic.writers(self.partition.id.partition));
            image.replicas.len() > 1 || log.has_other_replicas() || log.awaits_tier()
        };

        if !image.replicas.contains(&queues.me) {
            self.partition.removal().moved_away(queues, image);
        } else if needs_assignment {
            self.apply_assignment(queues, image, topic.min_in_sync(image));
        } else if image.leader == queues.me {
            self.become_leader(image.leader_epoch)?;
        } else {
            self.resign();
        }
        Ok(())
    }

    /// Applies new metadata to a partition that has several replicas, or has had them.
    fn apply_assignment(self, queues: &Arc<ReplicaQueues>, image: &PartitionImage, min_in_sync: usize) {
        let mut assignment = self.partition.assignment();
        let mut next = Assignment {
            queues: queues.clone(),
            image: image.clone(),
            min_in_sync,
            role: Role::None,
            successor: None,
            to_set_aside: None,
            matched_in: None,
            subscribers: Vec::new(),
        };
        if let Some(last) = assignment.take() {
            // Another leader compares the logs by itself, and an unclean election is the administrator's choice.
            let still_counts = [queues.me, NO_LEADER].contains(&image.leader)
                && image.unclean_epoch == last.image.unclean_epoch;
            next.successor = last.successor.filter(|_| still_counts);
            next.to_set_aside = last
                .to_set_aside
                .filter(|found| found.epoch == image.leader_epoch && image.replicas.contains(&queues.me));
            (next.role, next.subscribers, next.matched_in) = (last.role, last.subscribers, last.matched_in);
        }
        self.take_role(assignment.insert(next));
    }

    /// Makes this broker the leader of the partition, in `epoch`.
    fn become_leader(self, epoch: LeaderEpoch) -> Result<(), LogError> {
        let mut state = self.partition.state();
        if state.log.leading() == Some(epoch) {
            return Ok(());
        }
        state.log.become_leader(epoch)?;
        self.partition.linked().abort_copied_transactions(&mut state);
        Ok(())
    }

    pub fn resign(self) {
        for waiter in self.partition.state().resign() {
            let _ = waiter.send(Err(Unconfirmed::NotLeader));
        }
    }

    /// Becomes leader or follower as assigned, if the log allows it. Otherwise it is called again later.
    fn take_role(self, assignment: &mut Assignment) {
        self.partition.gate.end_pause();
        self.partition.gate.set_has_full_replica(false);
        let Assignment { queues, image, min_in_sync, role, successor, to_set_aside, matched_in, subscribers } =
            assignment;
        let (me, epoch) = (queues.me, image.leader_epoch);
        let last = subscribers.clone();
        let mut state = self.partition.state();
        if successor.is_some() || withdrawal::must_withdraw(&state, image, me) {
            queues.controller.add(self.partition.id);
        }
        if image.awaits_comparison() {
            queues.comparisons.add(self.partition.id);
        }
        let has_leader = ![me, NO_LEADER].contains(&image.leader);
        if state.closed().is_some() && !(has_leader && state.can_follow()) {
            *role = Role::None;
            return;
        }
        let taken = match role {
            _ if to_set_aside.is_some() || image.leader == me && successor.is_some() => Ok(()),
            _ if !image.replicas.contains(&me) => state.follow(epoch).map(|waiting| {
                waiting.into_iter().for_each(not_leader);
                (*role, *subscribers) = (Role::None, Vec::new());
            }),
            Role::Leader { leader, .. } if leader.epoch() == epoch => {
                leader.decided(image);
                leader.set_min_in_sync(*min_in_sync);
                Ok(())
            }
            Role::Follower { follower, is_behind } if follower.epoch() == epoch => {
                follower.decided(me, image);
                *is_behind = !image.isr.contains(&me);
                *subscribers = vec![queues.fetcher(image.leader, *is_behind)];
                Ok(())
            }
            _ if image.leader == me && state.log.awaits_tier() => {
                (*role, *subscribers) = (Role::None, Vec::new());
                // The tier's batches are of earlier epochs.
                let before = LeaderEpoch(epoch.0 - 1).max(state.log.epoch());
                let known = state.log.high_watermark();
                state.set_commit_limit(known, answer);
                state.follow(before).map(drop)
            }
            _ if image.leader == me => Role::lead(&mut state, image, *min_in_sync).map(|leading| {
                (*role, *matched_in, *subscribers) = (leading, Some(epoch), queues.followers_of(image));
            }),
            _ if state.log.epoch() < epoch || image.leader != NO_LEADER => {
                state.follow(epoch).map(|waiting| {
                    waiting.into_iter().for_each(not_leader);
                    // Only the leader knows what else is committed.
                    let known = state.log.high_watermark();
                    state.set_commit_limit(known, answer);
                    (*role, *subscribers) = match image.leader {
                        NO_LEADER => (Role::None, Vec::new()),
                        leader => {
                            let (follower, is_behind) = (Follower::new(me, image), !image.isr.contains(&me));
                            (Role::Follower { follower, is_behind }, vec![queues.fetcher(leader, is_behind)])
                        }
                    };
                })
            }
            _ => Ok(()),
        };
        match taken {
            Ok(()) => {}
            // This is tried again when the truncation is complete.
            Err(LogError::Truncating) => *role = Role::None,
            Err(e) => tracing::error!(
                partition = self.partition.name(),
                "cannot become leader or follower in leader epoch {epoch}: {e}"
            ),
        }
        if let Role::Leader { leader, .. } = role {
            leader.set_ack_rule(
                AckRule::wanted(&self.partition.topic, &self.partition.settings().topic, image),
                image,
                &state.log,
            );
            if leader.may_change_ack_rule() {
                queues.controller.add(self.partition.id);
            }
        }
        self.partition.linked().abort_copied_transactions(&mut state);
        self.partition.leader().commit(&mut state, role, subscribers);
        drop(state);
        // A new follower has to fetch, and a new leader may have fetches waiting from before it knew that it leads. The tasks
        // of the previous role learn that it has ended.
        last.iter().chain(&*subscribers).for_each(|other| other.add(self.partition.id));
    }

    fn take_role_again(self) {
        if let Some(assignment) = self.partition.assignment().as_mut() {
            self.take_role(assignment);
        }
    }

    /// The locked state, if this replica leads or was found to match its leader. Any other log may have records that the tier lacks.
    pub(super) fn state_if_matched(self) -> Option<MutexGuard<'a, State>> {
        let (assignment, state) = (self.partition.assignment(), self.partition.state());
        let has_matched = assignment.as_ref().is_some_and(|it| it.matched_in == Some(it.image.leader_epoch));
        let log = &state.log;
        let is_steady = !log.is_incomplete() && !log.is_truncating() && !log.awaits_replacement();
        (is_steady && (log.leading().is_some() || has_matched)).then_some(state)
    }

    /// Wakes the replication tasks, because records were appended or have become durable, or the partition was closed.
    pub fn notify_subscribers(self) {
        let assignment = self.partition.assignment();
        let Some(Assignment { role, subscribers, .. }) = assignment.as_ref() else { return };
        // A follower that is behind reports when it has flushed everything, and asks for more at the same time.
        if matches!(role, Role::Follower { is_behind: true, .. }) {
            let state = self.partition.state();
            if state.closed().is_none() && !is_flushed(&state) {
                return;
            }
        }
        subscribers.iter().for_each(|other| other.add(self.partition.id));
    }
}

fn is_flushed(state: &State) -> bool {
    state.log.durable_end() == state.log.log_end()
}

#[cfg(test)]
mod tests;
