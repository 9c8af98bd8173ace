//! The input of decisions about a topic: the wanted state from the object, and the observed state. No I/O here.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::metadata::config::MIN_IN_SYNC;
use kube::{Resource, ResourceExt};

use crate::broker::kafka::Topic;
use crate::crd::topic::TopicDeletionPolicy;
use crate::crd::{ChronikCluster, ChronikTopic, conditions};

/// The topic setting that selects the WAL profile.
pub const PROFILE_SETTING: &str = "chronik.wal.profile";

/// The built-in WAL profiles.
pub const BUILT_IN_PROFILES: [&str; 4] = ["high", "low", "medium", "ultra"];

/// Set on objects with `deletionPolicy: Delete`, so that the operator can delete the topic first.
pub const FINALIZER: &str = "chronik.io/topic";

/// The observed state.
#[derive(Clone, Debug)]
pub struct Facts {
    pub cluster: ClusterFacts,
    /// The name of another object that already manages this topic.
    pub conflicting_object: Option<String>,
    /// If the object is being deleted: whether its namespace or CRD is, too. The finalizer must not block that.
    pub parent_deletion: Option<ParentDeletion>,
    pub topic: TopicFacts,
}

/// The ChronikCluster that the object refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterFacts {
    Missing,
    BeingDeleted,
    Found(ClusterView),
}

/// The properties of a cluster that matter for its topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// `Err`: why the brokers cannot be queried yet.
    pub ready: Result<(), String>,
    /// Whether `spec.paused` is set, so that nothing may be changed.
    pub paused: bool,
    /// All WAL profiles, including the built-in ones.
    pub profiles: BTreeSet<String>,
}

/// What is being deleted together with an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParentDeletion {
    Namespace,
    /// The CustomResourceDefinition of ChronikTopic.
    Crd,
}

/// The topic, as the brokers report it.
#[derive(Clone, Debug)]
pub enum TopicFacts {
    /// The brokers were not queried.
    Unknown,
    Unreachable(String),
    /// The brokers rejected the query, with this error.
    Refused(String),
    /// There is no topic with this name.
    Missing,
    Found(Topic),
}

impl ClusterView {
    pub fn of(cluster: &ChronikCluster) -> ClusterFacts {
        if cluster.meta().deletion_timestamp.is_some() {
            return ClusterFacts::BeingDeleted;
        }
        let built_in = BUILT_IN_PROFILES.into_iter().map(str::to_string);
        ClusterFacts::Found(ClusterView {
            ready: ready(cluster),
            paused: cluster.spec.paused,
            profiles: built_in.chain(cluster.spec.wal_profiles.keys().cloned()).collect(),
        })
    }
}

/// The brokers are only queried if the cluster has its id and its status says that some of them work. Otherwise each topic of
/// a cluster that is down would run into a timeout.
fn ready(cluster: &ChronikCluster) -> Result<(), String> {
    let name = cluster.name_any();
    let Some(status) = &cluster.status else {
        return Err(format!("the cluster {name} has not been started yet"));
    };
    if status.cluster_id.is_none() {
        return Err(format!("the cluster {name} has no id yet"));
    }
    // One partition that lacks replicas makes the cluster unavailable. That must stop neither the other topics, nor the change
    // of `minInSyncReplicas` that ends it.
    let has_broker = status.brokers.iter().any(|broker| broker.phase == "Ready");
    if has_broker || ["Available", "Ready"].iter().any(|kind| conditions::is_true(&status.conditions, kind)) {
        return Ok(());
    }
    let ready = status.conditions.iter().find(|c| c.type_ == "Ready");
    Err(match ready {
        Some(c) if c.message.is_empty() => format!("the cluster {name} is not ready: {}", c.reason),
        Some(c) => format!("the cluster {name} is not ready: {}: {}", c.reason, c.message),
        None => format!("the cluster {name} is not ready"),
    })
}

