//! Decides what to do about a topic. Pure functions: the same facts lead to the same decision, and after the actions
//! of a few decisions have been carried out, the next one has none.
//!
//! The object is the ChronikTopic in Kubernetes, and the topic is the one at the brokers. An object manages a topic once
//! its status has the topic's id; to adopt a topic is to record that id. A verdict is the reason and the message for the
//! object's conditions. Drift is a change that another client has made to a topic that matched the spec.

use std::collections::BTreeMap;

use chronik_client::{Refusal, ResponseError};
use chronik_logic_data::balance::LEADER_RACKS;
use chronik_logic_data::metadata::config::{DELETION_PROTECTION, MIN_IN_SYNC};

use super::facts::{
    Difference, Facts, PROFILE_SETTING, TopicFacts, differences, is_protected, topic_name, wanted_settings,
    wants_finalizer,
};
use super::replicas;
use crate::broker::kafka::Topic;
use crate::crd::topic::{AdoptionPolicy, ChronikTopicStatus, ReassignmentStatus, TopicDeletionPolicy};
use crate::crd::{ChronikTopic, conditions};
use crate::dependent::{
    ClusterFacts, ClusterView, ParentDeletion, Reason, Verdict, has_finalizer, is_being_deleted,
};

/// One step towards the wanted state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    AddFinalizer,
    RemoveFinalizer,
    /// Remove the finalizer, so that the object is deleted. The topic, if there is one, is kept; `why` is then
    /// reported.
    AllowDeletion {
        why: Option<String>,
    },
    /// `vanished`: the id of the topic that this object managed, if it no longer exists.
    Create {
        partitions: i32,
        replicas: Option<i32>,
        settings: BTreeMap<String, String>,
        vanished: Option<String>,
    },
    /// Manage the existing topic with this id from now on. `previous`: the id of the topic that it replaces.
    Adopt {
        id: String,
        previous: Option<String>,
    },
    /// `drift`: whether another client has changed the topic.
    Alter {
        changes: Vec<Difference>,
        drift: bool,
    },
    Grow {
        from: i32,
        to: i32,
        drift: bool,
    },
    /// Begins the moves that give each partition this many replicas.
    Resize {
        to: i32,
        drift: bool,
    },
    /// Deletes the topic with its records, if it still has this id.
    Delete {
        id: String,
    },
}

/// The observed topic, for the status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// The topic that this object manages.
    pub id: Option<String>,
    pub partitions: Option<i32>,
    pub replicas: Option<i32>,
    pub reassignment: Option<ReassignmentStatus>,
    pub wal_profile: Option<String>,
    pub drift: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub actions: Vec<Action>,
    pub verdict: Verdict,
    /// `None`: the topic was not observed, and the status keeps its last known state.
    pub observed: Option<Observed>,
}

impl Decision {
    fn wait(reason: Reason, message: impl Into<String>) -> Decision {
        Decision { actions: Vec::new(), verdict: Verdict::new(reason, message), observed: None }
    }

    fn with_observed(self, observed: Observed) -> Decision {
        Decision { observed: Some(observed), ..self }
    }
}

/// Decides what to do for an object, and what its status should say.
pub fn decide(object: &ChronikTopic, facts: &Facts) -> Decision {
    if is_being_deleted(object) {
        return decide_deletion(object, facts);
    }
    let mut decision = decide_update(object, facts);
    let finalizer = match (wants_finalizer(object), has_finalizer(object)) {
        (true, false) => Some(Action::AddFinalizer),
        (false, true) => Some(Action::RemoveFinalizer),
        _ => None,
    };
    // The finalizer comes first: a topic that must be deleted with its object must never exist without it.
    decision.actions.splice(0..0, finalizer);
    decision
}

