//! `kafka-console-consumer`. Without `--group` it joins no group, where Kafka's tool would make one up.

mod formatter;

use std::time::Duration;

use anyhow::{Result, ensure};
use chronik_server_startup::Signals;
use clap::Args;

use self::formatter::Formatter;
use super::CommandLine;
use super::connection::{ConnectionOptions, Connector, MissingTopic, await_topic};
use super::properties::Properties;
use crate::cli::consume::cursor::{End, OffsetReset, Start, start};
use crate::cli::consume::group::{GroupConsumer, GroupOptions};
use crate::cli::consume::output::{Delivered, Output};
use crate::cli::consume::poll::Poller;
use crate::cli::consume::read_topics;
use crate::cli::retry::{RETRY_LIMIT, SHORT_RETRY_LIMIT};
use crate::cli::{key_value, note_without_blocking, runtime};

/// Print the records of a topic, with the usual options of Kafka's tool
#[derive(Debug, Args)]
struct Options {
    /// Topic to read; the broker creates a missing one if auto.create.topics.enable allows it
    #[arg(long)]
    topic: String,
    /// Start at the first record instead of the next one, unless the group has an offset
    #[arg(long)]
    from_beginning: bool,
    /// Consumer group to join, and to commit the offsets of
    #[arg(long)]
    group: Option<String>,
    /// Read only this partition, without a group
    #[arg(long)]
    partition: Option<i32>,
    /// Start at this offset of the partition, or at `earliest` or `latest`
    #[arg(long, requires = "partition", conflicts_with = "from_beginning", value_parser = start)]
    offset: Option<Start>,
    /// Stop after this many records
    #[arg(long, value_name = "NUMBER")]
    max_messages: Option<u64>,
    /// Stop when no record arrives for this long
    #[arg(long, value_name = "MS")]
    timeout_ms: Option<u64>,
    /// Whether to print the records of open and aborted transactions [default: read_uncommitted]
    #[arg(long, value_name = "LEVEL", value_parser = ["read_committed", "read_uncommitted"])]
    isolation_level: Option<String>,
    /// print.key, print.value, print.timestamp, print.partition, print.offset, print.headers, key.separator, line.separator,
    /// headers.separator or null.literal; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = key_value, visible_alias = "property")]
    formatter_property: Vec<(String, String)>,
    #[command(flatten)]
    connection: ConnectionOptions,
}

/// The options, combined with the client's properties.
struct Consumer {
    topic: String,
    missing_topic: MissingTopic,
    read_committed: bool,
    partition: Option<i32>,
    start: Start,
    reset: OffsetReset,
    group: Option<GroupOptions>,
    /// How long to wait for the topic, and for brokers that restart.
    wait_limit: Duration,
}

pub fn run(line: CommandLine) -> Result<()> {
    let options: Options = line.parse()?;
    let formatter = Formatter::new(Properties::new(options.formatter_property.clone()))?;
    let (max, timeout) = (options.max_messages, options.timeout_ms.map(Duration::from_millis));

    let mut connector = options.connection.read()?;
    let consumer = Consumer::new(options, &mut connector.properties)?;
    connector.note_unused_properties();

    let output = Output::stdout(Delivered::WhenWritten)?;
    let poller = Poller {
        printer: &formatter,
        output: &output,
        read_committed: consumer.read_committed,
        end: End::NEVER,
        reset: Some(consumer.reset),
        max,
        timeout,
        gaps: Default::default(),
    };
    runtime()?.block_on(consumer.run(&connector, &poller))?;
    note_without_blocking(format_args!("Processed a total of {} messages", output.records()));
    Ok(())
}

impl Consumer {
    fn new(options: Options, properties: &mut Properties) -> Result<Consumer> {
        let resets_to_start = properties.take_either("auto.offset.reset", "earliest", "latest")?;
        ensure!(
            !options.from_beginning || resets_to_start != Some(false),
            "--from-beginning contradicts auto.offset.reset=latest"
        );
        let from_beginning = options.from_beginning || resets_to_start == Some(true);
        let reset = if from_beginning { OffsetReset::Earliest } else { OffsetReset::Latest };
        let start = options.offset.unwrap_or(reset.start());

        let read_committed =
            properties.take_either("isolation.level", "read_committed", "read_uncommitted")?;
        let read_committed =
            options.isolation_level.map(|level| level == "read_committed").or(read_committed);
        let may_create = properties.take_flag("allow.auto.create.topics")?.unwrap_or(true);
        let wait_limit = options.timeout_ms.map_or(Duration::MAX, Duration::from_millis);

        let in_properties = properties.take("group.id");
        if let (Some(one), Some(other)) = (&options.group, &in_properties) {
            ensure!(one == other, "--group {one} contradicts group.id={other}");
        }
        let id = options.group.or(in_properties);
        ensure!(id.is_none() || options.partition.is_none(), "a group and --partition exclude each other");
        let commits = properties.take_flag("enable.auto.commit")?.unwrap_or(true);

        Ok(Consumer {
            group: id.map(|id| GroupOptions { id, reset, commits }),
            topic: options.topic,
            missing_topic: if may_create { MissingTopic::Create } else { MissingTopic::Wait },
            read_committed: read_committed.unwrap_or(false),
            partition: options.partition,
            start,
            reset,
            wait_limit,
        })
    }

    /// Reads until the poller is done or a signal arrives, and then leaves the group.
    async fn run(self, connector: &Connector, poller: &Poller<'_>) -> Result<()> {
        let mut signals = Signals::new()?;
        let connect = async {
            let mut client = connector.connect().await?;
            client.set_retry_limit(self.wait_limit.max(RETRY_LIMIT));
            // A short timeout is meant for records, and must not fail the creation.
            let limit = self.wait_limit.max(SHORT_RETRY_LIMIT);
            let topic = await_topic(&mut client, &self.topic, self.missing_topic, limit).await?;
            anyhow::Ok((client, topic))
        };
        let (client, topic) = tokio::select! {
            connected = connect => connected?,
            () = signals.any() => return Ok(()),
        };

        let topics = [topic];
        if let Some(options) = self.group {
            let group = GroupConsumer::new(&client, options, &topics, self.wait_limit);
            return group.run(poller, &mut signals).await;
        }
        tokio::select! {
            result = read_topics(&client, &topics, self.partition, self.start, poller) => result,
            () = signals.any() => Ok(poller.output.close().await?),
        }
    }
}
