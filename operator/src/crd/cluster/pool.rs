//! Pools of brokers: their pods and volumes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    self as core, Affinity, Container, EnvVar, PodDNSConfig, PodSecurityContext, ResourceRequirements,
    SecurityContext, Toleration, TopologySpreadConstraint, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::KubeSchema;
use kube::core::Rule;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{resources, without_descriptions};
use crate::crd::ExtraMetadata;

/// A group of brokers with the same configuration: one StatefulSet.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.firstBrokerId == oldSelf.firstBrokerId").message("firstBrokerId cannot change"))]
#[x_kube(validation = Rule::new("has(self.storage.walVolume) == has(oldSelf.storage.walVolume)")
    .message("walVolume cannot be added or removed"))]
#[x_kube(validation = Rule::new("!has(self.resources) || !has(self.resources.claims)")
    .message("resources.claims is not supported"))]
#[x_kube(validation = Rule::new(
    "['broker', 'controller'].all(r, \
     (!has(self.roles) || r in self.roles) == (!has(oldSelf.roles) || r in oldSelf.roles))")
    .message("the roles of a pool cannot change: add another pool, and scale this one to 0"))]
#[x_kube(validation = Rule::new("!has(self.brokersPerNode) || !has(self.antiAffinity) || self.antiAffinity == 'Preferred'")
    .message("brokersPerNode lets brokers share nodes: remove antiAffinity"))]
pub struct Pool {
    /// Name of the pool. Immutable.
    #[schemars(length(min = 1, max = 16), regex(pattern = "^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,
    /// Broker id of the first broker; the others are numbered consecutively. Immutable.
    #[serde(default)]
    #[schemars(range(min = 0, max = 1_000_000))]
    pub first_broker_id: i32,
    /// Number of brokers. New brokers get their share of the partitions. If the number is lowered, the brokers with the
    /// highest ids are decommissioned, and their volumes are deleted.
    #[serde(default = "one")]
    #[schemars(range(min = 0, max = 1000))]
    pub replicas: i32,
    /// The roles of the pool's brokers. `broker`: they hold partitions. `controller`: they may vote in the metadata quorum.
    /// Default: both. Immutable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 2), extend("x-kubernetes-list-type" = "set"))]
    pub roles: Vec<Role>,
    /// Resource requests and limits of each broker container; `{}` for none. Default: `status.defaultResources`.
    #[serde(default, deserialize_with = "resources::read", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "resources::schema")]
    pub resources: Option<ResourceRequirements>,
    pub storage: Storage,
    /// Node selector of the broker pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations of the broker pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub tolerations: Vec<Toleration>,
    /// Whether brokers of the cluster must run on different nodes, or only should. Default: Required, unless
    /// `brokersPerNode` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anti_affinity: Option<AntiAffinity>,
    /// For nodes with several disks: the most brokers of this pool on one node. They are spread evenly over the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub brokers_per_node: Option<i32>,
    /// Affinity of the broker pods, in addition to `antiAffinity`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "without_descriptions::<Affinity>")]
    pub affinity: Option<Affinity>,
    /// How the broker pods are spread, for example over zones. Without a `labelSelector`, the pods of this pool count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "without_descriptions::<Vec<TopologySpreadConstraint>>")]
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
    /// Additions to the broker pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
    /// PriorityClass of the broker pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,
    /// Extra labels for the broker pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub pod_labels: BTreeMap<String, String>,
    /// Annotations for the broker pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub pod_annotations: BTreeMap<String, String>,
    /// Seconds that a broker has to shut down before it is killed. It uses at most half of that to write the records in its
    /// write-ahead log to segments.
    #[serde(default = "Pool::default_grace")]
    #[schemars(range(min = 10, max = 3600))]
    pub termination_grace_period_seconds: i64,
}

fn one() -> i32 {
    1
}

impl Pool {
    pub fn has_role(&self, role: Role) -> bool {
        self.roles.is_empty() || self.roles.contains(&role)
    }

    /// Whether its brokers may run on a node that has other brokers of the cluster.
    pub fn shares_nodes(&self) -> bool {
        self.brokers_per_node.is_some() || self.anti_affinity == Some(AntiAffinity::Preferred)
    }

