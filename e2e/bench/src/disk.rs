//! `cargo xtask bench --disk`: Chronik beside Kafka when the disk is the limit. Each broker gets a modelled disk of its own.

mod brokers;
mod cases;
pub mod neighbours;
mod run;

use std::time::Duration;

use anyhow::{Result, ensure};
use chronik_faultfs::limited::{FileSystem, Limits};
use clap::ValueEnum;

pub use self::brokers::{Brokers, Latency, Program, Report};
pub use self::cases::Case;
pub use self::run::{Measured, Run, worst_second};
use super::Testbed;
use super::table::{cell, columns, ms};

/// Chronik fails the benchmark if it acknowledges nothing for more whole seconds than this.
const SILENCE_SECONDS_MAX: usize = 0;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Model {
    /// A fifth of gp3, so that two processors keep up with several brokers
    Slow,
    /// The baseline of an EBS volume of the type gp3: 125 MB/s, 3,000 operations a second
    Gp3,
    /// The same with XFS instead of ext4
    Gp3Xfs,
    /// XFS on a small part of local NVMe: 60 MB/s, with short flushes and operations to spare
    Narrow,
    /// The machine's own disk, without a limit; only for the cases that saturate one broker
    Own,
}

impl Model {
    pub fn limits(self) -> Option<Limits> {
        let gp3_times = |speed: f64| Limits {
            bytes_per_second: 125e6 * speed,
            operations_per_second: 3000.0 * speed,
            latency: Duration::from_micros(800).div_f64(speed),
        };
        match self {
            Model::Slow => Some(gp3_times(0.2)),
            Model::Gp3 | Model::Gp3Xfs => Some(gp3_times(1.0)),
            Model::Narrow => Some(Limits {
                bytes_per_second: 60e6,
                operations_per_second: 100e3,
                latency: Duration::from_micros(30),
            }),
            Model::Own => None,
        }
    }

    fn file_system(self) -> FileSystem {
        if matches!(self, Model::Gp3Xfs | Model::Narrow) { FileSystem::Xfs } else { FileSystem::Ext4 }
    }

    /// The length of a case on this disk, as a part of its length on the slow one. A modelled disk is in memory.
    fn time_factor(self) -> f64 {
        match self {
            Model::Slow => 1.0,
            Model::Gp3 | Model::Gp3Xfs | Model::Narrow | Model::Own => 0.4,
        }
    }
}

/// What to measure. An empty list stands for all.
pub struct Selection<'a> {
    pub models: &'a [Model],
    /// The length of each measurement, instead of the case's own.
    pub seconds: Option<f64>,
    pub previous: Option<&'a std::path::Path>,
    pub with_kafka: bool,
}

impl<'a> Selection<'a> {
    /// The programs to measure, the current one first.
    fn programs(&self, bed: &Testbed<'a>) -> Vec<Program<'a>> {
        let mut programs = vec![Program::Current(bed.program)];
        programs.extend(self.previous.map(Program::Previous));
        programs.extend(bed.jars.filter(|_| self.with_kafka).map(Program::Kafka));
        programs
    }
}

pub(super) fn all_if_empty<T: ValueEnum>(chosen: &[T]) -> &[T] {
    if chosen.is_empty() { T::value_variants() } else { chosen }
}

pub(super) fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Measures, and prints a table for each disk.
///
/// # Errors
/// Also if Chronik has refused a request, lost a record, fallen silent, shrunk an ISR or elected a controller.
pub fn run(bed: &Testbed<'_>, selection: &Selection<'_>, cases: &[Case]) -> Result<()> {
    let programs = selection.programs(bed);
    let mut failed = Vec::new();
    for &model in all_if_empty(selection.models) {
        let mut lines = vec![HEAD.map(String::from).to_vec()];
        for &case in all_if_empty(cases).iter().filter(|case| model != Model::Own || case.runs_on_own_disk())
        {
            let title = format!("{} on {}", name_of(&case), name_of(&model));
            eprintln!("{title}");
            let seconds = selection.seconds.unwrap_or((case.seconds() * model.time_factor()).round());
            let runs: Vec<Run<'_>> =
                programs.iter().map(|&program| Run { bed, program, model, case, seconds }).collect();

            let results = measure(&runs)?;
            if has_failed(&results[0]) {
                failed.push(title);
            }
            let kafka = results.last().filter(|_| selection.with_kafka);
            lines.extend(runs.iter().zip(&results).map(|(run, measured)| line(run, measured, kafka)));
        }
        println!("\ndisk: {}\n{}", name_of(&model), columns(&lines));
    }

    println!("{LEGEND}");
    ensure!(failed.is_empty(), "Chronik has not slowed down evenly: {}", failed.join(", "));
    Ok(())
}

/// Single brokers on slow disks need so little of the processors that they run at the same time.
fn measure(runs: &[Run<'_>]) -> Result<Vec<Measured>> {
    if runs.iter().any(|run| run.model != Model::Slow || run.case.brokers() > 1) {
        return runs.iter().map(Run::measure).collect();
    }
    std::thread::scope(|scope| {
        let threads: Vec<_> = runs.iter().map(|run| scope.spawn(|| run.measure())).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

fn has_failed(measured: &Measured) -> bool {
    let has_changed_roles = measured.isr_removals > Some(0) || measured.elections > Some(0);
    measured.errors > 0 || measured.silence_seconds() > SILENCE_SECONDS_MAX || has_changed_roles
}

const HEAD: [&str; 16] = [
    "",
    "MB/s",
    "share",
    "to Kafka",
    "worst s",
    "silence s",
    "p50 ms",
    "p99 ms",
    "p99 to Kafka",
    "written",
    "read",
    "operations",
    "CPU ms/MB",
    "errors",
    "ISR removals",
    "elections",
];

const LEGEND: &str = "share: acknowledged bytes over a disk's bandwidth. worst s: the worst second over the mean. written, read, \
                      operations: of a disk's limits.\nKafka does not flush, and has at most 128 MiB of unwritten page cache on \
                      a modelled disk.";

fn line(run: &Run<'_>, measured: &Measured, kafka: Option<&Measured>) -> Vec<String> {
    let ratio = |value: Option<f64>| cell(value, |value| format!("{value:.2}"));
    let count = |value: Option<usize>| value.map_or("-".to_owned(), |value| value.to_string());
    let limits = run.model.limits();
    let of_bandwidth =
        |bytes_per_second: f64| ratio(limits.map(|limits| bytes_per_second / limits.bytes_per_second));
    vec![
        format!("{}, {}", name_of(&run.case), run.program.name()),
        format!("{:.1}", measured.bytes_per_second / 1e6),
        of_bandwidth(measured.bytes_per_second),
        ratio(kafka.map(|kafka| measured.bytes_per_second / kafka.bytes_per_second)),
        ratio(measured.worst_second()),
        measured.silence_seconds().to_string(),
        cell(Some(measured.p50_us).filter(|us| *us > 0.0), ms),
        cell(Some(measured.p99_us).filter(|us| *us > 0.0), ms),
        ratio(kafka.map(|kafka| measured.p99_us / kafka.p99_us).filter(|ratio| ratio.is_finite())),
        of_bandwidth(measured.disk.written_bytes),
        of_bandwidth(measured.disk.read_bytes),
        ratio(limits.map(|limits| measured.disk.operations / limits.operations_per_second)),
        ratio(Some(measured.disk.processor_seconds * 1e9 / measured.bytes_per_second).filter(|ms| *ms > 0.0)),
        measured.errors.to_string(),
        count(measured.isr_removals),
        count(measured.elections),
    ]
}
