use chronik_base_protocol::ids::TopicIdPartition;
use proptest::prelude::*;

use super::super::testing::{
    apply, apply_with_changes, brokers, cluster, in_sync, registered, registration, replicated, shown, topic,
    try_in_sync, with_equal_logs_compared, with_topics,
};
use super::super::{IsrChange, NewTopic, change_isrs, register_broker};
use super::*;

const TIMEOUT_MS: i64 = 6_000;

fn three() -> MetadataImage {
    let image = cluster(&[(1, None), (2, None), (3, None)]);
    let image = replicated(&image, "a", &[1, 2, 3], 2);
    let image = replicated(&image, "b", &[2, 3, 1], 2);
    replicated(&image, "alone", &[3], 1)
}

fn heartbeat(image: &MetadataImage, id: i32, phase: Phase) -> Heartbeat {
    let broker_epoch = image.broker(BrokerId(id)).unwrap().broker_epoch;
    Heartbeat {
        broker_id: BrokerId(id),
        broker_epoch,
        metadata_offset: u64::MAX,
        phase,
        feature_level: chronik_logic_data::feature_level::FEATURE_LEVEL,
        disk: DiskDelay::default(),
        unreachable: BTreeSet::new(),
    }
}

fn beat(
    sessions: &mut Sessions,
    image: &MetadataImage,
    id: i32,
    phase: Phase,
    now_ms: i64,
) -> HeartbeatAnswer {
    sessions.heartbeat(image, heartbeat(image, id, phase), now_ms).unwrap()
}

/// Makes all changes that are due.
fn settle(sessions: &mut Sessions, mut image: MetadataImage, now_ms: i64) -> MetadataImage {
    for _ in 0..100 {
        let records = sessions.next(&image, now_ms).unwrap();
        if records.is_empty() {
            return image;
        }
        image = apply(&image, &records);
    }
    panic!("the controller does not come to rest");
}

fn voters(ids: &[i32]) -> VoterSets {
    VoterSets(vec![ids.iter().map(|id| Some(BrokerId(*id))).collect()])
}

fn leaders(image: &MetadataImage) -> Vec<i32> {
    image.topics().map(|topic| topic.partitions[0].leader.0).collect()
}

fn is_fenced(image: &MetadataImage, id: i32) -> bool {
    image.broker(BrokerId(id)).unwrap().fenced
}

#[test]
fn a_silent_broker_is_fenced_after_its_session_and_unfenced_when_it_is_back() {
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let image = settle(&mut sessions, three(), 0);
    assert_eq!(leaders(&image), [1, 3, 2]);
    for id in [1, 3] {
        beat(&mut sessions, &image, id, Phase::Serving, 5_000);
    }
    let image = settle(&mut sessions, image, TIMEOUT_MS - 1);
    assert!(!is_fenced(&image, 2), "a new controller gives everybody a full session");
    let image = settle(&mut sessions, image, TIMEOUT_MS);
    assert_eq!((is_fenced(&image, 2), leaders(&image)), (true, vec![1, 3, 3]));

    assert!(beat(&mut sessions, &image, 2, Phase::Serving, 7_000).fenced);
    let image = settle(&mut sessions, image, 7_000);
    assert_eq!((is_fenced(&image, 2), leaders(&image)), (false, vec![1, 3, 3]));
}

#[test]
fn a_broker_stays_fenced_until_it_has_caught_up_with_its_registration() {
    let (records, epoch) = register_broker(&three(), &registration(2)).unwrap();
    let image = apply(&apply(&three(), &records), &[]);
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let registered_at = u64::try_from(epoch.unwrap().0).unwrap();
    assert!(registered_at < image.offset());
    for (metadata_offset, fenced) in [(registered_at - 1, true), (registered_at, false)] {
        let behind = Heartbeat { metadata_offset, ..heartbeat(&image, 2, Phase::Serving) };
        assert!(sessions.heartbeat(&image, behind, 0).unwrap().fenced);
        assert_eq!(is_fenced(&settle(&mut sessions, image.clone(), 0), 2), fenced);
    }
}

