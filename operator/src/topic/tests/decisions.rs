//! Single decisions: for each observed state, the expected actions and status.

use chronik_logic_data::flow::profile::built_in;
use kube::Resource;

use super::*;
use crate::crd::cluster::{BrokerStatus, ChronikClusterStatus};
use crate::crd::{ChronikCluster, ChronikClusterSpec};
use crate::dependent::{Verdict, conflicting_object};
use crate::topic::decide::Observed;
use crate::topic::facts::Difference;

fn actions(object: &ChronikTopic, facts: &Facts) -> Vec<Action> {
    decide(object, facts).actions
}

fn message(object: &ChronikTopic, facts: &Facts) -> String {
    decide(object, facts).verdict.message
}

fn difference(setting: &str, found: Option<&str>, wanted: Option<&str>) -> Difference {
    let text = |value: Option<&str>| value.map(str::to_string);
    Difference { setting: setting.into(), found: text(found), wanted: text(wanted) }
}

#[test]
fn a_missing_topic_is_created_according_to_the_spec() {
    let object = object(|spec| {
        spec.wal_profile = Some("bulk".into());
        spec.config = Some(map(&[("max.message.bytes", "2000000")]));
    });
    let create = Action::Create {
        partitions: 3,
        replicas: None,
        settings: map(&[(PROFILE_SETTING, "bulk"), ("max.message.bytes", "2000000")]),
        vanished: None,
    };
    let mut simulation = Simulation::new(object, facts(TopicFacts::Missing));
    assert_eq!(actions(&simulation.object, &simulation.facts), [create]);
    let settled = simulation.reconcile();
    assert_eq!(settled.verdict.reason, Reason::Synced);
    let observed = Observed {
        id: Some("t-101".into()),
        partitions: Some(3),
        replicas: Some(1),
        reassignment: None,
        wal_profile: Some("bulk".into()),
        drift: Vec::new(),
    };
    assert_eq!(settled.observed, Some(observed));
}

#[test]
fn the_throttles_of_a_reassignment_are_left_alone() {
    const LEADER: &str = "leader.replication.throttled.replicas";
    let throttles = [(LEADER, "0:1"), ("follower.replication.throttled.replicas", "0:2")];
    let facts = facts_with(topic("t-1", 3, &throttles));
    let with = |config| managing(object(|spec| spec.config = Some(map(config))), "t-1");
    assert_eq!(actions(&with(&[]), &facts), []);
    assert_eq!(reason(&with(&[]), &facts), Reason::Synced);
    let declared = actions(&with(&[(LEADER, "*")]), &facts);
    let [Action::Alter { changes, .. }] = &declared[..] else { panic!("{declared:?}") };
    assert_eq!(changes, &[difference(LEADER, Some("0:1"), Some("*"))]);
}

#[test]
fn a_topic_that_vanished_is_created_again() {
    let object = managing(object(|_| ()), "t-1");
    let decision = decide(&object, &facts(TopicFacts::Missing));
    let [Action::Create { vanished, .. }] = &decision.actions[..] else { panic!("{decision:?}") };
    assert_eq!(vanished.as_deref(), Some("t-1"));
}

#[test]
fn normalized_values_are_equal() {
    let object =
        object(|spec| spec.config = Some(map(&[("segment.bytes", " 02097152"), ("some.flag", "TRUE")])));
    let found = topic("t-1", 3, &[("segment.bytes", "2097152"), ("some.flag", "true")]);
    assert_eq!(actions(&managing(object, "t-1"), &facts_with(found)), []);
}

#[test]
fn retention_settings_are_changed_but_never_reset() {
    let with = |config| managing(object(|spec| spec.config = Some(map(config))), "t-1");
    let facts = facts_with(topic("t-1", 3, &[("cleanup.policy", "compact"), ("retention.ms", "-1")]));
    let kept = decide(&with(&[]), &facts);
    assert_eq!(kept.actions, []);
    assert!(kept.verdict.message.contains("keeps cleanup.policy=compact, retention.ms=-1"), "{kept:?}");

    let changed = actions(&with(&[("retention.ms", "5")]), &facts);
    let [Action::Alter { changes, .. }] = &changed[..] else { panic!("{changed:?}") };
    assert_eq!(changes, &[difference("retention.ms", Some("-1"), Some("5"))]);
}

