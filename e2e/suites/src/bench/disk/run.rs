//! One case with one program: new disks and brokers, a warm-up without limits, and the measurement.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_faultfs::limited::{LimitedDisk, Usage};
use chronik_rig::kafka;
use chronik_rig::process::{self, until};
use chronik_rig::server::{Server, chronik_cluster};
use serde::Deserialize;

use super::{Case, Model};
use crate::bench::{CHRONIK, KAFKA, Testbed, write_back};

const TOPIC: &str = "limited";
/// A real machine gives Kafka more, and so better latencies. With more, its rate would take minutes to settle.
const KAFKA_DIRTY_BYTES: u64 = 128 << 20;
/// About 500 MB, which create the WAL's files and every partition's first segment, and warm the JVM.
const FILL: &str = "--producers 1 --in-flight 64 --record-bytes 1024 --records-per-batch 64 --rate 70000 --warmup 0 --duration 7";
const REST: Duration = Duration::from_secs(3);
const BEFORE_CRASH: &str = "--producers 64 --in-flight 64 --rate 10000 --warmup 0 --duration 10";
/// The longest that a load may take beyond its duration, for its last requests and for reading back.
const FINISH_LIMIT: Duration = Duration::from_secs(300);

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
            Program::Previous(_) => "previous",
            Program::Kafka(_) => KAFKA,
        }
    }
}

/// What the average disk has done in a second.
#[derive(Default)]
pub struct DiskRates {
    pub written_bytes: f64,
    pub read_bytes: f64,
    pub operations: f64,
}

pub struct Measured {
    pub bytes_per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    records_by_second: Vec<u64>,
    /// Failed requests. A run that fails as a whole, for example its verification, counts as one more.
    pub errors: u64,
    pub disk: DiskRates,
    /// Both are known only for a cluster of Chronik. A removal may concern several partitions.
    pub isr_removals: Option<usize>,
    pub elections: Option<usize>,
}

impl Measured {
    /// The most whole seconds in a row without an acknowledgement.
    pub fn silence_seconds(&self) -> usize {
        self.records_by_second.split(|records| *records > 0).map(<[u64]>::len).max().unwrap_or(0)
    }

    /// The records of the worst second, as a part of the mean.
    pub fn worst_second(&self) -> Option<f64> {
        let mean = self.records_by_second.iter().sum::<u64>() as f64 / self.records_by_second.len() as f64;
        self.records_by_second.iter().min().map(|records| *records as f64 / mean)
    }
}

/// The part of the output of `chronik bench` that is used here.
#[derive(Deserialize)]
struct Report {
    megabytes_per_second: f64,
    latency: Latency,
    records_by_second: Vec<u64>,
    errors: BTreeMap<String, u64>,
}

#[derive(Deserialize)]
struct Latency {
    p50_us: f64,
    p99_us: f64,
}

pub struct Run<'a> {
    pub(super) bed: &'a Testbed<'a>,
    pub program: Program<'a>,
    pub model: Model,
    pub case: Case,
    pub seconds: f64,
}

