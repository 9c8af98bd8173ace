//! Data directories of all released versions must open, with all their data.
//!
//! `released/single/VERSION.tar.zst` holds the directory of a broker that was killed. To add one, run the test below with the program
//! of that version:
//!
//! ```sh
//! CHRONIK_RELEASED_PROGRAM=…/chronik CHRONIK_RELEASED_ARCHIVE=broker/tests/released/single/VERSION.tar.zst \
//!   cargo test -p chronik-broker --test program released::data_that_was_just_written_opens
//! ```

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::compression::Codec;
use chronik_client::{Acks, BatchBuilder, Client, CommittedOffset, NewRecord, NewTopic, Producer};
use chronik_logic_controller::FEATURE_NAME;
use chronik_logic_data::feature_level::FLOOR_LEVEL;
use chronik_rig::ports::free_ports;
use chronik_rig::server::Server;

use crate::common::{self, TIMEOUT};
use crate::logs::{client, now_ms, produce, read, segment_files};
use crate::transactions;

/// Nothing expires, however old the archive is; everything else runs often.
const SETTINGS: &str = "log.retention.check.interval.ms: 200\n\
    log.cleaner.backoff.ms: 100\n\
    log.segment.delete.delay.ms: 100\n\
    offsets.topic.num.partitions: 3\n\
    transaction.state.log.num.partitions: 3\n\
    transaction.abort.timed.out.transaction.cleanup.interval.ms: 50\n\
    offsets.retention.minutes: 2147483647\n\
    producer.id.expiration.ms: 2147483647\n\
    transactional.id.expiration.ms: 2147483647";
const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
/// A group and a transactional id with a negative hash, whose partition depends on the cluster's feature
/// level.
const NEGATIVE: &str = "consumers";
/// The archive without them.
const WITHOUT_NEGATIVE: &str = "0.1.0-512d7ad.tar.zst";
const TIME: i64 = 1_700_000_000_000;
/// Somewhat less than the highest value of `producer.id.expiration.ms`.
const PRODUCERS_KEPT_MS: i64 = 20 * 24 * 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn data_of_released_versions_opens() -> Result<()> {
    for archive in archives("single")? {
        let dir = tempfile::tempdir()?;
        unpack(&archive, dir.path())?;
        let negative = !archive.ends_with(WITHOUT_NEGATIVE);
        check(dir.path(), negative).await.with_context(|| archive.display().to_string())?;
    }
    Ok(())
}

/// Writes the same data with the current program, which shows that the checks are right.
#[tokio::test(flavor = "multi_thread")]
async fn data_that_was_just_written_opens() -> Result<()> {
    let dir = tempfile::tempdir()?;
    write(&writing_program(), dir.path()).await?;
    archive_if_asked(dir.path(), &["data"])?;
    check(dir.path(), true).await
}

/// The archives in one of the directories below `released`.
pub fn archives(kind: &str) -> Result<Vec<PathBuf>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(kind);
    let archives = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    ensure!(!archives.is_empty());
    Ok(archives)
}

pub fn unpack(archive: &Path, to: &Path) -> Result<()> {
    Ok(tar::Archive::new(zstd::Decoder::new(File::open(archive)?)?).unpack(to)?)
}

/// The released program that is named in the environment, or else the current one.
pub fn writing_program() -> PathBuf {
    std::env::var_os("CHRONIK_RELEASED_PROGRAM").map_or_else(|| common::PROGRAM.into(), PathBuf::from)
}

/// Packs these directories below `root`, if the environment names an archive.
pub fn archive_if_asked(root: &Path, dirs: &[&str]) -> Result<()> {
    let Some(archive) = std::env::var_os("CHRONIK_RELEASED_ARCHIVE") else { return Ok(()) };
    let mut archive = tar::Builder::new(zstd::Encoder::new(File::create(archive)?, 19)?.auto_finish());
    for dir in dirs {
        archive.append_dir_all(dir, root.join(dir))?;
    }
    Ok(archive.finish()?)
}

