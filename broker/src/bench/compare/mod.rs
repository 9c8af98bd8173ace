//! `chronik bench compare`: sends the same records to two brokers, and compares the results of compaction. The reference is
//! Kafka, and Chronik must give the same results. `cargo xtask compare` starts both.
//!
//! Each case has a topic with one partition, so that offsets are the same on both brokers. There are two rounds. In each,
//! batches are sent one after the other, a last record closes their segment, and after both brokers have compacted the log,
//! all records are read. Between the rounds, time passes and settings are altered.

mod cases;
mod judge;
mod side;
mod workload;

use std::io::Write;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};
use chronik_base_clock::now_ms;
use clap::Args;

use self::cases::SHORT_RETENTION_MS;
use self::judge::Pair;
use self::side::{Log, Side};
use self::workload::{Case, Remaining};
use crate::cli::{DeferredErrorWriter, Server, runtime, table};

/// Options of `chronik bench compare`.
#[derive(Debug, Args)]
pub struct CompareArgs {
    #[command(flatten)]
    server: Server,
    /// Reference broker, whose results are correct
    #[arg(long, value_name = "HOST:PORT")]
    reference: String,
    /// Run only cases whose name contains this text
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
}

/// The time limit for compaction and for deletion by retention.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Slightly more than `segment.ms` of all topics, so that segments are closed by the broker's clock.
const SEGMENT: Duration = Duration::from_millis(1_200);
/// The maximum number of differences that are shown for a case.
const SHOWN: usize = 8;
/// How far the timestamps of each round are in the past: two hours and one minute, so that a retention of one hour affects
/// only the first round.
const BEGAN_BEFORE_MS: [i64; 2] = [7_200_000, 60_000];
/// Timestamps to search for: some that exist in the cases, and others between, before and after them.
const TIMES_MS: [i64; 10] = [-1, 0, 1, 50, 200, 250, 299, 700, 900, 30_000];

/// The result of a case.
struct Verdict {
    sent: i64,
    /// The logs after the second round: of the reference and of the broker.
    logs: Option<[Log; 2]>,
    differences: Vec<String>,
}

/// Runs all cases, and prints a table.
///
/// # Errors
/// When a broker cannot be reached or returns an error, or when the results differ.
pub fn run(args: &CompareArgs) -> Result<()> {
    let mut cases = cases::all();
    cases.retain(|case| args.only.as_ref().is_none_or(|text| case.name.contains(text)));
    ensure!(
        !cases.is_empty(),
        "there is no case whose name contains {:?}",
        args.only.as_deref().unwrap_or_default()
    );

    let verdicts = runtime()?.block_on(drive(args, &cases))?;
    let mut out = DeferredErrorWriter::new(std::io::stdout().lock());
    table(&mut out, rows(&cases, &verdicts))?;

    let mut differing = 0;
    for (case, verdict) in cases.iter().zip(&verdicts) {
        differing += usize::from(!verdict.differences.is_empty());
        for difference in verdict.differences.iter().take(SHOWN) {
            writeln!(out, "{}: {difference}", case.name)?;
        }
        if let Some(more) = verdict.differences.len().checked_sub(SHOWN).filter(|more| *more > 0) {
            writeln!(out, "{}: and {more} more", case.name)?;
        }
    }
    ensure!(differing == 0, "{differing} of {} cases differ", cases.len());
    Ok(out.finish()?)
}

/// Gives both servers the same records, round by round, and compares what their compaction leaves.
async fn drive(args: &CompareArgs, cases: &[Case]) -> Result<Vec<Verdict>> {
    let began = now_ms();
    // The last topic is not compared. `one_round` uses it to detect the end of compaction, since it is compacted last.
    let topics = [cases, &[cases::sentinel()]].concat();
    let server = Server { bootstrap: Some(args.reference.clone()), client_config: None };
    let (mut reference, mut broker) = tokio::try_join!(
        Side::open("the reference", &server, &topics),
        Side::open("the broker", &args.server, &topics)
    )?;

    // `sent` is the end offset after the second round, whose index is 1.
    let mut verdicts: Vec<Verdict> =
        cases.iter().map(|case| Verdict { sent: case.end(1), logs: None, differences: Vec::new() }).collect();
    // The timestamps for which both servers are asked for an offset.
    let times: Vec<i64> =
        TIMES_MS.iter().flat_map(|time| BEGAN_BEFORE_MS.map(|before| began - before + time)).collect();

    for round in 0..BEGAN_BEFORE_MS.len() {
        let (late_in_reference, late_in_broker) = tokio::try_join!(
            one_round(&mut reference, &topics, round, began),
            one_round(&mut broker, &topics, round, began)
        )?;
        note_timeouts(reference.name, &late_in_reference, round, cases, &mut verdicts);
        note_timeouts(broker.name, &late_in_broker, round, cases, &mut verdicts);

        for (at, (case, verdict)) in cases.iter().zip(&mut verdicts).enumerate() {
            let (a, b) = tokio::try_join!(reference.read(at, case, &times), broker.read(at, case, &times))?;
            // The logs are compared only if the case determines which offsets must remain after this round.
            if case.left(round).is_some() {
                let pair = Pair { case, round, reference: &a, broker: &b };
                let found = pair.differences();
                verdict.differences.extend(found.iter().map(|what| format!("round {}: {what}", round + 1)));
            }
            verdict.logs = Some([a, b]);
        }
    }

    for (at, (case, verdict)) in cases.iter().zip(&mut verdicts).enumerate() {
        verdict.differences.extend(compare_retries(&mut reference, &mut broker, at, case, began).await?);
    }
    Ok(verdicts)
}

