//! The rules for every change of a partition: which replicas are in sync, which stay eligible, who leads, and the epochs.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, PartitionEpoch, TopicIdPartition};
use chronik_logic_data::metadata::image::{NO_LEADER, PartitionImage};
use chronik_logic_data::metadata::{Kept, MetadataImage, MetadataRecord, TopicImage};
use kafka_protocol::error::ResponseError;

use super::ControllerError;

/// The most partitions that the controller changes by itself in one entry of the log. It must have reached the other voters
/// before the next heartbeat of the quorum is due.
pub const ENTRY_PARTITIONS_MAX: usize = 1_000;

/// The partition with these in-sync replicas. While there are fewer than `min.insync.replicas`, nothing is committed,
/// so a replica that leaves then has all committed records, and stays eligible to lead (KIP-966).
pub(super) fn with_isr(topic: &TopicImage, p: &PartitionImage, isr: Vec<BrokerId>) -> PartitionImage {
    // With enough in-sync replicas, the leader has committed records that the others do not have.
    let stay = |id: &BrokerId| p.isr.len() < topic.min_in_sync(p) && p.elr.contains(id);
    let left = p.replicas.iter().filter(|id| (p.isr.contains(id) || stay(id)) && !isr.contains(id));
    let elr = if isr.len() < topic.min_in_sync(p) { left.copied().collect() } else { Vec::new() };
    with_former(p, PartitionImage { isr, elr, ..p.clone() })
}

/// Notes who has left the ISR or joined it between `p` and `next`, if records are acknowledged early.
fn with_former(p: &PartitionImage, mut next: PartitionImage) -> PartitionImage {
    if !next.early_acks.is_none() {
        let former = &mut next.early_acks.former;
        for id in &p.isr {
            former.entry(*id).or_insert(Kept::Everything);
        }
        former.retain(|id, _| next.replicas.contains(id) && !next.isr.contains(id));
    }
    next
}

/// Removes the entries of [`Crashes`](chronik_logic_data::metadata::Crashes) that no longer apply.
fn without_settled_crashes(mut p: PartitionImage) -> PartitionImage {
    // The only replica has no other log to be compared with.
    let is_awaited = |id: &BrokerId| p.elr.contains(id) || (p.leader == NO_LEADER && p.replicas.contains(id));
    p.crashes.untrusted.retain(|id| is_awaited(id) && p.replicas.len() > 1);
    // A replica that has moved away stays in this list, because it may still have its log.
    p.crashes.uncompared.retain(|id, _| !p.isr.contains(id));
    p
}

/// The partition without relying on any record of this replica, which is not in the ISR.
pub(super) fn without_records_of(mut p: PartitionImage, id: BrokerId) -> PartitionImage {
    p.elr.retain(|other| *other != id);
    p.early_acks.reduce(id, Kept::Nothing);
    p
}

/// The partition with a leader that `may_lead`: the current one, or else the first replica that is in sync, or else the
/// first eligible one, which is then alone in sync. Without such a replica, it has no leader.
pub(super) fn with_leader(p: PartitionImage, may_lead: impl Fn(BrokerId) -> bool) -> PartitionImage {
    if p.isr.contains(&p.leader) && may_lead(p.leader) {
        return p;
    }
    let first = |among: &[BrokerId]| first_eligible(&p, among, &may_lead);
    if let Some(leader) = first(&p.isr) {
        return PartitionImage { leader, ..p };
    }
    let Some(leader) = first(&p.elr).filter(|_| p.isr.is_empty()) else {
        return PartitionImage { leader: NO_LEADER, ..p };
    };
    let elr = p.elr.iter().copied().filter(|id| *id != leader).collect();
    PartitionImage { leader, isr: vec![leader], elr, ..p }
}

/// The first of these replicas, in the order of preference, that has all acknowledged records and `may_lead`.
pub(super) fn first_eligible(
    p: &PartitionImage,
    among: &[BrokerId],
    may_lead: impl Fn(BrokerId) -> bool,
) -> Option<BrokerId> {
    p.replicas.iter().copied().find(|id| among.contains(id) && p.is_eligible(*id) && may_lead(*id))
}

pub fn is_active(image: &MetadataImage, id: BrokerId) -> bool {
    image.broker(id).is_some_and(|broker| broker.is_active())
}

pub(crate) fn is_in_racks(image: &MetadataImage, racks: &[String], id: BrokerId) -> bool {
    image.broker(id).and_then(|broker| broker.rack.as_ref()).is_some_and(|rack| racks.contains(rack))
}

/// Whether a broker runs, and is not being drained.
pub(super) fn is_in_service(image: &MetadataImage, id: BrokerId) -> bool {
    is_active(image, id) && !image.is_draining(id)
}

/// When a change gives a partition a new leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NewEpoch {
    /// If its leader changes, or its set of replicas: the reports of a removed replica must not count when it comes back empty.
    IfNeeded,
    Always,
}

