//! The ledger: the result of every record of a run.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use chronik_workload::Delivery;
use serde::{Deserialize, Serialize};

/// The ledger entry of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// When the record was due, in microseconds since the start of the run.
    pub due_us: u64,
    /// When its result was known.
    pub settled_us: u64,
    /// Number of unacknowledged attempts that may have written it.
    pub in_doubt: u32,
    pub delivery: Delivery,
}

/// How often an error occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorCount {
    pub retriable: bool,
    /// Number of requests that failed with it.
    pub count: u64,
}

/// Parameters and totals of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub run: String,
    pub topic: String,
    pub partitions: i32,
    pub value_bytes: usize,
    pub acks: String,
    pub rate: u64,
    /// When the result of the last record was known, in microseconds since the start of the run.
    pub ended_us: u64,
    pub retries: u64,
    pub reconnects: u64,
    /// By name.
    pub errors: BTreeMap<String, ErrorCount>,
}

/// All records of a run. The index of an entry is the record's number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    pub head: Head,
    pub entries: Vec<Entry>,
}

impl Ledger {
    /// The partition that a record goes to.
    pub fn partition(&self, number: u64) -> i32 {
        (number % self.head.partitions.max(1) as u64) as i32
    }

    /// Writes the ledger: the head as a line of JSON, then one line for each record.
    pub fn write(&self, path: &Path) -> Result<()> {
        let mut text = serde_json::to_string(&self.head)?;
        text.push('\n');
        for entry in &self.entries {
            let (delivery, offset) = match entry.delivery {
                Delivery::Acknowledged(offset) => ("acknowledged", offset),
                Delivery::AcknowledgedWithoutOffset => ("duplicate", -1),
                Delivery::Failed => ("failed", -1),
                Delivery::Unknown => ("unknown", -1),
                Delivery::NotSent => ("not-sent", -1),
            };
            writeln!(text, "{} {} {} {delivery} {offset}", entry.due_us, entry.settled_us, entry.in_doubt)?;
        }
        std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Reads what [`write`](Self::write) wrote.
    pub fn read(path: &Path) -> Result<Ledger> {
        let text =
            std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        let mut lines = text.lines();
        let head = serde_json::from_str(lines.next().context("the ledger is empty")?)?;
        let entries = lines
            .enumerate()
            .map(|(n, line)| entry(line).with_context(|| format!("line {}: {line:?}", n + 2)))
            .collect::<Result<_>>()?;
        Ok(Ledger { head, entries })
    }

    /// The longest time without an acknowledgement, in microseconds, between the first due record and the end of the
    /// run.
    pub fn longest_silence_us(&self) -> u64 {
        let mut times: Vec<u64> = self
            .entries
            .iter()
            .filter(|entry| entry.delivery.is_acknowledged())
            .map(|entry| entry.settled_us)
            .collect();
        times.push(self.entries.first().map_or(0, |entry| entry.due_us));
        times.push(self.head.ended_us);
        times.sort_unstable();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0)
    }

    /// A quantile (0 to 1) of the time from due to acknowledged, in microseconds.
    pub fn latency_us(&self, quantile: f64) -> u64 {
        let mut times: Vec<u64> = self
            .entries
            .iter()
            .filter(|entry| entry.delivery.is_acknowledged())
            .map(|entry| entry.settled_us.saturating_sub(entry.due_us))
            .collect();
        times.sort_unstable();
        let at = (times.len() as f64 * quantile) as usize;
        times.get(at.min(times.len().saturating_sub(1))).copied().unwrap_or(0)
    }
}

fn entry(line: &str) -> Result<Entry> {
    let fields: Vec<&str> = line.split(' ').collect();
    ensure!(fields.len() == 5, "expected five fields");
    let delivery = match fields[3] {
        "acknowledged" => Delivery::Acknowledged(fields[4].parse()?),
        "duplicate" => Delivery::AcknowledgedWithoutOffset,
        "failed" => Delivery::Failed,
        "unknown" => Delivery::Unknown,
        "not-sent" => Delivery::NotSent,
        other => anyhow::bail!("unknown result {other:?}"),
    };
    let (due_us, settled_us, in_doubt) = (fields[0].parse()?, fields[1].parse()?, fields[2].parse()?);
    Ok(Entry { due_us, settled_us, in_doubt, delivery })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry_at(due_us: u64, settled_us: u64, delivery: Delivery) -> Entry {
        Entry { due_us, settled_us, in_doubt: 0, delivery }
    }

    #[test]
    fn a_written_ledger_can_be_read() {
        let mut ledger = Ledger::default();
        ledger.head.run = "r".to_owned();
        ledger.head.partitions = 3;
        ledger.head.errors.insert("no leader".to_owned(), ErrorCount { retriable: true, count: 4 });
        ledger.entries.push(entry_at(1, 9, Delivery::Acknowledged(7)));
        ledger.entries.push(Entry { due_us: 2, settled_us: 3, in_doubt: 2, delivery: Delivery::Unknown });
        ledger.entries.push(entry_at(3, 4, Delivery::Failed));
        ledger.entries.push(entry_at(5, 5, Delivery::NotSent));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        ledger.write(&path).unwrap();
        assert_eq!(Ledger::read(&path).unwrap(), ledger);
        assert_eq!((ledger.partition(0), ledger.partition(5)), (0, 2));
    }

    #[test]
    fn a_damaged_ledger_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        Ledger::default().write(&path).unwrap();
        let mut text = std::fs::read_to_string(&path).unwrap();
        text.push_str("1 2 0 acknowledged\n");
        std::fs::write(&path, text).unwrap();
        assert!(Ledger::read(&path).is_err());
    }

    #[test]
    fn the_longest_silence_can_be_at_the_start_in_the_middle_or_at_the_end() {
        let mut ledger = Ledger::default();
        ledger.head.ended_us = 100;
        ledger.entries = [10, 20, 60, 70].map(|at| entry_at(0, at, Delivery::Acknowledged(0))).to_vec();
        assert_eq!(ledger.longest_silence_us(), 40);
        ledger.entries[3].delivery = Delivery::Unknown;
        assert_eq!(ledger.longest_silence_us(), 40);
        ledger.head.ended_us = 200;
        assert_eq!(ledger.longest_silence_us(), 140);
        ledger.entries.clear();
        assert_eq!(ledger.longest_silence_us(), 200);
    }

    #[test]
    fn latencies_only_include_acknowledged_records() {
        let entries = (0..100).map(|n| entry_at(n, n + n, Delivery::Acknowledged(0))).collect();
        let mut ledger = Ledger { entries, ..Ledger::default() };
        ledger.entries.push(entry_at(0, 1_000_000, Delivery::Failed));
        assert_eq!((ledger.latency_us(0.5), ledger.latency_us(0.99), ledger.latency_us(1.0)), (50, 99, 99));
    }
}