/// Decides for an object that is not being deleted.
fn decide_update(object: &ChronikTopic, facts: &Facts) -> Decision {
    let name = topic_name(object);
    if let Some(other) = &facts.conflicting_object {
        let why = format!("the topic {name} is already managed by the older ChronikTopic {other}");
        return Decision::wait(Reason::Conflict, why).with_observed(Observed::default());
    }
    let cluster = match facts.cluster.ready(&object.spec.cluster_ref.name) {
        Ok(cluster) => cluster,
        Err(verdict) => return Decision { actions: Vec::new(), verdict, observed: None },
    };
    match &facts.topic {
        TopicFacts::Unknown => Decision::wait(Reason::ClusterNotReady, "the brokers were not queried"),
        TopicFacts::Unreachable(why) => Decision::wait(Reason::BrokerUnreachable, why),
        TopicFacts::Refused(why) => Decision::wait(Reason::Refused, why),
        TopicFacts::Missing => create_topic(object, cluster),
        TopicFacts::Found(topic) if owned_id(object) == Some(&topic.id) => {
            update_topic(object, cluster, topic, Vec::new())
        }
        TopicFacts::Found(topic) => adopt_topic(object, cluster, topic),
    }
}

/// Decides for the case that there is no topic with this name.
fn create_topic(object: &ChronikTopic, cluster: &ClusterView) -> Decision {
    let name = topic_name(object);
    let vanished = owned_id(object).cloned();
    let wait = if let Some(wait) = unknown_profile(object, cluster) {
        Some(wait)
    } else if cluster.paused {
        Some(paused(object, &format!("the topic {name} has to be created")))
    } else {
        None
    };
    // While waiting, keep the id of the vanished topic in the status.
    let observed = Observed { id: vanished.clone(), ..Observed::default() };
    if let Some(verdict) = wait {
        return Decision { actions: Vec::new(), verdict, observed: Some(observed) };
    }
    let create = Action::Create {
        partitions: object.spec.partitions,
        replicas: object.spec.replicas,
        settings: wanted_settings(object),
        vanished,
    };
    let verdict = Verdict::new(Reason::Creating, format!("the topic {name} is being created"));
    Decision { actions: vec![create], verdict, observed: Some(observed) }
}

/// Decides for the case that there is a topic with this name that this object does not manage yet.
fn adopt_topic(object: &ChronikTopic, cluster: &ClusterView, topic: &Topic) -> Decision {
    let name = topic_name(object);
    // `id: None` keeps the topic's id out of the status, where it would mean that this object manages the topic.
    let exists = |why: String| {
        Decision::wait(
            Reason::TopicExists,
            format!("the topic {name} already exists and is not managed by this object: {why}"),
        )
        .with_observed(Observed { id: None, ..observe(topic) })
    };
    if topic.internal {
        return exists("it is an internal topic of the brokers".to_string());
    }

    let unequal = all_differences(object, topic);
    // If the status says that a creation was under way and the topic equals the spec, it is assumed that this object has
    // created it and the response got lost. Then `adoptionPolicy` does not apply.
    let created_here = was_creating(object) && unequal.is_empty();
    match object.spec.adoption_policy {
        _ if created_here => {}
        AdoptionPolicy::Never => return exists("adoptionPolicy is Never".to_string()),
        AdoptionPolicy::IfEqual if !unequal.is_empty() => {
            let why = format!("adoptionPolicy is IfEqual, but it differs: {}", unequal.join("; "));
            return exists(why);
        }
        AdoptionPolicy::IfEqual | AdoptionPolicy::Always => {}
    }

    let wait = unknown_profile(object, cluster);
    let wait = wait
        .or_else(|| cluster.paused.then(|| paused(object, &format!("the topic {name} has to be adopted"))));
    // A topic that this object has created is adopted even if something else has to wait: writing the wait to the
    // status would erase the information that it was being created.
    if let Some(verdict) = wait.filter(|_| !created_here) {
        return Decision {
            actions: Vec::new(),
            verdict,
            observed: Some(Observed { id: None, ..observe(topic) }),
        };
    }

    let adopt = Action::Adopt { id: topic.id.clone(), previous: owned_id(object).cloned() };
    update_topic(object, cluster, topic, vec![adopt])
}

