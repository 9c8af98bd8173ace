//! Changes of in-sync replicas, as the leaders of partitions ask for them.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionEpoch, TopicIdPartition};
use chronik_logic_data::metadata::{EarlyAcks, MetadataImage, MetadataRecord, PartitionImage, TopicImage};
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;

use crate::brokers::check_epoch;
use crate::replicas::{Located, NewEpoch, all_partitions, partition_change, with_isr};
use crate::{AckChange, ControllerError, IsrChange};

/// One result per change, in their order.
pub type IsrResults = Vec<Result<(), ControllerError>>;

/// Changes the in-sync replicas of partitions that this broker leads. Those that are rejected have no effect. The
/// leader learns the new state with the metadata.
///
/// # Errors
/// If the broker is not registered with this epoch.
pub fn change_isrs(
    image: &MetadataImage,
    leader: BrokerId,
    broker_epoch: BrokerEpoch,
    changes: &[IsrChange],
) -> Result<(Vec<MetadataRecord>, IsrResults), ControllerError> {
    check_epoch(image, leader, broker_epoch)?;
    Ok(decide_each(changes, |change| change.partition, |change| change_isr(image, leader, change)))
}

/// The records that refuse all proposals to add this broker to an ISR, including those that have not arrived yet. They only
/// raise the partition epochs, by which a leader knows that its proposal can no longer take effect.
pub(crate) fn refuse_proposals_of(image: &MetadataImage, id: BrokerId) -> Vec<MetadataRecord> {
    let may_be_proposed = |(_, _, p): &Located<'_>| p.replicas.contains(&id) && !p.isr.contains(&id);
    let records = all_partitions(image).filter(may_be_proposed).filter_map(|(topic, partition, p)| {
        Some(MetadataRecord::PartitionChange {
            topic_id: topic.id,
            partition,
            replicas: None,
            reassignment: None,
            isr: None,
            elr: None,
            early_acks: None,
            crashes: None,
            leader: None,
            leader_epoch: p.leader_epoch,
            partition_epoch: PartitionEpoch(p.partition_epoch.0.checked_add(1)?),
        })
    });
    records.collect()
}

/// Decides requests for single partitions. All are based on one image, so a partition can have only one.
pub(crate) fn decide_each<T, R: IntoIterator<Item = MetadataRecord>>(
    requests: &[T],
    partition_of: impl Fn(&T) -> TopicIdPartition,
    mut decide: impl FnMut(&T) -> Result<R, ControllerError>,
) -> (Vec<MetadataRecord>, IsrResults) {
    let mut records = Vec::new();
    let mut seen = BTreeSet::new();
    let results = requests.iter().map(|request| {
        if !seen.insert(partition_of(request)) {
            return reject(ResponseError::InvalidRequest, "The partition is listed twice.");
        }
        records.extend(decide(request)?);
        Ok(())
    });
    let results = results.collect();
    (records, results)
}

pub(crate) fn reject<T>(code: ResponseError, message: impl Into<String>) -> Result<T, ControllerError> {
    Err(ControllerError::new(code, message))
}

/// The partition that a request names.
pub(crate) fn locate(image: &MetadataImage, id: TopicIdPartition) -> Result<Located<'_>, ControllerError> {
    let topic = image.topic_by_id(id.topic_id);
    match topic.and_then(|topic| Some((&**topic, id.partition, topic.partition(id.partition)?))) {
        Some(located) => Ok(located),
        None => reject(ResponseError::UnknownTopicOrPartition, "The partition does not exist."),
    }
}

/// Like [`locate`], for a request that is valid in one leader epoch only.
pub(crate) fn locate_in_epoch(
    image: &MetadataImage,
    id: TopicIdPartition,
    leader_epoch: LeaderEpoch,
) -> Result<Located<'_>, ControllerError> {
    let (topic, number, p) = locate(image, id)?;
    if leader_epoch != p.leader_epoch {
        return reject(
            ResponseError::FencedLeaderEpoch,
            "The request's leader epoch is not the partition's current one.",
        );
    }
    Ok((topic, number, p))
}

