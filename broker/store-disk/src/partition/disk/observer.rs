//! What happens after each commit group, apart from its partitions: queues are released, and metrics updated.

use std::sync::Arc;
use std::time::Duration;

use chronik_logic_data::flow::adaptive::Delay;
use chronik_logic_data::flow::sizes::Sizes;
use tokio::sync::watch;

use super::work::Work;
use crate::flow::Flow;
use crate::flow::admission::Admission;
use crate::metrics::{StorageMetrics, WalMetrics};
use crate::wal::{GroupStats, WalObserver};

/// At a high rate, records would leave the cache before the segment writer wakes up by itself.
const WAKE_WRITER_BYTES: u64 = 16 << 20;

/// Observes the data WAL: releases room in the queues, and updates metrics.
pub struct DataObserver {
    pub flow: Arc<Flow>,
    pub(super) work: Arc<Work>,
    pub(super) metrics: Arc<StorageMetrics>,
    wal_metrics: WalMetrics,
    failure: watch::Sender<Option<String>>,
}

impl DataObserver {
    /// `queue` is the one that all profiles share.
    pub fn new(
        queue: Admission,
        metrics: Arc<StorageMetrics>,
        failure: watch::Sender<Option<String>>,
    ) -> DataObserver {
        DataObserver {
            flow: Arc::new(Flow::new(queue, metrics.clone())),
            work: Arc::default(),
            wal_metrics: metrics.wal("data"),
            metrics,
            failure,
        }
    }
}

impl WalObserver for DataObserver {
    fn group(&self, stats: &GroupStats<'_>) {
        self.flow.brake.log_grew(stats.end);

        let mut records = 0;
        for tally in stats.tallies {
            records += tally.records;
            let queued_records = tally.records - tally.records_from_leaders;
            let queued_bytes = tally.bytes - tally.bytes_from_leaders;
            self.flow.queue.release(queued_records, queued_bytes);
            self.flow.profiles.with(tally.profile, |profile| {
                profile.queue.release(queued_records, queued_bytes);
                let metrics = &profile.metrics;
                metrics.appended_records.inc_by(tally.records);
                metrics.appended_bytes.inc_by(tally.bytes);
                metrics.group_records.observe(tally.records);
                metrics.stages.queue.observe(stats.queued_us);
                metrics.stages.flush.observe(stats.flush_us);
                let (waiting_records, waiting_bytes) = profile.queue.held();
                metrics.queue_records.set(waiting_records as i64);
                metrics.queue_bytes.set(waiting_bytes as i64);
            });
        }
        self.flow.waiters.room_was_released();

        if stats.end.0 % WAKE_WRITER_BYTES < stats.bytes as u64 {
            self.work.request(|tasks| tasks.wal_has_grown = true);
        }
        observe_group(&self.wal_metrics, stats, records);
    }

    fn resized(&self, sizes: Sizes) {
        self.flow.profiles.resize_queues(sizes);
    }

    fn was_busy(&self, time: Duration) {
        self.metrics.saturation.wal_thread_busy.inc_by(time.as_secs_f64());
    }

    fn has_waiters(&self) -> bool {
        self.flow.waiters.are_any()
    }

    fn pool_is_full(&self) {
        let times = self.metrics.saturation.wal_full.inc() + 1;
        // Less and less often, since a small log may be full several times a second.
        if times.is_power_of_two() {
            tracing::warn!(
                times,
                "the write-ahead log is full: nothing is acknowledged until its oldest records are in segments"
            );
        }
        self.work.request(|tasks| tasks.urgent = true);
    }

    fn failed(&self, why: &str) {
        self.failure.send_if_modified(|known| {
            let first = known.is_none();
            if first {
                *known = Some(why.to_string());
            }
            first
        });
    }
}

/// Updates the metrics of the data or the metadata log for one group.
pub fn observe_group(metrics: &WalMetrics, stats: &GroupStats<'_>, records: u64) {
    metrics.groups.inc();
    metrics.group_records.observe(records);
    metrics.group_bytes.observe(stats.bytes as u64);
    metrics.padding_bytes.inc_by(stats.padding as u64);
    metrics.flush.observe(stats.flush_us);
    if stats.used_io_uring {
        metrics.io_uring_groups.inc();
        metrics.io_uring_bytes.inc_by(stats.bytes as u64);
    }
    match stats.delay {
        Some(Delay::BusyWorkers) => _ = metrics.delayed_for_workers.inc(),
        Some(Delay::Producers { .. }) => _ = metrics.delayed_for_producers.inc(),
        Some(Delay::Operations) => _ = metrics.delayed_for_operations.inc(),
        None => {}
    }
}
