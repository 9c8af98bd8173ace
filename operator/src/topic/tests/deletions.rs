//! Decisions for objects that are being deleted: when the topic is deleted, when it is kept, and when to wait.

use chronik_logic_data::metadata::config::DELETION_PROTECTION;

use super::*;
use crate::dependent::ParentDeletion;

fn deleted_object() -> ChronikTopic {
    being_deleted(managing(object(|spec| spec.deletion_policy = TopicDeletionPolicy::Delete), "t-1"))
}

fn own_topic() -> TopicFacts {
    TopicFacts::Found(topic("t-1", 3, &[]))
}

/// If the object can be deleted without its topic: the reason that is reported, or an empty text.
fn topic_kept(object: &ChronikTopic, facts: &Facts) -> Option<String> {
    match &decide(object, facts).actions[..] {
        [Action::AllowDeletion { why }] => Some(why.clone().unwrap_or_default()),
        _ => None,
    }
}

#[test]
fn the_topic_is_deleted_before_the_object() {
    let mut simulation = Simulation::new(deleted_object(), facts(own_topic()));
    assert_eq!(decide(&simulation.object, &simulation.facts).actions, [Action::Delete { id: "t-1".into() }]);
    simulation.reconcile();
    assert!(simulation.released && matches!(simulation.facts.topic, TopicFacts::Missing));
}

#[test]
fn without_the_finalizer_there_is_nothing_to_do() {
    let retained = being_deleted(managing(object(|_| ()), "t-1"));
    let decision = decide(&retained, &facts(own_topic()));
    assert_eq!((decision.actions.len(), decision.observed), (0, None));
}

#[test]
fn the_topic_is_kept_if_it_must_not_be_deleted() {
    let object = deleted_object();
    let mut retained = object.clone();
    retained.spec.deletion_policy = TopicDeletionPolicy::Retain;
    assert!(topic_kept(&retained, &facts(own_topic())).unwrap().contains("Retain"));

    let missing = Facts { cluster: ClusterFacts::Missing, ..facts(TopicFacts::Unknown) };
    assert!(topic_kept(&object, &missing).unwrap().contains("cluster does not exist"));
    let cluster_deleted = Facts { cluster: ClusterFacts::BeingDeleted, ..facts(TopicFacts::Unknown) };
    assert!(topic_kept(&object, &cluster_deleted).unwrap().contains("being deleted"));
    let namespace = Facts { parent_deletion: Some(ParentDeletion::Namespace), ..facts(own_topic()) };
    assert!(topic_kept(&object, &namespace).unwrap().contains("namespace"));
    assert_eq!(topic_kept(&object, &facts(TopicFacts::Missing)).as_deref(), Some(""));
    assert!(topic_kept(&object, &facts_with(topic("t-2", 3, &[]))).unwrap().contains("another topic"));
    let conflict = Facts { conflicting_object: Some("older".into()), ..facts(own_topic()) };
    assert!(topic_kept(&object, &conflict).unwrap().contains("older"));

    let mut without_topic = object;
    without_topic.status = None;
    assert_eq!(topic_kept(&without_topic, &facts(TopicFacts::Unknown)).as_deref(), Some(""));
}

#[test]
fn the_object_waits_until_the_brokers_can_delete_its_topic() {
    let object = deleted_object();
    for (topic, reason) in [
        (TopicFacts::Unreachable("connection refused".into()), Reason::BrokerUnreachable),
        (TopicFacts::Refused("not now".into()), Reason::Refused),
        (TopicFacts::Unknown, Reason::ClusterNotReady),
    ] {
        let decision = decide(&object, &facts(topic.clone()));
        assert_eq!((decision.actions.len(), decision.verdict.reason), (0, reason));
        assert!(decision.verdict.message.contains("set deletionPolicy to Retain"));
        // The deletion of the CRD is not blocked.
        let crd = Facts { parent_deletion: Some(ParentDeletion::Crd), ..facts(topic) };
        assert!(topic_kept(&object, &crd).is_some());
    }
    let crd = Facts { parent_deletion: Some(ParentDeletion::Crd), ..facts(own_topic()) };
    assert!(topic_kept(&object, &crd).is_none(), "the topic can be deleted");
}

#[test]
fn no_topic_of_a_paused_cluster_is_deleted() {
    let paused = ClusterFacts::Found(ClusterView { paused: true, ..view() });
    let decision = decide(&deleted_object(), &Facts { cluster: paused.clone(), ..facts(own_topic()) });
    assert_eq!((decision.actions.len(), decision.verdict.reason), (0, Reason::ClusterPaused));
    let absent = Facts { cluster: paused, ..facts(TopicFacts::Missing) };
    assert!(topic_kept(&deleted_object(), &absent).is_some());
}

#[test]
fn the_deletion_of_a_protected_topic_waits_and_says_what_to_do() {
    let protected = || topic("t-1", 3, &[(DELETION_PROTECTION, "true")]);
    // Protected by the field, by another client, or by a field that the brokers have not accepted yet.
    for (field, found) in [(Some(true), protected()), (None, protected()), (Some(true), topic("t-1", 3, &[]))]
    {
        let mut simulation = Simulation::new(deleted_object(), facts_with(found));
        simulation.object.spec.deletion_protection = field;
        let verdict = simulation.reconcile().verdict;
        assert_eq!((verdict.reason, simulation.released), (Reason::DeletionProtected, false));
        assert!(
            verdict.message.contains("deletionProtection to false") && verdict.message.contains("to Retain")
        );
        for parent in [ParentDeletion::Namespace, ParentDeletion::Crd] {
            let facts = Facts { parent_deletion: Some(parent), ..simulation.facts.clone() };
            assert!(topic_kept(&simulation.object, &facts).is_some());
        }
        simulation.object.spec.deletion_protection = Some(false);
        simulation.reconcile();
        assert!(simulation.released && matches!(simulation.facts.topic, TopicFacts::Missing));
    }
}

#[test]
fn only_the_field_ends_the_protection() {
    let object = managing(object(|spec| spec.config = Some(map(&[]))), "t-1");
    let mut simulation = Simulation::new(object, facts(own_topic()));
    for (field, expected) in
        [(None, None), (Some(true), Some("true")), (None, Some("true")), (Some(false), None)]
    {
        simulation.object.spec.deletion_protection = field;
        assert_eq!(simulation.reconcile().verdict.reason, Reason::Synced);
        assert_eq!(
            simulation.facts.topic.topic().unwrap().setting(DELETION_PROTECTION),
            expected,
            "{field:?}"
        );
    }
}