/// The record for one change; `None` if the partition stays as it is. Fails unless the leader knows the current state and the
/// new ISR is valid.
fn change_isr(
    image: &MetadataImage,
    leader: BrokerId,
    change: &IsrChange,
) -> Result<Option<MetadataRecord>, ControllerError> {
    let number = change.partition.partition;
    let Some(topic) = image.topic_by_id(change.partition.topic_id) else {
        return reject(
            ResponseError::UnknownTopicId,
            format!("There is no topic {}.", change.partition.topic_id),
        );
    };
    let Some(p) = topic.partition(number) else {
        return reject(
            ResponseError::UnknownTopicOrPartition,
            format!("There is no partition {}-{number}.", topic.name),
        );
    };

    check_state(topic, p, leader, change)?;
    check_members(image, topic, p, change)?;

    // In the order of the replicas, so that equal sets are equal.
    let proposed = |id: &BrokerId| change.isr.iter().any(|(member, _)| member == id);
    let isr: Vec<BrokerId> = p.replicas.iter().copied().filter(proposed).collect();
    if isr.len() != change.isr.len() || !isr.contains(&leader) {
        let message = "The ISR must consist of distinct replicas of the partition, and include the leader.";
        return reject(ResponseError::InvalidRequest, message);
    }

    // With `acks`, the leader reports that the ISR has flushed all records that were acknowledged early (before they were
    // committed), and names the rule for acknowledgements from now on.
    let next = match change.acks {
        None => with_isr(topic, p, isr),
        Some(_) if isr.len() != p.isr.len() || !isr.iter().all(|id| p.isr.contains(id)) => {
            return reject(
                ResponseError::InvalidRequest,
                "The ISR and the rule for acks cannot change together.",
            );
        }
        Some(AckChange { rule, are_committed }) => {
            // The eligible replicas (ELR) are sure to have the records that were acknowledged early only if those are committed.
            let elr = if are_committed { p.elr.clone() } else { Vec::new() };
            let early_acks = EarlyAcks { rule, ..EarlyAcks::default() };
            // The rule may change how many must be in sync.
            with_isr(topic, &PartitionImage { early_acks, elr, ..p.clone() }, isr)
        }
    };
    partition_change(topic, number, p, next, NewEpoch::IfNeeded)
}

/// Checks that each broker in the proposed ISR may be in it (invariant 8).
fn check_members(
    image: &MetadataImage,
    topic: &TopicImage,
    p: &PartitionImage,
    change: &IsrChange,
) -> Result<(), ControllerError> {
    for (id, epoch) in &change.isr {
        let known = image.broker(*id).filter(|broker| {
            simulated_bug!(StaleIncarnationInSync => return broker.is_active());
            broker.is_active() && broker.broker_epoch == *epoch
        });
        if known.is_none() {
            let message = format!("Broker {id} with epoch {epoch} is fenced, or has restarted.");
            return reject(ResponseError::IneligibleReplica, message);
        }

        // A drained broker joins only where the partition cannot do without it.
        if image.is_draining(*id) && !p.isr.contains(id) && p.isr.len() >= topic.min_in_sync(p) {
            return reject(ResponseError::IneligibleReplica, format!("Broker {id} is being drained."));
        }
    }
    Ok(())
}

