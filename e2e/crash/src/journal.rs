//! What was sent and acknowledged in all rounds, and the check of a broker's logs against it.
//!
//! Every record is generated from the run's seed, its producer and its number, so its contents need not be
//! remembered. The check reads each partition from its start to its end and asks:
//! - is each acknowledged batch at the offset that was acknowledged?
//! - is each record one that was sent to that partition, byte for byte, and there only once?
//! - are the offsets dense?
//! - is everything still there that an earlier check has read? (What a consumer has read is committed, even if
//!   its producer never got the response.)
//!
//! [`LogStarts`] checks where logs begin, [`compacted`] checks compacted logs.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::Result;

use crate::batch::{ReadBatch, Record, Writer};
use crate::compacted::{self, CompactedLogs};
use crate::kafka::Connection;
use crate::log_starts::LogStarts;
use crate::readback::{Log, read_log};
use crate::records::{Id, identify, record_for};
use crate::topics::Part;

/// Problems that are listed individually; the others are only counted.
const LISTED: usize = 12;

/// What a producer knows of a batch it sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No response, or an inconclusive one: the batch may be in the log once, or not at all.
    InDoubt,
    /// Acknowledged with the offset of its first record.
    Acked(i64),
    /// Sent only once and not acknowledged, and not in the log when it was read after the crash: it must never
    /// appear.
    Missing,
    /// Acknowledged as a duplicate of an earlier batch, without an offset.
    AckedAsDuplicate,
}

/// A batch that was sent, once or (by an idempotent producer) several times.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    pub part: Part,
    /// The producer's number of the first record.
    pub first: u64,
    pub count: u64,
    /// The producer fields in the batch's header.
    pub writer: Writer,
    pub outcome: Outcome,
}

/// All that one producer sent, in the order of sending.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub batches: Vec<Sent>,
    /// The number of batches that an earlier check has covered.
    checked: usize,
}

impl History {
    /// The number of the next record.
    pub fn next_record(&self) -> u64 {
        self.batches.last().map_or(0, |batch| batch.first + batch.count)
    }

    /// How many records were acknowledged.
    pub fn acked_records(&self) -> u64 {
        let acked = |batch: &&Sent| matches!(batch.outcome, Outcome::Acked(_) | Outcome::AckedAsDuplicate);
        self.batches.iter().filter(acked).map(|batch| batch.count).sum()
    }
}

/// What is wrong with a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// Acknowledged or read before, but missing now or at another offset.
    Lost(u64, String),
    /// In the log twice.
    Duplicate(String),
    /// Not what was sent, or never sent, or not readable.
    Wrong(String),
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(records, what) => write!(f, "LOST {records} records: {what}"),
            Self::Duplicate(what) => write!(f, "DUPLICATE: {what}"),
            Self::Wrong(what) => write!(f, "WRONG: {what}"),
        }
    }
}

/// The outcome of one check.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// Records read.
    pub read: u64,
    /// Batches in doubt that turned out to be in the log.
    pub recovered: u64,
    pub lost: u64,
    pub duplicates: u64,
    pub wrong: u64,
    /// The first few problems.
    pub problems: Vec<Problem>,
}

impl Verdict {
    /// True when nothing is wrong.
    pub fn is_good(&self) -> bool {
        self.lost + self.duplicates + self.wrong == 0
    }

    /// Counts a problem.
    pub fn add(&mut self, problem: Problem) {
        match &problem {
            Problem::Lost(records, _) => self.lost += records,
            Problem::Duplicate(_) => self.duplicates += 1,
            Problem::Wrong(_) => self.wrong += 1,
        }
        if self.problems.len() < LISTED {
            self.problems.push(problem);
        }
    }
}

/// All producers' histories, and what the logs held when they were last read.
#[derive(Clone, Debug)]
pub struct Journal {
    seed: u64,
    pub producers: Vec<History>,
    pub starts: LogStarts,
    pub compacted_logs: CompactedLogs,
    /// By partition, the offset from which it was last read, and the id of the record at each offset from there on.
    seen: BTreeMap<Part, (i64, Vec<Id>)>,
}

impl Journal {
    /// Nothing sent yet.
    pub fn new(seed: u64, producers: usize) -> Self {
        let producers = vec![History::default(); producers];
        let (starts, compacted_logs) = (LogStarts::default(), CompactedLogs::default());
        Self { seed, producers, starts, compacted_logs, seen: BTreeMap::new() }
    }

    /// Records acknowledged so far.
    pub fn acked_records(&self) -> u64 {
        self.producers.iter().map(History::acked_records).sum()
    }

    /// Batches in doubt that were sent since the last check.
    pub fn in_doubt(&self) -> u64 {
        let batches = self.producers.iter().flat_map(|history| &history.batches[history.checked..]);
        batches.filter(|batch| batch.outcome == Outcome::InDoubt).count() as u64
    }

    /// Reads every partition and compares.
    pub fn verify(&mut self, broker: &mut Connection) -> Verdict {
        let logs = Part::all().map(|part| (part, read_log(broker, part)));
        let logs: Vec<(Part, Result<Log>)> = logs.collect();
        self.check(logs)
    }

