//! Moves that hang, doubtful input, and the reasons that people are given.

use chronik_logic_data::balance::FileSystem;
use chronik_logic_data::tier::{Entry, Extent, Head, ObjectId, TierState};

use super::*;

const FOUR: &str = "-- -- -- --";

/// The first broker is 85% full, and two moves are on their way from there to the last one.
fn moving_to_the_fourth() -> Model {
    let others = [(&[2][..], 1, 0), (&[3], 1, 0)].repeat(10);
    let mut model = Model::new(FOUR, &[&[(&[1][..], 5, 0); 17][..], &others].concat());
    model.round();
    assert_eq!(Vec::from_iter(model.moved.iter().map(|one| one.to[0].0)), [4, 4]);
    model
}

fn sentences(plan: &BalancePlan) -> String {
    [plan.obstacles.join("\n"), plan.notes.join("\n")].join("\n")
}

#[test]
fn a_move_to_a_broker_that_is_lost_or_full_is_named_and_withdrawn() {
    for (is_lost, cause) in [
        (true, "broker 4 is not registered. The plan withdraws it."),
        (false, "the disk of broker 4 is full. The plan withdraws it."),
    ] {
        let mut model = moving_to_the_fourth();
        match is_lost {
            true => model.lose(4),
            false => model.fill_disk(4),
        }
        let plan = model.round();
        assert!(plan.stalled == 2 && plan.is_partial && plan.obstacles[0].ends_with(cause), "{plan:?}");
        assert_eq!(model.balance().moving, 0);
        assert!(model.disks()[0] <= 70, "{:?}", model.disks());
    }
}

#[test]
fn a_stalled_move_raises_the_alert_holds_no_slot_and_frees_no_space() {
    let mut model = moving_to_the_fourth();
    model.amend = |id, report| report.has_idle_copies = id.0 == 4;
    model.report();
    let plan = model.round();
    assert!(plan.obstacles[0].contains("broker 4 has copied nothing for a long time"), "{plan:?}");
    assert_eq!((plan.stalled, plan.moves.iter().filter(|one| one.goal == Goal::Disk).count()), (2, 3));
    assert_eq!(Vec::from_iter(model.moved.iter().map(|one| one.to[0].0)), [4, 4, 3, 2]);
    model.round();
    assert!(model.round().waiting_seconds > 0);

    let blocked = requested_plan(&stopped(&moving_to_the_fourth().image, 4), ManualPartitions::Excluded);
    assert!(blocked.is_blocked && blocked.stalled == 2, "{blocked:?}");
}

#[test]
fn a_move_of_a_person_is_named_but_not_withdrawn() {
    let mut model = Model::new(FOUR, &[(&[1], 1, 0)]);
    model.image = reassigned(&model.image, &[4]);
    model.lose(4);
    let plan = model.balance();
    assert!(plan.stalled == 1 && plan.obstacles[0].contains("reassignments --cancel"), "{plan:?}");
}

#[test]
fn lost_replicas_are_replaced_all_at_once_also_without_rates() {
    let mut model = Model::new(FOUR, &[(&[1, 4][..], 0, 0), (&[2, 4], 0, 0), (&[3, 4], 0, 0)].repeat(20));
    model.amend = |_, report| report.has_rates = false;
    model.lose(4);
    model.round();
    assert_eq!(model.moved.len(), 60);
}

#[test]
fn lost_replicas_wait_for_the_throttle_rather_than_lose_a_rack() {
    let mut model = Model::new("a- a- b- b-", &[(&[1, 4][..], 1, 30); 4]);
    model.lose(4);
    model.round();
    assert_eq!(Vec::from_iter(model.moved.iter().flat_map(PlannedMove::added)), broker_ids(&[3, 3]));
}

#[test]
fn a_lost_replica_that_cannot_be_copied_is_named_and_holds_up_no_other() {
    for (size, rate, reason) in [(60, 0, "would fill broker 3 above 95%"), (1, 200, "too fast to be copied")]
    {
        let mut model = Model::new(FOUR, &[(&[1, 2, 4], size, rate), (&[1, 2, 4], 1, 1), (&[3], 40, 0)]);
        model.lose(4);
        let plan = model.balance();
        assert!(
            plan.obstacles[0].starts_with("A replica of t-0 stays on the unregistered broker 4"),
            "{plan:?}"
        );
        assert!(plan.obstacles[0].contains(reason) && !sentences(&plan).contains("impaired"), "{plan:?}");
        assert!(model.partitions()[1].replicas.contains(&BrokerId(3)));
    }
}

