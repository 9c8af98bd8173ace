//! The planner against a model of a cluster.

mod faults;
mod model;
mod properties;

use std::sync::Arc;

use chronik_logic_data::balance::{Goal, LEADER_RACKS, MODE, Usage};
use chronik_logic_data::metadata::ConfigResource;
use chronik_logic_data::metadata::testing::broker_ids;
use model::{GIB, MIB, Model};

use super::*;
use crate::testing::{apply, leased, reassigned, stopped, topic, with_setting, with_topics};
use crate::{MaintenanceRequest, NewTopic, Operation, Reassign, maintain, reassign, why_replicas_do_not_fit};

const THREE: &str = "-- -- --";

#[test]
fn a_disk_above_its_limit_is_relieved_to_the_target_by_few_bytes() {
    let on_first = |sizes: [u64; 4]| {
        let others: [(&[i32], _, _); 2] = [(&[2], 1, 0), (&[3], 1, 0)];
        Model::new(THREE, &[&sizes.map(|size| (&[1][..], size, 0))[..], &others.repeat(4)].concat())
    };
    for (sizes, copied) in [([40, 20, 12, 8], 0), ([40, 30, 12, 3], 15), ([45, 35, 3, 2], 35)] {
        let mut model = on_first(sizes);
        let plan = model.round();
        let for_disk = plan.moves.iter().filter(|one| one.goal == Goal::Disk);
        assert_eq!(for_disk.map(|one| one.bytes_to_copy / GIB).sum::<u64>(), copied, "{sizes:?}");
        assert_eq!(plan.brokers[0].after.disk_bytes / GIB, sizes.iter().sum::<u64>() - copied);
        assert_eq!(plan.seconds > 0, copied > 0);
    }
}

#[test]
fn moves_in_progress_count_in_full_for_a_new_controller_too() {
    let mut model =
        Model::new(THREE, &[(&[1], 45, 0), (&[1], 45, 0), (&[2], 45, 0), (&[2], 44, 0), (&[3], 1, 0)]);
    assert_eq!(model.round().move_count, 1);
    model.report();
    model.balancer = Balancer::default();
    let plan = model.round();
    assert_eq!((plan.moving, plan.move_count), (1, 0));
    assert!(
        plan.obstacles[0].contains("broker 2 stays at 89% (89.0 GiB of 100.0 GiB)"),
        "{:?}",
        plan.obstacles
    );
    assert!(plan.obstacles[0].contains("above 70%. No other broker suits it better."));
}

#[test]
fn a_move_that_cannot_catch_up_is_named_and_frees_no_space() {
    let others = [(&[2][..], 0, 0), (&[3], 0, 0)];
    let mut model = Model::new(
        THREE,
        &[&[(&[1][..], 40, 0), (&[1], 30, 0), (&[1], 15, 0)][..], &others.repeat(3)].concat(),
    );
    model.round();
    assert_eq!(Vec::from_iter(model.moved.iter().map(|one| one.partition)), [2]);
    model.loads[2].write_rate = 120 * MIB;
    model.report();
    let plan = model.round();
    assert!(
        plan.obstacles[0].contains("cannot catch up") && plan.obstacles[0].contains("120.0 MiB/s"),
        "{plan:?}"
    );
    assert_eq!((plan.moves[0].partition, plan.moves[0].goal), (1, Goal::Disk));
}

#[test]
fn relief_continues_below_the_limit_and_a_requested_plan_includes_it() {
    let mut model = Model::new(
        THREE,
        &[&[(&[1][..], 4, 0); 21][..], &[(&[2][..], 0, 0), (&[3], 0, 0)].repeat(20)].concat(),
    );
    model.round();
    model.catch_up(|_| true);
    assert_eq!(model.disks()[0], 76);
    let (advice, requested) =
        (model.balancer.advise(&model.image, 0), requested_plan(&model.image, ManualPartitions::Excluded));
    assert_eq!(
        [advice, requested].map(|plan| plan.moves.iter().filter(|one| one.goal == Goal::Disk).count()),
        [2, 2]
    );
}

#[test]
fn leaders_even_out_traffic_without_copying() {
    let (hot, cold): (&[i32], [&[i32]; 2]) = (&[1, 2, 3], [&[2, 3, 1], &[3, 1, 2]]);
    let mut model = Model::new(THREE, &[(hot, 1, 10), (cold[0], 1, 0), (cold[1], 1, 0)].repeat(3));
    let plan = model.balance();
    assert_eq!(Vec::from_iter(plan.brokers.iter().map(|it| it.now.leader_bytes_per_second / MIB)), [10; 3]);
    assert_eq!((model.copied(), plan.obstacles), (0, Vec::new()));
}

