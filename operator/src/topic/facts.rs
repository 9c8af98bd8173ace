//! The input of decisions about a topic: the wanted state from the object, and the observed state. No I/O here.

use std::collections::{BTreeMap, BTreeSet};

use chronik_logic_data::balance::LEADER_RACKS;
use chronik_logic_data::metadata::config::tier::decides_retention;
use chronik_logic_data::metadata::config::{DELETION_PROTECTION, MIN_IN_SYNC};
use kube::ResourceExt;

use crate::broker::kafka::Topic;
use crate::broker::settings::same_value;
use crate::crd::ChronikTopic;
use crate::crd::topic::TopicDeletionPolicy;
use crate::dependent::{ClusterFacts, ParentDeletion};

/// The topic setting that selects the WAL profile.
pub const PROFILE_SETTING: &str = "chronik.wal.profile";

/// `kafka-reassign-partitions` and Cruise Control set these for the duration of a reassignment, and remove them afterwards.
const THROTTLES: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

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

/// The name of the Kafka topic.
pub fn topic_name(object: &ChronikTopic) -> String {
    object.spec.topic_name.clone().unwrap_or_else(|| object.name_any())
}

pub fn wants_finalizer(object: &ChronikTopic) -> bool {
    object.spec.deletion_policy == TopicDeletionPolicy::Delete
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
    if let Some(is_tiered) = object.spec.tiered {
        settings
            .insert(chronik_logic_data::metadata::config::tier::ENABLE.to_string(), is_tiered.to_string());
    }
    if let Some(racks) = object.spec.leader_racks.as_ref().filter(|racks| !racks.is_empty()) {
        settings.insert(LEADER_RACKS.to_string(), racks.join(","));
    }
    if object.spec.deletion_protection == Some(true) {
        settings.insert(DELETION_PROTECTION.to_string(), "true".to_string());
    }
    settings
}

/// Whether the brokers refuse to delete the topic.
pub fn is_protected(topic: &Topic) -> bool {
    topic.setting(DELETION_PROTECTION) == Some("true")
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

/// The settings that differ, by name. Without `config`, only those that have a field are compared.
/// Throttles and the [retention settings](kept_retention) are only compared if `config` has them.
pub fn differences(object: &ChronikTopic, topic: &Topic) -> Vec<Difference> {
    let own = topic.own_settings();
    let wanted = wanted_settings(object);
    let names: BTreeSet<&String> = own.keys().chain(wanted.keys()).collect();
    let managed = |name: &str| match name {
        PROFILE_SETTING => true,
        LEADER_RACKS if object.spec.leader_racks.is_some() => true,
        // A `config` that does not mention the protection must not remove it.
        DELETION_PROTECTION => {
            object.spec.deletion_protection.is_some_and(|wanted| wanted != is_protected(topic))
        }
        _ if THROTTLES.contains(&name) || decides_retention(name) => wanted.contains_key(name),
        _ => wanted.contains_key(name) || object.spec.config.is_some(),
    };

    let is_same = |name: &str| {
        own.get(name).zip(wanted.get(name)).is_some_and(|(own, wanted)| same_value(name, own, wanted))
    };

    let differ = |name: &&String| managed(name) && !is_same(name);
    let difference = |name: &String| Difference {
        setting: name.clone(),
        found: own.get(name).cloned(),
        wanted: wanted.get(name).cloned(),
    };
    names.into_iter().filter(differ).map(difference).collect()
}

/// The topic's retention settings that its `config` lacks, as `NAME=VALUE`. They are not reset, because the defaults could
/// delete records.
pub fn kept_retention(object: &ChronikTopic, topic: &Topic) -> Vec<String> {
    let Some(config) = &object.spec.config else { return Vec::new() };
    let kept = topic
        .own_settings()
        .into_iter()
        .filter(|(name, _)| decides_retention(name) && !config.contains_key(name));
    kept.map(|(name, value)| format!("{name}={value}")).collect()
}
