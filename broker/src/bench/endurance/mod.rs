//! `chronik bench endurance`: a moderate load on many partitions for a long time, with retention, compaction and consumers.
//! Every record is verified. It works with any Kafka broker; `cargo xtask endurance` starts the brokers and records their
//! resource usage.

mod check;
mod cold;
mod consume;
mod produce;
mod report;
mod run;
mod topics;

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::{Client, NewTopic};
use clap::Args;
use tokio::task::JoinSet;

use self::produce::Sender;
use self::report::Report;
use self::run::{PHASES, Run};
use self::topics::Times;
use crate::cli::{Server, runtime};

/// Options of the endurance load.
#[derive(Debug, Args)]
pub struct EnduranceArgs {
    #[command(flatten)]
    server: Server,
    /// Total number of partitions, spread over nine topics
    #[arg(long, default_value = "1000", value_parser = clap::value_parser!(u32).range(9..=100_000))]
    partitions: u32,
    /// Number of producers, each with its own connection
    #[arg(long, default_value = "48", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    producers: u32,
    /// Number of consumers that follow the end of a partition
    #[arg(long, default_value = "32", value_parser = clap::value_parser!(u32).range(0..=1_000))]
    consumers: u32,
    /// Total number of requests per second, with three records each on average
    #[arg(long, default_value = "1000", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Duration of the load before the measurement, in seconds
    #[arg(long, default_value = "20", value_parser = super::seconds)]
    warmup: Duration,
    /// Duration of the measurement, in seconds
    #[arg(long, default_value = "60", value_parser = super::seconds)]
    duration: Duration,
    /// Duration of the load without the cold reader, for comparison, in seconds
    #[arg(long, default_value = "20", value_parser = super::seconds)]
    compare: Duration,
    /// What the cold reader reads from outside the page cache during the load, in MiB; 0 for none
    #[arg(long, default_value = "256", value_parser = clap::value_parser!(u64).range(0..=1_048_576))]
    cold_mib: u64,
    /// The broker's interval of retention checks, in seconds, for calculating the expected disk usage
    #[arg(long, default_value = "10", value_parser = super::seconds)]
    check_interval: Duration,
    /// Use three WAL profiles (Chronik only)
    #[arg(long)]
    profiles: bool,
    /// Seed for the contents of the records [default: from the clock]
    #[arg(long)]
    seed: Option<u64>,
    /// Write the result as JSON to this file
    #[arg(long, value_name = "FILE")]
    json: PathBuf,
}

/// How long to wait for new topics.
const TOPICS_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of tasks that read old records.
const OLD_READERS: u64 = 2;

/// Runs the load, and writes the results. The name of each phase is printed to standard output when it begins.
///
/// # Errors
/// When the broker cannot be reached or returns an error, or when a record is missing or wrong.
pub fn run(args: &EnduranceArgs) -> Result<()> {
    // Two threads, so that verifying and compressing do not delay the timers of other tasks.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let report = runtime.block_on(drive(args))?;
    runtime.shutdown_background();
    let json = serde_json::to_string_pretty(&report)? + "\n";
    std::fs::write(&args.json, json).with_context(|| format!("cannot write {}", args.json.display()))?;
    ensure!(report.fault_count == 0, "{} faults; the first: {:?}", report.fault_count, report.faults.first());
    Ok(())
}

