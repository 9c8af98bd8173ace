//! Reads a topic back and compares it with the ledger of a run, record by record.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_client::fetch_until_records;
use chronik_client::{Client, Position, batches};
use chronik_workload::{Delivery, Fault, Id};
use serde::{Deserialize, Serialize};

use super::ledger::{Entry, Ledger};
use super::record::Generator;
use super::retry::{connect, retried};

/// Maximum number of problems that are described. The others are only counted.
const LISTED: usize = 12;
const FETCH_BYTES: i32 = 4 << 20;

/// The result of the comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// All records that were read, including those of other runs.
    pub read: u64,
    pub acknowledged: u64,
    /// Acknowledged records that are not at their offset, or that have other bytes.
    pub lost: u64,
    /// Duplicates that can be explained by retries.
    pub duplicates: u64,
    /// Duplicates that cannot be explained by retries.
    pub unexplained_duplicates: u64,
    /// Records with an unknown result that were written.
    pub unknown_written: u64,
    /// Records that were written although every attempt was rejected.
    pub refused_written: u64,
    /// Records that were never sent, are in the wrong partition or have other bytes.
    pub wrong: u64,
    /// Records of other runs.
    pub foreign: u64,
    /// Missing offsets.
    pub gaps: u64,
    /// Descriptions of the first problems.
    pub problems: Vec<String>,
}

impl Verdict {
    /// Whether no acknowledged record is lost, and no unexpected record exists.
    pub fn is_good(&self) -> bool {
        self.lost + self.unexplained_duplicates + self.refused_written + self.wrong + self.gaps == 0
    }

    fn add_wrong(&mut self, what: String) {
        self.wrong += 1;
        self.problem(what);
    }

    fn problem(&mut self, what: String) {
        if self.problems.len() < LISTED {
            self.problems.push(what);
        }
    }
}

/// Compares the records of a topic with a ledger. The records of a partition must be passed in the order of their
/// offsets.
pub struct Checker<'a> {
    ledger: &'a Ledger,
    generator: Generator,
    found: chronik_workload::Checker,
    /// How often records were read that were read more than once, by number.
    copies: HashMap<u64, u32>,
    verdict: Verdict,
}

