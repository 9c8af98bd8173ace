//! Runs many seeds, each in a process of its own: killed brokers leave their threads and memory behind.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result};
use chronik_core::planted::Bug;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::mix::{Fault, Feature};
use crate::report::{NO_PANIC, Report, Violation};
use crate::run::Plan;

/// From this many seeds on, each feature must have met each fault.
const SEEDS_FOR_ALL_PAIRS: usize = 1000;
/// One in this many seeds is run twice.
const REPEAT_ONE_IN: u64 = 20;

impl Plan {
    fn arguments(&self) -> Vec<String> {
        let planted = self.planted.map(|bug| format!("--planted={bug:?}"));
        let mix = self.mix_of.map(|bug| format!("--mix-of={bug:?}"));
        [format!("--seed={}", self.seed)].into_iter().chain(planted).chain(mix).collect()
    }

    fn replay(&self) -> String {
        format!("cargo run --profile ci -p chronik-sim -- {} --trace", self.arguments().join(" "))
    }

    fn print_failure(&self, Violation { check, what }: &Violation) {
        println!("FAILED seed {}, {check}: {what}\n  {}", self.seed, self.replay());
    }

    fn run(&self) -> Result<Report> {
        let output = Command::new(std::env::current_exe()?)
            .args(self.arguments())
            .stderr(Stdio::inherit())
            .output()?;
        serde_json::from_slice(&output.stdout)
            .with_context(|| format!("no report ({}) of {}", output.status, self.replay()))
    }
}

/// Calls `work` for all jobs, with one thread on each processor. Processes inherit that processor: handing the turn to a thread on
/// another one takes several times as long.
fn on_all_processors<J, T: Send>(
    jobs: impl Iterator<Item = J> + Send,
    work: impl Fn(J) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let (jobs, has_failed) = (Mutex::new(jobs), AtomicBool::new(false));
    let next = || {
        jobs.lock()
            .unwrap_or_else(PoisonError::into_inner)
            .next()
            .filter(|_| !has_failed.load(Ordering::Relaxed))
    };
    let worker = |processor: usize| -> Result<Vec<T>> {
        let mut only = CpuSet::new();
        only.set(processor);
        sched_setaffinity(None, &only)?;
        std::iter::from_fn(next)
            .map(|job| work(job).inspect_err(|_| has_failed.store(true, Ordering::Relaxed)))
            .collect()
    };
    let allowed = sched_getaffinity(None)?;
    let processors = (0..CpuSet::MAX_CPU).filter(|processor| allowed.is_set(*processor));
    std::thread::scope(|scope| {
        let processors = processors.take(std::thread::available_parallelism()?.get());
        let workers: Vec<_> = processors.map(|processor| scope.spawn(move || worker(processor))).collect();
        let done: Result<Vec<Vec<T>>> =
            workers.into_iter().map(|worker| worker.join().expect("a worker panicked")).collect();
        Ok(done?.into_iter().flatten().collect())
    })
}

/// Runs seeds, and prints failures and what was covered. True if all have passed.
pub fn check(seeds: Range<u64>) -> Result<bool> {
    let started = Instant::now();
    let reports = on_all_processors(seeds, |seed| {
        let plan = Plan { seed, planted: None, mix_of: None };
        let report = plan.run()?;
        if let Some(violation) = &report.violation {
            plan.print_failure(violation);
        }
        if seed.is_multiple_of(REPEAT_ONE_IN) {
            anyhow::ensure!(
                plan.run()?.trace_hash == report.trace_hash,
                "seed {seed} took another course the second time"
            );
        }
        Ok(report)
    })?;
    let unmet = print_pairs(&reports);
    let failed = reports.iter().filter(|report| report.violation.is_some()).count();
    let simulated: f64 = reports.iter().map(|report| report.virtual_time.as_secs_f64()).sum();
    let (seeds, took) = (reports.len(), started.elapsed().as_secs_f64());
    println!(
        "{seeds} seeds, {failed} failed; {unmet} pairs never met; {simulated:.0} s simulated in {took:.0} s"
    );
    Ok(failed == 0 && (unmet == 0 || seeds < SEEDS_FOR_ALL_PAIRS))
}

/// Prints in how many runs each fault met each feature. Returns the number of pairs that never met.
fn print_pairs(reports: &[Report]) -> usize {
    let mut pairs: BTreeMap<(Fault, Feature), usize> = BTreeMap::new();
    for Report { met, .. } in reports {
        for fault in &met.faults {
            met.features.iter().for_each(|feature| *pairs.entry((*fault, *feature)).or_default() += 1);
        }
    }
    let names: Vec<String> = Feature::ALL.iter().map(|feature| format!("{feature:?}")).collect();
    println!("{:20}{}", "", names.join(" "));
    let mut unmet = 0;
    for fault in Fault::ALL {
        print!("{:19}", format!("{fault:?}"));
        for (feature, name) in Feature::ALL.iter().zip(&names) {
            let count = pairs.get(&(*fault, *feature)).copied().unwrap_or(0);
            unmet += usize::from(count == 0 && feature.can_meet(*fault));
            let cell = if feature.can_meet(*fault) { count.to_string() } else { "-".to_string() };
            print!(" {cell:>0$}", name.len());
        }
        println!();
    }
    unmet
}

/// Searches for a seed that detects each bug. True if all were found.
pub fn search(bugs: &[Bug], aimed: bool, seeds: Range<u64>) -> Result<bool> {
    let found = on_all_processors(bugs.iter(), |bug| {
        let name = format!("{bug:?}");
        for (tried, seed) in (1_u64..).zip(seeds.clone()) {
            // A panic does not count: clients must be able to see the bug.
            let plan = Plan { seed, planted: Some(*bug), mix_of: aimed.then_some(*bug) };
            let violation = plan.run()?.violation;
            if let Some(violation) = violation.filter(|violation| violation.check != NO_PANIC) {
                let without = Plan { planted: None, ..plan };
                if let Some(violation) = without.run()?.violation {
                    without.print_failure(&violation);
                    return Ok(false);
                }
                println!(
                    "{name:28} caught after {tried:3} seeds, {}: {:.110}",
                    violation.check, violation.what
                );
                return Ok(true);
            }
        }
        println!("{name:28} NOT CAUGHT by the seeds {seeds:?}");
        Ok(false)
    })?;
    Ok(!found.contains(&false))
}
