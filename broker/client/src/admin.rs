//! Topics and configuration, by Kafka's administrative requests.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, DeleteTopicsResponse,
    DescribeLogDirsRequest, DescribeLogDirsResponse, IncrementalAlterConfigsRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::cluster::{Client, Target, Topic, topic_name};
use super::error::{ClientError, check};
use super::retry::{first_error, unless_refused};

/// The timeout that the server applies to administrative requests, in milliseconds.
const ADMIN_TIMEOUT_MS: i32 = 30_000;

/// A topic to create.
#[derive(Debug, Clone)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// `None`: the broker's default.
    pub partitions: Option<i32>,
    /// `None`: the broker's default.
    pub replication_factor: Option<i16>,
    /// Settings by name.
    pub configs: Vec<(String, String)>,
}

/// What a setting applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resource {
    /// A topic, by name.
    Topic(String),
    /// One broker.
    Broker(i32),
    /// All brokers: the cluster-wide default.
    ClusterDefault,
    /// The log levels of one broker.
    Loggers(i32),
    /// A subscription to clients' metrics, by name.
    ClientMetrics(String),
}

impl std::fmt::Display for Resource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic {name}"),
            Self::Broker(id) => write!(f, "broker {id}"),
            Self::ClusterDefault => f.write_str("the cluster"),
            Self::Loggers(id) => write!(f, "the loggers of broker {id}"),
            Self::ClientMetrics(name) => write!(f, "client metrics subscription {name}"),
        }
    }
}

/// Anything that has settings: a [`Resource`], or a [`GroupResource`].
pub trait Configurable: std::fmt::Display + Sync {
    /// Its type and its name in requests.
    fn wire(&self) -> (i8, StrBytes);

    /// The broker that must handle requests for it; `None` if any broker can.
    fn broker(&self) -> Option<i32> {
        None
    }
}

/// A group, by its id. It is not a variant of [`Resource`], since programs may match all of those.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupResource(pub String);

impl std::fmt::Display for GroupResource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "group {}", self.0)
    }
}

impl Configurable for GroupResource {
    fn wire(&self) -> (i8, StrBytes) {
        (32, StrBytes::from_string(self.0.clone()))
    }
}

/// References and smart pointers.
impl<T: std::ops::Deref<Target: Configurable> + std::fmt::Display + Sync> Configurable for T {
    fn wire(&self) -> (i8, StrBytes) {
        (**self).wire()
    }

    fn broker(&self) -> Option<i32> {
        (**self).broker()
    }
}

impl Configurable for Resource {
    fn wire(&self) -> (i8, StrBytes) {
        match self {
            Self::Topic(name) => (2, StrBytes::from_string(name.clone())),
            Self::Broker(id) => (4, StrBytes::from_string(id.to_string())),
            Self::ClusterDefault => (4, StrBytes::new()),
            Self::Loggers(id) => (8, StrBytes::from_string(id.to_string())),
            Self::ClientMetrics(name) => (16, StrBytes::from_string(name.clone())),
        }
    }

    fn broker(&self) -> Option<i32> {
        match self {
            Self::Broker(id) | Self::Loggers(id) => Some(*id),
            Self::Topic(_) | Self::ClusterDefault | Self::ClientMetrics(_) => None,
        }
    }
}

/// Where a setting's value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigSource {
    /// Set on the topic itself.
    Topic,
    /// Set dynamically for this broker.
    Broker,
    /// Set dynamically for all brokers.
    ClusterDefault,
    /// The broker's static configuration.
    Static,
    /// The default value.
    Default,
    /// A source that this client does not know.
    Other(i8),
}

impl ConfigSource {
    pub(super) fn from_wire(source: i8) -> Self {
        match source {
            1 => Self::Topic,
            2 => Self::Broker,
            3 => Self::ClusterDefault,
            4 => Self::Static,
            5 => Self::Default,
            other => Self::Other(other),
        }
    }
}

/// A setting and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigEntry {
    /// Its name.
    pub name: String,
    /// `None` for sensitive settings.
    pub value: Option<String>,
    /// Where the value comes from.
    pub source: ConfigSource,
    /// Whether the setting cannot be changed while the broker runs.
    pub read_only: bool,
}

