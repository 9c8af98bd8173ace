//! The section on a modelled cloud disk: how much of its bandwidth a broker takes in, and quiet topics beside a backfill.

use anyhow::Result;

use super::{BESIDE_BACKFILL, DISK_SHARE, MANY_PARTITIONS, P50, P99, SATURATING_BATCHES, Workplace};
use crate::disk::neighbours::{self, Neighbour};
use crate::disk::{Case, Latency, Measured, Model, Program, Run};
use crate::figures::table::Better::{Higher, Lower};
use crate::figures::table::{Line, Reading, Table};
use crate::rounds::Rounds;
use crate::{CHRONIK, KAFKA};

const MODEL: Model = Model::Gp3;
const ROUNDS: Rounds = Rounds { warm_up: 0, counted: 3 };
const CASES: [(Case, &str); 3] = [
    (Case::Large, SATURATING_BATCHES),
    (Case::Wide, "batches of 256 KiB, 100 partitions"),
    (Case::Partitions, MANY_PARTITIONS),
];
const NEIGHBOURS: [(Neighbour, &str); 2] =
    [(Neighbour::None, "no backfill"), (Neighbour::Bulk, BESIDE_BACKFILL)];
/// The quiet topics of Chronik by their profiles, and their names in the table.
const PROFILES: [(&str, &str); 3] = [("high", CHRONIK), ("low", "Chronik, low"), ("ultra", "Chronik, ultra")];

const SATURATION: [Reading<Measured>; 4] = [
    (DISK_SHARE, Higher, |run| Some(run.bytes_per_second / MODEL.limits()?.bytes_per_second)),
    (P50, Lower, |run| Some(run.p50_us / 1e3)),
    (P99, Lower, |run| Some(run.p99_us / 1e3)),
    ("disk bytes per byte", Lower, |run| Some(run.disk.written_bytes / run.bytes_per_second)),
];
const LATENCY: [Reading<Latency>; 2] =
    [(P50, Lower, |latency| Some(latency.p50_us / 1e3)), (P99, Lower, |latency| Some(latency.p99_us / 1e3))];

pub fn measure(place: &Workplace<'_>) -> Result<Vec<Table>> {
    Ok(vec![saturation(place)?, quiet_topics(place)?])
}

/// The results of all rounds for Chronik, and for Kafka.
fn in_turns<'a, T>(
    place: &Workplace<'a>,
    measure: impl Fn(Program<'a>, f64) -> Result<T>,
) -> Result<[Vec<T>; 2]> {
    let programs = [Program::Current(place.bed.program), Program::Kafka(place.bed.jars()?)];
    let mut results = [Vec::new(), Vec::new()];
    for round in place.rounds(ROUNDS).iter() {
        for (program, results) in round.order(programs.into_iter().zip(&mut results)) {
            eprintln!("{round}  {}", program.name());
            results.push(measure(program, place.size(15.0, 3.0))?);
        }
    }
    Ok(results)
}

fn saturation(place: &Workplace<'_>) -> Result<Table> {
    let mut table = Table::new(&SATURATION);
    for (case, load) in CASES {
        let results = in_turns(place, |program, seconds| {
            Run { bed: &place.bed, program, model: MODEL, case, seconds }.measure()
        })?;
        for (server, rounds) in [CHRONIK, KAFKA].into_iter().zip(results) {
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
        let [chronik, kafka] = in_turns(place, |program, seconds| {
            neighbours::measure(&place.bed, place.root, (program, MODEL, neighbour), seconds)
        })?;

        // Kafka has no profiles, so any of its quiet topics will do.
        let lines = PROFILES
            .map(|(topic, server)| (topic, server, &chronik))
            .into_iter()
            .chain([("high", KAFKA, &kafka)]);
        for (topic, server, rounds) in lines {
            let latencies: Vec<Latency> =
                rounds.iter().filter_map(|run| run.probes.get(topic).copied()).collect();
            table.lines.push(Line::new(load, server, &LATENCY, &latencies));
        }
    }
    Ok(table)
}
