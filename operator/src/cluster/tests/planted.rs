//! The search has to find each of these bugs, by the message of its own rule. It is aimed at the events that a bug needs, so that
//! this takes seconds.

use std::any::Any;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use proptest::test_runner::{Config, contextualize_config};

use super::properties::Event::*;
use super::properties::{Aim, Event, search};
use super::world::{
    Bug, ClaimPatch, Denied, DiskLoss, Kind, Phase, PreRestart, Responds, Setup, World, broker_of, pod_status,
};
use crate::broker::admin::{Cluster, ConfigCheck, PostRestart, Progress, SafetyCheck};
use crate::cluster::names::{DEFAULT_RESOURCES, REPLACED_WITH, RETIRED, STOPPED_POD};
use crate::cluster::plan::Lease;
use crate::crd::ChronikCluster;

fn assert_found(harm: &str, bug: Bug, setup: fn(Setup) -> Setup, has: fn(&Event) -> bool) {
    assert_found_by(harm, bug, Aim { setup, first: &[], has });
}

fn assert_found_by(harm: &str, bug: Bug, aim: Aim) {
    assert!(!harm.is_empty(), "any failure would do");
    // The search ends at the first failure.
    let config = Config { cases: 1_000, max_shrink_iters: 0, ..contextualize_config(Config::default()) };
    assert!(search(harm, Some(bug), aim, config).is_some(), "{harm}");
}

/// Changes an answer, or each object of a list, if it has this type.
fn falsify<T: 'static>(answer: &mut dyn Any, change: impl Fn(&mut T)) {
    if let Some(all) = answer.downcast_mut::<Vec<T>>() {
        all.iter_mut().for_each(change);
    } else if let Some(one) = answer.downcast_mut() {
        change(one);
    }
}

fn hide_annotation(answer: &mut dyn Any, name: &str) {
    falsify(answer, |claim: &mut PersistentVolumeClaim| _ = claim.annotations_mut().remove(name));
}

fn safe() -> SafetyCheck {
    SafetyCheck { safe: true, ..SafetyCheck::default() }
}

fn any(setup: Setup) -> Setup {
    setup
}

fn disposable(setup: Setup) -> Setup {
    Setup { is_disposable: true, is_static: false, ..setup }
}

#[test]
fn a_restart_that_cannot_return() {
    let bug: Bug = |_, answer| {
        falsify(answer, |node: &mut Node| {
            node.spec = None;
            node.labels_mut().insert("new".into(), "true".into());
        });
    };
    assert_found("could not return", bug, any, |e| matches!(e, Run(_) | Cordon(_) | ChangeSettings));
    assert_found("could not return", bug, any, |e| matches!(e, Run(_) | SelectLabel(_)));
}

#[test]
fn a_restart_that_counts_as_a_drain() {
    let bug: Bug = |_, answer| hide_annotation(answer, STOPPED_POD);
    assert_found("taken for a drain", bug, disposable, |e| {
        matches!(e, Run(_) | Cordon(0) | RequestRestart { id: 0, force: true })
    });
}

#[test]
fn a_mark_that_outlives_its_cause() {
    let bug: Bug = |_, answer| {
        falsify(answer, |ClaimPatch(patch)| {
            if let Some(annotations) = patch["metadata"]["annotations"].as_object_mut() {
                annotations.retain(|name, value| name != REPLACED_WITH || !value.is_null());
            }
        });
    };
    let setup = |setup| Setup { replicas: 3, has_wal: true, ..disposable(setup) };
    let first = &[Deny(Some(Denied::ClaimDeletions)), ForceDrain(0), Run(11)];
    let has = |e: &Event| matches!(e, Run(11..) | Uncordon(0) | DeleteClaimsAndPod(0, [Kind::Wal]));
    assert_found_by("a healthy disk given up", bug, Aim { setup, first, has });
}

#[test]
fn a_drained_disk_without_a_successor() {
    let bug: Bug = |_, answer| {
        falsify(answer, |class: &mut StorageClass| class.provisioner = "example.com/local".into())
    };
    let setup = |setup| Setup { is_static: true, ..disposable(setup) };
    assert_found("without a successor", bug, setup, |e| matches!(e, Run(_) | Drain(_) | AddNode { .. }));
}

