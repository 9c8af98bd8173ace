use chronik_base_protocol::ids::{BrokerEpoch, DiskUuid, Uuid};
use chronik_logic_data::log::EpochStart;
use chronik_logic_data::metadata::config::UNCLEAN_ELECTION;
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::metadata::{AckRule, ConfigResource};

use super::*;
use crate::testing::{settled as settled_image, *};
use crate::{AckChange, IsrChange, Registration, change_isrs, fence_broker, give_up, register_broker};

fn id_of(image: &MetadataImage) -> TopicIdPartition {
    TopicIdPartition { topic_id: image.topic("t").unwrap().id, partition: 0 }
}

fn epoch_of(image: &MetadataImage, id: BrokerId) -> BrokerEpoch {
    image.broker(id).unwrap().broker_epoch
}

fn settled(image: &MetadataImage, rule: AckRule, are_committed: bool) -> MetadataImage {
    let p = partition(image);
    let change = IsrChange {
        partition: id_of(image),
        leader_epoch: p.leader_epoch,
        partition_epoch: p.partition_epoch,
        isr: p.isr.iter().map(|id| (*id, epoch_of(image, *id))).collect(),
        acks: Some(AckChange { rule, are_committed }),
    };
    let (records, results) = change_isrs(image, p.leader, epoch_of(image, p.leader), &[change]).unwrap();
    assert_eq!(results, [Ok(())]);
    apply(image, &records)
}

fn three(rule: AckRule) -> MetadataImage {
    settled(&replicated(&brokers(4), "t", &[1, 2, 3], 2), rule, true)
}

fn crashed(image: &MetadataImage, ids: &[i32]) -> MetadataImage {
    ids.iter().fold(image.clone(), |image, id| registered(&image, &registration(*id)))
}

/// A broker, the end of its log, and where its epochs begin.
type Log<'a> = (i32, Offset, &'a [(i32, Offset)]);

fn reports(image: &MetadataImage, logs: &[Log<'_>]) -> Vec<LogReport> {
    let start = |(epoch, start_offset): &(i32, Offset)| EpochStart {
        epoch: LeaderEpoch(*epoch),
        start_offset: *start_offset,
    };
    let report = |(id, end, epochs): &Log<'_>| LogReport {
        broker_id: BrokerId(*id),
        broker_epoch: epoch_of(image, BrokerId(*id)),
        log_start: 0,
        end: *end,
        epochs: epochs.iter().map(start).collect(),
        committed: 0,
        is_damaged: false,
    };
    logs.iter().map(report).collect()
}

fn after_comparison(image: &MetadataImage, reports: Vec<LogReport>) -> MetadataImage {
    let comparison =
        Comparison { partition: id_of(image), leader_epoch: partition(image).leader_epoch, reports };
    apply(image, &elect_longest(image, &[comparison]).0)
}

fn compared(image: &MetadataImage, reports: Vec<LogReport>) -> Option<i32> {
    let leader = partition(&after_comparison(image, reports)).leader;
    (leader != NO_LEADER).then_some(leader.0)
}

/// The reports of logs with these ends, all of one epoch.
fn ending_at(image: &MetadataImage, ends: &[(i32, Offset)]) -> Vec<LogReport> {
    let logs: Vec<Log<'_>> = ends.iter().map(|(id, end)| (*id, *end, &[(0, 0)][..])).collect();
    reports(image, &logs)
}

/// The leader after a comparison of logs with these ends, all of one epoch.
fn leader_of(image: &MetadataImage, ends: &[(i32, Offset)]) -> Option<i32> {
    compared(image, ending_at(image, ends))
}

/// All three replicas have left the ISR together, and these have come back after a crash.
fn after_power_failure(returned: &[i32]) -> MetadataImage {
    let image = three(AckRule::Durable);
    let all = broker_ids(&[1, 2, 3]);
    let fenced = all.iter().fold(image, |image, id| {
        apply(&image, &fence_broker(&image, *id, epoch_of(&image, *id), &all).unwrap().0)
    });
    crashed(&fenced, returned)
}

