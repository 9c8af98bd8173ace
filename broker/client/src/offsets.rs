//! Looks up the offsets of many partitions at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Client, Target, topic_name};
use super::error::{ClientError, check};
use super::records::Position;
use super::retry::PAUSE;

/// A topic's name and a partition's index.
type TopicPartition = (String, i32);

/// A leader may not know a new partition yet. If the topic is gone, the next lookup of the leaders says so.
fn may_pass(error: &ClientError) -> bool {
    let unknown = ResponseError::UnknownTopicOrPartition.code();
    error.is_transient() || matches!(error, ClientError::Refused(refusal) if refusal.code == unknown)
}

impl Client {
    /// Looks up a position in many partitions, with one request to each leader, all at the same time. The result lacks the
    /// partitions that do not exist, that their leader refuses, and that have no answer within `limit`.
    pub async fn list_offsets(
        &mut self,
        partitions: impl IntoIterator<Item = (String, i32)>,
        position: Position,
        limit: Duration,
    ) -> BTreeMap<(String, i32), i64> {
        let began = Instant::now();
        let left = || limit.saturating_sub(began.elapsed());
        let mut missing: BTreeSet<TopicPartition> = partitions.into_iter().collect();
        let mut found = BTreeMap::new();

        while !missing.is_empty() {
            let Ok(Ok(by_leader)) = timeout(left(), self.by_leader(&mut missing)).await else { break };
            let requests = by_leader.into_iter().map(|(leader, partitions)| {
                let mut client = self.fork(self.timeout());
                timeout(left(), async move { client.list_offsets_at(leader, &partitions, position).await })
            });
            for (partition, result) in join_all(requests).await.into_iter().flatten().flatten().flatten() {
                if !result.as_ref().is_err_and(may_pass) && missing.remove(&partition) {
                    found.extend(result.ok().map(|offset| (partition, offset)));
                }
            }

            if !missing.is_empty() {
                sleep(PAUSE).await;
            }
            if left().is_zero() {
                break;
            }
        }
        found
    }

    /// Groups the partitions that have a leader by it. Removes those that do not exist.
    async fn by_leader(
        &mut self,
        partitions: &mut BTreeSet<TopicPartition>,
    ) -> Result<BTreeMap<i32, Vec<TopicPartition>>, ClientError> {
        let mut names: Vec<&str> = partitions.iter().map(|(topic, _)| topic.as_str()).collect();
        names.dedup();
        let topics = self.existing_topics(&names).await?;

        let asked = std::mem::take(partitions);
        let mut by_leader: BTreeMap<i32, Vec<TopicPartition>> = BTreeMap::new();
        for topic in &topics {
            for partition in &topic.partitions {
                let Some(known) = asked.get(&(topic.name.clone(), partition.index)) else { continue };
                partitions.insert(known.clone());
                if let Some(leader) = partition.leader {
                    by_leader.entry(leader).or_default().push(known.clone());
                }
            }
        }
        Ok(by_leader)
    }

    /// The partitions of each topic must be adjacent.
    async fn list_offsets_at(
        &mut self,
        leader: i32,
        partitions: &[TopicPartition],
        position: Position,
    ) -> Result<Vec<(TopicPartition, Result<i64, ClientError>)>, ClientError> {
        let partition = |(_, index): &TopicPartition| {
            ListOffsetsPartition::default().with_partition_index(*index).with_timestamp(position.wire())
        };
        let topics = partitions.chunk_by(|a, b| a.0 == b.0).map(|of_topic| {
            ListOffsetsTopic::default()
                .with_name(topic_name(&of_topic[0].0))
                .with_partitions(of_topic.iter().map(partition).collect())
        });
        let request =
            ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics.collect());
        let response = self.call_once(Target::Broker(leader), &request).await?;

        let mut results = Vec::new();
        for topic in response.topics {
            for found in topic.partitions {
                let result = check(found.error_code, None, String::new).map(|()| found.offset);
                results.push(((topic.name.to_string(), found.partition_index), result.map_err(Into::into)));
            }
        }
        Ok(results)
    }
}
