//! The requests and responses of the admin API, as far as the operator needs them.

use chronik_logic_data::health::Condition;
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use serde::{Deserialize, Serialize};

/// `GET /v1/identity`: ids, version and configuration of a broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Identity {
    pub broker_id: i32,
    pub cluster_id: String,
    pub disk_uuid: String,
    pub wal_disk_uuid: Option<String>,
    /// What is mounted at its directories.
    pub mounts: String,
    pub version: String,
    pub commit: String,
    pub supported_feature_level: u16,
    /// `io_uring` or `pwrite`.
    pub wal_engine: String,
    pub wal_engine_reason: String,
    pub config_hash: String,
    pub tier: Option<TierReport>,
}

/// The tier as one broker sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TierReport {
    /// `None` if the broker has no store.
    pub url: Option<String>,
    pub error: Option<String>,
    pub is_behind: bool,
    /// What the partitions that it leads have in the tier.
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
#[serde(rename_all = "camelCase", default)]
pub struct Cluster {
    pub cluster_id: String,
    pub controller_id: Option<i32>,
    pub feature_level: u16,
    pub metadata_offset: u64,
    pub brokers: Vec<ClusterBroker>,
    /// The number of voters whose disks no broker has any more.
    pub replaced_voters: usize,
    pub partitions: PartitionCounts,
    /// The first topics that would not survive the loss of one broker.
    pub topics_at_risk: Vec<String>,
    /// Whether `min.insync.replicas` can be left unset.
    pub safe_defaults: bool,
    /// Why the broker rejects all produce requests at the moment, if it does.
    pub produce_refused: Option<String>,
    /// The clusters that this one descends from by restores, the nearest first.
    pub restored_from: Vec<String>,
    /// The earlier time to which it was restored, in milliseconds since 1970.
    pub restored_at_ms: Option<i64>,
    /// What the broker knows of its own state.
    pub condition: Condition,
}

impl Cluster {
    /// The number of disks that vote, of which the metadata quorum needs a majority.
    pub fn quorum_size(&self) -> usize {
        self.brokers.iter().filter(|broker| broker.voter).count() + self.replaced_voters
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterBroker {
    pub id: i32,
    pub fenced: bool,
    pub listeners: Vec<String>,
    pub draining: bool,
    pub impairment: Option<String>,
    pub cordoned: bool,
    pub decommissioning: bool,
    pub voter: bool,
    pub rack: Option<String>,
    /// The node that it has registered.
    pub node: Option<String>,
    /// The number of partitions with a replica on this broker.
    pub replicas: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PartitionCounts {
    pub total: i64,
    pub under_replicated: i64,
    pub under_min_isr: i64,
    pub offline: i64,
    /// Partitions that are not served, because records are lost.
    pub fenced: i64,
}

/// `GET /v1/brokers/{id}/pre-restart` and `/disk-loss-safe`: whether it is safe to stop a broker now, or to discard its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SafetyCheck {
    pub broker_id: i32,
    pub safe: bool,
    /// Partitions that would go offline or below min ISR, but not with another order of restarts. At most 100.
    pub blocking: Vec<PartitionReason>,
    /// Partitions that go offline whatever the order of restarts, because they have too few replicas. At most 100.
    pub unavoidable: Vec<PartitionReason>,
    /// Reasons that concern the broker as a whole.
    pub reasons: Vec<String>,
    pub blocking_count: u64,
    pub unavoidable_count: u64,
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
