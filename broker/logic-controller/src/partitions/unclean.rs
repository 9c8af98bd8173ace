//! Leaders that may lack committed records: by `unclean.leader.election.enable`, and for partitions that an
//! administrator gives up.

use std::iter::once;

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_logic_data::feature_level::COMPARISON_LEVEL;
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::metadata::{EarlyAcks, Kept, MetadataImage, MetadataRecord, PartitionImage};
use kafka_protocol::error::ResponseError;

use super::isr::{decide_each, locate, reject};
use crate::placement::layout;
use crate::replicas::{
    ENTRY_PARTITIONS_MAX, Located, NewEpoch, Unclean, is_active, partition_change, unclean_election,
    without_records_of,
};
use crate::{ControllerError, IsrResults, Layout};

/// The replica that probably lacks the fewest records, among those that `may_lead`. A replica that is being added is
/// assumed to have fewer than one that fell behind.
pub(crate) fn best_replica(p: &PartitionImage, may_lead: impl Fn(BrokerId) -> bool) -> Option<BrokerId> {
    let running = p.replicas.iter().copied().filter(|id| may_lead(*id));
    running.min_by_key(|id| (!p.is_candidate(*id), !p.original().contains(id)))
}

/// The replicas that stay if a move ends early: one that it has added may have all records.
fn kept_replicas(p: &PartitionImage) -> Vec<BrokerId> {
    p.replicas.iter().copied().filter(|id| p.original().contains(id) || p.is_candidate(*id)).collect()
}

/// The records that give a partition a leader even if it lacks records: the running replica with the longest log, or else
/// `leader`. `p` may have new replicas.
pub(crate) fn elect_uncleanly(
    image: &MetadataImage,
    located @ (topic, number, current): Located<'_>,
    p: PartitionImage,
    leader: BrokerId,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    if can_compare(image, current) {
        // The comparison elects a leader after a limited wait, and that election is not unclean.
        return Ok(Vec::new());
    }

    // If the leader may have lost records that were acknowledged early, a comparison finds the longest log instead.
    let is_former_with_records = current.early_acks.former_with_records().any(|id| id == leader);
    if is_former_with_records
        && (current.is_candidate(leader) || current.reassignment.is_none())
        && !current.is_eligible(leader)
    {
        let away = current.early_acks.former_with_records().filter(|id| !is_active(image, *id));
        return compare_without(image, located, away);
    }

    let running: Vec<BrokerId> = kept_replicas(&p).into_iter().filter(|id| is_active(image, *id)).collect();
    if running.len() < 2 || current.is_candidate(leader) || image.feature_level() < COMPARISON_LEVEL {
        return make_only_member(located, p, leader, Unclean::Other);
    }

    // The running replicas become the candidates of a comparison.
    let mut next =
        PartitionImage { isr: Vec::new(), early_acks: EarlyAcks::default(), ..without_lossy_move(p, leader) };
    next.elr.clone_from(&running);
    next.crashes.untrusted = running;
    let change = partition_change(topic, number, current, next, NewEpoch::IfNeeded)?;
    Ok(once(unclean_election(located, Unclean::Other)).chain(change).collect())
}

/// Cancels a move that would count as complete once `leader` leads, and would then delete the records that it lacks.
fn without_lossy_move(mut p: PartitionImage, leader: BrokerId) -> PartitionImage {
    if !p.is_candidate(leader) && p.removing().any(|id| p.is_candidate(id)) {
        let kept = kept_replicas(&p);
        p.replicas.retain(|id| kept.contains(id) || *id == leader);
        p.reassignment = None;
    }
    p
}

/// The records that make `leader` the only member of the ISR, with nobody else eligible.
fn make_only_member(
    (topic, number, current): Located<'_>,
    p: PartitionImage,
    leader: BrokerId,
    cause: Unclean,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let p = without_lossy_move(p, leader);
    let unclean = (!current.is_candidate(leader)).then(|| unclean_election((topic, number, current), cause));
    let next =
        PartitionImage { leader, isr: vec![leader], elr: Vec::new(), early_acks: EarlyAcks::default(), ..p };
    Ok(unclean
        .into_iter()
        .chain(partition_change(topic, number, current, next, NewEpoch::IfNeeded)?)
        .collect())
}

/// The records that let the logs be compared without waiting for the brokers that are `away`; none if a comparison is
/// possible already.
fn compare_without(
    image: &MetadataImage,
    located: Located<'_>,
    away: impl IntoIterator<Item = BrokerId>,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, number, p) = located;
    if can_compare(image, p) {
        return Ok(Vec::new());
    }
    let mut next = away.into_iter().fold(p.clone(), without_records_of);
    if !next.elr.iter().any(|id| is_active(image, *id)) {
        // No candidate is running, so the other former members become candidates.
        next.elr = next.early_acks.former_with_records().collect();
        for id in &next.elr {
            next.early_acks.reduce(*id, Kept::Flushed);
        }
    }
    Ok(once(unclean_election(located, Unclean::Other))
        .chain(partition_change(topic, number, p, next, NewEpoch::IfNeeded)?)
        .collect())
}

