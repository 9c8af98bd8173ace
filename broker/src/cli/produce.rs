//! `chronik produce`: writes lines from standard input to a topic.

mod input;
mod lines;

use std::io::{self, IsTerminal};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_base_protocol::compression::Codec;
use chronik_client::{Acks, BatchBuilder, Client, ClientError, Producer, Record};
use chronik_server_startup::Signals;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, timeout};

use self::lines::Line;
use super::topics::NO_SUCH_TOPIC;
use super::{Server, count, find_topic, is_refused, key_value, lossless, note, runtime};

/// Options of `chronik produce`.
#[derive(Debug, Args)]
pub struct ProduceArgs {
    #[command(flatten)]
    server: Server,
    /// Topic to produce to
    #[arg(value_name = "TOPIC", required_unless_present = "topic")]
    name: Option<String>,
    /// Topic to produce to, instead of an argument
    #[arg(long, short, conflicts_with = "name")]
    topic: Option<String>,
    /// The short form of --key-separator that kcat and rpk have for a fixed key
    #[arg(short = 'k', hide = true, value_parser = unescape, conflicts_with_all = ["key_separator", "key", "whole"])]
    short_separator: Option<String>,
    #[command(flatten)]
    options: ProduceOptions,
}

/// How lines become records.
#[derive(Debug, Args)]
pub(super) struct ProduceOptions {
    /// Partition to produce to [default: that of a lossless line; else chosen by key, or in turn from a random one]
    #[arg(long, short)]
    pub partition: Option<i32>,
    /// Input format [default: value, unless the first line looks like something else]
    #[arg(long, value_enum)]
    pub format: Option<Format>,
    /// Text between key and value; \t is a tab, and \x1f the character with this hexadecimal code
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = unescape)]
    pub key_separator: Option<String>,
    /// Key of every record
    #[arg(long, value_name = "TEXT", conflicts_with = "key_separator")]
    pub key: Option<String>,
    /// Text that stands for null as a key or value; a null value deletes its key from a compacted topic
    #[arg(long, value_name = "TEXT")]
    pub null_marker: Option<String>,
    /// Header to add to every record; can be repeated
    #[arg(long, short_alias = 'H', value_name = "NAME=VALUE", value_parser = key_value)]
    pub header: Vec<(String, String)>,
    /// Compression of the records
    #[arg(long, short = 'z', value_name = "CODEC", default_value = "none", value_parser = codecs())]
    #[arg(alias = "compression-codec")]
    pub compression: Codec,
    /// Acknowledgements to wait for: 0 (none), 1 (the leader) or all (all in-sync replicas)
    #[arg(long, default_value = "all", alias = "request-required-acks")]
    pub acks: Acks,
    /// Send the whole input, unchanged, as the value of one record
    #[arg(long, conflicts_with_all = ["key_separator", "null_marker"])]
    pub whole: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// Each line is a value
    Value,
    /// Each line is a whole record, as `chronik consume --format lossless` prints it
    Lossless,
}

/// A batch is sent when it has this size, or when there are no more lines.
const BATCH_BYTES: usize = 256 << 10;
/// About the size of a record without its key, value and headers.
const RECORD_BYTES: usize = 16;
/// About the size of a header without its name and value.
const HEADER_BYTES: usize = 4;
/// How long to wait for further lines before a batch is sent.
const LINGER: Duration = Duration::from_millis(5);
/// If lines arrive without a pause, all batches are sent after this time.
const DELAY_MAX: Duration = Duration::from_millis(200);
/// Reading stops after this many lines that cannot be sent, since the input probably has the wrong format.
const FAILED_MAX: u64 = 100;

/// Errors that can be due to a single record of a batch: `MESSAGE_TOO_LARGE`, `RECORD_LIST_TOO_LARGE`,
/// `INVALID_TIMESTAMP` and `INVALID_RECORD`, such as one without a key for a compacted topic.
const RECORD_ERRORS: [i16; 4] = [10, 18, 32, 87];

/// The codecs by Kafka's names.
const CODECS: [(&str, Codec); 5] = [
    ("none", Codec::None),
    ("gzip", Codec::Gzip),
    ("snappy", Codec::Snappy),
    ("lz4", Codec::Lz4),
    ("zstd", Codec::Zstd),
];

