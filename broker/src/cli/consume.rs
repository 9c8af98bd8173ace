//! `chronik consume`: prints the records of topics, by itself or as a member of a consumer or share group.

mod format;
pub(super) mod group;
mod last;
pub(super) mod member;
pub(super) mod poll;
pub(super) mod reader;
mod share;

use std::collections::BTreeSet;
use std::io::{BufWriter, IsTerminal, Write};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use chronik_client::{Position, Topic};
use chronik_server_startup::Signals;
use clap::Args;

use self::format::{Format, FormatPrinter};
use self::group::{GroupConsumer, GroupOptions};
use self::poll::{Cursor, End, OffsetReset, Poller, Printer};
use self::reader::Reader;
use super::retry::RETRY_LIMIT;
use super::{Server, count, find_topic, note, offset_at_time, runtime, time};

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
    /// Whether to print the records of open and aborted transactions [default: read_uncommitted]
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
}

impl ConsumeArgs {
    /// Each topic once, by name.
    fn topics(&self) -> Vec<String> {
        let names: BTreeSet<&String> = self.topics.iter().chain(&self.topic).collect();
        names.into_iter().cloned().collect()
    }

    fn selection(&self) -> Selection {
        let has_end = self.before_offset.is_some() || self.before_time.is_some();
        let usual =
            if self.follow && !self.from_beginning && !has_end { Start::Latest } else { Start::Earliest };
        let start = self.from_time.map(Start::Time).or(self.offset).unwrap_or(usual);
        let waits = self.follow || self.timeout_ms.is_some();
        let end = End { waits, before_offset: self.before_offset, before_time: self.before_time };
        Selection { partition: self.partition, start, end }
    }
}

/// The records to read without a group.
pub(super) struct Selection {
    /// `None` for all.
    pub partition: Option<i32>,
    pub start: Start,
    pub end: End,
}

/// Where to start in each partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Earliest,
    Latest,
    Offset(i64),
    BeforeEnd(i64),
    Time(i64),
}