#[test]
fn a_list_with_spaces_settles() {
    let object = object(|spec| spec.config = Some(map(&[("cleanup.policy", "compact, delete")])));
    let facts = facts_with(topic("t-1", 3, &[("cleanup.policy", "compact,delete")]));
    assert_eq!(reason(&object, &facts), Reason::Synced, "it is adopted as equal");
    assert_eq!(actions(&managing(object, "t-1"), &facts), []);
}

#[test]
fn a_changed_spec_changes_the_topic() {
    let mut object = managing(object(|spec| spec.wal_profile = Some("low".into())), "t-1");
    object.metadata.generation = Some(2);
    object.spec.wal_profile = Some("high".into());
    object.spec.partitions = 5;
    object.spec.config = Some(map(&[("segment.bytes", "2097152")]));
    let found = topic("t-1", 3, &[(PROFILE_SETTING, "low"), ("max.message.bytes", "7")]);
    let decision = decide(&object, &facts_with(found));
    let profile = difference(PROFILE_SETTING, Some("low"), Some("high"));
    let others = vec![
        difference("max.message.bytes", Some("7"), None),
        difference("segment.bytes", None, Some("2097152")),
    ];
    let wanted = [
        Action::Alter { changes: vec![profile], drift: false },
        Action::Alter { changes: others, drift: false },
        Action::Grow { from: 3, to: 5, drift: false },
    ];
    assert_eq!(decision.actions, wanted);
    assert_eq!(decision.observed.unwrap().drift, Vec::<String>::new(), "the spec has changed, not the topic");
}

#[test]
fn drift_is_reported_and_corrected() {
    let object = managing(
        object(|spec| {
            spec.wal_profile = Some("low".into());
            spec.config = Some(map(&[("segment.bytes", "2097152")]));
        }),
        "t-1",
    );
    let found = topic("t-1", 2, &[(PROFILE_SETTING, "ultra"), ("max.message.bytes", "7")]);
    let decision = decide(&object, &facts_with(found));
    let drift = [
        "partitions: 2 instead of 3",
        "chronik.wal.profile: ultra instead of low",
        "max.message.bytes: 7 instead of not set",
        "segment.bytes: not set instead of 2097152",
    ];
    assert_eq!(decision.observed.unwrap().drift, drift);
    assert!(decision.actions.contains(&Action::Grow { from: 2, to: 3, drift: true }));
    assert_eq!(decision.actions.len(), 3);
}

#[test]
fn without_config_only_the_profile_is_managed() {
    let object = managing(object(|_| ()), "t-1");
    let found = topic("t-1", 3, &[("max.message.bytes", "7"), (PROFILE_SETTING, "low")]);
    let reset = Action::Alter { changes: vec![difference(PROFILE_SETTING, Some("low"), None)], drift: true };
    assert_eq!(actions(&object, &facts_with(found)), [reset]);
    let found = topic("t-1", 3, &[("max.message.bytes", "7")]);
    let decision = decide(&object, &facts_with(found));
    assert_eq!((decision.actions.len(), decision.verdict.reason), (0, Reason::Synced));
    assert_eq!(decision.observed.unwrap().wal_profile.as_deref(), Some("high"), "the brokers' default");
}

#[test]
fn partitions_are_never_removed() {
    let object = managing(object(|_| ()), "t-1");
    let decision = decide(&object, &facts_with(topic("t-1", 6, &[])));
    assert_eq!((decision.actions.len(), decision.verdict.reason), (0, Reason::TooManyPartitions));
    assert!(decision.verdict.message.contains('6') && decision.verdict.message.contains('3'));
    assert_eq!(decision.observed.unwrap().drift, ["partitions: 6 instead of 3"]);
    // It is reported as long as it exists.
    let mut simulation = Simulation::new(object, facts_with(topic("t-1", 6, &[])));
    simulation.reconcile();
    assert_eq!(simulation.reconcile().observed.unwrap().drift, ["partitions: 6 instead of 3"]);
    // Increasing spec.partitions resolves it.
    simulation.object.spec.partitions = 6;
    simulation.object.metadata.generation = Some(2);
    assert_eq!(simulation.reconcile().verdict.reason, Reason::Synced);
}

