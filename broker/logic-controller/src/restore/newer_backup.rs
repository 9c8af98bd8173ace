//! After `chronik quorum recover`, the tier may have a newer backup than the surviving metadata. Continuing with the
//! older state would use uploaded offsets again, and delete their objects as garbage. So all that concerns the tier is
//! taken from the backup.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, PartitionEpoch, TopicId};
use chronik_logic_data::metadata::config::tier::{ALL_TOPICS, decides_retention};
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::metadata::{
    ConfigResource, Crashes, EarlyAcks, MetadataImage, MetadataRecord, TopicImage,
};

use super::moved;
use crate::quorum::recovery::SKIPPED_EPOCHS;
use crate::{ControllerError, after};

fn uses_tier(image: &MetadataImage, id: TopicId) -> bool {
    image.tier().states_of(id).next().is_some()
}

/// The records that give the recovered `image` the tier of the newer `backup`. All brokers are still fenced. Partitions
/// that the image lacks begin on the broker `host`.
///
/// # Errors
/// If the two contradict each other.
pub fn catch_up_with_backup(
    image: &MetadataImage,
    backup: &MetadataImage,
    host: BrokerId,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let is_tiered = |topic: &TopicImage| uses_tier(image, topic.id) || uses_tier(backup, topic.id);

    // Topics that were deleted before the backup must go if they use the tier, or have the name of one that does.
    let mut records = Vec::new();
    for topic in image.topics().filter(|topic| backup.topic_by_id(topic.id).is_none()) {
        let is_name_reused = backup.topic(&topic.name).is_some_and(|newer| uses_tier(backup, newer.id));
        if is_tiered(topic) || is_name_reused {
            records.push(MetadataRecord::RemoveTopic { topic_id: topic.id });
        }
    }
    if backup.feature_level() > image.feature_level() {
        records.push(MetadataRecord::FeatureLevel { level: backup.feature_level() });
    }
    // `rest` is the image without the topics that were just removed.
    let rest = after(image, &records)?;

    // The backup's list of deleted topics replaces the image's. A topic in the image's list may have been undeleted before
    // the backup. It then shares its objects with the new topic, so it must not expire, which would delete them.
    for &topic_id in rest.tier().deleted_topics.keys() {
        records.push(MetadataRecord::DeletedTopic { topic_id, topic: None });
    }
    let unused = rest.tier().states.keys().filter(|id| !backup.tier().states.contains_key(id));
    records.extend(unused.map(|&partition| MetadataRecord::Tier { partition, state: None }));

    // The older ACLs and passwords may admit users who were never allowed to read the newer records, so the backup's replace
    // them. The backup also supplies missing WAL profiles and links, what links have copied, and its deleted topics.
    records.extend(image.to_records().into_iter().filter_map(access_removal));
    records.extend(backup.to_records().into_iter().filter(|record| match record {
        MetadataRecord::Acl { .. } | MetadataRecord::ScramCredential { .. } => true,
        MetadataRecord::WalProfile { name, .. } => image.wal_profile(name).is_none(),
        MetadataRecord::Link { name, .. } => image.link(name).is_none(),
        MetadataRecord::Copied { .. } => true,
        record => matches!(record, MetadataRecord::DeletedTopic { .. }),
    }));

    // The tiered topics continue as the backup has them: with its settings, partitions and states in the tier.
    let is_for_tier = |name: &str| name == ALL_TOPICS || decides_retention(name);
    records.extend(settings(&rest, backup, &ConfigResource::BrokerDefault, is_for_tier));
    for topic in backup.topics().filter(|topic| is_tiered(topic)) {
        records.extend(missing_partitions(&rest, topic, host));
        records.extend(topic.link.as_deref().map(|linked| linked.clone().record(topic.id)));
        records.extend(settings(&rest, backup, &ConfigResource::Topic(topic.name.to_string()), |_| true));
    }
    records.extend(backup.tier().states.iter().map(|(id, state)| moved(image, *id, state)));
    Ok(records)
}

/// The record that removes this one, if it is an ACL or a password.
fn access_removal(record: MetadataRecord) -> Option<MetadataRecord> {
    match record {
        MetadataRecord::Acl { acl, .. } => Some(MetadataRecord::Acl { acl, exists: false }),
        MetadataRecord::ScramCredential { user, mechanism, .. } => {
            Some(MetadataRecord::ScramCredential { user, mechanism, credential: None })
        }
        _ => None,
    }
}

/// The changes that give a resource the backup's values for the settings that `is_wanted` selects.
fn settings(
    image: &MetadataImage,
    backup: &MetadataImage,
    resource: &ConfigResource,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<MetadataRecord> {
    let value = |image: &MetadataImage, name: &str| image.config(resource)?.get(name).cloned();
    let all = [image, backup].into_iter().filter_map(|image| image.config(resource));
    let names: BTreeSet<&String> = all.flat_map(|settings| settings.keys()).collect();
    let changed =
        names.into_iter().filter(|name| is_wanted(name) && value(image, name) != value(backup, name));
    changed
        .map(|name| MetadataRecord::Config {
            resource: resource.clone(),
            name: name.clone(),
            value: value(backup, name),
        })
        .collect()
}

/// The topic, if the image lacks it, and the partitions that were added since.
fn missing_partitions(image: &MetadataImage, topic: &TopicImage, host: BrokerId) -> Vec<MetadataRecord> {
    let topic_id = topic.id;
    let known = image.topic_by_id(topic_id).map(|older| older.partitions.len());
    let created = known.is_none().then(|| MetadataRecord::Topic { name: topic.name.to_string(), topic_id });
    let partitions = (0..).zip(&topic.partitions).skip(known.unwrap_or(0)).map(|(partition, p)| {
        let others = p.target().iter().copied().filter(|id| *id != host);
        MetadataRecord::Partition {
            topic_id,
            partition,
            replicas: std::iter::once(host).chain(others).take(p.target().len()).collect(),
            reassignment: None,
            isr: Vec::new(),
            elr: vec![host],
            early_acks: EarlyAcks::default(),
            crashes: Crashes::default(),
            leader: NO_LEADER,
            leader_epoch: LeaderEpoch(p.leader_epoch.0.saturating_add(SKIPPED_EPOCHS)),
            partition_epoch: PartitionEpoch(p.partition_epoch.0.saturating_add(SKIPPED_EPOCHS)),
        }
    });
    created.into_iter().chain(partitions).collect()
}
