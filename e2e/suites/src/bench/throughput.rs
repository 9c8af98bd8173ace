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

use crate::bench::host::{Disk, machine};
use crate::bench::perf_tools::PerfTools;
use crate::bench::rows;
use crate::place::Place;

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

/// The results of all runs of one row.
#[derive(Debug)]
struct Row {
    broker: usize,
    partitions: u32,
    /// Producer throughput according to `kafka-producer-perf-test`, in MB (2^20 bytes) per second.
    produced: Vec<f64>,
    /// 99th percentile of the producer latency, in milliseconds.
    p99_ms: Vec<f64>,
    /// Consumer throughput, in MB per second.
    consumed: Vec<f64>,
    /// Write amplification: bytes written to the device per byte of values.
    amplification: Vec<f64>,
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
    let mut brokers = super::side_by_side(&program, &jars, &dir, &args.place.set, !args.no_kafka)?;
    let mut rows = Vec::new();
    for &partitions in &args.partitions {
        for broker in 0..brokers.len() {
            let (produced, p99_ms, consumed, amplification) = Default::default();
            rows.push(Row { broker, partitions, produced, p99_ms, consumed, amplification });
        }
    }
    let tools = PerfTools { jars: &jars };
    // The first round warms the servers up and is not counted.
    for round in 0..=args.rounds {
        for row in &mut rows {
            let (name, broker) = &mut brokers[row.broker];
            let topic = format!("throughput-{round}-{}", row.partitions);
            let run = measure(args, (&program, &tools), &broker.bootstrap, &topic, row.partitions, &disk);
            let run = run.with_context(|| format!("{name}, {} partitions", row.partitions));
            let [produced, p99_ms, consumed, amplification] = match run {
                Ok(figures) => figures,
                Err(error) => {
                    broker.check_alive().context(*name)?;
                    return Err(error);
                }
            };
            eprintln!(
                "round {round}/{}  {name:<12} {:>2} partitions  in {produced:>6.1} MB/s  out {consumed:>6.1} MB/s",
                args.rounds, row.partitions
            );
            if round > 0 {
                row.produced.push(produced);
                row.p99_ms.push(p99_ms);
                row.consumed.push(consumed);
                row.amplification.push(amplification);
            }
        }
    }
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
        println!(
            "{:<28}{:>9.1}{:>15}{:>9.0}{:>10.1}{:>15}{:>23.2}",
            format!("{}, {} {partitions}", brokers[row.broker].0, row.partitions),
            median(&row.produced),
            spread(&row.produced),
            median(&row.p99_ms),
            median(&row.consumed),
            spread(&row.consumed),
            median(&row.amplification),
        );
    }
    drop(brokers);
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

/// One run. Returns the producer throughput in MB/s, its p99 latency in milliseconds, the consumer throughput in MB/s,
/// and the write amplification.
fn measure(
    args: &Args,
    (program, tools): (&Path, &PerfTools<'_>),
    bootstrap: &str,
    topic: &str,
    partitions: u32,
    disk: &Disk,
) -> Result<[f64; 4]> {
    let topics =
        |rest: &[&str]| Run::new(program).args(["topics", "--bootstrap", bootstrap]).args(rest).output();
    topics(&["create", topic, "--partitions", &partitions.to_string()])?;
    let before = written_when_idle(disk)?;
    let bytes = args.mib << 20;
    let records = bytes / args.record_bytes;
    let mb = |records: f64| records * args.record_bytes as f64 / f64::from(1 << 20);
    let produced = tools.produce(bootstrap, topic, records, args.record_bytes)?;
    let consumed = tools.consume(bootstrap, topic, records)?;
    let written = written_when_idle(disk)?.zip(before).map(|(after, before)| after - before);
    let amplification = written.map_or(f64::NAN, |written| written as f64 / bytes as f64);
    topics(&["delete", topic])?;
    Ok([mb(produced.records_per_second), produced.p99_ms, mb(consumed), amplification])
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
