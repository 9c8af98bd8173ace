//! Properties that hold for every input.

use proptest::prelude::*;

use super::*;
use crate::dependent::ParentDeletion;
use crate::topic::facts::differences;

/// Values that are equal to the brokers, and others.
fn settings() -> impl Strategy<Value = BTreeMap<String, String>> {
    let names = prop::sample::select(vec!["segment.bytes", "max.message.bytes", "message.timestamp.type"]);
    let values = prop::sample::select(vec!["7", "007", " 7 ", "8", "true", "TRUE", "CreateTime", ""]);
    prop::collection::btree_map(names.prop_map(str::to_string), values.prop_map(str::to_string), 0..3)
}

fn profile() -> impl Strategy<Value = Option<String>> {
    let names = prop::sample::select(vec!["low", "high", "bulk", "night"]);
    prop::option::of(names.prop_map(str::to_string))
}

fn id() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["t-1", "t-2"]).prop_map(str::to_string)
}

fn replicas() -> impl Strategy<Value = Replicas> {
    (1..4, 0..4, 0..2, prop::option::weighted(0.3, 1..4)).prop_map(
        |(current, in_sync, uneven, to): (i32, i32, i32, Option<i32>)| Replicas {
            current,
            in_sync: in_sync.min(current),
            target: to.map_or(current..=current + uneven, |to| to..=to),
            moving: to.map(|to| Moving { partitions: 1, resizing: (to != current).into(), bytes: None }),
        },
    )
}

fn count() -> impl Strategy<Value = Option<i32>> {
    prop::option::of(1..4)
}

fn accepts_writes(topic: &Topic) -> bool {
    let minimum = topic.setting(MIN_IN_SYNC).map_or(1, |text| text.parse().unwrap());
    topic.replicas.in_sync >= topic.replicas.current.min(minimum)
}

fn found() -> impl Strategy<Value = TopicFacts> {
    let there = (id(), 1..6i32, settings(), profile(), prop::bool::weighted(0.1), replicas(), count())
        .prop_map(|(id, partitions, mut own, profile, internal, replicas, minimum)| {
            own.extend(minimum.map(|count| (MIN_IN_SYNC.to_string(), count.to_string())));
            own.values_mut().for_each(|value| *value = normalized(value));
            own.extend(profile.map(|profile| (PROFILE_SETTING.to_string(), profile)));
            let own: Vec<(&str, &str)> = own.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
            TopicFacts::Found(Topic { internal, replicas, ..topic(&id, partitions, &own) })
        });
    prop_oneof![
        6 => there,
        3 => Just(TopicFacts::Missing),
        1 => Just(TopicFacts::Unknown),
        1 => Just(TopicFacts::Unreachable("no answer".into())),
        1 => Just(TopicFacts::Refused("no".into())),
    ]
}

fn cluster() -> impl Strategy<Value = ClusterFacts> {
    let there = (prop::bool::weighted(0.9), prop::bool::weighted(0.2)).prop_map(|(ready, paused)| {
        let ready = if ready { Ok(()) } else { Err("starting".to_string()) };
        ClusterFacts::Found(ClusterView { ready, paused, ..view() })
    });
    prop_oneof![8 => there, 1 => Just(ClusterFacts::Missing), 1 => Just(ClusterFacts::BeingDeleted)]
}

fn objects() -> impl Strategy<Value = ChronikTopic> {
    let policies = (
        prop::sample::select(vec![AdoptionPolicy::Never, AdoptionPolicy::IfEqual, AdoptionPolicy::Always]),
        prop::sample::select(vec![TopicDeletionPolicy::Retain, TopicDeletionPolicy::Delete]),
    );
    let wanted = (1..6i32, profile(), prop::option::of(settings()), count(), count());
    let life = (prop::option::of(id()), any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>());
    (policies, wanted, life).prop_map(|((adoption, deletion), wanted, life)| {
        let (partitions, profile, config, replicas, minimum) = wanted;
        let (owned, fresh, creating, finalizer, deleted) = life;
        let mut made = object(|spec| {
            (spec.partitions, spec.wal_profile, spec.config) = (partitions, profile, config);
            (spec.replicas, spec.min_in_sync_replicas) = (replicas, minimum);
            (spec.adoption_policy, spec.deletion_policy) = (adoption, deletion);
        });
        if let Some(id) = owned {
            made = managing(made, &id);
        }
        if creating {
            let status = made.status.get_or_insert_default();
            conditions::set(&mut status.conditions, &time(1), Some(1), "Synced", false, "Creating", "");
        }
        if !fresh {
            made.metadata.generation = Some(2);
        }
        made.metadata.finalizers = finalizer.then(|| vec![FINALIZER.to_string()]);
        if deleted { being_deleted(made) } else { made }
    })
}

