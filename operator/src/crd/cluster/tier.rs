//! The object store of a cluster.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An object store for older records, and for backups.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.secretName) != has(self.identity)").message("set either secretName or identity"))]
#[x_kube(validation = Rule::new("self.url.startsWith('az://') == has(self.azureAccount)")
    .message("azureAccount must be set for az://, and only for it"))]
#[x_kube(validation = Rule::new("self.url.startsWith('s3://') || !(has(self.region) || has(self.pathStyle))")
    .message("region and pathStyle can only be set for s3://"))]
pub struct Tier {
    /// `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`. Several clusters may use the same URL. While the
    /// store has records, the operator does not apply another `url`, `endpoint` or `azureAccount`, or the removal of the tier.
    #[schemars(length(max = 1024), regex(pattern = "^(s3|gs|az)://[-A-Za-z0-9._]+(/[^?#]*)?$"))]
    pub url: String,
    /// A Secret with the access keys, such as `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. New keys need no restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][-a-z0-9.]*$"))]
    pub secret_name: Option<String>,
    /// Instead of keys: the workload identity of the brokers' ServiceAccount (see `serviceAccountAnnotations`), or the role of the Node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<TierIdentity>,
    /// The address of the store, if it is not the cloud's usual one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024), regex(pattern = "^https?://[^@?]+$"))]
    pub endpoint: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub region: Option<String>,
    /// Whether requests have the bucket in their path instead of their host name. Default: true if `endpoint` is set or the
    /// bucket's name has dots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path_style: Option<bool>,
    /// The storage account of an Azure container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub azure_account: Option<String>,
    /// A Secret whose `ca.crt` signs the store's certificate. Default: the public certificate authorities in the broker's image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][-a-z0-9.]*$"))]
    pub ca_secret_name: Option<String>,
    /// Whether all topics use the tier, so that it is a backup of the cluster. Applied without a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_topics: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TierIdentity {
    ServiceAccount,
    Node,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RestoreChoice {
    Newest,
    Exact,
}

impl RestoreChoice {
    /// The value of `chronik.restore.choice`.
    pub fn setting(self) -> &'static str {
        match self {
            RestoreChoice::Newest => "newest",
            RestoreChoice::Exact => "exact",
        }
    }
}
