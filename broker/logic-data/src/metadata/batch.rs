//! The metadata log's entries: batches of records, each the effect of one decision of the controller. Every broker applies a
//! batch as a whole or skips it, and all of them do the same.
//!
//! A large decision, for example a topic with thousands of partitions, is divided into several batches: each must have
//! reached the other voters before the next heartbeat of the quorum is due. They take effect together, with the last one.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::delta::{Changes, MetadataDelta};
use super::image::MetadataImage;
use super::record::{MetadataError, MetadataRecord};

/// The most records in one batch. Those of partitions have less than 200 bytes each.
pub const RECORDS_MAX: usize = 2_000;

/// The batches for the records of a decision, which was made in `term`.
pub fn batches(term: u64, records: &[MetadataRecord]) -> Vec<Vec<MetadataRecord>> {
    let parts = records.chunks(RECORDS_MAX);
    let count = parts.len();
    let batch = |(number, part): (usize, &[MetadataRecord])| {
        let mut batch = vec![MetadataRecord::DecidedIn { term }];
        if count > 1 {
            batch.push(MetadataRecord::Part { number, is_last: number + 1 == count });
        }
        batch.extend_from_slice(part);
        batch
    };
    parts.enumerate().map(batch).collect()
}

/// The outcome of applying a committed batch. It is the same on every broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The batch was applied, or will be together with the last part of its decision.
    Whole,
    /// The batch was skipped, because it was decided in another term.
    Overtaken,
    /// The batch was skipped, because it contradicts the metadata.
    Contradictory(String),
}

/// The batches of a decision whose last part is not committed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unfinished {
    term: u64,
    batches: Vec<Arc<[MetadataRecord]>>,
}

impl Unfinished {
    /// The records to store in a snapshot. [`Unfinished::from_records`] is the reverse.
    pub fn records(&self) -> impl Iterator<Item = &MetadataRecord> {
        self.batches.iter().flat_map(|batch| batch.iter())
    }

    pub fn from_records(records: Vec<MetadataRecord>) -> Option<Unfinished> {
        let term = decided_in(&records)?;
        let is_next =
            |_: &MetadataRecord, next: &MetadataRecord| decided_in(std::slice::from_ref(next)).is_none();
        let batches = records.chunk_by(is_next).map(Arc::from).collect();
        Some(Unfinished { term, batches })
    }
}

fn decided_in(batch: &[MetadataRecord]) -> Option<u64> {
    match batch.first() {
        Some(MetadataRecord::DecidedIn { term }) => Some(*term),
        _ => None,
    }
}

impl MetadataImage {
    /// The image after a committed batch, which was written in `term` at `offset` of the log, and what has changed. A batch that
    /// does not fit is skipped: an error would stop all brokers, and again at each start.
    ///
    /// # Errors
    /// When a newer version wrote the batch, so that this one cannot know what it means, and when it does not fit in a cluster
    /// whose feature level allows only one broker.
    pub fn after_batch(
        &self,
        records: &[MetadataRecord],
        term: u64,
        offset: u64,
    ) -> Result<(MetadataImage, Changes, Applied), MetadataError> {
        let mut base = self.clone();
        let begun = base.unfinished.take().filter(|begun| begun.term == term);
        // The result for a batch that changes only the offset. `unfinished` are the parts that still wait for their last one.
        let skip = |mut base: MetadataImage, unfinished, applied| {
            base.offset = offset;
            base.unfinished = unfinished;
            Ok((base, Changes::default(), applied))
        };
        if records.is_empty() {
            return skip(base, begun, Applied::Whole);
        }

        // A decision from an earlier term may not have seen what another controller has decided since.
        let decided_in = decided_in(records);
        if decided_in.is_some_and(|decided| decided != term) {
            return skip(base, None, Applied::Overtaken);
        }

        // Any other batch than the next part means that the controller has abandoned the unfinished decision.
        // A `Part` record follows `DecidedIn`. A batch without one is a whole decision: its first part, and its last.
        let (number, is_last) = match records.get(1) {
            Some(MetadataRecord::Part { number, is_last }) => (*number, *is_last),
            _ => (0, true),
        };
        let begun = begun.filter(|_| number > 0);
        let mut batches = begun.map_or(Vec::new(), |begun| begun.batches);
        if batches.len() != number {
            let why = format!(
                "part {number} of a metadata change is out of order: expected part {}",
                batches.len()
            );
            return skip(base, None, Applied::Contradictory(why));
        }
        if !is_last {
            batches.push(records.into());
            return skip(base, Some(Unfinished { term, batches }), Applied::Whole);
        }

        // The decision is complete. Its records are applied to a copy, so that either all take effect or none.
        let mut delta = MetadataDelta::new(&base);
        for record in batches.iter().flat_map(|batch| batch.iter()).chain(records) {
            match delta.replay(record) {
                Ok(()) => {}
                // Only a batch that begins with `DecidedIn` may be skipped. Batches without that record
                // were written at feature level 1, which had only one broker, so a contradiction in them is an error.
                Err(MetadataError::Inconsistent(why)) if decided_in.is_some() => {
                    return skip(base, None, Applied::Contradictory(why));
                }
                Err(e) => return Err(e),
            }
        }
        let (image, changes) = delta.finish(offset);
        Ok((image, changes, Applied::Whole))
    }
}
