//! The leader's side of replication: answers followers, advances the high watermark, and proposes changes of the ISR.

use std::sync::Arc;

use bytes::Bytes;
use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use chronik_logic_data::compaction::Hold;
use chronik_logic_data::log::PartitionLog;
use chronik_logic_data::replication::{Fetch, FetchResult, IsrProposal, Leader};
use chronik_logic_data::reports::IsrChange;
use chronik_logic_data::simulated_bug;

use super::fetchers::FetcherQueues;
use super::{Assignment, ReplicaQueues, Role, answer, not_leader, notify, stop_committing};
use crate::partition::{Partition, State};

/// A lag limit that no replica exceeds, for proposals that must not remove a replica for its lag.
const NEVER_MS: i64 = i64::MAX / 2;

/// The [proposal](Leader::proposal) of a leader, by what this broker knows of the others.
///
/// A fenced broker may still fetch, but is not proposed. Commits would wait for it until the controller refuses the proposal,
/// and that broker may be the controller, about to exit.
fn propose(
    leader: &mut Leader,
    queues: &ReplicaQueues,
    log: &PartitionLog,
    now_ms: i64,
    lag_max_ms: i64,
) -> Option<IsrProposal> {
    leader.require_new_fetch(&queues.fenced.load());
    leader.proposal(log, now_ms, lag_max_ms, &queues.draining.load())
}

