//! `ChronikLink`: copies topics of another cluster into a ChronikCluster, with the same offsets.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::topic::{ClusterRef, TopicDeletionPolicy};

/// Desired state of the link. Filters are regular expressions for whole names.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "chronik.io",
    version = "v1alpha1",
    kind = "ChronikLink",
    plural = "chroniklinks",
    shortname = "chkl",
    category = "chronik",
    namespaced,
    doc = "A link that copies topics from Kafka or Chronik into a ChronikCluster, with the same offsets.",
    status = "ChronikLinkStatus",
    derive = "PartialEq",
    derive = "Default",
    validation = Rule::new("self.metadata.name.size() <= 200").message("the name must have at most 200 characters"),
    printcolumn = r#"{"name":"Cluster","type":"string","jsonPath":".spec.clusterRef.name"}"#,
    printcolumn = r#"{"name":"Topics","type":"integer","jsonPath":".status.topicCount"}"#,
    printcolumn = r#"{"name":"Lag","type":"integer","jsonPath":".status.lag.records"}"#,
    printcolumn = r#"{"name":"Lag-Seconds","type":"integer","jsonPath":".status.lag.seconds"}"#,
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].status"}"#,
    printcolumn = r#"{"name":"Status","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].reason"}"#,
    printcolumn = r#"{"name":"Message","type":"string","priority":1,
                      "jsonPath":".status.conditions[?(@.type==\"Ready\")].message"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.clusterRef.name == oldSelf.clusterRef.name").message("clusterRef cannot change"))]
#[x_kube(validation = Rule::new("!has(self.source.clusterRef) || self.source.clusterRef.name != self.clusterRef.name")
    .message("the source must be another cluster"))]
pub struct ChronikLinkSpec {
    /// The ChronikCluster that the topics are copied to, in the same namespace. Immutable.
    pub cluster_ref: ClusterRef,
    pub source: LinkSource,
    /// The topics to copy, also those that are created later. `.*` for all.
    #[schemars(length(min = 1, max = 8192))]
    pub topics: String,
    /// Topics to leave out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclude_topics: Option<String>,
    /// The groups whose offsets are copied. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<String>,
    /// Groups to leave out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclude_groups: Option<String>,
    /// The settings of topics that are copied. Default: all that do not depend on the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<String>,
    /// Settings to leave out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclude_settings: Option<String>,
    /// The principals whose ACLs are copied, such as `User:app-.*`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acls: Option<String>,
    /// The users, client ids and addresses whose quotas are copied. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quotas: Option<String>,
    /// The bytes per second that each broker may fetch. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1024))]
    pub throttle_bytes_per_second: Option<i64>,
    /// Number of replicas of new topics. Default: the brokers' `default.replication.factor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32_767))]
    pub replicas: Option<i32>,
    /// If the source has deleted records before they were copied, continues after them with a warning. Otherwise the topic fails.
    #[serde(default)]
    pub skip_deleted: bool,
    /// Stops copying. A promotion waits, unless it is forced.
    #[serde(default)]
    pub paused: bool,
    /// Stops copying permanently, and makes the topics writable. `{}` promotes all of them once the source's producers have
    /// stopped. Removing the field cancels a promotion that is still waiting; one that is done cannot be undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion>,
    /// What happens to topics that are not promoted when this object is deleted. Retain keeps them read-only, with the link
    /// paused. Delete deletes them with their records. Promoted topics always stay.
    #[serde(default)]
    pub deletion_policy: TopicDeletionPolicy,
}

/// The cluster to copy from.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.bootstrapServers) != has(self.clusterRef)")
    .message("set either bootstrapServers or clusterRef"))]
#[x_kube(validation = Rule::new("!has(self.listener) || has(self.clusterRef)").message("listener needs clusterRef"))]
#[x_kube(validation = Rule::new("!has(self.tls) || !has(self.clusterRef)")
    .message("tls cannot be set with clusterRef: the listener determines it"))]
pub struct LinkSource {
    /// Brokers of the source, as `host:port`, separated by commas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 8192))]
    pub bootstrap_servers: Option<String>,
    /// A ChronikCluster in the same namespace. Its NetworkPolicy is opened for the link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_ref: Option<ClusterRef>,
    /// The listener of that cluster. Default: the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// A Secret with the credentials, in the same namespace: that of a ChronikUser or of Strimzi's KafkaUser, or one with the
    /// key `client.properties`, the keys `username` and `password`, or the keys `tls.crt` and `tls.key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][-a-z0-9.]*$"))]
    pub secret_name: Option<String>,
    /// Connects with TLS. `{}` trusts the system's certificate authorities. Not needed if `client.properties` has the TLS settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<SourceTls>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SourceTls {
    /// A Secret with the certificate authorities to trust in `ca.crt`, such as Strimzi's `NAME-cluster-ca-cert`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][-a-z0-9.]*$"))]
    pub ca_secret_name: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Promotion {
    /// The names of the topics to promote. Default: the whole link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub topics: Option<Vec<String>>,
    /// Does not wait for the source: what was not copied yet is missing, and open transactions are aborted. For a source that is lost.
    #[serde(default)]
    pub force: bool,
}

/// Observed state, as of the last reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("default" = crate::crd::unobserved()))]
pub struct ChronikLinkStatus {
    /// The `metadata.generation` that this status refers to; -1 until an operator has seen the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Mirroring, Paused, Promoting or Promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_cluster_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<LinkLag>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_count: Option<i64>,
    /// At most 500 topics, those that need attention first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<LinkTopicStatus>,
    /// What the link leaves out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// How far a copy is behind its source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkLag {
    /// The number of offsets that were not copied yet when the source last answered. Not set if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records: Option<i64>,
    /// The estimated size of the records that were not copied yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<i64>,
    /// The copy has everything that the source had this long ago.
    pub seconds: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkTopicStatus {
    pub name: String,
    /// Mirroring, Paused, Failed, Promoting or Promoted.
    pub state: String,
    pub lag: LinkLag,
    /// Why the topic is not copied at the moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// How the topic may differ from the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
