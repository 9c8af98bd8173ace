//! `kafka-topics`.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chronik_client::{
    Client, ConfigEntry, ConfigSource, NewTopic, Partition, Resource, ResponseError, Topic,
};
use clap::{ArgGroup, Args};

use super::connection::ConnectionOptions;
use super::{CommandLine, topic_pattern};
use crate::cli::cluster::plan::{MoveOptions, resize_topic};
use crate::cli::cluster::reassignments::topics_without_copies;
use crate::cli::retry::RETRY_PAUSE;
use crate::cli::topics::{NO_SUCH_TOPIC, TOPIC_EXISTS};
use crate::cli::{DeferredErrorWriter, escape, is_refused, key_value, name_target, runtime, unless_deleted};

/// The first broker of a new cluster serves before the others have joined.
const WAIT_FOR_BROKERS: Duration = Duration::from_secs(10);

/// List, create, describe, alter and delete topics, with the usual options of Kafka's tool
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true)))]
struct Options {
    /// List the topics
    #[arg(long, group = "action")]
    list: bool,
    /// Create a topic
    #[arg(long, group = "action", requires = "topic")]
    create: bool,
    /// Show the partitions and settings of topics
    #[arg(long, group = "action")]
    describe: bool,
    /// Add partitions to topics, or change their settings
    #[arg(long, group = "action", requires = "topic")]
    alter: bool,
    /// Delete topics
    #[arg(long, group = "action", requires = "topic")]
    delete: bool,
    /// Name of the topic; except with --create, a regular expression
    #[arg(long)]
    topic: Option<String>,
    /// Number of partitions
    #[arg(long, short, value_name = "NUMBER", alias = "partition", value_parser = clap::value_parser!(i32).range(1..))]
    #[arg(conflicts_with_all = ["list", "describe", "delete"])]
    partitions: Option<i32>,
    /// Number of replicas
    #[arg(long, short, value_name = "NUMBER", value_parser = clap::value_parser!(i16).range(1..))]
    #[arg(conflicts_with_all = ["list", "describe", "delete"])]
    replication_factor: Option<i16>,
    /// Topic setting; can be repeated
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = key_value, conflicts_with_all = ["list", "describe", "delete"])]
    config: Vec<(String, String)>,
    /// Reset a setting to its default
    #[arg(long, value_name = "NAME", conflicts_with_all = ["list", "create", "describe", "delete"])]
    delete_config: Vec<String>,
    /// Succeed if there is no such topic
    #[arg(long)]
    if_exists: bool,
    /// Succeed if the topic exists, and leave it as it is
    #[arg(long)]
    if_not_exists: bool,
    /// Leave out internal topics
    #[arg(long)]
    exclude_internal: bool,
    #[command(flatten)]
    only: Filter,
    #[command(flatten)]
    connection: ConnectionOptions,
}

#[derive(Debug, Args)]
#[group(conflicts_with_all = ["list", "create", "alter", "delete"])]
struct Filter {
    /// Describe only the partitions with a replica that is not in sync
    #[arg(long)]
    under_replicated_partitions: bool,
    /// Describe only the partitions without a leader
    #[arg(long)]
    unavailable_partitions: bool,
    /// Describe only the partitions with fewer replicas in sync than min.insync.replicas
    #[arg(long)]
    under_min_isr_partitions: bool,
}

impl Filter {
    fn is_empty(&self) -> bool {
        !(self.under_replicated_partitions || self.unavailable_partitions || self.under_min_isr_partitions)
    }

    fn accepts(&self, partition: &Partition, min_in_sync: usize) -> bool {
        let in_sync = partition.isr.len();
        let is_offline = partition.leader.is_none();
        self.is_empty()
            || (self.under_replicated_partitions && in_sync < partition.replicas.len())
            || (self.unavailable_partitions && is_offline)
            || (self.under_min_isr_partitions && (is_offline || in_sync < min_in_sync))
    }
}

pub fn run(line: CommandLine) -> Result<()> {
    let options: Options = line.parse()?;
    let changes_nothing = options.partitions.is_none()
        && options.replication_factor.is_none()
        && options.config.is_empty()
        && options.delete_config.is_empty();
    ensure!(!options.alter || !changes_nothing, "--alter needs --partitions");

    let mut out = DeferredErrorWriter::new(escape::stdout());
    runtime()?.block_on(async {
        let mut client = options.connection.connect().await?;
        if options.create {
            return create(&mut client, &options, &mut out).await;
        }
        if options.delete {
            name_target(&mut client).await?;
        }
        for topic in matching(&mut client, &options).await? {
            if options.list {
                writeln!(out, "{}", topic.name)?;
            } else if options.describe {
                describe(&mut client, &topic, &options.only, &mut out).await?;
            } else if options.alter {
                alter(&mut client, &topic.name, &options, &mut out).await?;
            } else {
                match client.delete_topic(&topic.name).await {
                    Err(error) if options.if_exists && is_refused(&error, NO_SUCH_TOPIC) => {}
                    deleted => deleted?,
                }
            }
        }
        Ok(())
    })?;
    Ok(out.finish()?)
}

