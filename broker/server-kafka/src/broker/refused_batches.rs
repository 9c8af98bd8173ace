//! Keeps a producer's later batches from overtaking one that it was told to send again.
//!
//! A partition checks sequences only once it knows the producer, since it may have forgotten one that continues. If the second batch
//! in flight became the first that it stores, the refused one could never be stored. The refusal may come before there is any
//! partition here, so the broker remembers it, and not the log.
//!
//! If there are more refusals than it can remember, any unknown producer that does not begin with sequence 0 may be overtaking
//! one of them. It is then told to send its batch again, until that refusal has found a place.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_base_protocol::record_batch::BatchHeader;
use chronik_base_protocol::wire::guard::ProducedBatch;
use chronik_base_threads::lock;
use chronik_logic_data::log::ProducerError;
use kafka_protocol::error::ResponseError;

/// The later batches are already on their way. A refusal is remembered at least this long, and at most twice as long.
const KEPT_MS: i64 = 30_000;
/// About 2 MiB for each period.
const ENTRIES_MAX: usize = 50_000;

/// Why a batch has to wait for an earlier one of its producer.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Overtaking {
    #[error(transparent)]
    OutOfOrder(#[from] ProducerError),
    /// The earlier batch has got `NOT_ENOUGH_REPLICAS`, or is not remembered. A wrong sequence would end a transaction of librdkafka.
    #[error("an earlier batch of this producer may have been refused, so this one has to be sent again")]
    Waiting,
}

impl Overtaking {
    pub fn response_error(&self) -> ResponseError {
        match self {
            Overtaking::OutOfOrder(error) => error.response_error(),
            Overtaking::Waiting => ResponseError::NotEnoughReplicas,
        }
    }
}

/// Consecutive batches that were refused.
#[derive(Clone, Copy)]
struct Refused {
    first_sequence: i32,
    /// The number of their records.
    length: i32,
    /// The error that the first one has got.
    error: ResponseError,
}

impl Refused {
    /// How far a sequence is after the first one. Sequences wrap from `i32::MAX` to 0.
    fn distance_to(self, sequence: i32) -> i32 {
        sequence.wrapping_sub(self.first_sequence) & i32::MAX
    }

    /// Whether the batch is one of them, or the next one.
    fn reaches(self, header: &BatchHeader) -> bool {
        self.distance_to(header.base_sequence) <= self.length
    }

    fn with(self, header: &BatchHeader) -> Refused {
        Refused {
            length: self.length.max(self.distance_to(header.last_sequence()).saturating_add(1)),
            ..self
        }
    }
}

/// By the hash of topic, partition, producer and epoch.
#[derive(Default)]
struct Periods {
    current: HashMap<u64, Refused>,
    previous: HashMap<u64, Refused>,
    current_until_ms: i64,
    /// Until this time, the later batches of a refusal that did not fit may arrive.
    incomplete_until_ms: i64,
}

impl Periods {
    fn advance(&mut self, now_ms: i64) {
        if now_ms >= self.current_until_ms {
            let ended = std::mem::take(&mut self.current);
            self.previous = if now_ms < self.current_until_ms + KEPT_MS { ended } else { HashMap::new() };
            self.current_until_ms = now_ms + KEPT_MS;
        }
    }

    fn get_mut(&mut self, key: u64) -> Option<&mut Refused> {
        self.current.get_mut(&key).or(self.previous.get_mut(&key))
    }

    fn remove(&mut self, key: u64) -> Option<Refused> {
        self.current.remove(&key).or(self.previous.remove(&key))
    }
}

/// Times are those of the steady clock.
#[derive(Default)]
pub struct RefusedBatches {
    periods: Mutex<Periods>,
    /// The number of refusals that may still matter, to be read without the lock.
    count: AtomicUsize,
    hasher: RandomState,
}

impl RefusedBatches {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// Remembers a batch that its producer will send again, whole or in parts.
    pub fn add(&self, batch: &ProducedBatch<'_>, error: ResponseError, now_ms: i64) {
        self.update(batch, now_ms, |periods, key, header| {
            let first_sequence = header.base_sequence;
            let earlier = periods.get_mut(key).filter(|refused| refused.reaches(header));
            let length = match earlier {
                // Only a retry of the first batch renews the entry, since the producer may have given that one up.
                Some(refused) if refused.first_sequence != first_sequence => {
                    *refused = refused.with(header);
                    return;
                }
                Some(refused) => refused.length,
                None => 0,
            };

            periods.remove(key);
            if periods.current.len() < ENTRIES_MAX {
                periods.current.insert(key, Refused { first_sequence, length, error }.with(header));
            } else {
                periods.incomplete_until_ms = now_ms + KEPT_MS;
            }
        });
    }

    /// Stops waiting for a batch that will never be accepted. Later ones still wait for those before it.
    pub fn give_up(&self, batch: &ProducedBatch<'_>, now_ms: i64) {
        self.update(batch, now_ms, |periods, key, header| {
            let Some(refused) = periods.get_mut(key).filter(|refused| refused.reaches(header)) else {
                return;
            };
            *refused = refused.with(header);
            if header.base_sequence != refused.first_sequence {
                return;
            }

            let next = header.last_sequence().wrapping_add(1) & i32::MAX;
            *refused = Refused {
                first_sequence: next,
                length: refused.length - refused.distance_to(next),
                ..*refused
            };
            if refused.length <= 0 {
                periods.remove(key);
            }
        });
    }

