//! The sections that are rows of `cargo xtask bench`: one broker, three brokers, and TLS.

use anyhow::{Context, Result, ensure};

use super::{DEFAULT_BATCHES, MANY_PRODUCERS, ONE_PRODUCER, P50, P99, RATE, Workplace};
use crate::figures::table::Better::{Higher, Lower, Neither};
use crate::figures::table::{Line, Reading, Table};
use crate::load::Size;
use crate::results::Results;
use crate::rows::{Load, Measured, ROWS, Row, Sample, Target};
use crate::table::grouped;
use crate::turns::Turns;
use crate::{CHRONIK, KAFKA, PREVIOUS};

/// The keys of the rows in each section.
const ONE_BROKER: [&str; 8] = [
    "adaptive",
    "previous",
    "kafka",
    "kafka-flush",
    "lone",
    "lone-previous",
    "lone-kafka",
    "lone-kafka-flush",
];
const THREE_BROKERS: [&str; 13] = [
    "cluster",
    "cluster-quorum",
    "cluster-replicated",
    "cluster-previous",
    "cluster-kafka",
    "cluster-lone",
    "cluster-lone-quorum",
    "cluster-lone-replicated",
    "cluster-lone-kafka",
    "cluster-batches",
    "cluster-batches-kafka",
    "cluster-read",
    "cluster-read-kafka",
];
const SECURITY: [&str; 6] = ["tls", "tls-kafka", "scram", "scram-kafka", "tls-batches", "tls-batches-kafka"];

/// The number and the length of a section's runs. The speed of a virtual machine changes within minutes, so many short
/// rounds compare better than a few long ones.
struct Runs {
    rounds: usize,
    /// Those with Kafka's tools.
    tool_rounds: usize,
    /// The seconds before each run that are not measured.
    warmup: f64,
}

pub(super) const READINGS: [Reading<Sample>; 5] = [
    (RATE, Higher, |sample| Some(sample.records_per_second)),
    (P50, Lower, |sample| Some(sample.p50_us? / 1e3)),
    (P99, Lower, |sample| Some(sample.p99_us? / 1e3)),
    ("CPU us per record", Lower, |sample| Some(sample.used.processor_us? / sample.used_for?)),
    ("bytes between brokers", Neither, |sample| {
        Some(sample.used.peer_bytes.filter(|bytes| *bytes > 0.0)? / sample.used_for?)
    }),
];

pub fn one_broker(place: &Workplace<'_>) -> Result<Vec<Table>> {
    let results = measure(place, &ONE_BROKER, &Runs { rounds: 12, tool_rounds: 0, warmup: 1.0 })?;
    Ok(vec![table(&results.rows, &READINGS[..4])?])
}

pub fn three_brokers(place: &Workplace<'_>) -> Result<Vec<Table>> {
    // Each run has a new topic, which Kafka's followers may take over a second to begin fetching.
    let results = measure(place, &THREE_BROKERS, &Runs { rounds: 9, tool_rounds: 5, warmup: 2.0 })?;
    let (small_requests, with_tools) = results.rows.split_at(results.rows.len() - 4);
    Ok(vec![table(small_requests, &READINGS)?, table(with_tools, &READINGS)?])
}

pub fn security(place: &Workplace<'_>) -> Result<Vec<Table>> {
    let results = measure(place, &SECURITY, &Runs { rounds: 6, tool_rounds: 3, warmup: 1.0 })?;

    // A connection counts as a record.
    let [(_, _, rate), p50, p99, (_, _, processor_us), _] = READINGS;
    let readings = [("per second", Higher, rate), p50, p99, ("CPU us each", Lower, processor_us)];
    let mut table = table(&results.rows, &readings)?;

    let idle = results.chronik_connection_bytes.zip(results.kafka_connection_bytes);
    let (chronik, kafka) = idle.context("the memory of connections was not measured")?;
    table.remarks.push(format!(
        "An idle connection takes {} bytes of Chronik's resident memory, and {} bytes of Kafka's live heap.",
        grouped(chronik),
        grouped(kafka)
    ));
    Ok(vec![table])
}

