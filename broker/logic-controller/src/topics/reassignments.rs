//! Moves the replicas of partitions to other brokers (KIP-455).
//!
//! New replicas are added at once, and catch up like any others. Old ones are removed when all new ones are in sync, and the
//! partition is no worse off without them (invariant 14). To cancel is to move back to the original replicas, by the same rule.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord, PartitionImage, Reassignment, TopicImage};
use kafka_protocol::error::ResponseError;

use super::growth::with_growth_ended;
use super::reject;
use crate::ControllerError;
use crate::placement::check_assignment;
use crate::replicas::{ChosenBy, Located, NewEpoch, manual_assignment, partition_change, with_leader};

/// The requested replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassign {
    pub topic: String,
    pub partition: i32,
    /// `None` cancels its reassignment.
    pub target: Option<Vec<BrokerId>>,
    /// The planner has chosen the target, so balancing may change it later.
    pub is_planned: bool,
}

/// Begins, changes or cancels reassignments. Returns one result per request, in their order. If a partition is listed twice, its
/// last valid request counts.
pub fn reassign(
    image: &MetadataImage,
    requests: &[Reassign],
    factor_may_change: bool,
) -> (Vec<MetadataRecord>, Vec<Result<(), ControllerError>>) {
    let mut changes = BTreeMap::new();
    let results = requests.iter().map(|request| {
        changes.insert((&request.topic, request.partition), reassign_one(image, request, factor_may_change)?);
        Ok(())
    });
    let results = results.collect();
    let records = changes.into_values().flatten().collect();
    (with_growth_ended(image, records), results)
}

/// The records that begin, change or cancel the reassignment of one partition.
fn reassign_one(
    image: &MetadataImage,
    request: &Reassign,
    factor_may_change: bool,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, number, p) = find(image, request)?;
    let target = requested_target(image, request, p, factor_may_change)?;

    // Balancing leaves partitions alone that are marked as assigned by hand. The mark follows whoever chose the target.
    let is_cancelled = request.target.is_none() || request.is_planned && target == p.original();
    let is_manual = !request.is_planned;
    let mark = if is_cancelled {
        restored_mark((topic, number, p))
    } else if is_manual != p.is_manual {
        let chosen_by = if is_manual { ChosenBy::Person } else { ChosenBy::Controller };
        Some(manual_assignment(TopicIdPartition { topic_id: topic.id, partition: number }, chosen_by))
    } else {
        None
    };
    if target == p.target() {
        // Nothing moves, but a person has confirmed the replicas.
        return Ok(mark.filter(|_| is_manual).into_iter().collect());
    }

    let mut next = moving_to(topic, p, target.to_vec());
    if let Some(moving) = &mut next.reassignment
        && mark.is_some()
    {
        // A cancellation restores the mark from before the move.
        moving.was_manual.get_or_insert(p.is_manual);
    }
    let change = partition_change(topic, number, p, next, NewEpoch::IfNeeded)?;
    Ok(change.into_iter().chain(mark).collect())
}

/// The replicas that the partition should have, if the request is valid. For a cancellation, these are the original ones.
fn requested_target<'a>(
    image: &MetadataImage,
    request: &'a Reassign,
    p: &'a PartitionImage,
    factor_may_change: bool,
) -> Result<&'a [BrokerId], ControllerError> {
    let Some(target) = &request.target else {
        if p.reassignment.is_none() {
            let message = "No partition reassignment is in progress.";
            return reject(ResponseError::NoReassignmentInProgress, message);
        }
        return Ok(p.original());
    };

    // A plan may withdraw a move although one of the original brokers is gone.
    if !request.is_planned || target != p.original() {
        check_assignment(image, target, &p.replicas)?;
    }

    let now = p.original().len();
    let then = target.len();
    if !factor_may_change && now != then {
        let message = format!("The replication factor is changed from {now} to {then}");
        return reject(ResponseError::InvalidReplicationFactor, message);
    }
    Ok(target)
}