/// Decides how to change a topic that this object manages, or that it manages once `actions` are carried out.
fn update_topic(
    object: &ChronikTopic,
    cluster: &ClusterView,
    topic: &Topic,
    mut actions: Vec<Action>,
) -> Decision {
    let unknown_profile = unknown_profile(object, cluster);
    let differences = differences(object, topic);
    let lacks_partitions = topic.partitions < object.spec.partitions;
    // `actions` is only non-empty during an adoption. The differences of a topic that was not managed before are no
    // drift.
    let drifted = actions.is_empty() && drifts(object);
    let mut observed = Observed { id: Some(topic.id.clone()), ..observe(topic) };
    if drifted {
        observed.drift = all_differences(object, topic);
    }

    // A higher `min.insync.replicas` is held back while too few replicas are in sync, since it would stop producers.
    let held = differences.iter().find(|d| replicas::is_premature(object, topic, d));
    let mut changes = Vec::new();
    if !cluster.paused {
        // Neither the held setting nor a WAL profile that the cluster lacks is sent to the brokers.
        let is_sent = |d: &&Difference| {
            Some(*d) != held && !(d.setting == PROFILE_SETTING && unknown_profile.is_some())
        };
        changes = changes_for(object, topic, differences.iter().filter(is_sent).cloned().collect(), drifted);
    }
    let changing = !changes.is_empty();
    actions.extend(changes);

    // The first case that applies is reported.
    let verdict = if changing {
        Verdict::new(Reason::Applying, "changes are being applied")
    } else if let Some(unknown) = unknown_profile {
        unknown
    } else if cluster.paused
        && (lacks_partitions || !differences.is_empty() || replicas::difference(object, topic).is_some())
    {
        paused(object, &all_differences(object, topic).join("; "))
    } else if let Some(waiting) = replicas::waiting(object, topic, held) {
        waiting
    } else if topic.partitions > object.spec.partitions {
        Verdict::new(
            Reason::TooManyPartitions,
            format!(
                "the topic has {} partitions, but spec.partitions is {}. Partitions cannot be removed: raise spec.partitions",
                topic.partitions, object.spec.partitions
            ),
        )
    } else if let Some(unknown) = unknown_leader_racks(object, cluster, topic) {
        unknown
    } else {
        synced(object, topic)
    };
    Decision { actions, verdict, observed: Some(observed) }
}

fn synced(object: &ChronikTopic, topic: &Topic) -> Verdict {
    let mut message = format!("the topic {} matches the spec", topic_name(object));
    let kept = super::facts::kept_retention(object, topic);
    if !kept.is_empty() {
        message += &format!(
            ", and keeps {}, which spec.config lacks. To change a retention setting, give it a value there",
            kept.join(", ")
        );
    }
    Verdict::new(Reason::Synced, message)
}

/// The actions that change these settings, and then the numbers of replicas and partitions.
fn changes_for(
    object: &ChronikTopic,
    topic: &Topic,
    mut settings: Vec<Difference>,
    drift: bool,
) -> Vec<Action> {
    // Replicas are only removed once a lower `min.insync.replicas` is in effect.
    let changes_minimum = settings.iter().any(|d| d.setting == MIN_IN_SYNC);
    let factor = replicas::next_factor(object, topic).filter(|_| !changes_minimum);

    // Settings with a field of their own get separate requests, so that a rejected setting blocks none of them.
    let mut actions = Vec::new();
    for setting in [DELETION_PROTECTION, PROFILE_SETTING, MIN_IN_SYNC, LEADER_RACKS] {
        let changes: Vec<Difference> = settings.extract_if(.., |d| d.setting == setting).collect();
        if !changes.is_empty() {
            actions.push(Action::Alter { changes, drift });
        }
    }
    if !settings.is_empty() {
        actions.push(Action::Alter { changes: settings, drift });
    }

    if let Some(to) = factor {
        actions.push(Action::Resize { to, drift });
    }
    if topic.partitions < object.spec.partitions {
        actions.push(Action::Grow { from: topic.partitions, to: object.spec.partitions, drift });
    }
    actions
}