/// The name of the Kafka topic.
pub fn topic_name(object: &ChronikTopic) -> String {
    object.spec.topic_name.clone().unwrap_or_else(|| object.name_any())
}

pub fn has_finalizer(object: &ChronikTopic) -> bool {
    object.finalizers().iter().any(|f| f == FINALIZER)
}

pub fn wants_finalizer(object: &ChronikTopic) -> bool {
    object.spec.deletion_policy == TopicDeletionPolicy::Delete
}

pub fn is_being_deleted(object: &ChronikTopic) -> bool {
    object.meta().deletion_timestamp.is_some()
}

/// The name of the object that manages the topic instead of this one. Of several objects for the same topic, the oldest
/// one manages it; if they were created in the same second, the first one by name. An object that is being deleted
/// still counts, because its deletion may delete the topic.
pub fn conflicting_object<'a>(
    object: &ChronikTopic,
    others: impl IntoIterator<Item = &'a ChronikTopic>,
) -> Option<String> {
    // An object without a creation time counts as the youngest.
    let order = |o: &ChronikTopic| {
        let created = o.meta().creation_timestamp.as_ref().map(|t| t.0);
        (created.is_none(), created, o.name_any())
    };
    let same = |other: &&ChronikTopic| {
        other.namespace() == object.namespace()
            && other.name_any() != object.name_any()
            && other.spec.cluster_ref == object.spec.cluster_ref
            && topic_name(other) == topic_name(object)
    };
    let first = others.into_iter().filter(same).map(order).min()?;
    (first < order(object)).then_some(first.2)
}

/// The topic settings that the object asks for, including the WAL profile.
pub fn wanted_settings(object: &ChronikTopic) -> BTreeMap<String, String> {
    let mut settings = object.spec.config.clone().unwrap_or_default();
    // The schema does not allow the WAL profile in `config`. If it is there all the same, `walProfile` takes
    // precedence.
    settings.remove(PROFILE_SETTING);
    if let Some(profile) = &object.spec.wal_profile {
        settings.insert(PROFILE_SETTING.to_string(), profile.clone());
    }
    if let Some(count) = object.spec.min_in_sync_replicas {
        settings.insert(MIN_IN_SYNC.to_string(), count.to_string());
    }
    settings
}

/// A setting that differs from the spec. `None`: not set on the topic itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub setting: String,
    pub found: Option<String>,
    pub wanted: Option<String>,
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let found = self.found.as_deref().unwrap_or("not set");
        write!(f, "{}: {found} instead of {}", self.setting, self.wanted.as_deref().unwrap_or("not set"))
    }
}

/// The settings that differ, by name. Without `config`, only the WAL profile and `minInSyncReplicas` are compared.
pub fn differences(object: &ChronikTopic, topic: &Topic) -> Vec<Difference> {
    let own = topic.own_settings();
    let wanted = wanted_settings(object);
    let names: BTreeSet<&String> = own.keys().chain(wanted.keys()).collect();
    let managed =
        |name: &str| name == PROFILE_SETTING || wanted.contains_key(name) || object.spec.config.is_some();
    let differ = |name: &&String| managed(name) && !same_value(own.get(*name), wanted.get(*name));
    let difference = |name: &String| Difference {
        setting: name.clone(),
        found: own.get(name).cloned(),
        wanted: wanted.get(name).cloned(),
    };
    names.into_iter().filter(differ).map(difference).collect()
}

/// Whether the brokers would store the same value for both: they trim values and normalize numbers and booleans.
fn same_value(one: Option<&String>, other: Option<&String>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => {
            let (one, other) = (one.trim(), other.trim());
            let boolean = |word: &str| ["true", "false"].iter().any(|t| word.eq_ignore_ascii_case(t));
            let number = |word: &str| word.parse::<i64>().ok();
            one == other
                || (boolean(one) && one.eq_ignore_ascii_case(other))
                || (number(one).is_some() && number(one) == number(other))
        }
        (None, None) => true,
        _ => false,
    }
}
