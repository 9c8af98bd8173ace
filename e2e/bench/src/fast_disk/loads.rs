//! The loads of the benchmark on a fast disk.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use super::consumers;
use super::fetcher::Fetcher;
use super::servers::Contender;
use crate::disk::{Latency, Report, worst_second};
use crate::files::evict;
use crate::host::processor_s;
use crate::perf_tools::PerfTools;
use crate::pressure::Pressure;

const TOPIC: &str = "bulk";
const PARTITIONS: u32 = 12;
/// A broker needs about a second to notice a load.
const WARM_UP_SECONDS: f64 = 2.0;
const LAG: Duration = Duration::from_secs(5);
const JAVA_RECORDS_PER_SECOND: f64 = 250e3;
/// About 600 MB, which fit into the page cache beside Kafka's heap.
const FILL: &str = "--producers 1 --in-flight 5 --record-bytes 1024 --records-per-batch 64 --rate 150000 --warmup 0 --duration 4";
/// Chronik has its newest records in memory. They are not read.
const READ_BYTES: u64 = 400_000_000;
const READS: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Load {
    /// 12 producers with five batches of 16 KiB each saturate 12 partitions
    #[value(name = "16k")]
    Small,
    /// The same with 64 KiB
    #[value(name = "64k")]
    Medium,
    /// The same with 256 KiB
    #[value(name = "256k")]
    Large,
    /// Kafka's producer with its default settings
    Java,
    /// A consumer that stays 5 s behind the producers of `256k`; the rate is what it reads
    Lagging,
    /// One consumer of one partition that is not in the page cache
    Cold,
    /// The same partition in the page cache
    Cached,
    /// 200 consumers wait at the end of one partition, which gets 50 records a second
    Consumers,
}

#[derive(Clone, Default)]
pub struct Sample {
    pub megabytes_per_second: f64,
    pub processor_us_per_megabyte: f64,
    pub worst_second: Option<f64>,
    pub latency: Option<Latency>,
    /// The part of the bytes that did not go through the page cache.
    pub direct_share: Option<f64>,
    pub pressure: Pressure,
}

impl Load {
    pub fn measure(self, contender: &Contender<'_>, seconds: f64) -> Result<Sample> {
        let partitions =
            if matches!(self, Load::Cold | Load::Cached | Load::Consumers) { 1 } else { PARTITIONS };
        contender.with_topic(TOPIC, partitions, || match self {
            Load::Small => saturate(contender, 16, seconds),
            Load::Medium => saturate(contender, 64, seconds),
            Load::Large => saturate(contender, 256, seconds),
            Load::Java => produce_with_java(contender, seconds),
            Load::Lagging => lag_behind(contender, seconds),
            Load::Cold | Load::Cached => self.read_backlog(contender),
            Load::Consumers => consumers::measure(contender, TOPIC, seconds),
        })
    }

    fn read_backlog(self, contender: &Contender<'_>) -> Result<Sample> {
        contender.command(&format!("bench --topic {TOPIC} {FILL}")).output()?;
        let read = || {
            let mut fetcher = Fetcher::connect(&contender.server.bootstrap, TOPIC, 1)?;
            let mut bytes = 0;
            while bytes < READ_BYTES {
                let fetched = fetcher.fetch(i64::MAX)?;
                ensure!(fetched > 0, "the partition has only {bytes} bytes");
                bytes += fetched;
            }
            Ok(bytes)
        };
        evict(&contender.dir, 0);
        read()?;

        let mut used = Usage::default();
        for _ in 0..READS {
            if self == Load::Cold {
                evict(&contender.dir, 0);
            }
            used.add(contender, read)?;
        }
        Ok(used.sample())
    }
}

/// The bytes of some work, its time, and the server's processor time.
#[derive(Default)]
pub struct Usage {
    bytes: u64,
    seconds: f64,
    processor_seconds: f64,
}

impl Usage {
    pub fn add(&mut self, contender: &Contender<'_>, work: impl FnOnce() -> Result<u64>) -> Result<()> {
        let pid = contender.server.pid();
        let (began, processor_before_s) = (Instant::now(), processor_s(pid));
        self.bytes += work()?;
        self.seconds += began.elapsed().as_secs_f64();
        self.processor_seconds += processor_s(pid) - processor_before_s;
        Ok(())
    }

