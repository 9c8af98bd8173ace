//! The search has to find each of these bugs. It is aimed at the events that a bug needs, so that this takes seconds.

use kube::ResourceExt;
use proptest::test_runner::{Config, contextualize_config};

use super::properties::Event::*;
use super::properties::{Aim, Event, search};
use super::world::{Bug, Denied, Kind, Setup};
use super::*;
use crate::cluster::names::STOPPED_POD;
use crate::cluster::observed::facts::Facts;
use crate::crd::ChronikCluster;

fn assert_found(harm: &str, bug: Bug, setup: fn(Setup) -> Setup, has: fn(&Event) -> bool) {
    // The search ends at the first failure.
    let config = Config { cases: 20_000, max_shrink_iters: 0, ..contextualize_config(Config::default()) };
    assert!(search(harm, bug, Aim { setup, has }, config).is_some(), "{harm}");
}

fn in_planner(broker: fn(&mut Broker, &mut Lease)) -> Bug {
    Bug { broker, ..Bug::default() }
}

fn in_facts(facts: fn(&mut ChronikCluster, &mut Facts)) -> Bug {
    Bug { facts, ..Bug::default() }
}

fn without_annotation(facts: &mut Facts, name: &str) {
    for claim in facts.claims.values_mut() {
        claim.annotations_mut().remove(name);
    }
}

fn any(setup: Setup) -> Setup {
    setup
}

fn disposable(setup: Setup) -> Setup {
    Setup { is_disposable: true, is_static: false, ..setup }
}

fn pretend_done(broker: &mut Broker) {
    broker.progress = Some(Ok(Progress { done: true, ..Progress::default() }));
}

#[test]
fn a_restart_that_cannot_return() {
    let bug = in_planner(|b, _| b.no_return = None);
    assert_found("could not return", bug, any, |e| matches!(e, Run(_) | Cordon(_) | ChangeSettings));
    assert_found("could not return", bug, any, |e| matches!(e, Run(_) | SelectLabel(_)));
}

#[test]
fn a_restart_that_counts_as_a_drain() {
    let bug = in_facts(|_, facts| without_annotation(facts, STOPPED_POD));
    assert_found("taken for a drain", bug, disposable, |e| {
        matches!(e, Run(_) | Cordon(_) | RequestRestart { .. })
    });
}

#[test]
fn a_mark_that_outlives_its_cause() {
    let setup = |setup| Setup { has_wal: true, ..disposable(setup) };
    assert_found("a healthy disk given up", Bug { keeps_marks: true, ..Bug::default() }, setup, |e| {
        matches!(
            e,
            Run(9..)
                | Deny(Some(Denied::ClaimDeletions))
                | ForceDrain(0)
                | Uncordon(0)
                | DeleteClaimsAndPod(0, [Kind::Wal])
        )
    });
}

#[test]
fn a_drained_disk_without_a_successor() {
    let bug = in_planner(|b, _| b.lost.iter_mut().for_each(|lost| lost.gets_new_volumes = true));
    let setup = |setup| Setup { is_static: true, ..disposable(setup) };
    assert_found("without a successor", bug, setup, |e| matches!(e, Run(_) | Drain(_) | AddNode { .. }));
}

#[test]
fn a_replacement_and_a_scale_down_that_wait_for_each_other() {
    let bug = in_planner(|b, _| b.displaced_by.retain(|_| b.has_disk));
    assert_found("node of a leaving broker", bug, disposable, |e| matches!(e, Run(_) | Drain(_) | Scale(_)));
}

#[test]
fn a_replacement_in_another_rack() {
    let bug = in_facts(|cluster, _| {
        cluster.status.iter_mut().flat_map(|status| &mut status.brokers).for_each(|b| b.rack = None)
    });
    let setup = |setup| Setup { is_spread: true, ..disposable(setup) };
    assert_found("left its rack", bug, setup, |e| matches!(e, Run(_) | DeleteNode(_) | AddNode { .. }));
}

#[test]
fn a_replacement_that_is_left_half_done() {
    let bug = in_planner(|b, _| b.claims.iter_mut().for_each(|claim| claim.replaced_with.clear()));
    let setup = |setup| Setup { has_wal: true, ..disposable(setup) };
    assert_found("", bug, setup, |e| matches!(e, Run(_) | ForceDrain(_) | KillOperator { .. }));
}

#[test]
fn a_drained_disk_that_counts_as_lost() {
    let bug = in_planner(|b, _| {
        b.lost
            .iter_mut()
            .filter(|lost| lost.loss == Loss::Drained)
            .for_each(|lost| lost.loss = Loss::NodeLost)
    });
    let setup = |setup| Setup { replicas: 5, ..disposable(setup) };
    assert_found("given up below min ISR", bug, setup, |e| matches!(e, Run(_) | ForceDrain(_)));
}

#[test]
fn a_last_copy_that_is_not_asked_for() {
    let bug = in_planner(|b, _| b.disk_loss = Some(Ok(safe())));
    assert_found("records lost", bug, disposable, |e| {
        matches!(e, CreateUnreplicatedTopic(_) | DeleteNode(_))
    });
}

fn changes(event: &Event) -> bool {
    matches!(event, Run(_) | ChangeSettings | Scale(_) | Crash(_))
}

#[test]
fn a_restart_that_ignores_new_pods() {
    let ignores_new_pods = in_planner(|b, _| {
        if b.joining {
            b.pod.get_or_insert_with(|| pod(b.id, "new")).node = Some(String::new());
        }
    });
    assert_found("while a pod waits for a node", ignores_new_pods, any, changes);
}

#[test]
fn a_restart_that_ignores_the_partitions() {
    let ignores_partitions = in_planner(|b, _| {
        if !b.is_decommissioning() {
            b.pre_restart = Some(Ok(safe()));
            pretend_done(b);
        }
    });
    assert_found("below min ISR", ignores_partitions, any, |e| {
        matches!(e, Reconcile | ChangeSettings | FallBehind(_))
    });
}

#[test]
fn a_restart_that_ignores_the_last_one() {
    let ignores_last_restart = in_planner(|b, _| {
        if !b.is_ready() && b.is_draining() {
            (b.joining, b.wanted, b.pod) = (true, None, Some(PodFacts { ready: false, ..pod(b.id, "new") }));
        }
    });
    assert_found("two brokers down", ignores_last_restart, |setup| Setup { replicas: 5, ..setup }, changes);
}

#[test]
fn a_restart_that_ignores_the_lease() {
    let ignores_lease = in_planner(|_, lease| {
        if matches!(lease, Lease::Taken(_)) {
            *lease = Lease::Ours(1);
        }
    });
    assert_found("without the lease", ignores_lease, any, |e| {
        matches!(e, Run(_) | ChangeSettings | PersonTakesLease)
    });
}

#[test]
fn scale_downs_without_their_checks() {
    let scaling = |e: &Event| matches!(e, Run(_) | Scale(_));
    let ignores_replicas = in_planner(|b, _| {
        if !b.retired {
            pretend_done(b);
        }
    });
    assert_found("retired with replicas", ignores_replicas, any, scaling);

    let ignores_pod = in_planner(|b, _| {
        if b.retired {
            (b.pod, b.member) = (None, None);
        }
    });
    assert_found("a claim deleted under a live pod", ignores_pod, any, scaling);
}
