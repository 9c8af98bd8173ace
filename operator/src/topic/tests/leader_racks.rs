//! `leaderRacks`.

use chronik_logic_data::balance::LEADER_RACKS;
use serde_json::{from_value, json};

use super::*;
use crate::crd::ChronikCluster;

fn strings<T: FromIterator<String>>(names: &[&str]) -> T {
    names.iter().map(|name| name.to_string()).collect()
}

/// A topic whose leaders are in rack `a`, in a cluster with the racks `a` and `b`.
fn in_rack_a(change: impl FnOnce(&mut ChronikTopicSpec)) -> Simulation {
    let cluster = ClusterFacts::Found(ClusterView { racks: Some(strings(&["a", "b"])), ..view() });
    let facts = Facts { cluster, ..facts_with(topic("t-1", 3, &[(LEADER_RACKS, "a")])) };
    Simulation::new(managing(object(change), "t-1"), facts)
}

#[test]
fn the_field_or_the_config_decides() {
    let after = |racks: Option<Vec<String>>, config: Option<BTreeMap<String, String>>| {
        let mut simulation = in_rack_a(|spec| (spec.leader_racks, spec.config) = (racks, config));
        assert_eq!(simulation.reconcile().verdict.reason, Reason::Synced);
        simulation.facts.topic.topic().unwrap().setting(LEADER_RACKS).map(str::to_string)
    };
    assert_eq!(after(Some(strings(&["b", "a"])), Some(map(&[]))).as_deref(), Some("b,a"));
    assert_eq!(after(None, Some(map(&[(LEADER_RACKS, "b")]))).as_deref(), Some("b"));
    assert_eq!(after(None, None).as_deref(), Some("a"));
    assert_eq!(after(Some(Vec::new()), None), None);
    assert_eq!(after(None, Some(map(&[]))), None);
}

#[test]
fn older_brokers_that_refuse_the_racks_get_the_other_settings() {
    let simulation = in_rack_a(|spec| {
        (spec.leader_racks, spec.config) = (Some(strings(&["b"])), Some(map(&[("retention.ms", "1")])));
    });
    let actions = decide(&simulation.object, &simulation.facts).actions;
    assert!(matches!(&actions[..], [Action::Alter { .. }, Action::Alter { .. }]), "{actions:?}");
}

#[test]
fn a_rack_without_a_broker_is_named_but_the_topic_is_ready() {
    let mut simulation = in_rack_a(|spec| spec.leader_racks = Some(strings(&["b", "c"])));
    let verdict = simulation.reconcile().verdict;
    assert!(verdict.reason == Reason::UnknownLeaderRack && verdict.is_ready(), "{verdict:?}");
    assert!(verdict.message.ends_with("can lead it in c; its racks are a, b"), "{verdict:?}");
    simulation.facts.cluster = ClusterFacts::Found(ClusterView { racks: Some(strings(&[])), ..view() });
    assert!(simulation.reconcile().verdict.message.ends_with("in b, c; its brokers have no racks"));
    simulation.facts.cluster = ClusterFacts::Found(view());
    assert_eq!(simulation.reconcile().verdict.reason, Reason::Synced, "the racks are not known yet");
}

#[test]
fn the_racks_of_a_cluster_are_those_of_its_brokers_with_partitions() {
    let racks = |quorum_of_second: Option<&str>| {
        let storage = json!({"size": "1Gi"});
        let cluster: ChronikCluster = from_value(json!({
            "metadata": {"name": "demo"},
            "spec": {"pools": [
                {"name": "main", "replicas": 2, "storage": storage},
                {"name": "votes", "replicas": 1, "firstBrokerId": 9, "roles": ["controller"], "storage": storage},
            ]},
            "status": {"brokers": [
                {"id": 0, "pod": "", "phase": "Ready", "rack": "a", "quorum": "voter"},
                {"id": 1, "pod": "", "phase": "Unreachable", "rack": "b", "quorum": quorum_of_second},
                {"id": 9, "pod": "", "phase": "Ready", "rack": "c", "quorum": "controller"},
            ]},
        }))
        .unwrap();
        let ClusterFacts::Found(view) = ClusterView::of(&cluster) else { panic!("not found") };
        view.racks
    };
    assert_eq!(racks(Some("voter")), Some(strings(&["a", "b"])));
    assert_eq!(racks(None), None);
}