/// Adds a difference to the verdict of each case in `late`, whose log `server` has not compacted in time.
fn note_timeouts(server: &str, late: &[&str], round: usize, cases: &[Case], verdicts: &mut [Verdict]) {
    for (case, verdict) in cases.iter().zip(verdicts) {
        if late.contains(&case.name) {
            let what = format!("round {}: {server} has not compacted the log within {TIMEOUT:?}", round + 1);
            verdict.differences.push(what);
        }
    }
}

/// Sends the repeated and the invalid batches of a case. Returns a difference unless both servers answer as expected.
async fn compare_retries(
    reference: &mut Side,
    broker: &mut Side,
    at: usize,
    case: &Case,
    began: i64,
) -> Result<Option<String>> {
    let (a, b) =
        tokio::try_join!(reference.retry_results(at, case, began), broker.retry_results(at, case, began))?;
    let expected = case.retry_results();
    if a == expected && b == expected {
        return Ok(None);
    }
    Ok(Some(format!(
        "retried and invalid batches: {a:?} in the reference, {b:?} in the broker, {expected:?} expected"
    )))
}

/// Runs a round on one broker. Returns the names of the cases that are not compacted in time. The last topic is only used to
/// detect the end of compaction.
async fn one_round(side: &mut Side, topics: &[Case], round: usize, began: i64) -> Result<Vec<&'static str>> {
    let last = topics.len().saturating_sub(1);
    if round > 0 {
        // Wait until short delete horizons are in the past.
        tokio::time::sleep(Duration::from_millis(2 * SHORT_RETENTION_MS)).await;
        return clean(side, topics, 0..last, round, began).await;
    }
    let timed_out = clean(side, topics, 0..topics.len(), round, began).await?;
    // Some cases must not be compacted. When the last topic is compacted again, all others would have been, too.
    let unfinished = clean(side, topics, last..topics.len(), 1, began).await?;
    ensure!(unfinished.is_empty(), "{} does not compact {}", side.name, unfinished.join(", "));
    Ok(timed_out)
}

/// Sends the batches of a round to some of the topics, and waits until these are compacted. Returns the names of the
/// cases that are not compacted in time.
async fn clean(
    side: &mut Side,
    topics: &[Case],
    chosen: Range<usize>,
    round: usize,
    began: i64,
) -> Result<Vec<&'static str>> {
    let begins_ms = began - BEGAN_BEFORE_MS[round];
    let cases = || chosen.clone().zip(&topics[chosen.clone()]);
    side.alter(&topics[chosen.clone()], round, TIMEOUT).await?;
    for (at, case) in cases() {
        side.send(at, case, case.rounds[round].split().0, begins_ms).await?;
    }
    // With LogAppendTime, the age of a segment does not depend on the timestamps in the records.
    tokio::time::sleep(SEGMENT).await;
    for (at, case) in cases() {
        side.send(at, case, case.rounds[round].split().1, begins_ms).await?;
    }
    let is_cleaned = |case: &&Case| case.rounds[round].left != Remaining::Everything;
    let waited_for: Vec<&Case> = topics[chosen.clone()].iter().filter(is_cleaned).collect();
    side.cleaned(&waited_for, round, TIMEOUT).await
}

fn rows(cases: &[Case], verdicts: &[Verdict]) -> Vec<Vec<String>> {
    let header =
        ["CASE", "SENT", "REFERENCE KEEPS", "BROKER KEEPS", "TOMBSTONES", "EMPTY BATCHES", "DIFFERENCES"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];

    for (case, verdict) in cases.iter().zip(verdicts) {
        let counts = |count: fn(&Log) -> usize| {
            verdict
                .logs
                .as_ref()
                .map_or_else(Default::default, |logs| logs.each_ref().map(|l| count(l).to_string()))
        };
        let [reference, broker] = counts(|log| log.records().count());
        let tombstones = counts(|log| log.records().filter(|record| record.value.is_none()).count());
        let empty = counts(|log| log.batches.iter().filter(|batch| batch.records.is_empty()).count());
        let differences = match verdict.differences.len() {
            0 => "none".to_owned(),
            some => some.to_string(),
        };

        let name = case.name.to_owned();
        let sent = verdict.sent.to_string();
        let tombstones = tombstones.join(" / ");
        let empty = empty.join(" / ");
        rows.push(vec![name, sent, reference, broker, tombstones, empty, differences]);
    }
    rows
}
