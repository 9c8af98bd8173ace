//! `chronik topics`: lists, creates, describes, alters and deletes topics, and deletes their oldest records.

mod delete_records;

use std::io::Write;

use anyhow::{Result, bail};
use chronik_client::{BrokerFacts, Client, ConfigEntry, ConfigSource, NewTopic, Position, Resource, Topic};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use self::delete_records::DeleteRecordsArgs;
use super::cluster::plan::{MoveOptions, resize_topic};
use super::cluster::reassignments::topics_without_copies;
use super::cluster::status::is_unknown;
use super::{
    DeferredErrorWriter, Server, Table, count, escape, find_topic, is_refused, key_value, name_target, note,
    offsets_of, runtime,
};

/// List, create, describe, alter and delete topics
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap", |arg| arg.global(true)))]
// Here, `--config` is also for settings: see `kafka_flags::with_command_config`.
#[command(mut_arg("client_config", |arg| arg.alias(None)))]
pub struct TopicsArgs {
    #[command(flatten)]
    server: Server,
    #[command(subcommand)]
    command: Command,
}

/// The name of a topic, as an argument or with `--topic`, as in Kafka's tools.
#[derive(Debug, Args)]
struct Name {
    /// Name of the topic
    #[arg(required = true)]
    topic: Option<String>,
    #[arg(long = "topic", short = 't', value_name = "TOPIC", hide = true, conflicts_with = "topic")]
    topic_flag: Option<String>,
}

