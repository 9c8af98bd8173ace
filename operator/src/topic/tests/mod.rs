//! Objects, clusters and topics for tests, and a small simulation of the brokers.

mod decisions;
mod deletions;
mod leader_racks;
mod properties;
mod replicas;
mod statuses;

use std::collections::BTreeMap;

use chronik_client::{ConfigEntry, ConfigSource};
use chronik_logic_data::metadata::config::MIN_IN_SYNC;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::Resource;

use super::decide::{Action, Decision, decide, owned_id};
use super::facts::{FINALIZER, Facts, PROFILE_SETTING, TopicFacts};
use super::status::status;
use crate::broker::kafka::{Moving, Replicas, Topic};
use crate::crd::topic::{
    AdoptionPolicy, ChronikTopicSpec, ChronikTopicStatus, ClusterRef, TopicDeletionPolicy,
};
use crate::crd::{ChronikTopic, conditions};
use crate::dependent::{BUILT_IN_PROFILES, ClusterFacts, ClusterView, Reason, is_being_deleted};

pub fn time(second: i64) -> Time {
    Time(Timestamp::from_second(second).unwrap())
}

/// The ChronikTopic `orders` of the cluster `demo`, as it is just after its creation.
pub fn object(change: impl FnOnce(&mut ChronikTopicSpec)) -> ChronikTopic {
    let mut spec = ChronikTopicSpec {
        cluster_ref: ClusterRef { name: "demo".into() },
        partitions: 3,
        ..Default::default()
    };
    change(&mut spec);
    let mut object = ChronikTopic::new("orders", spec);
    let meta = object.meta_mut();
    (meta.namespace, meta.uid) = (Some("shop".into()), Some("u-1".into()));
    (meta.generation, meta.creation_timestamp) = (Some(1), Some(time(1_000)));
    object
}

/// Changes an object so that it manages the topic with this id and is ready.
pub fn managing(mut object: ChronikTopic, id: &str) -> ChronikTopic {
    let generation = object.metadata.generation;
    let mut status = ChronikTopicStatus {
        observed_generation: generation,
        topic_id: Some(id.into()),
        ..ChronikTopicStatus::default()
    };
    for kind in ["Ready", "Synced"] {
        conditions::set(&mut status.conditions, &time(1_001), generation, kind, true, "Synced", "");
    }
    object.status = Some(status);
    if object.spec.deletion_policy == TopicDeletionPolicy::Delete {
        object.meta_mut().finalizers = Some(vec![FINALIZER.into()]);
    }
    object
}

pub fn being_deleted(mut object: ChronikTopic) -> ChronikTopic {
    object.meta_mut().deletion_timestamp = Some(time(2_000));
    object
}

pub fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

/// A topic with these settings, on brokers whose default profile is `high`.
pub fn topic(id: &str, partitions: i32, own: &[(&str, &str)]) -> Topic {
    let mut own = map(own);
    let profile = own.remove(PROFILE_SETTING);
    let entry = |name: String, value: String, source| ConfigEntry {
        name,
        value: Some(value),
        source,
        read_only: false,
    };
    let mut settings = vec![match profile {
        Some(profile) => entry(PROFILE_SETTING.into(), profile, ConfigSource::Topic),
        None => entry(PROFILE_SETTING.into(), "high".into(), ConfigSource::Default),
    }];
    settings.extend(own.into_iter().map(|(name, value)| entry(name, value, ConfigSource::Topic)));
    Topic { id: id.into(), internal: false, partitions, replicas: settled(1), settings }
}

/// This many replicas, all in sync.
pub fn settled(count: i32) -> Replicas {
    Replicas { current: count, in_sync: count, target: count..=count, moving: None }
}

pub fn view() -> ClusterView {
    let profiles = BUILT_IN_PROFILES.into_iter().chain(["bulk"]).map(str::to_string).collect();
    ClusterView { ready: Ok(()), paused: false, profiles, racks: None }
}

pub fn facts(topic: TopicFacts) -> Facts {
    Facts { cluster: ClusterFacts::Found(view()), conflicting_object: None, parent_deletion: None, topic }
}

pub fn facts_with(topic: Topic) -> Facts {
    facts(TopicFacts::Found(topic))
}

impl TopicFacts {
    pub fn topic(&self) -> Option<&Topic> {
        match self {
            TopicFacts::Found(topic) => Some(topic),
            _ => None,
        }
    }
}

/// An object and its environment. Actions change it as the brokers and Kubernetes would.
#[derive(Clone, Debug)]
pub struct Simulation {
    pub object: ChronikTopic,
    pub facts: Facts,
    /// Whether the object has been released for deletion.
    pub released: bool,
    pub next_id: u32,
}

