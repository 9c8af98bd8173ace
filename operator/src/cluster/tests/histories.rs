//! Histories that have gone wrong, with what has to come of each.

use super::properties::Event::*;
use super::properties::{Event, apply, run};
use super::world::{Denied, Help, Kind, RETENTION, Setup, World};
use crate::crd::ChronikCluster;
use crate::crd::cluster::DeletionPolicy;

const CLOUD: Setup =
    Setup { replicas: 3, is_disposable: true, is_static: false, has_wal: false, is_spread: false };

/// The world when nothing changes any more, before a person has helped. With that help, it has to become ready.
fn after(setup: Setup, events: &[Event]) -> World {
    run(setup, None, events).unwrap();
    let mut world = World::new(setup);
    events.iter().try_for_each(|event| apply(&mut world, *event)).unwrap();
    for event in [Run(30), Wait { minutes: 2 }, Run(30)] {
        apply(&mut world, event).unwrap();
    }
    world
}

fn assert_degraded(world: &World, reason: &str, words: &[&str]) {
    let degraded = world.condition("Degraded").expect("it is not Degraded");
    assert!(
        degraded.reason == reason && words.iter().all(|words| degraded.message.contains(words)),
        "{degraded:?}"
    );
}

fn has_its_first_disk(world: &World, id: usize) -> bool {
    let disk = |world: &World| world.kubernetes.volume(id, Kind::Data).and_then(|volume| volume.disk);
    disk(world) == disk(&World::new(world.kubernetes.setup))
}

#[test]
fn a_change_waits_for_a_cordoned_node_and_a_forced_restart_keeps_its_disk() {
    let world = after(CLOUD, &[Cordon(0), ChangeSettings]);
    assert_degraded(&world, "RestartBlocked", &["kubectl uncordon"]);
    assert_eq!(world.client_view().running, [true; 3]);

    let world = after(CLOUD, &[Cordon(0), AddNode { zone: 0 }, RequestRestart { id: 0, force: true }]);
    assert_degraded(
        &world,
        "Unschedulable",
        &["kubectl uncordon", "annotate pvc data-demo-main-0 chronik.io/stopped-pod-"],
    );
    assert!(has_its_first_disk(&world, 0));
}

#[test]
fn a_failed_replacement_deletes_no_claim_later() {
    let failed = [Deny(Some(Denied::ClaimDeletions)), ForceDrain(0), Run(9), Uncordon(0), Deny(None), Run(9)];
    let events = [&failed[..], &[CreateUnreplicatedTopic(0), DeleteClaimsAndPod(0, &[Kind::Wal])]].concat();
    assert!(has_its_first_disk(&after(Setup { has_wal: true, ..CLOUD }, &events), 0));
}

#[test]
fn a_replacement_is_completed_wherever_the_operator_is_killed() {
    for after_writes in 0..10 {
        let events = [
            AddNode { zone: 0 },
            ForceDrain(0),
            KillOperator { after_writes },
            Run(9),
            Uncordon(0),
            StartOperator,
        ];
        assert!(after(Setup { has_wal: true, ..CLOUD }, &events).is_settled(), "{after_writes}");
    }
}

#[test]
fn a_new_disk_waits_for_a_node_in_its_zone() {
    let spread = Setup { is_spread: true, ..CLOUD };
    // Broker 0 has the newest node, which is in zone 2.
    let lost = [AddNode { zone: 1 }, DeleteNode(0), Run(20)];
    assert_eq!(after(spread, &lost).client_view().running, [false, true, true]);
    assert!(after(spread, &[&lost[..], &[AddNode { zone: 2 }]].concat()).is_settled());
}

#[test]
fn a_zone_without_nodes_keeps_no_other_broker_from_its_volume() {
    // Brokers 0 and 3 are in zone 0, and broker 1 is alone in zone 2.
    let events = [AddNode { zone: 1 }, DeleteNode(1), Run(20), DeletePod(0)];
    let world = after(Setup { replicas: 4, is_spread: true, ..CLOUD }, &events);
    assert_eq!(world.client_view().running, [true, false, true, true]);
}

#[test]
fn a_drained_disk_stays_until_a_static_volume_is_free() {
    let setup = Setup { is_static: true, ..CLOUD };
    let world = after(setup, &[Drain(0)]);
    assert_degraded(&world, "ReplacementBlocked", &["add a node", "kubectl uncordon"]);
    assert!(has_its_first_disk(&world, 0));
    assert!(after(setup, &[Drain(0), Run(9), AddNode { zone: 0 }]).is_settled());
}

