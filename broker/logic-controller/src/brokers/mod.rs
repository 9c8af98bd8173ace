//! Broker registration, fencing, unfencing and removal, with their effect on partitions; which disks belong to which
//! broker, and whether a disk was restored from a backup (`starts`).
//!
//! A broker registers once its logs are recovered. Its registration ends its earlier incarnation, and it may become a
//! leader once it is unfenced. Where other replicas are in sync, it leaves the ISR, and follows until it has caught up.
//! A fenced broker is in no ISR (invariant 8): where too few others are left, it stays eligible (KIP-966), and where
//! there are none, the partition has no leader until it is back, with a new leader epoch. After a crash, it leads only if a
//! [comparison](crate::partitions::comparison) shows that its log is the longest.
//!
//! With many partitions, each of these takes several entries of the log. The broker's own record comes last, so that
//! another controller can see that something is left to do.

pub(crate) mod starts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, DiskUuid, TopicId, Uuid};
use chronik_logic_data::feature_level::COMPARISON_LEVEL;
use chronik_logic_data::metadata::config::CORDONED;
use chronik_logic_data::metadata::image::PartitionImage;
use chronik_logic_data::metadata::{
    BrokerRegistration, ConfigResource, DiskStart, EarlyAcks, Kept, Listener, LogDir, MetadataImage,
    MetadataRecord,
};
use chronik_logic_data::reports::Losses;
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

use super::ControllerError;
use super::replicas::{
    ENTRY_PARTITIONS_MAX, Located, NewEpoch, Unclean, all_partitions, elect_missing, is_active,
    partition_changes, unclean_election, with_isr, with_leader, without_records_of,
};

/// The registration request of a broker that has started and has recovered its logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    pub cluster_id: String,
    pub broker_id: BrokerId,
    /// Random per start of the process.
    pub incarnation: Uuid,
    pub disk_uuid: DiskUuid,
    /// Equals `disk_uuid` when the WAL lies on the data volume.
    pub wal_disk_uuid: DiskUuid,
    pub listeners: Vec<Listener>,
    pub rack: Option<String>,
    /// Partitions whose logs have lost records here. Their other replicas are to lead them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub damaged: BTreeMap<TopicId, Vec<i32>>,
    /// Its fenced partitions, also those without other replicas.
    #[serde(default, skip_serializing_if = "Losses::is_empty")]
    pub losses: Losses,
    #[serde(default)]
    pub log_dir: Option<LogDir>,
    #[serde(default)]
    pub start: Option<DiskStart>,
    /// The disk was restored from a backup. The broker stays eligible to lead only where no other broker has a replica.
    #[serde(default)]
    pub is_restored: bool,
    /// The last incarnation that has flushed all its records when it stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_stop: Option<Uuid>,
}