#[test]
fn existing_topics_under_each_policy() {
    let equal = facts_with(topic("t-1", 3, &[]));
    let unequal = facts_with(topic("t-1", 2, &[(PROFILE_SETTING, "low")]));
    let larger = facts_with(topic("t-1", 9, &[]));
    let adopt = Action::Adopt { id: "t-1".into(), previous: None };

    let never = adopting(AdoptionPolicy::Never);
    assert_eq!((actions(&never, &equal).len(), reason(&never, &equal)), (0, Reason::TopicExists));

    let if_equal = adopting(AdoptionPolicy::IfEqual);
    assert_eq!(actions(&if_equal, &equal), std::slice::from_ref(&adopt));
    for other in [&unequal, &larger] {
        assert_eq!((actions(&if_equal, other).len(), reason(&if_equal, other)), (0, Reason::TopicExists));
    }
    let why = message(&if_equal, &unequal);
    assert!(why.contains("partitions: 2 instead of 3; chronik.wal.profile: low instead of not set"), "{why}");

    let always = adopting(AdoptionPolicy::Always);
    assert_eq!(actions(&always, &equal), std::slice::from_ref(&adopt));
    let adopted = actions(&always, &unequal);
    assert_eq!((adopted.len(), &adopted[0]), (3, &adopt));
    assert_eq!(actions(&always, &larger), [adopt]);
    let mut simulation = Simulation::new(always, larger);
    assert_eq!(simulation.reconcile().verdict.reason, Reason::TooManyPartitions);
    assert_eq!(owned_id(&simulation.object).map(String::as_str), Some("t-1"));
}

#[test]
fn a_recreated_topic_is_another_topic() {
    let recreated = facts_with(topic("t-2", 3, &[]));
    let never = managing(adopting(AdoptionPolicy::Never), "t-1");
    let decision = decide(&never, &recreated);
    assert_eq!((decision.actions.len(), decision.verdict.reason), (0, Reason::TopicExists));
    assert_eq!(decision.observed.unwrap().id, None, "it manages no topic now");
    let if_equal = managing(adopting(AdoptionPolicy::IfEqual), "t-1");
    let adopt = Action::Adopt { id: "t-2".into(), previous: Some("t-1".into()) };
    assert_eq!(actions(&if_equal, &recreated), [adopt]);
}

#[test]
fn internal_topics_are_not_adopted() {
    let internal = Topic { internal: true, ..topic("t-1", 3, &[]) };
    assert_eq!(reason(&adopting(AdoptionPolicy::Always), &facts_with(internal)), Reason::TopicExists);
}

#[test]
fn a_topic_is_recognized_after_the_response_to_its_creation_was_lost() {
    let never = adopting(AdoptionPolicy::Never);
    let mut creating = never.clone();
    let verdict = Verdict::new(Reason::Creating, "");
    creating.status = Some(status(&never, &verdict, None, &time(1)));
    // This is remembered while the brokers are unreachable.
    let unreachable = Verdict::new(Reason::BrokerUnreachable, "no answer");
    creating.status = Some(status(&creating, &unreachable, None, &time(2)));
    assert_eq!(actions(&creating, &facts_with(topic("t-1", 3, &[]))).len(), 1);
    assert_eq!(reason(&creating, &facts_with(topic("t-1", 4, &[]))), Reason::TopicExists);
    // After a rejection, the object has not created the topic.
    let refused = Verdict::new(Reason::Refused, "no");
    creating.status = Some(status(&creating, &refused, None, &time(3)));
    assert_eq!(reason(&creating, &facts_with(topic("t-1", 3, &[]))), Reason::TopicExists);
}

