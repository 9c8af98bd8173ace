//! When and how the operator restarts brokers and replaces lost disks.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How brokers are restarted.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rollout {
    /// What to do if a restart makes partitions unavailable whatever the order of restarts, because they have too few
    /// replicas.
    #[serde(default)]
    pub unavoidable: Unavoidable,
    /// When running brokers may be restarted for a change. Requested restarts and repairs do not wait. Default: at any time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub maintenance_windows: Vec<Window>,
}

/// A recurring maintenance window. Times are in UTC.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// The days on which the window begins. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub days: Vec<Day>,
    /// When the window begins, such as `22:00`.
    #[schemars(regex(pattern = "^([01][0-9]|2[0-3]):[0-5][0-9]$"))]
    pub start: String,
    /// When the window ends. If this is not after `start`, it ends on the next day.
    #[schemars(regex(pattern = "^([01][0-9]|2[0-3]):[0-5][0-9]$"))]
    pub end: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Day {
    Mon,
    Tue,
    Wed,
    Thu,
    Fri,
    Sat,
    Sun,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Unavoidable {
    /// Restart, with an Event that names the partitions.
    #[default]
    Proceed,
    /// Wait until the restart is forced with `restart.force`.
    Wait,
}

/// Kubernetes accepts more date-time formats than RFC 3339 defines. The pattern rejects those that this program cannot
/// parse: with one of them stored, listing the clusters would fail.
fn date_time_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "string",
        "format": "date-time",
        "maxLength": 40,
        "pattern": r"^[12]\d{3}-\d{2}-\d{2}T([01]\d|2[0-3]):[0-5]\d:[0-5]\d(\.\d{1,9})?(Z|[+-]([01]\d|2[0-3]):[0-5]\d)$"
    })
}

/// Request to restart brokers: those whose pod is older than `requestedAt`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restart {
    /// Time of the request. If it is in the future, the restart waits for it.
    #[schemars(schema_with = "date_time_schema")]
    pub requested_at: Time,
    /// Brokers to restart. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub broker_ids: Vec<i32>,
    /// Restart even if the brokers report that this is not safe. Recorded as an Event.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// What happens to a broker whose volumes were on a lost node: one whose Node object is deleted, or that is not ready and has the
/// taint `node.kubernetes.io/out-of-service`.
#[derive(JsonSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OnNodeLost {
    /// Delete its PersistentVolumeClaims, so that it starts on another node and replicates its partitions from the other brokers.
    pub replace: bool,
    /// How long the node must have been lost, such as `90s`, `10m` or `1h30m`. Pools with `storage.disposable` do not wait.
    #[schemars(length(min = 2), regex(pattern = "^([0-9]{1,4}h)?([0-9]{1,4}m)?([0-9]{1,5}s)?$"))]
    pub after: String,
    /// Also replace the disk of a cluster's only broker, and start again if no broker has a disk left. The cluster then has a new
    /// id, and none of its topics and records.
    pub allow_unreplicated_loss: bool,
}

impl Default for OnNodeLost {
    fn default() -> Self {
        OnNodeLost { replace: true, after: "10m".to_string(), allow_unreplicated_loss: false }
    }
}

/// The PodDisruptionBudget of the brokers.
#[derive(JsonSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DisruptionBudget {
    /// Create the PodDisruptionBudget. Without it, node drains evict brokers even if that makes partitions unavailable.
    pub enabled: bool,
}

impl Default for DisruptionBudget {
    fn default() -> Self {
        DisruptionBudget { enabled: true }
    }
}