#[test]
fn a_leader_that_too_few_followers_reach_is_replaced_and_does_not_return() {
    let all_in_sync = replicated(&brokers(3), "t", &[1, 2, 3], 2);
    for (image, cut, expected) in [
        (&all_in_sync, &[(2, 1)][..], "on 123, in sync 123, led by 1"),
        (&all_in_sync, &[(2, 1), (3, 1)], "on 123, in sync 23, led by 2"),
        (&in_sync(&all_in_sync, &[1]), &[(2, 1), (3, 1)], "on 123, in sync 2, led by 2"),
        // Nobody would do better.
        (&all_in_sync, &[(2, 1), (3, 1), (1, 2), (3, 2), (1, 3), (2, 3)], "on 123, in sync 123, led by 1"),
    ] {
        let (mut sessions, mut image) = (Sessions::new(TIMEOUT_MS, 0), image.clone());
        for now_ms in [0, 2 * BALANCE_MS] {
            for id in 1..=3 {
                let unreachable =
                    cut.iter().filter(|(from, _)| *from == id).map(|(_, to)| BrokerId(*to)).collect();
                sessions
                    .heartbeat(
                        &image,
                        Heartbeat { unreachable, ..heartbeat(&image, id, Phase::Serving) },
                        now_ms,
                    )
                    .unwrap();
            }
            image = settle(&mut sessions, image, now_ms);
            assert_eq!(shown(&image), expected, "{cut:?} after {now_ms} ms");
        }
    }
}

const STALL_MS: i64 = 8_000;

/// The brokers 1 to 3 report writes of these ages.
fn report(sessions: &mut Sessions, image: MetadataImage, ages_ms: [i64; 3], now_ms: i64) -> MetadataImage {
    for (id, write_age_ms) in (1..).zip(ages_ms) {
        let disk = DiskDelay { write_age_ms, limit_ms: STALL_MS };
        sessions
            .heartbeat(&image, Heartbeat { disk, ..heartbeat(&image, id, Phase::Serving) }, now_ms)
            .unwrap();
    }
    settle(sessions, image, now_ms)
}

#[test]
fn a_broker_whose_disk_stalls_is_drained_and_returns_with_back_off() {
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let image = replicated(&brokers(3), "t", &[1, 2, 3], 2);
    let mut image = report(&mut sessions, image, [STALL_MS - 1, 0, 0], 0);
    assert_eq!(shown(&image), "on 123, in sync 123, led by 1", "it is only busy");
    for (at_ms, pause_ms) in [(500, 10_000), (40_000, 20_000)] {
        image = report(&mut sessions, image, [STALL_MS, 0, 0], at_ms);
        assert_eq!(shown(&image), "on 123, in sync 23, led by 2");
        assert!(sessions.can_do_without(&image, BrokerId(1)));
        image = report(&mut sessions, image, [0; 3], at_ms + 500);
        image = report(&mut sessions, image, [0; 3], at_ms + pause_ms);
        assert!(try_in_sync(&image, &[1, 2, 3]).is_err());
        image = in_sync(&report(&mut sessions, image, [0; 3], at_ms + pause_ms + 500), &[1, 2, 3]);
    }
}

#[test]
fn a_stalled_broker_keeps_what_nobody_can_take_over() {
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let before = replicated(&three(), "c", &[3, 1], 2);
    // One disk for all: they cross the limit, and recover, one after the other.
    let image = report(&mut sessions, before.clone(), [STALL_MS, STALL_MS - 500, STALL_MS - 500], 0);
    let image = report(&mut sessions, image, [STALL_MS, 0, 0], 500);
    let image = report(&mut sessions, image, [0; 3], 5_000);
    assert_eq!(image, before);
    let image = report(&mut sessions, image, [0, 0, STALL_MS], 6_000);
    assert_eq!(leaders(&image), [1, 3, 2, 3]);
    assert_eq!(image.topic("c").unwrap().partitions[0].isr.len(), 2);
    assert!(!sessions.can_do_without(&image, BrokerId(3)));
}

#[test]
fn a_leader_whose_metadata_is_stuck_is_replaced_by_an_eligible_replica() {
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let mut image = in_sync(&replicated(&brokers(3), "t", &[1, 2, 3], 2), &[1]);
    let stuck = Heartbeat { metadata_offset: image.offset() - 1, ..heartbeat(&image, 1, Phase::Serving) };
    for (now_ms, leader) in [(0, 1), (TIMEOUT_MS - 1, 1), (TIMEOUT_MS, 2)] {
        let answer = sessions.heartbeat(&image, stuck.clone(), now_ms).unwrap();
        for id in [2, 3] {
            beat(&mut sessions, &image, id, Phase::Serving, now_ms);
        }
        image = settle(&mut sessions, image, now_ms);
        assert_eq!((leaders(&image), answer.is_outdated), (vec![leader], leader == 2));
    }
}

