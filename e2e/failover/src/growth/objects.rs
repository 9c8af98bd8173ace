//! The dimensions in which a broker grows, and how a client adds, removes and describes the objects of each.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_client::{
    Acks, BatchBuilder, Client, CommittedOffset, Connection, NewRecord, NewTopic, Producer, Resource,
    error_name,
};
use clap::ValueEnum;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    CreateTopicsRequest, DescribeProducersRequest, GroupId, OffsetCommitRequest, ProduceRequest, TopicName,
};
use kafka_protocol::protocol::{StrBytes, VersionRange};
use tokio::task::JoinSet;

/// How long anything may take. It only decides when a run has failed.
pub const PATIENCE: Duration = Duration::from_secs(600);
/// The topic that every broker has, and the group that has offsets for all topics.
const BASE: &str = "base";
const BASE_PARTITIONS: usize = 50;
/// The topic of [`Dimension::Segments`] and [`Dimension::Keys`].
pub const LOG: &str = "log";
const TOPICS_PER_REQUEST: usize = 200;
/// Commits for new groups are sent on this many connections at a time, so that they share flushes.
const COMMITTERS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Dimension {
    /// Topics with one partition, which has a record and a committed offset
    Topics,
    /// The same in topics with many partitions
    Partitions,
    /// Idempotent producers, counted in each partition that they have written to
    Producers,
    Groups,
    Connections,
    Segments,
    /// The keys of a topic that is to be compacted
    Keys,
}

impl Dimension {
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// How many of its units a client adds with one object: a topic, a producer, or a batch.
    pub fn per_object(self) -> usize {
        match self {
            Dimension::Partitions => 20,
            Dimension::Producers => BASE_PARTITIONS,
            Dimension::Keys => 1000,
            _ => 1,
        }
    }
}

/// A broker has not accepted an object.
#[derive(Debug)]
pub struct Refused(pub String);

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "refused with {}", self.0)
    }
}

impl std::error::Error for Refused {}

fn check(code: i16, message: Option<&StrBytes>) -> Result<(), Refused> {
    if code == 0 {
        return Ok(());
    }
    Err(Refused(format!("{} {}", error_name(code), message.map_or("", StrBytes::as_str))))
}

fn name_of(topic: &str) -> TopicName {
    TopicName(StrBytes::from_string(topic.to_owned()))
}

/// The names have dots, so that the broker has to look for collisions.
fn topic_name(number: usize) -> String {
    format!("shop.tenant_{number:06}.orders")
}

fn group_name(number: usize) -> String {
    format!("group-{number:06}")
}

fn batch(mut builder: BatchBuilder, timestamp: i64, keys: Range<usize>) -> Bytes {
    for key in keys {
        builder.push(NewRecord { timestamp, key: Some(&key.to_be_bytes()), value: Some(b"v"), headers: &[] });
    }
    builder.build()
}

/// Commits offset 0 for the first `partitions` of each topic.
async fn commit(
    connection: &mut Connection,
    group: String,
    topics: &[String],
    partitions: usize,
) -> Result<()> {
    let partition = |index| OffsetCommitRequestPartition::default().with_partition_index(index);
    let topics = topics.iter().map(|topic| {
        OffsetCommitRequestTopic::default()
            .with_name(name_of(topic))
            .with_partitions((0..).take(partitions).map(partition).collect())
    });
    let request =
        OffsetCommitRequest::default().with_group_id(GroupId(group.into())).with_topics(topics.collect());
    let response = connection.call(&request).await?;
    for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
        check(partition.error_code, None)?;
    }
    Ok(())
}

/// A client of one broker. Objects are identified by their numbers.
pub struct Objects {
    pub client: Client,
    connection: Connection,
    /// Those of [`Dimension::Connections`].
    pub idle: Vec<Connection>,
}

impl Objects {
    pub async fn connect(address: &str) -> Result<Objects> {
        let mut client = Client::connect(address, PATIENCE).await?;
        client.set_retry_limit(PATIENCE);
        Ok(Objects { client, connection: Connection::connect(address, PATIENCE).await?, idle: Vec::new() })
    }

    /// Creates the topics that the objects need, and lets the group coordinator load.
    pub async fn prepare(&mut self) -> Result<()> {
        let log = [("retention.ms", "-1"), ("segment.ms", "60000")];
        for (name, partitions, configs) in [(BASE, BASE_PARTITIONS as i32, &[][..]), (LOG, 1, &log[..])] {
            let configs = configs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
            let topic = NewTopic {
                name: name.into(),
                partitions: Some(partitions),
                replication_factor: None,
                configs,
            };
            self.client.create_topic(&topic).await?;
        }
        self.wait_for_groups().await
    }

    pub async fn wait_for_groups(&mut self) -> Result<()> {
        Ok(self
            .client
            .commit(BASE, &[CommittedOffset { topic: BASE.into(), partition: 0, offset: 0 }])
            .await?)
    }

