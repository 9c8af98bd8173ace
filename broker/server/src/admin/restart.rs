//! `GET /v1/brokers/{id}/pre-restart`, `/post-restart` and `/disk-loss-safe`. `chronik-controller` decides; this module formats
//! the results as JSON.

use chronik_controller::{
    AffectedList, PostRestart, PreRestart, Quorum, disk_loss, post_restart, pre_restart,
};
use chronik_protocol::ids::BrokerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::broker::Broker;

/// Whether this broker can be stopped now.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PreRestartResponse {
    pub broker_id: i32,
    /// True if neither a partition (`blocking`) nor the broker as a whole (`reasons`) prevents it.
    pub safe: bool,
    /// The first hundred partitions that would become unavailable now, but not if the restart is delayed.
    pub blocking: Vec<AffectedPartition>,
    /// The first hundred partitions that become unavailable whenever the broker is restarted.
    pub unavoidable: Vec<AffectedPartition>,
    pub reasons: Vec<String>,
    pub blocking_count: usize,
    pub unavoidable_count: usize,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct AffectedPartition {
    pub topic: String,
    pub partition: i32,
    pub reason: String,
    /// In a decommission: an estimate of the partition's bytes that still have to be moved.
    #[serde(default, rename = "bytesLeft", skip_serializing_if = "Option::is_none")]
    pub bytes_left: Option<u64>,
}

/// Whether this broker has caught up after a restart.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PostRestartResponse {
    pub broker_id: i32,
    pub caught_up: bool,
    /// The percentage of its replicas that are in sync.
    pub percent: f64,
    pub waiting_for: Vec<String>,
}

/// Whether this broker's disk can be discarded without losing data.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskLossResponse {
    pub broker_id: i32,
    pub safe: bool,
    /// The first hundred partitions that are in sync on no other broker.
    pub blocking: Vec<AffectedPartition>,
    pub blocking_count: usize,
    /// Why the metadata quorum needs this disk.
    pub reasons: Vec<String>,
}

impl DiskLossResponse {
    /// `None` if `id` is not registered.
    pub fn of(broker: &Broker, quorum: &Quorum, id: BrokerId) -> Option<DiskLossResponse> {
        let (blocking, reason) = disk_loss(&broker.metadata.image(), quorum, id)?;
        Some(DiskLossResponse {
            broker_id: id.0,
            safe: blocking.count == 0 && reason.is_none(),
            blocking_count: blocking.count,
            blocking: list(blocking),
            reasons: Vec::from_iter(reason),
        })
    }
}

pub(super) fn list(affected: AffectedList) -> Vec<AffectedPartition> {
    let one = |a: chronik_controller::Affected| AffectedPartition {
        topic: a.topic.to_string(),
        partition: a.partition,
        reason: a.reason,
        bytes_left: None,
    };
    affected.partitions.into_iter().map(one).collect()
}

impl PreRestartResponse {
    /// `unready` are the unmet health conditions of the broker that serves this request; they count if `id` is that broker
    /// itself. `None` if `id` is not registered.
    pub fn of(
        broker: &Broker,
        quorum: &Quorum,
        id: BrokerId,
        unready: Vec<String>,
    ) -> Option<PreRestartResponse> {
        let mut decided = pre_restart(&broker.metadata.image(), quorum, id)?;
        if id == broker.config.broker_id {
            decided.reasons.extend(unready);
        }
        let safe = decided.is_safe();
        let PreRestart { blocking, unavoidable, reasons } = decided;
        Some(PreRestartResponse {
            broker_id: id.0,
            safe,
            blocking_count: blocking.count,
            unavoidable_count: unavoidable.count,
            blocking: list(blocking),
            unavoidable: list(unavoidable),
            reasons,
        })
    }
}

impl PostRestartResponse {
    /// `unready` and `None` as in [`PreRestartResponse::of`].
    pub fn of(broker: &Broker, id: BrokerId, unready: Vec<String>) -> Option<PostRestartResponse> {
        let mut decided = post_restart(&broker.metadata.image(), id)?;
        if id == broker.config.broker_id {
            decided.waiting_for.extend(unready);
        }
        let percent = decided.percent();
        let PostRestart { waiting_for, .. } = decided;
        Some(PostRestartResponse { broker_id: id.0, caught_up: waiting_for.is_empty(), percent, waiting_for })
    }
}
