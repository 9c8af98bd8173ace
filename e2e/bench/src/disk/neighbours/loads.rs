//! The work that saturates the disk beside the quiet topics.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use anyhow::{Result, ensure};
use chronik_rig::process::Running;
use clap::ValueEnum;

use super::super::Model;
use super::super::brokers::{Brokers, Program, Report};
use super::Java;
use crate::Testbed;
use crate::files::evict;

const TOPIC: &str = "bulk";
/// Each is about 500 MB, which a disk like gp3 writes in four seconds.
const FILLS_TO_COPY: usize = 3;
const SEGMENT_BYTES_MIN: u64 = 4 << 20;
const DROP_CACHE_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Neighbour {
    /// No other work
    None,
    /// 12 producers with five batches of 256 KiB each, to 6 partitions with `ultra`; on the own disk, 24 with 512 KiB
    Bulk,
    /// The same with the default profile
    BulkDefault,
    /// 200 producers with five batches of 16 KiB each, to 1,000 partitions
    Wide,
    /// Two topics: one with `low` and 2 producers, and one with `ultra` and 48; their weights are 8 to 1
    Weights,
    /// A consumer of 24 partitions that are not in the page cache
    Backlog,
    /// The compaction of 800 MB
    Compaction,
    /// A link that copies a backlog; only for Chronik
    Link,
    /// As `bulk`, on three brokers with three replicas
    Cluster,
    /// One of three brokers catches up
    CatchUp,
}

impl Neighbour {
    pub fn brokers(self) -> usize {
        if matches!(self, Neighbour::Cluster | Neighbour::CatchUp) { 3 } else { 1 }
    }

    pub fn runs_on(self, program: Program<'_>) -> bool {
        self != Neighbour::Link || !program.is_kafka()
    }
}

/// A topic that producers saturate.
struct Producers {
    topic: &'static str,
    profile: Option<&'static str>,
    partitions: u32,
    count: u32,
    batch_kib: u32,
}

pub(super) struct Load<'a> {
    pub neighbour: Neighbour,
    pub model: Model,
    pub java: Java<'a>,
    pub bed: &'a Testbed<'a>,
}

/// What a neighbour has started. Dropping it ends all of that.
#[derive(Default)]
pub(super) struct Started<'a> {
    /// Each with the file of its report.
    producers: Vec<(Running, PathBuf)>,
    consumer: Option<Running>,
    /// A thread keeps the brokers' files out of the page cache while this exists.
    keeps_cold: Option<Sender<()>>,
    source: Option<Brokers<'a>>,
}

impl<'a> Load<'a> {
    fn producers(&self) -> Vec<Producers> {
        let (count, batch_kib) = if self.model == Model::Own { (24, 512) } else { (12, 256) };
        let bulk = Producers { topic: TOPIC, profile: Some("ultra"), partitions: 6, count, batch_kib };
        match self.neighbour {
            Neighbour::Bulk | Neighbour::Cluster => vec![bulk],
            Neighbour::BulkDefault => vec![Producers { profile: None, ..bulk }],
            Neighbour::Wide => {
                vec![Producers { profile: None, partitions: 1000, count: 200, batch_kib: 16, ..bulk }]
            }
            Neighbour::Weights => {
                let heavy = Producers { topic: "heavy", profile: Some("low"), count: 2, ..bulk };
                vec![heavy, Producers { count: 48, ..bulk }]
            }
            Neighbour::None
            | Neighbour::Backlog
            | Neighbour::Compaction
            | Neighbour::Link
            | Neighbour::CatchUp => Vec::new(),
        }
    }

