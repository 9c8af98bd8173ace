//! Reads all records back. Each acknowledged record must exist exactly once, with the right offset and contents.

use std::time::Instant;

use anyhow::{Context, Result};
use chronik_client::{Client, Position, Record, batches};
use serde::Serialize;

use super::ledger::{AckState, Ledger};
use super::payload::Mark;
use super::plan::Plan;

const FETCH_BYTES: i32 = 8 << 20;
const FAULTS_MAX: usize = 10;

/// The results of the verification.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize)]
pub struct Verification {
    /// The number of acknowledged records.
    pub acknowledged: u64,
    /// Acknowledged records that were found with the right offset and contents.
    pub found: u64,
    /// Acknowledged records that were not found.
    pub missing: u64,
    /// Records of this run at a wrong offset, or duplicates.
    pub misplaced: u64,
    /// Records with different contents than were sent.
    pub corrupt: u64,
    /// Records that were found but never acknowledged. This is not a fault.
    pub unacknowledged: u64,
    /// Records that were not written by this run. This is a fault only if the topic was created for it.
    pub foreign: u64,
    /// Descriptions of the first faults.
    pub faults: Vec<String>,
}

impl Verification {
    /// Whether all acknowledged records are correct, and there are no other faults.
    pub fn is_good(&self) -> bool {
        self.missing == 0 && self.faults.is_empty()
    }

    fn fault(&mut self, what: impl FnOnce() -> String) {
        if self.faults.len() < FAULTS_MAX {
            self.faults.push(what());
        }
    }
}

/// One bit for each request.
#[derive(Default)]
struct Bits(Vec<Vec<u64>>);

impl Bits {
    fn of(requests: impl Iterator<Item = usize>) -> Self {
        Self(requests.map(|count| vec![0; count.div_ceil(64)]).collect())
    }

    fn set(&mut self, producer: u32, request: u32) {
        if let Some(word) =
            self.0.get_mut(producer as usize).and_then(|words| words.get_mut(request as usize / 64))
        {
            *word |= 1 << (request % 64);
        }
    }

    fn get(&self, producer: u32, request: u32) -> bool {
        let word = self.0.get(producer as usize).and_then(|words| words.get(request as usize / 64));
        word.is_some_and(|word| word >> (request % 64) & 1 == 1)
    }
}

/// Compares the acknowledgements of a run with the records in the topic.
pub struct Verifier {
    ledger: Ledger,
    seed: u64,
    records_per_batch: u32,
    created: bool,
    /// Requests that had been acknowledged before reading began.
    acknowledged: Bits,
    /// Requests whose last record has been found.
    found: Bits,
    result: Verification,
}

impl Verifier {
    /// Prepares the comparison. `created` is whether the topic was created for this run.
    pub fn new(ledger: Ledger, seed: u64, records_per_batch: u32, created: bool) -> Self {
        let mut acknowledged = Bits::of(ledger.requests());
        let mut result = Verification::default();
        for (count, producer) in ledger.requests().zip(0u32..) {
            for request in 0..count as u32 {
                if !matches!(ledger.state(producer, request), None | Some(AckState::Open)) {
                    acknowledged.set(producer, request);
                    result.acknowledged += u64::from(records_per_batch);
                }
            }
        }
        let found = Bits::of(ledger.requests());
        Self { ledger, seed, records_per_batch, created, acknowledged, found, result }
    }

    /// Reads all partitions, from where the run began to the end. Calls `on_progress` with the number of records about once
    /// per second.
    ///
    /// # Errors
    /// When a partition cannot be read.
    pub async fn read_back(
        mut self,
        client: &mut Client,
        plan: &Plan,
        mut on_progress: impl FnMut(u64),
    ) -> Result<Verification> {
        let mut read = 0u64;
        let mut reported = Instant::now();

        for target in &plan.targets {
            let end = client.list_offset(&plan.topic, target.index, Position::Latest).await?;
            let mut next = target.start_offset;
            while next < end {
                let fetched = client.fetch(&plan.topic, target.index, next, FETCH_BYTES, 1_000).await?;
                let before = next;
                for batch in batches(fetched.records) {
                    let batch = batch.with_context(|| format!("{}-{}", plan.topic, target.index))?;
                    for record in batch.records()?.iter().filter(|record| record.offset >= next) {
                        self.record(target.index, target.start_offset, record);
                        read += 1;
                    }
                    next = next.max(batch.next_offset);
                }

                anyhow::ensure!(
                    next > before,
                    "{}-{} ends at offset {end}, but no records are returned from {next} on",
                    plan.topic,
                    target.index
                );
                if reported.elapsed().as_secs() >= 1 {
                    on_progress(read);
                    reported = Instant::now();
                }
            }
        }
        Ok(self.finish())
    }

