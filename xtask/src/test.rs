//! `cargo xtask test`: runs the checks of a [`Level`], with progress and durations.

mod calibration;
mod command;
mod requirements;
mod schedule;
pub mod steps;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use chronik_rig::level::Level;
use clap::builder::PossibleValuesParser;

use calibration::Calibration;
use schedule::{Outcome, Step, run_all};
use steps::{COMPILE, STEPS};

/// Everything that must pass before an issue is resolved or a release is made.
#[derive(clap::Args)]
pub struct Args {
    /// Run only these steps; by default all of the level
    #[arg(value_name = "STEP", value_parser = PossibleValuesParser::new(STEPS.iter().map(|s| s.name)))]
    steps: Vec<String>,
    /// Only what runs for each push, with unoptimised programs
    #[arg(long)]
    push: bool,
    /// Also the steps that run every night, and more cases in the others
    #[arg(long, conflicts_with = "push")]
    nightly: bool,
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

impl Args {
    fn level(&self) -> Level {
        match self {
            Args { push: true, .. } => Level::Push,
            Args { nightly: true, .. } => Level::Nightly,
            _ => Level::Full,
        }
    }

    fn chosen_steps(&self) -> Vec<&'static Step> {
        let is_named = |name: &str| self.steps.iter().any(|named| named == name);
        let is_skipped = |name: &str| self.skip.iter().any(|skipped| skipped == name);
        // Other steps start the programs that these compile, and must not find old ones.
        let is_implied = |name: &str| self.steps.is_empty() || (is_named("build") && COMPILE.contains(&name));

        STEPS
            .iter()
            .filter(|step| is_named(step.name) || (is_implied(step.name) && step.level <= self.level()))
            .filter(|step| !is_skipped(step.name))
            .collect()
    }
}

pub fn run(root: &Path, args: &Args) -> Result<()> {
    let chosen = requirements::possible(args.chosen_steps())?;
    requirements::provide(root, &chosen, args.level(), args.install)?;
    if args.prepare {
        return Ok(());
    }
    let calibration = Calibration::measure(&crate::target_dir(root));
    let begun = Instant::now();
    let outcomes = run_all(root, &chosen, args.level());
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
    for Outcome { step, time, processor_time, skipped, error } in outcomes {
        let result = match (error, skipped) {
            (Some(_), _) => "FAILED".to_string(),
            (None, Some(what)) => format!("passed, but SKIPPED {what}"),
            (None, None) => "passed".to_string(),
        };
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

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn chosen(options: &str) -> Vec<&'static str> {
        let line = ["xtask", "test"].into_iter().chain(options.split_whitespace());
        let crate::Task::Test(args) = crate::Task::parse_from(line) else { unreachable!() };
        args.chosen_steps().iter().map(|step| step.name).collect()
    }

    #[test]
    fn a_push_needs_neither_the_optimised_build_nor_that_for_fuzzing() {
        let expected = [
            "format",
            "build",
            "differential",
            "definitions",
            "crash",
            "e2e",
            "clients",
            "growth",
            "unit",
            "long",
            "lints",
            "sim",
            "deny",
            "failover",
        ];
        assert_eq!(chosen("--push"), expected);
    }

    #[test]
    fn each_level_has_the_steps_of_the_one_before() {
        let (push, full, nightly) = (chosen("--push"), chosen(""), chosen("--nightly"));
        assert!(push.iter().all(|name| full.contains(name)));
        assert_eq!(nightly.len(), STEPS.len());

        let only_at_night: Vec<_> = nightly.into_iter().filter(|name| !full.contains(name)).collect();
        assert_eq!(only_at_night, ["versions", "acls", "alerts", "page", "lifecycle", "memory"]);
    }

    #[test]
    fn a_named_step_runs_at_any_level_and_build_compiles_what_the_level_uses() {
        assert_eq!(chosen("alerts"), ["alerts"]);
        assert_eq!(chosen("build crash"), ["build", "broker", "crash"]);
        assert_eq!(chosen("--push build crash"), ["build", "crash"]);
        assert_eq!(chosen("build crash --skip broker"), ["build", "crash"]);
    }

    #[test]
    fn the_manual_has_each_step_with_its_level() {
        let manual = include_str!("../../docs/internals/testing.md");
        for step in &STEPS {
            let level = step.level.name();
            let is_its_row = |row: &str| match row.split(" | ").collect::<Vec<_>>()[..] {
                [names, from, ..] => names.contains(&format!("`{}`", step.name)) && from == level,
                _ => false,
            };
            assert!(manual.lines().any(is_its_row), "testing.md lacks {} at the level {level}", step.name);
        }
    }
}
