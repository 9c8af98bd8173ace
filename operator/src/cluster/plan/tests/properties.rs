//! Random histories of changes and faults. [`World`] rejects harmful steps, and each history has to end as its spec says.

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner, contextualize_config};

use super::world::{BROKERS_MAX, Snapshot, World};
use super::*;

#[derive(Clone, Copy, Debug)]
enum Event {
    /// An operator that is killed does not write its status.
    Reconcile {
        is_killed: bool,
    },
    AdvancePod(usize),
    AdvanceReplicas(usize),
    Scale(usize),
    NewImage,
    AddNode,
    Crash(usize),
    LoseNode(usize),
    NodeReturns(usize),
    /// If the disruption budget allows it.
    Evict(usize),
    /// A drain that ignores the budget.
    ForceEviction(usize),
    EmptyDisk(usize),
    LeaseExpires,
    PersonTakesLease,
}

fn event() -> impl Strategy<Value = Event> {
    let broker = || 0..BROKERS_MAX;
    prop_oneof![
        60 => proptest::bool::weighted(0.2).prop_map(|is_killed| Event::Reconcile { is_killed }),
        80 => broker().prop_map(Event::AdvancePod),
        60 => broker().prop_map(Event::AdvanceReplicas),
        3 => (3..=BROKERS_MAX).prop_map(Event::Scale),
        3 => Just(Event::NewImage),
        1 => Just(Event::AddNode),
        4 => broker().prop_map(Event::Crash),
        3 => broker().prop_map(Event::LoseNode),
        2 => broker().prop_map(Event::NodeReturns),
        10 => broker().prop_map(Event::Evict),
        1 => broker().prop_map(Event::ForceEviction),
        1 => broker().prop_map(Event::EmptyDisk),
        4 => Just(Event::LeaseExpires),
        1 => Just(Event::PersonTakesLease),
    ]
}

/// A planted bug hides a fact from the planner, which has the effect of removing its check.
type Bug = fn(&mut Broker, &mut Lease);

struct History {
    world: World,
    last: Option<Operation>,
    bug: Bug,
}

impl History {
    fn apply(&mut self, event: Event) -> Result<(), String> {
        let world = &mut self.world;
        match event {
            Event::Reconcile { is_killed } => return self.reconcile(is_killed),
            Event::AdvancePod(id) => world.advance_pod(id),
            Event::AdvanceReplicas(id) => world.advance_replicas(id),
            Event::Scale(replicas) => world.replicas = replicas,
            Event::NewImage => world.version += 1,
            Event::AddNode => world.nodes += 1,
            Event::Crash(id) => world.crash(id),
            Event::LoseNode(id) => world.set_lost(id, true),
            Event::NodeReturns(id) => world.set_lost(id, false),
            Event::Evict(id) => return self.evict(id),
            Event::ForceEviction(id) => world.take_disk(id, Loss::Drained),
            Event::EmptyDisk(id) => world.take_disk(id, Loss::Emptied),
            Event::LeaseExpires => world.lease = Lease::Free,
            Event::PersonTakesLease => world.lease = Lease::Taken("person".into()),
        }
        Ok(())
    }

    /// The brokers as the planner sees them, and its decision.
    fn plan(&self) -> (Vec<Broker>, Decision) {
        let (mut brokers, mut lease) = (self.world.brokers(), self.world.lease.clone());
        brokers.iter_mut().for_each(|broker| (self.bug)(broker, &mut lease));
        let (now, last, spread) = (self.world.now, self.last.as_ref(), Some(Ok(self.world.spread())));
        let under_min_isr = self.world.under_min_isr();
        let usual = input(&brokers, &ConfigVerdict::Valid);
        let decision = decide(&Input { now, last, lease, spread, under_min_isr, ..usual });
        (brokers, decision)
    }

    fn evict(&mut self, id: usize) -> Result<(), String> {
        if !self.world.is_disposable {
            return Ok(());
        }
        let (brokers, decision) = self.plan();
        if disruptable(&brokers, &decision, Unavoidable::Proceed) { self.world.evict(id) } else { Ok(()) }
    }

    fn reconcile(&mut self, is_killed: bool) -> Result<(), String> {
        self.world.now += SignedDuration::from_mins(3);
        let (_, decision) = self.plan();
        if !is_killed {
            self.last = decision.operation().cloned();
        }
        self.world.carry_out(&decision, is_killed)
    }

