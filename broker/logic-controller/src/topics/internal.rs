//! Internal topics, which the cluster creates by itself.

use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use chronik_logic_data::metadata::config::{ConfigSource, Setting, settings};
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;

use super::{NewTopic, create_topics};
use crate::{ControllerError, Intent};

/// The broker settings that define an internal topic.
struct InternalSettings {
    partitions: Setting<i32>,
    replication_factor: Setting<i16>,
    segment_bytes: Setting<i32>,
}

/// `None` for other topics.
fn settings_of(name: &str) -> Option<InternalSettings> {
    match name {
        OFFSETS_TOPIC => Some(InternalSettings {
            partitions: settings::OFFSETS_TOPIC_NUM_PARTITIONS,
            replication_factor: settings::OFFSETS_TOPIC_REPLICATION_FACTOR,
            segment_bytes: settings::OFFSETS_TOPIC_SEGMENT_BYTES,
        }),
        TRANSACTIONS_TOPIC => Some(InternalSettings {
            partitions: settings::TRANSACTION_STATE_LOG_NUM_PARTITIONS,
            replication_factor: settings::TRANSACTION_STATE_LOG_REPLICATION_FACTOR,
            segment_bytes: settings::TRANSACTION_STATE_LOG_SEGMENT_BYTES,
        }),
        SHARE_STATE_TOPIC => Some(InternalSettings {
            partitions: settings::SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS,
            replication_factor: settings::SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR,
            segment_bytes: settings::SHARE_COORDINATOR_STATE_TOPIC_SEGMENT_BYTES,
        }),
        _ => None,
    }
}

/// How many replicas an internal topic should have once there are enough brokers; `None` for other topics.
pub(crate) fn wanted_factor(image: &MetadataImage, name: &str) -> Option<u16> {
    Some(settings_of(name)?.replication_factor.get(image).unsigned_abs())
}

/// The definition of an internal topic according to the settings; `None` for other names.
pub fn internal_topic(image: &MetadataImage, name: &str) -> Option<NewTopic> {
    let settings = settings_of(name)?;
    let set = |name: &str, value: &str| (name.to_string(), Some(value.to_string()));
    Some(NewTopic {
        name: name.to_string(),
        num_partitions: settings.partitions.get(image),
        replication_factor: replication_factor(image, &settings.replication_factor),
        assignments: Vec::new(),
        configs: vec![
            set("cleanup.policy", "compact"),
            set("compression.type", "producer"),
            set("segment.bytes", &settings.segment_bytes.get(image).to_string()),
        ],
    })
}

/// What is lost with the records of an internal topic; `None` for other topics.
pub(super) fn contents_of(name: &str) -> Option<&'static str> {
    match name {
        OFFSETS_TOPIC => Some("the offsets of groups"),
        TRANSACTIONS_TOPIC => Some("the state of transactions"),
        SHARE_STATE_TOPIC => Some("the progress of share groups"),
        _ => None,
    }
}

/// Checks a topic that was created or altered, with the image `before` that. Retention would delete the state of idle groups and
/// producers. A topic that an earlier release let have it can still be altered in other ways.
pub(crate) fn check_cleanup(
    before: &MetadataImage,
    after: &MetadataImage,
    name: &str,
) -> Result<(), ControllerError> {
    let is_broken = |image: &MetadataImage| {
        image.topic(name).is_some_and(|topic| topic.config.cleanup.delete || !topic.config.cleanup.compact)
    };
    match contents_of(name) {
        Some(contents) if is_broken(after) && !is_broken(before) => {
            let why = format!("{name} needs cleanup.policy=compact: retention would delete {contents}.");
            Err(ControllerError::new(ResponseError::InvalidConfig, why))
        }
        _ => Ok(()),
    }
}

/// The replication factor in `setting`. Its default is limited to the number of brokers, so that a single broker can
/// have the topic.
fn replication_factor(image: &MetadataImage, setting: &Setting<i16>) -> i16 {
    let (factor, source) = setting.get_from(image, |_| true);
    let brokers = image.uncordoned().count();
    match source {
        ConfigSource::Default => factor.min(i16::try_from(brokers).unwrap_or(i16::MAX)).max(1),
        _ => factor,
    }
}

