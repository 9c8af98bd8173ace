//! Checks compacted logs: whatever the cleaner did, reading from the beginning must end with the newest record of
//! each key, and the remaining records must be unchanged and at their original offsets.

use std::collections::{BTreeMap, BTreeSet};

use chronik_workload::{Checker, Delivery, Fault, Id};

use crate::journal::{History, Problem, Sent, Verdict};
use crate::readback::Log;
use crate::records::{identify, key_of, record_for};
use crate::topics::{Cleanup, Part};

/// The newest known record of a key: the log must contain this one or a newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Newest {
    offset: i64,
    is_tombstone: bool,
}

/// What earlier checks have read.
#[derive(Clone, Debug, Default)]
pub struct CompactedLogs {
    /// The newest record of each key.
    newest: BTreeMap<(Part, Vec<u8>), Newest>,
    /// The base offset of each batch of which a record was read, by producer and index in its history.
    base_offsets: BTreeMap<(usize, usize), i64>,
    /// Keys whose tombstone was removed after its retention time.
    pub tombstones_expired: u64,
}

/// Checks one partition's log, and remembers its contents for later checks.
pub fn check(
    part: Part,
    log: &Log,
    seed: u64,
    producers: &[History],
    compacted_logs: &mut CompactedLogs,
    verdict: &mut Verdict,
) {
    let mut found: BTreeMap<Vec<u8>, Newest> = BTreeMap::new();
    let mut checker = Checker::default();
    let mut next = log.start;
    for batch in &log.batches {
        let base = batch.base_offset;
        if base < next {
            verdict.add(Problem::Wrong(format!("{part}: offset {base} found, at least {next} expected")));
        }
        next = batch.next_offset;
        verdict.read += batch.records.len() as u64;
        for (delta, record) in batch.deltas.iter().zip(&batch.records) {
            let at = base + delta;
            let known = identify(record).and_then(|id| Some((id, find(producers, id)?)));
            let Some((id, (index, sent))) = known else {
                verdict.add(Problem::Wrong(format!("{part}@{at}: a record that no producer sent")));
                continue;
            };
            if sent.part != part || sent.writer != batch.writer {
                let what = format!("{part}@{at}: {sent:?} was sent, but {:?} was read", batch.writer);
                verdict.add(Problem::Wrong(what));
            }
            if *record != record_for(seed, id.producer, id.number) {
                verdict.add(Problem::Wrong(format!("{part}@{at}: the record differs from what was sent")));
            }
            let batch_start = at - (id.number - sent.first) as i64;
            if checker.read(id, sent.outcome, batch_start) == Some(Fault::Doubled) {
                verdict.add(Problem::Duplicate(format!("{part}@{at}: record {id:?} was read before")));
            }
            let before = compacted_logs.base_offsets.insert((id.producer, index), batch_start);
            if before.is_none() && sent.outcome == Delivery::Unknown {
                verdict.recovered += 1;
            }
            let acked = if let Delivery::Acknowledged(offset) = sent.outcome { Some(offset) } else { None };
            if let Some(previous_start) = acked.or(before).filter(|offset| *offset != batch_start) {
                let what =
                    format!("{part}: {sent:?} has moved from offset {previous_start} to {batch_start}");
                verdict.add(Problem::Lost(1, what));
            }
            let key = record.key.clone().unwrap_or_default();
            found.insert(key, Newest { offset: at, is_tombstone: record.value.is_none() });
        }
    }
    if next != log.end {
        verdict.add(Problem::Wrong(format!("{part}: read to {next}, but the log ends at {}", log.end)));
    }
    let (expected, maybe_deleted) = expected(part, seed, producers, compacted_logs);
    for (key, newest) in expected {
        let name = String::from_utf8_lossy(&key).into_owned();
        let may_be_gone = part.cleanup() == Cleanup::CompactedNoTombstones
            && (newest.is_tombstone || maybe_deleted.contains(&key));
        match found.get(&key) {
            Some(now) if now.offset >= newest.offset => {}
            None if may_be_gone => compacted_logs.tombstones_expired += 1,
            now => {
                let what = format!("{part}: the newest record of {name} was {newest:?}, and is {now:?} now");
                verdict.add(Problem::Lost(1, what));
            }
        }
    }
    for (key, now) in found {
        let newest = compacted_logs.newest.entry((part, key)).or_insert(now);
        *newest = now.max(*newest);
    }
}

