//! `cargo xtask bench --latency`: three brokers under even loads, as in the OpenMessaging benchmark, and one that is saturated.
//!
//! Each server runs alone, on new directories, so that the background work of one does not show in the latency of another.

pub(super) mod plot;
pub(super) mod probe;
mod slow_disk;
mod tables;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use chronik_rig::kafka;
use chronik_rig::process::Run;
use chronik_rig::server::{Server, chronik_cluster};
use serde::{Deserialize, Serialize};

use super::host::{CpuTime, thread_times};
use super::pressure::{self, Pressure};
use super::rows::{self, CLUSTER};
use super::table::{grouped, ms};
use super::{CHRONIK, KAFKA, Testbed, write_back};
use probe::Probe;

/// Records per second, of 1 KiB each.
pub(super) const RATES: [u64; 2] = [1_000, 10_000];
const BIG_BATCHES: &str = "--partitions 6 --producers 32 --record-bytes 1024 --records-per-batch 64";
/// So many that the broker is never idle.
const SMALL_REQUESTS: &str = "--partitions 6 --producers 32 --in-flight 64";
const LEGEND: &str = "\
3 brokers, 100 partitions, acks=all, records of 1 KiB; all times in ms, from when a record was due
in brackets: divided by the figure of Kafka, which does not flush
disk p99, disk max: of a bare flush every 10 ms beside the load
";

/// A name in the tables, and the setting of the topic that makes the difference.
type Variant = (&'static str, Option<&'static str>);

const DURABLE: Variant = (CHRONIK, None);
const QUORUM: Variant = ("Chronik, quorum", Some("chronik.wal.profile=quorum"));
const REPLICATED: Variant = ("Chronik, replicated", Some("chronik.wal.profile=replicated"));
const KAFKA_VARIANTS: [Variant; 2] = [(KAFKA, None), ("Kafka, flushing", Some("flush.messages=1"))];

#[derive(Clone, Copy)]
enum Program<'a> {
    Current,
    Previous(&'a Path),
    /// Its jars.
    Kafka(&'a Path),
}

/// The programs, and the place and length of the runs.
pub(super) struct Comparison<'a> {
    pub bed: Testbed<'a>,
    pub previous: Option<&'a Path>,
    /// How often each even load runs.
    pub rounds: usize,
    /// The measured length of a run.
    pub seconds: f64,
    /// The seconds before it, which are not measured.
    pub warmup: f64,
}

/// In microseconds.
#[derive(Deserialize, Serialize)]
pub(super) struct Latency {
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    p9999_us: f64,
    curve: Vec<(f64, f64)>,
}

/// The part of the load generator's report that is used here.
#[derive(Deserialize, Serialize)]
pub(super) struct Report {
    pub rate: Option<u64>,
    pub records_per_second: f64,
    megabytes_per_second: f64,
    records_by_second: Vec<u64>,
    /// With the warm-up.
    requests_all: f64,
    pub latency: Latency,
    pub end_to_end: Option<Latency>,
}

#[derive(Serialize)]
pub(super) struct Measured {
    pub server: &'static str,
    pub report: Report,
    pub disk: probe::Flushes,
    pub pressure: Pressure,
    /// The CPU time of the first broker, by the names of its threads.
    threads: BTreeMap<String, CpuTime>,
}

/// Like Kafka's producer, one that falls behind sends what is due as one batch. Kafka works on one request of a connection at a time,
/// and could not keep up otherwise.
fn even_load(rate: u64) -> String {
    format!(
        "--rate {rate} --end-to-end --partitions 100 --replication-factor 3 --topic-config min.insync.replicas=2 --producers 12 --accumulate 500 --record-bytes 1024"
    )
}

impl<'a> Comparison<'a> {
    /// Measures, prints the tables, and writes `latency.json` and `latency.svg` into `out`.
    pub fn run(&self, out: &Path) -> Result<()> {
        let disk_rate = probe::megabytes_per_second(&self.bed.dir.join("probe"), self.seconds.min(5.0))?;
        let even = self.even()?;
        let mut saturated = Vec::new();
        // Longer runs could fill the disk.
        let short = Comparison { seconds: self.seconds.min(20.0), ..*self };
        for (program, variants) in self.subjects() {
            // A single broker has no early acknowledgements.
            for variant in variants.iter().filter(|variant| ![QUORUM, REPLICATED].contains(variant)) {
                saturated
                    .push(self.with_brokers(program, 1, |one| short.measure(*variant, one, BIG_BATCHES))?);
            }
        }
        let small =
            self.with_brokers(Program::Current, 1, |one| short.measure(DURABLE, one, SMALL_REQUESTS))?;
        let slow_disk = short.with_a_slow_disk()?;
        println!("\n{}{LEGEND}\n{}", tables::even(&even), tables::saturated(&saturated, disk_rate));
        println!("{}\n{}", tables::slow_disk(&slow_disk), tables::threads(&small, &saturated[0]));
        let json = serde_json::json!({ "even": even, "saturated": saturated, "slow_disk": slow_disk, "small": small });
        fs::write(out.join("latency.json"), serde_json::to_string_pretty(&json)?)?;
        plot::draw(&even.iter().collect::<Vec<_>>(), &out.join("latency.svg"))?;
        println!("written to {0}/latency.json and {0}/latency.svg", out.display());
        Ok(())
    }

