//! Balancing: every broker measures its load when the active controller asks, and that one plans moves, and may start them.
//!
//! Reports travel apart from the heartbeats, and plans are made on a thread that may block, so neither delays a heartbeat.

mod controller;
mod meter;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use chronik_controller::{ControllerError, balance_interval_ms, require_level};
use chronik_core::balance::LoadReport;
use chronik_core::feature_level::BALANCE_LEVEL;
use chronik_core::metadata::MetadataImage;
use chronik_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_storage::BoxFuture;
use chronik_storage::capacity::Capacity;
use chronik_storage::clock::steady_ms;
use chronik_storage::handle::Logs;
use kafka_protocol::error::ResponseError;
use meter::{Meter, Sample};
use tokio::sync::Mutex;

use crate::config::Config;
use crate::metrics::BalanceMetrics;
use crate::peer::message::balance::{BalanceRequest, BalanceResponse};
use crate::peer::{PeerRequest, PeerResponse};
use crate::quorum::MetadataStore;

/// How long a broker may take for its report.
const REPORT_LIMIT: Duration = Duration::from_secs(2);
/// How long the active controller may take for a plan.
const PLAN_LIMIT: Duration = Duration::from_secs(9);

/// One broker's part in balancing.
pub struct Balance {
    broker_id: BrokerId,
    data_dir: PathBuf,
    reserve_bytes: u64,
    metadata: Arc<MetadataStore>,
    logs: Arc<dyn Logs>,
    metrics: BalanceMetrics,
    /// Held while the replicas are measured, so that a disk that hangs blocks one thread only.
    meter: Arc<Mutex<Meter>>,
    controller: controller::State,
}

fn unavailable(why: impl ToString) -> ControllerError {
    ControllerError::new(ResponseError::NotController, why.to_string())
}

impl Balance {
    pub fn new(
        config: &Config,
        metadata: Arc<MetadataStore>,
        logs: Arc<dyn Logs>,
        metrics: BalanceMetrics,
    ) -> Arc<Balance> {
        Arc::new(Balance {
            broker_id: config.broker_id,
            data_dir: config.data_dir.clone(),
            reserve_bytes: config.disk_reserve_bytes,
            metadata,
            logs,
            metrics,
            meter: Arc::default(),
            controller: controller::State::default(),
        })
    }

    /// Asks the active controller, which may be this broker.
    ///
    /// # Errors
    /// If the feature level is too low, or no active controller answers in time.
    pub async fn ask(self: &Arc<Self>, request: BalanceRequest) -> Result<BalanceResponse, ControllerError> {
        require_level(&self.metadata.image(), BALANCE_LEVEL, "Balancing by bytes and traffic")?;
        let controller =
            self.metadata.leader().ok_or_else(|| unavailable("There is no active controller"))?;
        self.call(controller, request, PLAN_LIMIT).await
    }

    async fn call(
        self: &Arc<Self>,
        to: BrokerId,
        request: BalanceRequest,
        limit: Duration,
    ) -> Result<BalanceResponse, ControllerError> {
        let Some(peers) = self.metadata.peers().filter(|_| to != self.broker_id) else {
            let late = |_| unavailable(format!("Broker {to} has not answered within {} s", limit.as_secs()));
            return tokio::time::timeout(limit, self.clone().answer(request)).await.map_err(late)?;
        };
        match peers.call_within(limit, to, PeerRequest::Balance(request)).await.map_err(unavailable)? {
            PeerResponse::Balance(response) => response,
            _ => Err(unavailable(format!("Broker {to} has sent an unexpected response"))),
        }
    }

    /// Boxed, because the active controller asks itself for its load.
    pub fn answer(
        self: Arc<Self>,
        request: BalanceRequest,
    ) -> BoxFuture<'static, Result<BalanceResponse, ControllerError>> {
        Box::pin(async move {
            match request {
                BalanceRequest::Load => self.measure().await.map(BalanceResponse::Load),
                BalanceRequest::Advice => self.advice().map(BalanceResponse::Advice),
                BalanceRequest::Plan { includes_manual } => {
                    self.plan(includes_manual).await.map(BalanceResponse::Plan)
                }
                BalanceRequest::Shortage(id) => self.shortage(id).await.map(BalanceResponse::Shortage),
            }
        })
    }

    async fn measure(self: Arc<Self>) -> Result<LoadReport, ControllerError> {
        let mut meter = self.meter.clone().lock_owned().await;
        // A partition's segments are locked while they are written.
        let measuring = tokio::task::spawn_blocking(move || {
            let image = self.metadata.image();
            let (samples, segment_bytes) = self.samples(&image);
            let capacity = Capacity::known(&self.data_dir)
                .map(|disk| disk.free_bytes.saturating_add(segment_bytes).saturating_sub(self.reserve_bytes));
            meter.report(samples, capacity, balance_interval_ms(&image), steady_ms())
        });
        measuring.await.map_err(unavailable)
    }

    /// This broker's replicas, and the size of all their segments.
    fn samples(&self, image: &MetadataImage) -> (Vec<Sample>, u64) {
        let (mut samples, mut segment_bytes) = (Vec::new(), 0);
        for topic in image.topics() {
            let here = (0..).zip(&topic.partitions).filter(|(_, p)| p.replicas.contains(&self.broker_id));
            for (partition, p) in here {
                let id = TopicIdPartition { topic_id: topic.id, partition };
                let Some(log) = self.logs.partition(id) else { continue };
                let (footprint, counters) =
                    (log.footprint(), log.traffic().map_or([0; 2], |traffic| traffic.bytes()));
                segment_bytes += footprint.segment_bytes;
                samples.push(Sample {
                    id,
                    is_led: p.leader == self.broker_id,
                    bytes: footprint.needed_bytes,
                    counters,
                });
            }
        }
        (samples, segment_bytes)
    }
}