    pub fn sample(&self) -> Sample {
        let megabytes = self.bytes as f64 / 1e6;
        Sample {
            megabytes_per_second: megabytes / self.seconds,
            processor_us_per_megabyte: self.processor_seconds * 1e6 / megabytes,
            ..Sample::default()
        }
    }
}

/// Runs the saturating producers, and `beside` during their measured time.
fn with_producers<T>(
    contender: &Contender<'_>,
    batch_kib: u32,
    (warm_up, seconds): (f64, f64),
    beside: impl FnOnce() -> Result<T>,
) -> Result<(Report, T)> {
    let json = contender.dir.join("report.json");
    let load = format!(
        "bench --topic {TOPIC} --acks all --producers 12 --in-flight 5 --record-bytes 1024 --records-per-batch {batch_kib} \
         --warmup {warm_up} --duration {seconds}"
    );
    let mut bench = contender.command(&load).args([Path::new("--json"), &json]).start()?;

    // The first line of progress comes after a second of load.
    bench.wait_for_line(&[""])?;
    std::thread::sleep(Duration::from_secs_f64(warm_up - 1.0));
    let result = beside()?;

    ensure!(bench.wait_exit()?.success(), "the load has failed: {}", bench.tail());
    Ok((serde_json::from_slice(&fs::read(json)?)?, result))
}

fn saturate(contender: &Contender<'_>, batch_kib: u32, seconds: f64) -> Result<Sample> {
    let direct_bytes =
        || contender.server.metrics().ok()?.value("chronik_log_direct_written_bytes_total", &[]);
    let mut used = Usage::default();
    let (report, direct_bytes) = with_producers(contender, batch_kib, (WARM_UP_SECONDS, seconds), || {
        let before = direct_bytes();
        used.add(contender, || {
            std::thread::sleep(Duration::from_secs_f64(seconds));
            Ok(0)
        })?;
        Ok(direct_bytes().zip(before).map(|(after, before)| after - before))
    })?;

    used.bytes = (report.megabytes_per_second * 1e6 * used.seconds) as u64;
    Ok(Sample {
        worst_second: worst_second(&report.records_by_second),
        latency: Some(report.latency),
        direct_share: direct_bytes.map(|bytes| bytes / used.bytes as f64),
        ..used.sample()
    })
}

fn produce_with_java(contender: &Contender<'_>, seconds: f64) -> Result<Sample> {
    let tools = PerfTools { jars: contender.bed.jars()? };
    let records = (JAVA_RECORDS_PER_SECOND * seconds) as u64;
    let mut used = Usage::default();
    let mut produced = None;
    used.add(contender, || {
        produced = Some(tools.produce(&contender.server.bootstrap, TOPIC, records, 1024)?);
        Ok(records * 1024)
    })?;

    let produced = produced.context("the producer has not run")?;
    Ok(Sample {
        megabytes_per_second: produced.records_per_second * 1024.0 / 1e6,
        latency: Some(Latency { p50_us: produced.p50_ms * 1e3, p99_us: produced.p99_ms * 1e3 }),
        ..used.sample()
    })
}

/// The processor time includes the writing.
fn lag_behind(contender: &Contender<'_>, seconds: f64) -> Result<Sample> {
    let read_for = |fetcher: &mut Fetcher, seconds: f64| {
        let (began, mut bytes) = (Instant::now(), 0);
        while began.elapsed().as_secs_f64() < seconds {
            let due = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)? - LAG;
            let fetched = fetcher.fetch(due.as_millis() as i64)?;
            if fetched == 0 {
                std::thread::sleep(Duration::from_millis(1));
            }
            bytes += fetched;
        }
        Ok(bytes)
    };

    // The first records were written before the broker could know of this reader.
    let lag = LAG.as_secs_f64();
    let mut used = Usage::default();
    let (report, ()) = with_producers(contender, 256, (lag, lag + seconds), || {
        let mut fetcher = Fetcher::connect(&contender.server.bootstrap, TOPIC, PARTITIONS)?;
        read_for(&mut fetcher, lag)?;
        used.add(contender, || read_for(&mut fetcher, seconds))
    })?;
    Ok(Sample { latency: Some(report.latency), ..used.sample() })
}
