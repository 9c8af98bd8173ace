//! `chronik consume`: prints the records of topics, by itself or as a member of a consumer or share group.

pub(super) mod cursor;
mod format;
pub(super) mod group;
mod last;
mod member;
pub(super) mod output;
mod partitions;
mod pipe;
pub(super) mod poll;
mod reader;
mod round;
mod share;
mod subscription;
mod template;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use chronik_client::{Client, ShareMember, Topic};
use chronik_server_startup::Signals;
use clap::{Args, ValueEnum};

use self::cursor::{End, OffsetReset, Start, start};
use self::format::{Format, FormatPrinter};
use self::group::{GroupConsumer, GroupOptions};
use self::output::{Delivered, Output};
use self::poll::{NewPartitions, Poller};
use self::share::ShareConsumer;
use self::template::Template;
use super::retry::RETRY_LIMIT;
use super::{Server, count, find_topic, note_without_blocking, runtime, some_of, time};

/// Options of `chronik consume`.
#[derive(Debug, Args)]
pub struct ConsumeArgs {
    #[command(flatten)]
    server: Server,
    /// Topics to read
    #[arg(value_name = "TOPIC", required_unless_present = "topic")]
    topics: Vec<String>,
    /// Topic to read, instead of an argument; can be repeated
    #[arg(long, short)]
    topic: Vec<String>,
    /// Partition to read [default: all]
    #[arg(long, short)]
    partition: Option<i32>,
    /// Start at the first available record (the default, unless only --follow is used)
    #[arg(long, conflicts_with = "offset")]
    from_beginning: bool,
    /// Start at this offset, at `earliest` or `latest`, or, if negative, at the last so many records of each partition
    #[arg(long, short, value_name = "OFFSET", allow_negative_numbers = true, value_parser = start)]
    offset: Option<Start>,
    /// Start at the first record at or after this time: a date, such as 2026-11-23 or 2026-11-23T15:04:05 (UTC), or
    /// '2h ago', or milliseconds since 1970
    #[arg(long, value_name = "TIME", value_parser = time::parse, conflicts_with_all = ["offset", "from_beginning"])]
    from_time: Option<i64>,
    /// Stop before this offset in each partition
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    before_offset: Option<i64>,
    /// Stop before the first record at or after this time in each partition
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    before_time: Option<i64>,
    /// Consume as a member of this consumer group: continue at its offsets, and commit those of the printed records
    #[arg(long, short, short_alias = 'G', conflicts_with_all = ["partition", "offset", "from_time"])]
    group: Option<String>,
    /// Consume as a member of this share group, and accept each record once it is printed. Waits for new records
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["partition", "offset", "from_beginning", "from_time"])]
    #[arg(conflicts_with_all = ["group", "before_offset", "before_time"])]
    share_group: Option<String>,
    /// Whether to print the records of open and aborted transactions [default: isolation.level of --command-config, or
    /// read_committed]
    #[arg(long, value_name = "LEVEL", value_enum, conflicts_with = "share_group")]
    isolation_level: Option<Isolation>,
    /// Stop after this many records
    #[arg(long, short = 'n', alias = "max-messages", short_alias = 'c')]
    max: Option<u64>,
    /// Wait for new records, also in new partitions; without another option, start at the end
    #[arg(long, short)]
    follow: bool,
    /// Wait for new records, but stop when none arrives for this long
    #[arg(long, value_name = "MS")]
    timeout_ms: Option<u64>,
    /// Output format of a record
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Print each record by this template, such as '%k %s\n', with kcat's placeholders: %s value, %k key, %S and %K their
    /// lengths, %R the value's length in 4 bytes, %t topic, %p partition, %o offset, %T timestamp, %h headers
    #[arg(long, value_name = "TEXT", value_parser = Template::parse, conflicts_with = "format")]
    template: Option<Template>,
}

impl ConsumeArgs {
    /// Each topic once, by name.
    fn topics(&self) -> Vec<String> {
        let names: BTreeSet<&String> = self.topics.iter().chain(&self.topic).collect();
        names.into_iter().cloned().collect()
    }

    fn start(&self) -> Start {
        let has_end = self.before_offset.is_some() || self.before_time.is_some();
        let usual =
            if self.follow && !self.from_beginning && !has_end { Start::Latest } else { Start::Earliest };
        self.from_time.map(Start::Time).or(self.offset).unwrap_or(usual)
    }