#[test]
fn a_short_log_does_not_lead_after_all_replicas_have_crashed() {
    let image = after_power_failure(&[1, 2, 3]);
    assert_eq!(partition(&settled_image(&image)).leader, NO_LEADER);
    let after = after_comparison(&image, ending_at(&image, &[(1, 1), (2, 2), (3, 2)]));
    assert_eq!(shown(&after), "on 123, in sync 2, led by 2");
    assert_eq!((partition(&after).unclean_epoch, partition(&after).crashes.uncompared.len()), (None, 0));
    assert!(partition(&in_sync(&after, &[1, 2, 3])).crashes.is_empty());
}

#[test]
fn candidates_and_running_replicas_are_awaited() {
    let awaited =
        |image: &MetadataImage, ends| awaited_replicas(image, partition(image), &ending_at(image, ends));
    assert_eq!(awaited(&after_power_failure(&[1, 2]), &[(1, 5)]), broker_ids(&[2, 3]));

    let sole = crashed(&in_sync(&replicated(&brokers(3), "t", &[1, 2, 3], 1), &[1]), &[1]);
    assert_eq!(awaited(&stopped(&sole, 3), &[(1, 5)]), broker_ids(&[2]));
    assert_eq!(leader_of(&sole, &[(1, 5), (2, 6)]), Some(2), "it continues the candidate's log");
    assert_eq!(leader_of(&sole, &[(2, 6), (3, 6)]), None, "neither is known to have all committed records");
}

#[test]
fn a_damaged_replica_is_awaited_between_its_registration_and_its_first_heartbeat() {
    let image = after_power_failure(&[1, 2]);
    let damaged = [(id_of(&image).topic_id, vec![0])].into();
    let image =
        apply(&image, &register_broker(&image, &Registration { damaged, ..registration(3) }).unwrap().0);
    assert_eq!(partition(&image).elr, broker_ids(&[1, 2]));

    let logs = ending_at(&image, &[(1, 5), (2, 5)]);
    assert_eq!(awaited_replicas(&image, partition(&image), &logs), broker_ids(&[3]));
    assert_eq!(partition(&after_comparison(&image, logs)).crashes.untrusted, broker_ids(&[2]));
}

#[test]
fn a_replica_that_misses_the_comparison_is_marked_until_it_is_in_sync() {
    let image = after_power_failure(&[1, 2]);
    let after = after_comparison(&image, ending_at(&image, &[(1, 5), (2, 4)]));
    assert_eq!(partition(&after).unclean_epoch, None);

    let back = in_sync(&crashed(&settled_image(&after), &[3]), &[1, 2]);
    assert_eq!(partition(&back).crashes.uncompared, [(BrokerId(3), 5)].into());
    assert!(partition(&in_sync(&back, &[1, 2, 3])).crashes.is_empty());
}

#[test]
fn a_replica_that_lacks_committed_records_does_not_stay_eligible() {
    let image = after_power_failure(&[1, 2, 3]);
    let mut logs = ending_at(&image, &[(1, 3), (2, 9), (3, 8)]);
    logs[1].committed = 7;
    assert_eq!(partition(&after_comparison(&image, logs)).elr, broker_ids(&[3]));
}

#[test]
fn a_damaged_log_leads_only_as_the_last_candidate() {
    let image = after_power_failure(&[1, 2, 3]);
    let mut logs = ending_at(&image, &[(1, 9), (2, 8)]);
    logs[0].is_damaged = true;
    assert_eq!(compared(&image, logs), Some(2));

    let sole = crashed(&in_sync(&replicated(&brokers(2), "t", &[1, 2], 1), &[1]), &[1]);
    let mut logs = ending_at(&sole, &[(1, 9), (2, 8)]);
    logs[0].is_damaged = true;
    assert_eq!(compared(&sole, logs), Some(1));
}

#[test]
fn the_only_replica_leads_at_once_after_a_crash() {
    let image = crashed(&replicated(&brokers(3), "t", &[1], 1), &[1]);
    assert_eq!(shown(&image), "on 1, in sync 1, led by 1");
}

#[test]
fn no_replica_is_removed_before_the_comparison() {
    let image = reassigned(&after_power_failure(&[1, 2, 3]), &[1, 2]);
    assert_eq!(leader_of(&settled_image(&image), &[(1, 1), (2, 1), (3, 2)]), Some(3));
}

#[test]
fn giving_up_during_the_wait_is_no_unclean_election() {
    let image = after_power_failure(&[1, 2]);
    for lost in [None, Some(BrokerId(3))] {
        assert_eq!(give_up(&image, &[id_of(&image)], lost), (Vec::new(), vec![Ok(())]));
    }
}

