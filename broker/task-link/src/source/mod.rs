//! Reads the source of a link over Kafka's protocol, in versions from Kafka 2.0 on.

mod group_settings;
mod groups;
mod share_offsets;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use chronik_base_protocol::ids::{Offset, Uuid};
use chronik_client::{Client, Connection, Transport, address, error_name};
use chronik_logic_data::link::LinkSpec;
use chronik_node_config::ClientConfig;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    ApiKey, BrokerId, FetchRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse,
    OffsetForLeaderEpochRequest, TopicName,
};
use kafka_protocol::protocol::VersionRange;

pub(super) use self::groups::{Groups, SourceOffsets};

/// The time limit of each connection attempt and request.
const TIMEOUT: Duration = Duration::from_secs(20);
const CONFIG_BYTES_MAX: u64 = 1 << 20;
const PEEK_BYTES: i32 = 16 << 10;
/// The first version of Fetch with topic ids, which the source then checks.
const FETCH_BY_ID: i16 = 13;

/// Offsets by topic and partition, or why they are unknown.
pub(super) type Offsets<T = Offset> = BTreeMap<(String, i32), Result<T, TopicError>>;

/// The leader of a partition of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub id: i32,
    pub address: Arc<str>,
    /// -1 before Kafka 2.1.
    pub epoch: i32,
}

pub(super) struct Topic {
    pub id: Option<Uuid>,
    pub is_internal: bool,
    pub partitions: BTreeMap<i32, Option<Leader>>,
}

/// The source's metadata.
pub(super) struct Topology {
    pub brokers: BTreeMap<i32, Arc<str>>,
    pub topics: BTreeMap<String, Result<Topic, ResponseError>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    Start,
    /// The start of the log without the records that are only in the source's tier.
    LocalStart,
    End,
    /// The last stable offset.
    StableEnd,
}

/// Asks where a leader epoch of a partition ends.
pub(super) struct EpochQuery<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub epoch: i32,
    /// The leader refuses to answer in another epoch.
    pub current_epoch: i32,
}

pub(super) fn topic_name(name: &str) -> TopicName {
    TopicName(name.to_owned().into())
}

/// Why a topic or partition of the source cannot be read, with the next step.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum TopicError {
    #[error("The source denies access to the topic. Allow the link's user {operation} on this topic there.")]
    NotAuthorized { operation: &'static str },
    #[error(
        "The source does not have the topic. If it was deleted there, delete it here too, or promote it \
         by force."
    )]
    Unknown,
    #[error("It was deleted and created again on the source.")]
    Recreated,
    #[error("Partition {0} has no leader on the source.")]
    NoLeader(i32),
    #[error("The end offset of a partition on the source is unknown.")]
    UnknownEnd,
    #[error("The source answers {}. The link tries again.", error_name(error.code()))]
    Other { error: ResponseError },
}

/// Interprets the source's error for a topic. `operation` is the ACL operation that the request needs.
pub(super) fn refusal(error: ResponseError, operation: &'static str) -> TopicError {
    match error {
        ResponseError::TopicAuthorizationFailed => TopicError::NotAuthorized { operation },
        ResponseError::UnknownTopicOrPartition | ResponseError::UnknownTopicId => TopicError::Unknown,
        error => TopicError::Other { error },
    }
}

fn offset_or_refusal(offset: Offset, code: i16) -> Result<Offset, TopicError> {
    ResponseError::try_from_code(code).map_or(Ok(offset), |e| Err(refusal(e, "Describe")))
}

pub(super) fn describe_failure(error: &anyhow::Error) -> String {
    format!("The source cannot be read: {error:#}. The link tries again.")
}

/// How to connect to the source. The properties file is read for each new connection, so that credentials can be renewed.
async fn transport(spec: &LinkSpec) -> Result<Arc<dyn Transport>> {
    let Some(path) = spec.source_config.clone() else { return Ok(Arc::new(chronik_client::Plaintext)) };
    let read = move || {
        let unusable = || format!("cannot use {path}, which every broker must have");
        let file = std::fs::metadata(&path).with_context(unusable)?;
        ensure!(
            file.is_file() && file.len() <= CONFIG_BYTES_MAX,
            "{path} is not a file of at most {CONFIG_BYTES_MAX} bytes"
        );
        let config = ClientConfig::read(&path).and_then(|config| config.transport(config.uses_tls));
        config.map_err(anyhow::Error::msg).with_context(unusable)
    };
    tokio::task::spawn_blocking(read).await?
}

