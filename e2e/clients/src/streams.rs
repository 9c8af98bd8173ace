//! Kafka Streams counts words with `exactly_once_v2` under both group protocols, while it and the brokers are killed. Its first
//! commit comes after the timeout of its transaction.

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
/// The values of `group.protocol`, each with the name of its test.
const PROTOCOLS: [(&str, &str); 2] = [("classic", "streams"), ("streams", "streams group")];

/// With these, a streams group replaces a killed program as soon as a classic group does, and a timeout is noticed at once.
pub const BROKER_SETTINGS: [&str; 6] = [
    "transaction.abort.timed.out.transaction.cleanup.interval.ms=1000",
    "group.streams.min.session.timeout.ms=6000",
    "group.streams.session.timeout.ms=6000",
    "group.streams.min.heartbeat.interval.ms=500",
    "group.streams.heartbeat.interval.ms=500",
    "group.streams.initial.rebalance.delay.ms=300",
];

pub struct Counting<'t, 'a> {
    tests: &'t Tests<'a>,
    client: &'a Client,
    since: Instant,
    name: &'static str,
    /// The input, where the program keeps its state, and its protocol.
    args: [String; 3],
    written: u32,
    program: Running,
}

impl<'t, 'a> Counting<'t, 'a> {
    /// Creates the topics, starts the program, and lets it count.
    fn begin(
        tests: &'t Tests<'a>,
        client: &'a Client,
        (protocol, name): (&str, &'static str),
        since: Instant,
    ) -> Result<Counting<'t, 'a>> {
        let input = format!("{}.{}.{protocol}.lines", tests.prefix, client.name);
        let args = [input, tests.dir.join("streams").to_string_lossy().into_owned(), protocol.to_owned()];
        tests.said(client, "lines", 0, LINES, &args[..1])?;
        let program = if tests.may_be_kafka { start } else { start_with_late_commit }(tests, client, &args)?;
        let mut counting = Counting { tests, client, since, name, args, written: LINES, program };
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

fn start_with_late_commit(tests: &Tests<'_>, client: &Client, args: &[String]) -> Result<Running> {
    let mut program = start(tests, client, &[args, &["late".to_owned()]].concat())?;
    until("it has recovered from a late commit", WITHIN, || {
        Ok(program.new_lines()?.iter().any(|line| line == "recovered from a late commit"))
    })?;
    Ok(program)
}

impl<'a> Tests<'a> {
    pub fn begin_streams(&self) -> Vec<Counting<'_, 'a>> {
        let mut all = Vec::new();
        for client in self.having("streams") {
            for protocol @ (_, name) in PROTOCOLS {
                let since = Instant::now();
                match Counting::begin(self, client, protocol, since) {
                    Ok(counting) => all.push(counting),
                    Err(error) => _ = self.report.add(name, client.name, since, Err(error)),
                }
            }
        }
        all
    }

    pub fn streams(&self, all: Vec<Counting<'_, 'a>>, safe: &AtomicBool) {
        std::thread::scope(|scope| {
            for counting in all {
                let Counting { client, since, name, .. } = counting;
                scope.spawn(move || self.report.add(name, client.name, since, counting.live(safe)));
            }
        });
    }
}