#[test]
fn a_replacement_and_a_scale_down_that_wait_for_each_other() {
    let bug: Bug = |world, answer| {
        falsify(answer, |pod: &mut Pod| {
            if world.kubernetes.volume(broker_of(&pod.name_any()), Kind::Data).is_none() {
                pod.status = Some(pod_status(&Phase::New));
            }
        });
    };
    assert_found("node of a leaving broker", bug, disposable, |e| matches!(e, Run(_) | Drain(_) | Scale(_)));
}

#[test]
fn a_replacement_in_another_rack() {
    let bug: Bug =
        |_, answer| falsify(answer, |view: &mut Cluster| view.brokers.iter_mut().for_each(|b| b.rack = None));
    let setup = |setup| Setup { is_spread: true, ..disposable(setup) };
    assert_found("left its rack", bug, setup, |e| matches!(e, Run(_) | DeleteNode(_) | AddNode { .. }));
}

#[test]
fn a_replacement_that_is_left_half_done() {
    let bug: Bug = |_, answer| hide_annotation(answer, REPLACED_WITH);
    let setup = |setup| Setup { replicas: 3, has_wal: true, ..disposable(setup) };
    let first = &[Deny(Some(Denied::WalDeletions)), ForceDrain(0), Run(11)];
    let has = |e: &Event| matches!(e, Run(11..) | Uncordon(0) | Deny(None));
    assert_found_by("a replacement left half done", bug, Aim { setup, first, has });
}

#[test]
fn a_drained_disk_that_is_given_up_while_partitions_need_it() {
    let bug: Bug = |_, answer| falsify(answer, |view: &mut Cluster| view.partitions.under_min_isr = 0);
    let setup = |setup| Setup { replicas: 5, ..disposable(setup) };
    assert_found("given up below min ISR", bug, setup, |e| matches!(e, Run(_) | ForceDrain(_)));
}

#[test]
fn a_last_copy_that_is_not_asked_for() {
    let bug: Bug = |_, answer| falsify(answer, |DiskLoss(check)| *check = safe());
    assert_found("records lost", bug, disposable, |e| {
        matches!(e, CreateUnreplicatedTopic(_) | DeleteNode(_))
    });
}

#[test]
fn a_restart_that_ignores_new_pods() {
    let bug: Bug = |_, answer| {
        falsify(answer, |pod: &mut Pod| {
            let spec = pod.spec.as_mut().unwrap();
            if spec.node_name.is_none() {
                (spec.node_name, pod.status) = (Some("n99".into()), Some(pod_status(&Phase::Starting)));
            }
        });
    };
    let setup = |setup| Setup { replicas: 3, ..setup };
    assert_found("while a pod waits for a node", bug, setup, |e| {
        matches!(e, Run(_) | ChangeSettings | Scale(4..))
    });
}

#[test]
fn a_restart_that_ignores_the_partitions() {
    let bug: Bug = |_, answer| {
        falsify(answer, |PreRestart(check)| *check = safe());
        falsify(answer, |progress: &mut Progress| progress.done = true);
        falsify(answer, |restarted: &mut PostRestart| restarted.caught_up = true);
    };
    assert_found("below min ISR", bug, any, |e| matches!(e, Reconcile | ChangeSettings | FallBehind(_)));
}

/// A broker that was stopped for a restart seems to be back as soon as it has a new pod.
#[test]
fn a_restart_that_ignores_the_last_one() {
    fn is_restarting(world: &World, id: usize) -> bool {
        world.kubernetes.pods.get(&id).is_some_and(|pod| !pod.is_terminating && pod.phase != Phase::Ready)
    }
    let bug: Bug = |world, answer| {
        falsify(answer, |Responds(id, responds)| *responds |= is_restarting(world, *id));
        falsify(answer, |restarted: &mut PostRestart| restarted.caught_up = true);
        falsify(answer, |view: &mut Cluster| {
            view.brokers.iter_mut().for_each(|broker| broker.fenced = false)
        });
        falsify(answer, |pod: &mut Pod| {
            let id = broker_of(&pod.name_any());
            if is_restarting(world, id) {
                pod.spec.as_mut().unwrap().node_name = world.node_of(id).map(|node| format!("n{node}"));
                pod.status.insert(pod_status(&Phase::Ready)).pod_ip = Some(format!("10.0.0.{id}"));
            }
        });
        falsify(answer, |PreRestart(check)| *check = safe());
        falsify(answer, |progress: &mut Progress| progress.done = true);
    };
    assert_found("two brokers down", bug, any, |e| matches!(e, Run(_) | Reconcile | ChangeSettings));
}

