//! Topics that were created with too few replicas for lack of brokers get the others as brokers join: internal topics
//! always, others up to the size that the cluster was meant to have.
//!
//! The wanted number is in the metadata until it is reached. So an administrator who removes replicas is not overruled.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::{BrokerId, TopicId};
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use chronik_logic_data::metadata::config::table::broker_setting;
use chronik_logic_data::metadata::config::{ConfigSource, DEFAULT_FACTOR, broker_value};
use chronik_logic_data::metadata::image::{DEFAULT_REPLICAS, NO_LEADER};
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord, PartitionImage};

use super::internal::wanted_factor;
use super::reassignments::moving_to;
use crate::placement::layout;
use crate::replicas::{ENTRY_PARTITIONS_MAX, NewEpoch, is_in_service, partition_changes};
use crate::{ControllerError, NewTopic};

/// The record for a new topic that has got `factor` replicas, if it should have more.
pub(crate) fn wanted_at_creation(
    image: &MetadataImage,
    topic: &NewTopic,
    topic_id: TopicId,
    factor: usize,
) -> Option<MetadataRecord> {
    if !topic.assignments.is_empty() {
        return None;
    }
    let by_default = || {
        let (_, source) = broker_value(image, broker_setting(DEFAULT_FACTOR)?);
        (topic.replication_factor == -1 && source == ConfigSource::Default)
            .then(|| image.expected_brokers().min(DEFAULT_REPLICAS))
    };
    // An internal topic that a client has created with fewer replicas than there are brokers is meant to be so.
    let internal = wanted_factor(image, &topic.name).filter(|_| factor >= image.uncordoned().count());
    let count = internal.or_else(by_default).filter(|count| usize::from(*count) > factor)?;
    Some(MetadataRecord::WantedReplicas { topic_id, count: Some(count) })
}

/// The records for the internal topics that an earlier version has created with too few replicas.
pub(crate) fn wanted_at_upgrade(image: &MetadataImage) -> impl Iterator<Item = MetadataRecord> {
    INTERNAL_TOPICS.into_iter().filter_map(|name| {
        let topic = image.topic(name)?;
        let count = wanted_factor(image, name)?;
        let has_too_few = topic.partitions.iter().any(|p| p.target().len() < usize::from(count));
        has_too_few.then_some(MetadataRecord::WantedReplicas { topic_id: topic.id, count: Some(count) })
    })
}

/// Extends the records of an administrator's reassignments: a topic that loses replicas by them no longer grows.
pub(crate) fn with_growth_ended(
    image: &MetadataImage,
    mut records: Vec<MetadataRecord>,
) -> Vec<MetadataRecord> {
    let shrinking = records.iter().filter_map(|record| {
        let MetadataRecord::PartitionChange { topic_id, partition, replicas, reassignment, .. } = record
        else {
            return None;
        };
        let target = reassignment.as_ref().map(|moving| &moving.target).or(replicas.as_ref())?;
        let before = image.topic_by_id(*topic_id)?.partition(*partition)?.target();
        (target.len() < before.len() && image.wanted_replicas().contains_key(topic_id)).then_some(*topic_id)
    });
    let shrinking: BTreeSet<TopicId> = shrinking.collect();
    records.extend(
        shrinking.into_iter().map(|topic_id| MetadataRecord::WantedReplicas { topic_id, count: None }),
    );
    records
}