/// Parses a start position as in Kafka's console consumer or kcat.
pub(super) fn start(text: &str) -> Result<Start, String> {
    match text {
        "earliest" | "beginning" => return Ok(Start::Earliest),
        "latest" | "end" => return Ok(Start::Latest),
        _ => {}
    }
    if let Some(time) = text.strip_prefix("s@") {
        return time::parse(time).map(Start::Time).map_err(|e| e.to_string());
    }
    if text.starts_with("e@") {
        return Err("use --before-time to stop at a time".to_owned());
    }
    match text.parse::<i64>() {
        Ok(offset) if text.starts_with('-') => Ok(Start::BeforeEnd(offset.saturating_neg())),
        Ok(offset) => Ok(Start::Offset(offset)),
        Err(_) => Err("expected an offset, `earliest`, `latest`, or -N for the last N records".to_owned()),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
enum Isolation {
    /// Print them
    ReadUncommitted,
    /// Skip aborted records, and go no further than the first open transaction
    ReadCommitted,
}

/// How often to look for new partitions while waiting for records.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs `chronik consume`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: ConsumeArgs) -> Result<()> {
    let format =
        args.format.unwrap_or(if std::io::stdout().is_terminal() { Format::Line } else { Format::Value });
    let topics = args.topics();
    let out = BufWriter::new(std::io::stdout().lock());
    let printer = FormatPrinter { format, shows_topics: topics.len() > 1, out };

    let shown = runtime()?.block_on(consume(&args, &topics, printer))?;
    if std::io::stderr().is_terminal() {
        note(format_args!("{} from {}.", count(shown, "record"), topics.join(", ")));
    }
    Ok(())
}

/// Returns the number of printed records.
async fn consume(args: &ConsumeArgs, names: &[String], printer: FormatPrinter<impl Write>) -> Result<u64> {
    ensure!(args.share_group.is_none() || names.len() == 1, "--share-group reads one topic");
    let mut client = args.server.connect_with_retries().await?;
    let mut topics = Vec::new();
    for name in names {
        topics.push(find_topic(&mut client, name).await?);
    }
    if let Some(group) = &args.share_group {
        return share::consume(&mut client, args, (group, &names[0]), printer).await;
    }

    let read_committed = args.isolation_level == Some(Isolation::ReadCommitted);
    let mut reader = Reader { client: &mut client, read_committed };
    let mut poller = Poller::new(printer, args.max, args.timeout_ms);
    let selection = args.selection();
    let Some(id) = args.group.clone() else {
        read_selection(&mut reader, topics, &selection, &mut poller).await?;
        return Ok(poller.printed());
    };

    let reset = if selection.start == Start::Latest { OffsetReset::Latest } else { OffsetReset::Earliest };
    let options = GroupOptions { id, reset, end: selection.end, commits: true };
    let mut group = GroupConsumer::new(options, names, RETRY_LIMIT);
    let mut poller = poller.with_recovery(reset);
    let mut signals = Signals::new()?;
    let result = tokio::select! {
        result = group.run(&mut reader, &mut poller) => result,
        () = signals.any() => Ok(()),
    };
    group.close(&mut client, &mut poller, result, &mut signals).await?;
    Ok(poller.printed())
}

/// Prints the selected records, until there are no more or the poller is done.
pub(super) async fn read_selection(
    reader: &mut Reader<'_>,
    mut topics: Vec<Topic>,
    selection: &Selection,
    poller: &mut Poller<impl Printer>,
) -> Result<()> {
    let mut cursors = Vec::new();
    for topic in &topics {
        cursors.extend(first_cursors(reader, topic, selection).await?);
    }
    let mut last_look = Instant::now();
    poller.restart_timeout();

    while !poller.is_done() && !cursors.is_empty() {
        if selection.end.waits && selection.partition.is_none() && last_look.elapsed() >= LOOK_EVERY {
            for topic in &mut topics {
                cursors.extend(new_cursors(reader, topic, selection.end).await?);
            }
            last_look = Instant::now();
        }
        poller.poll(reader, &mut cursors).await?;
        cursors.retain(|cursor| !cursor.is_done());
    }
    Ok(())
}

/// The start and end positions in the selected partitions. A partition whose cursor is already at its end is left out.
async fn first_cursors(reader: &mut Reader<'_>, topic: &Topic, selection: &Selection) -> Result<Vec<Cursor>> {
    let selected = |index: &i32| selection.partition.is_none_or(|partition| partition == *index);
    let indices: Vec<i32> = topic.partitions.iter().map(|p| p.index).filter(selected).collect();
    ensure!(
        !indices.is_empty(),
        "topic {} has {}; there is no partition {}",
        topic.name,
        count(topic.partitions.len(), "partition"),
        selection.partition.unwrap_or_default()
    );

    let mut cursors = Vec::with_capacity(indices.len());
    for partition in indices {
        let at = (topic.name.as_str(), partition);
        let bounds = reader.bounds(at).await?;
        let next = match selection.start {
            Start::Earliest => bounds.start,
            Start::Latest => bounds.end,
            Start::BeforeEnd(records) => last::start(reader, at, bounds.clone(), records).await?,
            Start::Time(time) => {
                offset_at_time(reader.client, &topic.name, partition, time).await?.unwrap_or(bounds.end)
            }
            Start::Offset(offset) => {
                // An offset in an open transaction is valid, too, although `bounds` ends before it with `read_committed`.
                let end = reader.client.list_offset(&topic.name, partition, Position::Latest).await?;
                let start = bounds.start;
                ensure!(
                    (start..=end).contains(&offset),
                    "offset {offset} is out of range: {}-{partition} has offsets {start} to {end}",
                    topic.name
                );
                offset
            }
        };

        let cursor = Cursor::new(at, next).until(selection.end, &bounds);
        if !cursor.is_done() {
            cursors.push(cursor);
        }
    }
    Ok(cursors)
}

/// Cursors at the start of the partitions that were added to `topic`, which is brought up to date.
async fn new_cursors(reader: &mut Reader<'_>, topic: &mut Topic, end: End) -> Result<Vec<Cursor>> {
    let now = reader.client.topic(&topic.name).await?;
    ensure!(now.id == topic.id, "topic {} was deleted and created again", topic.name);
    let mut cursors = Vec::new();
    for partition in now.partitions.into_iter().skip(topic.partitions.len()) {
        let at = (topic.name.as_str(), partition.index);
        let bounds = reader.bounds(at).await?;
        cursors.push(Cursor::new(at, bounds.start).until(end, &bounds));
        topic.partitions.push(partition);
    }
    Ok(cursors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_are_those_of_kafka_and_kcat() {
        for (text, expected) in [
            ("earliest", Start::Earliest),
            ("end", Start::Latest),
            ("17", Start::Offset(17)),
            ("-17", Start::BeforeEnd(17)),
            ("s@1700000000000", Start::Time(1_700_000_000_000)),
        ] {
            assert_eq!(start(text), Ok(expected));
        }
        assert!(start("stored").is_err() && start("1.5").is_err());
    }
}
