//! Notices when a running broker cannot do its work: a write hangs, or its metadata is outdated. It never touches the disk.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use chronik_cluster_monitoring::health::Health;
use chronik_cluster_monitoring::metrics::Metrics;
use chronik_cluster_quorum::DiskWal;
use chronik_cluster_quorum::controller::Controller;
use chronik_logic_controller::DiskDelay;
use chronik_server_kafka::net::listener::Connections;
use chronik_store_disk::logs::LogManager;

use super::disk_probe::DiskProbe;

const INTERVAL: Duration = Duration::from_millis(250);
/// The most that the age of a write may grow in one interval. While the process is paused, its writes only seem to take long.
const STEP_MAX_MS: i64 = 1_000;
/// The broker stops after this many times `chronik.disk.stall.timeout.ms`, if others have taken over.
const STOP_FACTOR: i64 = 5;

pub(super) struct Watchdog {
    pub health: Arc<Health>,
    pub controller: Arc<Controller>,
    pub connections: Arc<Connections>,
    pub logs: Arc<LogManager>,
    pub metadata_wal: Arc<DiskWal>,
    pub probes: Vec<DiskProbe>,
    pub metrics: Arc<Metrics>,
    pub limit_ms: i64,
}

impl Watchdog {
    /// Resolves with the reason when the broker should stop.
    pub async fn run(mut self) -> String {
        let mut disk = DiskDelay { write_age_ms: 0, limit_ms: self.limit_ms };
        let mut was_outdated = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let ControlFlow::Break(why) = self.check_disk(&mut disk) {
                return why;
            }

            let is_outdated = self.controller.is_outdated();
            if is_outdated && !was_outdated {
                self.report_outdated();
            } else if was_outdated && !is_outdated {
                self.health.met("metadata-caught-up");
                tracing::info!("the metadata is no longer known to be outdated");
            }
            was_outdated = is_outdated;
        }
    }

    /// Updates `disk` and reports it. Breaks with the reason if the broker should stop.
    fn check_disk(&mut self, disk: &mut DiskDelay) -> ControlFlow<String> {
        let (age, target) = self.oldest_write();
        let was_stalled = disk.is_stalled();
        disk.write_age_ms = (age.as_millis() as i64).min(disk.write_age_ms + STEP_MAX_MS);

        self.controller.report_disk(*disk);
        self.metrics.disk_write_age.set(disk.write_age_ms / 1_000);
        self.metrics.disk_stalled.set(i64::from(disk.is_stalled()));

        if disk.is_stalled() {
            let why = format!("a write to the {target} has not finished for {} s", age.as_secs());
            self.health.unmet("disk-responding", &why);
            if !was_stalled {
                tracing::error!("the disk is stalled: {why}. Other brokers take over where they can");
            }
            if disk.write_age_ms >= self.limit_ms * STOP_FACTOR && self.controller.is_replaceable() {
                return ControlFlow::Break(format!(
                    "the disk is stalled, and other brokers have taken over: {why}"
                ));
            }
        } else if was_stalled {
            self.health.met("disk-responding");
            tracing::info!("the disk responds again");
        }
        ControlFlow::Continue(())
    }

    /// The age of the oldest unfinished write, and where it goes.
    fn oldest_write(&mut self) -> (Duration, &'static str) {
        let data = (self.logs.disk.wal.write_age(), "write-ahead log");
        let metadata = (self.metadata_wal.write_age(), "metadata log");
        let segments = (self.logs.disk.bypass_threads.progress.age(), "segments");
        let probes = self.probes.iter_mut().map(|probe| (probe.write_age(), probe.name));
        probes.fold(data.max(metadata).max(segments), std::cmp::max)
    }

    fn report_outdated(&self) {
        let why = "the active controller cannot reach this broker, or this broker cannot write metadata changes to its disk";
        self.health.unmet("metadata-caught-up", why);
        tracing::error!("the metadata is outdated, so clients have to ask other brokers: {why}");
        // Their requests may wait here for partitions that have other leaders by now.
        self.connections.close_all();
    }
}
