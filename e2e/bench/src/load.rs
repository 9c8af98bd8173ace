//! Runs the load of a row: Chronik's load generator, or Kafka's test tools.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use chronik_rig::process::Run;
use chronik_rig::server::Server;
use serde::Deserialize;

use super::host::Disk;
use super::perf_tools::PerfTools;
use super::rows::{Load, Row, Sample, Target};
use super::security::{Access, Listeners};
use super::used::Used;
use super::warm_up::KAFKA_SECONDS;

/// The topic that Kafka's consumer reads.
const READ_TOPIC: &str = "bench-read";
/// Size of the values that Kafka's tools write.
const VALUE_BYTES: u64 = 1024;
/// The length of a run of the warm-up.
const WARM_UP_RUN_SECONDS: f64 = 5.0;
/// A warm server's rate rises by less than this from run to run.
const RISING: f64 = 1.05;

/// The part of the load generator's report that is used here.
#[derive(Debug, Clone, Deserialize)]
struct Report {
    records: u64,
    seconds: f64,
    records_per_second: f64,
    generator_us_per_request: f64,
    latency: Latency,
    errors: std::collections::BTreeMap<String, u64>,
    floor: Option<Groups>,
    /// Of the whole run, with the warm-up.
    requests_all: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
struct Latency {
    p50_us: f64,
    p99_us: f64,
}

#[derive(Debug, Clone, Deserialize)]
struct Groups {
    groups: u64,
    /// Older programs do not report it.
    cpu_us: Option<f64>,
}

/// The size of a run.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// Seconds that are not measured.
    pub warmup: f64,
    /// Seconds that are measured.
    pub duration: f64,
    /// Data for each run of Kafka's tools, in MiB.
    pub mib: u64,
}

/// The servers and the environment of the benchmark.
pub struct Setup<'a> {
    /// The `chronik` program, which is also the load generator.
    pub program: &'a Path,
    /// Kafka's jars, if they are needed.
    pub jars: Option<&'a Path>,
    /// Directory in which the floor benchmark writes.
    pub dir: &'a Path,
    /// The disk of this directory.
    pub disk: &'a Disk,
    /// Chronik's brokers, if a row needs them.
    pub chronik: Vec<Server>,
    /// Those of the other version of Chronik, if a row needs them.
    pub previous: Vec<Server>,
    /// Kafka's, if a row needs them.
    pub kafka: Vec<Server>,
    /// The listeners with TLS of these servers.
    pub listeners: Vec<Listeners>,
}

impl<'a> Setup<'a> {
    /// Without any server.
    pub fn new(program: &'a Path, jars: Option<&'a Path>, dir: &'a Path, disk: &'a Disk) -> Self {
        Setup {
            program,
            jars,
            dir,
            disk,
            chronik: vec![],
            previous: vec![],
            kafka: vec![],
            listeners: vec![],
        }
    }

    fn servers(&self, target: Target) -> &[Server] {
        match target {
            Target::Chronik(_) => &self.chronik,
            Target::Previous(_) => &self.previous,
            Target::Kafka(_) => &self.kafka,
            Target::Floor => &[],
        }
    }

    /// How the load of a row connects.
    fn access(&self, row: &Row) -> Result<Access> {
        let address = self.servers(row.target).first().context("no server")?.bootstrap.clone();
        if !row.secured {
            return Ok(Access { address, options: Vec::new() });
        }
        let listeners =
            self.listeners.iter().find(|of| of.plaintext == address).context("no listener with TLS")?;
        Ok(if row.load == Load::Connections { &listeners.scram } else { &listeners.tls }.clone())
    }