    fn check(&mut self, logs: Vec<(Part, Result<Log>)>) -> Verdict {
        let mut verdict = Verdict::default();
        let mut found: Vec<Vec<Option<i64>>> =
            self.producers.iter().map(|history| vec![None; history.batches.len()]).collect();
        let mut starts = BTreeMap::new();
        for (part, log) in logs {
            let log = match log {
                Ok(log) => log,
                Err(error) => {
                    verdict.add(Problem::Wrong(format!("{part} cannot be read: {error:#}")));
                    continue;
                }
            };
            starts.insert(part, log.start);
            self.starts.check(part, &log, &mut verdict);
            if part.cleanup().is_compacted() {
                let (seed, producers, compacted_logs) =
                    (self.seed, &self.producers, &mut self.compacted_logs);
                compacted::check(part, &log, seed, producers, compacted_logs, &mut verdict);
                continue;
            }
            let ids = self.check_log(part, &log, &mut found, &mut verdict);
            self.check_read_before(part, &log, &ids, &mut verdict);
            let from = log.batches.first().map_or(log.start, |batch| batch.base_offset);
            self.seen.insert(part, (from, ids));
        }
        self.check_acked(&found, &starts, &mut verdict);
        self.mark_missing(&found, &starts);
        verdict
    }

    /// Remembers which batches of plain producers are not in the log: they must never appear.
    fn mark_missing(&mut self, found: &[Vec<Option<i64>>], starts: &BTreeMap<Part, i64>) {
        for (history, found) in self.producers.iter_mut().zip(found) {
            for (sent, found) in history.batches.iter_mut().zip(found).skip(history.checked) {
                // A record that is missing in a compacted log may have been there.
                let read = starts.contains_key(&sent.part) && !sent.part.cleanup().is_compacted();
                if read && sent.outcome == Outcome::InDoubt && sent.writer == Writer::PLAIN && found.is_none()
                {
                    sent.outcome = Outcome::Missing;
                }
            }
            history.checked = history.batches.len();
        }
    }

    /// Checks that each record was sent to this partition and is there only once. Returns the id of the record at
    /// each offset.
    fn check_log(
        &self,
        part: Part,
        log: &Log,
        found: &mut [Vec<Option<i64>>],
        verdict: &mut Verdict,
    ) -> Vec<Id> {
        let mut ids = Vec::new();
        // Deleted records may be a part of the first batch.
        let mut next = log.batches.first().map_or(log.start, |batch| batch.base_offset.min(log.start));
        for batch in &log.batches {
            let at = batch.base_offset;
            if at != next || !batch.is_whole() {
                verdict.add(Problem::Wrong(format!("{part}: offset {next} expected, {at} found")));
            }
            next = batch.next_offset;
            verdict.read += batch.records.len() as u64;
            let Some((producer, index)) = self.find(batch) else {
                verdict.add(Problem::Wrong(format!("{part}@{at}: records that no producer sent")));
                continue;
            };
            let sent = &self.producers[producer].batches[index];
            let same =
                |(n, record): (u64, &Record)| *record == record_for(self.seed, producer, sent.first + n);
            if sent.part != part || sent.count != batch.records.len() as u64 || sent.writer != batch.writer {
                verdict.add(Problem::Wrong(format!(
                    "{part}@{at}: {sent:?} was sent, but {:?} was read",
                    batch.writer
                )));
            } else if !(0..).zip(&batch.records).all(same) {
                verdict.add(Problem::Wrong(format!(
                    "{part}@{at}: the records differ from what producer {producer} sent"
                )));
            }
            if let Some(before) = found[producer][index].replace(at) {
                let what = format!("{part}: producer {producer}'s {sent:?} at {before} and at {at}");
                verdict.add(Problem::Duplicate(what));
            } else if sent.outcome == Outcome::InDoubt && index >= self.producers[producer].checked {
                verdict.recovered += 1;
            } else if sent.outcome == Outcome::Missing {
                let what = format!("{part}@{at}: producer {producer}'s {sent:?} was missing before");
                verdict.add(Problem::Wrong(what));
            }
            ids.extend((sent.first..sent.first + sent.count).map(|record| (producer, record)));
        }
        if next != log.end {
            verdict.add(Problem::Wrong(format!("{part}: read to {next}, but the log ends at {}", log.end)));
        }
        ids
    }

    /// Checks that everything that was read before is still there.
    fn check_read_before(&self, part: Part, log: &Log, ids: &[Id], verdict: &mut Verdict) {
        let Some((began, before)) = self.seen.get(&part) else { return };
        let from = log.batches.first().map_or(log.start, |batch| batch.base_offset).max(*began);
        let behind = |first: i64, ids: &[Id]| {
            ids.iter().skip(usize::try_from(from - first).unwrap_or(0)).copied().collect::<Vec<_>>()
        };
        let before = behind(*began, before);
        let now = behind(log.batches.first().map_or(from, |batch| batch.base_offset), ids);
        if !now.starts_with(&before) {
            let same = before.iter().zip(&now).take_while(|(a, b)| a == b).count();
            let gone = (before.len() - same) as u64;
            let what = format!(
                "{part}: records that were read before are missing or changed from offset {} on",
                from + same as i64
            );
            verdict.add(Problem::Lost(gone, what));
        }
    }