    /// # Errors
    /// [`Refused`] if the broker has reached a limit.
    pub async fn add(&mut self, dimension: Dimension, numbers: Range<usize>) -> Result<()> {
        let width = dimension.per_object();
        match dimension {
            Dimension::Topics | Dimension::Partitions => {
                for numbers in Vec::from_iter(numbers).chunks(TOPICS_PER_REQUEST) {
                    let topics = self.create_topics(numbers.iter().copied(), width).await?;
                    self.produce(&topics, width, &batch(BatchBuilder::new(), now_ms(), 0..1)).await?;
                    commit(&mut self.connection, BASE.to_owned(), &topics, width).await?;
                }
            }
            Dimension::Producers => {
                for number in numbers {
                    self.produce_as(number, 0).await?;
                }
            }
            Dimension::Groups => self.add_groups(numbers).await?,
            Dimension::Connections => {
                for _ in numbers {
                    let connected = Connection::connect(self.connection.address(), PATIENCE).await;
                    self.idle.push(connected.map_err(|e| Refused(e.to_string()))?);
                }
            }
            Dimension::Segments | Dimension::Keys => {
                for number in numbers {
                    // A record that is later than `segment.ms` after the first of its segment begins a new one.
                    let timestamp =
                        1 + if dimension == Dimension::Segments { number as i64 * 120_000 } else { 0 };
                    let batch = batch(BatchBuilder::new(), timestamp, number * width..(number + 1) * width);
                    self.client.produce(LOG, 0, Acks::All, batch).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns their names.
    pub async fn create_topics(
        &mut self,
        numbers: impl Iterator<Item = usize>,
        partitions: usize,
    ) -> Result<Vec<String>> {
        let names: Vec<String> = numbers.map(topic_name).collect();
        let topics = names.iter().map(|name| {
            CreatableTopic::default()
                .with_name(name_of(name))
                .with_num_partitions(partitions as i32)
                .with_replication_factor(-1)
        });
        let request = CreateTopicsRequest::default()
            .with_timeout_ms(PATIENCE.as_millis() as i32)
            .with_topics(topics.collect());
        for topic in self.connection.call(&request).await?.topics {
            check(topic.error_code, topic.error_message.as_ref())?;
        }
        Ok(names)
    }

    /// Sends a producer's record with this sequence to each partition of the base topic. Returns its offset in the first.
    pub async fn produce_as(&mut self, producer: usize, sequence: i32) -> Result<i64> {
        let builder = BatchBuilder::new().producer(Producer { id: producer as i64, epoch: 0 }, sequence);
        self.produce(&[BASE.to_owned()], BASE_PARTITIONS, &batch(builder, now_ms(), 0..1)).await
    }

    /// Sends the batch to the first `partitions` of each topic. Returns its offset in the first.
    async fn produce(&mut self, topics: &[String], partitions: usize, batch: &Bytes) -> Result<i64> {
        let partition =
            |index| PartitionProduceData::default().with_index(index).with_records(Some(batch.clone()));
        let topics = topics.iter().map(|topic| {
            TopicProduceData::default()
                .with_name(name_of(topic))
                .with_partition_data((0..).take(partitions).map(partition).collect())
        });
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(PATIENCE.as_millis() as i32)
            .with_topic_data(topics.collect());
        let response = self.connection.call(&request).await?;
        for partition in response.responses.iter().flat_map(|topic| &topic.partition_responses) {
            check(partition.error_code, partition.error_message.as_ref())?;
        }
        Ok(response.responses[0].partition_responses[0].base_offset)
    }

    async fn add_groups(&mut self, numbers: Range<usize>) -> Result<()> {
        let mut committers: JoinSet<Result<()>> = JoinSet::new();
        for first in numbers.clone().take(COMMITTERS) {
            let mut connection = Connection::connect(self.connection.address(), PATIENCE).await?;
            committers.spawn(async move {
                for number in (first..numbers.end).step_by(COMMITTERS) {
                    commit(&mut connection, group_name(number), &[BASE.to_owned()], 1).await?;
                }
                Ok(())
            });
        }
        committers.join_all().await.into_iter().collect()
    }

    pub async fn remove(&mut self, dimension: Dimension, number: usize) -> Result<()> {
        match dimension {
            Dimension::Topics | Dimension::Partitions => {
                self.client.delete_topic(&topic_name(number)).await?
            }
            Dimension::Groups => self.client.delete_group(&group_name(number)).await?,
            Dimension::Connections => drop(self.idle.pop()),
            _ => bail!("clients cannot remove {}", dimension.name()),
        }
        Ok(())
    }

    /// Asks for all objects, and returns how many units the broker lists.
    pub async fn describe_all(&mut self, dimension: Dimension) -> Result<usize> {
        match dimension {
            Dimension::Topics | Dimension::Partitions => {
                let topics = self.client.cluster(None).await?.topics.into_iter();
                Ok(topics
                    .filter(|topic| topic.name.starts_with("shop."))
                    .map(|topic| topic.partitions.len())
                    .sum())
            }
            Dimension::Groups => Ok(self.client.groups().await?.len() - 1),
            Dimension::Producers => {
                let partitions = (0..).take(BASE_PARTITIONS).collect();
                let topic =
                    TopicRequest::default().with_name(name_of(BASE)).with_partition_indexes(partitions);
                let request = DescribeProducersRequest::default().with_topics(vec![topic]);
                let response = self.connection.call_in(VersionRange { min: 0, max: 0 }, &request).await?;
                ensure!(response.topics.len() == 1, "{response:?}");
                Ok(response.topics[0]
                    .partitions
                    .iter()
                    .map(|partition| partition.active_producers.len())
                    .sum())
            }
            _ => bail!("clients cannot list {}", dimension.name()),
        }
    }

    /// Changes settings of [`LOG`].
    pub async fn configure(&mut self, settings: &[(&str, String)]) -> Result<()> {
        let changes: Vec<_> =
            settings.iter().map(|(name, value)| (name.to_string(), Some(value.clone()))).collect();
        Ok(self.client.alter_configs(&Resource::Topic(LOG.into()), &changes).await?)
    }
}
