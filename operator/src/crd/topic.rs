//! `ChronikTopic`: one topic of a cluster. The operator manages it through the Kafka protocol.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::settings;

/// Desired state of the topic.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "chronik.io",
    version = "v1alpha1",
    kind = "ChronikTopic",
    plural = "chroniktopics",
    shortname = "chkt",
    category = "chronik",
    namespaced,
    doc = "A topic of a ChronikCluster.",
    status = "ChronikTopicStatus",
    derive = "PartialEq",
    derive = "Default",
    validation = Rule::new("has(self.spec.topicName) || self.metadata.name.size() <= 249")
        .message("the topic name must have at most 249 characters"),
    printcolumn = r#"{"name":"Cluster","type":"string","jsonPath":".spec.clusterRef.name"}"#,
    printcolumn = r#"{"name":"Topic","type":"string","jsonPath":".status.topicName"}"#,
    printcolumn = r#"{"name":"Partitions","type":"integer","jsonPath":".status.partitions"}"#,
    printcolumn = r#"{"name":"Replicas","type":"integer","jsonPath":".status.replicas"}"#,
    printcolumn = r#"{"name":"Profile","type":"string","jsonPath":".status.walProfile"}"#,
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].status"}"#,
    printcolumn = r#"{"name":"Status","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].reason"}"#,
    printcolumn = r#"{"name":"Message","type":"string","priority":1,
                      "jsonPath":".status.conditions[?(@.type==\"Ready\")].message"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(
    "has(self.topicName) == has(oldSelf.topicName) && (!has(self.topicName) || self.topicName == oldSelf.topicName)")
    .message("topicName cannot change"))]
#[x_kube(validation = Rule::new("self.clusterRef.name == oldSelf.clusterRef.name").message("clusterRef cannot change"))]
#[x_kube(validation = Rule::new("!has(self.minInSyncReplicas) || !has(self.replicas) || self.minInSyncReplicas <= self.replicas")
    .message("minInSyncReplicas must not be greater than replicas"))]
#[x_kube(validation = Rule::new(format!("!has(self.minInSyncReplicas) || {}", settings::lacks(&["min.insync.replicas"])))
    .message("set either minInSyncReplicas or min.insync.replicas in config, not both"))]
#[x_kube(validation = Rule::new(format!("!has(self.tiered) || {}", settings::lacks(&["remote.storage.enable"])))
    .message("set either tiered or remote.storage.enable in config, not both"))]
#[x_kube(validation = Rule::new(format!("!has(self.leaderRacks) || {}", settings::lacks(&["chronik.leader.racks"])))
    .message("set either leaderRacks or chronik.leader.racks in config, not both"))]
#[x_kube(validation = Rule::new(settings::lacks(&["chronik.wal.profile"])).field_path(".config")
    .message("the WAL profile must be set by walProfile"))]
#[x_kube(validation = Rule::new(settings::lacks(&["chronik.deletion.protection"])).field_path(".config")
    .message("the protection against deletion must be set by deletionProtection"))]
pub struct ChronikTopicSpec {
    /// The ChronikCluster, in the same namespace. Immutable.
    pub cluster_ref: ClusterRef,
    /// Name of the Kafka topic. Default: the name of this object. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 249), regex(pattern = r"^[a-zA-Z0-9._-]+$"))]
    #[x_kube(validation = Rule::new("self != '.' && self != '..'").message("a topic name cannot be . or .."))]
    pub topic_name: Option<String>,
    /// Number of partitions. Can be increased, never decreased.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 10_000))]
    #[x_kube(validation = Rule::new("self >= oldSelf").message("the number of partitions can only grow"))]
    pub partitions: i32,
    /// Number of replicas of each partition. A change adds or removes replicas while the topic is in use. If not set, a new
    /// topic gets the brokers' `default.replication.factor`, and the operator does not change the number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32_767))]
    pub replicas: Option<i32>,
    /// Number of replicas that must be in sync for writes with `acks=all`: the setting `min.insync.replicas`. It is raised only
    /// once that many are in sync. If not set, `config` decides, as for any other setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32_767))]
    pub min_in_sync_replicas: Option<i32>,
    /// WAL profile of the topic: low, medium, high, ultra or one of the cluster's `walProfiles`. Applied without a
    /// restart. Default: the cluster's `defaultWalProfile`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub wal_profile: Option<String>,
    /// Whether the records are uploaded to the cluster's tier: the setting `remote.storage.enable`. `local.retention.ms` and `.bytes` in
    /// `config` say what stays on the brokers. If not set, `config` decides, and then the cluster's `tier.allTopics`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tiered: Option<bool>,
    /// The racks that the leaders should be in, such as the zones of the clients: the setting `chronik.leader.racks`. If no replica
    /// there can lead, another one does. An empty list removes the setting. If not set, `config` decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16), inner(length(max = 63), regex(pattern = "^[-A-Za-z0-9_.]+$")))]
    pub leader_racks: Option<Vec<String>>,
    /// Kafka topic settings: strings, numbers, booleans or lists. The list is complete: settings of the topic that are not
    /// listed here are reset to their defaults, except for replication throttles and the settings that decide retention.
    /// If `config` is not set, the operator does not manage the topic's settings.
    #[serde(default, deserialize_with = "settings::read_optional", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<settings::Schema>", extend("maxProperties" = 64))]
    pub config: Option<BTreeMap<String, String>>,
    /// What happens to the Kafka topic when this object is deleted: Retain keeps it, Delete deletes it with its
    /// records.
    #[serde(default)]
    pub deletion_policy: TopicDeletionPolicy,
    /// If true, the brokers refuse to delete the topic, for any client; with `deletionPolicy: Delete`, the deletion of this
    /// object then waits. Only false ends the protection: if the field is not set, the operator leaves it as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion_protection: Option<bool>,
    /// What to do if the Kafka topic already exists. Never: leave it alone. IfEqual: manage it if it matches this spec.
    /// Always: manage it, and change it to match this spec.
    #[serde(default)]
    pub adoption_policy: AdoptionPolicy,
}

fn one() -> i32 {
    1
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRef {
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TopicDeletionPolicy {
    /// The topic is kept with its records.
    #[default]
    Retain,
    /// The topic is deleted with its records.
    Delete,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AdoptionPolicy {
    /// An existing topic is left alone, and the condition Ready is False.
    Never,
    /// Adopted if it already matches the spec.
    #[default]
    IfEqual,
    /// Adopted, and changed to match the spec. Surplus partitions cannot be removed.
    Always,
}

/// Observed state, as of the last reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("default" = crate::crd::unobserved()))]
pub struct ChronikTopicStatus {
    /// The `metadata.generation` that this status refers to; -1 until an operator has seen the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Name of the Kafka topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_name: Option<String>,
    /// Id of the Kafka topic that this object manages. A topic that was deleted and recreated has another id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_id: Option<String>,
    /// Actual number of partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<i32>,
    /// Actual number of replicas, without those that are being added. The smallest, if partitions differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i32>,
    /// The partition reassignments in progress, whoever began them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reassignment: Option<ReassignmentStatus>,
    /// Effective WAL profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_profile: Option<String>,
    /// Differences from the spec that the last reconciliation found, including those that it has corrected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drift: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReassignmentStatus {
    /// Number of partitions that are still being reassigned.
    pub partitions_left: i32,
    /// Bytes that the new replicas still have to replicate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_left: Option<i64>,
}