/// A directory that contains a broker's logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogDir {
    /// Its path on the broker.
    pub path: String,
    /// The size of its file system; `None` if the broker does not report it (KIP-827).
    pub total_bytes: Option<u64>,
    /// The space available to the broker.
    pub usable_bytes: Option<u64>,
    /// Ordered by topic and index.
    pub partitions: Vec<PartitionSize>,
}

/// The size of a partition in a [`LogDir`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionSize {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: i32,
    /// The size of its record batches.
    pub bytes: u64,
}

impl Client {
    /// The log directories of a broker.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. `KAFKA_STORAGE_ERROR`.
    /// `BROKER_NOT_AVAILABLE` if the broker is not running.
    pub async fn log_dirs(&mut self, broker: i32) -> Result<Vec<LogDir>, ClientError> {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        log_dirs_in(broker, self.call(Target::Broker(broker), &request, |r| r.error_code).await?)
    }

    /// The topic before a change that may be repeated; `None` without retries, or if it is missing or cannot be described.
    async fn topic_before(&mut self, name: &str) -> Result<Option<Topic>, ClientError> {
        if self.has_retries() { unless_refused(self.topic(name).await) } else { Ok(None) }
    }

    /// Creates a topic. Returns its number of partitions and its replication factor.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. `TOPIC_ALREADY_EXISTS`.
    pub async fn create_topic(&mut self, topic: &NewTopic) -> Result<(i32, i16), ClientError> {
        let text = |text: &String| StrBytes::from_string(text.clone());
        let configs = topic.configs.iter().map(|(name, value)| {
            CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        // With -1, the server uses its default.
        let new_topic = CreatableTopic::default()
            .with_name(topic_name(&topic.name))
            .with_num_partitions(topic.partitions.unwrap_or(-1))
            .with_replication_factor(topic.replication_factor.unwrap_or(-1))
            .with_configs(configs.collect());
        let request =
            CreateTopicsRequest::default().with_topics(vec![new_topic]).with_timeout_ms(ADMIN_TIMEOUT_MS);

        let is_new = self.topic_before(&topic.name).await?.is_none();
        let (response, was_repeated) = self
            .change(Target::Controller, &request, |r| {
                first_error(r.topics.iter().map(|result| result.error_code))
            })
            .await?;
        let what = || format!("create topic {}", topic.name);
        let result = first(response.topics, what)?;

        // If the request was sent again, its own first attempt may have created the topic. That counts as success if the topic
        // was not seen before, and has the requested numbers of partitions and replicas.
        if is_new
            && was_repeated
            && result.error_code == ResponseError::TopicAlreadyExists.code()
            && let Some(found) = unless_refused(self.topic(&topic.name).await)?
        {
            let partitions = found.partitions.len() as i32;
            let replicas = found.partitions.first().map_or(0, |first| first.replicas.len() as i16);
            // With other numbers, somebody else has created it.
            if topic.partitions.is_none_or(|wanted| wanted == partitions)
                && topic.replication_factor.is_none_or(|wanted| wanted == replicas)
            {
                return Ok((partitions, replicas));
            }
        }

        check(result.error_code, result.error_message.as_deref(), what)?;
        Ok((result.num_partitions, result.replication_factor))
    }

    /// Deletes a topic.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn delete_topic(&mut self, name: &str) -> Result<(), ClientError> {
        let what = format!("delete topic {name}");
        let by_name = deletion(DeleteTopicState::default().with_name(Some(topic_name(name))));
        let Some(Topic { id, .. }) = self.topic_before(name).await?.filter(|topic| !topic.id.is_nil()) else {
            return check_deletion(self.call(Target::Controller, &by_name, deletion_code).await?, &what);
        };
        let answered = self.reach(Target::Controller).await?.call(&by_name).await;
        match answered.and_then(|response| check_deletion(response, &what)) {
            Err(error) if error.is_transient() => {}
            result => return result,
        }
        // By now, the name may belong to a new topic, which a producer has created.
        let response = self.call(Target::Controller, &deletion_by_id(id), deletion_code).await?;
        if deletion_code(&response) == ResponseError::UnknownTopicId.code() {
            return Ok(());
        }
        check_deletion(response, &what)
    }

    /// Deletes the topic with this id, but not another topic with the same name (KIP-516).
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn delete_topic_by_id(&mut self, id: uuid::Uuid) -> Result<(), ClientError> {
        let (response, was_repeated) =
            self.change(Target::Controller, &deletion_by_id(id), deletion_code).await?;
        if was_repeated && deletion_code(&response) == ResponseError::UnknownTopicId.code() {
            return Ok(());
        }
        check_deletion(response, &format!("delete the topic with the id {id}"))
    }

    /// Increases the number of partitions of a topic to `count`.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn create_partitions(&mut self, name: &str, count: i32) -> Result<(), ClientError> {
        let topic = CreatePartitionsTopic::default()
            .with_name(topic_name(name))
            .with_count(count)
            .with_assignments(None);
        let request =
            CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(ADMIN_TIMEOUT_MS);

        let before = self.topic_before(name).await?.map(|topic| topic.partitions.len() as i32);
        let (response, was_repeated) = self
            .change(Target::Controller, &request, |r| {
                first_error(r.results.iter().map(|result| result.error_code))
            })
            .await?;
        let what = || format!("increase topic {name} to {count} partitions");
        let result = first(response.results, what)?;

        // A repeated request is refused if its own first attempt has added the partitions.
        if was_repeated
            && result.error_code == ResponseError::InvalidPartitions.code()
            && before.is_some_and(|before| before < count)
            && self.topic(name).await?.partitions.len() as i32 == count
        {
            return Ok(());
        }
        Ok(check(result.error_code, result.error_message.as_deref(), what)?)
    }