pub(super) async fn connect(spec: &LinkSpec, address: &str) -> Result<Connection> {
    Ok(Connection::connect_with(address, TIMEOUT, &*transport(spec).await?).await?)
}

/// A Fetch request of a consumer without a session, which also reads uncommitted records.
pub(super) fn fetch_request(topics: Vec<FetchTopic>, bytes_max: i32, wait: Duration) -> FetchRequest {
    FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_wait_ms(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX))
        .with_min_bytes(1)
        .with_max_bytes(bytes_max)
        .with_session_epoch(-1)
        .with_topics(topics)
}

/// The versions of Fetch for topics whose ids on the source are known, or not.
pub(super) fn fetch_versions(have_ids: bool) -> VersionRange {
    VersionRange { min: 4, max: FETCH_BY_ID - i16::from(!have_ids) }
}

/// Sends ListOffsets to a leader. Partitions are given by topic, index and leader epoch.
pub(super) async fn list_offsets(
    connection: &mut Connection,
    mut partitions: Vec<(&str, i32, i32)>,
    position: Position,
) -> Result<Offsets> {
    // These special timestamps are Kafka's names for the positions.
    let timestamp = match position {
        Position::LocalStart => -4,
        Position::Start => -2,
        Position::End | Position::StableEnd => -1,
    };

    partitions.sort_unstable();
    let topics = partitions.chunk_by(|one, next| one.0 == next.0).map(|of_topic| {
        let partitions = of_topic.iter().map(|(_, index, epoch)| {
            ListOffsetsPartition::default()
                .with_partition_index(*index)
                .with_current_leader_epoch(*epoch)
                .with_timestamp(timestamp)
        });
        ListOffsetsTopic::default().with_name(topic_name(of_topic[0].0)).with_partitions(partitions.collect())
    });
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_isolation_level((position == Position::StableEnd).into())
        .with_topics(topics.collect());

    let mut offsets = Offsets::new();
    for topic in connection.call(&request).await?.topics {
        for found in topic.partitions {
            let offset = offset_or_refusal(found.offset, found.error_code);
            offsets.insert((topic.name.to_string(), found.partition_index), offset);
        }
    }
    Ok(offsets)
}

impl Topology {
    fn of(response: MetadataResponse) -> Topology {
        let brokers: BTreeMap<i32, Arc<str>> = response
            .brokers
            .iter()
            .map(|broker| (broker.node_id.0, address(&broker.host, broker.port).into()))
            .collect();

        let topics = response.topics.into_iter().filter_map(|topic| {
            let partitions = topic.partitions.iter().map(|p| {
                let leader = |address: &Arc<str>| Leader {
                    id: p.leader_id.0,
                    address: address.clone(),
                    epoch: p.leader_epoch,
                };
                (p.partition_index, brokers.get(&p.leader_id.0).map(leader))
            });
            let found = Topic {
                id: Some(topic.topic_id).filter(|id| !id.is_nil()),
                is_internal: topic.is_internal,
                partitions: partitions.collect(),
            };
            Some((
                topic.name?.to_string(),
                ResponseError::try_from_code(topic.error_code).map_or(Ok(found), Err),
            ))
        });
        Topology { topics: topics.collect(), brokers }
    }

    pub fn has_topic(&self, topic: &str) -> bool {
        self.topics.contains_key(topic)
    }

