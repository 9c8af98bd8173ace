//! The section on the machine's own disk: bulk loads, backlogs, and many consumers.

use anyhow::Result;

use super::{
    BULK_LOAD, CACHED_BACKLOG, CPU_PER_MEGABYTE, CPU_SHARE, DEFAULT_BATCHES, MANY_CONSUMERS, MEGABYTES, P50,
    P99, Workplace,
};
use crate::fast_disk::{Load, Measured, Plan, Sample, direct_bytes_per_second};
use crate::figures::table::Better::{Higher, Lower};
use crate::figures::table::{Line, Reading, Table};
use crate::table::grouped;

const BULK: [(Load, &str); 4] = [
    (Load::Small, DEFAULT_BATCHES),
    (Load::Large, BULK_LOAD),
    (Load::Cached, CACHED_BACKLOG),
    (Load::Cold, "a backlog on the disk"),
];
const CONSUMERS: [(Load, &str); 1] = [(Load::Consumers, MANY_CONSUMERS)];

const MEDIAN: Reading<Sample> = (P50, Lower, |sample| Some(sample.latency?.p50_us / 1e3));
const TAIL: Reading<Sample> = (P99, Lower, |sample| Some(sample.latency?.p99_us / 1e3));
const OF_BULK: [Reading<Sample>; 4] = [
    (MEGABYTES, Higher, |sample| Some(sample.megabytes_per_second)),
    MEDIAN,
    TAIL,
    (CPU_PER_MEGABYTE, Lower, |sample| Some(sample.processor_us_per_megabyte)),
];
const OF_CONSUMERS: [Reading<Sample>; 3] = [
    (CPU_SHARE, Lower, |sample| Some(sample.processor_us_per_megabyte * sample.megabytes_per_second / 1e4)),
    MEDIAN,
    TAIL,
];

pub fn measure(place: &Workplace<'_>) -> Result<Vec<Table>> {
    let disk_rate = direct_bytes_per_second(place.bed.dir)?;
    let loads: Vec<Load> = BULK.iter().chain(&CONSUMERS).map(|(load, _)| *load).collect();
    let plan = Plan {
        loads: &loads,
        rounds: place.size(3, 1),
        seconds: place.size(6.0, 2.0),
        previous: place.previous,
        without_io_uring: false,
        with_kafka: true,
    };
    let all = plan.measure(&place.bed)?;

    let mut bulk = table(&all, &BULK, &OF_BULK);
    bulk.remarks.push(format!("The disk takes {} MB/s in direct writes.", grouped(disk_rate / 1e6)));
    Ok(vec![bulk, table(&all, &CONSUMERS, &OF_CONSUMERS)])
}

fn table(all: &[Measured], loads: &[(Load, &str)], readings: &[Reading<Sample>]) -> Table {
    let mut table = Table::new(readings);
    for (load, name) in loads {
        for measured in all.iter().filter(|measured| measured.load == *load) {
            let line = Line::new(name, measured.server, readings, &measured.samples);
            table.lines.push(line.under(measured.samples.iter().map(|sample| sample.pressure)));
        }
    }
    table
}
