//! Random clusters with noisy loads, partial racks, and targets that die or fill. [`Model::round`] checks the limits of each move.

use chronik_logic_data::balance::DISK_LIMIT_PERCENT;
use chronik_logic_data::layout::Conflict;
use chronik_logic_data::metadata::config::CORDONED;
use chronik_logic_data::metadata::{Impairment, PartitionImage};
use proptest::prelude::*;

use super::super::limits::Reason;
use super::super::unmet::{self, Problem, Unmet};
use super::*;

const PLACES: [&str; 6] = [
    "-- -- -- -- -- --",
    "a- a- b- b- c- c-",
    "a1 a1 a2 b3 b3 b4",
    "a- a- a- a- b- c-",
    "-- -- -- -- -- a-",
    "a1 a1 -2 -3 b4 -4",
];

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The moves of the partitions with these bits end.
    MovesEnd(u8),
    NewController,
    Lose(i32),
    Fill(i32),
    Cordon(i32),
    AssignByHand(usize),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        5 => any::<u8>().prop_map(Event::MovesEnd),
        2 => Just(Event::NewController),
        1 => (2..=6).prop_map(Event::Lose),
        1 => (2..=6).prop_map(Event::Fill),
        1 => (2..=6).prop_map(Event::Cordon),
        2 => any::<usize>().prop_map(Event::AssignByHand),
    ]
}

/// Up to three different brokers of six, a size and a rate. A few partitions are much larger or hotter than the others.
fn partition() -> impl Strategy<Value = (Vec<i32>, u64, u64)> {
    let replicas = prop::sample::subsequence(vec![1, 2, 3, 4, 5, 6], 1..=3).prop_shuffle();
    let rate = prop_oneof![12 => 0..3_u64, 4 => 5..30_u64, 1 => Just(90)];
    (replicas, prop_oneof![3 => 0..6_u64, 1 => 10..45_u64], rate)
}

fn set_cordon(model: &mut Model, id: BrokerId, value: &str) {
    model.image = with_setting(&model.image, ConfigResource::Broker(id), CORDONED, value);
    model.settle(&[]);
}

fn happen(model: &mut Model, event: Event) {
    match event {
        Event::MovesEnd(bits) => model.catch_up(|number| bits >> (number % 8) & 1 == 1),
        Event::NewController => model.balancer = Balancer::default(),
        Event::Lose(id) | Event::Fill(id) | Event::Cordon(id)
            if model.image.broker(BrokerId(id)).is_none() => {}
        Event::Lose(id) => model.lose(id),
        Event::Fill(id) => model.fill_disk(id),
        Event::Cordon(id) => set_cordon(model, BrokerId(id), "*"),
        Event::AssignByHand(number) => model.mark_manual((number % model.loads.len()) as i32, true),
    }
}

/// What the advice leaves unmet, as the planner has it before it makes sentences.
fn unmet_of(model: &Model) -> Vec<Unmet> {
    let mut draft = Draft::new(&model.image, model.balancer.scope(None));
    let goals = model.balancer.goals(&model.image, model.now_ms);
    let leftovers = goals.pursue(&mut draft);
    unmet::find(&draft, &goals, &leftovers.misplaced)
}

/// Does what the reasons ask for. False if the model cannot do that, as with adding a broker.
fn remove_reasons(model: &mut Model, Unmet { refusal, .. }: &Unmet) -> bool {
    refusal.reasons.iter().all(|reason| {
        match (reason, refusal.at, refusal.to) {
            (Reason::Manual, Some(at), _) => model.mark_manual(at as i32, false),
            (Reason::Cordoned, _, Some(to)) => set_cordon(model, to, ""),
            (Reason::TooFast, ..) => model.set("chronik.reassignment.bytes.per.second", "100000000000"),
            (Reason::Conflict(Conflict::LeaderRacks), ..) => model.set_leader_racks(""),
            (Reason::NoSpace(_), _, Some(to)) => model.enlarge_disk(to),
            (Reason::OtherMoves, ..) => {}
            _ => return false,
        }
        true
    })
}

/// The goals that are unmet by the model's own figures.
fn check_reasons_are_given(model: &Model, plan: &BalancePlan) {
    let is_named = |words: String| plan.obstacles.iter().any(|why| why.contains(&words));
    for broker in &plan.brokers {
        let impairment = model.image.broker(BrokerId(broker.id)).and_then(|broker| broker.impairment);
        if impairment == Some(Impairment::Full) {
            assert!(is_named(format!("Broker {} is impaired (disk-full)", broker.id)), "{plan:?}");
            continue;
        }
        let is_full = broker.after.disk_bytes * 100 > broker.capacity_bytes.unwrap() * DISK_LIMIT_PERCENT;
        assert_eq!(is_full, is_named(format!("The disk of broker {} stays", broker.id)), "{plan:?}");
    }

    let has_lost_replica =
        |p: &&PartitionImage| p.original().iter().any(|id| model.image.broker(*id).is_none());
    let lost = model.partitions().iter().filter(has_lost_replica).count();
    assert_eq!(lost > 0, is_named("stays on the unregistered broker".into()), "{plan:?}");
    assert_eq!(plan.moving > 0, is_named("makes no progress".into()), "{plan:?}");
    assert!(
        !plan.is_partial || plan.stalled > 0,
        "nothing moves, and no reason is given: {:?}",
        unmet_of(model)
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_moves_end_and_each_unmet_goal_has_reasons_whose_removal_helps(
        places in prop::sample::select(&PLACES[..]),
        partitions in prop::collection::vec(partition(), 1..24),
        leader_racks in prop::sample::select(&["", "", "a", "b,c"][..]),
        noise_percent in prop::sample::select(&[0, 3][..]),
        events in prop::collection::vec(event(), 0..10),
        choice in any::<prop::sample::Index>(),
    ) {
        let partitions = Vec::from_iter(partitions.iter().map(|(replicas, size, rate)| (&replicas[..], *size, *rate)));
        let mut model = Model::new(places, &partitions);
        model.noise_percent = noise_percent;
        model.set_leader_racks(leader_racks);
        for event in events {
            model.round();
            happen(&mut model, event);
        }
        model.balance();
        model.noise_percent = 0;
        model.report();
        let plan = model.balance();
        check_reasons_are_given(&model, &plan);

        let mut unmet = unmet_of(&model);
        unmet.retain(|it| !it.refusal.is_temporary());
        if !unmet.is_empty() && remove_reasons(&mut model, choice.get(&unmet)) {
            let chosen = choice.get(&unmet);
            let is_same = |it: &Unmet| it.problem == chosen.problem && (matches!(it.problem, Problem::Excess(..)) || it.refusal.at == chosen.refusal.at);
            let remains = unmet_of(&model).into_iter().find(is_same);
            // The counts also depend on the spread of the topic, which shows only when no limit is left.
            let is_stuck = remains.as_ref().is_some_and(|it| !it.refusal.is_temporary() && it.refusal.reasons != [Reason::TopicSpread]);
            // A broker that is no longer cordoned lowers the mean, and with it each broker's share.
            let has_other_mean = chosen.refusal.reasons.contains(&Reason::Cordoned);
            let is_stuck = is_stuck && !(has_other_mean && remains.as_ref().is_some_and(|it| it.refusal.reasons == [Reason::Busy]));
            prop_assert!(!is_stuck || model.round().move_count > 0, "{:?} has become {:?}", chosen, remains);
        }
    }
}
