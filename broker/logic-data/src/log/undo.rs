//! Records what each uncommitted batch has changed in the producer state, so that a truncation can restore that state
//! exactly.

use std::collections::VecDeque;

use chronik_base_protocol::ids::{Offset, ProducerId};
use chronik_base_protocol::record_batch::BatchHeader;

use super::codec::{Reader, SnapshotError, Writer};
use super::producer_snapshot::{VERSION, read_batch, read_producer, write_batch, write_producer};
use super::producer_state::{BATCHES_KEPT, Batch, Producer, ProducerStateMap};
use crate::queues::shrink_if_sparse;

/// A client normally has at most five batches in flight. This limits the memory for clients that do not wait for commits.
const ENTRIES_MAX: usize = 16_384;

/// The state of a producer before one of its batches.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Before {
    Unknown,
    /// The producer had the same epoch and marker. If it had five batches, this is the oldest one, which was displaced.
    Continued(Option<Batch>),
    Whole(Box<Producer>),
}

/// See the module's documentation. Ordered by the offsets of the batches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UndoLog(VecDeque<(Offset, ProducerId, Before)>);

impl UndoLog {
    /// To be called before `stored` is applied to `producers`.
    pub fn record(&mut self, producers: &ProducerStateMap, stored: &BatchHeader) {
        if !stored.has_producer() || stored.base_offset < producers.end_offset() {
            return;
        }
        let before = match producers.producers.get(&stored.producer_id) {
            None => Before::Unknown,
            Some(known) if stored.is_control() || known.epoch != stored.producer_epoch => {
                Before::Whole(Box::new(known.clone()))
            }
            Some(known) => Before::Continued(
                known.batches.front().copied().filter(|_| known.batches.len() == BATCHES_KEPT),
            ),
        };
        if self.0.len() == ENTRIES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((stored.base_offset, stored.producer_id, before));
    }

    /// Takes the batches from `end` on out of `producers`.
    pub(super) fn rewind(&self, producers: &mut ProducerStateMap, end: Offset) {
        for (offset, id, before) in self.0.iter().rev().take_while(|(offset, ..)| *offset >= end) {
            match before {
                Before::Unknown => _ = producers.producers.remove_mut(id),
                Before::Whole(producer) => producers.producers.insert_mut(*id, (**producer).clone()),
                Before::Continued(displaced) => {
                    // It may have expired since.
                    let Some(producer) = producers.producers.get_mut(id) else { continue };
                    if producer.batches.pop_back_if(|batch| batch.base_offset == *offset).is_some()
                        && let Some(displaced) = displaced
                    {
                        producer.batches.push_front(*displaced);
                    }
                }
            }
        }
    }

    /// Drops the entries below `offset`, whose batches are committed.
    pub(super) fn forget_below(&mut self, offset: Offset) {
        while self.0.pop_front_if(|(at, ..)| *at < offset).is_some() {}
    }

    pub(super) fn shrink(&mut self) {
        shrink_if_sparse(&mut self.0);
    }

    /// The part for the batches below `end`.
    pub fn below(&self, end: Offset) -> UndoLog {
        UndoLog(self.0.iter().take_while(|(offset, ..)| *offset < end).cloned().collect())
    }

    /// Encodes the entries; the result is empty if there are none.
    pub fn encode(&self) -> Vec<u8> {
        if self.0.is_empty() {
            return Vec::new();
        }

        let mut out = Writer::new(VERSION);
        out.put((self.0.len() as i32).to_be_bytes());

        for (offset, id, before) in &self.0 {
            out.put(offset.to_be_bytes());
            out.put(id.0.to_be_bytes());
            match before {
                Before::Unknown => out.put([0]),
                Before::Continued(None) => out.put([1]),
                Before::Continued(Some(batch)) => {
                    out.put([2]);
                    write_batch(&mut out, batch);
                }
                Before::Whole(producer) => {
                    out.put([3]);
                    write_producer(&mut out, producer);
                }
            }
        }
        out.seal()
    }

    /// # Errors
    /// For anything but the undamaged result of [`UndoLog::encode`].
    pub fn decode(bytes: &[u8]) -> Result<UndoLog, SnapshotError> {
        let mut undo = UndoLog::default();
        if bytes.is_empty() {
            return Ok(undo);
        }
        let (version, mut reader) = Reader::open(bytes, VERSION)?;
        for _ in 0..reader.i32()? {
            let offset = reader.i64()?;
            let id = ProducerId(reader.i64()?);
            let before = match reader.u8()? {
                0 => Before::Unknown,
                1 => Before::Continued(None),
                2 => Before::Continued(Some(read_batch(&mut reader, version)?)),
                3 => Before::Whole(Box::new(read_producer(&mut reader, version)?)),
                _ => return Err(SnapshotError::Malformed),
            };
            undo.0.push_back((offset, id, before));
        }
        reader.end()?;
        Ok(undo)
    }
}
