//! `cargo xtask bench`: benchmarks Chronik, Apache Kafka and a minimal reference server (the floor) on the same disk.
//!
//! Both servers run all the time, but only one of them is under load at a time. Each is warmed up before the first
//! round. The table shows medians over all rounds. With `--cluster`, three brokers run beside three nodes of Kafka.

mod chart;
mod cluster;
pub mod coordinators;
pub mod cost;
mod counts;
mod disk;
pub mod endurance;
mod fast_disk;
pub mod figures;
mod files;
mod host;
mod latency;
mod life;
mod load;
pub mod partitions;
mod perf_tools;
pub mod power_failure;
mod pressure;
mod results;
mod rounds;
mod rows;
mod security;
mod table;
pub mod throughput;
pub mod tier;
mod turns;
mod used;
mod warm_up;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use chronik_rig::kafka;
use chronik_rig::server::Server;
use chronik_rig::workspace::{build_dist, target_dir};

use chronik_rig::place::Place;
use host::{Disk, machine};
use load::Size;
use results::Results;
use rows::{Load, ROWS, Row, Target};
use turns::Turns;

/// The names of the servers in tables, with their default settings.
const CHRONIK: &str = "Chronik";
const PREVIOUS: &str = "Chronik, previous";
const KAFKA: &str = "Kafka";

/// With `--cluster`, no round begins that would take longer than this in all.
const CLUSTER_LIMIT: Duration = Duration::from_secs(12 * 60);
/// The same with `--security`.
const SECURITY_LIMIT: Duration = Duration::from_secs(400);

/// What a benchmark runs, and where.
#[derive(Clone, Copy)]
struct Testbed<'a> {
    /// The `chronik` program, which is also the load generator.
    program: &'a Path,
    /// Kafka's jars, if they are needed.
    jars: Option<&'a Path>,
    /// The directory for all data.
    dir: &'a Path,
    /// The disk of this directory.
    disk: &'a Disk,
    /// Chronik's settings, beyond its defaults.
    settings: &'a [String],
    /// How long Kafka is warmed up.
    warm_up_seconds: f64,
}

impl<'a> Testbed<'a> {
    fn new(
        program: &'a Path,
        jars: Option<&'a Path>,
        dir: &'a Path,
        disk: &'a Disk,
        settings: &'a [String],
    ) -> Self {
        Testbed { program, jars, dir, disk, settings, warm_up_seconds: warm_up::KAFKA_SECONDS }
    }

    /// With a short warm-up if `is_quick`.
    fn quick_if(self, is_quick: bool) -> Self {
        if is_quick { Testbed { warm_up_seconds: 5.0, ..self } } else { self }
    }

    fn jars(&self) -> Result<&'a Path> {
        self.jars.context("no jars of Kafka")
    }
}

/// Options of `cargo xtask bench`.
#[derive(clap::Args)]
pub struct Args {
    /// Rounds; the table shows medians [default: 5, with --cluster, --security or --fast-disk 3].
    #[arg(long)]
    rounds: Option<usize>,
    /// One short round, to check that everything works. The results are not meaningful.
    #[arg(long)]
    quick: bool,
    /// Measured duration of each run, in seconds [default: 8, with --latency 30].
    #[arg(long)]
    duration: Option<f64>,
    /// Warm-up before each run, in seconds.
    #[arg(long, default_value_t = 3.0)]
    warmup: f64,
    #[command(flatten)]
    place: Place,
    /// Also benchmark this `chronik` program of another version, in the same rounds.
    #[arg(long, value_name = "PROGRAM")]
    previous: Option<PathBuf>,
    /// Benchmark three brokers with three replicas of each partition and `acks=all`, instead of one; at most 12 minutes.
    #[arg(long)]
    cluster: bool,
    /// Benchmark producers over TLS, new connections with SCRAM, and the memory of idle connections; at most 7 minutes.
    #[arg(long, conflicts_with_all = ["cluster", "previous"])]
    security: bool,
    /// Measure percentiles of the latency under even loads, and a saturated broker; about 12 minutes.
    #[arg(long, conflicts_with_all = ["cluster", "security", "rows", "rounds"])]
    latency: bool,
    /// Count the instructions, system calls, allocations and wake-ups of a request; needs valgrind.
    #[arg(long, conflicts_with_all = ["cluster", "security", "latency", "rows", "previous"])]
    counts: bool,
    /// Measure brokers whose disks are the limit, on models of such disks; about an hour, as root.
    #[arg(long, group = "modelled", conflicts_with_all = ["cluster", "security", "latency", "counts", "rows"])]
    disk: bool,
    /// Measure quiet topics while other work saturates a modelled disk; about 20 minutes, as root.
    #[arg(long, group = "modelled", conflicts_with_all = ["cluster", "security", "latency", "counts", "rows"])]
    neighbours: bool,
    /// Measure bulk loads and backlogs on the machine's own disk, with memory limits; about 30 minutes, as root.
    #[arg(long, conflicts_with_all = ["cluster", "security", "latency", "counts", "modelled", "rows"])]
    fast_disk: bool,
    /// With --fast-disk: only these loads.
    #[arg(long, requires = "fast_disk", value_delimiter = ',')]
    loads: Vec<fast_disk::Load>,
    /// With --neighbours: only beside this work.
    #[arg(long, requires = "neighbours", value_delimiter = ',')]
    beside: Vec<disk::neighbours::Neighbour>,
    /// With --disk or --neighbours: only these disks.
    #[arg(long, requires = "modelled", value_delimiter = ',')]
    models: Vec<disk::Model>,
    /// With --disk: only these cases.
    #[arg(long, requires = "disk", value_delimiter = ',')]
    cases: Vec<disk::Case>,
    /// With --counts: fail if a request costs more than expected in the profile `ci`.
    #[arg(long, requires = "counts")]
    check: bool,
    /// Do not benchmark Kafka.
    #[arg(long)]
    no_kafka: bool,
    /// Only these rows, such as adaptive,floor
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// Do not measure memory, startup and recovery.
    #[arg(long)]
    no_life: bool,
}

