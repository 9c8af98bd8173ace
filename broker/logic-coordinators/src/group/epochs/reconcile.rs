//! One step of a member towards its target assignment (Kafka's `CurrentAssignmentBuilder`).
//!
//! ```text
//!           partitions to revoke                    all revoked, and the target is free
//!     Stable ───────────────────────────> Unrevoked ───────────────────────────┬──────────────────> Stable
//!        │                                                                     │ others own some of it
//!        └──────────── others own some of it ────────> Unreleased <───────────┘
//! ```

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;

use super::super::context::Refusal;
use super::{AssignedSince, Assignment, Current, MemberState};

/// A member's current and target assignment, and what restricts the next step.
pub(in super::super) struct Reconciling<'a, K> {
    pub current: &'a Current<K>,
    pub target_epoch: i32,
    pub target: &'a Assignment<K>,
    pub is_subscribed: &'a dyn Fn(&K) -> bool,
    pub subscription_changed: bool,
    /// The partitions that the member reports as owned; `None` if it did not send them.
    pub owned: Option<&'a Assignment<K>>,
    /// Whether another member owns a partition.
    pub is_owned_by_others: &'a dyn Fn(&K, i32) -> bool,
}

impl<K: Clone + Ord> Reconciling<'_, K> {
    /// The member's new assignment, or `None` if it does not change.
    pub fn step(&self) -> Result<Option<Current<K>>, Refusal> {
        let current = self.current;
        let next = match current.state {
            MemberState::Stable if current.epoch == self.target_epoch => self.revoke_unsubscribed(),
            MemberState::Stable | MemberState::UnreleasedPartitions => Some(self.advance(current.epoch)),
            MemberState::UnrevokedPartitions if self.may_own_any(&current.pending_revocation) => {
                self.revoke_unsubscribed()
            }
            MemberState::UnrevokedPartitions => Some(self.advance(current.epoch)),
            MemberState::Unknown if self.owned.is_none_or(|owned| !owned.is_empty()) => {
                let message = "The group member is in an unknown state. The member must abandon all its \
                               partitions and rejoin.";
                return Err(Refusal::new(ResponseError::FencedMemberEpoch, message));
            }
            MemberState::Unknown => Some(self.advance(self.target_epoch)),
        };
        Ok(next.filter(|next| next != current))
    }

    /// Whether the member may still own any of these.
    fn may_own_any(&self, partitions: &AssignedSince<K>) -> bool {
        let Some(owned) = self.owned else { return true };
        owned.iter().any(|(key, owned)| {
            partitions.get(key).is_some_and(|partitions| owned.iter().any(|p| partitions.contains_key(p)))
        })
    }

    /// Partitions of topics that the member is no longer subscribed to are revoked at once, whatever the target says.
    fn revoke_unsubscribed(&self) -> Option<Current<K>> {
        if !self.subscription_changed {
            return None;
        }
        let mut next = self.current.clone();
        let (kept, unsubscribed): (AssignedSince<K>, AssignedSince<K>) =
            std::mem::take(&mut next.assigned).into_iter().partition(|(key, _)| (self.is_subscribed)(key));
        next.assigned = kept;
        if unsubscribed.is_empty() {
            return None;
        }
        next.previous_epoch = next.epoch;
        let mut pending = next.pending_revocation.clone();
        for (key, partitions) in unsubscribed {
            pending.entry(key).or_default().extend(partitions);
        }
        if self.may_own_any(&pending) {
            next.state = MemberState::UnrevokedPartitions;
            next.pending_revocation = pending;
        }
        Some(next)
    }

    /// The next assignment on the way to the target: partitions are revoked first, then free ones are added.
    fn advance(&self, epoch: i32) -> Current<K> {
        let current = self.current;
        let (mut assigned, pending_revocation) = self.kept_and_revoked();
        let previous_epoch = current.epoch;

        // The member does not reach the target's epoch until it has confirmed the revocation.
        if !pending_revocation.is_empty() && self.may_own_any(&pending_revocation) {
            let state = MemberState::UnrevokedPartitions;
            return Current { epoch, previous_epoch, state, assigned, pending_revocation };
        }

        // A partition that another member still owns is added only after that one has released it (invariant 19).
        let mut is_waiting = false;
        for (key, partition) in self.target_partitions() {
            if assigned.get(key).is_some_and(|partitions| partitions.contains_key(&partition)) {
                continue;
            }
            if (self.is_owned_by_others)(key, partition) {
                is_waiting = true;
            } else {
                assigned.entry(key.clone()).or_default().insert(partition, self.target_epoch);
            }
        }

        Current {
            epoch: self.target_epoch,
            previous_epoch,
            state: if is_waiting { MemberState::UnreleasedPartitions } else { MemberState::Stable },
            assigned,
            pending_revocation: AssignedSince::new(),
        }
    }

    /// Divides the member's partitions into those that are in its target, and those that it has to give up.
    fn kept_and_revoked(&self) -> (AssignedSince<K>, AssignedSince<K>) {
        // A new client that replaces a static member gets the partitions in the current epoch, so that commits of the
        // old client are rejected.
        let has_joined = self.current.epoch == 0;

        let mut kept = AssignedSince::new();
        let mut revoked = AssignedSince::new();
        for (key, partitions) in &self.current.assigned {
            let target = self.target_of(key);
            for (partition, epoch) in partitions {
                let since_epoch = if has_joined { self.target_epoch } else { *epoch };
                let is_in_target = target.is_some_and(|target| target.contains(partition));
                let side = if is_in_target { &mut kept } else { &mut revoked };
                side.entry(key.clone()).or_default().insert(*partition, since_epoch);
            }
        }
        (kept, revoked)
    }

    /// Topics that the member is no longer subscribed to are ignored, since the target may be older than the
    /// subscription.
    fn target_of(&self, key: &K) -> Option<&BTreeSet<i32>> {
        self.target.get(key).filter(|_| (self.is_subscribed)(key))
    }

    fn target_partitions(&self) -> impl Iterator<Item = (&K, i32)> {
        let keys = self.target.iter().filter(|(key, _)| (self.is_subscribed)(key));
        keys.flat_map(|(key, partitions)| partitions.iter().map(move |partition| (key, *partition)))
    }
}