/// Decides for an object that is being deleted. The decision deletes its topic, lets the object go without deleting a
/// topic, or keeps both until the topic can be deleted.
fn decide_deletion(object: &ChronikTopic, facts: &Facts) -> Decision {
    if !has_finalizer(object) {
        // Kubernetes deletes the object by itself.
        return Decision::wait(Reason::Synced, "this object is being deleted, the topic is kept");
    }

    // The topic is only deleted if that is asked for, and if it is certain that it belongs to this object.
    let keep = |why: &str| keep_topic(object, why);
    if object.spec.deletion_policy == TopicDeletionPolicy::Retain {
        return keep("deletionPolicy is Retain");
    }
    // Deleting a namespace is no request to delete records, which may outlive it on retained volumes.
    if facts.parent_deletion == Some(ParentDeletion::Namespace) {
        return keep("the namespace is being deleted");
    }
    // Without a topic id in its status, the object manages no topic.
    let Some(own) = owned_id(object) else {
        if was_creating(object) {
            return keep("it may exist, but it is not certain that this object has created it");
        }
        return allow_deletion(None);
    };
    if let Some(other) = &facts.conflicting_object {
        return keep(&format!("it is managed by the ChronikTopic {other}"));
    }
    let cluster = match &facts.cluster {
        ClusterFacts::Missing => return keep("its cluster does not exist any more"),
        ClusterFacts::BeingDeleted => return keep("its cluster is being deleted"),
        ClusterFacts::Found(cluster) => cluster,
    };

    let wait = |reason: Reason, why: &str| delay_deletion(object, facts, reason, why);
    match &facts.topic {
        TopicFacts::Missing => allow_deletion(None),
        TopicFacts::Found(topic) if topic.id != *own => keep("another topic with its name has replaced it"),
        TopicFacts::Found(topic) if topic.internal => keep("it is an internal topic of the brokers"),
        TopicFacts::Found(_) if cluster.paused => {
            wait(Reason::ClusterPaused, &format!("the cluster {} is paused", object.spec.cluster_ref.name))
        }
        // The spec decides on the protection. Only if it says nothing does the topic's own setting count.
        TopicFacts::Found(topic) if object.spec.deletion_protection.unwrap_or(is_protected(topic)) => wait(
            Reason::DeletionProtected,
            "it is protected against deletion. To delete it with its records, set deletionProtection to false",
        ),
        TopicFacts::Found(topic) => delete_topic(object, topic),
        TopicFacts::Unknown => wait(Reason::ClusterNotReady, "the brokers were not queried"),
        TopicFacts::Unreachable(why) => wait(Reason::BrokerUnreachable, why),
        TopicFacts::Refused(why) => wait(Reason::Refused, why),
    }
}

/// Lets the object go. `why`: the reason to report, if its topic stays.
fn allow_deletion(why: Option<String>) -> Decision {
    Decision {
        actions: vec![Action::AllowDeletion { why }],
        verdict: Verdict::new(Reason::Applying, "this object is being deleted"),
        observed: None,
    }
}

fn keep_topic(object: &ChronikTopic, why: &str) -> Decision {
    let name = topic_name(object);
    allow_deletion(Some(format!("the topic {name} is not deleted: {why}")))
}

/// Keeps the object until its topic can be deleted, unless that would block the deletion of the CRD.
fn delay_deletion(object: &ChronikTopic, facts: &Facts, reason: Reason, why: &str) -> Decision {
    if facts.parent_deletion == Some(ParentDeletion::Crd) {
        return keep_topic(
            object,
            &format!("the CRD of ChronikTopic is being deleted, and the topic cannot be: {why}"),
        );
    }

    let name = topic_name(object);
    let message = format!(
        "the topic {name} cannot be deleted yet: {why}. To delete this object and keep the topic, set \
         deletionPolicy to Retain"
    );
    Decision::wait(reason, message)
}

/// Deletes a topic. If it is still protected at the brokers, the spec has turned that off, so the protection is removed first.
fn delete_topic(object: &ChronikTopic, topic: &Topic) -> Decision {
    let mut actions = Vec::new();
    if is_protected(topic) {
        let unprotect = Difference {
            setting: DELETION_PROTECTION.to_string(),
            found: Some("true".to_string()),
            wanted: None,
        };
        actions.push(Action::Alter { changes: vec![unprotect], drift: false });
    }
    actions.push(Action::Delete { id: topic.id.clone() });

    let name = topic_name(object);
    let verdict = Verdict::new(Reason::Applying, format!("the topic {name} is being deleted"));
    Decision { actions, verdict, observed: None }
}

/// The id of the topic that the object manages, if any.
pub fn owned_id(object: &ChronikTopic) -> Option<&String> {
    object.status.as_ref()?.topic_id.as_ref()
}