#[test]
fn a_second_loss_is_a_lost_quorum_and_an_uncordon_ends_it() {
    let both = [Drain(0), Run(9), DeleteNode(0), ForceDrain(1), Run(9)];
    assert_degraded(
        &after(CLOUD, &both),
        "ReplacementBlocked",
        &["kubectl uncordon", "kubectl chronik recover"],
    );

    // The broker without records is the first to get that node.
    let world = after(CLOUD, &[&both[..], &[Uncordon(1)]].concat());
    assert_eq!(world.client_view().running, [false, true, true]);
    assert!(has_its_first_disk(&world, 1));
}

#[test]
fn a_waiting_broker_does_not_start_on_the_node_of_a_pod_that_is_being_recreated() {
    let world = after(Setup { replicas: 5, ..CLOUD }, &[Drain(1), Run(9), DeletePod(0)]);
    assert_eq!(world.client_view().running, [true, false, true, true, true]);
}

#[test]
fn unused_volumes_do_not_tie_a_broker_to_a_node_that_refuses_it() {
    let placed = [Drain(0), Run(9), AddNode { zone: 0 }, AdvancePod(0), AdvancePod(0)];
    let forced = [Cordon(0), RequestRestart { id: 0, force: true }, Run(3), AddNode { zone: 0 }];
    assert!(after(CLOUD, &[&placed[..], &forced].concat()).is_settled());
}

#[test]
fn a_wal_claim_that_is_newer_than_an_unused_data_claim_is_unused_too() {
    let setup = Setup { replicas: 4, has_wal: true, is_spread: true, ..CLOUD };
    let events = [DeleteNode(0), Run(10), DeletePod(2), DeleteClaimsAndPod(0, &[Kind::Wal])];
    run(setup, None, &events).unwrap();
}

#[test]
fn volumes_are_not_unused_because_the_operator_has_not_seen_their_broker_run() {
    let setup = Setup { replicas: 4, has_wal: true, is_spread: true, ..CLOUD };
    let started = [DeleteNode(0), RequestRestart { id: 2, force: true }, AddNode { zone: 0 }, Run(11)];
    for last in [DeletePod(0), DeleteClaimsAndPod(0, &[Kind::Wal])] {
        run(setup, None, &[&started[..], &[SelectLabel(true), last]].concat()).unwrap();
    }
}

#[test]
fn a_leaving_voter_gets_its_node_back_if_the_quorum_needs_it() {
    let setup = Setup { replicas: 5, has_wal: true, is_spread: true, ..CLOUD };
    run(setup, None, &[Drain(0), Run(11), DeleteNode(3), Scale(3)]).unwrap();
}

#[test]
fn a_scale_down_frees_the_node_that_a_new_disk_needs() {
    assert!(after(Setup { replicas: 4, ..CLOUD }, &[Drain(0), Run(9), Scale(3)]).is_settled());
}

#[test]
fn a_claim_does_not_wait_for_a_node_that_is_gone() {
    let selected = [Drain(0), Run(9), AddNode { zone: 0 }, AdvancePod(0)];
    assert!(after(CLOUD, &[&selected[..], &[DeleteNode(0), AddNode { zone: 0 }]].concat()).is_settled());
}

#[test]
fn a_wal_volume_is_not_unused_because_its_data_claim_is_missing() {
    let setup = Setup { is_disposable: false, has_wal: true, ..CLOUD };
    run(setup, None, &[ForceDrain(0), Run(9), DeleteClaim(0, Kind::Data), Run(3)]).unwrap();
}

#[test]
fn no_broker_is_evicted_from_a_zone_that_the_new_disk_may_not_use() {
    run(Setup { replicas: 4, is_spread: true, ..CLOUD }, None, &[Scale(3), DeleteNode(2)]).unwrap();
}

#[test]
fn a_copying_broker_that_cannot_return_does_not_wait_for_an_autoscaler() {
    let events =
        [DeleteClaimsAndPod(0, &[Kind::Data]), Run(6), RequestRestart { id: 0, force: true }, Cordon(0)];
    assert_degraded(
        &after(Setup { replicas: 4, is_spread: true, ..CLOUD }, &events),
        "Unschedulable",
        &["kubectl uncordon"],
    );
}