#[test]
fn a_full_broker_gets_new_replicas_only_if_the_others_are_too_few() {
    let (mut sessions, image) = (Sessions::new(TIMEOUT_MS, 0), brokers(3));
    beat(&mut sessions, &image, 3, Phase::Full, 0);
    let image = settle(&mut sessions, image, 0);
    for (replication_factor, on_full) in [(2, 0), (3, 6)] {
        let image = with_topics(&image, &[NewTopic { replication_factor, ..topic("t", 6) }]);
        let partitions = &image.topic("t").unwrap().partitions;
        assert_eq!(partitions.iter().filter(|p| p.replicas.contains(&BrokerId(3))).count(), on_full);
        assert!(partitions.iter().all(|p| p.leader != BrokerId(3)));
    }
}

#[test]
fn a_controller_that_nobody_reaches_fences_only_brokers_that_do_not_answer_it() {
    for third_answers in [true, false] {
        let (mut sessions, mut image) = (Sessions::new(TIMEOUT_MS, 0), three());
        for now_ms in (0..20_000).step_by(500) {
            sessions.reached(voters(&[1, 2, 3]), |id| (id == BrokerId(1)).then_some(now_ms), now_ms);
            beat(&mut sessions, &image, 1, Phase::Serving, now_ms);
            image = settle(&mut sessions, image, now_ms);
            sessions.pinged(BrokerId(2), true, now_ms);
            sessions.pinged(BrokerId(3), third_answers, now_ms);
            // Broker 2 alone could not elect another.
            assert_eq!(sessions.should_resign(now_ms), third_answers && now_ms >= 4_000);
        }
        assert_eq!((is_fenced(&image, 2), is_fenced(&image, 3)), (false, !third_answers));
    }
}

#[test]
fn a_controller_that_nobody_reaches_resigns_also_if_it_has_fenced_one_of_the_voters() {
    let (mut sessions, mut image) = (Sessions::new(TIMEOUT_MS, 0), three());
    for now_ms in (0..20_000).step_by(500) {
        // Broker 2 never reaches it, and broker 3 only until broker 2 is fenced.
        let reached_ms = |id: BrokerId| [Some(now_ms), None, Some(now_ms.min(10_000))][id.0 as usize - 1];
        sessions.reached(voters(&[1, 2, 3]), reached_ms, now_ms);
        beat(&mut sessions, &image, 1, Phase::Serving, now_ms);
        if now_ms <= 10_000 {
            beat(&mut sessions, &image, 3, Phase::Serving, now_ms);
        }
        image = settle(&mut sessions, image, now_ms);
        if sessions.is_cut_off() {
            [2, 3].into_iter().for_each(|id| sessions.pinged(BrokerId(id), true, now_ms));
        }
        assert_eq!(sessions.should_resign(now_ms), now_ms >= 14_000);
    }
    assert_eq!((is_fenced(&image, 2), is_fenced(&image, 3)), (true, false));
}

#[test]
fn an_earlier_incarnation_has_no_session() {
    let image = three();
    let old = heartbeat(&image, 2, Phase::Serving);
    let again = apply(&image, &register_broker(&image, &registration(2)).unwrap().0);
    let refused = Sessions::new(TIMEOUT_MS, 0).heartbeat(&again, old, 0).unwrap_err();
    assert_eq!(refused.code, kafka_protocol::error::ResponseError::StaleBrokerEpoch);
}

#[test]
fn a_stopping_broker_gives_its_partitions_away_first() {
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let image = settle(&mut sessions, three(), 0);
    assert!(!beat(&mut sessions, &image, 3, Phase::Stopping, 0).may_stop);
    let image = settle(&mut sessions, image, 0);
    assert!(beat(&mut sessions, &image, 3, Phase::Stopping, 0).may_stop, "nobody else has a replica");
    assert!(!beat(&mut sessions, &image, 1, Phase::Stopping, 0).may_stop);
    let image = settle(&mut sessions, image, 0);
    assert_eq!(leaders(&image), [2, 3, 2]);
    assert_eq!(image.topic("a").unwrap().partitions[0].isr.len(), 3, "it still replicates");
    assert!(beat(&mut sessions, &image, 1, Phase::Stopping, 0).may_stop);
    beat(&mut sessions, &image, 1, Phase::Stopped, 1);
    let image = settle(&mut sessions, image, 1);
    assert!(is_fenced(&image, 1) && !is_fenced(&image, 3));
}

