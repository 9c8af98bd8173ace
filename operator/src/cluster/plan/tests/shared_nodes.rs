//! Three nodes with two brokers each: votes, drains and the loss of a node.

use super::*;
use crate::cluster::observed::facts::SharedNode;

/// The brokers 0 and 1 are on `n0`, and so on. The first one of each node votes.
fn six() -> [Broker; 6] {
    [0, 1, 2, 3, 4, 5].map(|id| {
        let node = Some(format!("n{}", id / 2));
        Broker {
            pod: Some(PodFacts { node: node.clone(), ..pod(id, "new") }),
            member: Some(ClusterBroker { id, node, voter: id % 2 == 0, ..ClusterBroker::default() }),
            ..broker(id)
        }
    })
}

/// Its pod waits for a node.
fn evict(broker: &mut Broker) {
    let not_running = Some(NotRunning::Unschedulable("0/3 nodes are available".into()));
    broker.pod = Some(PodFacts { node: None, ready: false, not_running, ..pod(broker.id, "new") });
    broker.member.as_mut().unwrap().fenced = true;
}

fn released_with(brokers: &[Broker], answer: &SafetyCheck, unavoidable: Unavoidable) -> Vec<String> {
    let nodes = [0, 1, 2].map(|n| SharedNode {
        name: format!("n{n}"),
        brokers: vec![2 * n, 2 * n + 1],
        pre_restart: Some(Ok(answer.clone())),
    });
    released_pods(brokers, &nodes, &decide(&input(brokers, &ConfigVerdict::Valid)), unavoidable)
}

fn released(brokers: &[Broker]) -> Vec<String> {
    released_with(brokers, &safe(), Unavoidable::Proceed)
}

fn step(brokers: &[Broker], last: Option<&Operation>) -> Decision {
    decide(&Input { lease: Lease::Ours(1), last, ..input(brokers, &ConfigVerdict::Valid) })
}

#[test]
fn the_rest_of_a_node_follows_an_evicted_broker_and_no_other_does() {
    let mut brokers = six();
    assert!(disruptable(&brokers, &Decision::Nothing, Unavoidable::Proceed) && released(&brokers).is_empty());
    brokers[3].pod.as_mut().unwrap().terminating = true;
    assert_eq!(released(&brokers), ["demo-main-2", "demo-main-3"]);
    evict(&mut brokers[3]);
    assert_eq!(released(&brokers), ["demo-main-2", "demo-main-3"]);
    assert!(!disruptable(&brokers, &Decision::Nothing, Unavoidable::Proceed));
    for other in [0, 5] {
        let mut two_nodes = brokers.clone();
        two_nodes[other].member.as_mut().unwrap().fenced = true;
        assert!(released(&two_nodes).is_empty());
    }
    brokers[2].at_risk = Some("its claim is marked for deletion".into());
    assert!(released(&brokers).is_empty());
}

#[test]
fn a_node_is_kept_unless_the_brokers_say_that_they_can_do_without_it() {
    let mut brokers = six();
    evict(&mut brokers[0]);
    let partitions = vec![PartitionReason { topic: "t".into(), partition: 0, reason: "why".into() }];
    let shared = SafetyCheck { blocking: partitions.clone(), ..SafetyCheck::default() };
    assert!(released_with(&brokers, &shared, Unavoidable::Proceed).is_empty());
    assert_eq!(why_not_stop(&Some(Ok(shared)), Unavoidable::Proceed).unwrap(), ["t-0: why"]);
    let unreplicated = SafetyCheck { unavoidable: partitions, ..safe() };
    assert_eq!(released_with(&brokers, &unreplicated, Unavoidable::Proceed).len(), 2);
    assert!(released_with(&brokers, &unreplicated, Unavoidable::Wait).is_empty());
    for pre_restart in [None, Some(Err("no response".to_string()))] {
        let node = SharedNode { name: "n0".into(), brokers: vec![0, 1], pre_restart };
        assert!(released_pods(&brokers, &[node], &Decision::Nothing, Unavoidable::Proceed).is_empty());
    }
}