    /// The leader of a partition, if its topic still has this id.
    pub fn leader(&self, topic: &str, id: Option<Uuid>, partition: i32) -> Result<Leader, TopicError> {
        let unknown = ResponseError::UnknownTopicOrPartition;
        let topic = self.topics.get(topic).map_or(Err(unknown), |found| found.as_ref().map_err(|e| *e));
        let topic = topic.map_err(|error| refusal(error, "Describe"))?;
        if topic.id.zip(id).is_some_and(|(now, then)| now != then) {
            return Err(TopicError::Recreated);
        }
        let leader = topic.partitions.get(&partition).ok_or_else(|| refusal(unknown, "Describe"))?;
        leader.clone().ok_or(TopicError::NoLeader(partition))
    }
}

/// A client of a source, which connects when it is needed.
pub(super) struct SourceClient {
    pub spec: LinkSpec,
    cluster_id: Option<String>,
    /// The source's brokers, in case those of the link's definition are down.
    known: Vec<String>,
    /// Each request for metadata goes to another broker, since one that is cut off from its cluster has old metadata.
    turn: usize,
    client: Option<Client>,
    /// The last result of [`SourceClient::may_hide_groups`], and its time.
    hides_groups: Option<(bool, tokio::time::Instant)>,
    settings_refused: Option<tokio::time::Instant>,
    /// The groups whose settings the source has refused, and since when.
    refused_groups: Option<(BTreeSet<String>, tokio::time::Instant)>,
    /// When it has last refused to list the groups that have settings.
    listing_refused: Option<tokio::time::Instant>,
}

impl SourceClient {
    /// With a `cluster_id`, it reads no other cluster.
    pub fn new(spec: &LinkSpec, cluster_id: Option<&str>) -> SourceClient {
        SourceClient {
            spec: spec.clone(),
            cluster_id: cluster_id.map(str::to_owned),
            known: Vec::new(),
            turn: 0,
            client: None,
            hides_groups: None,
            settings_refused: None,
            refused_groups: None,
            listing_refused: None,
        }
    }

    /// Drops the connections after an error, and describes it.
    pub fn failed(&mut self, error: &anyhow::Error) -> String {
        self.client = None;
        self.turn += 1;
        describe_failure(error)
    }

    async fn client(&mut self) -> Result<&mut Client> {
        let client = match self.client.take() {
            Some(client) => client,
            None => {
                let mut addresses: Vec<&str> =
                    self.spec.addresses().chain(self.known.iter().map(String::as_str)).collect();
                let first = self.turn % addresses.len().max(1);
                addresses.rotate_left(first);
                Client::connect_with(&addresses.join(","), TIMEOUT, transport(&self.spec).await?).await?
            }
        };
        Ok(self.client.insert(client))
    }

    async fn broker(&mut self, id: i32) -> Result<&mut Connection> {
        self.client()
            .await?
            .listed_broker(id)
            .await?
            .ok_or_else(|| anyhow!("its broker {id} is no longer in its metadata"))
    }

    fn check_cluster_id(&mut self, found: Option<&str>) -> Result<String> {
        let found = found.filter(|id| !id.is_empty()).context("it has no cluster id")?;
        let expected = self.cluster_id.get_or_insert_with(|| found.to_owned());
        ensure!(expected == found, "the link is for cluster {expected}, but cluster {found:.100} answers");
        Ok(found.to_owned())
    }

    pub async fn cluster_id(&mut self) -> Result<String> {
        let cluster = self.client().await?.cluster(Some(&[])).await?;
        self.check_cluster_id(cluster.id.as_deref())
    }

    /// The metadata of these topics, or of all that the link may describe.
    pub async fn topology(&mut self, topics: Option<Vec<&str>>) -> Result<Topology> {
        let cluster = self.client().await?.cluster(Some(&[])).await?;
        self.check_cluster_id(cluster.id.as_deref())?;
        self.known = cluster.brokers.values().map(|broker| broker.address.clone()).collect();

        let named = |name: &str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let topics = topics.map(|topics| topics.into_iter().map(named).collect());
        let request = MetadataRequest::default().with_topics(topics).with_allow_auto_topic_creation(false);

        // The brokers take turns. If this one fails, any other will do.
        self.turn += 1;
        let id = cluster
            .brokers
            .keys()
            .nth(self.turn % cluster.brokers.len().max(1))
            .context("it lists no brokers")?;
        let response = match async { anyhow::Ok(self.broker(*id).await?.call(&request).await?) }.await {
            Ok(response) => response,
            Err(_) => self.client().await?.call_any(&request).await?,
        };
        self.check_cluster_id(response.cluster_id.as_deref())?;
        Ok(Topology::of(response))
    }