#[test]
fn a_broker_whose_port_refuses_connections_is_fenced_at_once() {
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let image = settle(&mut sessions, three(), 0);
    assert_eq!(sessions.silent(&image, 0), [1, 2, 3].map(BrokerId), "a new controller has heard nobody");
    for id in 1..=3 {
        beat(&mut sessions, &image, id, Phase::Serving, 0);
    }
    assert!(sessions.silent(&image, OVERDUE_MS - 1).is_empty());
    for id in [1, 3] {
        beat(&mut sessions, &image, id, Phase::Serving, 500);
    }
    assert_eq!(sessions.silent(&image, OVERDUE_MS), [BrokerId(2)]);

    // It starts again, or only the controller cannot reach it for a moment.
    sessions.connect_attempted(BrokerId(2), true, 600);
    sessions.connect_attempted(BrokerId(2), false, 900);
    sessions.connect_attempted(BrokerId(2), true, 1_000);
    let image = settle(&mut sessions, image, 1_000 + REFUSED_MS - 1);
    assert!(!is_fenced(&image, 2));
    beat(&mut sessions, &image, 2, Phase::Serving, 1_200);
    let image = settle(&mut sessions, image, 1_000 + REFUSED_MS);
    assert!(!is_fenced(&image, 2), "whoever sends heartbeats is there");

    sessions.connect_attempted(BrokerId(2), true, 2_000);
    let image = settle(&mut sessions, image, 2_000 + REFUSED_MS);
    assert!(!is_fenced(&image, 2), "asked only once");
    sessions.connect_attempted(BrokerId(2), true, 2_000 + REFUSED_MS);
    let image = settle(&mut sessions, image, 2_000 + REFUSED_MS);
    assert_eq!((is_fenced(&image, 2), leaders(&image)), (true, vec![1, 3, 3]));
}

/// Whichever of them comes back first has all records.
#[test]
fn brokers_that_are_lost_together_all_stay_eligible() {
    let image = cluster(&[(1, None), (2, None), (3, None), (4, None)]);
    let image = replicated(&image, "t", &[1, 2, 3], 1);
    // Their last heartbeats were not sent at the same time, and their ports may refuse connections from different times on.
    for (apart_ms, is_refused) in [(0, false), (200, false), (200, true)] {
        let mut sessions = Sessions::new(TIMEOUT_MS, 0);
        let mut image = settle(&mut sessions, image.clone(), 0);
        (0..)
            .zip(1..=3)
            .for_each(|(n, id)| _ = beat(&mut sessions, &image, id, Phase::Serving, n * apart_ms));
        for now_ms in (600..=7_000).step_by(50) {
            beat(&mut sessions, &image, 4, Phase::Serving, now_ms);
            for id in sessions.silent(&image, now_ms) {
                sessions.connect_attempted(id, is_refused, now_ms);
            }
            image = settle(&mut sessions, image, now_ms);
        }
        let p = &image.topic("t").unwrap().partitions[0];
        assert_eq!((p.leader, &p.isr, &p.elr), (NO_LEADER, &vec![], &[1, 2, 3].map(BrokerId).to_vec()));
    }
}

/// The power fails everywhere, and the machine of broker 3 stays off.
#[test]
fn brokers_do_not_leave_their_partitions_to_one_that_does_not_come_back() {
    let mut image = cluster(&[(1, None), (2, None), (3, None)]);
    image = replicated(&image, "t", &[1, 2, 3], 1);
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let (mut now_ms, mut waiting) = (0, vec![1, 2]);
    while !waiting.is_empty() {
        assert!(now_ms <= TIMEOUT_MS, "{waiting:?} cannot register");
        image = settle(&mut sessions, image, now_ms);
        waiting.retain(|id| {
            let must_wait = sessions.in_doubt(&image, &registration(*id), now_ms).is_some();
            if !must_wait {
                image = apply(&image, &register_broker(&image, &registration(*id)).unwrap().0);
            }
            must_wait
        });
        now_ms += 50;
    }
    for id in [1, 2] {
        beat(&mut sessions, &image, id, Phase::Serving, now_ms);
    }
    let image = settle(&mut sessions, image, now_ms);
    assert_eq!(leaders(&with_equal_logs_compared(&image)), [1]);
}

