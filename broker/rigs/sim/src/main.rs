//! The simulator: clusters of real brokers and their clients, on a simulated operating system ([`os`]). It is a test, not a
//! stable interface.
//!
//! A seed draws a [mix] of features and [faults], and determines the whole [run]. The [oracle] knows only what the
//! [clients] have seen. [Loads](loads) run without faults, and check what the write path promises.

mod batch;
mod clients;
mod cluster;
mod damage;
mod faults;
mod loads;
mod lost_wal_file;
mod mix;
mod old_disks;
mod oracle;
mod os;
mod planted;
mod random;
mod recovery;
mod report;
mod restore;
mod run;
mod simulation;
mod source;
mod store;

use std::path::PathBuf;
use std::process::ExitCode;

use chronik_logic_data::planted::Bug;
use clap::Parser;
use clap::builder::ArgPredicate;

use crate::loads::Load;

/// Simulates clusters of Chronik brokers with faulty disks, networks and clocks.
#[derive(Parser)]
struct Args {
    /// The number of seeds to run; with --load, the default is 1
    #[arg(long, default_value_t = 200, default_value_if("load", ArgPredicate::IsPresent, "1"))]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Write the trace of each seed that fails into this directory
    #[arg(long, value_name = "DIR", conflicts_with_all = ["seed", "planted"])]
    keep: Option<PathBuf>,
    /// Run only this seed, and print its result as JSON
    #[arg(long)]
    seed: Option<u64>,
    /// Print the logs of brokers and clients, with a filter as in CHRONIK_LOG
    #[arg(long, requires = "seed", num_args = 0..=1, default_missing_value = "info,openraft=off,chronik_sim=debug", value_name = "FILTER")]
    trace: Option<String>,
    /// Plant this bug, or each of `all`, `common`, `damage` or `loops` in turn, and search for a seed that detects it
    #[arg(long, value_name = "BUG", value_parser = planted::by_name)]
    planted: Option<std::vec::Vec<Bug>>,
    /// Give each planted bug only the features and faults that it needs, so that it is found sooner
    #[arg(long, requires = "planted", conflicts_with = "seed")]
    aimed: bool,
    /// Run the seed with the features and faults that this bug needs
    #[arg(long, requires = "seed", value_name = "BUG", value_parser = planted::by_name)]
    mix_of: Option<std::vec::Vec<Bug>>,
    /// Instead of faults, run this load, those whose names begin like this, or `all`, and check their rates and latencies
    #[arg(long, value_name = "NAME", conflicts_with_all = ["aimed", "mix_of"], value_parser = loads::by_name)]
    load: Option<std::vec::Vec<&'static Load>>,
}

fn main() -> anyhow::Result<ExitCode> {
    let Args { seeds, from, keep, seed, trace, planted, aimed, mix_of, load } = Args::parse();
    anyhow::ensure!(
        planted.is_none() || cfg!(debug_assertions),
        "only a build with debug assertions has planted bugs"
    );
    let seeds = from..from.saturating_add(seeds);
    let has_passed = match (seed, planted, load) {
        (Some(seed), planted, loads) => {
            let [planted, mix_of] = [planted, mix_of].map(|bugs| bugs?.first().copied());
            let load = loads.and_then(|loads| loads.first().copied());
            simulation::run(simulation::Plan { seed, planted, mix_of, load }, trace.as_deref())?
        }
        (None, planted, Some(loads)) => {
            batch::measure(&loads, planted.and_then(|bugs| bugs.first().copied()), seeds)?
        }
        (None, Some(bugs), None) => batch::search(&bugs, aimed, seeds)?,
        (None, None, None) => batch::check(seeds, keep.as_deref())?,
    };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
