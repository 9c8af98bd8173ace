//! Compares what the clients of a run saw with the log that is there at its end, in the manner of Jepsen's workload for
//! Kafka. The producer in a record's id is one of the loads, which sends ascending numbers to each partition.

use std::collections::{BTreeMap, HashMap};

use chronik_workload::{Checker, Delivery, Fault, Id, Order};

/// A record that a client knows to be at an offset. All times are in microseconds since the start of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    pub partition: i32,
    pub offset: i64,
    pub value: Id,
    pub at_us: u64,
}

/// What a reader got of one partition, from one offset on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    pub from: i64,
    pub seen: Vec<Seen>,
}

/// What became of a group's offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It was committed.
    Committed,
    /// It was sent to the coordinator without a clear answer, and may be committed later.
    InDoubt,
    /// The coordinator returned it as the committed one.
    Fetched,
}

/// A request about the committed offset of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    pub group: u16,
    pub partition: i32,
    /// 0 if there is none.
    pub offset: i64,
    pub progress: Progress,
    pub sent_us: u64,
    pub answered_us: u64,
}

/// All that the clients of a run saw.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub acknowledged: Vec<Seen>,
    pub readings: Vec<Reading>,
    /// The whole log at the end: one reading for each partition.
    pub log: Vec<Reading>,
    pub offsets: Vec<GroupOffset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Lost,
    Duplicated,
    Reordered,
    Inconsistent,
    TakenBack,
    Skipped,
    OffsetWentBack,
}

impl Kind {
    pub const ALL: [Kind; 7] = [
        Kind::Lost,
        Kind::Duplicated,
        Kind::Reordered,
        Kind::Inconsistent,
        Kind::TakenBack,
        Kind::Skipped,
        Kind::OffsetWentBack,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Lost => "acknowledged records that are lost",
            Kind::Duplicated => "records that are there twice",
            Kind::Reordered => "records in another order than they were sent",
            Kind::Inconsistent => "offsets with different records, or records with different offsets",
            Kind::TakenBack => "records that were read and are gone",
            Kind::Skipped => "offsets that a reader did not get",
            Kind::OffsetWentBack => "committed offsets that went back",
        }
    }
}

/// Something that must not happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    pub kind: Kind,
    /// When a client saw the first sign of it.
    pub at_us: u64,
    pub what: String,
}

/// Finds everything that must not have happened.
pub fn check(history: &History) -> Vec<Anomaly> {
    let mut found = Vec::new();
    let log = Log::new(&history.log, &mut found);
    for seen in &history.acknowledged {
        log.compare(seen, Kind::Lost, &mut found);
    }
    for reading in &history.readings {
        reading.seen.iter().for_each(|seen| log.compare(seen, Kind::TakenBack, &mut found));
    }
    for reading in history.readings.iter().chain(&history.log) {
        find_skipped(reading, &mut found);
    }
    find_offsets_that_went_back(&history.offsets, &mut found);
    found
}

struct Log {
    values: HashMap<(i32, i64), Id>,
    /// Where each value is first.
    places: HashMap<Id, (i32, i64)>,
}

impl Log {
    fn new(readings: &[Reading], found: &mut Vec<Anomaly>) -> Log {
        let mut log = Log { values: HashMap::new(), places: HashMap::new() };
        let mut checker = Checker::default();
        let mut order = Order::default();
        for seen in readings.iter().flat_map(|reading| &reading.seen) {
            let Seen { partition, offset, value, at_us } = *seen;
            log.values.insert((partition, offset), value);
            let (_, first) = *log.places.entry(value).or_insert((partition, offset));

            // Several clients know where a record should be. `compare` checks that for each of them.
            if checker.read(value, Delivery::Unknown, offset) == Some(Fault::Doubled) {
                let what = format!("{partition}@{offset}: {} is also at offset {first}", name(value));
                found.push(Anomaly { kind: Kind::Duplicated, at_us, what });
            } else if let Some(later) = order.read(partition, value) {
                let what = format!("{partition}@{offset}: {} comes after number {later}", name(value));
                found.push(Anomaly { kind: Kind::Reordered, at_us, what });
            }
        }
        log
    }