#[test]
fn one_hot_partition_does_not_make_the_other_leaders_change() {
    let (second, third): (&[i32], &[i32]) = (&[2, 3, 1], &[3, 2, 1]);
    let mut model = Model::new(
        THREE,
        &[
            (&[1, 2, 3], 1, 60),
            (&[1, 2, 3], 1, 0),
            (second, 1, 4),
            (second, 1, 4),
            (third, 1, 1),
            (third, 1, 1),
        ],
    );
    assert_eq!(model.round().moves, []);
}

#[test]
fn advice_evens_out_counts_with_the_smallest_partitions_and_no_further_than_needed() {
    let sizes = [[0; 15], [2; 15]].concat();
    let mut model = Model::new(
        THREE,
        &Vec::from_iter((0..).zip(sizes).map(|(at, size)| ([&[1][..], &[2]][at % 2], size, 0))),
    );
    let plan = model.balance();
    assert_eq!((plan.brokers[2].now.replicas, model.copied()), (8, 0));
}

#[test]
fn writes_move_only_after_half_an_hour() {
    let mut model = Model::new(THREE, &[(&[1][..], 1, 10), (&[2], 1, 0), (&[3], 1, 0)].repeat(3));
    let rounds = (0..100).take_while(|_| model.round().move_count == 0).count();
    assert_eq!(rounds, 60);
    let plan = model.balance();
    assert_eq!(Vec::from_iter(plan.brokers.iter().map(|it| it.now.write_bytes_per_second / MIB)), [10; 3]);
}

#[test]
fn what_cannot_be_balanced_is_named() {
    let obstacles = |model: &mut Model| model.balance().obstacles.join(" ");
    let mut hot = Model::new(THREE, &[(&[1, 2, 3], 1, 50), (&[2, 3, 1], 1, 1), (&[3, 1, 2], 1, 1)]);
    assert!(obstacles(&mut hot).contains("t-0 alone has 50.0 MiB/s"));
    let mut fast = Model::new(THREE, &[(&[1], 44, 90), (&[1], 45, 90), (&[2], 1, 90), (&[3], 1, 90)]);
    assert!(obstacles(&mut fast).contains("t-1 is written at 90.0 MiB/s, too fast to be copied"));
    let mut alone = Model::new("a- b- b-", &[(&[1, 2], 45, 0), (&[1, 3], 45, 0)]);
    assert!(obstacles(&mut alone).contains("would be in fewer racks"));
    assert_eq!([hot.copied(), fast.copied(), alone.copied()], [0; 3]);
}

#[test]
fn assignments_by_hand_stay_unless_a_person_includes_them() {
    let mut model = Model::new(THREE, &[(&[1], 45, 0), (&[3], 45, 0), (&[2], 1, 0), (&[3], 1, 0)]);
    let to_first = |partition| Reassign {
        topic: "t".into(),
        partition,
        target: Some(broker_ids(&[1])),
        is_planned: false,
    };
    model.settle(&reassign(&model.image, &[to_first(0), to_first(1)], false).0);
    model.catch_up(|_| true);
    assert!(model.balance().obstacles[0].contains("was assigned by hand"));
    assert_eq!(model.disks()[0], 90);
    let copies_much = |manual| requested_plan(&model.image, manual).bytes_to_copy / GIB > 40;
    assert_eq!([ManualPartitions::Excluded, ManualPartitions::Included].map(copies_much), [false, true]);
}

#[test]
fn nothing_starts_while_a_broker_is_down_or_the_lease_is_held() {
    let model = Model::new(THREE, &[(&[1], 45, 0), (&[1], 45, 0)]);
    let (image, mut balancer) = (&model.image, Balancer::default());
    assert_eq!([0, 60_000].map(|now_ms| balancer.advise(image, now_ms).waiting_seconds), [0, 60]);
    let moves = balancer.next_moves(image, 0);
    let advising = with_setting(image, ConfigResource::BrokerDefault, MODE, "advise");
    for (later, obstacle) in [
        (stopped(image, 3), Some("Broker 3 has stopped")),
        (leased(image, "restart").unwrap().0, Some("holds the disruption lease")),
        (image.with_usage(Arc::default()), Some("Broker 1 has not reported")),
        (advising, None),
    ] {
        assert_eq!(start_moves(&later, image, &moves).unwrap().1, []);
        let found = balancer.advise(&later, 0).obstacles;
        assert!(obstacle.map_or(found.is_empty(), |words| found[0].contains(words)), "{found:?}");
    }
    assert_eq!(start_moves(image, image, &moves).unwrap().1.len(), 1);
}

