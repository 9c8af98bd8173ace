//! What happens to a cluster over the years, under load: it grows and shrinks, is restarted, gets new disks and new versions, and is balanced.
//! Brokers, clients and the check of every record are those of [the failover test](crate). There are no faults here, so each
//! command must succeed at its first attempt, and no partition may fall below `min.insync.replicas`.

mod balance;
mod disks;
mod features;
mod growth;
mod repair;
mod restart;
mod run;
mod table;
mod upgrade;
pub mod watch;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use self::run::Run;
use self::table::Table;
use crate::broker::Peers;
use crate::cluster::REPLICAS;
use crate::launch;

/// What a run does.
#[derive(clap::Args, Clone, Debug)]
pub struct Options {
    /// Run only this part; can be repeated
    #[arg(long = "part", value_name = "PART")]
    pub parts: Vec<Part>,
    /// The current version of the broker
    #[arg(long, default_value = "target/ci/chronik")]
    pub program: PathBuf,
    /// The previous release, for the parts `upgrade` and `upgrade-below-floor`
    #[arg(long, value_name = "PROGRAM")]
    pub previous: Option<PathBuf>,
    /// The release before that, for the part `upgrade-below-floor`
    #[arg(long, value_name = "PROGRAM")]
    pub below_floor: Option<PathBuf>,
    /// A version without clusters, for the part `upgrade-single`
    #[arg(long, value_name = "PROGRAM")]
    pub single: Option<PathBuf>,
    /// Directory on a real disk for data and logs; it is emptied, and kept after a failure
    #[arg(long, default_value = "target/lifecycle")]
    pub dir: PathBuf,
    /// Records of 1 KiB a second
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(100..=100_000))]
    pub rate: u64,
    /// What the topic holds before the first step of each part, in MiB
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(16..=4_096))]
    pub data_mib: u64,
    /// Keep logs and data also if nothing has failed
    #[arg(long)]
    pub keep: bool,
    /// Set a configuration key of all brokers; can be repeated
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub set: Vec<String>,
}

/// Each part has a cluster of its own.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Part {
    /// One broker grows to three, to five, and shrinks to three
    Growth,
    /// A rolling restart by the calls of the operator
    Restart,
    /// A disk is replaced, and the old one refused
    Disks,
    /// A damaged segment is repaired
    Repair,
    /// Three brokers are upgraded, go back, and are upgraded for good
    Upgrade,
    /// Three brokers whose feature level is too low for an upgrade are told so, and are upgraded once it is raised
    UpgradeBelowFloor,
    /// A broker of a version without clusters is upgraded, and grows to three
    UpgradeSingle,
    /// Five brokers on small disks get a skewed load, without and with balancing; `--rate` and `--data-mib` do not apply
    Balance,
}

/// Runs the parts, and prints a table of their steps.
///
/// # Errors
/// If a part has failed. The others are run nevertheless.
pub async fn run(options: &Options) -> Result<()> {
    let dir = std::path::absolute(&options.dir)?;
    let _lock = launch::prepare(&dir)?;
    let parts = if options.parts.is_empty() { Part::value_variants() } else { &options.parts };
    let (mut table, mut failed) = (Table::new(), Vec::new());
    for part in parts {
        let name = part.to_possible_value().context("a part without a name")?.get_name().to_owned();
        println!("\n{name}");
        table.heading(&name);
        match run_part(*part, options, &dir.join(&name), &mut table).await {
            Ok(()) if options.keep => {}
            Ok(()) => std::fs::remove_dir_all(dir.join(&name))?,
            Err(error) => {
                println!("FAILED: {error:#}");
                table.heading("  FAILED");
                failed.push(name);
            }
        }
    }
    println!("\n{}", table.text);
    ensure!(failed.is_empty(), "{} failed; logs and data are in {}", failed.join(", "), dir.display());
    Ok(())
}

async fn run_part(part: Part, options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let new = &options.program;
    let previous = || options.previous.as_ref().context("it needs --previous");
    let (first, brokers, founder) = match part {
        Part::Growth => (new, 1, Peers::Listener),
        Part::Restart | Part::Disks | Part::Repair => (new, REPLICAS, Peers::Listener),
        Part::Upgrade => (previous()?, REPLICAS, Peers::Listener),
        Part::UpgradeBelowFloor => {
            (options.below_floor.as_ref().context("it needs --below-floor")?, REPLICAS, Peers::Listener)
        }
        Part::UpgradeSingle => (options.single.as_ref().context("it needs --single")?, 1, Peers::None),
        Part::Balance => return balance::run(options, dir, table).await,
    };
    let mut run = Run::start(
        options,
        dir,
        first,
        brokers,
        founder,
        matches!(part, Part::Upgrade | Part::UpgradeBelowFloor),
    )
    .await?;
    match part {
        Part::Growth => growth::run(&mut run).await?,
        Part::Restart => restart::run(&mut run).await?,
        Part::Disks => disks::run(&mut run).await?,
        Part::Repair => repair::run(&mut run).await?,
        Part::Upgrade => upgrade::three_brokers(&mut run, first, new).await?,
        Part::UpgradeBelowFloor => upgrade::below_floor(&mut run, previous()?, new).await?,
        Part::UpgradeSingle => upgrade::single_broker(&mut run, new).await?,
        Part::Balance => unreachable!("it has a load of its own"),
    }
    run.finish(table).await
}

/// Shows the message of a refusal, and checks that it has these words.
fn expect_message(message: &str, words: &str) -> Result<()> {
    println!("    {message}");
    ensure!(message.contains(words), "the message does not say {words:?}: {message}");
    Ok(())
}
