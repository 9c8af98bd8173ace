//! The status of a cluster.

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Operation;

use super::{ListenerType, SecurityStatus, without_descriptions};

/// Observed state, as of the last reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("default" = crate::crd::unobserved()))]
pub struct ChronikClusterStatus {
    /// The `metadata.generation` that this status refers to; -1 until an operator has seen the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Kafka cluster id. Set before the first broker starts. It changes only if the cluster starts again after losing all its disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Whether a broker has had a disk of the cluster with this id. From then on, no broker founds it again on an empty disk.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub founded: bool,
    /// The broker that bootstrapped the cluster. Set once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_broker_id: Option<i32>,
    /// The resources of pools that do not set any. Set once, so that a newer operator does not change what the nodes must offer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "without_descriptions::<ResourceRequirements>")]
    pub default_resources: Option<ResourceRequirements>,
    /// The pools that have brokers or their volumes. Only other pools can be removed from the spec.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(max = 16)))]
    pub active_pools: Vec<String>,
    /// Who holds the disruption lease, which allows one operation at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseStatus>,
    /// Number of brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i32>,
    /// How far the sizes of each pool can be lowered: an increase that not all volumes have completed can be reverted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub minimum_sizes: Vec<MinimumSize>,
    /// Ready and total brokers, such as `3/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<String>,
    /// WAL engine in use: io_uring or pwrite; both if brokers differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_engine: Option<String>,
    /// Bootstrap addresses of the listeners.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listeners: Vec<ListenerStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security: Option<SecurityStatus>,
    /// State of each broker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub brokers: Vec<BrokerStatus>,
    /// The operation in progress, and what it is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<Operation>,
    /// The latest copy of a broker's partitions to a new disk, running or finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_copy: Option<DiskCopy>,
    /// Since when a cluster that is on its way to being ready has been waiting for the same thing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_since: Option<Time>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// The smallest volumes of a pool; 0 while a broker has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MinimumSize {
    #[schemars(length(max = 16))]
    pub pool: String,
    #[schemars(length(max = 32))]
    pub size: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub wal_size: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ListenerStatus {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: ListenerType,
    /// Value for the client setting `bootstrap.servers`: `host:port`, several separated by commas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrokerStatus {
    pub id: i32,
    pub pod: String,
    /// Node that the pod runs on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The broker's rack, from the node's label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// The broker's role in the metadata quorum: controller, voter or observer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<String>,
    /// Number of partitions with a replica on this broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<i64>,
    /// Since when the node of the broker's volumes has been lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_lost_at: Option<Time>,
    /// Id of the broker's data directory, to detect a replaced or empty disk.
    #[serde(default, rename = "diskUUID", skip_serializing_if = "Option::is_none")]
    pub disk_uuid: Option<String>,
    /// WAL engine in use: io_uring or pwrite.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_engine: Option<String>,
    /// Version of the broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The commit that the broker was built from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Ready, Starting, Pending, Failing, Stopping, Missing or Unreachable.
    pub phase: String,
    /// Why the broker is not Ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Number of under-replicated partitions in the cluster, as this broker sees it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub under_replicated: Option<i64>,
    /// Hash of the static configuration that the broker runs with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_hash: Option<String>,
}

/// How far a broker with a new disk has copied its partitions from the other brokers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskCopy {
    pub broker_id: i32,
    pub started_at: Time,
    /// What the broker lacked at `startedAt`.
    pub bytes: i64,
    /// The least that it has lacked since.
    pub bytes_left: i64,
    /// When the operator last asked for that.
    pub checked_at: Time,
    /// How long the rest takes, at the rate so far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds_left: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Time>,
}

/// The disruption lease of the metadata quorum.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LeaseStatus {
    /// The id of the operation that holds the lease; `chronik-operator` for all operations of the operator.
    pub holder: String,
    /// When the operator last renewed the lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewed_at: Option<Time>,
}
