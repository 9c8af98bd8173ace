//! The scrub of the real binary: it reads closed segments periodically, and finds damage before a consumer does.

pub mod repair;

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use chronik_client::{Client, Resource};
use chronik_rig::server::Server;

use crate::common::TIMEOUT;
use crate::logs::{self, Plain, client, now_ms, produce, read, segment_files, topic};

const RECORDS: i64 = 60;
const RECORD_BYTES: usize = 100_000;
/// The offset of the damaged record. Each batch holds one record of at least this size, so its position follows from
/// the offset.
const DAMAGED: i64 = 4;

const OFTEN: &str = "chronik.scrub.interval.ms: 1000";
const RARELY: &str = "chronik.scrub.interval.ms: 3600000";
const NEVER: &str = "chronik.scrub.interval.ms: -1";

/// The value of a metric without labels.
fn metric(broker: &mut Server, name: &str) -> Result<i64> {
    let answer = broker.wait_for("/metrics", name)?;
    let value = answer.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("no {name}"))?.trim().parse()?)
}

fn wait_for_metric(broker: &mut Server, name: &str, is_expected: impl Fn(i64) -> bool) -> Result<i64> {
    let started = Instant::now();
    loop {
        let value = metric(broker, name)?;
        if is_expected(value) {
            return Ok(value);
        }
        ensure!(started.elapsed() < TIMEOUT, "{name} is still {value}");
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
}

/// Creates a topic with several closed segments, and returns the oldest file. After the broker has stopped, nothing
/// of it is cached.
async fn create_segments(dir: &Path) -> Result<PathBuf> {
    let mut broker = logs::start(dir, NEVER)?;
    let mut c = client(&broker).await?;
    topic(&mut c, "kept", &[("segment.bytes", "1048576"), ("retention.ms", "-1")]).await?;
    let value = vec![7; RECORD_BYTES];
    for _ in 0..RECORDS {
        let record: Plain<'_> = (now_ms(), b"k", Some(&value));
        produce(&mut c, "kept", &[record]).await?;
    }
    ensure!(metric(&mut broker, "chronik_scrub_verified_bytes_total")? == 0, "the scrub is off");
    broker.stop()?;
    let files = segment_files(dir)?;
    let logs: Vec<&PathBuf> = files.keys().filter(|f| f.extension().is_some_and(|e| e == "log")).collect();
    ensure!(logs.len() > 3, "{files:?}");
    Ok(logs[0].clone())
}

fn flip(file: &Path) -> Result<()> {
    flip_at(file, RECORD_BYTES as u64 * DAMAGED as u64 + 50_000)
}

pub fn flip_at(file: &Path, at: u64) -> Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(file)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    Ok(file.write_all_at(&[byte[0] ^ 4], at)?)
}

/// Checks that everything but the damaged record can be read.
async fn check_rest(c: &mut Client) -> Result<()> {
    for refused in [DAMAGED, DAMAGED] {
        let answer = c.fetch("kept", 0, refused, 1 << 20, 0).await.map(|_| ());
        let e = answer.unwrap_err().to_string();
        ensure!(e.contains("KAFKA_STORAGE_ERROR"), "{e}");
    }
    let before = c.fetch("kept", 0, 0, 1 << 20, 0).await?.records;
    let before: Vec<i64> =
        chronik_client::batches(before).map(|batch| Ok(batch?.next_offset)).collect::<Result<_>>()?;
    ensure!(before == (1..=DAMAGED).collect::<Vec<_>>(), "{before:?}");
    let behind: Vec<i64> = read(c, "kept", DAMAGED + 1).await?.iter().map(|r| r.offset).collect();
    ensure!(behind == (DAMAGED + 1..RECORDS).collect::<Vec<_>>(), "{behind:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_found_without_a_reader() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = create_segments(dir.path()).await?;
    flip(&file)?;
    let mut broker = logs::start(dir.path(), OFTEN)?;
    wait_for_metric(&mut broker, "chronik_scrub_damaged_segments", |n| n == 1)?;
    let mut c = client(&broker).await?;
    check_rest(&mut c).await?;
    // The next pass does not report it again.
    let verified = metric(&mut broker, "chronik_scrub_verified_bytes_total")?;
    let twice = verified + 2 * RECORDS * RECORD_BYTES as i64;
    wait_for_metric(&mut broker, "chronik_scrub_verified_bytes_total", |bytes| bytes > twice)?;
    broker.stop()?;
    let log = broker.output();
    let reports: Vec<&str> = log.lines().filter(|line| line.contains("damage in a segment")).collect();
    ensure!(reports.len() == 1, "{log}");
    for words in ["kept", &file.display().to_string(), "checksum", "offsets 4 to 4", "continue at offset 5"] {
        ensure!(reports[0].contains(words), "{words} is not in {}", reports[0]);
    }

    // After a restart, the damage is unknown, but the scrub starts with that segment.
    let mut broker = logs::start(dir.path(), RARELY)?;
    wait_for_metric(&mut broker, "chronik_scrub_damaged_segments", |n| n == 1)?;
    check_rest(&mut client(&broker).await?).await?;
    let verified = metric(&mut broker, "chronik_scrub_verified_bytes_total")?;
    ensure!(verified < 2 << 20, "{verified} bytes: more than the damaged segment");
    ensure!(metric(&mut broker, "chronik_scrub_full_pass_timestamp_seconds")? > 0);
    broker.stop()?;

    // As if the file was restored from a copy.
    flip(&file)?;
    let mut broker = logs::start(dir.path(), RARELY)?;
    let size = std::fs::metadata(&file)?.len() as i64;
    wait_for_metric(&mut broker, "chronik_scrub_verified_bytes_total", |bytes| bytes >= size)?;
    ensure!(metric(&mut broker, "chronik_scrub_damaged_segments")? == 0);
    let mut c = client(&broker).await?;
    ensure!(read(&mut c, "kept", 0).await?.len() as i64 == RECORDS);
    broker.stop()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: run by `cargo xtask test long`"]
async fn a_failed_read_makes_the_scrub_check_that_segment_first() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = create_segments(dir.path()).await?;
    flip(&file)?;
    // No segment is due for its regular check.
    let mut broker = logs::start(dir.path(), RARELY)?;
    let mut c = client(&broker).await?;
    ensure!(c.fetch("kept", 0, DAMAGED, 1 << 20, 0).await.is_err());
    wait_for_metric(&mut broker, "chronik_scrub_damaged_segments", |n| n == 1)?;
    check_rest(&mut c).await?;
    let verified = metric(&mut broker, "chronik_scrub_verified_bytes_total")?;
    ensure!(verified < 2 << 20, "{verified} bytes: more than the damaged segment");
    broker.stop()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scrub_starts_when_it_is_enabled() -> Result<()> {
    let dir = tempfile::tempdir()?;
    create_segments(dir.path()).await?;
    let mut broker = logs::start(dir.path(), NEVER)?;
    let mut c = client(&broker).await?;
    let change = [("chronik.scrub.interval.ms".to_string(), Some("1000".to_string()))];
    ensure!(metric(&mut broker, "chronik_scrub_full_pass_timestamp_seconds")? == 0, "the scrub is off");
    c.alter_configs(&Resource::ClusterDefault, &change).await?;
    wait_for_metric(&mut broker, "chronik_scrub_verified_bytes_total", |bytes| bytes > 3 << 20)?;
    wait_for_metric(&mut broker, "chronik_scrub_full_pass_timestamp_seconds", |at| at > 0)?;
    ensure!(metric(&mut broker, "chronik_scrub_damaged_segments")? == 0);
    broker.stop()?;
    Ok(())
}
