//! `cargo xtask bench --streams-group`: how soon a large streams group is stable, and what that costs the broker.

use std::path::Path;

use anyhow::{Context, Result};

use super::brokers::Brokers;
use super::neighbours::Java;
use super::{Model, Selection};
use crate::bench::Testbed;
use crate::bench::host::processor_s;
use crate::bench::table::columns;

/// As `LargeGroup.java` prints the first three.
const FIGURES: [&str; 4] = ["stable after s", "again after s", "tasks moved", "processor s"];
const LEGEND: &str = "200 members in 50 processes join with 2,000 tasks, of which 400 have a standby. Then one leaves. Medians of three \
                      rounds, with the processor time of all three. In parentheses: to Kafka.";

/// Measures, and prints the table.
///
/// # Errors
/// When a request fails.
pub fn run(bed: &Testbed<'_>, root: &Path, selection: &Selection<'_>) -> Result<()> {
    let java = Java { root, jars: bed.jars()?, file: "LargeGroup.java" };
    let mut results = Vec::new();
    for program in selection.programs(bed) {
        let brokers = Brokers::start(bed, program, Model::Own, 1)?;
        results.push((program, measure(&brokers, java).context(program.name())?));
        brokers.remove()?;
    }

    let kafka = results.iter().find(|(program, _)| program.is_kafka()).map(|(_, figures)| figures);
    let mut lines = vec![[""].into_iter().chain(FIGURES).map(String::from).collect()];
    for (program, figures) in &results {
        let cells = figures.iter().enumerate().map(|(index, value)| match kafka {
            Some(kafka) => format!("{value:.1} ({:.2})", value / kafka[index]),
            None => format!("{value:.1}"),
        });
        lines.push([program.name().to_owned()].into_iter().chain(cells).collect());
    }
    println!("\n{}{LEGEND}", columns(&lines));
    Ok(())
}

fn measure(brokers: &Brokers<'_>, java: Java<'_>) -> Result<Vec<f64>> {
    let mut members = java.command(brokers, "streams").start()?;
    members.wait_for_line(&["measuring"])?;

    let pid = brokers.servers[0].pid();
    let before = processor_s(pid);
    let line = members.wait_for_line(&["medians"])?;
    let medians = line.split(' ').filter_map(|word| word.parse().ok());
    Ok(medians.chain([processor_s(pid) - before]).collect())
}
