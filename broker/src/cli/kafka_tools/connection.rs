//! Connects as Kafka's tools do: with a client's properties, and waiting for the broker, which init containers rely on.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use chronik_client::{Client, ClientError, Position, Topic};
use clap::Args;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, TopicName};

use super::properties::Properties;
use crate::cli::retry::{RETRY_PAUSE, RetryTimer};
use crate::cli::topics::NO_SUCH_TOPIC;
use crate::cli::{ClientConfig, Server, find_topic, is_refused, key_value, note};

/// Kafka's default for `default.api.timeout.ms` and `max.block.ms`.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// The beginnings of the properties that [`ClientConfig`] reads.
const CONNECTION_PROPERTIES: [&str; 5] =
    ["security.protocol", "ssl.", "sasl.", "bootstrap.servers", "metadata.broker.list"];

#[derive(Debug, Args)]
pub struct ConnectionOptions {
    /// Server to connect to first; separate several with commas [default: the property bootstrap.servers, or 127.0.0.1:9092]
    #[arg(long, short, value_name = "HOST:PORT")]
    #[arg(env = "CHRONIK_BOOTSTRAP", aliases = ["bootstrap", "bootstrap-servers", "broker-list"])]
    bootstrap_server: Option<String>,
    /// File with the client's properties
    #[arg(long, value_name = "FILE", env = "CHRONIK_COMMAND_CONFIG", aliases = ["producer.config", "consumer.config"])]
    command_config: Option<PathBuf>,
    /// A property of the client, which takes precedence over the file; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = key_value)]
    #[arg(aliases = ["producer-property", "consumer-property"])]
    command_property: Vec<(String, String)>,
}

/// How to connect, and the client's other properties.
pub struct Connector {
    server: Server,
    timeout: Duration,
    pub properties: Properties,
}

impl ConnectionOptions {
    pub fn read(&self) -> Result<Connector> {
        let mut all = match &self.command_config {
            Some(file) => ClientConfig::read_properties(file).map_err(|why| anyhow!(why))?,
            None => BTreeMap::new(),
        };
        all.extend(self.command_property.iter().cloned());
        let client_config = Some(ClientConfig::new(&all).map_err(|why| anyhow!(why))?);
        let server = Server { bootstrap: self.bootstrap_server.clone(), client_config };

        all.retain(|name, _| !CONNECTION_PROPERTIES.iter().any(|prefix| name.starts_with(prefix)));
        let mut properties = Properties::new(all);
        let timeout_ms = properties.take_parsed("default.api.timeout.ms", str::parse::<u64>)?;
        Ok(Connector {
            server,
            timeout: timeout_ms.map_or(DEFAULT_TIMEOUT, Duration::from_millis),
            properties,
        })
    }

    pub async fn connect(&self) -> Result<Client> {
        self.read()?.connect().await
    }
}

impl Connector {
    pub async fn connect(&self) -> Result<Client> {
        let mut timer = RetryTimer::start(self.timeout, RETRY_PAUSE);
        loop {
            match self.server.connect_with_retries().await {
                Err(error) if error.is_transient() => timer.pause_after(error).await?,
                result => return Ok(result?),
            }
        }
    }

    /// Most properties only tune Java's client. They are named, in case one was meant to do more.
    pub fn note_unused_properties(&self) {
        let names: Vec<&str> = self.properties.names().collect();
        if !names.is_empty() {
            note(format_args!("These properties have no effect: {}", names.join(", ")));
        }
    }
}

/// What a console tool does about a topic that does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MissingTopic {
    /// Asks the broker to create it, which it does with `auto.create.topics.enable`.
    Create,
    Wait,
}

/// Waits until a topic exists.
pub async fn await_topic(
    client: &mut Client,
    name: &str,
    missing: MissingTopic,
    limit: Duration,
) -> Result<Topic> {
    match find_topic(client, name).await {
        Err(error) if error.downcast_ref().is_some_and(|error| is_refused(error, NO_SUCH_TOPIC)) => {}
        found => return found,
    }

    let mut timer = RetryTimer::start(limit, RETRY_PAUSE);
    loop {
        match find_new_topic(client, name, missing).await {
            Err(error) if is_refused(&error, NO_SUCH_TOPIC) || error.is_transient() => {
                timer
                    .pause_after(error)
                    .await
                    .with_context(|| format!("topic {name} was not created in time"))?;
            }
            found => return Ok(found?),
        }
    }
}

async fn find_new_topic(
    client: &mut Client,
    name: &str,
    missing: MissingTopic,
) -> Result<Topic, ClientError> {
    if missing == MissingTopic::Create {
        let topic = MetadataRequestTopic::default().with_name(Some(TopicName(name.to_owned().into())));
        let request =
            MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(true);
        client.call_any(&request).await?;
    }

    // The leaders may learn of a new topic later than the broker that was asked.
    let topic = client.topic(name).await?;
    for partition in &topic.partitions {
        client.list_offset(name, partition.index, Position::Latest).await?;
    }
    Ok(topic)
}