#[test]
fn an_unknown_profile_waits_until_the_cluster_has_it() {
    let object = object(|spec| spec.wal_profile = Some("night".into()));
    let mut simulation = Simulation::new(object, facts(TopicFacts::Missing));
    let decision = simulation.reconcile();
    assert_eq!(decision.verdict.reason, Reason::UnknownWalProfile);
    let why = &decision.verdict.message;
    assert!(why.contains("night") && why.contains("bulk, high, low, medium, ultra"), "{why}");

    let mut with_profile = view();
    with_profile.profiles.insert("night".into());
    simulation.facts.cluster = ClusterFacts::Found(with_profile);
    assert_eq!(simulation.reconcile().verdict.reason, Reason::Synced);

    // If the profile is removed from the cluster, it is not sent to the brokers, but other changes are.
    simulation.facts.cluster = ClusterFacts::Found(view());
    simulation.object.spec.partitions = 4;
    simulation.object.metadata.generation = Some(2);
    let decision = decide(&simulation.object, &simulation.facts);
    assert_eq!(decision.actions, [Action::Grow { from: 3, to: 4, drift: false }]);
    assert_eq!(simulation.reconcile().verdict.reason, Reason::UnknownWalProfile);
}

#[test]
fn nothing_is_done_while_the_brokers_cannot_be_queried() {
    let object = managing(object(|_| ()), "t-1");
    let with = |cluster| Facts { cluster, ..facts(TopicFacts::Unknown) };
    let down = ClusterView { ready: Err("the cluster demo is not ready: Starting".into()), ..view() };
    for (facts, wanted) in [
        (with(ClusterFacts::Missing), Reason::ClusterMissing),
        (with(ClusterFacts::BeingDeleted), Reason::ClusterNotReady),
        (with(ClusterFacts::Found(down)), Reason::ClusterNotReady),
        (facts(TopicFacts::Unreachable("no route".into())), Reason::BrokerUnreachable),
        (facts(TopicFacts::Refused("describe: POLICY_VIOLATION".into())), Reason::Refused),
    ] {
        let decision = decide(&object, &facts);
        assert_eq!((decision.verdict.reason, decision.actions.len(), decision.observed), (wanted, 0, None));
        assert!(!decision.verdict.message.is_empty());
    }
}

#[test]
fn topics_of_a_paused_cluster_are_observed_but_not_changed() {
    let paused = |topic| Facts {
        cluster: ClusterFacts::Found(ClusterView { paused: true, ..view() }),
        ..facts(topic)
    };
    let object = managing(object(|_| ()), "t-1");
    let drifted = paused(TopicFacts::Found(topic("t-1", 2, &[])));
    let decision = decide(&object, &drifted);
    assert_eq!((decision.verdict.reason, decision.actions.len()), (Reason::ClusterPaused, 0));
    assert_eq!(decision.observed.unwrap().drift, ["partitions: 2 instead of 3"]);
    assert_eq!(reason(&object, &paused(TopicFacts::Found(topic("t-1", 3, &[])))), Reason::Synced);
    let new = adopting(AdoptionPolicy::Always);
    for found in [TopicFacts::Missing, drifted.topic] {
        assert_eq!(
            (reason(&new, &paused(found.clone())), actions(&new, &paused(found)).len()),
            (Reason::ClusterPaused, 0)
        );
    }
}