fn can_compare(image: &MetadataImage, p: &PartitionImage) -> bool {
    p.awaits_comparison() && p.are_enough_to_compare(|id| is_active(image, id))
}

/// Elects a replica that `may_lead` for those of these partitions that have no leader, and whose topics allow it. To be
/// called when no clean election is possible.
pub(crate) fn elect_where_enabled<'a>(
    image: &MetadataImage,
    partitions: impl Iterator<Item = Located<'a>>,
    may_lead: impl Fn(BrokerId) -> bool,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let mut records = Vec::new();
    let offline = partitions.filter(|(topic, _, p)| p.leader == NO_LEADER && topic.config.unclean_election);
    // A replica that is being added may have next to nothing. Only an administrator may elect it.
    let best = |p: &PartitionImage| best_replica(p, |id| may_lead(id) && kept_replicas(p).contains(&id));
    let elected = offline.filter_map(|located| Some((located, best(located.2)?)));
    for (located, leader) in
        elected.filter(|(located, _)| !can_compare(image, located.2)).take(ENTRY_PARTITIONS_MAX / 2)
    {
        records.extend(elect_uncleanly(image, located, located.2.clone(), leader)?);
    }
    Ok(records)
}

/// Lets `successor` lead a partition of which the damaged replica on broker `damaged` is the last candidate.
///
/// # Errors
/// If it is not the last one, or the successor is no running replica.
pub fn replace_damaged(
    image: &MetadataImage,
    id: TopicIdPartition,
    damaged: BrokerId,
    successor: BrokerId,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let located @ (.., p) = locate(image, id)?;
    if !p.is_candidate(damaged) || p.has_candidate_besides(damaged) {
        let why =
            format!("The partition does not wait for broker {damaged}: another replica leads, or will lead.");
        return reject(ResponseError::ElectionNotNeeded, why);
    }
    if successor == damaged || !p.replicas.contains(&successor) {
        let why = format!("Broker {successor} has no other replica of the partition.");
        return reject(ResponseError::InvalidRequest, why);
    }
    if !is_active(image, successor) {
        return reject(
            ResponseError::EligibleLeadersNotAvailable,
            format!("Broker {successor} is not running."),
        );
    }
    make_only_member(located, p.clone(), successor, Unclean::AcceptedLoss)
}

/// Gives up the records that only stopped brokers have, or only the broker `lost`. Each of these partitions continues
/// with a replica that runs, or else empty, on another broker. Returns one result per partition.
pub fn give_up(
    image: &MetadataImage,
    partitions: &[TopicIdPartition],
    lost: Option<BrokerId>,
) -> (Vec<MetadataRecord>, IsrResults) {
    let mut layout = layout(image).expecting([]);
    decide_each(partitions, |id| *id, |id| give_up_one(image, &mut layout, *id, lost))
}

/// Lets an offline partition continue in the way that loses the fewest records: by a comparison of logs, with a replica that
/// runs, or with an empty one on another broker. With `lost`, only that broker's records are given up; with `None`, those of
/// all stopped brokers.
fn give_up_one<'a>(
    image: &'a MetadataImage,
    layout: &mut Layout<'a>,
    id: TopicIdPartition,
    lost: Option<BrokerId>,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, _, p) = locate(image, id)?;
    if p.leader != NO_LEADER {
        return reject(
            ResponseError::ElectionNotNeeded,
            format!("The partition is not offline: broker {} leads it.", p.leader),
        );
    }

    // Giving up one broker does not give up the records of others that are only stopped.
    let is_awaited = |other: &BrokerId| lost.is_some_and(|lost| lost != *other) && !is_active(image, *other);
    let refuse = |other: BrokerId, has: &str| {
        let why = format!(
            "Broker {other} {has}. Start it, or accept the loss with `chronik cluster give-up --topic NAME`."
        );
        reject(ResponseError::ElectionNotNeeded, why)
    };
    let has_all = |id: &BrokerId| is_awaited(id) && p.has_flushed_all_acknowledged(*id);
    if let Some(other) = p.isr.iter().chain(&p.elr).copied().find(has_all) {
        return refuse(other, "has all records of the partition");
    }

    let located = (topic, id.partition, p);

    // If records were acknowledged early (before they were committed), no single replica may be known to have all of them.
    // The longest of the other logs may still have them, so the logs are compared if enough of their brokers run.
    if let Some(lost) = lost.filter(|lost| !is_active(image, *lost) && p.awaits_comparison()) {
        let rest = without_records_of(p.clone(), lost);
        if can_compare(image, &rest) {
            return compare_without(image, located, [lost]);
        }
        if let Some(other) = rest.early_acks.former_with_records().find(is_awaited) {
            return refuse(other, "may have acknowledged records, too");
        }
    }

    if let Some(leader) = best_replica(p, |id| is_active(image, id)) {
        return elect_uncleanly(image, located, p.clone(), leader);
    }
    continue_empty(image, layout, located, lost)
}

