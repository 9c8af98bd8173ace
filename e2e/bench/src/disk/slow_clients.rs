//! `cargo xtask bench --slow-clients`: how long a fast consumer and a fast producer take beside clients on thin lines.

use std::path::Path;

use anyhow::{Context, Result};

use super::brokers::Brokers;
use super::neighbours::Java;
use super::{Model, Selection};
use crate::Testbed;
use crate::table::columns;

/// The budgets of a broker with 512 MiB.
const SETTINGS: [&str; 2] = ["chronik.fetch.memory.bytes=33554432", "chronik.request.memory.bytes=67108864"];
const HEAD: [&str; 5] =
    ["", "consumer alone", "beside 30 slow ones", "producer alone", "beside 100 slow ones"];
const LEGEND: &str =
    "Seconds for 40 batches of 900 kB, at most 30. Each slow client reads or writes 200 kB/s.";

/// Measures, and prints the table.
///
/// # Errors
/// When a request of a fast client fails.
pub fn run(bed: &Testbed<'_>, root: &Path, selection: &Selection<'_>) -> Result<()> {
    let java = Java { root, jars: bed.jars()?, file: "SlowClients.java" };
    let settings = [&SETTINGS.map(String::from)[..], bed.settings].concat();
    let bed = Testbed { settings: &settings, ..*bed };

    let mut lines = vec![HEAD.map(String::from).to_vec()];
    for program in selection.programs(&bed) {
        let brokers = Brokers::start(&bed, program, Model::Own, 1)?;
        brokers.create_topic("backlog", 30, None)?;
        brokers.create_topic("live", 1, None)?;
        let output = java.command(&brokers, "").output()?;
        let seconds: [f64; 4] = serde_json::from_slice(&output.stdout).context(program.name())?;
        brokers.remove()?;

        let cells = seconds.map(|seconds| format!("{seconds:.2}"));
        lines.push([program.name().to_owned()].into_iter().chain(cells).collect());
    }
    println!("\n{}{LEGEND}", columns(&lines));
    Ok(())
}
