//! `cargo xtask link`: links copy topics from three nodes of Apache Kafka to three brokers of Chronik, first while
//! brokers of both are killed, and then for an application that moves. The clients are in `e2e/differential/runner/java/link`.

mod clients;
mod cluster;
mod commands;
mod faults;
mod manual;
mod moving;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_rig::kafka;
use chronik_rig::workspace::{build, target_dir};

use self::clients::Clients;
use self::cluster::Cluster;
use chronik_rig::place::Place;

/// For any one condition, on a busy machine.
const WITHIN: Duration = Duration::from_secs(300);
/// Between two questions that each start a program.
const POLL: Duration = Duration::from_millis(250);

/// Options of `cargo xtask link`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    place: Place,
}

/// Runs the test. After a failure, the data and the logs are kept.
///
/// # Errors
/// When something cannot be built, fetched or started, when a copy differs from its source, and when the application
/// loses or repeats a result.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    let program = args.place.program(|| build(root, "chronik"))?;
    let jars = kafka::fetch_jars(root)?;
    let dir = args.place.run_dir(&target_dir(root).join("link"))?;
    test(root, args, &program, &jars, &dir).with_context(|| format!("kept: {}", dir.display()))?;
    Ok(fs::remove_dir_all(dir)?)
}

fn test(root: &Path, args: &Args, program: &Path, jars: &Path, dir: &Path) -> Result<()> {
    manual::run(root, program, jars, &dir.join("manual")).context("following the manual")?;
    let began = Instant::now();
    let clients = Clients::compile(root, jars, dir)?;
    let mut chronik = Cluster::chronik(program, &dir.join("chronik"), &args.place.set).context("Chronik")?;
    let mut kafka = Cluster::kafka(program, jars, &dir.join("kafka")).context("Kafka")?;
    println!("both clusters run after {:.0?}", began.elapsed());
    let tested = faults::run(program, &clients, &mut kafka, &mut chronik)
        .context("copying while brokers are killed")
        .and_then(|()| moving::run(program, &clients, &kafka, &chronik).context("moving an application"));
    kafka.check_alive().context("Kafka")?;
    chronik.check_alive().context("Chronik")?;
    tested
}