    /// Prepares a row. A server that is not `warm` gets load: Chronik until its rate stops rising, and Kafka for its whole
    /// warm-up, since its rate may stand still while Java compiles. Chronik's records are read back once; returns whether that was done.
    ///
    /// # Errors
    /// When a run fails or a record is missing.
    pub fn warm_up(&self, row: &Row, size: Size, warm: bool) -> Result<bool> {
        let producers = match row.load {
            Load::Loop(producers) | Load::LargeLoop(producers) => producers,
            Load::Batches => return self.batches(row, size).map(|_| false),
            Load::Connections => {
                // No other load makes Java compile the code for handshakes.
                let times = if matches!(row.target, Target::Kafka(_)) { 4.0 } else { 0.25 };
                return self
                    .connections(row, Size { duration: size.duration * times, ..size })
                    .map(|_| false);
            }
            Load::Read => {
                self.fill(row, READ_TOPIC, size)?;
                return self.read(row, size).map(|_| false);
            }
        };
        let size = Size { warmup: 0.0, duration: WARM_UP_RUN_SECONDS, ..size };
        let runs_max = if warm { 1 } else { (KAFKA_SECONDS / WARM_UP_RUN_SECONDS) as usize };
        let (mut best, mut steady) = (0.0, 0);
        for _ in 0..runs_max {
            let rate = self.closed_loop(row, producers, size, false)?.records_per_second;
            steady = if rate > best * RISING { 0 } else { steady + 1 };
            best = rate.max(best);
            if steady >= 2 && !matches!(row.target, Target::Kafka(_)) {
                break;
            }
        }
        let verify = matches!(row.target, Target::Chronik(_) | Target::Previous(_));
        if verify {
            self.closed_loop(row, producers, Size { duration: size.duration.min(2.0), ..size }, true)?;
        }
        Ok(verify)
    }

    /// Runs a row once.
    ///
    /// # Errors
    /// When the load generator fails; contains its error output.
    pub fn measure(&self, row: &Row, size: Size) -> Result<Sample> {
        match row.load {
            Load::Loop(producers) | Load::LargeLoop(producers) => {
                self.closed_loop(row, producers, size, false)
            }
            Load::Batches => self.batches(row, size),
            Load::Read => self.read(row, size),
            Load::Connections => self.connections(row, size),
        }
    }

    /// With `verify`, everything is read back, and a missing record is an error.
    fn closed_loop(&self, row: &Row, producers: u32, size: Size, verify: bool) -> Result<Sample> {
        let json = self.dir.join("run.json");
        let mut command = Command::new(self.program);
        command.arg("bench");
        let servers = self.servers(row.target);
        if !servers.is_empty() {
            let Access { address, options } = self.access(row)?;
            command
                .args(["--bootstrap", &address, "--partitions", &row.partitions.to_string()])
                .args(options);
        }
        if row.brokers > 1 {
            command.args(["--replication-factor", &row.brokers.to_string(), "--acks", "all"]);
            command.args(["--topic-config", "min.insync.replicas=2"]);
        }
        match row.target {
            Target::Chronik(profile) | Target::Previous(profile) => {
                command.args(["--wal-profile", profile]);
            }
            Target::Kafka(flush) => {
                command.args(flush.then_some("--topic-config=flush.messages=1"));
            }
            Target::Floor => {
                command.arg("floor").arg("--dir").arg(self.dir);
            }
        }
        if let Load::LargeLoop(_) = row.load {
            command.args(["--record-bytes", "1024", "--records-per-batch", "64"]);
        }
        command.args(verify.then_some("--verify"));
        command.args(["--quiet", "--producers", &producers.to_string()]);
        command.args(["--warmup", &size.warmup.to_string(), "--duration", &size.duration.to_string()]);
        command.arg("--json").arg(&json);
        let before = Used::until_now(servers, self.disk);
        let output = command.output().context("cannot start the load generator")?;
        let mut used = Used::until_now(servers, self.disk).since(&before);
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {}", row.title, stderr.trim());
        let report: Report = serde_json::from_slice(&std::fs::read(&json)?)?;
        ensure!(report.records > 0, "{}: no records acknowledged in {} s", row.title, report.seconds);
        if let Some(floor) = report.floor {
            used.groups = Some(floor.groups as f64);
            used.processor_us = floor.cpu_us;
        }
        Ok(Sample {
            records_per_second: report.records_per_second,
            p50_us: Some(report.latency.p50_us),
            p99_us: Some(report.latency.p99_us),
            used,
            used_for: report.requests_all.map(|requests| requests as f64),
            generator_us_per_request: Some(report.generator_us_per_request),
            errors: report.errors.values().sum(),
        })
    }