    /// All runs with an even load, by rate and then by server.
    pub fn even(&self) -> Result<Vec<Measured>> {
        let mut even = Vec::new();
        for (program, variants) in self.subjects() {
            even.extend(
                self.with_brokers(program, CLUSTER, |brokers| self.even_loads(program, variants, brokers))?,
            );
        }
        even.sort_by_key(|measured| measured.report.rate);
        Ok(even)
    }

    /// The clusters that are started, and the variants that each of them serves.
    fn subjects(&self) -> Vec<(Program<'a>, &'static [Variant])> {
        let mut subjects: Vec<(Program<'a>, &[Variant])> = vec![
            (Program::Current, &[DURABLE]),
            (Program::Current, &[QUORUM]),
            (Program::Current, &[REPLICATED]),
        ];
        subjects
            .extend(self.previous.map(|path| (Program::Previous(path), &[("previous Chronik", None)][..])));
        subjects.extend(self.bed.jars.map(|jars| (Program::Kafka(jars), &KAFKA_VARIANTS[..])));
        subjects
    }

    fn start(&self, program: Program<'_>, dir: &Path, count: usize) -> Result<Vec<Server>> {
        match program {
            Program::Current => chronik_cluster(
                self.bed.program,
                dir,
                &[&rows::profiles(), self.bed.settings].concat(),
                count,
            ),
            Program::Previous(program) => chronik_cluster(program, dir, self.bed.settings, count),
            Program::Kafka(jars) => kafka::cluster(jars, dir, count),
        }
    }

    fn with_brokers<T>(
        &self,
        program: Program<'_>,
        count: usize,
        measure: impl FnOnce(&[Server]) -> Result<T>,
    ) -> Result<T> {
        let dir = self.bed.dir.join("brokers");
        let measured = measure(&self.start(program, &dir, count)?)?;
        fs::remove_dir_all(&dir)?;
        write_back(self.bed.dir)?;
        Ok(measured)
    }

    fn even_loads(
        &self,
        program: Program<'_>,
        variants: &[Variant],
        brokers: &[Server],
    ) -> Result<Vec<Measured>> {
        // The runs of a variant share a topic. With a new one for each, later runs would have more idle partitions.
        let load = |variant: usize, rate: u64| format!("{} --topic even-{variant}", even_load(rate));

        if let Program::Kafka(_) = program {
            // Java compiles its hot code first. Chronik is measured from its start.
            let long = Comparison { seconds: self.bed.warm_up_seconds, ..*self };
            long.measure(("Kafka, warming up", None), brokers, &load(0, RATES[1] / 2))?;
        }

        let mut runs = Vec::new();
        for (number, variant) in variants.iter().enumerate() {
            for rate in RATES.repeat(self.rounds) {
                runs.push(self.measure(*variant, brokers, &load(number, rate))?);
            }
        }
        Ok(runs)
    }

    fn measure(&self, (server, setting): Variant, brokers: &[Server], load: &str) -> Result<Measured> {
        let first = brokers.first().context("no broker")?;
        // Deleting the topic would disturb the next run.
        let run = Run::new(self.bed.program)
            .args("bench --quiet --json - --keep-topic --acks all".split(' '))
            .args(["--bootstrap", &first.bootstrap])
            .args(["--duration", &self.seconds.to_string(), "--warmup", &self.warmup.to_string()])
            .args(load.split(' ').chain(setting.into_iter().flat_map(|setting| ["--topic-config", setting])))
            .limit(std::time::Duration::from_secs_f64(self.seconds + 180.0));
        let probe = Probe::start(&self.bed.dir.join("probe"))?;
        let watched = pressure::watch(|| run.output());
        let disk = probe.finish()?;
        let (output, pressure) = watched.context(server)?;
        let report: Report = serde_json::from_slice(&output.stdout)?;
        let (rate, p99) = (grouped(report.records_per_second), ms(report.latency.p99_us));
        eprintln!("{server:<20} {rate:>9} records/s, p99 {p99} ms");
        Ok(Measured { server, report, disk, pressure, threads: thread_times(first.pid()) })
    }
}