/// Checks that the broker is registered with exactly this epoch.
pub(super) fn check_epoch(
    image: &MetadataImage,
    broker_id: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Result<(), ControllerError> {
    match image.broker(broker_id) {
        None => Err(ControllerError::new(
            ResponseError::BrokerIdNotRegistered,
            format!("Broker ID {broker_id} is not registered"),
        )),
        Some(b) if b.broker_epoch != broker_epoch => Err(ControllerError::new(
            ResponseError::StaleBrokerEpoch,
            format!(
                "Expected broker epoch {broker_epoch} of broker {broker_id}, but it is {}",
                b.broker_epoch
            ),
        )),
        Some(_) => Ok(()),
    }
}

/// How many partitions exist on this broker only, as far as is known.
fn count_partitions_only_on(image: &MetadataImage, id: BrokerId) -> usize {
    let is_only_here = |p: &PartitionImage| {
        let elsewhere = p.isr.iter().chain(&p.elr).any(|replica| *replica != id);
        p.replicas.contains(&id) && !elsewhere
    };
    all_partitions(image).filter(|(_, _, p)| is_only_here(p)).count()
}

/// The first entry to write if a broker leaves more partitions than one entry of the log may change.
fn first_part(
    image: &MetadataImage,
    broker_id: BrokerId,
    mut changes: Vec<MetadataRecord>,
) -> Vec<MetadataRecord> {
    changes.truncate(ENTRY_PARTITIONS_MAX);
    if let Some(broker) = image.broker(broker_id).filter(|broker| broker.is_active()) {
        changes.insert(0, MetadataRecord::BeginFencing { broker_id, broker_epoch: broker.broker_epoch });
    }
    changes
}

/// Registers a broker with a new broker epoch. It is fenced until the controller knows that it has caught up with the
/// metadata, unless it is the only one. Each partition that it led gets a new leader epoch, to distinguish this
/// incarnation from the previous one. Where its log has lost records, it does not stay eligible to lead, unless nobody else
/// is. If the result has no broker epoch, its records are only a part, and the function must be called again. The
/// request may be repeated.
pub fn register_broker(
    image: &MetadataImage,
    request: &Registration,
) -> Result<(Vec<MetadataRecord>, Option<BrokerEpoch>), ControllerError> {
    check_identity(image, request)?;
    let id = request.broker_id;
    let before = image.broker(id);
    if let Some(same) = before.filter(|b| b.incarnation == request.incarnation) {
        // The request is repeated, or the first one arrives late. Another epoch would end the broker's session.
        return Ok((Vec::new(), Some(same.broker_epoch)));
    }

    // A lost WAL disk counts as a lost data disk: its records were not all in segments yet.
    let replaced =
        before.filter(|b| (b.disk_uuid, b.wal_disk_uuid) != (request.disk_uuid, request.wal_disk_uuid));
    let mut records = match replaced {
        Some(before) => retire_lost_disks(image, before, request)?,
        None => Vec::new(),
    };

    // The only broker is the controller itself, whose metadata is the newest there is.
    let is_alone = image.brokers().keys().all(|other| *other == id);
    // The stop was clean only if the incarnation that flushed its records is the one that was registered last.
    let mut is_clean = before.map(|b| b.incarnation) == request.clean_stop;
    simulated_bug!(CrashedReplicaLeads => is_clean = true);
    let mut may_be_short = !is_clean && image.feature_level() >= COMPARISON_LEVEL;
    simulated_bug!(ShortLogLeads => may_be_short = false);
    let restart =
        Restart { image, request, is_alone, is_clean, may_be_short, has_lost_disk: replaced.is_some() };

    // One change more than fits into an entry of the metadata log shows that the registration needs several entries. The
    // limit lets an entry reach the other voters in time, so the only broker needs none.
    let limit = if is_alone { usize::MAX } else { ENTRY_PARTITIONS_MAX + 1 };
    let mut unclean_elections = Vec::new();
    let changes = partition_changes(all_partitions(image), limit, |located| {
        restart.next_state(located, &mut unclean_elections)
    })?;
    if !is_alone && changes.len() > ENTRY_PARTITIONS_MAX {
        return Ok((first_part(image, id, changes), None));
    }
    records.extend(unclean_elections);
    records.extend(changes);

    // The epoch is a metadata offset, so the controller can tell when the broker has caught up with its registration.
    let next_offset = i64::try_from(image.offset()).unwrap_or(i64::MAX).saturating_add(1);
    let broker_epoch = BrokerEpoch(next_offset.max(before.map_or(0, |b| b.broker_epoch.0.saturating_add(1))));
    records.extend(registration_records(request, broker_epoch));
    if is_alone {
        records.push(MetadataRecord::UnfenceBroker { broker_id: id, broker_epoch });
    }
    Ok((records, Some(broker_epoch)))
}

/// The records that retire the disks which a broker had `before`, and has no more. Refuses if that would lose partitions.
fn retire_lost_disks(
    image: &MetadataImage,
    before: &BrokerRegistration,
    request: &Registration,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let id = request.broker_id;
    let count = count_partitions_only_on(image, id);
    if count > 0 {
        return Err(duplicate_registration(format!(
            "broker {id} registers without its disks {} (data) and {} (WAL), which hold the only copy of \
             {count} partitions. Restore them, or run `chronik cluster give-up --broker {id}`",
            before.disk_uuid, before.wal_disk_uuid
        )));
    }

    let mut lost = BTreeSet::from([before.disk_uuid, before.wal_disk_uuid]);
    lost.remove(&request.disk_uuid);
    lost.remove(&request.wal_disk_uuid);
    Ok(lost.into_iter().map(|disk_uuid| MetadataRecord::RetireDisk { disk_uuid }).collect())
}

/// What the start of a broker means for its partitions.
struct Restart<'a> {
    image: &'a MetadataImage,
    request: &'a Registration,
    /// No other broker is registered, so this one leads at once.
    is_alone: bool,
    /// Its last incarnation has flushed all its records.
    is_clean: bool,
    /// The broker has crashed, so its disk may have lost flushed records in a way that the start cannot notice.
    may_be_short: bool,
    has_lost_disk: bool,
}