/// The brokers ask to register in this order, until all are accepted. The others stay off, and refuse connections.
fn start_after_power_failure(mut image: MetadataImage, requests: &[Registration]) -> MetadataImage {
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let mut waiting: Vec<&Registration> = requests.iter().collect();
    let mut now_ms = 0;
    while !waiting.is_empty() {
        assert!(now_ms <= TIMEOUT_MS, "{waiting:?} cannot register");
        for id in sessions.silent(&image, now_ms) {
            sessions.connect_attempted(id, requests.iter().all(|request| request.broker_id != id), now_ms);
        }
        image = settle(&mut sessions, image, now_ms);

        // Each takes a second longer to recover its logs.
        waiting.retain(|request| {
            let recovered_ms = 1_000 * requests.iter().position(|other| other == *request).unwrap() as i64;
            let must_wait = now_ms < recovered_ms || sessions.in_doubt(&image, request, now_ms).is_some();
            if !must_wait {
                image = apply(&image, &register_broker(&image, request).unwrap().0);
            }
            must_wait
        });
        now_ms += 50;
    }

    for request in requests {
        beat(&mut sessions, &image, request.broker_id.0, Phase::Serving, now_ms);
    }
    with_equal_logs_compared(&settle(&mut sessions, image, now_ms))
}

#[test]
fn after_a_power_failure_the_intact_replica_leads_whoever_registers_first() {
    for (min_isr, intact) in [1, 2].into_iter().flat_map(|min| (1..=3).map(move |id| (min, id))) {
        let image = replicated(&brokers(3), "t", &[1, 2, 3], min_isr);
        let damaged = BTreeMap::from([(image.topic("t").unwrap().id, vec![0])]);
        let request = |id| Registration {
            damaged: if id == intact { BTreeMap::new() } else { damaged.clone() },
            ..registration(id)
        };

        let all_back = start_after_power_failure(image.clone(), &[1, 2, 3].map(request));
        assert_eq!(leaders(&all_back), [intact], "min.insync.replicas={min_isr}");

        let others: Vec<Registration> = (1..=3).filter(|id| *id != intact).map(request).collect();
        let still_off = start_after_power_failure(image, &others);
        let p = &still_off.topic("t").unwrap().partitions[0];
        assert_eq!((p.leader, &p.elr), (NO_LEADER, &vec![BrokerId(intact)]), "min.insync.replicas={min_isr}");
    }
}

#[test]
fn a_registration_that_arrives_twice_does_not_fence_its_broker() {
    let request = registration(1);
    let image = registered(&three(), &request);
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    for id in 1..=3 {
        beat(&mut sessions, &image, id, Phase::Serving, 0);
    }
    assert_eq!(sessions.in_doubt(&image, &request, 0), None);
    assert!(!is_fenced(&settle(&mut sessions, image, 0), 1));
}

#[test]
fn a_broker_registers_at_once_if_all_others_are_there() {
    let image = three();
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let mut in_doubt = |id, now_ms| sessions.in_doubt(&image, &registration(id), now_ms);
    assert_eq!(in_doubt(1, 0), Some(BrokerId(2)));
    assert_eq!(in_doubt(4, 0), None, "it has no partitions yet");
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    for id in [2, 3] {
        beat(&mut sessions, &image, id, Phase::Serving, 0);
    }
    assert_eq!(sessions.in_doubt(&image, &registration(1), OVERDUE_MS - 1), None);
    assert_eq!(sessions.in_doubt(&image, &registration(1), OVERDUE_MS), Some(BrokerId(2)));
}