/// Begins the next reassignments that add replicas, or records that a topic has reached its wanted replication factor.
pub(crate) fn grow(image: &MetadataImage) -> Result<Vec<MetadataRecord>, ControllerError> {
    if image.wanted_replicas().is_empty() {
        return Ok(Vec::new());
    }
    // This many brokers can take a new replica now.
    let hosts =
        image.uncordoned().filter(|b| is_in_service(image, b.broker_id) && b.impairment.is_none()).count();

    let mut records = Vec::new();
    // The layout is expensive, so it is made only when a partition needs it.
    let mut planned = None;
    for (topic_id, count) in image.wanted_replicas() {
        let Some(topic) = image.topic_by_id(*topic_id) else { continue };
        let count = usize::from(*count);
        // `original` is a partition's replicas before its reassignment, if it has one, and `target` those after it.
        if topic.partitions.iter().all(|p| p.original().len() >= count) {
            records.push(MetadataRecord::WantedReplicas { topic_id: *topic_id, count: None });
        }

        // The topic grows as far as the brokers allow for now.
        let factor = count.min(hosts);
        let partitions = (0..).zip(&topic.partitions).map(|(number, p)| (&**topic, number, p));
        let is_gone =
            |p: &PartitionImage, id: BrokerId| image.broker(id).is_none() && !p.original().contains(&id);
        let lacking = partitions.filter(|(_, _, p)| match p.reassignment {
            None => p.replicas.len() < factor && p.leader != NO_LEADER,
            // The move would wait for ever for a broker that was unregistered.
            Some(_) => p.target().iter().any(|id| is_gone(p, *id)),
        });

        let limit = ENTRY_PARTITIONS_MAX.saturating_sub(records.len());
        let moves = partition_changes(lacking, limit, |(topic, number, p)| {
            let kept: Vec<BrokerId> = p.target().iter().copied().filter(|id| !is_gone(p, *id)).collect();
            // Growth never leaves a partition with fewer replicas than it has.
            let size = factor.max(kept.len()).max(p.original().len());
            let bytes = image.usage().load(topic.id, number).bytes;
            let layout = planned.get_or_insert_with(|| layout(image));
            let target = layout.resize_sized((&topic.name, &kept), size, bytes)?;
            Some((moving_to(topic, p, target), NewEpoch::IfNeeded))
        })?;
        records.extend(moves);
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::feature_level::SAFE_DEFAULTS_LEVEL;
    use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
    use chronik_logic_data::metadata::ConfigResource;
    use chronik_logic_data::metadata::config::{MIN_IN_SYNC, describe_topic};

    use super::*;
    use crate::testing::{
        apply, brokers, founded_at, ids, in_sync, partition, reassigned, registered, registration, settled,
        stopped, topic, with_setting, with_topics,
    };
    use crate::{create_internal_topic, migrate, unregister_broker};

    fn founded(count: i32, expected_brokers: u16) -> MetadataImage {
        apply(&brokers(count), &[MetadataRecord::SafeDefaults { expected_brokers }])
    }

    fn with_default_topic(image: &MetadataImage) -> MetadataImage {
        with_topics(image, &[NewTopic { replication_factor: -1, ..topic("t", 1) }])
    }

    fn joined(image: &MetadataImage, id: i32) -> MetadataImage {
        settled(&registered(image, &registration(id)))
    }

    /// The replicas of the topic `t`, how many must be in sync, and what DescribeConfigs says about that.
    fn sizes(image: &MetadataImage) -> (usize, usize, String) {
        let described =
            describe_topic(image, "t").into_iter().find(|entry| entry.name == MIN_IN_SYNC).unwrap();
        let p = partition(image);
        (p.target().len(), image.topic("t").unwrap().min_in_sync(p), described.value.unwrap())
    }

    #[test]
    fn a_topic_that_names_nothing_survives_the_loss_of_a_broker_where_it_can() {
        for (count, replicas, min) in [(1, 1, 1), (2, 2, 1), (3, 3, 2), (5, 3, 2)] {
            let image = with_default_topic(&founded(count, 1));
            assert_eq!(sizes(&image), (replicas, min, min.to_string()), "{count} brokers");
            assert_eq!(image.topic("t").unwrap().is_at_risk(partition(&image)), count == 1);
        }
    }

    #[test]
    fn older_clusters_and_explicit_settings_keep_their_values() {
        assert_eq!(sizes(&with_default_topic(&brokers(3))), (1, 1, "1".to_string()));
        let three = [NewTopic { replication_factor: 3, ..topic("t", 1) }];
        assert_eq!(sizes(&with_topics(&brokers(3), &three)), (3, 1, "1".to_string()));
        let set = with_setting(&founded(3, 3), ConfigResource::BrokerDefault, MIN_IN_SYNC, "1");
        assert_eq!(sizes(&with_default_topic(&set)), (3, 1, "1".to_string()));
    }

    #[test]
    fn a_topic_of_the_first_start_gets_its_replicas_as_the_expected_brokers_join() {
        let image = joined(&with_default_topic(&founded(1, 5)), 2);
        assert_eq!(sizes(&image).0, 2);
        let image = joined(&settled(&in_sync(&image, &[1, 2])), 3);
        assert_eq!(sizes(&image), (3, 1, "1".to_string()), "it is available while it is copied");
        let image = joined(&settled(&in_sync(&image, &[1, 2, 3])), 4);
        assert_eq!((sizes(&image), image.wanted_replicas().size()), ((3, 2, "2".to_string()), 0));
        assert_eq!(sizes(&joined(&with_default_topic(&founded(1, 1)), 2)).0, 1, "one broker was expected");
    }

    #[test]
    fn another_broker_takes_the_place_of_one_that_was_unregistered_before_it_had_the_records() {
        let image = joined(&stopped(&joined(&with_default_topic(&founded(1, 3)), 2), 2), 3);
        let image = settled(&apply(&image, &unregister_broker(&image, BrokerId(2)).unwrap().0));
        assert_eq!(partition(&image).target(), [1, 3].map(BrokerId));
    }

    #[test]
    fn an_administrator_who_removes_replicas_is_not_overruled() {
        let image = settled(&in_sync(&joined(&with_default_topic(&founded(1, 3)), 2), &[1, 2]));
        let image = joined(&settled(&reassigned(&image, &[1])), 3);
        assert_eq!((sizes(&image).0, image.wanted_replicas().size()), (1, 0));
    }

    #[test]
    fn internal_topics_get_their_replicas_also_after_an_upgrade() {
        let factor = |image: &MetadataImage| {
            let factors = image.topic(OFFSETS_TOPIC).unwrap().partitions.iter().map(|p| p.target().len());
            Vec::from_iter(factors.collect::<BTreeSet<_>>())
        };
        let early = |image: MetadataImage| {
            let image = apply(&image, &create_internal_topic(&image, OFFSETS_TOPIC, &mut ids(1)).0);
            settled(&registered(&registered(&image, &registration(2)), &registration(3)))
        };
        assert_eq!(factor(&early(founded(1, 1))), [3]);

        // Metadata below this level does not say how many replicas a topic should have.
        let old = founded_at(SAFE_DEFAULTS_LEVEL - 1, &[(1, None)]);
        let mut created = create_internal_topic(&old, OFFSETS_TOPIC, &mut ids(1)).0;
        created.retain(|record| !matches!(record, MetadataRecord::WantedReplicas { .. }));
        let old =
            settled(&registered(&registered(&apply(&old, &created), &registration(2)), &registration(3)));
        assert_eq!(factor(&old), [1]);
        assert_eq!(factor(&settled(&apply(&old, &migrate(&old).0))), [3]);
    }
}
