//! Producers of the replicated partition. They repeat a batch at one broker after the other until it is acknowledged.

use bytes::Bytes;
use chronik_core::ids::{ProducerEpoch, ProducerId};
use chronik_core::log::Until;
use chronik_core::record_batch::BatchBuilder;

use crate::rng::Rng;
use crate::topics::KEYS;

pub struct Producer {
    id: i64,
    /// `acks=all` and idempotent, or `acks=1`.
    pub until: Until,
    sequence: i32,
    /// The batch that is not acknowledged yet: its number, records and bytes.
    pub batch: Option<(i64, i32, Bytes)>,
    /// Counts the attempts. Timers of earlier ones are ignored.
    pub attempt: u64,
    /// The broker to which the next attempt goes.
    pub target: usize,
}

impl Producer {
    pub fn new(id: i64, rng: &mut Rng) -> Producer {
        let until = if rng.percent(75) { Until::Committed } else { Until::Durable };
        Producer { id, until, sequence: 0, batch: None, attempt: 0, target: 0 }
    }

    /// Builds the next batch, whose records all have its number as their timestamp. Each key is used for a while only, so that a
    /// tombstone stays the last record of its key.
    pub fn build(&mut self, number: i64, rng: &mut Rng) -> Bytes {
        let records = rng.between(1, 4) as i32;
        let size = if rng.percent(85) { rng.between(0, 300) } else { rng.between(300, 6000) };
        let mut builder = BatchBuilder::new();
        if self.until == Until::Committed {
            builder = builder.producer(ProducerId(self.id), ProducerEpoch(0), self.sequence);
        }
        let value = vec![self.id as u8; size as usize];
        let builder = (0..records).fold(builder, |batch, _| {
            let key = (number as u64 / 2 + rng.below(KEYS)).to_be_bytes();
            batch.record(number, Some(&key), rng.percent(65).then_some(&value))
        });
        let bytes = Bytes::from(builder.build());
        self.batch = Some((number, records, bytes.clone()));
        bytes
    }

    /// Returns the number of the next attempt, if this was the batch that it waits for.
    pub fn acknowledged(&mut self, number: i64) -> Option<u64> {
        let (_, records, _) = self.batch.take_if(|(waiting, ..)| *waiting == number)?;
        self.sequence += records;
        self.attempt += 1;
        Some(self.attempt)
    }
}