/// What a replica does as the leader. Each method checks itself whether it leads.
#[derive(Clone, Copy)]
pub struct Leading<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Leading<'_> {
    /// Advances the high watermark as far as the followers allow, and wakes the tasks that wait for it.
    pub(super) fn commit(self, state: &mut State, role: &Role, subscribers: &[Arc<FetcherQueues>]) {
        let Role::Leader { leader, .. } = role else { return };
        self.partition.gate.set_has_full_replica(leader.full_replica().is_some());

        let committed = state.log.high_watermark();
        if leader.commit(state, answer) {
            self.partition.listeners.wake();
        }
        if state.log.high_watermark() > committed {
            notify(subscribers, self.partition.id);
        }

        self.partition.gate.set_acknowledges_early(state.log.acknowledges_early());
    }

    /// Handles a follower's fetch request. The result is `Ok` with the offset at which its next records begin, or `Err`
    /// with the answer that says where the logs differ. It is `None` if this broker does not lead the partition in the
    /// follower's epoch or resigns because of this request, if the follower is not a replica, or if the request is from
    /// before the follower's restart.
    pub fn fetched(
        self,
        (follower, broker_epoch): (BrokerId, BrokerEpoch),
        fetch: &Fetch,
        now_ms: i64,
    ) -> Option<Result<Offset, FetchResult>> {
        let partition = self.partition;
        let mut assignment = partition.assignment();
        let assignment = assignment.as_mut()?;
        let Assignment { queues, image, role, successor, subscribers, .. } = assignment;
        let Role::Leader { leader, followers } = role else { return None };

        let known_epoch = followers.entry(follower).or_insert(broker_epoch);
        if broker_epoch < *known_epoch {
            // A late request of an earlier incarnation.
            return None;
        }
        simulated_bug!(StaleIncarnationInSync => *known_epoch = broker_epoch);
        let previous_epoch = std::mem::replace(known_epoch, broker_epoch);
        if previous_epoch != broker_epoch {
            // The follower has restarted, and may have lost its disk (KIP-903).
            leader.forget(follower);
        }

        let mut state = partition.state();
        if leader.should_transfer_leadership(follower, fetch, &state.log) {
            // The follower has committed records that this replica lacks. Resign while the state is locked, so that nothing
            // is committed any more. The requests that were waiting fail with `NotLeader`. The controller is then asked
            // to make the `successor` the leader.
            not_leader(state.resign());
            stop_committing(&mut state);
            drop(state);

            tracing::warn!(
                partition = partition.name(),
                "transferring leadership to broker {follower}, because it has committed records that this replica lacks"
            );
            *role = Role::None;
            *successor = Some((follower, broker_epoch));
            partition.replication().take_role(assignment);
            return None;
        }

        let found = leader.fetched(follower, fetch, &state.log, now_ms)?;

        // Producers wait for a follower that is merely slower, so that it stays in the ISR.
        let pause_ms = leader.pause_ms(follower, now_ms);
        if pause_ms > 0 {
            partition.gate.pause_until(now_ms + pause_ms);
        }

        // A fetch leads to a proposal to the controller only if a replica may join the ISR, if this follower's disk is full,
        // or if the rule for acknowledgements is to change. With `NEVER_MS`, no replica is removed for its lag here.
        let may_change =
            image.isr.len() < image.replicas.len() || fetch.is_full || leader.may_change_ack_rule();
        if may_change && propose(leader, queues, &state.log, now_ms, NEVER_MS).is_some() {
            queues.controller.add(partition.id);
        }

        self.commit(&mut state, role, subscribers);
        Some(found)
    }

    /// The answer to a follower, with the records that were read for it. `None` if this broker was deposed meanwhile: its high
    /// watermark is that of another leader's log then.
    pub fn found(self, to: &Fetch, batches: Bytes) -> Option<FetchResult> {
        let is_verified = self.partition.has_verified_store();
        let state = self.partition.state();
        (state.log.leading() == Some(to.leader_epoch))
            .then(|| FetchResult::records(to, batches, &state.log, is_verified))
    }

    /// Whether there are records for followers from `offset` on.
    pub fn has_records_from(self, offset: Offset) -> bool {
        self.partition.state().log.sealed_end() > offset
    }

    /// The answer to a follower that has all records, if this broker leads in this epoch.
    pub fn bounds(self, epoch: LeaderEpoch) -> Option<FetchResult> {
        let state = self.partition.state();
        (state.log.leading() == Some(epoch)).then(|| FetchResult::bounds(Bytes::new(), &state.log))
    }

    /// The tombstones and markers that compaction has to keep for other replicas, and for the tier.
    pub(crate) fn hold(self, wait_ms: i64) -> Hold {
        let assignment = self.partition.assignment();
        let state = self.partition.state();
        let needed_from = match assignment.as_ref().map(|assignment| &assignment.role) {
            Some(Role::Leader { leader, .. }) => leader.needed_from(&state.log, steady_ms()),
            _ => Offset::MAX,
        };
        Hold::of(&state.log, wait_ms, needed_from.min(self.partition.uploader().needed_by_tier(&state.log)))
    }

    /// The ISR change that this leader proposes, if any. `epoch_of` gives the broker epochs of followers that have not
    /// fetched yet.
    pub fn isr_change(
        self,
        now_ms: i64,
        lag_max_ms: i64,
        epoch_of: impl Fn(BrokerId) -> BrokerEpoch,
    ) -> Option<(IsrProposal, IsrChange)> {
        let mut assignment = self.partition.assignment();
        let Assignment { queues, role, subscribers, .. } = assignment.as_mut()?;
        let Role::Leader { leader, followers } = role else { return None };
        let mut state = self.partition.state();

        let proposal = propose(leader, queues, &state.log, now_ms, lag_max_ms)?;
        let epoch_of = |id: &BrokerId| {
            // A repeated proposal must not bring in a new incarnation, which may have lost its disk. No broker has this
            // epoch, so the controller refuses the proposal.
            if leader.has_restarted_since_proposal(*id) {
                return BrokerEpoch::default();
            }
            followers.get(id).copied().unwrap_or_else(|| epoch_of(*id))
        };
        let change = IsrChange {
            partition: self.partition.id,
            leader_epoch: proposal.leader_epoch,
            partition_epoch: proposal.partition_epoch,
            isr: proposal.isr.iter().map(|id| (*id, epoch_of(id))).collect(),
            acks: proposal.acks,
        };

        self.commit(&mut state, role, subscribers);
        Some((proposal, change))
    }

    /// Notes that the controller has refused a proposal of [`Self::isr_change`].
    pub fn isr_refused(self, proposal: &IsrProposal) {
        let mut assignment = self.partition.assignment();
        let Some(Assignment { role, subscribers, .. }) = assignment.as_mut() else { return };
        if let Role::Leader { leader, .. } = role {
            leader.refused(proposal);
            self.commit(&mut self.partition.state(), role, subscribers);
        }
    }

    /// As [`chronik_logic_data::replication::Leader::preferred_read_replica`], if this broker leads the partition.
    pub fn preferred_read_replica(
        self,
        offset: Offset,
        is_near: impl Fn(BrokerId) -> bool,
    ) -> Option<BrokerId> {
        let assignment = self.partition.assignment();
        let Role::Leader { leader, .. } = &assignment.as_ref()?.role else { return None };
        leader.preferred_read_replica(offset, is_near)
    }

    /// How many records the slowest other replica has not flushed yet, if this broker leads the partition.
    pub fn replica_lag(self) -> Option<Offset> {
        let assignment = self.partition.assignment();
        let Role::Leader { leader, .. } = &assignment.as_ref()?.role else { return None };
        Some(leader.lag(&self.partition.state().log))
    }

    /// The highest log start offset of all replicas, as far as this broker knows them as the leader.
    pub fn common_start(self) -> Offset {
        let assignment = self.partition.assignment();
        let of_others = match assignment.as_ref().map(|assignment| &assignment.role) {
            Some(Role::Leader { leader, .. }) => leader.highest_start(),
            _ => 0,
        };
        self.partition.state().next_start().max(of_others)
    }
}