/// The record that gives a partition its earlier mark when its reassignment is cancelled.
pub(crate) fn restored_mark((topic, partition, p): Located<'_>) -> Option<MetadataRecord> {
    let was_manual = p.reassignment.as_ref()?.was_manual.filter(|was_manual| *was_manual != p.is_manual)?;
    let chosen_by = if was_manual { ChosenBy::Person } else { ChosenBy::Controller };
    Some(manual_assignment(TopicIdPartition { topic_id: topic.id, partition }, chosen_by))
}

/// The records that leave a topic's partitions to balancing again.
///
/// # Errors
/// If there is no such topic.
pub fn release_manual_assignments(
    image: &MetadataImage,
    name: &str,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let Some(topic) = image.topic(name) else {
        return reject(
            ResponseError::UnknownTopicOrPartition,
            format!("Unable to find a topic named {name}."),
        );
    };

    let mut records = Vec::new();
    for (partition, p) in (0..).zip(&topic.partitions) {
        // Otherwise, cancelling the move would mark the partition again.
        if p.reassignment.as_ref().is_some_and(|moving| moving.was_manual == Some(true)) {
            let mut next = p.clone();
            if let Some(moving) = &mut next.reassignment {
                moving.was_manual = None;
            }
            records.extend(partition_change(topic, partition, p, next, NewEpoch::IfNeeded)?);
        }
        if p.is_manual {
            records.push(manual_assignment(
                TopicIdPartition { topic_id: topic.id, partition },
                ChosenBy::Controller,
            ));
        }
    }
    Ok(records)
}

fn find<'a>(image: &'a MetadataImage, request: &Reassign) -> Result<Located<'a>, ControllerError> {
    let Reassign { topic: name, partition: number, .. } = request;
    let unknown = |what: String| {
        ControllerError::new(ResponseError::UnknownTopicOrPartition, format!("Unable to find {what}."))
    };
    let topic = image.topic(name).ok_or_else(|| unknown(format!("a topic named {name}")))?;
    let p = topic.partition(*number).ok_or_else(|| unknown(format!("partition {name}:{number}")))?;
    Ok((topic, *number, p))
}

/// The partition on its way to `target`, or already there if that needs neither replication nor another leader.
/// Replicas of an earlier target that have not caught up are removed.
pub(crate) fn moving_to(topic: &TopicImage, p: &PartitionImage, target: Vec<BrokerId>) -> PartitionImage {
    let original = p.original().to_vec();
    let is_needed = |id: &&BrokerId| original.contains(id) || p.isr.contains(id) || p.elr.contains(id);
    let others = p.replicas.iter().filter(is_needed).filter(|id| !target.contains(id));
    let replicas = target.iter().chain(others).copied().collect();
    let was_manual = p.reassignment.as_ref().and_then(|moving| moving.was_manual);
    let reassignment = Some(Box::new(Reassignment { original, target, was_manual }));
    let moving = PartitionImage { replicas, reassignment, ..p.clone() };
    completed(topic, &moving, |_| false).unwrap_or(moving)
}

