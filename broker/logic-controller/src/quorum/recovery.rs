//! The metadata with which a cluster continues after it has lost the majority of its voters.
//!
//! The lost voters may have committed changes that no survivor knows. So every number that must not be given twice skips far
//! ahead, and partitions get their leaders from the contents of the surviving logs: the last known ISR may be out of date.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, DiskUuid, Offset, ProducerId, TopicIdPartition};
use chronik_logic_data::metadata::image::{NO_LEADER, PartitionImage};
use chronik_logic_data::metadata::tier::TierOwner;
use chronik_logic_data::metadata::{AckRule, Crashes, EarlyAcks, MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;

use crate::replicas::all_partitions;
use crate::{ControllerError, LogEnd, after, unregister_broker};

/// Metadata offsets are skipped, because broker epochs, the numbers of leases and the names of backups are such offsets.
pub(crate) const SKIPPED_OFFSETS: u64 = 1_000_000_000;
/// Epochs are skipped, because clients ignore a leader whose epoch is lower than one that they have seen.
pub(crate) const SKIPPED_EPOCHS: i32 = 10_000;
pub(crate) const SKIPPED_PRODUCER_IDS: i64 = 1_000_000_000;
const SKIPPED_GENERATIONS: u32 = 1_000;

/// The logs of the surviving brokers.
pub type Survivors = BTreeMap<BrokerId, BTreeMap<TopicIdPartition, LogEnd>>;

/// Which replicas of a partition have survived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survival {
    /// A replica that had all committed records, according to the last known metadata.
    InSync,
    /// Only replicas that were behind, or are damaged.
    Behind,
    /// No replica: the partition starts empty on a survivor.
    Nothing,
}

/// The state in which a partition continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredPartition {
    pub survival: Survival,
    /// The brokers with the best log. The first one that starts leads.
    pub eligible: Vec<BrokerId>,
    pub end: Offset,
}

/// The result of [`recover`].
#[derive(Debug)]
pub struct Recovery {
    pub image: MetadataImage,
    pub partitions: BTreeMap<TopicIdPartition, RecoveredPartition>,
}

/// Chooses the replicas with the best log; `None` if no replica has survived.
fn choose(
    id: TopicIdPartition,
    p: &PartitionImage,
    survivors: &Survivors,
    restored: &BTreeSet<BrokerId>,
) -> Option<RecoveredPartition> {
    let log_of =
        |broker: &BrokerId| Some((*broker, survivors.get(broker)?.get(&id).copied().unwrap_or_default()));
    let logs: Vec<(BrokerId, LogEnd)> = p.replicas.iter().filter_map(log_of).collect();
    let committed = logs.iter().map(|(_, log)| log.committed).max()?;

    // As in Raft, the longest log of the newest epoch has all committed records that any other has.
    let rank = |log: &LogEnd| (!log.is_damaged, log.end >= committed, log.epoch, log.end);
    let best = logs.iter().map(|(_, log)| *log).max_by_key(rank)?;

    let was_in_sync = logs.iter().any(|(id, log)| {
        !log.is_damaged && !restored.contains(id) && (p.isr.contains(id) || p.elr.contains(id))
    });
    // A record that was acknowledged early may have been flushed on the lost brokers only.
    let copies = if p.early_acks.rule == AckRule::Quorum { p.majority() } else { 1 };
    let was_in_sync = was_in_sync && (p.early_acks.is_none() || logs.len() + copies > p.replicas.len());
    Some(RecoveredPartition {
        survival: if was_in_sync { Survival::InSync } else { Survival::Behind },
        eligible: logs.iter().filter(|(_, log)| rank(log) == rank(&best)).map(|(id, _)| *id).collect(),
        end: best.end,
    })
}

