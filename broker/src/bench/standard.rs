//! `chronik bench standard`: the same loads for any cluster, in one table.

use std::io::Write;
use std::num::NonZeroU32;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_client::{Acks, NewTopic};
use clap::Args;

use super::report::duration;
use super::stats::histogram;
use super::{
    Dialer, Engine, Latency, Load, Outcome, Plan, Report, grouped, plan, seconds, seed_from_clock,
    temporary_topic, unoptimised,
};
use crate::cli::{Server, count, key_value, note, runtime, table};

const PARTITIONS_PER_BROKER: i32 = 12;
const HEADER: [&str; 8] = ["LOAD", "RECORDS/S", "MB/S", "P50", "P99", "P99.9", "ERRORS", "GENERATOR CPU"];

/// Options of `chronik bench standard`.
#[derive(Debug, Args)]
pub struct StandardArgs {
    #[command(flatten)]
    server: Server,
    /// Number of replicas of the temporary topic [default: the number of brokers, at most 3]
    #[arg(long, value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Setting of the temporary topic; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = key_value)]
    topic_config: Vec<(String, String)>,
    /// Duration of each measurement, in seconds
    #[arg(long, default_value = "20", value_parser = seconds)]
    duration: Duration,
    /// Duration of the load before each measurement, in seconds
    #[arg(long, default_value = "5", value_parser = seconds)]
    warmup: Duration,
    /// Number of threads that generate load [default: half of this machine's processors]
    #[arg(long)]
    threads: Option<NonZeroU32>,
}

impl StandardArgs {
    fn loads(&self, seed: u64) -> [(&'static str, Load); 5] {
        let small = |producers: u32| Load {
            producers,
            in_flight: 1,
            record_bytes: 256,
            records_per_batch: 1,
            acks: Acks::All,
            warmup: self.warmup,
            duration: self.duration,
            rate: None,
            accumulate: 1,
            seed,
            keep_ledger: false,
            producers_before: 0,
        };
        let steady = Load { record_bytes: 1024, rate: Some(10_000), accumulate: 64, ..small(12) };
        let large = Load { record_bytes: 1024, records_per_batch: 64, in_flight: 4, ..small(32) };
        [
            ("1 producer, 256 bytes a request", small(1)),
            ("128 producers, 256 bytes a request", small(128)),
            ("1,024 producers, 256 bytes a request", small(1024)),
            ("10,000 records of 1 KiB a second", steady),
            ("32 producers, batches of 64 KiB", large),
        ]
    }

    /// Divides the producers among threads, and returns the cells of the load's row.
    fn measure(&self, plan: &Plan, load: &Load) -> Result<Vec<String>> {
        let processors = std::thread::available_parallelism().map_or(1, |count| count.get() as u32);
        let threads = self.threads.map_or(processors / 2, NonZeroU32::get).clamp(1, load.producers);
        let generate = |thread: u32| -> Result<(Report, Outcome)> {
            let producers_before = load.producers * thread / threads;
            let producers = load.producers * (thread + 1) / threads - producers_before;
            let rate = load.rate.map(|rate| rate * u64::from(producers) / u64::from(load.producers));
            let part = Load { producers, producers_before, rate, ..load.clone() };
            let config = self.server.config();
            let runtime = runtime()?;
            let outcome = Engine::new(plan, &part, Dialer::new(&config, &runtime)?)?.run(|_| {})?;
            Ok((Report::new("broker", &self.server.addresses(), plan, &part, &outcome), outcome))
        };

        let parts: Result<Vec<(Report, Outcome)>> = std::thread::scope(|scope| {
            let running: Vec<_> = (0..threads).map(|thread| scope.spawn(move || generate(thread))).collect();
            running
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });
        let parts = parts?;

        let mut all = histogram();
        for (_, outcome) in &parts {
            all.add(&outcome.stats.latency)?;
        }
        let sum = |value: fn(&Report) -> f64| parts.iter().map(|(report, _)| value(report)).sum::<f64>();
        // Each thread has measured the processor time of the whole process, so the first outcome gives the average of a
        // thread.
        let busy = parts[0].1.stats.cpu.div_duration_f64(parts[0].1.elapsed) / f64::from(threads);

        let latency = Latency::of(&all);
        Ok(vec![
            grouped(sum(|report| report.records_per_second) as u64),
            format!("{:.1}", sum(|report| report.megabytes_per_second)),
            duration(latency.p50_us),
            duration(latency.p99_us),
            duration(latency.p999_us),
            grouped(parts.iter().flat_map(|(report, _)| report.errors.values()).sum()),
            format!("{:.0}%", 100.0 * busy),
        ])
    }
}

/// Runs all loads on a temporary topic, and prints the table.
///
/// # Errors
/// When the cluster cannot be reached, or refuses the topic.
pub fn run(args: &StandardArgs) -> Result<()> {
    ensure!(!args.duration.is_zero(), "--duration must not be zero");
    let runtime = runtime()?;
    let mut client = runtime.block_on(args.server.connect())?;
    runtime.block_on(unoptimised::warn_about_brokers(&args.server));

    let brokers = runtime.block_on(client.cluster(Some(&[])))?.brokers.len();
    let replicas = args.replication_factor.unwrap_or(brokers.min(3) as i16);
    let partitions = PARTITIONS_PER_BROKER * brokers as i32;
    let seed = seed_from_clock();
    let topic = NewTopic {
        name: temporary_topic::name(seed),
        partitions: Some(partitions),
        replication_factor: Some(replicas),
        configs: args.topic_config.clone(),
    };
    temporary_topic::delete_on_signal(&args.server, &topic.name)?;

    // An error is returned only at the end, so that the topic is deleted and the finished rows are printed.
    let mut rows = vec![HEADER.map(String::from).to_vec()];
    let measured = args.loads(seed).into_iter().try_for_each(|(name, load)| {
        note(format_args!("Measuring: {name}."));
        // Plan again for each load, since leaders may have moved.
        let plan = runtime.block_on(plan::prepare(&mut client, &topic, None))?;
        rows.push([vec![name.to_owned()], args.measure(&plan, &load).context(name)?].concat());
        anyhow::Ok(())
    });
    let deleted = runtime.block_on(temporary_topic::delete(&args.server, &topic.name));

    if rows.len() > 1 {
        let mut out = std::io::stdout().lock();
        let sizes = [count(brokers, "broker"), count(partitions, "partition"), count(replicas, "replica")];
        writeln!(out, "{}, acks=all", sizes.join(", "))?;
        table(&mut out, rows)?;
    }
    measured?;
    deleted
}
