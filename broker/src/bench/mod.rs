//! `chronik bench`: a load generator for any Kafka-protocol broker, which can also verify the records, and
//! `chronik bench floor`, a minimal server to compare with.

mod compare;
mod connections;
mod consumer;
mod dial;
mod endurance;
mod engine;
mod floor;
mod frame;
mod ledger;
mod plan;
mod planning;
mod producer;
mod report;
mod response;
mod standard;
mod stats;
mod temporary_topic;
mod unoptimised;
mod verify;
mod wire;

use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use chronik_client::{Acks, Client, NewTopic};
use chronik_logic_data::units;
use clap::{Args, Subcommand};
pub use dial::Dialer;
pub use engine::{Engine, Load, Outcome};
pub use floor::{Flush, ensure_on_disk};
pub use plan::{Plan, Target};
pub use report::{FloorGroups, Latency, Report, grouped};
use tokio::runtime::Runtime;
use tokio::sync::watch;
pub use verify::Verification;

use crate::cli::{Server, count, key_value, note, runtime};

/// Options of `chronik bench`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArgs {
    #[command(subcommand)]
    command: Option<BenchCommand>,
    #[command(flatten)]
    server: Server,
    #[command(flatten)]
    load: LoadArgs,
    /// Topic to produce to, created if it does not exist [default: a new one, deleted afterwards]
    #[arg(long, short)]
    topic: Option<String>,
    /// Number of partitions of a new topic [default: num.partitions of the broker]
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Number of replicas of a new topic [default: default.replication.factor of the broker]
    #[arg(long, value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// WAL profile of a new topic (Chronik only: sets chronik.wal.profile)
    #[arg(long, value_name = "NAME")]
    wal_profile: Option<String>,
    /// Setting of a new topic; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = key_value)]
    topic_config: Vec<(String, String)>,
    /// Acknowledgements to wait for: 0 (none), 1 (the leader) or all (all in-sync replicas)
    #[arg(long, default_value = "1")]
    acks: Acks,
    /// Use idempotent producers, which retry requests without a response (implies --acks all)
    #[arg(long)]
    idempotent: bool,
    /// Read all records back afterwards and verify them
    #[arg(long)]
    verify: bool,
    /// Consume the records during the load, and measure the end-to-end latency
    #[arg(long, requires = "rate")]
    end_to_end: bool,
    /// Keep the topic even if it was created for this run
    #[arg(long)]
    keep_topic: bool,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Measure a minimal server that only receives, writes, flushes and responds, as the upper limit of this machine
    Floor(FloorArgs),
    /// Load many partitions for a long time, with retention and compaction, and verify every record
    Endurance(endurance::EnduranceArgs),
    /// Send the same records to two brokers, and compare the results of compaction
    Compare(compare::CompareArgs),
    /// Measure how many connections a broker accepts and authenticates per second, or keep many of them open
    Connections(connections::ConnectionsArgs),
    /// Measure what balancing costs the active controller, for a large cluster that exists only in memory
    Planning(planning::PlanningArgs),
    /// Run the standard loads against a cluster of Chronik or Kafka, and print a table for comparing or sizing clusters
    Standard(standard::StandardArgs),
}

/// Options of `chronik bench floor`.
#[derive(Debug, Args)]
pub struct FloorArgs {
    /// Directory for a temporary file of 256 MiB, on the disk to be measured
    #[arg(long)]
    dir: PathBuf,
    /// How writes are made durable
    #[arg(long, value_enum, default_value = "dsync")]
    flush: Flush,
    /// Run only the server, until standard input ends
    #[arg(long, hide = true)]
    serve: bool,
    #[command(flatten)]
    load: LoadArgs,
}

#[derive(Debug, Args)]
struct LoadArgs {
    /// Number of producers, each with its own connection
    #[arg(long, default_value = "128", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    producers: u32,
    /// Maximum number of unanswered requests per producer
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    in_flight: u32,
    /// Size of each record's value, such as 256 or 1KiB
    #[arg(long, default_value = "256", value_parser = record_bytes)]
    record_bytes: u32,
    /// Number of records in each request
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    records_per_batch: u32,
    /// Records per second, sent at regular intervals regardless of responses; latency is then measured from the
    /// scheduled time [default: as fast as responses arrive]
    #[arg(long, value_name = "RECORDS", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// With --rate: when a producer has fallen behind, send the records of up to this many requests as one batch, as Kafka's
    /// producer would
    #[arg(long, value_name = "REQUESTS", default_value = "1", requires = "rate")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    accumulate: u32,
    /// Duration of the measurement, in seconds
    #[arg(long, default_value = "10", value_parser = seconds)]
    duration: Duration,
    /// Duration of the load before the measurement, in seconds
    #[arg(long, default_value = "3", value_parser = seconds)]
    warmup: Duration,
    /// Seed for the contents of the records [default: from the clock]
    #[arg(long)]
    seed: Option<u64>,
    /// Write the result as JSON to this file, or to standard output with -
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Print no progress
    #[arg(long, short)]
    quiet: bool,
}

