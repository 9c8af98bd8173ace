//! The topics of a group's member, as they were when it began. Offsets are committed by name, so a topic that has been deleted
//! and created again must not get those of its predecessor.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use chronik_client::{Client, Topic};
use uuid::Uuid;

use super::cursor::TopicPartition;

/// The id and the number of partitions of each topic.
pub struct Subscription(BTreeMap<String, (Uuid, usize)>);

impl Subscription {
    pub fn of(topics: &[Topic]) -> Subscription {
        Subscription(
            topics.iter().map(|topic| (topic.name.clone(), (topic.id, topic.partitions.len()))).collect(),
        )
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Whether the partition was added later. All its records are new then.
    pub fn is_new(&self, (topic, index): &TopicPartition) -> bool {
        self.0.get(topic).is_some_and(|(_, partitions)| *index as usize >= *partitions)
    }

    /// The topics that are still the same.
    pub async fn remaining(&self, client: &mut Client) -> Result<Vec<Topic>> {
        let mut topics = client.existing_topics(&self.names().collect::<Vec<_>>()).await?;
        topics.retain(|topic| self.0.get(&topic.name).is_some_and(|(id, _)| *id == topic.id));
        Ok(topics)
    }

    /// Fails if a topic is gone.
    pub async fn count_partitions(&self, client: &mut Client) -> Result<usize> {
        let topics = self.remaining(client).await?;
        if let Some(gone) = self.names().find(|name| topics.iter().all(|topic| topic.name != *name)) {
            bail!("topic {gone} was deleted, or is hidden now");
        }
        Ok(topics.iter().map(|topic| topic.partitions.len()).sum())
    }
}
