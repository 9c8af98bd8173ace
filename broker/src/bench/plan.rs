//! Prepares a run: creates the topic, and looks up its partitions, their leaders and the producer ids.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use chronik_client::{Client, ClientError, NewTopic, Position, Producer, Topic};
use kafka_protocol::messages::ApiKey;
use uuid::Uuid;

use super::frame;

/// A partition under load.
#[derive(Debug, Clone)]
pub struct Target {
    /// The index of the partition.
    pub index: i32,
    /// The address of its leader, as `host:port`.
    pub address: String,
    /// Its end offset when the run began.
    pub start_offset: i64,
}

/// The targets of a run's requests.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The Produce version.
    pub version: i16,
    /// The topic's name.
    pub topic: String,
    /// The topic's id.
    pub topic_id: Uuid,
    /// Its partitions.
    pub targets: Vec<Target>,
    /// The ids of the producers if they are idempotent, otherwise empty.
    pub identities: Vec<Producer>,
    /// Whether the topic was created for this run.
    pub created: bool,
}

/// How long to wait until all partitions of a new topic have leaders.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the topic if it does not exist, and prepares the run.
///
/// # Errors
/// When the server returns an error, the topic has no leaders, or the server supports none of the Produce versions.
pub async fn prepare(client: &mut Client, topic: &NewTopic, idempotent: Option<usize>) -> Result<Plan> {
    let offered = client.offered(ApiKey::Produce).await?;
    let version = offered.map(|offered| offered.max.min(*frame::VERSIONS.end()));
    let version = version.filter(|version| frame::VERSIONS.contains(version));
    let version = version.context("the server supports no Produce version from 9 to 13")?;

    let found = client.cluster(Some(&[&topic.name])).await.ok();
    let created = found.is_none_or(|cluster| cluster.topics.is_empty());
    if created {
        client.create_topic(topic).await?;
    }
    let described = with_leaders(client, &topic.name).await?;
    if let Some(requested) = topic.partitions {
        let existing = described.partitions.len();
        ensure!(
            existing == requested as usize,
            "topic {} has {existing} partitions, not {requested}; omit --partitions or use another topic",
            topic.name
        );
    }

    let brokers = client.cluster(Some(&[])).await?.brokers;
    let mut targets = Vec::with_capacity(described.partitions.len());
    for partition in &described.partitions {
        let leader = partition.leader.and_then(|id| brokers.get(&id));
        let leader = leader.with_context(|| format!("partition {} has no leader", partition.index))?;
        let start_offset = end_offset(client, &topic.name, partition.index).await?;
        targets.push(Target { index: partition.index, address: leader.address.clone(), start_offset });
    }

    let mut identities = Vec::new();
    for _ in 0..idempotent.unwrap_or(0) {
        identities.push(client.init_producer_id().await?);
    }
    Ok(Plan { version, topic: topic.name.clone(), topic_id: described.id, targets, identities, created })
}

/// The end offset of a partition. A new leader may not be ready yet, so this retries until it responds. Otherwise, the load
/// would begin with errors.
///
/// # Errors
/// The last error, after a minute.
pub async fn end_offset(client: &mut Client, topic: &str, partition: i32) -> Result<i64> {
    let begun = Instant::now();
    loop {
        match client.list_offset(topic, partition, Position::Latest).await {
            Ok(offset) => return Ok(offset),
            Err(error) if begun.elapsed() > LEADERS_TIMEOUT => return Err(error.into()),
            Err(ClientError::Refused(_)) => tokio::time::sleep(Duration::from_millis(50)).await,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Waits until all partitions of a topic have leaders, and returns the topic.
///
/// # Errors
/// When this takes too long.
pub async fn with_leaders(client: &mut Client, name: &str) -> Result<Topic> {
    let begun = Instant::now();
    loop {
        // Immediately after its creation, a topic may not be in the broker's metadata yet.
        let found = client.topic(name).await;
        match found {
            Ok(topic)
                if !topic.partitions.is_empty() && topic.partitions.iter().all(|p| p.leader.is_some()) =>
            {
                return Ok(topic);
            }
            Err(error) if begun.elapsed() > LEADERS_TIMEOUT => return Err(error.into()),
            Ok(_) if begun.elapsed() > LEADERS_TIMEOUT => {
                bail!("topic {name} has partitions without a leader after {LEADERS_TIMEOUT:?}")
            }
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}