impl From<Name> for String {
    fn from(name: Name) -> String {
        name.topic.or(name.topic_flag).unwrap_or_default()
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the topics
    List {
        /// Include internal topics
        #[arg(long)]
        internal: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Create a topic
    Create {
        #[command(flatten)]
        topic: Name,
        /// Number of partitions [default: num.partitions of the broker]
        #[arg(long, short, value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// Number of replicas [default: default.replication.factor of the broker]
        #[arg(long, short, value_parser = clap::value_parser!(i16).range(1..))]
        replication_factor: Option<i16>,
        /// Topic setting, such as retention.ms=3600000 or chronik.wal.profile=low; can be repeated
        #[arg(long, short, value_name = "NAME=VALUE", value_parser = key_value)]
        config: Vec<(String, String)>,
        /// Succeed if the topic exists, and leave it as it is
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Show a topic's partitions, offsets and settings
    Describe {
        #[command(flatten)]
        topic: Name,
        /// Include settings with default values
        #[arg(long)]
        all: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add partitions to a topic, or change its settings or its number of replicas
    #[command(mut_group("MoveOptions", |group| group.requires("replication_factor")))]
    #[command(mut_arg("dry_run", |arg| arg.conflicts_with_all(["partitions", "config", "reset"])))]
    Alter {
        #[command(flatten)]
        topic: Name,
        /// New number of partitions, which must be larger than the current one
        #[arg(long, short, value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// Set a topic setting; can be repeated
        #[arg(long, short, value_name = "NAME=VALUE", value_parser = key_value)]
        config: Vec<(String, String)>,
        /// Reset a setting to its default
        #[arg(long, value_name = "NAME", alias = "delete-config")]
        reset: Vec<String>,
        /// New number of replicas; the topic stays available while new replicas catch up
        #[arg(long, short, value_parser = clap::value_parser!(u16).range(1..))]
        replication_factor: Option<u16>,
        #[command(flatten)]
        moves: MoveOptions,
    },
    /// Delete a topic and its records
    Delete {
        #[command(flatten)]
        topic: Name,
        /// Succeed if there is no such topic
        #[arg(long)]
        if_exists: bool,
    },
    /// Delete the oldest records of a topic, to free disk space
    DeleteRecords(DeleteRecordsArgs),
}

/// Runs `chronik topics`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: TopicsArgs) -> Result<()> {
    runtime()?.block_on(async {
        let mut client = args.server.connect_with_retries().await?;
        if matches!(args.command, Command::Delete { .. } | Command::DeleteRecords(_)) {
            name_target(&mut client).await?;
        }
        let mut out = DeferredErrorWriter::new(escape::stdout());
        execute(&mut client, args.command, &mut out).await?;
        Ok(out.finish()?)
    })
}

/// Kafka's `UNKNOWN_TOPIC_OR_PARTITION`.
pub(super) const NO_SUCH_TOPIC: i16 = 3;
/// Kafka's `TOPIC_ALREADY_EXISTS`.
pub(super) const TOPIC_EXISTS: i16 = 36;

/// How much a listing shows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Show {
    /// Only what users have made: no internal topics, and no settings with default values.
    Own,
    All,
}

async fn execute(client: &mut Client, command: Command, out: &mut impl Write) -> Result<()> {
    match command {
        Command::List { internal, json } => {
            let show = if internal { Show::All } else { Show::Own };
            list(client, show, json, out).await
        }
        Command::Create { topic, partitions, replication_factor, config, if_not_exists } => {
            let topic = NewTopic { name: topic.into(), partitions, replication_factor, configs: config };
            create(client, &topic, if_not_exists, out).await
        }
        Command::Describe { topic, all, json } => {
            let show = if all { Show::All } else { Show::Own };
            describe(client, &String::from(topic), show, json, out).await
        }
        Command::Alter { topic, partitions, config, reset, replication_factor, moves } => {
            if partitions.is_none() && replication_factor.is_none() && config.is_empty() && reset.is_empty() {
                bail!("nothing to alter: use --partitions, --replication-factor, --config or --reset");
            }

            let topic = String::from(topic);
            alter_settings(client, &topic, config, reset, out).await?;
            if let Some(partitions) = partitions {
                client.create_partitions(&topic, partitions).await?;
                writeln!(out, "{topic} now has {}.", count(partitions, "partition"))?;
            }
            if let Some(factor) = replication_factor {
                resize_topic(client, &topic, factor.into(), &moves, out).await?;
            }
            Ok(())
        }
        Command::DeleteRecords(args) => delete_records::run(client, args, out).await,
        Command::Delete { topic, if_exists } => delete(client, &String::from(topic), if_exists, out).await,
    }
}

async fn create(
    client: &mut Client,
    topic: &NewTopic,
    if_not_exists: bool,
    out: &mut impl Write,
) -> Result<()> {
    let name = &topic.name;
    let (partitions, replicas) = match client.create_topic(topic).await {
        Err(error) if if_not_exists && is_refused(&error, TOPIC_EXISTS) => {
            return Ok(writeln!(out, "{name} exists already.")?);
        }
        created => created?,
    };

    let partitions = count(partitions, "partition");
    let replicas = count(replicas, "replica");
    Ok(writeln!(out, "Created {name} with {partitions} and {replicas}.")?)
}

/// Sets and resets settings in one request, so that all changes are applied or none.
async fn alter_settings(
    client: &mut Client,
    topic: &str,
    set: Vec<(String, String)>,
    reset: Vec<String>,
    out: &mut impl Write,
) -> Result<()> {
    let set = set.into_iter().map(|(name, value)| (name, Some(value)));
    let changes: Vec<_> = set.chain(reset.into_iter().map(|name| (name, None))).collect();
    if changes.is_empty() {
        return Ok(());
    }

    client.alter_configs(&Resource::Topic(topic.to_owned()), &changes).await?;
    for (name, value) in &changes {
        match value {
            Some(value) => writeln!(out, "Set {name} to {value} on {topic}.")?,
            None => writeln!(out, "Reset {name} on {topic}.")?,
        }
    }
    Ok(())
}

async fn delete(client: &mut Client, topic: &str, if_exists: bool, out: &mut impl Write) -> Result<()> {
    match client.delete_topic(topic).await {
        Ok(()) => Ok(writeln!(out, "Deleted {topic}.")?),
        Err(error) if if_exists && is_refused(&error, NO_SUCH_TOPIC) => {
            Ok(writeln!(out, "There is no topic {topic}.")?)
        }
        Err(error) => Err(error.into()),
    }
}

async fn list(client: &mut Client, show: Show, json: bool, out: &mut impl Write) -> Result<()> {
    let mut topics = topics_without_copies(client).await?;
    topics.retain(|topic| show == Show::All || !topic.internal);
    topics.sort_by(|one, other| one.name.cmp(&other.name));

    let members = client.members().await?;
    let brokers = client.broker_facts(&members).await;

    let rows = topics.iter().map(|topic| {
        let replicas = topic.partitions.iter().map(|p| p.replicas.len()).max().unwrap_or(0);
        [
            topic.name.clone().into(),
            topic.partitions.len().into(),
            replicas.into(),
            health(topic, &brokers).into(),
        ]
    });
    let topics = Table::new(["TOPIC", "PARTITIONS", "REPLICAS", "STATE"], rows);
    topics.list(json, "No topics yet. To create one: chronik topics create NAME", out)
}

fn health(topic: &Topic, brokers: &[BrokerFacts]) -> String {
    let offline = topic.partitions.iter().filter(|p| p.leader.is_none()).count();
    let unknown = topic.partitions.iter().filter(|p| is_unknown(p, brokers)).count();
    let under_replicated = topic.partitions.iter().filter(|p| p.isr.len() < p.replicas.len()).count();
    match (offline, unknown, under_replicated) {
        (0, 0, 0) => "ok".to_owned(),
        (0, 0, under_replicated) => format!("{under_replicated} under-replicated"),
        (0, unknown, _) => format!("{unknown} unknown"),
        (offline, ..) => format!("{offline} without a leader"),
    }
}

async fn describe(
    client: &mut Client,
    name: &str,
    show: Show,
    json: bool,
    out: &mut impl Write,
) -> Result<()> {
    let topic = find_topic(client, name).await?;
    let partitions = partition_table(client, &topic, json).await;
    let mut settings = client.describe_configs(&Resource::Topic(name.to_owned())).await?;
    settings.retain(|entry| show == Show::All || entry.source == ConfigSource::Topic);
    settings.sort_by(|one, other| one.name.cmp(&other.name));

    if json {
        return Ok(writeln!(out, "{:#}", as_json(&topic, &partitions, &settings))?);
    }

    writeln!(out, "Topic       {}", topic.name)?;
    writeln!(out, "Id          {}", topic.id)?;
    writeln!(out, "Partitions  {}\n", topic.partitions.len())?;
    partitions.print(out)?;
    writeln!(out)?;

    let rows = settings.into_iter().map(|entry| {
        let value = entry.value.unwrap_or_else(|| "(secret)".to_owned());
        [entry.name.into(), value.into(), source(entry.source).into()]
    });
    let settings = Table::new(["SETTING", "VALUE", "SOURCE"], rows);
    settings.print_or("No settings are changed. Use --all to see the defaults.", out)
}

/// The replicas and offsets of each partition.
async fn partition_table(client: &mut Client, topic: &Topic, json: bool) -> Table<7> {
    // Only a leader tells the offsets.
    let led = topic.partitions.iter().filter(|partition| partition.leader.is_some());
    let led: Vec<_> = led.map(|partition| (topic.name.clone(), partition.index)).collect();
    let starts = offsets_of(client, led.clone(), Position::Earliest).await;
    let ends = offsets_of(client, starts.keys().cloned(), Position::Latest).await;
    if ends.len() < led.len() {
        note(format_args!(
            "The offsets of {} are unknown: see `chronik cluster status`.",
            count(led.len() - ends.len(), "partition")
        ));
    }

    let no_leader = if json { Value::Null } else { "none".into() };
    let mut rows = Vec::new();
    for partition in &topic.partitions {
        let at = (topic.name.clone(), partition.index);
        rows.push([
            partition.index.into(),
            partition.leader.map_or_else(|| no_leader.clone(), Value::from),
            partition.leader_epoch.into(),
            partition.replicas.clone().into(),
            partition.isr.clone().into(),
            starts.get(&at).copied().into(),
            ends.get(&at).copied().into(),
        ]);
    }
    Table::new(["PARTITION", "LEADER", "EPOCH", "REPLICAS", "IN SYNC", "START", "END"], rows)
}

fn as_json(topic: &Topic, partitions: &Table<7>, settings: &[ConfigEntry]) -> Value {
    let settings = settings
        .iter()
        .map(|entry| json!({ "setting": entry.name, "value": entry.value, "source": source(entry.source) }));
    json!({
        "topic": topic.name,
        "id": topic.id.to_string(),
        "partitions": partitions.json(),
        "settings": settings.collect::<Value>(),
    })
}

pub(super) fn source(source: ConfigSource) -> String {
    match source {
        ConfigSource::Topic => "topic".to_owned(),
        ConfigSource::Broker => "broker (dynamic)".to_owned(),
        ConfigSource::ClusterDefault => "cluster (dynamic)".to_owned(),
        ConfigSource::Static => "broker (static)".to_owned(),
        ConfigSource::Default => "default".to_owned(),
        ConfigSource::Other(6) => "logger (dynamic)".to_owned(),
        ConfigSource::Other(7) => "subscription".to_owned(),
        ConfigSource::Other(8) => "group".to_owned(),
        ConfigSource::Other(other) => format!("source {other}"),
    }
}
