//! The requests and responses of the admin API, as far as the operator needs them. Fields that older brokers lack are optional.

use chronik_logic_data::health::Condition;
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use serde::{Deserialize, Serialize};

/// `GET /v1/identity`: ids, version and configuration of a broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    pub broker_id: i32,
    pub cluster_id: String,
    pub disk_uuid: String,
    #[serde(default)]
    pub wal_disk_uuid: Option<String>,
    /// What is mounted at its directories. Older versions report neither this nor `commit`.
    #[serde(default)]
    pub mounts: String,
    pub version: String,
    #[serde(default)]
    pub commit: String,
    /// 0 if this version does not report it.
    #[serde(default)]
    pub supported_feature_level: u16,
    /// `io_uring` or `pwrite`.
    pub wal_engine: String,
    #[serde(default)]
    pub wal_engine_reason: String,
    pub config_hash: String,
    #[serde(default)]
    pub tier: Option<TierReport>,
}

/// The tier as one broker sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TierReport {
    /// `None` if the broker has no store.
    pub url: Option<String>,
    pub error: Option<String>,
    pub is_behind: bool,
    /// What the partitions that it leads have in the tier.
    #[serde(default)]
    pub size_bytes: u64,
}

/// `GET /v1/tier`: what is in the tier.
#[derive(Debug, Deserialize)]
pub struct TierStatus {
    topics: Vec<TieredTopic>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TieredTopic {
    name: String,
    size_bytes: u64,
}

impl TierStatus {
    /// The topics with records in the tier. Internal ones are left out: they are complete on the brokers.
    pub fn topics_with_records(self) -> Vec<String> {
        let topics = self.topics.into_iter().filter(|topic| topic.size_bytes > 0).map(|topic| topic.name);
        topics.filter(|name| !INTERNAL_TOPICS.contains(&name.as_str())).collect()
    }
}

/// `GET /v1/cluster`: the cluster, according to the metadata of this broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    pub cluster_id: String,
    pub controller_id: Option<i32>,
    #[serde(default)]
    pub feature_level: u16,
    #[serde(default)]
    pub metadata_offset: u64,
    pub brokers: Vec<ClusterBroker>,
    /// The number of voters whose disks no broker has any more.
    #[serde(default)]
    pub replaced_voters: usize,
    pub partitions: PartitionCounts,
    /// The first topics that would not survive the loss of one broker. Older versions do not report them.
    pub topics_at_risk: Option<Vec<String>>,
    /// Whether `min.insync.replicas` can be left unset.
    #[serde(default)]
    pub safe_defaults: bool,
    /// Why the broker rejects all produce requests at the moment, if it does.
    #[serde(default)]
    pub produce_refused: Option<String>,
    /// The clusters that this one descends from by restores, the nearest first. Older versions do not report them.
    pub restored_from: Option<Vec<String>>,
    /// The earlier time to which it was restored, in milliseconds since 1970.
    pub restored_at_ms: Option<i64>,
    /// What the broker knows of its own state. Older versions do not report it.
    pub condition: Option<Condition>,
}

impl Cluster {
    /// The number of disks that vote, of which the metadata quorum needs a majority.
    pub fn quorum_size(&self) -> usize {
        self.brokers.iter().filter(|broker| broker.voter).count() + self.replaced_voters
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterBroker {
    pub id: i32,
    pub fenced: bool,
    #[serde(default)]
    pub listeners: Vec<String>,
    #[serde(default)]
    pub draining: bool,
    pub impairment: Option<String>,
    #[serde(default)]
    pub cordoned: bool,
    #[serde(default)]
    pub decommissioning: bool,
    #[serde(default)]
    pub voter: bool,
    pub rack: Option<String>,
    /// The node that it has registered. `None` if it has started below feature level 11.
    pub node: Option<String>,
    /// The number of partitions with a replica on this broker. Older versions report neither this nor `voter`.
    pub replicas: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PartitionCounts {
    pub total: i64,
    pub under_replicated: i64,
    pub under_min_isr: i64,
    pub offline: i64,
    /// Partitions that are not served, because records are lost.
    #[serde(default)]
    pub fenced: i64,
}

/// `GET /v1/brokers/{id}/pre-restart` and `/disk-loss-safe`: whether it is safe to stop a broker now, or to discard its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SafetyCheck {
    pub broker_id: i32,
    pub safe: bool,
    /// Partitions that would go offline or below min ISR, but not with another order of restarts. At most 100.
    #[serde(default)]
    pub blocking: Vec<PartitionReason>,
    /// Partitions that go offline whatever the order of restarts, because they have too few replicas. At most 100.
    #[serde(default)]
    pub unavoidable: Vec<PartitionReason>,
    /// Reasons that concern the broker as a whole.
    #[serde(default)]
    pub reasons: Vec<String>,
    #[serde(default)]
    pub blocking_count: u64,
    #[serde(default)]
    pub unavoidable_count: u64,
    /// The brokers that were checked together with this one.
    #[serde(default)]
    pub with: Vec<i32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct PartitionReason {
    pub topic: String,
    pub partition: i32,
    #[serde(default)]
    pub reason: String,
}

/// `GET /v1/brokers/{id}/post-restart`: whether a broker that was restarted has caught up.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PostRestart {
    pub broker_id: i32,
    pub caught_up: bool,
    #[serde(default)]
    pub percent: f64,
    #[serde(default)]
    pub waiting_for: Vec<String>,
}

/// What the brokers do on request to take one of them out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Maintenance {
    Drain,
    Decommission,
}

impl Maintenance {
    pub(super) fn name(self) -> &'static str {
        match self {
            Maintenance::Drain => "drain",
            Maintenance::Decommission => "decommission",
        }
    }
}

/// `/v1/brokers/{id}/drain` and `/decommission`: what is left to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    pub done: bool,
    pub pending: Vec<PartitionReason>,
    pub pending_count: u64,
    pub reasons: Vec<String>,
    pub bytes_left: u64,
    /// Why the replicas of a decommission do not fit on the other brokers.
    pub shortage: Option<String>,
}

/// `/v1/disruption-lease`. Both fields are missing while nobody holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct DisruptionLease {
    pub number: Option<u64>,
    pub holder: Option<LeaseHolder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LeaseHolder {
    #[serde(rename = "clusterUID")]
    pub cluster_uid: String,
    pub operation_id: String,
    /// The duration of the lease, in seconds.
    pub ttl: u32,
}

/// `POST /v1/config/check`: whether a broker of this version would start with a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct ConfigCheck {
    pub valid: bool,
    #[serde(default)]
    pub errors: Vec<String>,
}

/// `GET /readyz`: whether a broker is ready and, if not, why.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Readiness {
    pub ready: bool,
    #[serde(default)]
    pub reasons: Vec<String>,
}