fn seconds(text: &str) -> Result<Duration, String> {
    let duration = units::duration(text)?;
    if duration.as_secs() <= 86_400 { Ok(duration) } else { Err("must be at most 86400 seconds".to_owned()) }
}

fn record_bytes(text: &str) -> Result<u32, String> {
    match units::size(text)? {
        bytes @ 28..=16_777_216 => Ok(bytes as u32),
        _ => Err("must be between 28 and 16777216 bytes".to_owned()),
    }
}

fn seed_from_clock() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}

/// How long to wait for a broker that is not reachable after the load, before reading back.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum total size of the records in a request, in bytes.
const BATCH_BYTES_MAX: u64 = 32 << 20;

impl LoadArgs {
    fn load(&self, acks: Acks, keep_ledger: bool) -> Result<Load> {
        let batch_bytes = u64::from(self.record_bytes) * u64::from(self.records_per_batch);
        ensure!(
            batch_bytes <= BATCH_BYTES_MAX,
            "--record-bytes times --records-per-batch is {batch_bytes}; the maximum is {BATCH_BYTES_MAX}"
        );
        ensure!(
            self.accumulate == 1
                || !keep_ledger && batch_bytes * u64::from(self.accumulate) <= BATCH_BYTES_MAX,
            "--accumulate cannot be combined with --verify, and must not lead to batches of more than {BATCH_BYTES_MAX} bytes"
        );
        ensure!(!self.duration.is_zero(), "--duration must not be zero");

        Ok(Load {
            producers: self.producers,
            in_flight: self.in_flight,
            record_bytes: self.record_bytes as usize,
            records_per_batch: self.records_per_batch,
            acks,
            warmup: self.warmup,
            duration: self.duration,
            rate: self.rate,
            accumulate: self.accumulate,
            seed: self.seed.unwrap_or_else(seed_from_clock),
            keep_ledger,
            producers_before: 0,
        })
    }

    fn run(&self, engine: Engine<'_>) -> Result<Outcome> {
        let quiet = self.quiet;
        engine.run(|second| {
            if !quiet {
                note(report::progress(second));
            }
        })
    }

    fn publish(&self, report: &Report) -> Result<()> {
        let json = || serde_json::to_string_pretty(report);
        let mut out = std::io::stdout().lock();
        match &self.json {
            None => writeln!(out, "{report}")?,
            Some(path) if path.as_os_str() == "-" => {
                // Standard output is reserved for the JSON, so the table goes to standard error.
                if !self.quiet {
                    note(report);
                }
                writeln!(out, "{}", json()?)?;
            }
            Some(path) => {
                let written = std::fs::write(path, json()? + "\n");
                written.with_context(|| format!("cannot write {}", path.display()))?;
                writeln!(out, "{report}")?;
            }
        }
        Ok(())
    }
}

/// Runs `chronik bench`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// When a server cannot be reached or returns an error, when nothing was acknowledged, or when acknowledged records are
/// missing. The message is for the user.
pub fn run(args: BenchArgs) -> Result<()> {
    // Each producer needs a file descriptor.
    chronik_server_kafka::net::descriptors::raise_limit();
    let is_floor_server = matches!(&args.command, Some(BenchCommand::Floor(floor)) if floor.serve);
    if !is_floor_server {
        unoptimised::warn_about_this_program();
    }

    match &args.command {
        Some(BenchCommand::Floor(floor)) => run_floor(floor),
        Some(BenchCommand::Endurance(endurance)) => endurance::run(endurance),
        Some(BenchCommand::Compare(compare)) => compare::run(compare),
        Some(BenchCommand::Connections(connections)) => connections::run(connections),
        Some(BenchCommand::Planning(planning)) => planning::run(planning),
        Some(BenchCommand::Standard(standard)) => standard::run(standard),
        None => run_broker(&args),
    }
}

fn run_broker(args: &BenchArgs) -> Result<()> {
    ensure!(
        !(args.idempotent && args.acks == Acks::None),
        "--idempotent requires acknowledgements by all in-sync replicas and cannot be combined with --acks 0"
    );
    let acks = if args.idempotent { Acks::All } else { args.acks };
    let load = args.load.load(acks, args.verify)?;

    let runtime = runtime()?;
    let mut client = runtime.block_on(args.server.connect())?;
    runtime.block_on(unoptimised::warn_about_brokers(&args.server));

    // Only a topic that this run names and creates is deleted afterwards.
    let topic = args.new_topic(load.seed);
    let is_own = args.topic.is_none() && !args.keep_topic;
    let temporary = is_own && runtime.block_on(client.topic(&topic.name)).is_err();
    if temporary {
        temporary_topic::delete_on_signal(&args.server, &topic.name)?;
    }

    let mut verification_failed = false;
    let measured = args.measure(&runtime, &mut client, &topic, &load, &mut verification_failed);
    if temporary && !verification_failed {
        measured.and(runtime.block_on(temporary_topic::delete(&args.server, &topic.name)))
    } else {
        measured
    }
}