    fn default_grace() -> i64 {
        120
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Broker,
    Controller,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AntiAffinity {
    Required,
    Preferred,
}

/// Additions to the broker pods.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodTemplate {
    /// Environment variables of the broker container. Names that begin with `CHRONIK_` are reserved: use `config`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "without_descriptions::<Vec<EnvVar>>")]
    pub env: Vec<EnvVar>,
    /// Volumes of the pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "without_descriptions::<Vec<core::Volume>>")]
    pub volumes: Vec<core::Volume>,
    /// Where the broker container mounts these volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "without_descriptions::<Vec<VolumeMount>>")]
    pub volume_mounts: Vec<VolumeMount>,
    /// Containers that start before the broker and stop after it. They may mount `volumes`, and `data` and `wal` read-only.
    /// Their `securityContext` overrides fields of the broker's default one.
    #[serde(default, deserialize_with = "resources::read_containers", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "containers_schema")]
    pub sidecars: Vec<Container>,
    /// Containers that run to completion, one after the other, before the sidecars and the broker start. They may mount `volumes`,
    /// `data` and `wal`. Their `securityContext` overrides fields of the broker's default one.
    #[serde(default, deserialize_with = "resources::read_containers", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "containers_schema")]
    pub init_containers: Vec<Container>,
    /// DNS policy of the pod. Its name servers must resolve the names of Services. Default: ClusterFirst.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_policy: Option<DnsPolicy>,
    /// Name servers, search domains and options, in addition to those of `dnsPolicy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "without_descriptions::<PodDNSConfig>")]
    pub dns_config: Option<PodDNSConfig>,
    /// The scheduler of the pod. Default: that of Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub scheduler_name: Option<String>,
    /// Security context of the pod. It replaces the default user, group and fsGroup 10001; with `{}`, OpenShift assigns them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "without_descriptions::<PodSecurityContext>")]
    pub security_context: Option<PodSecurityContext>,
    /// Fields that override those in the security context of the broker container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "without_descriptions::<SecurityContext>")]
    pub container_security_context: Option<SecurityContext>,
    /// Timing of the liveness probe. Default: every 10 s, a timeout of 5 s, 6 failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub liveness_probe: Option<ProbeTiming>,
    /// Timing of the readiness probe. Default: every second, a timeout of 2 s, 3 failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness_probe: Option<ProbeTiming>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DnsPolicy {
    ClusterFirst,
    ClusterFirstWithHostNet,
    Default,
    None,
}

impl DnsPolicy {
    pub fn name(self) -> &'static str {
        match self {
            DnsPolicy::ClusterFirst => "ClusterFirst",
            DnsPolicy::ClusterFirstWithHostNet => "ClusterFirstWithHostNet",
            DnsPolicy::Default => "Default",
            DnsPolicy::None => "None",
        }
    }
}

fn containers_schema(generator: &mut SchemaGenerator) -> Schema {
    let mut container = without_descriptions::<Container>(generator);
    container.insert("required".to_string(), json!(["image", "name"]));
    // The port of a probe could have more than 32 bits. One object that cannot be read would keep the operator from listing
    // the others.
    let limit_port = |part: &mut Schema| {
        if let Some(Value::Object(port)) = part.pointer_mut("/properties/port") {
            port.extend([("minimum".to_string(), json!(1)), ("maximum".to_string(), json!(65535))]);
        }
    };
    RecursiveTransform(limit_port).transform(&mut container);
    if let Some(amounts) = container.pointer_mut("/properties/resources") {
        *amounts = resources::schema(generator).into();
    }
    json_schema!({
        "type": "array",
        "maxItems": 8,
        "items": container,
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["name"],
    })
}

/// The timing of a probe.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProbeTiming {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub initial_delay_seconds: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub period_seconds: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub timeout_seconds: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub failure_threshold: Option<i32>,
}

/// The volumes of one broker.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Storage {
    /// The data volume.
    #[serde(flatten)]
    pub volume: Volume,
    /// Separate volume for the write-ahead log. Cannot be added or removed later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_volume: Option<Volume>,
    /// The disks end with their nodes, as local NVMe disks do in a cloud. A broker then gets new volumes as soon as its node
    /// is drained or deleted, or returns with an empty disk, if the other brokers have its records. Each drain costs a copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disposable: bool,
}

/// One volume.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    /// The volume's StorageClass. Default: the default StorageClass. Immutable once the cluster has volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
    /// Size of the volume. Can be increased if the StorageClass allows volume expansion. Can be lowered only to
    /// `status.minimumSizes`.
    #[schemars(schema_with = "size_schema")]
    pub size: Quantity,
    /// Labels and annotations of the PersistentVolumeClaims.
    #[serde(default, skip_serializing_if = "ExtraMetadata::is_empty")]
    pub claim_metadata: ExtraMetadata,
}

/// The rule that the volume at this path of a pool gets no smaller than the field `minimum` of `status.minimumSizes`.
/// It reads the status, so it belongs to the whole object.
pub fn no_shrinking(volume: &str, minimum: &str) -> Rule {
    let at_least = |other: String| format!("quantity(p.{volume}.size).compareTo(quantity({other})) >= 0");
    let as_before = at_least(format!("o.{volume}.size"));
    let as_volumes = at_least(format!("m.{minimum}"));
    Rule::new(format!(
        "self.spec.pools.all(p, !has(p.{volume}) || !isQuantity(p.{volume}.size) || \
         oldSelf.spec.pools.all(o, o.name != p.name || !has(o.{volume}) || {as_before}) || \
         (has(oldSelf.status) && has(oldSelf.status.minimumSizes) && \
         oldSelf.status.minimumSizes.exists(m, m.pool == p.name && has(m.{minimum}) && {as_volumes})))"
    ))
    .field_path(".spec.pools")
    .message(&*format!("a volume cannot shrink: {volume}.size can be lowered only to status.minimumSizes"))
}

fn size_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string",
        "maxLength": 32,
        "x-kubernetes-validations": [{
            "rule": "isQuantity(self) && quantity(self).compareTo(quantity('1Gi')) >= 0",
            "message": "must be a size of at least 1Gi, such as 10Gi or 2Ti: the unit has no B"
        }]
    })
}
