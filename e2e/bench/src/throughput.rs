//! `cargo xtask throughput`: benchmarks Chronik and Kafka on the same disk, with Kafka's own `kafka-producer-perf-test`
//! (default batching, `acks=all`) and `kafka-consumer-perf-test`, which reads everything back.

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_rig::kafka;
use chronik_rig::process::Run;
use chronik_rig::workspace::{build_dist, target_dir};

use crate::host::{Disk, machine};
use crate::perf_tools::{PerfTools, Produced};
use crate::pressure::{self, Pressure};
use crate::rounds::Rounds;
use crate::{Testbed, rows};
use chronik_rig::place::Place;

/// Options of `cargo xtask throughput`.
#[derive(clap::Args)]
pub struct Args {
    /// Rounds; the table shows medians
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Amount of data that a run writes and reads, in MiB
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Size of a record's value in bytes
    #[arg(long, default_value_t = 1024)]
    record_bytes: u64,
    /// Numbers of partitions; each is a separate row
    #[arg(long, value_delimiter = ',', default_value = "1,6")]
    partitions: Vec<u32>,
    /// Do not benchmark Kafka
    #[arg(long)]
    no_kafka: bool,
    #[command(flatten)]
    place: Place,
}

/// Interval for checking whether the device is still being written to.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit until the device is idle.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// What is measured, and how often.
pub(super) struct Plan<'a> {
    pub rounds: Rounds,
    /// The data that a run writes and reads.
    pub mib: u64,
    pub record_bytes: u64,
    /// Each number of partitions has its own rows.
    pub partitions: &'a [u32],
    pub with_kafka: bool,
}

/// The counted runs of one server with one number of partitions.
pub(super) struct Row {
    pub server: &'static str,
    pub partitions: u32,
    pub samples: Vec<Sample>,
}

/// One run, which writes a topic and reads it back.
pub(super) struct Sample {
    pub produced: Produced,
    pub consumed_per_second: f64,
    /// Write amplification: bytes written to the device per byte of values. `None` if the device has no counter.
    pub amplification: Option<f64>,
    pub writing: Pressure,
    pub reading: Pressure,
}

/// Builds the programs, runs the measurements and prints the table.
///
/// # Errors
/// When something cannot be built, fetched or started, when a run fails, or a record is missing.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    ensure!(args.rounds > 0 && args.record_bytes > 0 && args.mib > 0, "nothing to measure");
    let target = target_dir(root);
    let dir = args.place.run_dir(&target.join("throughput"))?;
    let disk = Disk::below(&dir)?;
    let program = args.place.program(|| build_dist(root))?;
    let jars = kafka::fetch_jars(root)?;
    let bed = Testbed::new(&program, Some(&jars), &dir, &disk, &args.place.set);
    let plan = Plan {
        rounds: Rounds::after_warm_up(args.rounds),
        mib: args.mib,
        record_bytes: args.record_bytes,
        partitions: &args.partitions,
        with_kafka: !args.no_kafka,
    };
    let rows = plan.measure(&bed)?;

    println!("\n{}", machine(&disk));
    println!(
        "{} MiB in records of {} bytes, acks=all, default batching; medians of {} rounds, lowest and highest\n",
        args.mib, args.record_bytes, args.rounds
    );
    let head = ["in MB/s", "", "p99 ms", "out MB/s", "", "device bytes per byte"];
    println!(
        "{:<28}{:>9}{:>15}{:>9}{:>10}{:>15}{:>23}",
        "", head[0], head[1], head[2], head[3], head[4], head[5]
    );
    for row in &rows {
        let partitions = if row.partitions == 1 { "partition" } else { "partitions" };
        let of = |figure: fn(&Sample) -> Option<f64>| row.samples.iter().filter_map(figure);
        let mb = |records| plan.megabytes(records);
        let produced: Vec<f64> = of(|sample| Some(sample.produced.records_per_second)).map(mb).collect();
        let consumed: Vec<f64> = of(|sample| Some(sample.consumed_per_second)).map(mb).collect();
        let p99_ms: Vec<f64> = of(|sample| Some(sample.produced.p99_ms)).collect();
        let amplification: Vec<f64> = of(|sample| sample.amplification).collect();
        println!(
            "{:<28}{:>9.1}{:>15}{:>9.0}{:>10.1}{:>15}{:>23.2}",
            format!("{}, {} {partitions}", row.server, row.partitions),
            median(&produced),
            spread(&produced),
            median(&p99_ms),
            median(&consumed),
            spread(&consumed),
            median(&amplification),
        );
    }
    fs::remove_dir_all(&dir)?;
    Ok(())
}

