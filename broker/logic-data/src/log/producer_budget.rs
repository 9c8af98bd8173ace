//! Decides how many idempotent producers a broker knows, and which of them it forgets.
//!
//! A producer counts once in each partition that it has written to. If it is forgotten, its retry is stored a second time. So
//! a leader forgets only producers that no longer retry, and refuses new ones while the others fill the budget. Followers, links
//! and replay cannot refuse: they may exceed the budget up to a *hard limit*, and then forget the oldest producers by offset.

use thiserror::Error;

/// The memory for one producer in one partition: up to 400 bytes in the log's state, and as much in the copies for segments and
/// checkpoints.
const ENTRY_BYTES: usize = 1 << 10;
/// A leader admits this many producers to one partition. Some work on them holds the partition's lock.
const PER_PARTITION: usize = 100_000;
/// The hard limit for one partition.
pub const PRODUCERS_MAX: usize = hard_limit(PER_PARTITION);
/// A producer that has written within this time may still retry. It is the longest default of the clients' delivery timeouts.
pub const RETRY_WINDOW_MS: i64 = 300_000;
/// To make room, producers that have been idle for these times are forgotten, in this order, until there is enough.
pub const IDLE_STEPS_MS: [i64; 4] = [6 * 3_600_000, 3_600_000, 900_000, RETRY_WINDOW_MS];

const fn hard_limit(limit: usize) -> usize {
    limit.saturating_add(limit / 4)
}

/// Why a new producer is not admitted now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TooManyProducers {
    #[error(
        "{0} idempotent producers that may still retry, counted in each partition, fill \
         chronik.producer.memory.bytes. Reuse producers, or raise that setting"
    )]
    OnBroker(usize),
    #[error(
        "the partition has {PER_PARTITION} idempotent producers that may still retry, which is its limit. Reuse \
         producers, or add partitions"
    )]
    InPartition,
}

/// The producers on the broker, and those in one of its partitions.
#[derive(Clone, Copy, Debug)]
pub struct ProducerCounts {
    pub on_broker: usize,
    pub in_partition: usize,
}

/// How many producers all partitions may know together.
#[derive(Clone, Copy, Debug)]
pub struct ProducerBudget(usize);

impl ProducerBudget {
    pub const UNLIMITED: ProducerBudget = ProducerBudget(usize::MAX);

    pub fn of_bytes(bytes: usize) -> ProducerBudget {
        ProducerBudget(bytes / ENTRY_BYTES)
    }

    /// Whether a leader accepts a producer that the partition does not know.
    #[inline]
    pub fn admit(self, counts: ProducerCounts) -> Result<(), TooManyProducers> {
        if counts.in_partition >= PER_PARTITION {
            return Err(TooManyProducers::InPartition);
        }
        if counts.on_broker >= self.0 { Err(TooManyProducers::OnBroker(self.0)) } else { Ok(()) }
    }

    /// Whether idle producers should be forgotten, so that no new one has to be refused. This begins early, because a start must
    /// treat all producers as recent, and then needs room for the new ones of five minutes.
    pub fn is_nearly_full(self, counts: ProducerCounts) -> bool {
        self.is_fuller_than_eighths(5, counts)
    }

    /// Whether enough of them have been forgotten.
    pub fn has_room(self, counts: ProducerCounts) -> bool {
        !self.is_fuller_than_eighths(4, counts)
    }

    fn is_fuller_than_eighths(self, eighths: usize, counts: ProducerCounts) -> bool {
        counts.on_broker > self.0 / 8 * eighths || counts.in_partition > PER_PARTITION / 8 * eighths
    }

    pub fn is_above_hard_limit(self, on_broker: usize) -> bool {
        on_broker > hard_limit(self.0)
    }

    /// The limit for each of the partitions that cannot refuse, given their `counts` of producers; `None` if they may keep all.
    /// `led` is the number of producers in the other partitions. Only the partitions with the most producers lose any.
    pub fn limit(self, led: usize, mut counts: Vec<usize>) -> Option<usize> {
        // Half of the budget stays for them even if the others exceed it, as they may after the budget was lowered.
        let room = hard_limit(self.0).saturating_sub(led).max(self.0 / 2);
        if counts.iter().sum::<usize>() <= room {
            return None;
        }

        counts.sort_unstable();
        let mut left = room - room / 3;
        for (count, partitions) in counts.iter().zip((1..=counts.len()).rev()) {
            if count * partitions > left {
                return Some(left / partitions);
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
    fn only_the_largest_partitions_lose_producers_and_the_rest_fits() {
        let limit = |led, counts: &[usize]| ProducerBudget(7200).limit(led, counts.to_vec());
        assert_eq!(limit(0, &[8000, 1000]), None);
        assert_eq!(limit(0, &[8001, 1000]), Some(5000));
        assert_eq!(limit(0, &[9000, 0, 4000, 1000]), Some(2500));
        assert_eq!(limit(0, &[2000; 100]), Some(60));
        assert_eq!(limit(3000, &[2000; 100]), Some(40));
        assert_eq!(limit(100_000, &[2000; 100]), Some(24));
    }

    #[test]
    fn a_leader_refuses_at_either_limit() {
        let admit = |on_broker, in_partition| {
            ProducerBudget(200_000).admit(ProducerCounts { on_broker, in_partition })
        };
        assert_eq!(admit(199_999, 99_999), Ok(()));
        assert_eq!(admit(200_000, 0), Err(TooManyProducers::OnBroker(200_000)));
        assert_eq!(admit(100_000, 100_000), Err(TooManyProducers::InPartition));
    }
}
