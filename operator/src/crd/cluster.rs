//! `ChronikCluster`: brokers, their volumes, listeners, WAL profiles and settings.

mod ip_families;
mod listener;
mod operation;
mod operations;
mod pool;
mod resources;
mod security;
mod status;
mod tier;

use std::collections::BTreeMap;

pub use ip_families::{IpFamily, IpFamilyPolicy};
use k8s_openapi::api::core::v1::LocalObjectReference;
use kube::{CustomResource, KubeSchema};
pub use listener::{Listener, ListenerType, ParentRef, TrafficPolicy};
pub use operation::{Operation, OperationKind, Step};
pub use operations::{Day, DisruptionBudget, OnNodeLost, Restart, Rollout, Unavoidable, Window};
pub use pool::{AntiAffinity, DnsPolicy, PodTemplate, Pool, ProbeTiming, Role, Storage, Volume};
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema, SchemaGenerator};
pub use security::{
    Authentication, AuthenticationType, Authorization, Certificates, ListenerTls, OAuth, SecurityStatus,
};
use serde::{Deserialize, Serialize};
pub use status::{BrokerStatus, ChronikClusterStatus, DiskCopy, LeaseStatus, ListenerStatus, MinimumSize};
pub use tier::{RestoreChoice, Tier, TierIdentity};

use super::{ExtraMetadata, settings};

/// Desired state of the cluster.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "chronik.io",
    version = "v1alpha1",
    kind = "ChronikCluster",
    plural = "chronikclusters",
    shortname = "chk",
    category = "chronik",
    namespaced,
    doc = "A cluster of Chronik brokers.",
    status = "ChronikClusterStatus",
    scale(spec_replicas_path = ".spec.replicas", status_replicas_path = ".status.replicas"),
    derive = "PartialEq",
    derive = "Default",
    validation = Rule::new("self.metadata.name.size() <= 32 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')")
        .message("the cluster name becomes part of DNS names: at most 32 lowercase letters, digits and '-', \
                  starting with a letter"),
    validation = Rule::new(
        "!has(oldSelf.status) || !has(oldSelf.status.clusterId) \
         || self.spec.pools.all(p, \
           oldSelf.spec.pools.all(o, \
             o.name != p.name \
               || ((has(p.storage.storageClassName) ? p.storage.storageClassName : '') \
                   == (has(o.storage.storageClassName) ? o.storage.storageClassName : '') \
                 && (!has(p.storage.walVolume) || !has(o.storage.walVolume) \
                   || (has(p.storage.walVolume.storageClassName) \
                       ? p.storage.walVolume.storageClassName : '') \
                     == (has(o.storage.walVolume.storageClassName) \
                       ? o.storage.walVolume.storageClassName : '')))))")
        .message("storageClassName cannot change once the cluster has volumes"),
    validation = Rule::new(
        "oldSelf.spec.pools.all(o, \
         self.spec.pools.exists(p, p.name == o.name) \
           || (o.replicas == 0 && has(oldSelf.status) && has(oldSelf.status.activePools) \
             && !(o.name in oldSelf.status.activePools)))")
        .message("a pool cannot be renamed or removed while it has brokers: set its replicas to 0, \
                  and wait until it has left status.activePools"),
    validation = pool::no_shrinking("storage", "size"),
    validation = pool::no_shrinking("storage.walVolume", "walSize"),
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.ready"}"#,
    printcolumn = r#"{"name":"WAL","type":"string","jsonPath":".status.walEngine"}"#,
    printcolumn = r#"{"name":"Operation","type":"string","jsonPath":".status.operation.type"}"#,
    printcolumn = r#"{"name":"Broker","type":"integer","jsonPath":".status.operation.brokerId"}"#,
    printcolumn = r#"{"name":"Status","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].reason"}"#,
    printcolumn = r#"{"name":"Bootstrap","type":"string","jsonPath":".status.listeners[0].bootstrap","priority":1}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#,
    printcolumn = r#"{"name":"Waiting For","type":"string","jsonPath":".status.operation.blockedBy[0]"}"#
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(
    "!has(self.defaultWalProfile) || self.defaultWalProfile in ['low', 'medium', 'high', 'ultra'] \
     || (has(self.walProfiles) && self.defaultWalProfile in self.walProfiles)")
    .message("defaultWalProfile must be low, medium, high, ultra or one of walProfiles"))]
