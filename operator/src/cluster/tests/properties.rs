//! Random histories of changes and faults. [`World`] rejects harmful steps. Once the events stop, the cluster has to become ready,
//! or to name what a person must do.

use std::collections::BTreeSet;

use k8s_openapi::jiff::SignedDuration;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner, contextualize_config};

use super::world::{BROKERS_MAX, Bug, ClientView, Denied, Harm, Help, Kind, RETENTION, Setup, World, ZONES};
use crate::cluster::plan::Lease;
use crate::crd::cluster::DeletionPolicy;

/// Nodes are named by their broker.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// Everybody takes so many steps.
    Run(usize),
    Reconcile,
    AdvancePod(usize),
    Wait {
        minutes: i64,
    },

    Scale(usize),
    ChangeSettings,
    /// Adds a setting with which no broker starts, or removes it.
    BreakSettings(bool),
    /// Makes the spec one that the operator refuses, or corrects it.
    BreakSpec(bool),
    /// Adds unlimited retention to the spec, or removes it.
    KeepRecords(bool),
    Pause(bool),
    SetDeletionPolicy(DeletionPolicy),
    ChangeSize,
    SelectLabel(bool),
    RequestRestart {
        id: usize,
        force: bool,
    },

    Cordon(usize),
    Uncordon(usize),
    /// A cordon, and an eviction if the disruption budget allows it.
    Drain(usize),
    /// A drain that ignores the budget.
    ForceDrain(usize),
    AddNode {
        zone: usize,
    },
    DeleteNode(usize),
    NodesReturn,
    EmptyDisk(usize),

    Crash(usize),
    FallBehind(usize),
    DeletePod(usize),
    DeleteClaim(usize, Kind),
    DeleteClaimsAndPod(usize, &'static [Kind]),
    DeleteAllClaimsAndPods,
    DeleteStatefulSet,
    /// As it did with an older operator.
    StatefulSetOwnsClaims,
    RecreateCluster,
    CreateUnreplicatedTopic(usize),
    SetRecordsAside(usize),
    Deny(Option<Denied>),
    KillOperator {
        after_writes: usize,
    },
    StartOperator,
    LeaseExpires,
    PersonTakesLease,
}

/// Two events for the same broker are more telling than two for different ones.
fn broker() -> impl Strategy<Value = usize> {
    prop_oneof![Just(0), 0..BROKERS_MAX]
}

/// The events that change which brokers run.
fn basic_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        40 => (1..12usize).prop_map(Event::Run),
        6 => Just(Event::Reconcile),
        8 => broker().prop_map(Event::AdvancePod),
        3 => Just(Event::Wait { minutes: 11 }),
        5 => (3..=BROKERS_MAX).prop_map(Event::Scale),
        5 => Just(Event::ChangeSettings),
        5 => broker().prop_map(Event::Drain),
        2 => broker().prop_map(Event::ForceDrain),
        6 => (0..ZONES).prop_map(|zone| Event::AddNode { zone }),
        4 => broker().prop_map(Event::DeleteNode),
        1 => Just(Event::NodesReturn),
        3 => broker().prop_map(Event::Crash),
    ]
}

