//! Compares what was sent with what is read.
//!
//! A workload keeps the [`Delivery`] of each record in the form that suits it. It passes each record that it reads to a
//! [`Checker`], and at the end asks for each that has to be there whether it is lost.

use std::collections::BTreeMap;

use crate::record::Id;

/// What a producer knows of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// It must be in the log at this offset.
    Acknowledged(i64),
    /// Acknowledged as a duplicate of an earlier attempt: it must be somewhere in the log.
    AcknowledgedWithoutOffset,
    /// No response, or an inconclusive one: it may be in the log.
    Unknown,
    /// Known not to be written, for example because every attempt was rejected: it must not be in the log.
    Failed,
    /// Never sent, or not to the partition in question.
    NotSent,
}

impl Delivery {
    /// Whether the broker has promised to keep the record.
    pub fn is_acknowledged(self) -> bool {
        matches!(self, Self::Acknowledged(_) | Self::AcknowledgedWithoutOffset)
    }
}

/// What is wrong with a record that was read. If several apply, it is the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    NeverSent,
    /// It was read before.
    Doubled,
    /// It is there although its delivery has failed.
    Rejected,
    /// It was acknowledged with another offset.
    Moved,
}

/// Checks one pass over a log, with about one bit of memory for each record.
#[derive(Debug, Default)]
pub struct Checker {
    read: IdSet,
    /// Records that were read, but not yet at their acknowledged offset.
    moved: IdSet,
}

impl Checker {
    /// Notes that a record is at `offset`, and returns what is wrong with that.
    pub fn read(&mut self, id: Id, delivery: Delivery, offset: i64) -> Option<Fault> {
        if delivery == Delivery::NotSent {
            return Some(Fault::NeverSent);
        }

        if !self.read.insert(id) {
            // After a retry, the acknowledged copy is not the first.
            if delivery == Delivery::Acknowledged(offset) {
                self.moved.remove(id);
            }
            return Some(Fault::Doubled);
        }

        match delivery {
            Delivery::Failed => Some(Fault::Rejected),
            Delivery::Acknowledged(promised) if promised != offset => {
                self.moved.insert(id);
                Some(Fault::Moved)
            }
            _ => None,
        }
    }

    /// Whether a record was read at any offset.
    pub fn has_read(&self, id: Id) -> bool {
        self.read.contains(id)
    }

    /// After all is read: whether a record was acknowledged, but is missing or only at other offsets.
    pub fn is_lost(&self, id: Id, delivery: Delivery) -> bool {
        delivery.is_acknowledged() && (!self.has_read(id) || self.moved.contains(id))
    }
}

/// Finds reordered records of producers that are promised their order within a partition.
#[derive(Debug, Default)]
pub struct Order {
    /// The highest number so far, by partition and producer.
    highest: BTreeMap<(i32, usize), u64>,
}

impl Order {
    /// Notes the next record of a partition. Returns the number of a record that has overtaken it.
    pub fn read(&mut self, partition: i32, id: Id) -> Option<u64> {
        let highest = self.highest.entry((partition, id.producer)).or_default();
        *highest = id.number.max(*highest);
        (*highest > id.number).then_some(*highest)
    }
}

const PAGE_WORDS: usize = 16;

/// One bit for each record. It has pages, by their first record, so that a huge number needs no more memory than a small one.
#[derive(Debug, Default)]
struct IdSet(BTreeMap<Id, [u64; PAGE_WORDS]>);

impl IdSet {
    /// The page, the word in it, and the bit in that.
    fn locate(id: Id) -> (Id, usize, u64) {
        let within = id.number % (64 * PAGE_WORDS as u64);
        (Id { number: id.number - within, ..id }, within as usize / 64, 1 << (within % 64))
    }

    /// Returns whether the record is new.
    fn insert(&mut self, id: Id) -> bool {
        let (page, word, bit) = Self::locate(id);
        let words = self.0.entry(page).or_default();
        let is_new = words[word] & bit == 0;
        words[word] |= bit;
        is_new
    }

    fn remove(&mut self, id: Id) {
        let (page, word, bit) = Self::locate(id);
        self.0.entry(page).and_modify(|words| words[word] &= !bit);
    }

    fn contains(&self, id: Id) -> bool {
        let (page, word, bit) = Self::locate(id);
        self.0.get(&page).is_some_and(|words| words[word] & bit != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_record_is_lost_until_it_is_read_at_its_offset() {
        let mut checker = Checker::default();
        let delivery = Delivery::Acknowledged(7);
        for number in (0..3_000).chain([u64::MAX]) {
            for id in [0, 1].map(|producer| Id { producer, number }) {
                assert!(checker.is_lost(id, delivery) && !checker.is_lost(id, Delivery::Unknown));
                assert_eq!(checker.read(id, delivery, 5), Some(Fault::Moved));
                assert!(checker.is_lost(id, delivery));
                assert_eq!(checker.read(id, delivery, 7), Some(Fault::Doubled));
                assert!(!checker.is_lost(id, delivery));
            }
        }
    }
}