#[x_kube(validation = Rule::new(
    "!(has(self.authorization) \
       || self.listeners.exists(l, dyn(l).?tls.orValue(false) != false || has(l.authentication))) \
     || self.listeners.all(l, !(l.name in ['peer', 'operator']) && !(l.port in [9645, 9646]))")
    .message("the listener names peer and operator and the ports 9645 and 9646 are reserved in a secured cluster"))]
#[x_kube(validation = Rule::new(
    "!has(self.ipFamilies) || self.ipFamilies.size() < 2 \
     || (has(self.ipFamilyPolicy) && self.ipFamilyPolicy != 'SingleStack')")
    .message("two ipFamilies need the ipFamilyPolicy PreferDualStack or RequireDualStack"))]
#[x_kube(validation = Rule::new("!has(self.replicas) || self.pools.size() == 1")
    .message("this cluster has several pools: set replicas of one of them, or use `kubectl chronik scale --pool`"))]
#[x_kube(validation = Rule::new("!has(self.replicas) || oldSelf.hasValue()").optional_old_self(true)
    .message("set replicas in a pool: spec.replicas is only for `kubectl scale`"))]
#[x_kube(validation = Rule::new(settings::lacks(&settings::DERIVED)).field_path(".config")
    .message("a setting that the operator derives from other fields (ids, listeners, directories, \
              WAL engine and profiles, admin server) cannot be set in config"))]
#[x_kube(validation = Rule::new(format!(
    "({}) && (!has(dyn(self).config) || dyn(self).config[?'authorizer.class.name'].orValue('') == '')",
    settings::lacks(&["chronik.peer.tls"]))).field_path(".config")
    .message("authorizer.class.name and chronik.peer.tls cannot be set in config: use authorization, and tls of a listener"))]
#[x_kube(validation = Rule::new("!(has(self.restoreFrom) || has(self.restoreChoice)) || has(self.tier)")
    .message("a restore needs tier, with the store of the old cluster"))]
#[x_kube(validation = Rule::new(
    "has(self.restoreFrom) || (has(self.restoreChoice) ? self.restoreChoice == 'Newest' : !has(self.restoreAt))")
    .message("restoreAt needs restoreFrom or restoreChoice: Newest, and restoreChoice: Exact needs restoreFrom"))]
#[x_kube(validation = Rule::new(settings::lacks(&["chronik.balance"])).field_path(".config")
    .message("chronik.balance cannot be set in config: use balance"))]