/// Checks that the change is based on the current state.
fn check_state(
    topic: &TopicImage,
    p: &PartitionImage,
    leader: BrokerId,
    change: &IsrChange,
) -> Result<(), ControllerError> {
    let stale = |code, what: &str| {
        let number = change.partition.partition;
        reject(
            code,
            format!(
                "The {what} of {}-{number} has changed: the ISR change is based on an old state.",
                topic.name
            ),
        )
    };

    if change.leader_epoch > p.leader_epoch || change.partition_epoch > p.partition_epoch {
        // The leader knows more than this controller, which has been replaced.
        return reject(ResponseError::NotController, "This is not the active controller.");
    }
    if change.leader_epoch < p.leader_epoch || p.leader != leader {
        return stale(ResponseError::FencedLeaderEpoch, "leader or leader epoch");
    }
    if change.partition_epoch < p.partition_epoch {
        return stale(ResponseError::InvalidUpdateVersion, "partition epoch");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::ConfigResource;

    use super::*;
    use crate::testing::{apply, cluster, registered, registration, replicated};

    fn change(image: &MetadataImage, isr: &[i32]) -> IsrChange {
        let topic = image.topic("t").unwrap();
        let epoch = |id: &i32| image.broker(BrokerId(*id)).map(|b| b.broker_epoch).unwrap_or_default();
        IsrChange {
            partition: TopicIdPartition { topic_id: topic.id, partition: 0 },
            leader_epoch: topic.partitions[0].leader_epoch,
            partition_epoch: topic.partitions[0].partition_epoch,
            isr: isr.iter().map(|id| (BrokerId(*id), epoch(id))).collect(),
            acks: None,
        }
    }

    fn ask(image: &MetadataImage, leader: i32, change: IsrChange) -> (MetadataImage, Option<ResponseError>) {
        let epoch = image.broker(BrokerId(leader)).unwrap().broker_epoch;
        let (records, mut results) = change_isrs(image, BrokerId(leader), epoch, &[change]).unwrap();
        (apply(image, &records), results.pop().unwrap().err().map(|e| e.code))
    }

    fn state(image: &MetadataImage) -> (Vec<i32>, Vec<i32>, i32, i32) {
        let p = &image.topic("t").unwrap().partitions[0];
        let ids = |all: &[BrokerId]| all.iter().map(|id| id.0).collect();
        (ids(&p.isr), ids(&p.elr), p.leader_epoch.0, p.partition_epoch.0)
    }

    #[test]
    fn replicas_that_leave_below_min_isr_stay_eligible() {
        let image = replicated(&cluster(&[(1, None), (2, None), (3, None)]), "t", &[1, 2, 3], 2);
        let (image, error) = ask(&image, 1, change(&image, &[2, 1]));
        assert_eq!((error, state(&image)), (None, (vec![1, 2], vec![], 0, 1)));
        let (image, _) = ask(&image, 1, change(&image, &[1]));
        assert_eq!(state(&image), (vec![1], vec![2], 0, 2));
        let (same, error) = ask(&image, 1, change(&image, &[1]));
        assert_eq!((error, state(&same)), (None, state(&image)));
        let (image, _) = ask(&image, 1, change(&image, &[1, 3]));
        assert_eq!(state(&image), (vec![1, 3], vec![], 0, 3), "committed records are on both again");
    }

    /// From the same entry on, records are committed without the other one.
    #[test]
    fn lowering_min_insync_replicas_leaves_nobody_eligible_who_lacks_records() {
        let three = cluster(&[(1, None), (2, None), (3, None)]);
        let set = |image: &MetadataImage, resource, value: Option<&str>| {
            let (name, value) = ("min.insync.replicas".to_string(), value.map(str::to_string));
            apply(image, &[MetadataRecord::Config { resource, name, value }])
        };
        let topic = || ConfigResource::Topic("t".to_string());
        let image = replicated(&three, "t", &[1, 2, 3], 3);
        let (image, _) = ask(&image, 1, change(&image, &[1, 2]));
        let (image, _) = ask(&image, 1, change(&image, &[1]));
        assert_eq!(state(&image), (vec![1], vec![2, 3], 0, 2));
        assert_eq!(state(&set(&image, topic(), Some("2"))), state(&image), "nothing is committed yet");
        assert_eq!(state(&set(&image, topic(), Some("1"))), (vec![1], vec![], 0, 2));
        // The default of all brokers counts for topics without a value of their own.
        let by_default = set(&image, ConfigResource::BrokerDefault, Some("1"));
        assert_eq!(state(&by_default), state(&image));
        assert_eq!(state(&set(&by_default, topic(), None)), (vec![1], vec![], 0, 2));
        let by_default = set(&image, ConfigResource::BrokerDefault, Some("3"));
        let by_default = set(&by_default, topic(), None);
        assert_eq!(state(&by_default), state(&image));
        let lowered = set(&by_default, ConfigResource::BrokerDefault, Some("1"));
        assert_eq!(state(&lowered), (vec![1], vec![], 0, 2));
    }

    #[test]
    fn only_the_leader_changes_the_isr_and_only_to_live_replicas() {
        use ResponseError::*;
        let image = replicated(&cluster(&[(1, None), (2, None), (3, None), (4, None)]), "t", &[1, 2, 3], 1);
        let good = change(&image, &[1, 2]);
        let old = good.clone();
        let later = |by: i32| IsrChange { partition_epoch: PartitionEpoch(by), ..good.clone() };
        for (leader, proposed, error) in [
            (2, good.clone(), FencedLeaderEpoch),
            (1, change(&image, &[2]), InvalidRequest),
            (1, change(&image, &[1, 1]), InvalidRequest),
            (1, change(&image, &[1, 4]), InvalidRequest),
            (1, change(&image, &[1, 9]), IneligibleReplica),
            (1, later(1), NotController),
            (1, IsrChange { leader_epoch: LeaderEpoch(1), ..good.clone() }, NotController),
        ] {
            let (after, refused) = ask(&image, leader, proposed.clone());
            assert_eq!((refused, state(&after)), (Some(error), state(&image)), "{proposed:?}");
        }
        let (image, _) = ask(&image, 1, good.clone());
        assert_eq!(ask(&image, 1, old).1, Some(InvalidUpdateVersion));
        // Broker 3 starts again while the leader still counts on its last incarnation.
        let before = change(&image, &[1, 2, 3]);
        let image = registered(&image, &registration(3));
        assert_eq!(ask(&image, 1, before).1, Some(IneligibleReplica));
        assert_eq!(ask(&image, 1, change(&image, &[1, 2, 3])).1, None);

        let epoch = image.broker(BrokerId(1)).unwrap().broker_epoch;
        let twice = [change(&image, &[1]), change(&image, &[1])];
        let (records, results) = change_isrs(&image, BrokerId(1), epoch, &twice).unwrap();
        assert_eq!((records.len(), results[0].is_ok(), results[1].is_err()), (1, true, true));
        let stale = change_isrs(&image, BrokerId(1), BrokerEpoch(0), &twice).unwrap_err();
        assert_eq!(stale.code, StaleBrokerEpoch);
    }
}