#[test]
fn a_voter_that_has_left_with_its_disk_counts_as_lost() {
    let lose = |id| DeleteClaimsAndPod(id, &[Kind::Data]);
    let world = after(Setup { replicas: 5, ..CLOUD }, &[lose(4), lose(0), lose(1), Scale(3)]);
    assert_degraded(&world, "NodeLost", &["kubectl chronik recover"]);
}

#[test]
fn a_waiting_broker_costs_the_same_in_a_large_kubernetes() {
    let most_reads = |nodes: usize| {
        let mut world = World::new(Setup { is_static: true, ..CLOUD });
        world.add_nodes_of_others(nodes, 5);
        apply(&mut world, Drain(0)).unwrap();
        let reads: Vec<(usize, usize)> =
            (0..60).map(|_| world.run_round().map(|()| world.operator.reads).unwrap()).collect();
        assert_degraded(&world, "ReplacementBlocked", &["add a node"]);

        // It is the last of both lists.
        apply(&mut world, AddNode { zone: 0 }).unwrap();
        apply(&mut world, Run(120)).unwrap();
        assert!(world.is_settled());
        (
            reads.iter().map(|(requests, _)| *requests).max().unwrap(),
            reads.iter().map(|(_, objects)| *objects).max().unwrap(),
        )
    };
    let ((few_requests, _), (requests, objects)) = (most_reads(50), most_reads(5000));
    assert!(requests <= few_requests && objects < 1300, "{requests} requests for {objects} objects");
}

/// The scale-down leaves a zone with a node, but without a broker or a free volume. The scheduler allows only that zone.
#[test]
fn a_drained_disk_is_kept_if_an_empty_zone_rules_out_the_only_free_node() {
    let setup = Setup { replicas: 5, is_static: true, is_spread: true, ..CLOUD };
    let events =
        [DeleteNode(0), Scale(3), AddNode { zone: 2 }, Run(19), Drain(0), AddNode { zone: 0 }, Run(7)];
    assert_degraded(&after(setup, &events), "ReplacementBlocked", &["kubectl uncordon"]);
}

#[test]
fn no_disposable_disk_is_evicted_while_nobody_would_replace_it() {
    assert!(after(CLOUD, &[]).allows_eviction());
    for obstacle in [Pause(true), BreakSpec(true), SetRecordsAside(1)] {
        assert_eq!(after(CLOUD, &[obstacle, Drain(1)]).client_view().running, [true; 3], "{obstacle:?}");
    }
}

#[test]
fn a_broker_that_restarts_by_itself_gets_no_invalid_settings() {
    let world = after(CLOUD, &[BreakSettings(true), Run(3), Crash(0)]);
    assert_degraded(&world, "InvalidConfig", &["keep their current configuration"]);
    assert_eq!(world.client_view().running, [true; 3]);
}

#[test]
fn only_the_deletion_of_the_cluster_deletes_claims() {
    let deleting = SetDeletionPolicy(DeletionPolicy::Delete);
    let world = after(CLOUD, &[deleting, StatefulSetOwnsClaims, DeleteStatefulSet]);
    assert!(world.is_settled() && has_its_first_disk(&world, 0));
    assert_eq!(world.kubernetes.claims_owned_by(world.cluster.metadata.uid.as_ref().unwrap()).len(), 3);

    for obstacle in [Pause(true), BreakSpec(true)] {
        let world = after(CLOUD, &[deleting, Run(2), obstacle, SetDeletionPolicy(DeletionPolicy::Retain)]);
        assert!(world.kubernetes.claims.values().all(|claim| claim.owners.is_empty()), "{obstacle:?}");
    }
}

#[test]
fn a_paused_cluster_without_its_stateful_set_is_degraded() {
    assert_degraded(
        &after(CLOUD, &[Pause(true), DeleteStatefulSet]),
        "Paused",
        &["set spec.paused to false"],
    );
}

#[test]
fn a_reconciliation_creates_no_stateful_set_for_a_cluster_that_was_deleted_meanwhile() {
    let mut world = World::new(CLOUD);
    // The cluster is read first, and the nodes soon afterwards.
    world.operator.bug = Some(|world, answer| {
        if let Some(clusters) = answer.downcast_mut::<Vec<ChronikCluster>>() {
            clusters.retain(|_| world.operator.reads.0 == 0);
        }
    });
    [DeleteStatefulSet, Reconcile].into_iter().try_for_each(|event| apply(&mut world, event)).unwrap();
    assert!(world.kubernetes.set().is_none());

    world.operator.bug = None;
    apply(&mut world, Reconcile).unwrap();
    assert!(world.kubernetes.set().is_some());
}