#[test]
fn an_unclean_election_takes_the_best_log_of_the_running_replicas() {
    let offline = stopped(&in_sync(&replicated(&brokers(3), "t", &[1, 2, 3], 1), &[1]), 1);
    let enabled = with_setting(&offline, ConfigResource::BrokerDefault, UNCLEAN_ELECTION, "true");
    for image in [apply(&offline, &give_up(&offline, &[id_of(&offline)], None).0), settled_image(&enabled)] {
        assert!(partition(&image).unclean_epoch.is_some());
        assert!(
            awaited_replicas(&image, partition(&image), &ending_at(&image, &[(2, 4), (3, 6)])).is_empty()
        );
        assert_eq!(leader_of(&image, &[(2, 4), (3, 6)]), Some(3));

        // Broker 2 is a deposed leader, whose last records were never committed.
        let mut logs = reports(&image, &[(2, 9, &[(0, 0)]), (3, 6, &[(0, 0), (1, 4)])]);
        (logs[0].committed, logs[1].committed) = (4, 6);
        assert_eq!(compared(&image, logs), Some(3));
    }
}

#[test]
fn below_the_feature_level_a_crash_stores_nothing_new() {
    let old = founded_at(COMPARISON_LEVEL - 1, &[(1, None), (2, None), (3, None)]);
    let image = crashed(&replicated(&old, "t", &[1, 2, 3], 2), &[1, 2, 3]);
    assert_eq!(shown(&image), "on 123, in sync 2, led by 2");
    assert!(partition(&image).crashes.is_empty());
}

#[test]
fn after_a_power_failure_the_longest_of_enough_logs_leads() {
    let quorum = crashed(&three(AckRule::Quorum), &[1, 2, 3]);
    assert_eq!(partition(&quorum).leader, NO_LEADER);
    assert_eq!(leader_of(&quorum, &[(3, 9)]), None);
    assert_eq!(leader_of(&quorum, &[(2, 8), (3, 9)]), Some(3));
    assert_eq!(leader_of(&quorum, &[(1, 9), (2, 8)]), Some(1), "it was the first to leave the ISR");
    let replicated = crashed(&three(AckRule::Replicated), &[1, 2, 3]);
    assert_eq!(leader_of(&replicated, &[(2, 8), (3, 9)]), None);
    assert_eq!(leader_of(&replicated, &[(1, 7), (2, 9), (3, 9)]), Some(2));
}

#[test]
fn a_replica_that_has_kept_its_memory_or_stopped_cleanly_leads_at_once() {
    let image = three(AckRule::Replicated);
    assert_eq!(shown(&crashed(&image, &[1, 2])), "on 123, in sync 3, led by 3");
    let all_stopped = [1, 2, 3].into_iter().fold(image, |image, id| stopped(&image, id));
    let restarted_cleanly = |image: &MetadataImage| {
        let clean_stop = Some(image.broker(BrokerId(2)).unwrap().incarnation);
        partition(&registered(image, &Registration { clean_stop, ..registration(2) })).leader
    };
    assert_eq!(restarted_cleanly(&all_stopped), BrokerId(2));
    assert_eq!(restarted_cleanly(&crashed(&all_stopped, &[2])), NO_LEADER, "the crash before still counts");
}

#[test]
fn a_replica_counts_until_those_that_remain_have_flushed() {
    let left = in_sync(&three(AckRule::Quorum), &[1, 2]);
    assert_eq!(leader_of(&crashed(&left, &[1, 2]), &[(1, 5)]), None);
    let flushed = settled(&left, AckRule::Quorum, true);
    assert_eq!(leader_of(&crashed(&flushed, &[1, 2]), &[(1, 5)]), Some(1));
}

#[test]
fn a_new_disk_does_not_stand_in_for_the_old_one() {
    let disk = DiskUuid(Uuid::from_u128(7));
    let wiped = Registration { disk_uuid: disk, wal_disk_uuid: disk, ..registration(1) };
    let image = crashed(&registered(&three(AckRule::Quorum), &wiped), &[2, 3]);
    assert_eq!(leader_of(&image, &[(1, 0), (2, 8)]), None);
    assert_eq!(leader_of(&image, &[(2, 8), (3, 9)]), Some(3));
}

