//! Accesses a cluster from outside Kubernetes, over the Kafka protocol.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use chronik_client::{Acks, BatchBuilder, Client, ClientError, Connection, NewRecord, NewTopic, Resource};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, TopicName};

use chronik_failover::client::retry;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Kafka's error code for an unknown topic.
const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;

/// Connects to `bootstrap`.
pub async fn connect(bootstrap: &str) -> Result<Client> {
    retry::connect(bootstrap, TIMEOUT).await.with_context(|| format!("connecting to {bootstrap}"))
}

/// Writes `count` records one after the other to the first partition of a topic, and returns the latency of each.
pub async fn produce(bootstrap: &str, topic: &str, count: usize) -> Result<Vec<Duration>> {
    let mut client = connect(bootstrap).await?;
    let mut times = Vec::with_capacity(count);
    for _ in 0..count {
        let timestamp = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64;
        let mut batch = BatchBuilder::new();
        batch.push(NewRecord { timestamp, key: None, value: Some(b"a record"), headers: &[] });
        let begun = Instant::now();
        client.produce(topic, 0, Acks::All, batch.build()).await?;
        times.push(begun.elapsed());
    }
    Ok(times)
}

/// The median.
pub fn median(times: &[Duration]) -> Duration {
    let mut times = times.to_vec();
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// Has the brokers create a topic with their defaults, as for a producer that names an unknown one.
pub async fn auto_create_topic(bootstrap: &str, name: &str) -> Result<()> {
    let topic = MetadataRequestTopic::default().with_name(Some(TopicName(name.to_owned().into())));
    let request =
        MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(true);
    let first = bootstrap.split(',').next().unwrap_or(bootstrap);
    Connection::connect(first, TIMEOUT).await?.call(&request).await?;
    connect(bootstrap).await?.topic(name).await?;
    Ok(())
}

/// Creates a topic without the operator, as another client would.
pub async fn create_topic(bootstrap: &str, name: &str, partitions: i32) -> Result<()> {
    let new = NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(1),
        configs: Vec::new(),
    };
    connect(bootstrap).await?.create_topic(&new).await?;
    Ok(())
}

/// The number of partitions of a topic; `None` if it does not exist.
pub async fn partitions(bootstrap: &str, name: &str) -> Result<Option<usize>> {
    match connect(bootstrap).await?.topic(name).await {
        Ok(topic) => Ok(Some(topic.partitions.len())),
        Err(ClientError::Refused(refusal)) if refusal.code == UNKNOWN_TOPIC_OR_PARTITION => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The value of a topic setting.
pub async fn setting(bootstrap: &str, topic: &str, name: &str) -> Result<Option<String>> {
    let entries = connect(bootstrap).await?.describe_configs(&Resource::Topic(topic.to_owned())).await?;
    Ok(entries.into_iter().find(|entry| entry.name == name).and_then(|entry| entry.value))
}

/// Changes a topic setting without the operator, as another client would.
pub async fn alter(bootstrap: &str, topic: &str, name: &str, value: &str) -> Result<()> {
    let changes = [(name.to_owned(), Some(value.to_owned()))];
    connect(bootstrap).await?.alter_configs(&Resource::Topic(topic.to_owned()), &changes).await?;
    Ok(())
}
