//! `cargo xtask bench --neighbours`: the latency of quiet topics, measured with Java's clients, while other work saturates the disk.

mod loads;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_rig::process;

use self::loads::Load;
pub use self::loads::Neighbour;
use super::brokers::{Brokers, DiskRates, FINISH_LIMIT, Latency, Program};
use super::{Model, Selection, all_if_empty, name_of};
use crate::Testbed;
use crate::table::{cell, columns, ms};

const SECONDS: f64 = 20.0;
/// A saturating load first has to fill the caches.
const WARMUP_SECONDS: f64 = 5.0;
/// The quiet topics, by their profiles.
const PROFILES: [&str; 3] = ["low", "high", "ultra"];
/// What `Neighbours.java` measures.
const PROBES: [&str; 6] = ["low", "high", "ultra", "consumer", "commit", "transaction"];

const LEGEND: &str = "Latencies: p50 / p99 in ms. low, high, ultra: 100 small records a second to a topic with that profile, with \
                      acks=all. consumer: from\nsending such a record with `low` to reading it. commit: of an offset. transaction: \
                      of one record, which takes three writes in a row.\nMB/s: of each busy topic. of alone: their sum over that \
                      without quiet topics. busy: the part of a disk's bandwidth in use.\nKafka has no profiles, and does not flush.";

pub struct Measured {
    pub probes: BTreeMap<String, Latency>,
    /// The rate of each topic that the neighbour writes, in MB/s, and their sum without quiet topics.
    rates: Vec<f64>,
    rate_alone: Option<f64>,
    disk: DiskRates,
}

/// Runs `Neighbours.java`.
#[derive(Clone, Copy)]
struct Java<'a> {
    root: &'a Path,
    jars: &'a Path,
}

impl Java<'_> {
    fn command(self, brokers: &Brokers<'_>, words: &str) -> process::Run {
        // A small JVM, which leaves the processors to the brokers.
        let options = ["-Xmx512M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"];
        process::Run::new("java")
            .args(options)
            .args([self.jars.join("*"), self.root.join("e2e/bench/java/Neighbours.java")])
            .args([brokers.bootstrap()])
            .args(words.split_whitespace())
            .limit(FINISH_LIMIT)
    }
}

/// Measures, and prints a table for each disk. By default, that is only gp3.
///
/// # Errors
/// When a request fails.
pub fn run(
    bed: &Testbed<'_>,
    root: &Path,
    selection: &Selection<'_>,
    neighbours: &[Neighbour],
) -> Result<()> {
    let programs = selection.programs(bed);
    let models = if selection.models.is_empty() { &[Model::Gp3] } else { selection.models };

    for &model in models {
        let head = [&[""][..], &PROBES, &["low to Kafka", "MB/s", "of alone", "busy"]].concat();
        let mut lines: Vec<Vec<String>> = vec![head.into_iter().map(String::from).collect()];
        for &neighbour in all_if_empty(neighbours) {
            eprintln!("{} on {}", name_of(&neighbour), name_of(&model));
            let mut results = Vec::new();
            for &program in programs.iter().filter(|program| neighbour.runs_on(**program)) {
                let seconds = selection.seconds.unwrap_or(SECONDS);
                let brokers = Brokers::start(bed, program, model, neighbour.brokers())?;
                results.push((program, measure(bed, root, brokers, neighbour, seconds)?));
            }

            let kafka = results.iter().find(|(program, _)| program.is_kafka()).map(|(_, measured)| measured);
            lines.extend(
                results.iter().map(|(program, measured)| line(model, neighbour, *program, measured, kafka)),
            );
        }
        println!("\ndisk: {}\n{}", name_of(&model), columns(&lines));
    }
    println!("{LEGEND}");
    Ok(())
}

/// Measures new brokers beside one neighbour, and removes them.
pub(crate) fn measure(
    bed: &Testbed<'_>,
    root: &Path,
    mut brokers: Brokers<'_>,
    neighbour: Neighbour,
    seconds: f64,
) -> Result<Measured> {
    let load = Load { neighbour, model: brokers.model, java: Java { root, jars: bed.jars()? }, bed };
    let measured = probe(&mut brokers, &load, seconds).context(brokers.program.name())?;
    brokers.remove()?;
    Ok(measured)
}

fn probe(brokers: &mut Brokers<'_>, load: &Load<'_>, seconds: f64) -> Result<Measured> {
    for profile in PROFILES {
        brokers.create_topic(profile, 1, Some(profile))?;
    }
    brokers.create_topic("transactions", 1, None)?;
    let prepared = load.prepare(brokers)?;
    brokers.rest()?;
    brokers.limit_disks(true);
    let rate_alone = load.rate_alone(brokers, WARMUP_SECONDS, seconds / 2.0)?;

    // The probes run until they are told when to measure.
    let window = brokers.dir.join("window");
    let mut probes = load.java.command(brokers, "probe").args([&window]).start()?;
    probes.wait_for_line(&["probing"])?;
    let running = load.start(brokers, prepared, WARMUP_SECONDS, seconds)?;
    std::thread::sleep(Duration::from_secs_f64(WARMUP_SECONDS));
    std::fs::write(&window, "")?;
    let disk = brokers.rates_during(Duration::from_secs_f64(seconds));
    std::fs::remove_file(&window)?;

    let line = probes.wait_for_line(&["p50_us"])?;
    brokers.limit_disks(false);
    let rates = running.finish()?;
    Ok(Measured { probes: serde_json::from_str(&line).context(line)?, rates, rate_alone, disk })
}

fn line(
    model: Model,
    neighbour: Neighbour,
    program: Program<'_>,
    measured: &Measured,
    kafka: Option<&Measured>,
) -> Vec<String> {
    let mut cells = vec![format!("{}, {}", name_of(&neighbour), program.name())];
    let latency = |probe: &str| measured.probes.get(probe);
    let both = |latency: &Latency| format!("{} / {}", ms(latency.p50_us), ms(latency.p99_us));
    cells.extend(PROBES.map(|probe| latency(probe).map_or("-".to_owned(), both)));

    let against = latency("low").zip(kafka.and_then(|kafka| kafka.probes.get("low")));
    cells.push(against.map_or("-".to_owned(), |(own, kafka)| {
        format!("{:.2} / {:.2}", own.p50_us / kafka.p50_us, own.p99_us / kafka.p99_us)
    }));

    let ratio = |value: Option<f64>| cell(value, |value| format!("{value:.2}"));
    let rates: Vec<String> = measured.rates.iter().map(|rate| format!("{rate:.1}")).collect();
    cells.push(if rates.is_empty() { "-".to_owned() } else { rates.join(" + ") });
    cells.push(ratio(measured.rate_alone.map(|alone| measured.rates.iter().sum::<f64>() / alone)));
    let used_bytes = measured.disk.written_bytes + measured.disk.read_bytes;
    cells.push(ratio(model.limits().map(|limits| used_bytes / limits.bytes_per_second)));
    cells
}