/// Builds, measures, prints the table, and writes the JSON.
///
/// # Errors
/// When something cannot be built, fetched or started. Failed runs are reported in the table.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    let known = |key: &String| ROWS.iter().any(|row| row.key == key);
    if let Some(unknown) = args.rows.iter().find(|key| !known(key)) {
        let keys: Vec<_> = ROWS.iter().map(|row| row.key).collect();
        anyhow::bail!("unknown row {unknown}; the rows are {}", keys.join(", "));
    }
    let target = target_dir(root);
    let out = target.join("bench");
    fs::create_dir_all(&out)?;
    let dir = args.place.run_dir(&out.join("run"))?;
    let disk = Disk::below(&dir)?;
    let program = args.place.program(|| build_dist(root))?;
    if args.counts {
        let count = if args.check { counts::check } else { counts::run };
        count(&program, &dir, &args.place.set)?;
        return Ok(fs::remove_dir_all(&dir)?);
    }
    let chosen = chosen(args);
    // Kafka's jars contain its test tools, too.
    let needs_tools = chosen.iter().any(|row| matches!(row.load, Load::Batches | Load::Read)) && !args.disk
        || args.cases.contains(&disk::Case::Java)
        || args.disk && args.cases.is_empty();
    let has_java_clients = args.fast_disk || args.neighbours;
    let jars = match args.no_kafka && !needs_tools && !has_java_clients {
        true => None,
        false => Some(kafka::fetch_jars(root)?),
    };
    let settings = &args.place.set;
    let bed = Testbed::new(&program, jars.as_deref(), &dir, &disk, settings).quick_if(args.quick);
    if args.disk || has_java_clients {
        println!("{}", machine(&disk));
        let seconds = args.duration.or(args.quick.then_some(3.0));
        let selection = disk::Selection {
            models: &args.models,
            seconds,
            previous: args.previous.as_deref(),
            with_kafka: !args.no_kafka,
        };
        if args.disk {
            disk::run(&bed, &selection, &args.cases)?;
        } else if args.fast_disk {
            fast_disk::run(
                &bed,
                &selection,
                &args.loads,
                args.rounds.unwrap_or(if args.quick { 1 } else { 3 }),
            )?;
        } else {
            disk::neighbours::run(&bed, root, &selection, &args.beside)?;
        }
        return Ok(fs::remove_dir_all(&dir)?);
    }
    if args.latency {
        println!("{}", machine(&disk));
        let seconds = args.duration.unwrap_or(if args.quick { 2.0 } else { 30.0 });
        let comparison = latency::Comparison {
            bed,
            previous: args.previous.as_deref(),
            rounds: 1,
            seconds,
            warmup: if args.quick { 0.5 } else { args.warmup },
        };
        comparison.run(&out)?;
        return Ok(fs::remove_dir_all(&dir)?);
    }

    let mut results = Results::default();
    let measured = turns(args, &chosen).measure(&bed, &mut results);
    let measured = measured.and_then(|()| match args.no_life || args.cluster || args.security {
        true => Ok(()),
        false => measure_life(args, &bed, &mut results),
    });
    // Even after an error, show what has been measured.
    publish(&out, &disk, args, &results)?;
    measured?;
    let failed: Vec<&str> =
        results.rows.iter().filter(|row| !row.failures.is_empty()).map(|row| row.title).collect();
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    fs::remove_dir_all(&dir)?;
    Ok(())
}