/// Builds the metadata with which the survivors continue. For each partition, it chooses the best surviving logs. It fences the
/// survivors, unregisters all other brokers and retires their disks. The lost brokers keep their places in the lists of
/// replicas, for new brokers with the same ids.
///
/// The disks of the `restored` survivors come from backups. `unused` is a random id, for [`skipped_numbers`].
///
/// # Errors
/// If there are partitions but no survivors, or the resulting metadata is not valid.
pub fn recover(
    image: &MetadataImage,
    survivors: &Survivors,
    restored: &BTreeSet<BrokerId>,
    unused: DiskUuid,
) -> Result<Recovery, ControllerError> {
    let invalid = |why: String| ControllerError::new(ResponseError::InvalidRequest, why);

    let mut partitions = BTreeMap::new();
    // The survivors take turns to host the partitions of which no replica is left.
    let mut hosts = survivors.keys().copied().cycle();
    for (topic, partition, p) in all_partitions(image) {
        let id = TopicIdPartition { topic_id: topic.id, partition };
        let chosen = match choose(id, p, survivors, restored) {
            Some(chosen) => chosen,
            None => {
                let host = hosts.next().ok_or_else(|| invalid("no broker has survived".to_string()))?;
                RecoveredPartition { survival: Survival::Nothing, eligible: vec![host], end: 0 }
            }
        };
        partitions.insert(id, chosen);
    }

    let offset = image.offset().saturating_add(SKIPPED_OFFSETS);
    // The records from the first `DecidedIn` on are parts of a decision whose last part is missing, so they have no effect.
    let records =
        image.to_records().into_iter().take_while(|r| !matches!(r, MetadataRecord::DecidedIn { .. }));
    let mut records: Vec<_> = records.filter_map(|record| carry_over(record, offset, &partitions)).collect();

    records.extend(tier_check_request(image));
    records.extend(skipped_numbers(image, unused));

    // Disks that have joined the quorum, but that no broker is registered with, must not come back as members.
    for &disk_uuid in image.disk_generations().keys() {
        if image.brokers().values().all(|b| b.disk_uuid != disk_uuid) {
            records.push(MetadataRecord::RetireDisk { disk_uuid });
        }
    }

    let next = MetadataImage::from_records(image.local().clone(), offset, &records);
    let mut next = next.map_err(|e| invalid(e.to_string()))?;
    for lost in image.brokers().keys().filter(|id| !survivors.contains_key(id)) {
        next = after(&next, &unregister_broker(&next, *lost)?.0)?;
    }
    Ok(Recovery { image: next, partitions })
}

/// The record that makes the cluster look for a newer backup of its metadata; `None` if it has not claimed an object store.
///
/// The lost voters may have committed uploads that the survivors do not know of. So at the next start, `finish_recovery` in
/// `task-tier/recovery` takes the tier's state from a backup beyond the offset `recovered_from`, and clears that field.
fn tier_check_request(image: &MetadataImage) -> Option<MetadataRecord> {
    let owner = image.tier().owner.filter(|owner| owner.is_stored)?;
    // The check after an earlier recovery may not have happened yet.
    let recovered_from = owner.recovered_from.or(Some(image.offset()));
    Some(MetadataRecord::TierOwner(TierOwner { recovered_from, ..owner }))
}

/// The records that skip the producer ids and disk generations which the lost voters may have given out.
///
/// Each disk in the quorum has a *generation*, a number that no other disk may ever get. Generations are skipped by giving a
/// high one to `unused`, a disk that does not exist.
fn skipped_numbers(image: &MetadataImage, unused: DiskUuid) -> [MetadataRecord; 2] {
    let next_producer_id = ProducerId(image.next_producer_id().0.saturating_add(SKIPPED_PRODUCER_IDS));
    let generation =
        image.disk_generations().values().max().unwrap_or(&0).saturating_add(SKIPPED_GENERATIONS);
    [
        MetadataRecord::ProducerIds {
            broker_id: BrokerId(-1),
            broker_epoch: BrokerEpoch(-1),
            next_producer_id,
        },
        MetadataRecord::DiskGeneration { disk_uuid: unused, generation },
    ]
}