#[test]
fn a_decommission_that_cannot_fit_is_refused_unless_its_broker_is_down() {
    let decommission = |image: &MetadataImage| {
        let (image, lease) = leased(image, "test").unwrap();
        let request = MaintenanceRequest {
            lease,
            broker_id: BrokerId(1),
            operation: Operation::Decommission,
            enable: true,
        };
        let image = apply(&image, &maintain(&image, &request).map_err(|e| e.message)?);
        Ok::<_, String>(apply(&image, &crate::evacuate(&image).unwrap()))
    };
    let mut fits =
        Model::new(THREE, &[(&[1], 20, 0), (&[1], 40, 0), (&[2], 60, 0), (&[3], 20, 0), (&[3], 20, 0)]);
    fits.image = decommission(&fits.image).unwrap();
    assert_eq!(fits.disks(), [60, 80, 80]);

    let full = Model::new(THREE, &[(&[1, 2], 41, 0), (&[3], 40, 0)]);
    let why = decommission(&full.image).unwrap_err();
    assert!(why.contains("t-0 has 41.0 GiB, and broker 3") && why.contains("40.0 GiB of 100.0 GiB"), "{why}");
    assert_eq!(why_replicas_do_not_fit(&stopped(&full.image, 1), BrokerId(1)), None);
    // A new controller accepts it, and moves nothing until it has the sizes.
    let unmeasured = decommission(&full.image.with_usage(Arc::new(Usage::of([])))).unwrap();
    assert_eq!(unmeasured.topic("t").unwrap().partitions, full.partitions());
}

#[test]
fn new_partitions_avoid_full_disks_and_shared_nodes_but_are_always_created() {
    let placed = |model: &Model, replication_factor| {
        let image = with_topics(&model.image, &[NewTopic { replication_factor, ..topic("new", 12) }]);
        Vec::from_iter(image.topic("new").unwrap().partitions.iter().map(|p| p.replicas.clone()))
    };
    let model = Model::new(THREE, &[(&[1], 81, 0)]);
    assert!(placed(&model, 2).iter().all(|replicas| !replicas.contains(&BrokerId(1))));
    assert!(placed(&model, 3).iter().all(|replicas| replicas.len() == 3));
    let pairs = Model::new("-1 -1 -2 -2 -3 -3", &[(&[1], 1, 0)]);
    for replicas in placed(&pairs, 3) {
        assert_eq!(BTreeSet::from_iter(replicas.iter().map(|id| (id.0 + 1) / 2)).len(), 3, "{replicas:?}");
    }
}

#[test]
fn leaders_go_to_their_racks_and_leave_them_only_while_those_are_down() {
    let mut model = Model::new("a- b- c- d-", &[(&[1, 2, 3], 1, 0), (&[1, 2, 3], 1, 0), (&[1, 4], 1, 0)]);
    model.set_leader_racks("b,c");
    let replicas = |model: &Model| Vec::from_iter(model.partitions().iter().map(|p| p.replicas.clone()));
    assert_eq!(replicas(&model), [broker_ids(&[2, 3, 1]), broker_ids(&[3, 2, 1]), broker_ids(&[1, 4])]);
    assert_eq!(model.round().moves[0].goal, Goal::Placement);
    model.balance();
    assert!(replicas(&model).iter().all(|replicas| [2, 3].contains(&replicas[0].0)));

    let configs = vec![(LEADER_RACKS.to_string(), Some(" c , b".to_string()))];
    let image = with_topics(&model.image, &[NewTopic { configs, replication_factor: 3, ..topic("new", 8) }]);
    let leaders = |image: &MetadataImage| {
        BTreeSet::from_iter(image.topic("new").unwrap().partitions.iter().map(|p| p.leader.0))
    };
    assert_eq!(leaders(&image), [2, 3].into());
    let without_racks = stopped(&stopped(&image, 2), 3);
    assert!(leaders(&without_racks).is_subset(&[1, 4].into()));
}
