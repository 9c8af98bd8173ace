//! Reads all records back. Each acknowledged record must exist exactly once, with the right offset and contents.

use std::time::Instant;

use anyhow::{Context, Result};
use chronik_client::{Client, Position, Record, batches};
use chronik_workload::{Checker, Delivery, Fault, Id, Mark};
use serde::Serialize;

use super::ledger::Ledger;
use super::plan::Plan;
use chronik_client::fetch_until_records;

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

/// Compares the acknowledgements of a run with the records in the topic.
pub struct Verifier {
    ledger: Ledger,
    seed: u64,
    records_per_batch: u32,
    created: bool,
    checker: Checker,
    /// A copy of the ledger, in which batches without an acknowledged offset get the one at which they are first read.
    bases: Ledger,
    result: Verification,
}

impl Verifier {
    /// Prepares the comparison. `created` is whether the topic was created for this run.
    pub fn new(ledger: Ledger, seed: u64, records_per_batch: u32, created: bool) -> Self {
        let bases = ledger.clone();
        let (checker, result) = (Checker::default(), Verification::default());
        Self { ledger, seed, records_per_batch, created, checker, bases, result }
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
                let fetch = async || client.fetch(&plan.topic, target.index, next, FETCH_BYTES, 1_000).await;
                let fetched = fetch_until_records(fetch).await?;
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

        // The ledger has the base offsets of batches, relative to `start`, so that is how offsets are compared.
        let base = record.offset - start - i64::from(mark.place);
        let delivery = self.delivery(&mark, partition, base);
        let is_in_place = match self.checker.read(mark.id(self.records_per_batch), delivery, base) {
            None => true,
            // If this is the acknowledged copy, the earlier one has been counted as misplaced.
            Some(Fault::Doubled) => delivery == Delivery::Acknowledged(base),
            Some(_) => false,
        };

        if !is_in_place {
            self.result.misplaced += 1;
            self.result.fault(|| format!("{}: {mark:?} is at a wrong offset or duplicated", at()));
        } else if delivery.is_acknowledged() {
            self.result.found += 1;
        } else {
            self.result.unacknowledged += 1;
        }
    }

    /// What is known of a record that was read in `partition`, as part of a batch that begins at `base`.
    fn delivery(&mut self, mark: &Mark, partition: i32, base: i64) -> Delivery {
        if mark.partition != partition || mark.place >= self.records_per_batch {
            return Delivery::NotSent;
        }

        match self.ledger.state(mark.producer, mark.request) {
            None => Delivery::NotSent,
            Some(delivery @ Delivery::Acknowledged(_)) => delivery,
            // Without an acknowledged offset, a batch may be anywhere, but it was sent in one piece.
            Some(delivery) => {
                let is_in_its_batch = match self.bases.state(mark.producer, mark.request) {
                    Some(Delivery::Acknowledged(first_base)) => first_base == base,
                    _ => self.bases.acknowledge(mark.producer, mark.request, Some(base)),
                };
                if is_in_its_batch { delivery } else { Delivery::NotSent }
            }
        }
    }

    /// Counts the acknowledged records, and those of them that are missing.
    fn finish(mut self) -> Verification {
        let records = u64::from(self.records_per_batch);
        for (producer, count) in self.ledger.requests().enumerate() {
            for request in 0..count as u64 {
                let state = self.ledger.state(producer as u32, request as u32);
                let Some(delivery) = state.filter(|state| state.is_acknowledged()) else { continue };
                let ids = (0..records).map(|place| Id { producer, number: request * records + place });
                let missing = ids.filter(|id| self.checker.is_lost(*id, delivery)).count();

                self.result.acknowledged += records;
                self.result.missing += missing as u64;
                if missing > 0 {
                    let what = format!("request {request} of producer {producer}, {delivery:?}");
                    self.result.fault(|| format!("missing although acknowledged: {what}"));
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
        let value = Mark { seed: SEED, producer: 0, partition: 0, request, place }.value(40);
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