pub(super) fn codec(name: &str) -> Result<Codec> {
    let found = CODECS.into_iter().find(|(known, _)| *known == name).map(|(_, codec)| codec);
    found.with_context(|| format!("the codecs are {}", CODECS.map(|(name, _)| name).join(", ")))
}

fn codecs() -> impl TypedValueParser<Value = Codec> {
    PossibleValuesParser::new(CODECS.map(|(name, _)| name)).try_map(|name| codec(&name))
}

/// Replaces `\t` and `\x1f` by these characters, since they are hard to type in a shell. Anything else stays as it is.
fn unescape(text: &str) -> Result<String, !> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        let escape = &rest[at + 1..];
        let number = escape.strip_prefix('x').and_then(|hex| u8::from_str_radix(hex.get(..2)?, 16).ok());
        let (letter, length) = match number.filter(u8::is_ascii) {
            Some(number) => (char::from(number), 3),
            None if escape.starts_with('t') => ('\t', 1),
            None => ('\\', 0),
        };
        out.push_str(&rest[..at]);
        out.push(letter);
        rest = &escape[length..];
    }
    Ok(out + rest)
}

/// Runs `chronik produce`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(mut args: ProduceArgs) -> Result<()> {
    if let Some(separator) = args.short_separator.take() {
        ensure!(
            !separator.contains(char::is_alphanumeric),
            "-k would cut each line at {separator:?}. For a fixed key, as in kcat, use --key; for this separator, use \
             --key-separator"
        );
        args.options.key_separator = Some(separator);
    }

    runtime()?.block_on(async {
        let mut client = args.server.connect_with_retries().await?;
        let topic = args.name.or(args.topic).unwrap_or_default();
        produce(&mut client, &topic, &args.options).await
    })
}

/// Sends the lines of standard input.
pub(super) async fn produce(client: &mut Client, topic: &str, args: &ProduceOptions) -> Result<()> {
    let splits_lines =
        args.key_separator.is_some() || args.key.is_some() || args.null_marker.is_some() || args.whole;
    ensure!(
        args.format != Some(Format::Lossless) || !splits_lines,
        "--format lossless cannot be used with --key-separator, --key, --null-marker or --whole"
    );

    let partitions = partitions(client, topic).await?;
    if let Some(partition) = args.partition {
        check_partition(topic, partitions.len(), partition).map_err(|why| anyhow!(why))?;
    }
    if io::stdin().is_terminal() {
        note("Enter one record per line, and Ctrl-D to finish.");
    }

    let open = partitions.iter().map(|_| PendingBatch::default()).collect();
    // Idempotence needs acks=all, and a right that the user may lack.
    let producer = if args.acks == Acks::All { client.init_producer_id().await.ok() } else { None };
    let sequences = vec![0; partitions.len()];
    // Many runs send only one batch.
    let turn = (uuid::Uuid::new_v4().as_u128() % partitions.len() as u128) as usize;
    send_input(&mut Sender { client, topic, args, producer, sequences, open, turn, sent: 0, failed: 0 }).await
}

fn check_partition(topic: &str, partitions: usize, partition: i32) -> Result<(), String> {
    if usize::try_from(partition).is_ok_and(|index| index < partitions) {
        return Ok(());
    }
    Err(format!("topic {topic} has {}; there is no partition {partition}", count(partitions, "partition")))
}

/// Sends standard input. A signal stops the reading, and ends the process when the lines that were read are sent.
async fn send_input(sender: &mut Sender<'_>) -> Result<()> {
    let mut signals = Signals::new()?;
    let (mut lines, reading) = input::lines(sender.args.whole).context("cannot read standard input")?;
    let mut first_signal = None;
    let second_signal = async {
        first_signal = Some(signals.receive().await);
        drop(reading);
        signals.any().await;
    };
    let result = tokio::select! {
        result = sender.run(&mut lines) => result,
        () = second_signal => Err(anyhow!("interrupted twice: the last lines that were read may be missing")),
    };
    note(format_args!("{} sent to {}.", count(sender.sent, "record"), sender.topic));

    let Some(signal) = first_signal else { return result };
    if let Err(error) = result {
        note(format_args!("chronik: {error:#}"));
    }
    // Shells report this exit status for a program that was ended by the signal.
    std::process::exit(128 + signal.as_raw_value())
}

