//! What groups of the consumer protocol (KIP-848) and streams groups (KIP-1071) have in common: members with epochs, which give
//! up what they lose before others get it.
//!
//! What is assigned is a partition number with a key `K`: a topic, or a subtopology with a role.

mod offsets;
mod reconcile;
mod request;
mod roster;

use std::collections::{BTreeMap, BTreeSet};

pub(super) use offsets::{Committer, check_commit, check_fetch};
pub(super) use reconcile::Reconciling;
pub(super) use request::{check_not_blank, invalid};
pub(super) use roster::{Requester, Roster};

/// The epoch of a member that joins.
pub(super) const JOIN_EPOCH: i32 = 0;
/// The epoch of a member that leaves.
pub(super) const LEAVE_EPOCH: i32 = -1;
/// The epoch of a static member that has left temporarily.
pub(super) const STATIC_LEAVE_EPOCH: i32 = -2;

/// Partitions by key. No set is empty.
pub(super) type Assignment<K> = BTreeMap<K, BTreeSet<i32>>;

/// By key and partition, the epoch in which the member got it (KIP-1251). No inner map is empty.
pub(super) type AssignedSince<K> = BTreeMap<K, BTreeMap<i32, i32>>;

/// A member's progress towards its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberState {
    /// It has its complete target assignment.
    Stable,
    /// It must revoke partitions.
    UnrevokedPartitions,
    /// It waits for other members to revoke partitions.
    UnreleasedPartitions,
    /// Written by a later version of Kafka.
    Unknown,
}

/// The current assignment of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Current<K> {
    /// The epoch that the member must send in its next heartbeat, or [`STATIC_LEAVE_EPOCH`].
    pub epoch: i32,
    /// The epoch that the member sends if the response with the current one was lost.
    pub previous_epoch: i32,
    pub state: MemberState,
    pub assigned: AssignedSince<K>,
    pub pending_revocation: AssignedSince<K>,
}

impl<K> Default for Current<K> {
    /// The state of a new member.
    fn default() -> Current<K> {
        Current {
            epoch: JOIN_EPOCH,
            previous_epoch: -1,
            state: MemberState::Stable,
            assigned: BTreeMap::new(),
            pending_revocation: BTreeMap::new(),
        }
    }
}

impl<K: Clone + Ord> Current<K> {
    /// Whether it is the complete target assignment of this epoch.
    pub fn is_reconciled_to(&self, target_epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == target_epoch
    }

    /// Whether the member's rebalance timeout runs.
    pub fn is_revoking(&self) -> bool {
        self.state == MemberState::UnrevokedPartitions && self.epoch != STATIC_LEAVE_EPOCH
    }

    /// What no other member may get: the assigned partitions, and those that are not revoked yet.
    pub fn held(&self) -> impl Iterator<Item = (&K, i32)> {
        let all = self.assigned.iter().chain(&self.pending_revocation);
        all.flat_map(|(key, partitions)| partitions.keys().map(move |partition| (key, *partition)))
    }

    /// The epoch in which the member got a partition that it [holds](Self::held).
    pub fn held_since(&self, key: &K, partition: i32) -> Option<i32> {
        let since = |all: &AssignedSince<K>| all.get(key)?.get(&partition).copied();
        since(&self.assigned).or_else(|| since(&self.pending_revocation))
    }

    /// The assignment of a static member that has left. It keeps its partitions if it returns before its session expires.
    pub fn left_temporarily(&self) -> Current<K> {
        Current { epoch: STATIC_LEAVE_EPOCH, pending_revocation: BTreeMap::new(), ..self.clone() }
    }

    /// The assignment with which the successor of a static member begins.
    pub fn inherited(&self) -> Current<K> {
        Current { epoch: JOIN_EPOCH, previous_epoch: JOIN_EPOCH, ..self.clone() }
    }
}

/// A member: what it says about itself, and its current assignment.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Member<M, K> {
    pub metadata: M,
    pub current: Current<K>,
}

impl<M: Default, K> Default for Member<M, K> {
    fn default() -> Member<M, K> {
        Member { metadata: M::default(), current: Current::default() }
    }
}

/// The partitions without their epochs.
pub(super) fn plain<K: Clone + Ord>(partitions: &AssignedSince<K>) -> Assignment<K> {
    partitions.iter().map(|(key, partitions)| (key.clone(), partitions.keys().copied().collect())).collect()
}

/// Whether the minimum interval since the target assignment of `assigned_ms` has passed (KIP-1263).
pub(super) fn is_assignment_due(assigned_ms: i64, now_ms: i64, interval_ms: i32) -> bool {
    now_ms.saturating_sub(assigned_ms) >= i64::from(interval_ms) || now_ms < assigned_ms
}