/// The record that changes a partition from `p` to `next`; `None` if nothing changes.
pub(super) fn partition_change(
    topic: &TopicImage,
    number: i32,
    p: &PartitionImage,
    next: PartitionImage,
    new_epoch: NewEpoch,
) -> Result<Option<MetadataRecord>, ControllerError> {
    let next = without_settled_crashes(with_former(p, next));
    let same_replicas =
        next.replicas.len() == p.replicas.len() && next.replicas.iter().all(|id| p.replicas.contains(id));
    let has_new_epoch = new_epoch == NewEpoch::Always || next.leader != p.leader || !same_replicas;
    if next == *p && !has_new_epoch {
        return Ok(None);
    }

    let exhausted = || {
        let message =
            format!("the leader epoch or partition epoch of {}-{number} has reached its maximum", topic.name);
        ControllerError::new(ResponseError::UnknownServerError, message)
    };
    let leader_epoch = p.leader_epoch.0.checked_add(i32::from(has_new_epoch)).ok_or_else(exhausted)?;
    let partition_epoch = p.partition_epoch.0.checked_add(1).ok_or_else(exhausted)?;
    assert_valid_change((topic, number, p), &next, LeaderEpoch(leader_epoch));

    // The record has only the fields that change.
    let is_reassigned = next.replicas != p.replicas || next.reassignment != p.reassignment;
    Ok(Some(MetadataRecord::PartitionChange {
        topic_id: topic.id,
        partition: number,
        replicas: is_reassigned.then_some(next.replicas),
        reassignment: next.reassignment.filter(|_| is_reassigned),
        isr: (next.isr != p.isr).then_some(next.isr),
        elr: (next.elr != p.elr).then_some(next.elr),
        early_acks: (next.early_acks != p.early_acks).then_some(next.early_acks),
        crashes: (next.crashes != p.crashes).then_some(next.crashes),
        leader: (next.leader != p.leader).then_some(next.leader),
        leader_epoch: LeaderEpoch(leader_epoch),
        partition_epoch: PartitionEpoch(partition_epoch),
    }))
}

/// Stops the broker rather than write a change that breaks invariant 5 or 8. It checks only what the change brings
/// about, since an older version may have stored any `p`.
fn assert_valid_change((topic, number, p): Located<'_>, next: &PartitionImage, leader_epoch: LeaderEpoch) {
    let name = &topic.name;
    let leader = next.leader;

    if leader != p.leader {
        assert!(leader_epoch > p.leader_epoch, "{name}-{number} would get another leader in the same epoch");
    }
    if leader != p.leader && leader != NO_LEADER {
        assert!(
            next.replicas.contains(&leader),
            "the new leader {leader} of {name}-{number} is not a replica"
        );
        assert!(next.isr.contains(&leader), "the new leader {leader} of {name}-{number} is not in the ISR");
    }

    let has_only_replicas_in_isr = |p: &PartitionImage| p.isr.iter().all(|id| p.replicas.contains(id));
    if has_only_replicas_in_isr(p) {
        assert!(
            has_only_replicas_in_isr(next),
            "the ISR of {name}-{number} would have a broker that is not a replica"
        );
    }
}

/// Why a leader is elected that may lack committed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unclean {
    /// An administrator has decided how a partition with a damaged replica continues. The others save what the leader lacks.
    AcceptedLoss,
    /// Replicas that have the records keep them until an administrator decides, unless the topic allows unclean elections.
    Other,
}

/// The record that says that the next leader of a partition may lack committed records.
pub(super) fn unclean_election((topic, partition, p): Located<'_>, cause: Unclean) -> MetadataRecord {
    let leader_epoch = LeaderEpoch(p.leader_epoch.0.saturating_add(1));
    let is_loss_accepted = cause == Unclean::AcceptedLoss;
    MetadataRecord::UncleanElection { topic_id: topic.id, partition, leader_epoch, is_loss_accepted }
}

/// Who has chosen a partition's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChosenBy {
    /// Balancing leaves the partition alone.
    Person,
    Controller,
}

/// The record that says whether a person has chosen a partition's replicas.
pub(super) fn manual_assignment(id: TopicIdPartition, chosen_by: ChosenBy) -> MetadataRecord {
    let is_manual = chosen_by == ChosenBy::Person;
    MetadataRecord::ManualAssignment { topic_id: id.topic_id, partition: id.partition, is_manual }
}

/// A partition with its topic and its number.
pub(super) type Located<'a> = (&'a TopicImage, i32, &'a PartitionImage);

pub(super) fn all_partitions(image: &MetadataImage) -> impl Iterator<Item = Located<'_>> {
    image
        .topics()
        .flat_map(|topic| (0..).zip(&topic.partitions).map(move |(number, p)| (&**topic, number, p)))
}

/// The partitions in `ids` that exist.
pub(super) fn some_partitions<'a>(
    image: &'a MetadataImage,
    ids: &'a BTreeSet<TopicIdPartition>,
) -> impl Iterator<Item = Located<'a>> {
    ids.iter().filter_map(|id| {
        let topic = image.topic_by_id(id.topic_id)?;
        Some((&**topic, id.partition, topic.partition(id.partition)?))
    })
}

/// The records that change at most `limit` of these partitions as `decide` returns: their new state, and whether they get a
/// new leader epoch even if the leader stays. `None` leaves a partition as it is.
pub(super) fn partition_changes<'a>(
    partitions: impl Iterator<Item = Located<'a>>,
    limit: usize,
    mut decide: impl FnMut(Located<'a>) -> Option<(PartitionImage, NewEpoch)>,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let changes = partitions.filter_map(|located| {
        let (topic, number, p) = located;
        let (next, new_epoch) = decide(located)?;
        partition_change(topic, number, p, next, new_epoch).transpose()
    });
    changes.take(limit).collect()
}

/// Elects leaders for partitions that have none although a replica may lead.
pub(super) fn elect_missing(
    image: &MetadataImage,
    may_lead: impl Fn(BrokerId) -> bool,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    partition_changes(all_partitions(image), ENTRY_PARTITIONS_MAX, |(_, _, p)| {
        (p.leader == NO_LEADER).then(|| (with_leader(p.clone(), &may_lead), NewEpoch::IfNeeded))
    })
}
