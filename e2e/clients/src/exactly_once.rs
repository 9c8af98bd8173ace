//! Two programs that consume, transform and produce in transactions as members of one group, while they and the brokers
//! are killed: each record of the input is in the output once, and the group's offsets say so.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_rig::process::{Running, until};
use rustix::process::Signal;

use super::PARTITIONS;
use super::table::Client;
use super::tests::Tests;
use crate::each::each;

/// A killed member's session, its transaction's timeout, and a rebalance, on a machine that is busy with other tests.
const WITHIN: Duration = Duration::from_secs(240);
/// Appended to each partition of the input at a time. Far more than a few transactions take.
const CHUNK: u32 = 300;
/// In one transaction. Few, so that many transactions are needed.
const RECORDS_AT_ONCE: u32 = 30;
/// Transactions between which a disturbance must come.
const TRANSACTIONS: u32 = 5;

/// What happens to the programs, by index.
#[derive(Clone, Copy)]
enum Disturbance {
    Kill(usize),
    /// Until the other one has taken over: what is under way must not be committed afterwards.
    Pause(usize),
}

use Disturbance::{Kill, Pause};

/// Each with the time after a commit, in milliseconds, that places it amid another transaction, or nearly so.
const DISTURBANCES: [(Disturbance, u64); 4] = [(Kill(0), 3), (Pause(1), 6), (Kill(1), 0), (Kill(0), 9)];

/// Programs that work until they are stopped.
pub struct Flow<'t, 'a> {
    tests: &'t Tests<'a>,
    client: &'a Client,
    since: Instant,
    /// Input and output.
    topics: [String; 2],
    programs: Vec<Running>,
    /// Written to each partition of the input.
    written: u32,
    /// The offset that is committed in each partition of the input.
    committed: Vec<u32>,
    transactions: u32,
}

impl<'t, 'a> Flow<'t, 'a> {
    /// Creates the topics, starts the two programs, and lets them process the first records.
    fn begin(tests: &'t Tests<'a>, client: &'a Client, since: Instant) -> Result<Flow<'t, 'a>> {
        let topics =
            ["in", "out"].map(|which| format!("{}.{}.{which}.idempotent", tests.prefix, client.name));
        let committed = vec![0; PARTITIONS as usize];
        let mut flow = Flow {
            tests,
            client,
            since,
            topics,
            programs: Vec::new(),
            written: 0,
            committed,
            transactions: 0,
        };
        flow.feed()?;
        tests.said(client, "write", 0, 0, &flow.topics[1..])?;
        for index in 0..2 {
            flow.programs.push(flow.start(index)?);
        }
        flow.make_progress(u32::MAX)?;
        Ok(flow)
    }

    fn feed(&mut self) -> Result<()> {
        self.tests.said(self.client, "write", self.written, CHUNK, &self.topics[..1])?;
        self.written += CHUNK;
        Ok(())
    }

    fn start(&self, index: usize) -> Result<Running> {
        let id = index.to_string();
        let program = self.tests.program(self.client, "transform", 0, RECORDS_AT_ONCE)?;
        program.args(&self.topics).args([id]).start()
    }

    /// `committed P OFFSET P OFFSET ...`, after each transaction.
    fn hear(&mut self, lines: &[String]) {
        for line in lines {
            let Some(pairs) = line.strip_prefix("committed ") else { continue };
            let numbers: Vec<u32> = pairs.split(' ').filter_map(|number| number.parse().ok()).collect();
            for &[partition, committed] in numbers.as_chunks().0 {
                if let Some(offset) = self.committed.get_mut(partition as usize) {
                    *offset = committed.max(*offset);
                }
            }
            self.transactions += 1;
        }
    }

    fn listen(&mut self) -> Result<()> {
        for index in 0..self.programs.len() {
            let lines = self.programs[index].new_lines()?;
            self.hear(&lines);
        }
        Ok(())
    }

    fn is_complete(&self) -> bool {
        self.committed.iter().all(|&offset| offset == self.written)
    }

    /// Waits for some transactions, or for the end of the input.
    fn make_progress(&mut self, transactions: u32) -> Result<()> {
        let wanted = self.transactions.saturating_add(transactions);
        let gone_on = until("transactions", WITHIN, || {
            self.listen()?;
            Ok(self.transactions >= wanted || self.is_complete())
        });
        gone_on.with_context(|| {
            let programs = self
                .programs
                .iter()
                .map(|program| program.stacks().unwrap_or_else(|error| error.to_string()));
            let programs: Vec<String> = programs.collect();
            format!(
                "{:?} of {} committed; the programs:\n{}",
                self.committed,
                self.written,
                programs.join("\n---\n")
            )
        })
    }

    /// Ends the programs when they have done all, and lets every client that can verify their output.
    fn conclude(mut self) -> Result<String> {
        self.feed()?;
        self.make_progress(u32::MAX)?;
        for program in &mut self.programs {
            program.stop()?;
        }
        for verifier in self.tests.having("verify") {
            let verified = self.tests.said(verifier, "verify", 0, self.written, &self.topics);
            verified.with_context(|| format!("as {} reads it", verifier.name))?;
        }
        let (records, transactions) = (self.written * PARTITIONS, self.transactions);
        Ok(format!("transform: {records} records, each once, in {transactions} transactions and more"))
    }

    fn replace(&mut self, index: usize) -> Result<()> {
        let lines = self.programs[index].kill()?;
        self.hear(&lines);
        self.programs[index] = self.start(index)?;
        Ok(())
    }

    fn disturb(&mut self, how: Disturbance) -> Result<()> {
        match how {
            Kill(index) => self.replace(index),
            Pause(index) => {
                self.programs[index].signal(Signal::STOP)?;
                self.make_progress(u32::MAX).context("one program is paused")?;
                self.programs[index].signal(Signal::CONT)
            }
        }
    }

    /// Disturbs the programs, in turn and at least until the servers are `safe`.
    fn live(mut self, safe: &AtomicBool) -> Result<String> {
        let disturbances = if self.client.transforms_briefly { &[][..] } else { &DISTURBANCES };
        for round in 0.. {
            if round >= disturbances.len() && safe.load(Ordering::Relaxed) {
                break;
            }
            let left = self.committed.iter().map(|committed| self.written - committed).max();
            if left < Some(CHUNK) {
                self.feed()?;
            }
            self.make_progress(TRANSACTIONS)?;
            if let Some((how, after_ms)) = disturbances.iter().cycle().nth(round) {
                std::thread::sleep(Duration::from_millis(*after_ms));
                self.disturb(*how)?;
            }
        }
        self.conclude()
    }
}

impl<'a> Tests<'a> {
    /// The loops of all clients that have one.
    pub fn begin_transforming(&self) -> Vec<Flow<'_, 'a>> {
        let begin = |client: &'a Client| {
            let since = Instant::now();
            let flow = Flow::begin(self, client, since);
            flow.map_err(|error| self.report.add("transform", client.name, since, Err(error))).ok()
        };
        self.having("transform").into_iter().filter_map(begin).collect()
    }

    /// All at once. Each output is verified by all clients that can.
    pub fn transform(&self, flows: Vec<Flow<'_, 'a>>, safe: &AtomicBool) {
        each(flows.len(), flows, |flow| {
            let (client, since) = (flow.client, flow.since);
            self.report.add("transform", client.name, since, flow.live(safe));
        });
    }
}