#[test]
fn a_replacement_by_hand_is_not_withdrawn() {
    let mut model = Model::new(FOUR, &[(&[1, 4], 1, 0)]);
    model.lose(4);
    model.image = reassigned(&model.image, &[1, 3]);
    model.fill_disk(3);
    assert_eq!((model.balance().stalled, model.moved.len()), (1, 0));
}

#[test]
fn the_first_broker_with_a_rack_attracts_no_replicas() {
    let ring = [(&[1, 2][..], 1, 0), (&[2, 3], 1, 0), (&[3, 4], 1, 0), (&[4, 1], 1, 0)];
    let mut model = Model::new("-- -- -- a-", &ring.repeat(6));
    let plan = model.balance();
    assert_eq!((model.copied(), requested_plan(&model.image, ManualPartitions::Excluded).move_count), (0, 0));
    assert_eq!(
        plan.notes,
        ["No replica moves for racks, because broker.rack is missing on brokers 1, 2, 3."]
    );

    let image = with_topics(&model.image, &[NewTopic { replication_factor: 2, ..topic("new", 12) }]);
    let new = &image.topic("new").unwrap().partitions;
    assert_eq!(new.iter().filter(|p| p.replicas.contains(&BrokerId(4))).count(), 6);
}

#[test]
fn tiered_partitions_stay_while_a_broker_cannot_use_the_store() {
    let mut model = Model::new(THREE, &[(&[1], 45, 0), (&[1], 45, 0)]);
    let topic_id = model.image.topic("t").unwrap().id;
    let object = ObjectId { cluster: "c".into(), base: 0, end: 1, generation: 1, random: 0, size: 1 };
    let extent =
        Extent { base: 0, end: 1, base_position: 0, end_position: 1, max_timestamp: 0, newest_ms: 0 };
    let head =
        Head { page: Entry { extent, level: 0, object, previous: None }, last_epoch: None, is_backup: false };
    let state = TierState { head: Some(head), ..TierState::empty(topic_id, 0, 1) };
    let tiered = [0, 1].map(|partition| MetadataRecord::Tier {
        partition: TopicIdPartition { topic_id, partition },
        state: Some(Box::new(state.clone())),
    });
    model.amend = |id, report| report.lacks_store = id.0 == 2;
    model.settle(&tiered);
    let plan = model.balance();
    assert!(model.copied() == 0 && plan.obstacles[0].contains("a broker cannot use the store"), "{plan:?}");

    model.amend = |_, _| {};
    model.report();
    model.balance();
    assert_eq!(model.copied(), 45);
}

#[test]
fn leaders_settle_although_their_rates_wander() {
    let partitions = [(&[1, 2, 3][..], 1, 10), (&[2, 3, 1], 1, 10), (&[3, 1, 2], 1, 10), (&[1, 3, 2], 1, 10)];
    let mut model = Model::new(THREE, &partitions);
    model.noise_percent = 10;
    for _ in 0..300 {
        model.round();
        model.settle(&[]);
    }
    assert_eq!(model.moved, []);
}

#[test]
fn a_partition_keeps_its_new_leader_for_half_an_hour() {
    let mut model = Model::new(THREE, &[(&[1, 2][..], 1, 10), (&[1], 1, 10), (&[2], 1, 0), (&[3], 1, 10)]);
    model.round();
    assert_eq!(model.moved[0].to, broker_ids(&[2, 1]));
    model.loads.swap(1, 2);
    model.settle(&[]);
    let is_unchanged = |_: &i32| model.round().moves.iter().all(|one| one.goal != Goal::LeaderTraffic);
    assert_eq!((0..100).take_while(is_unchanged).count(), 59);
}

