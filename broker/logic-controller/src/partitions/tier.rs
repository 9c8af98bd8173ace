//! Changes of the partitions in the tier, and of the settings for it.
//!
//! The *tier* is the object store to which leaders upload their logs. A partition's *state* says what the tier has of it, and
//! the state's *head* describes those records. Its *generation* is the version of the head. An upload names the generation in
//! which it began, and is refused in any other.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, TopicIdPartition};
use chronik_logic_data::feature_level::TIER_LOSSES_LEVEL;
use chronik_logic_data::metadata::config::Resolver;
use chronik_logic_data::metadata::config::tier::{ALL_TOPICS, ENABLE, URL, has_store};
use chronik_logic_data::metadata::image::ConfigMap;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord};
use chronik_logic_data::tier::{Head, StaleOp, TierOp, TierState};
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

use super::isr::{locate_in_epoch, reject};
use crate::{ControllerError, IsrResults, require_level};

/// A change of a partition's state in the tier, as its leader requests it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierChange {
    pub partition: TopicIdPartition,
    pub leader_epoch: LeaderEpoch,
    pub op: TierOp,
}

/// The generation for a new state: greater than that of every earlier decision, also after `chronik quorum recover`.
pub(crate) fn next_generation(image: &MetadataImage) -> u64 {
    image.offset() + 1
}

/// Decides the changes of one leader in their order. Those that are rejected have no effect.
pub fn change_tiers(
    image: &MetadataImage,
    leader: BrokerId,
    changes: &[TierChange],
) -> (Vec<MetadataRecord>, IsrResults) {
    let stored = |id: &TopicIdPartition| image.tier().states.get(id).map(|state| TierState::clone(state));
    let mut states: BTreeMap<TopicIdPartition, Option<TierState>> = BTreeMap::new();
    let results = changes.iter().map(|change| {
        let state = states.entry(change.partition).or_insert_with(|| stored(&change.partition));
        *state = change_tier(image, leader, state.as_ref(), change)?;
        Ok(())
    });
    let results = results.collect();
    let changed = states.into_iter().filter(|(id, state)| *state != stored(id));
    let records =
        changed.map(|(partition, state)| MetadataRecord::Tier { partition, state: state.map(Box::new) });
    (records.collect(), results)
}

/// The partition's state in the tier after one change; `None` if it has none any more. Fails if the change does not come
/// from the current leader, or does not apply to the present `state`.
fn change_tier(
    image: &MetadataImage,
    leader: BrokerId,
    state: Option<&TierState>,
    TierChange { partition, leader_epoch, op }: &TierChange,
) -> Result<Option<TierState>, ControllerError> {
    let (topic, _, p) = locate_in_epoch(image, *partition, *leader_epoch)?;
    if p.leader != leader {
        return reject(
            ResponseError::FencedLeaderEpoch,
            "The requesting broker is not the partition's leader.",
        );
    }

    if matches!(op, TierOp::Damaged(_) | TierOp::AcceptLoss(_)) {
        require_level(image, TIER_LOSSES_LEVEL, "Accepting a loss in the tier")?;
    }

    let config = &topic.config;
    let generation = next_generation(image);
    let next = match (state, op) {
        // The leader sends `Start` with its log start when the tier is turned on. That creates the partition's state.
        (None, TierOp::Start { offset, .. }) if config.tier.is_enabled => {
            Ok(Some(TierState::empty(topic.id, *offset, generation)))
        }
        // DeleteRecords may come before that. Its `Hide` takes records from clients, but keeps them for a restore for now.
        (None, TierOp::Hide { log_start, .. }) if config.tier.is_enabled => {
            TierState::empty(topic.id, *log_start, generation).after(op, generation)
        }
        (None, _) => Err(StaleOp),
        // The topic has become compacted since this upload began, and a compacted log must stay complete on the brokers.
        (Some(state), TierOp::Append { head, .. })
            if config.cleanup.compact && adds_first_readable_records(state, head) =>
        {
            Err(StaleOp)
        }
        (Some(state), op) => state.after(op, generation),
    };
    next.map_err(|StaleOp| {
        ControllerError::new(
            ResponseError::InvalidUpdateVersion,
            "The change is based on an old state of the tier.",
        )
    })
}

/// Whether the upload that leads to `head` is the first that clients can read from the tier, so that the brokers need not
/// keep its records. The backup of a compacted log does not count: only a restore reads it.
fn adds_first_readable_records(state: &TierState, head: &Head) -> bool {
    !head.is_backup && state.readable().is_none()
}

fn invalid<T>(why: impl Into<String>) -> Result<T, ControllerError> {
    reject(ResponseError::InvalidConfig, why)
}

/// Checks that a setting may turn the tier on.
fn check_available(image: &MetadataImage, name: &str) -> Result<(), ControllerError> {
    if !has_store(image) {
        return invalid(format!("{name}=true needs {URL} in the configuration of the brokers."));
    }
    Ok(())
}

pub(crate) fn check_new_topic(image: &MetadataImage, settings: &ConfigMap) -> Result<(), ControllerError> {
    if settings.get(ENABLE).is_some_and(|value| value == "true") {
        check_available(image, ENABLE)?;
    }
    check_own_bounds(image, Some(settings))
}

/// A default for local retention may exceed a topic's retention, which then applies.
fn check_own_bounds(image: &MetadataImage, own: Option<&ConfigMap>) -> Result<(), ControllerError> {
    let Some(own) = own else { return Ok(()) };
    let mut own = own.clone();
    for name in ["local.retention.ms", "local.retention.bytes"] {
        own.entry(name.to_string()).or_insert_with(|| "-2".to_string());
    }
    let config = Resolver::new(image).resolve(Some(&own));
    config.tier.check_bounds(config.retention()).or_else(|e| invalid(e.to_string()))
}

/// Checks the `records` that alter the settings of one resource, and lead to `next`.
pub(crate) fn check_altered(
    image: &MetadataImage,
    next: &MetadataImage,
    resource: &ConfigResource,
    records: &[MetadataRecord],
) -> Result<(), ControllerError> {
    for record in records {
        if let MetadataRecord::Config { name, value: Some(value), .. } = record
            && [ENABLE, ALL_TOPICS].contains(&name.as_str())
            && value == "true"
        {
            check_available(image, name)?;
        }
    }

    let ConfigResource::Topic(name) = resource else { return Ok(()) };
    let Some((topic, altered)) = image.topic(name).zip(next.topic(name)) else { return Ok(()) };
    let before = &topic.config;
    let after = &altered.config;
    if before.tier.is_enabled && !after.tier.is_enabled && !after.tier.is_turned_off {
        return invalid(format!(
            "The tier cannot be turned off without deleting the topic's records there. To do that, set {ENABLE}=false and \
             remote.log.delete.on.disable=true. To keep them and stop uploads, set remote.log.copy.disable=true."
        ));
    }

    let is_read_from_tier = || image.tier().states_of(topic.id).any(|(_, state)| state.readable().is_some());
    if after.cleanup.compact && !before.cleanup.compact && is_read_from_tier() {
        return invalid(format!(
            "Records in the tier cannot be compacted. First delete them, in a request of its own, with {ENABLE}=false and \
             remote.log.delete.on.disable=true."
        ));
    }

    check_own_bounds(next, next.config(resource))
}
