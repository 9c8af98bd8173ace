//! Divides the partitions between two brokers among several replica fetchers (`num.replica.fetchers`), each with a
//! connection and a session of its own.

use chronik_base_protocol::ids::TopicIdPartition;
use serde::{Deserialize, Serialize};

pub const FETCHERS_MAX: u8 = 16;

/// One of a follower's fetchers for one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetcher {
    pub index: u8,
    pub count: u8,
}

impl Default for Fetcher {
    fn default() -> Fetcher {
        Fetcher { index: 0, count: 1 }
    }
}

impl Fetcher {
    /// The fetcher of a partition. Leader and follower must agree on it, so this is part of the protocol between brokers.
    pub fn of(partition: TopicIdPartition, count: u8) -> Fetcher {
        // A hash instead of the partition number modulo `count`: a leader often has every third partition.
        let key = (partition.topic_id.0.as_u128() as u32).wrapping_add(partition.partition as u32);
        let index = (u64::from(key.wrapping_mul(0x9E37_79B9)) * u64::from(count)) >> 32;
        Fetcher { index: index as u8, count }
    }

    pub fn is_valid(self) -> bool {
        self.index < self.count && self.count <= FETCHERS_MAX
    }

    pub fn is_only_one(&self) -> bool {
        self.count == 1
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{TopicId, Uuid};

    use super::*;

    #[test]
    fn every_third_partition_is_spread_over_all_fetchers() {
        let partition = |n| TopicIdPartition { topic_id: TopicId(Uuid::from_u128(77)), partition: 3 * n };
        assert_eq!(
            (0..8).map(|n| Fetcher::of(partition(n), 4).index).collect::<Vec<_>>(),
            [2, 1, 1, 0, 0, 3, 2, 2]
        );
        for count in 1..=FETCHERS_MAX {
            let mut partitions = vec![0; usize::from(count)];
            (0..20 * i32::from(count))
                .for_each(|n| partitions[usize::from(Fetcher::of(partition(n), count).index)] += 1);
            assert!(partitions.iter().all(|n| (16..=24).contains(n)), "{partitions:?}");
        }
    }
}