fn cluster_id(world: &World) -> String {
    world.cluster.status.clone().unwrap().cluster_id.unwrap()
}

#[test]
fn a_cluster_without_disks_stays_down_until_an_empty_start_is_confirmed() {
    for setup in [CLOUD, Setup { is_disposable: false, has_wal: true, ..CLOUD }] {
        let mut world = after(setup, &[DeleteAllClaimsAndPods]);
        let old_id = cluster_id(&world);
        assert_degraded(
            &world,
            "NoDiskLeft",
            &["old volumes", "restoreFrom", &format!("start-empty={old_id}")],
        );
        assert_eq!(world.client_view().running, [false; 3]);
        assert_eq!(world.condition("Progressing"), None);

        assert_eq!(world.follow_advice(), Help::Given);
        apply(&mut world, Run(40)).unwrap();
        assert!(world.is_settled() && cluster_id(&world) != old_id);

        // The confirmation was for the first loss only.
        [DeleteAllClaimsAndPods, Run(30)].into_iter().try_for_each(|event| apply(&mut world, event)).unwrap();
        assert_degraded(&world, "NoDiskLeft", &[]);
    }
}

/// The new brokers get volumes, and then lose their nodes to the old ones.
#[test]
fn brokers_that_have_never_joined_do_not_hide_the_loss_of_all_disks() {
    let mut world = World::new(Setup { is_disposable: false, ..CLOUD });
    let events = [
        Scale(5),
        DeleteAllClaimsAndPods,
        Run(30),
        Wait { minutes: 2 },
        Run(30),
        Wait { minutes: 2 },
        Run(30),
    ];
    events.into_iter().try_for_each(|event| apply(&mut world, event)).unwrap();
    assert_degraded(&world, "NoDiskLeft", &[]);
}

#[test]
fn an_empty_start_is_completed_wherever_the_operator_is_killed() {
    let mut confirmed = after(Setup { has_wal: true, ..CLOUD }, &[DeleteAllClaimsAndPods]);
    confirmed.follow_advice();
    for after_writes in 0..12 {
        let mut world = confirmed.clone();
        let events = [KillOperator { after_writes }, Run(6), StartOperator, Run(50)];
        events.into_iter().try_for_each(|event| apply(&mut world, event)).unwrap();
        assert!(world.is_settled(), "{after_writes}: {:?}", world.condition("Degraded"));
    }
}

#[test]
fn a_cluster_on_retained_claims_keeps_their_id_and_their_retention() {
    let world = after(CLOUD, &[KeepRecords(true), Run(2), RecreateCluster, KeepRecords(false)]);
    assert!(world.is_settled() && cluster_id(&world) == cluster_id(&World::new(CLOUD)));
    assert_eq!(world.brokers.defaults[RETENTION], "-1");
    assert!(world.condition("ConfigApplied").unwrap().message.contains("log.retention.ms=-1"));
    assert_eq!(world.operator.events.iter().filter(|reason| *reason == "RetentionKept").count(), 1);
}

#[test]
fn a_scale_down_waits_for_records_that_were_set_aside() {
    let setup = Setup { replicas: 4, is_disposable: false, ..CLOUD };
    let world = after(setup, &[SetRecordsAside(3), Scale(3)]);
    assert_degraded(
        &world,
        "ScaleDownBlocked",
        &["broker 3 has records in the directory set-aside/", "discard-set-aside=1"],
    );
    assert_eq!(world.client_view().running, [true; 4]);

    let world = after(setup, &[SetRecordsAside(3), ForceDrain(3), Scale(3)]);
    assert_degraded(&world, "ScaleDownBlocked", &["pvc data-demo-main-3 chronik.io/discard-set-aside=1"]);
}

#[test]
fn no_running_pod_is_replaced_by_one_that_lacks_a_config_map() {
    let mut world = World::new(CLOUD);
    let before = world.kubernetes.clone();
    let volumes = serde_json::json!({"volumes": [{"name": "x", "configMap": {"name": "absent"}}]});
    world.pool().pod_template = serde_json::from_value(volumes).unwrap();
    apply(&mut world, Run(30)).unwrap();
    assert_degraded(&world, "PodRefused", &["could not start: it needs ConfigMap absent"]);
    assert_eq!((&world.kubernetes.pods, world.kubernetes.template), (&before.pods, before.template));
    assert!(!world.allows_eviction());
}
