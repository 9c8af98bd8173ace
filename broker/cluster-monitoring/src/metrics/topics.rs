//! Traffic and size by topic, and the space on the disks.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use chronik_base_protocol::ids::TopicId;
use chronik_cluster_peer::message::monitoring::DiskSpace;
use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::metrics::{Traffic, TrafficByTopic};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::series::{counters, gauges};

/// The use of this broker's disks.
#[derive(Debug, Default)]
pub struct Space {
    /// The bytes of all replicas of a topic on this broker.
    pub topics: HashMap<TopicId, u64>,
    pub disks: Vec<DiskSpace>,
}

/// The series of topics and disks. Only topics in the metadata have series, so that those of a deleted topic end at once.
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