pub struct ChronikClusterSpec {
    /// Broker image. Default: the operator's default broker image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    pub image: Option<String>,
    /// Image pull policy of the broker containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_pull_policy: Option<PullPolicy>,
    /// Image pull secrets, in the namespace of the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub image_pull_secrets: Vec<LocalObjectReference>,
    /// Groups of brokers with the same configuration.
    #[schemars(length(min = 1, max = 8))]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    #[x_kube(validation = Rule::new(
        "['broker', 'controller'].all(r, self.exists(p, p.replicas > 0 && (!has(p.roles) || r in p.roles)))")
        .message("a cluster needs at least one replica with the role broker, and one with the role controller"))]
    #[x_kube(validation = Rule::new(
        "self.all(p, \
         self.all(q, \
           p.name == q.name || q.firstBrokerId < p.firstBrokerId \
             || (q.firstBrokerId > p.firstBrokerId && q.firstBrokerId >= p.firstBrokerId + p.replicas)))")
        .message("the broker ids of two pools overlap: give each pool a firstBrokerId with room to grow, such as 0, 100, 200"))]
    pub pools: Vec<Pool>,
    /// Written by `kubectl scale`. The operator moves the number into the only pool, and removes this field. Manifests set
    /// `replicas` of the pool instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub replicas: Option<i32>,
    /// The node label whose value is a broker's rack. Default: `topology.kubernetes.io/zone`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 317))]
    pub rack_label: Option<String>,
    /// Log level of the brokers, optionally followed by those of modules: `warn,chronik_broker::net=debug`. Default: `info`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 1024),
        regex(pattern = "^(?i)(off|error|warn|info|debug)(,[a-z0-9_:]+=(off|error|warn|info|debug))*$")
    )]
    pub log_level: Option<String>,
    /// Annotations of the brokers' ServiceAccount. A change restarts the brokers, since workload identities reach only new pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub service_account_annotations: BTreeMap<String, String>,
    /// Labels and annotations of all Secrets that the operator creates for the cluster.
    #[serde(default, skip_serializing_if = "ExtraMetadata::is_empty")]
    pub secret_metadata: ExtraMetadata,
    /// How the write-ahead log (WAL) is written to disk.
    #[serde(default)]
    pub io: Io,
    /// WAL profiles by name: new ones, or changes to the built-in `low`, `medium`, `high` and `ultra`. Applied without
    /// a restart.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    #[x_kube(validation = Rule::new("self.all(name, name.size() <= 64 && name.matches('^[A-Za-z0-9_-]+$'))")
        .message("the name of a WAL profile must have 1 to 64 letters, digits, '-' or '_'"))]
    pub wal_profiles: BTreeMap<String, WalProfile>,
    /// WAL profile of topics that do not set one. Applied without a restart. Default: `high`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub default_wal_profile: Option<String>,
    /// Balancing of disks and traffic: the setting `chronik.balance`. Advise: the brokers propose moves, which
    /// `kubectl chronik rebalance` shows. Auto: they also start them. Applied without a restart. Default: Advise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balance: Option<Balance>,
    /// Keeps the cluster's feature level, so that the brokers can go back to the previous release. Default: the level rises a day
    /// after all brokers were upgraded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hold_feature_level: bool,
    /// Listeners for Kafka clients. At least one must be of type `internal`.
    #[serde(default = "Listener::defaults")]
    #[schemars(length(min = 1, max = 8))]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    #[x_kube(validation = Rule::new("self.exists(l, l.type == 'internal')")
        .message("at least one listener must be of type internal: the operator uses it"))]
    #[x_kube(validation = Rule::new("self.all(l, self.exists_one(m, m.port == l.port))")
        .message("two listeners share a port"))]
    pub listeners: Vec<Listener>,
    /// The `ipFamilyPolicy` of all Services. With a dual-stack policy, the brokers also listen on IPv6. Default: `SingleStack`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip_family_policy: Option<IpFamilyPolicy>,
    /// The `ipFamilies` of all Services. Brokers advertise addresses of the first one, which Kubernetes does not change on an
    /// existing Service. Default: Kubernetes' own first family.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 2), extend("x-kubernetes-list-type" = "set"))]
    pub ip_families: Vec<IpFamily>,
    /// Enables authorization. Default: all clients may do everything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorization: Option<Authorization>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates: Option<Certificates>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tier: Option<Tier>,
    /// The id of a cluster in the tier to restore from: its topics, records, users and offsets. It has an effect only on a
    /// new cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), regex(pattern = "^[-A-Za-z0-9_.]+$"))]
    pub restore_from: Option<String>,
    /// Restores the newest backup at or before this time, such as `2026-11-23T15:04:05Z`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub restore_at: Option<String>,
    /// Needed if a ChronikCluster of this name was already restored from `restoreFrom`: `Newest` restores the latest of
    /// those restored clusters, `Exact` the cluster with exactly that id. Without `restoreFrom`, `Newest` restores the
    /// newest backup of a ChronikCluster with this namespace and name, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_choice: Option<RestoreChoice>,
    /// Broker settings, Kafka's and Chronik's own: strings, numbers, booleans or lists. Live settings are applied without a
    /// restart, all others restart the brokers.
    #[serde(default, deserialize_with = "settings::read", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "settings::Schema", extend("maxProperties" = 128))]
    pub config: BTreeMap<String, String>,
    /// How brokers are restarted.
    #[serde(default)]
    pub rollout: Rollout,
    #[serde(default)]
    pub on_node_lost: OnNodeLost,
    #[serde(default)]
    pub disruption_budget: DisruptionBudget,
    /// Pause reconciliation: the operator only maintains the status, addresses, certificates and the disruption budget.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Request to restart brokers. A new `requestedAt` is a new request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<Restart>,
    /// What happens to the PersistentVolumeClaims when this object is deleted.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
    /// Network access to the brokers. Only effective if the network plugin enforces NetworkPolicies.
    #[serde(default)]
    pub network_policy: NetworkPolicySpec,
}