async fn start(program: &Path, dir: &Path, more: &str) -> Result<Server> {
    let mut broker = common::start_program(program, dir, &format!("{SETTINGS}{more}"))?;
    broker.wait_ready()?;
    Ok(broker)
}

async fn topic(client: &mut Client, name: &str, settings: &[(&str, &str)]) -> Result<()> {
    let configs = [settings, &[("retention.ms", "-1")]].concat();
    let configs = configs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let topic = NewTopic { name: name.to_owned(), partitions: Some(1), replication_factor: None, configs };
    client.create_topic(&topic).await?;
    Ok(())
}

/// Two records in each codec, the second without a value.
async fn one_batch_of_each_codec(client: &mut Client) -> Result<()> {
    for (n, codec) in CODECS.into_iter().enumerate() {
        let (key, mut batch) = (format!("key-{n}"), BatchBuilder::new());
        let headers = [("h", Some(b"1".as_slice())), ("h", None)];
        let record = NewRecord {
            timestamp: TIME,
            key: Some(key.as_bytes()),
            value: Some(b"value"),
            headers: &headers,
        };
        batch.push(record);
        batch.push(NewRecord { timestamp: TIME + 1, key: None, value: None, headers: &[] });
        client.produce("codecs", 0, Acks::All, batch.build_compressed(codec)?).await?;
    }
    Ok(())
}

fn idempotent(producer: Producer) -> bytes::Bytes {
    let mut batch = BatchBuilder::new().producer(producer, 0);
    batch.push(NewRecord { timestamp: now_ms(), key: None, value: Some(b"once"), headers: &[] });
    batch.build()
}

async fn write(program: &Path, dir: &Path) -> Result<()> {
    let mut broker = start(program, dir, "").await?;
    let mut c = client(&broker).await?;
    topic(&mut c, "codecs", &[("chronik.wal.profile", "low")]).await?;
    one_batch_of_each_codec(&mut c).await?;
    let compacted =
        [("cleanup.policy", "compact"), ("segment.ms", "300"), ("min.cleanable.dirty.ratio", "0.01")];
    topic(&mut c, "compacted", &compacted).await?;
    for value in 0..20 {
        produce(&mut c, "compacted", &[(TIME, b"a", Some(&[b'0' + value % 10]))]).await?;
    }
    wait_until_compacted(&mut c).await?;
    for (group, offset) in [("readers", 7), (NEGATIVE, 8)] {
        c.commit(group, &[CommittedOffset { topic: "codecs".to_owned(), partition: 0, offset }]).await?;
    }
    topic(&mut c, "t", &[]).await?;
    transactions::Producer::connect(&broker, NEGATIVE)?.init(60_000)?;
    let mut producer = transactions::Producer::connect(&broker, "tx")?;
    producer.init(60_000)?;
    producer.produce("committed")?;
    producer.end(true)?;
    // From here on, there are segments and a checkpoint.
    broker.stop()?;
    ensure!(!segment_files(dir)?.is_empty());

    let mut broker = start(program, dir, "").await?;
    let mut c = client(&broker).await?;
    one_batch_of_each_codec(&mut c).await?;
    topic(&mut c, "idempotent", &[]).await?;
    // The check sends the producer's batch again, and needs its id.
    let known = c.init_producer_id().await?;
    let id = (now_ms(), &known.id.to_be_bytes()[..], Some(&known.epoch.to_be_bytes()[..]));
    produce(&mut c, "idempotent", &[id]).await?;
    c.produce("idempotent", 0, Acks::All, idempotent(known)).await?;
    let mut producer = transactions::Producer::connect(&broker, "tx")?;
    producer.init(3_000)?;
    producer.produce("aborted")?;
    producer.end(false)?;
    producer.wait_for_state("CompleteAbort")?;
    producer.produce("ongoing")?;
    // The records since then are only in the write-ahead log.
    broker.kill()?;
    Ok(())
}