impl BenchArgs {
    fn new_topic(&self, seed: u64) -> NewTopic {
        let mut configs = self.topic_config.clone();
        if let Some(profile) = &self.wal_profile {
            configs.push(("chronik.wal.profile".to_owned(), profile.clone()));
        }
        NewTopic {
            name: self.topic.clone().unwrap_or_else(|| temporary_topic::name(seed)),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            configs,
        }
    }

    /// Runs the load and prints the results. Sets `verification_failed` if records are wrong, missing or unreadable, so that the
    /// topic is kept as evidence.
    fn measure(
        &self,
        runtime: &Runtime,
        client: &mut Client,
        topic: &NewTopic,
        load: &Load,
        verification_failed: &mut bool,
    ) -> Result<()> {
        let identities = self.idempotent.then_some(load.producers as usize);
        let plan = runtime.block_on(plan::prepare(client, topic, identities))?;
        let (outcome, end_to_end) = self.produce_and_consume(runtime, &plan, load)?;

        let mut report = Report::new("broker", &self.server.addresses(), &plan, load, &outcome);
        report.end_to_end = end_to_end;
        report.idempotent = self.idempotent;

        let acknowledged = outcome.stats.requests_all;
        let mut read = Ok(());
        if self.verify {
            match runtime.block_on(self.verify(outcome, load, &plan)) {
                Ok(verification) => report.verification = Some(verification),
                Err(error) => read = Err(error),
            }
        }
        let good = report.verification.as_ref().is_none_or(Verification::is_good);
        *verification_failed = read.is_err() || !good;

        // Print the measurements even if reading back has failed. A failed read and missing records take precedence
        // over an output error.
        let published = self.load.publish(&report);
        read?;
        ensure!(good, "acknowledged records are missing or wrong in topic {}", plan.topic);
        ensure!(acknowledged > 0, "nothing was acknowledged");
        published
    }

    fn produce_and_consume(
        &self,
        runtime: &Runtime,
        plan: &Plan,
        load: &Load,
    ) -> Result<(Outcome, Option<Latency>)> {
        let config = self.server.config();
        let engine = Engine::new(plan, load, Dialer::new(&config, runtime)?)?;
        if !self.end_to_end {
            return Ok((self.load.run(engine)?, None));
        }
        let transport = config.transport(config.uses_tls).map_err(anyhow::Error::msg)?;
        let (begun, (end, ended)) = (engine.begun(), watch::channel(false));
        std::thread::scope(|scope| {
            let consumers = scope.spawn(move || consumer::consume(plan, load, transport, begun, ended));
            let outcome = self.load.run(engine);
            end.send_replace(true);
            let latency = consumers.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            Ok((outcome?, Some(Latency::of(&latency.context("the end-to-end consumers failed")?))))
        })
    }

    async fn verify(&self, outcome: Outcome, load: &Load, plan: &Plan) -> Result<Verification> {
        // Use a new client, and retry: the broker may have been restarted during the load.
        let begun = Instant::now();
        let mut client = loop {
            match self.server.connect().await {
                Err(_) if begun.elapsed() < RECONNECT_TIMEOUT => {
                    tokio::time::sleep(RECONNECT_TIMEOUT / 300).await
                }
                connected => break connected?,
            }
        };
        let verifier = verify::Verifier::new(outcome.ledger, load.seed, load.records_per_batch, plan.created);
        let on_progress = |records| {
            if !self.load.quiet {
                note(format_args!("        read back {}", count(grouped(records), "record")));
            }
        };
        verifier.read_back(&mut client, plan, on_progress).await.context("cannot read the records back")
    }
}

fn run_floor(args: &FloorArgs) -> Result<()> {
    if args.serve {
        return floor::serve(&args.dir, args.flush);
    }

    ensure_on_disk(&args.dir)?;
    let load = args.load.load(Acks::Leader, false)?;
    let floor = floor::Floor::start(&args.dir, args.flush)?;
    let plan = Plan {
        version: floor::VERSION,
        topic: "floor".to_owned(),
        topic_id: uuid::Uuid::nil(),
        targets: vec![Target { index: 0, address: floor.address.clone(), start_offset: 0 }],
        identities: Vec::new(),
        created: false,
    };

    let outcome = args.load.run(Engine::new(&plan, &load, Dialer::Plaintext)?)?;
    let mut report = Report::new("floor", &floor.address, &plan, &load, &outcome);
    report.floor = Some(floor.finish()?);
    args.load.publish(&report)?;
    ensure!(outcome.stats.requests_all > 0, "nothing was acknowledged");
    Ok(())
}