/// The records that replace one replica of a partition by an empty one, which leads.
fn continue_empty<'a>(
    image: &MetadataImage,
    layout: &mut Layout<'a>,
    located: Located<'a>,
    lost: Option<BrokerId>,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, _, p) = located;

    // A broker that loses its replica deletes it if it returns. The others keep their records.
    let kept = kept_replicas(p);
    let leaving = kept.iter().copied().min_by_key(|id| (Some(*id) != lost, p.is_candidate(*id)));
    let replicas = leaving.and_then(|leaving| layout.replace(&topic.name, &kept, leaving));

    let leader = replicas.iter().flatten().copied().find(|id| !kept.contains(id));
    let Some((replicas, leader)) = replicas.zip(leader) else {
        let why = "No other broker can take the partition: add or uncordon one.";
        return reject(ResponseError::EligibleLeadersNotAvailable, why);
    };
    elect_uncleanly(image, located, PartitionImage { replicas, reassignment: None, ..p.clone() }, leader)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use chronik_base_protocol::ids::{DiskUuid, Uuid};
    use chronik_logic_data::internal_topics::TRANSACTIONS_TOPIC;
    use chronik_logic_data::metadata::ConfigResource;
    use chronik_logic_data::metadata::config::UNCLEAN_ELECTION;
    use chronik_logic_data::reports::Losses;

    use super::*;
    use crate::testing::{
        apply, brokers, in_sync, partition, reassigned, registered, registration, replicated, settled, shown,
        stopped, with_setting,
    };
    use crate::{Registration, register_broker};

    /// Only broker 1 has all records, and has stopped.
    fn offline(cluster: &MetadataImage, replicas: &[i32]) -> MetadataImage {
        settled(&stopped(&in_sync(&replicated(cluster, "t", replicas, 1), &[1]), 1))
    }

    fn given_up(image: &MetadataImage) -> Result<MetadataImage, ResponseError> {
        given_up_for(image, None)
    }

    fn given_up_for(image: &MetadataImage, lost: Option<i32>) -> Result<MetadataImage, ResponseError> {
        let id = TopicIdPartition { topic_id: image.topic("t").unwrap().id, partition: 0 };
        let (records, mut results) = give_up(image, &[id], lost.map(BrokerId));
        results.remove(0).map(|()| apply(image, &records)).map_err(|e| e.code)
    }

    #[test]
    fn the_setting_of_a_topic_or_of_the_brokers_elects_a_replica_that_is_behind() {
        let image = offline(&brokers(2), &[1, 2]);
        assert_eq!(partition(&image).leader, NO_LEADER);
        for resource in [ConfigResource::Topic("t".to_string()), ConfigResource::BrokerDefault] {
            let after = settled(&with_setting(&image, resource, UNCLEAN_ELECTION, "true"));
            assert_eq!(shown(&after), "on 12, in sync 2, led by 2");
            assert_eq!(partition(&after).unclean_epoch, Some(partition(&after).leader_epoch));
        }
    }

    #[test]
    fn a_damaged_last_replica_has_an_unclean_election_only_when_its_loss_is_accepted() {
        let image = offline(&brokers(2), &[1, 2]);
        let damaged = BTreeMap::from([(image.topic("t").unwrap().id, vec![0])]);
        let restarted = |losses| {
            let request = Registration { damaged: damaged.clone(), losses, ..registration(1) };
            let after = settled(&registered(&image, &request));
            (partition(&after).unclean_epoch.is_some(), partition(&after).is_loss_accepted)
        };
        assert_eq!(restarted(Losses { unresolved: damaged.clone(), ..Losses::default() }), (false, false));
        assert_eq!(restarted(Losses { accepted: damaged.clone(), ..Losses::default() }), (true, true));
        assert_eq!(restarted(Losses::default()), (true, false), "the log is incomplete, but not fenced");
    }

    #[test]
    fn only_the_last_candidate_is_replaced_and_only_by_a_running_replica() {
        let all_in_sync = replicated(&brokers(4), "t", &[1, 2, 3], 1);
        let alone = stopped(&in_sync(&all_in_sync, &[1]), 3);
        let id = TopicIdPartition { topic_id: alone.topic("t").unwrap().id, partition: 0 };
        let replaced = |image: &MetadataImage, successor| {
            let records = replace_damaged(image, id, BrokerId(1), BrokerId(successor)).map_err(|e| e.code)?;
            Ok(apply(image, &records))
        };

        assert_eq!(replaced(&all_in_sync, 2).err(), Some(ResponseError::ElectionNotNeeded));
        assert_eq!(replaced(&alone, 3).err(), Some(ResponseError::EligibleLeadersNotAvailable));
        assert_eq!(replaced(&alone, 4).err(), Some(ResponseError::InvalidRequest));
        let after = replaced(&alone, 2).unwrap();
        assert_eq!(shown(&after), "on 123, in sync 2, led by 2");
        assert!(partition(&after).is_loss_accepted);
    }

    #[test]
    fn a_replica_that_has_fallen_behind_is_preferred_to_one_that_is_being_added() {
        let image = reassigned(&offline(&brokers(3), &[1, 2]), &[3, 1]);
        let image = settled(&with_setting(&image, ConfigResource::BrokerDefault, UNCLEAN_ELECTION, "true"));
        assert_eq!(partition(&image).leader, BrokerId(2));
    }

    #[test]
    fn no_unclean_election_completes_a_move_away_from_the_only_full_copy() {
        let enabled =
            |image| settled(&with_setting(image, ConfigResource::BrokerDefault, UNCLEAN_ELECTION, "true"));
        let copying = reassigned(&offline(&brokers(2), &[1]), &[2]);
        assert_eq!(partition(&enabled(&copying)).leader, NO_LEADER);
        assert_eq!(shown(&settled(&given_up(&copying).unwrap())), "on 21, in sync 2, led by 2");
        let shrinking = reassigned(&offline(&brokers(2), &[1, 2]), &[2]);
        assert_eq!(shown(&enabled(&shrinking)), "on 21, in sync 2, led by 2");
    }

    #[test]
    fn transactions_follow_only_their_own_setting() {
        let image = with_setting(&brokers(2), ConfigResource::BrokerDefault, UNCLEAN_ELECTION, "true");
        let created = crate::create_internal_topic(&image, TRANSACTIONS_TOPIC, &mut crate::testing::ids(1));
        let image = apply(&image, &created.0);
        let is_enabled =
            |image: &MetadataImage| image.topic(TRANSACTIONS_TOPIC).unwrap().config.unclean_election;
        assert!(!is_enabled(&image));
        let own = ConfigResource::Topic(TRANSACTIONS_TOPIC.to_string());
        assert!(is_enabled(&with_setting(&image, own, UNCLEAN_ELECTION, "true")));
    }

    #[test]
    fn giving_up_one_broker_costs_no_other_its_replica() {
        let image = stopped(&in_sync(&replicated(&brokers(3), "t", &[1, 2], 1), &[1]), 2);
        let image = stopped(&image, 1);
        assert_eq!(given_up_for(&image, Some(2)), Err(ResponseError::ElectionNotNeeded), "broker 1 has all");
        assert_eq!(shown(&given_up_for(&image, Some(1)).unwrap()), "on 32, in sync 3, led by 3");
        assert_eq!(shown(&given_up(&image).unwrap()), "on 13, in sync 3, led by 3");
    }

    #[test]
    fn giving_up_during_a_move_keeps_an_added_replica_that_has_all_records() {
        let moving = reassigned(&replicated(&brokers(4), "t", &[1], 1), &[2, 3]);
        let image = [3, 1, 2].iter().fold(in_sync(&moving, &[1, 2]), |image, id| stopped(&image, *id));
        assert!(partition(&image).is_candidate(BrokerId(2)));
        assert_eq!(shown(&given_up(&image).unwrap()), "on 24, in sync 4, led by 4");
        assert_eq!(shown(&given_up_for(&image, Some(2)).unwrap()), "on 41, in sync 4, led by 4");
    }

    #[test]
    fn a_partition_that_is_given_up_lets_its_broker_start_with_a_new_disk() {
        let image = offline(&brokers(2), &[1]);
        let disk_uuid = DiskUuid(Uuid::from_u128(77));
        let new_disk = Registration {
            disk_uuid,
            wal_disk_uuid: disk_uuid,
            incarnation: Uuid::from_u128(78),
            ..registration(1)
        };
        register_broker(&image, &new_disk).unwrap_err();
        let after = given_up(&image).unwrap();
        assert_eq!(shown(&after), "on 2, in sync 2, led by 2");
        register_broker(&after, &new_disk).unwrap();
        assert_eq!(given_up(&after), Err(ResponseError::ElectionNotNeeded));
    }

    #[test]
    fn a_partition_that_is_given_up_keeps_what_a_running_replica_has() {
        assert_eq!(shown(&given_up(&offline(&brokers(3), &[1, 3])).unwrap()), "on 13, in sync 3, led by 3");
        assert_eq!(given_up(&offline(&brokers(1), &[1])), Err(ResponseError::EligibleLeadersNotAvailable));
    }
}