impl Restart<'_> {
    /// The partition without the broker's earlier incarnation; `None` if it does not rely on this broker. If it has to
    /// continue with a damaged log, the record that says so is added to `unclean_elections`.
    fn next_state(
        &self,
        (topic, number, p): Located<'_>,
        unclean_elections: &mut Vec<MetadataRecord>,
    ) -> Option<(PartitionImage, NewEpoch)> {
        let Restart { image, request, is_alone, .. } = *self;
        let id = request.broker_id;
        // A candidate is in the ISR or the ELR. A former member has left the ISR, but may hold records that were acknowledged
        // early, that is, before they were committed.
        if !p.is_candidate(id) && !p.early_acks.former.contains_key(&id) {
            return None;
        }

        // The broker leaves the ISR. `with_isr` keeps it in the ELR if fewer than `min.insync.replicas` remain in sync.
        let others = p.isr.iter().copied().filter(|other| *other != id).collect();
        let mut next = if p.is_candidate(id) { with_isr(topic, p, others) } else { p.clone() };
        if !self.is_clean {
            // After a crash, the replica can be trusted to have only what it had flushed.
            next.early_acks.reduce(id, Kept::Flushed);
        }
        let has_other_replicas =
            p.replicas.iter().any(|other| *other != id && image.broker(*other).is_some());
        if !has_other_replicas {
            next.crashes.untrusted.clear();
        } else if self.may_be_short {
            next.crashes.distrust(id);
        }

        let is_among = |partitions: &BTreeMap<TopicId, Vec<i32>>| {
            partitions.get(&topic.id).is_some_and(|numbers| numbers.contains(&number))
        };
        let is_accepted = is_among(&request.losses.accepted);
        let is_damaged = is_accepted || is_among(&request.damaged);
        // A damaged log is given up unless it is the last one that may be elected.
        let is_dispensable = next.has_candidate_besides(id) || !p.is_candidate(id);
        // A disk that was restored from a backup yields to any other replica: even one that was out of sync may have more.
        if self.has_lost_disk || (is_damaged && is_dispensable) || (request.is_restored && has_other_replicas)
        {
            next = without_records_of(next, id);
        } else if is_damaged && !is_among(&request.losses.unresolved) {
            // No other replica may be elected, so the partition continues with this log. (While it is fenced, it may still get
            // its records back.) Forgetting the early acknowledgements makes the replica eligible although it may lack some.
            next.early_acks = EarlyAcks::default();
            next.crashes.untrusted.clear();
            // Replicas that were out of sync may have the records that this one has lost.
            let cause = if is_accepted { Unclean::AcceptedLoss } else { Unclean::Other };
            unclean_elections.push(unclean_election((topic, number, p), cause));
        }

        let may_lead = |other| if other == id { is_alone } else { is_active(image, other) };
        let next = with_leader(next, may_lead);
        // Invariant 8: the new incarnation is fenced at first, unless it is alone.
        assert!(is_alone || !next.isr.contains(&id), "broker {id} would stay in an ISR after its restart");

        // The only broker stays the leader, so only a new leader epoch tells its two incarnations apart.
        let new_epoch = if is_alone && p.leader == id { NewEpoch::Always } else { NewEpoch::IfNeeded };
        Some((next, new_epoch))
    }
}

fn duplicate_registration(message: String) -> ControllerError {
    ControllerError::new(ResponseError::DuplicateBrokerRegistration, message)
}

