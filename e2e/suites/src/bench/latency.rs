//! `cargo xtask bench --latency`: three brokers under even loads, as in the OpenMessaging benchmark, and one that is saturated.
//!
//! Each server runs alone, on new directories, so that the background work of one does not show in the latency of another.

mod plot;
mod probe;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use chronik_rig::kafka;
use chronik_rig::process::Run;
use chronik_rig::server::{Server, chronik_cluster};
use serde::{Deserialize, Serialize};

use super::rows::CLUSTER;
use super::verdict::{cell, columns, grouped, ms};
use probe::Probe;

/// Records per second, of 1 KiB each.
const RATES: [u64; 2] = [1_000, 10_000];
const KAFKA: &str = "Kafka";
const LEGEND: &str = "\
3 brokers, 100 partitions, acks=all, one record of 1 KiB per request; all times in ms, from when a record was due
in brackets: divided by the figure of Kafka, which does not flush
disk p99, disk max: of a bare flush every 10 ms beside the load
";

/// What is compared.
#[derive(Clone, Copy)]
enum Subject<'a> {
    Chronik { name: &'static str, program: &'a Path },
    Kafka { jars: &'a Path, flushes: bool },
}

/// The programs, and the place and length of the runs.
pub(super) struct Comparison<'a> {
    pub program: &'a Path,
    pub previous: Option<&'a Path>,
    pub jars: Option<&'a Path>,
    pub settings: &'a [String],
    pub dir: &'a Path,
    pub seconds: f64,
}

/// In microseconds.
#[derive(Deserialize, Serialize)]
struct Latency {
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    p9999_us: f64,
    curve: Vec<(f64, f64)>,
}

/// The part of the load generator's report that is used here.
#[derive(Deserialize, Serialize)]
struct Report {
    rate: Option<u64>,
    records_per_second: f64,
    megabytes_per_second: f64,
    records_by_second: Vec<u64>,
    latency: Latency,
    end_to_end: Option<Latency>,
}

#[derive(Serialize)]
struct Measured {
    server: &'static str,
    report: Report,
    disk: probe::Flushes,
}

impl Subject<'_> {
    fn name(self) -> &'static str {
        match self {
            Subject::Chronik { name, .. } => name,
            Subject::Kafka { flushes: false, .. } => KAFKA,
            Subject::Kafka { flushes: true, .. } => "Kafka, flushing",
        }
    }
}

impl Comparison<'_> {
    /// Measures, prints the tables, and writes `latency.json` and `latency.svg` into `out`.
    pub fn run(&self, out: &Path) -> Result<()> {
        let mut subjects = vec![Subject::Chronik { name: "Chronik", program: self.program }];
        subjects.extend(self.previous.map(|program| Subject::Chronik { name: "previous Chronik", program }));
        subjects.extend(
            self.jars
                .into_iter()
                .flat_map(|jars| [false, true].map(|flushes| Subject::Kafka { jars, flushes })),
        );
        let (mut even, mut saturated) = (Vec::new(), Vec::new());
        for subject in subjects {
            even.extend(self.with_brokers(subject, CLUSTER, |brokers| self.even_loads(subject, brokers))?);
            saturated.push(self.with_brokers(subject, 1, |brokers| self.saturate(subject, brokers))?);
        }
        even.sort_by_key(|measured| measured.report.rate);
        println!("\n{}{LEGEND}\n{}", even_table(&even), saturated_table(&saturated));
        let json = serde_json::json!({ "even": even, "saturated": saturated });
        fs::write(out.join("latency.json"), serde_json::to_string_pretty(&json)?)?;
        plot::draw(&even, &out.join("latency.svg"))?;
        println!("written to {0}/latency.json and {0}/latency.svg", out.display());
        Ok(())
    }

    fn with_brokers<T>(
        &self,
        subject: Subject<'_>,
        count: usize,
        measure: impl FnOnce(&[Server]) -> Result<T>,
    ) -> Result<T> {
        let dir = self.dir.join("brokers");
        let brokers = match subject {
            Subject::Chronik { program, .. } => chronik_cluster(program, &dir, self.settings, count),
            Subject::Kafka { jars, .. } => kafka::cluster(jars, &dir, count),
        };
        let measured = brokers.and_then(|brokers| measure(&brokers)).context(subject.name())?;
        fs::remove_dir_all(&dir)?;
        rustix::fs::syncfs(fs::File::open(self.dir)?)?;
        Ok(measured)
    }

    fn even_loads(&self, subject: Subject<'_>, brokers: &[Server]) -> Result<Vec<Measured>> {
        let load = |rate: u64| {
            format!(
                "--rate {rate} --end-to-end --partitions 100 --replication-factor 3 --topic-config min.insync.replicas=2 --producers 12 --in-flight 100 --record-bytes 1024"
            )
        };
        if let Subject::Kafka { jars, .. } = subject {
            // Java compiles its hot code first. Chronik is measured from its start.
            self.measure(Subject::Kafka { jars, flushes: false }, brokers, &load(RATES[1] / 2))?;
        }
        RATES.iter().map(|rate| self.measure(subject, brokers, &load(*rate))).collect()
    }

    fn saturate(&self, subject: Subject<'_>, brokers: &[Server]) -> Result<Measured> {
        let load = "--partitions 6 --producers 32 --record-bytes 1024 --records-per-batch 64";
        // Longer runs could fill the disk.
        let short = Comparison { seconds: self.seconds.min(20.0), ..*self };
        short.measure(subject, brokers, load)
    }

    fn measure(&self, subject: Subject<'_>, brokers: &[Server], load: &str) -> Result<Measured> {
        let bootstrap = &brokers.first().context("no broker")?.bootstrap;
        let flushes = matches!(subject, Subject::Kafka { flushes: true, .. });
        // Deleting the topic would disturb the next run.
        let run = Run::new(self.program)
            .args([
                "bench",
                "--quiet",
                "--json",
                "-",
                "--keep-topic",
                "--acks",
                "all",
                "--bootstrap",
                bootstrap,
            ])
            .args(["--duration", &self.seconds.to_string()])
            .args(load.split(' ').chain(flushes.then_some("--topic-config=flush.messages=1")))
            .limit(std::time::Duration::from_secs_f64(self.seconds + 180.0));
        let probe = Probe::start(&self.dir.join("probe"))?;
        let output = run.output();
        let disk = probe.finish()?;
        let report: Report = serde_json::from_slice(&output?.stdout)?;
        let (server, rate, p99) =
            (subject.name(), grouped(report.records_per_second), ms(report.latency.p99_us));
        eprintln!("{server:<20} {rate:>9} records/s, p99 {p99} ms");
        Ok(Measured { server, report, disk })
    }
}

