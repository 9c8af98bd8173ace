//! Traffic and size by topic, and the space on the disks.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use chronik_core::ids::TopicId;
use chronik_core::metadata::MetadataImage;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::series::{counters, gauges};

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

    fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }
}

/// What clients have written to and read from a topic on this broker. Its partitions share it, so that it does not decrease when
/// one of them moves away.
#[derive(Debug, Default)]
pub struct Traffic {
    pub produced: Flow,
    pub fetched: Flow,
}

/// The counters of each topic, for as long as a partition holds them.
#[derive(Debug, Default)]
pub struct TrafficByTopic(Mutex<HashMap<TopicId, Weak<Traffic>>>);

impl TrafficByTopic {
    /// The counters for a partition of this topic.
    pub fn of(&self, topic: TopicId) -> Arc<Traffic> {
        let mut topics = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        topics.get(&topic).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Before the table grows, it loses the topics that are gone.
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&topic)?.upgrade()
    }
}

/// The use of this broker's disks.
#[derive(Debug, Default)]
pub struct Space {
    /// The bytes of all replicas of a topic on this broker.
    pub topics: HashMap<TopicId, u64>,
    pub disks: Vec<DiskSpace>,
}

/// The file system of one of the broker's directories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskSpace {
    /// `data`, `wal` or `metadata`.
    pub dir: String,
    pub free_bytes: u64,
    pub size_bytes: u64,
}

/// Only what is in the metadata has series, so that those of a deleted topic end at once.
#[derive(Debug)]
pub(super) struct TopicSeries {
    topics: Vec<(Arc<str>, TopicId, Arc<Traffic>)>,
    space: Arc<Space>,
}

impl TopicSeries {
    pub(super) fn new(image: &MetadataImage, traffic: &TrafficByTopic, space: Arc<Space>) -> TopicSeries {
        let topics = image.topics().filter_map(|t| Some((t.name.clone(), t.id, traffic.existing(t.id)?)));
        TopicSeries { topics: topics.collect(), space }
    }
}

impl Collector for TopicSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let topics = || self.topics.iter().map(|(name, id, traffic)| ([("topic", &**name)], id, traffic));
        let mut count = |name, help, value: fn(&Traffic) -> u64| {
            counters(
                &mut encoder,
                (name, help),
                topics().map(|(labels, _, traffic)| (labels, value(traffic))),
            )
        };
        count("chronik_topic_produced_records", "Records appended for producers.", |t| t.produced.records())?;
        count("chronik_topic_produced_bytes", "Bytes appended for producers.", |t| t.produced.bytes())?;
        count("chronik_topic_fetched_records", "Records sent to consumers.", |t| t.fetched.records())?;
        count("chronik_topic_fetched_bytes", "Bytes sent to consumers.", |t| t.fetched.bytes())?;
        gauges(
            &mut encoder,
            ("chronik_topic_size_bytes", "Size of the replicas of a topic on this broker."),
            topics().filter_map(|(labels, id, _)| Some((labels, *self.space.topics.get(id)?))),
        )?;
        let disks = || self.space.disks.iter().map(|disk| ([("dir", disk.dir.as_str())], disk));
        gauges(
            &mut encoder,
            ("chronik_disk_free_bytes", "Free space on the file system of a directory."),
            disks().map(|(labels, disk)| (labels, disk.free_bytes)),
        )?;
        gauges(
            &mut encoder,
            ("chronik_disk_size_bytes", "Size of the file system of a directory."),
            disks().map(|(labels, disk)| (labels, disk.size_bytes)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chronik_core::ids::Uuid;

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