/// Checks that the broker belongs to this cluster, and that its disks are neither retired nor another broker's.
fn check_identity(image: &MetadataImage, request: &Registration) -> Result<(), ControllerError> {
    if image.cluster_id() != request.cluster_id {
        return Err(ControllerError::new(
            ResponseError::InconsistentClusterId,
            format!("Expected cluster ID {}, but got cluster ID {}", image.cluster_id(), request.cluster_id),
        ));
    }

    let id = request.broker_id;
    let disks = [request.disk_uuid, request.wal_disk_uuid];
    if let Some(disk) = disks.into_iter().find(|d| image.is_retired(*d)) {
        return Err(duplicate_registration(format!(
            "disk {disk} was replaced or retired and must not be used again"
        )));
    }
    for other in image.brokers().values().filter(|b| b.broker_id != id) {
        if let Some(disk) = disks.into_iter().find(|d| [other.disk_uuid, other.wal_disk_uuid].contains(d)) {
            return Err(duplicate_registration(format!(
                "disk {disk} belongs to broker {}, not to {id}",
                other.broker_id
            )));
        }
    }
    Ok(())
}

/// The records that describe the broker itself.
fn registration_records(request: &Registration, broker_epoch: BrokerEpoch) -> Vec<MetadataRecord> {
    let id = request.broker_id;
    let mut records = vec![MetadataRecord::RegisterBroker {
        broker_id: id,
        broker_epoch,
        incarnation: request.incarnation,
        disk_uuid: request.disk_uuid,
        wal_disk_uuid: request.wal_disk_uuid,
        listeners: request.listeners.clone(),
        rack: request.rack.clone(),
    }];
    if let Some(dir) = request.log_dir.clone() {
        records.push(MetadataRecord::LogDir { broker_id: id, broker_epoch, dir });
    }
    if let Some(start) = request.start {
        records.push(MetadataRecord::DiskStart { disk_uuid: request.disk_uuid, start });
    }
    records
}

/// Changes the addresses or the rack of a running broker. No epoch changes, nothing is fenced, and no leader moves.
/// No record if nothing differs.
pub fn change_registration(
    image: &MetadataImage,
    broker_id: BrokerId,
    broker_epoch: BrokerEpoch,
    listeners: &[Listener],
    rack: Option<&str>,
) -> Result<(Vec<MetadataRecord>, ()), ControllerError> {
    check_epoch(image, broker_id, broker_epoch)?;
    let same = |b: &Arc<BrokerRegistration>| b.listeners == listeners && b.rack.as_deref() == rack;
    if image.broker(broker_id).is_some_and(same) {
        return Ok((Vec::new(), ()));
    }
    let listeners = listeners.to_vec();
    let rack = rack.map(str::to_string);
    let change = MetadataRecord::BrokerRegistrationChange { broker_id, broker_epoch, listeners, rack };
    Ok((vec![change], ()))
}

/// Unfences a broker that has caught up with the metadata. It leads again the partitions for which it was the only
/// candidate; if there are very many, [`Sessions::next`](super::Sessions::next) has to finish this.
pub fn unfence_broker(
    image: &MetadataImage,
    broker_id: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Result<(Vec<MetadataRecord>, ()), ControllerError> {
    check_epoch(image, broker_id, broker_epoch)?;
    if image.broker(broker_id).is_none_or(|b| !b.fenced) {
        return Ok((Vec::new(), ()));
    }
    let mut records = vec![MetadataRecord::UnfenceBroker { broker_id, broker_epoch }];
    records.extend(elect_missing(image, |id| id == broker_id || is_active(image, id))?);
    Ok((records, ()))
}

/// How far the records of a decision take a change that may be too large for one entry of the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    Done,
    /// The function must be called again when its records are applied.
    Partial,
}

