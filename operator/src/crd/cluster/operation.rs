//! The operation in progress, in the status of a cluster.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Operation {
    /// Roll (apply a new image, configuration or pod template), Restart (on request), Recreate (replace a failing pod),
    /// ScaleUp, ScaleDown, ReplaceDisk or ChangeVoters.
    #[serde(rename = "type")]
    #[schemars(with = "String")]
    pub kind: OperationKind,
    /// The broker that the operation is working on.
    pub broker_id: i32,
    /// The current step. Before the operation has begun: Scheduled (for a maintenance window), Blocked (a person has to
    /// act), PreRestart, Pending or Lease. Then Draining, Decommissioning, Stopping, Removing, Starting, CatchingUp,
    /// Rebalancing or Voting.
    #[schemars(with = "String")]
    pub step: Step,
    /// When the operation was first observed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// What the operation is waiting for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked_by: Vec<String>,
}

impl Operation {
    pub fn has_begun(&self) -> bool {
        !matches!(self.step, Step::Scheduled | Step::Blocked | Step::PreRestart | Step::Pending | Step::Lease)
    }

    pub fn is_scheduled(&self) -> bool {
        self.step == Step::Scheduled
    }

    pub fn is_blocked(&self) -> bool {
        self.step == Step::Blocked
    }

    /// Whether the operation changes the members of the cluster. All other operations give a broker a new pod.
    pub fn is_scaling(&self) -> bool {
        matches!(self.kind, OperationKind::ScaleUp | OperationKind::ScaleDown | OperationKind::ChangeVoters)
    }
}

/// See [`Operation::kind`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationKind {
    Roll,
    Restart,
    Recreate,
    ScaleUp,
    ScaleDown,
    ReplaceDisk,
    ChangeVoters,
    /// From a newer operator.
    #[default]
    #[serde(other)]
    Unknown,
}

impl fmt::Display for OperationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// See [`Operation::step`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    Scheduled,
    Blocked,
    PreRestart,
    Pending,
    Lease,
    Draining,
    Decommissioning,
    Stopping,
    Removing,
    Starting,
    CatchingUp,
    Rebalancing,
    Voting,
    /// From a newer operator.
    #[default]
    #[serde(other)]
    Unknown,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_a_newer_operator_can_be_read() {
        let operation: Operation =
            serde_json::from_str(r#"{"type": "New", "brokerId": 1, "step": "New"}"#).unwrap();
        assert_eq!((operation.kind, operation.step), (OperationKind::Unknown, Step::Unknown));
    }
}
