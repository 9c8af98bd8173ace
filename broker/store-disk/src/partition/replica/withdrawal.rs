//! Replicas that must not be elected any more leave the ISR through the controller
//! (`logic-controller/partitions/withdrawal.rs`), and are resynchronized after that.

use chronik_base_protocol::ids::{BrokerId, Offset};
use chronik_logic_data::log::Closed;
use chronik_logic_data::metadata::PartitionImage;
use chronik_logic_data::reports::Withdrawal;
use thiserror::Error;

use super::Assignment;
use crate::partition::{Partition, State};

/// A replica cannot be resynchronized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("no other replica of the partition is in sync")]
pub struct NoOtherInSync;

/// Whether this replica has to ask the controller to exclude it from the ISR and from elections.
pub(super) fn must_withdraw(state: &State, image: &PartitionImage, me: BrokerId) -> bool {
    let is_unfit = state.log.is_incomplete() || matches!(state.closed(), Some(Closed::Fenced(_)));
    if image.is_candidate(me) {
        is_unfit && image.has_candidate_besides(me)
    } else {
        state.log.is_withdrawn_in(image.leader_epoch)
    }
}

/// Takes a replica out of the ISR, and has it resynchronized.
#[derive(Clone, Copy)]
pub struct Withdrawing<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Withdrawing<'_> {
    /// Makes this replica leave the ISR, and fetch its log again from the leader. The old files are kept until
    /// they have been compared with the new log, and the records that it lacks are set aside.
    ///
    /// # Errors
    /// If no other replica is in sync. Nothing has changed then.
    pub fn resynchronize(self) -> Result<(), NoOtherInSync> {
        let mut assignment = self.partition.assignment();
        let assignment = assignment.as_mut().ok_or(NoOtherInSync)?;
        let Assignment { queues, image, .. } = &*assignment;
        if image.isr.iter().all(|id| *id == queues.me) {
            return Err(NoOtherInSync);
        }
        assignment.to_set_aside = None;
        self.partition.state().log.withdraw();
        self.partition.replication().take_role(assignment);
        Ok(())
    }

    /// Stops serving a damaged replica. It is resynchronized as soon as another replica leads.
    pub(crate) fn fence_and_resynchronize(self, why: String) {
        tracing::error!(
            partition = self.partition.name(),
            "this replica is fenced until it is resynchronized from another replica: {why}"
        );
        self.partition.state().log.withdraw();
        self.partition.close(Closed::Fenced(why));
        self.partition.replication().take_role_again();
    }

    /// Called when this leader cannot read the records that `follower` needs next. If they are uncommitted, nobody can
    /// repair them, and no replica would ever be in sync again. So it transfers leadership to that follower, which has all
    /// committed records. The intact records after the damage are set aside from the kept files.
    pub fn yield_to(self, follower: BrokerId, from: Offset) {
        let is_stuck =
            self.partition.assignment().as_ref().is_some_and(|Assignment { queues, image, .. }| {
                image.isr == [queues.me] && image.elr.contains(&follower)
            });
        if is_stuck && self.partition.is_open() && from >= self.partition.high_watermark() {
            self.fence_and_resynchronize(format!("its uncommitted records at offset {from} are damaged"));
        }
    }

    /// The withdrawal to send to the controller for this replica, if one is needed.
    pub fn withdrawal(self) -> Option<Withdrawal> {
        let assignment = self.partition.assignment();
        let Assignment { queues, image, successor, .. } = assignment.as_ref()?;
        let successor = successor.filter(|_| image.leader == queues.me);
        (successor.is_some() || must_withdraw(&self.partition.state(), image, queues.me)).then_some(
            Withdrawal { partition: self.partition.id, leader_epoch: image.leader_epoch, successor },
        )
    }

    /// The controller has accepted this withdrawal, and begun a new leader epoch.
    pub fn withdrawn(self, withdrawal: &Withdrawal) {
        if let Some(assignment) = self.partition.assignment().as_mut()
            && assignment.successor.take_if(|successor| withdrawal.successor == Some(*successor)).is_some()
            && assignment.image.leader_epoch > withdrawal.leader_epoch
        {
            self.partition.replication().take_role(assignment);
        }
    }
}
