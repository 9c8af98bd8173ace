//! `replicas` and `minInSyncReplicas`.

use chronik_client::{Refusal, ResponseError};

use super::*;
use crate::crd::topic::ReassignmentStatus;
use crate::topic::decide::rejected;

/// An object whose spec has just changed, and its topic. Each has replicas, and how many of them must be in sync.
fn changed(from: (i32, i32), to: (i32, i32)) -> Simulation {
    let wanted = object(|spec| (spec.replicas, spec.min_in_sync_replicas) = (Some(to.0), Some(to.1)));
    let mut object = managing(wanted, "t-1");
    object.metadata.generation = Some(2);
    let found = Topic { replicas: settled(from.0), ..topic("t-1", 3, &[(MIN_IN_SYNC, &from.1.to_string())]) };
    Simulation::new(object, facts_with(found))
}

impl Simulation {
    fn actions(&self) -> Vec<Action> {
        decide(&self.object, &self.facts).actions
    }

    fn min_in_sync(&self) -> &str {
        self.facts.topic.topic().unwrap().setting(MIN_IN_SYNC).unwrap()
    }

    fn shown(&self) -> (Option<i32>, Option<ReassignmentStatus>) {
        self.object.status.clone().map(|status| (status.replicas, status.reassignment)).unwrap()
    }
}

#[test]
fn a_topic_is_created_with_both() {
    let mut simulation = changed((1, 1), (3, 2));
    simulation.facts.topic = TopicFacts::Missing;
    assert!(simulation.reconcile().verdict.is_ready());
    assert_eq!((simulation.shown(), simulation.min_in_sync()), ((Some(3), None), "2"));
}

#[test]
fn the_minimum_is_raised_after_the_replicas_have_arrived() {
    let mut simulation = changed((1, 1), (3, 2));
    assert_eq!(simulation.actions(), [Action::Resize { to: 3, drift: false }]);
    assert_eq!(
        simulation.reconcile().verdict.message,
        "changing to 3 replicas: 3 partitions and 2.0 KiB left"
    );
    let left = ReassignmentStatus { partitions_left: 3, bytes_left: Some(2048) };
    assert_eq!((simulation.shown(), simulation.min_in_sync()), ((Some(1), Some(left)), "1"));
    simulation.catch_up();
    assert!(simulation.reconcile().verdict.is_ready());
    assert_eq!((simulation.shown(), simulation.min_in_sync()), ((Some(3), None), "2"));
}

#[test]
fn the_minimum_is_lowered_before_replicas_go() {
    let mut simulation = changed((3, 2), (2, 1));
    let [alter @ Action::Alter { .. }] = &simulation.actions()[..] else {
        panic!("{:?}", simulation.actions())
    };
    simulation.carry_out(alter);
    assert_eq!(simulation.actions(), [Action::Resize { to: 2, drift: false }]);
}

#[test]
fn with_replicas_out_of_sync_the_minimum_is_lowered_but_not_raised() {
    for (from, reason, then) in [(1, Reason::TooFewInSync, "1"), (3, Reason::Synced, "2")] {
        let mut simulation = changed((3, from), (3, 2));
        simulation.replicas().in_sync = 1;
        assert_eq!((simulation.reconcile().verdict.reason, simulation.min_in_sync()), (reason, then));
    }
}

#[test]
fn a_rebalance_is_shown_and_left_alone() {
    for (wanted, reason) in [(2, Reason::Synced), (3, Reason::Reassigning)] {
        let mut simulation = changed((2, 1), (wanted, 1));
        simulation.replicas().moving = Some(Moving { partitions: 1, resizing: 0, bytes: None });
        assert_eq!(simulation.actions(), []);
        assert_eq!(simulation.reconcile().verdict.reason, reason);
        assert_eq!(simulation.shown().1.unwrap().partitions_left, 1);
    }
}

#[test]
fn a_change_can_be_taken_back_before_it_is_complete() {
    let mut simulation = changed((1, 1), (3, 1));
    simulation.reconcile();
    (simulation.object.spec.replicas, simulation.object.metadata.generation) = (Some(1), Some(3));
    assert_eq!(simulation.actions(), [Action::Resize { to: 1, drift: false }]);
}

#[test]
fn only_declared_values_count_for_drift_and_adoption() {
    let mut simulation = changed((3, 2), (3, 2));
    simulation.reconcile();
    simulation.replicas().target = 2..=3;
    let decision = decide(&simulation.object, &simulation.facts);
    assert_eq!(decision.actions, [Action::Resize { to: 3, drift: true }]);
    assert_eq!(decision.observed.unwrap().drift, ["replicas: 2 to 3 instead of 3"]);

    simulation.object.status = None;
    assert_eq!(simulation.reconcile().verdict.reason, Reason::TopicExists);
    simulation.object = object(|_| ());
    assert_eq!((simulation.reconcile().verdict.reason, simulation.min_in_sync()), (Reason::Synced, "2"));
}

#[test]
fn a_paused_cluster_moves_nothing() {
    let mut simulation = changed((1, 1), (3, 1));
    simulation.facts.cluster = ClusterFacts::Found(ClusterView { paused: true, ..view() });
    assert!(simulation.reconcile().verdict.message.ends_with("pending changes: replicas: 1 instead of 3"));
}

#[test]
fn rejections_name_the_next_step() {
    for (error, reason, step) in [
        (ResponseError::InvalidReplicationFactor, Reason::TooFewBrokers, "add brokers"),
        (ResponseError::InvalidConfig, Reason::Refused, "INVALID_CONFIG"),
    ] {
        let refusal = Refusal { what: "resize".into(), code: error.code(), message: Some("because".into()) };
        let verdict = rejected(&object(|_| ()), &Action::Resize { to: 3, drift: false }, &refusal);
        assert_eq!(verdict.reason, reason);
        assert!(verdict.message.contains("because") && verdict.message.contains(step), "{verdict:?}");
    }
}