/// Fences a broker that is stopping, or whose heartbeats are missing: it leaves every ISR, and leads nothing. The brokers in
/// `gone` leave the same ISRs with it, or the last one to be fenced would be the only one that may lead again.
pub fn fence_broker(
    image: &MetadataImage,
    broker_id: BrokerId,
    broker_epoch: BrokerEpoch,
    gone: &[BrokerId],
) -> Result<(Vec<MetadataRecord>, Completion), ControllerError> {
    check_epoch(image, broker_id, broker_epoch)?;
    let is_gone = |id: &BrokerId| *id == broker_id || gone.contains(id);
    if image.broker(broker_id).is_none_or(|b| b.fenced) {
        return Ok((Vec::new(), Completion::Done));
    }

    let mut records = partition_changes(all_partitions(image), ENTRY_PARTITIONS_MAX + 1, |(topic, _, p)| {
        if !p.isr.contains(&broker_id) {
            return None;
        }
        let others = p.isr.iter().copied().filter(|id| !is_gone(id)).collect();
        let next = with_leader(with_isr(topic, p, others), |id| !is_gone(&id) && is_active(image, id));
        // Invariant 8.
        assert!(!next.isr.iter().any(is_gone), "a fenced broker would stay in an ISR of {}", topic.name);
        Some((next, NewEpoch::IfNeeded))
    })?;

    if records.len() > ENTRY_PARTITIONS_MAX {
        return Ok((first_part(image, broker_id, records), Completion::Partial));
    }
    records.push(MetadataRecord::FenceBroker { broker_id, broker_epoch });
    Ok((records, Completion::Done))
}

