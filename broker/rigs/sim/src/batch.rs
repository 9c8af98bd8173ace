//! Runs many seeds, each in a process of its own: killed brokers leave their threads and memory behind.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::Result;
use chronik_base_threads::lock;
use chronik_logic_data::planted::Bug;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::loads::{Figures, Load};
use crate::mix::{Fault, Feature};
use crate::planted::{first_seed_for, load_for};
use crate::report::{NO_PANIC, Report, Violation};
use crate::simulation::Plan;

/// From this many seeds on, each feature must have met each fault.
const SEEDS_FOR_ALL_PAIRS: usize = 1000;
/// One in this many seeds is run twice.
const REPEAT_ONE_IN: u64 = 20;
/// The progress is printed after this many seeds.
const PROGRESS_EVERY: usize = 100;
/// The check that a run fails if it ends without a report.
const NO_CRASH: &str = "no crash";

impl Plan {
    fn arguments(&self) -> Vec<String> {
        let planted = self.planted.map(|bug| format!("--planted={bug:?}"));
        let mix = self.mix_of.map(|bug| format!("--mix-of={bug:?}"));
        let load = self.load.map(|load| format!("--load={}", load.name));
        [format!("--seed={}", self.seed)].into_iter().chain(planted).chain(mix).chain(load).collect()
    }

    fn command(&self) -> Command {
        // This very program, even if a build has replaced its file meanwhile.
        let mut command = Command::new("/proc/self/exe");
        command.args(self.arguments());
        command
    }

    /// Prints the command that repeats the failure. With a directory to `keep` it in, that is one for this very program.
    fn report_failure(&self, Violation { check, what }: &Violation, keep: Option<&Path>) -> Result<()> {
        let program = match keep {
            Some(_) => std::env::current_exe()?.display().to_string(),
            None => "cargo run --bin chronik-sim --".to_owned(),
        };
        println!(
            "FAILED seed {}, {check}: {what}\n  {program} {} --trace",
            self.seed,
            self.arguments().join(" ")
        );
        if let Some(dir) = keep {
            std::fs::create_dir_all(dir)?;
            let trace = File::create(dir.join(format!("seed-{}.log", self.seed)))?;
            self.command().arg("--trace").stdout(trace.try_clone()?).stderr(trace).status()?;
        }
        Ok(())
    }

    fn run(&self) -> Result<Report> {
        let output = self.command().stderr(Stdio::inherit()).output()?;
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_else(|_| Report {
            violation: Some(Violation {
                check: NO_CRASH.to_owned(),
                what: format!("the process ended without a report ({})", output.status),
            }),
            ..Report::default()
        }))
    }
}

/// Calls `work` for all jobs, with one thread on each processor. Processes inherit that processor: waking a thread on
/// another one takes several times as long.
fn on_all_processors<J, T: Send>(
    jobs: impl Iterator<Item = J> + Send,
    work: impl Fn(J) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let (jobs, has_failed) = (Mutex::new(jobs), AtomicBool::new(false));
    let next = || lock(&jobs).next().filter(|_| !has_failed.load(Ordering::Relaxed));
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

/// Runs seeds, and prints failures and what was covered. True if all have passed. The traces of failures go to `keep`.
pub fn check(seeds: Range<u64>, keep: Option<&Path>) -> Result<bool> {
    let (started, done, failed) = (Instant::now(), AtomicUsize::new(0), AtomicUsize::new(0));
    let reports = on_all_processors(seeds, |seed| {
        let plan = Plan { seed, planted: None, mix_of: None, load: None };
        let mut report = plan.run()?;
        if seed.is_multiple_of(REPEAT_ONE_IN) && plan.run()?.trace_hash != report.trace_hash {
            let what = "it took another course the second time".to_owned();
            report.violation.get_or_insert(Violation { check: "determinism".to_owned(), what });
        }
        if let Some(violation) = &report.violation {
            failed.fetch_add(1, Ordering::Relaxed);
            plan.report_failure(violation, keep)?;
        }
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        if done.is_multiple_of(PROGRESS_EVERY) {
            println!("{done} seeds, {} failed so far", failed.load(Ordering::Relaxed));
        }
        Ok(report)
    })?;
    let unmet = print_pairs(&reports);
    let failed = failed.into_inner();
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

/// Runs each load with each seed, and prints its figures. True if all promises were kept.
pub fn measure(loads: &[&'static Load], planted: Option<Bug>, seeds: Range<u64>) -> Result<bool> {
    let plans = loads.iter().flat_map(|load| seeds.clone().map(move |seed| (*load, seed)));
    let started = Instant::now();
    println!("{:24}{}", "load", Figures::HEADING);
    let passed = on_all_processors(plans, |(load, seed)| {
        let plan = Plan { seed, planted, mix_of: None, load: Some(load) };
        let Report { figures, violation, .. } = plan.run()?;
        println!("{:24}{}", load.name, figures.unwrap_or_default());
        if let Some(violation) = &violation {
            plan.report_failure(violation, None)?;
        }
        Ok(violation.is_none())
    })?;

    let failed = passed.iter().filter(|has_passed| !**has_passed).count();
    println!("{} loads, {failed} failed, in {:.0} s", passed.len(), started.elapsed().as_secs_f64());
    Ok(failed == 0)
}

/// Searches for a seed that detects each bug. True if all were found.
pub fn search(bugs: &[Bug], aimed: bool, seeds: Range<u64>) -> Result<bool> {
    let found = on_all_processors(bugs.iter(), |bug| {
        let name = format!("{bug:?}");
        let first =
            Some(first_seed_for(*bug)).filter(|seed| aimed && seeds.contains(seed)).unwrap_or(seeds.start);
        // A promise that only some seeds break would not show what a loop is for.
        let load = load_for(*bug);
        let tries = if load.is_some() { 1 } else { u64::MAX };
        for (tried, seed) in (1..=tries).zip((first..seeds.end).chain(seeds.start..first)) {
            // A panic does not count: clients must be able to see the bug.
            let plan =
                Plan { seed, planted: Some(*bug), mix_of: (aimed && load.is_none()).then_some(*bug), load };
            let violation = plan.run()?.violation;
            if let Some(crash) = violation.as_ref().filter(|violation| violation.check == NO_CRASH) {
                plan.report_failure(crash, None)?;
                return Ok(false);
            }
            if let Some(violation) = violation.filter(|violation| violation.check != NO_PANIC) {
                let without = Plan { planted: None, ..plan };
                if let Some(violation) = without.run()?.violation {
                    without.report_failure(&violation, None)?;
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