/// The observed state of a topic, without its id: that is only set if the object manages the topic.
fn observe(topic: &Topic) -> Observed {
    let wal_profile = topic.setting(PROFILE_SETTING).map(str::to_string);
    let reassignment = topic.replicas.moving.as_ref().map(|moving| ReassignmentStatus {
        partitions_left: moving.partitions,
        bytes_left: moving.bytes.and_then(|bytes| bytes.try_into().ok()),
    });
    let partitions = Some(topic.partitions);
    let replicas = Some(topic.replicas.current);
    Observed { id: None, partitions, replicas, reassignment, wal_profile, drift: Vec::new() }
}

/// How partitions, replicas and settings differ from the spec.
fn all_differences(object: &ChronikTopic, topic: &Topic) -> Vec<String> {
    let found = topic.partitions;
    let wanted = object.spec.partitions;
    let partitions = (found != wanted).then(|| format!("partitions: {found} instead of {wanted}"));
    let settings = differences(object, topic).into_iter().map(|d| d.to_string());
    partitions.into_iter().chain(replicas::difference(object, topic)).chain(settings).collect()
}

/// What the conditions say after the brokers have rejected an action.
pub fn rejected(object: &ChronikTopic, action: &Action, refusal: &Refusal) -> Verdict {
    let cluster = &object.spec.cluster_ref.name;
    let (reason, step) = match (ResponseError::try_from_code(refusal.code), action) {
        (Some(ResponseError::InvalidReplicationFactor), _) => (
            Reason::TooFewBrokers,
            format!(
                "This is retried. Unless brokers are still starting, add brokers to the cluster {cluster}, \
                 or set a lower spec.replicas"
            ),
        ),
        _ => return Verdict::new(Reason::Refused, refusal.to_string()),
    };
    let cause = refusal.message.as_deref().unwrap_or(&refusal.what).trim_end_matches('.');
    Verdict::new(reason, format!("{cause}. {step}"))
}

fn unknown_profile(object: &ChronikTopic, cluster: &ClusterView) -> Option<Verdict> {
    let profile = object.spec.wal_profile.as_ref().filter(|p| !cluster.profiles.contains(*p))?;
    let known: Vec<&str> = cluster.profiles.iter().map(String::as_str).collect();
    let message = format!(
        "the cluster {} has no WAL profile {profile}; its profiles are {}",
        object.spec.cluster_ref.name,
        known.join(", ")
    );
    Some(Verdict::new(Reason::UnknownWalProfile, message))
}

/// The brokers accept any rack, since it may get brokers later, so nothing else would show a typing error.
fn unknown_leader_racks(object: &ChronikTopic, cluster: &ClusterView, topic: &Topic) -> Option<Verdict> {
    let known = cluster.racks.as_ref()?;
    let racks = topic.setting(LEADER_RACKS)?.split(',');
    let unknown: Vec<&str> = racks.filter(|rack| !rack.is_empty() && !known.contains(*rack)).collect();
    if unknown.is_empty() {
        return None;
    }

    let known = match known.iter().map(String::as_str).collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => "its brokers have no racks".to_string(),
        racks => format!("its racks are {racks}"),
    };
    let message = format!(
        "the topic {} matches the spec, but no broker of the cluster {} can lead it in {}; {known}",
        topic_name(object),
        object.spec.cluster_ref.name,
        unknown.join(", ")
    );
    Some(Verdict::new(Reason::UnknownLeaderRack, message))
}

fn paused(object: &ChronikTopic, what: &str) -> Verdict {
    let cluster = &object.spec.cluster_ref.name;
    Verdict::new(Reason::ClusterPaused, format!("the cluster {cluster} is paused; pending changes: {what}"))
}

/// Whether the object was creating its topic and the result is unknown.
pub fn was_creating(object: &ChronikTopic) -> bool {
    let of = |status: &ChronikTopicStatus| {
        status.conditions.iter().any(|c| c.type_ == "Synced" && c.reason == Reason::Creating.name())
    };
    object.status.as_ref().is_some_and(of)
}

/// Whether a difference is drift: the topic matched the spec before, and another client has changed it. Otherwise the
/// spec has changed.
fn drifts(object: &ChronikTopic) -> bool {
    let Some(status) = &object.status else { return false };
    let generation = object.metadata.generation;
    if generation.is_none() || status.observed_generation != generation {
        return false;
    }
    conditions::is_true(&status.conditions, "Synced") || !status.drift.is_empty()
}