async fn partitions(client: &mut Client, topic: &str) -> Result<Vec<i32>> {
    let found = find_topic(client, topic).await.map_err(|error| {
        let missing =
            error.downcast_ref::<ClientError>().is_some_and(|error| is_refused(error, NO_SUCH_TOPIC));
        let how =
            if missing { format!(" (to create it: chronik topics create {topic})") } else { String::new() };
        error.context(format!("cannot produce to {topic}{how}"))
    })?;
    ensure!(!found.partitions.is_empty(), "topic {topic} has no partitions yet");
    Ok(found.partitions.iter().map(|partition| partition.index).collect())
}

/// Why the input is refused, if its first line suggests that the input is not meant to be a value in each line.
fn hint_for(line: &[u8]) -> Option<&'static str> {
    match line {
        b"{" | b"[" => {
            Some("the input looks like one document of several lines. To send it as one record, use --whole")
        }
        [0x1f, 0x8b, 8, ..] => {
            Some("the input looks compressed with gzip. Decompress it, or send it as one record with --whole")
        }
        [b' '..=b'~', 0, b'\t'..=b'~', 0, ..] | [0, b' '..=b'~', 0, b'\t'..=b'~', ..] => {
            Some("the input looks like UTF-16 without a byte-order mark. Save it as UTF-8")
        }
        _ if line.iter().filter(|byte| **byte == b'\r').count() > 1 && str::from_utf8(line).is_ok() => {
            Some("the first line has several CRs, which end no line, since the input also has line feeds")
        }
        _ if lossless::is_printed_record(line) => Some(
            "the input looks like records that `chronik consume` has printed. To restore them, use --format lossless",
        ),
        _ => None,
    }
}

/// Splits a line into key and value; `None` if it has no separator.
fn split(line: &Bytes, separator: &str) -> Option<(Bytes, Bytes)> {
    let at = line.windows(separator.len()).position(|window| window == separator.as_bytes())?;
    Some((line.slice(..at), line.slice(at + separator.len()..)))
}

/// A record that has not been sent yet.
struct Entry {
    line: u64,
    record: Record,
}

/// About the size of a record in a batch.
fn bytes_of(record: &Record) -> usize {
    let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|(name, value)| HEADER_BYTES + name.len() + len(value));
    RECORD_BYTES + len(&record.key) + len(&record.value) + headers.sum::<usize>()
}

/// The records of a partition that have not been sent yet, and their size.
#[derive(Default)]
struct PendingBatch {
    entries: Vec<Entry>,
    bytes: usize,
}

struct Sender<'a> {
    client: &'a mut Client,
    topic: &'a str,
    args: &'a ProduceOptions,
    /// With a producer id, a batch can be sent again without being stored twice.
    producer: Option<Producer>,
    /// The sequence number of the next record, by partition.
    sequences: Vec<i32>,
    /// The pending batch of each partition.
    open: Vec<PendingBatch>,
    /// Counts batches: lines without a key are sent to one partition per batch, in turn.
    turn: usize,
    sent: u64,
    failed: u64,
}