/// The partition after its reassignment; `None` if it has none, or has to wait. If its leader is removed, the next is one that
/// `may_lead`.
pub(crate) fn completed(
    topic: &TopicImage,
    p: &PartitionImage,
    may_lead: impl Fn(BrokerId) -> bool,
) -> Option<PartitionImage> {
    let Reassignment { original, target, .. } = p.reassignment.as_deref()?;
    // With `ack: quorum` or `replicated`, producers get their response before the records are committed. `early_acks` says
    // whether the ISR may not have flushed such records yet. A reassignment that only changes the order removes no replica,
    // so it need not wait for that flush.
    let is_same_set = original.len() == target.len() && target.iter().all(|id| original.contains(id));
    if !is_same_set && !p.early_acks.is_none() {
        // The replicas that stay may not have flushed what was acknowledged. The leader reports when they have.
        return None;
    }
    if !is_same_set && p.awaits_comparison() {
        // A replica that is to be removed may have the longest log.
        return None;
    }

    let kept = |ids: &[BrokerId]| target.iter().copied().filter(|id| ids.contains(id)).collect::<Vec<_>>();
    let mut next = PartitionImage {
        replicas: target.clone(),
        reassignment: None,
        isr: kept(&p.isr),
        elr: kept(&p.elr),
        ..p.clone()
    };

    // The partition must be no worse off without the replicas that leave (invariant 14).
    let in_sync_before = original.iter().filter(|id| p.isr.contains(id)).count();
    let min_in_sync = topic.min_in_sync(&next);
    let is_available = p.isr.len() >= topic.min_in_sync(p);
    // As many stay in sync as before the move, as far as the target has room. A partition that has its minimum keeps it.
    let needed = in_sync_before.min(target.len()).max(if is_available { min_in_sync } else { 0 });
    // Eligible replicas have all committed records, too. Without them, one more lost disk might lose those.
    let copies = |p: &PartitionImage| p.isr.len() + p.elr.len();
    let has_records = copies(&next) >= copies(p).min(min_in_sync).max(1);
    let have_caught_up = p.adding().all(|id| p.isr.contains(&id));
    if !have_caught_up || next.isr.len() < needed || !has_records {
        return None;
    }

    if is_available || next.isr.len() >= min_in_sync {
        // Records are committed without the eligible replicas, so these no longer have all of them.
        next.elr.clear();
    }

    if p.leader == NO_LEADER || target.contains(&p.leader) {
        return Some(next);
    }
    // The leader leaves, so the move waits until a replica that is in sync can take over.
    Some(with_leader(next, may_lead)).filter(|next| p.isr.contains(&next.leader))
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::ConfigResource;

    use super::*;
    use crate::Sessions;
    use crate::testing::*;

    fn cancel() -> Reassign {
        Reassign { topic: "t".into(), partition: 0, target: None, is_planned: false }
    }

    fn cancelled(image: &MetadataImage) -> MetadataImage {
        settled(&apply(image, &reassign(image, &[cancel()], true).0))
    }

    #[test]
    fn invalid_requests_get_kafkas_errors() {
        let image = replicated(&brokers(2), "t", &[1], 1);
        use ResponseError::*;
        type Case<'a> = (&'a str, i32, Option<&'a [i32]>, ResponseError, &'a str);
        let cases: [Case<'_>; 8] = [
            ("u", 0, Some(&[1]), UnknownTopicOrPartition, "topic named u"),
            ("t", 1, Some(&[1]), UnknownTopicOrPartition, "partition t:1"),
            ("t", -1, None, UnknownTopicOrPartition, "partition t:-1"),
            ("t", 0, None, NoReassignmentInProgress, "in progress"),
            ("t", 0, Some(&[]), InvalidReplicaAssignment, "an empty replica list"),
            ("t", 0, Some(&[9]), InvalidReplicaAssignment, "no such broker is registered"),
            ("t", 0, Some(&[1, 1]), InvalidReplicaAssignment, "more than once"),
            ("t", 0, Some(&[1, 2]), InvalidReplicationFactor, "from 1 to 2"),
        ];
        for (name, partition, target, code, words) in cases {
            let request =
                Reassign { topic: name.into(), partition, target: target.map(broker_ids), is_planned: false };
            let (records, mut results) = reassign(&image, &[request], false);
            let e = results.remove(0).unwrap_err();
            assert!(records.is_empty() && e.code == code && e.message.contains(words), "{e:?}");
        }
        let unchanged = Reassign { target: Some(broker_ids(&[1])), ..cancel() };
        assert_eq!(reassign(&image, &[unchanged], false), (Vec::new(), vec![Ok(())]));
    }

    #[test]
    fn old_replicas_stay_until_the_partition_is_no_worse_off_without_them() {
        type Case<'a> = (&'a [i32], u32, &'a [i32], &'a [i32], &'a str);
        // Original replicas, min.insync.replicas, target, who is in sync then.
        let cases: [Case<'_>; 7] = [
            (&[1], 2, &[1, 2, 3], &[1, 2], "on 123 moving, in sync 12, led by 1"),
            (&[1], 2, &[1, 2, 3], &[1, 2, 3], "on 123, in sync 123, led by 1"),
            (&[1], 1, &[2], &[1, 2], "on 2, in sync 2, led by 2"),
            (&[1, 2, 3], 2, &[1, 2, 4], &[1, 2, 4], "on 124, in sync 124, led by 1"),
            (&[1, 2, 3], 2, &[4, 2, 3], &[1, 4], "on 4231 moving, in sync 41, led by 1"),
            (&[1, 2, 3], 1, &[4, 3], &[1, 2, 4], "on 4312 moving, in sync 412, led by 1"),
            (&[1, 2], 3, &[1, 2, 3], &[1, 3], "on 123 moving, in sync 13, led by 1"),
        ];
        for (original, min, target, isr, expected) in cases {
            let moving = reassigned(&replicated(&brokers(4), "t", original, min), target);
            assert!(partition(&moving).has_min_isr(Some(min as i32)), "it is available during the copy");
            assert_eq!(shown(&settled(&in_sync(&moving, isr))), expected);
        }
    }

    #[test]
    fn an_eligible_replica_stays_until_another_one_has_its_records() {
        let image = in_sync(&in_sync(&replicated(&brokers(3), "t", &[1, 2, 3], 2), &[1, 3]), &[1]);
        let waiting = settled(&reassigned(&image, &[1, 2]));
        assert_eq!(shown(&waiting), "on 123 moving, in sync 1, led by 1");
        assert_eq!(shown(&settled(&in_sync(&waiting, &[1, 2]))), "on 12, in sync 12, led by 1");
        assert_eq!(shown(&reassigned(&image, &[1, 3])), "on 13, in sync 1, led by 1");
        assert_eq!(shown(&reassigned(&image, &[1])), "on 1, in sync 1, led by 1");
    }

    #[test]
    fn other_replicas_mean_another_leader_epoch_but_another_order_does_not() {
        let image = replicated(&brokers(3), "t", &[1, 2], 1);
        let epoch = |target: &[i32]| partition(&reassigned(&image, target)).leader_epoch.0;
        assert_eq!((epoch(&[2, 1]), epoch(&[1]), epoch(&[1, 3])), (0, 1, 1));
        assert_eq!(shown(&reassigned(&image, &[2, 1])), "on 21, in sync 21, led by 1");
    }

    #[test]
    fn the_new_preferred_leader_takes_over_unless_that_is_switched_off() {
        let reordered = reassigned(&replicated(&brokers(2), "t", &[1, 2], 1), &[2, 1]);
        for (enable, leader) in [("true", 2), ("false", 1)] {
            let image = with_setting(
                &reordered,
                ConfigResource::BrokerDefault,
                "auto.leader.rebalance.enable",
                enable,
            );
            let records = Sessions::new(6_000, 0).next(&image, 10_000).unwrap();
            assert_eq!(partition(&apply(&image, &records)).leader, BrokerId(leader));
        }
    }

    #[test]
    fn a_release_during_a_planned_move_outlasts_its_cancellation() {
        let by_hand = reassigned(&replicated(&brokers(3), "t", &[1, 2], 1), &[2, 1]);
        let planned = Reassign { target: Some(broker_ids(&[2, 3])), is_planned: true, ..cancel() };
        let moving = apply(&by_hand, &reassign(&by_hand, &[planned], true).0);
        assert!(partition(&cancelled(&moving)).is_manual);

        let released = apply(&moving, &release_manual_assignments(&moving, "t").unwrap());
        assert_eq!(shown(&released), shown(&moving));
        assert!(!partition(&cancelled(&released)).is_manual);
    }

    #[test]
    fn cancelling_restores_the_original_replicas_when_that_is_safe() {
        let moving = reassigned(&replicated(&brokers(5), "t", &[1, 2], 2), &[3, 4]);
        let redirected = reassigned(&in_sync(&moving, &[1, 2, 3]), &[5, 2]);
        assert_eq!(shown(&redirected), "on 5231 moving, in sync 312, led by 1");
        assert_eq!(shown(&cancelled(&redirected)), "on 12, in sync 12, led by 1");
        let waiting = cancelled(&in_sync(&moving, &[1, 3]));
        assert_eq!(shown(&waiting), "on 123 moving, in sync 31, led by 1");
        assert_eq!(shown(&settled(&in_sync(&waiting, &[1, 2, 3]))), "on 12, in sync 12, led by 1");
    }
}
