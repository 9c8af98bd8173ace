//! Balancing: every broker measures its load when the active controller asks, and that one plans moves, and may start them.
//!
//! Reports travel apart from the heartbeats, and plans are made on a thread that may block, so neither delays a heartbeat.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod controller;
mod copies;
mod meter;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_base_threads::BoxFuture;
use chronik_cluster_monitoring::metrics::BalanceMetrics;
use chronik_cluster_peer::message::balance::{BalanceRequest, BalanceResponse};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_controller::{ControllerError, balance_interval_ms};
use chronik_logic_data::balance::{FileSystem, LoadReport};
use chronik_logic_data::metadata::MetadataImage;
use chronik_node_config::Config;
use chronik_store_disk::capacity::{Capacity, file_system_id};
use chronik_store_disk::handle::Logs;
use copies::{Copies, CopyWatch};
use kafka_protocol::error::ResponseError;
use meter::{Meter, Sample, Traffic};
use tokio::sync::Mutex;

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
    meters: Arc<Mutex<(Meter, CopyWatch)>>,
    controller: controller::State,
}

/// This broker's replicas at one moment.
#[derive(Default)]
struct Replicas {
    samples: Vec<Sample>,
    copies: Copies,
    segment_bytes: u64,
    lacks_store: bool,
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
            meters: Arc::default(),
            controller: controller::State::default(),
        })
    }

    /// Asks the active controller, which may be this broker.
    ///
    /// # Errors
    /// If no active controller answers in time.
    pub async fn ask(self: &Arc<Self>, request: BalanceRequest) -> Result<BalanceResponse, ControllerError> {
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
                BalanceRequest::Plan { includes_manual, throttle } => {
                    self.plan(includes_manual, throttle).await.map(BalanceResponse::Plan)
                }
                BalanceRequest::Shortage(id) => self.shortage(id).await.map(BalanceResponse::Shortage),
            }
        })
    }

    async fn measure(self: Arc<Self>) -> Result<LoadReport, ControllerError> {
        let mut meters = self.meters.clone().lock_owned().await;
        // A partition's segments are locked while they are written.
        let measuring = tokio::task::spawn_blocking(move || {
            let (meter, copy_watch) = &mut *meters;
            let image = self.metadata.image();
            let Replicas { samples, copies, segment_bytes, lacks_store } = self.replicas(&image);
            let capacity = Capacity::known(&self.data_dir)
                .map(|disk| disk.free_bytes.saturating_add(segment_bytes).saturating_sub(self.reserve_bytes));

            let interval_ms = balance_interval_ms(&image);
            let now_ms = steady_ms();
            LoadReport {
                file_system: file_system_id(&self.data_dir).map(|id| FileSystem { id, segment_bytes }),
                lacks_store,
                fenced_partitions: self.logs.partitions_fenced(),
                has_idle_copies: copy_watch.are_idle(copies, interval_ms, now_ms),
                ..meter.report(samples, capacity, interval_ms, now_ms)
            }
        });
        measuring.await.map_err(unavailable)
    }

    fn replicas(&self, image: &MetadataImage) -> Replicas {
        let mut replicas = Replicas::default();
        let me = self.broker_id;
        for topic in image.topics() {
            for (partition, p) in (0..).zip(&topic.partitions).filter(|(_, p)| p.replicas.contains(&me)) {
                let id = TopicIdPartition { topic_id: topic.id, partition };
                let log = self.logs.partition(id);
                if p.copying().any(|copying| copying == me) {
                    replicas.copies.push((id, log.as_ref().map(|log| log.offsets().log_end)));
                } else if p.adding().any(|adding| adding == me) && p.copying().next().is_none() {
                    replicas.copies.push((id, None));
                }

                let Some(log) = log else { continue };
                let footprint = log.footprint();
                replicas.segment_bytes += footprint.segment_bytes;
                replicas.lacks_store |= footprint.lacks_store;
                let counters = log.traffic().map_or_else(Traffic::default, |traffic| Traffic {
                    written: traffic.produced_bytes(),
                    read: traffic.fetched_bytes(),
                });
                replicas.samples.push(Sample {
                    id,
                    is_led: p.leader == me,
                    bytes: footprint.needed_bytes,
                    counters,
                });
            }
        }
        replicas
    }
}
