//! New brokers of one program, each on a modelled disk of its own, and the loads that `chronik bench` gives them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use chronik_faultfs::limited::{FileSystem, LimitedDisk, Usage};
use chronik_faultfs::mount;
use chronik_rig::kafka;
use chronik_rig::process::{self, until};
use chronik_rig::server::{Server, chronik_cluster};
use serde::Deserialize;

use super::Model;
use crate::files::dir_of;
use crate::{CHRONIK, KAFKA, PREVIOUS, Testbed, host, write_back};

/// A real machine gives Kafka more, and so better latencies. With more, its rate would take minutes to settle.
const KAFKA_DIRTY_BYTES: u64 = 128 << 20;
/// About 500 MB, which create the WAL's files and every partition's first segment, and warm the JVM.
const FILL: &str = "--producers 1 --in-flight 64 --record-bytes 1024 --records-per-batch 64 --rate 70000 --warmup 0 --duration 7";
const REST: Duration = Duration::from_secs(3);
/// The longest that a load may take beyond its duration, for its last requests and for reading back.
pub const FINISH_LIMIT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy)]
pub enum Program<'a> {
    Current(&'a Path),
    Previous(&'a Path),
    /// With its jars.
    Kafka(&'a Path),
}

impl Program<'_> {
    pub fn name(self) -> &'static str {
        match self {
            Program::Current(_) => CHRONIK,
            Program::Previous(_) => PREVIOUS,
            Program::Kafka(_) => KAFKA,
        }
    }

    pub fn is_kafka(self) -> bool {
        matches!(self, Program::Kafka(_))
    }
}

/// What the average disk, and its broker, have done in a second.
#[derive(Default)]
pub struct DiskRates {
    pub written_bytes: f64,
    pub read_bytes: f64,
    pub operations: f64,
    pub processor_seconds: f64,
}

/// The part of the output of `chronik bench` that is used here.
#[derive(Deserialize)]
pub struct Report {
    pub megabytes_per_second: f64,
    pub latency: Latency,
    pub records_by_second: Vec<u64>,
    pub errors: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, Deserialize)]
pub struct Latency {
    pub p50_us: f64,
    pub p99_us: f64,
}

/// Their disks have no limits until [`Brokers::limit_disks`].
pub struct Brokers<'a> {
    /// Dropped before their disks.
    pub servers: Vec<Server>,
    /// None for the machine's own disk.
    disks: Vec<LimitedDisk>,
    pub dir: PathBuf,
    pub program: Program<'a>,
    pub model: Model,
    /// The program for loads and commands.
    tool: &'a Path,
}