impl ChronikClusterSpec {
    /// Whether the spec enables any encryption, authentication or authorization.
    pub fn is_secured(&self) -> bool {
        self.authorization.is_some() || !self.listeners.iter().all(Listener::is_plaintext)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PullPolicy {
    Always,
    IfNotPresent,
    Never,
}

impl PullPolicy {
    pub fn name(self) -> &'static str {
        match self {
            PullPolicy::Always => "Always",
            PullPolicy::IfNotPresent => "IfNotPresent",
            PullPolicy::Never => "Never",
        }
    }
}

// Not `Off`, which YAML reads as a boolean.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Balance {
    Disabled,
    Advise,
    Auto,
}

/// How the write-ahead log is written to disk.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Io {
    /// Use of io_uring. Auto: if the kernel and the container allow it. Required: the broker does not start without it.
    /// Disabled: never.
    #[serde(default)]
    pub engine: Engine,
    /// Seccomp profile of the broker pods. The default profile of newer container runtimes blocks io_uring.
    #[serde(default)]
    pub seccomp_profile: Seccomp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Engine {
    #[default]
    Auto,
    Required,
    Disabled,
}

/// A seccomp profile that the `restricted` pod security standard allows.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("(self.type == 'Localhost') == has(self.localhostProfile)")
    .message("localhostProfile must be set for type Localhost, and only for it"))]
pub struct Seccomp {
    #[serde(default, rename = "type")]
    pub kind: SeccompType,
    /// Path of the profile in the kubelet's seccomp directory on every node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub localhost_profile: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SeccompType {
    #[default]
    RuntimeDefault,
    Localhost,
}

/// A WAL profile. Unset fields have the values of `high` or, for a built-in profile, its own defaults.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WalProfile {
    /// When waiting records are written: see docs/operate/profiles.md.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<Policy>,
    /// Maximum time in microseconds that a record waits for others to be written with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 10_000_000))]
    pub max_delay_us: Option<i64>,
    /// Maximum number of records that are written and flushed together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 10_000_000))]
    pub max_group_records: Option<i64>,
    /// Maximum number of bytes that are written and flushed together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 4096, max = 1_073_741_824))]
    pub max_group_bytes: Option<i64>,
    /// Maximum number of waiting records. Producers are throttled when it is reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub max_queue_records: Option<i64>,
    /// Maximum number of waiting bytes. Producers are throttled when it is reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 4096, max = 17_179_869_184_i64))]
    pub max_queue_bytes: Option<i64>,
    /// What an acknowledgement waits for. `durable`: the flush, with `acks=all` of all in-sync replicas. `quorum`: with `acks=all`,
    /// the flush of a majority. `replicated`: with `acks=all`, until all in-sync replicas have the record in memory; if they crash
    /// together, it can be lost. `buffered`: with `acks=1` and without idempotence, nothing; a crash can lose the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack: Option<Ack>,
    /// The share of a disk at its limit that each topic with this profile gets, relative to the other busy topics. By default
    /// 40 for `low`, 20 for `medium`, 5 for `ultra`, and otherwise 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub weight: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    Pipelined,
    Adaptive,
    AdaptiveThresholds,
    Hybrid,
    Fixed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Ack {
    Durable,
    Buffered,
    Quorum,
    Replicated,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    /// The PersistentVolumeClaims are kept. A new cluster with the same name reuses them.
    #[default]
    Retain,
    /// The PersistentVolumeClaims are deleted.
    Delete,
}

/// Network access to the broker pods.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPolicySpec {
    /// Create a NetworkPolicy that opens the Kafka listeners to their `networkPolicyPeers`, the port between brokers to the
    /// cluster's pods, and the admin port and the ports of sidecars to the operator and to `metricsFrom`.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// Labels of the namespaces whose pods may reach the admin port to read metrics. Default: all namespaces.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 16))]
    pub metrics_from: BTreeMap<String, String>,
}

fn yes() -> bool {
    true
}

impl Default for NetworkPolicySpec {
    fn default() -> Self {
        NetworkPolicySpec { enabled: true, metrics_from: BTreeMap::new() }
    }
}

/// The schema of one of Kubernetes' own types. With their descriptions, the definition would be too large for `kubectl apply`.
fn without_descriptions<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = T::json_schema(generator);
    RecursiveTransform(|part: &mut Schema| _ = part.remove("description")).transform(&mut schema);
    schema
}