    fn connections(&self, row: &Row, size: Size) -> Result<Sample> {
        let (run, servers) = (self.access(row)?.connections(self.program), self.servers(row.target));
        let before = Used::until_now(servers, self.disk);
        let output = run.args(["--json", "--duration", &size.duration.to_string()]).output()?;
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        Ok(Sample {
            records_per_second: report["connections_per_second"].as_f64().context("no rate")?,
            p50_us: report["p50_us"].as_f64(),
            p99_us: report["p99_us"].as_f64(),
            used: Used::until_now(servers, self.disk).since(&before),
            used_for: report["connections"].as_f64(),
            generator_us_per_request: report["generator_us_per_connection"].as_f64(),
            errors: 0,
        })
    }

    /// Kafka's producer writes to a new topic.
    fn batches(&self, row: &Row, size: Size) -> Result<Sample> {
        const TOPIC: &str = "bench-batches";
        let sample = self.fill(row, TOPIC, size);
        self.topics(row, &["delete", TOPIC])?;
        sample
    }

    fn fill(&self, row: &Row, topic: &str, size: Size) -> Result<Sample> {
        let (partitions, replicas) = (row.partitions.to_string(), row.brokers.to_string());
        let create = ["create", topic, "--partitions", &partitions, "--replication-factor", &replicas];
        let in_sync = format!("min.insync.replicas={}", row.brokers.min(2));
        self.topics(row, &[&create[..], &["--config", &in_sync]].concat())?;
        self.with_tools(row, size, |tools, access, records| {
            let produced =
                tools.produce_with(&access.address, &access.options, topic, records, VALUE_BYTES)?;
            Ok((produced.records_per_second, Some((produced.p50_ms, produced.p99_ms))))
        })
    }

    /// Kafka's consumer reads what the warm-up has written.
    fn read(&self, row: &Row, size: Size) -> Result<Sample> {
        self.with_tools(row, size, |tools, access, records| {
            Ok((tools.consume(&access.address, READ_TOPIC, records)?, None))
        })
    }

    /// `run` returns records per second, and the median and the 99th percentile of the latency in milliseconds.
    fn with_tools(
        &self,
        row: &Row,
        size: Size,
        run: impl FnOnce(&PerfTools<'_>, &Access, u64) -> Result<(f64, Option<(f64, f64)>)>,
    ) -> Result<Sample> {
        let servers = self.servers(row.target);
        let access = self.access(row)?;
        let tools = PerfTools { jars: self.jars.context("no jars of Kafka")? };
        let records = (size.mib << 20) / VALUE_BYTES;
        let before = Used::until_now(servers, self.disk);
        let (records_per_second, latency) = run(&tools, &access, records).context(row.title)?;
        Ok(Sample {
            records_per_second,
            p50_us: latency.map(|(p50_ms, _)| p50_ms * 1e3),
            p99_us: latency.map(|(_, p99_ms)| p99_ms * 1e3),
            used: Used::until_now(servers, self.disk).since(&before),
            used_for: Some(records as f64),
            generator_us_per_request: None,
            errors: 0,
        })
    }

    fn topics(&self, row: &Row, args: &[&str]) -> Result<()> {
        let bootstrap = &self.servers(row.target).first().context("no server")?.bootstrap;
        Run::new(self.program).args(["topics", "--bootstrap", bootstrap]).args(args).output()?;
        Ok(())
    }
}
