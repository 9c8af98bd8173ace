//! How many partitions a cluster accepts. Each replica costs its broker memory, and time at each checkpoint and start.

use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord, ReplicaCounts};
use kafka_protocol::error::ResponseError;

use crate::ControllerError;

/// The replicas that one request may still add.
#[derive(Clone)]
pub(crate) struct Capacity {
    per_broker: usize,
    brokers: usize,
    used: ReplicaCounts,
}

impl Capacity {
    pub fn of(image: &MetadataImage) -> Capacity {
        Capacity {
            per_broker: settings::PARTITIONS_PER_BROKER_MAX.get(image),
            brokers: image.brokers().len(),
            used: image.replica_counts().clone(),
        }
    }

    /// Checks that the partitions which these records create fit. Returns the capacity with them.
    pub fn with(&self, records: &[MetadataRecord]) -> Result<Capacity, ControllerError> {
        let new = records.iter().filter_map(|record| match record {
            MetadataRecord::Partition { replicas, .. } => Some(replicas),
            _ => None,
        });
        let mut next = self.clone();
        for replicas in new.clone() {
            next.used.add(replicas);
        }

        let Capacity { per_broker, brokers, .. } = *self;
        let (used, limit) = (self.used.replicas(), per_broker.saturating_mul(brokers));
        if next.used.replicas() > limit {
            let added = next.used.replicas() - used;
            let why = format!(
                "The cluster has {used} replicas of partitions, and {added} more would exceed its limit of \
                 {limit}. Delete topics, add brokers, or give them more memory. The limit is \
                 chronik.partitions.per.broker.max ({per_broker}) for each broker."
            );
            return Err(ControllerError::new(ResponseError::PolicyViolation, why));
        }

        // Placement is not exactly even, so a single broker may have more than the average.
        let one_broker_max = per_broker.saturating_add(per_broker.div_ceil(4));
        if let Some(id) = new.flatten().find(|id| next.used.of_broker(**id) > one_broker_max) {
            let why = format!(
                "Broker {id} would have {} replicas of partitions, which is more than a quarter above \
                 chronik.partitions.per.broker.max ({per_broker}). Move replicas to other brokers with `chronik cluster \
                 rebalance`, or delete topics.",
                next.used.of_broker(*id)
            );
            return Err(ControllerError::new(ResponseError::PolicyViolation, why));
        }
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::BrokerId;
    use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
    use chronik_logic_data::metadata::ConfigResource;

    use crate::testing::{apply, brokers, ids, topic, with_setting};
    use crate::{
        Intent, NewPartitions, NewTopic, TopicRef, auto_create_topics, create_partitions, create_topics,
        delete_topics,
    };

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

    #[test]
    fn one_broker_does_not_get_the_replicas_of_all() {
        let image = with_setting(
            &brokers(3),
            ConfigResource::BrokerDefault,
            "chronik.partitions.per.broker.max",
            "4",
        );
        let on_first = |name: &str, count: i32| NewTopic {
            name: name.to_string(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: (0..count).map(|number| (number, vec![BrokerId(1)])).collect(),
            configs: Vec::new(),
        };
        let (records, results) =
            create_topics(&image, &[on_first("a", 5), on_first("b", 1)], Intent::Apply, &mut ids(1));
        assert!(results[0].1.is_ok());
        assert!(results[1].1.as_ref().unwrap_err().message.contains("Broker 1 would have 6 replicas"));

        let image = apply(&image, &records);
        assert_eq!(image.replica_counts().of_broker(BrokerId(1)), 5);
        let (records, _) = delete_topics(&image, &[TopicRef::Name("a".to_string())]);
        assert_eq!(apply(&image, &records).replica_counts(), &Default::default());
    }
}