/// The newest record of each key that was acknowledged or read before; and the keys that an unacknowledged tombstone
/// may have deleted.
fn expected(
    part: Part,
    seed: u64,
    producers: &[History],
    compacted_logs: &CompactedLogs,
) -> (BTreeMap<Vec<u8>, Newest>, BTreeSet<Vec<u8>>) {
    let before = compacted_logs.newest.iter().filter(|((at, _), _)| *at == part);
    let mut expected: BTreeMap<Vec<u8>, Newest> = before.map(|((_, key), n)| (key.clone(), *n)).collect();
    let mut maybe_deleted = BTreeSet::new();
    for (producer, history) in producers.iter().enumerate() {
        for sent in history.batches.iter().filter(|sent| sent.part == part) {
            for n in 0..sent.count {
                let (key, is_tombstone) = key_of(seed, producer, sent.first + n);
                if let Delivery::Acknowledged(base) = sent.outcome {
                    let this = Newest { offset: base + n as i64, is_tombstone };
                    let newest = expected.entry(key).or_insert(this);
                    *newest = this.max(*newest);
                } else if is_tombstone {
                    maybe_deleted.insert(key);
                }
            }
        }
    }
    (expected, maybe_deleted)
}

/// The batch in which a record was sent, and its index in the producer's history.
fn find(producers: &[History], Id { producer, number }: Id) -> Option<(usize, Sent)> {
    let batches = &producers.get(producer)?.batches;
    let index = batches.partition_point(|sent| sent.first <= number).checked_sub(1)?;
    let sent = batches[index];
    (number < sent.first + sent.count).then_some((index, sent))
}

#[cfg(test)]
mod tests {
    use super::super::batch::{ReadBatch, Writer};
    use super::super::load::KINDS;
    use super::*;

    const SEED: u64 = 5;
    const BATCHES: u64 = 40;

    fn keyed() -> usize {
        KINDS.iter().position(|kind| kind.is_keyed()).unwrap()
    }

    /// One record a batch, all acknowledged: record n at offset n.
    fn histories(part: Part) -> Vec<History> {
        let mut histories = vec![History::default(); KINDS.len()];
        for n in 0..BATCHES {
            let (count, writer, outcome) = (1, Writer::PLAIN, Delivery::Acknowledged(n as i64));
            histories[keyed()].batches.push(Sent { part, first: n, count, writer, outcome });
        }
        histories
    }

    fn batch(n: u64) -> ReadBatch {
        ReadBatch::of(n as i64, vec![record_for(SEED, keyed(), n)])
    }

    /// What complete compaction leaves.
    fn newest() -> Vec<ReadBatch> {
        let key = |n: u64| key_of(SEED, keyed(), n).0;
        let is_newest = |n: &u64| (n + 1..BATCHES).all(|later| key(later) != key(*n));
        (0..BATCHES).filter(is_newest).map(batch).collect()
    }

    fn part(cleanup: Cleanup) -> Part {
        Part::cleaned_up_by(cleanup).next().unwrap()
    }

    fn check_with(cleanup: Cleanup, compacted_logs: &mut CompactedLogs, batches: Vec<ReadBatch>) -> Verdict {
        let mut verdict = Verdict::default();
        let log = Log { start: 0, end: BATCHES as i64, batches };
        check(part(cleanup), &log, SEED, &histories(part(cleanup)), compacted_logs, &mut verdict);
        verdict
    }

    fn check_once(cleanup: Cleanup, batches: Vec<ReadBatch>) -> Verdict {
        check_with(cleanup, &mut CompactedLogs::default(), batches)
    }

