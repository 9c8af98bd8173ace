//! When replicas were moving, and what producers noticed of it.

use std::ops::Range;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_client::{Client, ClientError};
use tokio::task::JoinSet;

use crate::broker;
use crate::client::ledger::Ledger;
use crate::reader::ANSWER;

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Until then, the producers connect.
const WARM_UP_US: u64 = 2_000_000;

pub struct Moves {
    times_us: Receiver<Range<u64>>,
    /// It ends when this is dropped.
    _task: JoinSet<()>,
}

impl Moves {
    /// Times count from `begun`.
    pub fn watch(begun: Instant) -> Moves {
        let ((sender, times_us), mut task) = (channel(), JoinSet::new());
        task.spawn(async move {
            while look(begun, &sender).await.is_err() {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        });
        Moves { times_us, _task: task }
    }

    /// The times between two looks of which at least one has found a reassignment, in order.
    pub fn finish(self) -> Vec<Range<u64>> {
        self.times_us.try_iter().collect()
    }
}

/// Asks for as long as the cluster answers.
async fn look(begun: Instant, times_us: &Sender<Range<u64>>) -> Result<(), ClientError> {
    let now_us = || begun.elapsed().as_micros() as u64;
    let mut client = Client::connect(&broker::servers(), ANSWER).await?;
    let (mut last_us, mut was_moving) = (now_us(), false);
    loop {
        let is_moving = !client.reassignments().await?.is_empty();
        let at_us = now_us();
        if (was_moving || is_moving) && times_us.send(last_us..at_us).is_err() {
            return Ok(());
        }
        (last_us, was_moving) = (at_us, is_moving);
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// A line for the records before the first move, and one for those during the moves.
pub fn latencies(moves: &[Range<u64>], ledgers: &[Ledger]) -> Result<[String; 2]> {
    let first_us = moves.first().context("no move was seen")?.start;
    let line = |name: &str, times_us: &[Range<u64>]| {
        let all = ledgers.iter().flat_map(|ledger| &ledger.entries).copied();
        let entries = all.filter(|entry| times_us.iter().any(|time| time.contains(&entry.due_us))).collect();
        let ledger = Ledger { entries, ..Ledger::default() };
        let [p50, p99] = [0.5, 0.99].map(|quantile| ledger.latency_us(quantile) as f64 / 1e3);
        format!("{name}: p50 {p50:.1} ms, p99 {p99:.1} ms, of {} records", ledger.entries.len())
    };
    let before = WARM_UP_US..first_us;
    Ok([line("before the moves", std::slice::from_ref(&before)), line("during the moves", moves)])
}