#[test]
fn a_restart_holds_up_a_drain_only_if_it_has_begun() {
    let mut brokers = six();
    evict(&mut brokers[0]);
    brokers[4].pod = Some(pod(4, "old"));
    assert_eq!(waited(&step(&brokers, None)).step, Step::PreRestart);
    assert_eq!(released(&brokers).len(), 2);
    let restart = Decision::Wait(Operation { step: Step::Starting, ..Operation::default() });
    let node = SharedNode { name: "n0".into(), brokers: vec![0, 1], pre_restart: Some(Ok(safe())) };
    assert!(released_pods(&brokers, &[node], &restart, Unavoidable::Proceed).is_empty());
}

#[test]
fn votes_move_until_each_node_has_one() {
    assert_eq!(step(&six(), None), Decision::Nothing);
    let mut brokers = six();
    brokers.iter_mut().for_each(|b| b.member.as_mut().unwrap().voter = b.id < 4);
    brokers[1].controller = true;
    for (id, votes) in [(4, true), (0, false), (3, false)] {
        let Decision::Act(action, operation) = step(&brokers, None) else {
            panic!("no step for broker {id}")
        };
        assert_eq!((operation.broker_id, action), (id, Action::SetVoter(votes)));
        brokers[id as usize].member.as_mut().unwrap().voter = votes;
    }
    assert_eq!(step(&brokers, None), Decision::Nothing);
}

/// The node of the brokers 0 and 1 has been lost for an hour.
fn with_a_lost_node() -> [Broker; 6] {
    let mut brokers = six();
    for broker in &mut brokers[..2] {
        evict(broker);
        let since = now() - SignedDuration::from_hours(1);
        broker.lost = Some(LostDisk { node: "n0".into(), since, ..LostDisk::default() });
        broker.claims = vec![Claim::default()];
        broker.disk_loss = Some(Ok(safe()));
    }
    brokers
}

fn replaced(decision: &Decision) -> Option<i32> {
    let Decision::Act(Action::ReplaceDisk { .. }, operation) = decision else { return None };
    Some(operation.broker_id)
}

#[test]
fn the_brokers_of_a_lost_node_are_replaced_one_after_the_other() {
    let mut brokers = with_a_lost_node();
    let first = step(&brokers, None);
    assert_eq!(replaced(&first), Some(0));

    brokers[0].claims[0].deleting = true;
    let deleting = step(&brokers, first.operation());
    assert_eq!((waited(&deleting).broker_id, waited(&deleting).step), (0, Step::Starting));

    (brokers[0].lost, brokers[0].has_disk, brokers[0].claims) = (None, false, vec![Claim::default()]);
    brokers[0].awaits_new_disk = true;
    let starting = step(&brokers, deleting.operation());
    assert!(waited(&starting).blocked_by[0].starts_with("pod demo-main-0"), "{starting:?}");

    // The rebalance for the first one waits for the second one, which must not wait for the rebalance.
    brokers[0] = Broker { needs_share: true, ..broker(0) };
    assert_eq!(replaced(&step(&brokers, starting.operation())), Some(1));
}

#[test]
fn a_broker_with_the_only_copy_keeps_its_disk_and_does_not_hold_up_its_neighbour() {
    let mut brokers = with_a_lost_node();
    let blocking = vec![PartitionReason { topic: "t".into(), partition: 0, reason: String::new() }];
    brokers[0].disk_loss = Some(Ok(SafetyCheck { blocking, ..SafetyCheck::default() }));
    assert_eq!(replaced(&step(&brokers, None)), Some(1));
    brokers[1] = broker(1);
    let decision = step(&brokers, None);
    assert!(
        waited(&decision).is_blocked() && waited(&decision).blocked_by[0].contains("t-0"),
        "{decision:?}"
    );
}
