//! Divides the memory for producer state among a broker's partitions.

/// The memory for one producer in one partition: about 300 bytes in the log's state, and as much in the copies for
/// segments and checkpoints.
const ENTRY_BYTES: usize = 1 << 10;
/// No partition is limited to fewer producers.
pub const PRODUCERS_MIN: usize = 1_000;

/// How many producers all partitions may know together.
#[derive(Clone, Copy, Debug)]
pub struct ProducerBudget(usize);

impl ProducerBudget {
    pub const UNLIMITED: ProducerBudget = ProducerBudget(usize::MAX);
    /// The growth of the write-ahead log after which the budget is checked again: at most 15,000 new producers.
    pub const CHECK_EVERY_BYTES: u64 = 1 << 20;

    pub fn of_bytes(bytes: usize) -> ProducerBudget {
        ProducerBudget(bytes / ENTRY_BYTES)
    }

    /// The limit for each partition, given their numbers of producers; `None` if all fit. Only the partitions with the
    /// most producers lose any, and an eighth of the budget becomes free.
    pub fn limit(self, mut counts: Vec<usize>) -> Option<usize> {
        if counts.iter().sum::<usize>() <= self.0 {
            return None;
        }
        counts.sort_unstable();
        let mut left = self.0 - self.0 / 8;
        for (count, partitions) in counts.iter().zip((1..=counts.len()).rev()) {
            if count * partitions > left {
                return Some((left / partitions).max(PRODUCERS_MIN));
            }
            left -= count;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_partitions_lose_producers() {
        let limit = |counts: &[usize]| ProducerBudget(8000).limit(counts.to_vec());
        assert_eq!(limit(&[7000, 1000]), None);
        assert_eq!(limit(&[7001, 1000]), Some(6000));
        assert_eq!(limit(&[9000, 0, 4000, 1000]), Some(3000));
        assert_eq!(limit(&[2000; 100]), Some(PRODUCERS_MIN));
    }
}