impl Sender<'_> {
    async fn run(&mut self, lines: &mut Receiver<io::Result<Line>>) -> Result<()> {
        let mut last = 0;
        // When the first line arrived that may not have been sent yet.
        let mut waiting_since: Option<Instant> = None;
        while self.failed < FAILED_MAX {
            let next = match waiting_since {
                None => Some(lines.recv().await),
                Some(since) if since.elapsed() < DELAY_MAX => timeout(LINGER, lines.recv()).await.ok(),
                Some(_) => None,
            };
            let Some(next) = next else {
                self.flush_all().await?;
                waiting_since = None;
                continue;
            };

            match next {
                Some(Ok((number, line))) => {
                    last = number;
                    waiting_since.get_or_insert_with(Instant::now);
                    match self.args.format {
                        Some(Format::Lossless) => self.take_lossless(number, &line).await?,
                        Some(Format::Value) | None => self.take_value(number, line).await?,
                    }
                }
                Some(Err(error)) => {
                    self.flush_all().await?;
                    return Err(error).context("cannot read standard input");
                }
                None => {
                    self.flush_all().await?;
                    ensure!(self.failed == 0, "{} could not be sent", count(self.failed, "line"));
                    return Ok(());
                }
            }
        }
        self.flush_all().await?;
        bail!("{} could not be sent; the lines after line {last} were not read", count(self.failed, "line"))
    }

    /// Stops at a bad line, after sending those before it: a copy with a hole in it would be hard to complete.
    async fn take_lossless(&mut self, number: u64, line: &[u8]) -> Result<()> {
        if line.trim_ascii().is_empty() {
            return Ok(());
        }

        let parsed = lossless::parse(line, now_ms()).and_then(|(own, record)| {
            let partition = self.args.partition.or(own);
            partition.map_or(Ok(()), |partition| check_partition(self.topic, self.open.len(), partition))?;
            Ok((partition, record))
        });
        match parsed {
            Ok((partition, record)) => self.add(number, partition, record).await,
            Err(why) => {
                self.flush_all().await?;
                bail!("line {number}: {why}. Neither this line nor a later one was sent")
            }
        }
    }

    /// `number` counts the lines from 1. A line without the key separator is reported as failed, unless it is empty.
    async fn take_value(&mut self, number: u64, line: Bytes) -> Result<()> {
        if number == 1
            && self.args.format.is_none()
            && !self.args.whole
            && let Some(hint) = hint_for(&line)
        {
            bail!("{hint}. To send each line as it is, use --format value");
        }

        let separator = self.args.key_separator.as_deref().filter(|text| !text.is_empty());
        let (key, value) = match separator {
            None => (self.args.key.clone().map(Bytes::from), line),
            Some(_) if line.is_empty() => return Ok(()),
            Some(separator) => match split(&line, separator) {
                Some((key, value)) => (Some(key), value),
                None => {
                    let line = String::from_utf8_lossy(&line);
                    self.fail(number, format_args!("no key separator {separator:?} in {line:?}"));
                    return Ok(());
                }
            },
        };

        // A key or a value that equals the marker is null.
        let marker = self.args.null_marker.as_deref().map(str::as_bytes);
        let given = |text: &Bytes| marker != Some(text.as_ref());
        let key = key.filter(given);
        let value = Some(value).filter(given);

        let record = Record { offset: 0, timestamp: now_ms(), key, value, headers: Vec::new() };
        self.add(number, self.args.partition, record).await
    }

    /// Adds a record to the next batch of its partition, and sends the batch when it is full.
    async fn add(&mut self, line: u64, partition: Option<i32>, mut record: Record) -> Result<()> {
        let headers = self.args.header.iter().cloned();
        record.headers.extend(headers.map(|(name, value)| (name.into(), Some(value.into()))));
        let partition = self.partition_for(partition, record.key.as_ref());

        let bytes = bytes_of(&record);
        // A large record does not share its batch, since it could make the batch too large.
        if self.open.get(partition).is_some_and(|open| open.bytes + bytes > BATCH_BYTES) {
            self.flush(partition).await?;
        }

        let Some(open) = self.open.get_mut(partition) else { bail!("no partition {partition}") };
        open.entries.push(Entry { line, record });
        open.bytes += bytes;
        if open.bytes >= BATCH_BYTES {
            self.flush(partition).await?;
        }
        Ok(())
    }

    /// The selected partition, or that of the key. Records without a key go to the partitions in turn, a batch at a time.
    fn partition_for(&self, selected: Option<i32>, key: Option<&Bytes>) -> usize {
        match (selected, key) {
            (Some(partition), _) => partition as usize,
            (None, Some(key)) => partition_of(key, self.open.len()),
            (None, None) => self.turn % self.open.len(),
        }
    }

    async fn flush_all(&mut self) -> Result<()> {
        for partition in 0..self.open.len() {
            self.flush(partition).await?;
        }
        Ok(())
    }

    /// Sends the waiting records of a partition. If a batch is rejected because of a record, the others are sent without it.
    async fn flush(&mut self, partition: usize) -> Result<()> {
        let entries = self.open.get_mut(partition).map(std::mem::take).unwrap_or_default().entries;
        if entries.is_empty() {
            return Ok(());
        }
        self.turn += 1;

        // A stack: a batch that is rejected is halved until the record is found, with the first half on top.
        let mut batches = vec![entries.as_slice()];
        while let Some(batch) = batches.pop() {
            let records = self.batch(batch, self.sequences[partition])?;

            match self.client.produce(self.topic, partition as i32, self.args.acks, records).await {
                Ok(_) => {
                    self.sent += batch.len() as u64;
                    // Sequence numbers begin again at 0.
                    self.sequences[partition] =
                        self.sequences[partition].wrapping_add(batch.len() as i32) & i32::MAX;
                }
                Err(ClientError::Refused(why)) if RECORD_ERRORS.contains(&why.code) => match batch {
                    // A copy stops, as it does at a malformed line.
                    [entry] if self.args.format == Some(Format::Lossless) => {
                        bail!("line {}: {why}; {}", entry.line, self.missing_from(batch))
                    }
                    [entry] => self.fail(entry.line, why),
                    _ => {
                        let (first, second) = batch.split_at(batch.len() / 2);
                        batches.extend([second, first]);
                    }
                },
                Err(error) => return Err(error).context(self.missing_from(batch)),
            }
        }
        Ok(())
    }

    /// Tells which lines are affected if sending stops at this batch.
    fn missing_from(&self, failed: &[Entry]) -> String {
        let others = self.open.iter().filter_map(|open| open.entries.first());
        let first = others.chain(failed.first()).map(|entry| entry.line).min().unwrap_or(1);
        format!("lines may be missing from line {first} on")
    }

    fn batch(&self, entries: &[Entry], sequence: i32) -> Result<Bytes> {
        let mut batch = BatchBuilder::new();
        if let Some(producer) = self.producer {
            batch = batch.producer(producer, sequence);
        }
        for entry in entries {
            batch.push_copy(&entry.record);
        }
        batch.build_compressed(self.args.compression).context("cannot compress the records")
    }

    /// Reports a line that cannot be sent.
    fn fail(&mut self, line: u64, why: impl std::fmt::Display) {
        self.failed += 1;
        if self.failed <= FAILED_MAX {
            note(format_args!("line {line}: {why}"));
        }
    }
}