impl Run<'_> {
    fn dir(&self) -> PathBuf {
        self.bed.dir.join(self.program.name())
    }

    pub fn measure(&self) -> Result<Measured> {
        let disks = self.mount_disks()?;
        let mut brokers = self.start_brokers()?;
        self.prepare_topic(&brokers[0])?;
        // Its length is fixed, because no condition tells that Kafka or an older Chronik has finished its background work.
        std::thread::sleep(REST);
        if disks.is_empty() {
            write_back(&self.dir())?;
        }
        disks.iter().try_for_each(LimitedDisk::sync)?;

        let crashes = self.case == Case::Crash && !matches!(self.program, Program::Kafka(_));
        if crashes {
            // After a clean stop, the WAL has only the single records.
            brokers[0].stop()?;
            restart(&mut brokers[0])?;
            self.bench(&brokers[0], BEFORE_CRASH).output()?;
            brokers[0].kill()?;
        }
        disks.iter().for_each(|disk| disk.set_limits(self.model.limits()));
        if crashes {
            restart(&mut brokers[0])?;
        }

        let measured = self.run_load(&mut brokers, &disks).with_context(|| self.program.name())?;
        drop((brokers, disks));
        fs::remove_dir_all(self.dir())?;
        Ok(measured)
    }

    /// One for each broker's data directory; none for the machine's own disk.
    fn mount_disks(&self) -> Result<Vec<LimitedDisk>> {
        let is_kafka = matches!(self.program, Program::Kafka(_));
        let mount = |id: usize| {
            let name = if is_kafka { format!("node-{id}/data") } else { format!("broker-{id}/data") };
            let path = self.dir().join(name);
            let disk = LimitedDisk::new(&path).context("cannot mount a limited disk")?;
            // Kafka takes every directory for a partition.
            fs::remove_dir(path.join("lost+found"))?;
            if is_kafka {
                disk.limit_dirty_bytes(KAFKA_DIRTY_BYTES)?;
            }
            Ok(disk)
        };
        (1..=self.case.brokers()).filter(|_| self.model.limits().is_some()).map(mount).collect()
    }

    fn start_brokers(&self) -> Result<Vec<Server>> {
        match self.program {
            Program::Current(program) | Program::Previous(program) => {
                chronik_cluster(program, &self.dir(), self.bed.settings, self.case.brokers())
            }
            Program::Kafka(jars) => kafka::cluster(jars, &self.dir(), self.case.brokers()),
        }
    }

    fn bench(&self, broker: &Server, options: &str) -> process::Run {
        process::Run::new(self.bed.program)
            .args(["bench", "--acks", "all", "--topic", TOPIC, "--bootstrap", &broker.bootstrap])
            .args(options.split_whitespace())
    }

    fn prepare_topic(&self, broker: &Server) -> Result<()> {
        let replicas = self.case.brokers();
        let options = format!(
            "{FILL} --partitions {} --replication-factor {replicas} --topic-config min.insync.replicas={}",
            self.case.partitions(),
            replicas.min(2)
        );
        // Kafka fails requests while it still creates the partitions.
        until("the topic takes records", FINISH_LIMIT, || {
            Ok(self.bench(broker, &options).may_fail().output()?.success)
        })
    }

    fn run_load(&self, brokers: &mut [Server], disks: &[LimitedDisk]) -> Result<Measured> {
        let json = self.dir().join("report.json");
        let warmup = self.case.warmup_seconds();
        let load = self.case.load(self.model.limits().map_or(0.0, |limits| limits.bytes_per_second));
        let options = format!("{load} --warmup {warmup} --duration {}", self.seconds);
        read_logs(brokers)?;
        let mut bench = self
            .bench(&brokers[0], &options)
            .args([Path::new("--json"), &json])
            .limit(FINISH_LIMIT)
            .start()?;

        // Its first line of progress comes after a second of load.
        bench.wait_for_line(&[""])?;
        std::thread::sleep(Duration::from_secs_f64(warmup - 1.0));
        let disk = rates_during(disks, Duration::from_secs_f64(self.seconds));
        // The last requests and the verification are not measured.
        disks.iter().for_each(|disk| disk.set_limits(None));
        let has_succeeded = bench.wait_exit()?.success();

        let report: Report = serde_json::from_slice(&fs::read(&json).with_context(|| bench.tail())?)?;
        if !has_succeeded || !report.errors.is_empty() {
            eprintln!(
                "{}: {:?} {}",
                self.program.name(),
                report.errors,
                bench.output().lines().last().unwrap_or_default()
            );
        }
        let log = read_logs(brokers)?;
        let has_roles = self.case.brokers() > 1 && !matches!(self.program, Program::Kafka(_));
        let count = |text: &str| has_roles.then(|| log.iter().filter(|line| line.contains(text)).count());
        Ok(Measured {
            bytes_per_second: report.megabytes_per_second * 1e6,
            p50_us: report.latency.p50_us,
            p99_us: report.latency.p99_us,
            records_by_second: report.records_by_second,
            errors: report.errors.values().sum::<u64>() + u64::from(!has_succeeded),
            disk,
            isr_removals: count("from the ISR of"),
            elections: count("starting an election"),
        })
    }
}

fn restart(broker: &mut Server) -> Result<()> {
    broker.start_again()?;
    broker.wait_ready()
}

/// The lines that the brokers have logged since the last call.
fn read_logs(brokers: &mut [Server]) -> Result<Vec<String>> {
    let lines: Vec<Vec<String>> =
        brokers.iter_mut().map(|broker| broker.new_lines()).collect::<Result<_>>()?;
    Ok(lines.concat())
}

/// Sleeps for `time`, and returns what the disks have done meanwhile.
fn rates_during(disks: &[LimitedDisk], time: Duration) -> DiskRates {
    let usage = || disks.iter().map(LimitedDisk::usage).collect::<Vec<_>>();
    let (before, began) = (usage(), Instant::now());
    std::thread::sleep(time);
    let (after, seconds) = (usage(), began.elapsed().as_secs_f64());

    let rate = |count: fn(&Usage) -> u64| {
        let grown = after.iter().map(count).sum::<u64>() - before.iter().map(count).sum::<u64>();
        grown as f64 / seconds / disks.len() as f64
    };
    DiskRates {
        written_bytes: rate(|usage| usage.written_bytes),
        read_bytes: rate(|usage| usage.read_bytes),
        operations: rate(|usage| usage.operations),
    }
}
