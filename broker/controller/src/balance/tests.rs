//! The planner against a model of a cluster, in which the partitions have fixed sizes and rates.

use std::sync::Arc;

use chronik_core::balance::{Goal, LEADER_RACKS, LoadReport, MODE, PartitionLoad, Usage};
use chronik_core::feature_level::BALANCE_LEVEL;
use chronik_core::metadata::testing::broker_ids;
use chronik_core::metadata::{ConfigResource, LogDir, PartitionImage};
use chronik_protocol::ids::LeaderEpoch;
use proptest::prelude::*;

use super::*;
use crate::replicas::partition_changes;
use crate::testing::{
    apply, cluster, founded_at, ids, leased, reassigned, registered, registration, replicated, settled,
    stopped, topic, with_setting, with_topics,
};
use crate::topics::NewPartition;
use crate::{
    MaintenanceRequest, NewTopic, Operation, Reassign, Registration, maintain, reassign,
    why_replicas_do_not_fit,
};

const GIB: u64 = 1 << 30;
const MIB: u64 = 1 << 20;
const INTERVAL_MS: i64 = 30_000;

/// Brokers with disks of 100 GiB, and the topic `t`.
struct Model {
    image: MetadataImage,
    loads: Vec<PartitionLoad>,
    balancer: Balancer,
    now_ms: i64,
    moved: Vec<PlannedMove>,
}

/// Brokers from 1 on, each as its rack and its node, like `a1`. A dash is none.
fn brokers(places: &str) -> MetadataImage {
    let named = |name: &str| (name != "-").then(|| name.to_string());
    (1..).zip(places.split(' ')).fold(cluster(&[(1, None)]), |image, (id, place)| {
        let (rack, node) = place.split_at(1);
        let log_dir = Some(LogDir { path: "/data".into(), cordoned: false, node: named(node) });
        let image = if id == 1 { stopped(&image, 1) } else { image };
        registered(&image, &Registration { rack: named(rack), log_dir, ..registration(id) })
    })
}

impl Model {
    /// Each partition has its replicas, its size in GiB, and its writes in MiB/s.
    fn new(places: &str, partitions: &[(&[i32], u64, u64)]) -> Model {
        let (image, topic_id) = (brokers(places), ids(1)());
        let created = (0..).zip(partitions).map(|(number, p)| {
            NewPartition::new(&image, broker_ids(p.0)).unwrap().record_in(LeaderEpoch(0), topic_id, number)
        });
        let records = [MetadataRecord::Topic { name: "t".into(), topic_id }].into_iter().chain(created);
        let image = apply(&image, &Vec::from_iter(records));
        let load =
            |p: &(_, u64, u64)| PartitionLoad { bytes: p.1 * GIB, write_rate: p.2 * MIB, read_rate: 0 };
        let loads = partitions.iter().map(load).collect();
        let image = with_setting(&image, ConfigResource::BrokerDefault, MODE, "auto");
        let mut model = Model { image, loads, balancer: Balancer::default(), now_ms: 0, moved: Vec::new() };
        model.report();
        model
    }

    fn partitions(&self) -> &[PartitionImage] {
        &self.image.topic("t").unwrap().partitions
    }

    fn report(&mut self) {
        let report = |id: &BrokerId| {
            let here = (0..).zip(self.partitions()).zip(&self.loads).filter(|((_, p), _)| p.isr.contains(id));
            let seen = here.map(|((number, p), load)| {
                (
                    number,
                    PartitionLoad { write_rate: if p.leader == *id { load.write_rate } else { 0 }, ..*load },
                )
            });
            let topics = vec![(self.image.topic("t").unwrap().id, seen.collect())];
            (*id, LoadReport { capacity_bytes: Some(100 * GIB), has_rates: true, topics })
        };
        self.image = self.image.with_usage(Arc::new(Usage::of(self.image.brokers().keys().map(report))));
    }

    /// GiB on a broker, with the replicas that are being added or removed.
    fn used(&self, id: BrokerId) -> u64 {
        let here = self.partitions().iter().zip(&self.loads).filter(|(p, _)| p.replicas.contains(&id));
        here.map(|(_, load)| load.bytes / GIB).sum()
    }

    fn disks(&self) -> Vec<u64> {
        self.image.brokers().keys().map(|id| self.used(*id)).collect()
    }

    /// How many nodes and racks each partition is on.
    fn spans(&self) -> Vec<(usize, usize)> {
        let span = |p: &PartitionImage| {
            let brokers = || p.target().iter().map(|id| self.image.broker(*id).unwrap());
            let nodes = brokers().map(|it| it.node().ok_or(it.broker_id));
            (BTreeSet::from_iter(nodes).len(), BTreeSet::from_iter(brokers().map(|it| &it.rack)).len())
        };
        self.partitions().iter().map(span).collect()
    }

    /// One round of the controller, with the checks that hold for all moves.
    fn round(&mut self) -> BalancePlan {
        self.now_ms += INTERVAL_MS;
        let (advice, spans) = (self.balancer.advise(&self.image, self.now_ms), self.spans());
        let moves = self.balancer.next_moves(&self.image, self.now_ms);
        let (records, started) = start_moves(&self.image, &self.image, &moves).unwrap();
        self.balancer.started(&self.image, &started, self.now_ms);
        self.image = apply(&self.image, &records);
        for one in &started {
            assert!(one.to.iter().all(|id| one.from.contains(id) || self.used(*id) <= 70), "{one:?}");
        }
        for id in self.image.brokers().keys() {
            let moving =
                self.partitions().iter().filter(|p| p.adding().chain(p.removing()).any(|it| it == *id));
            assert!(moving.count() <= 2);
        }
        assert!(self.spans().iter().zip(spans).all(|(after, before)| *after >= before));
        self.moved.extend(started);
        advice
    }

