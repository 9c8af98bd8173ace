//! A partition with several replicas. This file gives it the role that the controller has decided: `leader` or `follower`, whose
//! decisions are in `logic-data/replication`. The server's `replication` carries their messages.
//!
//! The role is locked before the state of the log.

mod assignment;
mod comparison;
pub mod fetchers;
mod follower;
mod inquiry;
mod keeping;
mod leader;
mod linked;
mod moved_away;
mod queues;
mod rebuilding;
mod set_aside;
mod takeover;
pub(crate) mod truncation;
mod withdrawal;

use std::sync::{Arc, MutexGuard};

use chronik_base_protocol::ids::{LeaderEpoch, TopicIdPartition};
use chronik_logic_data::log::LogError;
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::metadata::{AckRule, PartitionImage, TopicImage};

pub(super) use self::assignment::Assignment;
use self::assignment::Role;
pub use self::comparison::Comparison;
use self::fetchers::FetcherQueues;
pub use self::follower::{AppendRefused, Appended, FetchedBy, Following};
use self::inquiry::Answers;
pub use self::inquiry::{Coordinators, inquire_pending};
pub(crate) use self::keeping::Keeping;
pub use self::leader::Leading;
pub use self::linked::{CopiedLog, Linked};
pub(crate) use self::moved_away::Removal;
pub use self::queues::ReplicaQueues;
pub(crate) use self::rebuilding::{DamagedLog, Files, Rebuilding};
pub(crate) use self::set_aside::write_set_aside;
pub use self::set_aside::{SET_ASIDE_DIR, set_aside_pending};
pub use self::takeover::Takeover;
pub use self::withdrawal::{NoOtherInSync, Withdrawing};
use super::waiting::{Unconfirmed, Waiter};
use super::{Partition, State};

fn answer(waiter: Waiter) {
    // Sending fails if the request was cancelled.
    let _ = waiter.send(Ok(()));
}

fn not_leader(waiters: impl IntoIterator<Item = Waiter>) {
    for waiter in waiters {
        let _ = waiter.send(Err(Unconfirmed::NotLeader));
    }
}

/// Keeps the high watermark where it is.
fn stop_committing(state: &mut State) {
    let high_watermark = state.log.high_watermark();
    state.set_commit_limit(high_watermark, answer);
}

/// Queues a partition for the tasks that replicate it.
fn notify(subscribers: &[Arc<FetcherQueues>], partition: TopicIdPartition) {
    for subscriber in subscribers {
        subscriber.add(partition);
    }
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
            answers: Answers::new(),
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

            if last.image.leader_epoch == image.leader_epoch {
                next.answers = last.answers;
            }

            next.role = last.role;
            next.subscribers = last.subscribers;
            next.matched_in = last.matched_in;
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
        not_leader(self.partition.state().resign());
    }

    /// Becomes leader or follower as assigned, if the log allows it. Otherwise it is called again later.
    fn take_role(self, assignment: &mut Assignment) {
        let partition = self.partition;
        partition.gate.end_pause();
        partition.gate.set_has_full_replica(false);

        let previous_subscribers = assignment.subscribers.clone();
        let mut state = partition.state();
        self.queue_requests(assignment, &state);

        // A closed replica can at most be resynchronized from another one.
        let has_other_leader = ![assignment.queues.me, NO_LEADER].contains(&assignment.image.leader);
        if state.closed().is_some() && !(has_other_leader && state.can_follow()) {
            assignment.role = Role::None;
            return;
        }

        match assignment.change_role(&mut state) {
            Ok(()) => {}
            // This is tried again when the truncation is complete.
            Err(LogError::Truncating) => assignment.role = Role::None,
            Err(e) => tracing::error!(
                partition = partition.name(),
                "cannot become leader or follower in leader epoch {}: {e}",
                assignment.image.leader_epoch
            ),
        }

        self.update_ack_rule(assignment, &state);
        assignment.end_inquired_transactions(partition, &mut state);
        partition.linked().abort_copied_transactions(&mut state);
        partition.leader().commit(&mut state, &assignment.role, &assignment.subscribers);
        drop(state);

        // The tasks of the previous role learn that it has ended. A new follower has to fetch, and a new leader may have
        // fetches waiting from before it knew that it leads.
        notify(&previous_subscribers, partition.id);
        notify(&assignment.subscribers, partition.id);
    }

    /// Queues the partition for the tasks that withdraw replicas, compare logs and ask coordinators, if it needs them.
    fn queue_requests(self, assignment: &Assignment, state: &State) {
        let Assignment { queues, image, successor, .. } = assignment;
        if successor.is_some() || withdrawal::must_withdraw(state, image, queues.me) {
            queues.controller.add(self.partition.id);
        }
        if image.awaits_comparison() {
            queues.comparisons.add(self.partition.id);
        }
        if state.closed().is_none() && !assignment.to_inquire(state).is_empty() {
            queues.inquiries.add(self.partition.id);
        }
    }

    /// Tells a leader when its topic wants records to be acknowledged. Only the controller can put another rule into effect.
    fn update_ack_rule(self, assignment: &mut Assignment, state: &State) {
        let Assignment { queues, image, role: Role::Leader { leader, .. }, .. } = assignment else { return };

        let wanted = AckRule::wanted(&self.partition.topic, &self.partition.settings().topic, image);
        leader.set_ack_rule(wanted, image, &state.log);
        if leader.may_change_ack_rule() {
            queues.controller.add(self.partition.id);
        }
    }

    /// Whether this replica is elected, and may still get markers from its [inquiry](inquire_pending).
    pub(crate) fn awaits_coordinators(self) -> bool {
        let is_waiting = |assignment: &Assignment| !assignment.to_inquire(&self.partition.state()).is_empty();
        self.partition.assignment().as_ref().is_some_and(is_waiting)
    }

    fn take_role_again(self) {
        if let Some(assignment) = self.partition.assignment().as_mut() {
            self.take_role(assignment);
        }
    }

    /// The locked state, if this replica leads or was found to match its leader. Any other log may have records that
    /// the tier lacks.
    pub(super) fn state_if_matched(self) -> Option<MutexGuard<'a, State>> {
        let assignment = self.partition.assignment();
        let state = self.partition.state();

        let has_matched = assignment
            .as_ref()
            .is_some_and(|assignment| assignment.matched_in == Some(assignment.image.leader_epoch));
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
        notify(subscribers, self.partition.id);
    }
}

fn is_flushed(state: &State) -> bool {
    state.log.durable_end() == state.log.log_end()
}

#[cfg(test)]
mod tests;