    /// Refuses a batch that follows refused ones, unless the partition knows its producer and so checks that itself.
    pub fn check(
        &self,
        batch: &ProducedBatch<'_>,
        now_ms: i64,
        is_known: impl FnOnce() -> bool,
    ) -> Result<(), Overtaking> {
        let found = self.update(batch, now_ms, |periods, key, header| {
            let is_remembered = periods.get_mut(key).is_some();
            (is_remembered, header.base_sequence > 0 && now_ms < periods.incomplete_until_ms)
        });
        match found {
            Some((true, _)) => {}
            Some((false, true)) => return is_known().ok_or(Overtaking::Waiting),
            _ => return Ok(()),
        }

        // The partition's lock is not taken while this one is held.
        let is_known = is_known();
        let error = self.update(batch, now_ms, |periods, key, header| {
            let refused = periods.get_mut(key)?;
            let (sequence, expected) = (header.base_sequence, refused.first_sequence);
            if is_known || !refused.reaches(header) {
                periods.remove(key);
                return None;
            }
            *refused = refused.with(header);
            (sequence != expected).then(|| match refused.error {
                ResponseError::NotEnoughReplicas => Overtaking::Waiting,
                _ => ProducerError::OutOfOrder { id: header.producer_id, sequence, expected }.into(),
            })
        });
        error.flatten().map_or(Ok(()), Err)
    }

    /// `None` for a batch without sequences.
    fn update<T>(
        &self,
        batch: &ProducedBatch<'_>,
        now_ms: i64,
        change: impl FnOnce(&mut Periods, u64, &BatchHeader) -> T,
    ) -> Option<T> {
        let mut periods = lock(&self.periods);
        periods.advance(now_ms);

        let header = BatchHeader::parse(batch.records).ok();
        let result =
            header.filter(|header| header.has_producer() && header.base_sequence >= 0).map(|header| {
                let key = self.hasher.hash_one((
                    batch.topic,
                    batch.partition,
                    header.producer_id.0,
                    header.producer_epoch.0,
                ));
                change(&mut periods, key, &header)
            });
        let forgotten = usize::from(now_ms < periods.incomplete_until_ms);
        self.count.store(periods.current.len() + periods.previous.len() + forgotten, Ordering::Relaxed);
        result
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
    use chronik_base_protocol::record_batch::BatchBuilder;
    use chronik_base_protocol::wire::guard::TopicRef;

    use super::*;

    /// Calls `with` with a batch of two records.
    fn batch<T>(sequence: i32, with: impl FnOnce(&ProducedBatch<'_>) -> T) -> T {
        let builder = BatchBuilder::new().producer(ProducerId(7), ProducerEpoch(0), sequence);
        let records = builder.record(0, None, None).record(0, None, None).build();
        with(&ProducedBatch { topic: TopicRef::Name("t"), partition: 0, records: &records })
    }

    fn refused_at(sequence: i32) -> RefusedBatches {
        let refused = RefusedBatches::default();
        batch(sequence, |batch| refused.add(batch, ResponseError::NotLeaderOrFollower, 0));
        refused
    }

    fn passes(refused: &RefusedBatches, sequence: i32, now_ms: i64) -> bool {
        batch(sequence, |batch| refused.check(batch, now_ms, || false).is_ok())
    }

    #[test]
    fn the_batches_in_flight_wait_for_the_refused_one() {
        for first in [0, 500, i32::MAX - 2] {
            let refused = refused_at(first);
            let passed =
                [2, 4, 6, 0, 4].map(|after| passes(&refused, first.wrapping_add(after) & i32::MAX, 1));
            assert_eq!(passed, [false, false, false, true, false]);

            assert!(batch(first.wrapping_add(2) & i32::MAX, |batch| refused
                .check(batch, 1, || true)
                .is_ok()));
            assert!(refused.is_empty());
        }
    }

    #[test]
    fn the_batches_behind_a_producer_without_room_are_told_to_wait_too() {
        let refused = RefusedBatches::default();
        batch(0, |batch| refused.add(batch, ResponseError::NotEnoughReplicas, 0));
        assert_eq!(batch(2, |batch| refused.check(batch, 1, || false)), Err(Overtaking::Waiting));

        batch(2, |batch| refused.add(batch, ResponseError::NotEnoughReplicas, KEPT_MS));
        assert!(passes(&refused, 2, 2 * KEPT_MS), "the first batch has not come again");
    }

    #[test]
    fn no_batch_overtakes_a_refusal_that_could_not_be_remembered() {
        let refused = RefusedBatches::default();
        batch(0, |batch| {
            for partition in (0..=ENTRIES_MAX as i32).rev() {
                refused.add(&ProducedBatch { partition, ..*batch }, ResponseError::NotEnoughReplicas, 0);
            }
        });
        assert_eq!([2, 0].map(|sequence| passes(&refused, sequence, 1)), [false, true]);
        assert!(batch(2, |batch| refused.check(batch, 1, || true)).is_ok(), "a known producer continues");
        assert!(passes(&refused, 2, KEPT_MS));
    }

    #[test]
    fn nothing_waits_for_a_batch_that_cannot_come_again() {
        let give_up = |refused: &RefusedBatches, sequence| batch(sequence, |batch| refused.give_up(batch, 1));
        let refused = refused_at(0);
        give_up(&refused, 2);
        assert!(!passes(&refused, 4, 1), "the first one is still awaited");

        give_up(&refused, 0);
        give_up(&refused, 2);
        assert_eq!([6, 4].map(|sequence| passes(&refused, sequence, 1)), [false, true]);

        let refused = refused_at(0);
        give_up(&refused, 0);
        assert!(refused.is_empty());
    }

    #[test]
    fn a_producer_that_has_continued_elsewhere_or_much_later_passes() {
        assert!(passes(&refused_at(0), 100, 1));

        let refused = refused_at(0);
        assert_eq!([KEPT_MS, 2 * KEPT_MS].map(|now_ms| passes(&refused, 2, now_ms)), [false, true]);
        assert!(refused.is_empty());
    }
}