    fn end(&self) -> End {
        let waits = self.follow || self.timeout_ms.is_some();
        End { waits, before_offset: self.before_offset, before_time: self.before_time }
    }

    fn isolation(&self) -> Result<Isolation> {
        match (self.isolation_level, self.server.config().isolation_level) {
            (None, Some(level)) => Isolation::from_str(level.trim(), true)
                .map_err(|_| anyhow!("isolation.level must be read_committed or read_uncommitted")),
            (level, _) => Ok(level.unwrap_or(Isolation::ReadCommitted)),
        }
    }

    fn printer(&self) -> FormatPrinter {
        if let Some(template) = &self.template {
            return FormatPrinter::Template(template.clone());
        }
        let usual = if std::io::stdout().is_terminal() { Format::Line } else { Format::Value };
        FormatPrinter::Named { format: self.format.unwrap_or(usual), shows_topics: self.topics().len() > 1 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Isolation {
    /// Print them
    ReadUncommitted,
    /// Skip aborted records, and go no further than the first open transaction
    ReadCommitted,
}

/// Runs `chronik consume`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: ConsumeArgs) -> Result<()> {
    let topics = args.topics();
    ensure!(args.share_group.is_none() || topics.len() == 1, "--share-group reads one topic");
    ensure!(
        !args.follow || !topics.iter().any(|topic| topic.contains('%')),
        "-f means --follow here; use --template for kcat's format"
    );

    let commits = args.group.is_some() || args.share_group.is_some();
    let output = Output::stdout(if commits { Delivered::WhenRead } else { Delivered::WhenWritten })?;
    runtime()?.block_on(consume(&args, &topics, &output))?;
    if std::io::stderr().is_terminal() {
        note_without_blocking(format_args!(
            "{} from {}.",
            count(output.records(), "record"),
            topics.join(", ")
        ));
    }
    Ok(())
}

async fn consume(args: &ConsumeArgs, names: &[String], output: &Output) -> Result<()> {
    let mut client = args.server.connect_with_retries().await?;
    let mut topics = Vec::new();
    for name in names {
        topics.push(find_topic(&mut client, name).await?);
    }

    let printer = &args.printer();
    if let Some(group) = &args.share_group {
        let member = ShareMember::new(group, &names[0]);
        return ShareConsumer { client, member, topic: &names[0], printer, output }.run(args).await;
    }

    let reset = if args.start() == Start::Latest { OffsetReset::Latest } else { OffsetReset::Earliest };
    let poller = Poller {
        printer,
        output,
        read_committed: args.isolation()? == Isolation::ReadCommitted,
        end: args.end(),
        reset: args.group.is_some().then_some(reset),
        max: args.max,
        timeout: args.timeout_ms.map(Duration::from_millis),
        gaps: RefCell::default(),
    };
    match args.group.clone() {
        None => read_topics(&client, &topics, args.partition, args.start(), &poller).await?,
        Some(id) => {
            let options = GroupOptions { id, reset, commits: true };
            GroupConsumer::new(&client, options, &topics, RETRY_LIMIT)
                .run(&poller, &mut Signals::new()?)
                .await?;
        }
    }

    // A copy with missing records would otherwise look complete.
    let gaps = poller.gaps.take();
    ensure!(
        gaps.is_empty(),
        "some records could not be read: {}",
        some_of(gaps.values().map(String::as_str))
    );
    Ok(())
}

/// Prints the records of one partition of each topic, or of all, without a group.
pub(super) async fn read_topics(
    client: &Client,
    topics: &[Topic],
    selected: Option<i32>,
    start: Start,
    poller: &Poller<'_>,
) -> Result<()> {
    let mut starts = Vec::new();
    for topic in topics {
        let mut indices: Vec<i32> = topic.partitions.iter().map(|partition| partition.index).collect();
        indices.retain(|index| selected.is_none_or(|selected| selected == *index));
        ensure!(
            !indices.is_empty(),
            "topic {} has {}; there is no partition {}",
            topic.name,
            count(topic.partitions.len(), "partition"),
            selected.unwrap_or_default()
        );
        starts.extend(indices.into_iter().map(|index| ((topic.name.clone(), index), start)));
    }

    let reads_new = poller.end.waits && selected.is_none();
    let new_partitions = if reads_new { NewPartitions::Read } else { NewPartitions::Ignore };
    poller.read(client, starts, new_partitions).await?.check()
}