impl<'a> Checker<'a> {
    pub fn new(ledger: &'a Ledger) -> Checker<'a> {
        Checker {
            ledger,
            generator: Generator::new(&ledger.head.run, ledger.head.value_bytes),
            found: chronik_workload::Checker::default(),
            copies: HashMap::new(),
            verdict: Verdict::default(),
        }
    }

    /// Checks a record that was read.
    pub fn record(&mut self, partition: i32, offset: i64, key: Option<&[u8]>, value: Option<&[u8]>) {
        self.verdict.read += 1;
        let Some(number) = key.and_then(|key| self.generator.number(key)) else {
            self.verdict.foreign += 1;
            return;
        };
        let named = |what: &str| format!("{partition}@{offset}: record {number} {what}");
        let Some(entry) = self.ledger.entries.get(number as usize) else {
            return self.verdict.add_wrong(named("was never sent"));
        };
        if value != Some(self.generator.value(number).as_slice()) {
            return self.verdict.add_wrong(named("has other bytes than were sent"));
        }

        let is_its_partition = self.ledger.partition(number) == partition;
        let delivery = if is_its_partition { entry.delivery } else { Delivery::NotSent };
        match self.found.read(Id { producer: 0, number }, delivery, offset) {
            Some(Fault::NeverSent) => self.verdict.add_wrong(named("was not sent there")),
            Some(Fault::Doubled) => self.count_duplicate(number, entry),
            Some(Fault::Rejected) => {
                self.verdict.refused_written += 1;
                self.verdict.problem(format!("record {number} was rejected, but exists"));
            }
            // An earlier attempt may have written this copy. The record is lost unless the acknowledged one follows.
            Some(Fault::Moved) => {}
            None => self.verdict.unknown_written += u64::from(delivery == Delivery::Unknown),
        }
    }

    /// Each attempt that was acknowledged or is in doubt explains one copy of a record.
    fn count_duplicate(&mut self, number: u64, entry: &Entry) {
        let explained = entry.in_doubt + u32::from(entry.delivery.is_acknowledged());
        let copies = self.copies.entry(number).or_insert(1);
        *copies += 1;
        if *copies <= explained {
            self.verdict.duplicates += 1;
        } else {
            self.verdict.unexplained_duplicates += 1;
            self.verdict
                .problem(format!("record {number} exists {copies} times; retries explain {explained}"));
        }
    }

    /// Reports missing offsets.
    pub fn gap(&mut self, partition: i32, from: i64, to: i64) {
        self.verdict.gaps += to.saturating_sub(from).unsigned_abs();
        self.verdict
            .problem(format!("partition {partition}: no records at the offsets {from} to {}", to - 1));
    }

    /// Returns the result after all records have been read.
    pub fn finish(mut self) -> Verdict {
        for (number, entry) in (0..).zip(&self.ledger.entries) {
            let Delivery::Acknowledged(offset) = entry.delivery else { continue };
            self.verdict.acknowledged += 1;
            if self.found.is_lost(Id { producer: 0, number }, entry.delivery) {
                let partition = self.ledger.partition(number);
                self.verdict.lost += 1;
                self.verdict
                    .problem(format!("record {number}, acknowledged at {partition}@{offset}, is missing"));
            }
        }
        self.verdict
    }
}

/// Reads the whole topic of `ledger` and compares it.
///
/// # Errors
/// If the topic cannot be read completely. Problems with its records are reported by the verdict.
pub async fn verify(bootstrap: &str, ledger: &Ledger, timeout: Duration) -> Result<Verdict> {
    let mut client = connect(bootstrap, timeout).await?;
    let topic = &ledger.head.topic;
    let mut checker = Checker::new(ledger);
    for partition in 0..ledger.head.partitions {
        read(&mut client, topic, partition, &mut checker)
            .await
            .with_context(|| format!("reading {topic}-{partition}"))?;
    }
    Ok(checker.finish())
}

async fn read(client: &mut Client, topic: &str, partition: i32, checker: &mut Checker<'_>) -> Result<()> {
    let start = retried(async || client.list_offset(topic, partition, Position::Earliest).await).await?;
    let end = retried(async || client.list_offset(topic, partition, Position::Latest).await).await?;
    if start > 0 {
        checker.gap(partition, 0, start);
    }
    let mut next = start;
    while next < end {
        let before = next;
        let mut fetch = async || client.fetch(topic, partition, next, FETCH_BYTES, 1000).await;
        let fetched = retried(async || fetch_until_records(&mut fetch).await).await?;
        for batch in batches(fetched.records) {
            let batch = batch?;
            for record in batch.records()? {
                // The first batch of a fetch may start before the requested offset.
                if record.offset < next {
                    continue;
                }
                if record.offset > next {
                    checker.gap(partition, next, record.offset);
                }
                checker.record(partition, record.offset, record.key.as_deref(), record.value.as_deref());
                next = record.offset + 1;
            }
        }
        ensure!(next > before, "no records at offset {next}, although the log ends at {end}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records 0 and 1 acknowledged at offset 0 of their partitions, 2 in doubt, 3 refused, 4 not sent.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::default();
        ledger.head.run = "r".to_owned();
        ledger.head.partitions = 2;
        ledger.head.value_bytes = 40;
        let deliveries = [
            (Delivery::Acknowledged(0), 0),
            (Delivery::Acknowledged(0), 1),
            (Delivery::Unknown, 1),
            (Delivery::Failed, 0),
            (Delivery::NotSent, 0),
        ];
        ledger.entries = deliveries
            .map(|(delivery, in_doubt)| Entry { due_us: 0, settled_us: 0, in_doubt, delivery })
            .to_vec();
        ledger
    }

    /// The verdict on a topic with these records: partition, offset, record number.
    fn compare(records: &[(i32, i64, u64)]) -> Verdict {
        let ledger = ledger();
        let generator = Generator::new("r", 40);
        let mut checker = Checker::new(&ledger);
        for (partition, offset, number) in records {
            let (key, value) = (generator.key(*number), generator.value(*number));
            checker.record(*partition, *offset, Some(key.as_bytes()), Some(&value));
        }
        checker.finish()
    }

    const GOOD: [(i32, i64, u64); 2] = [(0, 0, 0), (1, 0, 1)];

    #[test]
    fn acknowledged_records_at_their_offsets_are_good() {
        let verdict = compare(&GOOD);
        assert!(verdict.is_good(), "{verdict:?}");
        assert_eq!((verdict.read, verdict.acknowledged), (2, 2));
        let verdict = compare(&[GOOD.as_slice(), &[(0, 1, 2)]].concat());
        assert!(verdict.is_good(), "{verdict:?}");
        assert_eq!(verdict.unknown_written, 1);
    }

    #[test]
    fn missing_or_misplaced_acknowledged_records_are_lost() {
        assert_eq!(compare(&[(0, 0, 0)]).lost, 1);
        assert_eq!(compare(&[(0, 0, 0), (1, 1, 1)]).lost, 1);
        assert_eq!(compare(&[]).lost, 2);
        assert!(!compare(&[]).is_good());
    }

    #[test]
    fn only_unacknowledged_attempts_explain_duplicates() {
        let explained = compare(&[GOOD.as_slice(), &[(1, 1, 1)]].concat());
        assert!(explained.is_good());
        assert_eq!((explained.duplicates, explained.unexplained_duplicates), (1, 0));
        let twice = compare(&[GOOD.as_slice(), &[(0, 1, 0)]].concat());
        assert_eq!((twice.duplicates, twice.unexplained_duplicates), (0, 1));
        let thrice = compare(&[GOOD.as_slice(), &[(1, 1, 1), (1, 2, 1)]].concat());
        assert_eq!((thrice.duplicates, thrice.unexplained_duplicates), (1, 1));
        assert!(!twice.is_good() && !thrice.is_good());
        let unknown = compare(&[GOOD.as_slice(), &[(0, 1, 2), (0, 2, 2)]].concat());
        assert_eq!(unknown.unexplained_duplicates, 1);
    }

    #[test]
    fn rejected_and_unsent_records_must_not_exist() {
        let refused = compare(&[GOOD.as_slice(), &[(1, 1, 3)]].concat());
        assert_eq!(refused.refused_written, 1);
        let not_sent = compare(&[GOOD.as_slice(), &[(0, 1, 4)]].concat());
        assert_eq!(not_sent.wrong, 1);
        let never = compare(&[GOOD.as_slice(), &[(0, 1, 99)]].concat());
        assert_eq!(never.wrong, 1);
        let elsewhere = compare(&[GOOD.as_slice(), &[(1, 1, 0)]].concat());
        assert_eq!(elsewhere.wrong, 1);
        assert!(!refused.is_good() && !not_sent.is_good() && !never.is_good() && !elsewhere.is_good());
    }

    #[test]
    fn changed_bytes_and_gaps_are_detected_and_other_runs_ignored() {
        let ledger = ledger();
        let generator = Generator::new("r", 40);
        let mut checker = Checker::new(&ledger);
        let mut value = generator.value(0);
        value[0] ^= 1;
        checker.record(0, 0, Some(generator.key(0).as_bytes()), Some(&value));
        checker.record(1, 0, Some(generator.key(1).as_bytes()), None);
        checker.record(1, 1, Some(b"other/1"), Some(b""));
        checker.record(1, 2, None, None);
        checker.gap(1, 3, 5);
        let verdict = checker.finish();
        assert_eq!((verdict.wrong, verdict.lost, verdict.foreign, verdict.gaps), (2, 2, 2, 2));
        assert!(!verdict.problems.is_empty());
    }
}