    /// Runs without further faults. Returns whether everything has come to its end.
    fn settle(&mut self) -> Result<bool, String> {
        for _ in 0..150 {
            self.reconcile(false)?;
            if self.last.is_none() && self.world.is_settled() {
                return Ok(true);
            }
            for id in 0..BROKERS_MAX {
                self.world.advance_pod(id);
                self.world.advance_replicas(id);
            }
        }
        Ok(false)
    }

    fn run(&mut self, events: Vec<Event>) -> Result<(), String> {
        events.into_iter().chain([Event::LeaseExpires]).try_for_each(|event| self.apply(event))?;
        // Without enough nodes, the user takes the new brokers back.
        if !self.settle()? && self.world.lacks_nodes() {
            self.world.replicas = 3;
        }
        // The only reasons for an endless wait: records that are nowhere but on lost nodes, and drained disks that are needed.
        let needs_disks = |world: &World| {
            world.has_offline_partitions() || (world.is_disposable && world.under_min_isr() > 0)
        };
        if !self.settle()? && self.last.is_some() && needs_disks(&self.world) {
            (0..BROKERS_MAX).for_each(|id| self.world.set_lost(id, false));
        }
        if self.settle()? { Ok(()) } else { Err(format!("never ends: {:?} in {:?}", self.last, self.world)) }
    }
}

/// The different states that a random history passes through.
pub fn snapshots() -> impl Strategy<Value = Vec<Snapshot>> {
    (3..=BROKERS_MAX, proptest::collection::vec(event(), 0..300)).prop_map(|(replicas, events)| {
        let mut history = History { world: World::new(replicas), last: None, bug: |_, _| () };
        let mut snapshots = vec![history.world.snapshot()];
        for event in events {
            history.apply(event).unwrap();
            snapshots.push(history.world.snapshot());
        }
        snapshots.dedup();
        snapshots
    })
}

/// The first failure that mentions `harm`.
fn search(harm: &str, bug: Bug, is_disposable: bool, cases: u32, max_shrink_iters: u32) -> Option<String> {
    let config = Config { cases, max_shrink_iters, failure_persistence: None, ..Config::default() };
    let histories = (3..=BROKERS_MAX, proptest::collection::vec(event(), 0..300));
    let result = TestRunner::new(config).run(&histories, |(replicas, events)| {
        let mut world = World::new(replicas);
        world.is_disposable = is_disposable;
        match (History { world, last: None, bug }).run(events) {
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
    let cases = contextualize_config(Config::with_cases(chronik_rig::level::cases(1000))).cases;
    for is_disposable in [false, true] {
        assert_eq!(search(ANY_HARM, |_, _| (), is_disposable, cases, 2000), None);
    }
}

#[test]
fn planted_bugs_are_caught() {
    fn pretend_done(broker: &mut Broker) {
        broker.progress = Some(Ok(Progress { done: true, ..Progress::default() }));
    }
    let bugs: [(&str, Bug); 9] = [
        ("restarted while a pod waits for a node", |b, _| {
            if b.joining {
                b.pod.get_or_insert_with(|| pod(b.id, "new")).node = Some(String::new());
            }
        }),
        ("never ends", |b, _| b.displaced_by.clear()),
        ("below min ISR", |b, _| {
            if !b.is_decommissioning() {
                b.pre_restart = Some(Ok(safe()));
                pretend_done(b);
            }
        }),
        ("two brokers down", |b, _| {
            if b.pod.is_none() && !b.leaving && b.is_draining() {
                (b.joining, b.pod) = (true, Some(PodFacts { ready: false, ..pod(b.id, "new") }));
            }
        }),
        ("retired with replicas", |b, _| {
            if !b.retired {
                pretend_done(b);
            }
        }),
        ("a claim deleted under a live pod", |b, _| b.pod = b.pod.take().filter(|_| !b.retired)),
        ("records lost", |b, _| b.disk_loss = Some(Ok(safe()))),
        ("without the lease", |_, lease| {
            if matches!(lease, Lease::Taken(_)) {
                *lease = Lease::Ours(1);
            }
        }),
        ("never ends", |b, _| b.claims.iter_mut().for_each(|claim| claim.replaced_with.clear())),
    ];
    for (harm, bug) in bugs {
        // The search ends at the first failure, which for some bugs takes hundreds of histories.
        assert!(search(harm, bug, false, 20_000, 0).is_some(), "{harm}");
    }
}

#[test]
fn a_drained_disk_that_counts_as_lost_is_caught() {
    let bug: Bug = |b, _| b.lost.iter_mut().for_each(|lost| lost.loss = Loss::NodeLost);
    assert!(search("a drained disk given up below min ISR", bug, true, 20_000, 0).is_some());
}
