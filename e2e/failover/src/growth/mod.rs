//! Two tests of how a broker copes with size.
//!
//! - `costs` runs operations at one size and at ten times that size, and compares what they cost.
//! - `limits` fills a broker that has a memory limit until it refuses, and then kills and restarts it.

mod costs;
mod limits;
mod meter;
mod objects;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::ValueEnum;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::meter::Unit;
use self::objects::Dimension;

/// Compare the costs of a broker at two sizes, and fill one with a memory limit until it refuses
#[derive(clap::Parser)]
#[command(name = "chronik-growth")]
pub struct Options {
    /// The program `chronik`, built with debug assertions
    #[arg(long)]
    program: PathBuf,
    /// The directory for data and logs, which stay after a failure
    #[arg(long)]
    dir: PathBuf,
    /// Run only this test
    #[arg(long)]
    only: Option<Test>,
    /// Compare the costs only in these dimensions
    #[arg(long, value_delimiter = ',')]
    dimensions: Vec<Dimension>,
    /// Multiplies the sizes at which the costs are compared
    #[arg(long, default_value_t = 1)]
    scale: usize,
    /// How long an idle broker is watched
    #[arg(long, default_value_t = 60)]
    idle_seconds: u64,
    /// Also count instructions; needs valgrind
    #[arg(long)]
    instructions: bool,
    /// The memory limit of the broker that is filled
    #[arg(long, default_value_t = 512)]
    limit_mib: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Test {
    Costs,
    Limits,
}

/// Runs the tests, and prints a table for each.
///
/// # Errors
/// If a cost grows too fast, or a broker does not survive what it has accepted.
pub async fn run(options: &Options) -> Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let dir = std::path::absolute(&options.dir)?.join(format!("run-{}", std::process::id()));

    let mut result = Ok(());
    if options.only != Some(Test::Limits) {
        result = costs::run(options, &dir.join("bytes"), &[Unit::Allocated, Unit::Written]).await;
        if options.instructions {
            result = result.and(costs::run(options, &dir.join("instructions"), &[Unit::Instructions]).await);
        }
    }
    if options.only != Some(Test::Costs) {
        result = result.and(limits::run(options, &dir.join("limits")).await);
    }

    result.with_context(|| format!("logs and data of the brokers are in {}", dir.display()))?;
    // A test that has skipped itself has created nothing.
    if dir.exists() {
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(())
}
