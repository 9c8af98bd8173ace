//! The values of records, which can be verified without storing them.
//!
//! A value begins with its producer and the number of the record. The rest is a pseudo-random sequence derived from these
//! and the seed of the run.

use crate::random::next;

/// The size of the part before the pseudo-random sequence, which is also the minimum size of a value.
pub const VALUE_BYTES_MIN: usize = 28;

/// A record of a run: who wrote it, and its number among that producer's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    pub producer: usize,
    pub number: u64,
}

/// Identifies the record to which a value belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    /// The seed of the run, which distinguishes records of different runs.
    pub seed: u64,
    /// The number of the producer, from 0.
    pub producer: u32,
    /// The partition to which it was sent.
    pub partition: i32,
    /// The number of the producer's request, from 0.
    pub request: u32,
    /// The position of the record in its batch, from 0.
    pub place: u32,
}

impl Mark {
    /// The mark for a producer that numbers its records, not its requests. It names no partition, and repeats after 2³²
    /// records.
    pub fn of(seed: u64, id: Id) -> Self {
        Self { seed, producer: id.producer as u32, partition: 0, request: id.number as u32, place: 0 }
    }

    /// The record's id, if each request has this many records: 1 for a mark from [`of`](Self::of).
    pub fn id(&self, records_per_request: u32) -> Id {
        let first = u64::from(self.request) * u64::from(records_per_request);
        Id { producer: self.producer as usize, number: first + u64::from(self.place) }
    }

    /// The value of this size, or of [`VALUE_BYTES_MIN`] if that is more.
    pub fn value(&self, bytes: usize) -> Vec<u8> {
        let mut value = vec![0; bytes.max(VALUE_BYTES_MIN)];
        self.write(&mut value);
        value
    }

    /// Writes the complete value.
    pub fn write(&self, value: &mut [u8]) {
        let Some((head, rest)) = value.split_first_chunk_mut::<VALUE_BYTES_MIN>() else { return };
        *head = self.head();
        let mut state = self.state();
        let (words, last) = rest.as_chunks_mut::<8>();
        for word in words {
            *word = next(&mut state).to_le_bytes();
        }
        last.copy_from_slice(&next(&mut state).to_le_bytes()[..last.len()]);
    }

    /// Reads the mark from a value; `None` if it was not written by a load generator.
    pub fn read(value: &[u8]) -> Option<Self> {
        let head = value.first_chunk::<VALUE_BYTES_MIN>()?;
        let word = |at: usize| [head[at], head[at + 1], head[at + 2], head[at + 3]];
        Some(Self {
            seed: u64::from_le_bytes(*head.first_chunk()?),
            producer: u32::from_le_bytes(word(8)),
            partition: i32::from_le_bytes(word(12)),
            request: u32::from_le_bytes(word(16)),
            place: u32::from_le_bytes(word(20)),
        })
        .filter(|mark| mark.head() == *head)
    }

    /// Whether `value` is exactly what [`write`](Self::write) produces. Otherwise, the record is damaged.
    pub fn matches(&self, value: &[u8]) -> bool {
        let Some((head, rest)) = value.split_first_chunk::<VALUE_BYTES_MIN>() else { return false };
        let mut state = self.state();
        let (words, last) = rest.as_chunks::<8>();
        *head == self.head()
            && words.iter().all(|word| *word == next(&mut state).to_le_bytes())
            && next(&mut state).to_le_bytes().starts_with(last)
    }

    fn head(&self) -> [u8; VALUE_BYTES_MIN] {
        let mut head = [0; VALUE_BYTES_MIN];
        head[..8].copy_from_slice(&self.seed.to_le_bytes());
        head[8..12].copy_from_slice(&self.producer.to_le_bytes());
        head[12..16].copy_from_slice(&self.partition.to_le_bytes());
        head[16..20].copy_from_slice(&self.request.to_le_bytes());
        head[20..24].copy_from_slice(&self.place.to_le_bytes());
        // A checksum of the mark, to recognize other data.
        let mut state = self.state();
        head[24..].copy_from_slice(&(next(&mut state) as u32).to_le_bytes());
        head
    }

    fn state(&self) -> u64 {
        let who = u64::from(self.producer) << 32 | u64::from(self.partition as u32);
        let which = u64::from(self.request) << 32 | u64::from(self.place);
        let mut state = self.seed ^ who.rotate_left(17);
        next(&mut state) ^ which
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARK: Mark = Mark { seed: 9, producer: 127, partition: 2, request: 70_000, place: 3 };

    #[test]
    fn a_value_contains_its_mark_and_can_be_verified() {
        for bytes in [28, 29, 36, 100, 256] {
            let mut value = vec![0; bytes];
            MARK.write(&mut value);
            assert_eq!(Mark::read(&value), Some(MARK));
            assert!(MARK.matches(&value));
            for at in 0..bytes {
                value[at] ^= 0x10;
                assert!(!MARK.matches(&value), "byte {at} of {bytes} changed");
                value[at] ^= 0x10;
            }
        }
    }

    #[test]
    fn adjacent_values_differ_and_other_data_is_recognized() {
        let mut one = vec![0; 64];
        let mut two = vec![0; 64];
        MARK.write(&mut one);
        Mark { place: 4, ..MARK }.write(&mut two);
        assert_ne!(one[28..], two[28..]);
        assert_eq!(Mark::read(&[7; 64]), None);
        assert_eq!(Mark::read(&one[..27]), None);
    }
}
