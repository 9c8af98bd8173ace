//! What brokers ask each other for metrics and the status page.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{Offset, TopicId, TopicIdPartition};
use chronik_logic_coordinators::group::lag::Oldest;
use chronik_logic_data::health::Condition;
use chronik_logic_data::reports::Bucket;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The file system of one of the broker's directories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskSpace {
    /// `data`, `wal` or `metadata`.
    pub dir: String,
    pub free_bytes: u64,
    pub size_bytes: u64,
}

/// The tier as one broker sees it. Sizes and lags are those of the partitions that it leads.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TierReport {
    /// The broker's `chronik.tier.url`.
    pub url: Option<String>,
    /// The last failure within a minute.
    pub error: Option<String>,
    pub partitions: usize,
    pub size_bytes: u64,
    /// The age of the oldest record that waits for its upload.
    pub lag_ms: u64,
    pub lag_bytes: u64,
    /// Whether `lagMs` exceeds two upload intervals and a minute, or the recovery point's age three intervals and two minutes.
    pub is_behind: bool,
    /// The number of partitions that refuse clients until they have read from the store, and the first of them.
    #[serde(default)]
    pub waiting_partitions: usize,
    #[serde(default)]
    pub waiting: Vec<String>,
    /// From the active controller: the recovery point of the newest backup, in milliseconds since 1970.
    pub recovery_point_ms: Option<i64>,
    /// From the active controller: the age of that recovery point, or for how long none has been known.
    pub recovery_point_age_ms: Option<u64>,
    /// The topics that hold the recovery point back, if it is too old.
    pub topics_behind: Option<String>,
    /// From the active controller, after a restore to an earlier time: the partitions for which the newest backup needs the source's objects.
    pub uncopied_partitions: Option<usize>,
    /// From the active controller: sentences on the clusters in `chronik.tier.adopted.clusters`.
    #[serde(default)]
    pub adoptions: Vec<String>,
}

/// The age of the oldest record that waits for its upload to the tier, in the partitions that a broker leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadLag {
    pub ms: u64,
    /// The offset of the metadata that has the commits of all other records.
    pub offset: u64,
    /// The lag of each topic. `ms` leaves out the topics whose lag is unknown.
    pub by_topic: TopicLags,
}

/// The upload lag of each topic, according to one broker's own tier settings, which may differ from those of other brokers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicLags {
    pub has_store: bool,
    /// The topics that count for the recovery point: 0 if the broker leads none of their partitions, `None` if it is unknown.
    pub counted_ms: BTreeMap<TopicId, Option<u64>>,
    /// The other topics that have the tier enabled.
    pub uncounted: BTreeSet<TopicId>,
    /// From the active controller, if the newest backup has a recovery point.
    pub recovery_point_age_ms: Option<u64>,
}

/// Asks about the unread records after a group's offset.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UnreadRequest {
    pub position: (TopicIdPartition, Offset),
    /// The last answer, so that the batch of a stopped consumer is read only once.
    pub last: Option<Oldest>,
}

/// Which topics and groups a report has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Filter {
    All,
    /// Those whose name contains this text, which is in lower case, and the groups that read such a topic.
    Text(String),
    /// This topic, and the groups that read it, with their lag in it alone.
    Topic(String),
}

impl Filter {
    pub fn has_topic(&self, name: &str) -> bool {
        match self {
            Filter::All => true,
            Filter::Text(text) => name.to_lowercase().contains(text),
            Filter::Topic(topic) => name == topic,
        }
    }

    pub fn has_group<'a>(&self, id: &str, mut topics: impl Iterator<Item = &'a str>) -> bool {
        let mut reads_topic = || topics.any(|name| self.has_topic(name));
        match self {
            Filter::All => true,
            Filter::Text(text) => id.to_lowercase().contains(text) || reads_topic(),
            Filter::Topic(_) => reads_topic(),
        }
    }
}

/// What only one broker knows.
#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrokerReport {
    pub broker_id: i32,
    pub version: String,
    /// The commit that the broker was built from; empty if it is not known.
    #[serde(default)]
    pub commit: String,
    /// Whether the broker was compiled without optimisation.
    #[serde(default)]
    pub is_unoptimised: bool,
    /// Whether producers or followers wait for its disk for much of the time.
    #[serde(default)]
    pub is_disk_saturated: bool,
    pub condition: Condition,
    pub disks: Vec<DiskSpace>,
    /// Of the first thousand topics, those with replicas on this broker.
    pub topics: Vec<TopicReport>,
    /// The sums over all topics that match the filter.
    pub traffic: TrafficReport,
    /// The 200 groups of this coordinator with the greatest lag.
    pub groups: Vec<GroupReport>,
    /// How many others it has.
    pub more_groups: usize,
    /// The WAL profiles that have been written with.
    pub profiles: Vec<ProfileReport>,
    /// Null without a tier.
    #[serde(default)]
    pub tier: Option<TierReport>,
    pub wal: WalReport,
}

/// How the write-ahead log for records is written. The counters are those of `/metrics`.
#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WalReport {
    pub flush_mode: String,
    pub in_flight: usize,
    pub mode_reason: String,
    pub groups: u64,
    pub io_uring_groups: u64,
    pub delayed_for_workers: u64,
    pub delayed_for_producers: u64,
    #[serde(default)]
    pub delayed_for_operations: u64,
}

/// The records that a broker has received and sent.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TrafficReport {
    pub produced_records: u64,
    pub fetched_records: u64,
}

/// A topic on one broker. The counters are those of `/metrics`.
#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopicReport {
    pub name: String,
    pub size_bytes: Option<u64>,
    pub produced_records: u64,
    pub fetched_records: u64,
}

/// A consumer group. What is unknown is null.
#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupReport {
    pub id: String,
    pub state: String,
    pub members: usize,
    pub topics: Vec<String>,
    pub lag_records: Option<i64>,
    pub lag_ms: Option<i64>,
    /// The records in assigned partitions without a committed offset, which the group may have skipped or not.
    #[serde(default)]
    pub uncommitted_records: Option<i64>,
}

/// Histograms since the broker's start, without their empty buckets.
#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProfileReport {
    pub name: String,
    pub group_records: Vec<Bucket>,
    pub flush_seconds: Vec<Bucket>,
    pub produce_seconds: Vec<Bucket>,
}
