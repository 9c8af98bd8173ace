//! The newest offset of every key in a section of a log, in bounded memory.
//!
//! This is a hash table with linear probing. Its size is fixed, so unlike the standard one it can use all of its memory, and never
//! needs more in order to grow.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use chronik_base_protocol::ids::Offset;

/// A slot has a key's fingerprint above these bits, and in them one more than the distance of its offset from the first. 0 is free.
const OFFSET_BITS: u32 = 48;
const OFFSET_MASK: u128 = (1 << OFFSET_BITS) - 1;
/// One slot in this many stays free, so that searches end soon.
const FREE_PART: usize = 16;

/// See the module's documentation.
pub struct KeyOffsets {
    slots: Vec<u128>,
    len: usize,
    first_offset: Offset,
    /// Random and secret, so that clients cannot construct keys that collide.
    seed: u64,
}

impl KeyOffsets {
    /// A table for the keys at these `offsets`, as far as they fit into `bytes_max` (`log.cleaner.dedupe.buffer.size`). At least
    /// one does.
    pub fn new(bytes_max: usize, offsets: Range<Offset>, seed: u64) -> KeyOffsets {
        let records = usize::try_from(offsets.end.saturating_sub(offsets.start)).unwrap_or(0);
        let slots = records.saturating_mul(2).min(bytes_max / size_of::<u128>()).max(2);
        KeyOffsets { slots: vec![0; slots], len: 0, first_offset: offsets.start, seed }
    }

    /// The slot of a key, or the free one that it would get, and the key's fingerprint.
    ///
    /// A key's hash has 128 bits: 48 choose where its search begins, and 80 are the fingerprint. Two keys count as one if they meet
    /// in a search and have the same fingerprint. In a billion searches of a full table, the chance of that is below 10^-12.
    fn find(&self, key: &[u8]) -> (usize, u128) {
        let half = |n: u64| {
            let mut hasher = DefaultHasher::new();
            (self.seed, n).hash(&mut hasher);
            hasher.write(key);
            u128::from(hasher.finish())
        };
        let hash = half(0) << 64 | half(1);
        let fingerprint = hash & !OFFSET_MASK;

        let mut index = (((hash & OFFSET_MASK) * self.slots.len() as u128) >> OFFSET_BITS) as usize;
        while self.slots[index] != 0 && self.slots[index] & !OFFSET_MASK != fingerprint {
            index = if index + 1 == self.slots.len() { 0 } else { index + 1 };
        }
        (index, fingerprint)
    }

    /// Records that `key` was written at `offset`. Returns false when there is no room for another key, or the offset is out of
    /// the table's range.
    pub fn put(&mut self, key: &[u8], offset: Offset) -> bool {
        let distance = u128::try_from(offset.saturating_sub(self.first_offset)).ok();
        let Some(distance) = distance.filter(|distance| *distance < OFFSET_MASK) else { return false };

        let (index, fingerprint) = self.find(key);
        if self.slots[index] == 0 {
            if self.len >= self.slots.len() - self.slots.len().div_ceil(FREE_PART) {
                return false;
            }
            self.len += 1;
        }
        self.slots[index] = self.slots[index].max(fingerprint | (distance + 1));
        true
    }

    /// The newest recorded offset of `key`.
    pub fn latest(&self, key: &[u8]) -> Option<Offset> {
        let distance = (self.slots[self.find(key).0] & OFFSET_MASK).checked_sub(1)?;
        Some(self.first_offset + distance as Offset)
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_offset_counts_and_room_is_bounded() {
        let mut keys = KeyOffsets::new(3 * 16, 1..100, 7);
        assert!(keys.put(b"a", 1) && keys.put(b"b", 2));
        assert!(!keys.put(b"c", 3), "full");
        assert!(keys.put(b"a", 4) && keys.put(b"b", 1), "known keys find their place");
        assert!(!keys.put(b"a", 0) && !keys.put(b"a", 1 << 50), "these offsets cannot be stored");
        assert_eq!([b"a", b"b", b"c"].map(|key| keys.latest(key)), [Some(4), Some(2), None]);
        assert_eq!((keys.len(), keys.is_empty()), (2, false));
    }

    #[test]
    fn a_key_takes_less_than_18_bytes() {
        let first = Offset::MAX - 100_000;
        let mut keys = KeyOffsets::new(180_000, first..Offset::MAX, 7);
        assert!((first..first + 10_000).all(|offset| keys.put(&offset.to_be_bytes(), offset)));
        let is_right = |offset: Offset| {
            keys.latest(&offset.to_be_bytes()) == (offset < first + 10_000).then_some(offset)
        };
        assert!((first..first + 20_000).all(is_right));
    }
}