    /// Compares a record that a client knew with what is in the log. It has this `fate` if it is not there.
    fn compare(&self, seen: &Seen, fate: Kind, found: &mut Vec<Anomaly>) {
        let Seen { partition, offset, value, at_us } = *seen;
        let there = self.values.get(&(partition, offset));
        if there == Some(&value) {
            return;
        }
        let there = there.copied().map_or("nothing".to_owned(), name);
        let kind = if self.places.contains_key(&value) { Kind::Inconsistent } else { fate };
        let elsewhere = match self.places.get(&value) {
            Some((partition, offset)) => format!("which is at {partition}@{offset}"),
            None => "which is nowhere".to_owned(),
        };
        let what = format!("{partition}@{offset}: has {there} instead of {}, {elsewhere}", name(value));
        found.push(Anomaly { kind, at_us, what });
    }
}

fn find_skipped(reading: &Reading, found: &mut Vec<Anomaly>) {
    let mut next = reading.from;
    for Seen { partition, offset, at_us, .. } in &reading.seen {
        if *offset != next {
            let what = format!("{partition}@{next}: the reader got offset {offset} next");
            found.push(Anomaly { kind: Kind::Skipped, at_us: *at_us, what });
        }
        next = offset + 1;
    }
}

/// No request that begins after a commit was acknowledged may see or leave a lower offset.
fn find_offsets_that_went_back(offsets: &[GroupOffset], found: &mut Vec<Anomaly>) {
    let mut by_partition: BTreeMap<(u16, i32), Vec<&GroupOffset>> = BTreeMap::new();
    for offset in offsets {
        by_partition.entry((offset.group, offset.partition)).or_default().push(offset);
    }
    for ((group, partition), mut requests) in by_partition {
        let with = |progress| requests.iter().filter(move |r| r.progress == progress).copied();
        let mut committed: Vec<&GroupOffset> = with(Progress::Committed).collect();
        committed.sort_by_key(|request| request.answered_us);
        // A request without an answer may be carried out late.
        let in_doubt: Vec<i64> = with(Progress::InDoubt).map(|request| request.offset).collect();
        requests.retain(|request| request.progress != Progress::InDoubt);
        requests.sort_by_key(|request| request.sent_us);
        let (mut committed, mut highest) = (committed.into_iter().peekable(), 0);
        for request in requests {
            while let Some(earlier) = committed.next_if(|earlier| earlier.answered_us <= request.sent_us) {
                highest = highest.max(earlier.offset);
            }
            if request.offset < highest && !in_doubt.contains(&request.offset) {
                let how = if request.progress == Progress::Fetched { "was returned" } else { "was accepted" };
                let what = format!(
                    "group {group}, partition {partition}: {} {how} after {highest} had been committed",
                    request.offset
                );
                found.push(Anomaly { kind: Kind::OffsetWentBack, at_us: request.sent_us, what });
            }
        }
    }
}

