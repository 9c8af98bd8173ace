//! The section on the write path: io_uring beside `pwrite`, and the adaptive group commit beside a fixed interval and the other
//! profiles.

use std::mem::swap;

use anyhow::{Context, Result, ensure};
use chronik_rig::kafka;
use chronik_rig::server::{Server, chronik_cluster};

use super::Workplace;
use super::producers::{READINGS, load_name};
use crate::figures::table::Better::Lower;
use crate::figures::table::{Line, Reading, Table};
use crate::files::dir_of;
use crate::load::{Setup, Size};
use crate::pressure::{self, Pressure};
use crate::rounds::Rounds;
use crate::rows::{self, Load, Row, Sample, Target};
use crate::{CHRONIK, KAFKA, write_back};

/// A server in a table. A broker tunes itself to the policy in use, so each gets a process of its own.
struct Variant {
    name: &'static str,
    target: Target,
    settings: &'static [&'static str],
}

const fn with_profile(name: &'static str, profile: &'static str) -> Variant {
    Variant { name, target: Target::Chronik(profile), settings: &[] }
}

const OF_KAFKA: Variant = Variant { name: KAFKA, target: Target::Kafka(false), settings: &[] };
const ENGINES: [Variant; 3] = [
    Variant { settings: &["chronik.wal.engine=required"], ..with_profile("Chronik, io_uring", "high") },
    Variant { settings: &["chronik.wal.engine=disabled"], ..with_profile("Chronik, pwrite", "high") },
    OF_KAFKA,
];
const FIXED: [&str; 2] =
    ["chronik.wal.profile.fixed.policy=fixed", "chronik.wal.profile.fixed.max.delay.us=100000"];
const POLICIES: [Variant; 5] = [
    with_profile(CHRONIK, "high"),
    with_profile("Chronik, low", "low"),
    with_profile("Chronik, ultra", "ultra"),
    Variant { settings: &FIXED, ..with_profile("Chronik, every 100 ms", "fixed") },
    OF_KAFKA,
];

/// One variant under one load.
struct Runs {
    /// The variant's position in its table.
    variant: usize,
    row: Row,
    samples: Vec<Sample>,
    pressures: Vec<Pressure>,
}

pub fn measure(place: &Workplace<'_>) -> Result<Vec<Table>> {
    let bed = &place.bed;
    let mut setup = Setup::new(bed.program, bed.jars, bed.dir, bed.disk);
    setup.kafka = kafka::cluster(bed.jars()?, &bed.dir.join("kafka"), 1).context(KAFKA)?;
    setup.warm_up(&row(&OF_KAFKA, Load::Loop(128)), size(place), place.quick)?;

    let engines =
        compare(place, &mut setup, &ENGINES, &[Load::Loop(1), Load::Loop(128), Load::LargeLoop(32)])?;
    let policies = compare(place, &mut setup, &POLICIES, &[Load::Loop(1), Load::Loop(128)])?;
    Ok(vec![engines, policies])
}

fn size(place: &Workplace<'_>) -> Size {
    Size { warmup: 1.0, duration: place.size(2.0, 1.0), mib: 0 }
}

fn row(variant: &Variant, load: Load) -> Row {
    let partitions = if load == Load::Loop(1) { 1 } else { 3 };
    Row { load, ..rows::row(variant.name, variant.name, variant.target, 1, partitions) }
}

/// No broker for Kafka's variant.
fn start(place: &Workplace<'_>, variant: &Variant) -> Result<Vec<Server>> {
    if variant.name == KAFKA {
        return Ok(Vec::new());
    }
    let dir = dir_of(place.bed.dir, variant.name);
    let settings: Vec<String> = variant.settings.iter().map(ToString::to_string).collect();
    chronik_cluster(place.bed.program, &dir, &settings, 1).context(variant.name)
}

fn compare(
    place: &Workplace<'_>,
    setup: &mut Setup<'_>,
    variants: &[Variant],
    loads: &[Load],
) -> Result<Table> {
    let mut brokers: Vec<Vec<Server>> =
        variants.iter().map(|variant| start(place, variant)).collect::<Result<_>>()?;
    let mut all = all_runs(variants, loads);

    for round in place.rounds(Rounds::after_warm_up(6)).iter() {
        for runs in round.order(&mut all) {
            let (sample, pressure) = run_once(place, setup, &mut brokers[runs.variant], &runs.row)?;
            eprintln!("{round}  {:<24} {:>9.0}/s", runs.row.title, sample.records_per_second);
            if round.is_counted() {
                runs.samples.push(sample);
                runs.pressures.push(pressure);
            }
        }
    }
    Ok(table(all))
}

/// Each variant under each load, in the order of the table's lines.
fn all_runs(variants: &[Variant], loads: &[Load]) -> Vec<Runs> {
    let mut all = Vec::new();
    for &load in loads {
        for (position, variant) in variants.iter().enumerate() {
            all.push(Runs { variant: position, row: row(variant, load), samples: vec![], pressures: vec![] });
        }
    }
    all
}

fn run_once(
    place: &Workplace<'_>,
    setup: &mut Setup<'_>,
    broker: &mut Vec<Server>,
    row: &Row,
) -> Result<(Sample, Pressure)> {
    write_back(setup.dir)?;

    // The setup has room for one Chronik, so it borrows the variant's for this run.
    swap(&mut setup.chronik, broker);
    let measured = pressure::watch(|| setup.measure(row, size(place)));
    swap(&mut setup.chronik, broker);

    let (sample, pressure) = measured?;
    ensure!(sample.errors == 0, "{}: {} requests have failed", row.title, sample.errors);
    Ok((sample, pressure))
}

fn table(all: Vec<Runs>) -> Table {
    // The load counts a large batch as one record, so the CPU time of a record is that of a request.
    let [rate, p50, p99, cpu_per_record, _peer_bytes] = READINGS;
    let (_title, _better, cpu_us) = cpu_per_record;
    let readings: [Reading<Sample>; 4] = [rate, p50, p99, ("CPU us per request", Lower, cpu_us)];

    let line = |runs: Runs| {
        Line::new(load_name(runs.row.load), runs.row.title, &readings, &runs.samples).under(runs.pressures)
    };
    Table { lines: all.into_iter().map(line).collect(), ..Table::new(&readings) }
}