    /// Counts a record as foreign, corrupt, misplaced, found or unacknowledged. The run began at the offset `start`.
    fn record(&mut self, partition: i32, start: i64, record: &Record) {
        let value = record.value.as_deref().unwrap_or_default();
        // The mark in a value names its run (by the seed), producer, request and place in the batch.
        let mark = Mark::read(value).filter(|mark| mark.seed == self.seed);
        let at = || format!("partition {partition} offset {}", record.offset);

        let Some(mark) = mark else {
            self.result.foreign += 1;
            // Records of others are a fault only in a topic that was created for this run.
            if self.created {
                self.result.fault(|| format!("{}: not a record of this run", at()));
            }
            return;
        };

        if !mark.matches(value) || record.key.is_some() || !record.headers.is_empty() {
            self.result.corrupt += 1;
            self.result.fault(|| format!("{}: the contents of {mark:?} were changed", at()));
            return;
        }

        // The base offset that the batch must have if this record is at the right offset.
        let base = record.offset - start - i64::from(mark.place);
        // The ledger has the acknowledged base offset of each request, relative to `start`; `None` if it was never sent.
        let is_right_offset = match self.ledger.state(mark.producer, mark.request) {
            None => false,
            Some(AckState::At(offset)) => i64::from(offset) == base,
            // The request was not acknowledged, or without an offset. The first of its records that is read determines the
            // offset, so that a second copy counts as misplaced. `acknowledge` returns false if the offset is invalid.
            Some(AckState::Open | AckState::NoOffset) => {
                self.ledger.acknowledge(mark.producer, mark.request, Some(base))
            }
        };
        if !is_right_offset || mark.partition != partition || mark.place >= self.records_per_batch {
            self.result.misplaced += 1;
            self.result.fault(|| format!("{}: {mark:?} is at a wrong offset or duplicated", at()));
            return;
        }

        // A request counts as found with its last record.
        if mark.place + 1 == self.records_per_batch {
            self.found.set(mark.producer, mark.request);
        }
        if self.acknowledged.get(mark.producer, mark.request) {
            self.result.found += 1;
        } else {
            self.result.unacknowledged += 1;
        }
    }

    fn finish(mut self) -> Verification {
        self.result.missing = self.result.acknowledged.saturating_sub(self.result.found);
        if self.result.missing > 0 {
            for (count, producer) in self.ledger.requests().zip(0u32..) {
                for request in 0..count as u32 {
                    if self.acknowledged.get(producer, request) && !self.found.get(producer, request) {
                        let state = self.ledger.state(producer, request);
                        self.result.fault(|| {
                            format!(
                                "missing although acknowledged: request {request} of producer {producer}, {state:?}"
                            )
                        });
                    }
                }
            }
        }
        self.result
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const SEED: u64 = 3;
    const START: i64 = 100;

    fn record(offset: i64, request: u32, place: u32) -> Record {
        let mut value = vec![0; 40];
        Mark { seed: SEED, producer: 0, partition: 0, request, place }.write(&mut value);
        Record { offset, timestamp: 0, key: None, value: Some(value.into()), headers: Vec::new() }
    }

    /// Three requests of two records: acknowledged at 100, never acknowledged, acknowledged at 104.
    fn verified(records: &[Record]) -> Verification {
        let mut ledger = Ledger::new(1);
        for _ in 0..3 {
            ledger.open(0);
        }
        assert!(ledger.acknowledge(0, 0, Some(0)) && ledger.acknowledge(0, 2, Some(4)));
        let mut verifier = Verifier::new(ledger, SEED, 2, true);
        for record in records {
            verifier.record(0, START, record);
        }
        verifier.finish()
    }

    fn whole() -> Vec<Record> {
        vec![
            record(100, 0, 0),
            record(101, 0, 1),
            record(102, 1, 0),
            record(103, 1, 1),
            record(104, 2, 0),
            record(105, 2, 1),
        ]
    }

    #[test]
    fn a_complete_log_is_good_with_and_without_unacknowledged_records() {
        let all = verified(&whole());
        assert!(all.is_good(), "{all:?}");
        assert_eq!((all.acknowledged, all.found, all.unacknowledged), (4, 4, 2));
        let mut records = whole();
        records.drain(2..4);
        let without = verified(&records);
        assert!(without.is_good(), "{without:?}");
        assert_eq!((without.found, without.unacknowledged), (4, 0));
    }

    #[test]
    fn a_missing_record_is_noticed() {
        let mut records = whole();
        records.remove(5);
        let result = verified(&records);
        assert!(!result.is_good());
        assert_eq!((result.missing, result.misplaced), (1, 0));
        assert!(result.faults[0].contains("request 2 of producer 0"), "{:?}", result.faults);
    }

    #[test]
    fn a_record_at_another_offset_is_misplaced_and_missing() {
        let mut records = whole();
        records[4].offset = 110;
        let result = verified(&records);
        assert_eq!((result.missing, result.misplaced, result.is_good()), (1, 1, false));
    }

    #[test]
    fn duplicates_are_noticed() {
        for copy in [record(106, 0, 0), record(106, 1, 0)] {
            let mut records = whole();
            records.push(copy);
            let result = verified(&records);
            assert_eq!((result.missing, result.misplaced, result.is_good()), (0, 1, false));
        }
    }

    #[test]
    fn changed_and_foreign_records_are_noticed() {
        let mut records = whole();
        let mut value = records[1].value.as_ref().unwrap().to_vec();
        value[39] ^= 1;
        records[1].value = Some(value.into());
        records[3].value = Some(Bytes::from_static(b"something else"));
        let result = verified(&records);
        assert_eq!((result.corrupt, result.foreign, result.missing), (1, 1, 1));
        assert!(!result.is_good());
    }

    #[test]
    fn a_record_that_was_never_sent_is_a_fault() {
        let mut records = whole();
        records.push(record(106, 9, 0));
        assert_eq!(verified(&records).misplaced, 1);
    }
}
