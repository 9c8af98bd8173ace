//! Which partition of a coordinator's topic an id belongs to.

use chronik_logic_data::metadata::TopicImage;

/// The partition of `__consumer_offsets` for a group id, or of `__transaction_state` for a transactional id;
/// `None` if the topic has no partitions.
///
/// Kafka takes the absolute value of Java's `String.hashCode`. Topics of clusters that were founded at
/// feature level 1 contain ids by the hash without its sign bit, and keep this order: a group or transaction
/// that is looked up in another partition would be lost.
pub fn partition_of_id(topic: &TopicImage, id: &str) -> Option<i32> {
    let partitions = i32::try_from(topic.partitions.len()).ok()?;
    let hash = id.encode_utf16().fold(0i32, |h, unit| h.wrapping_mul(31).wrapping_add(i32::from(unit)));
    // Kafka's `Utils.abs` returns 0 for the smallest number, which has no absolute value.
    let positive = if topic.kafka_placement { hash.checked_abs().unwrap_or(0) } else { hash & i32::MAX };
    positive.checked_rem(partitions)
}

#[cfg(test)]
mod tests {
    use chronik_logic_controller::create_internal_topic;
    use chronik_logic_controller::testing::{apply, cluster, ids};
    use chronik_logic_data::internal_topics::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
    use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};

    use super::*;

    /// Ids with their partition of 50 in Kafka 4.3.1 (`Utils.abs(id.hashCode()) % 50` in Java), and in
    /// clusters of feature level 1.
    const IDS: [(&str, i32, i32); 9] = [
        ("", 0, 0),
        ("group", 47, 47),
        ("Straße-ä", 11, 11),
        ("\u{1f600}", 49, 49),
        // These hashes are negative, the last one the smallest number.
        ("consumers", 33, 15),
        ("billing", 9, 39),
        ("readers-2", 29, 19),
        ("my-group", 12, 36),
        ("polygenelubricants", 0, 0),
    ];

    fn check(has_kafka_placement: bool, partition: impl Fn(&(&str, i32, i32)) -> i32) {
        let image = &cluster(&[(1, None)]);
        for name in [OFFSETS_TOPIC, TRANSACTIONS_TOPIC] {
            let (mut records, created) = create_internal_topic(image, name, &mut ids(1));
            records.retain(|record| {
                has_kafka_placement || !matches!(record, MetadataRecord::KafkaPlacement { .. })
            });
            created.unwrap();
            let made = apply(image, &records);
            let reopened =
                MetadataImage::from_records(made.local().clone(), made.offset(), &made.to_records());
            for image in [&made, &reopened.unwrap()] {
                let topic = image.topic(name).unwrap();
                for id in &IDS {
                    assert_eq!(partition_of_id(topic, id.0), Some(partition(id)), "{name}: {}", id.0);
                }
            }
        }
    }

    #[test]
    fn ids_belong_to_the_same_partitions_as_in_kafka() {
        check(true, |(_, kafka, _)| *kafka);
    }

    #[test]
    fn topics_from_feature_level_1_keep_their_partitions() {
        check(false, |(_, _, level_1)| *level_1);
    }

    #[test]
    fn without_partitions_there_is_none() {
        let image = cluster(&[(1, None)]);
        let topic = MetadataRecord::Topic { name: OFFSETS_TOPIC.to_string(), topic_id: ids(1)() };
        assert_eq!(partition_of_id(apply(&image, &[topic]).topic(OFFSETS_TOPIC).unwrap(), "group"), None);
    }
}