    /// Creates the topics and their records, while the disks have no limits.
    pub fn prepare(&self, brokers: &mut Brokers<'_>) -> Result<Started<'a>> {
        for Producers { topic, profile, partitions, .. } in self.producers() {
            brokers.create_topic(topic, partitions, profile)?;
        }
        if self.producers().is_empty() {
            brokers.create_topic(TOPIC, 24, None)?;
        }

        let mut started = Started::default();
        match self.neighbour {
            Neighbour::Compaction => {
                brokers.command(&format!("topics alter {TOPIC} --config segment.bytes=8388608")).output()?;
                self.java.command(brokers, &format!("fill {TOPIC} 800")).output()?;
            }
            Neighbour::Link => {
                brokers.fill(TOPIC)?;
                let program = Program::Current(self.bed.program);
                let source = Brokers::start_in(brokers.dir.join("source"), self.bed, program, Model::Own, 1)?;
                source.create_topic("copied", 24, None)?;
                (0..FILLS_TO_COPY).try_for_each(|_| source.fill("copied"))?;
                started.source = Some(source);
            }
            Neighbour::CatchUp => {
                // Kafka exits with the status of the signal.
                brokers.servers[2].terminate()?;
                (0..FILLS_TO_COPY).try_for_each(|_| brokers.fill(TOPIC))?;
            }
            _ => brokers.fill(TOPIC)?,
        }
        Ok(started)
    }

    /// What its producers write without quiet topics, in MB/s. `None` if it has none.
    pub fn rate_alone(&self, brokers: &Brokers<'_>, warmup: f64, seconds: f64) -> Result<Option<f64>> {
        let started =
            Started { producers: self.start_producers(brokers, warmup, seconds)?, ..Started::default() };
        Ok(started.finish()?.into_iter().reduce(|one, other| one + other))
    }

    fn start_producers(
        &self,
        brokers: &Brokers<'_>,
        warmup: f64,
        seconds: f64,
    ) -> Result<Vec<(Running, PathBuf)>> {
        let start = |Producers { topic, count, batch_kib, .. }| {
            let json = brokers.dir.join(format!("{topic}.json"));
            let options = format!(
                "--producers {count} --in-flight 5 --record-bytes 1024 --records-per-batch {batch_kib} --warmup {warmup} \
                 --duration {seconds}"
            );
            Ok((brokers.bench(topic, &options).args([Path::new("--json"), &json]).start()?, json))
        };
        self.producers().into_iter().map(start).collect()
    }

    pub fn start(
        &self,
        brokers: &mut Brokers<'_>,
        mut started: Started<'a>,
        warmup: f64,
        seconds: f64,
    ) -> Result<Started<'a>> {
        started.producers = self.start_producers(brokers, warmup, seconds)?;
        if let Some(source) = &started.source {
            brokers
                .command(&format!("link create copy --topics copied --source {}", source.bootstrap()))
                .output()?;
        }

        match self.neighbour {
            Neighbour::Backlog => {
                let consumer =
                    started.consumer.insert(self.java.command(brokers, &format!("read {TOPIC}")).start()?);
                consumer.wait_for_line(&["reading"])?;
                started.keeps_cold = Some(keep_cold(brokers.data_dirs().collect()));
            }
            Neighbour::Compaction => {
                brokers.data_dirs().for_each(|dir| evict(&dir, SEGMENT_BYTES_MIN));
                brokers.command(&format!("topics alter {TOPIC} --config cleanup.policy=compact")).output()?;
            }
            Neighbour::CatchUp => brokers.start_again(2)?,
            _ => {}
        }
        Ok(started)
    }
}

impl Started<'_> {
    /// Waits for the producers, and returns their rates in MB/s.
    pub fn finish(mut self) -> Result<Vec<f64>> {
        if let Some(consumer) = &mut self.consumer {
            consumer.check_alive()?;
        }
        let rate_of = |(bench, json): &mut (Running, PathBuf)| {
            ensure!(bench.wait_exit()?.success(), "the load has failed: {}", bench.tail());
            let report: Report = serde_json::from_slice(&fs::read(json)?)?;
            Ok(report.megabytes_per_second)
        };
        self.producers.iter_mut().map(rate_of).collect()
    }
}

/// Drops the files below `dirs` from the page cache, again and again until the result is dropped.
fn keep_cold(dirs: Vec<PathBuf>) -> Sender<()> {
    let (keeps_cold, ended) = channel();
    std::thread::spawn(move || {
        loop {
            dirs.iter().for_each(|dir| evict(dir, SEGMENT_BYTES_MIN));
            if ended.recv_timeout(DROP_CACHE_EVERY) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    });
    keeps_cold
}
