//! What clients write and read, by topic and by partition.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use chronik_base_protocol::ids::TopicId;
use chronik_base_threads::lock;
use chronik_logic_data::flow::quiet::RecentBytes;

/// Records in one direction.
#[derive(Debug, Default)]
pub struct Flow {
    records: AtomicU64,
    bytes: AtomicU64,
}

impl Flow {
    pub fn add(&self, records: u64, bytes: u64) {
        self.records.fetch_add(records, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    pub fn records(&self) -> u64 {
        self.records.load(Relaxed)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }
}

/// What clients have written to and read from a topic on this broker. Its partitions share it, so that it does not decrease when
/// one of them moves away.
#[derive(Debug, Default)]
pub struct Traffic {
    pub produced: Flow,
    pub fetched: Flow,
    /// Also counts what followers have written.
    recent: RecentBytes,
}

/// What clients have written to and read from one replica. It is also added to the counters of its topic.
#[derive(Debug)]
pub struct ReplicaTraffic {
    topic: Arc<Traffic>,
    produced_bytes: AtomicU64,
    fetched_bytes: AtomicU64,
}

impl ReplicaTraffic {
    pub fn new(topic: Arc<Traffic>) -> ReplicaTraffic {
        ReplicaTraffic { topic, produced_bytes: AtomicU64::new(0), fetched_bytes: AtomicU64::new(0) }
    }

    pub fn add_produced(&self, records: u64, bytes: u64) {
        self.topic.produced.add(records, bytes);
        self.produced_bytes.fetch_add(bytes, Relaxed);
    }

    pub fn add_fetched(&self, records: u64, bytes: u64) {
        self.topic.fetched.add(records, bytes);
        self.fetched_bytes.fetch_add(bytes, Relaxed);
    }

    /// What its topic has written to this broker of late.
    pub(crate) fn recent(&self) -> &RecentBytes {
        &self.topic.recent
    }

    pub fn produced_bytes(&self) -> u64 {
        self.produced_bytes.load(Relaxed)
    }

    pub fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes.load(Relaxed)
    }
}

/// The counters of each topic, for as long as a partition holds them.
#[derive(Debug, Default)]
pub struct TrafficByTopic(Mutex<HashMap<TopicId, Weak<Traffic>>>);

impl TrafficByTopic {
    /// The counters for a partition of this topic.
    pub fn of(&self, topic: TopicId) -> Arc<Traffic> {
        let mut topics = lock(&self.0);
        topics.get(&topic).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Before the table grows, remove the topics that have no partition here any more.
            if topics.len() == topics.capacity() {
                topics.retain(|_, traffic| traffic.strong_count() > 0);
            }
            let traffic = Arc::default();
            topics.insert(topic, Arc::downgrade(&traffic));
            traffic
        })
    }

    /// `None` if this broker has no partition of the topic.
    pub fn existing(&self, topic: TopicId) -> Option<Arc<Traffic>> {
        lock(&self.0).get(&topic)?.upgrade()
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::Uuid;

    use super::*;

    #[test]
    fn counters_last_as_long_as_a_partition_of_their_topic() {
        let (all, id) = (TrafficByTopic::default(), |n| TopicId(Uuid::from_u128(n)));
        let (first, second) = (all.of(id(0)), all.of(id(0)));
        first.produced.add(3, 100);
        drop(first);
        (1..1000).for_each(|n| drop(all.of(id(n))));
        assert_eq!(all.existing(id(0)).unwrap().produced.records(), 3);
        assert!(all.0.lock().unwrap().len() < 100);
        drop(second);
        assert!(all.existing(id(0)).is_none());
    }
}
