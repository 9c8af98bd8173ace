//! Kafka Streams counts words with `exactly_once_v2`, while it and the brokers are killed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_rig::process::{Running, until};

use super::table::Client;
use super::tests::Tests;

const WITHIN: Duration = Duration::from_secs(240);
/// Written to each partition of the input at a time.
const LINES: u32 = 500;
/// What the program must have counted before it is disturbed: lines that it prints.
const SOME: usize = 10;
/// How often it is killed, and more often as long as brokers are.
const DEATHS: usize = 2;

pub struct Counting<'t, 'a> {
    tests: &'t Tests<'a>,
    client: &'a Client,
    since: Instant,
    /// The input, and where the program keeps its state.
    args: [String; 2],
    written: u32,
    program: Running,
}

impl<'t, 'a> Counting<'t, 'a> {
    /// Creates the topics, starts the program, and lets it count.
    fn begin(tests: &'t Tests<'a>, client: &'a Client, since: Instant) -> Result<Counting<'t, 'a>> {
        let input = format!("{}.{}.lines", tests.prefix, client.name);
        let args = [input, tests.dir.join("streams").to_string_lossy().into_owned()];
        tests.said(client, "lines", 0, LINES, &args[..1])?;
        let program = start(tests, client, &args)?;
        let mut counting = Counting { tests, client, since, args, written: LINES, program };
        counting.make_progress().context("at first")?;
        Ok(counting)
    }

    /// Feeds the program, and waits until it has counted some of that.
    fn make_progress(&mut self) -> Result<()> {
        self.program.new_lines()?;
        self.tests.said(self.client, "lines", self.written, LINES, &self.args[..1])?;
        self.written += LINES;
        let mut counted = 0;
        until("words are counted", WITHIN, || {
            let lines = self.program.new_lines()?;
            counted += lines.iter().filter(|line| line.starts_with("counted ")).count();
            Ok(counted >= SOME)
        })
    }

    /// Waits for the right counts: exactly these, and no step on the way that is out of order.
    fn check(&self) -> Result<String> {
        self.tests.said(self.client, "counts", 0, self.written, &self.args[..1])
    }

    /// Kills the program now and then, at least until the servers are `safe`.
    fn live(mut self, safe: &AtomicBool) -> Result<String> {
        for deaths in 1.. {
            self.program.kill()?;
            self.program = start(self.tests, self.client, &self.args)?;
            self.make_progress().with_context(|| format!("after its death number {deaths}"))?;
            if deaths >= DEATHS && safe.load(Ordering::Relaxed) {
                break;
            }
        }
        self.check()?;
        self.program.stop()?;
        // Its end writes nothing that was not there.
        self.check()
    }
}

fn start(tests: &Tests<'_>, client: &Client, args: &[String]) -> Result<Running> {
    tests.program(client, "streams", 0, 0)?.args(args).start()
}

impl<'a> Tests<'a> {
    pub fn begin_streams(&self) -> Vec<Counting<'_, 'a>> {
        let begin = |client: &'a Client| {
            let since = Instant::now();
            let counting = Counting::begin(self, client, since);
            counting.map_err(|error| self.report.add("streams", client.name, since, Err(error))).ok()
        };
        self.having("streams").into_iter().filter_map(begin).collect()
    }

    pub fn streams(&self, all: Vec<Counting<'_, 'a>>, safe: &AtomicBool) {
        for counting in all {
            let (client, since) = (counting.client, counting.since);
            self.report.add("streams", client.name, since, counting.live(safe));
        }
    }
}
