//! Recognizes the batches of aborted transactions, as Kafka's consumers do with `read_committed`.

use std::collections::HashSet;

use chronik_client::{Batch, BatchError};

/// The key of a marker that aborts: version 0, type 0.
const ABORT_MARKER_KEY: &[u8] = &[0; 4];

/// The aborted transactions of one fetch.
#[derive(Default)]
pub struct Aborted {
    /// Those that have not begun yet: producer id and first offset.
    later: Vec<(i64, i64)>,
    /// The producers of those that have begun.
    producers: HashSet<i64>,
}

impl Aborted {
    pub fn new(transactions: Vec<(i64, i64)>) -> Aborted {
        Aborted { later: transactions, producers: HashSet::new() }
    }

    /// Whether a batch has aborted records. It must get all batches of the fetch, in order.
    pub fn covers(&mut self, batch: &Batch) -> Result<bool, BatchError> {
        let begun = self.later.extract_if(.., |(_, first)| *first < batch.next_offset);
        self.producers.extend(begun.map(|(producer, _)| producer));
        let producer = batch.producer.filter(|_| batch.is_transactional()).map_or(-1, |p| p.id);
        let is_aborted = self.producers.contains(&producer);
        if !batch.is_control() {
            return Ok(is_aborted);
        }
        if is_aborted && batch.records()?.iter().any(|record| record.key.as_deref() == Some(ABORT_MARKER_KEY))
        {
            self.producers.remove(&producer);
        }
        Ok(false)
    }
}