/// Each entry of the log stays small, whoever writes the last one, and although leaders ask for the broker again.
#[test]
fn a_broker_with_ten_thousand_partitions_is_fenced_in_parts() {
    const ENTRY_BYTES_MAX: usize = 512 << 10;
    let replicas: Vec<BrokerId> = [2, 1, 3].map(BrokerId).to_vec();
    let assignments = (0..10_000).map(|n| (n, replicas.clone())).collect();
    let many = NewTopic { assignments, ..topic("t", -1) };
    let image = with_topics(&cluster(&[(1, None), (2, None), (3, None)]), &[many]);
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let mut image = settle(&mut sessions, image, 0);
    for id in [1, 3] {
        beat(&mut sessions, &image, id, Phase::Serving, TIMEOUT_MS);
    }
    let (mut entries, mut now_ms) = (0, TIMEOUT_MS);
    loop {
        let records = sessions.next(&image, now_ms).unwrap();
        if records.is_empty() {
            break;
        }
        let bytes: usize = records.iter().map(|record| record.encode().unwrap().len()).sum();
        assert!(bytes < ENTRY_BYTES_MAX, "{bytes} bytes");
        image = apply(&image, &records);
        entries += 1;
        let id = image.topic("t").unwrap().id;
        let p = &image.topic("t").unwrap().partitions[0];
        let epoch = |id| image.broker(BrokerId(id)).unwrap().broker_epoch;
        let again = IsrChange {
            partition: TopicIdPartition { topic_id: id, partition: 0 },
            leader_epoch: p.leader_epoch,
            partition_epoch: p.partition_epoch,
            acks: None,
            isr: [1, 2, 3].map(|id| (BrokerId(id), epoch(id))).to_vec(),
        };
        let (refused, _) = change_isrs(&image, BrokerId(1), epoch(1), &[again]).unwrap();
        assert!(refused.is_empty(), "the broker is leaving");
        if entries == 4 {
            assert!(!is_fenced(&image, 2), "its own record comes last");
            // Another controller goes on, to which the broker is no news.
            sessions = Sessions::new(TIMEOUT_MS, now_ms);
            now_ms += 1;
        }
    }
    assert!(entries >= 10 && is_fenced(&image, 2));
    let partitions = &image.topic("t").unwrap().partitions;
    assert!(partitions.iter().all(|p| p.leader == BrokerId(1) && p.isr == [1, 3].map(BrokerId)));

    // So does a broker that starts again before it was fenced.
    let mut entries = 0;
    let epoch = loop {
        let (records, epoch) = register_broker(&image, &registration(1)).unwrap();
        let bytes: usize = records.iter().map(|record| record.encode().unwrap().len()).sum();
        assert!(bytes < ENTRY_BYTES_MAX, "{bytes} bytes");
        image = apply(&image, &records);
        entries += 1;
        if let Some(epoch) = epoch {
            break epoch;
        }
    };
    let broker = image.broker(BrokerId(1)).unwrap();
    assert_eq!((entries, broker.fenced, broker.leaving, broker.broker_epoch), (10, true, false, epoch));
    assert!(image.topic("t").unwrap().partitions.iter().all(|p| p.leader == BrokerId(3)));
}

/// Changes that are reported leave nothing out, and others are noticed.
#[test]
fn only_partitions_that_changed_are_looked_at() {
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    let image = settle(&mut sessions, three(), 0);
    let looked_at = |sessions: &Sessions| match &sessions.unsettled {
        Unsettled::AllPartitions => None,
        Unsettled::Partitions(ids) => Some(ids.len()),
    };
    assert_eq!(looked_at(&sessions), Some(0));
    beat(&mut sessions, &image, 1, Phase::Serving, 0);
    assert_eq!(looked_at(&sessions), Some(0), "a heartbeat costs nothing");
    let p = &image.topic("a").unwrap().partitions[0];
    let without_leader = MetadataRecord::PartitionChange {
        topic_id: image.topic("a").unwrap().id,
        partition: 0,
        replicas: None,
        reassignment: None,
        isr: None,
        elr: None,
        early_acks: None,
        crashes: None,
        leader: Some(NO_LEADER),
        leader_epoch: chronik_base_protocol::ids::LeaderEpoch(p.leader_epoch.0 + 1),
        partition_epoch: chronik_base_protocol::ids::PartitionEpoch(p.partition_epoch.0 + 1),
    };
    let (next, changes) = apply_with_changes(&image, &[without_leader]);
    let mut told = sessions.clone();
    told.changed(&next, &changes);
    assert_eq!(looked_at(&told), Some(1));
    assert!(told.next(&image, 0).unwrap().is_empty(), "an image from before the change");
    assert_eq!(looked_at(&told), Some(1));
    for sessions in [&mut told, &mut sessions] {
        assert_eq!(leaders(&settle(sessions, next.clone(), 0)), [1, 3, 2]);
    }
}