    /// Asks a leader where epochs end. Each end comes with its epoch, which is an earlier one if the leader lacks the
    /// requested epoch. Empty before Kafka 2.3.
    pub async fn epoch_ends(
        &mut self,
        leader: i32,
        partitions: &[EpochQuery<'_>],
    ) -> Result<Offsets<(i32, Offset)>> {
        // Earlier versions are only for brokers.
        const VERSIONS: VersionRange = VersionRange { min: 3, max: 4 };
        let mut ends = Offsets::new();
        if partitions.is_empty() {
            return Ok(ends);
        }
        let connection = self.broker(leader).await?;
        if connection.offered(ApiKey::OffsetForLeaderEpoch).is_none_or(|offered| offered.max < VERSIONS.min) {
            return Ok(ends);
        }

        let topics = partitions.chunk_by(|one, next| one.topic == next.topic).map(|of_topic| {
            let partitions = of_topic.iter().map(|query| {
                OffsetForLeaderPartition::default()
                    .with_partition(query.partition)
                    .with_leader_epoch(query.epoch)
                    .with_current_leader_epoch(query.current_epoch)
            });
            OffsetForLeaderTopic::default()
                .with_topic(topic_name(of_topic[0].topic))
                .with_partitions(partitions.collect())
        });
        // The replica id -1 marks a consumer's request.
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(topics.collect());

        for topic in connection.call_in(VERSIONS, &request).await?.topics {
            for found in &topic.partitions {
                let end = offset_or_refusal(found.end_offset, found.error_code);
                ends.insert(
                    (topic.topic.to_string(), found.partition),
                    end.map(|end| (found.leader_epoch, end)),
                );
            }
        }
        Ok(ends)
    }

    /// Fetches a little from a leader, for one partition of each topic at an offset. The results are by topic.
    pub async fn peek(
        &mut self,
        leader: i32,
        places: &[(&str, i32, Offset)],
        wait: Duration,
    ) -> Result<BTreeMap<String, PartitionData>> {
        self.fetch(leader, places, PEEK_BYTES, wait).await
    }

    /// Like [`SourceClient::peek`], for about `bytes_max`.
    pub async fn fetch(
        &mut self,
        leader: i32,
        places: &[(&str, i32, Offset)],
        bytes_max: i32,
        wait: Duration,
    ) -> Result<BTreeMap<String, PartitionData>> {
        let topics = places.iter().map(|(topic, index, offset)| {
            let partition = FetchPartition::default()
                .with_partition(*index)
                .with_fetch_offset(*offset)
                .with_partition_max_bytes(bytes_max);
            FetchTopic::default().with_topic(topic_name(topic)).with_partitions(vec![partition])
        });
        let request = fetch_request(topics.collect(), bytes_max, wait);
        let response = self.broker(leader).await?.call_in(fetch_versions(false), &request).await?;
        Ok(response
            .responses
            .into_iter()
            .filter_map(|mut topic| Some((topic.topic.to_string(), topic.partitions.pop()?)))
            .collect())
    }

    /// The offsets of those partitions of the topics that have a leader.
    pub async fn offsets(
        &mut self,
        topology: &Topology,
        topics: &[&str],
        position: Position,
    ) -> Result<Offsets> {
        let mut by_leader: BTreeMap<i32, Vec<(&str, i32, i32)>> = BTreeMap::new();
        for name in topics {
            let Some(Ok(topic)) = topology.topics.get(*name) else { continue };
            for (index, leader) in &topic.partitions {
                if let Some(leader) = leader {
                    by_leader.entry(leader.id).or_default().push((name, *index, leader.epoch));
                }
            }
        }

        let mut offsets = Offsets::new();
        for (id, partitions) in by_leader {
            offsets.extend(list_offsets(self.broker(id).await?, partitions, position).await?);
        }
        Ok(offsets)
    }
}
