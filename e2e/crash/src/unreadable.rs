//! A segment with an unreadable block: the scrub finds it, the broker keeps running, and serves everything around it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::batch::{Record, Writer, encode};
use crate::faults::{TestEnv, wait_until};
use crate::kafka::Connection;
use crate::rounds::FREQUENT_CLEANUP;

const TOPIC: &str = "scrubbed";
const BATCHES: i64 = 40;
const RECORD_BYTES: usize = 100_000;
/// The offset of the record that cannot be read. Each batch holds one record, and is a little larger than that.
const UNREADABLE: i64 = 4;

/// Makes one block of the oldest segment unreadable, and readable again later.
pub fn a_block_of_a_segment(env: &TestEnv) -> Result<String> {
    let (mounted, mut spec) = env.on_mount()?;
    for (name, value) in FREQUENT_CLEANUP {
        spec = spec.with(name, value);
    }
    let mut running = spec.clone().with("chronik.scrub.interval.ms", "-1").start()?;
    let mut broker = Connection::open(&spec.address())?;
    broker.create_topic(TOPIC, 1, &[("segment.bytes", "1048576"), ("retention.ms", "-1")])?;
    wait_until("the topic has a leader", || broker.partitions_with_leader(TOPIC).is_ok_and(|n| n == 1))?;
    for n in 0..BATCHES {
        let value = Some(vec![n as u8; RECORD_BYTES]);
        let record = Record { key: None, value, headers: Vec::new() };
        let sent = broker.send_produce(-1, vec![(TOPIC, 0, encode(&[record], Writer::PLAIN, 1000 + n))])?;
        let produced = broker.receive_produce(sent)?;
        ensure!(produced.iter().all(|(_, _, p)| p.error == 0), "a Produce request was rejected");
    }
    // The restart empties the caches: what was just written is served from memory.
    running.terminate()?;
    let files = segments(&spec.data_dir)?;
    ensure!(files.len() > 2, "too few segments: {files:?}");
    let oldest = oldest_segment(&spec.data_dir)?;
    let bad = (std::fs::metadata(&oldest)?.ino(), RECORD_BYTES as u64 * UNREADABLE as u64 + 50_000);
    mounted.state().lock().faults_mut().unreadable = Some(bad);

    let mut running = spec.with("chronik.scrub.interval.ms", "1000").start()?;
    let damaged = |running: &crate::process::Broker| running.metric("chronik_scrub_damaged_segments").ok();
    wait_until("the scrub reports the damage", || damaged(&running) == Some(1))?;
    ensure!(mounted.state().lock().stats().failed_reads > 0, "no read has failed");
    let mut broker = Connection::open(&running.spec().address())?;
    let refused = broker.fetch(TOPIC, 0, UNREADABLE).map(|_| ()).unwrap_err().to_string();
    ensure!(refused.contains("error 56"), "not KAFKA_STORAGE_ERROR: {refused}");
    let mut read = |from: i64, to: i64| -> Result<()> {
        let mut next = from;
        while next < to {
            let batches = broker.fetch(TOPIC, 0, next)?;
            let last = batches
                .last()
                .with_context(|| format!("no records at {next}, though the log ends at {to}"))?;
            next = last.base_offset + 1;
        }
        Ok(())
    };
    read(0, UNREADABLE).context("before the damage")?;
    read(UNREADABLE + 1, BATCHES).context("after the damage")?;
    running.check_alive()?;
    let output = running.output();
    let line = output.lines().find(|line| line.contains("damage in a segment"));
    let line = line.with_context(|| format!("no line reports the damage:\n{output}"))?.to_owned();
    ensure!(line.contains("offsets 4 to 4") && line.contains("Input/output error"), "{line}");

    mounted.state().lock().faults_mut().unreadable = None;
    wait_until("the damage is no longer reported", || damaged(&running) == Some(0))?;
    read(0, BATCHES).context("when it can be read again")?;
    Ok("found without a read request, 1 batch of 40 unreadable, readable again later".to_owned())
}

/// The first file of the only topic.
pub(crate) fn oldest_segment(data_dir: &Path) -> Result<PathBuf> {
    segments(data_dir)?.into_iter().next().context("no segment")
}

/// All segment files, in the order of their paths.
fn segments(data_dir: &Path) -> Result<Vec<PathBuf>> {
    let mut dirs = vec![data_dir.join("topics")];
    let mut files = Vec::new();
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            match path.is_dir() {
                true => dirs.push(path),
                false => files.extend(path.extension().is_some_and(|e| e == "log").then_some(path.clone())),
            }
        }
    }
    files.sort();
    Ok(files)
}
