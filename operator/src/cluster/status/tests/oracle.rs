//! Compares the conditions with what clients would find, in the random histories of the seeded model. A condition must be true
//! exactly when its statement is.

use proptest::prelude::*;

use super::*;
use crate::broker::admin::{PartitionCounts, PartitionReason, SafetyCheck};
use crate::cluster::tests::{ClientView, MIN_IN_SYNC, client_views};

/// What Kubernetes adds to the view of the clients.
#[derive(Clone, Debug)]
struct Pods {
    /// Whether it still shows the pods of dead brokers as ready.
    lags: bool,
    has_unready_sidecar: [bool; 5],
}

fn pods() -> impl Strategy<Value = Pods> {
    let sidecars = prop_oneof![Just([false; 5]), Just([true; 5]), any::<[bool; 5]>()];
    (any::<bool>(), sidecars).prop_map(|(lags, has_unready_sidecar)| Pods { lags, has_unready_sidecar })
}

/// A broker without a disk leaves the StatefulSet before it leaves the cluster.
fn runs(world: &ClientView, id: usize) -> bool {
    world.running.get(id) == Some(&true)
}

fn has_quorum(world: &ClientView, without: Option<usize>) -> bool {
    world.voters.iter().filter(|id| runs(world, **id) && Some(**id) != without).count() * 2
        > world.voters.len()
}

fn takes_records(world: &ClientView, without: Option<usize>) -> bool {
    let mut partitions = world.partitions.iter();
    has_quorum(world, without)
        && partitions
            .all(|(_, in_sync)| in_sync.iter().filter(|id| Some(**id) != without).count() >= MIN_IN_SYNC)
}

/// The brokers' metadata. Without a quorum it does not change, and shows no fault.
fn metadata(world: &ClientView) -> admin::Cluster {
    let is_current = has_quorum(world, None);
    let broker = |&id: &usize| ClusterBroker {
        id: id as i32,
        fenced: is_current && !runs(world, id),
        voter: world.voters.contains(&id),
        ..ClusterBroker::default()
    };
    let count = |is_counted: fn(usize, usize) -> bool| {
        let counted =
            world.partitions.iter().filter(|(replicas, in_sync)| is_counted(replicas.len(), in_sync.len()));
        if is_current { counted.count() as i64 } else { 0 }
    };
    let partitions = PartitionCounts {
        under_replicated: count(|replicas, in_sync| in_sync < replicas),
        under_min_isr: count(|_, in_sync| in_sync < MIN_IN_SYNC),
        offline: count(|_, in_sync| in_sync == 0),
        ..PartitionCounts::default()
    };
    let brokers = world.registered.iter().map(broker).collect();
    admin::Cluster { brokers, partitions, ..admin::Cluster::default() }
}

/// What the operator observes of the world.
fn observe(world: &ClientView, pods: &Pods) -> Scenario {
    let mut scenario = healthy();
    scenario.cluster.spec.pools[0].replicas = world.running.len() as i32;
    let (ready_pod, answers) =
        (scenario.facts.pods["demo-main-0"].clone(), scenario.facts.answers[&0].clone());

    for (id, &is_running) in world.running.iter().enumerate() {
        let is_shown_ready = is_running || (pods.lags && world.registered.contains(&id));
        let pod = match (is_shown_ready, pods.has_unready_sidecar[id]) {
            (true, true) => with_unready_sidecar("2026-01-01T00:00:00Z"),
            (true, false) => ready_pod.clone(),
            (false, _) => pod(container(json!({"running": {}}))),
        };
        scenario.facts.pods.insert(format!("demo-main-{id}"), pod);

        let needing = world
            .partitions
            .iter()
            .filter(|(_, in_sync)| in_sync.contains(&id) && in_sync.len() == MIN_IN_SYNC);
        let blocking =
            needing.filter(|_| has_quorum(world, None)).map(|_| PartitionReason::default()).collect();
        let pre_restart = Some(Ok(SafetyCheck { blocking, ..SafetyCheck::default() }));
        let answers = Answers { cluster: Some(metadata(world)), pre_restart, ..answers.clone() };
        scenario.facts.answers.insert(id as i32, if is_running { answers } else { Answers::default() });
    }
    scenario
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(chronik_rig::level::cases(200)))]

    #[test]
    fn conditions_are_true_exactly_when_their_statements_are(history in client_views(), pods in pods()) {
        let mut last = None;
        for world in &history {
            let mut scenario = observe(world, &pods);
            scenario.cluster.status = last;
            let status = scenario.status();
            let is = |kind: &str| conditions::is_true(&status.conditions, kind);

            let brokers = || 0..world.running.len();
            let is_endpoint = |id: usize| world.running[id] && !pods.has_unready_sidecar[id];
            let is_available = takes_records(world, None) && brokers().any(is_endpoint);
            let is_redundant = brokers().all(|id| takes_records(world, Some(id)));
            prop_assert_eq!(is("Available"), is_available, "{:?}\n{:?}", world, status.conditions);
            prop_assert_eq!(is("Redundant"), is_redundant, "{:?}\n{:?}", world, status.conditions);
            prop_assert_eq!(is("Ready"), brokers().all(is_endpoint), "{:?}\n{:?}", world, status.conditions);

            // A dead broker alone needs no action: it may be restarting.
            let is_shown_ready = |id: usize| world.running[id] || (pods.lags && world.registered.contains(&id));
            let has_stuck_sidecar = brokers().any(|id| is_shown_ready(id) && pods.has_unready_sidecar[id]);
            let rejects_producers = has_quorum(world, None) && !takes_records(world, None);
            prop_assert_eq!(is("Degraded"), has_stuck_sidecar || rejects_producers, "{:?}\n{:?}", world, status.conditions);
            last = Some(status);
        }
    }
}
