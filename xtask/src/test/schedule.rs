//! Runs steps at the same time: one of each [`Lane`] that goes by the clock, and background work in the time that they leave.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail};
use chronik_rig::level::Level;

use super::command::Shell;
use crate::seeds::LOWEST_PRIORITY;

pub struct Step {
    pub name: &'static str,
    pub what: &'static str,
    /// The first level that has this step.
    pub level: Level,
    pub lane: Lane,
    /// Steps that must have passed before, if they run at all.
    pub after: &'static [&'static str],
    pub run: fn(&Shell<'_>) -> Result<()>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Tests that mostly wait: for clocks, flushes and other processes.
    Main,
    /// Builds that other steps wait for, and tests that can run beside those of the main lane.
    Side,
    /// Work without time limits. It has the lowest priority, so that it delays no other step.
    Background,
}

impl Lane {
    /// How many of its steps run at a time. A compiler often keeps only one processor busy.
    fn width(self) -> usize {
        if self == Lane::Background { 2 } else { 1 }
    }
}

pub struct Outcome {
    pub step: &'static Step,
    pub time: Duration,
    pub processor_time: Duration,
    /// What the step has left out.
    pub skipped: Option<&'static str>,
    pub error: Option<Error>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Pending,
    Running,
    Passed,
    Failed,
}

