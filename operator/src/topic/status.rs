//! Computes the status of a ChronikTopic.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::decide::{Observed, was_creating};
use super::facts::topic_name;
use crate::crd::topic::ChronikTopicStatus;
use crate::crd::{ChronikTopic, conditions};
use crate::dependent::{Reason, Verdict};

/// The status of an object after a decision. Without `observed`, the last known state of the topic is kept.
pub fn status(
    object: &ChronikTopic,
    verdict: &Verdict,
    observed: Option<&Observed>,
    now: &Time,
) -> ChronikTopicStatus {
    let generation = object.metadata.generation;
    let mut status = object.status.clone().unwrap_or_default();
    if let Some(observed) = observed {
        status.topic_id = observed.id.clone();
        status.partitions = observed.partitions;
        status.replicas = observed.replicas;
        status.reassignment = observed.reassignment.clone();
        status.wal_profile = observed.wal_profile.clone();
        status.drift = observed.drift.clone();
    } else if status.observed_generation != generation {
        // The drift refers to an earlier spec.
        status.drift.clear();
    }
    status.observed_generation = generation;
    status.topic_name = Some(topic_name(object));

    let ready = verdict.is_ready();
    let reason = verdict.reason.name();
    let old = status.conditions.iter().find(|c| c.type_ == "Synced");
    let has_current = old.is_some_and(|c| c.observed_generation == generation);
    conditions::set(&mut status.conditions, now, generation, "Ready", ready, reason, &verdict.message);
    if verdict.reason.is_unobserved() && was_creating(object) {
        // The result of the creation is still unknown: keep the mark until the brokers can be queried.
        let reason = Reason::Creating.name();
        conditions::set(&mut status.conditions, now, generation, "Synced", false, reason, &verdict.message);
    } else if !(verdict.reason.is_unobserved() && has_current) {
        conditions::set(&mut status.conditions, now, generation, "Synced", ready, reason, &verdict.message);
    }
    status
}
