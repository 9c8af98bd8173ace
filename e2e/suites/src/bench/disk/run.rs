//! One case with one program: new disks and brokers, a warm-up without limits, and the measurement.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::brokers::{Brokers, DiskRates, Program, Report};
use super::{Case, Model};
use crate::bench::Testbed;

const TOPIC: &str = "limited";
const BEFORE_CRASH: &str = "--producers 64 --in-flight 64 --rate 10000 --warmup 0 --duration 10";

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

pub struct Run<'a> {
    pub(super) bed: &'a Testbed<'a>,
    pub program: Program<'a>,
    pub model: Model,
    pub case: Case,
    pub seconds: f64,
}

impl Run<'_> {
    pub fn measure(&self) -> Result<Measured> {
        let mut brokers = Brokers::start(self.bed, self.program, self.model, self.case.brokers())?;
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
        brokers.limit_disks(true);
        if crashes {
            brokers.start_again(0)?;
        }

        let measured = self.run_load(&mut brokers).with_context(|| self.program.name())?;
        brokers.remove()?;
        Ok(measured)
    }

    fn run_load(&self, brokers: &mut Brokers<'_>) -> Result<Measured> {
        let json = brokers.dir.join("report.json");
        let warmup = self.case.warmup_seconds();
        let load = self.case.load(self.model.limits().map_or(0.0, |limits| limits.bytes_per_second));
        let options = format!("{load} --warmup {warmup} --duration {}", self.seconds);
        brokers.read_logs()?;
        let mut bench = brokers.bench(TOPIC, &options).args([Path::new("--json"), &json]).start()?;

        // Its first line of progress comes after a second of load.
        bench.wait_for_line(&[""])?;
        std::thread::sleep(Duration::from_secs_f64(warmup - 1.0));
        let disk = brokers.rates_during(Duration::from_secs_f64(self.seconds));
        // The last requests and the verification are not measured.
        brokers.limit_disks(false);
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
        let log = brokers.read_logs()?;
        let has_roles = self.case.brokers() > 1 && !self.program.is_kafka();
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
