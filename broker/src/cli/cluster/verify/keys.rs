//! The last value of each key in two replicas of a compacted partition, in limited memory.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use super::reader::{Entry, Kind};

/// Stands for the offset of a key that has no value.
const NONE: i64 = -1;

/// The keys whose hash ends with the lowest `bits` bits of `value`.
#[derive(Clone, Copy, Default)]
struct Subset {
    bits: u32,
    value: u64,
}

impl Subset {
    fn contains(self, hash: u64) -> bool {
        (hash ^ self.value).trailing_zeros() >= self.bits
    }
}

/// The keys of the current pass over the partition. If they exceed the limit, half of them are left to another pass.
pub struct Keys {
    hashers: [RandomState; 2],
    /// By the hash of a key, the offset of its last value in each replica.
    last: HashMap<[u64; 2], [i64; 2]>,
    max: usize,
    subset: Subset,
    later: Vec<Subset>,
}

impl Keys {
    pub fn new(max: usize) -> Keys {
        let (hashers, last, subset, later) = Default::default();
        Keys { hashers, last, max, subset, later }
    }

    fn hash(&self, entry: &Entry) -> Option<[u64; 2]> {
        let key = entry.record.key.as_ref().filter(|_| entry.kind == Kind::Visible)?;
        Some(self.hashers.each_ref().map(|hasher| hasher.hash_one(key)))
            .filter(|hash| self.subset.contains(hash[0]))
    }

    /// Records the next entry of a replica. `side` is 0 or 1.
    pub fn put(&mut self, side: usize, entry: &Entry) {
        let Some(hash) = self.hash(entry) else { return };
        let offset = if entry.record.value.is_some() { entry.record.offset } else { NONE };
        self.last.entry(hash).or_insert([NONE; 2])[side] = offset;
        if self.last.len() > self.max && self.subset.bits < u64::BITS {
            let Subset { bits, value } = self.subset;
            self.later.push(Subset { bits: bits + 1, value: value | 1 << bits });
            self.subset.bits += 1;
            self.last.retain(|hash, _| self.subset.contains(hash[0]));
        }
    }

    /// Forgets the keys on which the replicas agree. Returns whether any are left.
    pub fn keep_different(&mut self) -> bool {
        self.last.retain(|_, [first, second]| first != second);
        !self.last.is_empty()
    }

    /// Forgets a key that has got a newer record.
    pub fn forget(&mut self, entry: &Entry) {
        if let Some(hash) = self.hash(entry) {
            self.last.remove(&hash);
        }
    }

    /// For each key the offset of the newer value, and the replica that has it, in ascending order.
    pub fn take(&mut self) -> Vec<(i64, usize)> {
        let newer = |(_, [first, second]): (_, [i64; 2])| (first.max(second), usize::from(second > first));
        let mut values: Vec<_> = self.last.drain().map(newer).collect();
        values.sort_unstable();
        values
    }

    /// Selects the keys of the next pass. Returns false if no pass is left.
    pub fn next_pass(&mut self) -> bool {
        self.later.pop().map(|subset| self.subset = subset).is_some()
    }
}