/// Figure 8 of the Raft paper: a later leader has committed records of an older epoch.
#[test]
fn a_newer_epoch_does_not_beat_committed_records() {
    let image = crashed(&three(AckRule::Quorum), &[1, 2, 3]);
    let logs = reports(&image, &[(1, 9, &[(0, 0), (1, 4)]), (2, 6, &[(0, 0)])]);
    assert_eq!(compared(&image, logs), Some(2));
}

#[test]
fn a_replica_that_has_missed_a_deletion_makes_up_for_it_first() {
    let image = crashed(&three(AckRule::Quorum), &[1, 2, 3]);
    let mut logs = reports(&image, &[(1, 9, &[(0, 0)]), (2, 8, &[(0, 0)])]);
    logs[1].log_start = 3;
    let longest = Longest { broker_id: BrokerId(1), must_start_at: Some(3) };
    assert_eq!((longest_log(partition(&image), &logs), compared(&image, logs)), (Some(longest), None));
}

#[test]
fn the_report_of_an_earlier_incarnation_does_not_count() {
    let image = crashed(&three(AckRule::Quorum), &[1, 2, 3]);
    let logs = reports(&image, &[(2, 8, &[(0, 0)]), (3, 9, &[(0, 0)])]);
    assert_eq!(compared(&crashed(&image, &[3]), logs), None);
}

#[test]
fn an_administrator_can_go_on_without_a_broker() {
    let image = crashed(&stopped(&three(AckRule::Replicated), 1), &[2, 3]);
    assert_eq!(leader_of(&image, &[(2, 8), (3, 9)]), None);
    let (records, results) = give_up(&image, &[id_of(&image)], Some(BrokerId(1)));
    assert_eq!(results, [Ok(())]);
    let image = apply(&image, &records);
    assert_eq!(leader_of(&image, &[(2, 8), (3, 9)]), Some(3));
    assert!(partition(&image).unclean_epoch.is_some(), "broker 1 keeps its records if it returns");
}

#[test]
fn giving_up_one_broker_does_not_give_up_another() {
    let image = crashed(&stopped(&stopped(&three(AckRule::Replicated), 1), 2), &[2, 3]);
    let image = stopped(&image, 2);
    let refused = give_up(&image, &[id_of(&image)], Some(BrokerId(1))).1.remove(0).unwrap_err();
    assert!(refused.message.starts_with("Broker 2 may have"), "{refused}");
    let image = apply(&image, &give_up(&image, &[id_of(&image)], None).0);
    assert_eq!(leader_of(&image, &[(3, 9)]), Some(3));
}

#[test]
fn without_the_last_replica_in_sync_the_longest_of_the_others_leads() {
    let image = settled(&replicated(&brokers(3), "t", &[1, 2, 3], 1), AckRule::Replicated, true);
    let image = stopped(&crashed(&image, &[1, 2]), 3);
    let image = apply(&image, &give_up(&image, &[id_of(&image)], Some(BrokerId(3))).0);
    assert_eq!(leader_of(&image, &[(1, 8), (2, 9)]), Some(2));
}

#[test]
fn replicas_are_removed_only_when_the_others_have_flushed() {
    let moving = reassigned(&three(AckRule::Quorum), &[2, 1]);
    assert_eq!(shown(&moving), "on 213 moving, in sync 123, led by 1");
    let image = settled(&moving, AckRule::Durable, true);
    let p = crate::topics::reassignments::completed(image.topic("t").unwrap(), partition(&image), |_| true);
    assert_eq!(p.unwrap().replicas, broker_ids(&[2, 1]));
}

#[test]
fn a_quorum_needs_a_majority_in_sync() {
    let image = settled(&replicated(&brokers(5), "t", &[1, 2, 3, 4, 5], 2), AckRule::Quorum, true);
    let state = |image: &MetadataImage| {
        (image.topic("t").unwrap().min_in_sync(partition(image)), partition(image).elr.len())
    };
    let two = in_sync(&image, &[1, 2]);
    assert_eq!((state(&two), state(&settled(&two, AckRule::Durable, true))), ((3, 3), (2, 0)));
    let one = in_sync(&image, &[1]);
    assert_eq!(
        [true, false].map(|are_committed| state(&settled(&one, AckRule::Durable, are_committed))),
        [(2, 4), (2, 0)]
    );
}