fn measure(place: &Workplace<'_>, keys: &[&str], runs: &Runs) -> Result<Results> {
    let mut rows: Vec<&'static Row> = keys.iter().map(|key| row(key)).collect::<Result<_>>()?;
    rows.retain(|row| place.previous.is_some() || !matches!(row.target, Target::Previous(_)));
    let turns = Turns {
        rows: &rows,
        previous: place.previous,
        rounds: place.size(runs.rounds, 1),
        tool_rounds: place.size(runs.tool_rounds, 1),
        size: Size { warmup: runs.warmup, duration: place.size(2.0, 1.5), mib: place.size(256, 8) },
        quick: place.quick,
        limit: None,
        idle_connections: Some(place.size(2000, 100)),
    };
    let mut results = Results::default();
    turns.measure(&place.bed, &mut results)?;
    Ok(results)
}

fn row(key: &str) -> Result<&'static Row> {
    ROWS.iter().find(|row| row.key == key).with_context(|| format!("there is no row {key}"))
}

fn table(rows: &[Measured], readings: &[Reading<Sample>]) -> Result<Table> {
    let mut table = Table::new(readings);
    for measured in rows {
        let row = row(measured.key)?;
        let (load, server) = (load_name(row.load), server_name(row.target));
        let line = Line::new(load, &server, readings, &measured.samples).under(measured.pressures.clone());

        // One failed run of Kafka should not cost all rounds, unless it has left Kafka cold. One of Chronik may be a
        // lost record.
        let failures = measured.failures.len();
        let is_tolerable =
            failures == 0 || line.is_kafka() && measured.warmed_up && failures * 4 <= measured.samples.len();
        ensure!(is_tolerable, "{}: {}", row.title, measured.failures.join("; "));
        if failures > 0 {
            table
                .remarks
                .push(format!("Failed runs of {server} for *{load}*, which are left out: {failures}."));
        }

        let errors: u64 = measured.samples.iter().map(|sample| sample.errors).sum();
        if errors > 0 {
            table.remarks.push(format!("Requests with errors from {server} for *{load}*: {errors}."));
        }
        table.lines.push(line);
    }
    Ok(table)
}

pub(super) fn load_name(load: Load) -> &'static str {
    match load {
        Load::Loop(1) => ONE_PRODUCER,
        Load::Loop(_) => MANY_PRODUCERS,
        Load::LargeLoop(_) => "batches of 64 KiB",
        Load::Batches => DEFAULT_BATCHES,
        Load::Read => "reading",
        Load::Connections => "new connections",
    }
}

fn server_name(target: Target) -> String {
    match target {
        Target::Chronik("high") => CHRONIK.to_owned(),
        Target::Chronik(ack) => format!("{CHRONIK}, {ack}"),
        Target::Kafka(false) => KAFKA.to_owned(),
        Target::Kafka(true) => format!("{KAFKA}, flushing"),
        Target::Previous(_) => PREVIOUS.to_owned(),
        Target::Floor => "floor".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::used::Used;

    #[test]
    fn all_rows_exist() {
        for key in [&ONE_BROKER[..], &THREE_BROKERS, &SECURITY].concat() {
            row(key).unwrap();
        }
    }

    #[test]
    fn only_a_warm_kafka_may_fail_and_only_in_few_runs() {
        let sample = Sample {
            records_per_second: 1.0,
            p50_us: None,
            p99_us: None,
            used: Used::default(),
            used_for: None,
            generator_us_per_request: None,
            errors: 0,
        };
        let with_one_failure = |key: &str, runs: usize, warmed_up: bool| {
            let (samples, failures) = (vec![sample.clone(); runs], vec!["broken".to_owned()]);
            table(&[Measured { samples, failures, warmed_up, ..Measured::of(row(key).unwrap()) }], &READINGS)
        };

        assert!(with_one_failure("kafka", 14, true).unwrap().remarks[0].contains("left out: 1"));
        assert!(with_one_failure("kafka", 2, true).is_err());
        assert!(with_one_failure("kafka", 14, false).is_err());
        assert!(with_one_failure("adaptive", 14, true).is_err());
    }
}
