//! How many partitions a cluster accepts. Each replica costs its broker memory, and time at each checkpoint and start.

use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;

use crate::ControllerError;

/// The replicas that one request may still add.
#[derive(Clone, Copy)]
pub(crate) struct Capacity {
    per_broker: usize,
    brokers: usize,
    used: usize,
}

impl Capacity {
    pub fn of(image: &MetadataImage) -> Capacity {
        let per_broker = settings::PARTITIONS_PER_BROKER_MAX.get(image);
        let partitions = image.topics().flat_map(|topic| topic.partitions.iter());
        Capacity {
            per_broker,
            brokers: image.brokers().len(),
            used: partitions.map(|p| p.original().len()).sum(),
        }
    }

    /// Checks that the partitions which these records create fit. Returns the capacity with them.
    pub fn with(&self, records: &[MetadataRecord]) -> Result<Capacity, ControllerError> {
        let replicas = |record: &MetadataRecord| match record {
            MetadataRecord::Partition { replicas, .. } => replicas.len(),
            _ => 0,
        };
        let Capacity { per_broker, brokers, used } = *self;
        let added: usize = records.iter().map(replicas).sum();
        let limit = per_broker.saturating_mul(brokers);
        if used + added > limit {
            let why = format!(
                "The cluster has {used} replicas of partitions, and {added} more would exceed its limit of \
                 {limit}. Delete topics, add brokers, or raise chronik.partitions.per.broker.max \
                 ({per_broker})."
            );
            return Err(ControllerError::new(ResponseError::PolicyViolation, why));
        }
        Ok(Capacity { used: used + added, ..*self })
    }
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
    use chronik_logic_data::metadata::ConfigResource;

    use crate::testing::{apply, brokers, ids, topic, with_setting};
    use crate::{Intent, NewPartitions, NewTopic, auto_create_topics, create_partitions, create_topics};

    #[test]
    fn replicas_beyond_the_limit_are_refused_except_those_of_internal_topics() {
        let image = with_setting(
            &brokers(3),
            ConfigResource::BrokerDefault,
            "chronik.partitions.per.broker.max",
            "4",
        );
        let new = |name, partitions| NewTopic { replication_factor: 2, ..topic(name, partitions) };
        let (records, results) =
            create_topics(&image, &[new("a", 4), new("b", 3), new("c", 1)], Intent::Apply, &mut ids(1));
        assert_eq!(results.iter().map(|(_, result)| result.is_ok()).collect::<Vec<_>>(), [true, false, true]);
        let why = &results[1].1.as_ref().unwrap_err().message;
        assert!(
            why.contains("has 8 replicas") && why.contains("6 more would exceed its limit of 12"),
            "{why}"
        );

        let image = apply(&image, &records);
        let grow = |name: &str, count| NewPartitions { name: name.to_string(), count, assignments: None };
        let (_, results) = create_partitions(&image, &[grow("a", 5), grow("c", 2)], Intent::Apply);
        assert!(results[0].1.is_ok() && results[1].1.is_err(), "{results:?}");
        let (_, results) = auto_create_topics(&image, &[OFFSETS_TOPIC.to_string()], &mut ids(10));
        assert!(results[0].1.is_ok(), "{results:?}");
    }
}