fn name(id: Id) -> String {
    format!("record {} of load {}", id.number, id.producer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(partition: i32, offset: i64, number: u64) -> Seen {
        Seen { partition, offset, value: Id { producer: 0, number }, at_us: 7 }
    }

    fn reading(from: i64, seen: &[Seen]) -> Reading {
        Reading { from, seen: seen.to_vec() }
    }

    /// Two partitions with the records 0, 2, 4 and 1, 3, 5. All were acknowledged and read.
    fn good() -> History {
        let partition = |p: i32| [0, 1, 2].map(|n| seen(p, n, 2 * n as u64 + p as u64));
        let log = vec![reading(0, &partition(0)), reading(0, &partition(1))];
        let acknowledged = log.iter().flat_map(|reading| reading.seen.clone()).collect();
        let commit = |offset, progress, sent_us| GroupOffset {
            group: 0,
            partition: 1,
            offset,
            progress,
            sent_us,
            answered_us: sent_us + 5,
        };
        let offsets = vec![
            commit(0, Progress::Fetched, 0),
            commit(2, Progress::Committed, 10),
            commit(3, Progress::Committed, 20),
            commit(3, Progress::Fetched, 30),
        ];
        History { acknowledged, readings: log.clone(), log, offsets }
    }

    /// The kinds of anomalies in a good history after `plant` has changed it.
    fn found(plant: impl FnOnce(&mut History)) -> Vec<Kind> {
        let mut history = good();
        plant(&mut history);
        let found = check(&history);
        assert!(found.iter().all(|anomaly| !anomaly.what.is_empty()));
        found.into_iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn a_good_history_has_no_anomalies() {
        assert_eq!(found(|_| {}), []);
        // Records without an acknowledgement may be there.
        assert_eq!(found(|history| history.acknowledged.clear()), []);
    }

    #[test]
    fn an_acknowledged_record_that_is_gone_is_lost() {
        let lost = |history: &mut History| {
            history.readings.clear();
            history.log[0].seen.pop();
        };
        assert_eq!(found(lost), [Kind::Lost]);
        let replaced = |history: &mut History| {
            history.readings.clear();
            history.log[0].seen[2].value.number = 6;
        };
        assert_eq!(found(replaced), [Kind::Lost]);
    }

    #[test]
    fn a_record_at_two_offsets_is_duplicated() {
        assert_eq!(found(|history| history.log[0].seen.push(seen(0, 3, 2))), [Kind::Duplicated]);
    }

    #[test]
    fn a_record_before_an_earlier_one_is_reordered() {
        let swapped = |history: &mut History| {
            history.acknowledged.clear();
            history.readings.clear();
            let log = &mut history.log[1].seen;
            (log[0].value, log[1].value) = (log[1].value, log[0].value);
        };
        assert_eq!(found(swapped), [Kind::Reordered]);
        // Another load has numbers of its own.
        let other = Id { producer: 1, number: 0 };
        assert_eq!(found(|history| history.log[0].seen.push(Seen { value: other, ..seen(0, 3, 0) })), []);
    }

    #[test]
    fn clients_that_disagree_about_an_offset_are_found() {
        // Two records at one offset.
        let other = |history: &mut History| history.readings[0].seen[0].value.number = 2;
        assert_eq!(found(other), [Kind::Inconsistent]);
        // One record at two offsets.
        assert_eq!(found(|history| history.acknowledged[0].offset = 9), [Kind::Inconsistent]);
    }

    #[test]
    fn a_record_that_was_read_and_is_gone_is_taken_back() {
        let gone = |history: &mut History| {
            history.acknowledged.remove(2);
            history.log[0].seen.pop();
        };
        assert_eq!(found(gone), [Kind::TakenBack]);
    }

    #[test]
    fn a_reader_gets_every_offset() {
        assert_eq!(found(|history| _ = history.readings[1].seen.remove(1)), [Kind::Skipped]);
        assert_eq!(found(|history| history.readings[1].from = 1), [Kind::Skipped]);
        // It may begin anywhere.
        let later = |history: &mut History| history.readings[1] = reading(2, &[seen(1, 2, 5)]);
        assert_eq!(found(later), []);
    }

    #[test]
    fn committed_offsets_do_not_go_back() {
        assert_eq!(found(|history| history.offsets[3].offset = 2), [Kind::OffsetWentBack]);
        assert_eq!(found(|history| history.offsets[2].offset = 1), [Kind::OffsetWentBack]);
        // The fetch began before the commit was acknowledged.
        let early = |history: &mut History| (history.offsets[3].offset, history.offsets[3].sent_us) = (2, 24);
        assert_eq!(found(early), []);
        // A commit without an answer came late.
        let late = |history: &mut History| {
            let late = GroupOffset { progress: Progress::InDoubt, ..history.offsets[1] };
            history.offsets.push(late);
            history.offsets[3].offset = 2;
        };
        assert_eq!(found(late), []);
        // Each group has offsets of its own.
        let other = |history: &mut History| (history.offsets[3].group, history.offsets[3].offset) = (1, 2);
        assert_eq!(found(other), []);
    }
}