/// The partition Kafka's default partitioner chooses for a key.
fn partition_of(key: &[u8], partitions: usize) -> usize {
    (murmur2(key) & 0x7fff_ffff) as usize % partitions
}

/// Kafka's 32-bit murmur2 (`org.apache.kafka.common.utils.Utils.murmur2`).
fn murmur2(data: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ data.len() as u32;
    let (words, rest) = data.as_chunks();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> 24;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    if !rest.is_empty() {
        hash ^= rest.iter().rev().fold(0, |k, byte| k << 8 | u32::from(*byte));
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ hash >> 15
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_kafkas() {
        // From Kafka's own UtilsTest.testMurmur2.
        for (text, hash) in [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
        ] {
            assert_eq!(murmur2(text.as_bytes()) as i32, hash, "{text}");
        }
    }

    #[test]
    fn lines_are_split_at_the_first_separator() {
        let parts = |line: &'static str, by| split(&Bytes::from(line), by);
        let pair = |key: &'static str, value: &'static str| Some((Bytes::from(key), Bytes::from(value)));
        assert_eq!(parts("k:v:w", ":"), pair("k", "v:w"));
        assert_eq!(parts("a=>b", "=>"), pair("a", "b"));
        assert_eq!(parts(":", ":"), pair("", ""));
        assert_eq!((parts("kv", ":"), parts("", ":")), (None, None));
    }

    #[test]
    fn input_that_means_something_else_gets_a_hint() {
        let record = br#"{"topic":"t","partition":0,"offset":7,"value":"a"}"#;
        for line in [&b"{"[..], b"\x1f\x8b\x08", b"a\0b\0", b"\0a\0b", b"a\rb\rc", record] {
            assert!(hint_for(line).is_some(), "{line:?}");
        }
        assert_eq!([&b""[..], br#"{"value":"a"}"#, b"\0\0\0\0\x01"].map(hint_for), [None; 3]);
    }

    #[test]
    fn separators_can_be_written_in_a_shell() {
        for (typed, separator) in [
            ("\\t", "\t"),
            ("\\x1f|", "\x1f|"),
            ("\\", "\\"),
            ("a\\b", "a\\b"),
            ("\\x9f", "\\x9f"),
            ("\\xé", "\\xé"),
        ] {
            assert_eq!(unescape(typed).unwrap(), separator);
        }
    }
}
