//! One case with one program: new disks and brokers, a warm-up without limits, and the measurement.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_rig::process::{self, Running, until};

use super::brokers::{Brokers, DiskRates, FINISH_LIMIT, Program, Report};
use super::{Case, Model};
use crate::Testbed;
use crate::files::each_file;
use crate::perf_tools::PerfTools;

const TOPIC: &str = "limited";
const BEFORE_CRASH: &str = "--producers 64 --in-flight 64 --rate 10000 --warmup 0 --duration 10";
/// Each is about 500 MB, which a disk like gp3 writes in four seconds.
const FILLS_TO_REBUILD: usize = 3;

#[derive(Default)]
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
        worst_second(&self.records_by_second)
    }
}

pub fn worst_second(records_by_second: &[u64]) -> Option<f64> {
    let mean = records_by_second.iter().sum::<u64>() as f64 / records_by_second.len() as f64;
    records_by_second.iter().min().map(|records| *records as f64 / mean)
}

pub struct Run<'a> {
    pub(crate) bed: &'a Testbed<'a>,
    pub program: Program<'a>,
    pub model: Model,
    pub case: Case,
    pub seconds: f64,
}

impl Run<'_> {
    pub fn measure(&self) -> Result<Measured> {
        self.measure_on(Brokers::start(self.bed, self.program, self.model, self.case.brokers())?)
    }

    /// With new brokers of this program and model, which are removed afterwards.
    pub(crate) fn measure_on(&self, mut brokers: Brokers<'_>) -> Result<Measured> {
        brokers.create_topic(TOPIC, self.case.partitions(), None)?;
        brokers.fill(TOPIC)?;
        brokers.rest()?;

        let crashes = self.case == Case::Crash && !self.program.is_kafka();
        if crashes {
            // After a clean stop, the WAL has only the single records.
            brokers.servers[0].stop()?;
            brokers.start_again(0)?;
            brokers.bench(TOPIC, BEFORE_CRASH).output()?;
            brokers.servers[0].kill()?;
        }
        if self.case == Case::Rebuild {
            brokers.servers[2].terminate()?;
            (0..FILLS_TO_REBUILD).try_for_each(|_| brokers.fill(TOPIC))?;
            brokers.rest()?;
        }
        brokers.limit_disks(true);
        if crashes {
            brokers.start_again(0)?;
        }

        let measured = match self.case {
            Case::Rebuild => self.rebuild(&mut brokers),
            Case::Java | Case::Librdkafka => self.run_client(&brokers),
            _ => self.run_loads(&mut brokers),
        };
        let measured = measured.with_context(|| self.program.name())?;
        brokers.remove()?;
        Ok(measured)
    }

    /// Starts the third broker, and measures how its segments grow.
    fn rebuild(&self, brokers: &mut Brokers<'_>) -> Result<Measured> {
        let dir = brokers.data_dirs().last().context("there is no broker")?;
        let before = segment_bytes(&dir);
        brokers.start_again(2)?;
        until("the replicas begin to catch up", FINISH_LIMIT, || {
            Ok(segment_bytes(&dir) > before + (1 << 20))
        })?;

        self.measure_growth(brokers)
    }

    /// Runs a real client, which tells nothing exact about a part of its run.
    fn run_client(&self, brokers: &Brokers<'_>) -> Result<Measured> {
        let client = if self.case == Case::Java {
            PerfTools { jars: self.bed.jars()? }.saturate(brokers.bootstrap(), TOPIC, "batch.size=262144")
        } else {
            let script = r#"exec kcat -P -b "$1" -t "$2" < <(yes "$3")"#;
            process::Run::new("bash").args([
                "-c",
                script,
                "bash",
                brokers.bootstrap(),
                TOPIC,
                &"x".repeat(1024),
            ])
        };
        let mut client = client.start()?;
        std::thread::sleep(Duration::from_secs_f64(self.case.warmup_seconds()));

        let measured = self.measure_growth(brokers)?;
        client.check_alive()?;
        client.kill()?;
        Ok(measured)
    }

    /// Measures how the segments of the last broker grow.
    fn measure_growth(&self, brokers: &Brokers<'_>) -> Result<Measured> {
        let dir = brokers.data_dirs().last().context("there is no broker")?;
        let seconds = self.seconds as usize;
        let mut sizes = vec![segment_bytes(&dir)];
        let began = Instant::now();
        for _ in 0..seconds {
            std::thread::sleep(Duration::from_secs(1));
            sizes.push(segment_bytes(&dir));
        }
        let grown: Vec<u64> = sizes.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).collect();
        let bytes_per_second = grown.iter().sum::<u64>() as f64 / began.elapsed().as_secs_f64();
        brokers.limit_disks(false);
        Ok(Measured { bytes_per_second, records_by_second: grown, ..Measured::default() })
    }

    fn run_loads(&self, brokers: &mut Brokers<'_>) -> Result<Measured> {
        let warmup = self.case.warmup_seconds();
        brokers.read_logs()?;
        let mut benches = Vec::new();
        for load in self.case.loads(self.model.limits().map_or(0.0, |limits| limits.bytes_per_second)) {
            let json = brokers.dir.join(format!("report-{}.json", benches.len()));
            let options = format!("{load} --warmup {warmup} --duration {}", self.seconds);
            benches.push((brokers.bench(TOPIC, &options).args([Path::new("--json"), &json]).start()?, json));
        }

        // The first line of progress comes after a second of load.
        benches[0].0.wait_for_line(&[""])?;
        std::thread::sleep(Duration::from_secs_f64(warmup - 1.0));
        let disk = brokers.rates_during(Duration::from_secs_f64(self.seconds));
        // The last requests and the verification are not measured.
        brokers.limit_disks(false);
        let reports = benches.iter_mut().map(|(bench, json)| self.finish(bench, json));
        let (reports, errors): (Vec<Report>, Vec<u64>) = reports.collect::<Result<_>>()?;

        let log = brokers.read_logs()?;
        let has_roles = self.case.brokers() > 1 && !self.program.is_kafka();
        let count = |text: &str| has_roles.then(|| log.iter().filter(|line| line.contains(text)).count());
        Ok(Measured {
            bytes_per_second: reports.iter().map(|report| report.megabytes_per_second * 1e6).sum(),
            p50_us: reports[0].latency.p50_us,
            p99_us: reports[0].latency.p99_us,
            records_by_second: reports[0].records_by_second.clone(),
            errors: errors.iter().sum(),
            disk,
            isr_removals: count("from the ISR of"),
            elections: count("starting an election"),
        })
    }

    /// Waits for a load, and returns its report and the number of its errors.
    fn finish(&self, bench: &mut Running, json: &Path) -> Result<(Report, u64)> {
        let has_succeeded = bench.wait_exit()?.success();
        let report: Report = serde_json::from_slice(&fs::read(json).with_context(|| bench.tail())?)?;
        let errors = report.errors.values().sum::<u64>() + u64::from(!has_succeeded);
        if errors > 0 {
            let output = bench.output();
            eprintln!(
                "{}: {:?} {}",
                self.program.name(),
                report.errors,
                output.lines().last().unwrap_or_default()
            );
        }
        Ok((report, errors))
    }
}

fn segment_bytes(dir: &Path) -> u64 {
    let mut bytes = 0;
    each_file(dir, &mut |path, file| {
        if path.extension().is_some_and(|extension| extension == "log") {
            bytes += file.len();
        }
    });
    bytes
}