impl<'a> Brokers<'a> {
    pub fn start(bed: &Testbed<'a>, program: Program<'a>, model: Model, count: usize) -> Result<Brokers<'a>> {
        Brokers::start_in(dir_of(bed.dir, program.name()), bed, program, model, count)
    }

    pub fn start_in(
        dir: PathBuf,
        bed: &Testbed<'a>,
        program: Program<'a>,
        model: Model,
        count: usize,
    ) -> Result<Brokers<'a>> {
        let modelled = (1..=count).filter(|_| model.limits().is_some());
        let disks =
            modelled.map(|id| mount_disk(program, model.file_system(), &dir, id)).collect::<Result<_>>()?;
        let servers = match program {
            Program::Current(program) | Program::Previous(program) => {
                chronik_cluster(program, &dir, bed.settings, count)?
            }
            Program::Kafka(jars) => kafka::cluster(jars, &dir, count)?,
        };
        Ok(Brokers { servers, disks, dir, program, tool: bed.program, model })
    }

    /// Ends the brokers, and removes their files.
    pub fn remove(self) -> Result<()> {
        let dir = self.dir.clone();
        drop(self);
        Ok(fs::remove_dir_all(dir)?)
    }

    pub fn data_dirs(&self) -> impl Iterator<Item = PathBuf> {
        (1..=self.servers.len()).map(|id| data_dir(self.program, &self.dir, id))
    }

    pub fn bootstrap(&self) -> &str {
        &self.servers[0].bootstrap
    }

    /// A command of `chronik`, given as words.
    pub fn command(&self, words: &str) -> process::Run {
        process::Run::new(self.tool).args(words.split_whitespace()).args(["--bootstrap", self.bootstrap()])
    }

    pub fn bench(&self, topic: &str, options: &str) -> process::Run {
        self.command(&format!("bench --acks all --topic {topic} {options}")).limit(FINISH_LIMIT)
    }

    /// Creates a topic with a replica on each broker. Kafka has no `profile`.
    pub fn create_topic(&self, topic: &str, partitions: u32, profile: Option<&str>) -> Result<()> {
        let replicas = self.servers.len();
        let create = format!(
            "topics create {topic} --partitions {partitions} --replication-factor {replicas} --config min.insync.replicas={}",
            replicas.min(2)
        );
        let profile = profile.filter(|_| !self.program.is_kafka());
        let config = profile.map(|name| format!("--config=chronik.wal.profile={name}"));
        self.command(&create).args(config).output().map(drop)
    }

    /// Writes about 500 MB.
    pub fn fill(&self, topic: &str) -> Result<()> {
        // Kafka fails requests while it still creates the partitions.
        until("the topic takes records", FINISH_LIMIT, || {
            Ok(self.bench(topic, FILL).may_fail().output()?.success)
        })
    }

    /// Waits until all that was written is on the disks.
    pub fn rest(&self) -> Result<()> {
        // Its length is fixed, because no condition tells that Kafka or an older Chronik has finished its background work.
        std::thread::sleep(REST);
        if self.disks.is_empty() {
            write_back(&self.dir)?;
        }
        Ok(self.disks.iter().try_for_each(LimitedDisk::sync)?)
    }

    pub fn limit_disks(&self, are_limited: bool) {
        self.disks.iter().for_each(|disk| disk.set_limits(self.model.limits().filter(|_| are_limited)));
    }

    pub fn start_again(&mut self, index: usize) -> Result<()> {
        self.servers[index].start_again()?;
        self.servers[index].wait_ready()
    }

    /// The lines that the brokers have logged since the last call.
    pub fn read_logs(&mut self) -> Result<Vec<String>> {
        let lines: Vec<Vec<String>> =
            self.servers.iter_mut().map(|broker| broker.new_lines()).collect::<Result<_>>()?;
        Ok(lines.concat())
    }

    /// Sleeps for `time`, and returns what the disks have done meanwhile.
    pub fn rates_during(&self, time: Duration) -> DiskRates {
        let usage = || self.disks.iter().map(LimitedDisk::usage).collect::<Vec<_>>();
        let processor_s = || self.servers.iter().map(|server| host::processor_s(server.pid())).sum::<f64>();
        let (before, processor_before_s, began) = (usage(), processor_s(), Instant::now());
        std::thread::sleep(time);
        let (after, seconds) = (usage(), began.elapsed().as_secs_f64());

        let rate = |count: fn(&Usage) -> u64| {
            let grown = after.iter().map(count).sum::<u64>() - before.iter().map(count).sum::<u64>();
            grown as f64 / seconds / self.disks.len() as f64
        };
        DiskRates {
            written_bytes: rate(|usage| usage.written_bytes),
            read_bytes: rate(|usage| usage.read_bytes),
            operations: rate(|usage| usage.operations),
            processor_seconds: (processor_s() - processor_before_s) / seconds / self.servers.len() as f64,
        }
    }
}

/// Mounts a disk as the data directory of a broker.
fn mount_disk(program: Program<'_>, file_system: FileSystem, dir: &Path, id: usize) -> Result<LimitedDisk> {
    if let Some(why) = mount::unavailable() {
        bail!("limited disks cannot be modelled: {why}");
    }
    let path = data_dir(program, dir, id);
    let disk = LimitedDisk::new(&path, file_system).context("cannot mount a limited disk")?;
    if file_system == FileSystem::Ext4 {
        // Kafka takes every directory for a partition.
        fs::remove_dir(path.join("lost+found"))?;
    }
    if program.is_kafka() {
        disk.limit_dirty_bytes(KAFKA_DIRTY_BYTES)?;
    }
    Ok(disk)
}

fn data_dir(program: Program<'_>, dir: &Path, id: usize) -> PathBuf {
    dir.join(if program.is_kafka() { format!("node-{id}/data") } else { format!("broker-{id}/data") })
}
