//! A replica that has moved to another broker is removed here. After an unclean election, or a comparison of logs that it has
//! missed, it may have records that no other replica has, and no leader compares logs with it any more. So those records are
//! [set aside](super::set_aside) first.

use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset, WalPosition};
use chronik_logic_data::metadata::PartitionImage;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::wal::format::EntryKind;

use super::set_aside::{RETRY_AFTER, save_from};
use super::{Assignment, ReplicaQueues, not_leader, notify};
use crate::partition::Partition;

/// Changes whenever a log gets other records.
#[derive(PartialEq, Eq)]
struct Content {
    end: Offset,
    last_epoch: Option<LeaderEpoch>,
    truncated_at: WalPosition,
}

/// Removes a replica that has moved to another broker.
#[derive(Clone, Copy)]
pub(crate) struct Removal<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Removal<'_> {
    /// Removes this replica, because the partition is no longer assigned to this broker.
    pub(crate) fn moved_away(self, queues: &Arc<ReplicaQueues>, image: &PartitionImage) {
        simulated_bug!(MoveDeletesLostRecords => return self.discard(&mut self.partition.assignment(), image.leader_epoch));
        if self.first_doubtful_offset(queues.me, image).is_some() {
            self.partition.replication().apply_assignment(queues, image, 0);
            queues.set_aside.add(self.partition.id);
        } else {
            self.discard(&mut self.partition.assignment(), image.leader_epoch);
        }
    }

    /// The offset from which the other replicas may lack the records of this one, which is on broker `me`.
    fn first_doubtful_offset(self, me: BrokerId, image: &PartitionImage) -> Option<Offset> {
        let matched_in = self.partition.assignment().as_ref().and_then(|assignment| assignment.matched_in);
        let log = &self.partition.state().log;

        let has_missed_unclean_election = matched_in.max(log.last_epoch()) < image.unclean_epoch;
        let first = if has_missed_unclean_election { 0 } else { *image.crashes.uncompared.get(&me)? };
        Some(first.max(log.log_start())).filter(|first| *first < log.log_end() && !log.awaits_replacement())
    }

    /// Saves the doubtful records of the replica on broker `me`, which has moved away, and then removes it.
    pub(super) async fn set_aside_moved(self, me: BrokerId, image: &PartitionImage) {
        let content_before = self.content();
        let unclean_epoch_before = image.unclean_epoch;
        let saved = match self.first_doubtful_offset(me, image) {
            // The partition epoch keeps a later move from overwriting the file.
            Some(from) => {
                Some(save_from(self.partition, from, &format!("moved-{}", image.partition_epoch)).await)
            }
            None => None,
        };

        // Meanwhile the replica may have been reassigned to this broker. Then its log was compared with a leader's, or is
        // saved again.
        let mut assignment = self.partition.assignment();
        let is_unchanged = |now: &&Assignment| now.has_moved_away() && self.content() == content_before;
        let Some(Assignment { queues, image, .. }) = assignment.as_ref().filter(is_unchanged) else { return };
        let epoch = image.leader_epoch;

        match saved {
            // An unclean election meanwhile has put the partition into the queue again.
            None if image.unclean_epoch != unclean_epoch_before => return,
            None => {}
            Some(Err(e)) => {
                tracing::error!(
                    partition = self.partition.name(),
                    "cannot set aside the records of a replica that was reassigned to another broker, although the \
                     other replicas may lack them: {e}. Keeping its log, and retrying"
                );
                return queues.set_aside.add_after(self.partition.id, RETRY_AFTER);
            }
            Some(Ok(path)) => tracing::warn!(
                partition = self.partition.name(),
                "this replica was reassigned to another broker, and may have records that the other replicas lack since an \
                 unclean election or a crash. They are saved in {}",
                path.display()
            ),
        }

        self.discard(&mut assignment, epoch);
    }

    fn content(self) -> Content {
        let log = &self.partition.state().log;
        Content { end: log.log_end(), last_epoch: log.last_epoch(), truncated_at: log.truncated_at() }
    }

    /// Ends the assignment, and replaces the log by an empty one.
    fn discard(self, assignment: &mut Option<Assignment>, epoch: LeaderEpoch) {
        let subscribers = assignment.take().map(|last| last.subscribers);
        self.partition.gate.end_pause();
        let mut state = self.partition.state();

        let is_unused = subscribers.is_none() && state.log.leading().is_none();
        let is_empty = state.log.log_end() == 0 && state.closed().is_none();
        // The log is discarded only once. A log that was just opened may be incomplete because of damage, but knows
        // only older epochs.
        let is_under_way =
            state.log.is_truncating() || state.log.is_incomplete() && state.log.epoch() == epoch;
        if is_unused && (is_empty || is_under_way) {
            return;
        }

        match state.discard(epoch) {
            Ok(waiting) => {
                not_leader(waiting);
                self.partition.appender().submit(EntryKind::Truncate, 0..0, epoch, 0, Bytes::new());
                tracing::info!(
                    partition = self.partition.name(),
                    "this replica was reassigned to another broker, and is removed here"
                );
            }
            Err(e) => tracing::error!(
                partition = self.partition.name(),
                "cannot remove this replica after its reassignment: {e}"
            ),
        }
        drop(state);

        self.partition.listeners.wake();
        notify(&subscribers.unwrap_or_default(), self.partition.id);
    }
}