/// Creates the topics, runs the load through its phases, and then reads everything back.
async fn drive(args: &EnduranceArgs) -> Result<Report> {
    let seed = args.seed.unwrap_or_else(super::seed_from_clock);
    let times = Times::of(args.duration);
    let (topics, places) = topics::lay_out(args.partitions as usize, seed, times, args.profiles);

    let mut client = args.server.connect().await?;
    for topic in &topics {
        create(&mut client, topic).await?;
    }
    if args.cold_mib > 0 {
        // Cold records are written before the load, so that they are old when the last phase reads them.
        print_phase("filling");
        cold::fill(&args.server, args.cold_mib << 20, seed).await?;
    }

    let run = Arc::new(Run::new(args.server.clone(), times, places));
    let mut tasks = JoinSet::new();
    start(args, &run, seed, &mut tasks).await?;

    let begun = Instant::now();
    let quarter = args.duration / 4;
    // The durations of the phases, in the order of `PHASES`. All have the same load, and the measurement consists of four.
    // The phase of `args.compare` has no cold reader, and is the baseline for the last phase, which has one.
    let mut durations = vec![args.warmup, quarter, quarter, quarter, quarter];
    if args.cold_mib > 0 {
        durations.push(args.compare);
    }
    for (phase, duration) in durations.iter().enumerate() {
        enter(&run, phase);
        watch(&run, &mut tasks, *duration).await?;
    }

    // The last phase shows what the cold reader does to the load, and lasts as long as it reads.
    let mut cold = None;
    if args.cold_mib > 0 {
        enter(&run, durations.len());
        cold = Some(read_cold(run.server.clone()).await?);
    }
    let lasted = begun.elapsed();

    print_phase("reading back");
    run.stop();
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    let found = check::all(&run).await?;
    Ok(Report::new(&run, cold, found, lasted, args.check_interval))
}

/// Reads the cold records on a separate thread, so that it does not disturb the measurement.
async fn read_cold(server: Server) -> Result<cold::ColdRead> {
    let read = tokio::task::spawn_blocking(move || runtime()?.block_on(cold::read(&server)));
    read.await?.context("the reader of old records failed")
}

fn enter(run: &Run, phase: usize) {
    print_phase(PHASES.get(phase).copied().unwrap_or_default());
    run.enter(phase);
}

/// Ignores a closed output, since the results go to a file.
fn print_phase(name: &str) {
    let _ = writeln!(std::io::stdout(), "{name}");
}

/// Waits for the end of a phase. A task that ends during it has failed.
async fn watch(run: &Run, tasks: &mut JoinSet<Result<()>>, lasts: Duration) -> Result<()> {
    let ended = tokio::time::timeout(lasts, tasks.join_next()).await;
    if let Ok(Some(ended)) = ended {
        run.stop();
        ended?.context("a task failed during the load")?;
    }
    Ok(())
}

/// Starts the consumers, the readers of old records and the producers.
async fn start(
    args: &EnduranceArgs,
    run: &Arc<Run>,
    seed: u64,
    tasks: &mut JoinSet<Result<()>>,
) -> Result<()> {
    let producers = args.producers as usize;
    let mut senders = Vec::with_capacity(producers);
    for number in 0..producers {
        senders.push(Sender::new(Arc::clone(run), number, producers, seed).await?);
    }

    // Half of the consumers follow hot partitions, the others any.
    let all = run.partitions.len();
    for number in 0..args.consumers as usize {
        let partition = match number % 2 {
            0 => run.partitions.iter().filter(|p| p.place.is_hot()).nth(number / 2),
            _ => run.partitions.get(number * 31 % all),
        };
        if let Some(partition) = partition {
            tasks.spawn(consume::follow(Arc::clone(run), partition.place.number));
        }
    }
    for number in 0..OLD_READERS {
        tasks.spawn(consume::read_old_records(Arc::clone(run), seed ^ number));
    }

    let interval_ns = 1_000_000_000 * u64::from(args.producers) / u64::from(args.rate);
    let first_ns = run.now_ns();
    for (number, sender) in senders.into_iter().enumerate() {
        // Spread the producers evenly over the interval.
        let first_ns = first_ns + interval_ns * number as u64 / producers as u64;
        tasks.spawn(async move {
            sender.run(first_ns, interval_ns).await;
            Ok(())
        });
    }
    Ok(())
}

/// Creates a topic, and waits until all partitions have a leader that responds.
pub async fn create(client: &mut Client, topic: &NewTopic) -> Result<()> {
    client.create_topic(topic).await?;
    let described = super::plan::with_leaders(client, &topic.name).await?;
    let begun = Instant::now();
    for partition in described.partitions {
        super::plan::end_offset(client, &topic.name, partition.index).await?;
        ensure!(begun.elapsed() < TOPICS_TIMEOUT, "topic {} was not ready in time", topic.name);
    }
    Ok(())
}
