//! Brokers for the tests of the planner.

mod disposable;
mod operations;
mod roll;
mod shared_nodes;

use std::sync::LazyLock;

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::*;
use crate::broker::admin::{ClusterBroker, PartitionReason, PostRestart, Progress, SafetyCheck};
use crate::cluster::observed::facts::{NotRunning, PodFacts};
use crate::crd::cluster::{OnNodeLost, Restart, Unavoidable};

static ON_NODE_LOST: LazyLock<OnNodeLost> = LazyLock::new(OnNodeLost::default);

fn now() -> Timestamp {
    "2026-01-01T12:00:00Z".parse().unwrap()
}

fn pod(id: i32, revision: &str) -> PodFacts {
    PodFacts {
        peer_tls: Default::default(),
        name: format!("demo-main-{id}"),
        uid: format!("uid-{id}-{revision}"),
        created: Some(now() - SignedDuration::from_hours(1)),
        node: Some("n".into()),
        revision: Some(revision.into()),
        image: Some("i".into()),
        listeners: vec![("internal".to_string(), 9092)],
        config_hash: Some(revision.into()),
        terminating: false,
        ready: true,
        unready_sidecar: None,
        placed: true,
        not_running: None,
    }
}

fn safe() -> SafetyCheck {
    SafetyCheck { safe: true, ..SafetyCheck::default() }
}

/// A broker that runs the wanted revision, `new`.
fn broker(id: i32) -> Broker {
    Broker {
        id,
        pod_name: format!("demo-main-{id}"),
        pod: Some(pod(id, "new")),
        wanted: Some(Wanted { revision: "new".into(), image: "i".into(), config_hash: "new".into() }),
        controller: false,
        waits_for: vec![],
        pre_restart: Some(Ok(safe())),
        post_restart: Some(Ok(PostRestart { caught_up: true, ..PostRestart::default() })),
        member: Some(ClusterBroker { id, ..ClusterBroker::default() }),
        may_vote: true,
        holds_partitions: true,
        has_disk: true,
        ..Broker::default()
    }
}

fn outdated_broker(id: i32) -> Broker {
    Broker { pod: Some(pod(id, "old")), ..broker(id) }
}

fn input<'a>(brokers: &'a [Broker], config_verdict: &'a ConfigVerdict) -> Input<'a> {
    Input {
        now: now(),
        brokers,
        restart: None,
        unavoidable: Unavoidable::Proceed,
        config_verdict,
        last: None,
        windows: &[],
        on_node_lost: &ON_NODE_LOST,
        lease: Lease::NotNeeded,
        has_view: true,
        floor: None,
        has_quorum: true,
        under_min_isr: 0,
        widest_topic: Some(Ok(Some(("orders".into(), 3)))),
        spread: None,
        space: None,
    }
}

fn decide(input: &Input<'_>) -> Decision {
    plan(input).decision
}

fn deleted(decision: &Decision) -> &Delete {
    match decision {
        Decision::Delete(delete) => delete,
        other => panic!("not a deletion: {other:?}"),
    }
}

fn waited(decision: &Decision) -> &Operation {
    match decision {
        Decision::Wait(operation) => operation,
        other => panic!("not waiting: {other:?}"),
    }
}