/// Removes a broker that has stopped from the cluster. Its partitions keep their lists of replicas, as in Kafka, so a broker
/// with the same id takes its place in them. Its disks must not be used again, since they may have voted in the quorum.
///
/// # Errors
/// If there is no such broker, if it is not fenced, or if no other replica has all committed records of one of its partitions.
pub fn unregister_broker(
    image: &MetadataImage,
    broker_id: BrokerId,
) -> Result<(Vec<MetadataRecord>, Completion), ControllerError> {
    let refuse = |why: String| Err(ControllerError::new(ResponseError::InvalidRequest, why));
    let Some(broker) = image.broker(broker_id) else {
        let why = format!("Broker ID {broker_id} is not currently registered");
        return Err(ControllerError::new(ResponseError::BrokerIdNotRegistered, why));
    };
    if !broker.fenced {
        return refuse(format!("Broker {broker_id} is running. Stop it before you unregister it."));
    }
    let count = count_partitions_only_on(image, broker_id);
    if count > 0 {
        return refuse(format!(
            "Broker {broker_id} has the only copy of {count} partitions. Start it again, or run `chronik \
             cluster give-up --broker {broker_id}`."
        ));
    }

    let mut records = partition_changes(all_partitions(image), ENTRY_PARTITIONS_MAX + 1, |(_, _, p)| {
        Some((without_records_of(p.clone(), broker_id), NewEpoch::IfNeeded))
    })?;
    if records.len() > ENTRY_PARTITIONS_MAX {
        return Ok((first_part(image, broker_id, records), Completion::Partial));
    }

    let disks = BTreeSet::from([broker.disk_uuid, broker.wal_disk_uuid]);
    records.extend(disks.into_iter().map(|disk_uuid| MetadataRecord::RetireDisk { disk_uuid }));
    // A new broker with this id must get replicas.
    let resource = ConfigResource::Broker(broker_id);
    if image.config(&resource).is_some_and(|settings| settings.contains_key(CORDONED)) {
        records.push(MetadataRecord::Config { resource, name: CORDONED.to_string(), value: None });
    }
    records.push(MetadataRecord::UnregisterBroker { broker_id, broker_epoch: broker.broker_epoch });
    Ok((records, Completion::Done))
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::SecurityProtocol;
    use chronik_logic_data::metadata::image::NO_LEADER;

    use super::super::testing::{apply, cluster, registered, registration, replicated, topic, with_topics};
    use super::super::{Intent, NewTopic, create_topics};
    use super::*;

    fn epochs(image: &MetadataImage, name: &str) -> Vec<(i32, i32, i32)> {
        let partitions = &image.topic(name).unwrap().partitions;
        partitions.iter().map(|p| (p.leader.0, p.leader_epoch.0, p.partition_epoch.0)).collect()
    }

    #[test]
    fn each_start_gives_led_partitions_a_new_leader_epoch() {
        let image = with_topics(&cluster(&[(1, None)]), &[topic("t", 2)]);
        assert_eq!(epochs(&image, "t"), [(1, 0, 0), (1, 0, 0)]);
        let (records, epoch) = register_broker(&image, &registration(1)).unwrap();
        let again = apply(&image, &records);
        assert_eq!(epochs(&again, "t"), [(1, 1, 1), (1, 1, 1)]);
        assert_eq!(again.topic("t").unwrap().partitions[0].isr, [BrokerId(1)]);
        assert!(epoch > Some(image.broker(BrokerId(1)).unwrap().broker_epoch));
        assert!(!again.broker(BrokerId(1)).unwrap().fenced);
    }

    #[test]
    fn a_request_that_arrives_twice_registers_a_broker_once() {
        let request = registration(1);
        let image = registered(&cluster(&[(1, None), (2, None)]), &request);
        let epoch = image.broker(BrokerId(1)).unwrap().broker_epoch;
        assert_eq!(register_broker(&image, &request), Ok((Vec::new(), Some(epoch))));
    }

    #[test]
    fn the_last_leader_is_known_while_there_is_none() {
        use chronik_logic_data::feature_level::SAFE_DEFAULTS_LEVEL;

        use super::super::testing::{founded_at, partition, settled};

        for (level, known) in [(SAFE_DEFAULTS_LEVEL, Some(BrokerId(1))), (SAFE_DEFAULTS_LEVEL - 1, None)] {
            let image = with_topics(&founded_at(level, &[(1, None)]), &[topic("t", 1)]);
            let epoch = image.broker(BrokerId(1)).unwrap().broker_epoch;
            let fenced = settled(&apply(&image, &fence_broker(&image, BrokerId(1), epoch, &[]).unwrap().0));
            assert_eq!(partition(&fenced).last_leader, known);
            let unfenced = apply(&fenced, &unfence_broker(&fenced, BrokerId(1), epoch).unwrap().0);
            assert_eq!(partition(&unfenced).last_leader, None);
        }
    }

    #[test]
    fn a_broker_that_was_fenced_last_leads_again() {
        let image = with_topics(&cluster(&[(1, None)]), &[topic("t", 1)]);
        let epoch = image.broker(BrokerId(1)).unwrap().broker_epoch;
        let fenced = apply(&image, &fence_broker(&image, BrokerId(1), epoch, &[]).unwrap().0);
        let p = &fenced.topic("t").unwrap().partitions[0];
        assert_eq!((p.leader, p.isr.len(), &p.elr[..]), (NO_LEADER, 0, &[BrokerId(1)][..]));
        let unfenced = apply(&fenced, &unfence_broker(&fenced, BrokerId(1), epoch).unwrap().0);
        assert_eq!(epochs(&unfenced, "t"), [(1, 2, 2)]);
        let restarted = apply(&fenced, &register_broker(&fenced, &registration(1)).unwrap().0);
        assert_eq!(epochs(&restarted, "t"), [(1, 2, 2)]);
        let stale = fence_broker(&restarted, BrokerId(1), epoch, &[]).unwrap_err();
        assert_eq!(stale.code, ResponseError::StaleBrokerEpoch);
    }

    #[test]
    fn a_changed_address_does_not_affect_partitions() {
        let image = with_topics(&cluster(&[(1, Some("a")), (2, None)]), &[topic("t", 2)]);
        let before = image.broker(BrokerId(1)).unwrap().clone();
        let listener = |host: &str| Listener {
            name: "OUTSIDE".to_string(),
            host: host.to_string(),
            port: 31_000,
            security_protocol: SecurityProtocol::Plaintext,
        };
        let listeners = [listener("10.0.0.2")];
        let change = |image: &MetadataImage, rack: Option<&str>| {
            change_registration(image, BrokerId(1), before.broker_epoch, &listeners, rack).unwrap().0
        };
        let records = change(&image, Some("b"));
        assert_eq!(records.len(), 1);
        let moved = apply(&image, &records);
        let want = BrokerRegistration {
            listeners: listeners.to_vec(),
            rack: Some("b".to_string()),
            ..BrokerRegistration::clone(&before)
        };
        assert_eq!(**moved.broker(BrokerId(1)).unwrap(), want);
        assert_eq!(epochs(&moved, "t"), epochs(&image, "t"));
        assert!(change(&moved, Some("b")).is_empty());
        assert_eq!(apply(&moved, &change(&moved, None)).broker(BrokerId(1)).unwrap().rack, None);

        // Another incarnation has taken over since.
        let restarted = apply(&moved, &register_broker(&moved, &registration(1)).unwrap().0);
        let late = change_registration(&restarted, BrokerId(1), before.broker_epoch, &listeners, None);
        assert_eq!(late.unwrap_err().code, ResponseError::StaleBrokerEpoch);
        let unknown = change_registration(&image, BrokerId(9), before.broker_epoch, &listeners, None);
        assert_eq!(unknown.unwrap_err().code, ResponseError::BrokerIdNotRegistered);
    }

    #[test]
    fn where_others_are_in_sync_they_lead() {
        let image = cluster(&[(1, None), (2, None)]);
        let assignments = vec![(0, vec![BrokerId(1), BrokerId(2)])];
        let new = NewTopic { assignments, replication_factor: -1, ..topic("t", -1) };
        let image = with_topics(&image, &[new]);
        let image = apply(&image, &register_broker(&image, &registration(1)).unwrap().0);
        let p = &image.topic("t").unwrap().partitions[0];
        assert_eq!((p.leader, &p.isr[..], p.leader_epoch.0), (BrokerId(2), &[BrokerId(2)][..], 1));
    }

    /// The members of the ISR and of the ELR, and the leader.
    fn state(image: &MetadataImage) -> (Vec<i32>, Vec<i32>, i32) {
        let p = &image.topic("t").unwrap().partitions[0];
        let ids = |all: &[BrokerId]| all.iter().map(|id| id.0).collect();
        (ids(&p.isr), ids(&p.elr), p.leader.0)
    }

    fn fence(image: &MetadataImage, id: i32) -> MetadataImage {
        let epoch = image.broker(BrokerId(id)).unwrap().broker_epoch;
        apply(image, &fence_broker(image, BrokerId(id), epoch, &[]).unwrap().0)
    }

    /// Whoever has lost records leads only if all others have lost some, too.
    #[test]
    fn a_damaged_replica_is_not_eligible_while_there_is_another() {
        let image = replicated(&cluster(&[(1, None), (2, None), (3, None)]), "t", &[1, 2, 3], 3);
        let damaged = |image: &MetadataImage, id: i32| {
            let damaged = BTreeMap::from([(image.topic("t").unwrap().id, vec![0])]);
            apply(image, &register_broker(image, &Registration { damaged, ..registration(id) }).unwrap().0)
        };
        // Without damage, it would stay eligible, since min.insync.replicas is 3.
        let healthy = apply(&image, &register_broker(&image, &registration(1)).unwrap().0);
        assert_eq!(state(&healthy), (vec![2, 3], vec![1], 2));
        let one = damaged(&image, 1);
        assert_eq!(state(&one), (vec![2, 3], vec![], 2));
        // After a stop of all brokers, the one that is still away has the records.
        let all_stopped = fence(&fence(&fence(&image, 1), 2), 3);
        assert_eq!(state(&all_stopped), (vec![], vec![1, 2, 3], -1));
        let two = damaged(&damaged(&all_stopped, 1), 2);
        assert_eq!(state(&two), (vec![], vec![3], -1));
        let epoch = two.broker(BrokerId(1)).unwrap().broker_epoch;
        let back = apply(&two, &unfence_broker(&two, BrokerId(1), epoch).unwrap().0);
        assert_eq!(state(&back), (vec![], vec![3], -1), "it waits for broker 3");
        // Nobody has all records any more.
        assert_eq!(state(&damaged(&two, 3)), (vec![], vec![3], -1));
        let alone = replicated(&cluster(&[(1, None), (2, None)]), "t", &[1], 1);
        assert_eq!(state(&damaged(&alone, 1)), (vec![], vec![1], -1));
    }

    #[test]
    fn a_restored_disk_stays_eligible_only_as_the_last_copy() {
        let restored = Registration { is_restored: true, ..registration(1) };
        let three = cluster(&[(1, None), (2, None), (3, None)]);
        let stopped =
            |replicas: &[i32], min| fence(&fence(&fence(&replicated(&three, "t", replicas, min), 3), 2), 1);
        assert_eq!(state(&registered(&stopped(&[1, 2, 3], 3), &restored)), (vec![], vec![2, 3], -1));
        assert_eq!(state(&registered(&stopped(&[1, 2], 1), &restored)), (vec![], vec![], -1));
        assert_eq!(state(&registered(&stopped(&[1], 1), &restored)), (vec![1], vec![], 1));
    }

    #[test]
    fn a_broker_that_has_stopped_can_be_removed_unless_its_data_is_needed() {
        use ResponseError::{BrokerIdNotRegistered, InvalidRequest};
        let refused = |image: &MetadataImage, id| {
            let e = unregister_broker(image, BrokerId(id)).unwrap_err();
            (e.code, e.message)
        };
        let image = replicated(&cluster(&[(1, None), (2, None), (3, None)]), "t", &[1, 2], 2);
        assert_eq!(refused(&image, 9).0, BrokerIdNotRegistered);
        let (code, why) = refused(&image, 2);
        assert!(code == InvalidRequest && why.contains("Stop it before"), "{why}");
        let stopped = fence(&image, 2);
        assert_eq!(state(&stopped), (vec![1], vec![2], 1));
        let (records, completion) = unregister_broker(&stopped, BrokerId(2)).unwrap();
        let removed = apply(&stopped, &records);
        assert!(completion == Completion::Done && removed.broker(BrokerId(2)).is_none());
        assert_eq!(state(&removed), (vec![1], vec![], 1));
        let returning = register_broker(&removed, &registration(2)).unwrap_err();
        assert!(returning.message.contains("must not be used again"), "{returning}");
        let disk = DiskUuid(Uuid::from_u128(99));
        let new = Registration { disk_uuid: disk, wal_disk_uuid: disk, ..registration(2) };
        assert!(registered(&removed, &new).broker(BrokerId(2)).is_some_and(|broker| broker.is_active()));

        let last = fence(&replicated(&image, "u", &[3], 1), 3);
        let (code, why) = refused(&last, 3);
        assert!(code == InvalidRequest && why.contains("the only copy of 1 partitions"), "{why}");
    }

    #[test]
    fn disks_belong_to_one_broker_permanently() {
        let image = cluster(&[(1, None), (2, None)]);
        let refused = |image: &MetadataImage, request: &Registration| {
            let e = register_broker(image, request).unwrap_err();
            (e.code, e.message)
        };
        let stolen = Registration { disk_uuid: registration(2).disk_uuid, ..registration(1) };
        let (code, why) = refused(&image, &stolen);
        assert_eq!(code, ResponseError::DuplicateBrokerRegistration);
        assert!(why.contains("belongs to broker 2"), "{why}");

        let new_disk = DiskUuid(Uuid::from_u128(77));
        let replaced = Registration { disk_uuid: new_disk, wal_disk_uuid: new_disk, ..registration(1) };
        let image = registered(&image, &replaced);
        let (_, why) = refused(&image, &registration(1));
        assert!(why.contains("must not be used again"), "{why}");

        let mut id = super::super::testing::ids(1);
        let only_here = NewTopic { assignments: vec![(0, vec![BrokerId(1)])], ..topic("t", -1) };
        let image = apply(&image, &create_topics(&image, &[only_here], Intent::Apply, &mut id).0);
        let wal_disk_uuid = DiskUuid(Uuid::from_u128(78));
        let without_wal = Registration { disk_uuid: new_disk, wal_disk_uuid, ..registration(1) };
        let (_, why) = refused(&image, &without_wal);
        assert!(why.contains("only copy of 1 partitions"), "{why}");

        let other = Registration { cluster_id: "d".to_string(), ..registration(1) };
        assert_eq!(refused(&image, &other).0, ResponseError::InconsistentClusterId);
    }
}
