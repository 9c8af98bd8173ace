//! `ChronikUser`: credentials, access rules and quotas of one user of a cluster.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ExtraMetadata;
use super::topic::ClusterRef;

/// Desired state of the user.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "chronik.io",
    version = "v1alpha1",
    kind = "ChronikUser",
    plural = "chronikusers",
    shortname = "chku",
    category = "chronik",
    namespaced,
    doc = "A user of a ChronikCluster.",
    status = "ChronikUserStatus",
    derive = "PartialEq",
    validation = Rule::new(
        "!has(self.spec.authentication) || self.spec.authentication.type != 'tls' \
         || (has(self.spec.userName) ? self.spec.userName.size() : self.metadata.name.size()) <= 64")
        .message("the name in a certificate must have at most 64 characters: set a shorter userName"),
    validation = Rule::new(
        "!has(self.spec.authentication) || !has(self.spec.authentication.passwordFrom) \
         || self.spec.authentication.passwordFrom.name != self.metadata.name")
        .message("passwordFrom must name another Secret than the one that the operator writes, \
                  which has the name of this object"),
    validation = Rule::new(
        "!has(self.spec.authentication) || !self.metadata.name.startsWith(self.spec.clusterRef.name + '-') \
         || !self.metadata.name.matches('-(trust|certificates|cluster-ca|clients-ca|admin-token)$')")
        .message("such names are reserved for the Secrets of clusters: choose another one, and set userName"),
    printcolumn = r#"{"name":"Cluster","type":"string","jsonPath":".spec.clusterRef.name"}"#,
    printcolumn = r#"{"name":"Principal","type":"string","jsonPath":".status.principal"}"#,
    printcolumn = r#"{"name":"Authentication","type":"string","jsonPath":".spec.authentication.type"}"#,
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].status"}"#,
    printcolumn = r#"{"name":"Status","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].reason"}"#,
    printcolumn = r#"{"name":"Expires","type":"string","priority":1,"jsonPath":".status.certificateExpiresAt"}"#,
    printcolumn = r#"{"name":"Message","type":"string","priority":1,
                      "jsonPath":".status.conditions[?(@.type==\"Ready\")].message"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.clusterRef.name == oldSelf.clusterRef.name").message("clusterRef cannot change"))]
#[x_kube(validation = Rule::new(
    "has(self.userName) == has(oldSelf.userName) && (!has(self.userName) || self.userName == oldSelf.userName)")
    .message("userName cannot change"))]
#[x_kube(validation = Rule::new(
    "has(self.authentication) == has(oldSelf.authentication) \
     && (!has(self.authentication) || (self.authentication.type == 'tls') == (oldSelf.authentication.type == 'tls'))")
    .message("authentication cannot change between a password, a certificate and none: create another ChronikUser"))]
#[x_kube(validation = Rule::new(
    "!has(self.authentication) || !has(self.userName) \
     || (self.userName.matches('^[-A-Za-z0-9._@]+$') && self.userName != 'ANONYMOUS')")
    .message("with authentication, userName must consist of letters, digits and - . _ @, and cannot be ANONYMOUS"))]
#[x_kube(validation = Rule::new("has(self.authentication) || !has(self.secretMetadata)")
    .message("secretMetadata needs authentication: without it, the user has no Secret"))]
pub struct ChronikUserSpec {
    /// The ChronikCluster, in the same namespace. Immutable.
    pub cluster_ref: ClusterRef,
    /// Name of the user. With a certificate of the operator, the brokers know it as `CN=NAME`. Default: the name of this object.
    /// Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = Rule::new("self != '*' && !self.startsWith('User:')")
        .message("userName must be the name of one user, without User:"))]
    pub user_name: Option<String>,
    /// The credentials that the operator puts into a Secret with the name of this object. Leave it out for a user with a
    /// token, or with a certificate from another certificate authority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authentication: Option<UserAuthentication>,
    /// Labels and annotations of the Secret with the credentials.
    #[serde(default, skip_serializing_if = "ExtraMetadata::is_empty")]
    pub secret_metadata: ExtraMetadata,
    /// What the user may do. The list is complete: other rules for this user are removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    pub acls: Vec<AccessRule>,
    /// Quotas for all clients of the user together. Quotas that are not set here are removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quotas: Option<Quotas>,
}

#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.type != 'tls' || !has(self.passwordFrom)")
    .message("passwordFrom cannot be set for type tls"))]