fn median(figures: &[f64]) -> f64 {
    rows::median(figures.iter().copied()).unwrap_or(f64::NAN)
}

fn spread(figures: &[f64]) -> String {
    let (low, high) = (figures.iter().copied().reduce(f64::min), figures.iter().copied().reduce(f64::max));
    format!("({:.0} to {:.0})", low.unwrap_or(f64::NAN), high.unwrap_or(f64::NAN))
}

impl Plan<'_> {
    /// Starts the servers, and runs all rounds.
    ///
    /// # Errors
    /// When a server does not start, a run fails, or a record is missing.
    pub fn measure(&self, bed: &Testbed<'_>) -> Result<Vec<Row>> {
        let mut brokers = super::warm_side_by_side(bed, self.with_kafka)?;
        let mut rows = Vec::new();
        for &partitions in self.partitions {
            rows.extend(brokers.iter().map(|(server, _)| Row { server, partitions, samples: Vec::new() }));
        }

        for round in self.rounds.iter() {
            for (at, row) in round.order((0..brokers.len()).cycle().zip(&mut rows)) {
                let (name, broker) = &mut brokers[at];
                let topic = format!("throughput-{}-{}", round.number, row.partitions);
                let sample = self.write_and_read(bed, &broker.bootstrap, &topic, row.partitions);
                broker.check_alive().context(*name)?;
                let sample = sample.with_context(|| format!("{name}, {} partitions", row.partitions))?;

                eprintln!(
                    "{round}  {name:<12} {:>2} partitions  in {:>6.1} MB/s  out {:>6.1} MB/s",
                    row.partitions,
                    self.megabytes(sample.produced.records_per_second),
                    self.megabytes(sample.consumed_per_second)
                );
                row.samples.extend(round.is_counted().then_some(sample));
            }
        }
        Ok(rows)
    }

    fn write_and_read(
        &self,
        bed: &Testbed<'_>,
        bootstrap: &str,
        topic: &str,
        partitions: u32,
    ) -> Result<Sample> {
        let tools = PerfTools { jars: bed.jars()? };
        let topics = |rest: &[&str]| {
            Run::new(bed.program).args(["topics", "--bootstrap", bootstrap]).args(rest).output()
        };
        topics(&["create", topic, "--partitions", &partitions.to_string()])?;

        let before = written_when_idle(bed.disk)?;
        let bytes = self.mib << 20;
        let records = bytes / self.record_bytes;
        let (produced, writing) =
            pressure::watch(|| tools.produce(bootstrap, topic, records, self.record_bytes))?;
        let (consumed_per_second, reading) = pressure::watch(|| tools.consume(bootstrap, topic, records))?;
        let written = written_when_idle(bed.disk)?.zip(before).map(|(after, before)| after - before);
        let amplification = written.map(|written| written as f64 / bytes as f64);

        topics(&["delete", topic])?;
        Ok(Sample { produced, consumed_per_second, amplification, writing, reading })
    }

    /// The size of so many records in the MB of Kafka's tools, which have 2^20 bytes.
    fn megabytes(&self, records: f64) -> f64 {
        records * self.record_bytes as f64 / f64::from(1 << 20)
    }
}

/// The number of bytes written to the device, after all dirty pages have been written back and the device is idle.
fn written_when_idle(disk: &Disk) -> Result<Option<u64>> {
    rustix::fs::sync();
    let begun = Instant::now();
    let Some(mut last) = disk.written_bytes() else { return Ok(None) };
    while begun.elapsed() < SETTLE_TIMEOUT {
        sleep(SETTLE_INTERVAL);
        let now = disk.written_bytes().context("cannot read the counters of the device")?;
        // Other programs may still write a little.
        if now - last < 1 << 20 {
            return Ok(Some(now));
        }
        last = now;
    }
    anyhow::bail!("the device is still being written to after {SETTLE_TIMEOUT:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_summarized() {
        assert_eq!((median(&[3.0, 1.0, 2.0]), spread(&[3.0, 1.0, 2.0])), (2.0, "(1 to 3)".to_owned()));
    }
}
