//! The section with percentiles of the latency under even loads, and its plot.

use anyhow::{Result, ensure};

use super::{P50, P99, Workplace};
use crate::figures::table::Better::{Lower, Neither};
use crate::figures::table::{Line, Reading, Table};
use crate::latency::{Comparison, Measured, plot};
use crate::table::grouped;

const READINGS: [Reading<Measured>; 5] = [
    (P50, Lower, |run| Some(run.report.latency.p50_us / 1e3)),
    (P99, Lower, |run| Some(run.report.latency.p99_us / 1e3)),
    ("p99.9 ms", Lower, |run| Some(run.report.latency.p999_us / 1e3)),
    ("end-to-end p99 ms", Lower, |run| Some(run.report.end_to_end.as_ref()?.p99_us / 1e3)),
    ("bare flush p99 ms", Neither, |run| Some(run.disk.p99_us / 1e3)),
];

pub fn measure(place: &Workplace<'_>) -> Result<Vec<Table>> {
    let comparison = Comparison {
        bed: place.bed,
        previous: None,
        rounds: place.size(3, 1),
        seconds: place.size(12.0, 1.0),
        warmup: place.size(2.0, 0.5),
    };
    let runs = comparison.even()?;

    // Such a run would have a latency of 0.
    for run in &runs {
        ensure!(
            place.quick || run.report.records_per_second > 0.0,
            "{}: no record was acknowledged",
            run.server
        );
    }

    let mut table = Table::new(&READINGS);
    let mut plotted = Vec::new();
    for rounds in runs.chunk_by(|one, next| one.server == next.server && one.report.rate == next.report.rate)
    {
        let middle = with_median_p99(rounds);
        let load = format!("{} records/s", grouped(middle.report.rate.unwrap_or(0) as f64));
        let line = Line::new(&load, middle.server, &READINGS, rounds);
        table.lines.push(line.under(rounds.iter().map(|run| run.pressure)));
        plotted.push(middle);
    }

    plot::draw(&plotted, place.plot)?;
    Ok(vec![table])
}

/// The run that the plot shows, so that the plot and the table have the same p99.
fn with_median_p99(rounds: &[Measured]) -> &Measured {
    let mut sorted: Vec<&Measured> = rounds.iter().collect();
    sorted.sort_by(|one, other| one.report.latency.p99_us.total_cmp(&other.report.latency.p99_us));
    sorted[sorted.len() / 2]
}