pub struct UserAuthentication {
    /// A password (`scram-sha-512`, `scram-sha-256`) or a certificate (`tls`).
    #[serde(rename = "type")]
    pub kind: CredentialType,
    /// A Secret in the same namespace with the password. Default: the operator generates one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_from: Option<SecretKeyRef>,
    /// The listener that `client.properties` is for. Default: the first with this type of authentication, preferably with TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 15))]
    pub listener: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CredentialType {
    #[serde(rename = "scram-sha-512")]
    ScramSha512,
    #[serde(rename = "scram-sha-256")]
    ScramSha256,
    #[serde(rename = "tls")]
    Tls,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretKeyRef {
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][-a-z0-9.]*$"))]
    pub name: String,
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

/// Allows or denies operations on a resource.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[x_kube(validation = Rule::new(
    "self.resource.type != 'topic' || self.operations.all(o, !(o in ['ClusterAction', 'IdempotentWrite']))")
    .message("ClusterAction and IdempotentWrite are operations of the cluster, not of a topic"))]
#[x_kube(validation = Rule::new(
    "self.resource.type != 'group' \
     || self.operations.all(o, o in ['All', 'Read', 'Delete', 'Describe', 'DescribeConfigs', 'AlterConfigs'])")
    .message("a group has only the operations Read, Delete, Describe, DescribeConfigs, AlterConfigs and All"))]
#[x_kube(validation = Rule::new(
    "self.resource.type != 'transactionalId' || self.operations.all(o, o in ['All', 'Write', 'Describe'])")
    .message("a transactionalId has only the operations Write, Describe and All"))]
#[x_kube(validation = Rule::new("self.resource.type != 'cluster' || self.operations.all(o, !(o in ['Read', 'Write']))")
    .message("the cluster has no operations Read and Write: for all topics, use a topic with the name *"))]
pub struct AccessRule {
    /// A rule that denies wins over all that allow.
    #[serde(default, rename = "type")]
    pub kind: RuleType,
    pub resource: RuleResource,
    #[schemars(length(min = 1, max = 11))]
    pub operations: Vec<RuleOperation>,
    /// The client's IP address, or a network such as `10.0.0.0/8`. Default: `*`, which is any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 49))]
    #[x_kube(validation = Rule::new("self.matches('^([*]|[0-9A-Fa-f.:/]+)$')")
        .message("host must be *, an IP address or a network: host names never match"))]
    pub host: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum RuleType {
    #[default]
    Allow,
    Deny,
}

#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.type == 'cluster' ? !has(self.name) && self.patternType == 'literal' : has(self.name)")
    .message("the cluster has neither name nor prefix, and all other resources need a name"))]
#[x_kube(validation = Rule::new(
    "!has(self.name) || !self.name.endsWith('*') || (self.name == '*' && self.patternType == 'literal')")
    .message("a name is not a pattern: use patternType prefix without *, or only * for all"))]
pub struct RuleResource {
    #[serde(rename = "type")]
    pub kind: RuleResourceType,
    /// `*` for all of the type. Not set for the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255))]
    pub name: Option<String>,
    /// Whether `name` is the whole name, or its beginning.
    #[serde(default)]
    pub pattern_type: RulePattern,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum RuleResourceType {
    Topic,
    Group,
    TransactionalId,
    Cluster,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum RulePattern {
    #[default]
    Literal,
    Prefix,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RuleOperation {
    All,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Quotas {
    /// Bytes per second that the user may write to each broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub producer_byte_rate: Option<i64>,
    /// Bytes per second that the user may read from each broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub consumer_byte_rate: Option<i64>,
    /// Percent of the time of one thread that the user's requests may take on each broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0.001))]
    pub request_percentage: Option<f64>,
    /// Partitions per second that the user may create or delete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0.001))]
    pub controller_mutation_rate: Option<f64>,
}

/// Observed state, as of the last reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("default" = crate::crd::unobserved()))]
pub struct ChronikUserStatus {
    /// The `metadata.generation` that this status refers to; -1 until an operator has seen the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The user's principal, as it appears in ACLs and in `superUsers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// The Secret with the user's credentials, once it exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,
    /// UID and `resourceVersion` of the user's Secret when the brokers were given its password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_revision: Option<String>,
    /// When the certificate in the user's Secret expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expires_at: Option<Time>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}
