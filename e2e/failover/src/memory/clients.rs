//! The clients of the memory test. They speak the protocol as default clients do, so that one process can be thousands of them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use chronik_client::compression::Codec;
use chronik_client::{BatchBuilder, Cluster, Connection, NewRecord};
use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{FetchRequest, OffsetCommitRequest, ProduceRequest};
use kafka_protocol::protocol::StrBytes;
use tokio::io::AsyncReadExt;

/// A topic with large batches, and one with many partitions.
pub const LARGE: &str = "large";
pub const WIDE: &str = "wide";
/// What a busy producer of librdkafka sends.
pub const LARGE_BATCH_BYTES: usize = 900_000;
pub const TIMEOUT: Duration = Duration::from_secs(120);

const COMMITS_IN_FLIGHT: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Sends one batch, and stays connected.
    Producer,
    /// Reads large batches from all partitions of a broker.
    BacklogConsumer,
    /// Is one record behind in hundreds of partitions.
    WideConsumer,
    /// Waits for new records in hundreds of partitions.
    WaitingConsumer,
    /// Asks for large batches, and does not read the response.
    StalledConsumer,
    /// Commits without waiting for the responses.
    Committer,
}

/// An acknowledged record of the topic [`LARGE`].
#[derive(Clone, Copy, Debug)]
pub struct Acknowledged {
    pub partition: i32,
    pub offset: i64,
    pub key: u64,
}

/// What a client leaves behind.
#[derive(Default)]
pub struct Outcome {
    pub open: Option<Connection>,
    pub acknowledged: Option<Acknowledged>,
    pub fetched_bytes: usize,
}

/// A batch of one record.
pub fn batch(key: u64, bytes: usize, codec: Codec) -> Result<Bytes> {
    let timestamp = std::time::UNIX_EPOCH.elapsed()?.as_millis().try_into()?;
    let mut builder = BatchBuilder::new();
    builder.push(NewRecord {
        timestamp,
        key: Some(&key.to_be_bytes()),
        value: Some(&vec![key as u8; bytes]),
        headers: &[],
    });
    Ok(builder.build_compressed(codec)?)
}

/// Runs one client. `random` chooses its broker, and what it sends.
pub async fn run(kind: Kind, cluster: &Cluster, random: u64) -> Result<Outcome> {
    let topic = match kind {
        Kind::WideConsumer | Kind::WaitingConsumer => WIDE,
        Kind::Committer => OFFSETS_TOPIC,
        Kind::Producer | Kind::BacklogConsumer | Kind::StalledConsumer => LARGE,
    };
    let partitions =
        &cluster.topics.iter().find(|known| known.name == topic).context("no such topic")?.partitions;
    let chosen = &partitions[random as usize % partitions.len()];
    let leader = chosen.leader.and_then(|id| cluster.brokers.get(&id)).context("no leader")?;
    let mut connection = Connection::connect(&leader.address, TIMEOUT).await?;

    let led = partitions.iter().filter(|partition| partition.leader == chosen.leader);
    let fetch = || fetch_request(topic, led.map(|partition| partition.index));
    match kind {
        Kind::Producer => produce(connection, chosen.index, random).await,
        Kind::BacklogConsumer | Kind::WideConsumer => consume(connection, &fetch()).await,
        Kind::StalledConsumer => {
            connection.send(&fetch()).await?;
            Ok(Outcome { open: Some(connection), ..Outcome::default() })
        }
        Kind::WaitingConsumer => {
            let mut request = fetch().with_max_wait_ms(i32::MAX);
            for partition in &mut request.topics[0].partitions {
                partition.fetch_offset = 1;
            }
            connection.send(&request).await?;
            Ok(Outcome { open: Some(connection), ..Outcome::default() })
        }
        Kind::Committer => commit(connection, random % 100).await,
    }
}

async fn produce(mut connection: Connection, partition: i32, key: u64) -> Result<Outcome> {
    let (bytes, codec) = match (key >> 32) % 8 {
        0 => (100, Codec::None),
        1 => (16_000, Codec::None),
        2 => (LARGE_BATCH_BYTES, Codec::Lz4),
        3 => (LARGE_BATCH_BYTES, Codec::Zstd),
        _ => (LARGE_BATCH_BYTES, Codec::None),
    };
    let data =
        PartitionProduceData::default().with_index(partition).with_records(Some(batch(key, bytes, codec)?));
    let topic =
        TopicProduceData::default().with_name(StrBytes::from(LARGE).into()).with_partition_data(vec![data]);
    let request =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(60_000).with_topic_data(vec![topic]);

    let response = connection.call(&request).await?;
    let result = response
        .responses
        .first()
        .and_then(|topic| topic.partition_responses.first())
        .context("no result")?;
    ensure!(result.error_code == 0, "error {}", result.error_code);
    let acknowledged = Acknowledged { partition, offset: result.base_offset, key };
    Ok(Outcome { open: Some(connection), acknowledged: Some(acknowledged), fetched_bytes: 0 })
}

/// A request for the first records, with the default limits of Java and librdkafka.
fn fetch_request(topic: &'static str, partitions: impl Iterator<Item = i32>) -> FetchRequest {
    let partitions = partitions
        .map(|index| FetchPartition::default().with_partition(index).with_partition_max_bytes(1 << 20));
    let topic =
        FetchTopic::default().with_topic(StrBytes::from(topic).into()).with_partitions(partitions.collect());
    FetchRequest::default()
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_max_bytes(50 << 20)
        .with_topics(vec![topic])
}

/// Asks until it gets records.
async fn consume(mut connection: Connection, request: &FetchRequest) -> Result<Outcome> {
    let mut fetched_bytes = 0;
    while fetched_bytes == 0 {
        for partition in connection.call(request).await?.responses.iter().flat_map(|topic| &topic.partitions)
        {
            ensure!(partition.error_code == 0, "error {}", partition.error_code);
            fetched_bytes += partition.records.as_ref().map_or(0, Bytes::len);
        }
    }
    Ok(Outcome { fetched_bytes, ..Outcome::default() })
}

async fn commit(mut connection: Connection, group: u64) -> Result<Outcome> {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(StrBytes::from(LARGE).into())
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let request = OffsetCommitRequest::default()
        .with_group_id(StrBytes::from(group.to_string()).into())
        .with_topics(vec![topic]);
    for _ in 0..COMMITS_IN_FLIGHT {
        connection.send(&request).await?;
    }

    let mut stream = connection.into_stream();
    for _ in 0..COMMITS_IN_FLIGHT {
        let mut response = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut response).await?;
    }
    Ok(Outcome::default())
}