    /// The index of the first remaining record that is a tombstone, or is not; never that of the very last record.
    fn index_of(is_tombstone: bool) -> usize {
        let all = newest();
        all.iter().position(|b| b.records[0].value.is_none() == is_tombstone).unwrap()
    }

    #[test]
    fn valid_compaction_is_accepted() {
        assert!(check_once(Cleanup::Compacted, (0..BATCHES).map(batch).collect()).is_good());
        assert!(check_once(Cleanup::Compacted, newest()).is_good());
        let mut without = newest();
        without.remove(index_of(true));
        let mut compacted_logs = CompactedLogs::default();
        assert!(
            check_with(Cleanup::CompactedNoTombstones, &mut compacted_logs, without).is_good(),
            "the tombstone may have expired"
        );
        assert_eq!(compacted_logs.tombstones_expired, 1);
    }

    #[test]
    fn a_missing_newest_record_is_lost() {
        for (cleanup, is_tombstone) in
            [(Cleanup::Compacted, false), (Cleanup::Compacted, true), (Cleanup::CompactedNoTombstones, false)]
        {
            let mut without = newest();
            without.remove(index_of(is_tombstone));
            assert_eq!(check_once(cleanup, without).lost, 1, "{cleanup:?}, tombstone: {is_tombstone}");
        }
    }

    #[test]
    fn an_older_record_that_comes_back_is_noticed() {
        let all = newest();
        let key = |n: i64| key_of(SEED, keyed(), n as u64).0;
        let (at, older) = all
            .iter()
            .enumerate()
            .find_map(|(at, b)| Some((at, (0..b.base_offset).find(|n| key(*n) == key(b.base_offset))?)))
            .unwrap();
        let mut batches = newest();
        batches.remove(at);
        batches.push(batch(older as u64));
        batches.sort_by_key(|b| b.base_offset);
        for cleanup in [Cleanup::Compacted, Cleanup::CompactedNoTombstones] {
            let again = batches.iter().map(|b| batch(b.base_offset as u64)).collect();
            assert_eq!(check_once(cleanup, again).lost, 1, "{cleanup:?}");
        }
    }

    #[test]
    fn records_that_were_read_before_must_stay() {
        let mut compacted_logs = CompactedLogs::default();
        let mut in_doubt = histories(part(Cleanup::Compacted));
        in_doubt[keyed()].batches.iter_mut().for_each(|sent| sent.outcome = Delivery::Unknown);
        let log = |batches| Log { start: 0, end: BATCHES as i64, batches };
        let mut verdict = Verdict::default();
        check(part(Cleanup::Compacted), &log(newest()), SEED, &in_doubt, &mut compacted_logs, &mut verdict);
        assert!(verdict.is_good() && verdict.recovered > 0);
        let mut without = newest();
        without.remove(0);
        check(part(Cleanup::Compacted), &log(without), SEED, &in_doubt, &mut compacted_logs, &mut verdict);
        assert_eq!(verdict.lost, 1);
    }

    #[test]
    fn moved_doubled_changed_and_foreign_records_are_noticed() {
        let altered = |alter: &dyn Fn(&mut Vec<ReadBatch>)| {
            let mut batches = newest();
            alter(&mut batches);
            check_once(Cleanup::Compacted, batches)
        };
        let moved = altered(&|b| b[0].base_offset -= 1);
        assert!(moved.lost > 0);
        let twice = altered(&|b| {
            let again = b[1].records[0].clone();
            b[1].records.push(again);
            b[1].deltas.push(1);
        });
        assert_eq!(twice.duplicates, 1);
        assert_eq!(altered(&|b| b[0].records[0].headers.truncate(1)).wrong, 1);
        assert_eq!(altered(&|b| b[0].records[0].headers[0].1[0] = 99).wrong, 1);
        assert_eq!(altered(&|b| b[0].writer.epoch = 3).wrong, 1);
        assert!(altered(&|b| b.swap(0, 1)).wrong > 0);
    }
}
