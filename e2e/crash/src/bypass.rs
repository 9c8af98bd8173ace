//! Faults of the segments to which large batches are written instead of to the write-ahead log.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use chronik_faultfs::state::CutMode;

use crate::batch::{Record, Writer, encode};
use crate::faults::{TestEnv, wait_until};
use crate::kafka::Connection;
use crate::process::{Broker, Spec};
use crate::rounds::{BYPASS, CACHED_BYPASS};
use crate::unreadable::oldest_segment;

const TOPIC: &str = "large";
const SMALL: usize = 100;
const LARGE: usize = 50_000;

fn record(offset: usize, bytes: usize) -> Record {
    Record { key: None, value: Some(vec![offset as u8; bytes]), headers: Vec::new() }
}

/// A broker with one partition, and the records that it has acknowledged.
struct Log {
    running: Broker,
    records: Vec<Record>,
}

impl Log {
    fn start(spec: &Spec) -> Result<Log> {
        let running = spec.start()?;
        Connection::open(&spec.address())?.create_topic(TOPIC, 1, &[("retention.ms", "-1")])?;
        Ok(Log { running, records: Vec::new() })
    }

    fn connect(&self) -> Result<Connection> {
        let mut broker = Connection::open(&self.running.spec().address())?;
        wait_until("the topic has a leader", || broker.partitions_with_leader(TOPIC).is_ok_and(|n| n == 1))?;
        Ok(broker)
    }

    fn produce(&mut self, sizes: &[usize]) -> Result<()> {
        let mut broker = self.connect()?;
        for bytes in sizes {
            let record = record(self.records.len(), *bytes);
            let batch = encode(std::slice::from_ref(&record), Writer::PLAIN, 1000);
            let sent = broker.send_produce(-1, vec![(TOPIC, 0, batch)])?;
            let produced = broker.receive_produce(sent)?;
            ensure!(
                produced.iter().all(|(_, _, answer)| answer.error == 0),
                "a Produce request was rejected"
            );
            self.records.push(record);
        }
        Ok(())
    }

    fn check(&self) -> Result<()> {
        let mut broker = self.connect()?;
        for (offset, record) in (0..).zip(&self.records) {
            let read = broker.fetch(TOPIC, 0, offset)?;
            let is_intact = read.first().is_some_and(|batch| batch.records == std::slice::from_ref(record));
            ensure!(is_intact, "offset {offset} is not what was acknowledged");
        }
        Ok(())
    }
}

pub fn failing_flush(env: &TestEnv) -> Result<String> {
    failing_flush_with(env, &CACHED_BYPASS).context("through the page cache")?;
    failing_flush_with(env, &BYPASS).context("with direct writes")
}

/// Small, large, power cut, a failed flush, power cut: what cleans up after the failure must spare what only an item vouches for.
fn failing_flush_with(env: &TestEnv, settings: &[(&str, &str)]) -> Result<String> {
    let (mounted, spec) = env.on_mount()?;
    let spec = spec.with_all(settings);
    let cut_power = |log: &mut Log| {
        mounted.state().lock().cut(CutMode::Forget, env.seed);
        log.running.kill()?;
        mounted.state().lock().faults_mut().fail_flush_of = None;
        mounted.state().lock().power_on();
        log.running = spec.start()?;
        log.check()
    };

    let mut log = Log::start(&spec)?;
    log.produce(&[SMALL, LARGE])?;
    ensure!(log.running.bypassed_bytes() > LARGE as u64, "the large batch has not bypassed the log");
    ensure!((log.running.direct_bytes() > 0) == (settings == BYPASS), "it was written in the other way");
    cut_power(&mut log).context("after the first power cut")?;

    let segment = std::fs::metadata(oldest_segment(&spec.data_dir)?)?.ino();
    mounted.state().lock().faults_mut().fail_flush_of = Some(segment);
    log.produce(&[SMALL, LARGE, LARGE])?;
    ensure!(mounted.state().lock().stats().failed_flushes > 0, "no flush has failed");
    ensure!(
        log.running.bypassed_bytes() == 0,
        "a batch was acknowledged by its segment, whose flush has failed"
    );
    let output = log.running.output();
    let line = output.lines().find(|line| line.contains("large batches go through the write-ahead log"));
    let line = line.with_context(|| format!("no line reports the failure:\n{output}"))?.to_owned();

    cut_power(&mut log).context("after the second power cut")?;
    Ok(line)
}

/// `wal verify` and the next start both notice a changed byte of an acknowledged run.
pub fn damaged_run(env: &TestEnv) -> Result<String> {
    let spec = env.on_disk()?.with_all(&BYPASS);
    let verify = || Command::new(&env.binary).args(["wal", "verify"]).arg(spec.data_dir.join("wal")).output();
    let mut log = Log::start(&spec)?;
    log.produce(&[SMALL, LARGE, SMALL])?;
    log.running.kill()?;
    ensure!(verify()?.status.success(), "an intact log is called damaged");
    let segments =
        Command::new(&env.binary).args(["segment", "verify"]).arg(spec.data_dir.join("topics")).output()?;
    ensure!(segments.status.success(), "the zeros after a direct write are called damage");

    let segment = std::fs::OpenOptions::new().write(true).open(oldest_segment(&spec.data_dir)?)?;
    segment.write_all_at(b"x", LARGE as u64 / 2)?;
    let verified = verify()?;
    let said = String::from_utf8_lossy(&verified.stdout);
    ensure!(!verified.status.success() && said.contains("offsets 1 to 1"), "`wal verify` says: {said}");

    let output = spec.start()?.output();
    let line = output
        .lines()
        .find(|line| line.contains("the partition is fenced") && line.contains("offsets 1 to 1"));
    Ok(line.with_context(|| format!("the partition is not fenced:\n{output}"))?.to_owned())
}