async fn matching(client: &mut Client, options: &Options) -> Result<Vec<Topic>> {
    let pattern = topic_pattern(options.topic.as_deref().unwrap_or(".*"))?;
    let mut topics = topics_without_copies(client).await?;
    topics.retain(|topic| pattern.is_match(&topic.name) && !(options.exclude_internal && topic.internal));
    topics.sort_by(|one, other| one.name.cmp(&other.name));

    match &options.topic {
        Some(name) if topics.is_empty() && !options.list && !options.if_exists => {
            bail!("Topic '{name}' does not exist as expected")
        }
        _ => Ok(topics),
    }
}

async fn create(client: &mut Client, options: &Options, out: &mut impl Write) -> Result<()> {
    let topic = NewTopic {
        name: options.topic.clone().unwrap_or_default(),
        partitions: options.partitions,
        replication_factor: options.replication_factor,
        configs: options.config.clone(),
    };
    let lacks_brokers = ResponseError::InvalidReplicationFactor.code();
    let began = Instant::now();
    loop {
        match client.create_topic(&topic).await {
            Ok(_) => return Ok(writeln!(out, "Created topic {}.", topic.name)?),
            Err(error) if is_refused(&error, TOPIC_EXISTS) && options.if_not_exists => return Ok(()),
            Err(error) if is_refused(&error, lacks_brokers) && began.elapsed() < WAIT_FOR_BROKERS => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

async fn alter(client: &mut Client, topic: &str, options: &Options, out: &mut impl Write) -> Result<()> {
    let set = options.config.iter().map(|(name, value)| (name.clone(), Some(value.clone())));
    let changes: Vec<_> = set.chain(options.delete_config.iter().map(|name| (name.clone(), None))).collect();
    if !changes.is_empty() {
        client.alter_configs(&Resource::Topic(topic.to_owned()), &changes).await?;
    }
    if let Some(partitions) = options.partitions {
        client.create_partitions(topic, partitions).await?;
    }
    if let Some(factor) = options.replication_factor {
        let moves = MoveOptions { throttle: None, dry_run: false, no_wait: false };
        resize_topic(client, topic, factor.unsigned_abs().into(), &moves, out).await?;
    }
    Ok(())
}

async fn describe(client: &mut Client, topic: &Topic, only: &Filter, out: &mut impl Write) -> Result<()> {
    let name = &topic.name;
    let Some(settings) = unless_deleted(client.describe_configs(&Resource::Topic(name.clone())).await)?
    else {
        return Ok(());
    };
    let min_in_sync = settings.iter().find(|setting| setting.name == "min.insync.replicas");
    let min_in_sync = min_in_sync.and_then(|setting| setting.value.as_ref()?.parse().ok()).unwrap_or(1);

    if only.is_empty() {
        let id = URL_SAFE_NO_PAD.encode(topic.id);
        let count = topic.partitions.len();
        let factor = topic.partitions.first().map_or(0, |partition| partition.replicas.len());
        let configs = changed(&settings);
        writeln!(
            out,
            "Topic: {name}\tTopicId: {id}\tPartitionCount: {count}\tReplicationFactor: {factor}\tConfigs: {configs}"
        )?;
    }

    let list = |ids: &[i32]| ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
    for partition in topic.partitions.iter().filter(|partition| only.accepts(partition, min_in_sync)) {
        let leader = partition.leader.map_or_else(|| "none".to_owned(), |id| id.to_string());
        let index = partition.index;
        let replicas = list(&partition.replicas);
        let isr = list(&partition.isr);
        write!(
            out,
            "\tTopic: {name}\tPartition: {index}\tLeader: {leader}\tReplicas: {replicas}\tIsr: {isr}"
        )?;
        // Metadata responses lack these, and Kafka's tool then prints the same.
        writeln!(out, "\tElr: N/A\tLastKnownElr: N/A")?;
    }
    Ok(())
}

/// The settings that do not have their default, as `a=1,b=2`.
fn changed(settings: &[ConfigEntry]) -> String {
    let changed = settings.iter().filter(|setting| setting.source != ConfigSource::Default);
    let pair =
        |setting: &ConfigEntry| format!("{}={}", setting.name, setting.value.as_deref().unwrap_or("null"));
    let mut pairs: Vec<String> = changed.map(pair).collect();
    pairs.sort();
    pairs.join(",")
}
