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
use chronik_workload::{Checker, Delivery, Fault, Id};

use crate::batch::{ReadBatch, Record, Writer};
use crate::compacted::{self, CompactedLogs};
use crate::kafka::Connection;
use crate::log_starts::LogStarts;
use crate::readback::{Log, read_log};
use crate::records::{identify, record_for};
use crate::topics::Part;

/// Problems that are listed individually; the others are only counted.
const LISTED: usize = 12;

/// A batch that was sent, once or (by an idempotent producer) several times.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    pub part: Part,
    /// The producer's number of the first record.
    pub first: u64,
    pub count: u64,
    /// The producer fields in the batch's header.
    pub writer: Writer,
    /// With the offset of the first record. A batch has failed if it was sent only once, and was missing after the crash.
    pub outcome: Delivery,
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
        self.batches.iter().filter(|batch| batch.outcome.is_acknowledged()).map(|batch| batch.count).sum()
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

/// The batches that one check has read, each under the id of its first record.
#[derive(Default)]
struct Found {
    checker: Checker,
    /// Where those are that were acknowledged with another offset.
    moved_to: BTreeMap<Id, i64>,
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
        batches.filter(|batch| batch.outcome == Delivery::Unknown).count() as u64
    }

    /// Reads every partition and compares.
    pub fn verify(&mut self, broker: &mut Connection) -> Verdict {
        let logs = Part::all().map(|part| (part, read_log(broker, part)));
        let logs: Vec<(Part, Result<Log>)> = logs.collect();
        self.check(logs)
    }

    fn check(&mut self, logs: Vec<(Part, Result<Log>)>) -> Verdict {
        let mut verdict = Verdict::default();
        let mut found = Found::default();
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
    fn mark_missing(&mut self, found: &Found, starts: &BTreeMap<Part, i64>) {
        for (producer, history) in self.producers.iter_mut().enumerate() {
            for sent in &mut history.batches[history.checked..] {
                let is_missing = !found.checker.has_read(Id { producer, number: sent.first });
                // A record that is missing in a compacted log may have been there.
                let read = starts.contains_key(&sent.part) && !sent.part.cleanup().is_compacted();
                if read && sent.outcome == Delivery::Unknown && sent.writer == Writer::PLAIN && is_missing {
                    sent.outcome = Delivery::Failed;
                }
            }
            history.checked = history.batches.len();
        }
    }

    /// Checks that each record was sent to this partition and is there only once. Returns the id of the record at
    /// each offset.
    fn check_log(&self, part: Part, log: &Log, found: &mut Found, verdict: &mut Verdict) -> Vec<Id> {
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

            let id = Id { producer, number: sent.first };
            let named = |what: &str| format!("{part}@{at}: producer {producer}'s {sent:?} {what}");
            match found.checker.read(id, sent.outcome, at) {
                Some(Fault::Doubled) => verdict.add(Problem::Duplicate(named("was read before"))),
                Some(Fault::Rejected | Fault::NeverSent) => {
                    verdict.add(Problem::Wrong(named("was missing before")))
                }
                Some(Fault::Moved) => _ = found.moved_to.insert(id, at),
                None => {
                    let is_new = index >= self.producers[producer].checked;
                    verdict.recovered += u64::from(is_new && sent.outcome == Delivery::Unknown);
                }
            }
            ids.extend((sent.first..sent.first + sent.count).map(|number| Id { producer, number }));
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
    fn check_acked(&self, found: &Found, starts: &BTreeMap<Part, i64>, verdict: &mut Verdict) {
        for (producer, history) in self.producers.iter().enumerate() {
            for sent in history.batches.iter().filter(|sent| !sent.part.cleanup().is_compacted()) {
                let start = starts.get(&sent.part).copied().unwrap_or(0);
                let may_be_deleted = match sent.outcome {
                    Delivery::Acknowledged(offset) => offset + sent.count as i64 <= start,
                    _ => start > 0,
                };

                let id = Id { producer, number: sent.first };
                if !may_be_deleted && found.checker.is_lost(id, sent.outcome) {
                    let what = match found.moved_to.get(&id) {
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
        let Id { producer, number } = identify(batch.records.first()?)?;
        let batches = &self.producers.get(producer)?.batches;
        let index = batches.binary_search_by_key(&number, |sent| sent.first).ok()?;
        Some((producer, index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEED: u64 = 11;

    fn journal() -> Journal {
        let mut journal = Journal::new(SEED, 1);
        for (n, outcome) in
            [Delivery::Acknowledged(0), Delivery::Acknowledged(2), Delivery::Unknown].into_iter().enumerate()
        {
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
