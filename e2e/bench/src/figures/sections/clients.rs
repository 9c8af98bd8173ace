//! The sections in which Kafka's Java clients use one broker: throughput, compression, groups and transactions.

use anyhow::{Result, ensure};

use super::{DEFAULT_BATCHES, P50, P99, RATE, Workplace};
use crate::figures::table::Better::{Higher, Lower};
use crate::figures::table::{Line, Reading, Table};
use crate::rounds::Rounds;
use crate::{coordinators, cost, throughput};

/// The titles of the rows of `cargo xtask coordinators` that are published.
const COORDINATOR_ROWS: [&str; 4] = [
    "transactions of 1 record, 1 producer",
    "transactions of 100 records, 8 producers",
    "offset commits, 1 member",
    "offset commits, 8 members",
];

pub fn throughput(place: &Workplace<'_>) -> Result<Vec<Table>> {
    const WRITING: [Reading<throughput::Sample>; 4] = [
        (RATE, Higher, |sample| Some(sample.produced.records_per_second)),
        (P50, Lower, |sample| Some(sample.produced.p50_ms)),
        (P99, Lower, |sample| Some(sample.produced.p99_ms)),
        ("disk bytes per byte", Lower, |sample| sample.amplification),
    ];
    const READING: [Reading<throughput::Sample>; 1] =
        [(RATE, Higher, |sample| Some(sample.consumed_per_second))];

    let plan = throughput::Plan {
        rounds: place.rounds(Rounds::after_warm_up(5)),
        mib: place.size(512, 8),
        record_bytes: 1024,
        partitions: &[6],
        with_kafka: true,
    };
    let rows = plan.measure(&place.bed)?;

    let mut table = Table::new(&WRITING);
    for row in &rows {
        let line = Line::new(DEFAULT_BATCHES, row.server, &WRITING, &row.samples);
        table.lines.push(line.under(row.samples.iter().map(|sample| sample.writing)));
    }
    for row in &rows {
        let mut line = Line::new("reading", row.server, &READING, &row.samples);
        line.values.resize(WRITING.len(), Vec::new());
        table.lines.push(line.under(row.samples.iter().map(|sample| sample.reading)));
    }
    Ok(vec![table])
}

pub fn compression(place: &Workplace<'_>) -> Result<Vec<Table>> {
    const READINGS: [Reading<f64>; 1] = [("CPU ms per MiB", Lower, |us_per_mib| Some(us_per_mib / 1e3))];

    let rounds = place.rounds(Rounds::after_warm_up(3));
    let mut table = Table::new(&READINGS);
    for row in cost::measure_codecs(&place.bed, rounds, place.size(192, 4))? {
        let load = row.codec.filter(|codec| *codec != "none").unwrap_or("uncompressed");
        table.lines.push(Line::new(load, row.server, &READINGS, &row.us_per_mib).under(row.pressures));
    }
    Ok(vec![table])
}

pub fn coordinators(place: &Workplace<'_>) -> Result<Vec<Table>> {
    const READINGS: [Reading<coordinators::Sample>; 1] =
        [("per second", Higher, |sample| sample.figures.first().copied())];

    let mut rows = coordinators::rows(place.size(3.0, 0.5));
    rows.retain(|row| COORDINATOR_ROWS.contains(&row.title));
    let plan = coordinators::Plan {
        root: place.root,
        rows: &rows,
        rounds: place.rounds(Rounds::after_warm_up(3)),
        with_kafka: true,
    };
    let servers = plan.measure(&place.bed)?;

    let mut table = Table::new(&READINGS);
    for (at, row) in rows.iter().enumerate() {
        for measured in &servers {
            let samples = &measured.rows[at];
            let has_stalled = samples.iter().any(|sample| sample.figures.contains(&0.0));
            ensure!(place.quick || !has_stalled, "{}, {}: none was completed", measured.server, row.title);

            let line = Line::new(row.title, measured.server, &READINGS, samples);
            table.lines.push(line.under(samples.iter().map(|sample| sample.pressure)));
        }
    }
    Ok(vec![table])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_published_rows_of_the_coordinators_exist() {
        let rows = coordinators::rows(1.0);
        for title in COORDINATOR_ROWS {
            assert!(rows.iter().any(|row| row.title == title), "{title}");
        }
    }
}