fn simulations() -> impl Strategy<Value = Simulation> {
    let parent_deletion = prop_oneof![
        8 => Just(None),
        1 => Just(Some(ParentDeletion::Namespace)),
        1 => Just(Some(ParentDeletion::Crd)),
    ];
    let conflicting_object = prop::option::weighted(0.1, Just("older".to_string()));
    let parts = (objects(), cluster(), found(), parent_deletion, conflicting_object);
    parts.prop_map(|(object, cluster, topic, parent_deletion, conflicting_object)| {
        let parent_deletion = parent_deletion.filter(|_| is_being_deleted(&object));
        Simulation::new(object, Facts { cluster, conflicting_object, parent_deletion, topic })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4096))]

    /// A reconciliation terminates, and a second one changes nothing. The simulation panics if the actions never end,
    /// if a topic would shrink, or if a topic would be deleted that the object does not manage.
    #[test]
    fn reconciling_terminates_and_is_idempotent(mut simulation in simulations()) {
        let decision = simulation.reconcile();
        if simulation.released {
            prop_assert!(is_being_deleted(&simulation.object));
            return Ok(());
        }
        prop_assert!(!decision.verdict.message.is_empty());
        if is_being_deleted(&simulation.object) {
            return Ok(());
        }
        if decision.verdict.is_ready() {
            let found = simulation.facts.topic.topic().expect("a ready topic exists");
            prop_assert_eq!(owned_id(&simulation.object), Some(&found.id));
            prop_assert_eq!(found.partitions, simulation.object.spec.partitions);
            prop_assert_eq!(differences(&simulation.object, found), vec![]);
            if let Some(wanted) = simulation.object.spec.replicas {
                prop_assert_eq!((found.replicas.current, &found.replicas.target), (wanted, &(wanted..=wanted)));
            }
        }
        // The written status leads to the same decision.
        let written = simulation.object.status.clone();
        let again = simulation.reconcile();
        prop_assert_eq!(&again.verdict, &decision.verdict);
        prop_assert_eq!(simulation.object.status.map(|s| s.conditions), written.map(|s| s.conditions));
    }

    /// If the brokers respond, the cluster is not paused and there is no conflict, the topic becomes ready. The
    /// exceptions are an unknown WAL profile and surplus partitions.
    #[test]
    fn a_topic_becomes_ready_if_nothing_prevents_it(mut simulation in simulations()) {
        let (TopicFacts::Missing | TopicFacts::Found(_)) = simulation.facts.topic else { return Ok(()) };
        simulation.facts.cluster = ClusterFacts::Found(view());
        simulation.facts.conflicting_object = None;
        simulation.object.metadata.deletion_timestamp = None;
        simulation.object.spec.adoption_policy = AdoptionPolicy::Always;
        if let TopicFacts::Found(topic) = &mut simulation.facts.topic {
            topic.internal = false;
        }
        let wanted = simulation.object.spec.wal_profile.clone();
        let most = simulation.facts.topic.topic().map_or(0, |t| t.partitions);
        let expected = if wanted.as_deref() == Some("night") {
            Reason::UnknownWalProfile
        } else if most > simulation.object.spec.partitions {
            Reason::TooManyPartitions
        } else {
            Reason::Synced
        };
        // The moves of others end, and then its own.
        for _ in 0..2 {
            simulation.reconcile();
            simulation.catch_up();
        }
        prop_assert_eq!(simulation.reconcile().verdict.reason, expected);
    }

    #[test]
    fn no_change_stops_producers(mut simulation in simulations()) {
        if simulation.facts.topic.topic().is_some_and(accepts_writes) {
            simulation.reconcile();
            prop_assert!(simulation.facts.topic.topic().is_none_or(accepts_writes));
        }
    }

    /// An object that is being deleted can be deleted, unless its topic has to be deleted first and the brokers cannot
    /// do it.
    #[test]
    fn deletion_only_waits_for_the_topic(mut simulation in simulations()) {
        simulation.object = being_deleted(simulation.object);
        let deletes_topic = simulation.object.spec.deletion_policy == TopicDeletionPolicy::Delete
            && simulation.object.metadata.finalizers.is_some();
        let before = simulation.facts.topic.topic().cloned();
        let owned = owned_id(&simulation.object).cloned();
        let decision = simulation.reconcile();
        if simulation.object.metadata.finalizers.is_none() {
            prop_assert!(decision.actions.is_empty() && !simulation.released);
        } else if !simulation.released {
            prop_assert!(deletes_topic && owned.is_some() && simulation.facts.parent_deletion.is_none());
            prop_assert!(!decision.verdict.is_ready() && !decision.verdict.message.is_empty());
            let ClusterFacts::Found(view) = &simulation.facts.cluster else { panic!("waits for a missing cluster") };
            prop_assert!(view.paused || simulation.facts.topic.topic().is_none());
            prop_assert!(!matches!(simulation.facts.topic, TopicFacts::Missing));
        }
        // Topics that the object does not manage are not changed.
        if let Some(before) = before.filter(|topic| !deletes_topic || Some(&topic.id) != owned.as_ref()) {
            prop_assert_eq!(simulation.facts.topic.topic(), Some(&before));
        }
    }

    /// A topic that the object does not manage is only changed if the adoption policy allows it.
    #[test]
    fn other_topics_are_not_changed(mut simulation in simulations()) {
        let Some(before) = simulation.facts.topic.topic().cloned() else { return Ok(()) };
        if owned_id(&simulation.object) == Some(&before.id)
            || simulation.object.spec.adoption_policy == AdoptionPolicy::Always
        {
            return Ok(());
        }
        simulation.reconcile();
        prop_assert_eq!(simulation.facts.topic.topic(), Some(&before));
    }
}