fn event() -> impl Strategy<Value = Event> {
    let denied = [Denied::ClaimDeletions, Denied::WalDeletions, Denied::PodDeletions, Denied::PodCreations];
    let kinds: [&'static [Kind]; 3] = [&[Kind::Data, Kind::Wal], &[Kind::Data], &[Kind::Wal]];
    prop_oneof![
        88 => basic_event(),
        3 => broker().prop_map(Event::FallBehind),
        2 => any::<bool>().prop_map(Event::BreakSettings),
        2 => any::<bool>().prop_map(Event::BreakSpec),
        2 => any::<bool>().prop_map(Event::KeepRecords),
        2 => any::<bool>().prop_map(Event::Pause),
        2 => prop_oneof![Just(DeletionPolicy::Retain), Just(DeletionPolicy::Delete)].prop_map(Event::SetDeletionPolicy),
        1 => Just(Event::DeleteAllClaimsAndPods),
        1 => Just(Event::DeleteStatefulSet),
        1 => Just(Event::StatefulSetOwnsClaims),
        1 => Just(Event::RecreateCluster),
        2 => (0..BROKERS_MAX).prop_map(Event::SetRecordsAside),
        1 => Just(Event::ChangeSize),
        2 => any::<bool>().prop_map(Event::SelectLabel),
        2 => (broker(), any::<bool>()).prop_map(|(id, force)| Event::RequestRestart { id, force }),
        3 => broker().prop_map(Event::Cordon),
        4 => broker().prop_map(Event::Uncordon),
        1 => broker().prop_map(Event::EmptyDisk),
        2 => broker().prop_map(Event::DeletePod),
        1 => broker().prop_map(|id| Event::DeleteClaim(id, Kind::Data)),
        2 => (broker(), proptest::sample::select(kinds.to_vec())).prop_map(|(id, kinds)| Event::DeleteClaimsAndPod(id, kinds)),
        1 => broker().prop_map(Event::CreateUnreplicatedTopic),
        3 => proptest::option::weighted(0.7, proptest::sample::select(denied.to_vec())).prop_map(Event::Deny),
        4 => (0..8usize).prop_map(|after_writes| Event::KillOperator { after_writes }),
        6 => Just(Event::StartOperator),
        1 => Just(Event::LeaseExpires),
        1 => Just(Event::PersonTakesLease),
    ]
}

fn setup() -> impl Strategy<Value = Setup> {
    (3..=BROKERS_MAX, any::<[bool; 4]>()).prop_map(
        |(replicas, [is_disposable, is_static, has_wal, is_spread])| Setup {
            replicas,
            is_disposable,
            is_static,
            has_wal,
            is_spread,
        },
    )
}

pub fn apply(world: &mut World, event: Event) -> Result<(), Harm> {
    match event {
        Event::Run(rounds) => return world.run(rounds),
        Event::Reconcile => return world.reconcile(),
        Event::AdvancePod(id) => world.advance_pod(id),
        Event::Wait { minutes } => world.now += SignedDuration::from_mins(minutes),
        Event::Scale(replicas) => world.pool().replicas = replicas as i32,
        Event::ChangeSettings => world.change_settings(),
        Event::BreakSettings(is_broken) => world.break_settings(is_broken),
        Event::BreakSpec(is_broken) => world.break_spec(is_broken),
        Event::KeepRecords(keeps) => world.set_config(RETENTION, keeps.then(|| "-1".to_string())),
        Event::Pause(is_paused) => world.cluster.spec.paused = is_paused,
        Event::SetDeletionPolicy(policy) => world.cluster.spec.deletion_policy = policy,
        Event::ChangeSize => world.set_size(2),
        Event::SelectLabel(selects) => world.select_label(selects),
        Event::RequestRestart { id, force } => world.request_restart(id, force),
        Event::Cordon(id) => world.set_cordoned(id, true),
        Event::Uncordon(id) => world.set_cordoned(id, false),
        Event::Drain(id) => world.drain(id)?,
        Event::ForceDrain(id) => {
            world.set_cordoned(id, true);
            world.delete_pod(id);
        }
        Event::AddNode { zone } => world.kubernetes.add_node(zone),
        Event::DeleteNode(id) => world.delete_node(id),
        Event::NodesReturn => _ = world.return_nodes(),
        Event::EmptyDisk(id) => world.empty_disk(id),
        Event::Crash(id) => world.crash(id),
        Event::FallBehind(id) => world.brokers.fall_behind(id),
        Event::DeletePod(id) => world.delete_pod(id),
        Event::DeleteClaim(id, kind) => world.kubernetes.delete_claim(id, kind),
        Event::DeleteClaimsAndPod(id, kinds) => world.delete_claims_and_pod(id, kinds),
        Event::DeleteAllClaimsAndPods => {
            (0..BROKERS_MAX).for_each(|id| world.delete_claims_and_pod(id, &[Kind::Data, Kind::Wal]));
        }
        Event::DeleteStatefulSet => world.delete_set(false),
        Event::StatefulSetOwnsClaims => world.let_set_own_claims()?,
        Event::RecreateCluster => world.recreate_cluster()?,
        Event::SetRecordsAside(id) => world.set_records_aside(id)?,
        Event::CreateUnreplicatedTopic(id) => world.brokers.create_unreplicated_topic(id),
        Event::Deny(denied) => world.kubernetes.denied = denied,
        Event::KillOperator { after_writes } => world.operator.writes_left = Some(after_writes),
        Event::StartOperator => world.operator.writes_left = None,
        Event::LeaseExpires => world.lease = Lease::Free,
        Event::PersonTakesLease => world.lease = Lease::Taken("person".into()),
    }
    world.verdict()
}

/// Runs without further events, and lets all deadlines pass. Returns the reasons for which the cluster was `Degraded` before those.
fn wait(world: &mut World) -> Result<BTreeSet<String>, Harm> {
    let reasons = world.run_until_still()?;
    for minutes in [2, 11, 61] {
        if !world.is_settled() {
            world.now += SignedDuration::from_mins(minutes);
            world.run_until_still()?;
        }
    }
    Ok(reasons)
}

/// After the last event, nobody but a person who follows the status helps.
fn finish(world: &mut World) -> Result<(), Harm> {
    (world.operator.writes_left, world.lease, world.cluster.spec.paused) = (None, Lease::Free, false);
    // The first reconciliations still show what the events have done.
    let was_disturbed = world.is_shrinking() || world.kubernetes.denied.is_some();
    (0..2).try_for_each(|_| world.run_round())?;
    let first = world.condition("Degraded").map(|degraded| degraded.reason.clone());

    let mut alarms = wait(world)?;
    if world.is_settled() {
        // The others describe the present, or come from the passing of time.
        let is_expected = |reason: &String| {
            ["ProducersRejected", "VolumeCannotGrow", "VolumeDeleted", "Stalled"].contains(&&**reason)
        };
        alarms.retain(|reason| !was_disturbed && Some(reason) != first.as_ref() && !is_expected(reason));
        return if alarms.is_empty() { Ok(()) } else { Err(format!("Degraded without need: {alarms:?}")) };
    }

    for _ in 0..20 {
        if world.waits_for_leaving_broker() {
            return Err("waits for the node of a leaving broker".to_string());
        }
        if world.has_half_replaced_disk() {
            return Err("a replacement left half done".to_string());
        }
        if world.is_held_by_racks() {
            return Err("a broker is kept from its volume".to_string());
        }
        match world.follow_advice() {
            Help::Given => _ = wait(world)?,
            Help::Disaster => return Ok(()),
            Help::NoRemedy => break,
        }
        if world.is_settled() {
            return Ok(());
        }
    }
    let mut conditions = world.cluster.status.iter().flat_map(|status| &status.conditions);
    let ready = conditions.find(|condition| condition.type_ == "Ready");
    Err(format!("names no remedy: {:?}", world.condition("Degraded").or(ready).map(|shown| &shown.message)))
}

pub fn run(setup: Setup, bug: Option<Bug>, events: &[Event]) -> Result<World, Harm> {
    let mut world = World::new(setup);
    world.operator.bug = bug;
    events.iter().try_for_each(|event| apply(&mut world, *event))?;
    finish(&mut world)?;
    Ok(world)
}

/// The different states that a random history passes through.
pub fn client_views() -> impl Strategy<Value = Vec<ClientView>> {
    (setup(), proptest::collection::vec(basic_event(), 0..30)).prop_map(|(setup, events)| {
        let mut world = World::new(setup);
        let mut views = vec![world.client_view()];
        for &event in &events {
            let (event, times) =
                if let Event::Run(rounds) = event { (Event::Run(1), rounds) } else { (event, 1) };
            for _ in 0..times {
                apply(&mut world, event).unwrap_or_else(|harm| panic!("{harm}: {setup:?}, {events:?}"));
                views.push(world.client_view());
            }
        }
        views.dedup();
        views
    })
}

/// Which histories a search tries.
#[derive(Clone, Copy)]
pub struct Aim {
    pub setup: fn(Setup) -> Setup,
    /// The events with which each history begins.
    pub first: &'static [Event],
    pub has: fn(&Event) -> bool,
}

impl Aim {
    pub const ANYTHING: Aim = Aim { setup: |setup| setup, first: &[], has: |_| true };
}

/// The first failure that mentions `harm`.
pub fn search(harm: &str, bug: Option<Bug>, aim: Aim, config: Config) -> Option<String> {
    let histories =
        (setup().prop_map(aim.setup), proptest::collection::vec(event().prop_filter("aim", aim.has), 0..30));
    let result = TestRunner::new(Config { failure_persistence: None, max_local_rejects: u32::MAX, ..config })
        .run(&histories, |(setup, events)| {
            match run(setup, bug, &[aim.first, &events].concat()) {
                // A planted bug may do other harm first.
                Err(failure) if failure.contains(harm) => Err(TestCaseError::fail(failure)),
                _ => Ok(()),
            }
        });
    result.err().map(|failure| failure.to_string().split_whitespace().collect::<Vec<_>>().join(" "))
}

#[test]
fn no_step_does_harm_and_every_operation_ends() {
    const ANY_HARM: &str = "";
    // Unlike the macro `proptest!`, a `TestRunner` does not read `PROPTEST_CASES`.
    let config = contextualize_config(Config {
        max_shrink_iters: 2000,
        ..Config::with_cases(chronik_rig::level::cases(1000))
    });
    assert_eq!(search(ANY_HARM, None, Aim::ANYTHING, config), None);
}
