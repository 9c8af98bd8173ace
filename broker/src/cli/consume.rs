//! `chronik consume`: prints the records of a topic, without a group or as a member of a share group.

pub(super) mod group;
mod last;
pub(super) mod member;
pub(super) mod poll;
pub(super) mod reader;
mod share;

use std::io::{BufWriter, IsTerminal, Write};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use chronik_client::{Batch, Position, Record, Topic};
use clap::Args;
use serde_json::{Value, json};

use self::poll::{Cursor, Poller, Printer};
use self::reader::Reader;
use super::{Server, count, find_topic, note, offset_at_time, runtime, time};

/// Options of `chronik consume`.
#[derive(Debug, Args)]
pub struct ConsumeArgs {
    #[command(flatten)]
    server: Server,
    /// Topic to read
    #[arg(long, short)]
    topic: String,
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
    /// Consume as a member of this share group, and accept each record once it is printed. Waits for new records
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["partition", "offset", "from_beginning", "from_time"])]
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
    /// Whether it waits for new records.
    fn waits(&self) -> bool {
        self.follow || self.timeout_ms.is_some()
    }

    fn selection(&self) -> Selection {
        let usual = if self.follow && !self.from_beginning { Start::Latest } else { Start::Earliest };
        let start = self.from_time.map(Start::Time).or(self.offset).unwrap_or(usual);
        Selection { partition: self.partition, start, waits: self.waits() }
    }
}

/// The records to read without a group.
pub(super) struct Selection {
    /// `None` for all.
    pub partition: Option<i32>,
    pub start: Start,
    /// Whether to wait for new records, instead of stopping at the end.
    pub waits: bool,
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
    match text.parse::<i64>() {
        Ok(offset) if text.starts_with('-') => Ok(Start::BeforeEnd(offset.saturating_neg())),
        Ok(offset) => Ok(Start::Offset(offset)),
        Err(_) => Err("expected an offset, `earliest`, `latest`, or -N for the last N records".to_owned()),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// One line with partition, offset, time, key, value and headers
    Line,
    /// The value, followed by a line feed
    Value,
    /// One JSON object per line
    Json,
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

struct FormatPrinter<W> {
    format: Format,
    out: W,
}

impl<W: Write> Printer for FormatPrinter<W> {
    fn print(&mut self, partition: i32, _: &Batch, record: &Record) -> std::io::Result<()> {
        show(&mut self.out, self.format, partition, record)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.out.flush()
    }
}

/// Runs `chronik consume`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: ConsumeArgs) -> Result<()> {
    let format =
        args.format.unwrap_or(if std::io::stdout().is_terminal() { Format::Line } else { Format::Value });
    let out = &mut BufWriter::new(std::io::stdout().lock());
    let shown = runtime()?.block_on(consume(&args, format, out))?;
    if std::io::stderr().is_terminal() {
        note(format_args!("{} from {}.", count(shown, "record"), args.topic));
    }
    Ok(())
}

async fn consume(args: &ConsumeArgs, format: Format, out: &mut impl Write) -> Result<u64> {
    let mut client = args.server.connect_with_retries().await?;
    if let Some(group) = &args.share_group {
        return share::consume(&mut client, args, group, format, out).await;
    }
    let topic = find_topic(&mut client, &args.topic).await?;
    let read_committed = args.isolation_level == Some(Isolation::ReadCommitted);
    let mut reader = Reader { client: &mut client, topic: &args.topic, read_committed };
    let mut poller = Poller::new(FormatPrinter { format, out }, args.max, args.timeout_ms);
    read_selection(&mut reader, topic, &args.selection(), &mut poller).await?;
    Ok(poller.printed())
}

/// Prints the selected records, until there are no more or the poller is done.
pub(super) async fn read_selection(
    reader: &mut Reader<'_>,
    mut topic: Topic,
    selection: &Selection,
    poller: &mut Poller<impl Printer>,
) -> Result<()> {
    let mut cursors = cursors(reader, &topic, selection).await?;
    let mut last_look = Instant::now();
    poller.restart_timeout();

    while !poller.is_done() && !cursors.is_empty() {
        if selection.waits && selection.partition.is_none() && last_look.elapsed() >= LOOK_EVERY {
            cursors.extend(new_cursors(reader, &mut topic).await?);
            last_look = Instant::now();
        }
        poller.poll(reader, &mut cursors).await?;
        cursors.retain(|cursor| !cursor.is_done());
    }
    Ok(())
}

/// The start and end positions in the selected partitions. A partition whose cursor is already at its end is left out.
async fn cursors(reader: &mut Reader<'_>, topic: &Topic, selection: &Selection) -> Result<Vec<Cursor>> {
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
        let bounds = reader.bounds(partition).await?;
        let next = match selection.start {
            Start::Earliest => bounds.start,
            Start::Latest => bounds.end,
            Start::BeforeEnd(records) => last::start(reader, partition, bounds.clone(), records).await?,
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

        // A consumer that does not wait stops at the end that the partition has now.
        let cursor = Cursor::new(partition, next, (!selection.waits).then_some(bounds.end));
        if !cursor.is_done() {
            cursors.push(cursor);
        }
    }
    Ok(cursors)
}

/// Cursors at the start of the partitions that were added to `topic`, which is brought up to date.
async fn new_cursors(reader: &mut Reader<'_>, topic: &mut Topic) -> Result<Vec<Cursor>> {
    let now = reader.client.topic(reader.topic).await?;
    ensure!(now.id == topic.id, "topic {} was deleted and created again", topic.name);
    let mut cursors = Vec::new();
    for partition in now.partitions.into_iter().skip(topic.partitions.len()) {
        let next = reader.bounds(partition.index).await?.start;
        cursors.push(Cursor::new(partition.index, next, None));
        topic.partitions.push(partition);
    }
    Ok(cursors)
}

fn show(out: &mut impl Write, format: Format, partition: i32, record: &Record) -> std::io::Result<()> {
    match format {
        Format::Value => {
            out.write_all(record.value.as_deref().unwrap_or_default())?;
            out.write_all(b"\n")
        }
        Format::Line => show_line(out, partition, record),
        Format::Json => show_json(out, partition, record),
    }
}

fn show_line(out: &mut impl Write, partition: i32, record: &Record) -> std::io::Result<()> {
    write!(out, "{partition}:{}  {}  ", record.offset, time::show(record.timestamp))?;
    if let Some(key) = &record.key {
        write!(out, "{} = ", text(key))?;
    }
    write!(out, "{}", record.value.as_ref().map_or("(null)".to_owned(), text))?;

    for (name, value) in &record.headers {
        let value = value.as_ref().map_or("(null)".to_owned(), text);
        write!(out, "  [{}: {value}]", text(name))?;
    }
    writeln!(out)
}

fn show_json(out: &mut impl Write, partition: i32, record: &Record) -> std::io::Result<()> {
    let headers = record.headers.iter().map(|(name, value)| json!([plain(name), value.as_ref().map(plain)]));
    let line = json!({
        "partition": partition,
        "offset": record.offset,
        "timestamp": record.timestamp,
        "key": record.key.as_ref().map(plain),
        "value": record.value.as_ref().map(plain),
        "headers": headers.collect::<Value>(),
    });

    // JSON allows a few control characters that a terminal would obey.
    for part in line.to_string().split_inclusive(char::is_control) {
        out.write_all(part.trim_end_matches(char::is_control).as_bytes())?;
        if let Some(control) = part.chars().next_back().filter(|letter| letter.is_control()) {
            write!(out, "\\u{:04x}", u32::from(control))?;
        }
    }
    writeln!(out)
}

/// Converts bytes to text. Only invalid UTF-8 is escaped, as `\xff`.
fn plain(bytes: &Bytes) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        out.push_str(chunk.valid());
        for byte in chunk.invalid() {
            out.push_str(&format!("\\x{byte:02x}"));
        }
    }
    out
}

