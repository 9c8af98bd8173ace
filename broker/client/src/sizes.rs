//! The sizes of replicas, and how much a move has left to replicate.

use std::collections::HashMap;

use kafka_protocol::messages::DescribeLogDirsRequest;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;

use super::admin::log_dirs_in;
use super::cluster::{Client, Target, topic_name};
use super::error::ClientError;
use super::reassignments::Reassignment;

/// The sizes of replicas.
#[derive(Debug, Default)]
pub struct Sizes {
    /// By topic and partition, then by broker.
    pub(super) replicas: HashMap<(String, i32), HashMap<i32, u64>>,
    /// The free space of the brokers that know it.
    pub(super) usable_bytes: HashMap<i32, u64>,
}

impl Sizes {
    /// The size of a partition's largest replica, if any broker has reported one.
    pub fn largest(&self, topic: &str, partition: i32) -> Option<u64> {
        self.replicas.get(&(topic.to_owned(), partition))?.values().copied().max()
    }

    /// The size of one replica, if its broker has reported it.
    pub fn of_replica(&self, topic: &str, partition: i32, broker: i32) -> Option<u64> {
        self.replicas.get(&(topic.to_owned(), partition))?.get(&broker).copied()
    }

    /// The bytes that the replicas on the brokers `adding` lack, compared with the largest replica.
    pub fn to_copy(&self, topic: &str, partition: i32, adding: &[i32]) -> u64 {
        let Some(replicas) = self.replicas.get(&(topic.to_owned(), partition)) else { return 0 };
        let whole = replicas.values().copied().max().unwrap_or(0);
        adding.iter().map(|id| whole - replicas.get(id).unwrap_or(&0)).sum()
    }
}

impl Client {
    /// The sizes of all replicas on the brokers that answer.
    ///
    /// # Errors
    /// [`ClientError`] if no server can be reached.
    pub async fn sizes(&mut self) -> Result<Sizes, ClientError> {
        self.sizes_of(None).await
    }

    async fn sizes_of(&mut self, topics: Option<Vec<DescribableLogDirTopic>>) -> Result<Sizes, ClientError> {
        let mut sizes = Sizes::default();
        let request = DescribeLogDirsRequest::default().with_topics(topics);
        for id in self.cluster(Some(&[])).await?.brokers.into_keys() {
            let answered = self.call_once(Target::Broker(id), &request).await;
            let dirs = answered.and_then(|response| log_dirs_in(id, response)).unwrap_or_default();
            // Some file systems do not know their size.
            let known = dirs.iter().filter(|dir| dir.total_bytes.is_some_and(|bytes| bytes > 0));
            if let Some(bytes) = known.filter_map(|dir| dir.usable_bytes).reduce(u64::saturating_add) {
                sizes.usable_bytes.insert(id, bytes);
            }
            for replica in dirs.into_iter().flat_map(|dir| dir.partitions) {
                sizes
                    .replicas
                    .entry((replica.topic, replica.partition))
                    .or_default()
                    .insert(id, replica.bytes);
            }
        }
        Ok(sizes)
    }

    /// The selected reassignments, each with the bytes that are left to replicate.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn left_to_copy(
        &mut self,
        is_selected: impl Fn(&Reassignment) -> bool,
    ) -> Result<Vec<(Reassignment, u64)>, ClientError> {
        let mut selected = self.reassignments().await?;
        selected.retain(is_selected);
        if selected.is_empty() {
            return Ok(Vec::new());
        }
        let of_topic = |moving: &[Reassignment]| {
            DescribableLogDirTopic::default()
                .with_topic(topic_name(&moving[0].topic))
                .with_partitions(moving.iter().map(|one| one.partition).collect())
        };
        let topics = selected.chunk_by(|one, next| one.topic == next.topic).map(of_topic).collect();
        let sizes = self.sizes_of(Some(topics)).await?;
        let with_bytes = |one: Reassignment| {
            let bytes = sizes.to_copy(&one.topic, one.partition, &one.adding);
            (one, bytes)
        };
        Ok(selected.into_iter().map(with_bytes).collect())
    }
}