/// Adapts a record of the last image to the recovered cluster; `None` drops it. `offset` is that of the recovered metadata.
fn carry_over(
    mut record: MetadataRecord,
    offset: u64,
    partitions: &BTreeMap<TopicIdPartition, RecoveredPartition>,
) -> Option<MetadataRecord> {
    match &mut record {
        // These were meant for a cluster that had all its brokers.
        MetadataRecord::UnfenceBroker { .. }
        | MetadataRecord::BeginFencing { .. }
        | MetadataRecord::Maintenance { .. }
        | MetadataRecord::Impairment { .. }
        | MetadataRecord::DisruptionLease { .. }
        | MetadataRecord::Voters { .. } => return None,
        // `DiskStart` serves to recognize a disk that was restored from a backup, and `LastLeader` names a partition's
        // previous leader. Neither matters any more, because leaders are chosen by what the logs contain.
        MetadataRecord::DiskStart { .. } | MetadataRecord::LastLeader { .. } => return None,

        // A link detects a truncation of its source by the newest source epoch in which it has copied. The recorded epochs
        // may be older than the records in the logs, so they count as unknown.
        MetadataRecord::LinkedTopic { state, .. } => state.source_epochs.clear(),
        // With a new broker epoch, the handshake refuses any broker process from before the recovery.
        MetadataRecord::RegisterBroker { broker_epoch, .. } | MetadataRecord::LogDir { broker_epoch, .. } => {
            *broker_epoch = BrokerEpoch(i64::try_from(offset).unwrap_or(i64::MAX));
        }

        MetadataRecord::Partition {
            topic_id,
            partition,
            replicas,
            reassignment,
            isr,
            elr,
            early_acks,
            crashes,
            leader,
            leader_epoch,
            partition_epoch,
        } => {
            let chosen = partitions.get(&TopicIdPartition { topic_id: *topic_id, partition: *partition })?;

            // The survivor that gets the empty partition takes the place of the first replica.
            if chosen.survival == Survival::Nothing {
                let target = reassignment.take().map_or(replicas.clone(), |moving| moving.target);
                *replicas = chosen.eligible.iter().chain(target.iter().skip(1)).copied().collect();
            }

            // All brokers are fenced. The first of those with the best log that starts becomes the leader.
            isr.clear();
            elr.clone_from(&chosen.eligible);
            *leader = NO_LEADER;
            *early_acks = EarlyAcks::default();
            *crashes = Crashes::default();
            leader_epoch.0 = leader_epoch.0.saturating_add(SKIPPED_EPOCHS);
            partition_epoch.0 = partition_epoch.0.saturating_add(SKIPPED_EPOCHS);
        }
        _ => {}
    }
    Some(record)
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::LeaderEpoch;
    use chronik_logic_data::metadata::LogDir;

    use super::*;
    use crate::Registration;
    use crate::testing::{
        broker_ids, brokers, in_sync, partition, registered, registration, replicated, stopped,
        with_equal_logs_compared,
    };

    #[test]
    fn the_best_surviving_log_leads_whatever_the_last_isr() {
        let image = in_sync(&replicated(&brokers(5), "t", &[1, 2, 3], 2), &[1, 2]);
        let id = TopicIdPartition { topic_id: image.topic("t").unwrap().id, partition: 0 };
        let log = |epoch, end| LogEnd { epoch: Some(LeaderEpoch(epoch)), end, ..LogEnd::default() };
        let all_deleted = LogEnd { committed: 9, end: 9, ..LogEnd::default() };
        for (logs, leader, survival) in [
            ([(2, log(0, 5)), (3, log(0, 7))], 3, Survival::InSync),
            ([(3, log(0, 7)), (2, log(1, 5))], 2, Survival::InSync),
            ([(3, log(0, 7)), (2, all_deleted)], 2, Survival::InSync),
            ([(2, LogEnd { is_damaged: true, ..log(0, 7) }), (3, log(0, 5))], 3, Survival::Behind),
            ([(5, LogEnd::default()), (4, LogEnd::default())], 4, Survival::Nothing),
        ] {
            let survivors = logs.map(|(broker, log)| (BrokerId(broker), [(id, log)].into())).into();
            let recovery = recover(&image, &survivors, &BTreeSet::new(), DiskUuid::default()).unwrap();
            assert_eq!(recovery.partitions[&id].survival, survival, "{logs:?}");
            assert!(recovery.image.is_retired(registration(1).disk_uuid));
            let started =
                logs.iter().fold(recovery.image, |image, (id, _)| registered(&image, &registration(*id)));
            assert_eq!(partition(&with_equal_logs_compared(&started)).isr, broker_ids(&[leader]), "{logs:?}");
        }
    }

    #[test]
    fn nodes_and_assignments_by_hand_are_kept() {
        let log_dir = Some(LogDir { path: "/data".into(), cordoned: false, node: Some("n1".into()) });
        let image = registered(&stopped(&brokers(3), 1), &Registration { log_dir, ..registration(1) });
        let survivors = [(BrokerId(1), BTreeMap::new())].into();
        let image = replicated(&image, "t", &[1, 2, 3], 2);
        let image = recover(&image, &survivors, &BTreeSet::new(), DiskUuid::default()).unwrap().image;
        assert!(partition(&image).is_manual);
        assert_eq!(image.broker(BrokerId(1)).unwrap().node(), Some("n1"));
    }
}