/// It would refuse what producers send to it.
#[test]
fn a_broker_with_a_full_disk_leads_only_what_nobody_else_can() {
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    beat(&mut sessions, &three(), 3, Phase::Full, 0);
    let image = settle(&mut sessions, three(), 0);
    assert_eq!(leaders(&image), [1, 3, 2], "consumers can still read");
    beat(&mut sessions, &image, 2, Phase::Full, 0);
    let image = settle(&mut sessions, image, 0);
    assert_eq!((leaders(&image), is_fenced(&image, 2)), (vec![1, 3, 1], false));
    let again = apply(&image, &register_broker(&image, &registration(3)).unwrap().0);
    let mut later = sessions.clone();
    beat(&mut later, &again, 3, Phase::Full, 0);
    assert_eq!(leaders(&settle(&mut later, again, 0)), [1, 3, 1]);
    for id in 1..=3 {
        beat(&mut sessions, &image, id, Phase::Serving, BALANCE_MS);
    }
    assert_eq!(leaders(&settle(&mut sessions, image, BALANCE_MS)), [1, 3, 2], "there is space again");
}

#[test]
fn the_preferred_leader_comes_back_when_it_is_in_sync() {
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    beat(&mut sessions, &three(), 1, Phase::Stopped, 0);
    let image = settle(&mut sessions, three(), 0);
    assert_eq!(leaders(&image), [2, 3, 2]);
    beat(&mut sessions, &image, 1, Phase::Serving, 1);
    let image = settle(&mut sessions, image, 1);
    let image = join_all(&image);
    for id in 1..=3 {
        beat(&mut sessions, &image, id, Phase::Serving, BALANCE_MS);
    }
    assert_eq!(leaders(&settle(&mut sessions, image.clone(), BALANCE_MS - 1)), [2, 3, 2]);
    assert_eq!(leaders(&settle(&mut sessions, image, BALANCE_MS)), [1, 3, 2]);
}

/// Each leader takes all live replicas into the ISR.
fn join_all(image: &MetadataImage) -> MetadataImage {
    let mut image = image.clone();
    for topic in image.clone().topics() {
        let p = &topic.partitions[0];
        let Some(leader) = image.broker(p.leader).cloned() else { continue };
        let live = p.replicas.iter().filter_map(|id| image.broker(*id)).filter(|broker| !broker.fenced);
        let change = IsrChange {
            partition: TopicIdPartition { topic_id: topic.id, partition: 0 },
            leader_epoch: p.leader_epoch,
            partition_epoch: p.partition_epoch,
            acks: None,
            isr: live.map(|broker| (broker.broker_id, broker.broker_epoch)).collect(),
        };
        let (records, results) = change_isrs(&image, p.leader, leader.broker_epoch, &[change]).unwrap();
        assert_eq!(results, [Ok(())]);
        image = apply(&image, &records);
    }
    image
}

/// What may happen to a cluster.
#[derive(Clone, Debug)]
enum Event {
    Pass(i64),
    Heartbeat(i32, Phase),
    Register(i32),
    /// One change of the controller, which may be interrupted then.
    Decide,
    NewController,
    JoinAll,
}

fn event() -> impl Strategy<Value = Event> {
    let phase = prop_oneof![
        8 => Just(Phase::Serving),
        1 => Just(Phase::Full),
        1 => Just(Phase::Stopping),
        1 => Just(Phase::Stopped)
    ];
    prop_oneof![
        3 => (1..4_000i64).prop_map(Event::Pass),
        6 => (1..=3, phase).prop_map(|(id, phase)| Event::Heartbeat(id, phase)),
        1 => (1..=3).prop_map(Event::Register),
        6 => Just(Event::Decide),
        1 => Just(Event::NewController),
        2 => Just(Event::JoinAll),
    ]
}

/// Invariants 5 and 8.
fn check(before: &MetadataImage, after: &MetadataImage) {
    for topic in after.topics() {
        let (old, p) = (&before.topic(&topic.name).unwrap().partitions[0], &topic.partitions[0]);
        assert!(p.isr.iter().all(|id| !is_fenced(after, id.0)), "a fenced broker is in sync: {p:?}");
        assert!(p.leader == NO_LEADER || p.isr.contains(&p.leader), "the leader is not in sync: {p:?}");
        assert!(!p.elr.iter().any(|id| p.isr.contains(id)), "{p:?}");
        assert!(!p.isr.is_empty() || !p.elr.is_empty(), "nobody may ever lead again: {p:?}");
        assert!(p.leader_epoch >= old.leader_epoch && p.partition_epoch >= old.partition_epoch);
        assert!(p.leader == old.leader || p.leader_epoch > old.leader_epoch, "two leaders in one epoch");
        if p.leader != old.leader && p.leader != NO_LEADER {
            assert!(old.isr.contains(&p.leader) || old.elr.contains(&p.leader), "{old:?} to {p:?}");
        }
    }
}