#[test]
fn a_restart_that_ignores_the_lease() {
    let bug: Bug = |_, answer| {
        falsify(answer, |lease: &mut Lease| {
            if matches!(lease, Lease::Taken(_)) {
                *lease = Lease::Ours(1);
            }
        });
    };
    assert_found("without the lease", bug, any, |e| matches!(e, Run(_) | ChangeSettings | PersonTakesLease));
}

fn scaling(event: &Event) -> bool {
    matches!(event, Run(_) | Scale(_))
}

#[test]
fn scale_downs_without_their_checks() {
    let ignores_replicas: Bug = |_, answer| falsify(answer, |progress: &mut Progress| progress.done = true);
    assert_found("retired with replicas", ignores_replicas, any, scaling);

    let ignores_pod: Bug = |world, answer| {
        let is_retired = |id: usize| {
            world
                .kubernetes
                .claims
                .get(&(id, Kind::Data))
                .is_some_and(|claim| claim.annotations.contains_key(RETIRED))
        };
        falsify(answer, |view: &mut Cluster| view.brokers.retain(|broker| !is_retired(broker.id as usize)));
        if let Some(pods) = answer.downcast_mut::<Vec<Pod>>() {
            pods.retain(|pod| !is_retired(broker_of(&pod.name_any())));
        }
    };
    assert_found("a claim deleted under a live pod", ignores_pod, any, scaling);
}

#[test]
fn records_that_were_set_aside_and_are_not_asked_for() {
    let bug: Bug = |_, answer| falsify(answer, |view: &mut Cluster| view.condition = Default::default());
    assert_found(
        "set aside deleted",
        bug,
        |setup| Setup { replicas: 4, ..setup },
        |e| matches!(e, Scale(3) | SetRecordsAside(3)),
    );
    assert_found("evicted with records", bug, disposable, |e| matches!(e, Drain(_) | SetRecordsAside(_)));
}

#[test]
fn settings_that_are_not_checked() {
    let bug: Bug = |_, answer| falsify(answer, |check: &mut ConfigCheck| check.valid = true);
    assert_found("with which no broker starts", bug, any, |e| matches!(e, Run(_) | BreakSettings(_)));
}

#[test]
fn a_founding_that_is_forgotten() {
    let bug: Bug = |_, answer| {
        falsify(answer, |cluster: &mut ChronikCluster| {
            cluster.status.get_or_insert_default().founded = false
        });
    };
    assert_found("founded twice", bug, disposable, |e| matches!(e, Run(_) | DeleteAllClaimsAndPods));
}

#[test]
fn owners_of_claims_that_are_not_seen() {
    let bug: Bug = |_, answer| {
        falsify(answer, |claim: &mut PersistentVolumeClaim| claim.metadata.owner_references = None);
        falsify(answer, |set: &mut StatefulSet| {
            set.spec.as_mut().unwrap().persistent_volume_claim_retention_policy = None
        });
    };
    assert_found("deleted with the StatefulSet", bug, any, |e| {
        matches!(e, StatefulSetOwnsClaims | DeleteStatefulSet)
    });
    assert_found("a retained claim deleted", bug, any, |e| {
        matches!(e, SetDeletionPolicy(_) | RecreateCluster)
    });
}

#[test]
fn default_resources_that_are_not_read_back() {
    let bug: Bug = |_, answer| hide_annotation(answer, DEFAULT_RESOURCES);
    assert_found("without resource requests", bug, any, |e| matches!(e, Run(_) | RecreateCluster));
}