#[test]
fn brokers_on_one_file_system_have_its_space_only_once() {
    let mut model = Model::new(THREE, &[(&[1], 45, 0), (&[1], 45, 0)]);
    model.amend = |id, report| {
        report.file_system = (id.0 > 1).then(|| FileSystem { id: "shared".into(), segment_bytes: 0 })
    };
    model.report();
    assert!(why_replicas_do_not_fit(&model.image, BrokerId(1)).unwrap().contains("45.0 GiB of the 90.0 GiB"));

    let mut full = Model::new(THREE, &[(&[2], 45, 0), (&[3], 45, 0)]);
    full.amend = model.amend;
    full.report();
    let plan = full.balance();
    assert!(plan.obstacles[0].starts_with("The disk of brokers 2, 3 stays at 90%"), "{plan:?}");
    assert_eq!((full.copied(), plan.unmet_goals), (0, vec![Goal::Disk]));
}

#[test]
fn new_partitions_avoid_a_full_disk_although_the_others_are_above_the_target() {
    let model = Model::new(THREE, &[(&[1], 90, 0), (&[2], 72, 0), (&[3], 72, 0)]);
    let image = with_topics(&model.image, &[NewTopic { replication_factor: 1, ..topic("new", 12) }]);
    assert!(image.topic("new").unwrap().partitions.iter().all(|p| p.replicas != broker_ids(&[1])));
}

#[test]
fn a_plan_that_the_throttle_cuts_short_is_partial() {
    let mut model = Model::new(THREE, &[(&[1, 2][..], 1, 30); 12]);
    model.set("chronik.balance.traffic.min.bytes.per.second", "1000000000");
    let plan = requested_plan(&model.image, ManualPartitions::Excluded);
    assert_eq!((plan.bytes_to_copy / GIB, plan.is_partial), (2, true));
    model.set("chronik.reassignment.bytes.per.second", "1000000000");
    let plan = requested_plan(&model.image, ManualPartitions::Excluded);
    assert_eq!((plan.bytes_to_copy / GIB, plan.is_partial), (8, false));
}

#[test]
fn misplaced_replicas_are_named_with_their_reasons() {
    let mut model = Model::new(
        "a1 a1 b2",
        &[(&[1, 2], 1, 0), (&[2, 1], 1, 0), (&[1, 2], 1, 0), (&[1], 1, 0), (&[3], 72, 0)],
    );
    model.mark_manual(2, true);
    model.set_leader_racks("b");
    let plan = model.balance();
    let no_space = "would fill broker 3 above 70%.";
    let expected = [
        format!(
            "Replicas of t-2 stay on the same node: t-2 was assigned by hand, and t-2 (1.0 GiB) {no_space}"
        ),
        format!("Replicas of t-0, t-1 stay on the same node: t-0 (1.0 GiB) {no_space}"),
        format!("No replica of t-3 is in chronik.leader.racks: t-3 (1.0 GiB) {no_space}"),
    ];
    assert!(expected.iter().all(|it| sentences(&plan).contains(it)), "{}", sentences(&plan));
    assert_eq!(plan.unmet_goals, [Goal::Placement]);
}

#[test]
fn leader_racks_that_keep_a_disk_full_are_named() {
    let mut model = Model::new("a- b- c-", &[(&[1], 45, 0), (&[1], 45, 0)]);
    model.set_leader_racks("a");
    let plan = model.balance();
    assert!(plan.obstacles[0].contains("broker 2 is outside the chronik.leader.racks of t-1"), "{plan:?}");
}

#[test]
fn a_healthy_new_cluster_has_no_obstacle() {
    let mut model = Model::new(THREE, &[(&[1, 2, 3], 1, 0)]);
    model.amend = |_, report| report.has_rates = false;
    model.report();
    let plan = model.round();
    assert!(
        plan.obstacles.is_empty() && plan.notes[0].starts_with("Traffic is not balanced yet"),
        "{plan:?}"
    );
}

#[test]
fn cancelling_a_move_restores_the_mark_of_its_partition() {
    for is_planned in [false, true] {
        let mut model = Model::new(THREE, &[(&[1], 1, 0)]);
        model.mark_manual(0, is_planned);
        for (target, is_manual) in [(Some(2), !is_planned), (Some(3), !is_planned), (None, is_planned)] {
            let request = Reassign {
                topic: "t".into(),
                partition: 0,
                target: target.map(|id| broker_ids(&[id])),
                is_planned,
            };
            model.settle(&reassign(&model.image, &[request], false).0);
            assert_eq!(model.partitions()[0].is_manual, is_manual);
        }
    }
}