/// Runs the steps, as soon as they may, in the order of the list.
pub fn run_all(root: &Path, steps: &[&'static Step], level: Level) -> Vec<Outcome> {
    let mut states = vec![State::Pending; steps.len()];
    let mut outcomes = Vec::new();
    let prefixed = steps.len() > 1;
    std::thread::scope(|scope| {
        let (ended, ends) = mpsc::channel::<(usize, Outcome)>();
        loop {
            while let Some((at, next)) = next(steps, &states) {
                let step = steps[at];
                if let Next::Skip(failed) = next {
                    println!("<== {} NOT RUN: {failed} failed", step.name);
                    states[at] = State::Failed;
                    let error = Some(Error::msg(format!("not run: {failed} failed")));
                    outcomes.push(Outcome {
                        step,
                        time: Duration::ZERO,
                        processor_time: Duration::ZERO,
                        skipped: None,
                        error,
                    });
                    continue;
                }
                states[at] = State::Running;
                println!("==> {}: {}", step.name, step.what);
                let ended = ended.clone();
                scope.spawn(move || {
                    if step.lane == Lane::Background {
                        // On Linux, this applies to the thread, and to the processes that it starts.
                        let _ = rustix::process::setpriority_process(None, LOWEST_PRIORITY);
                    }
                    let prefix = if prefixed { format!("{:<12} | ", step.name) } else { String::new() };
                    let (shell, begun) = (Shell::new(root, level, prefix), Instant::now());
                    let run = AssertUnwindSafe(|| (step.run)(&shell));
                    let error = catch_unwind(run).unwrap_or_else(|_| bail!("the step panicked")).err();
                    let (time, processor_time) = (begun.elapsed(), shell.processor_time());
                    let _ = ended
                        .send((at, Outcome { step, time, processor_time, skipped: shell.skipped(), error }));
                });
            }
            if !states.contains(&State::Running) {
                return outcomes;
            }
            let Ok((at, outcome)) = ends.recv() else { return outcomes };
            states[at] = if outcome.error.is_none() { State::Passed } else { State::Failed };
            match &outcome.error {
                None => println!("<== {} passed in {:.0?}", outcome.step.name, outcome.time),
                Some(why) => println!("<== {} FAILED in {:.0?}: {why}", outcome.step.name, outcome.time),
            }
            outcomes.push(outcome);
        }
    })
}

#[derive(Debug, PartialEq, Eq)]
enum Next {
    Start,
    /// This step failed, which it needs.
    Skip(&'static str),
}

/// The first step that can start now, or never will.
fn next(steps: &[&'static Step], states: &[State]) -> Option<(usize, Next)> {
    let state_of = |name: &str| Some(states[steps.iter().position(|step| step.name == name)?]);
    let busy = |lane: Lane| {
        steps.iter().zip(states).filter(|(s, now)| s.lane == lane && **now == State::Running).count()
            >= lane.width()
    };
    let pending = steps.iter().enumerate().filter(|(at, _)| states[*at] == State::Pending);
    let mut could = pending.filter_map(|(at, step)| {
        if let Some(failed) = step.after.iter().find(|name| state_of(name) == Some(State::Failed)) {
            return Some((at, Next::Skip(failed)));
        }
        let ready = step.after.iter().all(|name| state_of(name).is_none_or(|state| state == State::Passed));
        (ready && !busy(step.lane)).then_some((at, Next::Start))
    });
    could.next()
}

#[cfg(test)]
mod tests {
    use super::State::{Failed, Passed, Pending, Running};
    use super::*;
    use crate::test::steps::STEPS;

    const fn step(name: &'static str, lane: Lane, after: &'static [&'static str]) -> Step {
        Step { name, what: "", level: Level::Full, lane, after, run: |_| Ok(()) }
    }

    static BUILD: Step = step("build", Lane::Side, &[]);
    static UNIT: Step = step("unit", Lane::Side, &["build"]);
    static CRASH: Step = step("crash", Lane::Main, &["build"]);
    static CLIENTS: Step = step("clients", Lane::Main, &["build"]);

    #[test]
    fn one_step_of_each_kind_runs_at_a_time() {
        let steps = [&BUILD, &UNIT, &CRASH, &CLIENTS];
        let next = |states: [State; 4]| next(&steps, &states);
        assert_eq!(next([Pending; 4]), Some((0, Next::Start)));
        assert_eq!(next([Running, Pending, Pending, Pending]), None);
        assert_eq!(next([Passed, Pending, Pending, Pending]), Some((1, Next::Start)));
        assert_eq!(next([Passed, Running, Pending, Pending]), Some((2, Next::Start)));
        assert_eq!(next([Passed, Running, Running, Pending]), None);
        assert_eq!(next([Passed, Running, Failed, Pending]), Some((3, Next::Start)));
        assert_eq!(next([Failed, Pending, Passed, Passed]), Some((1, Next::Skip("build"))));
    }

    #[test]
    fn two_steps_run_in_the_background() {
        static LINTS: Step = step("lints", Lane::Background, &[]);
        let next = |states: [State; 4]| next(&[&CRASH, &LINTS, &LINTS, &LINTS], &states);
        assert_eq!(next([Running, Running, Pending, Pending]), Some((2, Next::Start)));
        assert_eq!(next([Passed, Running, Running, Pending]), None);
    }

    #[test]
    fn clippy_does_not_take_the_lock_of_cargo_before_a_step_that_needs_it() {
        let named = |name| STEPS.iter().find(|step| step.name == name).unwrap();
        for compiling in ["build", "harness", "unit", "long"] {
            let steps = [named(compiling), named("lints")];
            assert_eq!(next(&steps, &[Running, Pending]), None, "{compiling}");
            assert_eq!(next(&steps, &[Passed, Pending]), Some((1, Next::Start)), "{compiling}");
        }
    }

    #[test]
    fn only_background_steps_lose_priority() {
        static NICE: Step = Step {
            run: |shell| shell.run(std::process::Command::new("sh").args(["-c", "test $(nice) = 19"])),
            ..step("nice", Lane::Background, &[])
        };
        let priority = || rustix::process::getpriority_process(Some(rustix::process::getpid())).unwrap();
        let before = priority();
        assert!(run_all(Path::new("/"), &[&NICE], Level::Full)[0].error.is_none());
        assert_eq!(priority(), before);
    }

    #[test]
    fn a_step_that_was_not_chosen_is_not_waited_for() {
        assert_eq!(next(&[&CRASH], &[Pending]), Some((0, Next::Start)));
    }

    #[test]
    fn failures_are_reported_and_the_rest_runs() {
        static BROKEN: Step =
            Step { run: |_| Err(Error::msg("on purpose")), ..step("broken", Lane::Side, &[]) };
        static AFTER: Step = step("after", Lane::Main, &["broken"]);
        let outcomes = run_all(Path::new("/"), &[&BROKEN, &AFTER, &UNIT], Level::Full);
        let failed: Vec<_> = outcomes.iter().map(|o| (o.step.name, o.error.is_some())).collect();
        assert_eq!(failed, [("broken", true), ("after", true), ("unit", false)]);
    }
}