/// Writes records until the topic is compacted: they make the active segment roll, which compaction skips.
async fn wait_until_compacted(client: &mut Client) -> Result<()> {
    let started = Instant::now();
    while read(client, "compacted", 0).await?.len() > 5 {
        ensure!(started.elapsed() < TIMEOUT, "the topic is not compacted");
        tokio::time::sleep(Duration::from_millis(350)).await;
        produce(client, "compacted", &[(TIME, b"a", Some(b"last"))]).await?;
    }
    Ok(())
}

async fn check(dir: &Path, negative: bool) -> Result<()> {
    let program = Path::new(crate::common::PROGRAM);
    let port = free_ports(2)?;
    let peer = format!("\nchronik.peer.listener: 127.0.0.1:{port}");
    let joining = format!(
        "\nbroker.id: 4\nchronik.peer.listener: 127.0.0.1:{}\ncontroller.quorum.bootstrap.servers: 127.0.0.1:{port}",
        port + 1
    );
    let other = tempfile::tempdir()?;
    // The second start opens what the first one has written. At last, the broker is the first one of a cluster.
    for others_join in [false, false, true] {
        let mut broker = start(program, dir, if others_join { &peer } else { "" }).await?;
        let _other = if others_join { Some(start(program, other.path(), &joining).await?) } else { None };
        let mut c = client(&broker).await?;
        ensure!(c.feature_levels(FEATURE_NAME).await?.current >= FLOOR_LEVEL, "the cluster is not migrated");
        let records = read(&mut c, "codecs", 0).await?;
        ensure!(records.len() == 4 * CODECS.len(), "{} records", records.len());
        for (n, pair) in records.chunks(2).enumerate() {
            let key = format!("key-{}", n % CODECS.len());
            let [first, second] = pair else { anyhow::bail!("{pair:?}") };
            ensure!(first.offset == 2 * n as i64 && first.timestamp == TIME, "{first:?}");
            ensure!(first.key.as_deref() == Some(key.as_bytes()) && first.value.as_deref() == Some(b"value"));
            ensure!(first.headers.len() == 2, "{:?}", first.headers);
            ensure!(second.key.is_none() && second.value.is_none(), "{second:?}");
        }
        let compacted = read(&mut c, "compacted", 0).await?;
        let last = compacted.last().context("no record is left")?;
        ensure!(compacted.len() <= 5 && last.value.is_some(), "{compacted:?}");
        let committed = c.committed("readers").await?;
        ensure!(committed.len() == 1 && committed[0].offset == 7, "{committed:?}");
        if negative {
            let committed = c.committed(NEGATIVE).await?;
            ensure!(committed.len() == 1 && committed[0].offset == 8, "{committed:?}");
            transactions::Producer::connect(&broker, NEGATIVE)?.wait_for_state("Empty")?;
        }

        let sent = read(&mut c, "idempotent", 0).await?;
        ensure!(sent.len() == 2, "{sent:?}");
        if now_ms() - sent[0].timestamp < PRODUCERS_KEPT_MS {
            let (id, epoch) = (sent[0].key.as_deref(), sent[0].value.as_deref());
            let id = i64::from_be_bytes(id.unwrap_or_default().try_into()?);
            let epoch = i16::from_be_bytes(epoch.unwrap_or_default().try_into()?);
            let batch = idempotent(Producer { id, epoch });
            let duplicate = c.produce("idempotent", 0, Acks::All, batch).await?;
            ensure!(duplicate == Some(1), "the producer's state is lost: {duplicate:?}");
        }

        let mut producer = transactions::Producer::connect(&broker, "tx")?;
        producer.wait_for_state("CompleteAbort")?;
        ensure!(producer.committed()? == ["committed"], "{:?}", producer.committed()?);
        broker.kill()?;
    }
    Ok(())
}
