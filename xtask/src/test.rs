//! `cargo xtask test`: every check there is, with progress and durations.

mod calibration;
mod command;
mod requirements;
mod schedule;
pub mod steps;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::builder::PossibleValuesParser;

use calibration::Calibration;
use schedule::{Outcome, Step, run_all};
use steps::{COMPILE, STEPS};

/// Everything that must pass: what CI runs.
#[derive(clap::Args)]
pub struct Args {
    /// Run only these steps; all by default
    #[arg(value_name = "STEP", value_parser = PossibleValuesParser::new(STEPS.iter().map(|s| s.name)))]
    steps: Vec<String>,
    /// Leave these steps out
    #[arg(long, value_name = "STEP", value_parser = PossibleValuesParser::new(STEPS.iter().map(|s| s.name)))]
    skip: Vec<String>,
    /// Install the Debian packages that are missing; needs root
    #[arg(long)]
    install: bool,
    /// Only check, download and install what the steps need
    #[arg(long)]
    prepare: bool,
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let named = |list: &[String], step: &Step| list.iter().any(|n| n == step.name);
    // Other steps start the programs that these compile, and must not find old ones.
    let compiles = args.steps.iter().any(|name| name == "build");
    let chosen: Vec<&'static Step> = STEPS
        .iter()
        .filter(|s| args.steps.is_empty() || named(&args.steps, s) || (compiles && COMPILE.contains(&s.name)))
        .filter(|s| !named(&args.skip, s))
        .collect();
    let chosen = requirements::possible(chosen)?;
    requirements::provide(root, &chosen, args.install)?;
    if args.prepare {
        return Ok(());
    }
    let calibration = Calibration::measure(&crate::target_dir(root));
    let begun = Instant::now();
    let outcomes = run_all(root, &chosen);
    let time = begun.elapsed();
    // The reasons once more where they are looked for: at the end of the output.
    for outcome in &outcomes {
        if let Some(why) = &outcome.error {
            println!("\n{} FAILED: {why:#}", outcome.step.name);
        }
    }
    println!("\n{}", table(&outcomes));
    let processor_time: Duration = outcomes.iter().map(|o| o.processor_time).sum();
    println!("in {} altogether, with {} of processor time", minutes(time), minutes(processor_time));
    match calibration {
        Ok(calibration) => println!("{calibration}"),
        Err(why) => println!("this machine could not be measured: {why}"),
    }
    let failed = outcomes.iter().filter(|o| o.error.is_some()).count();
    println!("{} passed, {failed} failed", outcomes.len() - failed);
    ensure!(failed == 0, "{failed} of {} steps failed", outcomes.len());
    ensure!(outcomes.len() == chosen.len(), "{} steps did not run", chosen.len() - outcomes.len());
    Ok(())
}

fn table(outcomes: &[Outcome]) -> String {
    let mut table = format!("{:<13} {:>6}  {:>9}\n", "step", "time", "processor");
    for Outcome { step, time, processor_time, error } in outcomes {
        let result = if error.is_some() { "FAILED" } else { "passed" };
        table += &format!(
            "{:<13} {:>4.0} s  {:>7.0} s  {result}\n",
            step.name,
            time.as_secs_f64(),
            processor_time.as_secs_f64()
        );
    }
    table
}

fn minutes(time: Duration) -> String {
    let seconds = time.as_secs();
    format!("{}:{:02} min", seconds / 60, seconds % 60)
}