/// Converts bytes to text for a terminal: control characters are escaped, too.
fn text(bytes: &Bytes) -> String {
    let mut out = String::with_capacity(bytes.len());
    for letter in plain(bytes).chars() {
        if letter.is_control() { out.extend(letter.escape_default()) } else { out.push(letter) }
    }
    out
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

    #[test]
    fn records_are_formatted() {
        let record = Record {
            offset: 7,
            timestamp: 0,
            key: Some("k".into()),
            value: Some(Bytes::from_static(b"a\x1b[2J\xff z\xc3\xa9")),
            headers: vec![("h".into(), None), ("h".into(), Some("1".into()))],
        };
        let shown = |format| {
            let mut out = Vec::new();
            show(&mut out, format, 3, &record).unwrap();
            String::from_utf8_lossy(&out).into_owned()
        };
        assert_eq!(
            shown(Format::Line),
            "3:7  1970-01-01 00:00:00.000  k = a\\u{1b}[2J\\xff z\u{e9}  [h: (null)]  [h: 1]\n"
        );
        let json: Value = serde_json::from_str(&shown(Format::Json)).unwrap();
        assert_eq!((json["offset"].as_i64(), json["headers"][1][1].as_str()), (Some(7), Some("1")));
        assert_eq!(json["value"], "a\u{1b}[2J\\xff z\u{e9}");
    }

    #[test]
    fn text_in_json_is_escaped_once() {
        let value = Some(Bytes::from_static(b"a\tb\r\n\"c\" \\\x7f"));
        let record = Record { offset: 0, timestamp: 0, key: None, value, headers: vec![] };
        let mut out = Vec::new();
        show(&mut out, Format::Json, 0, &record).unwrap();
        let json: Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(json["value"], "a\tb\r\n\"c\" \\\x7f");
        assert!(String::from_utf8(out).unwrap().contains(r#""value":"a\tb\r\n\"c\" \\\u007f""#));
    }
}