fn header(names: &str) -> Vec<Vec<String>> {
    vec![names.split(',').map(str::to_owned).collect()]
}

/// A figure, and its relation to that of Kafka under the same load.
fn compared(
    all: &[Measured],
    one: &Measured,
    figure: impl Fn(&Report) -> Option<f64>,
    show: fn(f64) -> String,
) -> String {
    let kafka =
        all.iter().find(|it| it.server == KAFKA && one.server != KAFKA && it.report.rate == one.report.rate);
    cell(figure(&one.report), |value| match kafka.and_then(|kafka| figure(&kafka.report)) {
        Some(kafka) => format!("{} ({:.2})", show(value), value / kafka),
        None => show(value),
    })
}

fn even_table(all: &[Measured]) -> String {
    let mut lines =
        header(",offered/s,records/s,p50,p99,p99.9,p99.99,end to end p50,p99,p99.9,p99.99,disk p99,disk max");
    for one in all {
        let mut line = vec![one.server.to_owned(), cell(one.report.rate.map(|rate| rate as f64), grouped)];
        line.push(grouped(one.report.records_per_second));
        let kinds: [fn(&Report) -> Option<&Latency>; 2] =
            [|it| Some(&it.latency), |it| it.end_to_end.as_ref()];
        let percentiles: [fn(&Latency) -> f64; 4] =
            [|it| it.p50_us, |it| it.p99_us, |it| it.p999_us, |it| it.p9999_us];
        for kind in kinds {
            line.extend(
                percentiles.map(|percentile| compared(all, one, |report| kind(report).map(percentile), ms)),
            );
        }
        line.extend([one.disk.p99_us, one.disk.max_us].map(ms));
        lines.push(line);
    }
    columns(&lines)
}

fn saturated_table(all: &[Measured]) -> String {
    let mut lines = header(",MB/s,worst second,p50,p99,p99.9,disk p99,disk max");
    for one in all {
        let worst = one
            .report
            .records_by_second
            .iter()
            .min()
            .map(|worst| *worst as f64 / one.report.records_per_second);
        lines.push(vec![
            one.server.to_owned(),
            compared(all, one, |report| Some(report.megabytes_per_second), grouped),
            cell(worst, |part| format!("{part:.2}")),
            compared(all, one, |report| Some(report.latency.p50_us), ms),
            compared(all, one, |report| Some(report.latency.p99_us), ms),
            compared(all, one, |report| Some(report.latency.p999_us), ms),
            ms(one.disk.p99_us),
            ms(one.disk.max_us),
        ]);
    }
    columns(&lines)
        + "1 broker, 6 partitions, 32 producers with one batch of 64 KiB in flight; the worst second as a part of the mean\n"
}