proptest! {
    #[test]
    fn any_order_of_events_keeps_the_invariants_and_ends_with_leaders(
        events in proptest::collection::vec(event(), 1..120)
    ) {
        let (mut image, mut now_ms) = (three(), 0);
        let mut sessions = Sessions::new(TIMEOUT_MS, now_ms);
        for event in events {
            let mut records = Vec::new();
            match event {
                Event::Pass(ms) => now_ms += ms,
                Event::Heartbeat(id, phase) => _ = beat(&mut sessions, &image, id, phase, now_ms),
                Event::Register(id) => records = register_broker(&image, &registration(id)).unwrap().0,
                Event::Decide => records = sessions.next(&image, now_ms).unwrap(),
                Event::NewController => sessions = Sessions::new(TIMEOUT_MS, now_ms),
                Event::JoinAll => {
                    let next = join_all(&image);
                    check(&image, &next);
                    image = next;
                }
            }
            let next = apply(&image, &records);
            check(&image, &next);
            image = next;
        }
        // Everybody is back, and has caught up.
        for id in 1..=3 {
            beat(&mut sessions, &image, id, Phase::Serving, now_ms);
        }
        image = join_all(&with_equal_logs_compared(&settle(&mut sessions, image, now_ms)));
        for topic in image.topics() {
            let p = &topic.partitions[0];
            prop_assert_eq!((p.isr.len(), p.leader != NO_LEADER), (p.replicas.len(), true));
        }
    }
}

#[test]
fn a_controller_does_not_resign_for_brokers_whose_disks_cannot_elect_another() {
    let should_resign = |voters: VoterSets| {
        let mut sessions = Sessions::new(TIMEOUT_MS, 0);
        sessions.reached(voters, |id| (id == BrokerId(1)).then_some(10_000), 10_000);
        for id in [2, 3] {
            sessions.pinged(BrokerId(id), true, 10_000);
        }
        sessions.should_resign(20_000)
    };
    let [one, two, three] = [1, 2, 3].map(|id| Some(BrokerId(id)));
    assert!(should_resign(voters(&[1, 2, 3])));
    assert!(!should_resign(VoterSets(vec![vec![one, two, None]])), "broker 3 has a new disk");
    assert!(!should_resign(VoterSets(vec![vec![one], vec![one, two, three]])), "the old voter is needed");
}

/// Broker 1 is the only voter and stops. Broker 2 leads a partition whose ISR broker 1 was about to join.
#[test]
fn the_last_controller_leaves_no_leader_waiting_for_it() {
    let image = replicated(&cluster(&[(1, None), (2, None)]), "t", &[2, 1], 1);
    let image = in_sync(&image, &[2]);
    let partition_epoch = |image: &MetadataImage| image.topic("t").unwrap().partitions[0].partition_epoch;
    let mut sessions = Sessions::new(TIMEOUT_MS, 0);
    sessions.reached(voters(&[1]), |_| Some(0), 0);
    let behind = Heartbeat { metadata_offset: image.offset(), ..heartbeat(&image, 2, Phase::Serving) };
    sessions.heartbeat(&image, behind, 0).unwrap();
    beat(&mut sessions, &image, 1, Phase::Stopped, 0);

    let fenced = settle(&mut sessions, image.clone(), 0);
    assert!(is_fenced(&fenced, 1));
    assert!(partition_epoch(&fenced) > partition_epoch(&image), "that ends the leader's proposal");

    assert!(sessions.is_still_needed(&fenced, BrokerId(1), 0), "the leader does not know that yet");
    assert!(!sessions.is_still_needed(&fenced, BrokerId(1), OVERDUE_MS), "a silent broker is not awaited");
    beat(&mut sessions, &fenced, 2, Phase::Serving, 100);
    assert!(!sessions.is_still_needed(&fenced, BrokerId(1), 100));
}