/// Starts Chronik and, with `kafka`, also Kafka, with their data in `dir`, and waits until they are ready. Returns them
/// with their names for tables.
fn side_by_side(bed: &Testbed<'_>, kafka: bool) -> Result<Vec<(&'static str, Server)>> {
    let mut brokers = vec![(CHRONIK, Server::chronik(bed.program, &bed.dir.join("chronik"), bed.settings)?)];
    if kafka {
        brokers.push((KAFKA, kafka::start(bed.jars()?, &bed.dir.join("kafka"), &[])?));
    }
    for (name, broker) in &mut brokers {
        broker.wait_ready().context(*name)?;
    }
    Ok(brokers)
}

/// The same, and warms Kafka up.
fn warm_side_by_side(bed: &Testbed<'_>, kafka: bool) -> Result<Vec<(&'static str, Server)>> {
    let brokers = side_by_side(bed, kafka)?;
    if let Some((_, kafka)) = brokers.iter().find(|(name, _)| *name == KAFKA) {
        warm_up::kafka(bed.program, &kafka.bootstrap, bed.warm_up_seconds)?;
    }
    Ok(brokers)
}

/// Writes what the servers have not flushed, which the kernel would otherwise write during the next measurement.
fn write_back(dir: &Path) -> Result<()> {
    Ok(rustix::fs::syncfs(fs::File::open(dir)?)?)
}

/// The rows that the options ask for.
fn chosen(args: &Args) -> Vec<&'static Row> {
    let brokers = if args.cluster { rows::CLUSTER } else { 1 };
    let wanted = |row: &&Row| {
        row.brokers == brokers
            && row.secured == args.security
            && (args.rows.is_empty() || args.rows.iter().any(|key| key == row.key))
    };
    let possible = |row: &&Row| match row.target {
        Target::Kafka(_) => !args.no_kafka,
        Target::Previous(_) => args.previous.is_some(),
        Target::Chronik(_) | Target::Floor => true,
    };
    ROWS.iter().filter(wanted).filter(possible).collect()
}

/// The number and the length of the rounds that the options ask for.
fn turns<'a>(args: &'a Args, rows: &'a [&'static Row]) -> Turns<'a> {
    let limit = args.cluster.then_some(CLUSTER_LIMIT).or(args.security.then_some(SECURITY_LIMIT));
    let size = Size { warmup: args.warmup, duration: args.duration.unwrap_or(8.0), mib: 256 };
    let (rounds, size) = match args.quick {
        true => (1, Size { warmup: 1.0, duration: 2.0, mib: 32 }),
        false => (args.rounds.unwrap_or(if limit.is_some() { 3 } else { 5 }).max(1), size),
    };
    Turns {
        rows,
        previous: args.previous.as_deref(),
        rounds,
        tool_rounds: rounds,
        size,
        quick: args.quick,
        limit,
        idle_connections: (!args.no_life).then_some(if args.quick { 200 } else { 2000 }),
    }
}

fn measure_life(args: &Args, bed: &Testbed<'_>, results: &mut Results) -> Result<()> {
    let times = if args.quick { 1 } else { args.rounds.unwrap_or(5).clamp(1, 5) };
    results.lives = life::measure_starts(bed, times)?;
    results.recovery = Some(life::measure_recovery(bed, life::RECOVERY_BYTES)?);
    Ok(())
}

/// Prints the table and writes `bench-TIME.json` and `latest.json`.
fn publish(out: &Path, disk: &Disk, args: &Args, results: &Results) -> Result<()> {
    let machine = machine(disk);
    println!();
    println!("{machine}");
    let acks = match args.cluster {
        true => "acks=all, 3 replicas, min.insync.replicas=2",
        false => "acks=1",
    };
    println!("one 256-byte record per request, one request in flight per producer, {acks}\n");
    if args.security {
        println!("{}", security::table(results));
    } else {
        println!("{}", if args.cluster { cluster::table(results) } else { results.table() });
    }
    let json = serde_json::json!({
        "machine": machine,
        "results": results,
    });
    let json = serde_json::to_string_pretty(&json)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let path = out.join(format!("bench-{now}.json"));
    fs::write(&path, &json)?;
    fs::write(out.join("latest.json"), &json)?;
    println!("written to {}", path.display());
    Ok(())
}