#[test]
fn the_oldest_object_manages_the_topic() {
    let named = |name: &str, topic: Option<&str>, created: i64| {
        let mut object = object(|spec| spec.topic_name = topic.map(str::to_string));
        let meta = object.meta_mut();
        (meta.name, meta.creation_timestamp) = (Some(name.into()), Some(time(created)));
        object
    };
    let old = named("z-old", Some("orders"), 10);
    let twin = named("a-young", Some("orders"), 20);
    let tie = named("orders", None, 20);
    let other = named("else", None, 1);
    let mut elsewhere = named("elsewhere", Some("orders"), 1);
    elsewhere.spec.cluster_ref.name = "test".into();
    let mut foreign = named("foreign", Some("orders"), 1);
    foreign.meta_mut().namespace = Some("bank".into());
    let all = [old.clone(), twin.clone(), tie.clone(), other, elsewhere, foreign];
    assert_eq!(conflicting_object(&old, &all), None);
    assert_eq!(conflicting_object(&twin, &all).as_deref(), Some("z-old"));
    assert_eq!(conflicting_object(&tie, &all).as_deref(), Some("z-old"));
    assert_eq!(
        conflicting_object(&tie, &all[1..]).as_deref(),
        Some("a-young"),
        "same age: the first by name"
    );
    assert_eq!(conflicting_object(&twin, &all[1..]), None);
    assert_eq!(
        conflicting_object(&twin, &[being_deleted(old)]).as_deref(),
        Some("z-old"),
        "until it has been deleted"
    );

    let conflict = Facts { conflicting_object: Some("z-old".into()), ..facts(TopicFacts::Unknown) };
    let decision = decide(&managing(twin, "t-1"), &conflict);
    assert_eq!((decision.verdict.reason, decision.actions.len()), (Reason::Conflict, 0));
    assert_eq!(decision.observed.unwrap().id, None);
}

#[test]
fn only_objects_with_deletion_policy_delete_have_the_finalizer() {
    let deleting = object(|spec| spec.deletion_policy = TopicDeletionPolicy::Delete);
    let first = actions(&deleting, &facts(TopicFacts::Missing));
    assert_eq!((&first[0], first.len()), (&Action::AddFinalizer, 2), "the finalizer comes before the topic");
    let missing = Facts { cluster: ClusterFacts::Missing, ..facts(TopicFacts::Unknown) };
    assert_eq!(actions(&deleting, &missing), [Action::AddFinalizer]);

    let mut retained = managing(deleting, "t-1");
    let same = facts_with(topic("t-1", 3, &[]));
    assert_eq!(actions(&retained, &same), []);
    retained.spec.deletion_policy = TopicDeletionPolicy::Retain;
    assert_eq!(actions(&retained, &same), [Action::RemoveFinalizer]);
}

#[test]
fn a_cluster_is_queried_once_it_is_available() {
    let mut cluster = ChronikCluster::new("demo", ChronikClusterSpec::default());
    let why = |cluster: &ChronikCluster| match ClusterView::of(cluster) {
        ClusterFacts::Found(view) => view.ready.err(),
        other => panic!("{other:?}"),
    };
    assert!(why(&cluster).unwrap().contains("not been started"));
    let mut status = ChronikClusterStatus::default();
    conditions::set(
        &mut status.conditions,
        &time(1),
        None,
        "Ready",
        false,
        "Starting",
        "broker 0 is starting",
    );
    cluster.status = Some(status.clone());
    assert!(why(&cluster).unwrap().contains("no id"));
    status.cluster_id = Some("abc".into());
    cluster.status = Some(status.clone());
    assert_eq!(why(&cluster).unwrap(), "the cluster demo is not ready: Starting: broker 0 is starting");
    let brokers = vec![BrokerStatus { phase: "Ready".into(), ..Default::default() }];
    cluster.status = Some(ChronikClusterStatus { brokers, ..status.clone() });
    assert_eq!(why(&cluster), None, "one broker is enough");
    conditions::set(&mut status.conditions, &time(1), None, "Available", true, "Available", "");
    cluster.status = Some(status);
    assert_eq!(why(&cluster), None);
    cluster.spec.wal_profiles.insert("bulk".into(), Default::default());
    let ClusterFacts::Found(view) = ClusterView::of(&cluster) else { panic!("it exists") };
    assert_eq!(view.profiles.len(), 5);
    cluster.meta_mut().deletion_timestamp = Some(time(2));
    assert_eq!(ClusterView::of(&cluster), ClusterFacts::BeingDeleted);
}

#[test]
fn the_built_in_profiles_match_the_brokers() {
    assert_eq!(BUILT_IN_PROFILES.to_vec(), built_in().into_keys().collect::<Vec<_>>());
}