    /// Lets the new replicas of the partitions for which `is_done` holds catch up.
    fn catch_up(&mut self, is_done: impl Fn(i32) -> bool) {
        let topic = self.image.topic("t").unwrap().clone();
        let moving = all_partitions(&self.image).filter(|(_, n, p)| p.reassignment.is_some() && is_done(*n));
        let in_sync = |p: &PartitionImage| PartitionImage { isr: p.replicas.clone(), ..p.clone() };
        let moving = moving.filter(|(of, ..)| of.id == topic.id);
        let records = partition_changes(moving, usize::MAX, |(_, _, p)| Some((in_sync(p), false))).unwrap();
        self.settle(&records);
    }

    fn settle(&mut self, records: &[MetadataRecord]) {
        self.image = settled(&apply(&self.image, records).with_usage(Arc::default()));
        self.report();
    }

    /// Runs rounds until nothing has been advised for longer than any wait. Returns the last advice.
    fn balance(&mut self) -> BalancePlan {
        for _ in 0..200 {
            if self.round().move_count == 0 {
                self.now_ms += REST_INTERVALS * INTERVAL_MS;
                let advice = self.round();
                if advice.move_count == 0 && advice.moving == 0 {
                    return advice;
                }
            }
            self.catch_up(|_| true);
        }
        panic!("the moves do not end: {:#?}", &self.moved[self.moved.len().saturating_sub(6)..]);
    }

    fn copied(&self) -> u64 {
        self.moved.iter().map(|one| one.bytes_to_copy / GIB).sum()
    }

    fn set_leader_racks(&mut self, racks: &str) {
        self.image = with_setting(&self.image, ConfigResource::Topic("t".into()), LEADER_RACKS, racks);
        self.settle(&[]);
    }
}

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
    assert!(plan.obstacles[0].contains("would fill any other broker above 70%"));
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
    let (advice, requested) = (model.balancer.advise(&model.image, 0), requested_plan(&model.image, false));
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
    assert!(obstacles(&mut alone).contains("on different nodes and racks"));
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
    assert_eq!(
        [false, true].map(|includes| requested_plan(&model.image, includes).bytes_to_copy / GIB > 40),
        [false, true]
    );
}

/// An older broker could not read the mark.
#[test]
fn assignments_by_hand_are_marked_only_from_the_level_of_balancing_on() {
    for (level, is_marked) in [(BALANCE_LEVEL - 1, false), (BALANCE_LEVEL, true)] {
        let created = replicated(&founded_at(level, &[(1, None), (2, None)]), "t", &[1], 1);
        let moved = reassigned(&created, &[2]);
        assert_eq!(
            [&created, &moved].map(|image| crate::testing::partition(image).is_manual),
            [is_marked; 2]
        );
    }
}

#[test]
fn nothing_starts_while_a_broker_is_down_or_the_lease_is_held() {
    let model = Model::new(THREE, &[(&[1], 45, 0), (&[1], 45, 0)]);
    let (image, mut balancer) = (&model.image, Balancer::default());
    assert_eq!([0, 60_000].map(|now_ms| balancer.advise(image, now_ms).waiting_seconds), [0, 60]);
    let moves = balancer.next_moves(image, 0);
    let advising = with_setting(image, ConfigResource::BrokerDefault, MODE, "advise");
    for (later, obstacle) in [
        (stopped(image, 3), Some("Broker 3 is not running")),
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
        Ok::<_, String>(apply(&image, &crate::Sessions::new(6_000, 0).next(&image, 0).unwrap()))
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

/// Up to three different brokers of six, a size and a rate. A few partitions are much larger or hotter than the others.
fn partition() -> impl Strategy<Value = (Vec<i32>, u64, u64)> {
    let replicas = prop::sample::subsequence(vec![1, 2, 3, 4, 5, 6], 1..=3).prop_shuffle();
    (replicas, prop_oneof![3 => 0..6_u64, 1 => 10..45_u64], prop_oneof![3 => 0..3_u64, 1 => 5..30_u64])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    /// [`Model::round`] checks the limits.
    #[test]
    fn under_a_steady_load_the_moves_end_within_their_limits(
        places in prop::sample::select(&["-- -- -- -- -- --", "a- a- b- b- c- c-", "a1 a1 a2 b3 b3 b4", "a- a- a- a- b- c-"][..]),
        partitions in prop::collection::vec(partition(), 1..24),
        leader_racks in prop::sample::select(&["", "", "a", "b,c"][..]),
        events in prop::collection::vec((any::<u8>(), any::<bool>()), 0..8),
    ) {
        let partitions = Vec::from_iter(partitions.iter().map(|(replicas, size, rate)| (&replicas[..], *size, *rate)));
        let mut model = Model::new(places, &partitions);
        model.set_leader_racks(leader_racks);
        for (done, is_new_controller) in events {
            model.round();
            model.catch_up(|number| done >> (number % 8) & 1 == 1);
            if is_new_controller {
                model.balancer = Balancer::default();
            }
        }
        let plan = model.balance();
        for (id, used) in (1..).zip(model.disks()) {
            let is_named = plan.obstacles.iter().any(|why| why.starts_with(&format!("The disk of broker {id} ")));
            prop_assert_eq!(used > 80, is_named, "{:?}", plan);
        }
    }
}
