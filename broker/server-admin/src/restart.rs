//! `GET /v1/brokers/{id}/pre-restart`, `/post-restart` and `/disk-loss-safe`. `chronik-logic-controller` decides; this module formats
//! the results as JSON.

use std::collections::BTreeSet;

use axum::http::{StatusCode, Uri};
use chronik_base_protocol::ids::BrokerId;
use chronik_logic_controller::{
    AffectedList, PostRestart, PreRestart, Quorum, disk_loss, post_restart, pre_restart,
};
use chronik_server_kafka::broker::Broker;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Failure, query};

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
    /// The brokers that were checked together with it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<i32>,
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
            reasons: reason.into_iter().collect(),
        })
    }
}

pub(super) fn list(affected: AffectedList) -> Vec<AffectedPartition> {
    let one = |a: chronik_logic_controller::Affected| AffectedPartition {
        topic: a.topic.to_string(),
        partition: a.partition,
        reason: a.reason,
        bytes_left: None,
    };
    affected.partitions.into_iter().map(one).collect()
}

/// The brokers of `?with=2,3`.
pub(super) fn stopping_with(uri: &Uri) -> Result<BTreeSet<i32>, Failure> {
    #[derive(Deserialize)]
    struct Parameters {
        with: Option<String>,
    }
    let invalid = |why: String| Failure::new(StatusCode::BAD_REQUEST, why);
    let parameters: Parameters = query(uri)?;
    let ids = parameters.with.iter().flat_map(|list| list.split(',')).filter(|id| !id.is_empty());
    ids.map(|id| id.parse::<i32>().map_err(|_| invalid(format!("with={id:?} is not a broker id")))).collect()
}

impl PreRestartResponse {
    /// `unready` are the unmet health conditions of the broker that serves this request; they count if it is one of those that
    /// would stop. Fails if one of those is not registered.
    pub fn of(
        broker: &Broker,
        quorum: &Quorum,
        id: BrokerId,
        with: BTreeSet<i32>,
        unready: Vec<String>,
    ) -> Result<PreRestartResponse, Failure> {
        let ids: Vec<BrokerId> = std::iter::once(id).chain(with.iter().copied().map(BrokerId)).collect();
        let decided = pre_restart(&broker.metadata.image(), quorum, &ids);
        let mut decided = decided.map_err(|unknown| Failure::no_broker(&unknown.to_string()))?;
        if ids.contains(&broker.config.broker_id) {
            decided.reasons.extend(unready);
        }

        let safe = decided.is_safe();
        let PreRestart { blocking, unavoidable, reasons } = decided;
        Ok(PreRestartResponse {
            broker_id: id.0,
            safe,
            blocking_count: blocking.count,
            unavoidable_count: unavoidable.count,
            blocking: list(blocking),
            unavoidable: list(unavoidable),
            reasons,
            with: with.into_iter().collect(),
        })
    }
}

impl PostRestartResponse {
    /// `unready` as in [`PreRestartResponse::of`]. `None` if `id` is not registered.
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