/// Creates an internal topic if it does not exist, even if `auto.create.topics.enable` is off.
pub fn create_internal_topic(
    image: &MetadataImage,
    name: &str,
    fresh_id: &mut dyn FnMut() -> TopicId,
) -> (Vec<MetadataRecord>, Result<(), ControllerError>) {
    if image.topic(name).is_some() {
        return (Vec::new(), Ok(()));
    }
    let Some(topic) = internal_topic(image, name) else {
        let message = format!("{name} is not an internal topic of this cluster.");
        return (Vec::new(), Err(ControllerError::new(ResponseError::InvalidTopicException, message)));
    };
    let (records, mut answers) = create_topics(image, &[topic], Intent::Apply, fresh_id);
    (records, answers.pop().map_or(Ok(()), |(_, answer)| answer.map(drop)))
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::ConfigResource;

    use super::*;
    use crate::auto_create_topics;
    use crate::testing::{apply, cluster, ids};

    #[test]
    fn internal_topics_are_created_once_with_their_settings() {
        let image = cluster(&[(1, None)]);
        for name in [OFFSETS_TOPIC, TRANSACTIONS_TOPIC] {
            let (records, created) = create_internal_topic(&image, name, &mut ids(1));
            created.unwrap();
            let made = apply(&image, &records);
            let topic = made.topic(name).unwrap();
            assert!(topic.is_internal && topic.config.cleanup.compact && !topic.config.cleanup.delete);
            assert_eq!((topic.partitions.len(), topic.config.segment_bytes), (50, 104_857_600));
            let (again, created) = create_internal_topic(&made, name, &mut ids(2));
            assert_eq!((again, created), (Vec::new(), Ok(())));
        }
        let (_, refused) = create_internal_topic(&image, "t", &mut ids(1));
        assert_eq!(refused.unwrap_err().code, ResponseError::InvalidTopicException);
    }

    #[test]
    fn internal_topics_have_three_replicas_if_there_are_as_many_brokers() {
        let factor_of = |image: &MetadataImage| {
            let (records, created) = create_internal_topic(image, OFFSETS_TOPIC, &mut ids(1));
            created
                .map(|()| apply(image, &records).topic(OFFSETS_TOPIC).unwrap().partitions[0].replicas.len())
        };
        let brokers = [(1, None), (2, None), (3, None), (4, None)];
        for (count, factor) in [(1, 1), (2, 2), (3, 3), (4, 3)] {
            assert_eq!(factor_of(&cluster(&brokers[..count])), Ok(factor));
        }
        let alone = cluster(&brokers[..1]);
        let set = MetadataRecord::Config {
            resource: ConfigResource::BrokerDefault,
            name: "offsets.topic.replication.factor".to_string(),
            value: Some("3".to_string()),
        };
        let refused = factor_of(&apply(&alone, &[set])).unwrap_err();
        assert_eq!(refused.code, ResponseError::InvalidReplicationFactor);
    }

    #[test]
    fn changes_that_break_an_internal_topic_are_refused() {
        use crate::{NewPartitions, TopicRef, alter_configs, create_partitions, delete_topics};
        for name in [OFFSETS_TOPIC, TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC] {
            let image = cluster(&[(1, None)]);
            let image = apply(&image, &create_internal_topic(&image, name, &mut ids(1)).0);
            let policy = |policy: &str| {
                let configs = vec![("cleanup.policy".to_string(), Some(policy.to_string()))];
                alter_configs(&image, &[(ConfigResource::Topic(name.into()), configs)], Intent::Apply)
                    .1
                    .remove(0)
                    .1
            };
            assert_eq!(policy("compact"), Ok(()));

            let more = NewPartitions { name: name.to_string(), count: 60, assignments: None };
            for refused in [
                policy("delete"),
                policy("compact,delete"),
                create_partitions(&image, &[more], Intent::Apply).1.remove(0).1,
                delete_topics(&image, &[TopicRef::Name(name.into())]).1.remove(0).result,
            ] {
                let why = refused.unwrap_err().message;
                assert!(why.contains(contents_of(name).unwrap()), "{why}");
            }
        }
    }

    #[test]
    fn a_metadata_request_creates_the_same_topic() {
        let image = cluster(&[(1, None)]);
        let (records, _) = auto_create_topics(&image, &[OFFSETS_TOPIC.to_string()], &mut ids(1));
        assert_eq!(records, create_internal_topic(&image, OFFSETS_TOPIC, &mut ids(1)).0);
    }
}