/// The form in which the brokers store a value.
fn normalized(value: &str) -> String {
    let value = value.trim();
    match (value.parse::<i64>(), value.to_ascii_lowercase()) {
        (Ok(number), _) => number.to_string(),
        (_, word) if word == "true" || word == "false" => word,
        _ => value.to_string(),
    }
}

impl Simulation {
    pub fn new(object: ChronikTopic, facts: Facts) -> Simulation {
        Simulation { object, facts, released: false, next_id: 100 }
    }

    fn set_topic_id(&mut self, id: String) {
        self.object.status.get_or_insert_default().topic_id = Some(id);
    }

    pub fn replicas(&mut self) -> &mut Replicas {
        let TopicFacts::Found(found) = &mut self.facts.topic else { panic!("there is no topic") };
        &mut found.replicas
    }

    /// Completes all moves, and brings all replicas in sync.
    pub fn catch_up(&mut self) {
        if let TopicFacts::Found(Topic { replicas, .. }) = &mut self.facts.topic {
            *replicas = Replicas { target: replicas.target.clone(), ..settled(*replicas.target.start()) };
        }
    }

    pub fn carry_out(&mut self, action: &Action) {
        let found = self.facts.topic.clone();
        match action {
            Action::AddFinalizer => self.object.meta_mut().finalizers = Some(vec![FINALIZER.into()]),
            Action::RemoveFinalizer => self.object.meta_mut().finalizers = None,
            Action::AllowDeletion { .. } => self.released = true,
            Action::Create { partitions, replicas, settings, .. } => {
                assert!(matches!(found, TopicFacts::Missing), "creates an existing topic");
                self.next_id += 1;
                let id = format!("t-{}", self.next_id);
                let own: Vec<(&str, String)> =
                    settings.iter().map(|(n, v)| (n.as_str(), normalized(v))).collect();
                let own: Vec<(&str, &str)> = own.iter().map(|(n, v)| (*n, v.as_str())).collect();
                self.facts.topic = TopicFacts::Found(topic(&id, *partitions, &own));
                *self.replicas() = settled(replicas.unwrap_or(1));
                self.set_topic_id(id);
            }
            Action::Adopt { id, .. } => self.set_topic_id(id.clone()),
            Action::Alter { changes, .. } => {
                let TopicFacts::Found(found) = found else { panic!("alters a missing topic") };
                let mut own = found.own_settings();
                for change in changes {
                    match &change.wanted {
                        Some(value) => own.insert(change.setting.clone(), normalized(value)),
                        None => own.remove(&change.setting),
                    };
                }
                let own: Vec<(&str, &str)> = own.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
                let altered = topic(&found.id, found.partitions, &own);
                self.facts.topic = TopicFacts::Found(Topic { settings: altered.settings, ..found });
            }
            Action::Grow { from, to, .. } => {
                let TopicFacts::Found(found) = &mut self.facts.topic else { panic!("grows a missing topic") };
                assert!(found.partitions == *from && to > from, "a topic only grows");
                found.partitions = *to;
            }
            Action::Resize { to, .. } => {
                let partitions = found.topic().expect("resizes a missing topic").partitions;
                let replicas = self.replicas();
                assert!(replicas.moving.iter().all(|m| m.resizing == m.partitions), "disturbs a rebalance");
                replicas.target = *to..=*to;
                replicas.moving = Some(Moving { partitions, resizing: partitions, bytes: Some(2048) });
            }
            Action::Delete { id } => {
                let TopicFacts::Found(found) = found else { panic!("deletes a missing topic") };
                assert_eq!(&found.id, id);
                assert!(!super::facts::is_protected(&found), "deletes a protected topic");
                assert_eq!(owned_id(&self.object), Some(id), "deletes a topic that it does not manage");
                assert!(is_being_deleted(&self.object));
                assert_eq!(self.object.spec.deletion_policy, TopicDeletionPolicy::Delete);
                assert_eq!(self.facts.conflicting_object, None);
                self.facts.topic = TopicFacts::Missing;
            }
        }
    }

    /// One reconciliation: decides and acts until nothing is left to do, then updates the status.
    pub fn reconcile(&mut self) -> Decision {
        for _ in 0..4 {
            let decision = decide(&self.object, &self.facts);
            if decision.actions.is_empty() || self.released {
                let status =
                    status(&self.object, &decision.verdict, decision.observed.as_ref(), &time(3_000));
                self.object.status = Some(status);
                return decision;
            }
            decision.actions.iter().for_each(|action| self.carry_out(action));
        }
        panic!("the actions never end: {:?}", decide(&self.object, &self.facts).actions);
    }
}

pub fn reason(object: &ChronikTopic, facts: &Facts) -> Reason {
    decide(object, facts).verdict.reason
}

pub fn adopting(policy: AdoptionPolicy) -> ChronikTopic {
    object(|spec| spec.adoption_policy = policy)
}