    /// Checks that every acknowledged batch is at the offset that was acknowledged.
    fn check_acked(&self, found: &[Vec<Option<i64>>], starts: &BTreeMap<Part, i64>, verdict: &mut Verdict) {
        for (producer, history) in self.producers.iter().enumerate() {
            let batches = history.batches.iter().zip(&found[producer]);
            for (sent, found) in batches.filter(|(sent, _)| !sent.part.cleanup().is_compacted()) {
                let start = starts.get(&sent.part).copied().unwrap_or(0);
                let right = match sent.outcome {
                    Outcome::InDoubt | Outcome::Missing => true,
                    Outcome::Acked(offset) => *found == Some(offset) || offset + sent.count as i64 <= start,
                    Outcome::AckedAsDuplicate => found.is_some() || start > 0,
                };
                if !right {
                    let what = match found {
                        None => format!("producer {producer}: {sent:?} is not in the log"),
                        Some(at) => format!("producer {producer}: {sent:?} is at {at}"),
                    };
                    verdict.add(Problem::Lost(sent.count, what));
                }
            }
        }
    }

    /// The producer and the index of the sent batch, from the id in its first record.
    fn find(&self, batch: &ReadBatch) -> Option<(usize, usize)> {
        let (producer, record) = identify(batch.records.first()?)?;
        let batches = &self.producers.get(producer)?.batches;
        let index = batches.binary_search_by_key(&record, |sent| sent.first).ok()?;
        Some((producer, index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEED: u64 = 11;

    fn journal() -> Journal {
        let mut journal = Journal::new(SEED, 1);
        for (n, outcome) in [Outcome::Acked(0), Outcome::Acked(2), Outcome::InDoubt].into_iter().enumerate() {
            let (first, count, writer) = (n as u64 * 2, 2, Writer::PLAIN);
            journal.producers[0].batches.push(Sent { part: Part(0), first, count, writer, outcome });
        }
        journal
    }

    fn batch(base_offset: i64, first: u64) -> ReadBatch {
        ReadBatch::of(base_offset, (first..first + 2).map(|n| record_for(SEED, 0, n)).collect())
    }

    fn check(journal: &mut Journal, batches: Vec<ReadBatch>) -> Verdict {
        let end = batches.last().map_or(0, |batch| batch.base_offset + 2);
        journal.check(vec![(Part(0), Ok(Log { start: 0, end, batches }))])
    }

    #[test]
    fn a_log_with_all_that_was_acknowledged_is_good() {
        assert!(check(&mut journal(), vec![batch(0, 0), batch(2, 2)]).is_good());
        let verdict = check(&mut journal(), vec![batch(0, 0), batch(2, 2), batch(4, 4)]);
        assert!(verdict.is_good());
        assert_eq!((verdict.read, verdict.recovered), (6, 1));
    }

    #[test]
    fn missing_or_moved_acknowledged_records_are_lost() {
        assert_eq!(check(&mut journal(), vec![batch(0, 0)]).lost, 2);
        assert_eq!(check(&mut journal(), vec![batch(0, 2), batch(2, 0)]).lost, 4);
        assert_eq!(check(&mut journal(), vec![]).lost, 4);
    }

    #[test]
    fn records_that_were_read_before_must_stay() {
        let mut journal = journal();
        assert!(check(&mut journal, vec![batch(0, 0), batch(2, 2), batch(4, 4)]).is_good());
        assert_eq!(check(&mut journal, vec![batch(0, 0), batch(2, 2)]).lost, 2);
    }

    #[test]
    fn duplicates_gaps_changed_and_foreign_records_are_noticed() {
        assert_eq!(check(&mut journal(), vec![batch(0, 0), batch(2, 2), batch(4, 2)]).duplicates, 1);
        assert_eq!(check(&mut journal(), vec![batch(0, 0), batch(3, 2)]).wrong, 1);
        assert_eq!(check(&mut journal(), vec![batch(0, 0), batch(2, 2), batch(4, 8)]).wrong, 1);
        let mut changed = batch(2, 2);
        changed.records[1].value.as_mut().unwrap().push(0);
        assert_eq!(check(&mut journal(), vec![batch(0, 0), changed]).wrong, 1);
    }

    #[test]
    fn missing_records_must_not_reappear() {
        let mut journal = journal();
        assert!(check(&mut journal, vec![batch(0, 0), batch(2, 2)]).is_good());
        assert_eq!(check(&mut journal, vec![batch(0, 0), batch(2, 2), batch(4, 4)]).wrong, 1);
    }

    #[test]
    fn a_log_that_cannot_be_read_is_wrong_and_its_records_lost() {
        let verdict = journal().check(vec![(Part(0), Err(anyhow::anyhow!("error 3")))]);
        assert_eq!((verdict.wrong, verdict.lost), (1, 4));
    }
}
