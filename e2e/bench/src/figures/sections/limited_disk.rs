//! The section on a modelled cloud disk: how much of its bandwidth a broker takes in, and quiet topics beside a backfill.

use std::panic::resume_unwind;

use anyhow::Result;

use super::{BESIDE_BACKFILL, P50, P99, Workplace};
use crate::disk::neighbours::{self, Neighbour};
use crate::disk::{Brokers, Case, Latency, Measured, Model, Program, Run};
use crate::figures::table::Better::{Higher, Lower};
use crate::figures::table::{Line, Reading, Table};
use crate::rounds::Rounds;
use crate::{CHRONIK, warm_up};

const MODEL: Model = Model::Gp3;
const ROUNDS: Rounds = Rounds { warm_up: 0, counted: 3 };
const CASES: [(Case, &str); 3] = [
    (Case::Large, "batches of 256 KiB, 6 partitions"),
    (Case::Wide, "batches of 256 KiB, 100 partitions"),
    (Case::Partitions, "batches of 16 KiB, 1,000 partitions"),
];
const NEIGHBOURS: [(Neighbour, &str); 2] =
    [(Neighbour::None, "no backfill"), (Neighbour::Bulk, BESIDE_BACKFILL)];
/// The quiet topics of Chronik by their profiles, and their names in the table.
const PROFILES: [(&str, &str); 3] = [("high", CHRONIK), ("low", "Chronik, low"), ("ultra", "Chronik, ultra")];

const SATURATION: [Reading<Measured>; 4] = [
    ("share of disk bandwidth", Higher, |run| Some(run.bytes_per_second / MODEL.limits()?.bytes_per_second)),
    (P50, Lower, |run| Some(run.p50_us / 1e3)),
    (P99, Lower, |run| Some(run.p99_us / 1e3)),
    ("disk bytes per byte", Lower, |run| Some(run.disk.written_bytes / run.bytes_per_second)),
];
const LATENCY: [Reading<Latency>; 2] =
    [(P50, Lower, |latency| Some(latency.p50_us / 1e3)), (P99, Lower, |latency| Some(latency.p99_us / 1e3))];

pub fn measure(place: &Workplace<'_>) -> Result<Vec<Table>> {
    Ok(vec![saturation(place)?, quiet_topics(place)?])
}

/// The results of all rounds for each of `chroniks`, and then for Kafka. Each run has a new broker on a new disk.
fn in_turns<'a, T>(
    place: &Workplace<'a>,
    chroniks: &[Program<'a>],
    measure: impl Fn(Brokers<'a>, f64) -> Result<T>,
) -> Result<Vec<(Program<'a>, Vec<T>)>> {
    let rounds = place.rounds(ROUNDS);
    let programs = [chroniks, &[Program::Kafka(place.bed.jars()?)]].concat();
    let mut results: Vec<_> = programs.into_iter().map(|program| (program, Vec::new())).collect();

    for (round, kafka) in rounds.iter().zip(warm_kafkas(place, rounds)?) {
        let mut kafka = Some(kafka);
        for (program, results) in round.order(&mut results) {
            eprintln!("{round}  {}", program.name());
            let brokers = match kafka.take_if(|_| program.is_kafka()) {
                Some(kafka) => kafka,
                None => Brokers::start(&place.bed, *program, MODEL, 1)?,
            };
            results.push(measure(brokers, place.size(15.0, 3.0))?);
        }
    }
    Ok(results)
}

/// A Kafka for each round. They are warmed up at the same time, and are idle until their turn.
fn warm_kafkas<'a>(place: &Workplace<'a>, rounds: Rounds) -> Result<Vec<Brokers<'a>>> {
    let bed = &place.bed;
    let mut kafkas = Vec::new();
    for round in rounds.iter() {
        let dir = bed.dir.join(format!("kafka-{}", round.number));
        kafkas.push(Brokers::start_in(dir, bed, Program::Kafka(bed.jars()?), MODEL, 1)?);
    }

    std::thread::scope(|scope| {
        let mut loads = Vec::new();
        for bootstrap in kafkas.iter().map(Brokers::bootstrap) {
            loads.push(scope.spawn(|| warm_up::kafka(bed.program, bootstrap, bed.warm_up_seconds)));
        }
        loads.into_iter().try_for_each(|load| load.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })?;
    kafkas.iter().try_for_each(Brokers::rest)?;
    Ok(kafkas)
}

fn saturation(place: &Workplace<'_>) -> Result<Table> {
    let mut table = Table::new(&SATURATION);
    for (case, load) in CASES {
        let results = in_turns(place, &[Program::Current(place.bed.program)], |brokers, seconds| {
            Run { bed: &place.bed, program: brokers.program, model: MODEL, case, seconds }.measure_on(brokers)
        })?;
        for (program, rounds) in results {
            let server = program.name();
            table.lines.push(Line::new(load, server, &SATURATION, &rounds));
            let errors: u64 = rounds.iter().map(|run| run.errors).sum();
            if errors > 0 {
                table.remarks.push(format!("Requests with errors from {server} for *{load}*: {errors}."));
            }
        }
    }
    Ok(table)
}

fn quiet_topics(place: &Workplace<'_>) -> Result<Table> {
    let mut table = Table::new(&LATENCY);
    for (neighbour, load) in NEIGHBOURS {
        let mut chroniks = vec![Program::Current(place.bed.program)];
        chroniks.extend(place.previous.filter(|_| neighbour == Neighbour::Bulk).map(Program::Previous));
        let results = in_turns(place, &chroniks, |brokers, seconds| {
            neighbours::measure(&place.bed, place.root, brokers, neighbour, seconds)
        })?;

        for (program, rounds) in results {
            // The others are shown only with the default profile. Kafka has none, so any of its quiet topics will do.
            let topics: &[_] = match program {
                Program::Current(_) => &PROFILES,
                Program::Previous(_) | Program::Kafka(_) => &[("high", program.name())],
            };
            for &(topic, server) in topics {
                let latencies: Vec<Latency> =
                    rounds.iter().filter_map(|run| run.probes.get(topic).copied()).collect();
                table.lines.push(Line::new(load, server, &LATENCY, &latencies));
            }
        }
    }
    Ok(table)
}
