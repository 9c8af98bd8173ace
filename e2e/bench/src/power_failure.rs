//! `cargo xtask power-failure`: how long three brokers with thousands of partitions take to acknowledge records again after all
//! of them were killed, when all come back and when one stays down.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_rig::kafka;
use chronik_rig::place::Place;
use chronik_rig::server::{Server, chronik_cluster};
use chronik_rig::workspace::{build_dist, target_dir};

use crate::host::{Disk, machine};
use crate::partitions::topics::{Topics, until};
use crate::rows::median;
use crate::table::{cell, columns};
use crate::{CHRONIK, KAFKA, PREVIOUS};

const BROKERS: usize = 3;
/// The number of partitions that get records.
const LOADED: usize = 100;
/// How long the brokers run before each failure, once all replicas are in sync.
const REST: Duration = Duration::from_secs(5);

/// Options of `cargo xtask power-failure`.
#[derive(clap::Args)]
pub struct Args {
    /// The number of partitions, each with three replicas
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(LOADED as i64..))]
    partitions: u32,
    /// Failures of each kind; the table shows the median and the longest time
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Also measure this `chronik` program of another version
    #[arg(long, value_name = "PROGRAM")]
    previous: Option<PathBuf>,
    /// Do not measure Kafka
    #[arg(long)]
    no_kafka: bool,
    #[command(flatten)]
    place: Place,
}

/// The seconds from the start of the brokers until all loaded partitions have acknowledged a record, for each round.
#[derive(Default)]
struct Times {
    all_back: Vec<f64>,
    one_down: Vec<f64>,
}

/// Measures one cluster after the other, and prints a table.
///
/// # Errors
/// When something cannot be built or started, or takes too long.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    let dir = args.place.run_dir(&target_dir(root).join("power-failure"))?;
    let program = args.place.program(|| build_dist(root))?;
    let topics = Topics { program: &program, partitions: args.partitions as usize, loaded: LOADED };

    let mut results = Vec::new();
    for (name, binary) in [(CHRONIK, Some(&program)), (PREVIOUS, args.previous.as_ref())] {
        let Some(binary) = binary else { continue };
        let brokers =
            chronik_cluster(binary, &dir.join(results.len().to_string()), &args.place.set, BROKERS)?;
        results.push((name, measure(name, brokers, &topics, args.rounds)?));
    }
    if !args.no_kafka {
        let brokers = kafka::cluster(&kafka::fetch_jars(root)?, &dir.join("kafka"), BROKERS)?;
        results.push((KAFKA, measure(KAFKA, brokers, &topics, args.rounds)?));
    }

    println!("\n{}", machine(&Disk::below(&dir)?));
    println!("{} partitions; seconds until {LOADED} of them acknowledge with acks=all\n", args.partitions);
    println!("{}", table(&results));
    Ok(fs::remove_dir_all(&dir)?)
}

fn measure(name: &str, mut brokers: Vec<Server>, topics: &Topics<'_>, rounds: usize) -> Result<Times> {
    topics.create(&brokers[0])?;
    let mut times = Times::default();
    for _ in 0..rounds {
        for (returning, seconds) in [(BROKERS, &mut times.all_back), (BROKERS - 1, &mut times.one_down)] {
            let took = fail(&mut brokers, returning, topics).with_context(|| name.to_owned())?;
            eprintln!("{name}: {returning} brokers acknowledge after {took:.1} s");
            seconds.push(took);
        }
    }
    Ok(times)
}

/// Kills all brokers, and starts the first `returning` ones. The others are started after the measurement.
fn fail(brokers: &mut [Server], returning: usize, topics: &Topics<'_>) -> Result<f64> {
    until(Instant::now(), || topics.are_in_sync(&brokers[0])).context("replicas in sync")?;
    until(Instant::now(), || topics.take_records(&brokers[0])).context("a producer before the failure")?;
    std::thread::sleep(REST);
    brokers.iter_mut().try_for_each(|broker| broker.kill().map(drop))?;

    let begun = Instant::now();
    brokers[..returning].iter_mut().try_for_each(|broker| broker.start_again())?;
    let took = until(begun, || topics.take_records(&brokers[0])).context("a producer")?;
    brokers[returning..].iter_mut().try_for_each(|broker| broker.start_again())?;
    Ok(took)
}

fn table(results: &[(&str, Times)]) -> String {
    let heading = ["", "all back: median", "longest", "one stays down: median", "longest"];
    let mut lines = vec![heading.map(str::to_owned).to_vec()];
    for (name, Times { all_back, one_down }) in results {
        let mut line = vec![(*name).to_owned()];
        for seconds in [all_back, one_down] {
            let figures = [median(seconds.iter().copied()), seconds.iter().copied().reduce(f64::max)];
            line.extend(figures.map(|figure| cell(figure, |seconds| format!("{seconds:.1}"))));
        }
        lines.push(line);
    }
    columns(&lines)
}