    /// Sets (`Some`) or removes (`None`) settings of a resource. Either all changes are applied or none.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. `INVALID_CONFIG`.
    pub async fn alter_configs(
        &mut self,
        resource: &dyn Configurable,
        changes: &[(String, Option<String>)],
    ) -> Result<(), ClientError> {
        let (kind, name) = resource.wire();
        let changes = changes.iter().map(|(name, value)| {
            AlterableConfig::default()
                .with_name(StrBytes::from_string(name.clone()))
                .with_config_operation(i8::from(value.is_none()))
                .with_value(value.clone().map(StrBytes::from_string))
        });
        let altered = AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_configs(changes.collect());
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![altered]);

        let target = resource.broker().map_or(Target::Controller, Target::BrokerOrAny);
        let response = self
            .call(target, &request, |r| first_error(r.responses.iter().map(|result| result.error_code)))
            .await?;
        let what = || format!("alter the settings of {resource}");
        let result = first(response.responses, what)?;
        Ok(check(result.error_code, result.error_message.as_deref(), what)?)
    }
}

pub(super) fn log_dirs_in(
    broker: i32,
    response: DescribeLogDirsResponse,
) -> Result<Vec<LogDir>, ClientError> {
    let what = || format!("describe the log directories of broker {broker}");
    check(response.error_code, None, what)?;

    let dirs = response.results.into_iter().map(|dir| {
        check(dir.error_code, None, what)?;
        let mut partitions = Vec::new();
        for topic in dir.topics {
            let sizes = topic.partitions.iter().map(|p| PartitionSize {
                topic: topic.name.to_string(),
                partition: p.partition_index,
                bytes: u64::try_from(p.partition_size).unwrap_or(0),
            });
            partitions.extend(sizes);
        }
        partitions.sort();

        Ok(LogDir {
            path: dir.log_dir.to_string(),
            total_bytes: u64::try_from(dir.total_bytes).ok(),
            usable_bytes: u64::try_from(dir.usable_bytes).ok(),
            partitions,
        })
    });
    dirs.collect()
}

fn deletion(topic: DeleteTopicState) -> DeleteTopicsRequest {
    DeleteTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(ADMIN_TIMEOUT_MS)
}

fn deletion_by_id(id: uuid::Uuid) -> DeleteTopicsRequest {
    deletion(DeleteTopicState::default().with_name(None).with_topic_id(id))
}

fn deletion_code(response: &DeleteTopicsResponse) -> i16 {
    first_error(response.responses.iter().map(|result| result.error_code))
}

fn check_deletion(response: DeleteTopicsResponse, what: &str) -> Result<(), ClientError> {
    let what = || what.to_owned();
    let result = first(response.responses, what)?;
    Ok(check(result.error_code, result.error_message.as_deref(), what)?)
}

/// The result of a request for a single item.
pub(super) fn first<T>(results: Vec<T>, what: impl FnOnce() -> String) -> Result<T, ClientError> {
    results.into_iter().next().ok_or_else(|| ClientError::Malformed {
        address: "the server".to_owned(),
        what: format!("the response has no result for the request to {}", what()),
    })
}
